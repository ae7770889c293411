//! Prunes from the backup repository what no backup needs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ::repository::Pruned;
use anyhow::{Context, Result, anyhow, bail};
use planner::backup::catalog::KnownBackup;
use planner::backup::folder::RecordRead;
use planner::backup::prune::repository::{RepositoryStep, next_repository_step};
use planner::records::backup::ids::BackupId;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::BackupStore;
use super::repository::{BackupRepository, translated};
use crate::events;
use crate::log::chain;
use crate::store::{Op, StoreError};

/// How often what nobody needs is looked for. The index is written anew as well, of which each shard of each
/// backup adds a file.
const EVERY: Duration = Duration::from_secs(6 * 3600);
/// For so long whoever has just come to lead leaves it alone: who led before may be at it.
const FIRST: Duration = Duration::from_secs(3600);

/// Takes out of the repository what no backup needs, every six hours, beside everything else.
pub(super) struct RepositoryPruning {
    backup_store: BackupStore,
    last: Instant,
    after: Duration,
    under_way: Option<oneshot::Receiver<Result<Pruned, StoreError>>>,
    /// Why the last one failed, where only a person can help.
    stuck: Option<String>,
    /// Since when each backup that has a snapshot has been seen without its folder.
    missing_since: BTreeMap<BackupId, Instant>,
}

impl RepositoryPruning {
    pub(super) fn new(backup_store: BackupStore) -> Self {
        Self {
            backup_store,
            last: Instant::now(),
            after: FIRST,
            under_way: None,
            stuck: None,
            missing_since: BTreeMap::new(),
        }
    }

    /// What a person must mend before anything is freed.
    pub(super) fn stuck(&self) -> Option<String> {
        self.stuck.clone()
    }

    /// Begins it when its time has come and nothing speaks against it. Gives what does, for people.
    /// `is_put_off` is told for how long it has been due.
    pub(super) async fn look(
        &mut self,
        backups: &[KnownBackup],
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
                return self.ended(ended.ok().context("pruning crashed; please report it")?);
            }
        }
        let due_for = self.last.elapsed().checked_sub(self.after);
        if due_for.is_none_or(is_put_off) {
            return Ok(());
        }
        let there = self.backup_store.repository(Op::List, snapshots).await;
        let Some(there) = there? else {
            return Ok(());
        };
        match next_repository_step(backups, &there, &self.missing_for(backups, &there)) {
            RepositoryStep::Wait(why) => bail!(why),
            RepositoryStep::Keep(backup) => return self.again(backup).await,
            RepositoryStep::Forget(backup) => {
                return Ok(self.backup_store.forget(backup).await?);
            }
            RepositoryStep::Prune => {}
        }
        (self.last, self.after) = (Instant::now(), EVERY);
        let begun = self.backup_store.begin_prune().await;
        self.under_way = Some(begun.context("nothing is pruned")?.answer);
        Ok(())
    }

    fn missing_for(
        &mut self,
        backups: &[KnownBackup],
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
        let why =
            |error: &StoreError| format!("the backup repository is not pruned: {}", chain(error));
        let lasts = |error: &&StoreError| error.is_damage() || error.is_full();
        self.stuck = pruned.as_ref().err().filter(lasts).map(why);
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
        Ok(())
    }

    /// Keeps a backup whose snapshot somebody has removed.
    async fn again(&self, backup: BackupId) -> Result<()> {
        match self.backup_store.manifest(backup).await {
            RecordRead::Good(manifest) => {
                let kept = self.backup_store.snapshot(&manifest, None).await;
                kept.with_context(|| format!("backup {backup}"))
            }
            // It has changed since it was looked at.
            RecordRead::Absent | RecordRead::Refused(_) => Ok(()),
            RecordRead::Unread(why) => bail!(why),
        }
    }
}

/// The backups that have a snapshot; `None`: there is no repository.
fn snapshots(restic: &BackupRepository) -> Result<Option<BTreeSet<BackupId>>, StoreError> {
    let Some(there) = restic.existing()? else {
        return Ok(None);
    };
    let all = there.snapshots().map_err(translated)?;
    let tags = all.iter().flat_map(|(_, about)| &about.tags);
    Ok(Some(tags.filter_map(|tag| tag.parse().ok()).collect()))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{LONG, bench};
    use super::*;

    #[tokio::test]
    async fn damage_that_stops_every_prune_is_told_until_one_ends_well() {
        let bench = bench(LONG);
        bench.backup_store.mend(LONG).await.unwrap();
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
                .answer
                .await
                .unwrap()
        };
        assert!(pruning.ended(prune().await).is_err());
        assert!(pruning.stuck().unwrap().contains("snapshots/0000"));
        std::fs::remove_file(damaged).unwrap();
        pruning.ended(prune().await).unwrap();
        assert_eq!(pruning.stuck(), None);
    }
}
