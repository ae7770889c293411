//! What a task reports about a Qdrant that cannot run, and the remedies that an operator can order.

use core::fmt;
use std::collections::BTreeSet;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::ids::TaskId;
use crate::names::CollectionName;

/// Identifies a Raft entry. Generations have separate ranges of terms, so it is unique across them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RaftEntryId {
    /// The position in the log.
    pub index: u64,
    /// The term of the leader that appended it.
    pub term: u64,
}

/// A Raft entry that changes collections.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RaftEntry {
    /// Its index and term.
    #[serde(flatten)]
    pub id: RaftEntryId,
    /// Qdrant's name for the change, such as `create_collection`.
    pub operation: String,
}

/// The work that Qdrant had not finished when it exited, as patch `0026` records it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CrashCause {
    /// The collection that was being loaded or changed.
    pub collection: Option<CollectionName>,
    /// The entry that was being applied; `None` while a collection was being loaded.
    #[serde(rename = "entry")]
    pub raft_entry: Option<RaftEntry>,
}

impl fmt::Display for CrashCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.raft_entry {
            Some(RaftEntry { id, operation }) => {
                write!(f, "applying Raft entry {} ({operation})", id.index)?;
            }
            None => f.write_str("loading the data")?,
        }
        match &self.collection {
            Some(name) => write!(f, " of collection {:?}", name.0),
            None => Ok(()),
        }
    }
}

/// The part of a node report that decides which remedies apply to a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct RescueStatus {
    /// Restarts have not made Qdrant serve.
    #[serde(rename = "failing")]
    pub is_failing_despite_restarts: bool,
    /// What Qdrant was doing when it exited or stalled, unless it has served since.
    #[serde(rename = "cause")]
    pub crash_cause: Option<CrashCause>,
    /// The collections whose local replicas an operator has set aside.
    #[serde(rename = "set_aside")]
    pub set_aside_collections: BTreeSet<CollectionName>,
}

impl RescueStatus {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A change to tasks' disks that an operator can order while Qdrant is not running.
#[derive(Clone, Debug, Display, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Remedy {
    /// Start Qdrant without loading this collection's replicas.
    #[display("set collection {:?} aside", _0.0)]
    #[serde(rename = "set_aside")]
    SetCollectionAside(CollectionName),
    /// Undo [`Remedy::SetCollectionAside`].
    #[display("load collection {:?} again", _0.0)]
    #[serde(rename = "load")]
    LoadSetAsideCollection(CollectionName),
    /// Move this collection's whole directory into the quarantine. This cannot be undone.
    #[display("quarantine collection {:?}", _0.0)]
    #[serde(rename = "quarantine")]
    QuarantineCollection(CollectionName),
    /// Treat this entry as empty.
    #[display("skip Raft entry {}", _0.index)]
    SkipRaftEntry(RaftEntryId),
    /// Let this task stop waiting for a quorum recovery whose claim the store has lost.
    #[display("release node {_0}")]
    #[serde(rename = "release")]
    StopWaitingForLostClaim(TaskId),
}
