//! Keeps a task out of the way of live tasks whose release is too old for a rolling update (R11).
//!
//! The task stays up, unready and without Qdrant. While the old leader sees it, that waits for it and drains no further
//! task. If it exited instead, the leader would take the deployment for blocked, and let ECS stop one.

use crate::decision::{Decision, Phase, Reason};
use crate::membership::evidence;
use crate::membership::memory::MembershipState;
use crate::membership::newcomer::{JoinTarget, join_target};
use crate::observation::{Observation, QdrantProcess};
use crate::records::NodeState;
use crate::settings::Settings;

/// Refuses to join, bootstrap, recover or start with data beside such a task. Its heartbeat alone does not count, so the
/// store of any release is recovered once its tasks are gone.
pub(crate) fn refuse_to_start(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
) -> Option<Decision> {
    // An old task that appears later must not take down a cluster that runs.
    let label = observation.disk.label.as_ref();
    let is_claimant = label.is_some_and(|it| it.claimed_generation().is_some());
    if memory.is_membership_verified
        || is_claimant
        || matches!(observation.qdrant_process, QdrantProcess::Running(_))
    {
        return None;
    }
    // The leader admits no old task, but one that is empty would join a new cluster, or bootstrap its own.
    let has_cluster = || {
        let target = join_target(settings, observation, None);
        label.is_some() || matches!(target, JoinTarget::Joinable(_))
    };
    let old = evidence::node_reports(observation)
        .filter(|it| it.service == settings.service && !it.details.image.is_supported())
        .find(|it| it.state != NodeState::Empty || !has_cluster())?;
    // An old leader would keep granting its one admission to a task that reports `Empty`, and so could starve a
    // replacement of its own release. `Claiming` says as well that the task holds no data, and asks for nothing.
    let state = match observation.disk.has_collections {
        true => NodeState::HoldsData,
        false => NodeState::Claiming,
    };
    let reason = Reason::TaskTooOld(old.task.clone());
    Some(Decision {
        generation: label.map(|it| it.generation.clone()),
        ..Decision::wait(Phase::NeedsOperator, reason).with_state(state)
    })
}
