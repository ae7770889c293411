//! The preconditions of the remedies that an operator can order when the cluster cannot repair itself.
//!
//! The task that receives the order selects the [`select_target_tasks`] from the node reports. Each target then checks the order
//! again, against what it has just observed itself.

use crate::decision::{Alarm, Decision};
use crate::destruction::Refused;
use crate::ids::GenerationId;
use crate::membership::evidence::node_reports;
use crate::names::CollectionName;
use crate::observation::{Dns, Observation, Probe};
use crate::observed::Observed;
use crate::records::{CrashCause, NodeReport, RaftEntryId, Remedy};
use crate::settings::Settings;

/// Whether restarts have not made Qdrant serve. `hangs_on_cause` means that it has been unresponsive for long, in the
/// same work as before its last exit.
pub fn fails_despite_restarts(
    observation: &Observation,
    decision: &Decision,
    hangs_on_cause: bool,
) -> bool {
    let cannot_run = |alarm: &Alarm| matches!(alarm, Alarm::QdrantCannotRunWithData(_));
    hangs_on_cause
        || observation.crash_loop_last_exit.is_some()
        || decision.alarms.iter().any(cannot_run)
}

/// Whether this task's state is a reason for the remedy.
fn calls_for(remedy: &Remedy, task: &NodeReport) -> bool {
    let rescue = &task.details.rescue;
    match remedy {
        // Any collection may be named: the one that exhausts the memory need not be the one that is loaded last.
        Remedy::SetCollectionAside(_) => rescue.is_failing_despite_restarts,
        Remedy::LoadSetAsideCollection(name) => rescue.set_aside_collections.contains(name),
        Remedy::QuarantineCollection(name) => {
            let is_loading =
                |it: &CrashCause| it.raft_entry.is_none() && it.collection.as_ref() == Some(name);
            rescue.is_failing_despite_restarts
                && rescue.crash_cause.as_ref().is_some_and(is_loading)
        }
        Remedy::SkipRaftEntry(id) => rescue.is_failing_despite_restarts && exited_on(*id, task),
        Remedy::StopWaitingForLostClaim(id) => {
            task.task == *id && task.details.recovery.stopped_for_recovery_claim.is_some()
        }
    }
}

fn exited_on(id: RaftEntryId, task: &NodeReport) -> bool {
    let cause = task.details.rescue.crash_cause.as_ref();
    cause.is_some_and(|cause| {
        cause
            .raft_entry
            .as_ref()
            .is_some_and(|entry| entry.id == id)
    })
}

/// Whether this task fails, or is about to fail, in the way that the remedy is for.
fn applies_to(remedy: &Remedy, task: &NodeReport) -> bool {
    let cause = task.details.rescue.crash_cause.as_ref();
    let will_fail = match remedy {
        Remedy::SetCollectionAside(name) => {
            cause.is_some_and(|it| it.collection.as_ref() == Some(name))
        }
        Remedy::SkipRaftEntry(id) => {
            exited_on(*id, task)
                || task
                    .details
                    .commit_index
                    .is_some_and(|commit| commit < id.index)
        }
        Remedy::LoadSetAsideCollection(_)
        | Remedy::QuarantineCollection(_)
        | Remedy::StopWaitingForLostClaim(_) => false,
    };
    will_fail || calls_for(remedy, task)
}

fn is_target(remedy: &Remedy, task: &NodeReport, tasks: &[&NodeReport]) -> bool {
    let has_survived = |other: &&NodeReport| {
        other.generation == task.generation && other.is_serving && !applies_to(remedy, other)
    };
    match remedy {
        // If one task has survived the entry, so may those that have not reached it yet.
        Remedy::SkipRaftEntry(id) if tasks.iter().any(has_survived) => exited_on(*id, task),
        _ => applies_to(remedy, task),
    }
}

/// Whether the task that has received an order is still one of its [`select_target_tasks`], by its own observation.
pub fn is_still_rescue_target(
    remedy: &Remedy,
    own: &NodeReport,
    observation: &Observation,
) -> bool {
    is_target(remedy, own, &Vec::from_iter(node_reports(observation)))
}

/// Selects the tasks that get an order. Refuses it unless the state of some task calls for it.
pub fn select_target_tasks<'a>(
    remedy: &Remedy,
    tasks: &[&'a NodeReport],
) -> Result<Vec<&'a NodeReport>, Refused> {
    let Some(first) = tasks.iter().find(|task| calls_for(remedy, task)) else {
        let is_set_aside = |name| {
            let mut rescues = tasks.iter().map(|task| &task.details.rescue);
            rescues.any(|it| it.set_aside_collections.contains(name))
        };
        return Err(Refused(match remedy {
            Remedy::SetCollectionAside(name) if is_set_aside(name) => {
                "it is already set aside, and no reachable node reports that its Qdrant keeps failing".to_owned()
            }
            Remedy::SetCollectionAside(_) => {
                "no reachable node reports that its Qdrant keeps failing; if it has only begun to crash, retry in a minute"
                    .to_owned()
            }
            Remedy::LoadSetAsideCollection(name) => format!("no reachable node has set {:?} aside", name.0),
            Remedy::QuarantineCollection(name) => {
                format!("no reachable node keeps failing to load {:?}", name.0)
            }
            Remedy::SkipRaftEntry(id) => {
                format!("no reachable node keeps failing on Raft entry {}", id.index)
            }
            Remedy::StopWaitingForLostClaim(task) => {
                format!("node {task} is unreachable, or is not waiting for a quorum recovery")
            }
        }));
    };
    let same_cluster = tasks.iter().filter(|it| it.generation == first.generation);
    let targets = same_cluster.filter(|task| is_target(remedy, task, tasks));
    Ok(targets.copied().collect())
}

/// Checks that a collection's whole directory may be quarantined, which cannot be undone: Qdrant keeps failing to load
/// it, although it loads none of its replicas.
pub fn may_quarantine_collection(
    name: &CollectionName,
    task: &NodeReport,
    loaded_replicas: usize,
) -> Result<(), Refused> {
    let refuse = |why: &str| Err(Refused(why.to_owned()));
    if !calls_for(&Remedy::QuarantineCollection(name.clone()), task) {
        return refuse("its Qdrant does not keep failing to load the collection");
    }
    if loaded_replicas > 0 {
        return refuse("it still loads replicas of the collection; set it aside first");
    }
    Ok(())
}

/// Checks that this task may stop waiting for another task's quorum recovery claim.
///
/// A claim that the store has lost cannot be formed any more, but it may have been formed before. No task may show a
/// sign of that. Only the operator can know that none runs out of sight, so this is never automatic.
pub fn may_stop_waiting_for_claim(
    settings: &Settings,
    observation: &Observation,
) -> Result<(), Refused> {
    let refuse = |why: String| Err(Refused(why));
    let Some(held) = observation
        .disk
        .label
        .as_ref()
        .and_then(|it| it.stopped_for_recovery_claim.as_ref())
    else {
        return refuse("it is not waiting for a quorum recovery".to_owned());
    };
    let number = held.claimed_generation.number;
    let store = match &observation.store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => return refuse(format!("the store cannot be read: {why}")),
    };
    if store.next_generation_number() > number {
        return refuse(format!(
            "the store has a claim for generation {number} or later, so the node continues by itself"
        ));
    }
    let is_newer = |of: &Option<GenerationId>| of.as_ref().is_some_and(|it| it.number >= number);
    let recorded = store.heartbeat_records.iter();
    let mut recorded = recorded.filter_map(|(task, it)| is_newer(&it.generation).then_some(task));
    let running = node_reports(observation).find(|report| {
        let recovery = &report.details.recovery;
        is_newer(&report.generation) || recovery.open_claim.is_some() || recovery.raft_was_reset
    });
    if let Some(task) = running.map(|it| &it.task).or_else(|| recorded.next()) {
        return refuse(format!("node {task} runs or claims generation {number}"));
    }
    let Dns::Resolved(listed) = &observation.dns else {
        return refuse("DNS does not say which nodes exist".to_owned());
    };
    let alive = observation
        .probes
        .iter()
        .filter(|(_, it)| **it != Probe::Unreachable);
    let unknown = listed.iter().chain(alive.map(|(at, _)| at)).find(|at| {
        **at != settings.address
            && !matches!(observation.probes.get(at), Some(Probe::Reported { .. }))
    });
    match unknown {
        Some(at) => refuse(format!(
            "the node at {at} returns no node report, and may run generation {number}"
        )),
        None => Ok(()),
    }
}
