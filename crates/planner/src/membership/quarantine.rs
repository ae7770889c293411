//! Handles a disk with data that prevents Qdrant from running.
//!
//! Quarantine needs the controller's permission, which only one task holds at a time. This keeps a common cause, such
//! as a broken image or too little memory, from emptying all disks.

use crate::decision::{Action, Alarm, Decision, Phase, QuarantineReason, Reason};
use crate::destruction::leader_consent::quarantine_permitted_by;
use crate::observation::{Observation, Probe, QdrantProcess};
use crate::records::{Admission, DataLabel, NodeState};
use crate::settings::Settings;

/// Quarantines the data if the controller permits it. If not, returns the decision `otherwise` with a request for
/// permission and an alarm added.
pub(crate) fn quarantine_or_request_permission(
    settings: &Settings,
    observation: &Observation,
    label: &DataLabel,
    why: String,
    otherwise: Decision,
) -> Decision {
    let permitted = quarantine_permitted_by(&settings.service, &settings.task, observation, label);
    if let Some(leader) = permitted
        && !matches!(observation.qdrant_process, QdrantProcess::Running(_))
        && observation.disk.has_collections
    {
        let action = Action::Quarantine(QuarantineReason::PermittedByController { leader });
        let decision = Decision::act(Phase::Fenced, action, Reason::QuarantinePermitted);
        return request_admission(decision, why);
    }
    let reason = Reason::QuarantineNotPermitted(why.clone(), current_permission(observation));
    let decision = Decision {
        reason,
        ..otherwise
    };
    request_admission(decision, why.clone()).with_alarm(Alarm::QdrantCannotRunWithData(why))
}

/// Requests permission to quarantine the data. The request must be repeated, because the controller revokes a
/// permission that is no longer requested.
fn request_admission(mut decision: Decision, why: String) -> Decision {
    decision.recovery_status.qdrant_cannot_run_reason = Some(why);
    decision.with_state(NodeState::HoldsData)
}

/// The permission that the controller has currently granted to any task, according to any reachable peer.
fn current_permission(observation: &Observation) -> Option<Admission> {
    observation.probes.values().find_map(|probe| match probe {
        Probe::Reported { orders, .. } => orders.as_ref()?.admission.clone(),
        _ => None,
    })
}
