//! Executes one repair action through the local Qdrant.

use planner::cluster::view::{ClusterView, Replica};
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::records::{AdmissionAndDrain, FORMAT};
use planner::repair::action::RepairAction;
use planner::repair::transfer_method::{TransferMethod as Planned, transfer_method};
use qdrant_api::{Client, Route, TransferMethod};

use crate::qdrant::metadata::{self, MetadataError};

/// How long Qdrant waits for a change to be applied on the local node.
const APPLY_SECS: u64 = 10;

/// Sends `action` to Qdrant. `view` is the state against which its precondition was checked. A request that times out
/// may still take effect.
pub(crate) async fn carry_out(
    client: &Client,
    action: &RepairAction,
    view: &ClusterView,
) -> anyhow::Result<()> {
    let done = match action {
        RepairAction::AbortTransfer { shard, from, to } => {
            let route = route(shard.shard, *from, *to);
            let aborted = client
                .abort_transfer(&shard.collection.0, route, APPLY_SECS)
                .await;
            match aborted {
                // The transfer has already ended, which is the desired result.
                Err(error) if error.is_not_found() => Ok(()),
                aborted => aborted,
            }
        }
        RepairAction::RestartTransferAsStream { shard, from, to } => {
            let route = route(shard.shard, *from, *to);
            let method = TransferMethod::StreamRecords;
            let restarted = client
                .restart_transfer(&shard.collection.0, route, method, APPLY_SECS)
                .await;
            match restarted {
                Err(error) if error.is_not_found() => Ok(()),
                restarted => restarted,
            }
        }
        RepairAction::DropReplica { shard, peer } => {
            client
                .drop_replica(&shard.collection.0, shard.shard.0, peer.0, APPLY_SECS)
                .await
        }
        RepairAction::RecordLostShards { shards, .. } => {
            // The view lists only the shards that are still lost, so this write removes recovered shards from the loss
            // record.
            let all = view.lost_shards.union(shards).cloned().collect();
            return Ok(metadata::LOST_SHARDS.write(client, &all).await?);
        }
        RepairAction::RemoveStoppingPeer { peer } => {
            super::remove_stopping_peer::remove(client, *peer, APPLY_SECS).await
        }
        RepairAction::RemoveDeadPeer { peer } | RepairAction::RemoveDeadLearner { peer } => {
            client.remove_peer(peer.0, false, APPLY_SECS).await
        }
        // Qdrant requires `force` to remove a peer that has replicas. This peer's shards exist elsewhere or are
        // recorded as lost.
        RepairAction::RemovePeerWithLostShards { peer }
        | RepairAction::RemoveReplicasOutsideRaft { peer } => {
            client.remove_peer(peer.0, true, APPLY_SECS).await
        }
        RepairAction::Replicate { shard, from, to } => {
            let route = route(shard.shard, *from, *to);
            let existing = view.shard(shard).and_then(|shard| shard.replicas.get(to));
            // A target that is already Active is being replaced because it has missed writes, so it needs a full
            // transfer, not a WAL delta.
            let complete = existing.is_some_and(Replica::is_active);
            let method =
                method_for(view, *from, *to).or(complete.then_some(TransferMethod::Snapshot));
            client
                .replicate_shard(&shard.collection.0, route, method, APPLY_SECS)
                .await
        }
        RepairAction::MoveReplica { shard, from, to } => {
            let route = route(shard.shard, *from, *to);
            client
                .move_shard(
                    &shard.collection.0,
                    route,
                    method_for(view, *from, *to),
                    APPLY_SECS,
                )
                .await
        }
        RepairAction::Admit(grant) => {
            let orders = AdmissionAndDrain {
                admission: Some(grant.clone()),
                ..view.service.admission_and_drain.clone()
            };
            return Ok(write_orders(client, orders).await?);
        }
        RepairAction::Drain(leaving)
        | RepairAction::LetEcsStop(leaving)
        | RepairAction::ReprotectDrainedTask(leaving) => {
            let orders = AdmissionAndDrain {
                drain: Some(leaving.clone()),
                ..view.service.admission_and_drain.clone()
            };
            return Ok(write_orders(client, orders).await?);
        }
        RepairAction::EndDrain(_) => {
            let orders = AdmissionAndDrain {
                drain: None,
                ..view.service.admission_and_drain.clone()
            };
            return Ok(write_orders(client, orders).await?);
        }
        RepairAction::WithdrawAdmission(_) => {
            let orders = AdmissionAndDrain {
                admission: None,
                ..view.service.admission_and_drain.clone()
            };
            return Ok(write_orders(client, orders).await?);
        }
        RepairAction::RaiseReplicationFactor { collection, factor } => {
            client
                .set_replication_factor(&collection.0, *factor, APPLY_SECS)
                .await
        }
    };
    Ok(done?)
}

/// Writes admissions and drains through Raft, so that a controller without quorum cannot grant any.
async fn write_orders(client: &Client, mut orders: AdmissionAndDrain) -> Result<(), MetadataError> {
    orders.format = FORMAT;
    metadata::ADMISSION_AND_DRAIN.write(client, &orders).await
}

fn route(shard: ShardId, from: PeerId, to: PeerId) -> Route {
    Route {
        shard_id: shard.0,
        from: from.0,
        to: to.0,
    }
}

fn method_for(view: &ClusterView, from: PeerId, to: PeerId) -> Option<TransferMethod> {
    match transfer_method(view, from, to) {
        Planned::ConfiguredInQdrant => None,
        Planned::StreamRecords => Some(TransferMethod::StreamRecords),
    }
}
