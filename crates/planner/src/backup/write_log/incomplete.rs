//! Decides what becomes of the collections that are incomplete in the reference.

use std::collections::{BTreeMap, BTreeSet};

use super::fold::{Fold, Folded, Sources, reach};
use super::history::History;
use super::listing::Listing;
use crate::names::CollectionName;
use crate::records::BackupKind;
use crate::records::backup::{BackupManifest, BackupScope, ManifestCollection};
use crate::records::write_log::{Millis, millis};

fn entry_of<'a>(
    backup: &'a BackupManifest,
    name: &CollectionName,
) -> Option<&'a ManifestCollection> {
    backup.collections.iter().find(|entry| entry.name == *name)
}

impl Sources {
    /// The newest backup up to the reference that has all of a collection, or shows that it did not exist.
    fn last_backup_about(&self, name: &CollectionName) -> Option<&BackupManifest> {
        let mut earlier = self.backups.iter().filter(|backup| {
            Some(backup.backup) <= self.reference && backup.kind() != BackupKind::Upload
        });
        earlier.find(|backup| match entry_of(backup, name) {
            Some(entry) => entry.has_all_shards,
            None => backup.scope == BackupScope::AllCollections,
        })
    }

    /// What a recovery without the log would restore of a collection.
    pub(super) fn backed_up(&self, name: &CollectionName) -> Option<&ManifestCollection> {
        entry_of(self.last_backup_about(name)?, name)
    }

    /// The time to which a recovery without the log would return a collection.
    pub(super) fn backed_up_until(&self, name: &CollectionName) -> Millis {
        self.last_backup_about(name).map_or(0, |backup| {
            let own = entry_of(backup, name).and_then(reach);
            millis(own.unwrap_or(backup.started))
        })
    }

    /// Plans the fold of a log that ends before the reference began, because the tasks were idle or the store refused
    /// their objects. The reference then says which collections exist, and the log brings only those that it lacks.
    pub(super) fn complete_reference<'a>(
        &'a self,
        history: &'a History,
        (listing, listed_at): (&'a Listing, Millis),
    ) -> Option<Fold<'a>> {
        let reference = self.reference()?;
        let mut fold = Fold {
            listing,
            collections: BTreeMap::new(),
            lost: BTreeSet::new(),
            deleted: BTreeSet::new(),
            reached: millis(reference.started),
            is_final: false,
            needs_base: false,
        };
        let entries = self.newest_entries(reference, history.until);
        for listed in listing.collections.values() {
            let is_incomplete = entries
                .get(&listed.name)
                .is_some_and(|entry| !entry.has_all_shards);
            if is_incomplete && listed_at >= self.backed_up_until(&listed.name) {
                self.add(&mut fold, history, listed, (listed_at, None));
            }
        }
        let is_completed = |name| {
            fold.collections.contains_key(name)
                || entries.get(name).is_some_and(|entry| entry.has_all_shards)
        };
        let mut listed = reference.collections.iter();
        if !listed.any(|entry| !entry.has_all_shards && is_completed(&entry.name)) {
            return None;
        }
        // As in a recovery without the log, a collection that ends early gains no alias that another one had then.
        let mut taken: BTreeSet<_> = entries.keys().map(|name| name.0.clone()).collect();
        for (name, entry) in entries {
            let logged = listing.collections.values();
            let elsewhere = logged.filter(|listed| listed.name != *name);
            let elsewhere: BTreeSet<_> = elsewhere.flat_map(|listed| &listed.aliases).collect();
            let described = entry.description.iter();
            let mut aliases: BTreeSet<_> =
                described.flat_map(|known| known.aliases.clone()).collect();
            let folded = fold.collections.entry(name).or_insert_with(|| {
                if !entry.has_all_shards {
                    fold.reached = fold.reached.min(self.backed_up_until(name));
                }
                Folded::Unchanged(entry.clone())
            });
            let own = match folded {
                Folded::FromLog(listed, _) => Some(&mut listed.aliases),
                Folded::Unchanged(kept) => kept.description.as_mut().map(|own| &mut own.aliases),
            };
            if let Some(own) = own {
                aliases.append(own);
                aliases.retain(|alias| {
                    let is_moved_early = !entry.has_all_shards && elsewhere.contains(alias);
                    !is_moved_early && taken.insert(alias.clone())
                });
                *own = aliases;
            }
        }
        Some(fold)
    }

    /// The reference's collections, and those that have had a backup of their own since. The fold hides such backups.
    fn newest_entries<'a>(
        &'a self,
        reference: &'a BackupManifest,
        until: Millis,
    ) -> BTreeMap<&'a CollectionName, &'a ManifestCollection> {
        let later = self.backups.iter().rev().filter(|backup| {
            backup.backup > reference.backup
                && millis(backup.ended) < until
                && backup.is_in_restic_repository()
                && backup.kind() != BackupKind::Upload
                && !backup.kind().is_folded()
        });
        let later = later.flat_map(|backup| &backup.collections);
        let all = (reference.collections.iter()).chain(later.filter(|entry| entry.has_all_shards));
        all.map(|entry| (&entry.name, entry)).collect()
    }
}
