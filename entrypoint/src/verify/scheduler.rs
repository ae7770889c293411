//! The verification scheduler, which runs on the Raft leader. It assigns the next verification to a task, publishes the
//! assignment in its node report, and tracks the progress.
//!
//! All durable state is in the store. When the leader changes, the old leader's assignment disappears, and the task
//! that was running the verification cancels it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use planner::cluster::view::Peer;
use planner::operations::Work;
use planner::records::NodeDetails;
use planner::records::verification::{Verification, VerificationAssignment};
use planner::time::Utc;
use planner::verify::plan::{
    ReadFailures, VerifiableBackup, VerificationIntervals, choose_verifier, last_run_per_task,
    verification_ages,
};
use planner::verify::scheduler::{
    AssignmentState, VerificationSelector, VerificationState, VerificationStep, assignment_state,
    bytes_to_verify, describe, failure_alarm, retry_delay, timeout,
};
use planner::verify::suspects::SuspectBackups;
use planner::verify::test_restores::TestRestoreHistory;
use qdrant_api::Client;
use tokio::sync::watch as channel;
use tokio::time::Instant;

use super::before_restore::{AwaitedTestRestore, backup_awaiting_test_restore};
use crate::backup::catalog::{BackupCatalog, CatalogReadContext};
use crate::backup::wait_log::WaitReasonLog;
use crate::backup::{BackupStore, cluster_view};
use crate::clock::{now_utc, timed_size};
use crate::events;
use crate::runtime::due::Progress;
use crate::runtime::leader::{LeaderContext, LeaderJob, Leadership, NextStep, ProgressDeadline};
use crate::runtime::operations;
use crate::runtime::status::{SharedState, VerificationStatus};

/// The bounds of the interval at which a verification's progress is polled.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Schedules verifications while this node is the leader.
pub(crate) struct VerificationScheduler {
    pace: VerificationIntervals,
    client: Client,
    backup_store: BackupStore,
    shared_state: channel::Sender<SharedState>,
    leadership: Leadership,
    backups: BackupCatalog,
    /// The verifications that ended without a result, each with the time at which it ended.
    tried: BTreeMap<Verification, Instant>,
    assignment: Option<Assignment>,
    /// When the last verification ended, or the scheduler last found that none was due.
    idle_since: Instant,
    /// Whether to start the next verification immediately, because more backups may depend on corrupt packs.
    skips_pause: bool,
    suspects: SuspectBackups,
    test_restores: TestRestoreHistory,
    read_failures: ReadFailures,
    wait_reason: WaitReasonLog,
    /// Advanced by a verification with any result, and whenever there is nothing to verify.
    progress: Progress,
}

/// The ID of this cluster's store, and the running Qdrant version.
struct ClusterIdentity {
    store: planner::ids::StoreId,
    running: String,
}

impl ClusterIdentity {
    fn reader<'a>(&'a self, backup_store: &'a BackupStore) -> CatalogReadContext<'a> {
        CatalogReadContext {
            backup_store,
            store_id: &self.store,
            qdrant_version: &self.running,
        }
    }
}

/// The verification that is currently assigned to a task.
struct Assignment {
    order: VerificationAssignment,
    bytes: u64,
    since: Instant,
    started: bool,
}

impl VerificationScheduler {
    /// Creates the scheduler. `client` is the client for the local Qdrant.
    pub(crate) fn new(
        pace: VerificationIntervals,
        client: Client,
        backup_store: BackupStore,
        shared_state: channel::Sender<SharedState>,
        leadership: Leadership,
    ) -> Self {
        Self {
            pace,
            client,
            backup_store,
            shared_state,
            leadership,
            backups: BackupCatalog::keeping_file_lists(),
            tried: BTreeMap::new(),
            assignment: None,
            idle_since: Instant::now(),
            skips_pause: false,
            suspects: SuspectBackups::default(),
            test_restores: TestRestoreHistory::default(),
            read_failures: ReadFailures::default(),
            wait_reason: WaitReasonLog::default(),
            progress: Progress::default(),
        }
    }

    fn next(&self) -> NextStep {
        NextStep::AfterDelay(
            (self.pace.pause_between / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL),
        )
    }

    /// Runs one iteration. An error explains why no verification can start.
    async fn iterate(&mut self) -> Result<()> {
        let Some(leader) = self.leadership.borrow().clone() else {
            return Ok(());
        };
        let awaited = match leader.may_be_restoring {
            true => {
                backup_awaiting_test_restore(&self.client, &self.backup_store, &self.shared_state)
                    .await?
            }
            false => None,
        };
        let state = VerificationState {
            is_in_disaster_recovery: leader.may_be_restoring,
            recovery_awaits_test_restore: awaited.is_some(),
            has_assigned_verification: self.assignment.is_some(),
            has_suspect_backups: std::mem::take(&mut self.skips_pause),
            is_backup_running: self.shared_state.borrow().signals.backup.is_running,
            idle_for: self.idle_since.elapsed(),
        };
        match state.next_step(self.pace.pause_between) {
            VerificationStep::WaitForDisasterRecovery => {
                self.assignment = None;
                bail!("backup verification is suspended while the cluster is being restored")
            }
            VerificationStep::CheckAssignmentProgress => self.follow(&leader).await,
            VerificationStep::PauseBetweenVerifications => Ok(()),
            VerificationStep::WaitForBackup => {
                bail!("backup verification is waiting for the running backup")
            }
            VerificationStep::AssignIfDue => self.assign_if_due(&leader, awaited).await,
        }
    }

    async fn assign_if_due(
        &mut self,
        leader: &LeaderContext,
        awaited: Option<AwaitedTestRestore>,
    ) -> Result<()> {
        operations::admit(&self.client, Work::PlanVerification, None).await?;
        let listed = self.backup_store.list_backup_ids().await?;
        if listed.is_empty() {
            // There are no backups, so clear the verification alarms: an operator may have deleted the affected
            // backups.
            self.shared_state.send_if_modified(|shared_state| {
                !std::mem::take(&mut shared_state.status.verification.backup_alarm_messages)
                    .is_empty()
            });
            self.idle_since = Instant::now();
            self.progress.record_progress();
            return Ok(());
        }
        let identity = self.identity().await?;
        self.backups
            .read_new_and_unfinished(identity.reader(&self.backup_store), listed.clone())
            .await;
        let backups = self.backups.verifiable();
        let suspect = match backups.iter().any(|backup| backup.is_in_restic_repository) {
            true => self.backup_store.suspect_packs().await?,
            false => BTreeSet::new(),
        };
        self.suspects
            .update_from_bad_packs(suspect, &listed, &backups);
        let max_test_restore_bytes =
            largest_capacity(leader, &self.shared_state.borrow().status.details);
        let now = wall_clock()?;
        self.publish_status(&backups, &identity.running, max_test_restore_bytes, now);
        let retry_delay = retry_delay(&self.pace, awaited.is_some());
        self.tried.retain(|_, at| at.elapsed() < retry_delay);
        let running = awaited
            .as_ref()
            .map_or(&identity.running, |it| &it.qdrant_version);
        let choice = VerificationSelector {
            intervals: &self.pace,
            backup_awaited_by_recovery: awaited.as_ref().map(|awaited| awaited.backup),
            qdrant_version: running,
            suspect_backups: &self.suspects,
            test_restore_history: &self.test_restores,
            awaiting_retry: self.tried.keys().cloned().collect(),
            max_test_restore_bytes,
            now,
        };
        let Some(work) = choice.select_due(&backups) else {
            if let Some(AwaitedTestRestore { backup, .. }) = awaited {
                bail!(
                    "disaster recovery is waiting for a test restore of backup {backup}, but a recent attempt ended \
                     without a result, or no node has enough free disk and memory for it"
                );
            }
            self.idle_since = Instant::now();
            // A verification that waits for its retry is still due.
            if self.tried.is_empty() {
                self.progress.record_progress();
            }
            return Ok(());
        };
        operations::admit(&self.client, Work::Verification, None).await?;
        // Since the catalog was loaded, the backup may have been deleted, or verified under a former leader.
        self.backups
            .reload_one(identity.reader(&self.backup_store), work.backup())
            .await;
        let backups = self.backups.verifiable();
        if choice.select_due(&backups).as_ref() != Some(&work) {
            return Ok(());
        }
        self.assign(work, &backups, running, now).await
    }

    async fn assign(
        &mut self,
        verification: Verification,
        backups: &[VerifiableBackup],
        running: &str,
        now: Utc,
    ) -> Result<()> {
        let (_, generation) = cluster_view::store_and_generation(&self.shared_state)?;
        let view = cluster_view::read_cluster(
            &self.client,
            &self.shared_state,
            &self.leadership,
            &generation,
        )
        .await?;
        let bytes = bytes_to_verify(backups, &verification);
        let needs = matches!(verification, Verification::TestRestore { .. }).then_some(bytes);
        let last = last_run_per_task(backups, &verification);
        let peer = choose_verifier(
            &view,
            needs,
            running,
            &last,
            self.read_failures.peers_to_avoid(),
        );
        let described = describe(backups, &verification);
        let peer = peer.map_err(|why| anyhow!("{described} is postponed: {why:#}"))?;
        let order = VerificationAssignment {
            verification,
            peer,
            assigned_at: now,
        };
        tracing::info!(
            event = events::VERIFICATION_BEGUN,
            peer = peer.0,
            bytes,
            "Started verification: {described}"
        );
        self.assignment = Some(Assignment {
            order,
            bytes: timed_size(bytes),
            since: Instant::now(),
            started: false,
        });
        Ok(())
    }

    /// Checks the progress of the assigned verification.
    async fn follow(&mut self, leader: &LeaderContext) -> Result<()> {
        let own_details = self.shared_state.borrow().status.details.clone();
        let us = self.shared_state.borrow().status.peer_id;
        let Some(assignment) = &mut self.assignment else {
            return Ok(());
        };
        let peer = assignment.order.peer;
        // If the assigned peer is only briefly unreachable, use its last node report.
        let is_lost = |node: &&Peer| node.liveness.is_dead() || node.details.is_stopping;
        let details = match leader.other_peers.get(&peer) {
            _ if us == Some(peer) => Some(&own_details),
            node => node.filter(|node| !is_lost(node)).map(|node| &node.details),
        };
        let Some(details) = details else {
            return self
                .abandon("the assigned node is stopping or dead", true)
                .await;
        };
        let answer = details.verification.own_assignment_progress.as_ref();
        let answer = answer.filter(|answer| answer.assignment == assignment.order);
        let (reported, age) = (answer.map(|it| &it.progress), assignment.since.elapsed());
        match assignment_state(reported, assignment.started, age, assignment.bytes) {
            AssignmentState::ResultStored => {
                let backup = assignment.order.verification.backup();
                if matches!(
                    assignment.order.verification,
                    Verification::ReadAllFiles { .. }
                ) {
                    self.read_failures = ReadFailures::default();
                }
                self.assignment = None;
                self.idle_since = Instant::now();
                self.progress.record_progress();
                let identity = self.identity().await?;
                self.backups
                    .reload_one(identity.reader(&self.backup_store), backup)
                    .await;
                let backups = self.backups.verifiable();
                self.skips_pause = !self.suspects.backups_to_reverify(&backups).is_empty();
                self.publish_status(
                    &backups,
                    &identity.running,
                    largest_capacity(leader, &own_details),
                    wall_clock()?,
                );
                Ok(())
            }
            AssignmentState::Pending => Ok(()),
            AssignmentState::Running => {
                assignment.started = true;
                Ok(())
            }
            AssignmentState::Failed(why) => self.abandon(why, false).await,
            AssignmentState::NotStartedInTime => {
                let why = "the assigned node did not start the verification";
                self.abandon(why, true).await
            }
        }
    }

    /// Abandons a verification that ended without a complete result. It is retried after a delay.
    async fn abandon(&mut self, why: &str, unreachable: bool) -> Result<()> {
        let Some(assignment) = self.assignment.take() else {
            return Ok(());
        };
        let work = assignment.order.verification;
        if matches!(work, Verification::ReadAllFiles { .. }) {
            self.read_failures
                .record_failure(assignment.order.peer, unreachable);
        }
        self.idle_since = Instant::now();
        self.tried.insert(work.clone(), Instant::now());
        self.test_restores
            .record_inconclusive(&self.backups.verifiable(), &work, wall_clock()?);
        // Some of the backup's files may have been checked and recorded.
        let identity = self.identity().await?;
        self.backups
            .reload_one(identity.reader(&self.backup_store), work.backup())
            .await;
        let work = describe(&self.backups.verifiable(), &work);
        Err(anyhow!("{work} ended without a result: {why:#}"))
    }

    async fn identity(&self) -> Result<ClusterIdentity> {
        let running = self.client.version().await?;
        let (store, _) = cluster_view::store_and_generation(&self.shared_state)?;
        Ok(ClusterIdentity { store, running })
    }

    /// Logs why verification is waiting, if the reason has changed. Rate-limited.
    fn log_wait(&mut self, what: String) {
        self.progress.set_stall_reason(&what);
        if self.wait_reason.should_log(what.clone()) {
            tracing::info!(event = events::VERIFICATION_WAITS, "{what}");
        }
    }

    /// Updates the task's status with how recently backups were verified, and with any verification alarms.
    fn publish_status(
        &mut self,
        backups: &[VerifiableBackup],
        running: &str,
        capacity: u64,
        now: Utc,
    ) {
        let known = Some(verification_ages(backups, running));
        let failure = failure_alarm(backups, running);
        let corrupt = self.suspects.alarm(backups).map(str::to_owned);
        self.test_restores
            .update_from_records(backups, running, capacity, now);
        let overdue = self.test_restores.overdue_alarm(&self.pace, backups, now);
        let attention: Vec<_> = corrupt.into_iter().chain(overdue).collect();
        let checked_packs = self.suspects.bad_packs_once_reverified(backups);
        self.shared_state.send_if_modified(|shared_state| {
            let status = &mut shared_state.status;
            let changed = status.verification.time_since_verified != known
                || status.verification.alarm != failure
                || status.verification.backup_alarm_messages != attention;
            status.verification.backup_alarm_messages = attention;
            shared_state.signals.verification.assessed_damaged_packs = checked_packs;
            status.verification.time_since_verified = known;
            status.verification.alarm = failure;
            changed
        });
        self.publish_order();
    }

    fn publish_order(&self) {
        let order = self
            .assignment
            .as_ref()
            .map(|assignment| assignment.order.clone());
        let waits = self.wait_reason.latest_reason().map(str::to_owned);
        let waits = waits.unwrap_or_default();
        self.shared_state.send_if_modified(|shared_state| {
            let status = &mut shared_state.status;
            let changed = status.details.verification.issued_assignment != order
                || status.verification.wait_reason != waits;
            status.details.verification.issued_assignment = order;
            status.verification.wait_reason = waits;
            changed
        });
    }
}

impl LeaderJob for VerificationScheduler {
    const CANCELS: bool = true;

    fn begin(&mut self) -> NextStep {
        self.next()
    }

    async fn step(&mut self) -> NextStep {
        match self.iterate().await {
            Ok(()) => self.wait_reason.clear(),
            Err(why) => self.log_wait(format!("{why:#}")),
        }
        self.publish_order();
        self.next()
    }

    fn due(&self) -> Vec<ProgressDeadline> {
        // Allow for one attempt without a result, and for the running attempt, which reports nothing until it ends.
        let retry = self
            .pace
            .pause_between
            .saturating_add(self.pace.retry_delay);
        let attempt = self.assignment.as_ref().map(|it| timeout(it.bytes));
        let due = self.progress.deadline_for("the next verification");
        vec![
            due.extended_by(retry)
                .extended_by(attempt.unwrap_or_default()),
        ]
    }

    fn end(&mut self) {
        self.shared_state.send_modify(|shared_state| {
            shared_state.status.verification = VerificationStatus::default();
            shared_state.signals.verification = Default::default();
            shared_state.status.details.verification.issued_assignment = None;
        });
    }
}

fn wall_clock() -> Result<Utc> {
    now_utc().context("system time is out of range")
}

/// The size of the largest file that any task of the cluster can test-restore.
fn largest_capacity(leader: &LeaderContext, own_details: &NodeDetails) -> u64 {
    let others = leader
        .other_peers
        .values()
        .map(|peer| peer.details.verification.max_test_restore_bytes);
    match leader.other_peers.is_empty() {
        true => own_details.verification.max_test_restore_bytes,
        false => others.max().unwrap_or(0),
    }
}
