//! Folds backups and the write log into an ordinary backup, which any version can restore.
//!
//! A fold has no plan. Its data is written first and its manifest last, so one that is interrupted leaves no backup.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, anyhow, bail};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use planner::backup::catalog::CatalogedBackup;
use planner::backup::write_log::chain::Chain;
use planner::backup::write_log::fold::{Fold, Folded, Sources, discard, reaches};
use planner::backup::write_log::history::History;
use planner::backup::write_log::listing::{DescriptionId, LoggedCollection};
use planner::backup::write_log::upkeep::{HINDSIGHT, newest_full_backup_by, window};
use planner::ids::{StoreId, TaskId};
use planner::names::{CollectionName, ShardId};
use planner::records::FOLDED;
use planner::records::backup::ids::{BackupId, CollectionDirectoryIndex, Sha256};
use planner::records::backup::{
    BackupManifest, BackupProvenance, BackupScope, BackupTrigger, CollectionDescription,
    ManifestCollection, ManifestSnapshotEntry, RESTIC_BACKUP_RECORD_FORMAT, Requester, layout,
};
use planner::records::write_log::{Millis, millis, second};
use planner::time::Utc;

use super::changed_indexes::ChangedIndexes;
use super::fold_shard::FoldError;
use super::read::{Log, ReadProgress};
use super::vector_filter::VectorFilter;
use crate::backup::BackupStore;
use crate::backup::cluster_settings::ClusterSettings;
use crate::backup::folder::valid_record_or_absent;
use crate::backup::store::MAX_CONCURRENT_LOG_READS;
use crate::events;
use crate::store::CreateOutcome;

/// How many corrupt objects and bases a fold steps around before it gives up.
pub(super) const MAX_PLANS: usize = 64;
pub(super) const TOO_CORRUPT: &str = "too many objects of the write log or backups are corrupt";
const COLLECTIONS_AT_ONCE: usize = 2;

/// Chooses collections by their names and aliases.
pub(crate) type Selection<'a> = &'a (dyn Fn(&CollectionName, &BTreeSet<String>) -> bool + Sync);

pub(crate) struct FoldRequest<'a> {
    pub store_id: &'a StoreId,
    /// Gives the id from the time that the fold reaches.
    pub id: &'a (dyn Fn(Utc) -> BackupId + Sync),
    /// Set for a restore to a point in time, whose fold is a manual backup.
    pub requester: Option<Requester>,
    /// `None` for all collections.
    pub selection: Option<Selection<'a>>,
    /// The uuid of a collection that was deleted just after the fold's time, and keeps its writes up to then.
    pub deleted: Option<&'a str>,
}

/// The store has changed since the catalog was read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StaleCatalog {
    #[error("another backup has taken the id {0}")]
    IdTaken(BackupId),
    #[error("backup {0} has just been deleted")]
    BaseDeleted(BackupId),
}

/// One shard, folded for a test restore.
pub(crate) struct ShardFold {
    pub file: ManifestSnapshotEntry,
    /// The tree of the file that it begins with, if any.
    pub base: Option<Sha256>,
    /// The entries that may have been logged since the given time.
    pub recent_entries: Vec<u8>,
}

/// The log and the backups, as read for one fold.
pub(crate) struct FoldBuilder {
    pub(super) log: Log,
    pub history: History,
    pub sources: Sources,
    /// The collections' uuids in each backup whose settings have been read.
    pub(super) uuids: BTreeMap<BackupId, BTreeMap<CollectionName, String>>,
}

/// Brings `sources` to these backups. The collections that have failed verification are marked.
pub(super) async fn read_sources(
    store: &BackupStore,
    sources: &mut Sources,
    backups: &[CatalogedBackup],
    base_ids: &BTreeSet<BackupId>,
) -> Result<()> {
    let mut known = std::mem::take(&mut sources.backups);
    for backup in backups.iter().rev().filter(|it| base_ids.contains(&it.id)) {
        let Some(contents) = backup.contents() else {
            continue;
        };
        let mut manifest = match known.iter().position(|it| it.backup == backup.id) {
            Some(at) => known.swap_remove(at),
            None => valid_record_or_absent(store.read_manifest(backup.id).await)?
                .ok_or(StaleCatalog::BaseDeleted(backup.id))?,
        };
        for entry in &mut manifest.collections {
            if (contents.collections.get(&entry.name)).is_some_and(|it| it.failed_verification) {
                discard(entry, "its backup has failed verification");
            }
        }
        sources.backups.push(manifest);
    }
    Ok(())
}

impl FoldBuilder {
    /// Reads what a fold up to `until` needs, or one up to the end of the log. Returns `None` if there is no log.
    pub(crate) async fn read(
        store: &BackupStore,
        backups: &[CatalogedBackup],
        reference: Option<BackupId>,
        until: Option<Utc>,
    ) -> Result<Option<Self>> {
        Self::read_with_bases(store, (backups, backups), reference, until).await
    }

    /// Like [`Self::read`], but of `backups`, only the `bases` and those that replicas were restored from may be used.
    pub(crate) async fn read_with_bases(
        store: &BackupStore,
        (backups, bases): (&[CatalogedBackup], &[CatalogedBackup]),
        reference: Option<BackupId>,
        until: Option<Utc>,
    ) -> Result<Option<Self>> {
        let Some(log) = Log::open(store).await? else {
            return Ok(None);
        };
        let end = until.unwrap_or(Utc::MAX);
        let (start, mut base_ids) = window(bases, reference, end);
        let mut history = History::new(until.map(millis));
        let range = start..=end.plus(HINDSIGHT);
        log.read(
            range,
            &mut history,
            &mut ReadProgress::default(),
            4 * MAX_CONCURRENT_LOG_READS,
        )
        .await?;
        base_ids.extend(history.origins());
        let mut sources = Sources {
            reference,
            ..Sources::default()
        };
        read_sources(store, &mut sources, backups, &base_ids).await?;
        Ok(Some(Self {
            log,
            history,
            sources,
            uuids: BTreeMap::new(),
        }))
    }

    pub(crate) fn plan(&self) -> Option<Fold<'_>> {
        self.sources.plan(&self.history)
    }

    /// The manifest that [`FoldBuilder::write`] would store, with estimated sizes. Returns `None` if the log adds nothing.
    ///
    /// A client waits for this, so the log of earlier backups is read only if the reference does not lead to `until`.
    pub(crate) async fn preview(
        store: &BackupStore,
        backups: &[CatalogedBackup],
        until: Utc,
        request: &FoldRequest<'_>,
    ) -> Result<Option<BackupManifest>> {
        let reference = newest_full_backup_by(backups, until);
        let earlier = backups.partition_point(|it| Some(it.id) < reference);
        let mut manifest = None;
        for bases in [backups.split_at(earlier).1, backups] {
            if let Some(mut builder) = Self::read(store, bases, reference, Some(until)).await? {
                manifest = builder.build(request, false).await?;
            }
            if earlier == 0 || manifest.as_ref().is_some_and(|it| reaches(it, until)) {
                break;
            }
        }
        Ok(manifest)
    }

    /// Writes the backup. Returns `None` if the log adds nothing, or has none of the selected collections.
    pub(crate) async fn write(
        &mut self,
        request: &FoldRequest<'_>,
    ) -> Result<Option<BackupManifest>> {
        let manifest = self.build(request, true).await?;
        let Some(manifest) = manifest.filter(|it| !it.collections.is_empty()) else {
            return Ok(None);
        };
        self.store(&manifest).await?;
        Ok(Some(manifest))
    }

    /// Makes the files that have been written a backup.
    pub(crate) async fn store(&self, manifest: &BackupManifest) -> Result<()> {
        let (store, backup) = (&self.log.store, manifest.backup);
        let mut settings = match self.sources.reference() {
            Some(reference) => store.read_cluster_settings(reference).await?,
            None => ClusterSettings::default(),
        };
        // A collection may have been created again since the reference.
        settings.uuids.clear();
        settings.raft_index = None;
        if store.list_backup_ids().await?.contains(&backup) {
            bail!(StaleCatalog::IdTaken(backup));
        }
        store.create_restic_snapshot(manifest, &settings).await?;
        if store.create_record(manifest).await? != CreateOutcome::OursStored {
            bail!("another node has written backup {backup} at the same time");
        }
        let files = manifest.collections.iter().flat_map(|it| &it.files);
        let reached = files.map(|it| it.started).min().unwrap_or(manifest.started);
        tracing::info!(
            event = events::LOG_FOLDED,
            "Folded the write log into backup {backup}, which has all writes before {reached}"
        );
        Ok(())
    }

    /// Writes one shard into the repository, for a test restore. Returns `None` if the log does not lead from a base to `end`.
    pub(crate) async fn write_for_verification(
        &self,
        (name, shard): (&CollectionName, ShardId),
        (time, end): (Millis, Millis),
        max_bytes: u64,
    ) -> Result<Option<ShardFold>> {
        const MAX_RECENT_BYTES: u64 = 64 << 20;
        let fold = self.plan();
        let Some(Folded::FromLog(listed, chains)) =
            fold.as_ref().and_then(|it| it.collections.get(name))
        else {
            return Ok(None);
        };
        let index = CollectionDirectoryIndex(0);
        let fits = |it: &&Chain<'_>| it.entry(index, shard).bytes <= max_bytes;
        let Some(chain) = chains
            .get(&shard)
            .filter(|it| it.reached >= end)
            .filter(fits)
        else {
            return Ok(None);
        };
        let recent = chain.sections.iter().filter(|it| it.ended >= time);
        let recent: Vec<_> = recent.map(|it| &it.location).collect();
        if (recent
            .iter()
            .map(|it| u64::from(it.block.bytes))
            .sum::<u64>())
            > MAX_RECENT_BYTES
        {
            return Ok(None);
        }
        let mut entries = Vec::new();
        for location in recent {
            entries.extend(
                self.log
                    .block(location)
                    .await?
                    .context("a block is corrupt")?,
            );
        }
        match self.file(listed, chain, index, shard).await {
            Ok(file) => Ok(Some(ShardFold {
                file,
                base: chain.base.file().and_then(|it| it.restic_tree_id),
                recent_entries: entries,
            })),
            Err(FoldError::Other(why)) => Err(why),
            Err(FoldError::CorruptBase(_)) => Ok(None),
            Err(FoldError::CorruptBlock(at)) => Err(anyhow!("{} is corrupt", at.object.path)),
        }
    }

    async fn build(
        &mut self,
        request: &FoldRequest<'_>,
        writes: bool,
    ) -> Result<Option<BackupManifest>> {
        if let Some(uuid) = request.deleted {
            self.history.keep_last_writes(uuid);
        }
        for _ in 0..MAX_PLANS {
            let Some(fold) = self.plan() else {
                return Ok(None);
            };
            match self.manifest(&fold, request, writes).await {
                Ok(manifest) => return Ok(Some(manifest)),
                Err(error) => self.step_around(error).await?,
            }
        }
        bail!(TOO_CORRUPT)
    }

    /// Stops using what is corrupt, and returns any other error.
    pub(super) async fn step_around(&mut self, error: FoldError) -> Result<()> {
        match error {
            FoldError::CorruptBlock(location) => {
                // An object that is cut short or gone has a block for every shard.
                self.history.discard(&location);
                for other in self.history.blocks_in(&location.object) {
                    if self.log.block(&other).await?.is_none() {
                        self.history.discard(&other);
                    }
                }
            }
            FoldError::CorruptBase(tree) => self.sources.discard_tree(tree),
            FoldError::Other(why) => return Err(why),
        }
        Ok(())
    }

    async fn manifest(
        &self,
        fold: &Fold<'_>,
        request: &FoldRequest<'_>,
        writes: bool,
    ) -> Result<BackupManifest, FoldError> {
        let (reference, none) = (self.sources.reference(), BTreeSet::new());
        let is_selected = |name, aliases| request.selection.is_none_or(|it| it(name, aliases));
        let mut entries = Vec::new();
        for (name, folded) in &fold.collections {
            let aliases = match folded {
                Folded::FromLog(listed, _) => &listed.aliases,
                Folded::Unchanged(it) => it.description.as_ref().map_or(&none, |it| &it.aliases),
            };
            if is_selected(name, aliases) {
                let index = CollectionDirectoryIndex(entries.len().try_into()?);
                entries.push(self.collection(folded, index, writes));
            }
        }
        let entries = stream::iter(entries).buffered(COLLECTIONS_AT_ONCE);
        let mut collections: Vec<_> = entries.try_collect().await?;
        let mut deleted = reference.map_or_else(BTreeMap::new, |it| it.deleted_collections.clone());
        for name in &fold.lost {
            if is_selected(name, &none) {
                let mut entry = empty_entry(
                    name,
                    CollectionDirectoryIndex(collections.len().try_into()?),
                );
                discard(
                    &mut entry,
                    "it has no backup, and the write log does not cover it",
                );
                collections.push(entry);
            }
        }
        let backup = (request.id)(second(fold.reached));
        deleted.extend(fold.deleted.iter().map(|name| ((*name).clone(), backup)));
        deleted.retain(|name, _| collections.iter().all(|it| it.name != *name));
        // Entries of a newer Qdrant are worth a try, because a replay that fails has a fallback.
        let version = reference.map_or(&fold.listing.qdrant_version, |it| {
            &it.provenance.qdrant_version
        });
        Ok(BackupManifest {
            format: RESTIC_BACKUP_RECORD_FORMAT,
            backup,
            trigger: match (&request.requester, fold.is_final) {
                (Some(_), _) => BackupTrigger::Manual,
                (None, true) => BackupTrigger::Final,
                (None, false) => BackupTrigger::Scheduled,
            },
            requester: request.requester.clone(),
            scope: match (request.selection, collections.as_slice()) {
                (Some(_), [one]) => BackupScope::OneCollection(one.name.clone()),
                _ => BackupScope::AllCollections,
            },
            provenance: BackupProvenance {
                store_id: request.store_id.clone(),
                generation: fold.listing.generation.clone(),
                qdrant_version: version.clone(),
                image_version: env!("CARGO_PKG_VERSION").to_owned(),
                controller: TaskId(FOLDED.to_owned()),
            },
            started: backup.time(),
            ended: backup.time(),
            collections,
            deleted_collections: deleted,
        })
    }

    async fn collection(
        &self,
        folded: &Folded<'_>,
        index: CollectionDirectoryIndex,
        writes: bool,
    ) -> Result<ManifestCollection, FoldError> {
        match folded {
            Folded::Unchanged(entry) => {
                let mut entry = entry.clone();
                entry.directory_index = index;
                for file in &mut entry.files {
                    file.path = layout::shard_file_path(index, file.shard, file.source_peer);
                    if let Some(tree) = file.restic_tree_id.filter(|_| writes) {
                        self.log.check_base(tree).await?;
                    }
                }
                Ok(entry)
            }
            Folded::FromLog(listed, chains) => {
                let mut entry = empty_entry(&listed.name, index);
                let mut description = self.description(listed, listed.description).await?;
                description.aliases.clone_from(&listed.aliases);
                description
                    .shard_keys
                    .retain(|shard, _| chains.contains_key(shard));
                description.shard_count = chains.len().try_into()?;
                entry.description = Some(description);
                for (shard, chain) in chains {
                    entry.files.push(match writes {
                        true => self.file(listed, chain, index, *shard).await?,
                        false => chain.entry(index, *shard),
                    });
                }
                Ok(entry)
            }
        }
    }

    pub(super) async fn description(
        &self,
        listed: &LoggedCollection,
        id: DescriptionId,
    ) -> Result<CollectionDescription, FoldError> {
        let copy = self
            .history
            .copies_of(&listed.uuid, id)
            .and_then(<[_]>::first);
        let copy = copy.with_context(|| format!("the log has no settings of {}", listed.name))?;
        let block = self.log.block(copy).await?;
        let block = block.ok_or_else(|| FoldError::CorruptBlock(copy.clone()))?;
        Ok(serde_json::from_slice(&block)?)
    }

    pub(super) async fn file(
        &self,
        listed: &LoggedCollection,
        chain: &Chain<'_>,
        index: CollectionDirectoryIndex,
        shard: ShardId,
    ) -> Result<ManifestSnapshotEntry, FoldError> {
        let mut file = chain.entry(index, shard);
        let mut ids: BTreeSet<_> = chain
            .sections
            .iter()
            .filter_map(|it| it.description)
            .collect();
        ids.retain(|id| self.history.copies_of(&listed.uuid, *id) != Some(&[]));
        ids.remove(&listed.description);
        let mut vectors = BTreeMap::new();
        for id in ids {
            vectors.insert(id, self.description(listed, id).await?.vectors());
        }
        let base = self.sources.base_description(chain);
        let end = self.description(listed, listed.description).await?;
        let mut indexes =
            ChangedIndexes::between(base.map(|it| &it.payload_indexes), &end.payload_indexes);
        let (in_base, at_end) = (base.map(CollectionDescription::vectors), end.vectors());
        let is_base =
            chain.sections.is_empty() && in_base.as_ref() == Some(&at_end) && indexes.is_empty();
        if let Some(tree) = file.restic_tree_id.filter(|_| is_base) {
            return self.log.check_base(tree).await.map(|()| file);
        }
        let mut pass = Some(VectorFilter::new(in_base.unwrap_or_default(), at_end));
        while let Some(mut filter) = pass {
            let written = self
                .log
                .write_shard(chain, &vectors, &mut filter, &mut indexes)
                .await?;
            (file.restic_tree_id, file.bytes) = (Some(written.tree), written.size);
            pass = filter.second_pass();
        }
        Ok(file)
    }
}

pub(super) fn empty_entry(
    name: &CollectionName,
    index: CollectionDirectoryIndex,
) -> ManifestCollection {
    ManifestCollection {
        directory_index: index,
        name: name.clone(),
        has_all_shards: true,
        missing_data: Vec::new(),
        description: None,
        files: Vec::new(),
    }
}
