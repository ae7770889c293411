//! Carries out one repair through our own Qdrant.

use std::collections::BTreeSet;
use std::time::Duration;

use planner::ids::PeerId;
use planner::names::ShardId;
use planner::records::{ControllerOrders, FORMAT, ORDERS_KEY};
use planner::repair::action::RepairAction;
use planner::repair::cluster_view::{ClusterView, Copy};
use planner::repair::transfer_method::{TransferMethod as Planned, transfer_method};
use qdrant_api::{Client, Route, TransferMethod};

use super::observe_cluster::LOSSES_KEY;

/// How long Qdrant waits until a change is applied here.
const APPLY_SECS: u64 = 10;

/// Longer than Qdrant itself waits for a commit.
pub const COMMIT_TIMEOUT: Duration = Duration::from_secs(12);

/// Why an action was not carried out, as far as that is known.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// Qdrant refused, or did not answer in time: then it may still come.
    #[error(transparent)]
    Qdrant(#[from] Box<qdrant_api::Error>),
    /// A record could not be written as JSON.
    #[error("write a record as JSON")]
    Encode(#[from] serde_json::Error),
}

/// Asks Qdrant for this change; `view` is what the permission was given upon.
pub async fn carry_out(
    client: &Client,
    action: &RepairAction,
    view: &ClusterView,
) -> Result<(), RepairError> {
    let done = match action {
        RepairAction::AbortTransfer { shard, from, to } => {
            let route = route(shard.shard, *from, *to);
            let aborted = client
                .abort_transfer(&shard.collection.0, route, APPLY_SECS)
                .await;
            match aborted {
                // Qdrant has ended it by itself meanwhile, which is all that was wanted.
                Err(error) if error.is_not_found() => Ok(()),
                aborted => aborted,
            }
        }
        RepairAction::RestartTransfer { shard, from, to } => {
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
        RepairAction::RecordLoss { shards, .. } => {
            // The view holds those that are still lost.
            let all: BTreeSet<_> = view.losses.union(shards).collect();
            let value = serde_json::to_value(all)?;
            let client = client.with_timeout(COMMIT_TIMEOUT);
            client.put_metadata_key(LOSSES_KEY, &value, true).await
        }
        RepairAction::RemoveStoppingPeer { peer } => {
            super::remove_stopping_peer::remove(client, *peer, APPLY_SECS).await
        }
        RepairAction::RemovePeer { peer } | RepairAction::RemoveLearner { peer } => {
            client.remove_peer(peer.0, false, APPLY_SECS).await
        }
        // Each copy on it is lost for good and on record, or lives elsewhere; Qdrant has no other way.
        RepairAction::RemoveLostPeer { peer } | RepairAction::ForgetUnlisted { peer } => {
            client.remove_peer(peer.0, true, APPLY_SECS).await
        }
        RepairAction::Replicate { shard, from, to } => {
            let route = route(shard.shard, *from, *to);
            let there = view.shard(shard).and_then(|there| there.copies.get(to));
            // A copy that counts and is made anew lacks writes: it gets everything, not what it seems to lack.
            let complete = there.is_some_and(Copy::is_active);
            let how = how(view, *from, *to).or(complete.then_some(TransferMethod::Snapshot));
            client
                .replicate_shard(&shard.collection.0, route, how, APPLY_SECS)
                .await
        }
        RepairAction::MoveReplica { shard, from, to } => {
            let route = route(shard.shard, *from, *to);
            client
                .move_shard(
                    &shard.collection.0,
                    route,
                    how(view, *from, *to),
                    APPLY_SECS,
                )
                .await
        }
        RepairAction::Grant(grant) => {
            let orders = ControllerOrders {
                grant: Some(grant.clone()),
                ..view.service.orders.clone()
            };
            order(client, orders).await?
        }
        RepairAction::Drain(leaving)
        | RepairAction::LetEcsStop(leaving)
        | RepairAction::CallBack(leaving) => {
            let orders = ControllerOrders {
                leaving: Some(leaving.clone()),
                ..view.service.orders.clone()
            };
            order(client, orders).await?
        }
        RepairAction::EndDrain(_) => {
            let orders = ControllerOrders {
                leaving: None,
                ..view.service.orders.clone()
            };
            order(client, orders).await?
        }
        RepairAction::Withdraw(_) => {
            let orders = ControllerOrders {
                grant: None,
                ..view.service.orders.clone()
            };
            order(client, orders).await?
        }
        RepairAction::RaiseFactor { collection, factor } => {
            client
                .set_replication_factor(&collection.0, *factor, APPLY_SECS)
                .await
        }
    };
    Ok(done.map_err(Box::new)?)
}

/// Writes the orders: one record, so that there is one permission and one leaver at a time whoever
/// writes. A controller that cannot commit cannot order.
async fn order(
    client: &Client,
    mut orders: ControllerOrders,
) -> Result<Result<(), qdrant_api::Error>, RepairError> {
    orders.format = FORMAT;
    let value = serde_json::to_value(orders)?;
    let client = client.with_timeout(COMMIT_TIMEOUT);
    Ok(client.put_metadata_key(ORDERS_KEY, &value, true).await)
}

fn route(shard: ShardId, from: PeerId, to: PeerId) -> Route {
    Route {
        shard_id: shard.0,
        from: from.0,
        to: to.0,
    }
}

fn how(view: &ClusterView, from: PeerId, to: PeerId) -> Option<TransferMethod> {
    match transfer_method(view, from, to) {
        Planned::Usual => None,
        Planned::StreamRecords => Some(TransferMethod::StreamRecords),
    }
}
