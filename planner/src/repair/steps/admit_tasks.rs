//! Steps: allow one task at a time to join, become ready or quarantine its data, and clear the permission afterwards.

use std::collections::BTreeMap;

use crate::ids::TaskId;
use crate::names::Zone;
use crate::records::{Grant, GrantKind};
use crate::repair::action::{Purpose, RepairAction};
use crate::repair::cluster_view::ClusterView;
use crate::repair::guard::{asks_for_quarantine, joins, may_quarantine, settled};
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::under_replication::first_under_replicated;
use crate::repair::waiting::Waiting;

/// Clears a task's permission to join, serve or quarantine its data once it is used, obsolete or expired.
pub(crate) fn withdraw_permission(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    if let Some(why) = &view.service.orders_unread {
        builder.wait(Waiting::OrdersUnread(why.clone()));
        return false;
    }
    let Some(grant) = &view.service.orders.grant else {
        return false;
    };
    match reason_to_revoke(builder, grant) {
        Some(purpose) => builder.offer(RepairAction::Withdraw(grant.clone()), purpose),
        None => {
            builder.wait(Waiting::Granted(grant.clone()));
            false
        }
    }
}

/// The reason why this permission is no longer needed, if any.
fn reason_to_revoke(builder: &PlanBuilder<'_>, grant: &Grant) -> Option<Purpose> {
    let (view, settings) = (builder.view, builder.settings);
    let peer = view.peer_of(&grant.task).map(|(_, peer)| peer);
    let outside = view.service.waiting_tasks.get(&grant.task);
    let (used, fits) = match grant.kind {
        GrantKind::Join => (
            peer.is_some_and(|peer| peer.voter),
            outside.is_none_or(joins),
        ),
        GrantKind::Serve => (
            peer.is_some_and(|peer| peer.details.ready),
            outside.is_none() && peer.is_none_or(|peer| peer.is_eligible()),
        ),
        // A task that has quarantined its data is no longer a member, and its old peer id never returns.
        GrantKind::Quarantine => {
            let may = may_quarantine(view, &grant.task).is_ok();
            (outside.is_some(), may)
        }
    };
    let (age, unseen) = builder.memory.grant();
    match (used, fits) {
        (true, _) => Some(Purpose::Used),
        (false, false) => Some(Purpose::OutOfPlace),
        _ if unseen >= settings.sight_timeout => Some(Purpose::OutOfSight(unseen)),
        _ if age >= settings.grant_timeout => Some(Purpose::Unused(age)),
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
        .filter(|(_, task)| joins(task));
    let mut waiting: Vec<_> = waiting
        .map(|(id, task)| (zones.get(&task.zone.as_ref()).copied().unwrap_or(0), id))
        .collect();
    waiting.sort();
    let (settled, listed) = settled(view);
    waiting.into_iter().any(|(_, task)| {
        let purpose = Purpose::Carried { settled, listed };
        builder.offer(give(GrantKind::Join, task), purpose)
    })
}

/// Allows one task whose Qdrant cannot run to quarantine its data.
pub(crate) fn permit_quarantine(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    if view.service.orders_unread.is_some() || view.service.orders.grant.is_some() {
        return false;
    }
    let asking = view.peers.values().filter(|peer| asks_for_quarantine(peer));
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
        builder.offer(give(GrantKind::Quarantine, &task), purpose)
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
                .facts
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
    let purpose = match first_under_replicated(view, &builder.facts) {
        None => Purpose::Complete { ready },
        Some(_) if builder.repairs_disabled => Purpose::CompleteAsPossible { ready },
        Some(what) => {
            let timeout = builder.settings.lost_copy_timeout;
            let left = timeout.saturating_sub(builder.memory.repair_stalled());
            if !left.is_zero() {
                builder.wait(Waiting::ReadyWaits { what, left });
                return false;
            }
            Purpose::CompleteAsPossible { ready }
        }
    };
    waiting
        .into_iter()
        .any(|(_, task)| builder.offer(give(GrantKind::Serve, task), purpose.clone()))
}

/// Whether the initial formation has finished and no permission is outstanding.
fn may_grant(view: &ClusterView) -> bool {
    let service = &view.service;
    service.complete && service.orders_unread.is_none() && service.orders.grant.is_none()
}

fn give(kind: GrantKind, task: &TaskId) -> RepairAction {
    RepairAction::Grant(Grant {
        kind,
        task: task.clone(),
    })
}
