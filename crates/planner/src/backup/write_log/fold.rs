//! Chooses the collections of a folded backup, and their aliases.

use std::collections::{BTreeMap, BTreeSet};

use super::chain::{Chain, POLL_SLACK};
use super::history::{Deletion, History};
use super::listing::{Listing, LoggedCollection};
use crate::ids::{PeerId, TaskId};
use crate::names::{CollectionName, ShardId};
use crate::records::FOLDED;
use crate::records::backup::ids::{BackupId, CollectionDirectoryIndex, Sha256};
use crate::records::backup::missing::{MissingReason, MissingShardOrCollection};
use crate::records::backup::{
    BackupManifest, CollectionDescription, ManifestCollection, ManifestSnapshotEntry, PointCount,
    layout,
};
use crate::records::write_log::{Millis, millis, second};
use crate::time::Utc;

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
    pub listing: &'a Listing,
    pub collections: BTreeMap<&'a CollectionName, Folded<'a>>,
    /// Collections that the log names, and that neither it nor the reference has a shard of.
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
    FromLog(LoggedCollection, BTreeMap<ShardId, Chain<'a>>),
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

/// Whether every collection of a fold has the writes up to the last poll before `until`.
pub fn reaches(fold: &BackupManifest, until: Utc) -> bool {
    let mut collections = fold.collections.iter();
    collections.all(|it| it.has_all_shards && reach(it).is_none_or(|time| covers(time, until)))
}

/// The time up to which a collection has all writes. One without shards has none.
pub fn reach(entry: &ManifestCollection) -> Option<Utc> {
    entry.files.iter().map(|file| file.started).min()
}

/// Whether a collection with this [`reach`] has the writes up to the last poll before `until`.
pub fn covers(reach: Utc, until: Utc) -> bool {
    millis(reach) + POLL_SLACK >= millis(until)
}

impl Sources {
    pub fn reference(&self) -> Option<&BackupManifest> {
        let mut backups = self.backups.iter();
        backups.find(|it| Some(it.backup) == self.reference)
    }

    /// Plans the fold. Returns `None` if the log adds nothing to the reference.
    pub fn plan<'a>(&'a self, history: &'a History) -> Option<Fold<'a>> {
        let (listing, listed_at) = history.listing()?;
        let reference = self.reference();
        let since = reference.map_or(0, |it| millis(it.started));
        let is_stale = reference.is_some_and(|it| {
            !it.is_in_restic_repository()
                || listing.generation.number < it.provenance.generation.number
        });
        if is_stale {
            return None;
        }
        if listed_at < since {
            return self.complete_reference(history, (listing, listed_at));
        }
        let mut fold = Fold {
            listing,
            collections: BTreeMap::new(),
            lost: BTreeSet::new(),
            deleted: BTreeSet::new(),
            reached: listed_at,
            is_final: listing.has_stopped
                || listing.collections.values().any(|it| !it.shards.is_empty()),
            needs_base: false,
        };
        // Tasks that keep their disks can go on after an ordered stop.
        fold.is_final &= !history.has_unusable_polls_after(listed_at);
        let entries = || reference.into_iter().flat_map(|it| &it.collections);
        let present = listing.collections.values().map(|it| (None, it));
        let deleted = history.deleted_by_unfinished_restore(listing);
        for (last_listed, newest) in present.chain(deleted.map(|(time, it)| (Some(time), it))) {
            let times = (last_listed.unwrap_or(listed_at), last_listed);
            if self.add(&mut fold, history, newest, times).is_none() {
                fold.lost.insert(&newest.name);
            }
        }
        let mut taken = fold.assign_aliases(reference, history.until == Millis::MAX);
        // A collection may have been deleted in favor of one that cannot be brought back, or only half filled. A
        // restore to a time has someone to choose an earlier one.
        let mut aliases = listing.collections.values().flat_map(|it| &it.aliases);
        let is_whole = fold.lost.is_empty() && aliases.all(|it| taken.contains(it));
        let is_trusted = |deletion: &Deletion| {
            let awaits_restore = listing.is_restoring && deletion.may_be_by_restore;
            history.until != Millis::MAX || (is_whole && !awaits_restore)
        };
        if !fold.lost.is_empty() {
            (fold.reached, fold.is_final) = (fold.reached.min(since), false);
        }
        // So a name that would serve nothing, or the reference, gets the last state of the collection that had it.
        let listed = listing.collections.values().flat_map(|it| it.names());
        let unprotected = fold.lost.iter().map(|name| self.backed_up_until(name));
        let doubted_since = unprotected.fold(since, Millis::min);
        for name in listed.chain(entries().map(|it| it.name.clone())) {
            let Some((time, former)) = history.former_holder(&name) else {
                continue;
            };
            let backed_up = entries().find(|it| it.name == former.name);
            let is_doubted = history.deletions.get(&former.name).is_some_and(|it| {
                it.at >= doubted_since
                    && !is_trusted(it)
                    && (it.may_be_by_restore || backed_up.is_some())
            });
            if !is_doubted || taken.contains(&name.0) || taken.contains(&former.name.0) {
                continue;
            }
            let Some(added) = self.add(&mut fold, history, former, (time, Some(time))) else {
                continue;
            };
            // A restore moves the aliases before it deletes.
            let described = backed_up.and_then(|it| it.description.as_ref());
            let earlier = described.into_iter().flat_map(|it| it.aliases.clone());
            added.aliases.extend(earlier.chain([name.0]));
            taken.insert(former.name.0.clone());
            added.aliases.retain(|alias| taken.insert(alias.clone()));
            fold.lost.remove(&former.name);
        }
        for entry in entries()
            .filter(|it| !fold.collections.contains_key(&it.name))
            .collect::<Vec<_>>()
        {
            let deletion = history
                .deletions
                .get(&entry.name)
                .filter(|it| it.at >= since);
            if taken.contains(&entry.name.0) || deletion.is_some_and(is_trusted) {
                fold.deleted.insert(&entry.name);
                continue;
            }
            // A collection without shards whose log is lost stays out of the fold. Disaster recovery restores it from the
            // reference backup instead, and its alarm names that backup.
            if entry.files.is_empty() && entry.has_all_shards && fold.lost.contains(&entry.name) {
                continue;
            }
            let mut kept = entry.clone();
            if let Some(description) = &mut kept.description {
                description.aliases.retain(|alias| !taken.contains(alias));
            }
            fold.reached = fold.reached.min(self.backed_up_until(&entry.name));
            fold.is_final = false;
            fold.lost.remove(&entry.name);
            fold.collections
                .insert(&entry.name, Folded::Unchanged(kept));
        }
        Some(fold)
    }

    /// Adds a collection to the fold, unless the log does not cover it or a backup is newer. Tasks have reported up
    /// to `end`, and a deleted collection has the time when it was `last_listed`.
    pub(super) fn add<'a, 'f>(
        &'a self,
        fold: &'f mut Fold<'a>,
        history: &'a History,
        newest: &'a LoggedCollection,
        (end, last_listed): (Millis, Option<Millis>),
    ) -> Option<&'f mut LoggedCollection> {
        // A client may have deleted it, so the recovery must raise its alarm.
        fold.is_final &= last_listed.is_none();
        let (listed, chains) =
            self.at_one_moment(history, newest, (end, last_listed), &mut fold.needs_base)?;
        let backed_up = self.backed_up(&newest.name);
        let reached = chains.values().map(|it| it.reached).min().unwrap_or(end);
        // Only shards have a time, so no alarm could name an earlier moment without any.
        let lacks_a_time = chains.is_empty() && listed != *newest;
        if lacks_a_time || Some(reached) < backed_up.and_then(reach).map(millis) {
            return None;
        }
        fold.reached = fold.reached.min(reached);
        fold.is_final &= listed == *newest && chains.values().all(|it| it.is_final);
        let folded = Folded::FromLog(listed, chains);
        let entry = fold.collections.entry(&newest.name).insert_entry(folded);
        entry.into_mut().logged()
    }

    /// The description of the backup from which a chain starts.
    pub fn base_description(&self, chain: &Chain<'_>) -> Option<&CollectionDescription> {
        let base = chain.base.file()?;
        let mut entries = self.backups.iter().flat_map(|it| &it.collections);
        let entry = entries.find(|it| it.files.iter().any(|file| core::ptr::eq(file, base)));
        entry?.description.as_ref()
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

impl Folded<'_> {
    fn logged(&mut self) -> Option<&mut LoggedCollection> {
        match self {
            Self::FromLog(listed, _) => Some(listed),
            Self::Unchanged(_) => None,
        }
    }
}

impl Fold<'_> {
    /// Whether all collections have been deleted.
    pub fn is_empty(&self) -> bool {
        self.collections.is_empty() && self.lost.is_empty()
    }

    /// Settles which folded collection has each alias, and returns the names and aliases that are then in use.
    ///
    /// A collection that ends early has the aliases of its moment, unless they have moved on. In a recovery, an alias that
    /// moved to it only later goes back to its collection in `reference`, and a collection that has taken another one's
    /// name gets the aliases that its unfinished restore has yet to give it.
    fn assign_aliases(
        &mut self,
        reference: Option<&BackupManifest>,
        is_recovery: bool,
    ) -> BTreeSet<String> {
        let newest = &self.listing.collections;
        let mut folded: Vec<_> = (self.collections.values_mut())
            .filter_map(Folded::logged)
            .collect();
        let (mut kept, mut former) = (Vec::new(), Vec::new());
        for listed in &mut folded {
            for alias in core::mem::take(&mut listed.aliases) {
                let is_kept = newest
                    .get(&listed.uuid)
                    .is_some_and(|it| it.aliases.contains(&alias));
                let claims = if is_kept { &mut kept } else { &mut former };
                claims.push((alias, listed.name.clone()));
            }
        }
        let backed_up = newest
            .values()
            .flat_map(|it| &it.aliases)
            .filter_map(|alias| {
                let entry = reference?.collection_by_name_or_alias(alias)?;
                Some((alias.clone(), entry.name.clone()))
            });
        let deleted = self.listing.deleted_during_restore();
        let pending = deleted
            .flat_map(|it| (it.aliases.iter()).map(|alias| (alias.clone(), it.name.clone())));
        let recovered = backed_up.chain(pending).filter(|_| is_recovery);
        let mut taken: BTreeSet<_> = folded.iter().map(|it| it.name.0.clone()).collect();
        for (alias, name) in kept.into_iter().chain(former).chain(recovered) {
            if let Some(listed) = folded.iter_mut().find(|it| it.name == name)
                && !self.lost.contains(&CollectionName(alias.clone()))
                && taken.insert(alias.clone())
            {
                listed.aliases.insert(alias);
            }
        }
        taken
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
