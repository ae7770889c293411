//! The write loads. [`Points`] writes and reads points through every ready task during faults, retries each write, and
//! finally checks that no acknowledged write was lost. [`deletions`] adds deletions by filter to it.
//!
//! Two loads never retry, because their faults may take acknowledged writes back: [`timed`] knows which writes a loss
//! of tasks may cost, and [`application`] shows what a client meets during a restore.

pub(crate) mod application;
mod copies;
pub(crate) mod deletions;
pub(crate) mod ledger;
pub(crate) mod rest;
pub(crate) mod timed;
mod unaudited;
mod workers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::future::join_all;
use serde::Serialize;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::ledger::{Difference, Write};
use self::rest::Target;
pub(super) use self::unaudited::Unaudited;
use self::workers::Shared;
use super::World;
use crate::ecs::task::Task;
use crate::lock;
use crate::timing;
use crate::verdict::Failure;

/// The size and rate of the workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Load {
    /// Points loaded before the writers start.
    pub first: usize,
    /// Requests per second, across all writers.
    pub rate: u32,
    /// Points per request.
    pub batch: usize,
    /// Number of writers, each with one request in flight.
    pub writers: u32,
    /// Whether points are frequently overwritten, deleted and recreated.
    pub turnover: bool,
}

/// A workload with negligible CPU cost.
pub(crate) const LIGHT: Load = Load {
    first: 500,
    rate: 60,
    batch: 1,
    writers: 4,
    turnover: false,
};

/// [`LIGHT`] with frequent overwrites and deletes.
pub(crate) const TURNOVER: Load = Load {
    turnover: true,
    ..LIGHT
};

/// A workload that writes 500 points per second.
pub(crate) const HEAVY: Load = Load {
    first: 2_000,
    rate: 100,
    batch: 5,
    writers: 8,
    turnover: false,
};

/// Points per request during the initial load.
const BATCH: usize = 100;
/// Timeout for the final writes, and for the replicas to converge.
const SETTLE: Duration = Duration::from_secs(40);
/// How long after repair a replica may still be missing acknowledged writes.
const CATCH_UP: Duration = Duration::from_secs(10);

/// Statistics of the writers and the reader.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Tally {
    /// Acknowledged writes.
    pub acknowledged: u64,
    /// Writes that failed and were retried.
    pub repeated: u64,
    /// The longest time without any acknowledged write, in seconds.
    pub longest_silence_s: f64,
    /// The number of reads at consistency 1, sent through tasks that have no injected fault.
    pub reads: u64,
    /// Reads that got no response or an error.
    pub failed_reads: u64,
    /// Reads that missed a write acknowledged before they began.
    pub stale_reads: u64,
    /// The messages of the first failed or stale reads.
    pub complaints: Vec<String>,
}

/// The background writers and the reader of one collection, which stop when this value is dropped.
pub(crate) struct Points {
    shared: Arc<Shared>,
    load: Load,
    stop: CancellationToken,
    writers: Vec<AbortOnDropHandle<()>>,
    reader: AbortOnDropHandle<()>,
}

impl Points {
    /// Fills a collection with some points and starts writers and a reader.
    ///
    /// # Errors
    /// When the initial load times out.
    pub(crate) async fn start(
        world: &World,
        target: impl Into<Target>,
        mut load: Load,
    ) -> Result<Self, Failure> {
        load.rate = world.rate.unwrap_or(load.rate);
        let shared = Shared::new(world, target.into()).context("build the HTTP client")?;
        let shared = Arc::new(shared);
        world.unaudited.add(&shared);
        lock(&shared.ledger).turnover = load.turnover;
        let mut left = load.first;
        while left > 0 {
            let writes: Vec<Write> = {
                let mut ledger = lock(&shared.ledger);
                (0..left.min(BATCH)).map(|_| ledger.begin()).collect()
            };
            left -= writes.len();
            shared.write_in_time(&writes).await?;
        }
        let reader = tokio::spawn(workers::reader(shared.clone()));
        let reader = AbortOnDropHandle::new(reader);
        let mut points = Self {
            shared,
            load,
            stop: CancellationToken::new(),
            writers: Vec::new(),
            reader,
        };
        points.resume();
        Ok(points)
    }

    /// The acknowledged version of each point.
    pub(crate) fn acknowledged(&self) -> BTreeMap<u64, u64> {
        lock(&self.shared.ledger).acknowledged()
    }

    /// Starts reading a copy of these points in another collection. The copy must have at least the acknowledged
    /// versions in `then`.
    pub(crate) fn copied(
        &self,
        world: &World,
        target: impl Into<Target>,
        then: BTreeMap<u64, u64>,
    ) -> Result<Self, Failure> {
        let shared = Shared::new(world, target.into()).context("build the HTTP client")?;
        *lock(&shared.ledger) = lock(&self.shared.ledger).copied(then);
        let shared = Arc::new(shared);
        let reader = AbortOnDropHandle::new(tokio::spawn(workers::reader(shared.clone())));
        Ok(Self {
            shared,
            load: self.load,
            stop: CancellationToken::new(),
            writers: Vec::new(),
            reader,
        })
    }

    /// Stops the writers once their pending writes are acknowledged. The reader continues.
    ///
    /// # Errors
    /// When a write is never acknowledged.
    pub(crate) async fn halt(&mut self) -> Result<(), Failure> {
        self.stop.cancel();
        let limit = Instant::now() + SETTLE;
        for writer in self.writers.drain(..) {
            let left = limit.saturating_duration_since(Instant::now());
            if tokio::time::timeout(left, writer).await.is_err() {
                let open = lock(&self.shared.ledger).open();
                let why = self.shared.complaint();
                let detail = format!("{open} writes are unacknowledged; last error: {why}");
                return Err(Failure::late(
                    "every write is eventually acknowledged",
                    detail,
                ));
            }
        }
        Ok(())
    }

    /// Resets the expected point versions to `then` after a total loss. The writers must be halted.
    pub(crate) fn fall_back(&self, then: BTreeMap<u64, u64>) {
        lock(&self.shared.ledger).fall_back(then);
    }

    /// Starts the writers, or restarts them after [`Self::halt`].
    pub(crate) fn resume(&mut self) {
        self.stop = CancellationToken::new();
        let load = self.load;
        let writers = (0..load.writers).map(|_| {
            let (shared, stop) = (self.shared.clone(), self.stop.clone());
            AbortOnDropHandle::new(tokio::spawn(workers::writer(shared, stop, load)))
        });
        self.writers = writers.collect();
    }

    /// Halts the writers, waits for the replicas of every shard to converge, and reads all points through every live
    /// task.
    ///
    /// # Errors
    /// When a write is never acknowledged, replicas do not converge, or a point is missing.
    pub(crate) async fn audit(mut self, world: &World) -> Result<Tally, Failure> {
        self.halt().await?;
        drop(self.reader);
        copies::equal(world, &self.shared).await?;
        let mut first: Option<(String, BTreeMap<u64, u64>)> = None;
        for task in world.ecs.running() {
            let name = task.name();
            let found = self.shared.all(&task).await;
            let found = found.map_err(|error| {
                let detail = format!("{name}: {:#}", anyhow::Error::from(error));
                Failure::new("every task serves every point", detail)
            })?;
            let difference = lock(&self.shared.ledger).compare(&found);
            if !difference.is_none() {
                let detail = format!("{name}: {difference}");
                return Err(Failure::new("no acknowledged point is lost", detail));
            }
            match &first {
                None => first = Some((name, found)),
                Some((_, same)) if *same == found => {}
                Some((other, _)) => {
                    let detail = format!("{other} and {name} return different points");
                    return Err(Failure::new("every task serves the same points", detail));
                }
            }
        }
        world.unaudited.remove(&self.shared);
        let tally = self.shared.tally();
        world.step(format!(
            "{} points of {} read through every task; {} writes retried, longest write outage {:.2} s; \
             {} reads meanwhile, {} failed, {} stale",
            lock(&self.shared.ledger).len(),
            self.shared.target,
            tally.repeated,
            tally.longest_silence_s,
            tally.reads,
            tally.failed_reads,
            tally.stale_reads,
        ));
        let name = self.shared.target.to_string();
        world.repairing.tally(&name, tally.clone());
        Ok(tally)
    }

    /// Writes through each task until it rejects a write or fails to respond. The tasks have just resumed as members of
    /// a superseded cluster, and none may acknowledge writes for longer than `bound`.
    ///
    /// # Errors
    /// When a task still accepts writes.
    pub(crate) async fn until_deaf(
        &self,
        world: &World,
        tasks: &[Arc<Task>],
        bound: Duration,
    ) -> Result<(), Failure> {
        let begun = Instant::now();
        let deaf = async |task: &Arc<Task>| {
            let mut last = None;
            // Rewrite an existing point unchanged, so that it does not matter which cluster applies the write.
            let same = lock(&self.shared.ledger).reserve();
            while let Some(same) = same
                && self.shared.takes(task, same).await
            {
                last = Some(begun.elapsed());
                if last > Some(bound) {
                    break;
                }
            }
            last
        };
        let all = tasks.iter().map(deaf);
        for (task, last) in tasks.iter().zip(join_all(all).await) {
            let name = task.name();
            let time = last.unwrap_or_default();
            if time > bound {
                let detail = format!("{name} still accepted writes after {time:?}");
                return Err(Failure::new(
                    "a returning task accepts no writes for the old cluster",
                    detail,
                ));
            }
            world.step(format!(
                "{name} accepted writes for {:.2} s",
                time.as_secs_f64()
            ));
        }
        Ok(())
    }

    /// Writes through a stopping task as fast as possible until it exits. Returns the number of acknowledged writes,
    /// all of which must survive.
    pub(crate) async fn to_the_end(&self, task: &Arc<Task>) -> u64 {
        let writer = async || {
            let mut taken = 0_u64;
            while task.ended().is_none() {
                let write = lock(&self.shared.ledger).begin();
                match self.shared.takes(task, write).await {
                    true => {
                        lock(&self.shared.ledger).acknowledge(write, false);
                        taken += 1;
                    }
                    false => tokio::time::sleep(timing::AIM).await,
                }
            }
            taken
        };
        join_all((0..self.load.writers).map(|_| writer()))
            .await
            .into_iter()
            .sum()
    }

    /// Writes directly to these tasks for a fixed time, as fast as possible and regardless of their health.
    /// Acknowledged writes must survive and are never overwritten; unacknowledged writes are retried on other tasks.
    /// Returns the acknowledged writes with their times.
    ///
    /// # Errors
    /// When a retried write is not acknowledged by any other task.
    pub(crate) async fn directly(
        &self,
        tasks: &[Arc<Task>],
        time: Duration,
    ) -> Result<BTreeMap<u64, Duration>, Failure> {
        let begun = Instant::now();
        let writer = async |task: &Arc<Task>| {
            let (mut taken, mut open) = (BTreeMap::new(), None);
            while let Some(left) = time.checked_sub(begun.elapsed()) {
                let write = open.unwrap_or_else(|| lock(&self.shared.ledger).begin());
                open = Some(write);
                let answer = tokio::time::timeout(left, self.shared.takes(task, write)).await;
                if answer == Ok(true) {
                    lock(&self.shared.ledger).acknowledge(write, false);
                    taken.insert(write.id, begun.elapsed());
                    open = None;
                } else {
                    tokio::time::sleep(timing::AIM).await;
                }
            }
            (taken, open)
        };
        let each = tasks
            .iter()
            .flat_map(|task| (0..self.load.writers).map(move |_| task));
        let (taken, open): (Vec<_>, Vec<_>) = join_all(each.map(writer)).await.into_iter().unzip();
        let open: Vec<Write> = open.into_iter().flatten().collect();
        self.shared.write_in_time(&open).await?;
        Ok(taken.into_iter().flatten().collect())
    }

    /// Returns and resets the longest time without an acknowledged write.
    pub(crate) fn gap(&self) -> Duration {
        self.shared.gap()
    }

    /// Halts the writers, compares every replica with the acknowledged writes, and resumes the writers. Points found to
    /// be wrong are excluded from later checks.
    ///
    /// # Errors
    /// When a write is never acknowledged or a replica cannot be read.
    pub(crate) async fn compare(&mut self, world: &World) -> Result<Difference, Failure> {
        self.halt().await?;
        let wrong = copies::wrong(world, &self.shared).await?;
        lock(&self.shared.ledger).forget(&wrong);
        self.resume();
        Ok(wrong)
    }

    /// Waits for `writes` more acknowledged writes, with a timeout.
    pub(crate) async fn more(&self, world: &World, writes: u64) -> Result<(), Failure> {
        let enough = self.shared.tally().acknowledged + writes;
        let what = format!("{writes} more acknowledged writes");
        let done = || (self.shared.tally().acknowledged >= enough).then_some(());
        world.aim(&what, timing::REST, done).await
    }
}
