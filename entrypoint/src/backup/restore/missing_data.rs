//! Finds the collections whose data is missing from the store before any is created, and pins and reports what a
//! restore after a total loss could not bring back. A replica of the store can have a manifest before its data.

use std::collections::BTreeSet;

use anyhow::Context;
use planner::backup::restore::decision::DecidedRestore;
use planner::backup::restore::{everything, fallback};
use planner::names::CollectionName;
use planner::records::RestoreProgress;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, CollectionEntry, FORMAT, Pin};

use super::driver::Restore;
use super::lapse::LAPSE;
use super::outcome::{Done, Failed, wait};
use crate::backup::catalog::{BackupCatalog, Reader};
use crate::backup::{FileError, left_out};
use crate::events;
use crate::qdrant::metadata;

/// A pin is a small record, and its reason is the text of an alarm. The log has all.
const NAMED: usize = 20;

impl Restore<'_, RestoreProgress> {
    /// Fails, and counts that on record, if a collection that `next` is to restore has a file that cannot be opened.
    pub(super) async fn ensure_data_is_there(&self, next: &RestoreProgress) -> Done<()> {
        let pending: BTreeSet<_> = everything::pending(next).into_iter().collect();
        let sources: BTreeSet<BackupId> = pending.iter().map(|(backup, _)| *backup).collect();
        let (mut bad, mut first) = (BTreeSet::<(BackupId, CollectionName)>::new(), None);
        for backup in sources {
            let manifest = self.site.manifest(backup).await?;
            for entry in &manifest.collections {
                let of = (backup, entry.name.clone());
                if !pending.contains(&of) {
                    continue;
                }
                match self.opens(&manifest, entry).await {
                    Err(Failed::Set(_, why)) => {
                        first.get_or_insert((backup, why));
                        bad.insert(of);
                    }
                    other => other?,
                }
            }
        }
        let Some((backup, why)) = first else {
            return Ok(());
        };
        self.count_failure(
            everything::collections_failed(&self.record, bad),
            backup,
            why,
        )
        .await
    }

    /// Opening a shard of the repository reads its list of chunks and looks each one up in the index.
    async fn opens(&self, manifest: &BackupManifest, entry: &CollectionEntry) -> Done<()> {
        for file in &entry.files {
            match self
                .site
                .backup_store
                .open(manifest.backup, entry.index, file, LAPSE)
                .await
            {
                Ok(Some(reader)) if reader.size() == file.bytes => continue,
                Ok(_) => {}
                Err(FileError::Store(error)) if error.is_damage() => {}
                Err(error) => return Err(wait(&error)),
            }
            // Only the file check calls a file bad.
            self.site.verify_file(manifest, entry, file).await?;
        }
        Ok(())
    }

    /// Pins the backups that hold what is not restored. The scheduler raises an alarm for as long as such a pin stands.
    pub(super) async fn report_shortfalls(&self) -> Done<()> {
        let (site, record) = (self.site, &self.record);
        let (Some(chosen), None) = (record.backup, &record.accepted) else {
            return Ok(());
        };
        let decision = metadata::RESTORE_DECISION
            .read(&site.client)
            .await
            .map_err(|error| wait(&error))?;
        let decided = decision.is_some_and(|it| {
            it.generation == record.generation && it.what == DecidedRestore::Use(chosen)
        });
        let running = site.oldest_qdrant();
        let reader = Reader {
            backup_store: &site.backup_store,
            ours: &self.place.store,
            running: &running,
        };
        let all = site
            .backup_store
            .backups()
            .await
            .map_err(|error| wait(&error))?;
        let mut catalog = BackupCatalog::default();
        let newer = all
            .range(chosen..)
            .copied()
            .filter(|id| !decided || *id == chosen);
        catalog.read_new(reader, newer.collect()).await;
        // It may be the newest. A person who names a backup has decided to do without what cannot be read.
        if let Some(why) = catalog.unread().filter(|_| !decided) {
            return Err(Failed::Wait(why));
        }
        if fallback::shortfalls(catalog.seen(), record, decided).is_empty() {
            return Ok(());
        }
        // An older one may hold what is left out.
        catalog.read_new(reader, all).await;
        for (backup, mut all) in fallback::shortfalls(catalog.seen(), record, decided) {
            tracing::error!(
                event = events::RESTORE_SKIPPED,
                "backup {backup}: {}",
                all.join("; ")
            );
            if all.len() > NAMED {
                let more = all.split_off(NAMED).len();
                all.push(format!(
                    "and {more} more, which the event {} names",
                    events::RESTORE_SKIPPED
                ));
            }
            let pin = Pin {
                format: FORMAT,
                backup,
                at: crate::backup::now().context("the wall clock is wrong")?,
                by: left_out::PINNED_BY.to_owned(),
                why: all.join("; "),
            };
            // One that is there already keeps the backup as well.
            let pinned = site.backup_store.create(&pin).await;
            pinned.map(drop).map_err(|error| wait(&error))?;
        }
        Ok(())
    }
}
