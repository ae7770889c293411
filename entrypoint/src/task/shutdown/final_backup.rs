//! Makes the final backup when everything ends with this task, and writes the clean-shutdown record.
//!
//! Qdrant 1.19 has no lock against writes, and a failed readiness check stops only polite clients.
//! So Qdrant is started again where no client reaches it: a write is in the backup, or was never
//! acknowledged.
//!
//! Nothing of this takes the time that Qdrant needs to end: what does not fit is left.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use nix::sys::signal::Signal;
use planner::backup::schedule::Interval;
use planner::destruction::{self, SoleVoter};
use planner::ids::PeerId;
use planner::observation::Observation;
use planner::records::DataLabel;
use planner::records::backup::BackupManifest;
use planner::shutdown::final_backup::of_several::ClosedNode;
use planner::shutdown::final_backup::{self, FinalBackupInput, FinalBackupWay, NoFinalBackup};
use planner::shutdown::hand_over::{Collections, HandOverHopeless};
use qdrant_api::{Client, Cluster, ClusterInfo};
use tokio::time::timeout;

use crate::backup::final_backup::{FinalBackup, Party};
use crate::backup::retention_settings;
use crate::events;
use crate::log::chain;
use crate::qdrant::process::Stopped;
use crate::qdrant::{Qdrant, probe_commit};
use crate::store::records::Depth;
use crate::task::Task;

/// Between two questions to a Qdrant that starts.
const AGAIN: Duration = Duration::from_millis(50);

/// Qdrant does not end while a frozen peer keeps a connection open. After this long it is killed; its log has
/// every acknowledged write.
const PEER_GRACE: Duration = Duration::from_secs(3);

/// How the hand-over came to nothing.
pub(crate) struct FailedHandOver {
    /// Why.
    pub(crate) futile: HandOverHopeless,
    /// What was seen last.
    pub(crate) seen: Observation,
    /// And of the collections.
    pub(crate) collections: Collections,
    /// Nobody may change anything.
    pub(crate) held: bool,
}

/// A Qdrant that was ended for its final backup, whatever became of that.
pub(crate) struct FinalBackupResult {
    /// How it ended.
    pub(crate) stopped: Stopped,
    /// The store says that the generation has ended.
    pub(crate) said: bool,
    /// The others had taken over after all.
    pub(crate) over: bool,
}

impl Task {
    /// Ends Qdrant, starts it where nobody reaches it, makes the final backup and ends it again.
    /// `None`: no final backup is wanted, and Qdrant runs as it did.
    pub(crate) async fn make_final_backup(
        &mut self,
        began: Instant,
        given: FailedHandOver,
    ) -> Option<FinalBackupResult> {
        let budget = self.stop_budget;
        let kept = retention_settings(&self.config);
        let wanted = final_backup::decide_final_backup(FinalBackupInput {
            backups: kept.is_some(),
            held: given.held,
            futile: &given.futile,
            seen: &given.seen,
            collections: &given.collections,
            left: budget.hand_over_left(began.elapsed()),
        });
        let (way, kept, label) = match (wanted, kept, given.seen.disk.label) {
            (Ok(way), Some(kept), Some(label)) => (way, kept, label),
            (Err(NoFinalBackup::NotTheEnd), ..) | (Ok(_), ..) => return None,
            (Err(why), ..) if why.is_a_loss() => {
                tracing::error!(event = events::FINAL_BACKUP_FAILED, "{why}");
                return None;
            }
            (Err(why), ..) => {
                tracing::info!(event = events::FINAL_BACKUP_SKIPPED, "{why}");
                return None;
            }
        };
        let interval = kept.interval;
        // Who makes the ordinary backups asks a Qdrant that is no more.
        self.controller.abort();
        self.backups = None;
        match way {
            FinalBackupWay::Alone | FinalBackupWay::Unmoved => {
                self.make_final_backup_alone(began, &label, interval, way)
                    .await
            }
            FinalBackupWay::Together => {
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
        way: FinalBackupWay,
    ) -> Option<FinalBackupResult> {
        let budget = self.stop_budget;
        tracing::info!(event = events::FINAL_BACKUP, "writes are shut out now");
        // It drops its clients' connections: what it acknowledged it has, and nothing else counts.
        let grace = match self.disk.look().is_ok_and(|disk| disk.voters.len() > 1) {
            true => budget.grace(began.elapsed()).min(PEER_GRACE),
            false => budget.grace(began.elapsed()),
        };
        let first = self.qdrant.stop(Signal::SIGINT, grace).await?;
        let left = budget.hand_over_left(began.elapsed());
        let made = match timeout(left, self.apart(label, interval, way, left)).await {
            Ok(made) => made,
            Err(_) => Err(anyhow!("the time to SIGKILL leaves no more for it")),
        };
        let grace = budget.grace(began.elapsed());
        let second = self.qdrant.stop(Signal::SIGINT, grace).await;
        let said = match made {
            Ok((manifest, alone)) => {
                let left = budget.grace(began.elapsed());
                self.write_clean_shutdown_record(&manifest, alone, left)
                    .await
            }
            Err(why) => {
                tracing::error!(event = events::FINAL_BACKUP_FAILED, "{why:#}");
                false
            }
        };
        Some(FinalBackupResult {
            stopped: better(first, second),
            said,
            over: false,
        })
    }

    /// The final backup, of a Qdrant that nobody else reaches; and what that says of its cluster
    /// then.
    async fn apart(
        &mut self,
        label: &DataLabel,
        interval: Interval,
        way: FinalBackupWay,
        left: Duration,
    ) -> Result<(BackupManifest, Result<SoleVoter>)> {
        // Nobody else asks it, and every answer that is missed costs the backup.
        let patience = self.config.probe_timeout * 10;
        let started = self.qdrant.start_apart(patience).await;
        let client = started?;
        let child = self.qdrant.running();
        let work = async {
            let info = answers(&client).await?;
            let peer = PeerId(info.peer_id);
            let ourselves = ClosedNode {
                task: self.settings.task.clone(),
                uri: self.qdrant.uri().to_owned(),
                since: Duration::ZERO,
                repository: true,
                write_fence: self.qdrant.has_write_fence(),
            };
            let party = Party::from([(peer, ourselves)]);
            let last = self.final_backup(way, &client, (peer, party), label, interval, left);
            let manifest = last.make(&mut BTreeSet::new()).await?;
            Ok((manifest, alone(&client).await))
        };
        tokio::select! {
            made = work => made,
            () = Qdrant::ended(child) => Err(anyhow!("Qdrant has ended by itself")),
        }
    }

    /// The final backup that our `peer` makes of the nodes in `party`.
    pub(super) fn final_backup(
        &self,
        way: FinalBackupWay,
        client: &Client,
        (peer, party): (PeerId, Party),
        label: &DataLabel,
        interval: Interval,
        left: Duration,
    ) -> FinalBackup {
        FinalBackup {
            client: client.clone(),
            backup_store: self.backup_store.at_once(),
            task: self.settings.task.clone(),
            peer,
            party,
            board: self.board.clone(),
            way,
            label: label.clone(),
            repository: self.config.uses_repository(),
            storage: self.config.qdrant.storage_path.clone(),
            interval,
            left,
        }
    }

    /// Puts on record that nothing is missing from the final backup; says whether it is.
    async fn write_clean_shutdown_record(
        &mut self,
        manifest: &BackupManifest,
        alone: Result<SoleVoter>,
        left: Duration,
    ) -> bool {
        let said = match alone {
            Ok(alone) => timeout(left, self.end_generation(manifest, &alone))
                .await
                .unwrap_or_else(|_| Err(anyhow!("the time to SIGKILL is over"))),
            Err(why) => Err(why),
        };
        let backup = manifest.backup;
        match said {
            Ok(()) => tracing::info!(event = events::ENDED, "its final backup is {backup}"),
            Err(ref why) => {
                tracing::warn!(event = events::ENDED_UNSAID, "backup {backup}: {why:#}")
            }
        }
        said.is_ok()
    }

    /// The mark on our own disk first: whoever finds the record goes by it at once.
    async fn end_generation(&mut self, manifest: &BackupManifest, alone: &SoleVoter) -> Result<()> {
        let store = self.ledger.look(Depth::Generations).await;
        let disk = self.disk.look()?;
        let runs = self.qdrant.running().is_some();
        let task = &self.settings.task;
        let end = destruction::may_end(&disk, runs, &store, alone, manifest, task)
            .map_err(|refused| anyhow!("{refused}"))?;
        let label = disk.label.context("the data label is gone")?;
        let ended = DataLabel {
            ended: Some(end.backup),
            ..label
        };
        self.disk.write_label(&ended)?;
        let there = self.ledger.end(&end).await;
        match there? {
            None => Ok(()),
            Some(other) => Err(anyhow!("task {} has ended it before", other.task)),
        }
    }
}

/// How Qdrant has ended that was ended twice. What is on the disk since the first end is there; that the second
/// one was cut short, perhaps before it had begun to serve, says nothing of that.
pub(crate) fn better(first: Stopped, second: Option<Stopped>) -> Stopped {
    let clean = |stopped: &Stopped| !stopped.forced && stopped.exit.exit_code() == 0;
    match second {
        Some(second) if clean(&second) || !clean(&first) => second,
        _ => first,
    }
}

/// Waits until Qdrant answers.
async fn answers(client: &Client) -> Result<ClusterInfo> {
    loop {
        match client.cluster().await {
            Ok(Cluster::Enabled(info)) => return Ok(info),
            Ok(Cluster::Disabled) => bail!("cluster mode is off"),
            // It loads what is on its disk.
            Err(error) => tracing::debug!("not yet: {}", chain(&error)),
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// What a Qdrant that nobody reaches says of its cluster, once it has elected itself.
async fn alone(client: &Client) -> Result<SoleVoter> {
    let info = loop {
        let info = answers(client).await?;
        if info.peers.len() != 1 {
            bail!("Qdrant lists {} peers", info.peers.len());
        }
        if info.leads_itself() && info.raft.is_voter {
            break info;
        }
        tokio::time::sleep(AGAIN).await;
    };
    probe_commit(client).await?;
    let peers: BTreeSet<_> = info.peers.keys().copied().map(PeerId).collect();
    Ok(SoleVoter {
        peer: PeerId(info.peer_id),
        peers,
        leads: true,
        commits: true,
    })
}
