//! Samples replica placement continuously during repair scenarios.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::ask;
use super::copies::{self, Look};
use super::pace::pause_after;
use crate::ecs::Ecs;
use crate::lock;
use crate::timeline::{Kind, Timeline};
use crate::timing;
use crate::verdict::Judge;
use crate::verdict::copies::Watch;

/// The faults that a scenario has injected, and their effects.
#[derive(Debug, Default)]
pub(crate) struct Harm {
    /// The tasks that were killed or paused. The set is cleared once the cluster has been repaired.
    pub tasks: BTreeSet<usize>,
    /// Number of replicas on live tasks that any node reported as deactivated by Qdrant itself.
    pub deactivated: usize,
    /// Minimum number of replicas per shard while no fault is active.
    pub least: Option<usize>,
    /// Seconds during which a shard transfer was running.
    pub transferring: f64,
    /// Whether a total loss is in progress. Until it is repaired, collections may be dropped and recreated.
    pub lost: bool,
    /// Collections being restored, which may be dropped and recreated.
    pub unpromised: BTreeSet<String>,
    /// The interval between two samples, if the case asks for one.
    pub interval: Option<Duration>,
}

/// Samples replica placement in the background during one run, and checks it against the invariants.
pub(crate) struct Watcher {
    latest: watch::Receiver<Arc<Look>>,
    harm: Arc<Mutex<Harm>>,
    _looks: AbortOnDropHandle<()>,
}

impl Watcher {
    /// Starts sampling and reports invariant violations to `judge`.
    ///
    /// # Errors
    /// When the HTTP client cannot be built.
    pub(crate) fn start(ecs: Arc<Ecs>, timeline: Arc<Timeline>, judge: Arc<Judge>) -> Result<Self> {
        let client = ask::client().context("build the watcher's client")?;
        let (publish, latest) = watch::channel(Arc::new(Look::default()));
        let harm = Arc::new(Mutex::new(Harm::default()));
        let shared = harm.clone();
        let looks = tokio::spawn(async move {
            let (mut watch, mut printed) = (Watch::default(), Printed::default());
            let mut before: Option<(f64, bool)> = None;
            let mut pause = Duration::ZERO;
            loop {
                tokio::time::sleep(pause).await;
                let began = Instant::now();
                let tasks = ecs.tasks();
                let look = copies::look(&client, timeline.now(), &tasks).await;
                let interval = lock(&shared).interval.unwrap_or(timing::LOOK_AT_COPIES);
                pause = pause_after(began.elapsed(), interval);
                // Faults are recorded before they are injected, so a sample never shows an unrecorded fault.
                let (harmed, least, lost, unpromised) = {
                    let harm = lock(&shared);
                    let unpromised = harm.unpromised.clone();
                    (harm.tasks.clone(), harm.least, harm.lost, unpromised)
                };
                if lost {
                    watch = Watch::default();
                    before = None;
                    printed.print_changes(&look, &timeline);
                    if publish.send(Arc::new(look)).is_err() {
                        return;
                    }
                    continue;
                }
                let promised = look.without(&unpromised);
                let fewer = least.and_then(|least| watch.fewer(&promised, least, &harmed));
                // Tasks that are stopping or have exited may hand their replicas over to other tasks.
                let over = tasks
                    .iter()
                    .filter(|task| task.stopping().is_some() || task.ended().is_some())
                    .map(|task| task.number);
                let leaving: BTreeSet<usize> = harmed.iter().copied().chain(over).collect();
                for failure in watch.look(&promised, &leaving).into_iter().chain(fewer) {
                    judge.fail(failure, &[], &timeline);
                }
                let moving = !look.transfers().is_empty();
                let passed = before.filter(|(_, moved)| *moved || moving);
                before = Some((look.at, moving));
                {
                    let mut harm = lock(&shared);
                    harm.deactivated = watch.deactivated;
                    harm.transferring += passed.map_or(0.0, |(at, _)| look.at - at);
                }
                printed.print_changes(&look, &timeline);
                if publish.send(Arc::new(look)).is_err() {
                    return;
                }
            }
        });
        Ok(Self {
            latest,
            harm,
            _looks: AbortOnDropHandle::new(looks),
        })
    }

    /// Sets the interval between two samples. A sample costs one request per collection and task.
    pub(crate) fn sample_every(&self, interval: Duration) {
        lock(&self.harm).interval = Some(interval);
    }

    /// Subscribes to new samples of the replica placement.
    pub(crate) fn looks(&self) -> watch::Receiver<Arc<Look>> {
        self.latest.clone()
    }

    /// The latest sample of the replica placement.
    pub(crate) fn latest(&self) -> Arc<Look> {
        self.latest.borrow().clone()
    }

    /// Records that a fault is about to be injected into a task.
    pub(crate) fn harm(&self, task: usize) {
        lock(&self.harm).tasks.insert(task);
    }

    /// Sets the minimum number of replicas that every shard must have on live tasks. Replicas lost to an injected fault
    /// are subtracted from this minimum.
    pub(crate) fn require(&self, least: Option<usize>) {
        lock(&self.harm).least = least;
    }

    /// Total seconds so far during which a shard transfer was running.
    pub(crate) fn transferring(&self) -> f64 {
        lock(&self.harm).transferring
    }

    /// Suspends the replica checks ahead of a total loss, until [`Watcher::repaired`] is called.
    pub(crate) fn lost(&self) {
        lock(&self.harm).lost = true;
    }

    /// Excludes a collection from the checks because a restore is creating it.
    pub(crate) fn unpromised(&self, collection: &str) {
        lock(&self.harm).unpromised.insert(collection.to_owned());
    }

    /// Clears the recorded faults, so that the replicas of the affected tasks count again.
    pub(crate) fn repaired(&self) {
        let mut harm = lock(&self.harm);
        harm.tasks.clear();
        harm.lost = false;
    }

    /// Number of replicas on live tasks that any node reported as deactivated by Qdrant itself.
    pub(crate) fn deactivated(&self) -> usize {
        lock(&self.harm).deactivated
    }
}

/// The placement last printed to the timeline, by shard.
#[derive(Debug, Default)]
struct Printed {
    lines: BTreeMap<String, String>,
}

impl Printed {
    /// Prints each shard whose placement has changed in the most up-to-date view.
    fn print_changes(&mut self, look: &Look, timeline: &Timeline) {
        let Some(collections) = look.newest().and_then(|view| view.collections.as_ref()) else {
            return;
        };
        let name = |peer: &u64| match look.task_of(*peer) {
            Some(task) => format!("t{task}"),
            None => "dead".to_owned(),
        };
        let mut lines = BTreeMap::new();
        for (collection, placement) in collections {
            for (shard, copies) in &placement.shards {
                let mut words: Vec<String> = copies
                    .iter()
                    .map(|(peer, copy)| match copy.active() {
                        true => name(peer),
                        false => format!("{} {}", name(peer), copy.state),
                    })
                    .collect();
                words.sort();
                for t in placement.transfers.iter().filter(|t| t.shard == *shard) {
                    words.push(format!("{} → {}", name(&t.from), name(&t.to)));
                }
                lines.insert(format!("{collection}/{shard}"), words.join(", "));
            }
        }
        for (shard, line) in &lines {
            if self.lines.get(shard) != Some(line) {
                timeline.push(Kind::Cluster, &[], format!("{shard}: {line}"));
            }
        }
        self.lines = lines;
    }
}
