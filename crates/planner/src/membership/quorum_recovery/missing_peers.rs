//! Interprets one iteration's observations of the missing peers after a quorum loss, and of the surviving peers that
//! outrank this one (R8).

use core::net::IpAddr;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{GenerationId, PeerId, TaskId};
use crate::membership::quorum_recovery::survivors::{SurvivorView, generation_to_rejoin};
use crate::membership::unreachable_timer::{LivenessEvidence, WatchedNodes};
use crate::membership::{evidence, stopped_members};
use crate::observation::{Dns, Observation, Probe, Store};
use crate::observed::Observed;
use crate::obstacle::Obstacle;
use crate::records::{NodeReport, NodeState};
use crate::settings::Settings;

/// Whether to run the loss timer for missing peers: Raft is not committing, or this task has claimed a quorum recovery
/// or is waiting to rejoin after one.
pub(crate) fn is_quorum_loss_suspected(
    settings: &Settings,
    no_commit: Duration,
    observation: &Observation,
) -> bool {
    no_commit > Duration::ZERO
        || observation.disk.label.as_ref().is_some_and(|label| {
            label.recovery_claim.is_some()
                || generation_to_rejoin(settings, observation, label).is_some()
        })
}

/// Whether some survivors rank above this task and all of them report that they cannot claim the next generation.
pub(crate) fn no_higher_priority_peer_can_claim(
    settings: &Settings,
    observation: &Observation,
) -> bool {
    let Ok(view) = SurvivorView::of(settings, observation) else {
        return false;
    };
    let survivors = view.survivors(settings, observation);
    let before = view.higher_priority_survivors(&survivors);
    let cannot = |report: &&NodeReport| report.details.recovery.cannot_claim_reason.is_some();
    !before.is_empty() && before.iter().all(cannot)
}

/// Collects the signs of life from the missing peers in this iteration.
pub(crate) fn evidence_about_missing_peers(
    settings: &Settings,
    observation: &Observation,
) -> Result<LivenessEvidence, Obstacle> {
    let view = SurvivorView::of(settings, observation)?;
    let Observed::Known(store) = &observation.store else {
        return Err("the store cannot be read".into());
    };
    let survivors = view.survivors(settings, observation);
    let alive: BTreeSet<&TaskId> = survivors
        .values()
        .map(|report| &report.task)
        .chain(
            view.survivors_in_own_claim
                .into_iter()
                .flat_map(BTreeMap::values),
        )
        .collect();
    let heartbeat_counters = store
        .heartbeat_records
        .iter()
        .filter(|(task, _)| !alive.contains(task))
        .filter(|(_, member)| !yields_to_survivors(member.state, member.generation.as_ref(), &view))
        .map(|(task, member)| (task.clone(), member.counter))
        .collect();
    let missing_peers = view.missing_peers(&survivors);
    Ok(LivenessEvidence {
        have_stopped: stopped_members::have_stopped(observation, &missing_peers),
        watched: WatchedNodes {
            generation: Some(view.generation.clone()),
            missing_peers,
        },
        heartbeat_counters,
        own_heartbeat_seen: store.own_heartbeat_seen,
        other_sign_of_life: find_sign_of_life(settings, observation, store, &view),
    })
}

/// Whether the task holds nothing that the recovery could need. Previously quarantined data does not count.
fn yields_to_survivors(
    state: NodeState,
    task_generation: Option<&GenerationId>,
    view: &SurvivorView<'_>,
) -> bool {
    evidence::state_permits_claim(state, false, task_generation, Some(view.generation))
}

/// Describes a possibly live task that is neither a survivor nor empty, if there is one.
fn find_sign_of_life(
    settings: &Settings,
    observation: &Observation,
    store: &Store,
    view: &SurvivorView<'_>,
) -> Option<String> {
    let listed = match &observation.dns {
        Dns::NotConfigured => None,
        Dns::Failed(why) => return Some(format!("DNS: {why}")),
        Dns::Resolved(addresses) => Some(addresses),
    };
    let named: BTreeSet<IpAddr> = view
        .survivors_in_own_claim
        .into_iter()
        .flat_map(BTreeMap::values)
        .filter_map(|task| Some(store.heartbeat_records.get(task)?.address))
        .collect();
    let hinders = |address: &IpAddr| {
        let in_dns = listed.is_some_and(|listed| listed.contains(address));
        match observation.probes.get(address) {
            // A survivor that died after the claim may stay in DNS for a while, and must not block the recovery.
            None | Some(Probe::Unreachable) => (in_dns && !named.contains(address))
                .then(|| format!("{address} is listed in DNS but unreachable")),
            Some(Probe::Inconclusive(what) | Probe::Frozen(what) | Probe::FailedLocally(what)) => {
                Some(format!("{address}: {what}"))
            }
            Some(Probe::Reported { report, .. }) if report.service != settings.service => {
                in_dns.then(|| format!("{address} belongs to service {:?}", report.service))
            }
            Some(Probe::Reported { report, .. }) if view.is_survivor(settings, report) => {
                let named = |named: &BTreeMap<PeerId, TaskId>| {
                    report.peer_id.is_some_and(|peer| named.contains_key(&peer))
                };
                let back = view.survivors_in_own_claim.is_some_and(|n| !named(n));
                back.then(|| format!("{address}: node {} has come back", report.task))
            }
            Some(Probe::Reported { report, .. }) => {
                (!yields_to_survivors(report.state, report.generation.as_ref(), view))
                    .then(|| format!("{address}: node {} is {}", report.task, report.state))
            }
        }
    };
    listed
        .into_iter()
        .flatten()
        .chain(observation.probes.keys())
        .filter(|address| **address != settings.address)
        .find_map(hinders)
}
