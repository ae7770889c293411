//! Reads the state of a node's optimizers, without querying other nodes.
//!
//! Upstream: lib/collection/src/shards/local_shard/telemetry.rs, lib/common/common/src/progress_tracker.rs, and
//! lib/shard/src/optimize.rs for the names of the steps.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::grpc::messages::{GetShardOptimizationsRequest, GetShardOptimizationsResponse};
use crate::{Client, Error, grpc};

/// The step in which an optimization waits for others to release the CPUs.
const WAITING_STEP: &str = "wait_cpu_permit";

/// The optimizers of one local replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaOptimizers {
    /// The collection's name.
    pub collection: String,
    /// The shard's id.
    pub shard: u32,
    /// The first failure of an optimization or a flush. It makes the collection red until its optimizers are updated.
    pub error: Option<String>,
    /// The optimizations that have ended, successfully or not, since the optimizers were last updated.
    pub runs: u64,
    /// The points that optimizations have written since the replica was loaded.
    pub optimized_points: u64,
    /// The replica's points.
    pub points: u64,
    /// The number of the last write that was applied.
    pub last_write: Option<u64>,
}

/// An optimization that is not waiting for others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningOptimization {
    /// Qdrant's id for it.
    pub uuid: String,
    /// Its finished steps and units of work. Only a change has a meaning.
    pub done: u64,
}

#[derive(Deserialize)]
struct Telemetry {
    collections: Collections,
}

#[derive(Deserialize)]
struct Collections {
    #[serde(default)]
    collections: Vec<Collection>,
}

#[derive(Deserialize)]
struct Collection {
    id: String,
    shards: Option<Vec<Shard>>,
}

#[derive(Deserialize)]
struct Shard {
    id: u32,
    local: Option<Local>,
    replicate_states: BTreeMap<u64, String>,
}

#[derive(Deserialize)]
struct Local {
    optimizations: Option<Optimizers>,
    total_optimized_points: Option<u64>,
    num_points: Option<u64>,
    update_queue: Option<UpdateQueue>,
}

#[derive(Deserialize)]
struct Optimizers {
    /// `"ok"`, or `{"error": TEXT}`.
    status: Value,
    optimizations: Counts,
}

#[derive(Deserialize)]
struct Counts {
    count: u64,
    fail_count: Option<u64>,
}

#[derive(Deserialize)]
struct UpdateQueue {
    op_num: Option<u64>,
}

#[derive(Deserialize)]
struct Optimizations {
    running: Vec<Optimization>,
}

#[derive(Deserialize)]
struct Optimization {
    uuid: String,
    progress: Step,
}

#[derive(Deserialize)]
struct Step {
    name: String,
    started_at: Option<String>,
    finished_at: Option<String>,
    done: Option<u64>,
    #[serde(default)]
    children: Vec<Self>,
}

impl Step {
    fn work_done(&self) -> u64 {
        let own = self
            .done
            .unwrap_or(0)
            .saturating_add(self.finished_at.is_some().into());
        self.children
            .iter()
            .map(Self::work_done)
            .fold(own, u64::saturating_add)
    }

    fn is_waiting(&self) -> bool {
        let is_running = self.started_at.is_some() && self.finished_at.is_none();
        (is_running && self.name == WAITING_STEP) || self.children.iter().any(Self::is_waiting)
    }
}

impl Client {
    /// The optimizers of the Active replicas that this node, which is `peer`, has loaded.
    ///
    /// # Errors
    /// [`Error`], also while a replica is being loaded.
    pub async fn optimizers(&self, peer: u64) -> Result<Vec<ReplicaOptimizers>, Error> {
        Ok(active_replicas(self.own_telemetry(3).await?, peer))
    }

    /// The optimizations of this node's replica of the shard. The client must be [for the internal port](Client::at).
    ///
    /// # Errors
    /// [`Error`].
    pub async fn running_optimizations(
        &self,
        collection: &str,
        shard_id: u32,
    ) -> Result<Vec<RunningOptimization>, Error> {
        let method = ["qdrant.CollectionsInternal", "GetShardOptimizations"];
        let request = GetShardOptimizationsRequest {
            collection_name: collection.to_owned(),
            shard_id,
        };
        let read = |response: GetShardOptimizationsResponse| running(&response.optimizations_json);
        self.call(grpc::request(method, &request), read).await
    }
}

fn active_replicas(telemetry: Telemetry, peer: u64) -> Vec<ReplicaOptimizers> {
    let mut all = Vec::new();
    for collection in telemetry.collections.collections {
        for shard in collection.shards.into_iter().flatten() {
            if shard
                .replicate_states
                .get(&peer)
                .is_some_and(|state| state == "Active")
                && let Some(local) = shard.local
                && let Some(Optimizers {
                    status,
                    optimizations,
                }) = local.optimizations
            {
                all.push(ReplicaOptimizers {
                    collection: collection.id.clone(),
                    shard: shard.id,
                    error: status
                        .get("error")
                        .and_then(Value::as_str)
                        .map(str::to_owned),
                    runs: optimizations
                        .count
                        .saturating_add(optimizations.fail_count.unwrap_or(0)),
                    optimized_points: local.total_optimized_points.unwrap_or(0),
                    points: local.num_points.unwrap_or(0),
                    last_write: local.update_queue.and_then(|queue| queue.op_num),
                });
            }
        }
    }
    all
}

fn running(json: &[u8]) -> Option<Vec<RunningOptimization>> {
    let mut all = serde_json::from_slice::<Optimizations>(json).ok()?.running;
    all.retain(|optimization| !optimization.progress.is_waiting());
    let running = all.into_iter().map(|optimization| RunningOptimization {
        done: optimization.progress.work_done(),
        uuid: optimization.uuid,
    });
    Some(running.collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_loaded_active_replicas_of_this_node_are_listed() {
        let local = |status: Value| {
            json!({
                "total_optimized_points": 40, "num_points": 20, "update_queue": {"length": 0, "op_num": 7},
                "optimizations": {"status": status, "optimizations": {"count": 2, "fail_count": 1}},
            })
        };
        let shards = json!([
            {"id": 0, "local": local(json!({"error": "panicked"})), "replicate_states": {"1": "Active"}},
            {"id": 1, "local": local(json!("ok")), "replicate_states": {"1": "Active"}},
            {"id": 2, "local": local(json!("ok")), "replicate_states": {"1": "Dead", "2": "Active"}},
            {"id": 3, "local": {"variant_name": "dummy shard"}, "replicate_states": {"1": "Active"}},
            {"id": 4, "local": null, "replicate_states": {"2": "Active"}},
        ]);
        let telemetry = json!({"collections": {"collections": [{"id": "c", "shards": shards}]}});
        let expected = |shard, error: Option<&str>| ReplicaOptimizers {
            collection: "c".to_owned(),
            shard,
            error: error.map(str::to_owned),
            runs: 3,
            optimized_points: 40,
            points: 20,
            last_write: Some(7),
        };
        assert_eq!(
            active_replicas(serde_json::from_value(telemetry).unwrap(), 1),
            [expected(0, Some("panicked")), expected(1, None)]
        );
    }

    #[test]
    fn progress_counts_steps_and_units_and_a_wait_for_the_cpus_is_left_out() {
        let finished = |name| json!({"name": name, "started_at": "t", "finished_at": "t"});
        let begun = |name| json!({"name": name, "started_at": "t", "done": 40});
        let optimization = |uuid, steps: [Value; 2]| json!({"uuid": uuid, "progress": {"name": "all", "children": steps}});
        let response = json!({"running": [
            optimization("copying", [begun("copy_data"), json!({"name": WAITING_STEP})]),
            optimization("waiting", [finished("copy_data"), begun(WAITING_STEP)]),
            optimization("indexing", [finished(WAITING_STEP), begun("main_graph")]),
        ]});
        let found = running(response.to_string().as_bytes()).unwrap();
        let found = Vec::from_iter(found.iter().map(|one| (one.uuid.as_str(), one.done)));
        assert_eq!(found, [("copying", 40), ("indexing", 41)]);
    }
}
