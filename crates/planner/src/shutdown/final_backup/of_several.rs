//! Decides when several tasks that stop together can make one final backup, and which of them makes it.
//!
//! Each task restarts Qdrant closed to clients but open to its peers. Once all are closed, no more writes are
//! acknowledged. The leader then makes a normal backup. The write fence (patch 0005) ensures that every Active replica
//! has every acknowledged write.
//!
//! No clean-shutdown record is written, because no task can be sure that the others have really stopped.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;

use crate::ids::{PeerId, TaskId};
use crate::membership::evidence::other_members;
use crate::observation::{Observation, Probe, QdrantProcess};
use crate::observed::Observed;
use crate::records::NodeReport;
use crate::settings::Settings;
use crate::shutdown::hand_over::{capped_heartbeat_interval, is_out_of_cluster};

/// The final backup proceeds without an unreachable peer after this many `short_wait` periods, since that peer may have
/// had a shorter stop timeout. A member that is still serving after the same time is assumed not to be stopping.
const GRACE_WAITS: u32 = 2;
/// Used instead of `GRACE_WAITS` while the probe of any address is inconclusive, because the unreachable peer may be at
/// that address.
const GRACE_WAITS_IN_DOUBT: u32 = 4;

/// Tracks how long each peer has been unreachable, or has kept serving, during a shared shutdown.
#[derive(Clone, Debug, Default)]
pub struct SharedShutdownTracker {
    unreachable: BTreeMap<PeerId, Duration>,
    serving: BTreeMap<PeerId, Duration>,
}

/// A stopping node whose Qdrant no longer accepts client requests, but is still open to its peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeClosedToClients {
    pub task: TaskId,
    /// The node's peer URI.
    pub uri: String,
}

/// The nodes that take part in the final backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Participants {
    /// The nodes that are closed to clients, including this one.
    pub peers: BTreeMap<PeerId, NodeClosedToClients>,
    /// The peers left out. Writes that only they acknowledged may be missing from the backup.
    pub excluded_peers: BTreeSet<PeerId>,
}

/// What a task does next during a shared shutdown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SharedBackupDecision {
    /// This task makes the backup with these participants.
    MakeBackup(Participants),
    /// A precondition is not met yet.
    Wait(SharedBackupWaitReason),
    /// This peer has been removed from the cluster after all, so the cluster no longer needs its data.
    RemovedFromCluster,
    /// The given member keeps serving clients, so the cluster is not shutting down and needs no final backup.
    ClusterContinues(PeerId),
    /// The only other peer is dead, so there is no quorum. This peer backs up as much as it can on its own. Holds this
    /// peer's id.
    OnlyOtherPeerDead(PeerId),
}

#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum SharedBackupWaitReason {
    /// The local Qdrant has not responded since its restart.
    #[display("the local Qdrant has not responded since its restart")]
    QdrantStarting,
    /// This node is not the leader, and only the leader makes the backup.
    #[display("the local Qdrant is not the leader")]
    NotLeader,
    /// Clients may still be able to write to the given peer.
    #[display("clients may still reach peer {_0}")]
    PeerOpenToClients(PeerId),
    /// The given peer is not responding yet.
    #[display("peer {_0} is not responding")]
    PeerUnreachable(PeerId),
}

impl SharedShutdownTracker {
    /// Decides what this task does next. `passed` is the time since the previous call, and `own` describes this node.
    pub fn decide(
        &mut self,
        settings: &Settings,
        observation: &Observation,
        own: NodeClosedToClients,
        passed: Duration,
    ) -> SharedBackupDecision {
        let us = observation.peer_id();
        if us.is_some_and(|us| is_out_of_cluster(settings, observation, us))
            || is_removed(&observation.qdrant_process)
        {
            return SharedBackupDecision::RemovedFromCluster;
        }
        let others: BTreeMap<PeerId, &NodeReport> = other_members(settings, observation)
            .filter_map(|report| Some((report.peer_id?, report)))
            .collect();
        // Include members that the local Qdrant does not list, because they may be joining.
        let serves = |report: &&NodeReport| {
            report.details.is_admitted_to_serve && !report.details.is_stopping
        };
        let serving = others.iter().filter(|(_, report)| serves(report));
        self.serving = count(&self.serving, serving.map(|(peer, _)| *peer), passed);
        let grace_period = capped_heartbeat_interval(settings) * GRACE_WAITS;
        if let Some((peer, _)) = self
            .serving
            .iter()
            .find(|(_, so_far)| **so_far >= grace_period)
        {
            return SharedBackupDecision::ClusterContinues(*peer);
        }
        let QdrantProcess::Running(Observed::Known(qdrant)) = &observation.qdrant_process else {
            return SharedBackupDecision::Wait(SharedBackupWaitReason::QdrantStarting);
        };
        let us = qdrant.peer_id;
        let unreachable = qdrant.peers.iter().copied();
        let unreachable = unreachable.filter(|peer| *peer != us && !others.contains_key(peer));
        self.unreachable = count(&self.unreachable, unreachable, passed);
        let doubt = |probe: &Probe| {
            matches!(
                probe,
                Probe::Inconclusive(_) | Probe::Frozen(_) | Probe::FailedLocally(_)
            )
        };
        let grace_period = match observation.probes.values().any(doubt) {
            true => capped_heartbeat_interval(settings) * GRACE_WAITS_IN_DOUBT,
            false => grace_period,
        };
        // A task that has never been ready gets no traffic from the load balancer.
        let is_new = |report: &NodeReport| {
            !report.details.is_admitted_to_serve && !report.details.is_stopping
        };
        let mut others_open = others.iter().filter(|(_, report)| {
            report.details.closed_to_clients_for_ms.is_none() && !is_new(report)
        });
        // Check for peers that still accept clients first: they block the backup whichever node is the leader.
        if let Some((peer, _)) = others_open.next() {
            return SharedBackupDecision::Wait(SharedBackupWaitReason::PeerOpenToClients(*peer));
        }
        if !qdrant.is_leader || qdrant.can_commit == Some(false) {
            // With two peers, the other may have committed its own removal and exited before this one learned of it.
            // With more peers, the others may have committed changes that are unknown here.
            let of_two = qdrant.peers.len() == 2 && others.is_empty();
            let dead = !self.unreachable.is_empty()
                && self.unreachable.values().all(|s| *s >= grace_period);
            return match of_two && dead {
                true => SharedBackupDecision::OnlyOtherPeerDead(us),
                false => SharedBackupDecision::Wait(SharedBackupWaitReason::NotLeader),
            };
        }
        let mut peers = BTreeMap::from([(us, own)]);
        let mut excluded_peers = BTreeSet::new();
        for (peer, report) in others {
            match report.details.closed_to_clients_for_ms {
                None => drop(excluded_peers.insert(peer)),
                Some(_) if !report.is_serving => {
                    return SharedBackupDecision::Wait(SharedBackupWaitReason::PeerUnreachable(
                        peer,
                    ));
                }
                Some(_) => {
                    let shut = NodeClosedToClients {
                        task: report.task.clone(),
                        uri: report.peer_uri.clone(),
                    };
                    peers.insert(peer, shut);
                }
            }
        }
        if let Some((peer, _)) = self
            .unreachable
            .iter()
            .find(|(_, so_far)| **so_far < grace_period)
        {
            return SharedBackupDecision::Wait(SharedBackupWaitReason::PeerUnreachable(*peer));
        }
        excluded_peers.extend(self.unreachable.keys());
        SharedBackupDecision::MakeBackup(Participants {
            peers,
            excluded_peers,
        })
    }
}

/// Whether the local Qdrant has applied its own removal: it lists no other peers and its consensus has stopped.
fn is_removed(child: &QdrantProcess) -> bool {
    match child {
        QdrantProcess::Running(Observed::Known(qdrant)) => {
            qdrant.consensus_stopped && qdrant.peers.iter().all(|peer| *peer == qdrant.peer_id)
        }
        _ => false,
    }
}

/// Advances the timers of the peers in `now`, and drops those of all other peers.
fn count(
    before: &BTreeMap<PeerId, Duration>,
    now: impl Iterator<Item = PeerId>,
    passed: Duration,
) -> BTreeMap<PeerId, Duration> {
    let so_far = |peer| {
        before
            .get(&peer)
            .map(|lasted| lasted.saturating_add(passed))
    };
    now.map(|peer| (peer, so_far(peer).unwrap_or_default()))
        .collect()
}
