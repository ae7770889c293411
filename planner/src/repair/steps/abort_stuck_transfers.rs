//! Step: abort transfers that will never finish.

use crate::names::ShardRef;
use crate::repair::action::{Purpose, RepairAction};
use crate::repair::cluster_view::Peer;
use crate::repair::guard::{is_peer_gone, should_abort};
use crate::repair::plan_builder::PlanBuilder;

/// Aborts transfers that are stalled or whose source or target is gone. Qdrant aborts a transfer to a dead target after
/// a few retries, but never one from a dead source (docs/qdrant.md).
pub(crate) fn abort_stuck_transfers(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    let mut chosen = false;
    for (name, collection) in view.readable_collections() {
        for transfer in &collection.transfers {
            if !should_abort(builder.settings, view, name, transfer) {
                continue;
            }
            let purpose = match transfer {
                t if is_peer_gone(builder.settings, view, t.from) => Purpose::SourceDead,
                t if is_peer_gone(builder.settings, view, t.to) => Purpose::TargetDead,
                t if view.peers.get(&t.to).is_some_and(Peer::is_stopping) => {
                    Purpose::TargetStopping
                }
                t => Purpose::Stalled(t.stalled_for),
            };
            let action = RepairAction::AbortTransfer {
                shard: ShardRef {
                    collection: name.clone(),
                    shard: transfer.shard,
                },
                from: transfer.from,
                to: transfer.to,
            };
            chosen |= builder.has_capacity() && builder.add_if_allowed(action, purpose);
        }
    }
    chosen
}
