//! What one round observed. The input of [`crate::decide`].

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{PeerId, TaskId};
use crate::observed::Observed;
use crate::records::{
    Claim, ClaimOutcome, CleanShutdown, ClusterIdentity, ControllerOrders, DataLabel, MemberRecord,
    NodeReport, StoreIdentity,
};

/// Everything that one round saw.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Observation {
    /// This task's own disk.
    pub disk: Disk,
    /// The store.
    pub store: Observed<Store>,
    /// One DNS answer.
    pub dns: Dns,
    /// Who lives at each address that DNS or the store named. Without our own address.
    pub peers: BTreeMap<IpAddr, Probe>,
    /// Our own Qdrant.
    pub child: Child,
    /// It ends again and again on this disk without a calm run between; the last end, for people.
    pub crash_loop: Option<String>,
}

impl Observation {
    /// This task's peer id: from its Qdrant, or else from the Raft state on its disk.
    pub(crate) fn peer_id(&self) -> Option<PeerId> {
        match &self.child {
            Child::Running(Observed::Known(qdrant)) => Some(qdrant.peer_id),
            _ => self.disk.peer_id,
        }
    }
}

/// This task's own disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Disk {
    /// Our data label; `None` when no generation ever touched this disk.
    pub label: Option<DataLabel>,
    /// Raft state with a term above 0: Qdrant has been a member (docs/qdrant.md).
    pub joined: bool,
    /// At least one collection directory exists. Every peer has one for every collection, so this
    /// is also how a node without shards knows that data exists somewhere.
    pub collections: bool,
    /// Data of an earlier generation was quarantined here.
    pub quarantined: bool,
    /// The peer id in the Raft state, when there is one.
    pub peer_id: Option<PeerId>,
    /// This task was ready before, in an earlier process upon this disk.
    pub served: bool,
    /// The voters in the Raft state.
    pub voters: BTreeSet<PeerId>,
    /// The last committed entry in the Raft state.
    pub commit: Option<u64>,
    /// The term in the Raft state; 0 without one.
    pub term: u64,
    /// The address of this peer in the Raft state.
    pub address: Option<IpAddr>,
    /// Why the Raft state of a member is missing or corrupt. The fields above then describe the last
    /// one that could be read.
    pub raft_damage: Option<String>,
}

impl Disk {
    /// A new disk.
    pub const EMPTY: Self = Self {
        label: None,
        joined: false,
        collections: false,
        quarantined: false,
        peer_id: None,
        served: false,
        voters: BTreeSet::new(),
        commit: None,
        term: 0,
        address: None,
        raft_damage: None,
    };

    /// Whether this peer cannot help to form a quorum, however long the others wait for it.
    pub(crate) fn cannot_vote(&self, current: IpAddr) -> bool {
        self.has_moved(current) || self.raft_damage.is_some()
    }

    /// Whether the other voters know this peer under another address than `current`.
    pub(crate) fn has_moved(&self, current: IpAddr) -> bool {
        self.voters.len() > 1 && self.address.is_some_and(|recorded| recorded != current)
    }
}

/// The store as read in one round. A record that is truncated, or of a newer format, makes the
/// whole store `Unknown`: half a chain is no chain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Store {
    /// Whose store it is; absent in an unused store.
    pub identity: Option<StoreIdentity>,
    /// All generations that have a claim.
    pub generations: BTreeMap<u64, Generation>,
    /// The tasks that heartbeat, ourselves not among them.
    pub members: BTreeMap<TaskId, MemberRecord>,
    /// Our own newest heartbeat was read back in this round.
    pub own_heartbeat_seen: bool,
    /// At least one backup exists, so a lost cluster is restored, not founded anew; `None` where
    /// this was not looked for, which is neither.
    pub backups: Option<bool>,
    /// How the highest formed generation has ended, when it did so in order; `None` also where that was
    /// not looked for.
    pub ended: Option<ReadCleanShutdown>,
}

/// The clean-shutdown record of a generation, and what is left of its final backup.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReadCleanShutdown {
    /// What it says.
    pub end: CleanShutdown,
    /// Its backup has a manifest and no tombstone, and no later one has a manifest.
    pub is_newest: bool,
}

/// One generation in the store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Generation {
    /// The claim.
    pub claim: Claim,
    /// The last heartbeat of the claimant's lease; `None` before the first.
    pub lease: Option<u64>,
    /// How it ended; `None` while undecided.
    pub outcome: Option<ClaimOutcome>,
}

impl Generation {
    /// How this claim was formed. An outcome that names another claim landed late, in a store that
    /// was emptied in between: then this one can never be formed, and nothing else was.
    pub fn formed(&self, number: u64) -> Option<&ClusterIdentity> {
        match &self.outcome {
            Some(ClaimOutcome::Formed(formed))
                if formed.generation.number == number
                    && formed.generation.token == self.claim.token =>
            {
                Some(formed)
            }
            _ => None,
        }
    }
}

impl Store {
    /// The highest formed generation: rule R1.
    pub fn formed(&self) -> Option<&ClusterIdentity> {
        self.highest_formed().map(|(_, formed)| formed)
    }

    fn highest_formed(&self) -> Option<(&Generation, &ClusterIdentity)> {
        self.generations
            .iter()
            .rev()
            .find_map(|(number, generation)| Some((generation, generation.formed(*number)?)))
    }

    /// The stack that the cluster in this store belongs to: that of the highest formed generation,
    /// else the one that made the store.
    pub fn stack(&self) -> Option<&str> {
        match self.highest_formed() {
            Some((generation, _)) => generation.claim.stack.as_deref(),
            None => self.identity.as_ref()?.stack.as_deref(),
        }
    }

    /// The highest claim, when it is still undecided.
    pub fn undecided(&self) -> Option<(u64, &Generation)> {
        let (number, generation) = self.generations.last_key_value()?;
        generation
            .outcome
            .is_none()
            .then_some((*number, generation))
    }

    /// The number that the next claim takes.
    pub fn next_number(&self) -> u64 {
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
    /// An answer arrived; it may be empty or say that the name does not exist.
    Arrived(BTreeSet<IpAddr>),
    /// No answer: time-out, SERVFAIL, refused. For people.
    Failed(String),
}

/// Who lives at an address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(
    clippy::large_enum_variant,
    reason = "a few of them live for one round"
)]
pub enum Probe {
    /// A task of ours answered, and, when it says that it is a member, what its Qdrant's key map
    /// says. Only the key map makes it believed.
    Task {
        /// What the task says of itself.
        report: Box<NodeReport>,
        /// What its Qdrant's replicated key map says.
        cluster_identity: Option<ClusterIdentity>,
        /// What the controller has ordered, as its Qdrant's key map says; `None` where that was not
        /// asked for or could not be read.
        orders: Option<ControllerOrders>,
    },
    /// Somebody is alive there whom we cannot read: 401, 403, an open Qdrant port, another
    /// service, nonsense. For people.
    Opaque(String),
    /// We could not ask there, for a reason of our own: this says nothing of the other side, not even
    /// that it is silent. For people.
    Unasked(String),
    /// Nothing answered on any port; or only a stale record names the address, and the answer
    /// proves that no task of ours is there.
    Silent,
}

/// Our own Qdrant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(
    clippy::large_enum_variant,
    reason = "a few of them live for one round"
)]
pub enum Child {
    /// Not running, and may be started.
    Stopped,
    /// Not running, and the back-off after its last end is not over. For people.
    Resting(String),
    /// Running; what its REST interface says, unknown while it loads or joins.
    Running(Observed<Qdrant>),
}

/// What our own Qdrant says of its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Qdrant {
    /// Its peer id.
    pub peer_id: PeerId,
    /// It leads, and has committed its own first entries: `leader == peer_id`,
    /// `commit >= 2`, and it lists itself (docs/qdrant.md).
    pub leads: bool,
    /// Some leader is known.
    pub has_leader: bool,
    /// It votes.
    pub is_voter: bool,
    /// The peers that it lists.
    pub peers: BTreeSet<PeerId>,
    /// Its consensus thread has ended: it was removed from the cluster, or broke.
    pub consensus_stopped: bool,
    /// Its `/readyz` says 200. Sticky (docs/qdrant.md).
    pub ready: bool,
    /// What its own key map holds under [`crate::records::CLUSTER_IDENTITY_KEY`].
    pub cluster_identity: Observed<Option<ClusterIdentity>>,
    /// The last probe write: committed or not; `None` when none was asked for.
    pub commits: Option<bool>,
    /// The last entry that it knows to be committed.
    pub commit: u64,
    /// What the controller has ordered, as its own key map says.
    pub orders: Observed<ControllerOrders>,
    /// The restore into its generation is finished, as its own key map says: known to be so only
    /// when the record was read and says it. Asked only while the data label says that there is
    /// one.
    pub restored: Observed<bool>,
}
