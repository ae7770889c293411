//! The record of an accepted upload in the store's folder `uploads/`, where it outlasts the cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::backup::CollectionDescription;
use super::backup::ids::BackupId;
use super::write_log::Millis;
use super::{FORMAT, Operation, OperationKind, OperationPhase};
use crate::ids::Token;
use crate::names::{CollectionName, ShardId};
use crate::time::Utc;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueuedUpload {
    pub format: u32,
    /// Also that of its restore.
    pub token: Token,
    /// Its place in the queue, which the leader assigns.
    pub number: u64,
    /// The backup that holds the file, as planned for the collection at its acceptance.
    pub backup: BackupId,
    pub collection: CollectionName,
    /// Equal for two requests with the same file, target and priority.
    pub content: String,
    pub requested_by: String,
    pub requested_at: Utc,
    pub existing: ExistingCollection,
    /// `None` if a task of the release before this field has written the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<SnapshotFile>,
    /// Whether the file has all that its kind can have.
    pub is_whole: bool,
    /// A client has been told that it is accepted, and waits for nothing more.
    pub is_answered: bool,
    pub end: Option<UploadEnd>,
}

/// A client's snapshot, independent of the collection that it goes into.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SnapshotFile {
    /// A shard's snapshot has no settings, so it gets those of its collection at the time.
    pub description: CollectionDescription,
    pub scope: SnapshotScope,
    /// The shards that it holds, each with its id in the upload's backup.
    pub shards: BTreeMap<ShardId, ShardId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotScope {
    Collection(Option<Priority>),
    Shard(ShardId),
}

/// Qdrant's parameter `priority`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Priority {
    #[serde(alias = "no_sync")]
    Snapshot,
    /// Only the shards that do not exist are restored.
    Replica,
}

/// Whether the collection may exist when the restore begins, for a leader that restores the backup as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExistingCollection {
    Optional,
    /// It is to keep the shards that the file lacks.
    Required,
    /// The priority `replica` replaces nothing.
    Forbidden,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadEnd {
    /// `None` if it is restored.
    pub failure: Option<String>,
    /// The uuid of its collection then.
    pub uuid: Option<String>,
    /// The number of the generation in which it has ended.
    pub generation: u64,
    /// A request with the same content that has begun before this time is a repeat.
    pub repeats_until: Millis,
}

/// The operation of an upload whose restore has not begun.
impl From<&QueuedUpload> for Operation {
    fn from(upload: &QueuedUpload) -> Self {
        Self {
            format: FORMAT,
            id: upload.token.clone(),
            kind: OperationKind::Restore(vec![upload.collection.clone()]),
            requested_by: upload.requested_by.clone(),
            requested_at: upload.requested_at,
            phase: OperationPhase::Waiting,
            ended_at: None,
            backup: Some(upload.backup),
            outcome: "Waiting for its turn".to_owned(),
        }
    }
}
