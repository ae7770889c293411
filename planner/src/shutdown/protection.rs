//! Decides whether ECS should protect this task from being stopped: while it holds what others would
//! miss.

use core::fmt;

use crate::ids::TaskId;
use crate::observation::{Child, Observation, Probe};
use crate::observed::Observed;
use crate::records::{Stage, WantedService};

/// What this task should ask of ECS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WantedProtection {
    /// Do not stop this task for a deployment or a smaller count.
    Protect(ProtectionReason),
    /// It may be stopped.
    Free(NoProtectionReason),
}

/// What the disk of a task that should be protected holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProtectionReason {
    /// A peer that is or was in the cluster.
    Peer,
    /// Data of an earlier generation that was quarantined.
    QuarantinedData,
}

/// Why a task may be stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NoProtectionReason {
    /// Nothing is here that anybody would miss.
    Empty,
    /// The controller has emptied it.
    Drained,
    /// ECS wants no task at all, and protection would only hold that up.
    NoneWanted,
}

impl fmt::Display for WantedProtection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Protect(ProtectionReason::Peer) => "its disk holds a peer of the cluster",
            Self::Protect(ProtectionReason::QuarantinedData) => {
                "its disk holds data that was quarantined"
            }
            Self::Free(NoProtectionReason::Empty) => "its disk holds nothing",
            Self::Free(NoProtectionReason::Drained) => "the controller has drained it",
            Self::Free(NoProtectionReason::NoneWanted) => "ECS wants no task of this service",
        })
    }
}

/// What one round's observation asks for. `told` is what the ECS API told this task itself.
pub fn wanted_protection(
    task: &TaskId,
    service: &str,
    seen: &Observation,
    told: Option<&WantedService>,
) -> WantedProtection {
    let disk = &seen.disk;
    let in_a_cluster = disk
        .label
        .as_ref()
        // A survivor that goes over has data, and no Raft of its own until it is admitted.
        .is_some_and(|label| label.stage == Stage::Member || label.rejoin.is_some() || disk.joined);
    let holding = match (in_a_cluster, disk.quarantined) {
        (true, _) => ProtectionReason::Peer,
        (false, true) => ProtectionReason::QuarantinedData,
        (false, false) => return WantedProtection::Free(NoProtectionReason::Empty),
    };
    if none_wanted(service, seen, told) {
        return WantedProtection::Free(NoProtectionReason::NoneWanted);
    }
    if is_drained(task, seen) {
        return WantedProtection::Free(NoProtectionReason::Drained);
    }
    WantedProtection::Protect(holding)
}

/// Everybody who knows says that ECS wants no task, and somebody does. One who says otherwise is
/// enough against.
fn none_wanted(service: &str, seen: &Observation, told: Option<&WantedService>) -> bool {
    let others = seen.peers.values().filter_map(|probe| match probe {
        Probe::Task { report, .. } if report.service == service => report.details.wanted.as_ref(),
        _ => None,
    });
    let mut counts = told.into_iter().chain(others).map(|wanted| wanted.tasks);
    counts.next() == Some(0) && counts.all(|tasks| tasks == 0)
}

/// We hold no copy any more, as the cluster's key map says: our own; or, while our Qdrant does not
/// answer, that of a member that leads and whose data was found to be the cluster's.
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
        // What it leaves behind may be quarantined, and with that its peer id is dead from the
        // disk.
        let ours = seen.disk.peer_id.is_none_or(|us| us == leaving.peer);
        leaving.released && leaving.task == *task && ours
    })
}
