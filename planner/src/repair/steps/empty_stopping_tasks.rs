//! Step: remove the replicas and peers of tasks that are shutting down. Time is short, so only a shard's last complete
//! replica is moved; the others are dropped. The controller's own peer comes last.

use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::repair::action::{Purpose, RepairAction};
use crate::repair::cluster_view::ClusterView;
use crate::repair::guard::{has_healthy_replica, has_replacement_on};
use crate::repair::peer_capacity::Reserve;
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::shortage::BlockedWork;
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
        .counts
        .on_other_peers
        .get(&peer)
        .cloned()
        .unwrap_or_default();
    if held.is_empty() {
        return builder
            .add_if_allowed(RepairAction::RemoveStoppingPeer { peer }, Purpose::Stopping);
    }
    if builder.drop_replicas(&held, peer, &Purpose::Stopping) {
        return true;
    }
    let (moves, reserve) = to_move(builder.view, &held, peer);
    let mut chosen = false;
    for shard in moves {
        chosen |= builder.has_capacity() && move_replica(builder, shard, peer, reserve);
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
) -> (Vec<&'a ShardRef>, Reserve) {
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
        return (only, Reserve::Margin);
    }
    let is_best = |shard| !has_replacement_on(view, shard, from, |peer| !peer.details.is_stopping);
    let best = held
        .iter()
        .filter(|name| view.shard(name).is_some_and(is_best));
    (best.collect(), Reserve::Minimal)
}

/// Moves a replica once the peer has stopped serving clients, because ECS may stop all other tasks meanwhile, which
/// makes the move pointless. A task on an older image does not report that state and would not wait for the transfer,
/// so its replicas are not moved.
fn move_replica(
    builder: &mut PlanBuilder<'_>,
    name: &ShardRef,
    from: PeerId,
    reserve: Reserve,
) -> bool {
    let view = builder.view;
    let waits = view
        .peers
        .get(&from)
        .is_some_and(|member| member.details.is_lingering == Some(false));
    let Some(shard) = view.shard(name) else {
        return false;
    };
    if !waits || builder.workload.unreadable || builder.is_transferring(name) {
        return false;
    }
    let places = builder.candidate_targets(name, shard, Some(from), reserve);
    if places.is_empty() {
        builder.report_no_target(BlockedWork::Drain, name, shard, reserve);
    }
    places.into_iter().any(|place| {
        let action = RepairAction::MoveReplica {
            shard: name.clone(),
            from,
            to: place.peer,
        };
        builder.can_transfer(name, from, place.peer, Priority::Urgent)
            && builder.add_if_allowed(action, Purpose::Stopping)
    })
}
