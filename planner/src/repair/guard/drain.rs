//! Preconditions for draining a task so that ECS can stop it. The cluster must be fully replicated and idle, the drain
//! must have a reason, and the replicas must fit on tasks that are equally well protected from being stopped.

use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::records::{DrainOrder, DrainReason, Protection};
use crate::repair::action::Purpose;
use crate::repair::cluster_view::{ClusterView, Peer, Shard};
use crate::repair::guard::fit::replicas_fit;
use crate::repair::guard::orders::ensure_orders_readable;
use crate::repair::guard::peers::{has_no_replicas, shards_on};
use crate::repair::liveness::Liveness;
use crate::repair::peer_capacity::{PeerCapacities, Reserve};
use crate::repair::placement::closest_fit;
use crate::repair::refusal::Refusal;
use crate::repair::refusal::transfer_refusal;
use crate::repair::settings::ControllerSettings;
use crate::repair::shard_health::{ShardHealth, desired_replicas};

pub(super) fn may_drain(
    view: &ClusterView,
    capacities: &PeerCapacities,
    leaving: &DrainOrder,
) -> Result<(), Refusal> {
    ensure_orders_readable(view)?;
    if let Some(other) = &view.service.orders.drain {
        return Err(Refusal::OtherTaskDraining(other.task.clone()));
    }
    let peer = leaving.peer;
    let member = view.peers.get(&peer).ok_or(Refusal::NoSuchPeer(peer))?;
    if !member.is_eligible() || member.task.as_ref() != Some(&leaving.task) {
        return Err(Refusal::TargetIneligible(peer));
    }
    reason(view, leaving, member)?;
    let all = view.peers.iter().filter(|(id, p)| **id != peer && p.voter);
    let alive = all
        .clone()
        .filter(|(_, p)| p.liveness == Liveness::Alive)
        .count();
    if alive == 0 || alive * 2 <= all.count() {
        return Err(Refusal::TooFewVoters);
    }
    if let Some((name, why)) = view.first_read_error() {
        return Err(Refusal::Unreadable(name.cloned(), why.to_owned()));
    }
    let eligible = view.peers.values().filter(|p| p.is_eligible()).count();
    for (name, collection) in view.readable_collections() {
        if collection.busy_with.is_some() {
            return Err(Refusal::CollectionBusy(name.clone()));
        }
        if let Some(transfer) = collection.transfers.first() {
            return Err(transfer_refusal(name, transfer));
        }
        for (id, shard) in &collection.shards {
            let short = ShardRef {
                collection: name.clone(),
                shard: *id,
            };
            if view.lost_shards.contains(&short) && !shard.replicas.contains_key(&peer) {
                continue;
            }
            // Another step replaces the replicas on unresponsive peers. A peer that hangs forever must not block the
            // draining of all other tasks.
            let health = ShardHealth::of(view, shard);
            let staying = |peer: &&PeerId| view.peers.get(peer).is_some_and(Peer::is_eligible);
            let healthy = health.healthy.iter().filter(staying).count();
            // A shard that fits nowhere must not block the drain of a task that does not hold it: that task may be the
            // one that is too small, and a rollback has to replace it.
            let waits_for_room = || {
                !shard.replicas.contains_key(&peer)
                    && closest_fit(capacities, shard, Reserve::for_repair(&health), |_| true)
                        .is_some()
            };
            if healthy < desired_replicas(collection.replication_factor, eligible)
                && !waits_for_room()
            {
                return Err(Refusal::NotComplete(short));
            }
        }
    }
    replicas_fit(view, capacities, peer)
}

/// Whether the target of a move is protected well enough from being stopped by ECS: it has task protection, or the
/// source is unprotected too. ECS protects at most the desired count of tasks, so a new task may be unprotected; it is
/// then enough that the shard's other replicas are all on protected tasks. A single-task service has no alternative, so
/// it is exempt.
pub(super) fn is_protected_target(
    view: &ClusterView,
    from: PeerId,
    to: PeerId,
    shard: &Shard,
) -> bool {
    let held = |peer: &PeerId| view.peers.get(peer).is_some_and(Peer::is_protected);
    let active = shard
        .replicas
        .iter()
        .filter(|(_, replica)| replica.is_active());
    let is_eligible = |peer: &&PeerId| view.peers.get(peer).is_some_and(Peer::is_eligible);
    let others = active.map(|(peer, _)| peer).filter(is_eligible);
    let mut others = others.filter(|peer| **peer != from).peekable();
    let alone = || view.enforced_task_count() == Some(1);
    !held(&from) || held(&to) || (others.peek().is_some() && others.all(held)) || alone()
}

/// Checks that the reason for the drain still applies. No task is drained while the revisions are unknown.
fn reason(view: &ClusterView, leaving: &DrainOrder, member: &Peer) -> Result<(), Refusal> {
    let outdated = view.service.is_outdated(&member.details);
    let outdated = outdated.ok_or(Refusal::NoReason)?;
    let holds = match leaving.why {
        DrainReason::Revision => outdated,
        DrainReason::Surplus => !outdated,
        DrainReason::Blocked => blocks_deployment(view, member),
    };
    match holds && enough_stay(view, leaving) {
        true => Ok(()),
        false => Err(Refusal::NoReason),
    }
}

/// Whether this task blocks the deployment: ECS has no capacity for a new task, or rejects its protection request
/// because protected tasks block a deployment. If ECS itself reported the target revision, a task that already runs
/// that revision never blocks.
pub(crate) fn blocks_deployment(view: &ClusterView, peer: &Peer) -> bool {
    let service = &view.service;
    let old = service.is_outdated(&peer.details) == Some(true);
    let refused = peer.details.protection == Some(Protection::Blocked);
    (service.at_capacity && old) || (refused && (old || !service.from_ecs))
}

/// Whether enough tasks remain without this one, which normally means the desired count. If a task must stop before its
/// replacement can start, shards may temporarily be one replica short, but at least two tasks must remain.
fn enough_stay(view: &ClusterView, leaving: &DrainOrder) -> bool {
    let others = others(view, leaving.peer);
    match leaving.why {
        DrainReason::Surplus | DrainReason::Revision => view
            .enforced_task_count()
            .is_some_and(|desired| others >= desired),
        DrainReason::Blocked => {
            // If the only evidence is rejected protection requests, the desired count may be lower than it appears,
            // so enough tasks must remain for all replicas.
            let fewer = usize::from(view.service.at_capacity);
            let replicas = largest_factor(view).saturating_sub(fewer);
            others >= replicas.max(MIN_REMAINING_TASKS)
        }
    }
}

/// The minimum number of tasks that must remain when one stops before its replacement has started.
const MIN_REMAINING_TASKS: usize = 2;

/// The number of other voters that are not dead, draining or shutting down.
fn others(view: &ClusterView, but: PeerId) -> usize {
    let stay = |p: &Peer| p.voter && !p.draining && !p.details.is_stopping && !p.liveness.is_dead();
    let others = view.peers.iter().filter(|(id, p)| **id != but && stay(p));
    others.count()
}

/// The highest replication factor of any collection.
fn largest_factor(view: &ClusterView) -> usize {
    let factors = view
        .readable_collections()
        .map(|(_, collection)| collection.replication_factor);
    factors
        .max()
        .map_or(0, |most| usize::try_from(most).unwrap_or(usize::MAX))
}

/// The reason to cancel the current drain order, if there is one.
pub(crate) fn obsolete_drain(
    settings: &ControllerSettings,
    view: &ClusterView,
    leaving: &DrainOrder,
) -> Option<Purpose> {
    let member = view.peers.get(&leaving.peer)?;
    match member.liveness {
        Liveness::Dead { .. } => return Some(Purpose::PeerDead),
        // The task is unresponsive and cannot be drained, and its drain order would block the draining of other tasks.
        Liveness::Hung { lasted } | Liveness::Unsure { lasted, .. }
            if lasted >= settings.grace_period =>
        {
            return Some(Purpose::PeerUnreachable);
        }
        _ => {}
    }
    let current = view.service.is_outdated(&member.details) == Some(false);
    let reverted = current && leaving.why == DrainReason::Revision;
    // An unknown desired count does not cancel a drain that started while the count was known.
    let unknown = view.enforced_task_count().is_none() && leaving.why != DrainReason::Blocked;
    let stands = !reverted && (unknown || enough_stay(view, leaving));
    (!stands).then_some(Purpose::ReasonGone)
}

/// ECS may only stop the task if every collection was read and the task holds no replicas.
pub(super) fn may_let_ecs_stop(view: &ClusterView, leaving: &DrainOrder) -> Result<(), Refusal> {
    may_end_drain(view, leaving)?;
    has_no_replicas(view, leaving.peer)
}

/// Task protection is only re-enabled for a drained task that has received new replicas.
pub(super) fn may_revoke_release(view: &ClusterView, leaving: &DrainOrder) -> Result<(), Refusal> {
    may_end_drain(view, leaving)?;
    let current = view.service.orders.drain.as_ref();
    match current.is_some_and(|order| order.released)
        && shards_on(view, leaving.peer).next().is_some()
    {
        true => Ok(()),
        false => Err(Refusal::NotFound),
    }
}

/// Clearing a drain order is always safe, provided that it is still the current order.
pub(super) fn may_end_drain(view: &ClusterView, leaving: &DrainOrder) -> Result<(), Refusal> {
    ensure_orders_readable(view)?;
    match &view.service.orders.drain {
        Some(order) if order.task == leaving.task => Ok(()),
        _ => Err(Refusal::NotDraining(leaving.peer)),
    }
}
