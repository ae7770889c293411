//! The writer and reader loops, and how they select a task for each request.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rand::RngExt;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::ledger::{Ledger, Write};
use super::rest::{Rest, Target};
use super::{Load, SETTLE, Tally};
use crate::ecs::Ecs;
use crate::ecs::task::Task;
use crate::http::RestError;
use crate::lock;
use crate::observe::sample::Sample;
use crate::timing;
use crate::verdict::Failure;
use crate::world::World;

/// Pause after a failed write, and while no task is ready.
const AGAIN: Duration = Duration::from_millis(50);
/// Pause between two reads.
const READ: Duration = Duration::from_millis(50);
/// Maximum number of error messages kept.
const KEPT: usize = 20;

/// The state that a workload's writers and reader share.
pub(super) struct Shared {
    pub(super) target: Target,
    pub(super) ledger: Mutex<Ledger>,
    pub(super) rest: Rest,
    ecs: Arc<Ecs>,
    samples: watch::Receiver<Arc<Sample>>,
    tally: Mutex<(Tally, Instant)>,
    /// The longest time without an acknowledged write since the last call to [`Shared::gap`].
    gap: Mutex<Duration>,
    last_complaint: Mutex<String>,
    turn: AtomicUsize,
}

impl Shared {
    pub(super) fn new(world: &World, target: Target) -> reqwest::Result<Self> {
        Ok(Self {
            target,
            ledger: Mutex::default(),
            rest: Rest::new()?,
            ecs: world.ecs.clone(),
            samples: world.observer.samples(),
            tally: Mutex::new((Tally::default(), Instant::now())),
            gap: Mutex::default(),
            last_complaint: Mutex::default(),
            turn: AtomicUsize::new(0),
        })
    }

    pub(super) fn tally(&self) -> Tally {
        lock(&self.tally).0.clone()
    }

    /// Returns and resets the longest time without an acknowledged write.
    pub(super) fn gap(&self) -> Duration {
        let mut tally = lock(&self.tally);
        let now = std::mem::replace(&mut tally.1, Instant::now()).elapsed();
        std::mem::take(&mut *lock(&self.gap)).max(now)
    }

    pub(super) fn complaint(&self) -> String {
        lock(&self.last_complaint).clone()
    }

    /// Reads all points through this task.
    pub(super) async fn all(
        &self,
        task: &Task,
    ) -> Result<std::collections::BTreeMap<u64, u64>, RestError> {
        self.rest.all(task, &self.target).await
    }

    /// The tasks that are ready and not stopping.
    pub(super) fn serving(&self) -> Vec<Arc<Task>> {
        let sample = self.samples.borrow().clone();
        let ready = sample.running().filter(|view| view.ready() && !view.paused);
        ready
            .filter_map(|view| self.ecs.task(&view.id))
            .filter(|task| usable(task) && task.stopping().is_none())
            .collect()
    }

    /// Picks the next serving task round-robin, as a load balancer would.
    fn next(&self) -> Option<Arc<Task>> {
        let ready = self.serving();
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let at = turn.checked_rem(ready.len())?;
        ready.get(at).cloned()
    }

    /// Sends a request to successive tasks until one acknowledges it. Returns whether the first did.
    pub(super) async fn until_acknowledged<F>(&self, send: impl Fn(Arc<Task>) -> F) -> bool
    where
        F: Future<Output = Result<(), RestError>>,
    {
        let mut at_once = true;
        loop {
            if let Some(task) = self.next() {
                let name = task.name();
                let Err(error) = send(task).await else {
                    return at_once;
                };
                at_once = false;
                *lock(&self.last_complaint) = format!("{name}: {:#}", chain(error));
                lock(&self.tally).0.repeated += 1;
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// Retries the write on successive tasks until it is acknowledged.
    pub(super) async fn write(&self, writes: &[Write]) {
        let send =
            |task: Arc<Task>| async move { self.rest.write(&task, &self.target, writes).await };
        let at_once = self.until_acknowledged(send).await;
        {
            let mut ledger = lock(&self.ledger);
            for write in writes {
                ledger.acknowledge(*write, at_once);
            }
        }
        let mut tally = lock(&self.tally);
        let silence = std::mem::replace(&mut tally.1, Instant::now()).elapsed();
        tally.0.acknowledged += 1;
        tally.0.longest_silence_s = tally.0.longest_silence_s.max(silence.as_secs_f64());
        let mut gap = lock(&self.gap);
        *gap = silence.max(*gap);
    }

    /// Like [`Shared::write`], but fails after [`SETTLE`].
    pub(super) async fn write_in_time(&self, writes: &[Write]) -> Result<(), Failure> {
        if writes.is_empty() {
            return Ok(());
        }
        let written = tokio::time::timeout(SETTLE, self.write(writes)).await;
        written.map_err(|_| Failure::late("points can be written", self.complaint()))
    }

    /// Whether a write through this task was acknowledged.
    pub(super) async fn takes(&self, task: &Task, write: Write) -> bool {
        let writes = [write];
        let wrote = self.rest.write(task, &self.target, &writes);
        wrote.await.is_ok()
    }

    /// Reads one acknowledged point through the next task.
    async fn read(&self) {
        let place = rand::rng().random_range(0..u64::MAX);
        let Some((task, wanted)) = self.next().zip(lock(&self.ledger).pick(place)) else {
            return;
        };
        let found = self.rest.versions(&task, &self.target, &[wanted.id]).await;
        let found = found.map(|versions| versions.get(&wanted.id).copied());
        if !usable(&task) {
            // The task was killed or stopped during the read, so the result is meaningless.
            return;
        }
        let said = match found {
            // A write acknowledged during the read may already be visible.
            Ok(found) if lock(&self.ledger).permits(wanted, found) => None,
            Ok(found) => {
                lock(&self.tally).0.stale_reads += 1;
                let Write { id, version } = wanted;
                Some(format!(
                    "point {id} has version {found:?}, expected {version}"
                ))
            }
            Err(error) => {
                lock(&self.tally).0.failed_reads += 1;
                Some(format!("{:#}", chain(error)))
            }
        };
        let mut tally = lock(&self.tally);
        tally.0.reads += 1;
        if let Some(said) = said
            && tally.0.complaints.len() < KEPT
        {
            tally.0.complaints.push(format!("{}: {said}", task.name()));
        }
    }
}

fn chain(error: RestError) -> anyhow::Error {
    error.into()
}

/// Whether a load balancer would route to the task. A resumed task must first run for a while.
fn usable(task: &Task) -> bool {
    let awake = task.awake_for().is_none_or(|time| time >= timing::PROVEN);
    task.running() && !task.paused() && awake
}

/// Writes until canceled, and finishes the write in progress.
pub(super) async fn writer(shared: Arc<Shared>, stop: CancellationToken, load: Load) {
    // Divide the total request rate evenly among the writers.
    let mut tick = tokio::time::interval(Duration::from_secs(1) / load.rate * load.writers);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while !stop.is_cancelled() {
        tick.tick().await;
        let writes: Vec<Write> = {
            let mut ledger = lock(&shared.ledger);
            (0..load.batch).map(|_| ledger.begin()).collect()
        };
        shared.write(&writes).await;
    }
}

/// Reads random acknowledged points until its Tokio task is aborted.
pub(super) async fn reader(shared: Arc<Shared>) {
    let mut tick = tokio::time::interval(READ);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        shared.read().await;
    }
}
