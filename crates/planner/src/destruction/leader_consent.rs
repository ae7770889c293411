//! Finds the leader whose report lets this task give up its data.

use core::net::IpAddr;

use crate::ids::TaskId;
use crate::observation::{Observation, Probe};
use crate::records::{AdmissionAndDrain, AdmissionKind, DataLabel, NodeReport};

/// Finds a confirmed leader of this generation that does not list this peer and reports every shard as fully
/// replicated.
pub(crate) fn leader_not_needing_our_data(
    service: &str,
    observation: &Observation,
    label: &DataLabel,
) -> Option<IpAddr> {
    let us = observation.disk.peer_id?;
    confirmed_leader(service, observation, label, |report, _| {
        report.is_fully_replicated
            && !report.raft_peers.is_empty()
            && !report.raft_peers.contains(&us)
    })
}

/// Finds a confirmed leader of this generation whose cluster metadata permits `task` to quarantine its data.
pub(crate) fn quarantine_permitted_by(
    service: &str,
    task: &TaskId,
    observation: &Observation,
    label: &DataLabel,
) -> Option<IpAddr> {
    confirmed_leader(service, observation, label, |_, orders| {
        let grant = orders.and_then(|orders| orders.admission.as_ref());
        grant.is_some_and(|grant| grant.kind == AdmissionKind::Quarantine && grant.task == *task)
    })
}

fn confirmed_leader(
    service: &str,
    observation: &Observation,
    label: &DataLabel,
    consents: impl Fn(&NodeReport, Option<&AdmissionAndDrain>) -> bool,
) -> Option<IpAddr> {
    observation
        .probes
        .iter()
        .find_map(|(address, probe)| match probe {
            Probe::Reported {
                report,
                cluster_identity: Some(cluster_identity),
                orders,
            } if report.service == service
                && cluster_identity.service == service
                && cluster_identity.generation == label.generation
                && report.generation.as_ref() == Some(&label.generation)
                && report.is_leader
                && report.is_membership_verified
                && consents(report, orders.as_ref()) =>
            {
                Some(*address)
            }
            _ => None,
        })
}
