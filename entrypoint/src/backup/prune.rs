//! Deletes the backups that retention no longer keeps. It writes a tombstone, then deletes the files, the plan and
//! finally the tombstone, so that an interrupted deletion can be recognized.
//!
//! Each backup is read again just before it is deleted, and must be unchanged since the retention decision.
//! Unrecognized files are never deleted, so their directory stays too. In retained backups, only the temporary files of
//! interrupted writes are removed.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use planner::backup::catalog::{BackupState, CatalogedBackup};
use planner::backup::folder::catalog_entry;
use planner::backup::prune::leftovers::{late_write_window, may_remove_leftovers};
use planner::backup::prune::retention::{
    RetentionDecision, RetentionSettings, decide_retention, keep_until_bad_packs_checked,
};
use planner::ids::{StoreId, TaskId};
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout::BackupFolderEntry;
use planner::time::Utc;
use tokio::time::Instant;

use super::catalog::{BackupCatalog, BackupStage};
use super::{BackupStore, tombstone};
use crate::events;
use crate::log::error_chain;
use crate::store::StoreError;

/// The number of files listed at a time. Listing is slow, because each file's size is a separate request.
const BATCH: usize = 500;
/// An interval of a few seconds allows no delay, but its backups must be deleted too.
const SHORTEST_PASS: Duration = Duration::from_millis(500);
const PINNED: &str = "the backup has been pinned, or its pin cannot be read";
/// The maximum number of retained backups from which one pass removes leftover temporary files.
const MAX_SWEPT_PER_PASS: usize = 4;

/// Deletes backups of one store.
pub(crate) struct Pruner {
    backup_store: BackupStore,
    task: TaskId,
    settings: RetentionSettings,
    /// Backups known to have no temporary files left over from interrupted writes.
    swept: BTreeSet<BackupId>,
    /// Whether the last pass of deleting expired backups ran out of time.
    behind: bool,
}

impl Pruner {
    pub(crate) fn new(
        backup_store: BackupStore,
        task: TaskId,
        settings: RetentionSettings,
    ) -> Self {
        Self {
            backup_store,
            task,
            settings,
            swept: BTreeSet::new(),
            behind: false,
        }
    }

    pub(crate) fn task(&self) -> &TaskId {
        &self.task
    }

    /// Whether the last pass ran out of time before it had deleted everything.
    pub(crate) fn has_deletion_backlog(&self) -> bool {
        self.behind
    }

    /// Deletes some of the expired backups, in a pass that is short enough not to miss a scheduled backup. `store_id` is
    /// the store ID and `running` the Qdrant version. `checked_packs` are the missing or corrupt packs whose affected
    /// backups are already marked in `catalog`. Returns a message for each failure; the next pass retries.
    pub(crate) async fn prune(
        &mut self,
        catalog: &BackupCatalog,
        store_id: &StoreId,
        running: &str,
        checked_packs: &BTreeSet<String>,
        now: Utc,
    ) -> Vec<String> {
        let mut problems = Vec::new();
        let delay = self.settings.backup_interval.max_start_delay();
        let end = Instant::now() + SHORTEST_PASS.max(delay / 2);
        self.behind = false;
        let mut decisions = decide_retention(
            &self.settings,
            catalog.backups(),
            catalog.is_newest_automatic_unusable(),
        );
        let mut contents = catalog
            .backups()
            .iter()
            .filter_map(CatalogedBackup::contents);
        if contents.any(|contents| contents.is_in_restic_repository) {
            let suspect = match self.backup_store.suspect_packs().await {
                Ok(suspect) => suspect,
                Err(error) => {
                    return vec![format!(
                        "Skipping the deletion of expired backups: cannot list restic/doubted/: {}",
                        error_chain(&error)
                    )];
                }
            };
            let postponed = keep_until_bad_packs_checked(
                &self.settings,
                &mut decisions,
                &suspect,
                checked_packs,
            );
            if postponed > 0 {
                problems.push(format!(
                    "Keeping {postponed} expired backups until verification determines which backups depend on the \
                     suspect pack files listed in restic/doubted/; if this persists, check ENTRYPOINT_BACKUP_VERIFY \
                     and `proof.waits` in the log"
                ));
            }
        }
        for decided in catalog.backups() {
            let Some(RetentionDecision::Delete { why, now: true }) = decisions.get(&decided.id)
            else {
                continue;
            };
            let backup = decided.id;
            let reread = self.backup_store.read_all_records(backup).await;
            if let Err(why) = ensure_deletable(decided, &catalog_entry(&reread, store_id, running))
            {
                problems.push(format!("Not deleting backup {backup}: {why:#}"));
                continue;
            }
            // Keep the tombstone of an aborted backup for as long as the scheduler could still retry its time slot.
            let settled = catalog
                .newest_automatic_backup()
                .is_some_and(|newest| backup < newest)
                && catalog
                    .state_of(backup)
                    .is_some_and(|(kind, since)| self.is_old(kind, since));
            if Instant::now() >= end {
                self.behind = true;
                break;
            }
            match self
                .delete(decided, store_id, &why.to_string(), now, settled, end)
                .await
            {
                Ok(false) => {
                    self.behind = true;
                    break;
                }
                // A backup that already had a tombstone was logged when it was aborted or first deleted.
                Ok(true) if !decided.tombstoned => {
                    tracing::info!(
                        event = events::BACKUP_DELETED,
                        "Deleted backup {backup}: {why}"
                    );
                }
                Ok(true) => {}
                Err(error) => problems.push(format!("Cannot delete backup {backup}: {error:#}")),
            }
        }
        let is_expired = |backup: &&CatalogedBackup| {
            matches!(
                decisions.get(&backup.id),
                Some(RetentionDecision::Delete { .. })
            )
        };
        let kept: Vec<&CatalogedBackup> = catalog
            .backups()
            .iter()
            .filter(|backup| !is_expired(backup))
            .collect();
        problems.extend(self.sweep(&kept, catalog).await);
        problems
    }

    /// Removes the leftovers of interrupted writes from some of the retained backups. Each backup is cleaned only once,
    /// because nothing is uploaded to it after it has ended. Returns a message for each failure.
    async fn sweep(&mut self, kept: &[&CatalogedBackup], catalog: &BackupCatalog) -> Vec<String> {
        let (interval, newest) = (
            self.settings.backup_interval,
            catalog.newest_automatic_backup(),
        );
        self.swept
            .retain(|backup| catalog.state_of(*backup).is_some());
        let is_over = |backup: &&&CatalogedBackup| {
            let since = catalog
                .state_of(backup.id)
                .map(|(_, since)| since.elapsed());
            let over = |since| may_remove_leftovers(backup, since, newest, interval);
            !self.swept.contains(&backup.id) && since.is_some_and(over)
        };
        let over: Vec<&CatalogedBackup> = kept.iter().filter(is_over).copied().collect();
        let mut problems = Vec::new();
        for backup in over.into_iter().take(MAX_SWEPT_PER_PASS) {
            match self
                .remove_leftovers(backup, late_write_window(interval))
                .await
            {
                Ok(true) => {
                    self.swept.insert(backup.id);
                }
                // The remaining temporary files are recent, and may belong to a slow writer.
                Ok(false) => {}
                Err(error) => {
                    let why = error_chain(&error);
                    problems.push(format!(
                        "Cannot remove leftover files from backup {}: {why}",
                        backup.id
                    ));
                }
            }
        }
        problems
    }

    /// Removes leftovers that are older than `older`, and returns whether none remain.
    async fn remove_leftovers(
        &self,
        backup: &CatalogedBackup,
        older: Duration,
    ) -> Result<bool, StoreError> {
        let left = self
            .backup_store
            .remove_stale_temp_files(backup.id, older)
            .await?;
        // Remove directories only if the backup is empty: a verification may be writing its record to a real backup.
        if left == 0 && backup.state == BackupState::EmptyDirectory {
            self.backup_store.remove_empty_folders(backup.id).await?;
        }
        Ok(left == 0)
    }

    /// Deletes everything in a backup except its tombstone. Also deletes the tombstone if `settled` is true and no
    /// files have been written meanwhile. Returns whether it finished before `end`.
    async fn delete(
        &self,
        decided: &CatalogedBackup,
        store_id: &StoreId,
        why: &str,
        now: Utc,
        settled: bool,
        end: Instant,
    ) -> Result<bool> {
        let backup = decided.id;
        if !decided.tombstoned {
            let tombstone = tombstone(backup, store_id, &self.task, now, why);
            // Ignore whether a tombstone already existed: any tombstone marks the backup as being deleted.
            let _ = self.backup_store.create_record(&tombstone).await?;
        }
        if self.backup_store.is_pinned(backup).await {
            bail!(PINNED);
        }
        self.backup_store.remove_restic_snapshots(backup).await?;
        loop {
            if self.backup_store.is_pinned(backup).await {
                bail!(PINNED);
            }
            let (mut entries, complete) = self.inside(backup).await?;
            // The plan and manifest identify the other files, so delete them only once the listing is complete.
            entries.retain(|entry| {
                *entry != BackupFolderEntry::Tombstone
                    && (complete || deletion_rank(*entry) < IDENTIFYING_RANK)
            });
            if entries.is_empty() && !complete {
                bail!("the backup's directory contains more than {BATCH} unrecognized files");
            }
            entries.sort_by_key(|entry| (deletion_rank(*entry), *entry));
            for entry in entries {
                if Instant::now() >= end {
                    return Ok(false);
                }
                self.backup_store.remove_entry(backup, entry).await?;
            }
            if complete {
                break;
            }
            if Instant::now() >= end {
                return Ok(false);
            }
        }
        let left = self
            .backup_store
            .remove_stale_temp_files(backup, late_write_window(self.settings.backup_interval));
        let left = left.await?;
        self.backup_store.remove_empty_folders(backup).await?;
        if left > 0 || !settled {
            return Ok(true);
        }
        let (entries, complete) = self.inside(backup).await?;
        if complete && entries == [BackupFolderEntry::Tombstone] {
            self.backup_store
                .remove_entry(backup, BackupFolderEntry::Tombstone)
                .await?;
        }
        Ok(true)
    }

    /// Whether the tombstone is old enough to be removed: no task can still write a late file, and the scheduler can no
    /// longer retry the backup's time slot.
    fn is_old(&self, kind: BackupStage, since: Instant) -> bool {
        kind == BackupStage::Tombstoned
            && since.elapsed() >= late_write_window(self.settings.backup_interval)
    }

    /// Lists a batch of the backup's recognized files, and returns whether the listing is complete.
    async fn inside(&self, backup: BackupId) -> Result<(Vec<BackupFolderEntry>, bool)> {
        let inside = self
            .backup_store
            .list_backup_files_up_to(backup, BATCH)
            .await?;
        let own_files = inside.own_files.into_iter().map(|(entry, _)| entry);
        Ok((own_files.collect(), inside.is_listing_complete))
    }
}

/// The lowest deletion rank of the records that identify a backup, such as its plan and manifest.
const IDENTIFYING_RANK: u8 = 2;

/// The order in which files are deleted. The records that identify the backup are deleted last.
fn deletion_rank(entry: BackupFolderEntry) -> u8 {
    match entry {
        BackupFolderEntry::ShardFile(..) => 0,
        BackupFolderEntry::UploadResult(..)
        | BackupFolderEntry::Verification(..)
        | BackupFolderEntry::Pin => 1,
        BackupFolderEntry::Manifest => IDENTIFYING_RANK,
        BackupFolderEntry::Plan => 3,
        BackupFolderEntry::Tombstone => 4,
    }
}

/// Checks that an expired backup is unchanged since the retention decision, and so may be deleted.
fn ensure_deletable(decided: &CatalogedBackup, now: &CatalogedBackup) -> Result<()> {
    let same = match (&decided.state, &now.state) {
        (BackupState::Unfinished { .. }, BackupState::Unfinished { .. }) => true,
        // The catalog drops the contents of a backup with a tombstone, so they cannot be compared.
        (BackupState::Finished(before), BackupState::Finished(after)) => {
            decided.tombstoned || before == after
        }
        (_, BackupState::ForeignOrInvalid(why) | BackupState::Unreadable(why)) => bail!("{why}"),
        _ => false,
    };
    let marks = |backup: &CatalogedBackup| {
        (
            backup.id,
            backup.pinned,
            backup.tombstoned,
            backup.is_being_restored,
        )
    };
    match same && marks(decided) == marks(now) && !now.pinned && !now.is_being_restored {
        true => Ok(()),
        false => Err(anyhow!(
            "the backup has changed since it was selected for deletion"
        )),
    }
}
