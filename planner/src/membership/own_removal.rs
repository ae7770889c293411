//! Detects that this peer has been removed from the cluster, and stops its Qdrant (R9).
//!
//! The result is remembered because killing Qdrant removes the evidence: a stopped Qdrant reports nothing, and a
//! two-node cluster has only one other witness. Otherwise Qdrant would be started and killed in an endless loop.

use core::time::Duration;

use crate::decision::{Action, Alarm, Decision, Phase, QuarantineReason, Reason};
use crate::ids::PeerId;
use crate::membership::fence::{fence, leave};
use crate::membership::memory::{MustNotRun, TaskMemory, count};
use crate::membership::{evidence, quarantine};
use crate::observation::{Child, Observation, Probe};
use crate::observed::Observed;
use crate::records::{DataLabel, NodeReport, NodeState};
use crate::settings::Settings;

/// If the consensus thread stops this many times with no stable period in between, the failure is permanent.
const STOPS: u8 = 2;

/// Stops Qdrant if this peer was removed or its consensus is broken. Returns `None` if it may keep running.
pub(crate) fn stop_removed_peer(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    if memory.verdict.is_none() {
        memory.verdict = majority_does_not_list_us(settings, memory, seen, label);
    }
    // A running Qdrant overwrites a corrupt Raft state file, but a Qdrant that starts with one fails or bootstraps its
    // own cluster.
    if memory.verdict.is_none() && !matches!(seen.child, Child::Running(_)) {
        memory.verdict = seen.disk.raft_damage.clone().map(MustNotRun::Stopped);
    }
    let stopped = consensus_stopped(settings, memory, seen);
    match &memory.verdict {
        Some(MustNotRun::Removed(why)) => Some(leave_after_removal(settings, seen, label, why)),
        Some(MustNotRun::Stopped(why)) => Some(leave_broken_consensus(settings, seen, label, why)),
        Some(MustNotRun::Broken(what)) => Some(fence(seen, Alarm::BrokenChain(what.clone()))),
        None => stopped,
    }
}

/// Stops a rejoining peer's Qdrant if its consensus is broken. Unlike in [`stop_removed_peer`], the other members need
/// not list the peer yet.
pub(crate) fn stop_rejoining_peer(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    let stopped = consensus_stopped(settings, memory, seen);
    match &memory.verdict {
        Some(MustNotRun::Removed(why) | MustNotRun::Stopped(why)) => {
            Some(leave_broken_consensus(settings, seen, label, why))
        }
        _ => stopped,
    }
}

/// Stops this peer's Qdrant. Once the cluster no longer needs its data, the task starts over as an empty node.
fn leave_cluster(
    settings: &Settings,
    seen: &Observation,
    label: &DataLabel,
    why: &str,
) -> Decision {
    let reason = Reason::Removed(why.to_owned());
    let stopped = !matches!(seen.child, Child::Running(_));
    match evidence::complete_without_us(&settings.service, seen, label) {
        Some(leader) if stopped && seen.disk.collections => {
            let action = Action::Quarantine(QuarantineReason::Removed { leader });
            Decision::act(Phase::Fenced, action, reason).state(NodeState::HoldsData)
        }
        _ => leave(seen, reason),
    }
}

/// Stops a peer whose removal is proven, and raises an alarm while it waits with its data.
fn leave_after_removal(
    settings: &Settings,
    seen: &Observation,
    label: &DataLabel,
    why: &str,
) -> Decision {
    let decision = leave_cluster(settings, seen, label, why);
    match decision.action {
        Action::Wait => decision.alarm(Alarm::RemovedWithData),
        _ => decision,
    }
}

/// Stops a peer whose consensus has failed, and asks for permission to quarantine its data. It may still be a member,
/// so only the controller can tell whether its shards have other replicas.
fn leave_broken_consensus(
    settings: &Settings,
    seen: &Observation,
    label: &DataLabel,
    why: &str,
) -> Decision {
    let decision = leave_cluster(settings, seen, label, why);
    match decision.action {
        Action::Quarantine(_) => decision,
        _ if !seen.disk.collections => decision,
        _ => quarantine::quarantine_or_ask(settings, seen, label, why.to_owned(), decision),
    }
}

/// Handles a stopped consensus thread. The cause is either removal from the cluster or a failure that a restart may
/// fix. A second consecutive stop is treated as permanent.
fn consensus_stopped(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
) -> Option<Decision> {
    let Child::Running(Observed::Known(qdrant)) = &seen.child else {
        return None;
    };
    if !qdrant.consensus_stopped {
        memory.calm = match qdrant.has_leader && qdrant.is_voter {
            true => count(memory.calm, memory.step, settings.loss_timeout),
            false => Duration::ZERO,
        };
        if memory.calm >= settings.loss_timeout {
            memory.consensus_stops = 0;
        }
        return None;
    }
    memory.calm = Duration::ZERO;
    memory.consensus_stops = memory.consensus_stops.saturating_add(1).min(STOPS);
    if memory.consensus_stops >= STOPS && memory.verdict.is_none() {
        let why = "its consensus thread has stopped".to_owned();
        memory.verdict = Some(MustNotRun::Stopped(why));
    }
    Some(leave(seen, Reason::ConsensusStopped))
}

/// Concludes that this peer was removed if a majority of the members has not listed it for long enough.
fn majority_does_not_list_us(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<MustNotRun> {
    // A peer has its id before it is admitted, and joining can block for ten seconds, so check only after the join.
    let us = seen.disk.peer_id.filter(|_| seen.disk.joined)?;
    let listings = listing_reports(settings, seen, label, us);
    if !listings.majority_excludes_us() {
        // Unreachable members do not count as listing this peer.
        memory.listed |= !listings.with.is_empty();
        memory.unlisted = Duration::ZERO;
        return None;
    }
    // A node report can be as old as its sender's longest iteration. A new peer gets a longer grace period, because the
    // reports may predate its join.
    let grace_period = if memory.was_listed(seen) {
        settings.heartbeat * 2
    } else {
        settings.gap * 2
    };
    memory.unlisted = count(memory.unlisted, memory.step, grace_period);
    (memory.unlisted >= grace_period).then(|| {
        let others = listings.without.len();
        MustNotRun::Removed(format!("{others} reachable members do not list peer {us}"))
    })
}

/// The reports of this generation's reachable members, split by whether their Raft configuration includes this peer.
pub(crate) struct ListingReports<'a> {
    pub(crate) with: Vec<&'a NodeReport>,
    pub(crate) without: Vec<&'a NodeReport>,
}

impl ListingReports<'_> {
    /// Whether the members that do not list this peer form a majority of their own Raft configuration.
    pub(crate) fn majority_excludes_us(&self) -> bool {
        let voters = self.without.iter().map(|report| report.peers.len()).max();
        let majority = voters.is_some_and(|voters| self.without.len() * 2 > voters);
        majority && self.without.len() > self.with.len()
    }
}

pub(crate) fn listing_reports<'a>(
    settings: &Settings,
    seen: &'a Observation,
    label: &DataLabel,
    us: PeerId,
) -> ListingReports<'a> {
    let reports = seen.peers.values().filter_map(|probe| match probe {
        Probe::Task { report, .. } => Some(report.as_ref()),
        _ => None,
    });
    let (with, without) = reports
        .filter(|report| {
            report.service == settings.service
                && report.generation.as_ref() == Some(&label.generation)
                && !report.peers.is_empty()
        })
        .partition(|report| report.peers.contains(&us));
    ListingReports { with, without }
}
