//! The backups by collection: the last one of each, and one collection's history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};
use planner::backup::catalog::BackupContents;
use planner::backup::folder::{RecordRead, catalog_entry};
use planner::ids::StoreId;
use planner::names::CollectionName;
use planner::records::BackupKind;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, ManifestCollection};
use planner::records::write_log::may_be_unshipped;
use planner::time::Utc;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};
use utoipa::ToSchema;

use super::Inventory;
use crate::backup::error::RequestRejection;
use crate::backup::write_log::deletions::{self, DeletionList};
use crate::clock::now_utc;

/// A search, and the wait for another one, end before a load balancer's idle timeout of a minute.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

/// A collection in one backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct CollectionBackup {
    #[schema(value_type = String)]
    pub backup: BackupId,
    /// The collection's name in this backup.
    pub name: String,
    /// An estimate for large shards. Null if it is incomplete, or was folded from the write log.
    pub points: Option<u64>,
    pub bytes: u64,
    /// Whether it has every shard, and has failed no verification.
    pub restorable: bool,
    /// The points that it had next, in a later backup or now, if those are at least a tenth fewer.
    pub drops_to: Option<u64>,
    /// Set for an undo backup and a fold of the write log.
    pub label: Option<String>,
}

impl CollectionBackup {
    fn of(backup: BackupId, contents: &BackupContents, entry: &ManifestCollection) -> Self {
        let status = contents.collections.get(&entry.name);
        let bytes = entry.files.iter().map(|file| file.bytes);
        Self {
            backup,
            name: entry.name.to_string(),
            points: entry.points(),
            bytes: bytes.fold(0, u64::saturating_add),
            restorable: status.is_some_and(|it| it.is_restorable()),
            label: contents.kind.label().map(str::to_owned),
            drops_to: None,
        }
    }
}

/// Marks the ordinary, restorable backups after which the points dropped. `backups` are newest first.
pub(crate) fn mark_drops(backups: &mut [CollectionBackup], points_now: Option<u64>) {
    let mut next = points_now;
    for backup in backups.iter_mut().filter(|it| it.restorable) {
        match (backup.points, backup.label.as_deref()) {
            (Some(points), None) => {
                backup.drops_to =
                    next.filter(|next| *next <= points - points.div_ceil(10) && points > 0);
                next = Some(points);
            }
            // What a restore has removed is no drop, also for the backup before this one.
            (Some(points), label) if label == BackupKind::Undo.label() => next = Some(points),
            _ => {}
        }
    }
}

impl Inventory {
    /// The deletions of points in the day before `until`.
    pub(crate) async fn deletions(
        &self,
        names: &[CollectionName],
        until: Utc,
    ) -> Result<DeletionList> {
        if !self.has_write_log {
            let why = "the write log is off, so deletions are not recorded: see ENTRYPOINT_WRITE_LOG_KEEP";
            return Err(RequestRejection::Conflict(why.to_owned()).into());
        }
        let turn = timeout(SEARCH_TIMEOUT, self.searching.lock()).await.ok();
        let _one_at_a_time = turn.context("other searches of the write log are running; retry")?;
        let is_recent = now_utc().is_none_or(|now| may_be_unshipped(until, now));
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let mut list = deletions::list(&self.store, names, until, deadline).await?;
        if is_recent {
            let note = "Deletions of the last few seconds may not be in the write log yet.";
            list.notes.push(note.to_owned());
        }
        Ok(list)
    }

    /// A finished backup of this cluster, or `None` for anything else that could be read. An upload is left out: its ID
    /// is any free one, and the collection never had its data at that time.
    async fn if_finished(
        &self,
        store_id: &StoreId,
        backup: BackupId,
    ) -> Result<Option<(BackupManifest, BackupContents)>> {
        let folder = self.store.read_all_records(backup).await;
        let contents = catalog_entry(&folder, store_id, "").contents().cloned();
        let contents = contents.filter(|it| it.kind != BackupKind::Upload);
        match folder.manifest {
            RecordRead::Valid(manifest) => Ok(contents.map(|contents| (manifest, contents))),
            RecordRead::Unreadable(why) => anyhow::bail!("cannot read backup {backup}: {why}"),
            RecordRead::Absent | RecordRead::Invalid(_) => Ok(None),
        }
    }

    /// Every backup that has a collection or alias with one of these names, newest first. A restore can turn a name
    /// into an alias, so the earlier names take precedence.
    pub(crate) async fn backups_of(
        &self,
        store_id: &StoreId,
        names: &[&str],
    ) -> Result<Vec<CollectionBackup>> {
        let _one_at_a_time = self.listing.lock().await;
        let mut all = Vec::new();
        for backup in self.store.list_backup_ids().await?.into_iter().rev() {
            if let Some((manifest, contents)) = self.if_finished(store_id, backup).await? {
                let entry = (names.iter()).find_map(|it| manifest.collection_by_name_or_alias(it));
                all.extend(entry.map(|entry| CollectionBackup::of(backup, &contents, entry)));
            }
        }
        Ok(all)
    }

    /// The newest restorable backup of each of the `live` collections, and of each deleted one. It reads only the
    /// backups that may have one that is still missing, which is usually the newest alone.
    pub(crate) async fn last_backups(
        &self,
        store_id: &StoreId,
        live: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, CollectionBackup>> {
        let _one_at_a_time = self.listing.lock().await;
        // Each name with the first backup after its deletion.
        let mut missing: BTreeMap<_, _> = live.iter().map(|it| (it.clone(), None)).collect();
        let (mut found, mut has_seen_full) = (BTreeMap::new(), false);
        for backup in self.store.list_backup_ids().await?.into_iter().rev() {
            let may_have = |deleted: &Option<BackupId>| deleted.is_none_or(|it| backup < it);
            if has_seen_full && !missing.values().any(may_have) {
                continue;
            }
            let Some((manifest, contents)) = self.if_finished(store_id, backup).await? else {
                continue;
            };
            let mut damaged = BTreeSet::new();
            // What a restore has made does not hold the live collection's recent state.
            let is_ordinary = !contents.kind.is_made_by_a_restore();
            let entries = manifest.collections.iter();
            for entry in entries.filter(|it| is_ordinary || !live.contains(&it.name.0)) {
                let one = CollectionBackup::of(backup, &contents, entry);
                match one.restorable {
                    true => drop(found.entry(one.name.clone()).or_insert(one)),
                    false => drop(damaged.insert(one.name)),
                }
            }
            if contents.covers_all_collections && is_ordinary {
                // A collection that this backup lacks did not exist yet.
                missing.retain(|_, deleted| !may_have(deleted));
                missing.extend(damaged.into_iter().map(|name| (name, None)));
                let deleted = manifest
                    .deleted_collections
                    .iter()
                    .filter(|_| !has_seen_full);
                missing.extend(deleted.map(|(name, by)| (name.to_string(), Some(*by))));
                has_seen_full = true;
            }
            missing.retain(|name, _| !found.contains_key(name));
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_that_a_restore_has_replaced_is_never_recommended() {
        let backup = |(points, label): (u64, Option<&str>)| CollectionBackup {
            backup: "20260301T000000Z".parse().unwrap(),
            name: String::new(),
            points: Some(points),
            bytes: 0,
            restorable: true,
            drops_to: None,
            label: label.map(str::to_owned),
        };
        let (undo, fold) = (BackupKind::Undo.label(), BackupKind::RestoreFold.label());
        let mut backups = [
            (200, undo),
            (200, None),
            (900, fold),
            (5, fold),
            (100, None),
        ]
        .map(backup);
        mark_drops(&mut backups, Some(100));
        assert_eq!(backups.map(|it| it.drops_to), [None; 5]);
    }

    #[test]
    fn the_last_restorable_backup_before_each_drop_is_marked() {
        let marks = |now, newest_first: &[(Option<u64>, bool)]| {
            let backups = newest_first
                .iter()
                .map(|(points, restorable)| CollectionBackup {
                    backup: "20260301T000000Z".parse().unwrap(),
                    name: String::new(),
                    points: *points,
                    bytes: 0,
                    restorable: *restorable,
                    label: None,
                    drops_to: None,
                });
            let mut backups: Vec<_> = backups.collect();
            mark_drops(&mut backups, now);
            Vec::from_iter(backups.iter().map(|it| it.drops_to))
        };
        let (good, corrupt, folded) = (|it| (Some(it), true), (Some(100), false), (None, true));
        let history = [good(12), corrupt, folded, good(100), good(105)];
        assert_eq!(
            marks(Some(12), &history),
            [None, None, None, Some(12), None]
        );
        assert_eq!(marks(Some(90), &[good(100)]), [Some(90)]);
        assert_eq!(marks(Some(91), &[good(100)]), [None]);
        assert_eq!(marks(Some(0), &[good(0), good(1)]), [None, Some(0)]);
        assert_eq!(marks(None, &[good(100)]), [None]);
    }
}
