//! The clients that write the permanent collections.
//!
//! Overwriting a point hides any divergence that an earlier write left between its replicas. Concurrent writes
//! therefore keep moving on to new points, so that writes from every stage of a fault remain to be checked.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::{join, join_all, join5};
use rand::seq::IndexedRandom;
use tokio_util::sync::CancellationToken;

use super::clients::{Clients, DAMAGED, Op, POINTS, PointWrite, pace, permanent};
use crate::ecs::task::Task;
use crate::histories::model::request::{Change, Index, Request, VectorConfig};
use crate::histories::wire::client::nodes;
use crate::timing;
use crate::world::points::rest::Target;

/// Number of points in a large batch.
const BATCH: u64 = 400;
/// Number of point id ranges that the batch writes cycle through.
const BATCH_RANGES: u64 = 4;
/// Point ids below this are reserved for batch writes.
const FIRST_ID: u64 = BATCH * BATCH_RANGES;
/// Number of individually written points to keep. Older ones are deleted, so that checks do not slow down over a run.
const KEPT_POINTS: u64 = 300;
/// Number of clients that send bursts of simultaneous writes to one point.
const CONTENDERS: usize = 3;
/// Number of simultaneous writes to one point in a burst, each through a different node.
const BURST: usize = 3;
const BURST_INTERVAL: Duration = Duration::from_millis(300);
const OPS: [Op; 6] = [
    Op::Upsert,
    Op::Upsert,
    Op::Upsert,
    Op::SetPayload,
    Op::SetPayload,
    Op::Delete,
];
/// The request timeouts to choose from. The shortest expires under ordinary load; the longest outlasts a failover.
const TIMEOUTS_MS: [u64; 4] = [40, 250, 1000, 3000];
/// How long clients write directly to a node after it comes back from a freeze or partition.
const RETURNED: Duration = Duration::from_millis(1500);
/// The points of [`DAMAGED`] that a client keeps overwriting. They are never damaged.
pub(super) const BUSY: Range<u64> = 0..20;
const BUSY_INTERVAL: Duration = Duration::from_millis(200);
const SCHEMA_INTERVAL: Duration = Duration::from_millis(1500);
const SCHEMA_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Writers<'c> {
    clients: &'c Clients<'c>,
    next_id: AtomicU64,
    /// The individually written points below this id have been deleted.
    expired: AtomicU64,
    batches: AtomicU64,
}

impl<'c> Writers<'c> {
    pub(super) fn new(clients: &'c Clients<'c>) -> Self {
        Self {
            clients,
            next_id: AtomicU64::new(FIRST_ID),
            expired: AtomicU64::new(FIRST_ID),
            batches: AtomicU64::new(0),
        }
    }

    /// Allocates an unused point id, as a range of length one.
    pub(super) fn new_id(&self) -> Range<u64> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        id..id + 1
    }

    /// Writes until `pause` is cancelled, and then waits for the requests in flight.
    pub(super) async fn run(&self, pause: &CancellationToken) {
        let contenders = (0..CONTENDERS).map(|_| self.contend(pause));
        let (batches, busy) = (self.batches(pause), self.keep_busy(pause));
        let schema = self.change_schema(pause);
        join5(self.expire(), join_all(contenders), batches, busy, schema).await;
    }

    /// Creates and deletes an index and a vector of the collection that the other clients contend for.
    async fn change_schema(&self, pause: &CancellationToken) {
        let changes = [
            Change::CreateIndex("upsert".into(), Index::of_kind("integer")),
            Change::CreateVector("extra".into(), VectorConfig::dot(4)),
            Change::DeleteIndex("upsert".into()),
            Change::DeleteVector("extra".into()),
        ];
        for change in changes.into_iter().cycle() {
            if !pace(pause, SCHEMA_INTERVAL).await {
                return;
            }
            if let Some(task) = nodes(self.clients.world).pop() {
                let request = Request::Change(POINTS.into(), change);
                // The result can be ignored here, because it is recorded in the history.
                let _ = self
                    .clients
                    .shared
                    .record(&task, &request, SCHEMA_TIMEOUT)
                    .await;
            }
        }
    }

    /// Writes to the damaged shard during every fault, so that it is compared and repaired under writes, and with the
    /// clocks that failovers leave behind.
    async fn keep_busy(&self, pause: &CancellationToken) {
        while pace(pause, BUSY_INTERVAL).await {
            let id = rand::random_range(BUSY);
            let write = PointWrite::new(&DAMAGED.into(), id..id + 1, Op::Upsert);
            self.clients.write(&nodes(self.clients.world), &write).await;
        }
    }

    /// Writes new points through nodes that have just come back from a freeze or partition with a stale view of the
    /// cluster.
    pub(super) async fn through_returned(&self, tasks: &[Arc<Task>]) {
        join_all(tasks.iter().map(|task| self.through(task))).await;
    }

    async fn through(&self, task: &Task) {
        let (began, [points, tenant]) = (Instant::now(), permanent());
        while let Some(timeout) = RETURNED.checked_sub(began.elapsed()) {
            let ids = self.new_id();
            let [first, second] = [&points, &tenant].map(|target| PointWrite {
                timeout,
                ..PointWrite::new(target, ids.clone(), Op::Upsert)
            });
            let clients = self.clients;
            // The results can be ignored here, because `write_via` records them in the history.
            let _ = join(
                clients.write_via(task, &first),
                clients.write_via(task, &second),
            )
            .await;
            tokio::time::sleep(timing::LOOK).await;
        }
    }

    async fn contend(&self, pause: &CancellationToken) {
        let [points, tenant] = permanent();
        while pace(pause, BURST_INTERVAL).await {
            // Half of the bursts go to the newest point, which other clients are still writing.
            let newest = self.next_id.load(Ordering::Relaxed);
            let ids = match newest > FIRST_ID && rand::random() {
                true => newest - 1..newest,
                false => self.new_id(),
            };
            let target = if ids.start.is_multiple_of(3) {
                &tenant
            } else {
                &points
            };
            let mut nodes = nodes(self.clients.world);
            let mut burst = Vec::new();
            for _ in 0..BURST.min(nodes.len()) {
                nodes.rotate_left(1);
                let (nodes, write) = (nodes.clone(), random_write(target, ids.clone()));
                burst.push(async move { self.clients.write(&nodes, &write).await });
            }
            join_all(burst).await;
        }
    }

    /// Sends one large batch at the start, and one whenever a transfer of the collection begins.
    async fn batches(&self, pause: &CancellationToken) {
        let world = self.clients.world;
        let mut known = BTreeSet::new();
        self.batch().await;
        while pace(pause, timing::LOOK).await {
            let Ok(look) = world.watcher().map(|watcher| watcher.latest()) else {
                return;
            };
            let transfers = look.transfers().into_iter();
            let transfers = transfers.filter(|(collection, _)| *collection == POINTS);
            let running: BTreeSet<_> = transfers.map(|(_, transfer)| transfer.clone()).collect();
            if !running.is_subset(&known) {
                self.batch().await;
            }
            known = running;
        }
    }

    async fn batch(&self) {
        let first = self.batches.fetch_add(1, Ordering::Relaxed) % BATCH_RANGES * BATCH;
        let write = PointWrite {
            wait: rand::random(),
            ..PointWrite::new(&POINTS.into(), first..first + BATCH, Op::Upsert)
        };
        self.clients.write(&nodes(self.clients.world), &write).await;
    }

    /// Deletes all but the newest [`KEPT_POINTS`] individually written points. The deleted ones were checked earlier.
    async fn expire(&self) {
        let end = self
            .next_id
            .load(Ordering::Relaxed)
            .saturating_sub(KEPT_POINTS);
        let ids = self.expired.fetch_max(end, Ordering::Relaxed)..end;
        if ids.is_empty() {
            return;
        }
        for target in permanent() {
            let write = PointWrite::new(&target, ids.clone(), Op::Delete);
            self.clients.write(&nodes(self.clients.world), &write).await;
        }
    }
}

fn random_write(target: &Target, ids: Range<u64>) -> PointWrite {
    let mut rng = rand::rng();
    let op = OPS.choose(&mut rng).copied().unwrap_or(Op::Upsert);
    let timeout = TIMEOUTS_MS.choose(&mut rng).copied().unwrap_or_default();
    PointWrite {
        wait: rand::random_ratio(2, 3),
        timeout: Duration::from_millis(timeout),
        ..PointWrite::new(target, ids, op)
    }
}
