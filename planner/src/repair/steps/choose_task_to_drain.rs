//! Steps: choose the next task to drain, and clear its drain order afterwards. [`super::drain_task`] moves the
//! replicas.

use core::cmp::Reverse;
use std::collections::BTreeMap;

use crate::ids::PeerId;
use crate::names::Zone;
use crate::records::{DrainOrder, DrainReason};
use crate::repair::action::{Purpose, RepairAction};
use crate::repair::cluster_view::{ClusterView, Peer};
use crate::repair::guard::{blocks_deployment, obsolete_drain};
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::wait_reason::WaitReason;

/// Clears the current drain order if it is no longer needed, its task is gone, or ECS has not stopped the task in time.
pub(crate) fn follow_drain_order(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    if view.service.orders_unreadable.is_some() {
        return false;
    }
    let Some(leaving) = view.service.orders.drain.clone() else {
        return false;
    };
    let is_member = view.peers.contains_key(&leaving.peer);
    let seen = is_member || view.service.waiting_tasks.contains_key(&leaving.task);
    let (age, unseen) = builder.memory.drain_timers();
    let obsolete_drain = obsolete_drain(builder.settings, view, &leaving);
    let end = obsolete_drain.or(match leaving.released {
        // A drained task that has left Raft does not come back, so the next drain need not wait for the timeout.
        true if !seen => Some(Purpose::Drained),
        _ if !seen && unseen >= builder.settings.unseen_task_timeout => {
            Some(Purpose::TaskNotSeen(unseen))
        }
        true if age >= builder.settings.release_timeout => Some(Purpose::NotStoppedByEcs(age)),
        _ => None,
    });
    end.is_some_and(|purpose| builder.add_if_allowed(RepairAction::EndDrain(leaving), purpose))
}

/// Drains one task that is outdated, surplus or blocking a deployment, from the zone with the most peers. Tasks that
/// ECS did not stop after an earlier drain are chosen last, and the controller's own task just before them.
pub(crate) fn choose_task_to_drain(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    let service = &view.service;
    if service.desired_revision.is_none() {
        return false;
    }
    if !service.reached_initial_size
        || service.orders.drain.is_some()
        || service.orders_unreadable.is_some()
    {
        return false;
    }
    let staying: Vec<(PeerId, &Peer)> = view
        .peers
        .iter()
        .filter(|(_, p)| p.is_eligible() && p.task.is_some() && p.details.revision.is_some())
        .map(|(id, p)| (*id, p))
        .collect();
    let live = view.peers.values().filter(|p| p.is_eligible()).count();
    let old = |p: &Peer| service.is_outdated(&p.details) == Some(true);
    let too_many = view.enforced_task_count().is_some_and(|limit| live > limit);
    let any_old = staying.iter().any(|(_, p)| old(p));
    let (why, candidates): (_, Vec<_>) = if too_many && any_old {
        let old = staying.into_iter().filter(|(_, p)| old(p));
        (DrainReason::Revision, old.collect())
    } else if too_many {
        // The desired count is polled from ECS every few seconds, so just after a scale-out a new task briefly looks
        // like a surplus one.
        let left = (builder.settings.surplus_delay).saturating_sub(builder.memory.surplus_for());
        if !left.is_zero() {
            builder.wait(WaitReason::Surplus { left });
            return false;
        }
        (DrainReason::Surplus, staying)
    } else if replacement_pending(view) {
        if staying.iter().any(|(_, p)| blocks_deployment(view, p)) {
            builder.wait(WaitReason::ReplacementNotReady);
        }
        return false;
    } else {
        let blocked: Vec<_> = staying
            .into_iter()
            .filter(|(_, p)| blocks_deployment(view, p) && (old(p) || !any_old))
            .collect();
        // A task's protection status is only as recent as its last request to ECS.
        let left = (builder.settings.surplus_delay)
            .saturating_sub(builder.memory.deployment_blocked_for());
        if !service.at_capacity && !left.is_zero() {
            if !blocked.is_empty() {
                builder.wait(WaitReason::Blocked { left });
            }
            return false;
        }
        (DrainReason::Blocked, blocked)
    };
    let mut zones: BTreeMap<Option<&Zone>, usize> = BTreeMap::new();
    for peer in view.peers.values().filter(|peer| peer.is_eligible()) {
        *zones.entry(peer.zone.as_ref()).or_default() += 1;
    }
    // On scale-in, ECS may stop any task, so drain the newest, which holds the least data. If ECS started an extra task
    // by itself (Fargate task retirement) or did not stop a drained one, it is replacing an old task, so drain the
    // oldest.
    let kept = builder.memory.not_stopped_by_ecs();
    let replaces = !kept.is_empty()
        || view
            .peers
            .values()
            .any(|p| p.is_eligible() && !p.details.ready);
    let oldest_first = why == DrainReason::Surplus && replaces;
    let mut candidates: Vec<_> = candidates
        .into_iter()
        .map(|(id, p)| {
            let zone = zones.get(&p.zone.as_ref()).copied().unwrap_or(0);
            let key = (
                kept.iter().position(|task| p.task.as_ref() == Some(task)),
                id == view.local_peer,
                // Prefer to drain a ready task, because ECS picks the task to stop from the healthy ones.
                !p.details.ready,
                Reverse(zone),
                p.details.created.filter(|_| oldest_first),
                Reverse(p.details.created),
                p.task.clone(),
            );
            (key, id)
        })
        .collect();
    candidates.sort();
    candidates.into_iter().any(|((.., task), peer)| {
        let Some(task) = task else {
            return false;
        };
        let leaving = DrainOrder {
            task,
            peer,
            why,
            released: false,
        };
        builder.add_if_allowed(RepairAction::Drain(leaving), Purpose::TaskMustDrain(why))
    })
}

/// Whether a replacement task is still missing, joining or not ready. Tasks that block a deployment are drained one at
/// a time, so the next drain waits for the replacement.
fn replacement_pending(view: &ClusterView) -> bool {
    let mut outside = view.service.waiting_tasks.values();
    let newer = outside.any(|task| view.service.is_outdated(&task.details) == Some(false));
    let peers = || view.peers.values().filter(|peer| peer.is_eligible());
    let missing = view
        .enforced_task_count()
        .is_some_and(|limit| peers().count() < limit);
    newer || missing || peers().any(|peer| !peer.details.ready)
}
