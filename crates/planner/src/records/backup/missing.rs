//! The reasons why a collection is not complete in a backup.

use core::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::names::ShardId;

/// A shard or collection that is missing from a backup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MissingShardOrCollection {
    /// The missing shard; `None` if the whole collection is missing.
    pub shard: Option<ShardId>,
    pub why: MissingReason,
}

/// Why a shard or collection is missing from a backup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MissingReason {
    /// The collection could not be read. Holds the error message.
    #[serde(rename = "unread")]
    CollectionUnreadable(String),
    /// The collection was being resharded.
    Resharding,
    /// The collection's shard count, shard keys or parameters changed during the backup.
    #[serde(rename = "changed")]
    ConfigChangedDuringBackup,
    /// The shards that Qdrant lists do not match those that the collection should have.
    #[serde(rename = "shards")]
    UnexpectedShards,
    /// The shard has no Active replica on a reachable peer that is staying in the cluster.
    #[serde(rename = "no_source")]
    NoEligibleSourceReplica,
    /// The source peer reported no result.
    #[serde(rename = "not_delivered")]
    NoUploadResult {
        /// The peer that was supposed to upload the shard.
        peer: PeerId,
    },
    /// The source peer failed to take the snapshot or to read it back.
    #[serde(rename = "failed")]
    SnapshotFailed {
        /// The peer that was supposed to upload the shard.
        peer: PeerId,
        /// The error message from the peer.
        why: String,
    },
    /// The replica was not Active throughout the backup, so it may be missing writes.
    #[serde(rename = "not_active")]
    SourceReplicaNotActive {
        /// The peer that held the source replica.
        peer: PeerId,
        /// When the replica was found not to be Active.
        when: ReplicaStateCheckTime,
        /// The replica's state at that time; `None` if it no longer existed.
        state: Option<String>,
    },
    /// The shard's result record does not match the plan.
    #[serde(rename = "stray")]
    ResultContradictsPlan {
        /// The peer that wrote the result record.
        peer: PeerId,
        /// How the record differs from the plan.
        why: String,
    },
}

/// When a source replica's state was checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaStateCheckTime {
    /// Checked by the source node, just before the snapshot.
    #[serde(rename = "before")]
    BeforeSnapshot,
    /// Checked by the source node, just after the snapshot.
    #[serde(rename = "after")]
    AfterSnapshot,
    /// Checked by the controller, at the end of the backup.
    #[serde(rename = "at_the_end")]
    AtBackupEnd,
}

impl fmt::Display for MissingShardOrCollection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.shard {
            Some(shard) => write!(f, "shard {shard}: {}", self.why),
            None => self.why.fmt(f),
        }
    }
}

impl fmt::Display for MissingReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CollectionUnreadable(why) => write!(f, "the collection could not be read: {why}"),
            Self::Resharding => f.write_str("the collection was being resharded"),
            Self::ConfigChangedDuringBackup => {
                f.write_str("the collection was changed during the backup")
            }
            Self::UnexpectedShards => f.write_str("Qdrant did not list the expected shards"),
            Self::NoEligibleSourceReplica => f.write_str("no available node had an Active replica"),
            Self::NoUploadResult { peer } => write!(f, "peer {peer} did not deliver the snapshot"),
            Self::SnapshotFailed { peer, why } => {
                write!(f, "peer {peer} could not take the snapshot: {why}")
            }
            Self::SourceReplicaNotActive { peer, when, state } => {
                let when = match when {
                    ReplicaStateCheckTime::BeforeSnapshot => "before the snapshot",
                    ReplicaStateCheckTime::AfterSnapshot => "after the snapshot",
                    ReplicaStateCheckTime::AtBackupEnd => "at the end of the backup",
                };
                match state {
                    Some(state) => write!(f, "the replica on peer {peer} was {state} {when}"),
                    None => write!(f, "the replica on peer {peer} was missing {when}"),
                }
            }
            Self::ResultContradictsPlan { peer, why } => {
                write!(
                    f,
                    "the shard upload record from peer {peer} was rejected: {why}"
                )
            }
        }
    }
}
