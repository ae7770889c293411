//! Tests the state that the scheduler keeps from one backup to the next.

use std::net::TcpListener;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt as _;
use planner::backup::prune::retention::RetentionSettings;
use planner::records::backup::BackupScope;
use qdrant_api::Client;
use tokio::sync::watch as channel;
use tokio::time::Instant;

use super::create::RunningBackup;
use super::{BackupScheduler, ClusterContext, FINAL_BACKUP_TOO_SLOW, Settings};
use crate::api::control_port::tests::shared_status;
use crate::backup::catalog::BackupCatalog;
use crate::backup::tests::{Bench, LONG, bench, sample};
use crate::runtime::leader::LeaderJob as _;

const STOP_LEAVES: Duration = Duration::from_secs(100);

/// A scheduler whose task is not the leader, so it cannot plan a backup.
struct Fixture {
    scheduler: BackupScheduler,
    _store: Bench,
    _qdrant: TcpListener,
}

fn fixture() -> Fixture {
    let store = bench(LONG);
    let qdrant = TcpListener::bind("127.0.0.1:0").unwrap();
    let base = qdrant.local_addr().unwrap().try_into().unwrap();
    let settings = Settings {
        retention: RetentionSettings::default(),
        task: "task-1".into(),
        storage_dir: store.dir.path().to_owned(),
        final_backup_time_limit: STOP_LEAVES,
    };
    let scheduler = BackupScheduler::new(
        settings,
        Client::new(base, None, LONG).unwrap(),
        store.backup_store.clone(),
        channel::channel(shared_status()).0,
        channel::channel(None).1,
    );
    Fixture {
        scheduler,
        _store: store,
        _qdrant: qdrant,
    }
}

#[tokio::test]
async fn a_repetition_stays_due_if_planning_fails() {
    let mut fixture = fixture();
    let scheduler = &mut fixture.scheduler;
    let (failed, catalog) = (sample::manifest(), BackupCatalog::default());
    let waited = scheduler
        .settings
        .retention
        .backup_interval
        .max_start_delay()
        / 4;
    scheduler.to_repeat = Some((failed.backup, Instant::now().checked_sub(waited).unwrap()));
    let now = failed.ended.plus(waited);
    let cluster = ClusterContext {
        store: failed.provenance.store_id,
        generation: failed.provenance.generation,
        qdrant: failed.provenance.qdrant_version,
    };
    let backup = scheduler.due_backup_retry(&catalog, now).unwrap();
    let begun = scheduler
        .begin_backup(backup, None, now, &cluster, &catalog)
        .await;
    assert!(begun.is_err());
    assert!(scheduler.due_backup_retry(&catalog, now).is_some());
}

#[tokio::test]
async fn an_adopted_backup_is_announced_only_in_its_own_generation() {
    let mut fixture = fixture();
    let (scheduler, plan) = (&mut fixture.scheduler, sample::plan(1));
    let source = plan.provenance.clone();
    let mut cluster = ClusterContext {
        store: source.store_id,
        generation: source.generation,
        qdrant: source.qdrant_version,
    };
    for expected in [Some(plan.backup), None] {
        let adopted = RunningBackup::adopt(&plan, &BackupCatalog::default(), &cluster);
        scheduler.running_backup = Some(adopted);
        scheduler.publish_status();
        let announced = scheduler.shared_state.borrow().status.backups.running;
        assert_eq!(announced, expected);
        cluster.generation.number += 1;
    }
}

#[tokio::test]
async fn replicas_are_held_before_planning_and_released_if_no_backup_starts() {
    let mut fixture = fixture();
    let scheduler = &mut fixture.scheduler;
    let status = scheduler.shared_state.clone();
    let held = || status.borrow().signals.backup.postpones_optional_moves;
    let source = sample::manifest().provenance;
    let cluster = ClusterContext {
        store: source.store_id,
        generation: source.generation,
        qdrant: source.qdrant_version,
    };
    let backup = sample::manifest().backup;
    let (now, catalog) = (sample::manifest().ended, BackupCatalog::default());
    // The controller has published a plan with actions, and may be requesting a move.
    let planned = Instant::now();
    status.send_modify(|it| it.signals.controller.planned_at = Some(planned));
    {
        let mut begun = pin!(scheduler.begin_backup(backup, None, now, &cluster, &catalog));
        assert!(begun.as_mut().now_or_never().is_none());
        assert!(held());
        status.send_modify(|it| it.signals.controller.planned_at = Some(planned + LONG));
        assert!(begun.now_or_never().unwrap().is_err());
    }
    scheduler.publish_status();
    assert!(!held());
}

/// Finishes a backup that `took` this long, and returns whether the published alarm warns about the final backup.
fn warns_after(
    scheduler: &mut BackupScheduler,
    peers: usize,
    scope: BackupScope,
    took: Duration,
) -> bool {
    let mut manifest = sample::manifest();
    manifest.scope = scope;
    manifest.ended = manifest.started.plus(took);
    scheduler.update_alarms_after_backup(&manifest, peers);
    scheduler.publish_status();
    let alarms = &scheduler.shared_state.borrow().status.backups.alarms;
    alarms.iter().any(|text| text == FINAL_BACKUP_TOO_SLOW)
}

#[tokio::test]
async fn a_cluster_warns_about_its_final_backup_after_three_slow_backups_in_a_row() {
    let mut fixture = fixture();
    let (slow, fast) = (STOP_LEAVES, STOP_LEAVES / 2);
    let warned = [slow, slow, fast, slow, slow, slow, slow, fast]
        .map(|took| warns_after(&mut fixture.scheduler, 3, BackupScope::AllCollections, took));
    assert_eq!(
        warned,
        [false, false, false, false, false, true, true, false]
    );
}

#[tokio::test]
async fn a_finished_backup_is_progress_and_clears_the_reason() {
    let mut fixture = fixture();
    let scheduler = &mut fixture.scheduler;
    scheduler.log_wait("the store is full".to_owned());
    scheduler.update_alarms_after_backup(&sample::manifest(), 1);
    let due = scheduler.due().remove(0);
    let due = due.to_due_work("backup", Instant::now().into_std());
    assert!(
        due.idle_for.is_some() && due.last_obstacle.is_empty(),
        "{due:?}"
    );
}

#[tokio::test]
async fn a_single_node_warns_after_one_slow_backup_and_only_a_full_backup_clears_it() {
    let mut fixture = fixture();
    let scheduler = &mut fixture.scheduler;
    assert!(warns_after(
        scheduler,
        1,
        BackupScope::AllCollections,
        STOP_LEAVES
    ));
    let one = BackupScope::OneCollection("notes".into());
    assert!(warns_after(scheduler, 1, one, Duration::ZERO));
    assert!(!warns_after(
        scheduler,
        1,
        BackupScope::AllCollections,
        Duration::ZERO
    ));
}
