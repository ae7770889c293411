//! Tells whether consensus still commits. Where there is doubt a write decides, because a role
//! proves nothing (docs/qdrant.md).
//!
//! A member without collections whose consensus is stuck counts as empty: the founder may have died
//! just after the first joiner became a voter. Every peer has a directory for every collection, so a
//! disk without one holds nothing that could be lost.

use core::time::Duration;

use crate::decision::{Alarm, Decision, Phase, Reason};
use crate::membership::memory::{TaskMemory, count};
use crate::membership::quorum_recovery::may_claim;
use crate::observation::{Child, Observation, Probe, Qdrant};
use crate::observed::Observed;
use crate::records::{DataLabel, NodeState};
use crate::settings::Settings;

/// Counts how long consensus has not committed. Before anything is decided, so that a commit in
/// this round ends the doubt in this round.
pub(crate) fn count_time_without_commit(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) {
    let Child::Running(Observed::Known(qdrant)) = &seen.child else {
        // One that says nothing commits nothing either where so few voters are left.
        let few = answering(settings, seen, label) * 2 <= seen.disk.voters.len();
        if (seen.disk.collections || seen.disk.cannot_vote(settings.address)) && few {
            memory.no_commit = count(memory.no_commit, memory.step, settings.loss_timeout);
        }
        return;
    };
    let fails = qdrant.commits == Some(false) || !qdrant.has_leader;
    if qdrant.commits == Some(true) {
        memory.no_commit = Duration::ZERO;
    } else if fails {
        memory.no_commit = count(memory.no_commit, memory.step, settings.loss_timeout);
    } else if !doubtful(settings, seen, label, qdrant) {
        memory.no_commit = Duration::ZERO;
    }
}

/// A voter does not answer, or Raft itself is not at ease: only a write can tell.
fn doubtful(settings: &Settings, seen: &Observation, label: &DataLabel, qdrant: &Qdrant) -> bool {
    let somebody_missing = qdrant.peers.len() > answering(settings, seen, label);
    somebody_missing || !qdrant.has_leader || !qdrant.is_voter
}

/// Members that answer, ourselves included. Empty replacements at the addresses of the dead answer
/// as well, and those that still join or cannot vote.
fn answering(settings: &Settings, seen: &Observation, label: &DataLabel) -> usize {
    let others = seen.peers.values().filter(|probe| {
        matches!(probe, Probe::Task { report, .. }
            if report.service == settings.service
                && matches!(report.state, NodeState::Member | NodeState::Stuck)
                && !report.details.recovery.cannot_vote
                && report.generation.as_ref() == Some(&label.generation))
    });
    usize::from(!seen.disk.cannot_vote(settings.address)) + others.count()
}

/// Nothing was committed for the loss time-out and no collection is here. It stays so while
/// Qdrant is started again: only a commit ends it.
pub(crate) fn is_stuck(settings: &Settings, memory: &TaskMemory, seen: &Observation) -> bool {
    !seen.disk.collections && memory.no_commit >= settings.loss_timeout
}

/// Puts the doubt into the decision: the probe to make, and once it has lasted, *stuck* in place of
/// *member* for a node without collections, which then yields like an empty one, and a call for a
/// person where data is.
pub(crate) fn report_doubt(
    settings: &Settings,
    memory: &TaskMemory,
    seen: &Observation,
    label: &DataLabel,
    decision: &mut Decision,
) {
    if is_stuck(settings, memory, seen) {
        if matches!(decision.state, NodeState::Member | NodeState::Joining) {
            decision.state = NodeState::Stuck;
        }
        if matches!(decision.reason, Reason::InCluster | Reason::Learner) {
            decision.reason = Reason::Stuck;
        }
        if seen.disk.quarantined {
            decision.alarms.push(Alarm::QuarantinedDataBlocks);
        }
    }
    let Child::Running(Observed::Known(qdrant)) = &seen.child else {
        return;
    };
    if !matches!(decision.phase, Phase::Member | Phase::Joining) {
        return;
    }
    let claimed = seen.store.known().is_some_and(|s| s.undecided().is_some());
    decision.probe_commit = doubtful(settings, seen, label, qdrant) || claimed;
    if seen.disk.collections && memory.no_commit >= settings.loss_timeout {
        decision.alarms.push(Alarm::QuorumLost {
            generation: label.generation.clone(),
            answering: answering(settings, seen, label),
            voters: qdrant.peers.len(),
            next: match may_claim::may_claim(settings, memory, seen, label) {
                Ok(_) => "its survivors go on".to_owned(),
                Err(why) => format!("its survivors cannot go on by themselves: {why}"),
            },
        });
    }
}
