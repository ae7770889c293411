//! Clients that overwrite and delete points through all tasks, and know which values each point may have afterwards.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Instant;

use anyhow::Context;
use futures::future::join_all;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::direct::Direct;
use crate::scenarios::prelude::*;

/// A write that was acknowledged this long before all tasks died must come back.
pub(in crate::scenarios) const WINDOW: Duration = Duration::from_secs(5);
const WRITERS: usize = 4;
const POINTS_PER_WRITER: usize = 15;
const PAUSE: Duration = Duration::from_millis(25);
const TIMEOUT: Duration = Duration::from_secs(2);

struct Write {
    /// `None` for a deletion.
    value: Option<u64>,
    acknowledged: Option<Instant>,
}

pub(in crate::scenarios) struct Ledger {
    name: &'static str,
    direct: Direct,
    points: RefCell<BTreeMap<u64, Vec<Write>>>,
    count: Cell<u64>,
}

/// Every point of a collection, with its payload and vectors.
pub(in crate::scenarios) async fn dump(
    world: &World,
    name: &str,
) -> Result<BTreeMap<u64, Value>, Failure> {
    let (host, path) = (
        world.leader()?.address.to_string(),
        format!("/collections/{name}/points/scroll"),
    );
    let body = json!({"limit": 100_000, "with_payload": true, "with_vector": true});
    let page = Direct::new()?.post(&host, &path, &body).await?;
    let points = page.get("points").and_then(Value::as_array);
    let points = points.context("the page has no points")?.iter();
    Ok(points
        .filter_map(|it| Some((it.get("id")?.as_u64()?, it.clone())))
        .collect())
}

/// Fails with the first point that differs between two results of [`dump`].
pub(in crate::scenarios) fn expect_same(
    what: &'static str,
    expected: &BTreeMap<u64, Value>,
    found: &BTreeMap<u64, Value>,
) -> Result<(), Failure> {
    let mut ids = expected.keys().chain(found.keys());
    let differs = ids.find(|id| expected.get(id) != found.get(id));
    let seen = differs.map(|id| (expected.get(id), found.get(id)));
    super::expect(what, seen.is_none(), seen)
}

impl Ledger {
    pub(in crate::scenarios) fn new(name: &'static str) -> Result<Self, Failure> {
        Ok(Self {
            name,
            direct: Direct::new()?,
            points: RefCell::default(),
            count: Cell::new(0),
        })
    }

    pub(in crate::scenarios) fn next(&self) -> u64 {
        self.count.replace(self.count.get() + 1)
    }

    /// Writes for as long as `work` takes, and waits for the last answers: an abandoned write can stay on only some replicas.
    pub(in crate::scenarios) async fn during<T>(
        &self,
        world: &World,
        work: impl Future<Output = T>,
    ) -> T {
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
            let acknowledged = None;
            (self.points.borrow_mut().entry(*id).or_default()).push(Write {
                value,
                acknowledged,
            });
            let sent = tokio::time::timeout(TIMEOUT, self.send(task, *id, value)).await;
            let mut points = self.points.borrow_mut();
            let write = points.get_mut(id).and_then(|writes| writes.last_mut());
            let is_done = matches!(sent, Ok(Ok(_)));
            if let Some(write) = write.filter(|_| is_done) {
                write.acknowledged = Some(Instant::now());
            }
            // A failed write may still arrive, after any later one. Leaving other points shows a gap in the log.
            if !is_done || rand::random_ratio(1, 4) {
                *id = self.next();
            }
        }
    }

    /// Upserts these points in one request, and fails unless that is acknowledged.
    pub(in crate::scenarios) async fn upsert(
        &self,
        task: &Task,
        ids: &[u64],
    ) -> anyhow::Result<()> {
        let value = Some(self.next());
        let point = |id| json!({"id": id, "vector": [1, 2, 3, 4], "payload": {"value": value}});
        let body = json!({"points": Vec::from_iter(ids.iter().map(point))});
        let (host, path) = (
            task.address.to_string(),
            format!("/collections/{}/points?wait=true", self.name),
        );
        let sent = tokio::time::timeout(timing::WATCH, self.direct.put(&host, &path, &body)).await;
        let acknowledged = matches!(sent, Ok(Ok(_))).then(Instant::now);
        for id in ids {
            self.points
                .borrow_mut()
                .entry(*id)
                .or_default()
                .push(Write {
                    value,
                    acknowledged,
                });
        }
        sent?.map(drop)
    }

    async fn send(&self, task: &Task, id: u64, value: Option<u64>) -> anyhow::Result<Value> {
        let (host, points) = (
            task.address.to_string(),
            format!("/collections/{}/points", self.name),
        );
        match value {
            Some(value) => {
                let point = json!({"id": id, "vector": [1, 2, 3, 4], "payload": {"value": value}});
                let body = json!({"points": [point]});
                self.direct
                    .put(&host, &format!("{points}?wait=true"), &body)
                    .await
            }
            None => {
                let body = json!({"points": [id]});
                self.direct
                    .post(&host, &format!("{points}/delete?wait=true"), &body)
                    .await
            }
        }
    }

    /// Checks that each point has the last value that was acknowledged by `time`, or a later one. Returns when the
    /// oldest lost write was acknowledged.
    pub(super) async fn check(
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
    pub(in crate::scenarios) async fn check_except(
        &self,
        world: &World,
        window: Range<Instant>,
    ) -> Result<BTreeMap<u64, Instant>, Failure> {
        let time = window.start;
        let found = dump(world, self.name).await?;
        let (mut points, mut oldest_lost) = (self.points.borrow_mut(), BTreeMap::new());
        for (id, writes) in points.iter_mut() {
            let value = found
                .get(id)
                .and_then(|it| it.pointer("/payload/value")?.as_u64());
            let is_due = |it: &Write| {
                it.acknowledged
                    .is_some_and(|at| at <= time || at > window.end)
            };
            let kept = writes.iter().rposition(|it| it.value == value);
            if kept < writes.iter().rposition(is_due) || (kept.is_none() && value.is_some()) {
                let age = |it: &Write| it.acknowledged.map(|at| time.saturating_duration_since(at));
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
            *writes = vec![Write {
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
