//! Reads node reports and member records as evidence: who belongs to a cluster, and who yields.
//!
//! Two questions with opposite burdens of proof. *Believed*: only Qdrant's own key map makes a peer
//! believed. *Yields*: only a task that itself says that it holds nothing lets a founder pass;
//! everything else is somebody.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{GenerationId, TaskId};
use crate::observation::{Dns, Observation, Probe, Store};
use crate::obstacle::Obstacle;
use crate::records::{
    CleanShutdown, ClusterIdentity, DataLabel, GrantKind, MemberRecord, NodeReport, NodeState,
};
use crate::settings::Settings;

/// A task in this state does not stand in the way of a claim that follows `formed`.
pub(crate) fn yields(
    state: NodeState,
    quarantined: bool,
    its: Option<&GenerationId>,
    formed: Option<&GenerationId>,
) -> bool {
    !quarantined
        && match state {
            NodeState::Empty | NodeState::Claiming => true,
            NodeState::Joining => formed.is_some() && its == formed,
            // In an emptied store its generation has no record any more.
            NodeState::Stuck => formed.is_none() || its == formed,
            NodeState::Member | NodeState::HoldsData => false,
        }
}

/// [`yields`] of a record in the store.
pub(crate) fn member_yields(member: &MemberRecord, formed: Option<&GenerationId>) -> bool {
    yields(
        member.state,
        member.quarantined,
        member.generation.as_ref(),
        formed,
    )
}

fn report_yields(report: &NodeReport, formed: Option<&GenerationId>) -> bool {
    yields(
        report.state,
        report.quarantined,
        report.generation.as_ref(),
        formed,
    )
}

/// Why one address stands in the way of a claim; `None` when it does not.
fn holds(
    settings: &Settings,
    seen: &Observation,
    address: IpAddr,
    listed: bool,
    formed: Option<&GenerationId>,
) -> Option<String> {
    match seen.peers.get(&address) {
        // Presence in DNS without an answer may be a task that is starting, or a frozen member.
        None | Some(Probe::Silent) => {
            listed.then(|| format!("{address} is listed in DNS and does not answer"))
        }
        Some(Probe::Opaque(what) | Probe::Unasked(what)) => Some(format!("{address}: {what}")),
        Some(Probe::Task { report, .. }) if report.service != settings.service => {
            listed.then(|| format!("{address} belongs to service {:?}", report.service))
        }
        Some(Probe::Task { report, .. }) => (!report_yields(report, formed))
            .then(|| format!("{address}: task {} is {:?}", report.task, report.state)),
    }
}

/// Somebody who is alive and whom we cannot read: never silence, never empty.
pub(crate) fn unreadable_peer(seen: &Observation) -> Option<(IpAddr, &str)> {
    seen.peers.iter().find_map(|(address, probe)| match probe {
        Probe::Opaque(what) | Probe::Unasked(what) => Some((*address, what.as_str())),
        _ => None,
    })
}

/// A member that says that its generation cannot commit any more.
pub(crate) fn stuck_member(seen: &Observation) -> Option<IpAddr> {
    seen.peers.iter().find_map(|(address, probe)| match probe {
        Probe::Task { report, .. } if report.state == NodeState::Stuck => Some(*address),
        _ => None,
    })
}

/// Who, in DNS or at an address from the store, could still hold the cluster in this round.
pub(crate) fn somebody_holds(
    settings: &Settings,
    seen: &Observation,
    formed: Option<&GenerationId>,
) -> Option<String> {
    let listed = match &seen.dns {
        Dns::NotConfigured => None,
        Dns::Failed(why) => return Some(format!("DNS: {why}")),
        Dns::Arrived(addresses) => Some(addresses),
    };
    listed
        .into_iter()
        .flatten()
        .chain(seen.peers.keys())
        .filter(|address| **address != settings.address)
        .find_map(|address| {
            let listed = listed.is_some_and(|l| l.contains(address));
            holds(settings, seen, *address, listed, formed)
        })
}

/// Every one of the addresses that DNS listed is ourselves or a task that yields and sees the same
/// store, and so does everybody who answers elsewhere. An address that only the store names and
/// that is silent is judged by its heartbeat, not here.
///
/// *Same store* is seen from the other's heartbeat in ours, because a store that nobody has used has
/// no name yet. A task that cannot heartbeat (its store is broken) is therefore waited for.
pub(crate) fn all_yield(
    settings: &Settings,
    seen: &Observation,
    store: &Store,
    listed: &BTreeSet<IpAddr>,
    formed: Option<&GenerationId>,
) -> Result<(), (IpAddr, String)> {
    for address in listed.iter().chain(seen.peers.keys()) {
        if *address == settings.address {
            continue;
        }
        let in_dns = listed.contains(address);
        if let Some(why) = holds(settings, seen, *address, in_dns, formed) {
            return Err((*address, why));
        }
        if let Some(Probe::Task { report, .. }) = seen.peers.get(address)
            && in_dns
            && !store.members.contains_key(&report.task)
        {
            let why = format!("task {} has not been seen in our store yet", report.task);
            return Err((*address, why));
        }
    }
    Ok(())
}

/// The peers whose key map names a formed generation of our service, by address.
pub(crate) fn believed_peers<'a>(
    settings: &Settings,
    seen: &'a Observation,
) -> BTreeMap<IpAddr, (&'a NodeReport, &'a ClusterIdentity)> {
    seen.peers
        .iter()
        .filter_map(|(address, probe)| match probe {
            Probe::Task {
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

/// A believed member of our generation that leads, does not list our peer, and says that every
/// shard has all its copies without us.
pub(crate) fn complete_without_us(
    service: &str,
    seen: &Observation,
    label: &DataLabel,
) -> Option<IpAddr> {
    let us = seen.disk.peer_id?;
    seen.peers.iter().find_map(|(address, probe)| match probe {
        Probe::Task {
            report,
            cluster_identity: Some(cluster_identity),
            ..
        } if report.service == service
            && cluster_identity.service == service
            && cluster_identity.generation == label.generation
            && report.generation.as_ref() == Some(&label.generation)
            && report.leads
            && report.verified
            && report.complete
            && !report.peers.is_empty()
            && !report.peers.contains(&us) =>
        {
            Some(*address)
        }
        _ => None,
    })
}

/// A believed member of this generation leads and has found its data to be the cluster's.
pub(crate) fn generation_is_alive<'a>(
    settings: &Settings,
    seen: &'a Observation,
    generation: &GenerationId,
) -> Option<&'a ClusterIdentity> {
    let mut all = believed_peers(settings, seen).into_values();
    let found = all.find(|(report, cluster_identity)| {
        report.state == NodeState::Member
            && report.leads
            && report.verified
            && !report.details.quorum_lost
            && cluster_identity.generation == *generation
            && report.generation.as_ref() == Some(generation)
    });
    found.map(|(_, cluster_identity)| cluster_identity)
}

/// A believed member of our generation that leads, and in whose key map the controller permits
/// `task` to quarantine its data.
pub(crate) fn quarantine_permitted_by(
    service: &str,
    task: &TaskId,
    seen: &Observation,
    label: &DataLabel,
) -> Option<IpAddr> {
    let generation = &label.generation;
    seen.peers.iter().find_map(|(address, probe)| match probe {
        Probe::Task {
            report,
            cluster_identity: Some(cluster_identity),
            orders: Some(orders),
        } if report.service == service
            && cluster_identity.service == service
            && cluster_identity.generation == *generation
            && report.generation.as_ref() == Some(generation)
            && report.leads
            && report.verified
            && orders.grant.as_ref().is_some_and(|grant| {
                grant.kind == GrantKind::Quarantine && grant.task == *task
            }) =>
        {
            Some(*address)
        }
        _ => None,
    })
}

/// The highest generation among believed peers, or the contradiction between them.
pub(crate) fn highest_generation<'a>(
    believed: &BTreeMap<IpAddr, (&'a NodeReport, &'a ClusterIdentity)>,
) -> Result<Option<&'a ClusterIdentity>, Obstacle> {
    let mut best: Option<&ClusterIdentity> = None;
    for (_, formed) in believed.values() {
        match best {
            Some(b) if b.store_id != formed.store_id => {
                return Err(format!(
                    "members of cluster {} and of cluster {} answer",
                    b.store_id, formed.store_id
                )
                .into());
            }
            Some(b)
                if b.generation.number == formed.generation.number
                    && b.generation != formed.generation =>
            {
                return Err(format!(
                    "members of generation {} and of generation {} answer",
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

/// The store, when it can be read and is not somebody else's.
pub(crate) fn our_store<'a>(
    settings: &Settings,
    seen: &'a Observation,
    label: &DataLabel,
) -> Option<&'a Store> {
    let store = seen.store.known()?;
    let ours = store.identity.as_ref().is_none_or(|identity| {
        identity.store_id == label.store_id && identity.service == settings.service
    });
    ours.then_some(store)
}

/// The newer generation counts on the data of this disk. Whoever is named was seen as a member with
/// data by the claimant, and peer ids are never used again (docs/qdrant.md).
pub(crate) fn is_survivor(formed: &ClusterIdentity, seen: &Observation) -> bool {
    let named = |peer| formed.survivors.contains(&peer);
    seen.disk.collections && seen.disk.peer_id.is_some_and(named)
}

/// What the tasks that answer say of themselves.
pub(crate) fn node_reports(seen: &Observation) -> impl Iterator<Item = &NodeReport> {
    seen.peers.values().filter_map(|probe| match probe {
        Probe::Task { report, .. } => Some(report.as_ref()),
        _ => None,
    })
}

/// The clean-shutdown record of `lost`, when nothing in this round speaks against going by it.
pub(crate) fn valid_clean_shutdown<'a>(
    settings: &Settings,
    seen: &Observation,
    store: &'a Store,
    lost: &GenerationId,
) -> Option<&'a CleanShutdown> {
    let ended = store.ended.as_ref()?;
    // Who has ended for good has taken its record away. One that is there may be of somebody whom the
    // only peer had taken out of Raft; that is what silence is for.
    let heartbeats = store.members.values().any(|member| {
        let earlier = member
            .generation
            .as_ref()
            .is_some_and(|its| its.number < lost.number);
        !earlier && !member_yields(member, Some(lost))
    });
    let holds = ended.end.generation == *lost
        && ended.is_newest
        && store.backups == Some(true)
        && store.own_heartbeat_seen
        && !heartbeats
        && somebody_holds(settings, seen, Some(lost)).is_none();
    holds.then_some(&ended.end)
}
