//! Preconditions for draining a task so that ECS can stop it. The cluster must be fully replicated and idle, the drain
//! must have a reason, and the replicas must fit on tasks that are equally well protected from being stopped.

use crate::cluster::liveness::Liveness;
use crate::cluster::view::{ClusterView, Peer, Shard};
use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::records::{DrainOrder, DrainReason, ScaleInProtectionState};
use crate::repair::action::RepairReason;
use crate::repair::guard::fit::ensure_replicas_fit_elsewhere;
use crate::repair::guard::orders::ensure_admission_and_drain_known;
use crate::repair::guard::peers::{ensure_no_replicas, shards_on};
use crate::repair::peer_capacity::{Headroom, PeerCapacities};
use crate::repair::placement::smallest_capacity_shortfall;
use crate::repair::refusal::Refusal;
use crate::repair::refusal::transfer_in_progress_refusal;
use crate::repair::settings::ControllerSettings;
use crate::repair::shard_health::{ShardHealth, desired_replicas};

pub(super) fn may_drain(
    view: &ClusterView,
    capacities: &PeerCapacities,
    leaving: &DrainOrder,
) -> Result<(), Refusal> {
    ensure_admission_and_drain_known(view)?;
    if let Some(other) = &view.service.admission_and_drain.drain {
        return Err(Refusal::OtherTaskDraining(other.task.clone()));
    }
    let peer = leaving.peer;
    let member = view.peers.get(&peer).ok_or(Refusal::NoSuchPeer(peer))?;
    if !member.is_eligible_for_replicas() || member.task.as_ref() != Some(&leaving.task) {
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
        return Err(Refusal::CollectionUnreadable(name.cloned(), why.to_owned()));
    }
    let eligible = view
        .peers
        .values()
        .filter(|p| p.is_eligible_for_replicas())
        .count();
    for (name, collection) in view.readable_collections() {
        if collection.running_operation.is_some() {
            return Err(Refusal::CollectionBusy(name.clone()));
        }
        if let Some(transfer) = collection.transfers.first() {
            return Err(transfer_in_progress_refusal(name, transfer));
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
            let staying = |peer: &&PeerId| {
                view.peers
                    .get(peer)
                    .is_some_and(Peer::is_eligible_for_replicas)
            };
            let healthy = health.healthy.iter().filter(staying).count();
            // A shard that fits nowhere must not block the drain of a task that does not hold it: that task may be the
            // one that is too small, and a rollback has to replace it.
            let waits_for_room = || {
                !shard.replicas.contains_key(&peer)
                    && smallest_capacity_shortfall(
                        capacities,
                        shard,
                        Headroom::for_repair(&health),
                        |_| true,
                    )
                    .is_some()
            };
            if healthy < desired_replicas(collection.replication_factor, eligible)
                && !waits_for_room()
            {
                return Err(Refusal::ShardNeedsRepairFirst(short));
            }
        }
    }
    ensure_replicas_fit_elsewhere(view, capacities, peer)
}

/// Whether the target of a move is protected well enough from being stopped by ECS: it has task protection, or the
/// source is unprotected too. ECS protects at most the desired count of tasks, so a new task may be unprotected; it is
/// then enough that the shard's other replicas are all on protected tasks. A single-task service has no alternative, so
/// it is exempt.
pub(super) fn target_has_enough_protection(
    view: &ClusterView,
    from: PeerId,
    to: PeerId,
    shard: &Shard,
) -> bool {
    let held = |peer: &PeerId| view.peers.get(peer).is_some_and(Peer::has_task_protection);
    let active = shard
        .replicas
        .iter()
        .filter(|(_, replica)| replica.is_active());
    let is_eligible = |peer: &&PeerId| {
        view.peers
            .get(peer)
            .is_some_and(Peer::is_eligible_for_replicas)
    };
    let others = active.map(|(peer, _)| peer).filter(is_eligible);
    let mut others = others.filter(|peer| **peer != from).peekable();
    let alone = || view.reliable_desired_task_count() == Some(1);
    !held(&from) || held(&to) || (others.peek().is_some() && others.all(held)) || alone()
}

/// Checks that the reason for the drain still applies. No task is drained while the revisions are unknown.
fn reason(view: &ClusterView, leaving: &DrainOrder, member: &Peer) -> Result<(), Refusal> {
    if leaving.why == DrainReason::StopsBeforeReplacement && member.details.wants_replacement {
        return can_spare(view, leaving);
    }
    let outdated = view.service.is_task_outdated(&member.details);
    let outdated = outdated.ok_or(Refusal::NoReasonToDrain)?;
    let holds = match leaving.why {
        DrainReason::OutdatedDeployment => outdated,
        DrainReason::SurplusTask => !outdated,
        DrainReason::StopsBeforeReplacement => blocks_deployment(view, member),
    };
    match holds && enough_stay(view, leaving) {
        true => Ok(()),
        false => Err(Refusal::NoReasonToDrain),
    }
}

/// An operator replaces one task at a time, so the service must have all its tasks.
fn can_spare(view: &ClusterView, leaving: &DrainOrder) -> Result<(), Refusal> {
    let peers = view.peers.values();
    let ready = peers.filter(|it| it.is_eligible_for_replicas() && it.details.is_admitted_to_serve);
    let (ready, desired) = (ready.count(), view.desired_tasks.unwrap_or(0));
    let desired = desired.max(view.peers.len());
    if ready < desired {
        return Err(Refusal::TasksNotReady { ready, desired });
    }
    match enough_stay(view, leaving) {
        true => Ok(()),
        false => Err(Refusal::TooFewTasksWouldRemain),
    }
}

/// Whether this task blocks the deployment: ECS has no capacity for a new task, or rejects its protection request
/// because protected tasks block a deployment. If ECS itself reported the target revision, a task that already runs
/// that revision never blocks.
pub(crate) fn blocks_deployment(view: &ClusterView, peer: &Peer) -> bool {
    let service = &view.service;
    let old = service.is_task_outdated(&peer.details) == Some(true);
    let refused =
        peer.details.scale_in_protection == Some(ScaleInProtectionState::DeploymentBlocked);
    (service.ecs_cannot_start_task && old)
        || (refused && (old || !service.is_desired_count_from_ecs))
}

/// Whether enough tasks remain without this one, which normally means the desired count. If a task must stop before its
/// replacement can start, shards may temporarily be one replica short, but at least two tasks must remain.
fn enough_stay(view: &ClusterView, leaving: &DrainOrder) -> bool {
    let others = others(view, leaving.peer);
    match leaving.why {
        DrainReason::SurplusTask | DrainReason::OutdatedDeployment => view
            .reliable_desired_task_count()
            .is_some_and(|desired| others >= desired),
        DrainReason::StopsBeforeReplacement => {
            // If the only evidence is rejected protection requests, the desired count may be lower than it appears,
            // so enough tasks must remain for all replicas.
            let member = view.peers.get(&leaving.peer);
            let is_requested = member.is_some_and(|it| it.details.wants_replacement);
            let fewer = usize::from(view.service.ecs_cannot_start_task || is_requested);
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
pub(crate) fn reason_to_cancel_drain(
    settings: &ControllerSettings,
    view: &ClusterView,
    leaving: &DrainOrder,
) -> Option<RepairReason> {
    let member = view.peers.get(&leaving.peer)?;
    match member.liveness {
        Liveness::Dead { .. } => return Some(RepairReason::PeerDead),
        // The task is unresponsive and cannot be drained, and its drain order would block the draining of other tasks.
        Liveness::Hung { lasted } | Liveness::SuspectedDead { lasted, .. }
            if lasted >= settings.unresponsive_grace_period =>
        {
            return Some(RepairReason::PeerUnreachable);
        }
        _ => {}
    }
    let current = view.service.is_task_outdated(&member.details) == Some(false);
    let is_kept = member.liveness == Liveness::Alive
        && !member.details.wants_replacement
        && !member.details.is_stopping;
    let reverted = (current && leaving.why == DrainReason::OutdatedDeployment)
        || (is_kept && leaving.is_requested);
    // An unknown desired count does not cancel a drain that started while the count was known.
    let unknown = view.reliable_desired_task_count().is_none()
        && leaving.why != DrainReason::StopsBeforeReplacement;
    let stands = !reverted && (unknown || enough_stay(view, leaving));
    (!stands).then_some(RepairReason::DrainNoLongerNeeded)
}

/// ECS may only stop the task if every collection was read and the task holds no replicas.
pub(super) fn may_let_ecs_stop(view: &ClusterView, leaving: &DrainOrder) -> Result<(), Refusal> {
    may_end_drain(view, leaving)?;
    ensure_no_replicas(view, leaving.peer)
}

/// Task protection is only re-enabled for a drained task that has received new replicas.
pub(super) fn may_reprotect_drained_task(
    view: &ClusterView,
    leaving: &DrainOrder,
) -> Result<(), Refusal> {
    may_end_drain(view, leaving)?;
    let current = view.service.admission_and_drain.drain.as_ref();
    match current.is_some_and(|order| order.is_drained)
        && shards_on(view, leaving.peer).next().is_some()
    {
        true => Ok(()),
        false => Err(Refusal::NotFound),
    }
}

/// Clearing a drain order is always safe, provided that it is still the current order.
pub(super) fn may_end_drain(view: &ClusterView, leaving: &DrainOrder) -> Result<(), Refusal> {
    ensure_admission_and_drain_known(view)?;
    match &view.service.admission_and_drain.drain {
        Some(order) if order.task == leaving.task => Ok(()),
        _ => Err(Refusal::NotDraining(leaving.peer)),
    }
}
