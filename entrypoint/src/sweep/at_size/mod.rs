//! Runs each operation with shards of 1, 50 and 250 GB on the slowest disks of Fargate, under the usual schedule.
//!
//! Work that makes progress, or waits its turn behind work that does, must never be timed out, and no attempt may start
//! from nothing twice. So each operation must succeed, no backup may be aborted or incomplete, and no segment may be
//! moved again. The store takes no time of its own, and test restores do not run, because they need a process.

mod hardware;
mod routes;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use axum::http::Method;
use planner::backup::create::beside_restore::was_being_replaced;
use planner::backup::folder::RecordRead;
use planner::records::backup::{BackupManifest, VerificationLevel};
use planner::records::{OperationKind, OperationPhase};
use serde_json::{Value, json};

pub(super) use self::hardware::Hardware;
use self::hardware::{Holder, WEIGHT};
use super::case::{COPY, Case, Operation};
use super::cluster::Cluster;
use super::data::{self, NOTES, Version};
use super::network::CONTROL;
use super::task::Task;
use super::upload::HALVES;
use crate::clock;
use crate::qdrant::standins::directory;

const GIGABYTES: [u64; 3] = [1, 50, 250];
/// How long an operation may take.
pub(super) const LONGEST_WAIT: Duration = Duration::from_secs(24 * 3600);

/// A cluster with large shards, whose disks take no time yet.
struct Run<'a> {
    case: &'a Case<'a>,
    cluster: Arc<Cluster>,
    hardware: Arc<Hardware>,
}

/// Runs `test` at each size. With `recovers`, all tasks are then lost, and the next ones must serve that version.
fn at_each_size(test: impl AsyncFn(&Run<'_>) -> Result<()>, recovers: Option<Version>) {
    let prepared = directory();
    let sources = data::prepare(prepared.path());
    let mut failures = Vec::new();
    for gigabytes in GIGABYTES {
        let root = directory();
        data::copy(prepared.path(), root.path());
        let case = Case {
            operation: Operation::Backup,
            fault: None,
            root: root.path(),
            sources,
            script: Arc::default(),
            told: Default::default(),
        };
        let mut result = generation(&case, 1, gigabytes, &test);
        if let (Ok(()), Some(version)) = (&result, recovers) {
            result = generation(&case, 2, gigabytes, async |run: &Run<'_>| {
                run.recover(version).await
            });
        }
        if let Err(why) = result {
            print!("{}", case.script.trace());
            failures.push(format!("at {gigabytes} GB: {why:#}"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

fn generation(
    case: &Case<'_>,
    number: u64,
    gigabytes: u64,
    test: impl AsyncFn(&Run<'_>) -> Result<()>,
) -> Result<()> {
    clock::simulated::run(format!("2026-03-0{number}T11:01:00Z").parse()?, async {
        clock::simulated::set_weight(WEIGHT);
        let (hardware, script) = (Hardware::new(gigabytes), Arc::clone(&case.script));
        let cluster =
            Cluster::start_on(Some(Arc::clone(&hardware)), case.root, number, script).await;
        test(&Run {
            case,
            cluster,
            hardware,
        })
        .await
    })
}

impl Run<'_> {
    fn root(&self) -> &Path {
        self.case.root
    }

    /// From now on the disks take their time, and the next backup finds its replica taken by `holder`.
    fn begin(&self, holder: Option<Holder>) {
        let mut state = self.hardware.state();
        (state.is_timed, state.next_holder) = (true, holder);
    }

    async fn ask(&self, path: &str, mut body: Value) -> Result<()> {
        body["owner"] = "ann".into();
        let (code, answer) = self
            .cluster
            .request((2, CONTROL), Method::POST, path, body)
            .await;
        ensure!(code < 300, "{path} gets {code} {answer}");
        Ok(())
    }

    async fn back_up(&self) -> Result<()> {
        self.ask("/v1/backups", json!({})).await?;
        self.cluster.settle().await
    }

    async fn restore(&self, request: Value) -> Result<()> {
        self.ask("/v1/restores", request).await?;
        self.cluster.settle().await
    }

    /// The newest backup. Fails if any backup has been aborted or is incomplete, or any request has failed.
    async fn ensure_nothing_failed(&self) -> Result<BackupManifest> {
        for record in Cluster::operations(&self.cluster.tasks[0]) {
            ensure!(
                record.phase == OperationPhase::Finished,
                "a request has failed: {}",
                record.outcome
            );
        }
        let (store, mut newest) = (&self.cluster.tasks[0].store, None);
        for backup in store.list_backup_ids().await? {
            let aborted = store.deletion_reason(backup).await?;
            ensure!(
                aborted.is_none(),
                "backup {backup} was aborted: {aborted:?}"
            );
            if let RecordRead::Valid(mut manifest) = store.read_manifest(backup).await {
                // Between its deletion and the end of its restore, a collection has nothing to back up.
                manifest.collections.retain(|it| !was_being_replaced(it));
                let missing = crate::backup::run::incomplete_collection_messages(&manifest);
                ensure!(
                    missing.is_empty(),
                    "backup {backup} is incomplete: {missing:?}"
                );
                newest = Some(manifest);
            }
        }
        newest.context("there is no backup")
    }

    /// A scheduled backup may read a few old segments again.
    fn ensure_segments_were_read_once(&self) -> Result<()> {
        let state = self.hardware.state();
        let again = state.streamed.values().filter(|times| **times > 1).count();
        ensure!(
            again * 3 <= state.streamed.len(),
            "{again} of {} segments were read again",
            state.streamed.len()
        );
        Ok(())
    }

    fn ensure_downloads_per_task(&self, most: usize) -> Result<()> {
        let downloads = self.hardware.state().downloads.clone();
        ensure!(
            !downloads.is_empty() && downloads.values().all(|it| *it <= most),
            "the tasks have begun these downloads: {downloads:?}"
        );
        Ok(())
    }

    async fn ensure_serves(&self, name: &str, version: Version) -> Result<()> {
        let served = self.cluster.version_of(name).await?;
        ensure!(served == Some(version), "{name} serves {served:?}");
        Ok(())
    }

    async fn recover(&self, version: Version) -> Result<()> {
        self.begin(None);
        let is_recovered = || {
            let status = &self.cluster.tasks[0].state.borrow().status;
            assert_eq!(status.restore.alarm, None);
            !self.cluster.is_recovering(&self.cluster.tasks[0])
        };
        self.cluster.until("the recovery", is_recovered).await?;
        self.ensure_downloads_per_task(1)?;
        self.ensure_serves(NOTES, version).await
    }

    /// The task that has backed up [`NOTES`].
    fn source(manifest: &BackupManifest) -> u8 {
        let notes = manifest.collections.iter().find(|it| it.name.0 == NOTES);
        notes.unwrap().files[0].source_peer.0.try_into().unwrap()
    }
}

/// The second request waits for the first backup.
async fn first_backup_behind(run: &Run<'_>, holder: Holder) -> Result<()> {
    run.begin(Some(holder));
    run.ask("/v1/backups", json!({})).await?;
    run.back_up().await?;
    run.ensure_nothing_failed().await?;
    run.ensure_segments_were_read_once()
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_first_backup_behind_a_transfer_and_a_total_loss() {
    let test = async |run: &Run<'_>| first_backup_behind(run, Holder::Transfer).await;
    at_each_size(test, Some(Version::Live));
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_first_backup_behind_the_snapshot_of_a_client() {
    at_each_size(
        async |run| first_backup_behind(run, Holder::ClientSnapshot).await,
        None,
    );
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_backup_gives_up_a_stream_that_never_begins() {
    let test = async |run: &Run<'_>| {
        run.hardware.state().next_holder = Some(Holder::Stuck);
        run.back_up().await?;
        run.back_up().await?;
        let records = Cluster::operations(&run.cluster.tasks[0]);
        let has = |phase| {
            records
                .iter()
                .any(|it| it.phase == phase && it.requested_at >= run.case.sources.time)
        };
        ensure!(
            has(OperationPhase::Failed) && has(OperationPhase::Finished),
            "{records:?}"
        );
        Ok(())
    };
    at_each_size(test, None);
}

#[test]
fn a_backup_whose_streams_break_resumes() {
    let test = async |run: &Run<'_>| {
        run.hardware.state().breaks_after = Some(20);
        let attempts = 2 * GIGABYTES[2].div_ceil(20);
        for _ in 0..attempts {
            run.back_up().await?;
            let mut records = Cluster::operations(&run.cluster.tasks[0]);
            records.retain(|it| it.requested_at >= run.case.sources.time);
            if records
                .iter()
                .any(|it| it.phase == OperationPhase::Finished)
            {
                return run.ensure_segments_were_read_once();
            }
        }
        anyhow::bail!("{attempts} attempts have not completed a backup")
    };
    at_each_size(test, None);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_new_leader_finishes_a_long_backup() {
    let test = async |run: &Run<'_>| {
        run.begin(None);
        run.ask("/v1/backups", json!({})).await?;
        tokio::time::sleep(run.hardware.time_for_shard() * 9 / 10).await;
        run.cluster.tasks[2].qdrant.campaign();
        run.cluster.settle().await?;
        run.ensure_nothing_failed().await?;
        run.ensure_segments_were_read_once()
    };
    at_each_size(test, None);
}

/// It has seconds, so it cannot wait. Repairs leave its source alone.
#[test]
fn a_final_backup_beside_a_transfer() {
    let test = async |run: &Run<'_>| {
        run.back_up().await?;
        let other = Run::source(&run.ensure_nothing_failed().await?) % 3 + 1;
        run.cluster.write(NOTES, Version::Logged).await?;
        run.begin(None);
        run.hardware
            .hold((other, NOTES.to_owned(), 0), Holder::Transfer)
            .await;
        ensure!(run.cluster.stop().await, "there is no final backup");
        run.ensure_segments_were_read_once()
    };
    at_each_size(test, None);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_verification_beside_long_backups() {
    let test = async |run: &Run<'_>| {
        run.back_up().await?;
        let backup = run.ensure_nothing_failed().await?.backup;
        run.begin(Some(Holder::Transfer));
        let _verifiers: Vec<_> = run.cluster.tasks.iter().map(Task::verify).collect();
        let is_verified = || {
            let status = &run.cluster.tasks[0].state.borrow().status.verification;
            assert!(
                !status.wait_reason.contains("without a result"),
                "{}",
                status.wait_reason
            );
            let passed = status.time_since_verified.as_ref();
            passed.and_then(|it| it.newest_passed_by_level.get(&VerificationLevel::L1))
                >= Some(&backup)
        };
        run.cluster.until("the verification", is_verified).await
    };
    at_each_size(test, None);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_restore_under_another_name() {
    let test = async |run: &Run<'_>| {
        run.back_up().await?;
        run.begin(Some(Holder::Transfer));
        run.restore(json!({"collection": NOTES, "as": COPY}))
            .await?;
        run.ensure_nothing_failed().await?;
        run.ensure_downloads_per_task(1)?;
        run.ensure_serves(COPY, Version::Live).await
    };
    at_each_size(test, None);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_restore_that_keeps_the_name() {
    let test = async |run: &Run<'_>| {
        run.back_up().await?;
        let backup = run.ensure_nothing_failed().await?.backup;
        run.begin(Some(Holder::Transfer));
        run.restore(
            json!({"collection": NOTES, "replace": true, "keep_name": true, "set": backup}),
        )
        .await?;
        run.ensure_nothing_failed().await?;
        run.ensure_downloads_per_task(1)?;
        run.ensure_serves(NOTES, Version::Live).await
    };
    at_each_size(test, None);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_restore_of_a_lost_shard() {
    let test = async |run: &Run<'_>| {
        run.back_up().await?;
        run.cluster.lose_shards(run.root(), &[(NOTES, 0)]).await?;
        run.begin(None);
        run.restore(json!({"collection": NOTES, "set": null}))
            .await?;
        run.ensure_downloads_per_task(1)?;
        let points = run.cluster.only_replica(NOTES, 0).await?;
        ensure!(
            points.map(|it| it.len()) == Some(Version::Live as usize),
            "the shard is not back"
        );
        Ok(())
    };
    at_each_size(test, None);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn an_upload() {
    let test = async |run: &Run<'_>| {
        let file = run.cluster.prepare_upload(&[0, 1]).await?;
        run.back_up().await?;
        run.begin(Some(Holder::Transfer));
        run.case.upload(&run.cluster, &file).await?;
        let outcome = run.case.told.lock().unwrap().outcome;
        ensure!(outcome == Some(200), "its client gets {outcome:?}");
        run.ensure_downloads_per_task(2)?;
        let records = Cluster::operations(&run.cluster.tasks[0]);
        let restores = records
            .iter()
            .filter(|it| matches!(it.kind, OperationKind::Restore(_)));
        ensure!(restores.count() == 1, "{records:?}");
        ensure!(
            run.cluster.uploaded_shards(HALVES).await? == [0, 1],
            "it is not restored"
        );
        Ok(())
    };
    at_each_size(test, None);
}
