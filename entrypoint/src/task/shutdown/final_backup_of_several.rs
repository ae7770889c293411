//! Makes one final backup of several tasks that end at once.
//!
//! Nothing of this takes the time that Qdrant needs to end: what does not fit is left.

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
use planner::records::backup::{BackupManifest, BackupOrigin};
use planner::shutdown::final_backup::FinalBackupWay;
use planner::shutdown::final_backup::of_several::{
    ClosedNode, Participants, SharedBackupDecision, SharedBackupWaits, SharedShutdown,
};
use planner::shutdown::final_backup::{self, NoFinalBackup};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::backup::current_work::CurrentWork;
use crate::backup::final_backup::FinalBackup;
use crate::backup::run::FailedReplicas;
use crate::backup::worker::BackupWorker;
use crate::events;
use crate::qdrant::probe_commit;
use crate::task::Task;
use crate::task::shutdown::final_backup::{FinalBackupResult, better};

/// What the rounds here wait for one another at least.
const PAUSE: Duration = Duration::from_millis(100);

/// How a task has ended with the others.
enum End {
    /// All that they held is in this backup.
    Made(BackupId),
    /// They had taken over what was here before they ended.
    Out,
    /// This one does not end.
    GoesOn(PeerId),
    /// The only other one is dead, and has nothing.
    Left,
}

/// A backup that we make with others.
struct Work {
    peers: BTreeSet<PeerId>,
    made: AbortOnDropHandle<(Result<BackupManifest>, FailedReplicas)>,
}

impl Work {
    fn is_of_others(&self, party: &Participants) -> bool {
        !party.peers.keys().eq(&self.peers)
    }
}

impl Task {
    /// Shuts clients out, makes the final backup with the others that do, and ends Qdrant again.
    pub(crate) async fn make_final_backup_together(
        &mut self,
        began: Instant,
        label: &DataLabel,
        interval: Interval,
    ) -> Option<FinalBackupResult> {
        let budget = self.stop_budget;
        tracing::info!(
            event = events::FINAL_BACKUP,
            "writes are shut out now, here and by the others that end"
        );
        let grace = budget.grace(began.elapsed());
        // From this moment on it takes nothing from anybody, however long it needs to end.
        let at = Instant::now();
        let first = self.qdrant.stop(Signal::SIGINT, grace).await?;
        self.board.send_modify(|board| {
            let status = &mut board.status;
            status.shut = Some(at);
            // What the ended one said of itself.
            (status.is_voter, status.role) = (None, None);
        });
        let left = budget.hand_over_left(began.elapsed());
        let made = match timeout(left, self.shut(began, label, interval)).await {
            Ok(made) => made,
            Err(_) => Err(anyhow!("the time to SIGKILL leaves no more for it")),
        };
        // Who made it may have ended before everybody had heard of it.
        let made = match made {
            Err(why) => {
                let patience = self.config.probe_timeout;
                let there = timeout(patience, self.newest_final(label)).await;
                there.ok().flatten().map(End::Made).ok_or(why)
            }
            made => made,
        };
        let mut over = false;
        match made {
            Ok(End::Left) => {
                tracing::info!(
                    event = events::FINAL_BACKUP_WAITS,
                    "the only other one is dead, and all copies are here: the final backup is made alone"
                );
                let alone = self
                    .make_final_backup_alone(began, label, interval, FinalBackupWay::Alone)
                    .await;
                return alone.map(|alone| FinalBackupResult {
                    stopped: better(first, Some(alone.stopped)),
                    ..alone
                });
            }
            Ok(End::Made(backup)) => {
                tracing::info!(
                    event = events::FINAL_BACKUP_MADE,
                    "the final backup is {backup}"
                );
            }
            Ok(End::Out) => {
                over = true;
                tracing::info!(event = events::HANDED_OVER, "out of Raft");
            }
            Ok(End::GoesOn(peer)) => tracing::info!(
                event = events::FINAL_BACKUP_SKIPPED,
                "peer {peer} goes on and serves clients"
            ),
            Err(why) => tracing::error!(event = events::FINAL_BACKUP_FAILED, "{why:#}"),
        }
        let grace = budget.grace(began.elapsed());
        let second = self.qdrant.stop(Signal::SIGINT, grace).await;
        Some(FinalBackupResult {
            stopped: better(first, second),
            // Whether all the others have ended is not known here: silence tells.
            said: false,
            over,
        })
    }

    /// From a Qdrant that was ended to a final backup, whoever makes it.
    async fn shut(&mut self, began: Instant, label: &DataLabel, interval: Interval) -> Result<End> {
        let patience = self.config.probe_timeout * 3;
        self.qdrant.start_shut(patience).await?;
        // A backup of before is nobody's any more.
        self.board
            .send_modify(|board| board.status.backups.running = None);
        // Every answer that is missed costs the backup.
        let client = self.qdrant.client().with_timeout(patience * 3);
        let (calls, called) = CurrentWork::new();
        self.calls = calls;
        let task = self.settings.task.clone();
        let worker = BackupWorker::new(
            self.backup_store.at_once(),
            client.clone(),
            task,
            self.config.qdrant.storage_path.clone(),
        );
        let _worker = AbortOnDropHandle::new(tokio::spawn(worker.run(called.clone())));
        let mut together = SharedShutdown::default();
        let mut work: Option<Work> = None;
        let mut waits = LastLogged::default();
        let mut failed = FailedReplicas::new();
        loop {
            let child = self.qdrant.running();
            if child.is_none() {
                bail!("Qdrant has ended by itself");
            }
            let looked = self.observe_while_stopping().await;
            let own = self.ourselves();
            let (looked, collections) = looked.context("our own disk cannot be read")?;
            let verdict = together.verdict(&self.settings, &looked.seen, own, looked.passed);
            if verdict != SharedBackupDecision::Out && looked.decision.action == Action::Kill {
                bail!("{}", looked.decision.reason);
            }
            // What is acknowledged from now on would be missing.
            let open = matches!(
                verdict,
                SharedBackupDecision::Wait(SharedBackupWaits::Open(_))
            );
            if open {
                work = None;
            }
            match verdict {
                SharedBackupDecision::Make(party)
                    if work.as_ref().is_none_or(|work| work.is_of_others(&party)) =>
                {
                    tell_absent(&party);
                    let peers = party.peers.keys().copied().collect();
                    let ours = party
                        .peers
                        .iter()
                        .find(|(_, shut)| shut.task == self.settings.task);
                    let left = self.stop_budget.hand_over_left(began.elapsed());
                    let last = ours.map(|(peer, _)| {
                        self.final_backup(
                            FinalBackupWay::Together,
                            &client,
                            (*peer, party.peers.clone()),
                            label,
                            interval,
                            left,
                        )
                    });
                    let made = make(last, failed.clone());
                    let made = AbortOnDropHandle::new(tokio::spawn(made));
                    work = Some(Work { peers, made });
                }
                SharedBackupDecision::Make(_) => {}
                SharedBackupDecision::Out => return Ok(End::Out),
                SharedBackupDecision::GoesOn(peer) => return Ok(End::GoesOn(peer)),
                SharedBackupDecision::Left(us) => match final_backup::all_here(&collections, us) {
                    Ok(()) => return Ok(End::Left),
                    Err(NoFinalBackup::Unread(why)) => waits.say(why),
                    Err(why) => bail!("nobody leads any more, and {why:#}"),
                },
                SharedBackupDecision::Wait(why) => waits.say(why.to_string()),
            }
            tokio::time::sleep(PAUSE).await;
            if let Some(done) = work.take_if(|work| work.made.is_finished()) {
                let (made, lost) = done.made.await.map_err(|error| anyhow!("{error:#}"))?;
                match made {
                    Ok(manifest) => {
                        self.until_heard().await;
                        return Ok(End::Made(manifest.backup));
                    }
                    Err(why) => waits.say(format!("{why:#}")),
                }
                failed.extend(lost);
            }
            let heard = called.borrow().as_ref().map(|call| call.backup);
            if let Some(backup) = heard
                && !open
                && self.is_final(backup, label).await
            {
                return Ok(End::Made(backup));
            }
        }
    }

    fn ourselves(&self) -> ClosedNode {
        let shut = self.board.borrow().status.shut;
        ClosedNode {
            task: self.settings.task.clone(),
            uri: self.qdrant.uri().to_owned(),
            // As of the moment at which the others were asked for theirs.
            since: shut.map_or(Duration::ZERO, |at| {
                self.observer.asked().saturating_duration_since(at)
            }),
            repository: true,
            write_fence: self.qdrant.has_write_fence(),
        }
    }

    /// The others end when they have heard of the backup, and whoever has not would make another:
    /// so they are answered until they are gone, or for a while.
    async fn until_heard(&mut self) {
        let until = Instant::now() + self.config.probe_timeout * 2;
        while Instant::now() < until {
            let Some((looked, _)) = self.observe_while_stopping().await else {
                return;
            };
            let is_there = |probe: &Probe| match probe {
                Probe::Task { report, .. } => report.details.shut.is_some(),
                _ => false,
            };
            if !looked.seen.peers.values().any(is_there) {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// The final backup of this generation, when it is the newest of all.
    async fn newest_final(&self, label: &DataLabel) -> Option<BackupId> {
        let newest = self.backup_store.backups().await.ok()?.last().copied()?;
        self.is_final(newest, label).await.then_some(newest)
    }

    /// Whether this backup is finished, and the final one of this generation.
    async fn is_final(&self, backup: BackupId, label: &DataLabel) -> bool {
        match self.backup_store.manifest(backup).await {
            RecordRead::Good(manifest) => {
                let ours = manifest.source.generation == label.generation;
                ours && manifest.origin == BackupOrigin::Stop
            }
            RecordRead::Absent | RecordRead::Refused(_) | RecordRead::Unread(_) => false,
        }
    }
}

/// What is in the way, said when it is new.
#[derive(Default)]
struct LastLogged(String);

impl LastLogged {
    fn say(&mut self, why: String) {
        if self.0 != why {
            tracing::info!(event = events::FINAL_BACKUP_WAITS, "{why}");
            self.0 = why;
        }
    }
}

fn tell_absent(party: &Participants) {
    let absent: Vec<_> = party.absent.iter().map(ToString::to_string).collect();
    if !absent.is_empty() {
        tracing::warn!(
            event = events::FINAL_BACKUP_ABSENT,
            peers = absent.join(", "),
            "the final backup is made without them: what they acknowledge now, or acknowledged alone, is missing"
        );
    }
}

async fn make(
    last: Option<FinalBackup>,
    mut failed: FailedReplicas,
) -> (Result<BackupManifest>, FailedReplicas) {
    let made = async {
        let last = last.context("our own peer is not known")?;
        // What our Qdrant says of the copies is as new as that only once it has committed something.
        probe_commit(&last.client)
            .await
            .context("nothing commits")?;
        last.make(&mut failed).await
    };
    (made.await, failed)
}
