//! Determines whether Raft can still commit entries. If that is in doubt, a probe write tests it, because a node's Raft
//! role proves nothing (docs/qdrant.md).
//!
//! A member that cannot commit and has no collections counts as empty. This happens if the first node dies just after
//! the second became a voter. Every peer has a directory for every collection, so such a disk has no data to lose.

use core::time::Duration;

use crate::decision::{Alarm, Decision, Phase, Reason};
use crate::membership::memory::{TaskMemory, count};
use crate::membership::quorum_recovery::may_claim;
use crate::observation::{Child, Observation, Probe, Qdrant};
use crate::observed::Observed;
use crate::records::{DataLabel, NodeState};
use crate::settings::Settings;

/// Updates the time since Raft last committed. Runs before any decision, so that a commit takes effect in the same
/// iteration.
pub(crate) fn count_time_without_commit(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) {
    let Child::Running(Observed::Known(qdrant)) = &seen.child else {
        // Qdrant is not responding. With at most half of the voters reachable, it could not commit anyway.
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

/// Whether a probe write is needed: a peer is unreachable, there is no leader, or this node is not a voter.
fn doubtful(settings: &Settings, seen: &Observation, label: &DataLabel, qdrant: &Qdrant) -> bool {
    let peer_missing = qdrant.peers.len() > answering(settings, seen, label);
    peer_missing || !qdrant.has_leader || !qdrant.is_voter
}

/// Counts the reachable members that can vote, including this one. Excludes joining tasks, and empty replacements that
/// have reused a dead member's address.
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

/// Whether no Raft entry has been committed for the loss timeout and this disk has no collections. Only a commit clears
/// this state; restarting Qdrant does not.
pub(crate) fn is_stuck(settings: &Settings, memory: &TaskMemory, seen: &Observation) -> bool {
    !seen.disk.collections && memory.no_commit >= settings.loss_timeout
}

/// Requests a probe write if the quorum is in doubt. After the loss timeout, a node without collections reports `Stuck`
/// and no longer blocks a new cluster, and a node with data raises the quorum loss alarm.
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
                Ok(_) => "starting quorum recovery".to_owned(),
                Err(why) => format!("automatic quorum recovery is blocked: {why}"),
            },
        });
    }
}
