//! Steps: choose the next task to drain, and clear its drain order afterwards. [`super::drain_task`] moves the
//! replicas.

use core::cmp::Reverse;
use std::collections::BTreeMap;

use crate::cluster::view::{ClusterView, Peer};
use crate::ids::PeerId;
use crate::names::Zone;
use crate::records::{DrainOrder, DrainReason};
use crate::repair::action::{RepairAction, RepairReason};
use crate::repair::guard::{blocks_deployment, drain_on_request, reason_to_cancel_drain};
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::wait_reason::WaitReason;

/// Clears the current drain order if it is no longer needed, its task is gone, or ECS has not stopped the task in time.
pub(crate) fn end_obsolete_drain(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    if view.service.admission_and_drain_error.is_some() {
        return false;
    }
    let Some(leaving) = view.service.admission_and_drain.drain.clone() else {
        return false;
    };
    let is_member = view.peers.contains_key(&leaving.peer);
    let seen = is_member || view.service.non_member_tasks.contains_key(&leaving.task);
    let (age, unseen) = builder.memory.drain_timers();
    let obsolete_drain = reason_to_cancel_drain(builder.settings, view, &leaving);
    let end = obsolete_drain.or(match leaving.is_drained {
        // A drained task that has left Raft does not come back, so the next drain need not wait for the timeout.
        true if !seen => Some(RepairReason::Drained),
        _ if !seen && unseen >= builder.settings.unseen_task_timeout => {
            Some(RepairReason::TaskNotSeen(unseen))
        }
        true if age >= builder.settings.drained_task_stop_timeout => {
            Some(RepairReason::NotStoppedByEcs(age))
        }
        _ => None,
    });
    end.is_some_and(|purpose| builder.add_if_allowed(RepairAction::EndDrain(leaving), purpose))
}

/// Drains a task that an operator has ordered to be replaced.
pub(crate) fn drain_task_on_request(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    let peers = view.peers.iter();
    let mut asking =
        peers.filter(|(_, it)| it.details.wants_replacement && it.is_eligible_for_replicas());
    let order = asking.find_map(|(id, it)| Some(drain_on_request(*id, it.task.as_ref()?)));
    let order = order.filter(|_| view.service.admission_and_drain.drain.is_none());
    order.is_some_and(|order| {
        let purpose = RepairReason::TaskMustDrain(order.why);
        builder.add_if_allowed(RepairAction::Drain(order), purpose)
    })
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
        || service.admission_and_drain.drain.is_some()
        || service.admission_and_drain_error.is_some()
    {
        return false;
    }
    let staying: Vec<(PeerId, &Peer)> = view
        .peers
        .iter()
        .filter(|(_, p)| {
            p.is_eligible_for_replicas() && p.task.is_some() && p.details.revision.is_some()
        })
        .map(|(id, p)| (*id, p))
        .collect();
    let live = view
        .peers
        .values()
        .filter(|p| p.is_eligible_for_replicas())
        .count();
    let old = |p: &Peer| service.is_task_outdated(&p.details) == Some(true);
    let too_many = view
        .reliable_desired_task_count()
        .is_some_and(|limit| live > limit);
    let any_old = staying.iter().any(|(_, p)| old(p));
    let (why, candidates): (_, Vec<_>) = if too_many && any_old {
        let old = staying.into_iter().filter(|(_, p)| old(p));
        (DrainReason::OutdatedDeployment, old.collect())
    } else if too_many {
        // The desired count is polled from ECS every few seconds, so just after a scale-out a new task briefly looks
        // like a surplus one.
        let left = (builder.settings.surplus_task_drain_delay)
            .saturating_sub(builder.memory.time_with_surplus_tasks());
        if !left.is_zero() {
            builder.add_wait_reason(WaitReason::SurplusTaskDrainDelay { left });
            return false;
        }
        (DrainReason::SurplusTask, staying)
    } else if replacement_pending(view) {
        if staying.iter().any(|(_, p)| blocks_deployment(view, p)) {
            builder.add_wait_reason(WaitReason::ReplacementNotReady);
        }
        return false;
    } else {
        let blocked: Vec<_> = staying
            .into_iter()
            .filter(|(_, p)| blocks_deployment(view, p) && (old(p) || !any_old))
            .collect();
        // A task's protection status is only as recent as its last request to ECS.
        let left = (builder.settings.surplus_task_drain_delay)
            .saturating_sub(builder.memory.deployment_blocked_for());
        if !service.ecs_cannot_start_task && !left.is_zero() {
            if !blocked.is_empty() {
                builder.add_wait_reason(WaitReason::BlockedDeploymentDrainDelay { left });
            }
            return false;
        }
        (DrainReason::StopsBeforeReplacement, blocked)
    };
    let mut zones: BTreeMap<Option<&Zone>, usize> = BTreeMap::new();
    for peer in view
        .peers
        .values()
        .filter(|peer| peer.is_eligible_for_replicas())
    {
        *zones.entry(peer.zone.as_ref()).or_default() += 1;
    }
    // On scale-in, ECS may stop any task, so drain the newest, which holds the least data. If ECS started an extra task
    // by itself (Fargate task retirement) or did not stop a drained one, it is replacing an old task, so drain the
    // oldest.
    let kept = builder.memory.drained_tasks_not_stopped();
    let replaces = !kept.is_empty()
        || view
            .peers
            .values()
            .any(|p| p.is_eligible_for_replicas() && !p.details.is_admitted_to_serve);
    let oldest_first = why == DrainReason::SurplusTask && replaces;
    let mut candidates: Vec<_> = candidates
        .into_iter()
        .map(|(id, p)| {
            let zone = zones.get(&p.zone.as_ref()).copied().unwrap_or(0);
            let key = (
                kept.iter().position(|task| p.task.as_ref() == Some(task)),
                id == view.local_peer,
                // Prefer to drain a ready task, because ECS picks the task to stop from the healthy ones.
                !p.details.is_admitted_to_serve,
                Reverse(zone),
                p.details.task_created_unix_ms.filter(|_| oldest_first),
                Reverse(p.details.task_created_unix_ms),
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
            is_drained: false,
            is_requested: false,
        };
        builder.add_if_allowed(
            RepairAction::Drain(leaving),
            RepairReason::TaskMustDrain(why),
        )
    })
}

/// Whether a replacement task is still missing, joining or not ready. Tasks that block a deployment are drained one at
/// a time, so the next drain waits for the replacement.
fn replacement_pending(view: &ClusterView) -> bool {
    let mut outside = view.service.non_member_tasks.values();
    let newer = outside.any(|task| view.service.is_task_outdated(&task.details) == Some(false));
    let peers = || {
        view.peers
            .values()
            .filter(|peer| peer.is_eligible_for_replicas())
    };
    let missing = view
        .reliable_desired_task_count()
        .is_some_and(|limit| peers().count() < limit);
    newer || missing || peers().any(|peer| !peer.details.is_admitted_to_serve)
}
