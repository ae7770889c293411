//! Does the verifications that the leader's node report orders, one at a time, and reports how far
//! they are.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use planner::backup::verify::plan::{
    VerifiableBackup, Verification, VerificationAnswer, VerificationOrder, VerificationProgress,
};
use planner::backup::verify::room::memory_limit;
use planner::backup::verify::samples::Comparison;
use planner::ids::TaskId;
use planner::observed::Observed;
use planner::records::backup::{
    BackupManifest, CheckedFile, CollectionEntry, FORMAT, FileEntry, VerificationLevel,
    VerificationRecord,
};
use qdrant_api::Client;
use tokio::sync::watch as channel;

use super::Parts;
use super::read::{judged, read, records};
use super::restore::{Restored, restore};
use super::room;
use super::scratch::{Program, Scratch};
use super::scratch_folder::ScratchFolder;
use super::throttle::ReadThrottle;
use crate::backup::check_files::ListedFile;
use crate::backup::worker::BackupCall;
use crate::backup::{BackupStore, now};
use crate::events;
use crate::log::chain;
use crate::runtime::status::Board;
use crate::store::Created;

/// Between two looks at how much room there is.
const MEASURE: Duration = Duration::from_secs(20);
/// A room that differs by less is the same.
const STEP: u64 = 64 << 20;
/// A record is named after its second. This many seconds are tried.
const NAMES: u64 = 5;

/// Does what is ordered.
pub(crate) struct Verifier {
    backup_store: BackupStore,
    /// Asks our own Qdrant.
    client: Client,
    task: TaskId,
    board: channel::Sender<Board>,
    /// Whether a backup is being made.
    calls: channel::Receiver<Option<BackupCall>>,
    site: ScratchFolder,
    program: Program,
    /// A chunk of the repository is read again after this.
    chunk_again: Duration,
}

impl Verifier {
    /// One that has done nothing yet; `site` is where its scratch Qdrants live.
    pub(crate) fn new(
        parts: Parts,
        site: ScratchFolder,
        program: Program,
        chunk_again: Duration,
    ) -> Self {
        let Parts {
            backup_store,
            client,
            task,
            board,
            calls,
        } = parts;
        Self {
            backup_store,
            client,
            task,
            board,
            calls,
            site,
            program,
            chunk_again,
        }
    }

    /// Does one order after the other, until the rounds end.
    pub(crate) async fn run(self, orders: channel::Receiver<Option<VerificationOrder>>) {
        self.clear().await;
        tokio::select! {
            () = self.obey(orders) => {}
            () = self.measure() => {}
        }
    }

    async fn obey(&self, mut orders: channel::Receiver<Option<VerificationOrder>>) {
        let mut done = None;
        loop {
            let order = orders.borrow_and_update().clone();
            let over = async {
                let same = |now: &Option<VerificationOrder>| *now == order;
                orders.wait_for(|now| !same(now)).await.map(drop)
            };
            let Some(own) = order.clone().filter(|order| done.as_ref() != Some(order)) else {
                if over.await.is_err() {
                    return;
                }
                continue;
            };
            self.say(&own, VerificationProgress::Working);
            let stands = self.fulfil(&own, over).await;
            if let VerificationProgress::Nothing(why) = &stands {
                tracing::info!(event = events::VERIFICATION_WAITS, "{}: {why}", own.work);
            }
            self.say(&own, stands);
            done = Some(own);
        }
    }

    /// `over` ends when the order is taken back.
    async fn fulfil<T>(
        &self,
        order: &VerificationOrder,
        over: impl Future<Output = T>,
    ) -> VerificationProgress {
        let called_off = || VerificationProgress::Nothing("it was called off".to_owned());
        tokio::pin!(over);
        match &order.work {
            Verification::Read { .. } => tokio::select! {
                done = self.read(order) => answer(done),
                _ = &mut over => called_off(),
            },
            Verification::Restore { .. } => {
                // Not broken off: one that is not complete yet could not be ended in order.
                let scratch = Scratch::start(&self.site, &self.program).await;
                let scratch = match scratch {
                    Ok(scratch) => scratch,
                    Err(why) => return VerificationProgress::Nothing(chain(&why)),
                };
                let stands = tokio::select! {
                    biased;
                    _ = &mut over => called_off(),
                    done = self.restore(order, &scratch) => answer(done),
                };
                // Whatever came of it, nothing of it stays.
                if let Err(why) = scratch.end().await {
                    tracing::warn!(event = events::VERIFICATION_SCRATCH, "{}", chain(&why));
                }
                stands
            }
        }
    }

    /// Reads all files of a backup.
    async fn read(&self, order: &VerificationOrder) -> Result<()> {
        let manifest = self
            .backup_store
            .expected_manifest(order.work.backup())
            .await?;
        let qdrant = self.client.version().await?;
        let mut gate = ReadThrottle::slow(self.calls.clone());
        let known = self.known(&manifest).await?;
        let reading = read(
            &self.backup_store,
            &manifest,
            &known,
            self.chunk_again,
            &mut gate,
        )
        .await;
        let of = |level, checked| self.record(&manifest, level, &qdrant, checked);
        for record in records(reading.checked, of) {
            self.put(&manifest, &known, record).await?;
        }
        match reading.unread.first() {
            None => Ok(()),
            Some(first) => {
                let all = reading.unread.len();
                Err(anyhow!("{first} ({all} in all could not be looked at)"))
            }
        }
    }

    /// Restores one file of a backup.
    async fn restore(&self, order: &VerificationOrder, scratch: &Scratch) -> Result<()> {
        let manifest = self
            .backup_store
            .expected_manifest(order.work.backup())
            .await?;
        let (there, file) = file_of(&manifest, &order.work)?;
        let known = self.known(&manifest).await?;
        let room = room::here(&self.site)?;
        if file.bytes > room {
            bail!("it has {} bytes, there is room for {room}", file.bytes);
        }
        let mut gate = ReadThrottle::slow(self.calls.clone());
        let qdrant = scratch.client().version().await?;
        let limit = memory_limit(room::free_memory()?);
        let restoring = restore(
            &self.backup_store,
            scratch,
            &manifest,
            there,
            file,
            &mut gate,
        );
        let restored = tokio::select! {
            biased;
            restored = restoring => restored?,
            above = room::until_above(scratch.pid(), limit) => {
                above.map_err(|why| anyhow!("{why:#}{}", scratch.last_lines()))?;
                bail!("the scratch Qdrant needs more than {} MiB, half of the free memory", limit >> 20);
            }
        };
        let (level, wrong) = match restored {
            Restored::Judged(Comparison::Good) => (VerificationLevel::L2, None),
            Restored::Judged(Comparison::Bad(why)) => (VerificationLevel::L2, Some(why)),
            Restored::Judged(Comparison::Unclear(why)) => bail!(why),
            Restored::OtherBytes => {
                judged(
                    &self.backup_store,
                    ListedFile {
                        backup: manifest.backup,
                        collection: there,
                        file,
                    },
                    None,
                    &mut gate,
                )
                .await?
            }
        };
        let checked = vec![CheckedFile {
            index: there.index,
            shard: file.shard,
            wrong,
        }];
        let record = self.record(&manifest, level, &qdrant, checked);
        self.put(&manifest, &known, record).await
    }

    /// The backup with what earlier verifications have found.
    async fn known(&self, manifest: &BackupManifest) -> Result<VerifiableBackup> {
        match self
            .backup_store
            .folder(manifest.backup)
            .await
            .verifications
        {
            Observed::Known(records) => Ok(VerifiableBackup::of(manifest, records)),
            Observed::Unknown(why) => Err(anyhow!(why)),
        }
    }

    fn record(
        &self,
        manifest: &BackupManifest,
        level: VerificationLevel,
        qdrant: &str,
        checked: Vec<CheckedFile>,
    ) -> VerificationRecord {
        VerificationRecord {
            format: FORMAT,
            backup: manifest.backup,
            level,
            // Before it is written it gets the second in which that is done.
            at: manifest.ended,
            task: self.task.clone(),
            qdrant: qdrant.to_owned(),
            checked,
        }
    }

    /// Puts a record beside the backup, unless the backup is being deleted.
    async fn put(
        &self,
        manifest: &BackupManifest,
        known: &VerifiableBackup,
        mut record: VerificationRecord,
    ) -> Result<()> {
        ensure!(
            self.backup_store.deletion(manifest.backup).await?.is_none(),
            "the backup is being deleted"
        );
        let earliest = known.time_for(&record, now().context("System time is out of range")?);
        for seconds in 0..NAMES {
            record.at = earliest.plus(Duration::from_secs(seconds));
            match self.backup_store.create(&record).await {
                Ok(Created::Ours) => {
                    tell(manifest, &record);
                    return Ok(());
                }
                // Another verification of this level has the name of this second.
                Ok(Created::Exists(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(anyhow!(
            "the store has a verification of every second that was tried"
        ))
    }

    fn say(&self, order: &VerificationOrder, stands: VerificationProgress) {
        let answer = VerificationAnswer {
            order: order.clone(),
            stands,
        };
        self.board.send_modify(|board| {
            board.status.details.verification.answer = Some(answer);
        });
    }

    /// Says how much room there is, as often as that changes.
    async fn measure(&self) {
        let mut said = None;
        loop {
            let site = self.site.clone();
            let measured = tokio::task::spawn_blocking(move || room::here(&site)).await;
            let measured = measured.map_err(anyhow::Error::from);
            let (room, why) = match measured.and_then(|room| room) {
                Ok(room) => (room / STEP * STEP, None),
                Err(why) => (0, Some(format!("{why:#}"))),
            };
            if why.is_some() && why != said {
                let why = why.as_deref().unwrap_or_default();
                tracing::info!(
                    event = events::VERIFICATION_SCRATCH,
                    "nothing is restored here: {why}"
                );
            }
            said = why;
            self.board.send_if_modified(|board| {
                let known = &mut board.status.details.verification.room;
                let changed = *known != room;
                *known = room;
                changed
            });
            tokio::time::sleep(MEASURE).await;
        }
    }

    /// Removes what a scratch Qdrant left that died with us.
    async fn clear(&self) {
        let site = self.site.clone();
        let cleared = tokio::task::spawn_blocking(move || site.clear()).await;
        match cleared {
            Ok(Ok(false)) => {}
            Ok(Ok(true)) => {
                tracing::info!(
                    event = events::VERIFICATION_SCRATCH,
                    "what an earlier one left was removed"
                );
            }
            Ok(Err(why)) => tracing::warn!(event = events::VERIFICATION_SCRATCH, "{}", chain(&why)),
            Err(why) => tracing::warn!(event = events::VERIFICATION_SCRATCH, "{}", chain(&why)),
        }
    }
}

fn answer(done: Result<()>) -> VerificationProgress {
    match done {
        Ok(()) => VerificationProgress::Recorded,
        Err(why) => VerificationProgress::Nothing(format!("{why:#}")),
    }
}

fn file_of<'a>(
    manifest: &'a BackupManifest,
    work: &Verification,
) -> Result<(&'a CollectionEntry, &'a FileEntry)> {
    let Verification::Restore {
        backup,
        index,
        shard,
    } = work
    else {
        bail!("it names no file");
    };
    let there = manifest
        .collections
        .iter()
        .find(|there| there.index == *index);
    let found = there.and_then(|there| {
        let file = there.files.iter().find(|file| file.shard == *shard)?;
        Some((there, file))
    });
    found.with_context(|| format!("backup {backup} has no file of shard {shard} of {index}"))
}

fn tell(manifest: &BackupManifest, record: &VerificationRecord) {
    let (backup, level) = (record.backup, record.level);
    for checked in &record.checked {
        if let Some(wrong) = &checked.wrong {
            let there = manifest
                .collections
                .iter()
                .find(|there| there.index == checked.index);
            let name = there.map_or("", |there| there.name.0.as_str());
            let shard = checked.shard;
            tracing::error!(
                event = events::VERIFICATION_FAILED,
                "backup {backup}, shard {shard} of {name}, {level}: {wrong}"
            );
        }
    }
    let good = record.checked.iter().filter(|c| c.wrong.is_none()).count();
    let files = record.checked.len();
    tracing::info!(
        event = events::VERIFICATION_DONE,
        "backup {backup}, {level}: {good} of {files} files are good"
    );
}
