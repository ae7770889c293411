//! What goes, what stays although it was to go, and what is left of a backup in between.

use std::time::Duration;

use planner::backup::prune::retention::RetentionSettings;
use planner::backup::schedule::Interval;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, BackupPlan};

use super::sample::{self, backup, now};
use super::{Bench, LONG, bench};
use crate::backup::catalog::{BackupCatalog, Reader};
use crate::backup::prune::Pruner;
use crate::store::testing::Fault;
use crate::store::{Created, Op};

const OLD: &str = "20260228T090000Z";
const NEW: &str = "20260228T091500Z";

/// The newest alone is kept, and nothing waits.
fn settings() -> RetentionSettings {
    RetentionSettings {
        interval: Interval::default(),
        all_for: Duration::ZERO,
        hourly: 1,
        daily: 1,
        monthly: 1,
        floor: 1,
        per_round: 4,
        unfinished_after: Duration::ZERO,
    }
}

async fn planned(bench: &Bench, id: &str) {
    let plan = BackupPlan {
        backup: backup(id),
        ..sample::plan(1)
    };
    assert_eq!(
        bench.backup_store.create(&plan).await.unwrap(),
        Created::Ours
    );
}

async fn finished(bench: &Bench, id: &str) {
    let mut manifest = BackupManifest {
        backup: backup(id),
        ..sample::manifest()
    };
    for there in &mut manifest.collections {
        there.complete = true;
        there.missing.clear();
        there.description.as_mut().unwrap().shards = 1;
    }
    assert_eq!(
        bench.backup_store.create(&manifest).await.unwrap(),
        Created::Ours
    );
}

async fn made(bench: &Bench, id: &str) {
    planned(bench, id).await;
    finished(bench, id).await;
}

async fn reload(bench: &Bench, there: &mut BackupCatalog) {
    let reader = Reader {
        backup_store: &bench.backup_store,
        ours: &"store".into(),
        running: "1.19.0",
    };
    there.reload(reader).await.unwrap();
}

async fn prune(bench: &Bench, there: &BackupCatalog) -> Vec<String> {
    let mut pruner = Pruner::new(bench.backup_store.clone(), "task-1".into(), settings());
    pruner
        .prune(there, &"store".into(), "1.19.0", &Default::default(), now())
        .await
}

/// The names of the files of a backup.
fn of(bench: &Bench, id: &str) -> Vec<String> {
    let at = format!("sets/{id}/");
    let files = bench.files();
    let inside = files.iter().filter_map(|file| file.strip_prefix(&at));
    inside.map(str::to_owned).collect()
}

#[tokio::test]
async fn what_is_outlived_goes_but_for_its_tombstone_and_that_later() {
    let bench = bench(LONG);
    made(&bench, OLD).await;
    made(&bench, NEW).await;
    let before = of(&bench, NEW);
    let mut there = BackupCatalog::default();
    reload(&bench, &mut there).await;
    assert!(prune(&bench, &there).await.is_empty());
    assert_eq!(of(&bench, OLD), ["tombstone.json"]);
    assert_eq!(of(&bench, NEW), before);

    reload(&bench, &mut there).await;
    assert!(prune(&bench, &there).await.is_empty());
    assert_eq!(
        of(&bench, OLD),
        ["tombstone.json"],
        "it has not stood for long"
    );

    there.backdate(Duration::from_secs(3600));
    assert!(prune(&bench, &there).await.is_empty());
    assert!(of(&bench, OLD).is_empty());
    let left: Vec<BackupId> = bench
        .backup_store
        .backups()
        .await
        .unwrap()
        .into_iter()
        .collect();
    assert_eq!(left, [backup(NEW)]);
    assert_eq!(of(&bench, NEW), before);
}

#[tokio::test]
async fn a_scheduled_time_that_was_given_up_stays_taken() {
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
        bench.backup_store.create(&tombstone).await.unwrap(),
        Created::Ours
    );
    let mut there = BackupCatalog::default();
    reload(&bench, &mut there).await;
    there.backdate(Duration::from_secs(7200));
    reload(&bench, &mut there).await;
    assert!(prune(&bench, &there).await.is_empty());
    assert_eq!(of(&bench, NEW), ["tombstone.json"]);
    reload(&bench, &mut there).await;
    let taken = there.taken();
    assert!(taken.known().unwrap().given_up.contains(&backup(NEW)));
    assert!(!of(&bench, OLD).is_empty());
}

#[tokio::test]
async fn what_has_changed_since_it_was_judged_stays() {
    for change in ["pin", "manifest", "proof", "unread"] {
        let bench = bench(LONG);
        made(&bench, NEW).await;
        match change {
            "manifest" => planned(&bench, OLD).await,
            _ => made(&bench, OLD).await,
        }
        let mut there = BackupCatalog::default();
        reload(&bench, &mut there).await;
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
                    bench.backup_store.create(&verification).await.unwrap(),
                    Created::Ours
                );
            }
            _ => bench.store.inject(Op::Read, Fault::ErrorBefore),
        }
        let before = of(&bench, OLD);
        let troubles = prune(&bench, &there).await;
        assert_eq!(troubles.len(), 1, "{change}: {troubles:?}");
        assert_eq!(of(&bench, OLD), before, "{change}");
    }
}

#[tokio::test]
async fn one_that_cannot_be_deleted_holds_up_no_other() {
    let bench = bench(LONG);
    for id in ["20260228T083000Z", OLD, NEW] {
        made(&bench, id).await;
    }
    let mut there = BackupCatalog::default();
    reload(&bench, &mut there).await;
    bench.store.inject(Op::Remove, Fault::ErrorBefore);
    let troubles = prune(&bench, &there).await;
    assert_eq!(troubles.len(), 1, "{troubles:?}");
    assert!(of(&bench, "20260228T083000Z").contains(&"tombstone.json".to_owned()));
    assert_eq!(of(&bench, OLD), ["tombstone.json"]);
}

/// Gives a file the age of an hour and more.
fn age(path: &std::path::Path) {
    let long_ago = std::time::SystemTime::now() - Duration::from_secs(2 * 3600);
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.set_modified(long_ago).unwrap();
}

const PARTIAL: &str = ".s0-8172635.shard.0123456789abcdef0123456789abcdef.partial";

/// A folder of a backup with what a killed writer left in it.
fn leave(bench: &Bench, id: &str, within: &str) -> std::path::PathBuf {
    let folder = bench.dir.path().join("sets").join(id).join(within);
    std::fs::create_dir_all(&folder).unwrap();
    let path = folder.join(PARTIAL);
    std::fs::write(&path, b"half").unwrap();
    path
}

#[tokio::test]
async fn what_the_killed_left_in_a_backup_that_stays_goes_in_the_end() {
    let bench = bench(LONG);
    for id in [OLD, NEW] {
        made(&bench, id).await;
    }
    let pin = crate::backup::pin::Wish {
        backup: backup(OLD),
        owner: "somebody".to_owned(),
        reason: "a test".to_owned(),
    };
    crate::backup::pin::pinned(&bench.backup_store, &"store".into(), &pin)
        .await
        .unwrap();
    let before = bench.files();
    let left = leave(&bench, OLD, "c000");
    let newest = leave(&bench, NEW, "c000");
    let mut there = BackupCatalog::default();
    reload(&bench, &mut there).await;
    assert!(prune(&bench, &there).await.is_empty());
    assert!(left.exists(), "the backup is not known for long");
    there.backdate(Duration::from_secs(3600));
    assert!(prune(&bench, &there).await.is_empty());
    assert!(left.exists(), "it was written to just now");
    age(&left);
    age(&newest);
    assert!(prune(&bench, &there).await.is_empty());
    assert!(!left.exists());
    assert!(newest.exists(), "the newest may still be written to");
    std::fs::remove_file(newest).unwrap();
    assert_eq!(bench.files(), before);
}

/// A controller that dies before its plan is there.
#[tokio::test]
async fn a_folder_in_which_nothing_is_goes_and_one_with_anything_stays() {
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
    let mut there = BackupCatalog::default();
    reload(&bench, &mut there).await;
    assert!(prune(&bench, &there).await.is_empty());
    assert!(left.exists());
    reload(&bench, &mut there).await;
    there.backdate(Duration::from_secs(3600));
    assert!(prune(&bench, &there).await.is_empty());
    let there = bench.backup_store.backups().await.unwrap();
    assert!(!there.contains(&backup(bare)), "{there:?}");
    assert!(theirs.exists() && also.exists());
}

/// As when a backup is larger than a round of deletions may be long.
#[tokio::test]
async fn the_plan_of_a_large_backup_goes_after_its_files() {
    let bench = bench(LONG);
    planned(&bench, OLD).await;
    made(&bench, NEW).await;
    let folder = bench.dir.path().join("sets").join(OLD).join("c000");
    std::fs::create_dir_all(&folder).unwrap();
    for shard in 0..520 {
        std::fs::write(folder.join(format!("s{shard}-7.shard")), b"x").unwrap();
    }
    let mut there = BackupCatalog::default();
    reload(&bench, &mut there).await;
    bench.store.inject(Op::Remove, Fault::ErrorBefore);
    assert_eq!(prune(&bench, &there).await.len(), 1);
    let left = of(&bench, OLD);
    assert!(
        left.contains(&"plan.json".to_owned()) && left.len() > 520,
        "{}",
        left.len()
    );
    reload(&bench, &mut there).await;
    assert!(prune(&bench, &there).await.is_empty());
    assert_eq!(of(&bench, OLD), ["tombstone.json"]);
}
