//! Handles a disk with data that prevents Qdrant from running.
//!
//! Quarantine needs the controller's permission, which only one task holds at a time. This keeps a common cause, such
//! as a broken image or too little memory, from emptying all disks.

use crate::decision::{Action, Alarm, Decision, Phase, QuarantineReason, Reason};
use crate::membership::evidence;
use crate::observation::{Child, Observation, Probe};
use crate::records::{DataLabel, Grant, NodeState};
use crate::settings::Settings;

/// Quarantines the data if the controller permits it. If not, returns the decision `otherwise` with a request for
/// permission and an alarm added.
pub(crate) fn quarantine_or_ask(
    settings: &Settings,
    seen: &Observation,
    label: &DataLabel,
    why: String,
    otherwise: Decision,
) -> Decision {
    let permitted =
        evidence::quarantine_permitted_by(&settings.service, &settings.task, seen, label);
    if let Some(leader) = permitted
        && !matches!(seen.child, Child::Running(_))
        && seen.disk.collections
    {
        let action = Action::Quarantine(QuarantineReason::Permitted { leader });
        let decision = Decision::act(Phase::Fenced, action, Reason::QuarantinePermitted);
        return ask_for_permission(decision, why);
    }
    let reason = Reason::QuarantineNotPermitted(why.clone(), current_permission(seen));
    let decision = Decision {
        reason,
        ..otherwise
    };
    ask_for_permission(decision, why.clone()).alarm(Alarm::CannotRun(why))
}

/// Requests permission to quarantine the data. The request must be repeated, because the controller revokes a
/// permission that is no longer requested.
fn ask_for_permission(mut decision: Decision, why: String) -> Decision {
    decision.recovery.cannot_run = Some(why);
    decision.state(NodeState::HoldsData)
}

/// The permission that the controller has currently granted to any task, according to any reachable peer.
fn current_permission(seen: &Observation) -> Option<Grant> {
    seen.peers.values().find_map(|probe| match probe {
        Probe::Task { orders, .. } => orders.as_ref()?.grant.clone(),
        _ => None,
    })
}
