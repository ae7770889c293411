//! The canary checks that every node can serve clients. Every few minutes, and on request, the leader creates a small
//! collection, writes, reads and searches it, and deletes it.
//!
//! `planner::canary` decides when it may run and what it may delete. `qdrant_api` hides recorded canaries from the
//! collection list, so that they are never backed up, repaired or rebalanced.

mod leftovers;
mod run;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use planner::canary::{CanaryInput, CanarySkipReason, may_begin};
use planner::cluster::liveness::Liveness;
use planner::operations::Work;
use qdrant_api::Client;
use tokio::sync::{Mutex, oneshot, watch};
use tokio::time::Instant;

use crate::config::JobInterval as Pause;
use crate::qdrant::probe_commit;
use crate::runtime::due::Progress;
use crate::runtime::leader::{LeaderContext, LeaderJob, Leadership, NextStep, ProgressDeadline};
use crate::runtime::operations;
use crate::runtime::status::{Outcome, SharedState, Step, StepName};
use crate::{events, log};

/// The retry interval for deleting the collection of an interrupted run.
const CLEANUP_RETRY: Duration = Duration::from_secs(10);
/// How often to check for leftover collections if scheduled runs are disabled.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(300);

/// The canary job. Clones share the schedule.
#[derive(Clone)]
pub(crate) struct Canary {
    client: Client,
    pause: Pause,
    shared_state: watch::Sender<SharedState>,
    leadership: Leadership,
    /// When the next run is due. The lock is held during a run and its cleanup.
    due: Arc<Mutex<Instant>>,
    /// Whether `step` has run since this task became the leader.
    started: bool,
    /// Advanced by a scheduled run with any result; if scheduled runs are disabled, by a cleanup.
    progress: Progress,
}

impl LeaderJob for Canary {
    async fn step(&mut self) -> NextStep {
        let mut due = self.due.lock().await;
        if !std::mem::replace(&mut self.started, true) {
            // Discard the outdated canary result from this task's previous term as leader.
            self.shared_state.send_if_modified(|shared_state| {
                shared_state.status.canary.last = None;
                false
            });
            *due = self.next(self.clean().await.is_ok());
        } else if *due <= Instant::now() {
            let cleaned = self.clean().await;
            let clean = cleaned.is_ok();
            let ran = match cleaned {
                Ok(()) if self.pause != Pause::Off => self.run_scheduled().await,
                cleaned => cleaned,
            };
            match ran {
                Ok(()) => self.progress.record_progress(),
                Err(why) => self.progress.set_stall_reason(format!("{why:#}")),
            }
            // Clean up again: the controller ignores canary collections, so their replicas would block the removal of a
            // dead peer.
            *due = self.next(clean && self.clean().await.is_ok());
        }
        // Limit the sleep, because a manual run may leave a collection behind and bring the next cleanup forward.
        NextStep::AfterDelay(
            due.saturating_duration_since(Instant::now())
                .min(CLEANUP_RETRY),
        )
    }

    fn due(&self) -> Vec<ProgressDeadline> {
        let (work, interval) = match self.pause {
            Pause::Every(interval) => ("the next run", interval),
            Pause::Off => ("the cleanup of earlier runs", CLEANUP_INTERVAL),
        };
        // A run that is skipped, for example while a task is replaced, is not retried before the next one is due.
        vec![
            self.progress
                .deadline_for(work)
                .extended_by(interval.saturating_mul(2)),
        ]
    }
}

impl Canary {
    /// Creates the canary job. `client` is the client for the local Qdrant.
    pub(crate) fn new(
        client: Client,
        pause: Pause,
        shared_state: watch::Sender<SharedState>,
        leadership: Leadership,
    ) -> Self {
        Self {
            client,
            pause,
            shared_state,
            leadership,
            due: Arc::new(Mutex::new(Instant::now())),
            started: false,
            progress: Progress::default(),
        }
    }

    /// Runs the canary now. Once started, the run finishes and cleans up even if the caller stops waiting.
    pub(crate) async fn run_now(&self) -> Result<Outcome> {
        let (answer, outcome) = oneshot::channel();
        let canary = self.clone();
        let mut due = Arc::clone(&self.due).lock_owned().await;
        tokio::spawn(async move {
            // The caller may have disconnected.
            let _ = answer.send(canary.run_manual().await);
            let leads = canary.leadership.borrow().is_some();
            if leads && canary.clean().await.is_err() {
                *due = canary.next(false);
            }
        });
        outcome.await.ok().context("this node is shutting down")?
    }

    /// Returns when the next step is due. `clean` means that no leftover collection exists.
    fn next(&self, clean: bool) -> Instant {
        let pause = match (clean, self.pause) {
            (false, _) => CLEANUP_RETRY,
            (true, Pause::Every(pause)) => pause,
            (true, Pause::Off) => CLEANUP_INTERVAL,
        };
        Instant::now() + pause
    }

    /// Deletes the collections of interrupted canary runs. Fails if any may remain, which blocks further runs.
    async fn clean(&self) -> Result<()> {
        operations::admit(&self.client, Work::Canary, None).await?;
        leftovers::delete_all_canaries(&self.client)
            .await
            .map_err(|why| {
                self.skipped(format!(
                    "cannot clean up after an earlier canary run: {why:#}"
                ))
            })
    }

    /// Fails if the run is skipped.
    async fn run_scheduled(&self) -> Result<()> {
        let allowed = self.check_preconditions().await;
        allowed.map_err(|why| self.skipped(why.to_string()))?;
        self.run_and_record().await;
        Ok(())
    }

    async fn run_manual(&self) -> Result<Outcome> {
        self.check_preconditions()
            .await
            .map_err(|why| anyhow!("the canary cannot run now: {why:#}"))?;
        leftovers::delete_all_canaries(&self.client).await?;
        Ok(self.run_and_record().await)
    }

    async fn run_and_record(&self) -> Outcome {
        let before = self.shared_state.borrow().status.canary.last.clone();
        let failed = before.map_or(0, |outcome| outcome.failed_in_a_row);
        let outcome = run::run(&self.client, failed).await;
        if !outcome.succeeded() {
            let problems = outcome.problems().collect::<Vec<_>>().join("; ");
            tracing::info!(event = events::CANARY_FAILED, "Canary failed: {problems}");
        } else if failed > 0 {
            tracing::info!(
                event = events::CANARY_WELL,
                "Canary passed on all nodes again"
            );
        }
        self.shared_state.send_if_modified(|shared_state| {
            shared_state.status.canary.last = Some(outcome.clone());
            shared_state.status.canary.skip_reason = None;
            false
        });
        outcome
    }

    /// Publishes why the canary is skipped, and returns that as an error.
    fn skipped(&self, why: String) -> anyhow::Error {
        self.shared_state.send_if_modified(|shared_state| {
            shared_state.status.canary.skip_reason = Some(why.clone());
            false
        });
        anyhow!(why)
    }

    /// Returns the reason why the canary must not run now, if any. The cheap checks come first.
    async fn check_preconditions(&self) -> Result<(), CanarySkipReason> {
        let (is_stopping, is_loading) = {
            let SharedState {
                status, signals, ..
            } = &*self.shared_state.borrow();
            let is_stopping = status.details.is_stopping || status.closed_to_clients_at.is_some();
            (is_stopping, !signals.restore.loading_collections.is_empty())
        };
        let mut input = match &*self.leadership.borrow() {
            None => CanaryInput::default(),
            Some(context) => CanaryInput {
                is_leader: true,
                restoring: context.may_be_restoring || is_loading,
                is_stopping,
                unreachable_nodes: Some(unavailable_nodes(context)),
                // Optimistic placeholders. The real values are fetched below, if the other checks pass.
                can_commit: Some(true),
                paused: false,
                free_collection_slots: None,
            },
        };
        may_begin(&input)?;
        input.paused = operations::admit(&self.client, Work::Canary, None)
            .await
            .is_err();
        // If Qdrant's limit on collections cannot be read, run the canary anyway and let it report any failure.
        match self.client.free_collections().await {
            Ok(free) => input.free_collection_slots = free,
            Err(error) => {
                tracing::debug!("Collection limit unavailable: {}", log::error_chain(&error))
            }
        }
        may_begin(&input)?;
        input.can_commit = probe_commit(&self.client).await.ok().map(|()| true);
        may_begin(&input)
    }
}

/// Counts the nodes that are unreachable or shutting down.
fn unavailable_nodes(context: &LeaderContext) -> usize {
    let peers = context.other_peers.values();
    peers
        .filter(|peer| peer.liveness != Liveness::Alive || peer.details.is_stopping)
        .count()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::api::control_port::tests::shared_status;
    use crate::runtime::leader::tests::alarm_after_running;

    #[tokio::test(start_paused = true)]
    async fn a_canary_that_is_always_skipped_raises_the_alarm_with_the_reason() {
        let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
        let base = unresponsive.local_addr().unwrap().try_into().unwrap();
        let canary = Canary::new(
            Client::new(base, None, Duration::from_secs(300)).unwrap(),
            Pause::Every(Duration::from_secs(300)),
            watch::channel(shared_status()).0,
            watch::channel(None).1,
        );
        assert_eq!(alarm_after_running(canary.clone(), 39).await, None);
        let text = alarm_after_running(canary, 41).await.unwrap();
        assert!(
            text.contains("the next run") && text.contains("metadata"),
            "{text}"
        );
    }
}
