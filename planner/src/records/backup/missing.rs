//! The reasons why a collection is not complete in a backup.

use core::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::names::ShardId;

/// A shard or collection that is missing from a backup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Missing {
    /// The missing shard; `None` if the whole collection is missing.
    pub shard: Option<ShardId>,
    /// Why the shard or collection is missing.
    pub why: MissingReason,
}

/// Why a shard or collection is missing from a backup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MissingReason {
    /// The collection could not be read. Holds the error message.
    #[serde(rename = "unread")]
    Unreadable(String),
    /// The collection was being resharded.
    Resharding,
    /// The collection's shard count, shard keys or parameters changed during the backup.
    Changed,
    /// The shards that Qdrant lists do not match those that the collection should have.
    #[serde(rename = "shards")]
    UnexpectedShards,
    /// The shard has no Active replica on a reachable peer that is staying in the cluster.
    NoSource,
    /// The source peer reported no result.
    NotDelivered {
        /// The peer that was supposed to upload the shard.
        peer: PeerId,
    },
    /// The source peer failed to take the snapshot or to read it back.
    Failed {
        /// The peer that was supposed to upload the shard.
        peer: PeerId,
        /// The error message from the peer.
        why: String,
    },
    /// The replica was not Active throughout the backup, so it may be missing writes.
    NotActive {
        /// The peer that held the source replica.
        peer: PeerId,
        /// When the replica was found not to be Active.
        when: CheckedWhen,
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
pub enum CheckedWhen {
    /// Checked by the source node, just before the snapshot.
    Before,
    /// Checked by the source node, just after the snapshot.
    After,
    /// Checked by the controller, at the end of the backup.
    AtTheEnd,
}

impl fmt::Display for Missing {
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
            Self::Unreadable(why) => write!(f, "the collection could not be read: {why}"),
            Self::Resharding => f.write_str("the collection was being resharded"),
            Self::Changed => f.write_str("the collection was changed during the backup"),
            Self::UnexpectedShards => f.write_str("Qdrant did not list the expected shards"),
            Self::NoSource => f.write_str("no available peer had an Active replica"),
            Self::NotDelivered { peer } => write!(f, "peer {peer} did not deliver the snapshot"),
            Self::Failed { peer, why } => {
                write!(f, "peer {peer} could not take the snapshot: {why}")
            }
            Self::NotActive { peer, when, state } => {
                let when = match when {
                    CheckedWhen::Before => "before the snapshot",
                    CheckedWhen::After => "after the snapshot",
                    CheckedWhen::AtTheEnd => "at the end of the backup",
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
