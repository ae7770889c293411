//! Decides whether to request ECS scale-in protection. A task needs it while it holds data that the cluster may need.

use core::fmt;

use crate::ids::TaskId;
use crate::observation::{Child, Observation, Probe};
use crate::observed::Observed;
use crate::records::{Stage, WantedService};

/// The protection state that this task should request from ECS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WantedProtection {
    /// ECS must not stop this task for a deployment or a scale-in.
    Protect(ProtectionReason),
    /// ECS may stop this task.
    Free(NoProtectionReason),
}

/// Why a task needs protection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProtectionReason {
    /// The disk belongs to a current or former peer of the cluster.
    Peer,
    /// The disk holds quarantined data from an earlier generation.
    QuarantinedData,
}

/// Why a task may be stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NoProtectionReason {
    /// The disk holds no data.
    Empty,
    /// The controller has moved all replicas off the task.
    Drained,
    /// The desired count is zero, and protection would only delay the shutdown.
    NoneWanted,
}

impl fmt::Display for WantedProtection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Protect(ProtectionReason::Peer) => "this task holds cluster data",
            Self::Protect(ProtectionReason::QuarantinedData) => "this task holds quarantined data",
            Self::Free(NoProtectionReason::Empty) => "this task holds no data",
            Self::Free(NoProtectionReason::Drained) => "the controller has drained this task",
            Self::Free(NoProtectionReason::NoneWanted) => "the service's desired count is zero",
        })
    }
}

/// Decides the protection state from one observation. `own_view` is this task's latest result from the ECS API.
pub fn wanted_protection(
    task: &TaskId,
    service: &str,
    seen: &Observation,
    own_view: Option<&WantedService>,
) -> WantedProtection {
    let disk = &seen.disk;
    let in_a_cluster = disk
        .label
        .as_ref()
        // A peer that is rejoining after a quorum recovery holds data, but has no Raft term until it is admitted.
        .is_some_and(|label| label.stage == Stage::Member || label.rejoin.is_some() || disk.joined);
    let holding = match (in_a_cluster, disk.quarantined) {
        (true, _) => ProtectionReason::Peer,
        (false, true) => ProtectionReason::QuarantinedData,
        (false, false) => return WantedProtection::Free(NoProtectionReason::Empty),
    };
    if none_wanted(service, seen, own_view) {
        return WantedProtection::Free(NoProtectionReason::NoneWanted);
    }
    if is_drained(task, seen) {
        return WantedProtection::Free(NoProtectionReason::Drained);
    }
    WantedProtection::Protect(holding)
}

/// Whether at least one task knows the desired count, and all that do report zero.
fn none_wanted(service: &str, seen: &Observation, own_view: Option<&WantedService>) -> bool {
    let others = seen.peers.values().filter_map(|probe| match probe {
        Probe::Task { report, .. } if report.service == service => report.details.wanted.as_ref(),
        _ => None,
    });
    let mut counts = own_view
        .into_iter()
        .chain(others)
        .map(|wanted| wanted.tasks);
    counts.next() == Some(0) && counts.all(|tasks| tasks == 0)
}

/// Whether the controller has marked this task as drained. Reads the local cluster metadata, or that of a verified
/// leader while the local Qdrant is not responding.
fn is_drained(task: &TaskId, seen: &Observation) -> bool {
    let own = match &seen.child {
        Child::Running(Observed::Known(qdrant)) => qdrant.orders.known(),
        _ => None,
    };
    let others = seen.peers.values().filter_map(|probe| match probe {
        Probe::Task { report, orders, .. } if report.leads && report.verified => orders.as_ref(),
        _ => None,
    });
    let mut leaving = match own {
        Some(own) => own.leaving.iter().collect::<Vec<_>>(),
        None => others
            .filter_map(|orders| orders.leaving.as_ref())
            .collect(),
    }
    .into_iter();
    leaving.any(|leaving| {
        // The disk no longer has a peer id if its remaining files were quarantined after the drain.
        let ours = seen.disk.peer_id.is_none_or(|us| us == leaving.peer);
        leaving.released && leaving.task == *task && ours
    })
}
