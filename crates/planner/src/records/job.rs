//! The record of a manual restore in Qdrant's cluster metadata.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::RestoreKind;
use crate::ids::{StoreId, Token};
use crate::names::{CollectionName, ShardId};
use crate::records::backup::ids::BackupId;
use crate::records::backup::samples::SampledPointId;
use crate::time::Utc;

/// The key of [`RestoreJob`] in Qdrant's cluster metadata.
pub const RESTORE_JOB_METADATA_KEY: &str = "entrypoint.restore_job";

/// The collection metadata field that holds the token of the job restoring the collection. A rollback deletes only
/// collections that have the job's token. The field is set at creation (`metadata` of `PUT /collections/{c}`), so an
/// unfinished collection always has it.
pub const JOB_TOKEN_FIELD: &str = "entrypoint.restore_job";

/// A manual restore and its progress. Only one runs at a time, and its record stays until the next one replaces it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreJob {
    pub format: u32,
    /// Identifies the job uniquely.
    pub token: Token,
    #[serde(rename = "by")]
    pub requested_by: String,
    /// The time of the request, by the clock of the task that received it.
    #[serde(rename = "at")]
    pub requested_at: Utc,
    #[serde(rename = "set")]
    pub backup: BackupId,
    /// The store that holds the backup, if it belongs to another cluster.
    #[serde(rename = "from", default, skip_serializing_if = "Option::is_none")]
    pub source_store: Option<SourceStore>,
    /// The collections to restore, keyed by their new names.
    #[serde(rename = "pieces")]
    pub collections: BTreeMap<CollectionName, JobCollection>,
    /// How many times this restore has found its backup corrupt.
    #[serde(default)]
    #[serde(rename = "tries")]
    pub times_found_corrupt: u32,
    pub state: RestoreJobState,
    /// The names that Qdrant keeps clients from using or taking (`patches/0012-closed-for-restore`).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub closed: BTreeSet<CollectionName>,
    /// Whether the replaced collections are deleted first, so that the restored ones can have their names.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub keeps_names: bool,
    /// The backup of the replaced collections; `None` if the job makes none.
    #[serde(rename = "undo", default, skip_serializing_if = "Option::is_none")]
    pub undo_backup: Option<UndoBackup>,
    /// The time up to which the write log is to be folded into `backup`. It is removed once that backup exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Utc>,
    /// Set if the job restores only these shards, into its first collection, which is live.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_shards: Option<LostShards>,
    /// The same for its other collections.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub further_losses: BTreeMap<CollectionName, Loss>,
    /// Set if the job's only collection is temporary: it gives a live one the points that this lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub put_back: Option<PutBack>,
}

/// The live collection that gets its missing points back, and how far that is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutBack {
    pub into: CollectionName,
    /// Qdrant's uuid of that collection, so that a recreated one of the same name gets nothing.
    pub uuid: String,
    pub pass: PutBackPass,
    /// How far the pass has read the temporary collection.
    pub position: ScanPosition,
    /// The points that the count has found missing.
    pub missing: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PutBackPass {
    Counting,
    Writing,
    /// Only the temporary collection is left to delete.
    Done,
}

/// A place among all points of a collection, which are ordered by shard key and then by id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanPosition {
    /// How many shard keys come before it.
    pub keys: usize,
    /// The next id; `None` at the start of a shard key.
    pub id: Option<SampledPointId>,
    /// How many points come before it.
    pub points: u64,
}

/// The lost shards of one collection, and the backup into which they are folded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    pub backup: BackupId,
    pub lost: LostShards,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostShards {
    /// Qdrant's uuid of the collection.
    pub uuid: String,
    pub shards: BTreeSet<ShardId>,
    pub source: ShardSource,
    /// How many rounds of loads have begun from that source. Only the latest may start a load.
    pub round: u32,
    /// How many of those have failed for a reason that lay with a loader.
    #[serde(default, skip_serializing_if = "super::node_report::is_zero")]
    pub excused_rounds: u32,
}

impl LostShards {
    pub fn new(uuid: String, shards: BTreeSet<ShardId>) -> Self {
        Self {
            uuid,
            shards,
            source: ShardSource::BackupAndLog,
            round: 0,
            excused_rounds: 0,
        }
    }
}

/// What lost shards are folded from. Each is tried if the one before does not load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShardSource {
    BackupAndLog,
    EarlierBackupAndLog,
    BackupAlone,
}

/// The backup that a job makes before it deletes a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UndoBackup {
    Pending,
    Made(BackupId),
}

/// Another cluster's store that a job restores from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceStore {
    /// `file:///path` or `s3://bucket/prefix`.
    pub url: String,
    /// The store's identity when the restore was requested.
    #[serde(rename = "cluster")]
    pub store_id: StoreId,
}

/// One collection that a job restores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobCollection {
    #[serde(rename = "from")]
    pub name_in_backup: CollectionName,
    /// The progress of this collection.
    #[serde(rename = "at")]
    pub state: JobCollectionState,
    /// What happens to the existing collection with the original name, and to its aliases.
    #[serde(rename = "then")]
    pub name_takeover: NameTakeover,
    /// The existing collection that `name_takeover` applies to, if it differs from `name_in_backup` because an alias has
    /// moved since the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "present")]
    pub existing_collection: Option<CollectionName>,
    /// The aliases that a collection with its own name gets at the end.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub aliases: BTreeSet<CollectionName>,
}

impl JobCollection {
    /// Whether the job deletes an existing collection for this one.
    pub fn replaces(&self) -> bool {
        matches!(self.name_takeover, NameTakeover::ReplaceExisting { .. })
    }

    /// The name of the existing collection that [`JobCollection::name_takeover`] applies to.
    pub fn existing_name(&self) -> &CollectionName {
        self.existing_collection
            .as_ref()
            .unwrap_or(&self.name_in_backup)
    }
}

/// The progress of one collection in a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobCollectionState {
    /// The collection has not been created.
    #[serde(rename = "waiting")]
    NotStarted,
    /// The collection may exist but is not fully restored. The next controller resumes or recreates it.
    #[serde(rename = "making")]
    Restoring,
    /// All replicas are restored.
    Done {
        /// Qdrant's uuid of the restored collection, which distinguishes it from a recreated one of the same name.
        uuid: String,
    },
}

/// What happens to the existing collection that has the restored collection's original name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NameTakeover {
    /// Any existing collection is left untouched.
    #[serde(rename = "nothing")]
    NoTakeover,
    /// No collection has the original name. That name and its former aliases become aliases of the restored collection.
    /// No new job has this: it is in stored records, and in a job that 0.5.0 has begun on the official Qdrant.
    #[serde(rename = "name")]
    AliasUnusedOriginalName,
    /// The existing collection stays, and its aliases move to the restored one.
    #[serde(rename = "switch")]
    SwitchAlias,
    /// The existing collection is deleted, and its name and aliases lead to the restored one.
    #[serde(rename = "replace")]
    ReplaceExisting {
        /// Qdrant's uuid of the existing collection, so that a recreated one of the same name is not deleted.
        uuid: String,
    },
}

/// The phase of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreJobState {
    /// Collections are being restored. No alias points to them yet.
    Running,
    /// Aliases are being assigned. From this phase on, the restored collections are never deleted.
    #[serde(rename = "naming")]
    AssigningAliases,
    /// The job is being rolled back. Holds the reason. If it has deleted collections for their names, it then restores
    /// its undo backup: `backup` names that, and `collections` has only those collections.
    #[serde(rename = "undoing")]
    RollingBack(String),
    /// The job succeeded.
    Finished,
    /// The job failed. Holds the reason. Its collections are deleted, unless it failed while assigning aliases.
    Failed(String),
}

impl RestoreJob {
    /// A job that has not begun, and has no protections yet.
    pub fn new(
        token: Token,
        (requested_by, requested_at): (String, Utc),
        backup: BackupId,
        collections: BTreeMap<CollectionName, JobCollection>,
    ) -> Self {
        Self {
            format: super::FORMAT,
            token,
            requested_by,
            requested_at,
            backup,
            source_store: None,
            collections,
            times_found_corrupt: 0,
            state: RestoreJobState::Running,
            closed: BTreeSet::new(),
            keeps_names: false,
            undo_backup: None,
            until: None,
            lost_shards: None,
            further_losses: BTreeMap::new(),
            put_back: None,
        }
    }

    /// Whether a new job makes its own backup from the write log.
    pub fn folds(&self) -> bool {
        match self.kind() {
            RestoreKind::PointInTime(_) | RestoreKind::LostShards => true,
            RestoreKind::Backup | RestoreKind::Upload => false,
        }
    }

    /// Whether the job has finished or failed.
    pub fn has_ended(&self) -> bool {
        matches!(
            self.state,
            RestoreJobState::Finished | RestoreJobState::Failed(_)
        )
    }

    /// Whether the job restores a collection under this name, in its place, or into it.
    pub fn involves(&self, name: &CollectionName) -> bool {
        let mut all = self.collections.iter();
        all.any(|(own, it)| own == name || it.existing_name() == name)
            || self.put_back.as_ref().is_some_and(|it| it.into == *name)
    }

    /// The existing collection that is deleted before `name` is restored, if there is one.
    pub fn gives_up_its_name_for(&self, name: &CollectionName) -> Option<&CollectionName> {
        let collection = self.collections.get(name)?;
        (self.keeps_names && collection.replaces()).then(|| collection.existing_name())
    }

    /// The text that follows the backup's id in messages: ` in URL` for another cluster's store, otherwise empty.
    pub fn source_store_message_suffix(&self) -> String {
        let source = self.source_store.as_ref();
        source.map_or_else(String::new, |source| format!(" in {}", source.url))
    }

    /// The existing collections that the job deletes.
    pub fn replaced_collections(&self) -> impl Iterator<Item = &CollectionName> {
        let collections = self.collections.values();
        let replacing = collections.filter(|collection| collection.replaces());
        replacing.map(JobCollection::existing_name)
    }

    /// The collections that the job has started and may still delete. Backups exclude them.
    pub fn unfinished_collections(&self) -> impl Iterator<Item = &CollectionName> {
        let half = matches!(
            self.state,
            RestoreJobState::Running | RestoreJobState::RollingBack(_)
        );
        let begun = move |collection: &JobCollection| {
            half && collection.state != JobCollectionState::NotStarted
        };
        let collections = self
            .collections
            .iter()
            .filter(move |(_, collection)| begun(collection));
        collections.map(|(name, _)| name)
    }
}
