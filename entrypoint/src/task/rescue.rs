//! Reports why Qdrant cannot run, and applies an operator's remedies.
//!
//! The reconcile loop applies them in place of an action, so they never overlap with a start of Qdrant or a quarantine.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, bail, ensure};
use planner::decision::Decision;
use planner::membership::rescue;
use planner::names::{CollectionName, ShardRef};
use planner::observation::{Observation, QdrantProcess};
use planner::observed::Observed;
use planner::records::{DataLabel, NodeReport, Remedy, RescueStatus};
use planner::release::NeedsPatches;
use tokio::sync::oneshot;

use super::{NodeAction, Task};
use crate::events;
use crate::platform::disk::DiskError;
use crate::platform::disk::rescue::CollectionFiles;

pub(crate) enum Order {
    Rescue { remedy: Remedy, dry_run: bool },
    Node(NodeAction),
}

/// An operator's order that waits for the reconcile loop.
pub(crate) struct QueuedOrder {
    pub order: Order,
    /// Receives what the task does, or why it refuses.
    pub outcome_sender: oneshot::Sender<Result<&'static str>>,
}

impl Task {
    pub(super) fn update_rescue_status(
        &mut self,
        observation: &Observation,
        decision: &Decision,
    ) -> Result<(), DiskError> {
        let before = self.rescue.take();
        let known = before.as_ref().map(|before| &before.set_aside_collections);
        self.set_aside_replicas =
            (self.disk).list_set_aside_replicas(known, &self.set_aside_replicas);
        let set_aside_collections = self
            .set_aside_replicas
            .iter()
            .map(|it| it.collection.clone())
            .collect();
        let (crash_cause, hangs_on_cause) = match observation.qdrant_process {
            QdrantProcess::Running(_) if self.health.is_serving() => (None, false),
            QdrantProcess::Running(Observed::Unknown(_)) => {
                let crash_cause = before.and_then(|before| before.crash_cause);
                let is_late = crash_cause.is_some() && self.health.cannot_serve(observation);
                let hangs = is_late && self.disk.unfinished_qdrant_work()? == crash_cause;
                (crash_cause, hangs)
            }
            // It has exited, or its consensus thread has.
            _ => (self.disk.unfinished_qdrant_work()?, false),
        };
        self.rescue = Some(RescueStatus {
            is_failing_despite_restarts: rescue::fails_despite_restarts(
                observation,
                decision,
                hangs_on_cause,
            ),
            crash_cause,
            set_aside_collections,
        });
        Ok(())
    }

    /// The replicas that must not be a source. Those that are set aside are known before Qdrant has been inspected.
    pub(super) fn unloaded_replicas(&self) -> BTreeSet<ShardRef> {
        &self.qdrant.unloaded_active_replicas() | &self.set_aside_replicas
    }

    /// Applies an order, unless its client has stopped waiting. Returns whether it has changed anything.
    pub(super) async fn apply_queued_order(
        &mut self,
        queued: QueuedOrder,
        observation: &Observation,
    ) -> bool {
        if queued.outcome_sender.is_closed() {
            return false;
        }
        let (outcome, is_applied) = match &queued.order {
            Order::Rescue { remedy, dry_run } => {
                let outcome = self.apply(remedy, *dry_run, observation).await;
                let applied = outcome.as_ref().ok().copied().filter(|_| !dry_run);
                if let Some(effect) = applied {
                    tracing::warn!(
                        event = events::RESCUED,
                        "On an operator's order to {remedy}, this node {effect}"
                    );
                    self.rescue = None;
                    self.membership.allow_restart_after_rescue();
                    self.qdrant.end_restart_backoff();
                }
                (outcome, applied.is_some())
            }
            Order::Node(action) => {
                let outcome = self.apply_node_action(*action).await;
                if let Ok(effect) = outcome {
                    tracing::info!(
                        event = events::NODE_ORDERED,
                        "On an operator's order, this node {effect}"
                    );
                }
                let is_applied = outcome.is_ok();
                (outcome, is_applied)
            }
        };
        let _client_has_left = queued.outcome_sender.send(outcome);
        is_applied
    }

    async fn apply(
        &mut self,
        remedy: &Remedy,
        dry_run: bool,
        observation: &Observation,
    ) -> Result<&'static str> {
        let own = self.shared_state.borrow().status.node_report();
        let is_target = rescue::is_still_rescue_target(remedy, &own, observation);
        ensure!(is_target, "it no longer needs this");
        match remedy {
            Remedy::SetCollectionAside(name) => self.set_aside(name, &own, dry_run).await,
            Remedy::LoadSetAsideCollection(name) => {
                if !dry_run {
                    self.stop_for_remedy().await?;
                    self.files_of(name)?.undo_set_aside()?;
                }
                Ok("restarts Qdrant with its replicas of the collection")
            }
            Remedy::QuarantineCollection(name) => {
                self.files_to_quarantine(name, &own)?;
                if !dry_run {
                    self.stop_for_remedy().await?;
                    // Qdrant may have changed the files until it was stopped.
                    let files = self.files_to_quarantine(name, &own)?;
                    self.disk.quarantine_collection(&files)?;
                }
                Ok(
                    "quarantines the whole collection, which cannot be undone, and restarts Qdrant; delete the collection next, and then restore it",
                )
            }
            Remedy::SkipRaftEntry(id) => {
                let refusal = NeedsPatches(self.settings.task.clone());
                ensure!(self.qdrant.is_patched(), "skipping an entry {refusal}");
                if !dry_run {
                    self.stop_for_remedy().await?;
                    self.disk.skip_raft_entry(*id)?;
                }
                Ok("restarts Qdrant and skips the entry")
            }
            Remedy::StopWaitingForLostClaim(_) => {
                rescue::may_stop_waiting_for_claim(&self.settings, observation)
                    .map_err(|why| anyhow!("{why}"))?;
                if let (Some(label), false) = (observation.disk.label.clone(), dry_run) {
                    let stopped_for_recovery_claim = None;
                    self.disk.write_label(&DataLabel {
                        stopped_for_recovery_claim,
                        ..label
                    })?;
                }
                Ok("stops waiting for the claim, and starts Qdrant in its own generation")
            }
        }
    }

    async fn set_aside(
        &mut self,
        name: &CollectionName,
        own: &NodeReport,
        dry_run: bool,
    ) -> Result<&'static str> {
        if self.files_of(name)?.loadable_replica_count() == 0 {
            bail!(match rescue::may_quarantine_collection(name, own, 0) {
                Ok(()) =>
                    "Qdrant fails on it although it loads none of its replicas; use `entrypoint rescue quarantine`",
                Err(_) =>
                    "it already loads no replica of it; `entrypoint rescue list` shows whether Qdrant still fails",
            });
        }
        if !dry_run {
            self.stop_for_remedy().await?;
            // Qdrant may have changed the markers until it was stopped.
            self.files_of(name)?.set_aside()?;
        }
        let cause = own.details.rescue.crash_cause.as_ref();
        Ok(match cause.and_then(|it| it.collection.as_ref()) {
            Some(other) if other != name => {
                "restarts Qdrant without its replicas of the collection, although it fails on ANOTHER one; `entrypoint rescue load` undoes this"
            }
            _ => "restarts Qdrant without its replicas of the collection, and keeps their files",
        })
    }

    fn files_to_quarantine(
        &self,
        name: &CollectionName,
        own: &NodeReport,
    ) -> Result<CollectionFiles> {
        let files = self.files_of(name)?;
        rescue::may_quarantine_collection(name, own, files.loadable_replica_count())
            .map_err(anyhow::Error::msg)?;
        Ok(files)
    }

    /// Also clears the cause, so that only a new exit can justify the next remedy.
    async fn stop_for_remedy(&mut self) -> Result<(), DiskError> {
        self.qdrant.kill().await;
        self.disk.clear_unfinished_work_marker()
    }

    fn files_of(&self, name: &CollectionName) -> Result<CollectionFiles> {
        let files = self.disk.find_collection(name)?;
        files.with_context(|| format!("its disk has no collection {:?}", name.0))
    }
}
