//! The backup scheduler, which runs on the Raft leader's task. It starts a backup when one is due and follows it to
//! completion.
//!
//! All decisions are made in `planner::backup`, and all durable state is in the store, so the next leader's scheduler
//! resumes where this one stopped. If two schedulers run at once, each finds the other's records.

mod create;
mod failures;
mod prune;
mod requests;
#[cfg(test)]
mod tests;

use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use planner::backup::create::resume::MAX_BACKUP_STALL;
use planner::backup::folder::RecordRead;
use planner::backup::prune::retention;
use planner::backup::request::RequestDecisionInput;
use planner::backup::schedule::{BackupSchedule, HoldReason, ScheduleInput, ScheduleVerdict};
use planner::backup::scheduler::{
    BackupCandidates, BackupProblems, PinnedLoss, RequestedBackup, SchedulerStep, newest_complete,
};
use planner::ids::{GenerationId, StoreId, TaskId, Token};
use planner::operations::Work;
use planner::records::backup::ids::BackupId;
use planner::time::Utc;
use qdrant_api::Client;
use tokio::sync::watch as channel;
use tokio::time::Instant;

use self::create::RunningBackup;
use self::failures::Failures;
use super::catalog::BackupCatalog;
use super::commit_watch::RaftCommitWatch;
use super::prune::Pruner;
use super::prune_repository::RepositoryPruning;
use super::request::{self, StoredRequest};
use super::run::FailedReplicas;
use super::wait_log::WaitReasonLog;
use super::{BackupStore, cluster_view};
use crate::clock::now_utc;
use crate::events;
use crate::log::error_chain;
use crate::runtime::due::Progress;
use crate::runtime::leader::{LeaderJob, Leadership, NextStep, ProgressDeadline};
use crate::runtime::operations;
use crate::runtime::signals::BackupSignals;
use crate::runtime::status::{self, BackupStatus, BackupSummary, SharedState};

/// The bounds of the interval at which the scheduler checks the clock or a running backup.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// That interval while clients wait for an undo backup.
const HURRIED_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The delay between attempts to write the repository's key file for a new backup password.
const PASSWORD_RETRY: Duration = Duration::from_secs(60);

/// The alarm text for a final backup that is likely to time out. The text is constant, because any change to it would
/// count as a new alarm.
const FINAL_BACKUP_TOO_SLOW: &str = "the final backup will probably not finish within the stop timeout: \
                     recent backups took too long. If all tasks are stopped, only the write log has the writes since the newest backup. \
                     Raise stopTimeout and ENTRYPOINT_STOP_TIMEOUT, or back up more often";

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The backup interval and retention policy.
    pub retention: retention::RetentionSettings,
    /// This task's ID.
    pub task: TaskId,
    /// Qdrant's storage directory.
    pub storage_dir: std::path::PathBuf,
    /// The time available for the final backup during a shutdown.
    pub final_backup_time_limit: Duration,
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
    /// For how long the running backup, or else the last one, has made progress.
    working_time: Duration,
    /// The last iteration has found no backup to begin or to follow.
    is_idle: bool,
    /// Replicas that could not be read for the last backup.
    failed: FailedReplicas,
    /// The scheduled backup that lost a source replica, and when it was last seen running.
    to_repeat: Option<(BackupId, Instant)>,
    wait_reason: WaitReasonLog,
    /// The summary of the backups as last read; `None` until the first read in this term.
    summary: Option<BackupSummary>,
    /// The number of scheduled backups missed since this task started.
    missed: u64,
    failures: Failures,
    /// The alarm messages for a wrong clock, an unreadable store, unrestored collections or blocked pruning.
    warnings: Vec<String>,
    loss: Option<PinnedLoss>,
    has_read_pins: bool,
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
    clock: BackupSchedule,
    idle: RaftCommitWatch,
    /// The catalog of backups, reloaded after every change that this scheduler makes to the store.
    catalog: BackupCatalog,
    /// The Qdrant version. It is read only once, because it cannot change within a task.
    qdrant: Option<String>,
    /// The token of the backup request for which the catalog has already been reloaded.
    reloaded_for: Option<Token>,
    /// When and why planning the requested backup last failed.
    last_plan_failure: Option<(Instant, String)>,
    /// The unreadable operation records that were logged in this term.
    reported_unreadable: Vec<String>,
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
        let missed = shared_state
            .borrow()
            .status
            .backups
            .missed_scheduled_backups;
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
            working_time: Duration::ZERO,
            is_idle: false,
            failed: FailedReplicas::new(),
            to_repeat: None,
            wait_reason: WaitReasonLog::default(),
            summary: None,
            missed,
            failures: Failures::default(),
            warnings: Vec::new(),
            loss: None,
            has_read_pins: false,
            final_backup_too_slow: false,
            slow_backups: 0,
            password_tried: None,
            backup_progress: Progress::default(),
            retention_progress: Progress::default(),
        }
    }

    /// Polls often enough to start a scheduled backup within its tolerance.
    fn next(&self) -> NextStep {
        let longest = match self.is_hurried() {
            true => HURRIED_POLL_INTERVAL,
            false => MAX_POLL_INTERVAL,
        };
        let usual = self.settings.retention.backup_interval.max_start_delay() / 8;
        NextStep::AfterDelay(usual.clamp(MIN_POLL_INTERVAL, longest))
    }

    fn is_hurried(&self) -> bool {
        let until = self
            .shared_state
            .borrow()
            .signals
            .restore
            .hurries_backups_until;
        until.is_some_and(|it| Instant::now() < it)
    }

    /// Runs one iteration. An error explains what the scheduler is waiting for.
    async fn iterate(&mut self, now: Utc, state: &mut SchedulerState) -> Result<()> {
        self.is_idle = false;
        if self
            .leadership
            .borrow()
            .as_ref()
            .is_some_and(|leader| leader.may_be_restoring)
        {
            // Partly restored data must not be backed up, and the backup being restored must not be deleted.
            bail!("backups and retention are suspended while the cluster is being restored");
        }
        self.add_password();
        let unread_pin = self.shared_state.borrow().status.restore.unread_pin;
        if unread_pin.is_some() || self.is_loss_acknowledged().await {
            state.catalog.invalidate();
        }
        // Before any backup is deleted, always check whether an operator has paused the controller.
        let prunes = self.pruner.has_deletion_backlog() || !state.catalog.is_fresh(Instant::now());
        let (mut paused, mut stored_request) = (false, StoredRequest::Absent);
        if !state.idle.is_unchanged(&self.shared_state) || prunes || self.is_hurried() {
            paused = operations::is_refused(&self.client, Work::Backup).await?;
            stored_request = request::next(&self.client).await?;
            if let StoredRequest::OnlyUnreadable(whys) = &stored_request {
                requests::report_unreadable(whys, &mut state.reported_unreadable);
                stored_request = StoredRequest::Absent;
            }
            if !paused && matches!(stored_request, StoredRequest::Absent) {
                state.idle.record_no_operator_request();
            }
        }
        let cluster = self.cluster_context(&mut state.qdrant).await?;
        if let Some(running_backup) = self.running_backup.take() {
            let (backup, requester) = (
                running_backup.plan.backup,
                running_backup.plan.requester.clone(),
            );
            let (running_backup, ended) = self
                .advance_running_backup(&cluster, running_backup, now)
                .await;
            match ended {
                Ok(true) => state.catalog.invalidate(),
                _ => self.running_backup = Some(running_backup),
            }
            if let Some(requester) = requester {
                self.record_backup(&requester.request_token, backup).await?;
            }
            return ended.map(drop);
        }
        if prunes {
            let requested = !matches!(stored_request, StoredRequest::Absent);
            self.reload_and_prune(state, &cluster, now, paused, requested)
                .await?;
            if let Some(pin) = unread_pin {
                self.publish_loss_of(pin);
            }
        }
        let catalog = &state.catalog;
        // Resume the backups that a former controller started, oldest first.
        if let Some(plan) = catalog.oldest_unfinished_plan() {
            self.running_backup = Some(RunningBackup::adopt(plan, catalog, &cluster));
            return Ok(());
        }
        let off = paused.then_some(HoldReason::PausedOrDisabled);
        self.begin_due_backup(state, &cluster, stored_request, off, now)
            .await
    }

    /// In this order, the status is never without both the pin and its loss.
    fn publish_loss_of(&self, pin: BackupId) {
        self.publish_status();
        self.shared_state.send_if_modified(|shared_state| {
            let unread = &mut shared_state.status.restore.unread_pin;
            unread.take_if(|it| *it == pin).is_some()
        });
    }

    /// Any task may remove the pin, and an operator waits to see the effect.
    async fn is_loss_acknowledged(&self) -> bool {
        match &self.loss {
            Some(loss) => matches!(
                self.backup_store.read_pin(loss.backup).await,
                RecordRead::Absent
            ),
            None => false,
        }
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
        let hold_reason = match off {
            Some(_) => off,
            None => self
                .is_empty(now)
                .await?
                .then_some(HoldReason::NoCollections),
        };
        let scheduled = self.check_schedule(state, hold_reason, now);
        let catalog = &state.catalog;
        let mut manual = None;
        // A due scheduled backup runs first, because its ID is earlier than any that a manual backup could get now.
        if let ScheduleVerdict::NotDue { .. } = scheduled {
            let input = RequestDecisionInput {
                now,
                interval: self.settings.retention.backup_interval,
                backups: catalog.request_decision_input(),
                hold_reason: off,
            };
            manual = self.handle_request(stored_request, &input).await?;
        }
        let (requested, request) = manual.unzip();
        let token = request
            .as_ref()
            .map(|request| request.requester.request_token.clone());
        let (unreadable, failure) = (catalog.first_read_error(), state.last_plan_failure.as_ref());
        let candidates = BackupCandidates {
            scheduled: &scheduled,
            requested: requested.map(|backup| RequestedBackup {
                backup,
                is_catalog_current: state.reloaded_for == token,
                last_planning_failure: failure.map(|(at, why)| (at.elapsed(), why.as_str())),
            }),
            due_retry: self.due_backup_retry(catalog, now),
            hold_reason,
            backup_read_error: unreadable.as_deref(),
        };
        let step = candidates.next_step();
        self.is_idle = matches!(step, SchedulerStep::Idle | SchedulerStep::Wait(_));
        let is_catalog_stale = match step {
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
        hold_reason: Option<HoldReason>,
        now: Utc,
    ) -> ScheduleVerdict {
        let catalog = &state.catalog;
        if hold_reason == Some(HoldReason::NoCollections) {
            // No backup is due, and pruning only follows a backup.
            self.backup_progress.record_progress();
            self.retention_progress.record_progress();
            self.repository_pruning.progress.record_progress();
        }
        let tick = state.clock.tick(&ScheduleInput {
            now,
            existing_backups: catalog.scheduling_input(),
            hold_reason,
        });
        self.missed = self.missed.saturating_add(tick.missed_backups);
        self.summary = Some(BackupSummary {
            newest_complete: newest_complete(catalog.backups()),
            missed_scheduled_backups: self.missed,
            all: status::summary(catalog.backups()),
        });
        if tick.missed_backups > 0 {
            let missed = tick.missed_backups;
            tracing::warn!(
                event = events::BACKUP_MISSED,
                missed,
                "Scheduled backups were missed"
            );
        }
        let unreadable = catalog.first_read_error();
        let unreadable_for = catalog.unreadable_since().map(|since| since.elapsed());
        let problems = BackupProblems {
            clock_error: tick.clock_error,
            unreadable_backup: unreadable_for.zip(unreadable.as_deref()),
            disaster_recovery_losses: self.loss.as_ref().map(PinnedLoss::alarm_message),
            pruning_obstacle: self.repository_pruning.alarm(),
        };
        self.warnings =
            problems.alarm_messages(self.settings.retention.backup_interval, catalog.backups());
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

    /// Whether the cluster has no collections. Qdrant is queried only while a scheduled backup could start.
    async fn is_empty(&self, now: Utc) -> Result<bool> {
        let every = self.settings.retention.backup_interval;
        if now.since(every.latest_scheduled_time(now)) > every.max_start_delay() {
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
        self.backup_progress.set_stall_reason(&what);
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
        let running = self.running_backup.as_ref();
        let is_advancing = running.is_some_and(|it| it.stalled_for < MAX_BACKUP_STALL / 2);
        let signals = BackupSignals {
            is_running: running.is_some(),
            is_advancing,
            is_idle: self.is_idle,
            // A backup that is stuck on the store must not block moves forever.
            postpones_optional_moves: is_advancing,
        };
        let current = BackupStatus {
            running: self
                .running_backup
                .as_ref()
                .filter(|running_backup| running_backup.is_announced)
                .map(|running_backup| running_backup.plan.backup),
            wait_reason: self
                .wait_reason
                .latest_reason()
                .unwrap_or_default()
                .to_owned(),
            summary: self.summary.clone(),
            alarms: alarms.collect(),
            loss: self.loss.clone(),
            has_read_pins: self.has_read_pins,
            missed_scheduled_backups: self.missed,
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

    fn begin(&mut self) -> NextStep {
        self.next()
    }

    async fn step(&mut self) -> NextStep {
        let done = match now_utc() {
            None => Err(anyhow!(
                "system time is out of range, so no backup can start"
            )),
            Some(now) => {
                let mut state = self.state.take().unwrap_or_else(|| SchedulerState {
                    reported_unreadable: Vec::new(),
                    clock: BackupSchedule::new(self.settings.retention.backup_interval, now),
                    catalog: BackupCatalog::default(),
                    idle: RaftCommitWatch::default(),
                    qdrant: None,
                    reloaded_for: None,
                    last_plan_failure: None,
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

    fn due(&self) -> Vec<ProgressDeadline> {
        // A backup waits this long for its uploads before it finishes. Pruning follows each backup.
        let wait = self.working_time + MAX_BACKUP_STALL / 2;
        let cycle = self.settings.retention.backup_interval.length() + wait;
        let backup = self.backup_progress.deadline_for("the next backup");
        let retention = self
            .retention_progress
            .deadline_for("deleting expired backups");
        // One backup may be missed, and one pass of retention may fail.
        vec![
            backup.extended_by(cycle + self.settings.retention.backup_interval.length()),
            retention.extended_by(cycle * 3),
            self.repository_pruning.as_due_work(cycle),
        ]
    }

    fn end(&mut self) {
        let status = BackupStatus {
            missed_scheduled_backups: self.missed,
            ..BackupStatus::default()
        };
        self.shared_state.send_modify(|shared_state| {
            shared_state.status.backups = status;
            shared_state.signals.backup = BackupSignals::default();
        });
    }
}
