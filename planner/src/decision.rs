//! The decision of one round: what to do, and why. The output of [`crate::decide`].

mod alarm;
mod fault;
mod reason;

pub use alarm::Alarm;
pub use fault::Fault;
pub use reason::Reason;
use reason::others;

use core::fmt;
use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;

use crate::ids::{GenerationId, PeerId, TaskId};
use crate::records::{ClaimMode, ClusterIdentity, Grant, HoldMark, NodeState, RecoveryStatus};

/// One round's decision. At most one action; everything else that was not done has its reason in
/// `reason` or `alarms`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// Where the task stands.
    pub phase: Phase,
    /// What to do now.
    pub action: Action,
    /// Why this, and not more.
    pub reason: Reason,
    /// What a person must look at.
    pub alarms: Vec<Alarm>,
    /// What we say of ourselves until the next round.
    pub state: NodeState,
    /// Our generation, as we say it to others.
    pub generation: Option<GenerationId>,
    /// Our Qdrant must be suspended: it may have been removed without knowing it.
    pub suspend: bool,
    /// Renew the lease of our claim with the next heartbeat.
    pub renew_lease: bool,
    /// Find out by a write whether consensus still commits.
    pub probe_commit: bool,
    /// The load balancer may send traffic here.
    pub ready: Result<(), NotReady>,
    /// We say that nothing has committed here for the loss time-out.
    pub quorum_lost: bool,
    /// We say that this is the last entry that is known here to be committed.
    pub commit: Option<u64>,
    /// What else we say when our data does not serve.
    pub recovery: RecoveryStatus,
}

/// Where a task stands.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Phase {
    /// Looks for others and for the right to found.
    #[display("discovering")]
    Discovering,
    /// Waits for somebody else, or for something to become known.
    #[display("waiting")]
    Waiting,
    /// Has claimed a generation and brings it up.
    #[display("founding")]
    Founding,
    /// Joins a formed generation.
    #[display("joining")]
    Joining,
    /// Belongs to the cluster.
    #[display("member")]
    Member,
    /// Survived a lost majority and begins a new generation with the others, its data kept.
    #[display("regrouping")]
    RecoveringQuorum,
    /// Was told that the cluster is elsewhere; its Qdrant is stopped.
    #[display("fenced")]
    Fenced,
    /// Cannot go on without a person.
    #[display("blocked")]
    Blocked,
}

/// What the shell does. Each is idempotent; each destructive one names what must still hold when
/// it is carried out (see [`crate::destruction`]).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Nothing.
    Wait,
    /// Write the local data label (stage founding) with a new token, then create identity and
    /// claim, for a new, empty cluster.
    Claim {
        /// The number to claim.
        number: u64,
        /// The formed generation it follows.
        previous: Option<GenerationId>,
        /// *Found*, or *restore*.
        mode: ClaimMode,
    },
    /// Mark our disk as that of a claimant by quorum recovery, with a new token, then create the
    /// claim.
    ClaimRecovery {
        /// The number to claim.
        number: u64,
        /// The formed generation whose majority is lost.
        previous: GenerationId,
        /// Who goes on with its data, ourselves included.
        survivors: BTreeMap<PeerId, TaskId>,
        /// Who is silent.
        missing: BTreeSet<PeerId>,
        /// The last entry that is known here to be committed.
        commit: u64,
        /// Whose data has not changed while others went on.
        behind: BTreeSet<PeerId>,
    },
    /// Create the identity and the claim of our data label again: the last try has left no trace.
    RepeatClaim,
    /// Create `abandoned` for an undecided claim.
    Abandon {
        /// The claim's number.
        number: u64,
        /// Why, for people.
        why: String,
    },
    /// Create `formed` for our own claim.
    Form,
    /// Our generation is formed: mark our disk as a member's.
    Settle(ClusterIdentity),
    /// Start Qdrant as the first peer of our claimed generation.
    StartFounder,
    /// Mark the disk as joining this generation and start Qdrant with this peer as bootstrap.
    StartJoiner {
        /// The generation, as proven by the peer.
        formed: ClusterIdentity,
        /// The peer's address.
        via: IpAddr,
        /// The peer's URI for `--bootstrap`.
        uri: String,
    },
    /// Start Qdrant with the data of this disk.
    StartMember,
    /// Mark that this peer has left the old generation, and start Qdrant with `--reinit` as the only
    /// voter of the claimed one.
    StartReinit,
    /// Mark on our disk that Qdrant is stopped for the claim of another survivor, then stop it at
    /// once.
    StopForClaim(HoldMark),
    /// Our claim by quorum recovery came to nothing and Raft was not begun anew: take the mark off.
    Resume,
    /// Mark the disk as rejoining, and start Qdrant with `--reinit` and this peer as bootstrap: the
    /// data stays, Raft begins anew.
    StartRejoin {
        /// The generation, as proven by the peer.
        formed: ClusterIdentity,
        /// The peer's address.
        via: IpAddr,
        /// The peer's URI for `--bootstrap`.
        uri: String,
    },
    /// Raft has let us in with our data: drop the copies that a settled member holds as well, because
    /// ours may have missed writes, then mark our disk as a member's.
    FinishRejoin {
        /// The generation.
        formed: ClusterIdentity,
        /// The peers that are members of it.
        settled: BTreeSet<PeerId>,
    },
    /// Write the formed record into Qdrant's key map, committed.
    Publish(ClusterIdentity),
    /// The restore into our generation is finished: take that mark off our data label.
    FinishRestore,
    /// Write identity, claim and outcome of our generation into a store that lost them.
    Recreate(ClusterIdentity),
    /// Stop Qdrant at once (SIGKILL): it must not serve a moment longer.
    Kill,
    /// Have Qdrant replace its view of the cluster with a snapshot of the leader's.
    RequestRaftSnapshot,
    /// Remove Qdrant's files and our data label from the disk.
    Discard(DiscardReason),
    /// Quarantine Qdrant's files and remove our data label.
    Quarantine(QuarantineReason),
}

/// On what ground data is quarantined. Nothing is deleted by it, but the task begins anew, empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum QuarantineReason {
    /// A higher generation is formed.
    Superseded {
        /// It.
        newer: GenerationId,
    },
    /// The cluster goes on without this peer, and every shard of it is whole there.
    Removed {
        /// The member that leads and says so.
        leader: IpAddr,
    },
    /// Our Qdrant cannot run with it, and the controller permits it.
    Permitted {
        /// The member that leads, in whose key map the permission stands.
        leader: IpAddr,
    },
}

/// On what ground a disk is wiped.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DiscardReason {
    /// The claim was abandoned, so nothing here was ever served.
    ClaimAbandoned {
        /// The abandoned claim.
        generation: GenerationId,
    },
    /// Another task's claim has our number: ours never came to be.
    ClaimLost {
        /// Our would-be claim.
        generation: GenerationId,
    },
    /// There is no collection on this disk, and this Qdrant must not run again.
    Dataless,
}

/// Why the load balancer gets a 503.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum NotReady {
    /// Not a member.
    NotMember,
    /// Qdrant's own readiness has not come.
    Qdrant,
    /// Qdrant has a fault, or is not known to list the same replica states as the leader.
    Unconfirmed,
    /// A learner.
    Learner,
    /// The controller lets members be ready for the first time one after the other.
    NotAdmitted(Option<Grant>),
    /// The first formation is not complete.
    Forming {
        /// Members that answer, ourselves included.
        members: usize,
        /// Members wanted.
        wanted: usize,
    },
    /// The generation began with a restore, and nothing says yet that it is finished.
    Restoring,
    /// Qdrant hangs, and the controller says that nothing is lost when ECS replaces this task.
    Hangs,
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotMember => f.write_str("this task is not a member of the cluster"),
            Self::Qdrant => f.write_str("Qdrant on this task is not ready"),
            Self::Unconfirmed => f.write_str(
                "Qdrant on this task is not yet known to be healthy and to list the leader's replica states",
            ),
            Self::Learner => f.write_str("Qdrant on this task does not vote yet"),
            Self::NotAdmitted(grant) => {
                f.write_str("this task waits for the controller's permission to serve")?;
                others(f, grant.as_ref())
            }
            Self::Forming { members, wanted } => {
                write!(f, "the first formation has {members} of {wanted} members")
            }
            Self::Hangs => f.write_str(
                "Qdrant on this task hangs, and everything that is here is on other tasks as well",
            ),
            Self::Restoring => f.write_str(
                "restoring: what was in the backups is not all back in this cluster yet",
            ),
        }
    }
}
