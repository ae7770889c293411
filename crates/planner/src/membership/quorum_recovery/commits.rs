//! Determines whether Raft can still commit entries. If that is in doubt, a probe write tests it, because a node's Raft
//! role proves nothing (conformance.rs).
//!
//! A member that cannot commit and has no collections counts as empty. This happens if the first node dies just after
//! the second became a voter. Every peer has a directory for every collection, so such a disk has no data to lose.

use core::time::Duration;

use crate::decision::{Alarm, Decision, Phase, Reason};
use crate::membership::memory::{MembershipState, advance_capped};
use crate::membership::quorum_recovery::may_claim;
use crate::observation::{Observation, Probe, Qdrant, QdrantProcess};
use crate::observed::Observed;
use crate::records::{DataLabel, NodeState};
use crate::settings::Settings;

/// Updates the time since Raft last committed. Runs before any decision, so that a commit takes effect in the same
/// iteration.
pub(crate) fn count_time_without_commit(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
) {
    let is_minority = is_minority(settings, observation, label);
    let fails = match &observation.qdrant_process {
        QdrantProcess::Running(Observed::Known(qdrant)) => {
            let is_doubtful = doubtful(settings, observation, label, qdrant);
            if qdrant.can_commit.unwrap_or(!is_doubtful) {
                memory.without_commit_for = Duration::ZERO;
                return;
            }
            // A probe write takes ten seconds to fail.
            qdrant.can_commit == Some(false) || !qdrant.has_leader || is_minority
        }
        // Qdrant is not responding, and could not commit anyway.
        _ => {
            is_minority
                && (observation.disk.has_collections
                    || observation.disk.cannot_vote(settings.address))
        }
    };
    let limit = settings.generation_loss_timeout;
    if fails {
        memory.without_commit_for =
            match is_minority && memory.quorum_loss_timer.has_reached_loss_timeout(settings) {
                true => limit,
                false => advance_capped(memory.without_commit_for, memory.timer_step, limit),
            };
    }
}

/// Whether at most half of the voters are reachable.
fn is_minority(settings: &Settings, observation: &Observation, label: &DataLabel) -> bool {
    answering(settings, observation, label) * 2 <= observation.disk.voters.len()
}

/// Whether a probe write is needed: a peer is unreachable, there is no leader, or this node is not a voter.
fn doubtful(
    settings: &Settings,
    observation: &Observation,
    label: &DataLabel,
    qdrant: &Qdrant,
) -> bool {
    let peer_missing = qdrant.peers.len() > answering(settings, observation, label);
    peer_missing || !qdrant.has_leader || !qdrant.is_voter
}

/// Counts the reachable members that can vote, including this one. Excludes joining tasks, and empty replacements that
/// have reused a dead member's address.
fn answering(settings: &Settings, observation: &Observation, label: &DataLabel) -> usize {
    let others = observation.probes.values().filter(|probe| {
        matches!(probe, Probe::Reported { report, .. }
            if report.service == settings.service
                && matches!(report.state, NodeState::Member | NodeState::Stuck)
                && !report.details.recovery.cannot_vote
                && report.generation.as_ref() == Some(&label.generation))
    });
    usize::from(!observation.disk.cannot_vote(settings.address)) + others.count()
}

/// Whether no Raft entry has been committed for the loss timeout and this disk has no collections. Only a commit clears
/// this state; restarting Qdrant does not.
pub(crate) fn is_empty_and_cannot_commit(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
) -> bool {
    !observation.disk.has_collections
        && memory.without_commit_for >= settings.generation_loss_timeout
}

/// Requests a probe write if the quorum is in doubt. After the loss timeout, a node without collections reports `Stuck`
/// and no longer blocks a new cluster, and a node with data raises the quorum loss alarm. Among a minority, it does so
/// after the dead timeout.
pub(crate) fn report_suspected_quorum_loss(
    settings: &Settings,
    memory: &MembershipState,
    observation: &Observation,
    label: &DataLabel,
    decision: &mut Decision,
) {
    if is_empty_and_cannot_commit(settings, memory, observation) {
        if matches!(
            decision.reported_state,
            NodeState::Member | NodeState::Joining
        ) {
            decision.reported_state = NodeState::Stuck;
        }
        if matches!(decision.reason, Reason::HealthyMember | Reason::Learner) {
            decision.reason = Reason::NoQuorumAndNoData;
        }
        if observation.disk.has_quarantined_data {
            decision.alarms.push(Alarm::QuarantineBlocksBootstrap);
        }
    }
    let QdrantProcess::Running(Observed::Known(qdrant)) = &observation.qdrant_process else {
        return;
    };
    if !matches!(decision.phase, Phase::Member | Phase::Joining) {
        return;
    }
    let claimed = observation
        .store
        .known()
        .is_some_and(|s| s.open_claim().is_some());
    decision.make_probe_write = doubtful(settings, observation, label, qdrant) || claimed;
    let is_due = memory.without_commit_for >= settings.generation_loss_timeout;
    let is_evident = memory.without_commit_for >= settings.dead_timeout
        && is_minority(settings, observation, label);
    if observation.disk.has_collections && (is_due || is_evident) {
        decision.alarms.push(Alarm::QuorumLost {
            generation: label.generation.clone(),
            answering: answering(settings, observation, label),
            voters: qdrant.peers.len(),
            next: match may_claim::may_claim(settings, memory, observation, label) {
                Ok(_) => "starting quorum recovery".to_owned(),
                Err(_) if !is_due && settings.auto_quorum_recovery => {
                    "quorum recovery waits until the others count as lost".to_owned()
                }
                Err(why) => format!("automatic quorum recovery is blocked: {why}"),
            },
        });
    }
}
