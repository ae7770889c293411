//! What one round says of the peers that a lost majority misses, and of the survivors before us (R8).

use core::net::IpAddr;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{GenerationId, PeerId, TaskId};
use crate::membership::evidence;
use crate::membership::quorum_recovery::survivors::{SurvivorView, generation_to_rejoin};
use crate::membership::silence::{SilenceEvidence, SilenceSubject};
use crate::observation::{Dns, Observation, Probe, Store};
use crate::observed::Observed;
use crate::obstacle::Obstacle;
use crate::records::{NodeReport, NodeState};
use crate::settings::Settings;

/// There is reason to count the silence of the others: our consensus is in doubt, we have claimed,
/// or we wait to rejoin.
pub(crate) fn is_quorum_in_doubt(
    settings: &Settings,
    no_commit: Duration,
    seen: &Observation,
) -> bool {
    no_commit > Duration::ZERO
        || seen.disk.label.as_ref().is_some_and(|label| {
            label.recovery_claim.is_some() || generation_to_rejoin(settings, seen, label).is_some()
        })
}

/// Some survivors are before us, and each of them says that it cannot claim.
pub(crate) fn all_before_us_cannot(settings: &Settings, seen: &Observation) -> bool {
    let Ok(standing) = SurvivorView::of(settings, seen) else {
        return false;
    };
    let survivors = standing.survivors(settings, seen);
    let before = standing.before_us(&survivors);
    let cannot = |report: &&NodeReport| report.details.recovery.cannot_claim.is_some();
    !before.is_empty() && before.iter().all(cannot)
}

/// What this round says about the silence of the missing.
pub(crate) fn silence_of_missing(
    settings: &Settings,
    seen: &Observation,
) -> Result<SilenceEvidence, Obstacle> {
    let standing = SurvivorView::of(settings, seen)?;
    let Observed::Known(store) = &seen.store else {
        return Err("the store cannot be read".into());
    };
    let survivors = standing.survivors(settings, seen);
    let alive: BTreeSet<&TaskId> = survivors
        .values()
        .map(|report| &report.task)
        .chain(standing.named.into_iter().flat_map(BTreeMap::values))
        .collect();
    let heartbeats = store
        .members
        .iter()
        .filter(|(task, _)| !alive.contains(task))
        .filter(|(_, member)| {
            !yields_to_survivors(member.state, member.generation.as_ref(), &standing)
        })
        .map(|(task, member)| (task.clone(), member.heartbeat))
        .collect();
    Ok(SilenceEvidence {
        subject: SilenceSubject {
            generation: Some(standing.generation.clone()),
            missing: standing.missing(&survivors),
        },
        heartbeats,
        own_heartbeat_seen: store.own_heartbeat_seen,
        somebody: who_shows_life(settings, seen, store, &standing),
    })
}

/// Nothing that it has could be needed: data quarantined earlier neither.
fn yields_to_survivors(
    state: NodeState,
    its: Option<&GenerationId>,
    standing: &SurvivorView<'_>,
) -> bool {
    evidence::yields(state, false, its, Some(standing.generation))
}

/// Who shows life in this round and neither survives with us nor yields.
fn who_shows_life(
    settings: &Settings,
    seen: &Observation,
    store: &Store,
    standing: &SurvivorView<'_>,
) -> Option<String> {
    let listed = match &seen.dns {
        Dns::NotConfigured => None,
        Dns::Failed(why) => return Some(format!("DNS: {why}")),
        Dns::Arrived(addresses) => Some(addresses),
    };
    let named: BTreeSet<IpAddr> = standing
        .named
        .into_iter()
        .flat_map(BTreeMap::values)
        .filter_map(|task| Some(store.members.get(task)?.address))
        .collect();
    let hinders = |address: &IpAddr| {
        let in_dns = listed.is_some_and(|listed| listed.contains(address));
        match seen.peers.get(address) {
            // DNS may list a dead survivor for a while; nobody waits for it any more.
            None | Some(Probe::Silent) => (in_dns && !named.contains(address))
                .then(|| format!("{address} is listed in DNS and does not answer")),
            Some(Probe::Opaque(what) | Probe::Unasked(what)) => Some(format!("{address}: {what}")),
            Some(Probe::Task { report, .. }) if report.service != settings.service => {
                in_dns.then(|| format!("{address} belongs to service {:?}", report.service))
            }
            Some(Probe::Task { report, .. }) if standing.is_survivor(settings, report) => {
                let named = |named: &BTreeMap<PeerId, TaskId>| {
                    report.peer_id.is_some_and(|peer| named.contains_key(&peer))
                };
                let back = standing.named.is_some_and(|n| !named(n));
                back.then(|| format!("{address}: task {} has come back", report.task))
            }
            Some(Probe::Task { report, .. }) => {
                (!yields_to_survivors(report.state, report.generation.as_ref(), standing))
                    .then(|| format!("{address}: task {} is {:?}", report.task, report.state))
            }
        }
    };
    listed
        .into_iter()
        .flatten()
        .chain(seen.peers.keys())
        .filter(|address| **address != settings.address)
        .find_map(hinders)
}
