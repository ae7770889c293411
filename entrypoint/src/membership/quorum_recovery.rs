//! Executes quorum recovery (rule R8): claims the next generation, reinitializes Raft, and drops local replicas that
//! are more recent on other members.
//!
//! Before each destructive step, the current state is read again and checked with `planner::destruction`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use planner::destruction;
use planner::ids::{GenerationId, PeerId, Token};
use planner::observation::Observation;
use planner::records::{
    ClusterIdentity, DataLabel, OwnRecoveryClaim, RejoinAfterQuorumRecovery, Stage,
    StoppedForRecoveryClaim,
};
use qdrant_api::{CollectionCluster, ReplicaState};

use crate::events;
use crate::membership::act::{ActError, ActionRunner, RecoveryClaim, highest_formed_generation};
use crate::qdrant::StartMode;

/// How long Qdrant waits for a replica drop to be applied. The request timeout is slightly longer.
const APPLY_SECS: u64 = 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
/// Limits the replicas dropped per reconcile iteration, so that the loop stays responsive.
const MAX_DROPS: usize = 32;

impl ActionRunner<'_> {
    /// Claims the next generation for a quorum recovery. The claim is recorded on the local disk before it is written
    /// to the store, so that this task still recognizes a delayed write as its own.
    pub(crate) async fn claim_recovery(
        &mut self,
        label: Option<&DataLabel>,
        desired: RecoveryClaim<'_>,
    ) -> Result<(), ActError> {
        let label = label.ok_or(ActError::PreconditionFailed("the data label is missing"))?;
        let raft_was_reset = label
            .recovery_claim
            .as_ref()
            .is_some_and(|mark| mark.raft_was_reset);
        let mark = OwnRecoveryClaim {
            claimed_generation: GenerationId {
                number: desired.generation_number,
                claim_token: Token(uuid::Uuid::new_v4().simple().to_string()),
            },
            previous_generation: desired.previous_generation.clone(),
            survivors: desired.survivors.clone(),
            unreachable_peers: desired.unreachable_peers.clone(),
            commit_index_before_reset: desired.commit_index,
            outdated_survivors: desired.outdated_survivors.clone(),
            raft_was_reset,
        };
        tracing::warn!(
            event = events::RECOVERY_CLAIMED,
            generation = desired.generation_number,
            token = mark.claimed_generation.claim_token.0,
            survivors = ?mark.survivors.values().map(|task| &task.0).collect::<Vec<_>>(),
            missing = ?mark.unreachable_peers.iter().map(|peer| peer.0).collect::<Vec<_>>(),
            commit = mark.commit_index_before_reset,
            "Quorum is lost; claiming a new generation for the surviving nodes"
        );
        self.write_claim(DataLabel {
            recovery_claim: Some(mark),
            ..label.clone()
        })
        .await
    }

    /// Records on disk that this peer has left its old generation, then starts Qdrant with `--reinit`.
    pub(crate) async fn start_reinit(&mut self) -> Result<(), ActError> {
        let (disk, runs, store) = self.reread_disk_and_store().await?;
        destruction::may_reinit_as_sole_voter(&disk, runs, &store)
            .map_err(ActError::SafetyCheckFailed)?;
        let mut label = disk
            .label
            .ok_or(ActError::PreconditionFailed("the data label is missing"))?;
        let mark = label
            .recovery_claim
            .as_mut()
            .ok_or(ActError::PreconditionFailed(
                "the data label has no recovery claim",
            ))?;
        let first_term = mark.claimed_generation.first_raft_term();
        if !mark.raft_was_reset {
            mark.raft_was_reset = true;
            self.disk.write_label(&label)?;
        }
        self.disk.raise_raft_term(first_term)?;
        Ok(self.qdrant.start(StartMode::ReinitAsSoleVoter).await?)
    }

    /// Stops Qdrant because another task is leading a quorum recovery. Writes a marker to disk first, so that Qdrant
    /// stays stopped if the entrypoint restarts.
    pub(crate) async fn stop_for_other_claimant(
        &mut self,
        held: &StoppedForRecoveryClaim,
    ) -> Result<(), ActError> {
        let mut label = self.disk.observe()?.label;
        let label = label
            .as_mut()
            .ok_or(ActError::PreconditionFailed("the data label is missing"))?;
        if label.stopped_for_recovery_claim.as_ref() != Some(held) {
            label.stopped_for_recovery_claim = Some(held.clone());
            self.disk.write_label(label)?;
            tracing::warn!(
                event = events::RECOVERY_RESTS,
                generation = held.claimed_generation.number,
                claimant = held.claimant.0,
                "Stopping Qdrant while another node leads quorum recovery"
            );
        }
        if self.qdrant.running_process().is_some() {
            self.qdrant.kill().await;
        }
        Ok(())
    }

    /// Removes the on-disk marker that `stop_for_claim` wrote to keep Qdrant stopped, if it exists. Called before
    /// Qdrant is restarted.
    pub(crate) async fn clear_stay_stopped_marker(
        &mut self,
        observation: &Observation,
    ) -> Result<(), ActError> {
        if observation
            .disk
            .label
            .as_ref()
            .is_none_or(|s| s.stopped_for_recovery_claim.is_none())
        {
            return Ok(());
        }
        let (disk, _, store) = self.reread_disk_and_store().await?;
        let label = disk
            .label
            .ok_or(ActError::PreconditionFailed("the data label is missing"))?;
        destruction::may_restart_after_failed_claim(&label, &store)
            .map_err(ActError::SafetyCheckFailed)?;
        Ok(self.disk.write_label(&DataLabel {
            stopped_for_recovery_claim: None,
            ..label
        })?)
    }

    pub(crate) async fn resume_old_generation(&mut self) -> Result<(), ActError> {
        let (disk, _, store) = self.reread_disk_and_store().await?;
        destruction::may_clear_recovery_claim(&disk, &store)
            .map_err(ActError::SafetyCheckFailed)?;
        let label = disk
            .label
            .ok_or(ActError::PreconditionFailed("the data label is missing"))?;
        let generation = label.generation.number;
        self.disk.write_label(&DataLabel {
            recovery_claim: None,
            ..label
        })?;
        tracing::info!(
            event = events::RECOVERY_RESUMED,
            generation,
            "The recovery claim did not succeed; resuming the previous generation"
        );
        Ok(())
    }

    pub(crate) async fn start_rejoin(
        &mut self,
        formed: &ClusterIdentity,
        via: IpAddr,
        uri: &str,
        observation: &Observation,
    ) -> Result<(), ActError> {
        let (disk, runs, store) = self.reread_disk_and_store().await?;
        let proven = highest_formed_generation(&store, observation, self.service);
        destruction::may_rejoin(formed, &disk, runs, proven)
            .map_err(ActError::SafetyCheckFailed)?;
        let label = disk
            .label
            .as_ref()
            .ok_or(ActError::PreconditionFailed("the data label is missing"))?;
        let earlier = label.pending_rejoin.as_ref();
        if earlier.is_none() || label.generation != formed.generation {
            let left = disk
                .voters
                .difference(&formed.quorum_loss_survivors)
                .copied();
            let recovery_claim = label
                .recovery_claim
                .as_ref()
                .map(|mark| mark.commit_index_before_reset);
            let mark = RejoinAfterQuorumRecovery {
                departed_voters: left.collect(),
                // Prefer a commit index saved earlier: after a Raft reset, the index on disk does not reflect the data.
                old_generation_commit_index: recovery_claim.or_else(|| {
                    earlier.map_or(disk.commit_index, |mark| mark.old_generation_commit_index)
                }),
            };
            self.disk.write_label(&DataLabel {
                pending_rejoin: Some(mark),
                // This task may know that the restore has finished even if the quorum recovery's leader did not.
                has_unfinished_restore: formed.has_unfinished_restore
                    && label.has_unfinished_restore,
                ..DataLabel::for_generation(formed, Stage::Joining)
            })?;
        }
        tracing::info!(
            event = events::RECOVERY_REJOINS,
            generation = formed.generation.number,
            via = via.to_string(),
            "Rejoining the cluster after quorum recovery"
        );
        Ok(self
            .qdrant
            .start(StartMode::ReinitAndRejoin { uri })
            .await?)
    }

    /// Drops the local replicas of shards that an up-to-date member (`settled`) also holds, then completes the rejoin.
    /// Qdrant reports a rejoining peer's replicas as Active even if they have missed writes.
    pub(crate) async fn complete_rejoin(
        &mut self,
        formed: &ClusterIdentity,
        settled: &BTreeSet<PeerId>,
    ) -> Result<(), ActError> {
        let rest = |error| ActError::QdrantApi(Box::new(error));
        let client = self.qdrant.client().with_timeout(REQUEST_TIMEOUT);
        let mut drops = 0;
        for collection in client.collections().await.map_err(rest)? {
            let replicas = client.collection_cluster(&collection).await.map_err(rest)?;
            for shard in shards_to_drop(&replicas, settled) {
                if drops == MAX_DROPS {
                    return Ok(());
                }
                client
                    .drop_replica(&collection, shard, replicas.peer_id, APPLY_SECS)
                    .await
                    .map_err(rest)?;
                drops += 1;
                tracing::info!(
                    event = events::RECOVERY_SHED,
                    collection,
                    shard,
                    "Dropped a local replica that may have missed writes; another member has an Active replica"
                );
            }
        }
        tracing::info!(
            event = events::RECOVERY_REJOINED,
            generation = formed.generation.number,
            "Rejoined the cluster after quorum recovery"
        );
        self.record_membership(formed)
    }
}

/// Returns the shards that are Active both locally and on one of the up-to-date members in `settled`.
fn shards_to_drop(replicas: &CollectionCluster, settled: &BTreeSet<PeerId>) -> Vec<u32> {
    let elsewhere = |shard: u32| -> BTreeSet<PeerId> {
        replicas
            .remote_shards
            .iter()
            .filter(|remote| remote.shard_id == shard && remote.state == ReplicaState::Active)
            .map(|remote| PeerId(remote.peer_id))
            .collect()
    };
    replicas
        .local_shards
        .iter()
        .filter(|local| local.state == ReplicaState::Active)
        .map(|local| local.shard_id)
        .filter(|shard| destruction::may_drop_own_replica(&elsewhere(*shard), settled).is_ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replicas_that_a_settled_member_holds_are_dropped() {
        let replicas: CollectionCluster = serde_json::from_value(serde_json::json!({
            "peer_id": 2,
            "shard_count": 4,
            "local_shards": [
                {"shard_id": 0, "points_count": 5, "state": "Active"},
                {"shard_id": 1, "points_count": 5, "state": "Active"},
                {"shard_id": 2, "points_count": 5, "state": "Active"},
                {"shard_id": 3, "points_count": 5, "state": "Partial"},
            ],
            "remote_shards": [
                {"shard_id": 0, "peer_id": 1, "state": "Active"},
                {"shard_id": 1, "peer_id": 1, "state": "Dead"},
                {"shard_id": 1, "peer_id": 3, "state": "Active"},
                {"shard_id": 3, "peer_id": 1, "state": "Active"},
            ],
            "shard_transfers": [],
        }))
        .unwrap();
        assert_eq!(shards_to_drop(&replicas, &[PeerId(1)].into()), [0]);
        assert_eq!(
            shards_to_drop(&replicas, &[PeerId(1), PeerId(3)].into()),
            [0, 1]
        );
        assert!(shards_to_drop(&replicas, &BTreeSet::new()).is_empty());
    }
}
