//! The two ways in which a task permanently stops its Qdrant (R9).

use crate::decision::{Action, Alarm, Decision, DiscardReason, Phase, Reason};
use crate::observation::{Child, Observation};
use crate::records::NodeState;

/// Stops Qdrant permanently, keeps all data and raises `alarm`.
pub(crate) fn fence(seen: &Observation, alarm: Alarm) -> Decision {
    let decision = match seen.child {
        Child::Running(_) => Decision::act(Phase::Fenced, Action::Kill, Reason::SeeAlarm),
        _ => Decision::wait(Phase::Fenced, Reason::SeeAlarm),
    };
    decision.state(NodeState::HoldsData).alarm(alarm)
}

/// Stops Qdrant, and wipes the disk if it holds no collections. Otherwise keeps the data; the caller raises the alarm
/// that names the cause.
pub(crate) fn leave(seen: &Observation, reason: Reason) -> Decision {
    match seen.child {
        Child::Running(_) => {
            Decision::act(Phase::Fenced, Action::Kill, reason).state(NodeState::HoldsData)
        }
        _ if seen.disk.collections => {
            Decision::wait(Phase::Fenced, reason).state(NodeState::HoldsData)
        }
        _ => Decision::act(
            Phase::Fenced,
            Action::Discard(DiscardReason::Dataless),
            reason,
        )
        .state(NodeState::HoldsData),
    }
}
