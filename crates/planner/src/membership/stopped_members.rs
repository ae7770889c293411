//! Decides whether ECS has proven that the missing members are gone, which ends the loss timeout early (R7, R8).
//!
//! That timeout exists because a silent task may be alive. A Fargate task that has stopped never runs again.

use std::collections::BTreeSet;

use crate::ids::{GenerationId, PeerId};
use crate::membership::evidence::node_reports;
use crate::observation::Observation;

/// Whether each of the `missing` peers is that of a stopped task. Every other silent task must have stopped too,
/// because its record may be older than its membership.
pub(super) fn have_stopped(observation: &Observation, missing: &BTreeSet<PeerId>) -> bool {
    let silent = || observation.silent_tasks();
    !missing.is_empty()
        && silent().all(|(task, _)| observation.stopped_tasks.contains(task))
        && missing
            .iter()
            .all(|peer| silent().any(|(_, record)| record.peer_id == Some(*peer)))
}

/// The same for a task without a Raft state, which takes the generation's voters from the records of its members.
///
/// A record can name a voter that has since left in order, and has taken its own record along. So one complete list is
/// enough.
pub(super) fn has_generation_stopped(observation: &Observation, generation: &GenerationId) -> bool {
    let members = observation.silent_tasks().map(|(_, record)| record);
    let mut members = members.filter(|record| record.generation.as_ref() == Some(generation));
    members.any(|record| {
        let mut missing = record.voters.clone();
        missing
            .retain(|peer| node_reports(observation).all(|report| report.peer_id != Some(*peer)));
        have_stopped(observation, &missing)
    })
}
