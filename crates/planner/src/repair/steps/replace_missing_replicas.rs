//! Steps: create missing replicas, in parallel as far as the transfer limits allow.

use core::time::Duration;

use crate::cluster::view::{Collection, Shard};
use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::repair::action::{RepairAction, RepairReason};
use crate::repair::peer_capacity::Headroom;
use crate::repair::placement::{ReplicaTarget, candidate_sources};
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::shard_health::{ShardHealth, desired_replicas};
use crate::repair::shortage::WorkAwaitingCapacity;
use crate::repair::transfer_limits::Priority;
use crate::repair::wait_reason::WaitReason;

/// Replicates shards that are down to one healthy replica, immediately and into any zone.
pub(crate) fn replicate_single_replicas(builder: &mut PlanBuilder<'_>) -> bool {
    each_degraded(builder, |builder, degraded| {
        if !degraded
            .health
            .has_single_replica(builder.settings, builder.view, degraded.desired)
        {
            return false;
        }
        replicate(builder, degraded, &RepairReason::OneLivingReplica, None)
    })
}

/// Replaces all other missing replicas, and resynchronizes those that do not recover.
pub(crate) fn replace_missing_replicas(builder: &mut PlanBuilder<'_>) -> bool {
    let replacement_wait = builder.replacement_task_wait_left();
    each_degraded(builder, |builder, degraded| {
        let present = degraded
            .health
            .count_not_needing_replacement(builder.settings, builder.view);
        if present >= degraded.desired {
            return false;
        }
        if degraded.health.healthy.is_empty() {
            builder.add_wait_reason(WaitReason::NoSource(degraded.name.clone()));
            return false;
        }
        let purpose = RepairReason::TooFewReplicas {
            present,
            desired: degraded.desired,
        };
        replicate(builder, degraded, &purpose, replacement_wait)
    }) || each_degraded(builder, resync)
}

/// A shard that is under-replicated or has an unhealthy replica.
struct DegradedShard<'a> {
    name: ShardRef,
    shard: &'a Shard,
    health: ShardHealth,
    desired: usize,
}

/// Calls the closure for every degraded shard, those with the fewest healthy replicas first, until the plan is full.
/// Collections that are being resharded are skipped.
fn each_degraded(
    builder: &mut PlanBuilder<'_>,
    mut what: impl FnMut(&mut PlanBuilder<'_>, &DegradedShard<'_>) -> bool,
) -> bool {
    let view = builder.view;
    let quiet = |(_, collection): &(_, &Collection)| collection.running_operation.is_none();
    let mut all = Vec::new();
    for (name, collection) in view.readable_collections().filter(quiet) {
        let desired = desired_replicas(
            collection.replication_factor,
            builder.replica_distribution.eligible_peer_loads.len(),
        );
        for (id, shard) in &collection.shards {
            let health = ShardHealth::of(view, shard);
            if health.all_replicas_healthy() && health.healthy.len() >= desired {
                continue;
            }
            all.push(DegradedShard {
                name: ShardRef {
                    collection: name.clone(),
                    shard: *id,
                },
                shard,
                health,
                desired,
            });
        }
    }
    all.sort_by_key(|degraded| degraded.health.healthy.len());
    let mut chosen = false;
    for degraded in &all {
        chosen |= builder.can_add_action() && what(builder, degraded);
    }
    chosen
}

/// Replicates a shard to the best allowed target. If a replacement task is expected and the new replica would have to
/// move again later, replication waits for that task. It also waits for a busy target, unless that target's transfer is
/// slow or the shard has only one replica left.
fn replicate(
    builder: &mut PlanBuilder<'_>,
    degraded: &DegradedShard<'_>,
    purpose: &RepairReason,
    replacement_wait: Option<Duration>,
) -> bool {
    let reserve = Headroom::for_repair(&degraded.health);
    let places = builder.candidate_targets(&degraded.name, degraded.shard, None, reserve);
    match replacement_wait {
        _ if !places.is_empty() => {}
        // The replacement task brings the room that is missing.
        Some(left) => builder.add_wait_reason(WaitReason::RepairAwaitsReplacementTask {
            shard: degraded.name.clone(),
            left,
        }),
        None => builder.report_no_target(
            WorkAwaitingCapacity::Repair,
            &degraded.name,
            degraded.shard,
            reserve,
        ),
    }
    let only = match degraded.health.healthy[..] {
        [holder] if degraded.health.recovering.is_empty() => Some(holder),
        _ => None,
    };
    let mut blocked = !places.is_empty();
    for place in &places {
        if let (Some(left), false) = (replacement_wait, place.is_ideal_placement()) {
            builder.add_wait_reason(WaitReason::RepairAwaitsReplacementTask {
                shard: degraded.name.clone(),
                left,
            });
            return false;
        }
        let mut can_transfer = false;
        for from in candidate_sources(
            builder.view,
            (&degraded.name, degraded.shard),
            &degraded.health.healthy,
            place.peer,
        ) {
            if !builder.can_transfer(&degraded.name, from, place.peer, Priority::Urgent) {
                continue;
            }
            can_transfer = true;
            let action = RepairAction::Replicate {
                shard: degraded.name.clone(),
                from,
                to: place.peer,
            };
            if builder.add_if_allowed(action, purpose.clone()) {
                return true;
            }
        }
        blocked &= !can_transfer;
        let waits = match (only, can_transfer) {
            (Some(_), _) => false,
            (None, true) => builder.awaits_target_capacity(degraded.shard, place.peer, reserve),
            (None, false) => !builder
                .memory
                .has_slow_transfer(builder.settings, place.peer),
        };
        if waits {
            // If the replica went to another peer, rebalancing would have to move it again.
            return false;
        }
    }
    if let Some(holder) = only.filter(|_| blocked) {
        reserve_peers(builder, holder, &places);
    }
    false
}

/// Keeps less urgent transfers away from the holder of a last replica and, once the holder is idle, from one target.
fn reserve_peers(builder: &mut PlanBuilder<'_>, holder: PeerId, places: &[ReplicaTarget]) {
    let will_be_free = |peer: &PeerId| !builder.memory.has_slow_transfer(builder.settings, *peer);
    if will_be_free(&holder)
        && builder.reserved_for_urgent_transfers.insert(holder)
        && builder.transfer_load.running_transfers.is_peer_idle(holder)
    {
        let target = places.iter().map(|place| place.peer).find(will_be_free);
        builder.reserved_for_urgent_transfers.extend(target);
    }
}

/// Resynchronizes a replica that Qdrant has not made Active by itself.
fn resync(builder: &mut PlanBuilder<'_>, degraded: &DegradedShard<'_>) -> bool {
    if degraded.health.healthy.is_empty() {
        // There is no source, which `replace_missing_replicas` has already reported.
        return false;
    }
    for to in &degraded.health.recovering {
        let inactive_for = degraded
            .shard
            .replicas
            .get(to)
            .map_or(Duration::ZERO, |c| c.inactive_for);
        // A node's report lags behind Raft by seconds. If it still lists the replica as not loaded after a transfer, it
        // probably predates that transfer, and another one would overwrite a healthy replica.
        let since_reload = builder
            .memory
            .unloaded_after_transfer_for(&degraded.name, *to);
        let inactive_for = since_reload.map_or(inactive_for, |since| since.min(inactive_for));
        builder.add_wait_reason(WaitReason::ReplicaRecovering {
            shard: degraded.name.clone(),
            peer: *to,
            inactive_for,
        });
        let takes = builder
            .replica_distribution
            .eligible_peer_loads
            .contains_key(to);
        if inactive_for < builder.settings.resync_inactive_replica_after || !takes {
            continue;
        }
        if builder.is_transferring(&degraded.name)
            || !may_overwrite(builder, &degraded.name, degraded.shard, *to)
        {
            continue;
        }
        let shard = (&degraded.name, degraded.shard);
        for from in candidate_sources(builder.view, shard, &degraded.health.healthy, *to) {
            if !builder.can_transfer(&degraded.name, from, *to, Priority::Urgent) {
                continue;
            }
            let action = RepairAction::Replicate {
                shard: degraded.name.clone(),
                from,
                to: *to,
            };
            if builder.add_if_allowed(action, RepairReason::ReplicaStaysInactive(inactive_for)) {
                return true;
            }
        }
    }
    false
}

/// Whether the peer has room for the complete replica in place of its current one. Records what it is certain to lack.
fn may_overwrite(
    builder: &mut PlanBuilder<'_>,
    name: &ShardRef,
    shard: &Shard,
    to: PeerId,
) -> bool {
    let capacities = &builder.transfer_load.capacities;
    let fits = capacities
        .shortfall_for_transfer(shard, to, Headroom::Minimal)
        .is_none();
    if let Some(shortfall) = capacities.current_shortfall_to_overwrite(shard, to) {
        builder.report_no_capacity(WorkAwaitingCapacity::Repair, name, shard, shortfall);
    }
    fits
}
