//! Handles SIGTERM: keep serving briefly, hand over the replicas, leave Raft, stop Qdrant.
//!
//! During the handover the reconcile loop observes and reports but runs no actions. The node report announces that this
//! task is stopping. If the local Qdrant is the leader, the controller keeps running.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use planner::decision::Action;
use planner::observation::Observation;
use planner::observed::Observed;
use planner::shutdown::hand_over::{
    self, Collections, HandOverDecision, HandOverFailure, HandOverInput, HandOverTracker,
    UnderReplicatedShard,
};
use tokio::time::timeout;

use crate::backup::retention_settings;
use crate::config::RepairMode;
use crate::events;
use crate::qdrant::Qdrant;
use crate::runtime::cluster::observe_cluster;
use crate::runtime::pause;
use crate::task::decision_log;
use crate::task::shutdown::final_backup::FailedHandOver;
use crate::task::{ObservedIteration, Task};

/// The time for the end of the write log, even if Qdrant has used up its own.
const MIN_LOG_TIME: Duration = Duration::from_millis(500);

struct HandOverResult {
    /// Qdrant must stop at once rather than keep serving, for example because its elections could disrupt the cluster.
    stop_now: bool,
    /// The other tasks have yet to detect that this peer is gone, so its member record must stay.
    missed: bool,
    /// The other tasks have taken over, so the local data is no longer needed.
    handed_over: bool,
    /// Set if the handover was abandoned because it cannot succeed.
    failed: Option<FailedHandOver>,
}

impl Task {
    /// Shuts down gracefully: keeps serving for `linger` while handing over the replicas, leaves Raft, signals Qdrant,
    /// and kills it shortly before ECS's stop timeout expires.
    ///
    /// Returns Qdrant's exit code, or 0 if Qdrant was not running or had to be killed after a successful handover.
    pub(crate) async fn stop(&mut self, began: Instant, why: &str) -> i32 {
        self.is_stopping = true;
        // An open snapshot stream would delay Qdrant's exit.
        self.current_backup.cancel();
        self.current_verification.cancel();
        self.shared_state.send_modify(|shared_state| {
            shared_state.status.phase = "stopping".to_owned();
            shared_state.status.phase_reason = why.to_owned();
            shared_state.status.phase_since = Timestamp::now();
            shared_state.status.ready = false;
            shared_state.status.ready_reason = "stopping".to_owned();
            shared_state.status.details.is_stopping = true;
        });
        let budget = self.stop_budget;
        self.linger(began);
        let ended = self.hand_over(began).await;
        let HandOverResult {
            stop_now,
            handed_over,
            ..
        } = ended;
        // Tell the controller that clients no longer need this peer to stay in Raft.
        self.shared_state.send_modify(|shared_state| {
            shared_state.status.details.is_serving_while_stopping = Some(false)
        });
        self.leadership.send_replace(None);
        // Stop a running restore, or its partial changes would end up in the final backup.
        self.restorer.abort();
        let last = match ended.failed {
            Some(given) => self.make_final_backup(began, given).await,
            None => None,
        };
        let handed_over =
            handed_over || last.as_ref().is_some_and(|last| last.replicas_handed_over);
        let missed = ended.missed
            && !handed_over
            && !last
                .as_ref()
                .is_some_and(|last| last.is_clean_shutdown_recorded);
        let child = self.qdrant.running_process();
        if child.is_some() && !stop_now {
            let linger = budget.serving_time_left(began.elapsed());
            let _ = timeout(linger, Qdrant::wait_for_exit(child)).await;
        }
        // Abort the controller first, so that a request cut off by Qdrant's exit is not logged as a failure.
        self.controller.abort();
        let elapsed = began.elapsed();
        let stopped = self
            .qdrant
            .stop(
                budget.choose_stop_signal(elapsed),
                budget.grace_period(elapsed),
            )
            .await
            .or(last.map(|last| last.stop_outcome));
        let left = budget.grace_period(began.elapsed());
        let left = left.clamp(MIN_LOG_TIME, self.config.store_timeout.max(MIN_LOG_TIME));
        if timeout(left, self.shipper.finish()).await.is_err() {
            tracing::warn!(
                event = events::LOG_WAITS,
                "The store did not take the end of the write log in time"
            );
        }
        if !missed {
            // Remove the member record so that the other tasks need not wait for a timeout. If the store hangs, they
            // just wait longer.
            let left = budget
                .grace_period(began.elapsed())
                .min(self.config.probe_timeout);
            if let Ok(Err(error)) = timeout(left, self.store_records.remove_own_record()).await {
                tracing::debug!(
                    "Failed to remove this node's member record: {}",
                    crate::log::error_chain(&error)
                );
            }
        }
        match stopped {
            None => 0,
            Some(stopped) => {
                let code = match handed_over && stopped.killed_after_grace_period {
                    true => 0,
                    false => stopped.exit.code_to_propagate(),
                };
                tracing::info!(
                    event = events::QDRANT_STOPPED,
                    exit = stopped.exit.to_string(),
                    killed = stopped.killed_after_grace_period,
                    code
                );
                code
            }
        }
    }

    /// Publishes in the node report whether this peer should stay in Raft for clients that still have its address.
    fn linger(&self, began: Instant) {
        let lingers = !self
            .stop_budget
            .time_until_leaving_raft(began.elapsed())
            .is_zero();
        self.shared_state.send_if_modified(|shared_state| {
            let recorded = &mut shared_state.status.details.is_serving_while_stopping;
            recorded.replace(lingers) != Some(lingers)
        });
    }

    /// Waits until this peer has left the cluster, the handover cannot succeed, or its deadline passes.
    async fn hand_over(&mut self, began: Instant) -> HandOverResult {
        let left =
            |began: Instant, task: &Self| task.stop_budget.hand_over_time_left(began.elapsed());
        let paused = self.paused().await;
        let is_controller_paused = paused || self.config.repair_mode == RepairMode::DryRun;
        let backups = retention_settings(&self.config).is_some();
        let half = self.stop_budget.hand_over_time_left(Duration::ZERO) / 2;
        let mut handover = HandOverTracker::default();
        let mut last = None;
        while !left(began, self).is_zero() {
            self.linger(began);
            let observed = timeout(left(began, self), self.observe_while_stopping()).await;
            let Ok(Some((observed, collections))) = observed else {
                break;
            };
            let look = HandOverInput {
                observation: &observed.observation,
                collections: &collections,
                is_controller_paused,
                is_still_serving_clients: !self
                    .stop_budget
                    .time_until_leaving_raft(began.elapsed())
                    .is_zero(),
                final_backup_is_due: backups && left(began, self) <= half,
                since_last_iteration: observed.since_last_observation,
            };
            let verdict = handover.decide(&self.settings, look);
            let missed = hand_over::may_still_be_in_raft(Some(&verdict), &observed.observation);
            match verdict {
                HandOverDecision::Done { quiet } => {
                    let took = began.elapsed().as_millis();
                    tracing::info!(
                        event = events::HANDED_OVER,
                        took_ms = took,
                        "Handover complete; this node has left Raft"
                    );
                    return HandOverResult {
                        // A suspended Qdrant serves no clients, so there is no reason to delay stopping it.
                        stop_now: !quiet || self.qdrant.suspension().is_suspended(),
                        missed,
                        handed_over: true,
                        failed: None,
                    };
                }
                HandOverDecision::Abandon(why) => {
                    self.log_under_replicated(Some(&why), &observed.observation, &collections);
                    return HandOverResult {
                        stop_now: false,
                        missed,
                        handed_over: false,
                        failed: Some(FailedHandOver {
                            hand_over_failure: why,
                            observation: observed.observation,
                            collections,
                            is_controller_paused: paused,
                        }),
                    };
                }
                // Fencing takes priority over the handover: Qdrant must stop serving immediately.
                HandOverDecision::Wait if observed.decision.action == Action::KillQdrant => {
                    tracing::warn!(
                        event = events::HANDOVER_SHORT,
                        "Handover aborted: {}",
                        observed.decision.reason
                    );
                    return HandOverResult {
                        stop_now: true,
                        missed,
                        handed_over: false,
                        failed: None,
                    };
                }
                HandOverDecision::Wait => last = Some((observed.observation, collections)),
            }
            let pause = self
                .config
                .reconcile_interval
                .max(self.config.heartbeat / 4);
            let pause = pause.min(left(began, self));
            // Wake up as soon as this peer no longer needs to stay in Raft, to tell the controller without delay.
            let lingers = self.stop_budget.time_until_leaving_raft(began.elapsed());
            let pause = match lingers.is_zero() {
                true => pause,
                false => pause.min(lingers),
            };
            let _ = timeout(pause, Qdrant::wait_for_exit(self.qdrant.running_process())).await;
        }
        match last {
            Some((seen, collections)) => self.log_under_replicated(None, &seen, &collections),
            None => tracing::warn!(
                event = events::HANDOVER_SHORT,
                "Handover incomplete: could not observe the cluster before the deadline"
            ),
        }
        HandOverResult {
            stop_now: false,
            missed: true,
            handed_over: false,
            failed: None,
        }
    }

    /// Runs one iteration without its action. Returns `None` if the local disk cannot be read.
    pub(crate) async fn observe_while_stopping(
        &mut self,
    ) -> Option<(ObservedIteration, Collections)> {
        let disk = self.disk.observe().ok()?;
        let observed = self.observe_and_decide(disk).await;
        let record = decision_log::decision_as_json(&observed.observation, &observed.decision);
        let alarms = self.alarms(&observed.observation, &observed.decision);
        self.publish_status(&observed.observation, &observed.decision, &record, alarms);
        // This read needs a timeout: Qdrant queries other peers about remote shards, and they may have stopped already.
        let replicas = observe_cluster::read_replicas(self.qdrant.client());
        let collections = match timeout(self.config.probe_timeout, replicas).await {
            Ok(collections) => collections,
            Err(_) => Observed::Unknown("timed out reading the collections from Qdrant".to_owned()),
        };
        Some((observed, collections))
    }

    async fn paused(&self) -> bool {
        let requested = timeout(self.config.probe_timeout, pause::read(self.qdrant.client())).await;
        // If the pause cannot be read, assume that the controller is not paused: a futile handover only costs time.
        matches!(requested, Ok(Ok(Some(_))))
    }

    /// Logs the shards that become under-replicated when this task stops. `why` is `None` if the handover timed out.
    fn log_under_replicated(
        &self,
        why: Option<&HandOverFailure>,
        observation: &Observation,
        collections: &Collections,
    ) {
        if why == Some(&HandOverFailure::NotARunningMember) {
            return;
        }
        let (timed_out, expected) = (
            why.is_none(),
            why.is_some_and(HandOverFailure::is_whole_cluster_stopping),
        );
        let why = why.map_or_else(|| "the deadline has passed".to_owned(), ToString::to_string);
        let unread = match collections {
            Observed::Unknown(why) => Some(why.as_str()),
            Observed::Known(_) => None,
        };
        let short = hand_over::under_replicated_shards(&self.settings, observation, collections);
        let shards: Vec<_> = short.iter().map(UnderReplicatedShard::to_string).collect();
        let shards = shards.join(", ");
        let last = short
            .iter()
            .find(|short| short.active_replicas_elsewhere == 0);
        if let Some(UnderReplicatedShard { shard, .. }) = last.filter(|_| timed_out) {
            tracing::error!(
                event = events::FINAL_BACKUP_FAILED,
                shards,
                "This node is stopping while it holds the only replica of shard {shard}; restore the shard from the \
                 newest backup"
            );
        }
        match expected {
            true => tracing::info!(
                event = events::HANDOVER_SHORT,
                shards,
                unread,
                "Stopping without a complete handover: {why}"
            ),
            false => tracing::warn!(
                event = events::HANDOVER_SHORT,
                shards,
                unread,
                "Stopping without a complete handover: {why}"
            ),
        }
    }
}
