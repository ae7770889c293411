//! The JSON records of a backup. Each is created once, exclusively, and never modified.
//!
//! [`mod@crate::records::backup::read`] checks each one, because a backup may be restored years later by a different
//! version.

pub(crate) mod check_manifest;
pub(crate) mod check_plan;
pub mod ids;
pub mod layout;
pub mod missing;
pub mod read;
pub mod refusal;
pub mod samples;
pub mod vectors;

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::ids::{GenerationId, PeerId, StoreId, TaskId, Token};
use crate::names::{CollectionName, ShardId};
use crate::records::backup::ids::{BackupId, CollectionDirectoryIndex, Sha256};
use crate::records::backup::missing::MissingShardOrCollection;
use crate::records::backup::samples::VerificationSamples;
use crate::time::Utc;

/// The default format of backup records.
pub const FORMAT: u32 = 1;
/// The format of plans, parts and manifests whose shards are stored in the restic repository instead of as files in the
/// backup's directory. It is the newest format that this version reads.
pub const RESTIC_BACKUP_RECORD_FORMAT: u32 = 2;

/// Why a backup was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupTrigger {
    #[serde(rename = "clock")]
    Scheduled,
    /// A manual backup. Retention never deletes it.
    #[serde(rename = "hand")]
    Manual,
    /// The final backup, made at shutdown.
    #[serde(rename = "stop")]
    Final,
}

/// Identifies the request for a manual backup. It is stored in the backup, so that after a failover the new
/// controller sees that the request is fulfilled and does not make a second backup.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Requester {
    /// Uniquely identifies the request.
    #[serde(rename = "token")]
    pub request_token: Token,
    /// The user or client that made the request.
    #[serde(rename = "by")]
    pub name: String,
}

/// Which collections a backup covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupScope {
    /// All collections that existed at the time.
    #[serde(rename = "all")]
    AllCollections,
    /// A single collection, in a manual backup.
    #[serde(rename = "one")]
    OneCollection(CollectionName),
}

/// The origin of a backup's data. Recorded in the plan and repeated in the manifest.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BackupProvenance {
    /// The id of the store and its cluster. Backups of other clusters are never touched.
    #[serde(rename = "cluster")]
    pub store_id: StoreId,
    /// The generation that was backed up.
    pub generation: GenerationId,
    /// The Qdrant version, which snapshots do not record themselves.
    #[serde(rename = "qdrant")]
    pub qdrant_version: String,
    /// The version of the image that wrote the records.
    #[serde(rename = "image")]
    pub image_version: String,
    /// The controller's task.
    #[serde(rename = "steward")]
    pub controller: TaskId,
}

/// `plan.json`: which peer backs up which shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BackupPlan {
    pub format: u32,
    /// The backup that this record belongs to.
    #[serde(rename = "set")]
    pub backup: BackupId,
    #[serde(rename = "origin")]
    pub trigger: BackupTrigger,
    /// The request, for a manual backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "asked")]
    pub requester: Option<Requester>,
    /// Which collections the backup covers.
    pub scope: BackupScope,
    /// The cluster and versions that the data comes from.
    #[serde(rename = "source")]
    pub provenance: BackupProvenance,
    /// When the backup was planned, by the controller's clock.
    #[serde(rename = "planned")]
    pub planned_at: Utc,
    /// Every collection in the scope.
    pub collections: Vec<PlannedCollection>,
    /// Collections from earlier backups that are known to have been deleted, each mapped to the first backup after its
    /// deletion.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "deleted")]
    pub deleted_collections: BTreeMap<CollectionName, BackupId>,
}

/// A collection in a plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlannedCollection {
    /// The number of the collection's directory in the backup.
    #[serde(rename = "index")]
    pub directory_index: CollectionDirectoryIndex,
    pub name: CollectionName,
    /// Qdrant's uuid of the collection, which tells it from a later one of the same name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uuid: Option<String>,
    /// The collection's schema and settings; `None` if they could not be read.
    pub description: Option<CollectionDescription>,
    /// The source replica of each shard.
    #[serde(rename = "shards")]
    pub shard_sources: BTreeMap<ShardId, SourceNode>,
    /// The shards that cannot be backed up (or the whole collection), each with the reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "missing")]
    pub missing_data: Vec<MissingShardOrCollection>,
}

/// The node that backs up a shard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SourceNode {
    /// The peer that holds the source replica.
    pub peer: PeerId,
    /// The task that runs the peer.
    pub task: TaskId,
}

/// The properties of a collection that its shard snapshots do not contain.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CollectionDescription {
    /// The configuration, as returned by Qdrant's API.
    pub config: Value,
    /// The payload indexes, as returned by Qdrant's API.
    #[serde(rename = "indexes")]
    pub payload_indexes: BTreeMap<String, Value>,
    /// The aliases that point to the collection.
    pub aliases: BTreeSet<String>,
    /// How points are assigned to shards.
    pub sharding: Sharding,
    /// The shard key of every shard, with custom sharding.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "keys")]
    pub shard_keys: BTreeMap<ShardId, ShardKey>,
    #[serde(rename = "shards")]
    pub shard_count: u32,
    #[serde(rename = "copies")]
    pub replication_factor: u32,
}

/// How points are assigned to shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sharding {
    /// By point id.
    Auto,
    /// By a shard key that the client supplies.
    Custom,
}

/// A shard key. Qdrant accepts strings and numbers, and treats `"1"` and `1` as different keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ShardKey {
    Number(u64),
    #[serde(rename = "Word")]
    Text(String),
}

/// `parts/c<index>-s<shard>-<peer>.json`: the result of backing up one shard. Written once the snapshot is durable or
/// has definitely failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadResultRecord {
    pub format: u32,
    /// The backup that this record belongs to.
    #[serde(rename = "set")]
    pub backup: BackupId,
    /// The generation in which the snapshot was taken.
    pub generation: GenerationId,
    /// The number of the collection's directory in the backup.
    #[serde(rename = "index")]
    pub collection_index: CollectionDirectoryIndex,
    pub collection: CollectionName,
    /// The shard that was backed up.
    pub shard: ShardId,
    /// The node that holds the source replica.
    #[serde(rename = "holder")]
    pub source_node: SourceNode,
    /// Whether the snapshot was stored.
    pub outcome: ShardUploadOutcome,
}

/// The result of backing up one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(
    clippy::large_enum_variant,
    reason = "nearly all values are the large variant"
)]
pub enum ShardUploadOutcome {
    /// The snapshot is durable and was read back in full.
    #[serde(rename = "taken")]
    Stored(StoredShardSnapshot),
    /// No snapshot was stored. Holds the error message.
    Failed(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredShardSnapshot {
    pub bytes: u64,
    /// The hash of the snapshot, if it is stored as a file. In the restic repository, the `tree` id serves this
    /// purpose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<Sha256>,
    /// The id of the restic tree that holds the snapshot, if it is stored in the repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "tree")]
    pub restic_tree_id: Option<Sha256>,
    /// The replica's state just before the snapshot, as seen by its own node.
    #[serde(rename = "state_before")]
    pub replica_state_before: String,
    /// The replica's state just after the snapshot.
    #[serde(rename = "state_after")]
    pub replica_state_after: String,
    /// When the snapshot started. It holds the shard's data as of approximately this time.
    pub started: Utc,
    /// When the snapshot became durable.
    pub ended: Utc,
    /// The replica's point count just before the snapshot.
    #[serde(rename = "before")]
    pub points_before_snapshot: PointCount,
    /// The replica's point count just after the snapshot. Unless points were deleted in the meantime, the snapshot's
    /// own count is between `before` and `after`.
    #[serde(rename = "after")]
    pub points_after_snapshot: PointCount,
    /// Sample points, to compare with a shard restored from the snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub samples: Option<VerificationSamples>,
}

/// The point count of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PointCount {
    pub points: u64,
    /// Whether the count is exact. Large shards use Qdrant's estimate, because an exact count costs memory.
    pub exact: bool,
}

/// `manifest.json`: the contents of a finished backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BackupManifest {
    pub format: u32,
    /// The backup that this record belongs to.
    #[serde(rename = "set")]
    pub backup: BackupId,
    #[serde(rename = "origin")]
    pub trigger: BackupTrigger,
    /// The request, for a manual backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "asked")]
    pub requester: Option<Requester>,
    /// Which collections the backup covers.
    pub scope: BackupScope,
    /// The cluster and versions that the data comes from. It names the controller that finished the backup.
    #[serde(rename = "source")]
    pub provenance: BackupProvenance,
    /// When the backup was planned.
    pub started: Utc,
    /// When the backup finished.
    pub ended: Utc,
    pub collections: Vec<ManifestCollection>,
    /// Collections from earlier backups that are known to have been deleted, each mapped to the first backup after its
    /// deletion.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "deleted")]
    pub deleted_collections: BTreeMap<CollectionName, BackupId>,
}

impl BackupManifest {
    pub fn is_in_restic_repository(&self) -> bool {
        self.format == RESTIC_BACKUP_RECORD_FORMAT
    }

    /// Finds a collection by its name, or by an alias that it had at the time of the backup.
    pub fn collection_by_name_or_alias(&self, name: &str) -> Option<&ManifestCollection> {
        let own = self.collections.iter().find(|entry| entry.name.0 == name);
        let has_alias = |entry: &&ManifestCollection| {
            entry
                .description
                .as_ref()
                .is_some_and(|it| it.aliases.contains(name))
        };
        own.or_else(|| self.collections.iter().find(has_alias))
    }
}

/// A collection in a backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ManifestCollection {
    /// The number of the collection's directory in the backup.
    #[serde(rename = "index")]
    pub directory_index: CollectionDirectoryIndex,
    pub name: CollectionName,
    /// Whether all shards are present, so that the collection can be restored from this backup.
    #[serde(rename = "whole")]
    pub has_all_shards: bool,
    /// What is missing from the backup, and why.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "missing")]
    pub missing_data: Vec<MissingShardOrCollection>,
    /// The collection's schema and settings; `None` if they could not be read.
    pub description: Option<CollectionDescription>,
    /// The snapshots, one per shard.
    pub files: Vec<ManifestSnapshotEntry>,
}

impl ManifestCollection {
    /// The number of points, which is an estimate for large shards. `None` for an incomplete or folded collection.
    pub fn points(&self) -> Option<u64> {
        let shards = self.files.iter();
        let shards = shards.map(|file| file.points_after_snapshot.points);
        (self.has_all_shards && !self.files.iter().any(ManifestSnapshotEntry::is_folded))
            .then(|| shards.fold(0, u64::saturating_add))
    }
}

/// A shard snapshot listed in a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestSnapshotEntry {
    /// The path relative to the backup's directory.
    pub path: String,
    pub bytes: u64,
    /// The hash of the snapshot, if it is stored as a file. In the restic repository, the `tree` id serves this
    /// purpose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<Sha256>,
    /// The id of the restic tree that holds the snapshot. If set, there is no file at `path`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "tree")]
    pub restic_tree_id: Option<Sha256>,
    /// The shard that was backed up.
    pub shard: ShardId,
    /// The peer that held the source replica.
    #[serde(rename = "peer")]
    pub source_peer: PeerId,
    /// The task that ran the source peer.
    #[serde(rename = "task")]
    pub source_task: TaskId,
    /// When the snapshot started.
    pub started: Utc,
    /// When the snapshot became durable.
    pub ended: Utc,
    /// The replica's point count just before the snapshot.
    #[serde(rename = "before")]
    pub points_before_snapshot: PointCount,
    /// The replica's point count just after the snapshot.
    #[serde(rename = "after")]
    pub points_after_snapshot: PointCount,
}

/// Above this many points, a shard's point count is estimated, because an exact count collects all ids in memory.
pub const MAX_POINTS_FOR_EXACT_COUNT: u64 = 1_000_000;

impl ManifestSnapshotEntry {
    /// Whether the shard has too many points for an exact count.
    pub fn is_point_count_estimated(&self) -> bool {
        self.points_before_snapshot
            .points
            .min(self.points_after_snapshot.points)
            > MAX_POINTS_FOR_EXACT_COUNT
    }

    /// Whether the size and hash of the data read match this entry. The restic repository checks each chunk itself.
    pub fn matches_size_and_hash(&self, bytes: u64, sha256: Sha256) -> bool {
        bytes == self.bytes && self.sha256.is_none_or(|own| own == sha256)
    }
}

/// Whether a shard's entry has either a restic tree id or a file hash, whichever the record format requires.
fn storage_matches_format(format: u32, sha256: Option<Sha256>, tree: Option<Sha256>) -> bool {
    let repository = format == RESTIC_BACKUP_RECORD_FORMAT;
    tree.is_some() == repository && sha256.is_none() == repository
}

/// How thoroughly a snapshot was verified. Each level includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VerificationLevel {
    /// The data was reread and its hash checked.
    L0,
    /// The archive and its configuration were parsed.
    L1,
    /// The snapshot was restored into a temporary Qdrant and compared with the recorded samples.
    L2,
}

impl VerificationLevel {
    /// All levels in ascending order.
    pub const ALL: [Self; 3] = [Self::L0, Self::L1, Self::L2];

    /// Parses a level name such as `l1`.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|level| level.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            Self::L0 => "l0",
            Self::L1 => "l1",
            Self::L2 => "l2",
        }
    }
}

impl fmt::Display for VerificationLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// `proofs/<level>-<time>.json`: the result of a verification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerificationRecord {
    pub format: u32,
    /// The backup that was verified.
    #[serde(rename = "set")]
    pub backup: BackupId,
    /// How thorough the verification was.
    pub level: VerificationLevel,
    #[serde(rename = "at")]
    pub finished_at: Utc,
    /// The task that ran the verification.
    pub task: TaskId,
    /// The Qdrant version used for the verification.
    #[serde(rename = "qdrant")]
    pub qdrant_version: String,
    #[serde(rename = "checked")]
    pub checked_files: Vec<FileVerificationResult>,
}

/// The verification result for one snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileVerificationResult {
    /// The number of the collection's directory in the backup.
    #[serde(rename = "index")]
    pub collection_index: CollectionDirectoryIndex,
    /// The shard that the snapshot holds.
    pub shard: ShardId,
    /// A description of the corruption; `None` if the snapshot is valid. A check that could not run is not recorded.
    #[serde(rename = "wrong")]
    pub corruption: Option<String>,
}

/// `tombstone.json`: marks a backup that is being deleted and must no longer be used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    pub format: u32,
    /// The backup being deleted.
    #[serde(rename = "set")]
    pub backup: BackupId,
    /// The cluster that owns the backup. It is stored here because the other records that name it are deleted first.
    #[serde(rename = "cluster")]
    pub store_id: StoreId,
    /// When the deletion started.
    pub at: Utc,
    /// The task that started the deletion.
    pub task: TaskId,
    /// A human-readable reason for the deletion.
    pub why: String,
}

/// `pin.json`: the backup must not be deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    pub format: u32,
    #[serde(rename = "set")]
    pub backup: BackupId,
    /// When the backup was pinned.
    pub at: Utc,
    /// The operator or restore that pinned the backup.
    #[serde(rename = "by")]
    pub pinned_by: String,
    /// A human-readable reason for the pin.
    pub why: String,
    /// The operator's pin that this record of a loss has replaced. It returns when the loss is acknowledged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced: Option<Box<Self>>,
}
