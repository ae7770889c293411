//! The leader's job that reads the write log as a recovery would. It publishes how far that would get, asks for a backup
//! if the log has a gap, and deletes the objects that have expired.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use planner::backup::catalog::newest_full_backup;
use planner::backup::schedule::Interval;
use planner::backup::write_log::fold::Sources;
use planner::backup::write_log::history::History;
use planner::backup::write_log::upkeep::{QUARTER, may_delete_quarter, window};
use planner::names::ShardRef;
use planner::operations::Work;
use planner::records::write_log::{Millis, millis, second};
use planner::time::Utc;
use qdrant_api::Client;
use tokio::sync::watch as channel;

use super::fold::read_sources;
use super::object::quarter_folder;
use super::read::{Log, ReadProgress};
use crate::backup::catalog::{BackupCatalog, CatalogReadContext};
use crate::backup::store::MAX_CONCURRENT_READS;
use crate::backup::wait_log::WaitReasonLog;
use crate::backup::{BackupStore, cluster_view};
use crate::clock::now_utc;
use crate::events;
use crate::runtime::leader::{LeaderJob, Leadership, NextStep};
use crate::runtime::operations;
use crate::runtime::status::SharedState;
use crate::store::{Op, remove_unfinished_blobs};

/// How many quarters one step deletes.
const DELETIONS_PER_STEP: usize = 2;

#[derive(Clone, Copy)]
pub(crate) struct Settings {
    pub interval: Interval,
    /// How long the log is kept. `None` if it is off, in which case what remains of it is only deleted.
    pub keep: Option<Duration>,
    pub pause: Duration,
}

pub(crate) struct LogWatch {
    settings: Settings,
    client: Client,
    store: BackupStore,
    shared_state: channel::Sender<SharedState>,
    leadership: Leadership,
    catalog: BackupCatalog,
    history: History,
    /// The quarter at which `history` begins.
    start: Utc,
    progress: ReadProgress,
    sources: Sources,
    /// Whether the last step found a gap. Tasks ship at different moments, so only the second step in a row counts.
    has_seen_gap: bool,
    /// When a backup was last asked for, and how long the next request must wait.
    last_backup_request: Option<(Instant, Duration)>,
    waits: WaitReasonLog,
}

fn empty_history(interval: Interval) -> History {
    let grain = interval.length().max(QUARTER) / 15;
    History::coarse(grain.as_secs() * 1000)
}

impl LogWatch {
    pub(crate) fn new(
        settings: Settings,
        client: Client,
        store: BackupStore,
        shared_state: channel::Sender<SharedState>,
        leadership: Leadership,
    ) -> Self {
        Self {
            settings,
            client,
            store,
            shared_state,
            leadership,
            catalog: BackupCatalog::default(),
            history: empty_history(settings.interval),
            start: second(0),
            progress: ReadProgress::default(),
            sources: Sources::default(),
            has_seen_gap: false,
            last_backup_request: None,
            waits: WaitReasonLog::default(),
        }
    }

    async fn check_log(&mut self) -> Result<()> {
        if self.settings.keep.is_none() && self.store.quarters().await?.is_empty() {
            return Ok(());
        }
        let Some(log) = Log::open(&self.store).await? else {
            return Ok(());
        };
        let now = now_utc().context("system time is out of range")?;
        let (store_id, _) = cluster_view::store_and_generation(&self.shared_state)?;
        let reader = CatalogReadContext {
            backup_store: &self.store,
            store_id: &store_id,
            qdrant_version: "",
        };
        let ids = self.store.list_backup_ids().await?;
        self.catalog.read_new_and_unfinished(reader, ids).await;
        if self.settings.keep.is_some() {
            let needs_base = self.plan(&log, now).await?;
            self.ask_for_backup(needs_base, now);
        }
        self.delete_expired(&store_id, now).await
    }

    /// Publishes how far a fold would get, and returns whether the log needs a new backup.
    async fn plan(&mut self, log: &Log, now: Utc) -> Result<bool> {
        let backups = self.catalog.backups();
        let reference = newest_full_backup(backups).map(|(id, _)| id);
        let (start, mut base_ids) = window(backups, reference, Utc::MAX);
        // A history takes each session's objects only in order.
        if start < std::mem::replace(&mut self.start, start) {
            self.history = empty_history(self.settings.interval);
            self.progress = ReadProgress::default();
        }
        log.read(
            start..=Utc::MAX,
            &mut self.history,
            &mut self.progress,
            MAX_CONCURRENT_READS,
        )
        .await?;
        self.history.forget_before(millis(start));
        base_ids.extend(self.history.origins());
        self.sources.reference = reference;
        read_sources(&self.store, &mut self.sources, backups, &base_ids).await?;
        for entry in (self.sources.backups.iter_mut()).flat_map(|it| &mut it.collections) {
            // They are most of a manifest's memory, and only a fold that is written needs them.
            if let Some(description) = &mut entry.description {
                description.config = serde_json::Value::Null;
            }
        }
        let fold = self
            .sources
            .plan(&self.history)
            .filter(|it| !it.listing.collections.is_empty());
        // Without a backup, a new cluster would start empty.
        let until = fold
            .as_ref()
            .filter(|fold| reference.is_some() && fold.reached > 0);
        let until = until.map(|it| second(it.reached).min(now));
        let reach = Arc::new(self.reach_of_shards());
        self.shared_state.send_modify(|it| {
            it.status.write_log.recoverable_until = until;
            it.signals.write_log_reach = reach;
        });
        let is_archive = (self.sources.reference()).is_some_and(|it| !it.is_in_restic_repository());
        Ok(is_archive || fold.is_some_and(|it| it.needs_base || reference.is_none()))
    }

    fn reach_of_shards(&self) -> BTreeMap<ShardRef, Millis> {
        let listing = self.history.listing().into_iter();
        let mut all = BTreeMap::new();
        for listed in listing.flat_map(|(it, _)| it.collections.values()) {
            for (shard, chain) in self.sources.shard_by_shard(&self.history, listed) {
                all.insert(
                    ShardRef {
                        collection: listed.name.clone(),
                        shard,
                    },
                    chain.reached,
                );
            }
        }
        all
    }

    fn ask_for_backup(&mut self, needs_base: bool, now: Utc) {
        let is_confirmed = std::mem::replace(&mut self.has_seen_gap, needs_base) && needs_base;
        let is_due = self
            .last_backup_request
            .is_none_or(|(at, wait)| at.elapsed() >= wait);
        let since = match (is_confirmed, is_due) {
            (true, true) => Some(now),
            (true, false) => return,
            (false, _) => None,
        };
        if since.is_some() {
            let wait = self
                .last_backup_request
                .map_or(self.settings.pause, |(_, wait)| wait);
            self.last_backup_request =
                Some((Instant::now(), wait.saturating_mul(2).min(QUARTER * 4)));
            tracing::info!(
                event = events::LOG_WAITS,
                "The write log does not lead from a backup to the present; asking for a new backup"
            );
        } else if !needs_base {
            self.last_backup_request = None;
        }
        self.shared_state
            .send_modify(|it| it.signals.write_log_needs_backup_since = since);
    }

    async fn delete_expired(&mut self, store_id: &planner::ids::StoreId, now: Utc) -> Result<()> {
        let rule = (
            self.settings.keep.unwrap_or_default(),
            self.settings.interval,
        );
        let mut expired = self.store.quarters().await?;
        expired.retain(|it| may_delete_quarter(*it, self.catalog.backups(), rule, now));
        if expired.is_empty() || operations::is_refused(&self.client, Work::Backup).await? {
            return Ok(());
        }
        // Pins and failed verifications may be newer than the catalog.
        self.catalog = BackupCatalog::read(&self.store, store_id, "").await?;
        let is_known = self.catalog.first_read_error().is_none();
        expired.retain(|it| is_known && may_delete_quarter(*it, self.catalog.backups(), rule, now));
        for quarter in expired.into_iter().take(DELETIONS_PER_STEP) {
            let store = &self.store;
            let objects = stream::iter(store.objects(quarter).await?).map(|object| {
                store.run_on_log(Op::Remove, move |it| it.blocking().remove_blob(&object.key))
            });
            objects
                .buffer_unordered(4)
                .try_for_each(async |_| Ok(()))
                .await?;
            let folder = quarter_folder(quarter)?;
            let emptied = store.run_on_log(Op::Remove, move |it| {
                remove_unfinished_blobs(it.blocking(), &folder, QUARTER)?;
                it.blocking().prune(&folder);
                Ok(())
            });
            emptied.await?;
        }
        Ok(())
    }
}

impl LeaderJob for LogWatch {
    const CANCELS: bool = true;

    async fn step(&mut self) -> NextStep {
        let is_restoring = (self.leadership.borrow().as_ref()).is_none_or(|it| it.may_be_restoring);
        if !is_restoring
            && let Err(why) = self.check_log().await.map_err(|why| format!("{why:#}"))
            && self.waits.should_log(why.clone())
        {
            tracing::info!(
                event = events::LOG_WAITS,
                "Cannot check the write log: {why}"
            );
        }
        let is_settled = self.last_backup_request.is_some() || !self.has_seen_gap;
        let has_result = self.sources.reference.is_some() || self.settings.keep.is_none();
        NextStep::AfterDelay(match !is_restoring && is_settled && has_result {
            true => self.settings.pause,
            false => self.settings.pause / 6,
        })
    }

    fn end(&mut self) {
        self.shared_state.send_modify(|shared_state| {
            shared_state.status.write_log.recoverable_until = None;
            shared_state.signals.write_log_needs_backup_since = None;
            shared_state.signals.write_log_reach = Arc::default();
        });
    }
}
