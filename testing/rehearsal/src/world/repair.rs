//! Steps for repair scenarios: create collections, inject faults, wait for full repair, and record how long it took.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;

use super::World;
use super::points::Tally;
use super::points::rest::Rest;
use super::rollout::Rollout;
use super::tried::Tried;
use crate::ecs::Ecs;
use crate::ecs::task::{Pause, Task};
use crate::http::RestError;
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
    /// Description of the fault.
    pub fault: String,
    /// Seconds until no dead peer is listed.
    pub removed_s: Option<f64>,
    /// Seconds until the voters are exactly the live tasks, at the expected count.
    pub joined_s: Option<f64>,
    /// Seconds until every shard has all its replicas in the right zones.
    pub copies_s: Option<f64>,
    /// Seconds until the cluster is fully repaired, every task is ready, and that state is stable.
    pub rest_s: f64,
}

/// The measurements of a repair case.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct RepairFigures {
    #[serde(rename = "healed")]
    pub repaired: Vec<Repaired>,
    /// The write and read statistics of each collection.
    pub points: BTreeMap<String, Tally>,
    /// Results by kind of fault, in cases that choose faults at random.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tried: BTreeMap<String, Tried>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rollouts: Vec<Rollout>,
    /// The number of replicas on live tasks that Qdrant itself deactivated, as reported by any node.
    pub deactivated: usize,
}

/// The additional state that repair scenarios keep in the simulated environment.
pub(crate) struct Repairing {
    watcher: Option<Watcher>,
    wanted: Mutex<BTreeMap<String, Wanted>>,
    random: Mutex<StdRng>,
    figures: Mutex<RepairFigures>,
}

impl Repairing {
    /// Starts a replica watcher if the case tests repair.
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

    /// Records that a fault is about to be injected into a task.
    pub(crate) fn harm(&self, task: &Task) {
        if let Some(watcher) = &self.watcher {
            watcher.harm(task.number);
        }
    }

    /// Stops requiring a minimum replica count, because all tasks are about to be stopped.
    pub(crate) fn over(&self) {
        if let Some(watcher) = &self.watcher {
            watcher.require(None);
        }
    }

    /// The expected shard and replica counts of the created collections.
    pub(crate) fn wanted(&self) -> BTreeMap<String, Wanted> {
        lock(&self.wanted).clone()
    }

    /// Sets the shard and replica counts that a collection must have once the cluster is stable.
    pub(crate) fn want(&self, name: &str, wanted: Wanted) {
        lock(&self.wanted).insert(name.into(), wanted);
    }

    /// Exempts a collection from the invariants on replicas, for example while a restore recreates it.
    pub(crate) fn unpromised(&self, name: &str) {
        if let Some(watcher) = &self.watcher {
            watcher.unpromised(name);
        }
    }

    /// Records the measurements of a rolling update.
    pub(crate) fn rollout(&self, rollout: Rollout) {
        lock(&self.figures).rollouts.push(rollout);
    }

    /// Updates the results for one kind of fault.
    pub(crate) fn try_one(&self, kind: &str, change: impl FnOnce(&mut Tried)) {
        change(lock(&self.figures).tried.entry(kind.into()).or_default());
    }

    /// The results so far, by kind of fault.
    pub(crate) fn tried(&self) -> BTreeMap<String, Tried> {
        lock(&self.figures).tried.clone()
    }

    /// Records the write and read statistics of a collection.
    pub(crate) fn tally(&self, collection: &str, tally: Tally) {
        lock(&self.figures).points.insert(collection.into(), tally);
    }

    /// The measurements so far; `None` if the case does not monitor replicas.
    pub(crate) fn figures(&self) -> Option<RepairFigures> {
        let watcher = self.watcher.as_ref()?;
        let mut figures = lock(&self.figures).clone();
        figures.deactivated = watcher.deactivated();
        Some(figures)
    }
}

/// The shard and replica counts of a new collection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewCollection {
    /// The shard and replica counts in the create request; `None` uses the defaults.
    pub asked: Option<Wanted>,
    /// The shard and replica counts expected once the cluster is stable.
    pub wanted: Wanted,
}

impl From<Wanted> for NewCollection {
    fn from(wanted: Wanted) -> Self {
        let asked = Some(wanted);
        Self { asked, wanted }
    }
}

impl World {
    /// The replica watcher. Fails if the case's setup did not enable one.
    pub(crate) fn watcher(&self) -> Result<&Watcher, Failure> {
        let watcher = self.repairing.watcher.as_ref();
        watcher.ok_or_else(|| anyhow::anyhow!("this case does not monitor replicas").into())
    }

    /// Picks one of `tasks` using the seeded generator. Fails if there are none.
    pub(crate) fn any(&self, tasks: &[Arc<Task>]) -> Result<Arc<Task>, Failure> {
        let at = self.draw(tasks.len());
        tasks
            .get(at)
            .cloned()
            .ok_or_else(|| Failure::new("a task is running", "no suitable task was found"))
    }

    /// Creates a collection through a task, with retries.
    ///
    /// # Errors
    /// The last error, if the timeout expires.
    pub(crate) async fn create(
        &self,
        through: &Arc<Task>,
        name: &str,
        collection: impl Into<NewCollection>,
    ) -> Result<(), Failure> {
        let NewCollection { asked, wanted } = collection.into();
        let rest = Rest::new().context("build the HTTP client")?;
        let limit = Instant::now() + self.patience(timing::REST);
        loop {
            match rest.create(through, name, asked, self.setup.least).await {
                // 409 means that an earlier attempt succeeded although its response was lost.
                Ok(()) | Err(RestError::Refused(409, _)) => break,
                Err(error) if Instant::now() > limit => {
                    let why = anyhow::Error::from(error);
                    let detail = format!("{name} through {}: {why:#}", through.name());
                    return Err(Failure::late("a collection can be created", detail));
                }
                Err(_) => tokio::time::sleep(timing::LOOK).await,
            }
        }
        self.repairing.want(name, wanted);
        let Wanted { shards, copies } = asked.unwrap_or(wanted);
        self.step(format!(
            "created {name} with {shards} shards and replication factor {copies}"
        ));
        Ok(())
    }

    /// Sends SIGKILL to the entrypoints of several tasks at once.
    ///
    /// # Errors
    /// When a task's Qdrant outlives its entrypoint.
    pub(crate) async fn kill_all(&self, tasks: &[Arc<Task>], why: &str) -> Result<(), Failure> {
        for task in tasks {
            self.repairing.harm(task);
        }
        let killed = tasks.iter().map(|task| self.kill(task, why));
        futures::future::try_join_all(killed).await.map(drop)
    }

    /// Stops a task gracefully, as an operator or a host retirement does.
    pub(crate) fn stop(&self, task: &Arc<Task>, why: &str) {
        self.repairing.harm(task);
        self.fault(&[task], format!("StopTask: {why}"));
        self.ecs.stop(task);
    }

    /// A seeded random number below `bound`.
    pub(crate) fn draw(&self, bound: usize) -> usize {
        lock(&self.repairing.random).random_range(0..bound.max(1))
    }

    /// Freezes all processes of a task for `time`.
    pub(crate) async fn freeze(&self, task: &Arc<Task>, time: Duration) {
        self.repairing.harm(task);
        self.fault(&[task], format!("frozen for {time:?}"));
        task.pause(Pause::Whole);
        tokio::time::sleep(time).await;
        task.resume();
        self.fault(&[task], "resumed");
    }

    /// Waits until a transfer is running, and returns its target.
    pub(crate) async fn transfer_target(&self) -> Result<Arc<Task>, Failure> {
        let watcher = self.watcher()?;
        let target = || {
            let look = watcher.latest();
            let (_, transfer) = look.transfers().into_iter().next()?;
            self.ecs.task(&format!("t{}", look.task_of(transfer.to)?))
        };
        self.aim("a transfer", timing::REPAIRED, target).await
    }

    /// Waits until a sample of the replica placement satisfies a condition.
    ///
    /// # Errors
    /// When `bound` expires. The error describes the condition and its last failure.
    pub(crate) async fn until_copies(
        &self,
        what: &str,
        bound: Duration,
        mut condition: impl FnMut(&Look) -> Result<()>,
    ) -> Result<Arc<Look>, Failure> {
        self.wait_for_look(what, bound, &mut condition).await
    }

    /// The loop of [`Self::until_copies`]. It is not generic, so that it is compiled only once.
    async fn wait_for_look(
        &self,
        what: &str,
        bound: Duration,
        condition: &mut dyn FnMut(&Look) -> Result<()>,
    ) -> Result<Arc<Look>, Failure> {
        let bound = self.patience(bound);
        let limit = Instant::now() + bound;
        let mut looks = self.watcher()?.looks();
        let mut last = anyhow!("no sample was taken");
        loop {
            let left = limit.saturating_duration_since(Instant::now());
            if tokio::time::timeout(left, looks.changed()).await.is_err() {
                let state = self.observer.latest().describe();
                let bound = bound.as_secs_f64();
                let detail = format!(
                    "timed out after {bound:.0} s waiting for `{what}`: {last:#} [{state}]"
                );
                return Err(Failure::timed_out(detail, &last));
            }
            let look = looks.borrow_and_update().clone();
            match condition(&look) {
                Ok(()) => return Ok(look),
                Err(complaint) => last = complaint,
            }
            self.check()?;
        }
    }

    /// Waits until every shard has all its replicas on live tasks. An unreachable task may remain a voter, because it
    /// is not removed while it still writes heartbeats to the store.
    ///
    /// # Errors
    /// When `bound` expires. The error names the unmet condition.
    pub(crate) async fn copied_elsewhere(
        &self,
        fault: &str,
        since: f64,
        bound: Duration,
    ) -> Result<(), Failure> {
        let wanted = self.repairing.wanted();
        let what = format!("replicas on the remaining tasks after {fault}");
        let condition = |look: &Look| match look.at > since {
            true => elsewhere(look, &wanted),
            false => bail!("no sample was taken since the fault"),
        };
        let look = self.until_copies(&what, bound, condition).await?;
        self.step(format!("{what}: {:.1} s", look.at - since));
        Ok(())
    }

    /// Waits until `members` tasks form one cluster with no dead voter, every shard has its replicas in the right
    /// zones, and this state is stable. `since` is the time of the fault.
    ///
    /// # Errors
    /// When the timeout expires. The error names the unmet condition.
    pub(crate) async fn repaired(
        &self,
        fault: &str,
        since: f64,
        members: usize,
    ) -> Result<(), Failure> {
        self.repaired_within(fault, since, members, timing::REPAIRED)
            .await
    }

    /// Like [`World::repaired`], with a custom timeout.
    pub(crate) async fn repaired_within(
        &self,
        fault: &str,
        since: f64,
        members: usize,
        bound: Duration,
    ) -> Result<(), Failure> {
        let repaired = (self.until_repaired(fault, since, members, bound, spread)).await?;
        lock(&self.repairing.figures).repaired.push(repaired);
        Ok(())
    }

    /// Like [`World::repaired`], but the replicas need not be balanced yet, and no figure is recorded.
    pub(crate) async fn replicated(
        &self,
        fault: &str,
        since: f64,
        members: usize,
    ) -> Result<(), Failure> {
        self.until_repaired(fault, since, members, timing::REPAIRED, |_, _| Ok(()))
            .await
            .map(drop)
    }

    async fn until_repaired(
        &self,
        fault: &str,
        since: f64,
        members: usize,
        bound: Duration,
        placed: fn(&Look, &BTreeMap<String, Wanted>) -> Result<()>,
    ) -> Result<Repaired, Failure> {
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
            ensure!(after >= 0.0, "no sample was taken since the fault");
            // Record when each condition became true, and reset that time if it becomes false again.
            let mark = |time: &mut Option<f64>, now: bool| {
                *time = now.then(|| time.unwrap_or(after));
            };
            let copies = whole(look, &wanted).and_then(|()| placed(look, &wanted));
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
                "repaired, but not yet stable"
            );
            Ok(())
        })
        .await?;
        self.watcher()?.repaired();
        let shown = |time: Option<f64>| time.map_or("never".into(), |time| format!("{time:.1} s"));
        self.step(format!(
            "repaired {:.1} s after {fault}: dead peers removed after {}, all joined after {}, replicas complete after {}",
            repaired.rest_s,
            shown(repaired.removed_s),
            shown(repaired.joined_s),
            shown(repaired.copies_s),
        ));
        Ok(repaired)
    }
}

/// Whether every peer in the most up-to-date Raft view belongs to a running task. Tasks that are still joining count as
/// running.
fn only_living(look: &Look) -> bool {
    let raft = look.newest().and_then(|view| view.raft.as_ref());
    let runs = |uri: &String| {
        let here = |address: &str| uri.contains(&format!("//{address}:"));
        look.holders.iter().any(|holder| here(&holder.address))
    };
    raft.is_some_and(|raft| raft.peers.values().all(runs))
}
