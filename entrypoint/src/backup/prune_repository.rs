//! Prunes data that no backup needs from the restic repository.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ::repository::Pruned;
use anyhow::{Context, Result, anyhow, bail};
use planner::backup::catalog::CatalogedBackup;
use planner::backup::folder::RecordRead;
use planner::backup::prune::repository::{
    MAX_POSTPONEMENT, RepositoryPruneStep, next_repository_step,
};
use planner::records::backup::ids::BackupId;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::BackupStore;
use super::repository::BackupRepository;
use crate::events;
use crate::log::error_chain;
use crate::runtime::due::{Progress, ProgressDeadline};
use crate::store::restic::to_store_error;
use crate::store::{Op, StoreError};

/// The interval between prunes. A prune also rewrites the restic index, which grows by one file for each shard of each
/// backup.
const PRUNE_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// The delay before a new leader's first prune, because the previous leader may still be pruning.
const FIRST_PRUNE_DELAY: Duration = Duration::from_secs(3600);

/// Prunes the restic repository in the background every six hours.
pub(super) struct RepositoryPruning {
    backup_store: BackupStore,
    last: Instant,
    after: Duration,
    under_way: Option<oneshot::Receiver<Result<Pruned, StoreError>>>,
    /// Why the last prune failed, if the cause needs an operator.
    stuck: Option<String>,
    /// The backups that have a restic snapshot but no directory in the store, and when each was first found missing.
    missing_since: BTreeMap<BackupId, Instant>,
    /// Advanced by a successful prune, and whenever there is nothing to prune.
    pub(super) progress: Progress,
}

impl RepositoryPruning {
    pub(super) fn new(backup_store: BackupStore) -> Self {
        Self {
            backup_store,
            last: Instant::now(),
            after: FIRST_PRUNE_DELAY,
            under_way: None,
            stuck: None,
            missing_since: BTreeMap::new(),
            progress: Progress::default(),
        }
    }

    /// The alarm text for a problem that an operator must fix before any space can be freed.
    pub(super) fn alarm(&self) -> Option<String> {
        self.stuck.clone()
    }

    /// The prune as due work, if [`Self::poll`] is called every `polled`.
    pub(super) fn as_due_work(&self, polled: Duration) -> ProgressDeadline {
        // One poll starts a prune and a later one collects its result. A single prune may fail.
        let attempt = PRUNE_INTERVAL + MAX_POSTPONEMENT + polled * 2;
        self.progress
            .deadline_for("pruning the restic repository")
            .extended_by(attempt * 2)
    }

    /// Starts a prune if one is due, or collects the result of a running one. The error explains why pruning failed or
    /// is blocked. `is_put_off` receives how long the prune has been due, and may postpone it.
    pub(super) async fn poll(
        &mut self,
        backups: &[CatalogedBackup],
        is_put_off: impl FnOnce(Duration) -> bool,
    ) -> Result<()> {
        for backup in backups {
            self.missing_since.remove(&backup.id);
        }
        match self.under_way.as_mut().map(oneshot::Receiver::try_recv) {
            None => {}
            Some(Err(TryRecvError::Empty)) => return Ok(()),
            Some(ended) => {
                self.under_way = None;
                return self.ended(
                    ended
                        .ok()
                        .context("pruning the backup repository crashed; please report this bug")?,
                );
            }
        }
        let due_for = self.last.elapsed().checked_sub(self.after);
        if due_for.is_none_or(is_put_off) {
            return Ok(());
        }
        let snapshotted = self
            .backup_store
            .run_on_repository(Op::List, snapshots)
            .await;
        let Some(snapshotted) = snapshotted? else {
            self.progress.record_progress();
            return Ok(());
        };
        match next_repository_step(
            backups,
            &snapshotted,
            &self.missing_for(backups, &snapshotted),
        ) {
            RepositoryPruneStep::Wait(why) => {
                bail!("pruning the backup repository is postponed: {why}")
            }
            RepositoryPruneStep::RecreateResticSnapshot(backup) => {
                return self.recreate_snapshot(backup).await;
            }
            RepositoryPruneStep::ForgetResticSnapshot(backup) => {
                return Ok(self.backup_store.remove_restic_snapshots(backup).await?);
            }
            RepositoryPruneStep::Prune => {}
        }
        (self.last, self.after) = (Instant::now(), PRUNE_INTERVAL);
        let begun = self.backup_store.begin_prune().await;
        self.under_way = Some(
            begun
                .context("cannot start pruning the backup repository")?
                .result_receiver,
        );
        Ok(())
    }

    fn missing_for(
        &mut self,
        backups: &[CatalogedBackup],
        snapshots: &BTreeSet<BackupId>,
    ) -> BTreeMap<BackupId, Duration> {
        self.missing_since.retain(|id, _| snapshots.contains(id));
        let folders: BTreeSet<BackupId> = backups.iter().map(|backup| backup.id).collect();
        let since = |id: &BackupId| {
            let since = self.missing_since.entry(*id).or_insert_with(Instant::now);
            (*id, since.elapsed())
        };
        snapshots.difference(&folders).map(since).collect()
    }

    fn ended(&mut self, pruned: Result<Pruned, StoreError>) -> Result<()> {
        let why = |error: &StoreError| {
            format!("cannot prune the backup repository: {}", error_chain(error))
        };
        let is_persistent = |error: &&StoreError| error.is_corruption() || error.is_full();
        self.stuck = pruned.as_ref().err().filter(is_persistent).map(why);
        let Pruned {
            marked,
            removed,
            recovered,
        } = pruned.map_err(|error| anyhow!(why(&error)))?;
        tracing::info!(
            event = events::REPOSITORY_PRUNED,
            marked,
            removed,
            recovered
        );
        self.progress.record_progress();
        Ok(())
    }

    /// Recreates the missing restic snapshot of a backup.
    async fn recreate_snapshot(&self, backup: BackupId) -> Result<()> {
        match self.backup_store.read_manifest(backup).await {
            RecordRead::Valid(manifest) => {
                let kept = self
                    .backup_store
                    .write_restic_snapshot(&manifest, None)
                    .await;
                kept.with_context(|| {
                    format!("cannot recreate the restic snapshot of backup {backup}")
                })
            }
            // The backup has changed since the catalog was loaded.
            RecordRead::Absent | RecordRead::Invalid(_) => Ok(()),
            RecordRead::Unreadable(why) => bail!(why),
        }
    }
}

/// The backups that have a restic snapshot, or `None` if the repository does not exist.
fn snapshots(restic: &BackupRepository) -> Result<Option<BTreeSet<BackupId>>, StoreError> {
    let Some(repository) = restic.open_if_exists()? else {
        return Ok(None);
    };
    let all = repository.snapshots().map_err(to_store_error)?;
    let tags = all.iter().flat_map(|(_, about)| &about.tags);
    Ok(Some(tags.filter_map(|tag| tag.parse().ok()).collect()))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{LONG, bench};
    use super::*;

    #[tokio::test]
    async fn corruption_that_blocks_pruning_is_reported_until_a_prune_succeeds() {
        let bench = bench(LONG);
        bench
            .backup_store
            .find_repository_damage(LONG)
            .await
            .unwrap();
        let snapshots = bench.dir.path().join("restic/snapshots");
        std::fs::create_dir_all(&snapshots).unwrap();
        let damaged = snapshots.join("0".repeat(64));
        std::fs::write(&damaged, "no snapshot").unwrap();
        let mut pruning = RepositoryPruning::new(bench.backup_store.clone());
        let prune = async || {
            bench
                .backup_store
                .begin_prune()
                .await
                .unwrap()
                .result_receiver
                .await
                .unwrap()
        };
        assert!(pruning.ended(prune().await).is_err());
        assert!(pruning.alarm().unwrap().contains("snapshots/0000"));
        let idle = |pruning: &RepositoryPruning| {
            pruning
                .as_due_work(LONG)
                .to_due_work("backup", Instant::now())
                .idle_for
        };
        assert_eq!(idle(&pruning), None);
        std::fs::remove_file(damaged).unwrap();
        pruning.ended(prune().await).unwrap();
        assert_eq!(pruning.alarm(), None);
        assert!(idle(&pruning).is_some());
    }
}
