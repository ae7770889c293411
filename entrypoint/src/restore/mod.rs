//! Restores collections on the leader: all of them into a new cluster (disaster recovery, [`disaster_recovery`]), or those
//! that an operator requested (manual restore, [`job`]).
//!
//! | module | responsibility |
//! |---|---|
//! | [`request`] | checks an operator's request and stores it in the cluster metadata |
//! | [`upload`] | turns a snapshot from a client into a backup, and queues such a request |
//! | [`driver`] | runs one step of either kind of restore |
//! | [`disaster_recovery`] | the steps of disaster recovery |
//! | [`accept_loss`] | applies or discards `--accept-loss` |
//! | [`stored_choice`] | adopts the backup that an operator chose before the cluster formed |
//! | [`job`] | the steps of a manual restore |
//! | [`close_names`], [`download_ahead`] | its step that closes the names which it keeps, and the downloads before that |
//! | [`job_names`] | its steps that delete replaced collections and assign aliases |
//! | [`job_end`] | the record of how it has ended, and the repair of a late write |
//! | [`rollback`] | its steps that undo it |
//! | [`undo_backup`] | its step that backs up the replaced collections |
//! | [`put_back`] | its steps that put missing points back into a live collection |
//! | [`lost_shards`] | the job that restores lost shards into their live collections |
//! | [`batch`], [`coalesce`] | restores or resumes several collections at a time |
//! | [`collection`], [`load_replicas`], [`compare`] | creates one collection, loads its replicas and compares them |
//! | [`fold`], [`replay`] | folds the write log into a backup, and bounds the attempts to load that |
//! | [`announced_reach`] | fails a restore to a time whose fold ends earlier than its request has said |
//! | [`loader`] | on every task: loads the local replicas and remembers the results |
//! | [`downloader`] | on every task: downloads them ahead |
//! | [`serve_file`], [`serve_other_store`] | serve backup files to the local Qdrant through the control port |
//! | [`foreign_data`] | finds data that disaster recovery did not create |
//! | [`aliases_and_quotas`] | restores aliases and quotas |
//! | [`missing_data`] | detects missing backup data and reports collections that were not restored |
//! | [`sources`], [`job_source`] | a manual restore from another cluster's store |
//! | [`context`] | access to the cluster, the backups and the restore record |
//! | [`progress`] | bytes, rate and time left |
//! | [`retry`] | retries transient errors for a grace period |
//! | [`outcome`] | the errors of a step |

mod accept_loss;
mod aliases_and_quotas;
mod announced_reach;
mod batch;
mod close_names;
mod coalesce;
mod collection;
mod compare;
mod context;
mod disaster_recovery;
mod download_ahead;
pub(crate) mod downloader;
mod driver;
mod fold;
mod foreign_data;
mod job;
mod job_end;
mod job_names;
mod job_source;
mod load_replicas;
pub(crate) mod loader;
mod lost_shards;
mod missing_data;
mod outcome;
mod progress;
mod put_back;
mod replay;
pub mod request;
mod retry;
mod rollback;
pub(crate) mod serve_file;
pub(crate) mod serve_other_store;
pub(crate) mod sources;
mod stored_choice;
#[cfg(test)]
pub(crate) mod tests;
mod undo_backup;
pub(crate) mod upload;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result};
use planner::operations::Work;
use planner::records::{RESTORE_JOB_METADATA_KEY, RestoreJob};
use qdrant_api::Client;
use tokio::sync::watch as channel;
use tokio::time::Instant;

use self::context::{RecordAtStepStart, RestoreContext};
use self::driver::Restore;
use self::lost_shards::AutomaticRestores;
use self::request::RestoreRequests;
use self::retry::TRANSIENT_RETRY_PERIOD;
use self::sources::RestoreSources;
use self::upload::QueuedRestores;
use crate::backup::commit_watch::RaftCommitWatch;
use crate::backup::wait_log::WaitReasonLog;
use crate::config::{Config, RepairMode};
use crate::events;
use crate::platform::discovery::Prober;
use crate::qdrant::metadata;
use crate::runtime::leader::{LeaderJob, Leadership, NextStep};
use crate::runtime::operations;
use crate::runtime::status::SharedState;

/// The delay before a retry, and the polling interval while no restore is running.
const PAUSE: Duration = Duration::from_secs(1);
const IDLE_POLL: Duration = Duration::from_secs(2);
/// How long Qdrant waits for a change to be applied on this peer.
const APPLY_SECS: u64 = 30;
/// A restore that makes no progress for this long raises an alarm.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs restores for as long as this task is the leader.
pub(crate) struct Restorer {
    context: RestoreContext,
    mode: RepairMode,
    wait_log: WaitReasonLog,
    /// When the first step failed since one has succeeded. That step itself may have been loading for hours.
    failing_since: Option<Instant>,
    /// Whether a manual restore was running when its record was last read.
    job_running: bool,
    /// Since when the end of the latest job cannot be recorded.
    unrecorded_since: Option<Instant>,
    lost_shards: AutomaticRestores,
    uploads: QueuedRestores,
    idle: RaftCommitWatch,
}

enum Step {
    /// The next step can start immediately.
    Progressed,
    /// There is nothing to restore.
    Idle,
}

impl Restorer {
    /// `client` calls this task's Qdrant, and `prober` the control ports of all tasks.
    pub(crate) fn new(
        config: &Config,
        client: Client,
        prober: Prober,
        source_stores: RestoreSources,
        shared_state: channel::Sender<SharedState>,
        leadership: Leadership,
    ) -> Self {
        let requests = RestoreRequests::new(config, client.clone(), source_stores.clone());
        Self {
            uploads: QueuedRestores::new(config, requests),
            context: RestoreContext {
                client,
                backup_store: source_stores.own_store().clone(),
                source_stores,
                other_store_job_token: None,
                shared_state,
                leadership,
                prober,
                non_resumable_uuids: Default::default(),
                activity_prefix: Default::default(),
                backup_interval: config.backup_interval(),
                has_write_log: config.write_log_keep().is_some(),
                fold_errors: Default::default(),
                claimed_in_term: Default::default(),
            },
            mode: config.repair_mode,
            wait_log: WaitReasonLog::default(),
            failing_since: None,
            job_running: false,
            unrecorded_since: None,
            lost_shards: AutomaticRestores::new(config),
            idle: RaftCommitWatch::default(),
        }
    }

    /// Runs the next step of the current restore. An error tells the operator why the restore is waiting.
    async fn advance(&mut self) -> Result<Step> {
        let restoring = self
            .context
            .leadership
            .borrow()
            .as_ref()
            .map(|leader| leader.may_be_restoring);
        let is_due = self.lost_shards.is_due(&self.context) || self.uploads.is_due(&self.context);
        let job = match restoring {
            None => return Ok(Step::Idle),
            Some(true) => None,
            Some(false) if !is_due && self.idle.is_unchanged(&self.context.shared_state) => {
                return Ok(Step::Idle);
            }
            Some(false) => {
                let finished = disaster_recovery::mark_finished_again(&self.context).await;
                let baseline = match finished.and(
                    RecordAtStepStart::read(&self.context.client, RESTORE_JOB_METADATA_KEY).await,
                ) {
                    Ok(baseline) => baseline,
                    // No restore is known to be running, so this is not worth a warning.
                    Err(why) if !self.job_running => {
                        tracing::debug!("Cannot check for a restore request: {why:#}");
                        return Ok(Step::Idle);
                    }
                    Err(why) => return Err(why),
                };
                let job = metadata::MANUAL_RESTORE_JOB.parse(baseline.value.clone())?;
                if let Some(job) = &job
                    && job_end::undo_late_write(&self.context, &baseline, job).await?
                {
                    return Ok(Step::Progressed);
                }
                self.job_running = job.as_ref().is_some_and(|job| !job.has_ended());
                if let Some(job) = &job {
                    self.lost_shards.observe(job);
                }
                self.uploads
                    .take_over(&self.context, baseline.term, self.job_running)
                    .await;
                self.mention_waiting_uploads(job.as_ref().filter(|_| self.job_running));
                if !self.job_running {
                    let context = self.context.clone();
                    let has_begun = self.rest_after(job).await?
                        && (self
                            .lost_shards
                            .begin(&context, &baseline, self.mode)
                            .await?
                            || self.uploads.begin(&context).await?);
                    return Ok(if has_begun {
                        Step::Progressed
                    } else {
                        Step::Idle
                    });
                }
                job.map(|job| (baseline, job))
            }
        };
        let work = job
            .as_ref()
            .map_or(Work::Restore, |(_, job)| Work::of_job(job));
        let is_of_lost_shards = job.as_ref().is_some_and(|(_, it)| it.lost_shards.is_some());
        self.context.shared_state.send_if_modified(|shared_state| {
            let shown = &mut shared_state.status.restore.is_of_lost_shards;
            std::mem::replace(shown, is_of_lost_shards) != is_of_lost_shards
        });
        operations::admit(&self.context.client, work, Some(self.mode)).await?;
        let (context, scope, stalled) = (
            &self.context,
            self.context.store_and_generation()?,
            self.stalled_for(),
        );
        match job {
            Some((baseline, record)) => {
                Restore::step(
                    &context.with_source_store_of_job(&record)?,
                    scope,
                    baseline,
                    record,
                    stalled,
                )
                .await?
            }
            None => match disaster_recovery::read_or_create_record(context, &scope).await? {
                Some((_, record)) if record.finished => return Ok(Step::Idle),
                Some((baseline, record)) => {
                    Restore::step(context, scope, baseline, record, stalled).await?
                }
                None => {}
            },
        }
        Ok(Step::Progressed)
    }

    fn stalled_for(&self) -> Duration {
        self.failing_since
            .map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn mention_waiting_uploads(&self, running: Option<&RestoreJob>) {
        const MOST_NAMED: usize = 5;
        let mut waiting = self.context.uploads().unfinished();
        waiting.retain(|upload| running.is_some_and(|job| job.token != upload.token));
        let names = BTreeSet::from_iter(waiting.iter().map(|it| &it.collection));
        let shown = rollback::list(names.iter().copied().take(MOST_NAMED));
        self.context.set_activity_prefix(match names.len() {
            0 => None,
            1..=MOST_NAMED => Some(format!("Snapshots wait for {shown}")),
            count => Some(format!(
                "Snapshots wait for {shown} and {} more",
                count - MOST_NAMED
            )),
        });
    }

    /// Stops polling until the next commit, once the end of the latest job is recorded. Returns whether it is.
    ///
    /// # Errors
    /// That has failed for longer than an election takes. No lost shard is restored until it succeeds.
    async fn rest_after(&mut self, job: Option<RestoreJob>) -> Result<bool> {
        let recorded = match job {
            Some(job) => job_end::record(&self.context.client, &job).await,
            None => Ok(()),
        };
        let Err(why) = recorded else {
            self.unrecorded_since = None;
            self.idle.record_no_operator_request();
            return Ok(true);
        };
        let since = self.unrecorded_since.get_or_insert_with(Instant::now);
        if since.elapsed() > TRANSIENT_RETRY_PERIOD {
            return Err(why).context("cannot record the end of the last restore");
        }
        // The job's own key still shows its end, and the next request records it before it replaces that.
        tracing::debug!("Cannot record the end of the restore yet: {why}");
        Ok(false)
    }

    /// Clears the restore's activity text and alarm from the task's status.
    fn clear_status(&mut self) {
        self.wait_log.clear();
        self.context.set_activity_prefix(None);
        self.context.publish_activity("");
        self.context.publish_loaded_bytes(None);
        self.context.publish_needs_decision(None);
        self.context.set_rebalancing_allowed(false);
        self.alarm(None);
    }

    /// Reports why the restore is waiting. Repeats are rate-limited in the log, and a long stall raises an alarm.
    fn report_wait(&mut self, what: String) {
        self.context.publish_activity(&what);
        self.failing_since.get_or_insert_with(Instant::now);
        self.alarm(
            (self.stalled_for() > STALL_TIMEOUT).then(|| format!("the restore is stuck: {what}")),
        );
        if self.wait_log.should_log(what.clone()) {
            tracing::warn!(event = events::RESTORE_WAITS, "{what}");
        }
    }

    fn alarm(&self, alarm: Option<String>) {
        self.context.shared_state.send_if_modified(|shared_state| {
            let changed = shared_state.status.restore.alarm != alarm;
            shared_state.status.restore.alarm = alarm;
            changed
        });
    }
}

impl LeaderJob for Restorer {
    const GRACE: Duration = TRANSIENT_RETRY_PERIOD;
    /// A step is safe to cancel: the record lists the unfinished work, and the next leader resumes it.
    const CANCELS: bool = true;

    async fn step(&mut self) -> NextStep {
        match self.advance().await {
            Ok(Step::Progressed) => {
                self.wait_log.clear();
                self.failing_since = None;
                self.alarm(None);
                NextStep::Now
            }
            Ok(Step::Idle) => {
                self.failing_since = None;
                self.clear_status();
                NextStep::AfterDelay(IDLE_POLL)
            }
            Err(why) => {
                self.report_wait(format!("{why:#}"));
                NextStep::AfterDelay(PAUSE)
            }
        }
    }

    fn end(&mut self) {
        self.unrecorded_since = None;
        self.failing_since = None;
        self.clear_status();
    }
}
