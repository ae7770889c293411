//! Tests which backups are deleted, when a deletion is skipped, and what remains after an interrupted deletion.

use std::time::Duration;

use planner::backup::prune::retention::RetentionSettings;
use planner::backup::schedule::Interval;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, BackupPlan};

use super::sample::{self, backup, now};
use super::{Bench, LONG, bench};
use crate::backup::catalog::{BackupCatalog, CatalogReadContext};
use crate::backup::prune::Pruner;
use crate::store::testing::Fault;
use crate::store::{CreateOutcome, Op};

const OLD: &str = "20260228T090000Z";
const NEW: &str = "20260228T091500Z";

/// Retention settings that keep only the newest backup and delete unfinished ones immediately.
fn settings() -> RetentionSettings {
    RetentionSettings {
        backup_interval: Interval::default(),
        keep_all_for: Duration::ZERO,
        hourly: 1,
        daily: 1,
        monthly: 1,
        min_kept_while_failing: 1,
        max_deletions_per_pass: 4,
        delete_unfinished_after: Duration::ZERO,
    }
}

async fn planned(bench: &Bench, id: &str) {
    let plan = BackupPlan {
        backup: backup(id),
        ..sample::plan(1)
    };
    assert_eq!(
        bench.backup_store.create_record(&plan).await.unwrap(),
        CreateOutcome::OursStored
    );
}

async fn finished(bench: &Bench, id: &str) {
    let mut manifest = BackupManifest {
        backup: backup(id),
        ..sample::manifest()
    };
    for collection in &mut manifest.collections {
        collection.has_all_shards = true;
        collection.missing_data.clear();
        collection.description.as_mut().unwrap().shard_count = 1;
    }
    assert_eq!(
        bench.backup_store.create_record(&manifest).await.unwrap(),
        CreateOutcome::OursStored
    );
}

async fn made(bench: &Bench, id: &str) {
    planned(bench, id).await;
    finished(bench, id).await;
}

pub(super) async fn reload(bench: &Bench, catalog: &mut BackupCatalog) {
    let reader = CatalogReadContext {
        backup_store: &bench.backup_store,
        store_id: &"store".into(),
        qdrant_version: "1.19.0",
    };
    catalog.reload(reader).await.unwrap();
}

async fn prune(bench: &Bench, catalog: &BackupCatalog) -> Vec<String> {
    let mut pruner = Pruner::new(bench.backup_store.clone(), "task-1".into(), settings());
    pruner
        .prune(
            catalog,
            &"store".into(),
            "1.19.0",
            &Default::default(),
            now(),
        )
        .await
}

/// Returns the names of the files in a backup's directory.
fn of(bench: &Bench, id: &str) -> Vec<String> {
    let at = format!("sets/{id}/");
    let files = bench.files();
    let inside = files.iter().filter_map(|file| file.strip_prefix(&at));
    inside.map(str::to_owned).collect()
}

#[tokio::test]
async fn expired_backup_is_deleted_and_its_tombstone_later() {
    let bench = bench(LONG);
    made(&bench, OLD).await;
    made(&bench, NEW).await;
    let before = of(&bench, NEW);
    let mut catalog = BackupCatalog::default();
    reload(&bench, &mut catalog).await;
    assert!(prune(&bench, &catalog).await.is_empty());
    assert_eq!(of(&bench, OLD), ["tombstone.json"]);
    assert_eq!(of(&bench, NEW), before);

    reload(&bench, &mut catalog).await;
    assert!(prune(&bench, &catalog).await.is_empty());
    assert_eq!(
        of(&bench, OLD),
        ["tombstone.json"],
        "the tombstone is too recent"
    );

    catalog.backdate_first_seen(Duration::from_secs(3600));
    assert!(prune(&bench, &catalog).await.is_empty());
    assert!(of(&bench, OLD).is_empty());
    let left: Vec<BackupId> = bench
        .backup_store
        .list_backup_ids()
        .await
        .unwrap()
        .into_iter()
        .collect();
    assert_eq!(left, [backup(NEW)]);
    assert_eq!(of(&bench, NEW), before);
}

#[tokio::test]
async fn aborted_backup_keeps_its_scheduled_time_reserved() {
    let bench = bench(LONG);
    made(&bench, OLD).await;
    planned(&bench, NEW).await;
    let tombstone = crate::backup::tombstone(
        backup(NEW),
        &"store".into(),
        &"task-1".into(),
        now(),
        "for a test",
    );
    assert_eq!(
        bench.backup_store.create_record(&tombstone).await.unwrap(),
        CreateOutcome::OursStored
    );
    let mut catalog = BackupCatalog::default();
    reload(&bench, &mut catalog).await;
    catalog.backdate_first_seen(Duration::from_secs(7200));
    reload(&bench, &mut catalog).await;
    assert!(prune(&bench, &catalog).await.is_empty());
    assert_eq!(of(&bench, NEW), ["tombstone.json"]);
    reload(&bench, &mut catalog).await;
    let taken = catalog.scheduling_input();
    assert!(taken.known().unwrap().tombstoned.contains(&backup(NEW)));
    assert!(!of(&bench, OLD).is_empty());
}

#[tokio::test]
async fn a_request_that_has_waited_for_an_aborted_backup_is_dated_after_it() {
    let (bench, mut catalog) = (bench(LONG), BackupCatalog::default());
    planned(&bench, OLD).await;
    let (took, store, task) = (Duration::from_secs(7200), "store".into(), "task-1".into());
    let end = backup(OLD).time().plus(took);
    let tombstone = crate::backup::tombstone(backup(OLD), &store, &task, end, "its source died");
    assert_eq!(
        bench.backup_store.create_record(&tombstone).await.unwrap(),
        CreateOutcome::OursStored
    );
    reload(&bench, &mut catalog).await;
    let input = catalog.request_decision_input();
    let input = input.known().unwrap();
    assert_eq!(
        (input.latest_end, &input.runs[..]),
        (Some(end), &[(end, took)][..])
    );
}

#[tokio::test]
async fn backups_expire_at_the_shortest_interval_too() {
    let (bench, mut catalog) = (bench(LONG), BackupCatalog::default());
    made(&bench, OLD).await;
    made(&bench, NEW).await;
    reload(&bench, &mut catalog).await;
    let settings = RetentionSettings {
        backup_interval: Interval::new(Duration::from_secs(2)).unwrap(),
        ..settings()
    };
    let mut pruner = Pruner::new(bench.backup_store.clone(), "task-1".into(), settings);
    let (store, no_suspects) = ("store".into(), Default::default());
    let problems = pruner.prune(&catalog, &store, "1.19.0", &no_suspects, now());
    assert_eq!(problems.await, [""; 0]);
    assert!(of(&bench, OLD).contains(&"tombstone.json".to_owned()));
}

#[tokio::test]
async fn backup_that_changed_since_the_decision_is_kept() {
    for change in ["pin", "manifest", "proof", "unread"] {
        let bench = bench(LONG);
        made(&bench, NEW).await;
        match change {
            "manifest" => planned(&bench, OLD).await,
            _ => made(&bench, OLD).await,
        }
        let mut catalog = BackupCatalog::default();
        reload(&bench, &mut catalog).await;
        match change {
            "pin" => {
                let pin = bench.dir.path().join("sets").join(OLD).join("pin.json");
                std::fs::write(pin, b"anything").unwrap();
            }
            "manifest" => finished(&bench, OLD).await,
            "proof" => {
                let verification =
                    sample::verification(planner::records::backup::VerificationLevel::L0, now());
                let verification = planner::records::backup::VerificationRecord {
                    backup: backup(OLD),
                    ..verification
                };
                assert_eq!(
                    bench
                        .backup_store
                        .create_record(&verification)
                        .await
                        .unwrap(),
                    CreateOutcome::OursStored
                );
            }
            _ => bench.store.inject(Op::Read, Fault::ErrorBefore),
        }
        let before = of(&bench, OLD);
        let problems = prune(&bench, &catalog).await;
        assert_eq!(problems.len(), 1, "{change}: {problems:?}");
        assert_eq!(of(&bench, OLD), before, "{change}");
    }
}

#[tokio::test]
async fn failed_deletion_does_not_block_others() {
    let bench = bench(LONG);
    for id in ["20260228T083000Z", OLD, NEW] {
        made(&bench, id).await;
    }
    let mut catalog = BackupCatalog::default();
    reload(&bench, &mut catalog).await;
    bench.store.inject(Op::Remove, Fault::ErrorBefore);
    let problems = prune(&bench, &catalog).await;
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert!(of(&bench, "20260228T083000Z").contains(&"tombstone.json".to_owned()));
    assert_eq!(of(&bench, OLD), ["tombstone.json"]);
}

/// Sets a file's modification time to two hours ago.
fn age(path: &std::path::Path) {
    let long_ago = std::time::SystemTime::now() - Duration::from_secs(2 * 3600);
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.set_modified(long_ago).unwrap();
}

const PARTIAL: &str = ".s0-8172635.shard.0123456789abcdef0123456789abcdef.partial";

/// Creates the partial file that a killed writer would leave in a backup's directory.
fn leave(bench: &Bench, id: &str, within: &str) -> std::path::PathBuf {
    let folder = bench.dir.path().join("sets").join(id).join(within);
    std::fs::create_dir_all(&folder).unwrap();
    let path = folder.join(PARTIAL);
    std::fs::write(&path, b"half").unwrap();
    path
}

#[tokio::test]
async fn leftovers_in_a_kept_backup_are_eventually_removed() {
    let bench = bench(LONG);
    for id in [OLD, NEW] {
        made(&bench, id).await;
    }
    let pin = crate::backup::pin::NewPin {
        backup: backup(OLD),
        owner: "somebody".to_owned(),
        reason: "a test".to_owned(),
    };
    crate::backup::pin::pin_backup(&bench.backup_store, &"store".into(), &pin)
        .await
        .unwrap();
    let before = bench.files();
    let left = leave(&bench, OLD, "c000");
    let newest = leave(&bench, NEW, "c000");
    let mut catalog = BackupCatalog::default();
    reload(&bench, &mut catalog).await;
    assert!(prune(&bench, &catalog).await.is_empty());
    assert!(left.exists(), "the backup was first seen too recently");
    catalog.backdate_first_seen(Duration::from_secs(3600));
    assert!(prune(&bench, &catalog).await.is_empty());
    assert!(left.exists(), "it was written to just now");
    age(&left);
    age(&newest);
    assert!(prune(&bench, &catalog).await.is_empty());
    assert!(!left.exists());
    assert!(newest.exists(), "the newest may still be written to");
    std::fs::remove_file(newest).unwrap();
    assert_eq!(bench.files(), before);
}

/// A controller that dies before it writes the backup plan leaves an empty backup directory.
#[tokio::test]
async fn empty_folder_is_removed_and_a_foreign_one_is_kept() {
    let bench = bench(LONG);
    for id in [OLD, NEW] {
        made(&bench, id).await;
    }
    let (bare, other) = ("20260228T084500Z", "20260228T083000Z");
    let left = leave(&bench, bare, "");
    let theirs = bench
        .dir
        .path()
        .join("sets")
        .join(other)
        .join("c000/s0-7.shard");
    std::fs::create_dir_all(theirs.parent().unwrap()).unwrap();
    std::fs::write(&theirs, b"anything").unwrap();
    let also = leave(&bench, other, "c000");
    for path in [&left, &also] {
        age(path);
    }
    let mut catalog = BackupCatalog::default();
    reload(&bench, &mut catalog).await;
    assert!(prune(&bench, &catalog).await.is_empty());
    assert!(left.exists());
    reload(&bench, &mut catalog).await;
    catalog.backdate_first_seen(Duration::from_secs(3600));
    assert!(prune(&bench, &catalog).await.is_empty());
    let listed = bench.backup_store.list_backup_ids().await.unwrap();
    assert!(!listed.contains(&backup(bare)), "{listed:?}");
    assert!(theirs.exists() && also.exists());
}

/// Covers a backup with more files than one listing returns.
#[tokio::test]
async fn plan_of_a_large_backup_is_deleted_after_its_files() {
    let bench = bench(LONG);
    planned(&bench, OLD).await;
    made(&bench, NEW).await;
    let folder = bench.dir.path().join("sets").join(OLD).join("c000");
    std::fs::create_dir_all(&folder).unwrap();
    for shard in 0..520 {
        std::fs::write(folder.join(format!("s{shard}-7.shard")), b"x").unwrap();
    }
    let mut catalog = BackupCatalog::default();
    reload(&bench, &mut catalog).await;
    bench.store.inject(Op::Remove, Fault::ErrorBefore);
    assert_eq!(prune(&bench, &catalog).await.len(), 1);
    let left = of(&bench, OLD);
    assert!(
        left.contains(&"plan.json".to_owned()) && left.len() > 520,
        "{}",
        left.len()
    );
    reload(&bench, &mut catalog).await;
    assert!(prune(&bench, &catalog).await.is_empty());
    assert_eq!(of(&bench, OLD), ["tombstone.json"]);
}
