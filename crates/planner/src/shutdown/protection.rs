//! Decides whether to request ECS scale-in protection. A task needs it while it holds data that the cluster may need.

use core::fmt;

use crate::ids::TaskId;
use crate::observation::{Observation, Probe, QdrantProcess};
use crate::observed::Observed;
use crate::records::{DesiredServiceState, DrainOrder, Stage};

/// The protection state that this task should request from ECS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DesiredProtection {
    /// ECS must not stop this task for a deployment or a scale-in.
    Protect(ProtectionReason),
    /// ECS may stop this task.
    Unprotect(NoProtectionReason),
}

/// Why a task needs protection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProtectionReason {
    /// The disk belongs to a current or former peer of the cluster.
    HoldsPeerData,
    /// The disk holds quarantined data from an earlier generation.
    QuarantinedData,
}

/// Why a task may be stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NoProtectionReason {
    EmptyDisk,
    /// The controller has moved all replicas off the task.
    Drained,
    /// The desired count is zero, and protection would only delay the shutdown.
    DesiredCountIsZero,
}

impl fmt::Display for DesiredProtection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Protect(ProtectionReason::HoldsPeerData) => "this node holds cluster data",
            Self::Protect(ProtectionReason::QuarantinedData) => "this node holds quarantined data",
            Self::Unprotect(NoProtectionReason::EmptyDisk) => "this node holds no data",
            Self::Unprotect(NoProtectionReason::Drained) => "the leader has drained this node",
            Self::Unprotect(NoProtectionReason::DesiredCountIsZero) => {
                "the service's desired count is zero"
            }
        })
    }
}

/// Decides the protection state from one observation. `own_view` is this task's latest result from the ECS API.
pub fn desired_protection(
    task: &TaskId,
    service: &str,
    observation: &Observation,
    own_view: Option<&DesiredServiceState>,
) -> DesiredProtection {
    let disk = &observation.disk;
    let in_a_cluster = disk
        .label
        .as_ref()
        // A peer that is rejoining after a quorum recovery holds data, but has no Raft term until it is admitted.
        .is_some_and(|label| {
            label.membership_stage == Stage::Member
                || label.pending_rejoin.is_some()
                || disk.has_joined_raft
        });
    let holding = match (in_a_cluster, disk.has_quarantined_data) {
        (true, _) => ProtectionReason::HoldsPeerData,
        (false, true) => ProtectionReason::QuarantinedData,
        (false, false) => return DesiredProtection::Unprotect(NoProtectionReason::EmptyDisk),
    };
    if none_desired(service, observation, own_view) {
        return DesiredProtection::Unprotect(NoProtectionReason::DesiredCountIsZero);
    }
    if is_drained(task, observation) {
        return DesiredProtection::Unprotect(NoProtectionReason::Drained);
    }
    DesiredProtection::Protect(holding)
}

/// Whether at least one task knows the desired count, and all that do report zero.
fn none_desired(
    service: &str,
    observation: &Observation,
    own_view: Option<&DesiredServiceState>,
) -> bool {
    let others = observation.probes.values().filter_map(|probe| match probe {
        Probe::Reported { report, .. } if report.service == service => {
            report.details.desired_service.as_ref()
        }
        _ => None,
    });
    let mut counts = own_view
        .into_iter()
        .chain(others)
        .map(|desired| desired.task_count);
    counts.next() == Some(0) && counts.all(|tasks| tasks == 0)
}

/// Whether the controller has marked this task as drained. Reads the local cluster metadata, or that of a verified
/// leader while the local Qdrant is not responding.
pub fn is_drained(task: &TaskId, observation: &Observation) -> bool {
    finished_drain(task, observation).is_some()
}

pub(super) fn finished_drain<'a>(
    task: &TaskId,
    observation: &'a Observation,
) -> Option<&'a DrainOrder> {
    let own = match &observation.qdrant_process {
        QdrantProcess::Running(Observed::Known(qdrant)) => qdrant.admission_and_drain.known(),
        _ => None,
    };
    let others = observation.probes.values().filter_map(|probe| match probe {
        Probe::Reported { report, orders, .. }
            if report.is_leader && report.is_membership_verified =>
        {
            orders.as_ref()
        }
        _ => None,
    });
    let mut leaving = match own {
        Some(own) => own.drain.iter().collect::<Vec<_>>(),
        None => others.filter_map(|orders| orders.drain.as_ref()).collect(),
    }
    .into_iter();
    leaving.find(|leaving| {
        // The disk no longer has a peer id if its remaining files were quarantined after the drain.
        let ours = observation.disk.peer_id.is_none_or(|us| us == leaving.peer);
        leaving.is_drained && leaving.task == *task && ours
    })
}
