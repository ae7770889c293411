//! Step: move the replicas off the draining task.
//!
//! The task stays ready until ECS stops it. ECS would replace an unready one with a task of the old
//! revision.

use core::cmp::Reverse;

use crate::cluster::liveness::Liveness;
use crate::cluster::view::Shard;
use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::records::DrainOrder;
use crate::repair::action::{RepairAction, RepairReason};
use crate::repair::guard::replicas_left_after_drain;
use crate::repair::peer_capacity::{Headroom, ReplicaFootprint};
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::refusal::Refusal;
use crate::repair::shard_health::{
    REPLICATE_TO_EVERY_PEER, ShardHealth, desired_replicas, min_remaining_replicas,
    replication_factor_for_drain,
};
use crate::repair::shortage::WorkAwaitingCapacity;
use crate::repair::transfer_limits::Priority;
use crate::repair::wait_reason::WaitReason;

/// Moves the draining task's replicas to other peers, then allows ECS to stop it. The task stays in Raft and forwards
/// requests, because it receives traffic until ECS deregisters it from the load balancer.
pub(crate) fn drain_task(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    let Some(leaving) = view.service.admission_and_drain.drain.clone() else {
        return false;
    };
    let member = view.peers.get(&leaving.peer);
    if !member
        .is_some_and(|p| p.draining && !p.details.is_stopping && p.liveness == Liveness::Alive)
    {
        return false;
    }
    let held = builder
        .replica_distribution
        .replicas_on_ineligible_peers
        .get(&leaving.peer)
        .cloned();
    let held = held.unwrap_or_default();
    if held.is_empty() && !leaving.is_drained {
        let released = DrainOrder {
            is_drained: true,
            ..leaving
        };
        return builder.add_if_allowed(RepairAction::LetEcsStop(released), RepairReason::Drained);
    }
    if leaving.is_drained && !held.is_empty() {
        // Qdrant places the shards of a new collection on any Raft member, including a drained one.
        let again = DrainOrder {
            is_drained: false,
            ..leaving
        };
        return builder.add_if_allowed(
            RepairAction::ReprotectDrainedTask(again),
            RepairReason::DrainedTaskHasReplicas,
        );
    }
    clear(builder, &held, leaving.peer)
}

/// A replica on the draining peer.
struct Held<'a> {
    name: &'a ShardRef,
    shard: &'a Shard,
    factor: u32,
    /// The replicas on eligible peers that can replace this one.
    rest: usize,
}

/// Drops the replicas that are no longer needed, or else moves as many as can be transferred together.
fn clear(builder: &mut PlanBuilder<'_>, held: &[ShardRef], from: PeerId) -> bool {
    let (view, eligible) = (
        builder.view,
        &builder.replica_distribution.eligible_peer_loads,
    );
    // `report_unknowns` has already reported unreadable collections.
    let held = held.iter().filter_map(|name| {
        let collection = view.collection(&name.collection)?;
        let shard = collection.shards.get(&name.shard)?;
        Some(Held {
            name,
            shard,
            factor: replication_factor_for_drain(
                view,
                name,
                shard,
                from,
                collection.replication_factor,
            ),
            rest: replicas_left_after_drain(view, shard, from),
        })
    });
    let (spare, mut needed): (Vec<_>, Vec<_>) =
        held.partition(|it| it.rest >= desired_replicas(it.factor, eligible.len()).max(1));
    let names = |held: &[Held<'_>]| held.iter().map(|it| it.name.clone()).collect::<Vec<_>>();
    if builder.drop_replicas(&names(&spare), from, &RepairReason::Draining) {
        return true;
    }
    if builder.transfer_load.has_unreadable_collection {
        return false;
    }
    // Largest first, so that small replicas fill the gaps instead of taking the room that a large one needs.
    needed.sort_by_key(|it| Reverse(ReplicaFootprint::of(it.shard).unwrap_or_default().disk));
    let sizes = needed
        .iter()
        .filter_map(|it| ReplicaFootprint::of(it.shard));
    let total = sizes.fold(ReplicaFootprint::default(), ReplicaFootprint::plus);
    let is_tight = !builder
        .transfer_load
        .capacities
        .all_have_capacity_for(total);
    needed.retain(|it| builder.can_add_action() && has_no_target(builder, it, from, is_tight));
    if !builder.actions.is_empty() {
        return true;
    }
    // If no peer can take a replica, drop it as long as enough remain for the final cluster size.
    let most = min_remaining_replicas(REPLICATE_TO_EVERY_PEER, view);
    let (spare, stuck): (Vec<_>, Vec<_>) =
        (needed.into_iter()).partition(|it| it.rest >= desired_replicas(it.factor, most).max(1));
    for it in stuck {
        let reserve = Headroom::for_drain(it.shard);
        if (builder.candidate_targets(it.name, it.shard, Some(from), reserve)).is_empty() {
            builder.report_no_target(WorkAwaitingCapacity::Drain, it.name, it.shard, reserve);
        }
    }
    builder.drop_replicas(&names(&spare), from, &RepairReason::Draining)
}

/// Tries to move the replica to the best peer, and returns true if no peer accepts it. It waits for a busy peer unless
/// that peer's transfer is slow, because rebalancing would have to move the replica again from any other.
///
/// Looking ahead to the other replicas visits every shard, so it is done only if room `is_tight`.
fn has_no_target(
    builder: &mut PlanBuilder<'_>,
    held: &Held<'_>,
    from: PeerId,
    is_tight: bool,
) -> bool {
    let name = held.name;
    let healthy = ShardHealth::of(builder.view, held.shard).healthy;
    if healthy.is_empty() {
        // If the shard has no healthy replica, keep this one even though it is unhealthy.
        builder.add_wait_reason(WaitReason::PreconditionFailed {
            action: RepairAction::DropReplica {
                shard: name.clone(),
                peer: from,
            },
            why: Refusal::LastReplica(name.clone()),
        });
    }
    // An unhealthy replica cannot be moved: another step creates a replacement, and then this one is dropped.
    if !healthy.contains(&from) || builder.is_transferring(name) {
        return false;
    }
    let mut busy = false;
    let reserve = Headroom::for_drain(held.shard);
    for place in builder.candidate_targets(name, held.shard, Some(from), reserve) {
        let to = place.peer;
        if builder.can_transfer(name, from, to, Priority::YieldsToClients) {
            let shard = name.clone();
            let action = RepairAction::MoveReplica { shard, from, to };
            let strands_others = is_tight && builder.crowds_out_other_replicas(&action);
            if !strands_others
                && (builder.add_if_allowed(action, RepairReason::Draining)
                    || builder.awaits_target_capacity(held.shard, to, reserve))
            {
                return false;
            }
        } else if builder.memory.has_slow_transfer(builder.settings, to) {
            busy = true;
        } else {
            return false;
        }
    }
    !busy
}
