//! Takes all replicas from shards, and checks what the restore of that of [`NOTES`] leaves.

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
    pub(super) async fn lose_shards(&self, root: &Path, shards: &[(&str, u32)]) -> Result<()> {
        let leader = &self.tasks[0];
        let holder = start_qdrant(&self.network, HOLDER, &root.join("holder"), false).await;
        until("the join", INTERVAL / 8, || holder.consensus().voters == 4).await?;
        for (name, shard) in shards {
            self.move_to_holder(name, *shard).await?;
        }
        let lost = shards.iter().map(|(name, shard)| ShardRef {
            collection: (*name).into(),
            shard: ShardId(*shard),
        });
        metadata::LOST_SHARDS
            .write(&leader.client, &lost.collect())
            .await?;
        leader.client.remove_peer(HOLDER.into(), true, 5).await?;
        // The tasks see the removal with their next iteration.
        sleep(INTERVAL).await;
        Ok(())
    }

    async fn move_to_holder(&self, name: &str, shard: u32) -> Result<()> {
        let path = format!("/collections/{name}/cluster");
        let copy = json!({"replicate_shard": {"shard_id": shard, "from_peer_id": 1, "to_peer_id": HOLDER}});
        self.qdrant(1, Method::POST, &path, copy).await?;
        let leader = &self.tasks[0].client;
        while !leader.collection_cluster(name).await?.transfers.is_empty() {
            sleep(INTERVAL / 8).await;
        }
        for task in &self.tasks {
            let drop = json!({"drop_replica": {"shard_id": shard, "peer_id": task.number}});
            self.qdrant(1, Method::POST, &path, drop).await?;
        }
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
        let Some(points) = self.only_replica(NOTES, 0).await? else {
            return Ok(false);
        };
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

    /// The points of a shard that was lost, unless no replica is Active. Fails if several are.
    pub(super) async fn only_replica(&self, name: &str, shard: u32) -> Result<Option<Vec<Value>>> {
        let leader = self.leader().context("there is no leader")?;
        let cluster = self
            .client_of(leader.number)
            .collection_cluster(name)
            .await?;
        let is_active = |number: &u8| {
            let mut active = cluster
                .replicas()
                .filter(|it| *it.state == ReplicaState::Active);
            active.any(|it| it.shard_id == shard && it.peer_id == u64::from(*number))
        };
        let holders = Vec::from_iter(self.living().map(|it| it.number).filter(is_active));
        ensure!(
            holders.len() <= 1,
            "the tasks {holders:?} have each loaded shard {shard} of {name}"
        );
        match holders.first() {
            Some(holder) => self.points_of(*holder, name, shard).await.map(Some),
            None => Ok(None),
        }
    }
}
