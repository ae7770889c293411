//! The two ways in which a task permanently stops its Qdrant (R9).

use crate::decision::{Action, Alarm, Decision, DiscardReason, Phase, Reason};
use crate::observation::{Observation, QdrantProcess};
use crate::records::NodeState;

/// Stops Qdrant permanently, keeps all data and raises `alarm`.
pub(crate) fn fence(observation: &Observation, alarm: Alarm) -> Decision {
    let decision = match observation.qdrant_process {
        QdrantProcess::Running(_) => {
            Decision::act(Phase::Fenced, Action::KillQdrant, Reason::SeeAlarm)
        }
        _ => Decision::wait(Phase::Fenced, Reason::SeeAlarm),
    };
    decision.state(NodeState::HoldsData).alarm(alarm)
}

/// Stops Qdrant, and wipes the disk if it holds no collections. Otherwise keeps the data; the caller raises the alarm
/// that names the cause.
pub(crate) fn leave(observation: &Observation, reason: Reason) -> Decision {
    match observation.qdrant_process {
        QdrantProcess::Running(_) => {
            Decision::act(Phase::Fenced, Action::KillQdrant, reason).state(NodeState::HoldsData)
        }
        _ if observation.disk.collections => {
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
