//! Detects that this peer has been removed from the cluster, and stops its Qdrant (R9).
//!
//! The result is remembered because killing Qdrant removes the evidence: a stopped Qdrant reports nothing, and a
//! two-node cluster has only one other witness. Otherwise Qdrant would be started and killed in an endless loop. It is
//! forgotten only once a majority lists the peer: members that apply Raft's log late do not list a new peer either.

use core::time::Duration;

use crate::decision::{Action, Alarm, Decision, Phase, QuarantineReason, Reason};
use crate::destruction::leader_consent::leader_not_needing_our_data;
use crate::ids::PeerId;
use crate::membership::evidence::node_reports;
use crate::membership::fence::{fence, stop_and_wipe_if_empty};
use crate::membership::memory::{MembershipState, QdrantMustNotRun, advance_capped};
use crate::membership::quarantine;
use crate::observation::{Observation, QdrantProcess};
use crate::observed::Observed;
use crate::records::{DataLabel, NodeReport, NodeState};
use crate::settings::Settings;

/// If the consensus thread stops this many times with no stable period in between, the failure is permanent.
const STOPS: u8 = 2;

/// Stops Qdrant if this peer was removed or its consensus is broken. Returns `None` if it may keep running.
pub(crate) fn stop_if_removed_or_broken(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    // The two majorities share a member, which has therefore added this peer since. That never follows a removal.
    if let Some(QdrantMustNotRun::PeerRemoved(_)) = memory.must_not_run_reason
        && let Some(us) = observation.disk.peer_id
        && raft_membership_reports(settings, observation, label, us).majority_includes_us()
    {
        memory.must_not_run_reason = None;
    }
    if memory.must_not_run_reason.is_none() {
        memory.must_not_run_reason =
            majority_does_not_list_us(settings, memory, observation, label);
    }
    // A running Qdrant overwrites a corrupt Raft state file, but a Qdrant that starts with one fails or bootstraps its
    // own cluster.
    if memory.must_not_run_reason.is_none()
        && !matches!(observation.qdrant_process, QdrantProcess::Running(_))
    {
        memory.must_not_run_reason = observation
            .disk
            .raft_damage
            .clone()
            .map(QdrantMustNotRun::ConsensusBroken);
    }
    let stopped = consensus_stopped(settings, memory, observation);
    match &memory.must_not_run_reason {
        Some(QdrantMustNotRun::PeerRemoved(why)) => {
            Some(leave_after_removal(settings, observation, label, why))
        }
        Some(QdrantMustNotRun::ConsensusBroken(why)) => {
            Some(leave_broken_consensus(settings, observation, label, why))
        }
        Some(QdrantMustNotRun::GenerationMismatch(what)) => Some(fence(
            observation,
            Alarm::DiskGenerationNotAncestor(what.clone()),
        )),
        None => stopped,
    }
}

/// Stops a rejoining peer's Qdrant if its consensus is broken. Unlike in [`stop_if_removed_or_broken`], the other members need
/// not list the peer yet.
pub(crate) fn stop_rejoin_if_broken(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let stopped = consensus_stopped(settings, memory, observation);
    match &memory.must_not_run_reason {
        Some(QdrantMustNotRun::PeerRemoved(why) | QdrantMustNotRun::ConsensusBroken(why)) => {
            Some(leave_broken_consensus(settings, observation, label, why))
        }
        _ => stopped,
    }
}

/// Stops this peer's Qdrant. Once the cluster no longer needs its data, the task starts over as an empty node.
fn leave_cluster(
    settings: &Settings,
    observation: &Observation,
    label: &DataLabel,
    why: &str,
) -> Decision {
    let reason = Reason::RemovedFromCluster(why.to_owned());
    let stopped = !matches!(observation.qdrant_process, QdrantProcess::Running(_));
    match leader_not_needing_our_data(&settings.service, observation, label) {
        Some(leader) if stopped && observation.disk.has_collections => {
            let action = Action::Quarantine(QuarantineReason::PeerRemoved { leader });
            Decision::act(Phase::Fenced, action, reason).with_state(NodeState::HoldsData)
        }
        _ => stop_and_wipe_if_empty(observation, reason),
    }
}

/// Stops a peer whose removal is proven, and raises an alarm while it waits with its data.
fn leave_after_removal(
    settings: &Settings,
    observation: &Observation,
    label: &DataLabel,
    why: &str,
) -> Decision {
    let decision = leave_cluster(settings, observation, label, why);
    match decision.action {
        Action::Wait => decision.with_alarm(Alarm::RemovedWithData),
        _ => decision,
    }
}

/// Stops a peer whose consensus has failed, and asks for permission to quarantine its data. It may still be a member,
/// so only the controller can tell whether its shards have other replicas.
fn leave_broken_consensus(
    settings: &Settings,
    observation: &Observation,
    label: &DataLabel,
    why: &str,
) -> Decision {
    let decision = leave_cluster(settings, observation, label, why);
    match decision.action {
        Action::Quarantine(_) => decision,
        _ if !observation.disk.has_collections => decision,
        _ => quarantine::quarantine_or_request_permission(
            settings,
            observation,
            label,
            why.to_owned(),
            decision,
        ),
    }
}

/// Handles a stopped consensus thread. The cause is either removal from the cluster or a failure that a restart may
/// fix. A second consecutive stop is treated as permanent.
fn consensus_stopped(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
) -> Option<Decision> {
    let QdrantProcess::Running(Observed::Known(qdrant)) = &observation.qdrant_process else {
        return None;
    };
    if !qdrant.consensus_stopped {
        memory.consensus_stable_for = match qdrant.has_leader && qdrant.is_voter {
            true => advance_capped(
                memory.consensus_stable_for,
                memory.timer_step,
                settings.generation_loss_timeout,
            ),
            false => Duration::ZERO,
        };
        if memory.consensus_stable_for >= settings.generation_loss_timeout {
            memory.consensus_stop_count = 0;
        }
        return None;
    }
    memory.consensus_stable_for = Duration::ZERO;
    memory.consensus_stop_count = memory.consensus_stop_count.saturating_add(1).min(STOPS);
    if memory.consensus_stop_count >= STOPS && memory.must_not_run_reason.is_none() {
        let why = "its consensus thread has stopped".to_owned();
        memory.must_not_run_reason = Some(QdrantMustNotRun::ConsensusBroken(why));
    }
    Some(stop_and_wipe_if_empty(
        observation,
        Reason::ConsensusStopped,
    ))
}

/// Concludes that this peer was removed if a majority of the members has not listed it for long enough.
fn majority_does_not_list_us(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> Option<QdrantMustNotRun> {
    // A peer has its id before it is admitted, and joining can block for ten seconds, so check only after the join.
    let us = observation
        .disk
        .peer_id
        .filter(|_| observation.disk.has_joined_raft)?;
    let listings = raft_membership_reports(settings, observation, label, us);
    if !listings.majority_excludes_us() {
        // Unreachable members do not count as listing this peer.
        memory.was_in_raft |= !listings.with_us_in_raft.is_empty();
        memory.missing_from_raft_for = Duration::ZERO;
        return None;
    }
    // A node report can be as old as its sender's longest iteration. A new peer gets a longer grace period, because the
    // reports may predate its join.
    let grace_period = if memory.was_ever_in_raft(observation) {
        settings.heartbeat_interval * 2
    } else {
        settings.max_iteration_gap * 2
    };
    memory.missing_from_raft_for = advance_capped(
        memory.missing_from_raft_for,
        memory.timer_step,
        grace_period,
    );
    (memory.missing_from_raft_for >= grace_period).then(|| {
        let others = listings.without_us_in_raft.len();
        QdrantMustNotRun::PeerRemoved(format!("{others} reachable members do not list peer {us}"))
    })
}

/// The reports of this generation's reachable members, split by whether their Raft configuration includes this peer.
pub(crate) struct RaftMembershipReports<'a> {
    pub(crate) with_us_in_raft: Vec<&'a NodeReport>,
    pub(crate) without_us_in_raft: Vec<&'a NodeReport>,
}

impl RaftMembershipReports<'_> {
    /// Whether the members that do not list this peer form a majority of their own Raft configuration.
    pub(crate) fn majority_excludes_us(&self) -> bool {
        let voters = self
            .without_us_in_raft
            .iter()
            .map(|report| report.raft_peers.len())
            .max();
        let majority = voters.is_some_and(|voters| self.without_us_in_raft.len() * 2 > voters);
        majority && self.without_us_in_raft.len() > self.with_us_in_raft.len()
    }

    /// Whether this peer and the members that list it form a majority of their Raft configuration.
    pub(crate) fn majority_includes_us(&self) -> bool {
        let listing = self.with_us_in_raft.iter();
        let voters = listing.map(|report| report.raft_peers.len()).max();
        voters.is_some_and(|voters| (1 + self.with_us_in_raft.len()) * 2 > voters)
    }
}

pub(crate) fn raft_membership_reports<'a>(
    settings: &Settings,
    observation: &'a Observation,
    label: &DataLabel,
    us: PeerId,
) -> RaftMembershipReports<'a> {
    let (with_us_in_raft, without_us_in_raft) = node_reports(observation)
        .filter(|report| {
            report.service == settings.service
                && report.generation.as_ref() == Some(&label.generation)
                && !report.raft_peers.is_empty()
        })
        .partition(|report| report.raft_peers.contains(&us));
    RaftMembershipReports {
        with_us_in_raft,
        without_us_in_raft,
    }
}
