//! The records that tasks store or send: in the store, on the local disk, in Qdrant's cluster metadata and in the
//! node report.
//!
//! All are JSON with a `format` number. A reader rejects a newer format instead of guessing its meaning, and ignores
//! unknown fields unless the record [requires](check_required_fields) them.

pub mod backup;
mod clean_shutdown;
mod data_label;
mod job;
mod kinds;
mod node_report;
mod operation;
mod orders;
mod protocol;
mod required;
mod rescue;
mod restore;
mod upload;
pub mod verdict;
pub mod verification;
pub mod write_log;

pub use clean_shutdown::*;
pub use data_label::*;
pub use job::*;
pub use kinds::*;
pub use node_report::*;
pub use operation::*;
pub use orders::*;
pub use protocol::*;
pub use required::*;
pub use rescue::*;
pub use restore::*;
pub use upload::*;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{GenerationId, PeerId, StoreId, TaskId, Token};

/// The format that this version writes, and the newest that it reads.
pub const FORMAT: u32 = 1;

/// The key of [`ClusterIdentity`] in Qdrant's cluster metadata (`/cluster/metadata/keys/…`).
pub const CLUSTER_IDENTITY_KEY: &str = "entrypoint.generation";

/// The cluster metadata key that a member writes to test whether Raft can still commit entries.
pub const RAFT_COMMIT_PROBE_KEY: &str = "entrypoint.probe";

/// The key of [`AdmissionAndDrain`] in Qdrant's cluster metadata.
pub const ADMISSION_AND_DRAIN_KEY: &str = "entrypoint.orders";

/// `identity.json`: the owner of the store. Created once, by the first claimant.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoreIdentity {
    pub format: u32,
    /// Identifies the store, and therefore the cluster.
    pub store_id: StoreId,
    /// The service that owns the store (`ENTRYPOINT_SERVICE`).
    pub service: String,
    /// The deployment stack that created the store (`ENTRYPOINT_STACK`), if set.
    #[serde(rename = "stack")]
    pub deployment_stack: Option<String>,
}

/// How a generation starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClaimMode {
    /// A new, empty cluster.
    #[serde(rename = "found")]
    Bootstrap,
    /// A new, empty cluster into which the newest backup is restored before it serves (rule R7).
    Restore,
    /// The survivors of a quorum loss continue with their data (rule R8).
    #[serde(rename = "requorum")]
    QuorumRecovery,
}

/// `generations/N/claim.json`: a task's exclusive attempt to start generation N.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Claim {
    pub format: u32,
    /// Uniquely identifies this claim.
    pub token: Token,
    /// How the claimed generation starts: empty, from a backup, or by quorum recovery.
    pub mode: ClaimMode,
    /// The task that made the claim.
    pub task: TaskId,
    /// Where the claimant's Qdrant will listen for its peers.
    #[serde(rename = "uri")]
    pub claimant_peer_uri: String,
    /// The formed generation that this one follows; `None` for the first.
    #[serde(rename = "previous")]
    pub previous_generation: Option<GenerationId>,
    /// The claimant's deployment stack (`ENTRYPOINT_STACK`), if set. It owns the new cluster, even if another stack
    /// created the store.
    #[serde(default)]
    #[serde(rename = "stack")]
    pub deployment_stack: Option<String>,
    /// Quorum recovery only: the peers that keep their data, including the claimant, with their tasks. No other peer's
    /// data is carried over.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub survivors: BTreeMap<PeerId, TaskId>,
    /// Quorum recovery only: the Raft peers that were unreachable.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "missing")]
    pub unreachable_peers: BTreeSet<PeerId>,
    /// Quorum recovery only: the surviving peers that have stayed stopped since an earlier attempt reset their Raft
    /// state. Other replicas of their shards are more recent.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "behind")]
    pub outdated_survivors: BTreeSet<PeerId>,
}

/// `generations/N/lease.json`: the claimant's heartbeat while its claim is open. Only the claimant overwrites it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClaimLease {
    pub format: u32,
    #[serde(rename = "token")]
    pub claim_token: Token,
    /// Incremented on each renewal. Observers measure on their own clocks how long it stays unchanged.
    #[serde(rename = "beat")]
    pub renewal_counter: u64,
}

/// `generations/N/outcome.json`: the outcome of a claim. The first write wins.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClaimOutcome {
    /// The generation exists and is the cluster until a higher one is formed.
    #[serde(rename = "formed")]
    GenerationFormed(ClusterIdentity),
    /// The claim will never be formed.
    Abandoned {
        /// Format of this record.
        format: u32,
        /// The task that abandoned the claim. Informational only.
        by: TaskId,
        /// A human-readable reason.
        why: String,
    },
}

/// Describes a formed generation. It is stored in `outcome.json` and in Qdrant's cluster metadata, where it confirms
/// that a peer is a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterIdentity {
    pub format: u32,
    /// The service name, which distinguishes a foreign cluster at a reused address (conformance.rs).
    pub service: String,
    /// The store in which the generation was formed.
    pub store_id: StoreId,
    /// The generation's number and token.
    pub generation: GenerationId,
    /// The previous generation; `None` for the first.
    #[serde(rename = "previous")]
    pub previous_generation: Option<GenerationId>,
    /// The id of the peer that bootstrapped the generation.
    #[serde(rename = "founder")]
    pub bootstrapper: PeerId,
    /// Whether the cluster has reached its initial size at least once. Set only in the cluster metadata.
    #[serde(default)]
    #[serde(rename = "complete")]
    pub reached_initial_size: bool,
    /// The peers that carried their data over from the previous generation. Non-empty if and only if this generation
    /// started with a quorum recovery.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "survivors")]
    pub quorum_loss_survivors: BTreeSet<PeerId>,
    /// The survivors whose data may be stale; see [`Claim::outdated_survivors`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "behind")]
    pub outdated_survivors: BTreeSet<PeerId>,
    /// The generation started with a restore, or inherited one, that had not finished when this record was written. No
    /// task serves clients until the restore has finished.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    #[serde(rename = "restore")]
    pub has_unfinished_restore: bool,
}
