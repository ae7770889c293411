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
    decision.with_state(NodeState::HoldsData).with_alarm(alarm)
}

/// Stops Qdrant, and wipes the disk if it holds no collections. Otherwise keeps the data; the caller raises the alarm
/// that names the cause.
pub(crate) fn stop_and_wipe_if_empty(observation: &Observation, reason: Reason) -> Decision {
    match observation.qdrant_process {
        QdrantProcess::Running(_) => Decision::act(Phase::Fenced, Action::KillQdrant, reason)
            .with_state(NodeState::HoldsData),
        _ if observation.disk.has_collections => {
            Decision::wait(Phase::Fenced, reason).with_state(NodeState::HoldsData)
        }
        _ => Decision::act(
            Phase::Fenced,
            Action::DeleteLocalData(DiscardReason::NoCollections),
            reason,
        )
        .with_state(NodeState::HoldsData),
    }
}
