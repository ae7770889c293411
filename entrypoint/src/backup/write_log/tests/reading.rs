//! How much of the log a preview reads, and what an object costs that cannot be read.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use planner::backup::catalog::CatalogedBackup;
use planner::backup::write_log::fold::reaches;
use planner::ids::TaskId;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, RESTIC_BACKUP_RECORD_FORMAT};
use planner::records::write_log::{Millis, second};
use planner::time::Utc;
use serde_json::{Value, json};

use super::{Task, entry, files};
use crate::backup::catalog::BackupCatalog;
use crate::backup::store::MAX_CONCURRENT_LOG_READS;
use crate::backup::tests::{LONG, sample};
use crate::backup::write_log::fold::{FoldBuilder, FoldRequest, StaleCatalog};
use crate::backup::write_log::object::read_header;
use crate::backup::write_log::read::Log;
use crate::backup::write_log::wal::WalFile;
use crate::backup::{BackupStore, OPEN};
use crate::store::testing::slow_bucket::SlowBucket;
use crate::store::testing::{Fault, FaultyStore, key};
use crate::store::{CreateOutcome, DirectoryStore, Op};

const MINUTE: Millis = 60_000;
const S3_LATENCY: Duration = Duration::from_millis(30);

fn faulty(task: &Task) -> Arc<FaultyStore> {
    FaultyStore::new(Arc::new(DirectoryStore::new(
        task.root.path().join("store"),
    )))
}

/// Ten quarters of log with two hourly backups, and the time that is furthest from the second.
struct LongLog {
    tasks: Vec<Task>,
    backups: Vec<CatalogedBackup>,
    until: Utc,
}

impl LongLog {
    /// Each task logs a write every `pause`. The second backup comes from `last_source`.
    async fn new(size: u64, pause: Millis, last_source: &str) -> Self {
        let mut tasks = vec![Task::new()];
        let (store, began, peers) = (tasks[0].store.clone(), tasks[0].now, 9..9 + size);
        let join = |peer| Task::of_peer(peer, tempfile::tempdir().unwrap(), store.clone());
        tasks.extend(peers.clone().skip(1).map(join));
        let active = Value::from_iter(peers.map(|peer| (peer.to_string(), "Active")));
        for task in &tasks {
            let replicas = json!({"is_local": true, "peers": active});
            task.put(
                "collections/notes/0/replica_state.json",
                replicas.to_string(),
            );
            task.commit(2);
        }
        let mut wal = WalFile::new();
        for tick in 1..150 * MINUTE / pause {
            let end = wal.bytes.len();
            wal.append(&entry(tick, 1));
            for task in &mut tasks {
                let file = File::options()
                    .write(true)
                    .open(task.wal("open-1"))
                    .unwrap();
                file.write_all_at(&wal.bytes[end..], end as u64).unwrap();
                task.now = began + tick * pause - 2000;
                task.poll();
            }
        }
        for (minute, source) in [(15, "task"), (75, last_source)] {
            let manifest = backup(second(began + minute * MINUTE), source);
            let created = store.create_record(&manifest).await.unwrap();
            assert_eq!(created, CreateOutcome::OursStored);
        }
        let store_id = sample::manifest().provenance.store_id;
        let catalog = BackupCatalog::read(&store, &store_id, "").await.unwrap();
        Self {
            tasks,
            backups: catalog.backups().to_vec(),
            until: second(began + 134 * MINUTE + 1000),
        }
    }

    async fn preview(&self, store: &BackupStore) -> anyhow::Result<bool> {
        let request = FoldRequest {
            store_id: &sample::manifest().provenance.store_id,
            id: &BackupId::from_time,
            requester: None,
            selection: None,
            deleted: None,
        };
        let fold = FoldBuilder::preview(store, &self.backups, self.until, &request).await?;
        Ok(fold.is_some_and(|it| it.collections.len() == 1 && reaches(&it, self.until)))
    }
}

fn backup(time: Utc, source: &str) -> BackupManifest {
    let mut manifest = BackupManifest {
        format: RESTIC_BACKUP_RECORD_FORMAT,
        backup: BackupId::from_time(time),
        started: time,
        ended: time,
        ..sample::manifest()
    };
    let notes = &mut manifest.collections[0];
    (notes.name, notes.has_all_shards) = ("notes".into(), true);
    notes.missing_data.clear();
    notes.description.as_mut().unwrap().shard_count = 1;
    let file = &mut notes.files[0];
    file.restic_tree_id = file.sha256.take();
    (file.started, file.ended) = (time, time);
    file.source_task = TaskId(source.to_owned());
    manifest
}

#[tokio::test]
async fn a_preview_reads_the_log_of_an_earlier_backup_only_if_the_last_falls_short() {
    for (last_source, reads_on) in [("task", false), ("one-that-shipped-nothing", true)] {
        let log = LongLog::new(1, MINUTE, last_source).await;
        let faults = faulty(&log.tasks[0]);
        let store = BackupStore::new(faults.clone(), LONG, OPEN);
        assert!(log.preview(&store).await.unwrap(), "{last_source}");
        // Six quarters have 90 objects, and all ten 150.
        (0..120).for_each(|_| faults.inject(Op::Read, Fault::Pass));
        faults.inject(Op::Read, Fault::Full);
        assert_eq!(log.preview(&store).await.is_err(), reads_on);
    }
}

#[tokio::test]
async fn a_base_that_has_just_been_deleted_does_not_count_as_corrupt() {
    let log = LongLog::new(1, MINUTE, "task").await;
    let (task, base) = (&log.tasks[0], log.backups[1].id);
    std::fs::remove_dir_all(task.root.path().join(format!("store/sets/{base}"))).unwrap();
    let error = log.preview(&task.store).await.unwrap_err();
    assert!(error.is::<StaleCatalog>(), "{error:#}");
}

#[test]
fn an_unreadable_object_counts_as_corrupt_only_while_the_store_answers() {
    let task = Task::new();
    let (root, repository) = (
        task.root.path().join("store"),
        task.store.open_repository().unwrap(),
    );
    let path = files(&root.join("log")).remove(0);
    let key = key(path.strip_prefix(&root).unwrap().to_str().unwrap());
    // After each failure comes a read of the repository.
    let (only_the_object, everything) = (
        [Fault::ErrorBefore, Fault::Pass],
        [Fault::ErrorBefore, Fault::ErrorBefore],
    );
    for (failures, times, expected) in [
        (&only_the_object, 2, Some(true)),
        (&only_the_object, 3, Some(false)),
        (&everything, 1, None),
    ] {
        let store = faulty(&task);
        for fault in std::iter::repeat_n(failures, times).flatten() {
            store.inject(Op::Read, fault.clone());
        }
        let header = read_header(&*store, &repository, &key, path.metadata().unwrap().len());
        assert_eq!(header.ok().map(|it| it.is_some()), expected, "{failures:?}");
    }
}

#[tokio::test]
async fn a_preview_keeps_its_connections_to_s3() {
    let log = LongLog::new(6, MINUTE / 2, "task").await;
    let bucket = SlowBucket::serve(&log.tasks[0].root.path().join("store"), S3_LATENCY);
    let store = BackupStore::new(bucket.store(), LONG, OPEN);
    assert!(log.preview(&store).await.unwrap());
    let (requests, connections) = bucket.counts();
    assert!(requests > 6 * MAX_CONCURRENT_LOG_READS, "{requests}");
    // A request may open a connection while the previous one is on its way back into the pool.
    assert!(connections <= 2 * MAX_CONCURRENT_LOG_READS, "{connections}");
}

#[tokio::test]
#[ignore = "a benchmark, whose figures are in docs/development/figures.md"]
async fn bench_preview_of_six_busy_tasks() {
    for last_source in ["task", "one-that-shipped-nothing"] {
        let (log, mut times) = (LongLog::new(6, 2000, last_source).await, Vec::new());
        let bucket = SlowBucket::serve(&log.tasks[0].root.path().join("store"), S3_LATENCY);
        for _ in 0..5 {
            let store = BackupStore::new(bucket.store(), LONG, OPEN);
            // A running task has derived the repository's key already.
            Log::open(&store).await.unwrap().unwrap();
            let began = Instant::now();
            assert!(log.preview(&store).await.unwrap());
            times.push(began.elapsed());
        }
        times.sort();
        let requests = bucket.counts().0 / times.len();
        eprintln!("with the last backup from {last_source}: {requests} requests in {times:.1?}");
    }
}
