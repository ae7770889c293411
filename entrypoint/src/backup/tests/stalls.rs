//! Tests what the backup and verification jobs report to the job driver.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use planner::backup::prune::retention::RetentionSettings;
use planner::backup::schedule::Interval;
use planner::verify::plan::VerificationIntervals;
use qdrant_api::Client;
use tokio::sync::watch;

use super::{Bench, LONG, bench, sample};
use crate::api::control_port::tests::shared_status;
use crate::backup::scheduler::{BackupScheduler, Settings};
use crate::restore::tests::accepting_loss::{leader, qdrant};
use crate::runtime::leader::tests::alarm_after_running;
use crate::runtime::leader::{LeaderContext, LeaderJob};
use crate::verify::scheduler::VerificationScheduler;

/// The jobs of a leader, which are due at every step.
fn jobs(bench: &Bench, client: &Client) -> (BackupScheduler, VerificationScheduler) {
    let (mut status, source) = (shared_status(), sample::manifest().provenance);
    status.status.store_id = Some(source.store_id);
    status.status.generation = Some(source.generation);
    let status = watch::channel(status).0;
    let (_, leadership) = watch::channel(Some(LeaderContext {
        may_be_restoring: false,
        ..leader()
    }));
    let settings = Settings {
        retention: RetentionSettings {
            backup_interval: Interval::new(Duration::from_secs(1)).unwrap(),
            ..RetentionSettings::default()
        },
        task: "task-1".into(),
        storage_dir: bench.dir.path().to_owned(),
        final_backup_time_limit: LONG,
    };
    let store = || bench.backup_store.clone();
    let backups = BackupScheduler::new(
        settings,
        client.clone(),
        store(),
        status.clone(),
        leadership.clone(),
    );
    let pace = VerificationIntervals::from_pause(Duration::ZERO);
    let verifications =
        VerificationScheduler::new(pace, client.clone(), store(), status, leadership);
    (backups, verifications)
}

/// Runs one step, and returns the work that has made no progress.
async fn without_progress(job: &mut impl LeaderJob) -> Vec<String> {
    job.step().await;
    let due = job.due();
    let all = due
        .iter()
        .map(|due| due.to_due_work("test", Instant::now()));
    let waiting = all.filter(|due| due.idle_for.is_none());
    waiting.map(|due| due.work_id.to_owned()).collect()
}

#[tokio::test]
async fn having_nothing_to_do_counts_as_progress() {
    let (bench, client) = (bench(LONG), qdrant(&[]).await.client);
    let (mut backups, mut verifications) = jobs(&bench, &client);
    assert_eq!(without_progress(&mut backups).await, [""; 0]);
    assert_eq!(without_progress(&mut verifications).await, [""; 0]);
}

#[tokio::test]
async fn a_backup_and_a_prune_stay_due_until_they_succeed() {
    let client = qdrant(&[("notes", Some(1))]).await.client;
    let bench = bench(LONG);
    let (mut backups, _) = jobs(&bench, &client);
    assert_eq!(
        without_progress(&mut backups).await,
        ["the next backup", "pruning the restic repository"]
    );
}

#[tokio::test(start_paused = true)]
async fn jobs_whose_qdrant_never_responds_raise_the_alarm_with_their_error() {
    let (bench, unresponsive) = (bench(LONG), TcpListener::bind("127.0.0.1:0").unwrap());
    let base = unresponsive.local_addr().unwrap().try_into().unwrap();
    let client = Client::new(base, None, Duration::from_secs(600)).unwrap();
    let (backups, verifications) = jobs(&bench, &client);
    for (text, work) in [
        (alarm_after_running(backups, 61).await, "the next backup"),
        (
            alarm_after_running(verifications, 31).await,
            "the next verification",
        ),
    ] {
        let text = text.unwrap();
        assert!(text.contains(work) && text.contains("metadata"), "{text}");
    }
}
