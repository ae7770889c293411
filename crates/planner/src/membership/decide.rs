//! One iteration of a task's reconcile loop: updates the in-memory state, then dispatches on the role recorded on disk.

use core::time::Duration;

use crate::decision::{Action, Alarm, Decision, NotReady, Phase, QuarantineReason, Reason};
use crate::membership::memory::{ElapsedTime, MembershipState, advance_capped};
use crate::membership::quorum_recovery::may_claim;
use crate::membership::{claimant, joiner, member, newcomer, old_tasks, readiness};
use crate::observation::Observation;
use crate::records::{NodeState, RecoveryStatus, Stage};
use crate::settings::Settings;

/// Decides one iteration of the reconcile loop.
///
/// `passed` is the time since the previous observation. The task's role comes from the data label, the on-disk record
/// of the data's generation. It is written before Qdrant first starts, so Qdrant data without a label is foreign.
pub fn decide(
    settings: &Settings,
    memory: &mut MembershipState,
    passed: ElapsedTime,
    observation: &Observation,
) -> Decision {
    memory.observe(settings, passed, observation);
    let mut decision = old_tasks::refuse_to_start(settings, memory, observation)
        .unwrap_or_else(|| by_role(settings, memory, observation));
    report_adrift(settings, memory, &mut decision);
    if let Action::Quarantine(ground) = &decision.action {
        memory.is_quarantining = !matches!(ground, QuarantineReason::GenerationSuperseded { .. });
    }
    decision.commit_index = may_claim::last_known_commit(observation);
    let mark = observation
        .disk
        .label
        .as_ref()
        .and_then(|s| s.recovery_claim.as_ref());
    decision.recovery_status.raft_was_reset = mark.is_some_and(|mark| mark.raft_was_reset);
    decision.recovery_status.cannot_vote |= observation.disk.cannot_vote(settings.address);
    readiness::keep_ready(settings, memory, observation, &mut decision);
    decision
}

/// Raises a catch-all alarm if the task stays outside a working cluster and no other alarm explains why.
fn report_adrift(settings: &Settings, memory: &mut MembershipState, decision: &mut Decision) {
    let limit = settings.generation_loss_timeout * 3;
    // A member whose Qdrant does not respond does not count as working.
    let works =
        decision.reported_state == NodeState::Member && decision.reason != Reason::QdrantStarting;
    memory.not_a_member_for = match works {
        true => Duration::ZERO,
        false => advance_capped(memory.not_a_member_for, memory.timer_step, limit),
    };
    if memory.not_a_member_for >= limit && decision.alarms.is_empty() {
        decision.alarms.push(Alarm::NotAMember {
            lasted: memory.not_a_member_for,
            reason: decision.reason.to_string(),
        });
    }
}

fn by_role(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
) -> Decision {
    let Some(label) = &observation.disk.label else {
        if observation.disk.has_joined_raft || observation.disk.has_collections {
            return Decision::wait(Phase::NeedsOperator, Reason::SeeAlarm)
                .with_state(NodeState::HoldsData)
                .with_alarm(Alarm::DataWithoutLabel);
        }
        return newcomer::decide(settings, memory, observation);
    };
    let mut decision = match label.membership_stage {
        Stage::Founding => claimant::decide(settings, memory, observation, label),
        Stage::Joining => joiner::decide(settings, memory, observation, label),
        Stage::Member => member::decide(settings, memory, observation, label),
    };
    decision.generation = Some(label.generation.clone());
    decision
}

impl Decision {
    /// Creates a decision without an action. All other decisions are built from it.
    pub(crate) fn wait(phase: Phase, reason: Reason) -> Self {
        Self {
            phase,
            action: Action::Wait,
            reason,
            alarms: Vec::new(),
            reported_state: NodeState::Empty,
            generation: None,
            suspend_qdrant: false,
            renew_claim_lease: false,
            make_probe_write: false,
            read_log_after: None,
            hides_quarantine: false,
            ready: Err(NotReady::NotMember),
            quorum_lost: false,
            commit_index: None,
            recovery_status: RecoveryStatus::default(),
        }
    }

    pub(crate) fn act(phase: Phase, action: Action, reason: Reason) -> Self {
        Self {
            action,
            ..Self::wait(phase, reason)
        }
    }

    /// Sets the state that this task reports to other tasks.
    pub(crate) fn with_state(self, reported_state: NodeState) -> Self {
        Self {
            reported_state,
            ..self
        }
    }

    pub(crate) fn with_alarm(mut self, alarm: Alarm) -> Self {
        self.alarms.push(alarm);
        self
    }
}
