//! Compares the points on each replica with those on the other replicas and with the history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::try_join_all;
use serde_json::{Value, json};

use super::layout::Layout;
use crate::ecs::task::Task;
use crate::histories::history::History;
use crate::histories::model::Points;
use crate::histories::model::point::{Id, Point};
use crate::histories::model::request::VectorConfig;
use crate::histories::wire::client::{Client, Error};
use crate::histories::wire::rest;
use crate::verdict::Failure;
use crate::world::points::ledger::Wrong;
use crate::world::points::rest::Target;

const SAME: &str = "all Active replicas have the same content";
const SERVED: &str = "what was acknowledged is what is served";
const PAGE: usize = 2000;

/// The content of one Active replica.
#[derive(Debug, Clone)]
pub(crate) struct Replica {
    pub target: Target,
    pub shard: u32,
    pub node: String,
    pub points: Points,
}

/// A point that violates an invariant.
#[derive(Debug, Clone)]
pub(crate) struct BadPoint {
    pub target: Target,
    pub id: Id,
    /// The point's shard, if any replica holds the point.
    pub shard: Option<u32>,
    /// Whether the replicas hold different values.
    pub differs: bool,
    /// How a replica's value contradicts the history, if it does.
    pub wrong: Option<Wrong>,
    /// A value that a replica holds and the history allows, if there is one. It may be that the point is absent.
    pub valid: Option<Option<Point>>,
    /// The value on each replica, the allowed values, and the requests that overlapped or got no answer.
    detail: String,
}

impl BadPoint {
    pub(crate) fn failure(&self) -> Failure {
        Failure::new(if self.differs { SAME } else { SERVED }, &self.detail)
    }
}

/// Reads every Active replica from its own node. `layouts` and `tasks` are in the same order.
pub(super) async fn read(
    client: &Client,
    tasks: &[Arc<Task>],
    layouts: &[Layout],
) -> Result<Vec<Replica>, Error> {
    let mut reads = Vec::new();
    for (task, layout) in tasks.iter().zip(layouts) {
        for (name, collection) in &layout.collections {
            for (shard, replicas) in &collection.shards {
                if replicas
                    .get(&layout.peer)
                    .is_some_and(|replica| replica.active())
                {
                    let target = Target {
                        collection: name.clone(),
                        key: collection.keys.get(shard).cloned(),
                    };
                    reads.push(scroll(client, task, target, *shard));
                }
            }
        }
    }
    try_join_all(reads).await
}

/// Reads one replica from its own node.
pub(crate) async fn scroll(
    client: &Client,
    task: &Task,
    target: Target,
    shard: u32,
) -> Result<Replica, Error> {
    let path = format!(
        "/collections/{}/shards/{shard}/points/scroll",
        target.collection
    );
    let invalid = || Error::Failed(task.name(), format!("invalid answer to {path}"));
    let (mut points, mut offset) = (Points::new(), Value::Null);
    loop {
        let body =
            json!({"limit": PAGE, "offset": offset, "with_payload": true, "with_vector": true});
        let mut page = client.post(task, &path, &body).await?;
        let rows = page.get_mut("points").and_then(Value::as_array_mut);
        for row in rows.ok_or_else(invalid)?.drain(..) {
            let (id, point) = rest::parse_point(row).ok_or_else(invalid)?;
            points.insert(id, point);
        }
        offset = page.get("next_page_offset").cloned().unwrap_or_default();
        if offset.is_null() {
            return Ok(Replica {
                target,
                shard,
                node: task.name(),
                points,
            });
        }
    }
}

/// The replicas of one collection or shard key, and what they are compared with.
pub(crate) struct Comparison<'c> {
    pub replicas: Vec<&'c Replica>,
    pub history: &'c History,
    /// The target of the history's writes, which a restored collection does not share.
    pub target: &'c Target,
    pub vectors: &'c BTreeMap<String, VectorConfig>,
    /// The time at which the backup began, if the replicas were restored from one.
    pub since: Option<f64>,
}

impl Comparison<'_> {
    /// Checks every point that is stored or was written.
    pub(crate) fn bad_points(&self) -> Vec<BadPoint> {
        let mut ids = self.history.ids(self.target, self.since);
        ids.extend(
            self.replicas
                .iter()
                .flat_map(|replica| replica.points.keys()),
        );
        ids.into_iter().filter_map(|id| self.judge(id)).collect()
    }

    pub(crate) fn judge(&self, id: Id) -> Option<BadPoint> {
        // A point belongs to a shard if any replica of that shard holds it.
        let replicas = self.replicas.iter();
        let holding = replicas
            .clone()
            .filter(|replica| replica.points.contains_key(&id));
        let shards: BTreeSet<u32> = holding.map(|replica| replica.shard).collect();
        let concerned =
            replicas.filter(|replica| shards.is_empty() || shards.contains(&replica.shard));
        let mut values: Vec<_> = (concerned.clone())
            .map(|replica| replica.points.get(&id))
            .collect();
        let differs = shards.len() > 1 || values.windows(2).any(|pair| !self.same_pair(pair));
        values.dedup();
        let possible = self.history.possible_points(self.target, id, self.since);
        let is_allowed = |found: Option<&Point>| {
            possible
                .iter()
                .any(|it| same(self.vectors, it.as_ref(), found))
        };
        let wrong = values
            .iter()
            .find(|value| !is_allowed(**value))
            .map(|value| match value {
                None => Wrong::Lost,
                Some(_) if possible.iter().all(Option::is_none) => Wrong::Resurrected,
                Some(_) => Wrong::Stale,
            });
        if !differs && wrong.is_none() {
            return None;
        }
        let text = |point: Option<&Point>| {
            point.map_or("absent".into(), |it| {
                format!("{:.900}", json!(it).to_string())
            })
        };
        let found = concerned.map(|replica| {
            let (shard, node) = (replica.shard, &replica.node);
            format!(
                "\n  shard {shard} on {node}: {}",
                text(replica.points.get(&id))
            )
        });
        let allowed = possible
            .iter()
            .map(|point| format!("\n  allowed: {}", text(point.as_ref())));
        let detail = format!(
            "point {id} of {}{}{}{}",
            self.target,
            wrong
                .map(|wrong| format!(" is {wrong:?}"))
                .unwrap_or_default(),
            found.chain(allowed).collect::<String>(),
            self.history.describe(self.target, id, self.since),
        );
        Some(BadPoint {
            target: self.target.clone(),
            id,
            shard: shards.first().copied(),
            differs,
            wrong,
            valid: (values.into_iter().find(|value| is_allowed(*value)))
                .map(|value| value.cloned()),
            detail,
        })
    }

    fn same_pair(&self, pair: &[Option<&Point>]) -> bool {
        matches!(pair, [left, right] if left == right || same(self.vectors, *left, *right))
    }
}

/// Whether `found` is how a collection with these vectors stores a point.
pub(super) fn same(
    vectors: &BTreeMap<String, VectorConfig>,
    sent: Option<&Point>,
    found: Option<&Point>,
) -> bool {
    let (Some(sent), Some(found)) = (sent, found) else {
        return sent.is_none() && found.is_none();
    };
    let mut pairs = sent.vectors.iter().zip(found.vectors.values());
    sent.payload == found.payload
        && sent.vectors.keys().eq(found.vectors.keys())
        && pairs.all(|((name, sent), found)| {
            vectors
                .get(name)
                .is_some_and(|config| sent.is_stored_as(found, config))
        })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::histories::history::tests::{history, upsert};
    use crate::histories::model::tests::point;

    /// Judges the collection `c`, in which each replica of shard 0 holds the given write of point 1 and shard 1 is
    /// empty. Write 0 is superseded, 1 is acknowledged and 2 is not.
    pub(crate) fn bad_points(writes: &[Option<u64>]) -> Vec<BadPoint> {
        let target = Target::from("c");
        let replica = |shard, node: usize, write: Option<u64>| Replica {
            target: target.clone(),
            shard,
            node: format!("t{node}"),
            points: write.map(|write| (1, point(write))).into_iter().collect(),
        };
        let replicas = (writes.iter().enumerate()).map(|(node, write)| replica(0, node, *write));
        let replicas: Vec<_> = replicas.chain([replica(1, 9, None)]).collect();
        let writes = [
            (upsert(0), 0, Some(1)),
            (upsert(1), 2, Some(4)),
            (upsert(2), 3, None),
        ];
        let comparison = Comparison {
            replicas: replicas.iter().collect(),
            history: &history(&writes),
            target: &target,
            vectors: &[("v".into(), VectorConfig::dot(1))].into(),
            since: None,
        };
        comparison.bad_points()
    }

    fn failures(writes: &[Option<u64>]) -> Vec<Failure> {
        bad_points(writes).iter().map(BadPoint::failure).collect()
    }

    #[test]
    fn replicas_must_agree_even_on_permitted_values() {
        assert_eq!(failures(&[Some(1), Some(1)]), []);
        assert_eq!(failures(&[Some(2), Some(2)]), []);
        let failure = &failures(&[Some(1), Some(2), Some(1)])[0];
        assert_eq!(failure.invariant, SAME);
        for part in [
            "point 1 of c",
            "shard 0 on t1: {",
            r#""n":2"#,
            "via t1",
            "timeout",
        ] {
            assert!(failure.detail.contains(part), "{part} in {failure}");
        }
        assert!(failures(&[Some(1), None])[0].detail.contains("is Lost"));
    }

    #[test]
    fn replicas_that_agree_on_a_wrong_value_lost_a_write() {
        for (write, wrong) in [
            (Some(0), "is Stale"),
            (None, "is Lost"),
            (Some(7), "is Stale"),
        ] {
            let failure = &failures(&[write, write])[0];
            assert_eq!(failure.invariant, SERVED);
            assert!(failure.detail.contains(wrong), "{failure}");
        }
    }
}
