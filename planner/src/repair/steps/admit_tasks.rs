//! Steps: allow one task at a time to join, become ready or quarantine its data, and clear the permission afterwards.

use std::collections::BTreeMap;

use crate::ids::TaskId;
use crate::names::Zone;
use crate::records::{Admission, AdmissionKind};
use crate::repair::action::{Purpose, RepairAction};
use crate::repair::cluster_view::ClusterView;
use crate::repair::guard::{
    awaits_admission, established_peer_count, may_quarantine, requests_quarantine,
};
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::under_replication::first_under_replicated;
use crate::repair::wait_reason::WaitReason;

/// Clears a task's permission to join, serve or quarantine its data once it is used, obsolete or expired.
pub(crate) fn withdraw_permission(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    if let Some(why) = &view.service.orders_unreadable {
        builder.wait(WaitReason::OrdersUnreadable(why.clone()));
        return false;
    }
    let Some(grant) = &view.service.orders.admission else {
        return false;
    };
    match reason_to_revoke(builder, grant) {
        Some(purpose) => {
            builder.add_if_allowed(RepairAction::WithdrawAdmission(grant.clone()), purpose)
        }
        None => {
            builder.wait(WaitReason::AdmissionOutstanding(grant.clone()));
            false
        }
    }
}

/// The reason why this permission is no longer needed, if any.
fn reason_to_revoke(builder: &PlanBuilder<'_>, grant: &Admission) -> Option<Purpose> {
    let (view, settings) = (builder.view, builder.settings);
    let peer = view.peer_of(&grant.task).map(|(_, peer)| peer);
    let outside = view.service.waiting_tasks.get(&grant.task);
    let (used, fits) = match grant.kind {
        AdmissionKind::Join => (
            peer.is_some_and(|peer| peer.voter),
            outside.is_none_or(awaits_admission),
        ),
        AdmissionKind::Serve => (
            peer.is_some_and(|peer| peer.details.ready),
            outside.is_none() && peer.is_none_or(|peer| peer.is_eligible()),
        ),
        // A task that has quarantined its data is no longer a member, and its old peer id never returns.
        AdmissionKind::Quarantine => {
            let may = may_quarantine(view, &grant.task).is_ok();
            (outside.is_some(), may)
        }
    };
    let (age, unseen) = builder.memory.admission_timers();
    match (used, fits) {
        (true, _) => Some(Purpose::AdmissionUsed),
        (false, false) => Some(Purpose::AdmissionObsolete),
        _ if unseen >= settings.unseen_task_timeout => Some(Purpose::TaskNotSeen(unseen)),
        _ if age >= settings.admission_timeout => Some(Purpose::AdmissionUnused(age)),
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
    for peer in view.peers.values().filter(|peer| peer.is_eligible()) {
        *zones.entry(peer.zone.as_ref()).or_default() += 1;
    }
    let waiting = view
        .service
        .waiting_tasks
        .iter()
        .filter(|(_, task)| awaits_admission(task));
    let mut waiting: Vec<_> = waiting
        .map(|(id, task)| (zones.get(&task.zone.as_ref()).copied().unwrap_or(0), id))
        .collect();
    waiting.sort();
    let (settled, listed) = established_peer_count(view);
    waiting.into_iter().any(|(_, task)| {
        let purpose = Purpose::JoinKeepsQuorum { settled, listed };
        builder.add_if_allowed(give(AdmissionKind::Join, task), purpose)
    })
}

/// Allows one task whose Qdrant cannot run to quarantine its data.
pub(crate) fn permit_quarantine(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    if view.service.orders_unreadable.is_some() || view.service.orders.admission.is_some() {
        return false;
    }
    let asking = view.peers.values().filter(|peer| requests_quarantine(peer));
    let asking: Vec<(TaskId, String)> = asking
        .filter_map(|peer| {
            Some((
                peer.task.clone()?,
                peer.details.recovery.cannot_run.clone()?,
            ))
        })
        .collect();
    asking.into_iter().any(|(task, why)| {
        let purpose = Purpose::CannotRun(why);
        builder.add_if_allowed(give(AdmissionKind::Quarantine, &task), purpose)
    })
}

/// Allows one member to report ready to the load balancer, preferring those that hold replicas. It waits while shards
/// are under-replicated, because ECS may stop an old task for each new ready one. If no repair makes progress, the
/// wait ends after `lost_copy_timeout`.
pub(crate) fn permit_next_ready_task(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    if !may_grant(view) {
        return false;
    }
    let waiting = view.peers.iter();
    let waiting = waiting.filter(|(_, peer)| peer.is_eligible() && !peer.details.ready);
    let mut waiting: Vec<(bool, &TaskId)> = waiting
        .filter_map(|(id, peer)| {
            let replicas = builder
                .counts
                .eligible
                .get(id)
                .map_or(0, |candidate| candidate.replicas);
            Some((replicas == 0, peer.task.as_ref()?))
        })
        .collect();
    if waiting.is_empty() {
        return false;
    }
    waiting.sort();
    let ready = view.ready_tasks();
    let purpose = match first_under_replicated(view, &builder.counts) {
        None => Purpose::Complete { ready },
        Some(_) if builder.repairs_disabled => Purpose::CompleteAsPossible { ready },
        Some(what) => {
            let timeout = builder.settings.lost_replica_timeout;
            let left = timeout.saturating_sub(builder.memory.repair_stalled());
            if !left.is_zero() {
                builder.wait(WaitReason::ReadyWaits { what, left });
                return false;
            }
            Purpose::CompleteAsPossible { ready }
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
        && service.orders_unreadable.is_none()
        && service.orders.admission.is_none()
}

fn give(kind: AdmissionKind, task: &TaskId) -> RepairAction {
    RepairAction::Admit(Admission {
        kind,
        task: task.clone(),
    })
}
