//! One loss of shards of several collections, which the leader restores by itself. Of the tenants' shards, one has the
//! id of a deleted key, and one is so new that only a task's next session has listed it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use axum::http::Method;
use planner::restore::lost_shards::vacant_shards;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::cluster::{Cluster, until};
use super::data::{NOTES, Version};
use super::reconcile::INTERVAL;
use super::task::Task;
use crate::clock;
use crate::runtime::cluster::timers::Timers;
use crate::runtime::cluster::{ClusterAtPlanning, count_replicas, observe_cluster};

const TENANTS: &str = "tenants";
const KEPT: u32 = 1;
const REUSED: u32 = 2;
const UNSHIPPED: u32 = 3;

fn point(key: &str) -> Value {
    json!({"id": key.len(), "vector": [1.0], "payload": {"key": key}, "shard_key": key})
}

impl Cluster {
    async fn create_key(&self, key: &str) -> Result<Value> {
        let path = format!("/collections/{TENANTS}/shards");
        self.qdrant(1, Method::PUT, &path, json!({"shard_key": key}))
            .await
    }

    async fn add_tenant(&self, key: &str) -> Result<()> {
        self.create_key(key).await?;
        let path = format!("/collections/{TENANTS}/points?wait=true");
        let points = json!({"points": [point(key)], "shard_key": key});
        self.qdrant(1, Method::PUT, &path, points).await?;
        sleep(INTERVAL).await;
        Ok(())
    }

    pub(super) async fn prepare_whole_loss(self: &Arc<Self>, root: &Path) -> Result<()> {
        let shipping = self.ship_log(root);
        let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "sharding_method": "custom", "shard_number": 1, "replication_factor": 3});
        self.qdrant(1, Method::PUT, &format!("/collections/{TENANTS}"), config)
            .await?;
        self.add_tenant("kept").await?;
        self.add_tenant("deleted").await?;
        let path = format!("/collections/{TENANTS}/shards/delete");
        self.qdrant(1, Method::POST, &path, json!({"shard_key": "deleted"}))
            .await?;
        sleep(INTERVAL).await;
        self.add_tenant("reused").await?;
        shipping.catch_up();
        drop(shipping);
        self.create_key("unshipped").await?;
        let lost = [(NOTES, 0), (TENANTS, REUSED), (TENANTS, UNSHIPPED)];
        self.lose_shards(root, &lost).await?;
        drop(self.ship_log(root));
        let cluster = Arc::clone(self);
        tokio::spawn(async move {
            loop {
                sleep(INTERVAL).await;
                if let Some(leader) = cluster.leader() {
                    cluster.publish_view(leader).await;
                }
            }
        });
        Ok(())
    }

    /// The restore begins when the controller's view has lost shards.
    async fn publish_view(&self, leader: &Task) {
        let Some(context) = leader.leadership.borrow().clone() else {
            return;
        };
        let (client, timers) = (self.client_of(leader.number), Timers::default());
        let read = observe_cluster::read_cluster(&client, &context, &timers, Duration::ZERO);
        let seen = read.await.ok().map(|(view, _)| ClusterAtPlanning {
            shards_count_as_lost_in: None,
            replica_counts: count_replicas::count(&view),
            view,
            report: Default::default(),
            read_at: clock::now(),
        });
        leader
            .state
            .send_modify(|it| it.signals.controller.cluster = seen.map(Arc::new));
    }

    pub(super) async fn until_shards_are_back(
        &self,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<()> {
        let are_back = |leader: &Task| {
            let seen = leader.state.borrow().signals.controller.cluster.clone();
            seen.is_some_and(|it| vacant_shards(&it.view).is_empty())
        };
        until("the restore of all shards", INTERVAL / 2, || {
            is_cancelled() || self.leader().is_some_and(are_back)
        })
        .await
    }

    /// Checks that each shard that serves has what the log has of it. Returns whether all do.
    pub(super) async fn serves_whole_loss(&self) -> Result<bool> {
        let mut serves_all = true;
        if let Some(points) = self.only_replica(NOTES, 0).await? {
            ensure!(
                points.len() == Version::Live as usize,
                "{NOTES} serves {points:?}"
            );
        } else {
            serves_all = false;
        }
        let kept = Some(self.points_of(2, TENANTS, KEPT).await?);
        for (served, expected) in [
            (kept, vec![point("kept")]),
            (
                self.only_replica(TENANTS, REUSED).await?,
                vec![point("reused")],
            ),
            (self.only_replica(TENANTS, UNSHIPPED).await?, vec![]),
        ] {
            serves_all &= served.is_some();
            ensure!(
                served.as_ref().is_none_or(|it| *it == expected),
                "a tenant is served {served:?} instead of {expected:?}"
            );
        }
        Ok(serves_all)
    }
}
