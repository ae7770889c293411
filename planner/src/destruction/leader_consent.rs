//! Finds the leader whose report lets this task give up its data.

use core::net::IpAddr;

use crate::ids::TaskId;
use crate::observation::{Observation, Probe};
use crate::records::{AdmissionKind, DataLabel};

/// Finds a confirmed leader of this generation that does not list this peer and reports every shard as fully
/// replicated.
pub(crate) fn leader_not_needing_our_data(
    service: &str,
    observation: &Observation,
    label: &DataLabel,
) -> Option<IpAddr> {
    let us = observation.disk.peer_id?;
    observation
        .probes
        .iter()
        .find_map(|(address, probe)| match probe {
            Probe::Reported {
                report,
                cluster_identity: Some(cluster_identity),
                ..
            } if report.service == service
                && cluster_identity.service == service
                && cluster_identity.generation == label.generation
                && report.generation.as_ref() == Some(&label.generation)
                && report.is_leader
                && report.is_membership_verified
                && report.is_fully_replicated
                && !report.raft_peers.is_empty()
                && !report.raft_peers.contains(&us) =>
            {
                Some(*address)
            }
            _ => None,
        })
}

/// Finds a confirmed leader of this generation whose cluster metadata permits `task` to quarantine its data.
pub(crate) fn quarantine_permitted_by(
    service: &str,
    task: &TaskId,
    observation: &Observation,
    label: &DataLabel,
) -> Option<IpAddr> {
    let generation = &label.generation;
    observation
        .probes
        .iter()
        .find_map(|(address, probe)| match probe {
            Probe::Reported {
                report,
                cluster_identity: Some(cluster_identity),
                orders: Some(orders),
            } if report.service == service
                && cluster_identity.service == service
                && cluster_identity.generation == *generation
                && report.generation.as_ref() == Some(generation)
                && report.is_leader
                && report.is_membership_verified
                && orders.admission.as_ref().is_some_and(|grant| {
                    grant.kind == AdmissionKind::Quarantine && grant.task == *task
                }) =>
            {
                Some(*address)
            }
            _ => None,
        })
}
