//! Runs the verifications that the leader assigns to this task, one at a time, and reports their progress.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use planner::backup::write_log::upkeep::file_that_tests_the_log;
use planner::ids::TaskId;
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{
    BackupManifest, FORMAT, FileVerificationResult, ManifestCollection, ManifestSnapshotEntry,
    VerificationLevel, VerificationRecord,
};
use planner::records::verification::{
    AssignmentProgress, Verification, VerificationAssignment, VerificationProgress,
};
use planner::verify::capacity::{largest_restorable_file, test_restore_memory_limit};
use planner::verify::plan::VerifiableBackup;
use planner::verify::samples::TestRestoreVerdict;
use qdrant_api::Client;
use tokio::sync::watch as channel;

use super::Dependencies;
use super::capacity;
use super::read::{check_and_confirm_failure, read_backup_files, records_per_level};
use super::restore::{TestRestore, TestRestoreOutcome};
use super::scratch::{ScratchQdrant, ScratchQdrantCommand};
use super::scratch_folder::ScratchFolder;
use super::write_log::LogVerdict;
use crate::backup::BackupStore;
use crate::backup::check_files::ManifestShardFile;
use crate::backup::throttle::ReadThrottle;
use crate::backup::worker::BackupAssignment;
use crate::clock::now_utc;
use crate::events;
use crate::log::error_chain;
use crate::runtime::status::SharedState;
use crate::store::CreateOutcome;

/// The interval at which free disk and memory are measured.
const MEASURE_INTERVAL: Duration = Duration::from_secs(20);
/// The reported capacity is rounded down to a multiple of this, so that small fluctuations do not change the report.
const CAPACITY_STEP: u64 = 64 << 20;
/// The maximum number of attempts to name a verification record. The name is a timestamp, and if it is taken, the next
/// second is tried.
const NAME_ATTEMPTS: u64 = 5;

/// How far one temporary Qdrant has brought a test restore.
enum RestoreStep {
    Recorded,
    /// The file needs a load of its own, in a new Qdrant: whatever the log did to this one says nothing about the file.
    OnlyLogTested(Result<LogVerdict>),
}

/// Runs the verifications assigned to this task.
pub(crate) struct VerificationWorker {
    backup_store: BackupStore,
    /// The client for the local Qdrant.
    client: Client,
    task: TaskId,
    shared_state: channel::Sender<SharedState>,
    /// The running backup, if any. Verification reads slow down while a backup runs.
    calls: channel::Receiver<Option<BackupAssignment>>,
    scratch_folder: ScratchFolder,
    program: ScratchQdrantCommand,
    /// How long after its verification a repository chunk is skipped instead of being read again.
    chunk_again: Duration,
}

impl VerificationWorker {
    pub(crate) fn new(
        parts: Dependencies,
        scratch_folder: ScratchFolder,
        program: ScratchQdrantCommand,
        chunk_again: Duration,
    ) -> Self {
        let Dependencies {
            backup_store,
            client,
            task,
            shared_state,
            running_backup: calls,
        } = parts;
        Self {
            backup_store,
            client,
            task,
            shared_state,
            calls,
            scratch_folder,
            program,
            chunk_again,
        }
    }

    /// Runs assigned verifications one after another, until the reconcile loop stops.
    pub(crate) async fn run(self, orders: channel::Receiver<Option<VerificationAssignment>>) {
        self.clear().await;
        tokio::select! {
            () = self.run_orders(orders) => {}
            () = self.measure() => {}
        }
    }

    async fn run_orders(&self, mut orders: channel::Receiver<Option<VerificationAssignment>>) {
        let mut done = None;
        loop {
            let order = orders.borrow_and_update().clone();
            let withdrawn = async {
                let same = |now: &Option<VerificationAssignment>| *now == order;
                orders.wait_for(|now| !same(now)).await.map(drop)
            };
            let Some(own) = order.clone().filter(|order| done.as_ref() != Some(order)) else {
                if withdrawn.await.is_err() {
                    return;
                }
                continue;
            };
            self.report(&own, VerificationProgress::Working);
            let progress = self.run_order(&own, withdrawn).await;
            if let VerificationProgress::Inconclusive(why) = &progress {
                tracing::info!(
                    event = events::VERIFICATION_WAITS,
                    "Verification ended without a result: {}: {why}",
                    own.verification
                );
            }
            self.report(&own, progress);
            done = Some(own);
        }
    }

    /// Runs one verification. `withdrawn` completes when the leader withdraws the assignment.
    async fn run_order<T>(
        &self,
        order: &VerificationAssignment,
        withdrawn: impl Future<Output = T>,
    ) -> VerificationProgress {
        let cancelled = || VerificationProgress::Inconclusive("cancelled by the leader".to_owned());
        tokio::pin!(withdrawn);
        match &order.verification {
            Verification::ReadAllFiles { .. } => tokio::select! {
                done = self.read(order) => answer(done),
                _ = &mut withdrawn => cancelled(),
            },
            Verification::TestRestore { .. } => {
                let mut log = None;
                loop {
                    // Do not cancel the startup of the temporary Qdrant, because a half-started process could not be
                    // cleaned up.
                    let scratch = ScratchQdrant::start(&self.scratch_folder, &self.program).await;
                    let scratch = match scratch {
                        Ok(scratch) => scratch,
                        Err(why) => return VerificationProgress::Inconclusive(error_chain(&why)),
                    };
                    let step = tokio::select! {
                        biased;
                        _ = &mut withdrawn => None,
                        step = self.restore(order, &scratch, log.take()) => Some(step),
                    };
                    // Stop the temporary Qdrant and remove its directory, whatever the outcome.
                    if let Err(why) = scratch.kill_and_remove().await {
                        tracing::warn!(
                            event = events::VERIFICATION_SCRATCH,
                            "{}",
                            error_chain(&why)
                        );
                    }
                    match step {
                        None => return cancelled(),
                        Some(Ok(RestoreStep::OnlyLogTested(tested))) => log = Some(tested),
                        Some(Ok(RestoreStep::Recorded)) => return answer(Ok(())),
                        Some(Err(why)) => return answer(Err(why)),
                    }
                }
            }
        }
    }

    /// Verifies a backup by reading all its files (levels `l0` and `l1`).
    async fn read(&self, order: &VerificationAssignment) -> Result<()> {
        let manifest = self
            .backup_store
            .require_manifest(order.verification.backup())
            .await?;
        let qdrant = self.client.version().await?;
        let known = self.known(&manifest).await?;
        let bytes = known.files.iter().map(|file| file.bytes).sum();
        let mut throttle = ReadThrottle::rate_limited(self.calls.clone(), bytes);
        let reading = read_backup_files(
            &self.backup_store,
            &manifest,
            &known,
            self.chunk_again,
            &mut throttle,
        )
        .await;
        let of = |level, checked| self.record(&manifest, level, &qdrant, checked);
        for record in records_per_level(reading.checked_files, of) {
            self.put(&manifest, &known, record).await?;
        }
        match reading.unreadable.first() {
            None => Ok(()),
            Some(first) => {
                let all = reading.unreadable.len();
                Err(anyhow!("{first} (unchecked in total: {all})"))
            }
        }
    }

    /// Test-restores one shard file of a backup into a temporary Qdrant (level `l2`). `log` is the result of an earlier
    /// step.
    async fn restore(
        &self,
        order: &VerificationAssignment,
        scratch: &ScratchQdrant,
        mut log: Option<Result<LogVerdict>>,
    ) -> Result<RestoreStep> {
        let manifest = self
            .backup_store
            .require_manifest(order.verification.backup())
            .await?;
        let (collection, file) = file_of(&manifest, &order.verification)?;
        let known = self.known(&manifest).await?;
        let listed = ManifestShardFile {
            backup: manifest.backup,
            collection,
            file,
        };
        let room = capacity::test_restore_room(&self.scratch_folder)?;
        let capacity = largest_restorable_file(room);
        if file.bytes > capacity {
            bail!(
                "the shard has {} bytes, but this node can test-restore at most {capacity}",
                file.bytes
            );
        }
        let mut throttle = ReadThrottle::rate_limited(self.calls.clone(), file.bytes);
        let qdrant = scratch.client().version().await?;
        let limit = test_restore_memory_limit(capacity::free_memory()?);
        let mut test = TestRestore {
            store: &self.backup_store,
            scratch,
            room,
            throttle: &mut throttle,
        };
        let restored = if log.is_none() && file_that_tests_the_log(&manifest) == Some(file) {
            match within_memory(scratch, limit, test.test_log(&manifest, listed)).await {
                Ok(tested) if tested.has_file_passed => log = Some(Ok(tested.verdict)),
                tested => return Ok(RestoreStep::OnlyLogTested(tested.map(|it| it.verdict))),
            }
            TestRestoreOutcome::ComparedWithSamples(TestRestoreVerdict::Matches)
        } else {
            within_memory(scratch, limit, test.run(&manifest, listed)).await?
        };
        let has_passed = matches!(
            restored,
            TestRestoreOutcome::ComparedWithSamples(TestRestoreVerdict::Matches)
        );
        let (level, corruption) = match restored {
            TestRestoreOutcome::ComparedWithSamples(TestRestoreVerdict::Matches) => {
                (VerificationLevel::L2, None)
            }
            TestRestoreOutcome::ComparedWithSamples(TestRestoreVerdict::Differs(why)) => {
                (VerificationLevel::L2, Some(why))
            }
            TestRestoreOutcome::ComparedWithSamples(TestRestoreVerdict::Inconclusive(why)) => {
                bail!(why)
            }
            TestRestoreOutcome::StoredDataCorrupt => {
                check_and_confirm_failure(&self.backup_store, listed, None, &mut throttle).await?
            }
        };
        let checked = vec![FileVerificationResult {
            collection_index: collection.directory_index,
            shard: file.shard,
            corruption,
        }];
        let record = self.record(&manifest, level, &qdrant, checked);
        self.put(&manifest, &known, record).await?;
        if let Some(log) = log.filter(|_| has_passed) {
            let what = format!("shard {} of {}", file.shard, collection.name);
            self.report_log_test((&what, manifest.backup), log);
        }
        Ok(RestoreStep::Recorded)
    }

    /// A difference raises an alarm, but says nothing about the backup.
    fn report_log_test(&self, (what, backup): (&str, BackupId), tested: Result<LogVerdict>) {
        let failure = match tested {
            Ok(LogVerdict::NotCovered) => {
                return tracing::info!(
                    event = events::VERIFICATION_WAITS,
                    "The write log is not tested after {what} in backup {backup}: it is off, does not span up to a later backup, \
                     or the shard is too large"
                );
            }
            Err(why) => {
                let event = events::VERIFICATION_WAITS;
                return tracing::info!(
                    event,
                    "Cannot test the write log after {what} in backup {backup}: {why:#}"
                );
            }
            Ok(LogVerdict::Matches(next)) => {
                tracing::info!(
                    event = events::VERIFICATION_DONE,
                    "The write log leads to {what} in backup {next}"
                );
                None
            }
            Ok(LogVerdict::Differs(next, why)) => {
                let text = format!("the write log does not lead to {what} in backup {next}: {why}");
                tracing::error!(event = events::VERIFICATION_FAILED, "{text}");
                Some((std::time::Instant::now(), text))
            }
        };
        self.shared_state
            .send_modify(|it| it.status.write_log.failed_test = failure);
    }

    /// Loads the backup's earlier verification records.
    async fn known(&self, manifest: &BackupManifest) -> Result<VerifiableBackup> {
        match self
            .backup_store
            .read_all_records(manifest.backup)
            .await
            .verifications
        {
            Observed::Known(records) => Ok(VerifiableBackup::from_manifest(manifest, records)),
            Observed::Unknown(why) => Err(anyhow!(why)),
        }
    }

    fn record(
        &self,
        manifest: &BackupManifest,
        level: VerificationLevel,
        qdrant: &str,
        checked_files: Vec<FileVerificationResult>,
    ) -> VerificationRecord {
        VerificationRecord {
            format: FORMAT,
            backup: manifest.backup,
            level,
            // A placeholder: `put` sets the real time just before it writes the record.
            finished_at: manifest.ended,
            task: self.task.clone(),
            qdrant_version: qdrant.to_owned(),
            checked_files,
        }
    }

    /// Stores a verification record in the backup's directory, unless the backup is being deleted.
    async fn put(
        &self,
        manifest: &BackupManifest,
        known: &VerifiableBackup,
        mut record: VerificationRecord,
    ) -> Result<()> {
        ensure!(
            self.backup_store
                .deletion_reason(manifest.backup)
                .await?
                .is_none(),
            "the backup is being deleted"
        );
        let earliest =
            known.next_record_time(&record, now_utc().context("system time is out of range")?);
        for seconds in 0..NAME_ATTEMPTS {
            record.finished_at = earliest.plus(Duration::from_secs(seconds));
            match self.backup_store.create_record(&record).await {
                Ok(CreateOutcome::OursStored) => {
                    log_result(manifest, &record);
                    return Ok(());
                }
                // Another record of this level already has this timestamp.
                Ok(CreateOutcome::OtherExists(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(anyhow!(
            "cannot store the verification record: every timestamp tried is already in use"
        ))
    }

    fn report(&self, order: &VerificationAssignment, progress: VerificationProgress) {
        let answer = AssignmentProgress {
            assignment: order.clone(),
            progress,
        };
        self.shared_state.send_modify(|shared_state| {
            shared_state
                .status
                .details
                .verification
                .own_assignment_progress = Some(answer);
        });
    }

    /// Periodically measures the largest file that this task can test-restore, and publishes changes.
    async fn measure(&self) {
        let mut last_logged = None;
        loop {
            let scratch_folder = self.scratch_folder.clone();
            let measured = tokio::task::spawn_blocking(move || {
                capacity::test_restore_room(&scratch_folder).map(largest_restorable_file)
            })
            .await;
            let measured = measured.map_err(anyhow::Error::from);
            let (capacity, why) = match measured.and_then(|capacity| capacity) {
                Ok(capacity) => (capacity / CAPACITY_STEP * CAPACITY_STEP, None),
                Err(why) => (0, Some(format!("{why:#}"))),
            };
            if why.is_some() && why != last_logged {
                let why = why.as_deref().unwrap_or_default();
                tracing::info!(
                    event = events::VERIFICATION_SCRATCH,
                    "This node cannot run test restores: {why}"
                );
            }
            last_logged = why;
            self.shared_state.send_if_modified(|shared_state| {
                let known = &mut shared_state
                    .status
                    .details
                    .verification
                    .max_test_restore_bytes;
                let changed = *known != capacity;
                *known = capacity;
                changed
            });
            tokio::time::sleep(MEASURE_INTERVAL).await;
        }
    }

    /// Removes the directory of a test restore that was running when the entrypoint last exited.
    async fn clear(&self) {
        let scratch_folder = self.scratch_folder.clone();
        let cleared = tokio::task::spawn_blocking(move || scratch_folder.remove_if_exists()).await;
        match cleared {
            Ok(Ok(false)) => {}
            Ok(Ok(true)) => {
                tracing::info!(
                    event = events::VERIFICATION_SCRATCH,
                    "Removed the directory left over from an earlier test restore"
                );
            }
            Ok(Err(why)) => tracing::warn!(
                event = events::VERIFICATION_SCRATCH,
                "{}",
                error_chain(&why)
            ),
            Err(why) => tracing::warn!(
                event = events::VERIFICATION_SCRATCH,
                "{}",
                error_chain(&why)
            ),
        }
    }
}

/// Ends `work` once the temporary Qdrant uses more than `limit` bytes of memory.
async fn within_memory<T>(
    scratch: &ScratchQdrant,
    limit: u64,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    tokio::select! {
        biased;
        done = work => done,
        above = capacity::wait_until_memory_exceeds(scratch.pid(), limit) => {
            above.map_err(|why| anyhow!("{why:#}{}", scratch.last_log_line_suffix()))?;
            bail!("the temporary Qdrant used for test restores needs more than {} MiB, half of the free \
                memory", limit >> 20);
        }
    }
}

fn answer(done: Result<()>) -> VerificationProgress {
    match done {
        Ok(()) => VerificationProgress::ResultStored,
        Err(why) => VerificationProgress::Inconclusive(format!("{why:#}")),
    }
}

fn file_of<'a>(
    manifest: &'a BackupManifest,
    work: &Verification,
) -> Result<(&'a ManifestCollection, &'a ManifestSnapshotEntry)> {
    let Verification::TestRestore {
        backup,
        index,
        shard,
    } = work
    else {
        bail!("the verification is not a test restore");
    };
    let collection = manifest
        .collections
        .iter()
        .find(|collection| collection.directory_index == *index);
    let found = collection.and_then(|collection| {
        let file = collection.files.iter().find(|file| file.shard == *shard)?;
        Some((collection, file))
    });
    found.with_context(|| {
        format!("backup {backup} has no file for shard {shard} of collection {index}")
    })
}

fn log_result(manifest: &BackupManifest, record: &VerificationRecord) {
    let (backup, level) = (record.backup, record.level);
    for checked in &record.checked_files {
        if let Some(wrong) = &checked.corruption {
            let collection = manifest
                .collections
                .iter()
                .find(|collection| collection.directory_index == checked.collection_index);
            let name = collection.map_or("", |collection| collection.name.0.as_str());
            let shard = checked.shard;
            tracing::error!(
                event = events::VERIFICATION_FAILED,
                "Backup {backup} failed {level} verification in shard {shard} of {name}: {wrong}"
            );
        }
    }
    let good = record
        .checked_files
        .iter()
        .filter(|c| c.corruption.is_none())
        .count();
    let files = record.checked_files.len();
    tracing::info!(
        event = events::VERIFICATION_DONE,
        "Verified backup {backup} at level {level}: {good} of {files} files are good"
    );
}
