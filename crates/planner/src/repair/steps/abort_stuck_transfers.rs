//! Step: abort transfers that will never finish.

use crate::cluster::view::Peer;
use crate::names::ShardRef;
use crate::repair::action::{RepairAction, RepairReason};
use crate::repair::guard::{is_peer_gone, should_abort_transfer};
use crate::repair::plan_builder::PlanBuilder;

/// Aborts transfers that are stalled or whose source or target is gone. Qdrant aborts a transfer to a dead target after
/// a few retries, but never one from a dead source (conformance.rs).
pub(crate) fn abort_stuck_transfers(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    let mut chosen = false;
    for (name, collection) in view.readable_collections() {
        for transfer in &collection.transfers {
            if !should_abort_transfer(builder.settings, view, name, transfer) {
                continue;
            }
            let purpose = match transfer {
                t if is_peer_gone(builder.settings, view, t.from) => RepairReason::SourceDead,
                t if is_peer_gone(builder.settings, view, t.to) => RepairReason::TargetDead,
                t if view.peers.get(&t.to).is_some_and(Peer::is_stopping) => {
                    RepairReason::TargetStopping
                }
                t => RepairReason::TransferStalled(t.stalled_for),
            };
            let action = RepairAction::AbortTransfer {
                shard: ShardRef {
                    collection: name.clone(),
                    shard: transfer.shard,
                },
                from: transfer.from,
                to: transfer.to,
            };
            chosen |= builder.can_add_action() && builder.add_if_allowed(action, purpose);
        }
    }
    chosen
}
