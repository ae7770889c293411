//! State shared by the clients that write the permanent collections, whose requests overlap.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::ecs::task::Task;
use crate::histories::application::Application;
use crate::histories::model::point::{Payload, Point};
use crate::histories::model::request::{
    Edit, Keys, NewCollection, Request, Selector, VectorConfig, Write,
};
use crate::histories::model::vector::Vector;
use crate::histories::wire::client::{Error, HANG};
use crate::world::World;
use crate::world::points::rest::Target;

const PREFIX: &str = "shared_";
/// The collection with automatic sharding.
pub(super) const POINTS: &str = "shared_points";
/// The collection with custom sharding.
pub(super) const TENANTS: &str = "shared_tenants";
/// The collection in which single replicas are damaged. It is never restored, because a backup may include the damage.
pub(super) const DAMAGED: &str = "shared_damaged";
/// The only shard key of [`TENANTS`].
pub(super) const KEY: &str = "permanent";
/// Maximum number of nodes that a client tries for one write.
const ATTEMPTS: usize = 3;

/// The write targets that clients contend for: one collection and one shard key.
pub(super) fn permanent() -> [Target; 2] {
    let tenant = Target {
        collection: TENANTS.into(),
        key: Some(KEY.into()),
    };
    [POINTS.into(), tenant]
}

/// A collection for the points of a [`PointWrite`].
pub(super) fn collection(shards: u32) -> NewCollection {
    NewCollection {
        vectors: [(String::new(), VectorConfig::dot(4))].into(),
        shards,
        ..NewCollection::default()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Op {
    Upsert,
    Delete,
    SetPayload,
}

/// One write of points.
#[derive(Debug, Clone)]
pub(super) struct PointWrite {
    pub(super) target: Target,
    pub(super) ids: Range<u64>,
    pub(super) op: Op,
    pub(super) wait: bool,
    pub(super) timeout: Duration,
}

impl PointWrite {
    /// Creates a write request with `wait=true`.
    pub(super) fn new(target: &Target, ids: Range<u64>, op: Op) -> Self {
        Self {
            target: target.clone(),
            ids,
            op,
            wait: true,
            timeout: Duration::from_secs(3),
        }
    }

    /// Raises the timeout to [`HANG`], for a write that must succeed in a healthy cluster.
    pub(super) fn patient(mut self) -> Self {
        self.timeout = HANG;
        self
    }

    /// The request, with a number in its values that tells this attempt from all others.
    pub(super) fn request(&self, stamp: u64) -> Request {
        let payload = |key: &str| Payload::from_iter([(key.to_owned(), json!(stamp))]);
        let edit = |edit| Write::Edit(Selector::Ids(self.ids.clone().collect()), edit);
        let point = Point {
            vectors: [(
                String::new(),
                Vector::Dense(vec![stamp as f32, 1.0, 1.0, 1.0]),
            )]
            .into(),
            payload: payload("upsert"),
        };
        let write = match self.op {
            Op::Upsert => Write::upsert(self.ids.clone().map(|id| (id, point.clone())).collect()),
            Op::Delete => edit(Edit::Delete),
            Op::SetPayload => edit(Edit::SetPayload(payload("set_payload"), None)),
        };
        let keys = self.target.key.clone().map(Keys::One);
        Request::write(&self.target.collection, keys, self.wait, write)
    }
}

pub(super) struct Clients<'w> {
    pub(super) world: &'w World,
    pub(super) shared: Application<'w>,
    next_number: AtomicU64,
    /// The number of points of [`DAMAGED`] that faults have used.
    pub(super) damaged: AtomicU64,
}

impl<'w> Clients<'w> {
    pub(super) fn new(world: &'w World) -> anyhow::Result<Self> {
        Ok(Self {
            world,
            shared: Application::new(world, PREFIX)?,
            next_number: AtomicU64::new(0),
            damaged: AtomicU64::new(0),
        })
    }

    fn new_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a collection name that has not been used before.
    pub(super) fn new_name(&self, prefix: &str) -> String {
        format!("{prefix}{}", self.new_number())
    }

    /// Sends a write through one node.
    pub(super) async fn write_via(&self, task: &Task, write: &PointWrite) -> Result<(), Error> {
        let request = write.request(self.new_number());
        self.shared.record(task, &request, write.timeout).await
    }

    /// Sends a write through these nodes in turn, until one acknowledges it.
    pub(super) async fn write(&self, nodes: &[Arc<Task>], write: &PointWrite) {
        for task in nodes.iter().take(ATTEMPTS) {
            if self.write_via(task, write).await.is_ok() {
                return;
            }
        }
    }
}

/// Sleeps for `interval`. Returns false if the clients must pause.
pub(super) async fn pace(pause: &CancellationToken, interval: Duration) -> bool {
    let slept = pause.run_until_cancelled(tokio::time::sleep(interval));
    slept.await.is_some()
}
