//! Notices that the cluster goes on without this peer, and stops its Qdrant (R9).
//!
//! A verdict is remembered, because the evidence ends with the kill: a stopped Qdrant says
//! nothing, and a cluster of two has one voice left. Qdrant would be started and killed without end.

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

/// A consensus thread that ends so often without a calm time between was not stopped by chance.
const STOPS: u8 = 2;

/// Why this disk must not run again, when something says so.
pub(crate) fn stop_removed_peer(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<Decision> {
    if memory.verdict.is_none() {
        memory.verdict = majority_does_not_list_us(settings, memory, seen, label);
    }
    // A running Qdrant writes the file again. Started without it, Qdrant fails or bootstraps a
    // cluster of its own.
    if memory.verdict.is_none() && !matches!(seen.child, Child::Running(_)) {
        memory.verdict = seen.disk.raft_damage.clone().map(MustNotRun::Stopped);
    }
    let stopped = consensus_stopped(settings, memory, seen);
    match &memory.verdict {
        Some(MustNotRun::Removed(why)) => Some(leave_cluster(settings, seen, label, why)),
        Some(MustNotRun::Stopped(why)) => Some(leave_broken_consensus(settings, seen, label, why)),
        Some(MustNotRun::Broken(what)) => Some(fence(seen, Alarm::BrokenChain(what.clone()))),
        None => stopped,
    }
}

/// The same for a disk that is rejoining, which others need not list yet.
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

/// The cluster goes on without us: stop, and begin anew once it needs nothing of what is here.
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

/// The same, where it may be listed still, because consensus broke and was not ended: only the
/// controller can tell what else there is of the data here.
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

/// Consensus has ended in our Qdrant: because we were removed, or because it failed, which a start
/// may cure. The second time in a row counts as removed.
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
    let why = "its consensus has stopped".to_owned();
    if memory.consensus_stops >= STOPS && memory.verdict.is_none() {
        memory.verdict = Some(MustNotRun::Stopped(why.clone()));
    }
    Some(leave(seen, Reason::Removed(why)))
}

/// The members that answer do not list us, and are a majority of those whom they list.
fn majority_does_not_list_us(
    settings: &Settings,
    memory: &mut TaskMemory,
    seen: &Observation,
    label: &DataLabel,
) -> Option<MustNotRun> {
    // A peer has its id before the others have let it in; joining may hang for ten seconds.
    let us = seen.disk.peer_id.filter(|_| seen.disk.joined)?;
    let voices = listing_reports(settings, seen, label, us);
    if !voices.go_on_without_us() {
        // Silence of all others is no word of theirs.
        memory.listed |= !voices.with.is_empty();
        memory.unlisted = Duration::ZERO;
        return None;
    }
    // What others say may be as old as their slowest round. Who was listed before needs less
    // patience than a newcomer, whom they have not looked at yet.
    let patience = if memory.was_listed(seen) {
        settings.heartbeat * 2
    } else {
        settings.gap * 2
    };
    memory.unlisted = count(memory.unlisted, memory.step, patience);
    (memory.unlisted >= patience).then(|| {
        let others = voices.without.len();
        MustNotRun::Removed(format!("{others} members answer and do not list peer {us}"))
    })
}

/// The members of our generation that answer and say whom their Qdrant lists.
pub(crate) struct ListingReports<'a> {
    /// Those who list us.
    pub(crate) with: Vec<&'a NodeReport>,
    /// Those who do not.
    pub(crate) without: Vec<&'a NodeReport>,
}

impl ListingReports<'_> {
    /// Those who do not list us are a majority of those whom they list.
    pub(crate) fn go_on_without_us(&self) -> bool {
        let voters = self.without.iter().map(|report| report.peers.len()).max();
        let majority = voters.is_some_and(|voters| self.without.len() * 2 > voters);
        majority && self.without.len() > self.with.len()
    }
}

/// What is said of our peer.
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
