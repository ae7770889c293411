//! Interprets node reports and heartbeat records to determine which tasks are members and which hold no data.
//!
//! Both questions default to the safe answer. A peer is a *confirmed* member only if its Qdrant's cluster metadata
//! holds a cluster identity. A task *yields* to a claim only if its own report says that it holds no data; any other
//! sign of life blocks the claim.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::GenerationId;
use crate::observation::{Dns, Observation, Probe, Store};
use crate::obstacle::Obstacle;
use crate::records::{
    CleanShutdown, ClusterIdentity, DataLabel, HeartbeatRecord, NodeReport, NodeState,
};
use crate::settings::Settings;

/// Whether a task in this state lets another task claim the generation after `formed`, because it holds no data.
pub(crate) fn state_permits_claim(
    state: NodeState,
    quarantined: bool,
    task_generation: Option<&GenerationId>,
    formed: Option<&GenerationId>,
) -> bool {
    !quarantined
        && match state {
            NodeState::Empty | NodeState::Claiming => true,
            NodeState::Joining => formed.is_some() && task_generation == formed,
            // A `Stuck` task must belong to the formed generation, unless the store was wiped and records no
            // generation.
            NodeState::Stuck => formed.is_none() || task_generation == formed,
            NodeState::Member | NodeState::HoldsData => false,
        }
}

/// Whether a heartbeat record shows that its task holds no data, and so does not block a claim (see [`state_permits_claim`]).
pub(crate) fn heartbeat_permits_claim(
    member: &HeartbeatRecord,
    formed: Option<&GenerationId>,
) -> bool {
    state_permits_claim(
        member.state,
        member.has_quarantined_data,
        member.generation.as_ref(),
        formed,
    )
}

fn report_yields(report: &NodeReport, formed: Option<&GenerationId>) -> bool {
    state_permits_claim(
        report.state,
        report.has_quarantined_data,
        report.generation.as_ref(),
        formed,
    )
}

/// Returns why an address blocks a claim, or `None` if it does not.
fn blocking_reason(
    settings: &Settings,
    observation: &Observation,
    address: IpAddr,
    listed: bool,
    formed: Option<&GenerationId>,
) -> Option<String> {
    match observation.probes.get(&address) {
        // An unreachable address in DNS may be a starting task or a frozen member.
        None | Some(Probe::Unreachable) => {
            listed.then(|| format!("{address} is listed in DNS but unreachable"))
        }
        Some(Probe::Inconclusive(what) | Probe::Frozen(what) | Probe::FailedLocally(what)) => {
            Some(format!("{address}: {what}"))
        }
        Some(Probe::Reported { report, .. }) if report.service != settings.service => {
            listed.then(|| format!("{address} belongs to service {:?}", report.service))
        }
        Some(Probe::Reported { report, .. }) => (!report_yields(report, formed))
            .then(|| format!("{address}: node {} is {}", report.task, report.state)),
    }
}

/// Finds an address whose probe was inconclusive. It must count as neither unreachable nor empty.
pub(crate) fn find_inconclusive_probe(observation: &Observation) -> Option<(IpAddr, &str)> {
    observation
        .probes
        .iter()
        .find_map(|(address, probe)| match probe {
            Probe::Inconclusive(what) | Probe::Frozen(what) | Probe::FailedLocally(what) => {
                Some((*address, what.as_str()))
            }
            _ => None,
        })
}

/// Finds a member that reports that its generation can no longer commit Raft entries.
pub(crate) fn member_that_cannot_commit(observation: &Observation) -> Option<IpAddr> {
    observation
        .probes
        .iter()
        .find_map(|(address, probe)| match probe {
            Probe::Reported { report, .. } if report.state == NodeState::Stuck => Some(*address),
            _ => None,
        })
}

/// Describes an address, from DNS or the store, at which a member of the cluster may still be running.
pub(crate) fn possible_live_member(
    settings: &Settings,
    observation: &Observation,
    formed: Option<&GenerationId>,
) -> Option<String> {
    let listed = match &observation.dns {
        Dns::NotConfigured => None,
        Dns::Failed(why) => return Some(format!("DNS: {why}")),
        Dns::Resolved(addresses) => Some(addresses),
    };
    listed
        .into_iter()
        .flatten()
        .chain(observation.probes.keys())
        .filter(|address| **address != settings.address)
        .find_map(|address| {
            let listed = listed.is_some_and(|l| l.contains(address));
            blocking_reason(settings, observation, *address, listed, formed)
        })
}

/// Checks that no other task blocks a claim: every task in DNS holds no data and shares this store, and no other
/// responding task holds data. An unreachable address known only from the store is judged by its heartbeat instead.
///
/// An unused store has no id yet, so a task proves that it shares the store by its heartbeat in it. A task that cannot
/// write its heartbeat therefore blocks the claim.
pub(crate) fn all_permit_claim(
    settings: &Settings,
    observation: &Observation,
    store: &Store,
    listed: &BTreeSet<IpAddr>,
    formed: Option<&GenerationId>,
) -> Result<(), (IpAddr, String)> {
    for address in listed.iter().chain(observation.probes.keys()) {
        if *address == settings.address {
            continue;
        }
        let in_dns = listed.contains(address);
        if let Some(why) = blocking_reason(settings, observation, *address, in_dns, formed) {
            return Err((*address, why));
        }
        if let Some(Probe::Reported { report, .. }) = observation.probes.get(address)
            && in_dns
            && !store.heartbeat_records.contains_key(&report.task)
        {
            let why = format!("node {} has no heartbeat in the store yet", report.task);
            return Err((*address, why));
        }
    }
    Ok(())
}

/// The confirmed members by address: peers whose cluster metadata names a formed generation of this service.
pub(crate) fn confirmed_members<'a>(
    settings: &Settings,
    observation: &'a Observation,
) -> BTreeMap<IpAddr, (&'a NodeReport, &'a ClusterIdentity)> {
    observation
        .probes
        .iter()
        .filter_map(|(address, probe)| match probe {
            Probe::Reported {
                report,
                cluster_identity: Some(formed),
                ..
            } if formed.service == settings.service && report.service == settings.service => {
                Some((*address, (report.as_ref(), formed)))
            }
            _ => None,
        })
        .collect()
}

/// Returns the cluster identity if this generation has a confirmed, verified leader that has not lost its quorum.
pub(crate) fn live_generation_identity<'a>(
    settings: &Settings,
    observation: &'a Observation,
    generation: &GenerationId,
) -> Option<&'a ClusterIdentity> {
    let mut all = confirmed_members(settings, observation).into_values();
    let found = all.find(|(report, cluster_identity)| {
        report.state == NodeState::Member
            && report.is_leader
            && report.is_membership_verified
            && !report.details.quorum_lost
            && cluster_identity.generation == *generation
            && report.generation.as_ref() == Some(generation)
    });
    found.map(|(_, cluster_identity)| cluster_identity)
}

/// Returns the highest generation among the confirmed members, or an error if they contradict each other.
pub(crate) fn highest_generation<'a>(
    confirmed: &BTreeMap<IpAddr, (&'a NodeReport, &'a ClusterIdentity)>,
) -> Result<Option<&'a ClusterIdentity>, Obstacle> {
    let mut best: Option<&ClusterIdentity> = None;
    for (_, formed) in confirmed.values() {
        match best {
            Some(b) if b.store_id != formed.store_id => {
                return Err(format!(
                    "members of both cluster {} and cluster {} are reachable",
                    b.store_id, formed.store_id
                )
                .into());
            }
            Some(b)
                if b.generation.number == formed.generation.number
                    && b.generation != formed.generation =>
            {
                return Err(format!(
                    "members of both generation {} and generation {} are reachable",
                    b.generation, formed.generation
                )
                .into());
            }
            Some(b) if b.generation.number >= formed.generation.number => {}
            _ => best = Some(formed),
        }
    }
    Ok(best)
}

/// Returns the store if it is readable and does not belong to another cluster.
pub(crate) fn our_store<'a>(
    settings: &Settings,
    observation: &'a Observation,
    label: &DataLabel,
) -> Option<&'a Store> {
    let store = observation.store.known()?;
    let ours = store.identity.as_ref().is_none_or(|identity| {
        identity.store_id == label.store_id && identity.service == settings.service
    });
    ours.then_some(store)
}

/// Whether the newer generation expects this disk's data. The peer id is sufficient: the claimant saw each listed peer
/// as a member with data, and peer ids are never reused (conformance.rs).
pub(crate) fn is_survivor(formed: &ClusterIdentity, observation: &Observation) -> bool {
    observation.disk.has_collections && is_listed_as_survivor(formed, observation)
}

pub(crate) fn is_listed_as_survivor(formed: &ClusterIdentity, observation: &Observation) -> bool {
    let named = |peer| formed.quorum_loss_survivors.contains(&peer);
    observation.disk.peer_id.is_some_and(named)
}

/// The node reports of all reachable tasks.
pub(crate) fn node_reports(observation: &Observation) -> impl Iterator<Item = &NodeReport> {
    reports_by_address(observation).map(|(_, report)| report)
}

pub(crate) fn reports_by_address(
    observation: &Observation,
) -> impl Iterator<Item = (&IpAddr, &NodeReport)> {
    observation
        .probes
        .iter()
        .filter_map(|(address, probe)| match probe {
            Probe::Reported { report, .. } => Some((address, report.as_ref())),
            _ => None,
        })
}

/// Returns the clean-shutdown record of `lost`, unless the current observation casts doubt on it.
pub(crate) fn valid_clean_shutdown<'a>(
    settings: &Settings,
    observation: &Observation,
    store: &'a Store,
    lost: &GenerationId,
) -> Option<&'a CleanShutdown> {
    let ended = store.clean_shutdown.as_ref()?;
    // A task that shuts down cleanly deletes its heartbeat record. A remaining record may belong to a live task that
    // the last peer had removed from Raft, so the loss timeout applies.
    let heartbeats = store.heartbeat_records.values().any(|member| {
        let earlier = member
            .generation
            .as_ref()
            .is_some_and(|task_generation| task_generation.number < lost.number);
        !earlier && !heartbeat_permits_claim(member, Some(lost))
    });
    let holds = ended.record.generation == *lost
        && ended.is_final_backup_newest
        && store.has_backups == Some(true)
        && store.own_heartbeat_seen
        && !heartbeats
        && possible_live_member(settings, observation, Some(lost)).is_none();
    holds.then_some(&ended.record)
}

/// The other reachable members of this generation.
pub(crate) fn other_members<'a>(
    settings: &'a Settings,
    observation: &'a Observation,
) -> impl Iterator<Item = &'a NodeReport> {
    let generation = observation
        .disk
        .label
        .as_ref()
        .map(|label| &label.generation);
    members_of(settings, observation, generation)
}

/// The other reachable members of `generation`.
pub(crate) fn members_of<'a>(
    settings: &'a Settings,
    observation: &'a Observation,
    generation: Option<&'a GenerationId>,
) -> impl Iterator<Item = &'a NodeReport> {
    node_reports(observation).filter(move |report| {
        report.service == settings.service
            && report.state == NodeState::Member
            && report.generation.as_ref() == generation
    })
}
