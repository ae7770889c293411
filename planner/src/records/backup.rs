//! The records of a backup, as JSON. Every one is created once, exclusively, and never changed.
//!
//! They are read by [`mod@crate::records::backup::read`], which refuses a newer format and
//! everything that this version does not know: a backup is restored years later, by another
//! version, without its writer.

pub(crate) mod check_manifest;
pub(crate) mod check_plan;
pub mod ids;
pub mod layout;
pub mod missing;
pub mod read;
pub mod refusal;
pub mod samples;

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::ids::{GenerationId, PeerId, StoreId, TaskId, Token};
use crate::names::{CollectionName, ShardId};
use crate::records::backup::ids::{BackupId, CollectionIndex, Sha256};
use crate::records::backup::missing::Missing;
use crate::records::backup::samples::Samples;
use crate::time::Utc;

/// The format of records, where nothing else is said.
pub const FORMAT: u32 = 1;
/// The format of plans, parts and manifests whose shards lie in the backup repository and not in
/// files of the backup. The newest that this version reads.
pub const REPOSITORY_FORMAT: u32 = 2;

/// Why a backup was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupOrigin {
    /// Its scheduled time began.
    Clock,
    /// Somebody asked for it. Retention leaves it to people.
    Hand,
    /// The only node was stopped.
    Stop,
}

/// The request that a requested backup was made for. It is in the backup and so outlives whoever
/// planned it: the next controller sees that the request has its backup, and makes no second one.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Requester {
    /// Unlike that of any other request.
    pub token: Token,
    /// Who asked.
    pub by: String,
}

/// What a backup is of.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupScope {
    /// Every collection that there was.
    All,
    /// One collection, by hand.
    One(CollectionName),
}

/// Where a backup is from. The plan says it, the manifest repeats it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupSource {
    /// The store's own name, which is the cluster's: a backup of another one is never touched.
    pub cluster: StoreId,
    /// The generation.
    pub generation: GenerationId,
    /// The version of Qdrant. Archives do not say it.
    pub qdrant: String,
    /// The version of the image, and so of what wrote the records.
    pub image: String,
    /// The controller's task.
    #[serde(rename = "steward")]
    pub controller: TaskId,
}

/// `plan.json`: who takes what.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupPlan {
    /// Format of this record.
    pub format: u32,
    /// The backup.
    #[serde(rename = "set")]
    pub backup: BackupId,
    /// Why it is made.
    pub origin: BackupOrigin,
    /// Who asked for it, when it is by hand.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked: Option<Requester>,
    /// What it is of.
    pub scope: BackupScope,
    /// Where it is from.
    pub source: BackupSource,
    /// When it was planned, by the controller's clock.
    pub planned: Utc,
    /// Every collection in the scope.
    pub collections: Vec<PlannedCollection>,
    /// Collections of earlier backups whose end was seen, by the first backup after it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub deleted: BTreeMap<CollectionName, BackupId>,
}

/// A collection in a plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedCollection {
    /// Its folder.
    pub index: CollectionIndex,
    /// Its name.
    pub name: CollectionName,
    /// What it is; `None` when it could not be read.
    pub description: Option<CollectionDescription>,
    /// Who takes which shard.
    pub shards: BTreeMap<ShardId, Holder>,
    /// What nobody takes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// Who takes a shard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Holder {
    /// The peer that holds the copy.
    pub peer: PeerId,
    /// Its task.
    pub task: TaskId,
}

/// All of a collection that its files do not hold.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CollectionDescription {
    /// Its configuration as Qdrant's API gave it.
    pub config: Value,
    /// Its payload indexes, as Qdrant's API gave them.
    pub indexes: BTreeMap<String, Value>,
    /// The aliases that lead to it.
    pub aliases: BTreeSet<String>,
    /// How points find their shard.
    pub sharding: Sharding,
    /// The shard keys, with custom sharding: every shard has one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub keys: BTreeMap<ShardId, ShardKey>,
    /// How many shards it has.
    pub shards: u32,
    /// How many copies of each are wanted.
    pub copies: u32,
}

/// How points find their shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sharding {
    /// By their id.
    Auto,
    /// By a key that the writer names.
    Custom,
}

/// A shard key: Qdrant takes words and numbers, and `"1"` is not `1`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ShardKey {
    /// A number.
    Number(u64),
    /// A word.
    Word(String),
}

/// `parts/c<index>-s<shard>-<peer>.json`: how it went with one file. Written when the file is durable,
/// or when it is certain that it will never be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PartRecord {
    /// Format of this record.
    pub format: u32,
    /// The backup.
    #[serde(rename = "set")]
    pub backup: BackupId,
    /// The generation in which it was taken.
    pub generation: GenerationId,
    /// The collection's folder.
    pub index: CollectionIndex,
    /// The collection.
    pub collection: CollectionName,
    /// Which shard.
    pub shard: ShardId,
    /// Whose copy.
    pub holder: Holder,
    /// What was made of it.
    pub outcome: PartOutcome,
}

/// How it went with one file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(
    clippy::large_enum_variant,
    reason = "nearly all of them are the large one"
)]
pub enum PartOutcome {
    /// It is durable, and was read back to its end.
    Taken(StoredFile),
    /// There is none; for people.
    Failed(String),
}

/// A file that was taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredFile {
    /// Its size.
    pub bytes: u64,
    /// Its hash, where it is a file. In the repository `tree` is the hash of the hashes of its chunks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<Sha256>,
    /// The folder in the backup repository that holds it, where it lies there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tree: Option<Sha256>,
    /// The copy's state just before, as its own node knew it.
    pub state_before: String,
    /// The copy's state just after.
    pub state_after: String,
    /// When it began. The file holds the shard as it was at about this moment.
    pub started: Utc,
    /// When it was durable.
    pub ended: Utc,
    /// Points of the copy just before.
    pub before: PointCount,
    /// Points of the copy just after. Between the two the file's own count lies, when nothing was
    /// deleted meanwhile.
    pub after: PointCount,
    /// Some of its points, for a comparison with what is restored from the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub samples: Option<Samples>,
}

/// Points of one copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PointCount {
    /// How many.
    pub points: u64,
    /// They were counted. Otherwise it is Qdrant's estimate: to count very many costs memory.
    pub exact: bool,
}

/// `manifest.json`: what the backup holds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupManifest {
    /// Format of this record.
    pub format: u32,
    /// The backup.
    #[serde(rename = "set")]
    pub backup: BackupId,
    /// Why it was made.
    pub origin: BackupOrigin,
    /// Who asked for it, when it is by hand.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked: Option<Requester>,
    /// What it is of.
    pub scope: BackupScope,
    /// Where it is from; the controller is the one that finished it.
    pub source: BackupSource,
    /// When it was planned.
    pub started: Utc,
    /// When it was finished.
    pub ended: Utc,
    /// Its collections.
    pub collections: Vec<CollectionEntry>,
    /// Collections of earlier backups whose end was seen, by the first backup after it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub deleted: BTreeMap<CollectionName, BackupId>,
}

impl BackupManifest {
    /// The collection that this name led to when the backup was made: its own name, or an alias.
    pub fn named(&self, name: &str) -> Option<&CollectionEntry> {
        let own = self.collections.iter().find(|entry| entry.name.0 == name);
        let has_alias = |entry: &&CollectionEntry| {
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
#[serde(deny_unknown_fields)]
pub struct CollectionEntry {
    /// Its folder.
    pub index: CollectionIndex,
    /// Its name.
    pub name: CollectionName,
    /// Every shard is here: it can be restored from this backup.
    #[serde(rename = "whole")]
    pub complete: bool,
    /// What is not here, and why.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
    /// What it is; `None` when it could not be read.
    pub description: Option<CollectionDescription>,
    /// Its files, one for each shard.
    pub files: Vec<FileEntry>,
}

/// A file in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileEntry {
    /// Where it is in the backup.
    pub path: String,
    /// Its size.
    pub bytes: u64,
    /// Its hash, where it is a file. In the repository `tree` is the hash of the hashes of its chunks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<Sha256>,
    /// The folder in the backup repository that holds it, where it lies there: then there is nothing at `path`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tree: Option<Sha256>,
    /// The shard.
    pub shard: ShardId,
    /// The peer whose copy it is.
    pub peer: PeerId,
    /// That peer's task.
    pub task: TaskId,
    /// When it began.
    pub started: Utc,
    /// When it was durable.
    pub ended: Utc,
    /// Points of the copy just before.
    pub before: PointCount,
    /// Points of the copy just after.
    pub after: PointCount,
}

/// Qdrant collects the ids of all points to count them exactly: above so many its estimate is taken.
pub const EXACT_LIMIT: u64 = 1_000_000;

impl FileEntry {
    /// Whether it has too many points to count them.
    pub fn is_estimated(&self) -> bool {
        self.before.points.min(self.after.points) > EXACT_LIMIT
    }

    /// Whether what was read of it is what was written. The repository compares each chunk itself.
    pub fn matches(&self, bytes: u64, sha256: Sha256) -> bool {
        bytes == self.bytes && self.sha256.is_none_or(|own| own == sha256)
    }
}

/// A shard has a hash or a folder in the repository, as the format says.
fn lies_as_in(format: u32, sha256: Option<Sha256>, tree: Option<Sha256>) -> bool {
    let repository = format == REPOSITORY_FORMAT;
    tree.is_some() == repository && sha256.is_none() == repository
}

/// How far a file was verified. A higher level includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VerificationLevel {
    /// Read again and hashed.
    L0,
    /// Archive and configuration parse.
    L1,
    /// Restored into a scratch Qdrant and compared.
    L2,
}

impl VerificationLevel {
    /// All of them, the lowest first.
    pub const ALL: [Self; 3] = [Self::L0, Self::L1, Self::L2];

    /// The level of this name.
    pub fn named(name: &str) -> Option<Self> {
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

/// `proofs/<level>-<time>.json`: what a verification found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VerificationRecord {
    /// Format of this record.
    pub format: u32,
    /// The backup.
    #[serde(rename = "set")]
    pub backup: BackupId,
    /// How far.
    pub level: VerificationLevel,
    /// When it was finished.
    pub at: Utc,
    /// Who did it.
    pub task: TaskId,
    /// The version of the Qdrant that it was done with.
    pub qdrant: String,
    /// What was looked at.
    pub checked: Vec<CheckedFile>,
}

/// One file that was looked at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckedFile {
    /// The collection's folder.
    pub index: CollectionIndex,
    /// The shard.
    pub shard: ShardId,
    /// What is wrong with the file itself, for people; `None`: it is good. That it could not be
    /// looked at is no finding and makes no record.
    pub wrong: Option<String>,
}

/// `tombstone.json`: the backup is being deleted, and nothing of it counts any more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tombstone {
    /// Format of this record.
    pub format: u32,
    /// The backup.
    #[serde(rename = "set")]
    pub backup: BackupId,
    /// Whose backup it is: at the end of a deletion nothing else is left that says so.
    pub cluster: StoreId,
    /// When.
    pub at: Utc,
    /// Who.
    pub task: TaskId,
    /// Why, for people.
    pub why: String,
}

/// `pin.json`: the backup must not be deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pin {
    /// Format of this record.
    pub format: u32,
    /// The backup.
    #[serde(rename = "set")]
    pub backup: BackupId,
    /// When.
    pub at: Utc,
    /// Who, a person or a restore.
    pub by: String,
    /// Why, for people.
    pub why: String,
}
