//! The input of [`crate::decide`]: what one iteration of the reconcile loop observed.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{GenerationId, PeerId, TaskId};
use crate::observed::Observed;
use crate::records::{
    AdmissionAndDrain, Claim, ClaimOutcome, CleanShutdown, ClusterIdentity, DataLabel,
    HeartbeatRecord, NodeReport, StoreIdentity,
};

/// Everything that one iteration observed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Observation {
    /// This task's own disk.
    pub disk: Disk,
    /// The records in the shared store.
    pub store: Observed<Store>,
    /// The result of this iteration's DNS lookup.
    pub dns: Dns,
    /// The probe result for each address found in DNS or the store, excluding this task's own.
    pub probes: BTreeMap<IpAddr, Probe>,
    /// The tasks that ECS has reported as STOPPED on Fargate. Of any other task, nothing is known.
    pub stopped_tasks: BTreeSet<TaskId>,
    pub qdrant_process: QdrantProcess,
    /// A description of Qdrant's last exit, if it is in a crash loop on this disk.
    pub crash_loop_last_exit: Option<String>,
}

impl Observation {
    /// The tasks that have a heartbeat record, but do not respond at its address.
    pub fn silent_tasks(&self) -> impl Iterator<Item = (&TaskId, &HeartbeatRecord)> {
        let records = self
            .store
            .known()
            .into_iter()
            .flat_map(|store| &store.heartbeat_records);
        records.filter(|(task, record)| {
            !matches!(self.probes.get(&record.address), Some(Probe::Reported { report, .. }) if report.task == **task)
        })
    }

    /// This task's peer id: from its Qdrant, or else from the Raft state on its disk.
    pub(crate) fn peer_id(&self) -> Option<PeerId> {
        match &self.qdrant_process {
            QdrantProcess::Running(Observed::Known(qdrant)) => Some(qdrant.peer_id),
            _ => self.disk.peer_id,
        }
    }
}

/// This task's own disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Disk {
    /// The record of which generation the data belongs to; `None` if no generation has used this disk.
    pub label: Option<DataLabel>,
    /// Whether the Raft term on disk is above 0, which shows that Qdrant has been a member (conformance.rs).
    pub has_joined_raft: bool,
    /// At least one collection directory exists. Every peer has a directory for every collection, so even a node
    /// without shards can tell that the cluster holds data.
    pub has_collections: bool,
    /// Whether data from an earlier generation is quarantined on this disk.
    pub has_quarantined_data: bool,
    /// The peer id in the Raft state, when there is one.
    pub peer_id: Option<PeerId>,
    /// Whether an earlier entrypoint process that used this disk became ready.
    pub was_ready: bool,
    /// The voters in the Raft state.
    pub voters: BTreeSet<PeerId>,
    /// The last committed entry in the Raft state.
    pub commit_index: Option<u64>,
    /// The last applied entry in the Raft state.
    pub applied_index: Option<u64>,
    /// The term in the Raft state; 0 if there is no Raft state.
    pub term: u64,
    /// The address of this peer in the Raft state.
    pub own_address_in_raft: Option<IpAddr>,
    /// Why a member's Raft state on disk is missing or corrupt. The other Raft fields then describe the last state that
    /// could be read.
    pub raft_damage: Option<String>,
}

impl Disk {
    /// The state of a disk that Qdrant has never used.
    pub const EMPTY: Self = Self {
        label: None,
        has_joined_raft: false,
        has_collections: false,
        has_quarantined_data: false,
        peer_id: None,
        was_ready: false,
        voters: BTreeSet::new(),
        commit_index: None,
        applied_index: None,
        term: 0,
        own_address_in_raft: None,
        raft_damage: None,
    };

    /// Whether this peer cannot help form a quorum, no matter how long the other peers wait for it.
    pub(crate) fn cannot_vote(&self, current: IpAddr) -> bool {
        self.has_address_changed(current) || self.raft_damage.is_some()
    }

    /// Whether the other voters know this peer by an address other than `current`.
    pub(crate) fn has_address_changed(&self, current: IpAddr) -> bool {
        self.voters.len() > 1
            && self
                .own_address_in_raft
                .is_some_and(|recorded| recorded != current)
    }
}

/// The store as read in one iteration. A single truncated record, or one in a newer format, makes the whole store
/// `Unknown`, because an incomplete chain of generations cannot be trusted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Store {
    /// The store's owner; `None` in an unused store.
    pub identity: Option<StoreIdentity>,
    /// All generations that have a claim.
    pub generations: BTreeMap<u64, Generation>,
    /// The heartbeat records of all other tasks.
    pub heartbeat_records: BTreeMap<TaskId, HeartbeatRecord>,
    /// This task's latest heartbeat was read back in this iteration.
    pub own_heartbeat_seen: bool,
    /// Whether any backup exists, in which case a lost cluster is restored instead of starting empty. `None` if this
    /// was not checked.
    pub has_backups: Option<bool>,
    /// There is no backup, but a write log, from which a lost cluster is restored too. False if this was not checked.
    pub has_only_write_log: bool,
    /// The answer to [`crate::decision::Decision::read_log_after`]; `None` until the log has been read.
    pub log_end: Option<Observed<LogPosition>>,
    /// The store has restic snapshots, but no backup's manifest and no formed generation. False if this was not checked.
    pub has_bare_repository: bool,
    /// The clean-shutdown record of the highest formed generation; `None` if there is none or it was not checked.
    pub clean_shutdown: Option<ObservedCleanShutdown>,
    /// An operator has chosen the backup to restore after the loss of the highest formed generation, and there has been
    /// no backup since. False if this was not checked.
    pub has_restore_choice: bool,
}

/// A place in one generation's Raft log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LogPosition {
    pub generation: GenerationId,
    pub index: u64,
}

/// A generation's clean-shutdown record, with the current state of its final backup.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ObservedCleanShutdown {
    /// The clean-shutdown record as read from the store.
    pub record: CleanShutdown,
    /// The final backup has a manifest and no tombstone, and no later backup has a manifest.
    pub is_final_backup_newest: bool,
}

/// One generation in the store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Generation {
    /// The claim that reserved this generation number.
    pub claim: Claim,
    /// The last heartbeat of the claimant's lease; `None` before the first.
    pub lease_heartbeat: Option<u64>,
    /// The claim's outcome; `None` while the claim is open.
    pub outcome: Option<ClaimOutcome>,
}

impl Generation {
    /// Returns the cluster identity if this claim was formed. An outcome that names another claim is a late write from
    /// before the store was wiped. It means that this claim can never be formed.
    pub fn identity_if_formed(&self, number: u64) -> Option<&ClusterIdentity> {
        match &self.outcome {
            Some(ClaimOutcome::GenerationFormed(formed))
                if formed.generation.number == number
                    && formed.generation.claim_token == self.claim.token =>
            {
                Some(formed)
            }
            _ => None,
        }
    }
}

impl Store {
    /// The identity of the highest formed generation, which is the current cluster (R1).
    pub fn current_cluster_identity(&self) -> Option<&ClusterIdentity> {
        self.highest_formed().map(|(_, formed)| formed)
    }

    /// The identity of exactly this generation, if it was formed and its records are intact.
    pub fn identity_of(&self, id: &GenerationId) -> Option<&ClusterIdentity> {
        let formed = self
            .generations
            .get(&id.number)?
            .identity_if_formed(id.number)?;
        (formed.generation == *id).then_some(formed)
    }

    fn highest_formed(&self) -> Option<(&Generation, &ClusterIdentity)> {
        self.generations
            .iter()
            .rev()
            .find_map(|(number, generation)| {
                Some((generation, generation.identity_if_formed(*number)?))
            })
    }

    /// The deployment stack that owns this store's cluster: the stack of the highest formed generation, or else the
    /// one that created the store.
    pub fn owning_stack(&self) -> Option<&str> {
        match self.highest_formed() {
            Some((generation, _)) => generation.claim.deployment_stack.as_deref(),
            None => self.identity.as_ref()?.deployment_stack.as_deref(),
        }
    }

    /// The highest claimed generation and its number, if that claim has no outcome yet.
    pub fn open_claim(&self) -> Option<(u64, &Generation)> {
        let (number, generation) = self.generations.last_key_value()?;
        generation
            .outcome
            .is_none()
            .then_some((*number, generation))
    }

    pub fn next_generation_number(&self) -> u64 {
        self.generations
            .last_key_value()
            .map_or(1, |(number, _)| number.saturating_add(1))
    }
}

/// One DNS answer for the service's name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Dns {
    /// No name is configured (single node).
    NotConfigured,
    /// The lookup returned these addresses. The set is empty if there are none or the name does not exist.
    Resolved(BTreeSet<IpAddr>),
    /// The lookup timed out, returned SERVFAIL or was refused. Holds the error message.
    Failed(String),
}

/// The result of probing one address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(
    clippy::large_enum_variant,
    reason = "only a few values exist, and only for one iteration"
)]
pub enum Probe {
    /// An entrypoint returned a node report. It counts as a confirmed member only if its cluster metadata holds a
    /// cluster identity.
    Reported {
        /// The node report that the task returned.
        report: Box<NodeReport>,
        /// The cluster identity in the probed task's cluster metadata. Read only if the task reports being a member.
        cluster_identity: Option<ClusterIdentity>,
        /// The permission and drain order in the probed task's cluster metadata; `None` if they were not read.
        orders: Option<AdmissionAndDrain>,
    },
    /// Something is running at the address but gave no valid node report: a 401 or 403, an open Qdrant port, another
    /// service or a malformed response. Holds a description.
    Inconclusive(String),
    /// The address accepts connections, but neither an entrypoint nor Qdrant responds. A task may be there with its data,
    /// so this is as inconclusive, except to the failure detector, which needs a second signal anyway.
    Frozen(String),
    /// The probe failed for a local reason, so nothing is known about the address, not even that it is unreachable.
    /// Holds the error message.
    FailedLocally(String),
    /// No port responded. Also used if only a stale record names the address and the response proves that no
    /// entrypoint runs there.
    Unreachable,
}

/// The state of the local Qdrant process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(
    clippy::large_enum_variant,
    reason = "only a few values exist, and only for one iteration"
)]
pub enum QdrantProcess {
    /// Qdrant is not running, and may be started.
    Stopped,
    /// Qdrant is not running, and the restart backoff has not elapsed. Holds a description of the last exit.
    Backoff(String),
    /// Qdrant is running. Holds the status from its REST API, which is unknown while Qdrant loads or joins.
    Running(Observed<Qdrant>),
}

/// The cluster status reported by the local Qdrant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Qdrant {
    pub peer_id: PeerId,
    /// Whether the local Qdrant is the Raft leader and has committed its first entries: `leader == peer_id`,
    /// `commit >= 2`, and it lists itself as a peer (conformance.rs).
    pub is_leader: bool,
    /// Whether the local Qdrant knows of a Raft leader, which may be itself.
    pub has_leader: bool,
    /// Whether the local Qdrant is a Raft voter, as opposed to a learner.
    pub is_voter: bool,
    /// The peers in the local Qdrant's Raft configuration.
    pub peers: BTreeSet<PeerId>,
    /// Whether Qdrant's consensus thread has exited, either on removal from the cluster or on an error.
    pub consensus_stopped: bool,
    /// Whether Qdrant's own `/readyz` returns 200. Once it does, it keeps returning 200 (conformance.rs).
    pub ready: bool,
    /// The value of [`crate::records::CLUSTER_IDENTITY_KEY`] in the local Qdrant's cluster metadata.
    pub cluster_identity: Observed<Option<ClusterIdentity>>,
    /// Whether the last probe write, which tests that Raft works, committed; `None` if none was requested.
    pub can_commit: Option<bool>,
    pub commit_index: u64,
    /// The controller's current permission and drain order, from the local Qdrant's cluster metadata.
    pub admission_and_drain: Observed<AdmissionAndDrain>,
    /// Whether the cluster metadata records that the restore into this generation has finished. Read only while the
    /// on-disk `restore` flag is set.
    pub is_restore_finished: Observed<bool>,
}
