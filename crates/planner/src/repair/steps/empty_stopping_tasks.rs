//! Step: remove the replicas and peers of tasks that are shutting down. Time is short, so only a shard's last complete
//! replica is moved; the others are dropped. The controller's own peer comes last.

use crate::cluster::view::ClusterView;
use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::repair::action::{RepairAction, RepairReason};
use crate::repair::guard::{has_healthy_replica, has_replacement_replica_on};
use crate::repair::peer_capacity::Headroom;
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::shortage::WorkAwaitingCapacity;
use crate::repair::transfer_limits::Priority;

pub(crate) fn drain_stopping_tasks(builder: &mut PlanBuilder<'_>) -> bool {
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
        .replica_distribution
        .replicas_on_ineligible_peers
        .get(&peer)
        .cloned()
        .unwrap_or_default();
    if held.is_empty() {
        return builder.add_if_allowed(
            RepairAction::RemoveStoppingPeer { peer },
            RepairReason::Stopping,
        );
    }
    if builder.drop_replicas(&held, peer, &RepairReason::Stopping) {
        return true;
    }
    let (moves, reserve) = to_move(builder.view, &held, peer);
    let mut chosen = false;
    for shard in moves {
        chosen |= builder.can_add_action() && move_replica(builder, shard, peer, reserve);
    }
    chosen
}

/// The replicas to move off the stopping peer, and the room that they must leave on their targets.
///
/// A shard's only replica comes first; if its replication factor is above 1, repair replicates it instead. Once there
/// is none, a replica is moved if all others of its shard are missing data.
fn to_move<'a>(
    view: &ClusterView,
    held: &'a [ShardRef],
    from: PeerId,
) -> (Vec<&'a ShardRef>, Headroom) {
    let is_only = |name: &&ShardRef| {
        view.shard(name)
            .is_some_and(|it| !has_healthy_replica(view, it))
    };
    let mut only: Vec<_> = held.iter().filter(is_only).collect();
    if !only.is_empty() {
        only.retain(|name| {
            view.collection(&name.collection)
                .is_some_and(|it| it.replication_factor <= 1)
        });
        return (only, Headroom::Emergency);
    }
    let is_best =
        |shard| !has_replacement_replica_on(view, shard, from, |peer| !peer.details.is_stopping);
    let best = held
        .iter()
        .filter(|name| view.shard(name).is_some_and(is_best));
    (best.collect(), Headroom::Minimal)
}

/// Moves a replica once the peer has stopped serving clients, because ECS may stop all other tasks meanwhile, which
/// makes the move pointless.
fn move_replica(
    builder: &mut PlanBuilder<'_>,
    name: &ShardRef,
    from: PeerId,
    reserve: Headroom,
) -> bool {
    let view = builder.view;
    let waits = view
        .peers
        .get(&from)
        .is_some_and(|member| member.details.is_serving_while_stopping == Some(false));
    let Some(shard) = view.shard(name) else {
        return false;
    };
    if !waits || builder.transfer_load.has_unreadable_collection || builder.is_transferring(name) {
        return false;
    }
    let places = builder.candidate_targets(name, shard, Some(from), reserve);
    if places.is_empty() {
        builder.report_no_target(WorkAwaitingCapacity::Drain, name, shard, reserve);
    }
    places.into_iter().any(|place| {
        let action = RepairAction::MoveReplica {
            shard: name.clone(),
            from,
            to: place.peer,
        };
        builder.can_transfer(name, from, place.peer, Priority::Urgent)
            && builder.add_if_allowed(action, RepairReason::Stopping)
    })
}
