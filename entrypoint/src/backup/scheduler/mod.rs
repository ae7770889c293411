//! The backup scheduler, which runs on the Raft leader's task. It starts a backup when one is due and follows it to
//! completion.
//!
//! All decisions are made in `planner::backup`, and all durable state is in the store, so the next leader's scheduler
//! resumes where this one stopped. If two schedulers run at once, each finds the other's records.

mod create;
mod failures;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use planner::backup::catalog::CatalogedBackup;
use planner::backup::create::resume::FINISH_WITHIN;
use planner::backup::prune::repository::is_backup_near;
use planner::backup::prune::retention;
use planner::backup::request::{BackupRequest, RequestDecision, RequestInput, decide_request};
use planner::backup::schedule::{BackupSchedule, DueBackup, HoldReason, ScheduleInput};
use planner::backup::scheduler::{
    BackupCandidates, BackupProblems, RequestedBackup, SchedulerStep, newest_complete,
};
use planner::ids::{GenerationId, StoreId, TaskId, Token};
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::time::Utc;
use qdrant_api::Client;
use tokio::sync::watch as channel;

use self::create::RunningBackup;
use self::failures::Failures;
use super::catalog::{BackupCatalog, CatalogSource};
use super::commit_watch::CommitWatch;
use super::prune::Pruner;
use super::prune_repository::RepositoryPruning;
use super::recovery_losses;
use super::request::{self, StoredRequest};
use super::run::FailedReplicas;
use super::wait_log::WaitLog;
use super::{BackupStore, cluster_view, now, restore_records};
use crate::events;
use crate::log::error_chain;
use crate::runtime::due::Progress;
use crate::runtime::leader::{Due, LeaderJob, Leadership, Next};
use crate::runtime::pause;
use crate::runtime::signals::BackupSignals;
use crate::runtime::status::{self, BackupStatus, BackupSummary, SharedState};

/// The bounds of the interval at which the scheduler checks the clock or a running backup.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The delay between attempts to write the repository's key file for a new backup password.
const PASSWORD_RETRY: Duration = Duration::from_secs(60);

/// The alarm text for a final backup that is likely to time out. The text is constant, because any change to it would
/// count as a new alarm.
const FINAL_BACKUP_TOO_SLOW: &str = "the final backup will probably not finish within the stop timeout, based on how \
                     long recent backups took: if all tasks are stopped, writes since the newest backup are lost. \
                     Raise stopTimeout and ENTRYPOINT_STOP_TIMEOUT, or back up more often";

/// The configuration of the backup scheduler.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The backup interval and retention policy.
    pub retention: retention::RetentionSettings,
    /// This task's ID.
    pub task: TaskId,
    /// Whether to store shards in the restic repository.
    pub repository: bool,
    /// Qdrant's storage directory.
    pub storage: std::path::PathBuf,
    /// The time available for the final backup during a shutdown.
    pub final_backup_time: Duration,
}

/// The backup scheduler for one leader term. The next leader's scheduler rebuilds the state from the store.
pub(crate) struct BackupScheduler {
    settings: Settings,
    client: Client,
    backup_store: BackupStore,
    shared_state: channel::Sender<SharedState>,
    leadership: Leadership,
    /// The state kept between iterations. `None` until the system time is valid.
    state: Option<SchedulerState>,
    pruner: Pruner,
    repository_pruning: RepositoryPruning,
    running_backup: Option<RunningBackup>,
    /// Replicas that could not be read for the last backup.
    failed: FailedReplicas,
    /// The scheduled backup that lost a source replica, and when it was last seen running.
    to_repeat: Option<(BackupId, Instant)>,
    wait_reason: WaitLog,
    /// The summary of the backups as last read; `None` until the first read in this term.
    summary: Option<BackupSummary>,
    /// The number of scheduled backups missed since this task started.
    missed: u64,
    failures: Failures,
    /// The alarm messages for a wrong clock, an unreadable store, unrestored collections or blocked pruning.
    warnings: Vec<String>,
    /// Whether the final backup is unlikely to finish within the stop timeout.
    final_backup_too_slow: bool,
    /// The number of consecutive backups that took longer than the time available for a final backup.
    slow_backups: u32,
    password_tried: Option<Instant>,
    /// Advanced by every finished backup, including those of other leaders.
    backup_progress: Progress,
    /// Advanced by a pass that deletes expired backups without a problem.
    retention_progress: Progress,
}

/// The identity and Qdrant version of the cluster that is being backed up.
struct ClusterContext {
    store: StoreId,
    generation: GenerationId,
    qdrant: String,
}

/// The state that the scheduler keeps between iterations.
struct SchedulerState {
    left_out: Option<String>,
    clock: BackupSchedule,
    idle: CommitWatch,
    /// The catalog of backups, reloaded after every change that this scheduler makes to the store.
    catalog: BackupCatalog,
    /// The Qdrant version. It is read only once, because it cannot change within a task.
    qdrant: Option<String>,
    /// The token of the backup request for which the catalog has already been reloaded.
    reloaded_for: Option<Token>,
    /// When and why planning the requested backup last failed.
    last_plan_failure: Option<(Instant, String)>,
}

impl BackupScheduler {
    /// `client` connects to the local Qdrant.
    pub(crate) fn new(
        settings: Settings,
        client: Client,
        backup_store: BackupStore,
        shared_state: channel::Sender<SharedState>,
        leadership: Leadership,
    ) -> Self {
        let missed = shared_state.borrow().status.backups.missed;
        let pruner = Pruner::new(
            backup_store.clone(),
            settings.task.clone(),
            settings.retention.clone(),
        );
        Self {
            settings,
            client,
            repository_pruning: RepositoryPruning::new(backup_store.clone()),
            backup_store,
            shared_state,
            leadership,
            state: None,
            pruner,
            running_backup: None,
            failed: FailedReplicas::new(),
            to_repeat: None,
            wait_reason: WaitLog::default(),
            summary: None,
            missed,
            failures: Failures::default(),
            warnings: Vec::new(),
            final_backup_too_slow: false,
            slow_backups: 0,
            password_tried: None,
            backup_progress: Progress::default(),
            retention_progress: Progress::default(),
        }
    }

    /// Polls often enough to start a scheduled backup within its tolerance.
    fn next(&self) -> Next {
        Next::After(
            (self.settings.retention.interval.tolerance() / 8)
                .clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL),
        )
    }

    /// Runs one iteration. An error explains what the scheduler is waiting for.
    async fn iterate(&mut self, now: Utc, state: &mut SchedulerState) -> Result<()> {
        if self
            .leadership
            .borrow()
            .as_ref()
            .is_some_and(|leader| leader.restoring)
        {
            // Partly restored data must not be backed up, and the backup being restored must not be deleted.
            bail!("backups and retention are suspended while the cluster is being restored");
        }
        self.add_password();
        // Before any backup is deleted, always check whether an operator has paused the controller.
        let prunes = self.pruner.is_behind() || !state.catalog.is_fresh(Instant::now());
        let (mut paused, mut stored_request) = (None, StoredRequest::Nothing);
        if !state.idle.is_unchanged(&self.shared_state) || prunes {
            paused = pause::read(&self.client).await?;
            stored_request = request::read(&self.client).await?;
            if paused.is_none() && matches!(stored_request, StoredRequest::Nothing) {
                state.idle.record_no_request();
            }
        }
        let cluster = self.cluster_context(&mut state.qdrant).await?;
        if let Some(running_backup) = self.running_backup.take() {
            let plan = &running_backup.plan;
            let token = plan.requester.as_ref().map(|asked| asked.token.clone());
            let input = RequestInput {
                now,
                interval: self.settings.retention.interval,
                backups: Observed::Unknown("a backup is in progress".to_owned()),
                running_backup: Some((plan.backup, token)),
                schedule: None,
                hold: None,
            };
            // Discard the reason why the request must wait: the running backup's own wait reason is more useful.
            let _ = self.handle_request(stored_request, &input).await;
            let (running_backup, ended) = self.progress(&cluster, running_backup, now).await;
            match ended {
                Ok(true) => state.catalog.invalidate(),
                _ => self.running_backup = Some(running_backup),
            }
            return ended.map(drop);
        }
        if prunes {
            let requested = !matches!(stored_request, StoredRequest::Nothing);
            self.reload_and_prune(state, &cluster, now, paused.is_some(), requested)
                .await?;
        }
        let catalog = &state.catalog;
        // Resume the backups that a former controller started, oldest first.
        if let Some(plan) = catalog.unfinished() {
            self.running_backup = Some(RunningBackup {
                plan: plan.clone(),
                since: Instant::now(),
                newest: catalog.newest().unwrap_or(plan.backup),
                parts: Vec::new(),
            });
            return Ok(());
        }
        let off = paused.map(|_| HoldReason::Off);
        self.begin_due_backup(state, &cluster, stored_request, off, now)
            .await
    }

    /// Plans the backup that is due, if any. `off` is set while the controller is paused.
    async fn begin_due_backup(
        &mut self,
        state: &mut SchedulerState,
        cluster: &ClusterContext,
        stored_request: StoredRequest,
        off: Option<HoldReason>,
        now: Utc,
    ) -> Result<()> {
        let hold = match off {
            Some(_) => off,
            None => self.is_empty(now).await?.then_some(HoldReason::Empty),
        };
        let scheduled = self.check_schedule(state, hold, now);
        let catalog = &state.catalog;
        let mut manual = None;
        if let DueBackup::NotYet { .. } = scheduled {
            let input = RequestInput {
                now,
                interval: self.settings.retention.interval,
                backups: catalog.requested_backups(),
                running_backup: None,
                schedule: Some(scheduled.clone()),
                hold: off,
            };
            manual = self.handle_request(stored_request, &input).await?;
        }
        let (requested, request) = manual.unzip();
        let token = request
            .as_ref()
            .map(|request| request.requester.token.clone());
        let (unreadable, failure) = (catalog.first_read_error(), state.last_plan_failure.as_ref());
        let candidates = BackupCandidates {
            scheduled: &scheduled,
            requested: requested.map(|backup| RequestedBackup {
                backup,
                is_catalog_current: state.reloaded_for == token,
                last_failure: failure.map(|(at, why)| (at.elapsed(), why.as_str())),
            }),
            repetition: self.due_repetition(catalog, now),
            hold,
            unreadable: unreadable.as_deref(),
        };
        let is_catalog_stale = match candidates.next_step() {
            SchedulerStep::Idle => false,
            SchedulerStep::Wait(why) => bail!("{why}"),
            SchedulerStep::ReloadCatalog => {
                state.reloaded_for = token;
                true
            }
            SchedulerStep::BeginScheduled(backup) => {
                self.begin_backup(backup, None, now, cluster, catalog)
                    .await?
            }
            SchedulerStep::BeginRequested(backup) => {
                let begun = self
                    .begin_backup(backup, request, now, cluster, catalog)
                    .await;
                let failure = begun.as_ref().err();
                state.last_plan_failure = failure.map(|why| (Instant::now(), format!("{why:#}")));
                state.reloaded_for = None;
                begun?
            }
        };
        if is_catalog_stale {
            state.catalog.invalidate();
        }
        Ok(())
    }

    /// Advances the schedule, and updates the summary and the warnings.
    fn check_schedule(
        &mut self,
        state: &mut SchedulerState,
        hold: Option<HoldReason>,
        now: Utc,
    ) -> DueBackup {
        let catalog = &state.catalog;
        if hold == Some(HoldReason::Empty) {
            // No backup is due, and pruning only follows a backup.
            self.backup_progress.advance();
            self.retention_progress.advance();
            self.repository_pruning.progress.advance();
        }
        let tick = state.clock.tick(&ScheduleInput {
            now,
            existing_backups: catalog.scheduled_backups(),
            hold,
        });
        self.missed = self.missed.saturating_add(tick.missed);
        self.summary = Some(BackupSummary {
            newest: newest_complete(catalog.backups()),
            missed: self.missed,
            all: status::summary(catalog.backups()),
        });
        if tick.missed > 0 {
            let missed = tick.missed;
            tracing::warn!(
                event = events::BACKUP_MISSED,
                missed,
                "Scheduled backups were missed"
            );
        }
        let unreadable = catalog.first_read_error();
        let unreadable_for = catalog.unreadable_since().map(|since| since.elapsed());
        let problems = BackupProblems {
            clock: tick.alarm,
            unreadable: unreadable_for.zip(unreadable.as_deref()),
            recovery_losses: state.left_out.clone(),
            pruning: self.repository_pruning.alarm(),
        };
        self.warnings = problems.messages(self.settings.retention.interval, catalog.backups());
        tick.verdict
    }

    /// Writes the key file for a new password, regardless of backup format and interval. Runs in the background, so
    /// that it never delays a scheduled backup.
    fn add_password(&mut self) {
        if self
            .password_tried
            .is_some_and(|at| at.elapsed() < PASSWORD_RETRY)
        {
            return;
        }
        self.password_tried = Some(Instant::now());
        let backup_store = self.backup_store.clone();
        tokio::spawn(async move {
            if let Err(error) = backup_store.add_password().await {
                tracing::warn!(
                    event = events::BACKUP_WAITS,
                    "Cannot add the new backup password; keep ENTRYPOINT_BACKUP_PASSWORD_PREVIOUS set. Retrying: {}",
                    error_chain(&error)
                );
            }
        });
    }

    /// Reloads the catalog and, unless the controller is `paused`, deletes expired backups.
    async fn reload_and_prune(
        &mut self,
        state: &mut SchedulerState,
        cluster: &ClusterContext,
        now: Utc,
        paused: bool,
        requested: bool,
    ) -> Result<()> {
        let (store_id, qdrant_version, catalog) =
            (&cluster.store, cluster.qdrant.as_str(), &mut state.catalog);
        // Read the list of checked packs before the reload, so that the reloaded catalog includes their verification
        // results.
        let checked = self
            .shared_state
            .borrow()
            .signals
            .verification
            .checked_packs
            .clone();
        catalog
            .reload(CatalogSource {
                backup_store: &self.backup_store,
                store_id,
                qdrant_version,
            })
            .await?;
        let ended = |backup: &CatalogedBackup| {
            let took = Duration::from_secs(backup.contents()?.duration_seconds);
            Some(backup.id.time().plus(took))
        };
        if let Some(ended) = catalog.backups().iter().filter_map(ended).max() {
            self.backup_progress.advanced_ago(now.since(ended));
        }
        let reading = restore_records::backup_in_use(&self.client).await;
        if let Ok(Some(backup)) = reading {
            catalog.mark_in_use(backup);
        }
        // If the restore record is unreadable, for example because a newer version wrote it, any backup may be in use.
        if let Err(why) = &reading {
            let why = format!(
                "cannot tell which backup a restore is using: {}",
                error_chain(why)
            );
            self.retention_progress.held_up(&why);
            self.repository_pruning.progress.held_up(why);
        } else if !paused {
            // A failed deletion must not block the next backup.
            let mut problems = self
                .pruner
                .prune(catalog, store_id, qdrant_version, &checked, now)
                .await;
            match problems.first() {
                Some(why) => self.retention_progress.held_up(why),
                None => self.retention_progress.advance(),
            }
            let every = self.settings.retention.interval;
            let near = |waited| is_backup_near(every, now, requested, waited);
            let pruned = self.repository_pruning.poll(catalog.backups(), near).await;
            if let Err(error) = pruned {
                let why = format!("{error:#}");
                self.repository_pruning.progress.held_up(&why);
                problems.push(why);
            }
            for why in problems {
                tracing::warn!(event = events::BACKUP_KEPT, "{why}");
            }
        }
        state.left_out =
            recovery_losses::alarm(&self.backup_store, catalog.backups(), state.left_out.take())
                .await;
        catalog.mark_fresh();
        Ok(())
    }

    /// Handles a pending request, and returns the backup to plan for it. An error explains why the request must wait.
    async fn handle_request(
        &self,
        stored_request: StoredRequest,
        input: &RequestInput,
    ) -> Result<Option<(BackupId, BackupRequest)>> {
        let request = match stored_request {
            StoredRequest::Nothing => return Ok(None),
            StoredRequest::Refused(why) => bail!(why),
            StoredRequest::Request(request) => request,
        };
        match decide_request(&request, input) {
            RequestDecision::Due(backup) => Ok(Some((backup, request))),
            RequestDecision::Waits(why) => {
                let by = &request.requester.by;
                Err(anyhow!("the backup requested by {by} is waiting: {why:#}"))
            }
            RequestDecision::AlreadyStarted(_) => {
                self.remove_request(&request).await.map(|()| None)
            }
            RequestDecision::Dropped(why) => {
                self.drop_request(&request, &why.to_string()).await?;
                Ok(None)
            }
        }
    }

    /// Removes a request from the cluster metadata. If that fails, the token in the plan prevents a second backup.
    async fn remove_request(&self, request: &BackupRequest) -> Result<()> {
        Ok(request::remove(&self.client, &request.requester.token).await?)
    }

    async fn drop_request(&self, request: &BackupRequest, why: &str) -> Result<()> {
        self.remove_request(request).await?;
        let (by, what) = (
            &request.requester.by,
            request::describe_scope(&request.scope),
        );
        tracing::warn!(
            event = events::BACKUP_REQUEST_DROPPED,
            "Dropped the request from {by} for {what}: {why}"
        );
        Ok(())
    }

    /// Whether the cluster has no collections. Qdrant is queried only while a scheduled backup could start.
    async fn is_empty(&self, now: Utc) -> Result<bool> {
        let every = self.settings.retention.interval;
        if now.since(every.scheduled_time(now)) > every.tolerance() {
            return Ok(false);
        }
        let names = self.client.collections().await;
        Ok(names?.is_empty())
    }

    /// Returns the cluster's identity and Qdrant version. `qdrant` caches the version.
    async fn cluster_context(&self, qdrant: &mut Option<String>) -> Result<ClusterContext> {
        if qdrant.is_none() {
            let version = self.client.version().await?;
            *qdrant = Some(version);
        }
        let (store, generation) = cluster_view::store_and_generation(&self.shared_state)?;
        Ok(ClusterContext {
            store,
            generation,
            qdrant: qdrant.clone().unwrap_or_default(),
        })
    }

    /// Logs a wait reason if it is new. Rate-limited, because a reason may contain a changing duration.
    fn log_wait(&mut self, what: String) {
        self.backup_progress.held_up(&what);
        if self.wait_reason.should_log(what.clone()) {
            tracing::info!(event = events::BACKUP_WAITS, "{what}");
        }
    }

    fn publish_status(&self) {
        let too_slow = self
            .final_backup_too_slow
            .then(|| FINAL_BACKUP_TOO_SLOW.to_owned());
        let failures = self.failures.alarm().into_iter();
        let alarms = failures.chain(self.warnings.clone()).chain(too_slow);
        let alarm = alarms.reduce(|one, other| format!("{one}; and {other}"));
        let signals = BackupSignals {
            is_running: self.running_backup.is_some(),
            // A backup waits this long for its uploads. One that is stuck on the store must not block moves forever.
            holds_replicas: self
                .running_backup
                .as_ref()
                .is_some_and(|running_backup| running_backup.since.elapsed() < FINISH_WITHIN / 2),
        };
        let current = BackupStatus {
            running: self
                .running_backup
                .as_ref()
                .map(|running_backup| running_backup.plan.backup),
            wait_reason: self.wait_reason.text().unwrap_or_default().to_owned(),
            summary: self.summary.clone(),
            alarm,
            missed: self.missed,
        };
        self.shared_state.send_if_modified(|shared_state| {
            let changed =
                shared_state.status.backups != current || shared_state.signals.backup != signals;
            shared_state.signals.backup = signals;
            shared_state.status.backups = current;
            changed
        });
    }
}

impl LeaderJob for BackupScheduler {
    /// Safe to cancel at any point: the next leader repeats or finishes any interrupted step.
    const CANCELS: bool = true;

    fn begin(&mut self) -> Next {
        self.next()
    }

    async fn step(&mut self) -> Next {
        let done = match now() {
            None => Err(anyhow!(
                "system time is out of range, so no backup can start"
            )),
            Some(now) => {
                let mut state = self.state.take().unwrap_or_else(|| SchedulerState {
                    clock: BackupSchedule::new(self.settings.retention.interval, now),
                    catalog: BackupCatalog::default(),
                    idle: CommitWatch::default(),
                    qdrant: None,
                    reloaded_for: None,
                    last_plan_failure: None,
                    left_out: None,
                });
                let done = self.iterate(now, &mut state).await;
                self.state = Some(state);
                done
            }
        };
        match done {
            Ok(()) => self.wait_reason.clear(),
            Err(why) => self.log_wait(format!("{why:#}")),
        }
        self.publish_status();
        self.next()
    }

    fn due(&self) -> Vec<Due> {
        // A backup waits this long for its uploads before it finishes. Pruning follows each backup.
        let cycle = self.settings.retention.interval.length() + FINISH_WITHIN / 2;
        let backup = self.backup_progress.due("the next backup");
        let retention = self.retention_progress.due("deleting expired backups");
        // One backup may be missed, and one pass of retention may fail.
        vec![
            backup.every(cycle + self.settings.retention.interval.length()),
            retention.every(cycle * 3),
            self.repository_pruning.due(cycle),
        ]
    }

    fn end(&mut self) {
        let status = BackupStatus {
            missed: self.missed,
            ..BackupStatus::default()
        };
        self.shared_state.send_modify(|shared_state| {
            shared_state.status.backups = status;
            shared_state.signals.backup = BackupSignals::default();
        });
    }
}
