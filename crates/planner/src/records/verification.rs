//! The verification jobs that the leader assigns, and the answers, as node reports carry them.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::names::ShardId;
use crate::records::backup::ids::{BackupId, CollectionDirectoryIndex};
use crate::time::Utc;

/// One verification job.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verification {
    /// Read all files of a backup and check their hashes, archive structure and collection configuration.
    #[display("reading backup {backup}")]
    #[serde(rename = "read")]
    ReadAllFiles {
        /// The backup to read.
        #[serde(rename = "set")]
        backup: BackupId,
    },
    /// Restore one shard into a temporary Qdrant and compare it with the sampled points.
    #[display("test restore of shard {shard} of collection {index} from backup {backup}")]
    #[serde(rename = "restore")]
    TestRestore {
        /// The backup to restore from.
        #[serde(rename = "set")]
        backup: BackupId,
        /// The collection's index within the backup.
        index: CollectionDirectoryIndex,
        /// The shard to restore.
        shard: ShardId,
    },
}

impl Verification {
    /// The backup that this job verifies.
    pub fn backup(&self) -> BackupId {
        match self {
            Self::ReadAllFiles { backup } | Self::TestRestore { backup, .. } => *backup,
        }
    }
}

/// Assigns a verification job to a task. The leader publishes it in its node report.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VerificationAssignment {
    /// The job to run.
    #[serde(rename = "work")]
    pub verification: Verification,
    /// The peer whose task runs the job.
    pub peer: PeerId,
    /// When the order was issued, by the leader's clock. Distinguishes repeated orders for the same job.
    #[serde(rename = "at")]
    pub assigned_at: Utc,
}

/// A task's response to a verification job that the leader assigned to it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AssignmentProgress {
    /// The job assignment that this response refers to.
    #[serde(rename = "order")]
    pub assignment: VerificationAssignment,
    #[serde(rename = "stands")]
    pub progress: VerificationProgress,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VerificationProgress {
    Working,
    /// The job has finished, and its result is in the store.
    #[serde(rename = "recorded")]
    ResultStored,
    /// The job could not check everything, which does not mean that the backup is corrupt. Holds the reason.
    #[serde(rename = "nothing")]
    Inconclusive(String),
}

/// The verification section of a task's node report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VerificationReport {
    /// The size in bytes of the largest file that the task can test-restore now. Zero if it cannot restore any.
    #[serde(default)]
    #[serde(rename = "room")]
    pub max_test_restore_bytes: u64,
    /// The verification job that is currently assigned, and to which peer. Only the leader sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "order")]
    pub issued_assignment: Option<VerificationAssignment>,
    /// The task's response to the last verification job assigned to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "answer")]
    pub own_assignment_progress: Option<AssignmentProgress>,
}
