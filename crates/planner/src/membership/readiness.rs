//! Decides whether the load balancer may send traffic to this task, which is what `/readyz` reports.

use crate::decision::{Action, Decision, NotReady};
use crate::membership::evidence;
use crate::membership::memory::MembershipState;
use crate::observation::{Observation, Qdrant, QdrantProcess};
use crate::observed::Observed;
use crate::records::{AdmissionKind, DataLabel};
use crate::settings::Settings;

/// Checks whether a member may become ready. Once the cluster has reached its initial size, the controller admits new
/// tasks one at a time, because ECS may stop an old task for each new one that becomes ready.
pub(crate) fn check_member_readiness(
    settings: &Settings,
    early: bool,
    label: &DataLabel,
    qdrant: &Qdrant,
    members: usize,
) -> Result<(), NotReady> {
    let complete = matches!(&qdrant.cluster_identity, Observed::Known(Some(cluster_identity)) if cluster_identity.reached_initial_size);
    if !complete {
        return Err(NotReady::BelowInitialSize {
            members,
            desired: settings.initial_cluster_size,
        });
    }
    // The restore would overwrite anything that clients wrote before it finished.
    if label.has_unfinished_restore && !restore_is_finished(qdrant) {
        return Err(NotReady::Restoring);
    }
    if !qdrant.is_voter {
        return Err(NotReady::Learner);
    }
    if !qdrant.ready {
        return Err(NotReady::QdrantNotReady);
    }
    let grant = qdrant
        .admission_and_drain
        .known()
        .and_then(|orders| orders.admission.as_ref());
    let ours = grant
        .is_some_and(|grant| grant.kind == AdmissionKind::Serve && grant.task == settings.task);
    if !early && !ours {
        return Err(NotReady::NotAdmitted(grant.cloned()));
    }
    Ok(())
}

/// Keeps a task ready once it has become ready, unless a restore is running or its Qdrant is hung and replaceable.
pub(crate) fn keep_ready(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    decision: &mut Decision,
) {
    // The task stays ready through restarts and fencing as long as its disk holds data. If the load balancer reported
    // it as unhealthy, ECS could stop it and delete the disk. `HealthMemory::fails_readiness_check` is the exception.
    memory.has_become_ready |= observation.disk.was_ready && !memory.needs_readmission;
    if memory.has_become_ready {
        decision.ready = match restoring(observation, &decision.action) {
            true => Err(NotReady::Restoring),
            false if may_be_unready(settings, observation) => Err(NotReady::QdrantHung),
            false => Ok(()),
        };
    }
}

/// Whether the local Qdrant is unresponsive and the leader confirms that replacing this task loses no data.
fn may_be_unready(settings: &Settings, observation: &Observation) -> bool {
    let hangs = matches!(
        observation.qdrant_process,
        QdrantProcess::Running(Observed::Unknown(_))
    );
    let mut members = evidence::other_members(settings, observation);
    hangs
        && members.any(|report| {
            report.is_leader
                && report.details.hung_task_allowed_unready.as_ref() == Some(&settings.task)
        })
}

/// Whether the current generation, or the one being joined, has an unfinished restore. A task with quarantined data
/// may still be ready from earlier, and would accept writes that the restore overwrites. Preventing that matters more
/// than the risk that ECS stops the task.
fn restoring(observation: &Observation, action: &Action) -> bool {
    if let Action::StartJoiner { formed, .. } = action {
        return formed.has_unfinished_restore;
    }
    let restore = observation
        .disk
        .label
        .as_ref()
        .is_some_and(|label| label.has_unfinished_restore);
    let finished = matches!(&observation.qdrant_process, QdrantProcess::Running(Observed::Known(qdrant))
        if restore_is_finished(qdrant));
    restore && !finished
}

/// Whether the cluster metadata records the restore as finished. A failed read counts as unfinished.
pub(crate) fn restore_is_finished(qdrant: &Qdrant) -> bool {
    qdrant.is_restore_finished == Observed::Known(true)
}
