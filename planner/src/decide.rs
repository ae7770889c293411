//! Decides one round of a task: updates the memory, then asks the module for what is on this disk.

use core::time::Duration;

use crate::decision::{Action, Alarm, Decision, NotReady, Phase, QuarantineReason, Reason};
use crate::membership::memory::{ElapsedTime, TaskMemory, count};
use crate::membership::quorum_recovery::may_claim;
use crate::membership::{claimant, joiner, member, newcomer, readiness};
use crate::observation::Observation;
use crate::records::{NodeState, RecoveryStatus, Stage};
use crate::settings::Settings;

/// Decides one round.
///
/// `passed` is the time since the observation of the round before. The disk says which role we
/// have: the data label is written before Qdrant first touches a disk, so a disk without a data
/// label and with Qdrant's data is foreign.
pub fn decide(
    settings: &Settings,
    memory: &mut TaskMemory,
    passed: ElapsedTime,
    seen: &Observation,
) -> Decision {
    memory.observe(settings, passed, seen);
    let mut decision = by_role(settings, memory, seen);
    report_adrift(settings, memory, &mut decision);
    if let Action::Quarantine(ground) = &decision.action {
        memory.gave_up_data = !matches!(ground, QuarantineReason::Superseded { .. });
    }
    decision.commit = may_claim::last_known_commit(seen);
    let mark = seen
        .disk
        .label
        .as_ref()
        .and_then(|s| s.recovery_claim.as_ref());
    decision.recovery.begun = mark.is_some_and(|mark| mark.begun);
    decision.recovery.cannot_vote = seen.disk.cannot_vote(settings.address);
    readiness::keep_ready(settings, memory, seen, &mut decision);
    decision
}

/// Whatever is waited for, it is not waited for in silence.
fn report_adrift(settings: &Settings, memory: &mut TaskMemory, decision: &mut Decision) {
    let limit = settings.loss_timeout * 3;
    // A Qdrant that hangs under us is a member that does not work.
    let works = decision.state == NodeState::Member && decision.reason != Reason::QdrantStarting;
    memory.adrift = match works {
        true => Duration::ZERO,
        false => count(memory.adrift, memory.step, limit),
    };
    if memory.adrift >= limit && decision.alarms.is_empty() {
        decision.alarms.push(Alarm::Adrift {
            lasted: memory.adrift,
            reason: decision.reason.to_string(),
        });
    }
}

fn by_role(settings: &Settings, memory: &mut TaskMemory, seen: &Observation) -> Decision {
    let Some(label) = &seen.disk.label else {
        if seen.disk.joined || seen.disk.collections {
            return Decision::wait(Phase::Blocked, Reason::SeeAlarm)
                .state(NodeState::HoldsData)
                .alarm(Alarm::ForeignData);
        }
        return newcomer::decide(settings, memory, seen);
    };
    let mut decision = match label.stage {
        Stage::Founding => claimant::decide(settings, memory, seen, label),
        Stage::Joining => joiner::decide(settings, memory, seen, label),
        Stage::Member => member::decide(settings, memory, seen, label),
    };
    decision.generation = Some(label.generation.clone());
    decision
}

impl Decision {
    /// A decision to do nothing, for this reason; the starting point of all others.
    pub(crate) fn wait(phase: Phase, reason: Reason) -> Self {
        Self {
            phase,
            action: Action::Wait,
            reason,
            alarms: Vec::new(),
            state: NodeState::Empty,
            generation: None,
            suspend: false,
            renew_lease: false,
            probe_commit: false,
            ready: Err(NotReady::NotMember),
            quorum_lost: false,
            commit: None,
            recovery: RecoveryStatus::default(),
        }
    }

    /// A decision to act.
    pub(crate) fn act(phase: Phase, action: Action, reason: Reason) -> Self {
        Self {
            action,
            ..Self::wait(phase, reason)
        }
    }

    /// What we say of ourselves meanwhile.
    pub(crate) fn state(self, state: NodeState) -> Self {
        Self { state, ..self }
    }

    /// Adds an alarm.
    pub(crate) fn alarm(mut self, alarm: Alarm) -> Self {
        self.alarms.push(alarm);
        self
    }
}
