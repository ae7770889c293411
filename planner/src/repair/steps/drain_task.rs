//! Step: move the replicas off the draining task.
//!
//! The task stays ready until ECS stops it. ECS would replace an unready one with a task of the old
//! revision.

use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::records::DrainOrder;
use crate::repair::action::{Purpose, RepairAction};
use crate::repair::guard::{Refusal, replacement_peers};
use crate::repair::liveness::Liveness;
use crate::repair::placement::places;
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::shard_health::{ShardHealth, desired_replicas, min_remaining_replicas};
use crate::repair::waiting::Waiting;

/// Moves the draining task's replicas to other peers one at a time, then allows ECS to stop it. The task stays in Raft
/// and forwards requests, because it receives traffic until ECS deregisters it from the load balancer.
pub(crate) fn drain_task(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    let Some(leaving) = view.service.orders.leaving.clone() else {
        return false;
    };
    let member = view.peers.get(&leaving.peer);
    if !member.is_some_and(|p| p.leaving && !p.details.ending && p.liveness == Liveness::Alive) {
        return false;
    }
    let held = builder.facts.on_other_peers.get(&leaving.peer).cloned();
    let held = held.unwrap_or_default();
    if held.is_empty() && !leaving.released {
        let released = DrainOrder {
            released: true,
            ..leaving
        };
        return builder.offer(RepairAction::LetEcsStop(released), Purpose::Emptied);
    }
    if leaving.released && !held.is_empty() {
        // Qdrant places the shards of a new collection on any Raft member, including a drained one.
        let again = DrainOrder {
            released: false,
            ..leaving
        };
        return builder.offer(RepairAction::CallBack(again), Purpose::HoldsAgain);
    }
    held.iter().any(|shard| clear(builder, shard, leaving.peer))
}

/// Moves the replica to another peer, or drops it if the other replicas already meet the desired count.
fn clear(builder: &mut PlanBuilder<'_>, name: &ShardRef, from: PeerId) -> bool {
    let view = builder.view;
    // `report_unknowns` has already reported unreadable and resharding collections.
    let Some(collection) = view.collection(&name.collection) else {
        return false;
    };
    let Some(shard) = collection.shards.get(&name.shard) else {
        return false;
    };
    let eligible = &builder.facts.eligible;
    let healthy = ShardHealth::of(view, shard).healthy;
    let rest = replacement_peers(shard, from)
        .filter(|peer| eligible.contains_key(peer))
        .count();
    let drop = || RepairAction::DropReplica {
        shard: name.clone(),
        peer: from,
    };
    if rest >= desired_replicas(collection.factor, eligible.len()).max(1) {
        return builder.offer(drop(), Purpose::Leaving);
    }
    if healthy.is_empty() {
        // If the shard has no healthy replica, keep this one even though it is unhealthy.
        builder.wait(Waiting::Refused {
            action: drop(),
            why: Refusal::LastCopy(name.clone()),
        });
    }
    if !healthy.contains(&from) || !builder.no_transfer_running() {
        // An unhealthy replica cannot be moved: another step creates a replacement, and then this one is dropped.
        return false;
    }
    let places = places(view, &builder.facts, &name.collection, shard, Some(from));
    if places.is_empty() {
        builder.wait(Waiting::NoPlace(name.clone()));
    }
    let moves = places.into_iter().any(|place| {
        let action = RepairAction::MoveReplica {
            shard: name.clone(),
            from,
            to: place.peer,
        };
        builder.offer(action, Purpose::Leaving)
    });
    // If no peer can take the replica, drop it as long as enough remain for the final cluster size.
    moves
        || (rest >= min_remaining_replicas(collection.factor, view)
            && builder.offer(drop(), Purpose::Leaving))
}
