//! Takes all replicas from the shard of [`NOTES`], and checks what its restore leaves.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use axum::http::Method;
use planner::names::{ShardId, ShardRef};
use qdrant_api::ReplicaState;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::cluster::{Cluster, until};
use super::data::{NOTES, Version};
use super::reconcile::INTERVAL;
use super::task::start_qdrant;
use crate::qdrant::metadata;

/// A further peer, so that three are left.
const HOLDER: u8 = 4;
/// The vector of the one write that is made as soon as the shard serves.
const MARK: [f32; 2] = [7.0, 7.0];

impl Cluster {
    pub(super) async fn lose_shard(&self, root: &Path) -> Result<()> {
        let leader = &self.tasks[0];
        let holder = start_qdrant(&self.network, HOLDER, &root.join("holder"), false).await;
        until("the join", INTERVAL / 8, || holder.consensus().voters == 4).await?;
        let path = format!("/collections/{NOTES}/cluster");
        let copy =
            json!({"replicate_shard": {"shard_id": 0, "from_peer_id": 1, "to_peer_id": HOLDER}});
        self.qdrant(1, Method::POST, &path, copy).await?;
        while !leader
            .client
            .collection_cluster(NOTES)
            .await?
            .transfers
            .is_empty()
        {
            sleep(INTERVAL / 8).await;
        }
        for task in &self.tasks {
            let drop = json!({"drop_replica": {"shard_id": 0, "peer_id": task.number}});
            self.qdrant(1, Method::POST, &path, drop).await?;
        }
        let lost = ShardRef {
            collection: NOTES.into(),
            shard: ShardId(0),
        };
        metadata::LOST_SHARDS
            .write(&leader.client, &[lost].into())
            .await?;
        leader.client.remove_peer(HOLDER.into(), true, 5).await?;
        // The tasks see the removal with their next iteration.
        sleep(INTERVAL).await;
        Ok(())
    }

    /// Returns once a write to the shard is acknowledged.
    pub(super) async fn mark_shard(&self) {
        let path = format!("/collections/{NOTES}/points?wait=true");
        let point =
            json!({"id": 0, "vector": MARK, "payload": {"version": Version::Logged as u64}});
        while self
            .qdrant(2, Method::PUT, &path, json!({"points": [point]}))
            .await
            .is_err()
        {
            sleep(INTERVAL / 4).await;
        }
    }

    /// Checks that one replica has what the log has, and the mark. Returns false if none is Active.
    pub(super) async fn serves_lost_shard(&self, is_marked: bool) -> Result<bool> {
        let cluster = self
            .leader()
            .context("there is no leader")?
            .client
            .collection_cluster(NOTES)
            .await?;
        let is_active = |number: u8| {
            cluster
                .replicas()
                .any(|it| it.peer_id == u64::from(number) && *it.state == ReplicaState::Active)
        };
        let holders: Vec<_> = self
            .living()
            .map(|it| it.number)
            .filter(|it| is_active(*it))
            .collect();
        ensure!(
            holders.len() <= 1,
            "the tasks {holders:?} have each loaded the shard"
        );
        let Some(holder) = holders.first() else {
            return Ok(false);
        };
        let path = format!("/collections/{NOTES}/shards/0/points/scroll");
        let page = self
            .qdrant(*holder, Method::POST, &path, json!({"with_vector": true}))
            .await?;
        let points: &[Value] = page["points"].as_array().context("a page has points")?;
        ensure!(
            points.len() == Version::Logged as usize,
            "the shard serves {points:?}"
        );
        ensure!(
            !is_marked || points[0]["vector"] == json!(MARK),
            "a load has overwritten an acknowledged write"
        );
        Ok(true)
    }
}
