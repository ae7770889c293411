//! Makes the final backup when the last task stops, and writes the clean-shutdown record.
//!
//! Qdrant 1.19 cannot block writes, and a failed readiness check only stops clients that respect it. Qdrant is
//! therefore restarted so that no client can reach it, which ensures that every acknowledged write is in the backup.
//!
//! The backup is canceled if it would run into the time that is reserved for stopping Qdrant.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use nix::sys::signal::Signal;
use planner::backup::schedule::Interval;
use planner::destruction::{self, IsolatedRaftStatus};
use planner::ids::PeerId;
use planner::observation::Observation;
use planner::records::DataLabel;
use planner::records::backup::BackupManifest;
use planner::shutdown::final_backup::of_several::NodeClosedToClients;
use planner::shutdown::final_backup::{self, FinalBackupInput, FinalBackupMode, NoFinalBackup};
use planner::shutdown::hand_over::{Collections, HandOverFailure};
use qdrant_api::{Client, Cluster, ClusterInfo};
use tokio::time::timeout;

use crate::backup::final_backup::{FinalBackup, ParticipatingNodes};
use crate::backup::retention_settings;
use crate::events;
use crate::log::error_chain;
use crate::qdrant::process::StopOutcome;
use crate::qdrant::{Qdrant, metadata, probe_commit};
use crate::store::records::ReadScope;
use crate::task::Task;

/// How often a starting Qdrant is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Qdrant does not exit while a frozen peer keeps a connection open, so it is killed after this time. Its WAL has every
/// acknowledged write.
const PEER_GRACE: Duration = Duration::from_secs(3);

/// Why the replicas could not be handed over, and the state of the cluster at that time.
pub(crate) struct FailedHandOver {
    pub(crate) hand_over_failure: HandOverFailure,
    pub(crate) observation: Observation,
    pub(crate) collections: Collections,
    /// Whether an operator has paused the controller.
    pub(crate) is_controller_paused: bool,
}

/// The result of stopping Qdrant for a final backup, whether or not the backup succeeded.
pub(crate) struct FinalBackupResult {
    pub(crate) stop_outcome: StopOutcome,
    pub(crate) is_clean_shutdown_recorded: bool,
    /// Whether the other tasks took over this task's replicas during the final backup.
    pub(crate) replicas_handed_over: bool,
}

impl Task {
    /// Stops Qdrant, restarts it closed to clients, makes the final backup and stops it again. Returns `None`, leaving
    /// Qdrant as it is, if no final backup is attempted.
    pub(crate) async fn make_final_backup(
        &mut self,
        began: Instant,
        given: FailedHandOver,
    ) -> Option<FinalBackupResult> {
        let budget = self.stop_budget;
        let retention = retention_settings(&self.config);
        let desired = final_backup::decide_final_backup(FinalBackupInput {
            backups_enabled: retention.is_some(),
            is_controller_paused: given.is_controller_paused,
            hand_over_failure: &given.hand_over_failure,
            observation: &given.observation,
            collections: &given.collections,
            time_left: budget.hand_over_time_left(began.elapsed()),
        });
        let (way, retention, label) = match (desired, retention, given.observation.disk.label) {
            (Ok(way), Some(retention), Some(label)) => (way, retention, label),
            (Err(NoFinalBackup::ClusterContinues), ..) | (Ok(_), ..) => return None,
            (Err(why), ..) if why.may_lose_data() => {
                tracing::error!(event = events::FINAL_BACKUP_FAILED, "{why}");
                return None;
            }
            (Err(why), ..) => {
                tracing::info!(event = events::FINAL_BACKUP_SKIPPED, "{why}");
                return None;
            }
        };
        let interval = retention.backup_interval;
        // Stop the controller and the scheduled backups: the Qdrant process that they use is about to exit.
        self.controller.abort();
        self.backups = None;
        match way {
            FinalBackupMode::Alone | FinalBackupMode::AloneBesideRunningPeer => {
                self.make_final_backup_alone(began, &label, interval, way)
                    .await
            }
            FinalBackupMode::WithAllStoppingTasks => {
                self.make_final_backup_together(began, &label, interval)
                    .await
            }
        }
    }

    pub(crate) async fn make_final_backup_alone(
        &mut self,
        began: Instant,
        label: &DataLabel,
        interval: Interval,
        way: FinalBackupMode,
    ) -> Option<FinalBackupResult> {
        let budget = self.stop_budget;
        tracing::info!(
            event = events::FINAL_BACKUP,
            "Closing Qdrant to clients for the final backup"
        );
        // SIGINT drops the client connections. Only acknowledged writes matter, and those are on disk.
        let grace = match self.disk.observe().is_ok_and(|disk| disk.voters.len() > 1) {
            true => budget.grace_period(began.elapsed()).min(PEER_GRACE),
            false => budget.grace_period(began.elapsed()),
        };
        let first = self.qdrant.stop(Signal::SIGINT, grace).await?;
        let left = budget.hand_over_time_left(began.elapsed());
        let made = match timeout(left, self.back_up_isolated(label, interval, way, left)).await {
            Ok(made) => made,
            Err(_) => Err(anyhow!("not enough time left before SIGKILL")),
        };
        let grace = budget.grace_period(began.elapsed());
        let second = self.qdrant.stop(Signal::SIGINT, grace).await;
        let is_clean_shutdown_recorded = match made {
            Ok((manifest, alone)) => {
                let left = budget.grace_period(began.elapsed());
                self.write_clean_shutdown_record(&manifest, alone, left)
                    .await
            }
            Err(why) => {
                tracing::error!(
                    event = events::FINAL_BACKUP_FAILED,
                    "Final backup failed: {why:#}"
                );
                false
            }
        };
        Some(FinalBackupResult {
            stop_outcome: exit_to_report(first, second),
            is_clean_shutdown_recorded,
            replicas_handed_over: false,
        })
    }

    /// Starts Qdrant isolated from clients and peers and backs it up. Also returns whether Qdrant is the only voter.
    async fn back_up_isolated(
        &mut self,
        label: &DataLabel,
        interval: Interval,
        way: FinalBackupMode,
        left: Duration,
    ) -> Result<(BackupManifest, Result<IsolatedRaftStatus>)> {
        // Use a long timeout: Qdrant has no other clients, and one timed-out request fails the backup.
        let request_timeout = self.config.probe_timeout * 10;
        let started = self.qdrant.start_isolated(request_timeout).await;
        let client = started?;
        let child = self.qdrant.running_process();
        let work = async {
            let info = wait_for_qdrant(&client).await?;
            let peer = PeerId(info.peer_id);
            let ourselves = NodeClosedToClients {
                task: self.settings.task.clone(),
                uri: self.qdrant.uri().to_owned(),
            };
            let party = ParticipatingNodes::from([(peer, ourselves)]);
            let last =
                self.prepare_final_backup(way, &client, (peer, party), label, interval, left);
            // The backup does not depend on this. A failure prevents only the clean-shutdown record.
            let publication = publish_identity(&client, label, &self.settings.service);
            let backup = async { last.make(&mut BTreeSet::new()).await };
            let (published, manifest) = tokio::join!(publication, backup);
            Ok((manifest?, published.and(confirm_sole_voter(&client).await)))
        };
        tokio::select! {
            made = work => made,
            () = Qdrant::wait_for_exit(child) => Err(anyhow!("Qdrant exited unexpectedly")),
        }
    }

    /// Prepares the final backup that the local `peer` coordinates for the nodes in `participants`.
    pub(super) fn prepare_final_backup(
        &self,
        mode: FinalBackupMode,
        client: &Client,
        (peer, participants): (PeerId, ParticipatingNodes),
        label: &DataLabel,
        scheduled_backup_interval: Interval,
        time_left: Duration,
    ) -> FinalBackup {
        FinalBackup {
            client: client.clone(),
            backup_store: self.backup_store.at_normal_cpu_priority(),
            task: self.settings.task.clone(),
            peer,
            participants,
            shared_state: self.shared_state.clone(),
            mode,
            data_label: label.clone(),
            storage_dir: self.config.qdrant.storage_path.clone(),
            scheduled_backup_interval,
            time_left,
        }
    }

    /// Records in the store that the final backup has every acknowledged write. Returns whether that succeeded.
    async fn write_clean_shutdown_record(
        &mut self,
        manifest: &BackupManifest,
        alone: Result<IsolatedRaftStatus>,
        left: Duration,
    ) -> bool {
        let recorded = match alone {
            Ok(alone) => timeout(left, self.end_generation(manifest, &alone))
                .await
                .unwrap_or_else(|_| Err(anyhow!("not enough time left before SIGKILL"))),
            Err(why) => Err(why),
        };
        let backup = manifest.backup;
        match recorded {
            Ok(()) => tracing::info!(
                event = events::ENDED,
                "Recorded a clean shutdown with final backup {backup}"
            ),
            Err(ref why) => {
                tracing::warn!(
                    event = events::ENDED_UNSAID,
                    "Final backup {backup} finished, but the clean shutdown was not recorded: {why:#}"
                )
            }
        }
        recorded.is_ok()
    }

    /// Records on the local disk that the generation has ended, and only then writes the clean-shutdown record to the
    /// store, because a task that finds that record starts a restore immediately.
    async fn end_generation(
        &mut self,
        manifest: &BackupManifest,
        alone: &IsolatedRaftStatus,
    ) -> Result<()> {
        let store = self
            .store_records
            .observe(ReadScope::IdentityAndGenerations)
            .await;
        let disk = self.disk.observe()?;
        let runs = self.qdrant.running_process().is_some();
        let task = &self.settings.task;
        let end =
            destruction::may_record_clean_shutdown(&disk, runs, &store, alone, manifest, task)
                .map_err(|refused| anyhow!("{refused}"))?;
        let label = disk.label.context("the data label is missing")?;
        let ended = DataLabel {
            final_backup: Some(end.final_backup),
            ..label
        };
        self.disk.write_label(&ended)?;
        let existing = self.store_records.record_clean_shutdown(&end).await;
        match existing? {
            None => Ok(()),
            Some(other) => Err(anyhow!(
                "node {} has already ended this generation",
                other.task
            )),
        }
    }
}

/// Qdrant exits twice, before and after a final backup; this chooses which exit to report. A clean first exit has
/// already flushed the data, so it takes precedence over a second exit that was forced, possibly during startup.
pub(crate) fn exit_to_report(first: StopOutcome, second: Option<StopOutcome>) -> StopOutcome {
    let clean = |stopped: &StopOutcome| {
        !stopped.killed_after_grace_period && stopped.exit.code_to_propagate() == 0
    };
    match second {
        Some(second) if clean(&second) || !clean(&first) => second,
        _ => first,
    }
}

async fn wait_for_qdrant(client: &Client) -> Result<ClusterInfo> {
    loop {
        match client.cluster().await {
            Ok(Cluster::Enabled(info)) => return Ok(info),
            Ok(Cluster::Disabled) => bail!("Qdrant's cluster mode is disabled"),
            // Qdrant is still loading its data.
            Err(error) => tracing::debug!("Waiting for Qdrant to start: {}", error_chain(&error)),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A task can be stopped before it has published the generation that it has just formed on its own disk. The next one
/// would find its predecessor's predecessor in the cluster metadata.
async fn publish_identity(client: &Client, label: &DataLabel, service: &str) -> Result<()> {
    if label.quorum_loss_survivors.is_empty() {
        return Ok(());
    }
    let published = metadata::CLUSTER_IDENTITY.read(client).await?;
    if published.is_some_and(|it| label.has_recovered_from(&it)) {
        confirm_sole_voter(client).await?;
        let identity = label.formed_cluster_identity(service, true);
        let identity = identity.context("the generation has no first peer")?;
        metadata::CLUSTER_IDENTITY.write(client, &identity).await?;
    }
    Ok(())
}

/// Waits until the isolated Qdrant has elected itself, and checks that it is the only peer and can commit.
async fn confirm_sole_voter(client: &Client) -> Result<IsolatedRaftStatus> {
    let info = loop {
        let info = wait_for_qdrant(client).await?;
        if info.peers.len() != 1 {
            bail!("Qdrant lists {} nodes instead of one", info.peers.len());
        }
        if info.leads_itself() && info.raft.is_voter {
            break info;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    probe_commit(client).await?;
    let raft_peers: BTreeSet<_> = info.peers.keys().copied().map(PeerId).collect();
    Ok(IsolatedRaftStatus {
        local_peer: PeerId(info.peer_id),
        raft_peers,
        is_leader: true,
        can_commit: true,
    })
}
