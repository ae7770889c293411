//! State shared by all clients: the permanent collections, and the history of requests.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::client::{self, Client, Error, HANG};
use super::history::{History, Op, Stamp, Version};
use crate::ecs::task::Task;
use crate::lock;
use crate::world::World;
use crate::world::points::rest::Target;

/// The collection with automatic sharding. Clients create and delete its indexes, named vectors and aliases.
pub(super) const POINTS: &str = "points";
/// The collection with custom sharding. Clients create and delete its shard keys.
pub(super) const TENANTS: &str = "tenants";
/// The collection in which single replicas are damaged. It is never restored, because a backup may include the damage.
pub(super) const DAMAGED: &str = "damaged";
/// The shard key of [`TENANTS`] that is never deleted.
const PERMANENT_KEY: &str = "permanent";
/// Maximum number of nodes that a client tries for one write.
const ATTEMPTS: usize = 3;

/// The write targets that exist throughout a run: one collection and one shard key.
pub(super) fn permanent() -> [Target; 2] {
    let tenant = Target {
        collection: TENANTS.into(),
        key: Some(PERMANENT_KEY.into()),
    };
    [POINTS.into(), tenant]
}

/// One write of points.
#[derive(Debug, Clone)]
pub(super) struct PointWrite {
    pub(super) target: Target,
    pub(super) ids: Range<u64>,
    pub(super) op: Op,
    pub(super) wait: bool,
    pub(super) timeout: Duration,
    /// An additional named vector for the upsert to set.
    pub(super) named_vector: Option<String>,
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
            named_vector: None,
        }
    }

    /// Raises the timeout to [`HANG`], for a write that must succeed in a healthy cluster.
    pub(super) fn patient(mut self) -> Self {
        self.timeout = HANG;
        self
    }

    /// Returns the method, path and body. The request leaves `ordering` unset.
    pub(super) fn request(&self, stamp: Stamp) -> (Method, String, Value) {
        let ids: Vec<u64> = self.ids.clone().collect();
        let point = |id: &u64| {
            let vector = match &self.named_vector {
                None => vector(stamp),
                Some(name) => json!({"": vector(stamp), name: vector(stamp)}),
            };
            json!({"id": id, "vector": vector, "payload": {"upsert": stamp}})
        };
        let (method, path, mut body) = match self.op {
            Op::Upsert => {
                let points: Vec<Value> = ids.iter().map(point).collect();
                (Method::PUT, "", json!({"points": points}))
            }
            Op::Delete => (Method::POST, "/delete", json!({"points": ids})),
            Op::SetPayload => {
                let body = json!({"points": ids, "payload": {"set_payload": stamp}});
                (Method::POST, "/payload", body)
            }
        };
        if let (Some(key), Some(fields)) = (&self.target.key, body.as_object_mut()) {
            fields.insert("shard_key".into(), json!(key));
        }
        let (collection, wait) = (&self.target.collection, self.wait);
        let path = format!("/collections/{collection}/points{path}?wait={wait}");
        (method, path, body)
    }
}

fn vector(stamp: Stamp) -> Value {
    json!([stamp as f64, 1.0, 1.0, 1.0])
}

/// Returns the writes that produced a stored point, or `None` if its vector and payload come from different upserts.
pub(super) fn version(point: &Value) -> Option<Version> {
    let stamp = |field| usize::try_from(point.get("payload")?.get(field)?.as_u64()?).ok();
    let upsert = stamp("upsert")?;
    let vectors = point.get("vector")?;
    (*vectors.get("").unwrap_or(vectors) == vector(upsert)).then(|| Version {
        upsert,
        set_payload: stamp("set_payload"),
    })
}

pub(super) struct Clients<'w> {
    pub(super) world: &'w World,
    pub(super) client: Client,
    pub(super) points: Mutex<BTreeMap<Target, History<u64>>>,
    /// Creations and deletions of collections, aliases, indexes, named vectors and shard keys, by name.
    pub(super) objects: Mutex<History<String>>,
    /// The names of the objects (collections, aliases, etc.) that clients assume to exist and will later delete.
    pub(super) existing: Mutex<BTreeSet<String>>,
    next_number: AtomicU64,
}

impl<'w> Clients<'w> {
    pub(super) fn new(world: &'w World) -> anyhow::Result<Self> {
        Ok(Self {
            world,
            client: Client::new()?,
            points: Mutex::default(),
            objects: Mutex::default(),
            existing: Mutex::default(),
            next_number: AtomicU64::new(0),
        })
    }

    /// Returns an object name that has not been used before.
    pub(super) fn new_name(&self, prefix: &str) -> String {
        format!(
            "{prefix}{}",
            self.next_number.fetch_add(1, Ordering::Relaxed)
        )
    }

    /// An existing object whose name has this prefix.
    pub(super) fn existing(&self, prefix: &str) -> Option<String> {
        let existing = lock(&self.existing);
        existing
            .iter()
            .find(|name| name.starts_with(prefix))
            .cloned()
    }

    /// Sends a write through one node.
    pub(super) async fn write_via(&self, task: &Task, write: &PointWrite) -> Result<(), Error> {
        let timeline = &self.world.timeline;
        let route = format!("{} wait={}", task.name(), write.wait);
        let stamp = lock(&self.points)
            .entry(write.target.clone())
            .or_default()
            .begin(write.ids.clone(), write.op, route, timeline.now());
        let (method, path, body) = write.request(stamp);
        let request = self.client.request(task, method, &path);
        let result = client::result(request.json(&body).timeout(write.timeout)).await;
        let answer = result.and_then(
            |result| match result.get("status").and_then(Value::as_str) {
                Some("completed") => Ok(()),
                Some("acknowledged") if !write.wait => Ok(()),
                _ => Err(Error::Failed(task.name(), result.to_string())),
            },
        );
        if let Some(history) = lock(&self.points).get_mut(&write.target) {
            let recorded = answer.clone().map_err(anyhow::Error::from);
            history.end(stamp, timeline.now(), recorded);
        }
        answer
    }

    /// Sends a write through these nodes in turn, until one acknowledges it.
    pub(super) async fn write(&self, nodes: &[Arc<Task>], write: &PointWrite) {
        for task in nodes.iter().take(ATTEMPTS) {
            if self.write_via(task, write).await.is_ok() {
                return;
            }
        }
    }

    /// Creates or deletes an object, with one retry through another node. Returns whether that was
    /// acknowledged.
    pub(super) async fn change(
        &self,
        name: &str,
        op: Op,
        (method, path, body): (Method, String, Value),
    ) -> bool {
        let timeline = &self.world.timeline;
        match op {
            Op::Delete => lock(&self.existing).remove(name),
            _ => lock(&self.existing).insert(name.into()),
        };
        for task in client::nodes(self.world).iter().take(2) {
            let stamp = lock(&self.objects).begin([name.into()], op, task.name(), timeline.now());
            let request = self
                .client
                .request(task, method.clone(), &format!("{path}?timeout=2"));
            let request = request.json(&body).timeout(Duration::from_secs(3));
            let answer = client::result(request).await;
            let acknowledged = answer.is_ok();
            let answer = answer.map(drop).map_err(anyhow::Error::from);
            lock(&self.objects).end(stamp, timeline.now(), answer);
            if acknowledged {
                return true;
            }
        }
        false
    }
}

/// Sleeps for `interval`. Returns false if the clients must pause.
pub(super) async fn pace(pause: &CancellationToken, interval: Duration) -> bool {
    let slept = pause.run_until_cancelled(tokio::time::sleep(interval));
    slept.await.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_names_its_writes_unless_vector_and_payload_disagree() {
        let mut write = PointWrite::new(&POINTS.into(), 1..2, Op::Upsert);
        for named_vector in [None, Some("vector_1".to_owned())] {
            write.named_vector = named_vector;
            let mut point = write.request(7).2["points"][0].take();
            point["payload"]["set_payload"] = json!(9);
            let found = version(&point).unwrap();
            assert_eq!((found.upsert, found.set_payload), (7, Some(9)));
            point["payload"]["upsert"] = json!(8);
            assert_eq!(version(&point), None);
        }
    }
}
