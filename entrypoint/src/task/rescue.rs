//! Reports why Qdrant cannot run, and applies an operator's remedies.
//!
//! The reconcile loop applies them in place of an action, so they never overlap with a start of Qdrant or a quarantine.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, ensure};
use planner::decision::Decision;
use planner::membership::rescue;
use planner::names::{CollectionName, ShardRef};
use planner::observation::{Observation, QdrantProcess};
use planner::observed::Observed;
use planner::records::{DataLabel, NodeReport, Remedy, RescueStatus};
use tokio::sync::oneshot;

use super::Task;
use crate::events;
use crate::platform::disk::DiskError;
use crate::platform::disk::rescue::CollectionFiles;

/// A remedy that waits for the reconcile loop.
pub(crate) struct RescueOrder {
    pub remedy: Remedy,
    pub dry_run: bool,
    /// Receives what the task does, or why it refuses.
    pub outcome: oneshot::Sender<Result<&'static str>>,
}

impl Task {
    pub(super) fn observe_failure(
        &mut self,
        observation: &Observation,
        decision: &Decision,
    ) -> Result<(), DiskError> {
        let before = self.rescue.take();
        let known = before.as_ref().map(|before| &before.set_aside);
        self.set_aside = self.disk.set_aside_replicas(known);
        let set_aside = self
            .set_aside
            .iter()
            .map(|it| it.collection.clone())
            .collect();
        let (cause, hangs_on_cause) = match observation.qdrant_process {
            QdrantProcess::Running(_) if self.health.is_serving() => (None, false),
            QdrantProcess::Running(Observed::Unknown(_)) => {
                let cause = before.and_then(|before| before.cause);
                let is_late = cause.is_some() && self.health.cannot_serve(observation);
                let hangs = is_late && self.disk.work_in_progress()? == cause;
                (cause, hangs)
            }
            // It has exited, or its consensus thread has.
            _ => (self.disk.work_in_progress()?, false),
        };
        self.rescue = Some(RescueStatus {
            failing: rescue::is_failing(observation, decision, hangs_on_cause),
            cause,
            set_aside,
        });
        Ok(())
    }

    /// The replicas that must not be a source. Those that are set aside are known before Qdrant has been inspected.
    pub(super) fn unloaded_replicas(&self) -> BTreeSet<ShardRef> {
        &self.qdrant.unloaded() | &self.set_aside
    }

    /// Applies an order, unless its client has stopped waiting. Returns whether it has changed the disk.
    pub(super) async fn follow(&mut self, order: RescueOrder, observation: &Observation) -> bool {
        if order.outcome.is_closed() {
            return false;
        }
        let outcome = self.apply(&order.remedy, order.dry_run, observation).await;
        let applied = outcome.as_ref().ok().copied().filter(|_| !order.dry_run);
        if let Some(effect) = applied {
            tracing::warn!(
                event = events::RESCUED,
                "On an operator's order to {}, this task {effect}",
                order.remedy
            );
            self.rescue = None;
            self.membership.allow_restart();
            self.qdrant.end_backoff();
        }
        let _client_has_left = order.outcome.send(outcome);
        applied.is_some()
    }

    async fn apply(
        &mut self,
        remedy: &Remedy,
        dry_run: bool,
        observation: &Observation,
    ) -> Result<&'static str> {
        let own = self.shared_state.borrow().status.report();
        let is_target = rescue::may_apply(remedy, &own, observation);
        ensure!(is_target, "it no longer needs this");
        match remedy {
            Remedy::SetAside(name) => self.set_aside(name, &own, dry_run).await,
            Remedy::Load(name) => {
                if !dry_run {
                    self.stop_for_remedy().await?;
                    self.files_of(name)?.load_again()?;
                }
                Ok("restarts Qdrant with its replicas of the collection")
            }
            Remedy::Quarantine(name) => {
                self.files_to_quarantine(name, &own)?;
                if !dry_run {
                    self.stop_for_remedy().await?;
                    // Qdrant may have changed the files until it was stopped.
                    let files = self.files_to_quarantine(name, &own)?;
                    self.disk.quarantine_collection(&files)?;
                }
                Ok("quarantines the whole collection, which cannot be undone, and restarts Qdrant")
            }
            Remedy::SkipEntry(id) => {
                let can_skip = self.qdrant.has_patch("crash-causes");
                ensure!(can_skip, "its Qdrant lacks the patch crash-causes");
                if !dry_run {
                    self.stop_for_remedy().await?;
                    self.disk.skip_entry(*id)?;
                }
                Ok("restarts Qdrant and skips the entry")
            }
            Remedy::Release(_) => {
                rescue::may_release(&self.settings, observation).map_err(|why| anyhow!("{why}"))?;
                if let (Some(label), false) = (observation.disk.label.clone(), dry_run) {
                    let stopped_for_claim = None;
                    self.disk.write_label(&DataLabel {
                        stopped_for_claim,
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
        ensure!(
            self.files_of(name)?.loaded_replicas() > 0,
            "it already loads no replica of it; if Qdrant still fails on it, use `entrypoint rescue quarantine`"
        );
        if !dry_run {
            self.stop_for_remedy().await?;
            // Qdrant may have changed the markers until it was stopped.
            self.files_of(name)?.set_aside()?;
        }
        let cause = own.details.rescue.cause.as_ref();
        Ok(match cause.and_then(|it| it.collection.as_ref()) {
            Some(other) if other != name => {
                "restarts Qdrant without its replicas of the collection, although it fails on ANOTHER one"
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
        rescue::may_quarantine_collection(name, own, files.loaded_replicas())
            .map_err(anyhow::Error::msg)?;
        Ok(files)
    }

    /// Also clears the cause, so that only a new exit can justify the next remedy.
    async fn stop_for_remedy(&mut self) -> Result<(), DiskError> {
        self.qdrant.kill().await;
        self.disk.clear_work_in_progress()
    }

    fn files_of(&self, name: &CollectionName) -> Result<CollectionFiles> {
        let files = self.disk.collection(name)?;
        files.with_context(|| format!("its disk has no collection {:?}", name.0))
    }
}
