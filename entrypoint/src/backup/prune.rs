//! Deletes the backups that retention gives up: first a tombstone, then the files, the plan, and
//! last the tombstone, so that half a deletion can be recognised.
//!
//! Just before the first step each backup is looked at once more, and must be what it was when it
//! was judged. What is in its folder and is not ours stays, and the folder with it. Backups that
//! stay lose what broken-off writes have left in them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use planner::backup::catalog::{BackupState, KnownBackup};
use planner::backup::folder::known_backup;
use planner::backup::prune::leftovers::{may_remove_leftovers, settles_after};
use planner::backup::prune::retention::{
    RetentionDecision, RetentionSettings, decide_retention, postpone_for_suspects,
};
use planner::ids::{StoreId, TaskId};
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout::BackupEntry;
use planner::time::Utc;

use super::catalog::{BackupCatalog, Kind};
use super::{BackupStore, tombstone};
use crate::events;
use crate::log::chain;
use crate::store::StoreError;

/// So many files are listed at a time: their sizes are asked for one by one.
const BATCH: usize = 500;
const PINNED: &str = "it has been pinned, or whether it has cannot be read";
/// So many backups that stay are tidied up in one round.
const SWEPT: usize = 4;

/// Deletes backups of one store.
pub(crate) struct Pruner {
    backup_store: BackupStore,
    task: TaskId,
    settings: RetentionSettings,
    /// Backups in which nothing was left.
    swept: BTreeSet<BackupId>,
    /// There was more to delete than there was time.
    behind: bool,
}

impl Pruner {
    /// One for the backups in `backup_store`.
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

    /// Whether the last round ended before its work was done.
    pub(crate) fn is_behind(&self) -> bool {
        self.behind
    }

    /// Deletes a few of the backups that are not kept. `ours` is the store's own name, `running`
    /// the version of Qdrant. Gives, for people, what could not be deleted: it is tried again. A
    /// round is short enough that no scheduled time is missed for it. `checked_packs` are the doubted
    /// packs whose effect on the backups `there` shows.
    pub(crate) async fn prune(
        &mut self,
        there: &BackupCatalog,
        ours: &StoreId,
        running: &str,
        checked_packs: &BTreeSet<String>,
        now: Utc,
    ) -> Vec<String> {
        let mut troubles = Vec::new();
        let end = Instant::now() + self.settings.interval.tolerance() / 2;
        self.behind = false;
        let mut verdicts = decide_retention(&self.settings, there.seen(), there.is_failing());
        let mut contents = there.seen().iter().filter_map(KnownBackup::contents);
        if contents.any(|contents| contents.repository) {
            let doubted = match self.backup_store.doubted_packs().await {
                Ok(doubted) => doubted,
                Err(error) => return vec![format!("No backup is deleted: {}", chain(&error))],
            };
            let postponed =
                postpone_for_suspects(&self.settings, &mut verdicts, &doubted, checked_packs);
            if postponed > 0 {
                troubles.push(format!(
                    "Retention keeps {postponed} expired backups until verification has found the backups \
                     that need the packs in restic/doubted/; if this lasts, check ENTRYPOINT_BACKUP_VERIFY \
                     and `proof.waits` in the log"
                ));
            }
        }
        for judged in there.seen() {
            let Some(RetentionDecision::Delete { why, now: true }) = verdicts.get(&judged.id)
            else {
                continue;
            };
            let backup = judged.id;
            let again = self.backup_store.folder(backup).await;
            if let Err(why) = may_go(judged, &known_backup(&again, ours, running)) {
                troubles.push(format!("backup {backup}: {why:#}"));
                continue;
            }
            // A scheduled time that was given up is not taken again while its tombstone stands.
            let settled = there.newest().is_some_and(|newest| backup < newest)
                && there
                    .state_of(backup)
                    .is_some_and(|(kind, since)| self.is_old(kind, since));
            if Instant::now() >= end {
                self.behind = true;
                break;
            }
            match self
                .delete(judged, ours, &why.to_string(), now, settled, end)
                .await
            {
                Ok(false) => {
                    self.behind = true;
                    break;
                }
                // Its files are gone; of a backup that was given up that has been said.
                Ok(true) if !judged.tombstoned => {
                    tracing::info!(event = events::BACKUP_DELETED, "backup {backup}: {why}");
                }
                Ok(true) => {}
                Err(error) => {
                    troubles.push(format!("backup {backup} cannot be deleted: {error:#}"))
                }
            }
        }
        let goes = |backup: &&KnownBackup| {
            matches!(
                verdicts.get(&backup.id),
                Some(RetentionDecision::Delete { .. })
            )
        };
        let stay: Vec<&KnownBackup> = there.seen().iter().filter(|backup| !goes(backup)).collect();
        troubles.extend(self.sweep(&stay, there).await);
        troubles
    }

    /// Takes what broken-off writes have left out of a few of the backups that stay. Once for each
    /// of them: nothing comes to one that is over. Gives, for people, what could not be looked at.
    async fn sweep(&mut self, stay: &[&KnownBackup], there: &BackupCatalog) -> Vec<String> {
        let (interval, newest) = (self.settings.interval, there.newest());
        self.swept
            .retain(|backup| there.state_of(*backup).is_some());
        let is_over = |backup: &&&KnownBackup| {
            let since = there.state_of(backup.id).map(|(_, since)| since.elapsed());
            let over = |since| may_remove_leftovers(backup, since, newest, interval);
            !self.swept.contains(&backup.id) && since.is_some_and(over)
        };
        let over: Vec<&KnownBackup> = stay.iter().filter(is_over).copied().collect();
        let mut troubles = Vec::new();
        for backup in over.into_iter().take(SWEPT) {
            match self.tidy(backup, settles_after(interval)).await {
                Ok(true) => {
                    self.swept.insert(backup.id);
                }
                // It may be somebody who is slow.
                Ok(false) => {}
                Err(error) => {
                    let why = chain(&error);
                    troubles.push(format!("backup {} is not tidied up: {why}", backup.id));
                }
            }
        }
        troubles
    }

    /// Gives whether nothing is left.
    async fn tidy(&self, backup: &KnownBackup, older: Duration) -> Result<bool, StoreError> {
        let left = self.backup_store.clear(backup.id, older).await?;
        // A verification may be on its way into a backup that is one.
        if left == 0 && backup.state == BackupState::Bare {
            self.backup_store.fold(backup.id).await?;
        }
        Ok(left == 0)
    }

    /// Takes away all but the tombstone, and that as well when it is `settled` and nothing came late.
    /// Gives whether that was done by `end`.
    async fn delete(
        &self,
        judged: &KnownBackup,
        ours: &StoreId,
        why: &str,
        now: Utc,
        settled: bool,
        end: Instant,
    ) -> Result<bool> {
        let backup = judged.id;
        if !judged.tombstoned {
            let tombstone = tombstone(backup, ours, &self.task, now, why);
            // One that is there already says the same.
            let _ = self.backup_store.create(&tombstone).await?;
        }
        if self.backup_store.is_pinned(backup).await {
            bail!(PINNED);
        }
        self.backup_store.forget(backup).await?;
        loop {
            if self.backup_store.is_pinned(backup).await {
                bail!(PINNED);
            }
            let (mut entries, complete) = self.inside(backup).await?;
            // What says whose they are goes when it is certain that it says it of nothing.
            entries.retain(|entry| {
                *entry != BackupEntry::Tombstone && (complete || place(*entry) < LAST)
            });
            if entries.is_empty() && !complete {
                bail!("it holds more than {BATCH} files that are not ours");
            }
            entries.sort_by_key(|entry| (place(*entry), *entry));
            for entry in entries {
                if Instant::now() >= end {
                    return Ok(false);
                }
                self.backup_store.remove(backup, entry).await?;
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
            .clear(backup, settles_after(self.settings.interval));
        let left = left.await?;
        self.backup_store.fold(backup).await?;
        if left > 0 || !settled {
            return Ok(true);
        }
        let (entries, complete) = self.inside(backup).await?;
        if complete && entries == [BackupEntry::Tombstone] {
            self.backup_store
                .remove(backup, BackupEntry::Tombstone)
                .await?;
        }
        Ok(true)
    }

    /// The tombstone has stood for long enough: what a task that has not heard of it writes late is
    /// seen to belong to nothing, and the scheduled time is not taken again.
    fn is_old(&self, kind: Kind, since: Instant) -> bool {
        kind == Kind::Tombstoned && since.elapsed() >= settles_after(self.settings.interval)
    }

    /// What is ours of a backup, and whether that is all of it.
    async fn inside(&self, backup: BackupId) -> Result<(Vec<BackupEntry>, bool)> {
        let inside = self.backup_store.some(backup, BATCH).await?;
        let ours = inside.ours.into_iter().map(|(entry, _)| entry);
        Ok((ours.collect(), inside.complete))
    }
}

/// From here on the files of a backup say whose the others are.
const LAST: u8 = 2;

/// In which order the files go: what says whose they are goes last.
fn place(entry: BackupEntry) -> u8 {
    match entry {
        BackupEntry::Payload(..) => 0,
        BackupEntry::Part(..) | BackupEntry::Proof(..) | BackupEntry::Pin => 1,
        BackupEntry::Manifest => LAST,
        BackupEntry::Plan => 3,
        BackupEntry::Tombstone => 4,
    }
}

/// Whether a backup that is not wanted may go: it is what it was when it was judged.
fn may_go(judged: &KnownBackup, now: &KnownBackup) -> Result<()> {
    let same = match (&judged.state, &now.state) {
        (BackupState::Unfinished { .. }, BackupState::Unfinished { under_way, .. }) => !under_way,
        // The catalog does not keep what a backup with a tombstone holds: it is no backup any more.
        (BackupState::Made(before), BackupState::Made(after)) => {
            judged.tombstoned || before == after
        }
        (_, BackupState::Foreign(why) | BackupState::Unread(why)) => bail!("{why}"),
        _ => false,
    };
    let marks = |backup: &KnownBackup| {
        (
            backup.id,
            backup.pinned,
            backup.tombstoned,
            backup.restoring,
        )
    };
    match same && marks(judged) == marks(now) && !now.pinned && !now.restoring {
        true => Ok(()),
        false => Err(anyhow!("it has changed since it was judged")),
    }
}
