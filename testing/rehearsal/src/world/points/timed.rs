//! Clients that overwrite and delete points through all tasks, and note when each write was acknowledged. So they know
//! which values each point may have after a loss that may cost the writes of some seconds.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures::future::join_all;
use tokio_util::sync::CancellationToken;

use super::ledger::Write;
use super::rest::{Rest, Target};
use crate::ecs::task::Task;
use crate::timing;
use crate::verdict::Failure;
use crate::world::World;

const WRITERS: usize = 4;
const POINTS_PER_WRITER: usize = 15;
const PAUSE: Duration = Duration::from_millis(25);
const TIMEOUT: Duration = Duration::from_secs(2);

struct TimedWrite {
    /// `None` for a deletion.
    value: Option<u64>,
    acknowledged: Option<Instant>,
}

pub(crate) struct TimedLedger {
    target: Target,
    rest: Rest,
    points: RefCell<BTreeMap<u64, Vec<TimedWrite>>>,
    count: Cell<u64>,
}

impl TimedLedger {
    pub(crate) fn new(collection: &str) -> Result<Self, Failure> {
        Ok(Self {
            target: collection.into(),
            rest: Rest::new().context("build the HTTP client")?,
            points: RefCell::default(),
            count: Cell::new(0),
        })
    }

    pub(crate) fn next(&self) -> u64 {
        self.count.replace(self.count.get() + 1)
    }

    /// Writes for as long as `work` takes, and waits for the last answers: an abandoned write can stay on only some replicas.
    pub(crate) async fn during<T>(&self, world: &World, work: impl Future<Output = T>) -> T {
        let done = CancellationToken::new();
        let writers = (0..WRITERS).map(|_| self.write(world, &done));
        let work = async {
            let _stops_the_writers = done.drop_guard_ref();
            work.await
        };
        tokio::join!(work, join_all(writers)).0
    }

    async fn write(&self, world: &World, done: &CancellationToken) {
        let mut own: Vec<_> = (0..POINTS_PER_WRITER).map(|_| self.next()).collect();
        while (done.run_until_cancelled(tokio::time::sleep(PAUSE)).await).is_some() {
            let sample = world.observer.latest();
            let ready = sample.running().filter(|view| view.ready());
            let tasks: Vec<_> = ready.filter_map(|view| world.ecs.task(&view.id)).collect();
            let (Some(task), Some(id)) = (
                tasks.get(rand::random_range(0..tasks.len().max(1))),
                own.get_mut(rand::random_range(0..POINTS_PER_WRITER)),
            ) else {
                continue;
            };
            let value = rand::random_ratio(9, 10).then(|| self.next());
            let is_done = self.send(task, &[*id], value, TIMEOUT).await.is_ok();
            // A failed write may still arrive, after any later one. Leaving other points shows a gap in the log.
            if !is_done || rand::random_ratio(1, 4) {
                *id = self.next();
            }
        }
    }

    /// Upserts these points in one request, and fails unless that is acknowledged.
    pub(crate) async fn upsert(&self, task: &Task, ids: &[u64]) -> anyhow::Result<()> {
        self.send(task, ids, Some(self.next()), timing::WATCH).await
    }

    /// Gives the points this value, or deletes them. Any response that is no error counts as an acknowledgement.
    async fn send(
        &self,
        task: &Task,
        ids: &[u64],
        value: Option<u64>,
        timeout: Duration,
    ) -> anyhow::Result<()> {
        // The write is noted first, because it may take effect even if this future is dropped.
        for id in ids {
            let write = TimedWrite {
                value,
                acknowledged: None,
            };
            self.points.borrow_mut().entry(*id).or_default().push(write);
        }
        let request = async {
            let Some(version) = value else {
                return self.rest.delete(task, &self.target, ids).await;
            };
            let writes = Vec::from_iter(ids.iter().map(|&id| Write { id, version }));
            self.rest.upsert(task, &self.target, &writes).await
        };
        tokio::time::timeout(timeout, request).await??;
        let mut points = self.points.borrow_mut();
        for id in ids {
            if let Some(write) = points.get_mut(id).and_then(|writes| writes.last_mut()) {
                write.acknowledged = Some(Instant::now());
            }
        }
        Ok(())
    }

    /// Checks that each point has the last value that was acknowledged by `time`, or a later one. Returns when the
    /// oldest lost write was acknowledged.
    pub(crate) async fn check(
        &self,
        world: &World,
        time: Instant,
    ) -> Result<Option<Instant>, Failure> {
        Ok(self
            .check_except(world, time..Instant::now())
            .await?
            .into_values()
            .min())
    }

    /// Checks that only writes that were acknowledged in the `window` are lost, and returns the time of each point's
    /// first. What is found counts as acknowledged from then on.
    pub(crate) async fn check_except(
        &self,
        world: &World,
        window: Range<Instant>,
    ) -> Result<BTreeMap<u64, Instant>, Failure> {
        let time = window.start;
        let leader = world.leader()?;
        let ids = Vec::from_iter(self.points.borrow().keys().copied());
        let found = self.rest.versions(&leader, &self.target, &ids).await;
        let found = found.context("read the written points")?;
        let (mut points, mut oldest_lost) = (self.points.borrow_mut(), BTreeMap::new());
        for (id, writes) in points.iter_mut() {
            let value = found.get(id).copied();
            let is_due = |it: &TimedWrite| {
                it.acknowledged
                    .is_some_and(|at| at <= time || at > window.end)
            };
            let kept = writes.iter().rposition(|it| it.value == value);
            if kept < writes.iter().rposition(is_due) || (kept.is_none() && value.is_some()) {
                let age =
                    |it: &TimedWrite| it.acknowledged.map(|at| time.saturating_duration_since(at));
                let all: Vec<_> = writes.iter().map(|it| (it.value, age(it))).collect();
                let detail = format!(
                    "point {id} is {value:?}; its writes, with how overdue they are: {all:?}"
                );
                return Err(Failure::new("no write outside the window is lost", detail));
            }
            let lost = writes.iter().skip(kept.map_or(0, |at| at + 1));
            oldest_lost.extend(
                lost.filter_map(|it| it.acknowledged)
                    .min()
                    .map(|at| (*id, at)),
            );
            let acknowledged = Some(time);
            *writes = vec![TimedWrite {
                value,
                acknowledged,
            }];
        }
        match found.is_empty() {
            true => Err(Failure::new("the clients can write", "there are no points")),
            false => Ok(oldest_lost),
        }
    }
}
