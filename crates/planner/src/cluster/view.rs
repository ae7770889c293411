//! The cluster state that the controller observed in one iteration.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use derive_more::Display;

use crate::cluster::lineage::CopyLineagesByShard;
use crate::cluster::liveness::Liveness;
use crate::cluster::missing_writes::{MissingData, ReplicaComparisonResult};
use crate::ids::{PeerId, TaskId};
use crate::names::{CollectionName, ShardId, ShardRef, Zone};
use crate::observed::Observed;
use crate::records::write_log::Millis;
use crate::records::{AdmissionAndDrain, NodeDetails, NodeState, ScaleInProtectionState};

/// The cluster state observed in one iteration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    /// The peer on the controller's own task.
    pub local_peer: PeerId,
    /// Whether a test write committed in this iteration: the only proof that consensus works (conformance.rs).
    pub can_commit: Observed<bool>,
    /// Set while the controller is paused.
    pub paused: Option<Pause>,
    /// The service's desired task count.
    pub desired_tasks: Option<usize>,
    /// Every Raft member, by id.
    pub peers: BTreeMap<PeerId, Peer>,
    pub peer_status_age: Duration,
    /// Every collection. Unknown when the list itself could not be read.
    pub collections: Observed<BTreeMap<CollectionName, Observed<Collection>>>,
    /// Shards that are recorded as lost.
    pub lost_shards: BTreeSet<ShardRef>,
    /// The state of the ECS service, and the controller's current permission and drain order.
    pub service: ServiceView,
}

/// Everything beyond Qdrant's own state: the ECS deployment, the current permission and drain order, and tasks that
/// have not joined.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceView {
    /// The target task definition as `family:revision`, if known.
    pub desired_revision: Option<String>,
    pub primary_deployment_id: Option<String>,
    /// The desired count comes from the ECS API. Otherwise it comes from a task's configuration at startup, which
    /// goes stale when the service is scaled.
    pub is_desired_count_from_ecs: bool,
    /// ECS has no capacity to start a task of the target revision until another task stops.
    pub ecs_cannot_start_task: bool,
    /// Whether the cluster has reached its initial size. Until then, tasks join without waiting for permission.
    pub reached_initial_size: bool,
    /// The permission and the drain order that the controller has currently issued.
    pub admission_and_drain: AdmissionAndDrain,
    /// The error if `orders` could not be read. No permission or drain order is then written or cleared.
    pub admission_and_drain_error: Option<String>,
    /// Reachable tasks that are not Raft members.
    pub non_member_tasks: BTreeMap<TaskId, NonMemberTask>,
    /// The peers that keep their data in this generation, if it began with a quorum recovery. Some may not have
    /// rejoined yet.
    pub quorum_recovery_survivors: BTreeSet<PeerId>,
    /// Peers that are not in Raft but on which Qdrant still lists replicas, each with how long this has lasted on the
    /// local clock.
    pub replica_holders_outside_raft: BTreeMap<PeerId, Duration>,
    /// The peers that do not respond, also those that are no longer in Raft.
    pub silent_peers: BTreeMap<PeerId, SilentPeer>,
    /// The time up to which the store has each shard's writes, when that was last checked.
    pub log_reach: Arc<BTreeMap<ShardRef, Millis>>,
    /// The extra replicas that the controller created to replace unreachable ones.
    pub extra_replicas: ExtraReplicas,
    /// Which replicas were copied from each other since their shard was last found equal.
    pub lineages: CopyLineagesByShard,
    /// Collections whose replication factor is a cached value, because Qdrant is not reporting it now.
    pub collections_with_cached_factor: BTreeSet<CollectionName>,
    /// A backup is being planned or is running. It needs its source replicas until it ends, so optional moves and
    /// drops wait.
    pub backing_up: bool,
    /// The replica that backups read of each shard, as far as this leader knows.
    pub backup_sources: Arc<BTreeMap<ShardRef, PeerId>>,
    /// Disaster recovery has not finished, so no task can become ready.
    pub is_restoring: bool,
    /// Disaster recovery is restoring collections that are cheap to move afterward, so optional moves wait.
    pub defers_rebalancing: bool,
}

impl ServiceView {
    /// Whether this task is outdated, so that the primary deployment will replace it; `None` while a revision is
    /// unknown.
    pub(crate) fn is_task_outdated(&self, task: &NodeDetails) -> Option<bool> {
        let other_revision = task.revision.as_ref()? != self.desired_revision.as_ref()?;
        let own = task
            .desired_service
            .as_ref()
            .and_then(|desired| desired.deployments.as_ref());
        let ids = own.zip(self.primary_deployment_id.as_ref());
        Some(other_revision || ids.is_some_and(|(ids, primary)| ids.own != *primary))
    }
}

/// What is known of a peer that does not respond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SilentPeer {
    /// ECS reports its task as stopped, or that task has quarantined the peer's data.
    pub cannot_return: bool,
    /// [`NodeDetails::log_due`] in its last report.
    pub log_due: Option<Millis>,
}

/// A reachable task that is not a Raft member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NonMemberTask {
    /// The task's membership state.
    pub state: NodeState,
    pub zone: Option<Zone>,
    /// The peer id stored on the task's disk, if any.
    pub peer_id: Option<PeerId>,
    /// The details from the task's node report.
    pub details: NodeDetails,
}

/// A request to pause the controller, so that it makes no changes to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pause {
    /// The operator or job that requested the pause.
    pub requested_by: String,
    pub reason: String,
}

/// A Raft member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Whether the peer is alive, hung, dead, or unreachable but not confirmed dead.
    pub liveness: Liveness,
    /// The peer's Availability Zone, once it has reported one.
    pub zone: Option<Zone>,
    /// True for a Raft voter, false for a learner.
    pub voter: bool,
    /// The peer's URI in Raft.
    pub uri: String,
    /// The peer is being drained: its replicas are moved away and it receives no new ones.
    pub draining: bool,
    /// The peer's task, once it has responded.
    pub task: Option<TaskId>,
    /// The details from the task's latest node report.
    pub details: NodeDetails,
}

/// An operation that changes a collection's replicas without the controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollectionOperation {
    /// Qdrant changes the number of shards.
    Resharding,
    /// The entrypoint loads the replicas from a backup. They are not Active yet, or may still be empty.
    Restore,
    /// A user recovers the collection from one of Qdrant's snapshots.
    SnapshotRecovery,
}

/// A collection's replica placement and transfers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Collection {
    /// The replication factor in the collection's configuration.
    pub replication_factor: u32,
    /// The operation during which the controller leaves the collection alone, if any.
    pub running_operation: Option<CollectionOperation>,
    pub shards: BTreeMap<ShardId, Shard>,
    /// All shard transfers in progress, including those that the controller did not start.
    pub transfers: Vec<Transfer>,
}

/// A shard and its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shard {
    /// The user's shard key, with custom sharding.
    pub key: Option<String>,
    /// The replicas, by the peer that holds each.
    pub replicas: BTreeMap<PeerId, Replica>,
}

/// One replica of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The replica state in consensus.
    pub state: ReplicaState,
    /// The disk space that the replica occupies, once it is measured and included in its task's disk usage.
    pub disk_bytes: Option<u64>,
    /// An estimate of the memory that the replica needs, excluding the page cache.
    pub estimated_memory_bytes: Option<u64>,
    /// How long the replica has been in a state other than Active, measured on the local clock; zero if it is Active.
    pub inactive_for: Duration,
    /// The data that this replica is known to be missing compared with the others.
    pub missing_data: Option<MissingData>,
}

/// A replica state, reduced to what the planner distinguishes.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum ReplicaState {
    /// Fully synchronized and serving reads and writes.
    Active,
    /// Part of a new shard. It receives every write, and its peer activates it without a transfer.
    Initializing,
    /// It has missed writes, and only a transfer activates it.
    Dead,
    /// Any other state, including those that this version does not know.
    Other(String),
}

impl ReplicaState {
    /// Parses Qdrant's name for a replica state.
    pub fn parse(name: &str) -> Self {
        match name {
            "Active" => Self::Active,
            "Initializing" => Self::Initializing,
            "Dead" => Self::Dead,
            other => Self::Other(other.to_owned()),
        }
    }
}

/// A transfer of a shard from one peer to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    pub shard: ShardId,
    pub from: PeerId,
    pub to: PeerId,
    /// True if the source keeps its replica, false for a move.
    pub keeps_source: bool,
    /// True if the transfer copies files (a snapshot) rather than streaming points.
    pub is_snapshot: bool,
    /// How long the transfer has shown no progress, by the local clock.
    pub stalled_for: Duration,
}

impl Replica {
    pub fn is_active(&self) -> bool {
        self.state == ReplicaState::Active
    }
}

impl Shard {
    /// Whether the replica on `peer` is missing data while a peer that is not dead has a complete Active replica.
    /// Using this replica as a source, or keeping only this one, would lose that data.
    pub(crate) fn has_more_complete_replica(&self, view: &ClusterView, peer: PeerId) -> bool {
        let complete = |replica: &Replica| replica.missing_data.is_none();
        let incomplete = self
            .replicas
            .get(&peer)
            .is_some_and(|replica| !complete(replica));
        let mut others = self.replicas.iter().filter(|(other, _)| **other != peer);
        incomplete
            && others.any(|(other, replica)| {
                replica.is_active() && complete(replica) && !view.is_dead(*other)
            })
    }
}

impl ClusterView {
    pub fn readable_collections(&self) -> impl Iterator<Item = (&CollectionName, &Collection)> {
        let all = self.collections.known().into_iter().flatten();
        all.filter_map(|(name, collection)| Some((name, collection.known()?)))
    }

    /// The given collection, if it could be read.
    pub fn collection(&self, name: &CollectionName) -> Option<&Collection> {
        self.collections.known()?.get(name)?.known()
    }

    /// The given shard, if its collection could be read.
    pub fn shard(&self, shard: &ShardRef) -> Option<&Shard> {
        self.collection(&shard.collection)?.shards.get(&shard.shard)
    }

    /// Whether a task that responds is reading a replica for a backup.
    pub fn has_running_upload(&self) -> bool {
        let mut peers = self.peers.values();
        peers.any(|it| it.liveness == Liveness::Alive && it.details.running_upload.is_some())
    }

    /// The transfers in progress in all collections that could be read.
    pub fn transfers(&self) -> impl Iterator<Item = (&CollectionName, &Transfer)> {
        let all = self.readable_collections();
        all.flat_map(|(name, collection)| {
            collection
                .transfers
                .iter()
                .map(move |transfer| (name, transfer))
        })
    }

    /// The first read error for the collection list or a collection, if any.
    pub fn first_read_error(&self) -> Option<ReadError<'_>> {
        match &self.collections {
            Observed::Unknown(why) => Some((None, why)),
            Observed::Known(all) => all.iter().find_map(|(name, collection)| match collection {
                Observed::Unknown(why) => Some((Some(name), why.as_str())),
                Observed::Known(_) => None,
            }),
        }
    }

    /// Treats an Active replica as not Active if its node could not load it. It needs a transfer immediately, because
    /// Qdrant repairs such a replica only after a write has failed on it.
    pub fn treat_unloaded_as_inactive(&mut self) {
        let Observed::Known(all) = &mut self.collections else {
            return;
        };
        for (peer, member) in &self.peers {
            for name in &member.details.health.replicas_failed_to_load {
                if let Some(Observed::Known(collection)) = all.get_mut(&name.collection)
                    && let Some(shard) = collection.shards.get_mut(&name.shard)
                    && let Some(replica) = shard.replicas.get_mut(peer).filter(|it| it.is_active())
                {
                    replica.state = ReplicaState::Other("Unloaded".to_owned());
                    replica.inactive_for = Duration::MAX;
                }
            }
        }
    }

    /// Excludes a collection from repairs if a user is recovering it from a snapshot, that is, if `peer` runs more
    /// snapshot recoveries on it than it has incoming transfers.
    pub fn flag_snapshot_recoveries(
        &mut self,
        name: &CollectionName,
        peer: PeerId,
        running: usize,
    ) {
        if let Some(collection) = self.collection_mut(name) {
            let incoming = collection.transfers.iter().filter(|it| it.to == peer);
            if running > incoming.count() {
                collection
                    .running_operation
                    .get_or_insert(CollectionOperation::SnapshotRecovery);
            }
        }
    }

    /// Excludes a collection from repairs while it is being restored from a backup.
    pub fn flag_collection_restoring(&mut self, name: &CollectionName) {
        if let Some(collection) = self.collection_mut(name) {
            collection.running_operation = Some(CollectionOperation::Restore);
        }
    }

    pub(crate) fn collection_mut(&mut self, name: &CollectionName) -> Option<&mut Collection> {
        let Observed::Known(all) = &mut self.collections else {
            return None;
        };
        match all.get_mut(name)? {
            Observed::Known(collection) => Some(collection),
            Observed::Unknown(_) => None,
        }
    }

    pub(crate) fn live_peer_of_task(&self, task: &TaskId) -> Option<(PeerId, &Peer)> {
        let mut peers = self.peers.iter();
        let peer =
            peers.find(|(_, p)| p.liveness == Liveness::Alive && p.task.as_ref() == Some(task))?;
        Some((*peer.0, peer.1))
    }

    /// The desired task count, if it is reliable enough to enforce: it comes from ECS, or from the newest task during a
    /// rolling update. Without the ECS API, extra tasks are assumed to be a scale-out if all tasks have the same
    /// revision.
    pub fn reliable_desired_task_count(&self) -> Option<usize> {
        let peers = self
            .peers
            .values()
            .filter(|p| !p.liveness.is_dead())
            .map(|p| &p.details);
        let outside = self
            .service
            .non_member_tasks
            .values()
            .map(|task| &task.details);
        let revisions: BTreeSet<_> = peers
            .chain(outside)
            .filter_map(|s| s.revision.as_ref())
            .collect();
        self.desired_tasks
            .filter(|_| self.service.is_desired_count_from_ecs || revisions.len() > 1)
    }

    /// The number of tasks that ECS may count as healthy, whether or not they are Raft members.
    pub(crate) fn ready_task_count(&self) -> usize {
        let peers = self.peers.values().filter(|p| p.may_be_ready()).count();
        let outside = self.service.non_member_tasks.values();
        peers
            + outside
                .filter(|task| task.details.is_admitted_to_serve)
                .count()
    }

    /// Whether this peer's Qdrant responds.
    pub fn is_alive(&self, peer: PeerId) -> bool {
        matches!(self.liveness(peer), Some(Liveness::Alive))
    }

    /// Whether this peer is confirmed dead, rather than merely unreachable.
    pub fn is_dead(&self, peer: PeerId) -> bool {
        self.liveness(peer).is_some_and(Liveness::is_dead)
    }

    /// This peer's liveness; `None` if it is not a Raft member.
    pub fn liveness(&self, peer: PeerId) -> Option<&Liveness> {
        self.peers.get(&peer).map(|peer| &peer.liveness)
    }
}

/// A read error: the collection (`None` for the collection list) and the reason.
pub type ReadError<'a> = (Option<&'a CollectionName>, &'a str);

impl Peer {
    /// Whether the peer is a live voter that is neither draining nor shutting down. Only such *eligible* peers count
    /// toward the desired replica count and receive new replicas.
    pub fn is_eligible_for_replicas(&self) -> bool {
        self.liveness == Liveness::Alive
            && self.voter
            && !self.draining
            && !self.details.is_stopping
    }

    /// Whether the peer is alive and either holds data or is ready. This excludes a peer that has only just joined.
    pub fn is_alive_with_data_or_ready(&self, holds: bool) -> bool {
        self.liveness == Liveness::Alive && (self.details.is_admitted_to_serve || holds)
    }

    /// Whether ECS may count this peer's task as healthy. A ready task passes its health checks while its Qdrant hangs
    /// or our probes fail, so it counts until it is dead. So does one that has never responded to this node.
    pub(crate) fn may_be_ready(&self) -> bool {
        !self.liveness.is_dead() && (self.details.is_admitted_to_serve || self.task.is_none())
    }

    /// Whether ECS has confirmed task protection for the peer's task.
    pub(crate) fn has_task_protection(&self) -> bool {
        self.details.scale_in_protection == Some(ScaleInProtectionState::Active)
    }

    /// Whether the peer is alive and shutting down.
    pub fn is_stopping(&self) -> bool {
        self.liveness == Liveness::Alive && self.details.is_stopping
    }
}

/// The number of consecutive comparisons that must find a shard's replicas identical before an extra one is dropped.
const REQUIRED_MATCHES: usize = 2;

/// The shards for which the controller created extra replicas.
pub type ExtraReplicas = BTreeMap<ShardRef, ExtraReplicaCount>;

/// A shard's extra replicas, and the progress of the comparisons required before one is dropped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExtraReplicaCount {
    /// The number of extra replicas that the controller created.
    pub replicas: usize,
    /// The peers whose replicas were last found identical.
    holders: BTreeSet<PeerId>,
    /// The number of consecutive comparisons that found the replicas identical while the shard stayed healthy.
    agreed: usize,
}

impl ExtraReplicaCount {
    /// A count of extra replicas that have not been compared yet.
    pub fn of(replicas: usize) -> Self {
        Self {
            replicas,
            ..Self::default()
        }
    }

    /// Whether enough consecutive comparisons found all current replicas identical.
    pub fn are_confirmed_equal(&self, shard: &Shard) -> bool {
        self.agreed >= REQUIRED_MATCHES && self.holders.iter().eq(shard.replicas.keys())
    }

    /// Records the shard's health and the result of a comparison, if one ran.
    pub(crate) fn record_comparison(
        &mut self,
        complete: bool,
        found: Option<&ReplicaComparisonResult>,
    ) {
        let agree = |found: &ReplicaComparisonResult| found.values().all(Option::is_none);
        let again =
            |found: &ReplicaComparisonResult| agree(found) && self.holders.iter().eq(found.keys());
        if !complete || !found.is_none_or(again) {
            self.agreed = 0;
        }
        if let Some(found) = found.filter(|found| complete && agree(found)) {
            self.holders = found.keys().copied().collect();
            self.agreed += 1;
        }
    }
}
