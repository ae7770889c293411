//! Step: remove the replicas and peers of tasks that are shutting down. Time is short, so only a shard's last complete
//! replica is moved; the others are dropped. The controller's own peer comes last.

use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::repair::action::{Purpose, RepairAction};
use crate::repair::guard::{has_healthy_replica, has_replacement_on};
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::room::Reserve;
use crate::repair::shortage::Blocked;
use crate::repair::transfer_limits::Priority;

pub(crate) fn empty_stopping_tasks(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    let ending = || {
        let peers = view.peers.iter().filter(|(_, member)| member.is_stopping());
        peers.map(|(peer, _)| *peer)
    };
    let others = ending().filter(|peer| *peer != view.local_peer);
    let ourselves = ending().filter(|peer| *peer == view.local_peer);
    others.chain(ourselves).any(|peer| clear(builder, peer))
}

fn clear(builder: &mut PlanBuilder<'_>, peer: PeerId) -> bool {
    let held: Vec<ShardRef> = builder
        .facts
        .on_other_peers
        .get(&peer)
        .cloned()
        .unwrap_or_default();
    if held.is_empty() {
        return builder.offer(RepairAction::RemoveStoppingPeer { peer }, Purpose::Ending);
    }
    if builder.drop_copies(&held, peer, &Purpose::Ending) {
        return true;
    }
    let mut chosen = false;
    for shard in &held {
        chosen |= builder.has_room() && move_only_replica(builder, shard, peer);
    }
    chosen
}

/// Moves the only replica of a shard with replication factor 1, or the only complete one of any shard. It waits until
/// the peer has stopped serving clients, because ECS may stop all other tasks meanwhile, which makes the move pointless.
/// A task on an older image does not report that state and would not wait for the transfer, so its replicas are not
/// moved.
fn move_only_replica(builder: &mut PlanBuilder<'_>, name: &ShardRef, from: PeerId) -> bool {
    let view = builder.view;
    let waits = view
        .peers
        .get(&from)
        .is_some_and(|member| member.details.lingers == Some(false));
    let Some(collection) = view.collection(&name.collection) else {
        return false;
    };
    let Some(shard) = collection.shards.get(&name.shard) else {
        return false;
    };
    let is_irreplaceable = match has_healthy_replica(view, shard) {
        true => !has_replacement_on(view, shard, from, |peer| !peer.details.ending),
        // With a higher factor, repair replicates the shard.
        false => collection.factor <= 1,
    };
    if !waits || !is_irreplaceable || builder.workload.unread || builder.is_transferring(name) {
        return false;
    }
    let places = builder.places(name, shard, Some(from), Reserve::Margin);
    if places.is_empty() {
        builder.no_place(Blocked::Drain, name, shard, Reserve::Margin);
    }
    places.into_iter().any(|place| {
        let action = RepairAction::MoveReplica {
            shard: name.clone(),
            from,
            to: place.peer,
        };
        builder.can_transfer(name, from, place.peer, Priority::Urgent)
            && builder.offer(action, Purpose::Ending)
    })
}
