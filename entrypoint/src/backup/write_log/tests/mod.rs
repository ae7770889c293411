//! Ships from files like Qdrant's into a directory, with a clock that the test sets, and reads the result back.

mod check;
mod deletions;
mod end;
mod reading;
mod stalls;

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use planner::backup::write_log::fold::{Folded, Sources};
use planner::backup::write_log::history::History;
use planner::ids::TaskId;
use planner::records::backup::BackupManifest;
use planner::records::backup::ids::BackupId;
use planner::records::write_log::Millis;
use planner::time::Utc;
use serde_json::json;

use super::entry::tag;
use super::fold::{FoldBuilder, FoldRequest};
use super::object::entries;
use super::read::{Log, ReadProgress};
use super::shipper::{LocalQdrant, Worker};
use super::wal::WalFile;
use crate::backup::tests::sample;
use crate::backup::{BackupStore, OPEN};
use crate::store::DirectoryStore;
use crate::store::testing::files;

fn entry(tick: u64, bytes: usize) -> Vec<u8> {
    let mut entry = minicbor::Encoder::new(Vec::new());
    entry.begin_map().unwrap().str("upsert_points").unwrap();
    entry
        .bytes(&vec![7; bytes])
        .unwrap()
        .str("clock_tag")
        .unwrap()
        .map(3)
        .unwrap();
    for (name, number) in [("peer_id", 9), ("clock_id", 2), ("clock_tick", tick)] {
        entry.str(name).unwrap().u64(number).unwrap();
    }
    entry.end().unwrap();
    entry.into_writer()
}

struct Task {
    root: tempfile::TempDir,
    store: BackupStore,
    worker: Worker,
    peer: u64,
    now: Millis,
}

impl Task {
    /// A task with one empty replica.
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("store")).unwrap();
        let store = Arc::new(DirectoryStore::new(root.path().join("store")));
        Self::of_peer(
            9,
            root,
            BackupStore::new(store, Duration::from_secs(5), OPEN),
        )
    }

    fn of_peer(peer: u64, root: tempfile::TempDir, store: BackupStore) -> Self {
        let url = "http://127.0.0.1:1".parse().unwrap();
        let local = LocalQdrant {
            task: TaskId("task".to_owned()),
            storage: root.path().to_owned(),
            client: qdrant_api::Client::new(url, None, Duration::ZERO).unwrap(),
            qdrant_version: "1.19.0".to_owned(),
        };
        let mut worker = Worker::new(
            local,
            store.clone(),
            Box::new(|_, _| Ok(vec![((9, 2), 1000)].into())),
        );
        worker.generation = Some(sample::manifest().provenance.generation);
        let mut task = Self {
            root,
            store,
            worker,
            peer,
            now: 1_790_000_101_900,
        };
        task.create("notes");
        task.commit(1);
        task.poll();
        task
    }

    fn put(&self, path: &str, bytes: impl AsRef<[u8]>) {
        let path = self.root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    fn create(&self, name: &str) {
        let config = json!({"uuid": name, "params": {"shard_number": 1, "replication_factor": 1}});
        self.put(
            &format!("collections/{name}/config.json"),
            config.to_string(),
        );
        let state = r#"{"is_local": true, "peers": {"8": "Active", "9": "Active"}}"#;
        self.put(&format!("collections/{name}/0/replica_state.json"), state);
        self.put(
            &format!("collections/{name}/0/wal/open-1"),
            WalFile::new().bytes,
        );
    }

    fn commit(&self, index: u64) {
        let state = json!({
            "this_peer_id": self.peer, "state": {"hard_state": {"commit": index}}, "apply_progress_queue": [index + 1, index],
            "padding": " ".repeat(index as usize),
        });
        self.put("raft_state.json", state.to_string());
    }

    fn wal(&self, name: &str) -> PathBuf {
        self.root.path().join("collections/notes/0/wal").join(name)
    }

    /// Rewrites a log file in place.
    fn log(&self, name: &str, ticks: impl IntoIterator<Item = u64>, bytes: usize) {
        let mut file = WalFile::new();
        ticks
            .into_iter()
            .for_each(|tick| file.append(&entry(tick, bytes)));
        file.bytes.extend([0; 64]);
        fs::write(self.wal(name), file.bytes).unwrap();
    }

    /// Replaces the log by that of a snapshot which has the writes up to `tick`.
    fn load_snapshot(&self, tick: u64) {
        fs::rename(self.wal(""), self.root.path().join("replaced")).unwrap();
        self.create("notes");
        self.log("closed-2", [], 0);
        let clock = json!({"peer_id": 9, "clock_id": 2, "current_tick": tick, "token": 1});
        self.put(
            "collections/notes/0/newest_clocks.json",
            json!({"clocks": [clock]}).to_string(),
        );
    }

    /// Removes the local replica, and leaves that of `other`.
    fn leave_to(&self, other: u64) {
        let state = json!({"is_local": false, "peers": {other.to_string(): "Active"}});
        self.put("collections/notes/0/replica_state.json", state.to_string());
        self.commit(2);
    }

    fn close(&self, open: &str, closed: &str) {
        fs::rename(self.wal(open), self.wal(closed)).unwrap();
    }

    fn try_poll(&mut self) -> anyhow::Result<()> {
        self.now += 2000;
        let now = self.now;
        while self.worker.step(&|| now, false, &mut None)? {}
        Ok(())
    }

    fn poll(&mut self) {
        self.try_poll().unwrap();
    }

    async fn history(&self) -> (Log, History) {
        let (log, mut history) = (
            Log::open(&self.store).await.unwrap().unwrap(),
            History::new(None),
        );
        let all = Utc::from_unix(0).unwrap()..=Utc::MAX;
        log.read(all, &mut history, &mut ReadProgress::default(), 4)
            .await
            .unwrap();
        (log, history)
    }

    /// The ticks that a fold would replay, and whether it needs a new base.
    async fn folded(&self) -> (Vec<u64>, bool) {
        let ((log, history), sources) = (self.history().await, Sources::default());
        let (fold, mut ticks) = (sources.plan(&history).unwrap(), Vec::new());
        let Some(Folded::FromLog(_, chains)) = fold.collections.values().next() else {
            return (ticks, fold.needs_base);
        };
        for section in chains.values().flat_map(|it| &it.sections) {
            let content = log.block(&section.location).await.unwrap().unwrap();
            ticks.extend(entries(&content).map(|it| tag(it).unwrap().1));
        }
        (ticks, fold.needs_base)
    }
}

impl Task {
    async fn builder(&self) -> FoldBuilder {
        let until = Utc::from_unix(self.now / 1000 + 10);
        let builder = FoldBuilder::read(&self.store, &[], None, until).await;
        builder.unwrap().unwrap()
    }
}

async fn write(builder: &mut FoldBuilder) -> anyhow::Result<BackupManifest> {
    let order = FoldRequest {
        store_id: &sample::manifest().provenance.store_id,
        id: &BackupId::from_time,
        requester: None,
        selection: None,
        deleted: None,
    };
    Ok(builder.write(&order).await?.unwrap())
}

#[tokio::test]
async fn a_fold_that_is_interrupted_leaves_no_backup_and_the_next_leader_repeats_it() {
    let mut task = Task::new();
    task.log("open-1", 1..3, 1);
    task.poll();
    let backups = task.root.path().join("store/sets");
    fs::write(&backups, "not a directory").unwrap();
    assert!(write(&mut task.builder().await).await.is_err());
    fs::remove_file(&backups).unwrap();
    assert!(task.store.list_backup_ids().await.unwrap().is_empty());
    let manifest = write(&mut task.builder().await).await.unwrap();
    assert_eq!(
        task.store.require_manifest(manifest.backup).await.unwrap(),
        manifest
    );
}

#[tokio::test]
async fn a_fold_ends_where_the_log_is_pruned_under_it_and_claims_no_more() {
    let mut task = Task::new();
    let log = task.root.path().join("store/log");
    task.log("open-1", 1..3, 1);
    task.poll();
    let (kept, first) = (files(&log), task.now);
    task.log("open-1", 1..5, 1);
    task.poll();
    task.poll();
    let mut builder = task.builder().await;
    for pruned in files(&log).iter().filter(|it| !kept.contains(it)) {
        fs::remove_file(pruned).unwrap();
    }
    let manifest = write(&mut builder).await.unwrap();
    let reached = manifest.collections[0].files[0].started;
    assert_eq!(reached.unix_seconds(), first / 1000);
}

#[test]
fn only_the_entrys_own_tag_counts() {
    assert_eq!(tag(&entry(5, 3)), Some(((9, 2), 5)));
    let nested = [b"\xa1\x67payload".as_slice(), &entry(5, 3)].concat();
    for other in [&nested[..], b"", b"\xbf", b"\xbf\xff", &entry(5, 3)[..30]] {
        assert_eq!(tag(other), None);
    }
}

#[tokio::test]
async fn files_that_are_closed_and_deleted_between_two_polls_are_read() {
    let mut task = Task::new();
    task.log("open-1", 1..3, 1);
    task.poll();
    task.log("open-1", 1..5, 1);
    task.close("open-1", "closed-0");
    task.log("closed-4", 5..8, 2);
    task.log("open-3", 8..9, 3);
    task.log("open-4", [], 0);
    fs::remove_file(task.wal("closed-0")).unwrap();
    task.poll();
    assert_eq!(task.folded().await, ((1..9).collect(), false));
}

#[tokio::test]
async fn a_file_that_is_deleted_unread_is_a_gap() {
    let mut task = Task::new();
    task.log("open-1", 1..3, 1);
    task.poll();
    fs::remove_file(task.wal("open-1")).unwrap();
    task.log("closed-4", 5..8, 1);
    task.log("open-3", 8..9, 1);
    task.poll();
    assert_eq!(task.folded().await, (vec![1, 2], true));
}

#[tokio::test]
async fn a_replica_that_begins_a_file_and_is_dropped_between_two_polls_is_read_to_its_end() {
    let mut task = Task::new();
    task.log("open-1", 1..3, 1);
    task.log("open-2", [], 0);
    task.poll();
    task.log("open-1", 1..4, 1);
    task.close("open-1", "closed-0");
    task.log("open-2", 4..6, 1);
    fs::remove_dir_all(task.wal("")).unwrap();
    task.leave_to(8);
    task.poll();
    assert_eq!(task.folded().await.0, [1, 2, 3, 4, 5]);
}

#[tokio::test]
async fn a_copy_follows_its_source_although_failed_attempts_have_used_up_ticks() {
    for (in_snapshot, expected) in [(2, (vec![1, 2, 6, 7], false)), (3, (vec![1, 2], true))] {
        let mut task = Task::new();
        task.log("open-1", 1..3, 1);
        task.poll();
        // Its files are gone before the poll sees that the replica is.
        fs::remove_dir_all(task.wal("")).unwrap();
        task.poll();
        task.leave_to(8);
        task.poll();
        task.create("notes");
        task.load_snapshot(in_snapshot);
        task.log("open-1", 6..8, 1);
        task.commit(3);
        task.poll();
        assert_eq!(task.folded().await, expected);
    }
}

#[tokio::test]
async fn files_that_are_replaced_between_two_polls_end_the_fold_unless_another_replica_stays() {
    for (other_stays, expected) in [
        (true, (vec![1, 2, 3, 4], false)),
        (false, (vec![1, 2], true)),
    ] {
        let task = Task::new();
        let other = Task::of_peer(8, tempfile::tempdir().unwrap(), task.store.clone());
        let mut both = [task, other];
        for task in &mut both {
            task.log("open-1", 1..3, 1);
            task.poll();
            task.poll();
        }
        both[0].load_snapshot(2);
        both[0].log("open-1", 3..5, 1);
        match other_stays {
            true => both[1].log("open-1", 1..5, 1),
            false => both[1].leave_to(9),
        }
        // An idle task reports once a minute.
        (0..32).for_each(|_| both.iter_mut().for_each(Task::poll));
        assert_eq!(both[0].folded().await, expected);
    }
}

#[tokio::test]
async fn a_truncated_log_begins_a_new_stream() {
    let mut task = Task::new();
    task.log("open-1", 1..4, 1);
    task.poll();
    task.log("open-1", [1, 5, 6, 7], 1);
    task.poll();
    let (ticks, needs_base) = task.folded().await;
    assert!(ticks.ends_with(&[5, 6, 7]) && !needs_base, "{ticks:?}");
}

#[tokio::test]
async fn an_entry_that_is_half_written_waits_and_one_above_32_mib_is_shipped() {
    let mut task = Task::new();
    task.log("open-1", 1..3, 33 << 20);
    let whole = fs::read(task.wal("open-1")).unwrap();
    fs::write(task.wal("open-1"), &whole[..40 << 20]).unwrap();
    task.poll();
    assert_eq!(task.folded().await.0, [1]);
    fs::write(task.wal("open-1"), whole).unwrap();
    task.poll();
    assert_eq!(task.folded().await.0, [1, 2]);
}

#[tokio::test]
async fn an_object_that_the_store_refuses_is_written_later() {
    let mut task = Task::new();
    let (log, aside) = (
        task.root.path().join("store/log"),
        task.root.path().join("aside"),
    );
    fs::rename(&log, &aside).unwrap();
    fs::write(&log, "not a directory").unwrap();
    for last in 2..4 {
        task.log("open-1", 1..last, 1);
        assert!(task.try_poll().is_err());
    }
    fs::remove_file(&log).unwrap();
    fs::rename(&aside, &log).unwrap();
    task.poll();
    assert_eq!(task.folded().await, (vec![1, 2], false));
}

#[tokio::test]
async fn an_idle_task_writes_one_object_a_minute_whatever_its_collections() {
    let mut task = Task::new();
    (0..1000).for_each(|number| task.create(&format!("other-{number}")));
    task.commit(2);
    task.poll();
    let log = task.root.path().join("store/log");
    let before = files(&log).len();
    (0..90).for_each(|_| task.poll());
    assert_eq!(files(&log).len() - before, 3);
    assert_eq!(task.history().await.1.listing().unwrap().1, task.now);
}

#[tokio::test]
async fn a_collection_that_vanishes_without_raft_does_not_count_as_deleted() {
    for (commits, is_deleted) in [(true, true), (false, false)] {
        let mut task = Task::new();
        let mut reference = sample::manifest();
        reference.format = planner::records::backup::RESTIC_BACKUP_RECORD_FORMAT;
        let name = reference.collections[0].name.clone();
        task.create(&name.0);
        task.commit(2);
        task.poll();
        fs::remove_dir_all(task.root.path().join("collections").join(&name.0)).unwrap();
        if commits {
            task.commit(3);
        }
        task.poll();
        let sources = Sources {
            reference: Some(reference.backup),
            backups: vec![reference],
            ..Sources::default()
        };
        let history = task.history().await.1;
        assert_eq!(
            sources.plan(&history).unwrap().deleted.contains(&name),
            is_deleted
        );
    }
}

#[tokio::test]
async fn an_object_that_is_cut_short_costs_only_its_own_writes_however_many_shards_it_has() {
    let mut task = Task::new();
    let names = Vec::from_iter((0..70).map(|number| format!("other-{number}")));
    names.iter().for_each(|name| task.create(name));
    task.commit(2);
    task.poll();
    let log = task.root.path().join("store/log");
    let (whole, first, mut file) = (files(&log), task.now, WalFile::new());
    file.append(&entry(1, 1));
    for name in &names {
        task.put(&format!("collections/{name}/0/wal/open-1"), &file.bytes);
    }
    task.poll();
    for path in files(&log).iter().filter(|it| !whole.contains(it)) {
        let bytes = fs::read(path).unwrap();
        let header = 4 + u32::from_le_bytes(*bytes.first_chunk().unwrap()) as usize;
        fs::remove_file(path).unwrap();
        fs::write(path, &bytes[..header]).unwrap();
    }
    let manifest = write(&mut task.builder().await).await.unwrap();
    let reached = manifest
        .collections
        .iter()
        .map(|it| it.files[0].started.unix_seconds());
    assert_eq!(
        Vec::from_iter(reached),
        [vec![task.now / 1000], vec![first / 1000; 70]].concat()
    );
}

#[tokio::test]
async fn a_new_shard_key_is_listed_from_its_first_active_replica_on() {
    let mut task = Task::new();
    let params = json!({"sharding_method": "custom", "replication_factor": 1});
    task.put(
        "collections/tenants/config.json",
        json!({"params": params}).to_string(),
    );
    task.put(
        "collections/tenants/shard_key_mapping.json",
        r#"[{"key": "big", "shard_ids": [1]}]"#,
    );
    for (index, (state, listed)) in
        (2..).zip([("Partial", 0), ("Dead", 0), ("Active", 1), ("Partial", 1)])
    {
        let replicas = json!({"is_local": false, "peers": {"8": state}});
        task.put(
            "collections/tenants/1/replica_state.json",
            replicas.to_string(),
        );
        task.commit(index);
        task.poll();
        let history = task.history().await.1;
        assert_eq!(
            history.listing().unwrap().0.collections["tenants"]
                .shards
                .len(),
            listed,
            "{state}"
        );
    }
}
