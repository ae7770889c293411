//! Chooses the collections of a folded backup, and the base and the entries of each shard.

use std::collections::{BTreeMap, BTreeSet};

use super::chain::{Base, Chain};
use super::history::{History, LoggedCollection, ShardHistory};
use crate::ids::{GenerationId, PeerId, TaskId};
use crate::names::{CollectionName, ShardId};
use crate::records::backup::ids::{BackupId, CollectionDirectoryIndex, Sha256};
use crate::records::backup::missing::{MissingReason, MissingShardOrCollection};
use crate::records::backup::{
    BackupManifest, FOLDED, ManifestCollection, ManifestSnapshotEntry, PointCount, layout,
};
use crate::records::write_log::{Millis, Origin, millis, second};

/// How far a fold may end before a stream that is being shipped, until a new base is needed.
const MAX_LAG: Millis = 150_000;
/// How much of its log a collection gives up after Qdrant has rejected two folds of it.
const SETBACK: Millis = 60_000;

/// The backups that a fold can use. A collection that is corrupt in one must be marked with [`discard`].
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// Newest first.
    pub backups: Vec<BackupManifest>,
    /// The backup of all collections that would be restored without the log.
    pub reference: Option<BackupId>,
    /// How many folds of each collection have failed.
    pub failures: BTreeMap<CollectionName, usize>,
}

#[derive(Debug)]
pub struct Fold<'a> {
    pub generation: &'a GenerationId,
    pub collections: BTreeMap<&'a CollectionName, Folded<'a>>,
    /// Collections that the log names, and that neither it nor the reference can bring back.
    pub lost: BTreeSet<&'a CollectionName>,
    /// The collections of the reference that have been deleted since.
    pub deleted: BTreeSet<&'a CollectionName>,
    /// Every write that was acknowledged by this time is in the fold.
    pub reached: Millis,
    /// No write is missing, because all tasks have stopped in order.
    pub is_final: bool,
    /// Replicas are being shipped that no fold can get to, so a new backup would help.
    pub needs_base: bool,
}

#[derive(Debug)]
pub enum Folded<'a> {
    /// A shard key that the log does not cover is left out.
    FromLog(&'a LoggedCollection, BTreeMap<ShardId, Chain<'a>>),
    /// The reference's entry, with those of its aliases that are free.
    Unchanged(ManifestCollection),
}

/// Marks a collection as unusable.
pub fn discard(entry: &mut ManifestCollection, why: &str) {
    let why = MissingReason::CollectionUnreadable(why.to_owned());
    entry.missing_data = vec![MissingShardOrCollection { shard: None, why }];
    entry.has_all_shards = false;
    entry.files.clear();
}

fn oldest(files: &[ManifestSnapshotEntry]) -> Option<Millis> {
    files.iter().map(|file| millis(file.started)).min()
}

impl Sources {
    pub fn reference(&self) -> Option<&BackupManifest> {
        let mut backups = self.backups.iter();
        backups.find(|it| Some(it.backup) == self.reference)
    }

    /// Plans the fold. Returns `None` if the log adds nothing to the reference, or shows an empty cluster.
    pub fn plan<'a>(&'a self, history: &'a History) -> Option<Fold<'a>> {
        let (listing, listed_at) = history.listing()?;
        let reference = self.reference();
        let since = reference.map_or(0, |it| millis(it.started));
        let is_stale = reference.is_some_and(|it| {
            !it.is_in_restic_repository()
                || listing.generation.number < it.provenance.generation.number
        });
        if is_stale || listed_at < since || listing.collections.is_empty() {
            return None;
        }
        let mut fold = Fold {
            generation: &listing.generation,
            collections: BTreeMap::new(),
            lost: BTreeSet::new(),
            deleted: BTreeSet::new(),
            reached: listed_at,
            is_final: true,
            needs_base: false,
        };
        let entries = || reference.into_iter().flat_map(|it| &it.collections);
        let mut taken = BTreeSet::new();
        for (uuid, listed) in &listing.collections {
            let chains = self.chains(history, uuid, listed, &mut fold.needs_base);
            let backed_up = entries().find(|it| it.name == listed.name && it.has_all_shards);
            let backed_up = backed_up.and_then(|it| oldest(&it.files));
            let reached = |it: &BTreeMap<_, Chain<'_>>| {
                (it.values().map(|it| it.reached).min()).unwrap_or(listed_at)
            };
            let Some(chains) = chains.filter(|it| Some(reached(it)) >= backed_up) else {
                fold.lost.insert(&listed.name);
                continue;
            };
            let is_whole = chains.len() == listed.shards.len();
            let reached = reached(&chains);
            fold.reached = (fold.reached.min(reached)).min(if is_whole { reached } else { since });
            fold.is_final &= is_whole && chains.values().all(|it| it.is_final);
            taken.extend(listed.aliases.iter().chain([&listed.name.0]));
            let folded = Folded::FromLog(listed, chains);
            fold.collections.insert(&listed.name, folded);
        }
        // A restore may have deleted a collection for one that cannot be brought back.
        let trusts_deletions = fold.lost.is_empty() && !listing.is_restoring;
        if !fold.lost.is_empty() {
            (fold.reached, fold.is_final) = (fold.reached.min(since), false);
        }
        for entry in entries()
            .filter(|it| !fold.collections.contains_key(&it.name))
            .collect::<Vec<_>>()
        {
            let is_deleted = history.deletions.get(&entry.name) >= Some(&since);
            if taken.contains(&entry.name.0) || (is_deleted && trusts_deletions) {
                fold.deleted.insert(&entry.name);
                continue;
            }
            let mut kept = entry.clone();
            if let Some(description) = &mut kept.description {
                description.aliases.retain(|alias| !taken.contains(alias));
            }
            fold.reached = fold.reached.min(oldest(&kept.files).unwrap_or(since));
            fold.is_final = false;
            fold.lost.remove(&entry.name);
            fold.collections
                .insert(&entry.name, Folded::Unchanged(kept));
        }
        Some(fold)
    }

    /// The chain of each shard, or `None` if the collection cannot be folded.
    fn chains<'a>(
        &'a self,
        history: &'a History,
        uuid: &str,
        listed: &LoggedCollection,
        needs_base: &mut bool,
    ) -> Option<BTreeMap<ShardId, Chain<'a>>> {
        let logged = |shard: ShardId| history.shards.get(&(uuid.to_owned(), shard));
        let failures = self.failures.get(&listed.name).copied().unwrap_or(0);
        // A backup names no uuid, but the stream of any of its sources does.
        let is_same = |entry: &&ManifestCollection| {
            let is_logged = |file: &ManifestSnapshotEntry| {
                logged(file.shard).is_some_and(|it| it.source_of(file).is_some())
            };
            entry.name == listed.name && entry.has_all_shards && entry.files.iter().any(is_logged)
        };
        let entries = self.restic_backups().flat_map(|it| &it.collections);
        let mut entries: Vec<_> = entries.filter(is_same).collect();
        // The first failure may be the base's, and the second is probably that of a recent entry.
        if failures == 1 && !entries.is_empty() {
            entries.rotate_left(1);
        }
        let mut chains = BTreeMap::new();
        for (shard, key) in &listed.shards {
            let files = entries.iter().filter(|entry| {
                let keys = entry.description.as_ref().map(|it| &it.shard_keys);
                keys.and_then(|keys| keys.get(shard)) == key.as_ref()
            });
            let files = files.flat_map(|entry| &entry.files);
            let files: Vec<_> = files.filter(|file| file.shard == *shard).collect();
            let log = logged(*shard);
            let mut all = self.candidates(log, *shard, &files, history.until);
            if let Some(live) = log.and_then(ShardHistory::live_until) {
                let keeps_up = |it: &Chain<'_>| it.is_live && it.reached + MAX_LAG >= live;
                *needs_base |= !all.iter().any(keeps_up);
            }
            if failures > 1 {
                let end = all.iter().flat_map(|it| it.sections.last());
                if let Some(end) = end.map(|it| it.ended).max() {
                    all = self.candidates(log, *shard, &files, end.saturating_sub(SETBACK));
                }
            }
            // Among equals the first wins, which has the least to replay.
            let best = all.into_iter().rev().max_by_key(|it| it.reached);
            chains.extend(best.map(|it| (*shard, it)));
        }
        let uncovered = (listed.shards.iter()).filter(|(shard, _)| !chains.contains_key(*shard));
        let keys: BTreeSet<_> = uncovered.map(|(_, key)| key).collect();
        chains.retain(|shard, _| !listed.shards.get(shard).is_some_and(|it| keys.contains(it)));
        (keys.is_empty() || !chains.is_empty()).then_some(chains)
    }

    fn restic_backups(&self) -> impl Iterator<Item = &BackupManifest> {
        (self.backups.iter()).filter(|it| it.is_in_restic_repository())
    }

    /// Every way to restore a shard: each backup with the log or else by itself, and each origin with the log.
    fn candidates<'a>(
        &'a self,
        log: Option<&'a ShardHistory>,
        shard: ShardId,
        files: &[&'a ManifestSnapshotEntry],
        until: Millis,
    ) -> Vec<Chain<'a>> {
        let mut all = Vec::new();
        for file in files.iter().filter(|it| millis(it.ended) < until) {
            let base = Base::Backup(file);
            let reached = log.map_or(Some(millis(file.started)), |it| it.time_of(file, until));
            let alone = reached.map(|reached| Chain {
                base,
                sections: Vec::new(),
                reached,
                is_live: false,
                is_final: false,
            });
            all.extend(log.and_then(|log| log.chain(base, until)).or(alone));
        }
        let streams = log.into_iter().flat_map(|log| log.streams.values());
        let mut origins: Vec<_> = streams.filter_map(|it| it.origin).collect();
        origins.dedup();
        for origin in origins {
            let file = match origin {
                Origin::Empty => Some(None),
                Origin::Backup(backup, index) => self.file(backup, index, shard).map(Some),
            };
            all.extend(file.and_then(|file| log?.chain(Base::Origin(origin, file), until)));
        }
        all
    }

    fn file(
        &self,
        backup: BackupId,
        index: CollectionDirectoryIndex,
        shard: ShardId,
    ) -> Option<&ManifestSnapshotEntry> {
        let manifest = self.restic_backups().find(|it| it.backup == backup)?;
        let entry = (manifest.collections.iter()).find(|it| it.directory_index == index)?;
        entry.files.iter().find(|file| file.shard == shard)
    }

    /// Stops using every collection that has this restic tree.
    pub fn discard_tree(&mut self, tree: Sha256) {
        for entry in self.backups.iter_mut().flat_map(|it| &mut it.collections) {
            if (entry.files.iter()).any(|file| file.restic_tree_id == Some(tree)) {
                discard(entry, "its backup is corrupt");
            }
        }
    }
}

impl Chain<'_> {
    /// The manifest's entry for the result. Until that is written, it has the base's tree and an estimated size.
    pub fn entry(&self, index: CollectionDirectoryIndex, shard: ShardId) -> ManifestSnapshotEntry {
        let base = self.base.file();
        let logged = self.sections.iter();
        let logged: u64 = logged.map(|it| u64::from(it.location.block.bytes)).sum();
        let count = PointCount {
            points: base.map_or(0, |it| it.points_after_snapshot.points),
            exact: false,
        };
        ManifestSnapshotEntry {
            path: layout::shard_file_path(index, shard, PeerId(0)),
            bytes: base.map_or(0, |it| it.bytes) + logged,
            sha256: None,
            restic_tree_id: base.and_then(|it| it.restic_tree_id),
            shard,
            source_peer: PeerId(0),
            source_task: TaskId(FOLDED.to_owned()),
            started: second(self.reached),
            ended: second(self.reached),
            points_before_snapshot: count,
            points_after_snapshot: count,
        }
    }
}
