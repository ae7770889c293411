//! Steps: allow one task at a time to join, become ready or quarantine its data, and clear the permission afterwards.

use std::collections::BTreeMap;

use crate::cluster::view::ClusterView;
use crate::ids::TaskId;
use crate::names::Zone;
use crate::records::{Admission, AdmissionKind};
use crate::repair::action::{RepairAction, RepairReason};
use crate::repair::guard::{
    awaits_admission, count_peers_with_data_or_ready, may_quarantine, requests_quarantine,
};
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::under_replication::first_under_replicated;
use crate::repair::wait_reason::WaitReason;

/// Clears a task's permission to join, serve or quarantine its data once it is used, obsolete or expired.
pub(crate) fn withdraw_admission(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    if let Some(why) = &view.service.admission_and_drain_error {
        builder.add_wait_reason(WaitReason::AdmissionAndDrainUnreadable(why.clone()));
        return false;
    }
    let Some(grant) = &view.service.admission_and_drain.admission else {
        return false;
    };
    match reason_to_revoke(builder, grant) {
        Some(purpose) => {
            builder.add_if_allowed(RepairAction::WithdrawAdmission(grant.clone()), purpose)
        }
        None => {
            builder.add_wait_reason(WaitReason::AdmissionOutstanding(grant.clone()));
            false
        }
    }
}

/// The reason why this permission is no longer needed, if any.
fn reason_to_revoke(builder: &PlanBuilder<'_>, grant: &Admission) -> Option<RepairReason> {
    let (view, settings) = (builder.view, builder.settings);
    let peer = view.live_peer_of_task(&grant.task).map(|(_, peer)| peer);
    let outside = view.service.non_member_tasks.get(&grant.task);
    let (used, fits) = match grant.kind {
        AdmissionKind::Join => (
            peer.is_some_and(|peer| peer.voter),
            outside.is_none_or(awaits_admission),
        ),
        AdmissionKind::Serve => (
            peer.is_some_and(|peer| peer.details.is_admitted_to_serve),
            !view.service.is_restoring
                && outside.is_none()
                && peer.is_none_or(|peer| peer.is_eligible_for_replicas()),
        ),
        // A task that has quarantined its data is no longer a member, and its old peer id never returns.
        AdmissionKind::Quarantine => {
            let may = may_quarantine(view, &grant.task).is_ok();
            (outside.is_some(), may)
        }
    };
    let (age, unseen) = builder.memory.admission_timers();
    match (used, fits) {
        (true, _) => Some(RepairReason::AdmissionUsed),
        (false, false) => Some(RepairReason::AdmissionObsolete),
        _ if unseen >= settings.unseen_task_timeout => Some(RepairReason::TaskNotSeen(unseen)),
        _ if age >= settings.admission_timeout => Some(RepairReason::AdmissionTimedOut(age)),
        _ => None,
    }
}

/// Allows one waiting task to join, preferring the zone with the fewest peers. During the initial cluster formation,
/// tasks join without permission.
pub(crate) fn admit_next_task(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    if !may_grant(view) {
        return false;
    }
    let mut zones: BTreeMap<Option<&Zone>, usize> = BTreeMap::new();
    for peer in view
        .peers
        .values()
        .filter(|peer| peer.is_eligible_for_replicas())
    {
        *zones.entry(peer.zone.as_ref()).or_default() += 1;
    }
    let waiting = view
        .service
        .non_member_tasks
        .iter()
        .filter(|(_, task)| awaits_admission(task));
    let mut waiting: Vec<_> = waiting
        .map(|(id, task)| (zones.get(&task.zone.as_ref()).copied().unwrap_or(0), id))
        .collect();
    waiting.sort();
    let (settled, listed) = count_peers_with_data_or_ready(view);
    waiting.into_iter().any(|(_, task)| {
        let purpose = RepairReason::JoinKeepsQuorum { settled, listed };
        builder.add_if_allowed(give(AdmissionKind::Join, task), purpose)
    })
}

/// Allows one task whose Qdrant cannot run to quarantine its data.
pub(crate) fn permit_quarantine(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    if view.service.admission_and_drain_error.is_some()
        || view.service.admission_and_drain.admission.is_some()
    {
        return false;
    }
    let asking = view.peers.values().filter(|peer| requests_quarantine(peer));
    let asking: Vec<(TaskId, String)> = asking
        .filter_map(|peer| {
            Some((
                peer.task.clone()?,
                peer.details.recovery.qdrant_cannot_run_reason.clone()?,
            ))
        })
        .collect();
    asking.into_iter().any(|(task, why)| {
        let purpose = RepairReason::QdrantCannotRunWithData(why);
        builder.add_if_allowed(give(AdmissionKind::Quarantine, &task), purpose)
    })
}

/// Allows one member to report ready to the load balancer, preferring those that hold replicas. It waits while shards
/// are under-replicated, because ECS may stop an old task for each new ready one. If no repair makes progress, the
/// wait ends after `lost_copy_timeout`.
pub(crate) fn permit_next_ready_task(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    // No task could use the permission, and it would keep out the tasks that the restore is waiting for.
    if !may_grant(view) || view.service.is_restoring {
        return false;
    }
    let waiting = view.peers.iter();
    let waiting = waiting
        .filter(|(_, peer)| peer.is_eligible_for_replicas() && !peer.details.is_admitted_to_serve);
    let mut waiting: Vec<(bool, &TaskId)> = waiting
        .filter_map(|(id, peer)| {
            let replicas = builder
                .replica_distribution
                .eligible_peer_loads
                .get(id)
                .map_or(0, |candidate| candidate.replicas);
            Some((replicas == 0, peer.task.as_ref()?))
        })
        .collect();
    if waiting.is_empty() {
        return false;
    }
    waiting.sort();
    let ready = view.ready_task_count();
    let purpose = match first_under_replicated(view, &builder.replica_distribution) {
        None => RepairReason::FullyReplicated { ready },
        Some(_) if builder.repairs_disabled => RepairReason::ReplicatedAsFarAsPossible { ready },
        Some(what) => {
            let timeout = builder.settings.lost_replica_timeout;
            let left = timeout.saturating_sub(builder.memory.repair_stalled_for());
            if !left.is_zero() {
                builder.add_wait_reason(WaitReason::ReadinessAwaitsReplication { what, left });
                return false;
            }
            RepairReason::ReplicatedAsFarAsPossible { ready }
        }
    };
    waiting
        .into_iter()
        .any(|(_, task)| builder.add_if_allowed(give(AdmissionKind::Serve, task), purpose.clone()))
}

/// Whether the initial formation has finished and no permission is outstanding.
fn may_grant(view: &ClusterView) -> bool {
    let service = &view.service;
    service.reached_initial_size
        && service.admission_and_drain_error.is_none()
        && service.admission_and_drain.admission.is_none()
}

fn give(kind: AdmissionKind, task: &TaskId) -> RepairAction {
    RepairAction::Admit(Admission {
        kind,
        task: task.clone(),
    })
}
