//! An in-memory catalog of all backups in the store. It keeps only the needed parts of large records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use futures::{StreamExt as _, stream};
use planner::backup::catalog::{BackupState, CatalogedBackup};
use planner::backup::deletions::{Deletions, shared_with};
use planner::backup::folder::{BackupFolder, RecordRead, catalog_entry};
use planner::backup::request;
use planner::backup::schedule::ScheduledBackups;
use planner::ids::{StoreId, Token};
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupPlan, BackupTrigger};
use planner::time::Utc;
use planner::verify::plan::VerifiableBackup;
use tokio::time::Instant;

use super::BackupStore;
use super::store::MAX_CONCURRENT_READS;

/// If there are more backups than this, their records are read in parallel. Retention keeps fewer, but a store that is
/// replicated from another store may still hold deleted backups.
const PARALLEL_READ_THRESHOLD: usize = 512;

/// A catalog with an unreadable backup becomes stale after this time. Nothing else would trigger a reload, because no
/// new backup starts while an existing backup is unreadable.
const RETRY_UNREADABLE: Duration = Duration::from_secs(15);

/// The coarse state of a backup. The catalog tracks how long a backup has been in this state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackupStage {
    Tombstoned,
    /// The backup has a manifest.
    Finished,
    /// The backup has neither a manifest nor a tombstone.
    Unfinished,
    /// The backup's directory is empty or unreadable, or belongs to another cluster.
    EmptyUnreadableOrForeign,
}

#[derive(Clone, Copy)]
pub(crate) struct CatalogReadContext<'a> {
    pub backup_store: &'a BackupStore,
    /// The ID of this cluster's store. Backups with another ID are foreign.
    pub store_id: &'a StoreId,
    /// The Qdrant version that a restore would use.
    pub qdrant_version: &'a str,
}

/// The backups in the store, as of the last read.
#[derive(Debug, Default)]
pub(crate) struct BackupCatalog {
    /// The backups, sorted by ID, oldest first.
    backups: Vec<CatalogedBackup>,
    details: BTreeMap<BackupId, Details>,
    /// Whether to keep each backup's file list, which costs memory and is needed only for verification.
    keeps_files: bool,
    /// When the catalog was last fully loaded; `None` once it has been invalidated.
    loaded: Option<Instant>,
    unreadable_since: Option<Instant>,
}

/// Per-backup information that the planner's [`CatalogedBackup`] does not hold.
#[derive(Debug)]
struct Details {
    kind: BackupStage,
    /// When this catalog first saw the backup with its current `kind`.
    since: Instant,
    /// What triggered the backup. `None` unless the backup has a plan that this cluster wrote.
    origin: Option<BackupTrigger>,
    /// The token of the manual backup request that triggered this backup, whether or not the backup has finished.
    requested: Option<Token>,
    tombstoned_at: Option<Utc>,
    unfinished: Option<BackupPlan>,
    verifiable: Option<VerifiableBackup>,
}

fn kind(seen: &CatalogedBackup) -> BackupStage {
    match &seen.state {
        _ if seen.tombstoned => BackupStage::Tombstoned,
        BackupState::Finished(_) => BackupStage::Finished,
        BackupState::Unfinished { .. } => BackupStage::Unfinished,
        BackupState::EmptyDirectory
        | BackupState::ForeignOrInvalid(_)
        | BackupState::Unreadable(_) => BackupStage::EmptyUnreadableOrForeign,
    }
}

impl BackupCatalog {
    /// Creates an empty catalog that keeps file lists for [`BackupCatalog::verifiable`].
    pub(crate) fn keeping_file_lists() -> Self {
        Self {
            keeps_files: true,
            ..Self::default()
        }
    }

    /// Creates a catalog and loads all backups into it.
    pub(crate) async fn read(
        backup_store: &BackupStore,
        store_id: &StoreId,
        qdrant_version: &str,
    ) -> Result<Self> {
        let mut catalog = Self::default();
        catalog
            .reload(CatalogReadContext {
                backup_store,
                store_id,
                qdrant_version,
            })
            .await?;
        Ok(catalog)
    }

    /// Reloads all backups. Fails only if they cannot be listed; a read error in one backup is recorded in its
    /// [`CatalogedBackup`].
    pub(crate) async fn reload(&mut self, reader: CatalogReadContext<'_>) -> Result<()> {
        let backups = reader.backup_store.list_backup_ids().await?;
        self.retain(&backups);
        self.load(reader, backups.into_iter().collect()).await;
        self.unreadable_since = self
            .first_read_error()
            .map(|_| self.unreadable_since.unwrap_or_else(Instant::now));
        self.mark_fresh();
        Ok(())
    }

    /// Restarts the freshness timer, for a caller that did lengthy work after the reload.
    pub(crate) fn mark_fresh(&mut self) {
        self.loaded = Some(Instant::now());
    }

    /// Given the complete listing `backups`, reads only the backups that are new or may still get a manifest. A
    /// manifest never changes once it is written.
    pub(crate) async fn read_new_and_unfinished(
        &mut self,
        reader: CatalogReadContext<'_>,
        backups: BTreeSet<BackupId>,
    ) {
        self.retain(&backups);
        let is_new = |backup: &BackupId| {
            let settled = self.find(*backup).ok().and_then(|at| self.backups.get(at));
            !settled.is_some_and(|seen| {
                seen.tombstoned
                    || matches!(
                        seen.state,
                        BackupState::Finished(_) | BackupState::ForeignOrInvalid(_)
                    )
            })
        };
        let new = backups.into_iter().filter(is_new).collect();
        self.load(reader, new).await;
    }

    async fn load(&mut self, reader: CatalogReadContext<'_>, backups: Vec<BackupId>) {
        let (store, at_once) = match backups.len() > PARALLEL_READ_THRESHOLD {
            true => (
                reader.backup_store.with_concurrent_reads(),
                MAX_CONCURRENT_READS,
            ),
            false => (reader.backup_store.clone(), 1),
        };
        let mut folders = stream::iter(backups)
            .map(|backup| store.read_all_records(backup))
            .buffered(at_once);
        while let Some(folder) = folders.next().await {
            self.insert(reader, folder);
        }
    }

    pub(crate) async fn reload_one(&mut self, reader: CatalogReadContext<'_>, backup: BackupId) {
        self.insert(reader, reader.backup_store.read_all_records(backup).await);
    }

    fn insert(&mut self, reader: CatalogReadContext<'_>, folder: BackupFolder) {
        let backup = folder.id;
        let mut seen = catalog_entry(&folder, reader.store_id, reader.qdrant_version);
        let kind = kind(&seen);
        let before = self.state_of(backup).filter(|(was, _)| *was == kind);
        let since = before.map_or_else(Instant::now, |(_, since)| since);
        if let BackupState::Unfinished { age } = &mut seen.state {
            *age = since.elapsed();
        }
        // Drop the contents of a backup that is being deleted, to save memory: there may be tens of thousands.
        if let (true, BackupState::Finished(contents)) = (seen.tombstoned, &mut seen.state) {
            contents.collections.clear();
            contents.deleted_collections = Deletions::default();
        }
        self.share_deletions(&mut seen);
        let plan = match folder.plan {
            RecordRead::Valid(plan) => Some(plan),
            RecordRead::Absent | RecordRead::Invalid(_) | RecordRead::Unreadable(_) => None,
        };
        let own_plan = plan
            .as_ref()
            .filter(|plan| plan.provenance.store_id == *reader.store_id);
        let details = Details {
            kind,
            since,
            requested: own_plan
                .and_then(|plan| Some(plan.requester.as_ref()?.request_token.clone())),
            origin: plan
                .as_ref()
                .filter(|_| kind != BackupStage::EmptyUnreadableOrForeign)
                .map(|plan| plan.trigger),
            tombstoned_at: match &folder.tombstone {
                RecordRead::Valid(tombstone) => Some(tombstone.at),
                _ => None,
            },
            unfinished: plan.filter(|_| kind == BackupStage::Unfinished),
            verifiable: match (folder.manifest, folder.verifications) {
                (RecordRead::Valid(manifest), Observed::Known(verifications))
                    if self.keeps_files && seen.contents().is_some() =>
                {
                    Some(VerifiableBackup::from_manifest(&manifest, verifications))
                }
                _ => None,
            },
        };
        self.details.insert(backup, details);
        match self.find(backup) {
            Ok(at) => drop(self.backups.splice(at..=at, [seen])),
            Err(at) => self.backups.insert(at, seen),
        }
    }

    /// Lets `seen` share the memory of its deletions with the previous backup that has any.
    fn share_deletions(&self, seen: &mut CatalogedBackup) {
        let (Ok(at) | Err(at)) = self.find(seen.id);
        let earlier = self.backups.iter().take(at).rev();
        let similar = earlier
            .filter_map(CatalogedBackup::contents)
            .map(|contents| &contents.deleted_collections)
            .find(|deleted| !deleted.is_empty());
        if let (Some(similar), BackupState::Finished(contents)) = (similar, &mut seen.state)
            && !contents.deleted_collections.is_empty()
        {
            contents.deleted_collections = shared_with(&contents.deleted_collections, similar);
        }
    }

    fn find(&self, backup: BackupId) -> Result<usize, usize> {
        self.backups.binary_search_by_key(&backup, |seen| seen.id)
    }

    fn retain(&mut self, backups: &BTreeSet<BackupId>) {
        self.backups.retain(|seen| backups.contains(&seen.id));
        self.details.retain(|backup, _| backups.contains(backup));
    }

    /// Forces a reload, because the store has changed.
    pub(crate) fn invalidate(&mut self) {
        self.loaded = None;
    }

    /// Whether the catalog can be used without a reload.
    pub(crate) fn is_fresh(&self, now: Instant) -> bool {
        let fresh =
            |at| self.unreadable_since.is_none() || now.duration_since(at) < RETRY_UNREADABLE;
        self.loaded.is_some_and(fresh)
    }

    /// Since when every reload has found an unreadable backup, or `None` if all backups are readable.
    pub(crate) fn unreadable_since(&self) -> Option<Instant> {
        self.unreadable_since
    }

    /// The state of a backup, and when this catalog first saw it in that state.
    pub(crate) fn state_of(&self, backup: BackupId) -> Option<(BackupStage, Instant)> {
        self.details.get(&backup).map(|it| (it.kind, it.since))
    }

    #[cfg(test)]
    pub(super) fn backdate_first_seen(&mut self, by: Duration) {
        for details in self.details.values_mut() {
            details.since = Instant::now().checked_sub(by).unwrap();
        }
    }

    /// The backups that can be verified.
    pub(crate) fn verifiable(&self) -> Vec<VerifiableBackup> {
        self.details
            .values()
            .filter_map(|it| it.verifiable.clone())
            .collect()
    }

    /// All backups, oldest first.
    pub(crate) fn backups(&self) -> &[CatalogedBackup] {
        &self.backups
    }

    /// Marks a backup as in use by a restore, which protects it from deletion.
    pub(crate) fn mark_used_by_restore(&mut self, backup: BackupId) {
        for seen in self.backups.iter_mut().filter(|seen| seen.id == backup) {
            seen.is_being_restored = true;
        }
    }

    /// Treats backups from a newer Qdrant version like any other, because an operator has asked to restore them.
    pub(crate) fn allow_newer_qdrant_versions(&mut self) {
        for seen in &mut self.backups {
            if let BackupState::Finished(contents) = &mut seen.state {
                contents.newer_qdrant_version = None;
            }
        }
    }

    /// Whether the newest automatic backup is unfinished, aborted, incomplete or corrupt. If so, retention keeps more
    /// backups.
    pub(crate) fn is_newest_automatic_unusable(&self) -> bool {
        let is_manual = |id| {
            self.details
                .get(&id)
                .is_some_and(|it| it.origin == Some(BackupTrigger::Manual))
        };
        let own_backups = self
            .backups
            .iter()
            .filter(|seen| kind(seen) != BackupStage::EmptyUnreadableOrForeign);
        let mut own_backups = own_backups.filter(|seen| !is_manual(seen.id));
        own_backups.next_back().is_some_and(|newest| {
            !newest
                .contents()
                .is_some_and(|contents| contents.is_complete())
        })
    }

    /// The input for scheduling backups. Unknown while any backup is unreadable, because that backup may be the newest.
    pub(crate) fn scheduling_input(&self) -> Observed<ScheduledBackups> {
        if let Some(why) = self.first_read_error() {
            return Observed::Unknown(why);
        }
        let tombstoned = self.backups.iter().filter(|seen| seen.tombstoned);
        Observed::Known(ScheduledBackups {
            newest: self.newest_automatic_backup(),
            tombstoned: tombstoned.map(|seen| seen.id).collect(),
        })
    }

    pub(crate) fn latest_end(&self) -> Option<Utc> {
        self.backups.iter().filter_map(CatalogedBackup::ended).max()
    }

    /// The input for deciding how to handle a backup request. Unknown while any backup is unreadable, because that
    /// backup may belong to the request.
    pub(crate) fn request_decision_input(&self) -> Observed<request::StoredBackups> {
        if let Some(why) = self.first_read_error() {
            return Observed::Unknown(why);
        }
        let run = |it: &CatalogedBackup| it.contents().map(|own| (own.ended, own.duration()));
        // A request may have waited for a backup that was then aborted.
        let newest = self.details.iter().max_by_key(|(id, _)| **id);
        let aborted = newest.and_then(|(id, it)| {
            let end = it.tombstoned_at?;
            Some((end, end.since(id.time())))
        });
        Observed::Known(request::StoredBackups {
            runs: self.backups.iter().filter_map(run).chain(aborted).collect(),
            latest_used_id: self.backups.iter().map(|seen| seen.id).max(),
            latest_end: self.latest_end().max(aborted.map(|(end, _)| end)),
            by_request_token: self
                .details
                .iter()
                .filter_map(|(id, it)| Some((it.requested.clone()?, *id)))
                .collect(),
        })
    }

    /// The error message of the first unreadable backup.
    pub(crate) fn first_read_error(&self) -> Option<String> {
        self.backups.iter().find_map(|seen| match &seen.state {
            BackupState::Unreadable(why) => Some(format!("backup {}: {why}", seen.id)),
            _ => None,
        })
    }

    /// The newest scheduled or final backup without a tombstone.
    pub(crate) fn newest_automatic_backup(&self) -> Option<BackupId> {
        let counts = |it: &Details| {
            it.kind != BackupStage::Tombstoned
                && it
                    .origin
                    .is_some_and(|origin| origin != BackupTrigger::Manual)
        };
        self.details
            .iter()
            .rev()
            .find(|(_, it)| counts(it))
            .map(|(id, _)| *id)
    }

    /// The plan of the oldest backup that is neither finished nor aborted.
    pub(crate) fn oldest_unfinished_plan(&self) -> Option<&BackupPlan> {
        self.details.values().find_map(|it| it.unfinished.as_ref())
    }
}
