//! What repair scenarios do: create collections, harm tasks, wait until all is whole again.
//! Owns: those steps and their figures. Must not: contain a scenario, or say what repaired means.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;

use super::World;
use super::points::Tally;
use super::points::rest::{Rest, RestError};
use super::rollout::Rollout;
use super::tried::Tried;
use crate::ecs::Ecs;
use crate::ecs::task::{Pause, Task};
use crate::lock;
use crate::observe::copies::Look;
use crate::observe::watcher::Watcher;
use crate::timeline::Timeline;
use crate::timing;
use crate::verdict::repaired::{Wanted, elsewhere, spread, voters, whole};
use crate::verdict::{Failure, Judge, at_rest};

/// How long one fault took to repair, in seconds from the fault.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Repaired {
    /// What was done.
    pub fault: String,
    /// No dead peer is listed any more.
    pub removed_s: Option<f64>,
    /// The voters are exactly the live tasks, as many as wanted.
    pub joined_s: Option<f64>,
    /// Every shard has its copies, in their zones.
    pub copies_s: Option<f64>,
    /// All of that, everybody ready, and nothing changed afterwards.
    pub rest_s: f64,
}

/// The figures of a case about repair.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct RepairFigures {
    /// Every fault.
    #[serde(rename = "healed")]
    pub repaired: Vec<Repaired>,
    /// What writers and readers saw, by collection.
    pub points: BTreeMap<String, Tally>,
    /// What came of each kind of fault, where they are chosen at random.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tried: BTreeMap<String, Tried>,
    /// Every rollout.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rollouts: Vec<Rollout>,
    /// Copies on living tasks that Qdrant took out of service, over all views.
    pub deactivated: usize,
}

/// The part of a world that repair scenarios have besides.
pub(crate) struct Repairing {
    watcher: Option<Watcher>,
    wanted: Mutex<BTreeMap<String, Wanted>>,
    random: Mutex<StdRng>,
    figures: Mutex<RepairFigures>,
}

impl Repairing {
    /// With a watcher where copies are what it is about.
    ///
    /// # Errors
    /// When the watcher cannot start.
    pub(crate) fn start(
        watched: Option<(Arc<Ecs>, Arc<Timeline>, Arc<Judge>)>,
        seed: u64,
    ) -> Result<Self> {
        let watcher = watched.map(|(ecs, timeline, judge)| Watcher::start(ecs, timeline, judge));
        Ok(Self {
            watcher: watcher.transpose()?,
            wanted: Mutex::default(),
            random: Mutex::new(StdRng::seed_from_u64(seed)),
            figures: Mutex::default(),
        })
    }

    /// Notes that a task is about to be harmed.
    pub(crate) fn harm(&self, task: &Task) {
        if let Some(watcher) = &self.watcher {
            watcher.harm(task.number);
        }
    }

    /// From now on copies may be missing: everything is taken down.
    pub(crate) fn over(&self) {
        if let Some(watcher) = &self.watcher {
            watcher.require(None);
        }
    }

    /// The collections that were created, and how.
    pub(crate) fn wanted(&self) -> BTreeMap<String, Wanted> {
        lock(&self.wanted).clone()
    }

    /// From now on a collection should be so at rest.
    pub(crate) fn want(&self, name: &str, wanted: Wanted) {
        lock(&self.wanted).insert(name.into(), wanted);
    }

    /// Waits for a repair no longer include this collection: its shards come and go.
    pub(crate) fn forget(&self, name: &str) {
        lock(&self.wanted).remove(name);
    }

    /// Exempts a collection from the watcher's invariants.
    pub(crate) fn unpromised(&self, name: &str) {
        if let Some(watcher) = &self.watcher {
            watcher.unpromised(name);
        }
    }

    /// Keeps the figures of a rollout.
    pub(crate) fn rollout(&self, rollout: Rollout) {
        lock(&self.figures).rollouts.push(rollout);
    }

    /// Changes the figures of one kind of fault.
    pub(crate) fn try_one(&self, kind: &str, change: impl FnOnce(&mut Tried)) {
        change(lock(&self.figures).tried.entry(kind.into()).or_default());
    }

    /// What came of each kind of fault so far.
    pub(crate) fn tried(&self) -> BTreeMap<String, Tried> {
        lock(&self.figures).tried.clone()
    }

    /// Keeps what the writers and the reader of a collection saw.
    pub(crate) fn tally(&self, collection: &str, tally: Tally) {
        lock(&self.figures).points.insert(collection.into(), tally);
    }

    /// The figures so far; nothing where copies are not watched.
    pub(crate) fn figures(&self) -> Option<RepairFigures> {
        let watcher = self.watcher.as_ref()?;
        let mut figures = lock(&self.figures).clone();
        figures.deactivated = watcher.deactivated();
        Some(figures)
    }
}

/// The shards and replicas of a collection that is created.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewCollection {
    /// What the request says; without it, the defaults apply.
    pub asked: Option<Wanted>,
    /// What the collection must have at rest.
    pub wanted: Wanted,
}

impl From<Wanted> for NewCollection {
    fn from(wanted: Wanted) -> Self {
        let asked = Some(wanted);
        Self { asked, wanted }
    }
}

impl World {
    /// The watcher of copies.
    ///
    /// # Errors
    /// In a case that did not ask for one.
    pub(crate) fn watcher(&self) -> Result<&Watcher, Failure> {
        let watcher = self.repairing.watcher.as_ref();
        watcher.ok_or_else(|| anyhow::anyhow!("this case watches no copies").into())
    }

    /// One of these, by the seed.
    ///
    /// # Errors
    /// When there is none.
    pub(crate) fn any(&self, tasks: &[Arc<Task>]) -> Result<Arc<Task>, Failure> {
        let at = self.draw(tasks.len());
        tasks
            .get(at)
            .cloned()
            .ok_or_else(|| Failure::new("a task runs", "none that would do does"))
    }

    /// Creates a collection through a task, however often that has to be asked.
    ///
    /// # Errors
    /// The last refusal, when it cannot be had in time.
    pub(crate) async fn create(
        &self,
        through: &Arc<Task>,
        name: &str,
        collection: impl Into<NewCollection>,
    ) -> Result<(), Failure> {
        let NewCollection { asked, wanted } = collection.into();
        let rest = Rest::new().context("build a client")?;
        let limit = Instant::now() + self.patience(timing::REST);
        loop {
            match rest.create(through, name, asked, self.setup.least).await {
                // It is there: an attempt without an answer was carried out.
                Ok(()) | Err(RestError::Refused(409, _)) => break,
                Err(error) if Instant::now() > limit => {
                    let why = anyhow::Error::from(error);
                    let detail = format!("{name} through {}: {why:#}", through.name());
                    return Err(Failure::new("a collection can be created", detail));
                }
                Err(_) => tokio::time::sleep(timing::LOOK).await,
            }
        }
        self.repairing.want(name, wanted);
        let Wanted { shards, copies } = asked.unwrap_or(wanted);
        self.step(format!("{name} has {shards} shards in {copies} copies"));
        Ok(())
    }

    /// SIGKILL to several tasks at once.
    ///
    /// # Errors
    /// When the Qdrant of one outlives it.
    pub(crate) async fn kill_all(&self, tasks: &[Arc<Task>], why: &str) -> Result<(), Failure> {
        for task in tasks {
            self.repairing.harm(task);
        }
        let killed = tasks.iter().map(|task| self.kill(task, why));
        futures::future::try_join_all(killed).await.map(drop)
    }

    /// Has a task stopped as an operator or a retired host does it.
    pub(crate) fn stop(&self, task: &Arc<Task>, why: &str) {
        self.repairing.harm(task);
        self.fault(&[task], format!("StopTask: {why}"));
        self.ecs.stop(task);
    }

    /// A number below `bound`, by the seed.
    pub(crate) fn draw(&self, bound: usize) -> usize {
        lock(&self.repairing.random).random_range(0..bound.max(1))
    }

    /// Stops the clock of a task for so long.
    pub(crate) async fn freeze(&self, task: &Arc<Task>, time: Duration) {
        self.repairing.harm(task);
        self.fault(&[task], format!("it stands still for {time:?}"));
        task.pause(Pause::Whole);
        tokio::time::sleep(time).await;
        task.resume();
        self.fault(&[task], "it goes on");
    }

    /// Waits until a look at the copies fulfils a condition.
    ///
    /// # Errors
    /// The name of the wait and the condition's last complaint when `bound` is over.
    pub(crate) async fn until_copies(
        &self,
        what: &str,
        bound: Duration,
        mut condition: impl FnMut(&Look) -> Result<()>,
    ) -> Result<Arc<Look>, Failure> {
        self.wait_for_look(what, bound, &mut condition).await
    }

    /// Not generic, so that the loop is compiled once and not for every condition.
    async fn wait_for_look(
        &self,
        what: &str,
        bound: Duration,
        condition: &mut dyn FnMut(&Look) -> Result<()>,
    ) -> Result<Arc<Look>, Failure> {
        let bound = self.patience(bound);
        let limit = Instant::now() + bound;
        let mut looks = self.watcher()?.looks();
        let mut last = anyhow!("nothing was seen");
        loop {
            let left = limit.saturating_duration_since(Instant::now());
            if tokio::time::timeout(left, looks.changed()).await.is_err() {
                let state = self.observer.latest().describe();
                let bound = bound.as_secs_f64();
                let detail = format!("{what} not within {bound:.0} s: {last:#} [{state}]");
                return Err(Failure::new("bounded time to rest", detail));
            }
            let look = looks.borrow_and_update().clone();
            match condition(&look) {
                Ok(()) => return Ok(look),
                Err(complaint) => last = complaint,
            }
            self.check()?;
        }
    }

    /// Waits until every shard has all of its copies on live tasks. Who is away may still be a voter: it may give signs
    /// of life in the store, and then nobody removes it.
    ///
    /// # Errors
    /// What is still missing when `bound` is over.
    pub(crate) async fn copied_elsewhere(
        &self,
        fault: &str,
        since: f64,
        bound: Duration,
    ) -> Result<(), Failure> {
        let wanted = self.repairing.wanted();
        let what = format!("the copies are elsewhere after {fault}");
        let condition = |look: &Look| match look.at > since {
            true => elsewhere(look, &wanted),
            false => bail!("nobody has looked since"),
        };
        let look = self.until_copies(&what, bound, condition).await?;
        self.step(format!("{what}: {:.1} s", look.at - since));
        Ok(())
    }

    /// Waits until so many members are one cluster without a dead voter, every shard has its
    /// copies in their zones, and stays so for a moment. `since` is the time of the fault.
    ///
    /// # Errors
    /// What is still missing when the time is over.
    pub(crate) async fn repaired(
        &self,
        fault: &str,
        since: f64,
        members: usize,
    ) -> Result<(), Failure> {
        self.repaired_within(fault, since, members, timing::REPAIRED)
            .await
    }

    /// The same with another bound.
    ///
    /// # Errors
    /// What is still missing when the time is over.
    pub(crate) async fn repaired_within(
        &self,
        fault: &str,
        since: f64,
        members: usize,
        bound: Duration,
    ) -> Result<(), Failure> {
        let wanted = self.repairing.wanted();
        let mut repaired = Repaired {
            fault: fault.into(),
            removed_s: None,
            joined_s: None,
            copies_s: None,
            rest_s: 0.0,
        };
        let mut still: Option<f64> = None;
        let what = format!("{members} members repaired after {fault}");
        self.until_copies(&what, bound, |look| {
            let after = look.at - since;
            ensure!(after >= 0.0, "nobody has looked since");
            // What does not last was not reached.
            let mark = |time: &mut Option<f64>, now: bool| {
                *time = now.then(|| time.unwrap_or(after));
            };
            let copies = whole(look, &wanted).and_then(|()| spread(look, &wanted));
            let joined = at_rest(&self.observer.latest(), members).and_then(|()| voters(look));
            mark(&mut repaired.removed_s, only_living(look));
            mark(&mut repaired.copies_s, copies.is_ok());
            mark(&mut repaired.joined_s, joined.is_ok());
            if let Err(complaint) = joined.and(copies) {
                still = None;
                return Err(complaint);
            }
            repaired.rest_s = *still.get_or_insert(after);
            ensure!(
                after - repaired.rest_s >= timing::STILL.as_secs_f64(),
                "repaired, but only just"
            );
            Ok(())
        })
        .await?;
        self.watcher()?.repaired();
        let shown = |time: Option<f64>| time.map_or("never".into(), |time| format!("{time:.1} s"));
        self.step(format!(
            "repaired {:.1} s after {fault}: the dead out after {}, all in after {}, copies after {}",
            repaired.rest_s,
            shown(repaired.removed_s),
            shown(repaired.joined_s),
            shown(repaired.copies_s),
        ));
        lock(&self.repairing.figures).repaired.push(repaired);
        Ok(())
    }
}

/// Whether the newest view lists nobody but running tasks, also those that are still joining.
fn only_living(look: &Look) -> bool {
    let raft = look.newest().and_then(|view| view.raft.as_ref());
    let runs = |uri: &String| {
        let here = |address: &str| uri.contains(&format!("//{address}:"));
        look.holders.iter().any(|holder| here(&holder.address))
    };
    raft.is_some_and(|raft| raft.peers.values().all(runs))
}
