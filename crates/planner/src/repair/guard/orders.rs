//! Preconditions for granting and revoking permissions. They pace rolling updates and protect the quorum; no
//! permission changes a replica or a peer by itself.

use core::cmp::Reverse;
use std::collections::BTreeSet;

use crate::cluster::liveness::Liveness;
use crate::cluster::view::{ClusterView, NonMemberTask, Peer};
use crate::ids::{PeerId, TaskId};
use crate::records::{Admission, AdmissionKind, NodeState};
use crate::repair::guard::checks::has_replacement_replica_on;
use crate::repair::guard::fit::ensure_replicas_fit_elsewhere;
use crate::repair::guard::peers::{no_conflicting_operation, shards_on};
use crate::repair::peer_capacity::PeerCapacities;
use crate::repair::refusal::Refusal;

pub(super) fn may_admit(
    view: &ClusterView,
    capacities: &PeerCapacities,
    grant: &Admission,
) -> Result<(), Refusal> {
    ensure_admission_and_drain_known(view)?;
    if let Some(out) = &view.service.admission_and_drain.admission {
        return Err(Refusal::AdmissionOutstanding(out.clone()));
    }
    match grant.kind {
        AdmissionKind::Join => may_join(view, &grant.task),
        AdmissionKind::Serve => may_become_ready(view, capacities, &grant.task),
        AdmissionKind::Quarantine => may_quarantine(view, &grant.task),
    }
}

/// Revoking a permission is always safe: the task only waits longer.
pub(super) fn may_withdraw_admission(view: &ClusterView, grant: &Admission) -> Result<(), Refusal> {
    ensure_admission_and_drain_known(view)?;
    match view.service.admission_and_drain.admission.as_ref() == Some(grant) {
        true => Ok(()),
        false => Err(Refusal::NoAdmissionToWithdraw),
    }
}

pub(super) fn ensure_admission_and_drain_known(view: &ClusterView) -> Result<(), Refusal> {
    match &view.service.admission_and_drain_error {
        Some(why) => Err(Refusal::AdmissionAndDrainUnreadable(why.clone())),
        None => Ok(()),
    }
}

/// A task may join if the peers that hold data or are ready would keep a majority even if all other peers, including
/// the new one, failed. A single-peer cluster may always admit a second peer.
fn may_join(view: &ClusterView, task: &TaskId) -> Result<(), Refusal> {
    let leaves = view.service.admission_and_drain.drain.as_ref();
    let waits = view
        .service
        .non_member_tasks
        .get(task)
        .is_some_and(awaits_admission);
    if !waits || leaves.is_some_and(|leaving| leaving.task == *task) {
        return Err(Refusal::NotAwaitingAdmission(task.clone()));
    }
    ensure_join_keeps_quorum(view)
}

pub(crate) fn ensure_join_keeps_quorum(view: &ClusterView) -> Result<(), Refusal> {
    let (settled, listed) = count_peers_with_data_or_ready(view);
    match listed <= 1 || 2 * settled > listed + 1 {
        true => Ok(()),
        false => Err(Refusal::JoinWouldRiskQuorum { settled, listed }),
    }
}

/// A task may quarantine its data if its entrypoint responds, reports that Qdrant cannot run with the data, and each
/// of its shards has an Active replica on an eligible peer. Every collection must have been read, and the previous
/// task to quarantine its data must have left Raft.
pub(crate) fn may_quarantine(view: &ClusterView, task: &TaskId) -> Result<(), Refusal> {
    let mut peers = view.peers.iter();
    let found =
        peers.find(|(_, peer)| requests_quarantine(peer) && peer.task.as_ref() == Some(task));
    let (peer, _) = found.ok_or_else(|| Refusal::NotAwaitingAdmission(task.clone()))?;
    no_conflicting_operation(view, *peer)?;
    // One quarantine at a time: an unreachable or dead peer may have quarantined its data, and must leave Raft first.
    let away = |liveness: &Liveness| {
        matches!(
            liveness,
            Liveness::Dead { .. } | Liveness::SuspectedDead { .. }
        )
    };
    let mut others = view.peers.iter().filter(|(other, _)| *other != peer);
    if let Some((other, _)) = others.find(|(_, member)| away(&member.liveness)) {
        return Err(Refusal::UnreachablePeerStillInRaft(*other));
    }
    for shard in shards_on(view, *peer) {
        let replicas = view.shard(&shard).ok_or(Refusal::NotFound)?;
        if !has_replacement_replica_on(view, replicas, *peer, Peer::is_eligible_for_replicas) {
            return Err(Refusal::LastReplica(shard));
        }
    }
    Ok(())
}

/// Whether this peer's task is waiting for permission to quarantine its data.
pub(crate) fn requests_quarantine(peer: &Peer) -> bool {
    matches!(peer.liveness, Liveness::Hung { .. })
        && peer.details.recovery.qdrant_cannot_run_reason.is_some()
        && !peer.details.is_stopping
}

/// Whether this task is waiting for permission to join. One that is too old never gets it.
pub(crate) fn awaits_admission(task: &NonMemberTask) -> bool {
    matches!(task.state, NodeState::Empty | NodeState::Joining)
        && !task.details.is_stopping
        && task.details.image.is_supported()
}

/// The number of peers that hold data or are ready, and the total number of Raft members. A disaster recovery waits
/// for its tasks before any has data or is ready, so until it ends every eligible peer counts.
pub(crate) fn count_peers_with_data_or_ready(view: &ClusterView) -> (usize, usize) {
    let shards = view
        .readable_collections()
        .flat_map(|(_, c)| c.shards.values());
    let active = shards.flat_map(|shard| {
        shard
            .replicas
            .iter()
            .filter(|(_, replica)| replica.is_active())
    });
    let holders: BTreeSet<PeerId> = active.map(|(peer, _)| *peer).collect();
    let peers = view.peers.iter();
    let settled = peers.filter(|(id, peer)| {
        peer.is_alive_with_data_or_ready(holders.contains(id))
            || (view.service.is_restoring && peer.is_eligible_for_replicas())
    });
    (settled.count(), view.peers.len())
}

/// At most one task above the desired count may be ready. That extra task makes ECS stop another one, and ECS must
/// not pick the new task itself.
fn may_become_ready(
    view: &ClusterView,
    capacities: &PeerCapacities,
    task: &TaskId,
) -> Result<(), Refusal> {
    let waits = |peer: &Peer| peer.is_eligible_for_replicas() && !peer.details.is_admitted_to_serve;
    let found = view.live_peer_of_task(task).map(|(_, peer)| peer);
    let Some(peer) = found.filter(|peer| waits(peer)) else {
        return Err(Refusal::NotAwaitingAdmission(task.clone()));
    };
    let ready = view.ready_task_count();
    if let Some((peer, replicas)) = only_one_holds(view, task) {
        return Err(Refusal::HoldsReplicas(peer, replicas));
    }
    match view.reliable_desired_task_count() {
        Some(desired) if ready > desired => Err(Refusal::TooManyReadyTasks { ready, desired }),
        Some(desired) if ready == desired && stopped_first(view, peer) => {
            Err(Refusal::EcsWouldStopTaskOnceReady(task.clone()))
        }
        Some(desired) if ready == desired => unprotected_replicas_fit(view, capacities),
        _ => Ok(()),
    }
}

/// ECS stops any unprotected outdated task for a new ready one, whether or not it was drained. The replicas of each
/// such task must therefore fit before the new task becomes ready. The reserve can rule out even a task of equal size.
fn unprotected_replicas_fit(
    view: &ClusterView,
    capacities: &PeerCapacities,
) -> Result<(), Refusal> {
    let peers = view.peers.iter();
    let mut exposed = peers.filter(|(id, peer)| {
        let outdated = view.service.is_task_outdated(&peer.details) == Some(true);
        outdated && view.is_alive(**id) && !peer.has_task_protection()
    });
    exposed.try_for_each(
        |(id, _)| match ensure_replicas_fit_elsewhere(view, capacities, *id) {
            Err(why @ Refusal::RemainingPeersLackCapacity(..)) => Err(why),
            _ => Ok(()),
        },
    )
}

/// In a single-task service, returns the other peer that still holds replicas, with its replica count. ECS stops that
/// peer as soon as the new task is ready, so those replicas would be lost. If neither task is ready, the one with more
/// replicas goes first to avoid a deadlock.
fn only_one_holds(view: &ClusterView, newcomer: &TaskId) -> Option<(PeerId, usize)> {
    if view.reliable_desired_task_count() != Some(1) {
        return None;
    }
    let us = view.live_peer_of_task(newcomer).map(|(id, _)| id)?;
    let ours = shards_on(view, us).count();
    let mut others = view.peers.iter().filter(|(id, _)| **id != us);
    others.find_map(|(id, peer)| {
        let held = shards_on(view, *id).count();
        let before_us = (held, Reverse(*id)) > (ours, Reverse(us));
        (held > 0 && (peer.details.is_admitted_to_serve || before_us)).then_some((*id, held))
    })
}

/// Whether ECS might stop this new task as soon as it is healthy. When all tasks belong to the primary deployment, ECS
/// stops any unprotected one. If the desired number of tasks is already protected, it picks the new task, and so starts
/// and stops tasks in an endless loop. Beside an unreachable task, the new one may be its replacement, which ECS is
/// waiting for.
fn stopped_first(view: &ClusterView, peer: &Peer) -> bool {
    let service = &view.service;
    let may_be_replaced = |peer: &Peer| {
        peer.may_be_ready() && matches!(peer.liveness, Liveness::SuspectedDead { .. })
    };
    if service.desired_revision.is_none() || view.peers.values().any(may_be_replaced) {
        return false;
    }
    let mut peers = view.peers.values();
    let old = peers.any(|peer| service.is_task_outdated(&peer.details) == Some(true));
    // If no task uses task protection, only readiness limits how fast ECS replaces tasks.
    let protects = view.peers.values().any(Peer::has_task_protection);
    let safe = peer.has_task_protection()
        && service
            .admission_and_drain
            .drain
            .as_ref()
            .is_some_and(|order| order.is_drained);
    protects && !old && !safe
}
