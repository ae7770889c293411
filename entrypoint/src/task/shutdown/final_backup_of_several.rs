//! Makes one shared final backup when several tasks stop at the same time.
//!
//! The backup is canceled if it would run into the time that is reserved for stopping Qdrant.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use nix::sys::signal::Signal;
use planner::backup::folder::RecordRead;
use planner::backup::schedule::Interval;
use planner::decision::Action;
use planner::ids::PeerId;
use planner::observation::Probe;
use planner::records::DataLabel;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, BackupTrigger};
use planner::release::NeedsPatches;
use planner::shutdown::final_backup::FinalBackupMode;
use planner::shutdown::final_backup::of_several::{
    NodeClosedToClients, Participants, SharedBackupDecision, SharedBackupWaitReason,
    SharedShutdownTracker,
};
use planner::shutdown::final_backup::{self, NoFinalBackup};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::backup::current_assignment::CurrentAssignment;
use crate::backup::final_backup::FinalBackup;
use crate::backup::run::FailedReplicas;
use crate::backup::worker::BackupWorker;
use crate::events;
use crate::qdrant::probe_commit;
use crate::task::Task;
use crate::task::shutdown::final_backup::{FinalBackupResult, exit_to_report};

/// The minimum delay between iterations while waiting for the other tasks.
const PAUSE: Duration = Duration::from_millis(100);

/// The result of this task's attempt at a shared final backup.
enum Outcome {
    /// The given backup was made, and holds the data of all participants.
    Made(BackupId),
    /// The other tasks took over this task's replicas, and its peer has left Raft.
    Out,
    /// The given peer keeps running, so no final backup is needed.
    GoesOn(PeerId),
    /// The only other peer is dead, and every shard has a replica on this task.
    Left,
}

/// A shared backup that this task coordinates.
struct RunningBackup {
    peers: BTreeSet<PeerId>,
    made: AbortOnDropHandle<(Result<BackupManifest>, FailedReplicas)>,
}

impl RunningBackup {
    fn has_other_participants(&self, party: &Participants) -> bool {
        !party.peers.keys().eq(&self.peers)
    }
}

impl Task {
    /// Closes Qdrant to clients, makes the final backup with the other stopping tasks, and stops Qdrant again.
    pub(crate) async fn make_final_backup_together(
        &mut self,
        began: Instant,
        label: &DataLabel,
        interval: Interval,
    ) -> Option<FinalBackupResult> {
        let budget = self.stop_budget;
        tracing::info!(
            event = events::FINAL_BACKUP,
            "Closing Qdrant to clients for a final backup with the other stopping tasks"
        );
        let grace = budget.grace_period(began.elapsed());
        // Qdrant accepts no writes from this moment on, however long it takes to exit.
        let at = Instant::now();
        let first = self.qdrant.stop(Signal::SIGINT, grace).await?;
        self.shared_state.send_modify(|shared_state| {
            let status = &mut shared_state.status;
            status.closed_to_clients_at = Some(at);
            // The Raft role and voter status belonged to the Qdrant process that has just exited.
            (status.is_voter, status.raft_role) = (None, None);
        });
        let left = budget.hand_over_time_left(began.elapsed());
        let made = match timeout(left, self.back_up_with_peers(began, label, interval)).await {
            Ok(made) => made,
            Err(_) => Err(anyhow!("not enough time left before SIGKILL")),
        };
        // The coordinating task may have finished the backup and exited without this task noticing, so check the store.
        let made = match made {
            Err(why) => {
                let request_timeout = self.config.probe_timeout;
                let newest = timeout(request_timeout, self.newest_final(label)).await;
                newest.ok().flatten().map(Outcome::Made).ok_or(why)
            }
            made => made,
        };
        let mut replicas_handed_over = false;
        match made {
            Ok(Outcome::Left) => {
                tracing::info!(
                    event = events::FINAL_BACKUP_WAITS,
                    "The only other node is dead and every shard has a local replica; making the final backup alone"
                );
                let alone = self
                    .make_final_backup_alone(began, label, interval, FinalBackupMode::Alone)
                    .await;
                return alone.map(|alone| FinalBackupResult {
                    stop_outcome: exit_to_report(first, Some(alone.stop_outcome)),
                    ..alone
                });
            }
            Ok(Outcome::Made(backup)) => {
                tracing::info!(
                    event = events::FINAL_BACKUP_MADE,
                    "Final backup {backup} finished"
                );
            }
            Ok(Outcome::Out) => {
                replicas_handed_over = true;
                tracing::info!(
                    event = events::HANDED_OVER,
                    "Handover complete; this node has left Raft"
                );
            }
            Ok(Outcome::GoesOn(peer)) => tracing::info!(
                event = events::FINAL_BACKUP_SKIPPED,
                "Skipping the final backup: peer {peer} is still serving clients"
            ),
            Err(why) => tracing::error!(
                event = events::FINAL_BACKUP_FAILED,
                "Final backup failed: {why:#}"
            ),
        }
        let grace = budget.grace_period(began.elapsed());
        let second = self.qdrant.stop(Signal::SIGINT, grace).await;
        Some(FinalBackupResult {
            stop_outcome: exit_to_report(first, second),
            // This task cannot know whether all other tasks have stopped, so it writes no clean-shutdown record, and
            // the next task must wait for the loss timeout.
            is_clean_shutdown_recorded: false,
            replicas_handed_over,
        })
    }

    /// Restarts Qdrant closed to clients, and coordinates or takes part in the final backup until it is finished.
    async fn back_up_with_peers(
        &mut self,
        began: Instant,
        label: &DataLabel,
        interval: Interval,
    ) -> Result<Outcome> {
        let request_timeout = self.config.probe_timeout * 3;
        self.qdrant.start_closed_to_clients(request_timeout).await?;
        // Stop announcing a scheduled backup that was interrupted.
        self.shared_state
            .send_modify(|shared_state| shared_state.set_running_backup(None));
        // Use a long timeout, because one timed-out request fails the backup.
        let client = self.qdrant.client().with_timeout(request_timeout * 3);
        let (calls, called) = CurrentAssignment::new();
        self.current_backup = calls;
        let task = self.settings.task.clone();
        let worker = BackupWorker::new(
            self.backup_store.at_normal_cpu_priority(),
            client.clone(),
            task,
            self.config.qdrant.storage_path.clone(),
        );
        let _worker = AbortOnDropHandle::new(tokio::spawn(worker.run(called.clone())));
        let mut together = SharedShutdownTracker::default();
        let mut running: Option<RunningBackup> = None;
        let mut waits = LastLogged::default();
        let mut failed = FailedReplicas::new();
        loop {
            let child = self.qdrant.running_process();
            if child.is_none() {
                bail!("Qdrant exited unexpectedly");
            }
            let observed = self.observe_while_stopping().await;
            let own = self.ourselves();
            let (observed, collections) = observed.context("cannot read this node's disk")?;
            let verdict = together.decide(
                &self.settings,
                &observed.observation,
                own,
                observed.since_last_observation,
            );
            if verdict != SharedBackupDecision::RemovedFromCluster
                && observed.decision.action == Action::KillQdrant
            {
                bail!("{}", observed.decision.reason);
            }
            // Cancel the backup if any peer still accepts writes, because the backup would miss them.
            let open = matches!(
                verdict,
                SharedBackupDecision::Wait(SharedBackupWaitReason::PeerOpenToClients(_))
            );
            if open {
                running = None;
            }
            match verdict {
                SharedBackupDecision::MakeBackup(party)
                    if running
                        .as_ref()
                        .is_none_or(|running| running.has_other_participants(&party)) =>
                {
                    log_absent(&party);
                    if !self.qdrant.is_patched() {
                        tracing::warn!(
                            event = events::WARNING,
                            "The final backup may miss the last acknowledged writes. Including them {}",
                            NeedsPatches(self.settings.task.clone())
                        );
                    }
                    let peers = party.peers.keys().copied().collect();
                    let own_peer = party
                        .peers
                        .iter()
                        .find(|(_, shut)| shut.task == self.settings.task);
                    let left = self.stop_budget.hand_over_time_left(began.elapsed());
                    let last = own_peer.map(|(peer, _)| {
                        self.prepare_final_backup(
                            FinalBackupMode::WithAllStoppingTasks,
                            &client,
                            (*peer, party.peers.clone()),
                            label,
                            interval,
                            left,
                        )
                    });
                    let made = make(last, failed.clone());
                    let made = AbortOnDropHandle::new(tokio::spawn(made));
                    running = Some(RunningBackup { peers, made });
                }
                SharedBackupDecision::MakeBackup(_) => {}
                SharedBackupDecision::RemovedFromCluster => return Ok(Outcome::Out),
                SharedBackupDecision::ClusterContinues(peer) => return Ok(Outcome::GoesOn(peer)),
                SharedBackupDecision::OnlyOtherPeerDead(us) => {
                    match final_backup::ensure_all_replicas_local(&collections, us) {
                        Ok(()) => return Ok(Outcome::Left),
                        Err(NoFinalBackup::CollectionsUnreadable(why)) => waits.log(why),
                        Err(why) => bail!("the cluster has no leader, and {why:#}"),
                    }
                }
                SharedBackupDecision::Wait(why) => waits.log(why.to_string()),
            }
            tokio::time::sleep(PAUSE).await;
            if let Some(done) = running.take_if(|running| running.made.is_finished()) {
                let (made, lost) = done.made.await.map_err(|error| anyhow!("{error:#}"))?;
                match made {
                    Ok(manifest) => {
                        self.wait_for_participants().await;
                        return Ok(Outcome::Made(manifest.backup));
                    }
                    Err(why) => waits.log(format!("{why:#}")),
                }
                failed.extend(lost);
            }
            let announced = called.borrow().as_ref().map(|call| call.backup);
            if let Some(backup) = announced
                && !open
                && self.is_final(backup, label).await
            {
                return Ok(Outcome::Made(backup));
            }
        }
    }

    fn ourselves(&self) -> NodeClosedToClients {
        NodeClosedToClients {
            task: self.settings.task.clone(),
            uri: self.qdrant.uri().to_owned(),
        }
    }

    /// Keeps responding to probes until the other participants have exited, or for two probe timeouts. A participant
    /// that has not learned of the finished backup would start another one.
    async fn wait_for_participants(&mut self) {
        let until = Instant::now() + self.config.probe_timeout * 2;
        while Instant::now() < until {
            let Some((observed, _)) = self.observe_while_stopping().await else {
                return;
            };
            let takes_part = |probe: &Probe| match probe {
                Probe::Reported { report, .. } => report.details.closed_to_clients_for_ms.is_some(),
                _ => false,
            };
            if !observed.observation.probes.values().any(takes_part) {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Returns the newest backup if it is the final backup of this generation.
    async fn newest_final(&self, label: &DataLabel) -> Option<BackupId> {
        let newest = self
            .backup_store
            .list_backup_ids()
            .await
            .ok()?
            .last()
            .copied()?;
        self.is_final(newest, label).await.then_some(newest)
    }

    /// Whether `backup` has finished and is a final backup of this generation.
    async fn is_final(&self, backup: BackupId, label: &DataLabel) -> bool {
        match self.backup_store.read_manifest(backup).await {
            RecordRead::Valid(manifest) => {
                let is_same_generation = manifest.provenance.generation == label.generation;
                is_same_generation && manifest.trigger == BackupTrigger::Final
            }
            RecordRead::Absent | RecordRead::Invalid(_) | RecordRead::Unreadable(_) => false,
        }
    }
}

/// The last logged reason for waiting, so that each reason is logged once.
#[derive(Default)]
struct LastLogged(String);

impl LastLogged {
    fn log(&mut self, why: String) {
        if self.0 != why {
            tracing::info!(
                event = events::FINAL_BACKUP_WAITS,
                "Final backup is waiting: {why}"
            );
            self.0 = why;
        }
    }
}

fn log_absent(party: &Participants) {
    let absent: Vec<_> = party
        .excluded_peers
        .iter()
        .map(ToString::to_string)
        .collect();
    if !absent.is_empty() {
        tracing::warn!(
            event = events::FINAL_BACKUP_ABSENT,
            peers = absent.join(", "),
            "Making the final backup without these nodes; it will miss writes that only they acknowledged, or that they acknowledge from now on"
        );
    }
}

async fn make(
    last: Option<FinalBackup>,
    mut failed: FailedReplicas,
) -> (Result<BackupManifest>, FailedReplicas) {
    let made = async {
        let last = last.context("the local peer id is unknown")?;
        // A committed test write guarantees that the local Qdrant's replica states are up to date.
        probe_commit(&last.client)
            .await
            .context("Raft cannot commit a test write")?;
        last.make(&mut failed).await
    };
    (made.await, failed)
}
