//! Tests that partial snapshots are assembled into full ones.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::time::Duration;

use planner::names::ShardId;
use planner::records::backup::ids::CollectionDirectoryIndex;
use planner::time::Utc;
use qdrant_api::KnownFiles;
use serde_json::json;
use tempfile::TempDir;

use super::repository::{manifest, read};
use super::sample::{PEER, SET, backup, now};
use super::{Bench, LONG, bench};
use crate::backup::file::{FileWriter, StoredShard};
use crate::backup::{FileError, LocalShard};
use crate::log::error_chain;
use archive::verify;

const SEGMENT: &str = "00000000-0000-4000-8000-000000000001";
const SIZE: u64 = 100_001;

/// A simulated Qdrant shard with one segment.
struct Shard {
    folder: TempDir,
    now: Utc,
    is_scheduled: bool,
    files: BTreeMap<String, (u64, Vec<u8>)>,
}

impl Shard {
    fn of(files: &[&str]) -> Self {
        let mut shard = Self {
            folder: TempDir::new().unwrap(),
            now: now(),
            is_scheduled: true,
            files: BTreeMap::new(),
        };
        files.iter().for_each(|file| shard.put(file, 1, SIZE));
        shard
    }

    fn put(&mut self, file: &str, version: u64, size: u64) {
        let content: Vec<u8> = (0..size).map(|_| rand::random()).collect();
        let folder = self.folder.path().join("segments").join(SEGMENT);
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("new"), &content).unwrap();
        fs::rename(folder.join("new"), folder.join(file)).unwrap();
        self.files.insert(file.to_owned(), (version, content));
    }

    /// The entries of a partial snapshot, its manifest first.
    fn entries(&self, known: &KnownFiles) -> Vec<(String, Vec<u8>)> {
        let own = |file: &str| format!("segments/{SEGMENT}/files/{file}");
        let versions: BTreeMap<_, _> = self.files.iter().map(|(file, it)| (file, it.0)).collect();
        let manifest =
            json!({"segment_id": SEGMENT, "segment_version": 9, "file_versions": versions});
        let mut all = vec![(own("segment_manifest.json"), manifest.to_string().into())];
        for (file, (version, content)) in &self.files {
            if known.get(&(SEGMENT.to_owned(), file.clone())) < Some(version) {
                all.push((own(file), content.clone()));
            }
        }
        let last = [
            "newest_clocks.json",
            "oldest_clocks.json",
            "wal/open-1",
            "replica_state.json",
            "shard_config.json",
        ];
        let rest = [own("segment.json"), own("version.info")]
            .into_iter()
            .chain(last.map(str::to_owned));
        all.extend(rest.map(|path| (path, br#"{"is_local":true}"#.to_vec())));
        all
    }

    async fn begin(&self, bench: &Bench) -> FileWriter {
        let folder = LocalShard {
            folder: self.folder.path().to_owned(),
            planned_at: self.now,
            is_scheduled: self.is_scheduled,
        };
        let store = &bench.backup_store;
        let file = store.begin_shard_upload(
            backup(SET),
            CollectionDirectoryIndex(0),
            ShardId(0),
            PEER,
            folder,
        );
        file.await.unwrap()
    }

    /// Backs up the shard, and checks that another task can read a full snapshot of it.
    async fn back_up(&self, bench: &Bench) -> StoredShard {
        let file = self.begin(bench).await;
        let entries = self.entries(file.omittable_segment_files().unwrap());
        let kept = send(file, entries).await.unwrap();
        let full = read(&bench.other(), &manifest(&kept).collections[0].files[0])
            .await
            .unwrap()
            .unwrap();
        assert_eq!(verify(&full[..]).unwrap().bytes, kept.full_snapshot_bytes);
        let mut found = Vec::new();
        for entry in tar::Archive::new(&full[..]).entries().unwrap() {
            let (mut entry, mut content) = (entry.unwrap(), Vec::new());
            entry.read_to_end(&mut content).unwrap();
            found.push((entry.path().unwrap().display().to_string(), content));
        }
        let mut desired = self.entries(&KnownFiles::new()).split_off(1);
        found.sort();
        desired.sort();
        assert!(found == desired);
        kept
    }
}

fn archive(entries: Vec<(String, Vec<u8>)>) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for (path, content) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mtime(rand::random::<u32>().into());
        tar.append_data(&mut header, path, &content[..]).unwrap();
    }
    tar.into_inner().unwrap()
}

/// Sends an archive up to the middle of its `nth` large file, and waits until the writer has given it up.
async fn break_off(mut file: FileWriter, mut archive: Vec<u8>, nth: u64) {
    archive.truncate((nth * SIZE - SIZE / 2) as usize);
    file.push(archive.into()).await.unwrap();
    file.finish().await.unwrap_err();
}

async fn send(
    mut file: FileWriter,
    entries: Vec<(String, Vec<u8>)>,
) -> Result<StoredShard, FileError> {
    for chunk in archive(entries).chunks(777) {
        file.push(chunk.to_vec().into()).await?;
    }
    file.finish().await
}

#[tokio::test]
async fn a_file_of_the_manifest_that_is_neither_sent_nor_reused_fails_the_backup() {
    let (bench, shard) = (bench(LONG), Shard::of(&["a", "b"]));
    let mut entries = shard.entries(&KnownFiles::new());
    entries.retain(|(path, _)| !path.ends_with("/files/b"));
    let why = error_chain(&send(shard.begin(&bench).await, entries).await.unwrap_err());
    assert!(why.contains("it lists b of segment"), "{why}");
}

#[tokio::test]
async fn replica_replaced_as_the_stream_begins_is_not_mixed_with_the_old_one() {
    let (bench, mut shard) = (bench(LONG), Shard::of(&["b"]));
    shard.put("a", 5, SIZE);
    shard.back_up(&bench).await;
    // Simulate a Qdrant restart, which can lower the version of an unchanged file.
    shard.files.get_mut("a").unwrap().0 = 4;
    assert_eq!(shard.back_up(&bench).await.bytes_from_qdrant / SIZE, 0);
    let file = shard.begin(&bench).await;
    shard.put("a", 3, SIZE);
    let entries = shard.entries(file.omittable_segment_files().unwrap());
    let why = error_chain(&send(file, entries).await.unwrap_err());
    assert!(why.contains("was replaced during the backup"), "{why}");
    assert_eq!(shard.back_up(&bench).await.bytes_from_qdrant / SIZE, 1);
}

#[tokio::test]
async fn a_file_with_an_equal_version_may_change_or_vanish_but_not_be_replaced() {
    let (bench, mut shard) = (bench(LONG), Shard::of(&["a", "b"]));
    shard.back_up(&bench).await;
    let file = shard.begin(&bench).await;
    let entries = shard.entries(file.omittable_segment_files().unwrap());
    let segment = shard.folder.path().join("segments").join(SEGMENT);
    fs::write(segment.join("a"), "written in place").unwrap();
    fs::remove_file(segment.join("b")).unwrap();
    assert_eq!(
        send(file, entries).await.unwrap().bytes_from_qdrant / SIZE,
        0
    );

    shard.back_up(&bench).await;
    let file = shard.begin(&bench).await;
    shard.put("a", 1, SIZE);
    let entries = shard.entries(file.omittable_segment_files().unwrap());
    let why = error_chain(&send(file, entries).await.unwrap_err());
    assert!(why.contains("was replaced during the backup"), "{why}");
}

#[tokio::test]
async fn only_changed_files_are_read() {
    let (bench, long) = (
        bench(LONG),
        "a-name-for-which-tar-needs-a-header-of-its-own".repeat(2),
    );
    let mut shard = Shard::of(&["a", "b", &long]);
    let first = shard.back_up(&bench).await;
    assert_eq!(first.bytes_from_qdrant / SIZE, 3);
    let files = bench.files();
    let same = shard.back_up(&bench).await;
    assert_eq!(
        (same.bytes_from_qdrant / SIZE, same.restic_tree),
        (0, first.restic_tree)
    );
    assert_eq!(bench.files(), files);
    // A write through mmap may not update the file's timestamps.
    shard
        .files
        .insert("a".to_owned(), (2, vec![7; SIZE as usize]));
    assert_eq!(shard.back_up(&bench).await.bytes_from_qdrant / SIZE, 1);
    shard.files.remove("b");
    assert_eq!(shard.back_up(&bench).await.bytes_from_qdrant / SIZE, 0);
    for size in [10, 10, 0] {
        shard.put("a", 3, size);
        assert_eq!(shard.back_up(&bench).await.bytes_from_qdrant / SIZE, 0);
    }
}

#[tokio::test]
async fn an_upload_goes_on_from_the_files_that_a_broken_one_has_stored() {
    let (bench, shard) = (bench(LONG), Shard::of(&["a", "b", "c", "d", "e"]));
    for _ in 0..2 {
        let file = shard.begin(&bench).await;
        let entries = shard.entries(file.omittable_segment_files().unwrap());
        break_off(file, archive(entries), 3).await;
    }
    assert_eq!(shard.back_up(&bench).await.bytes_from_qdrant / SIZE, 1);
}

#[tokio::test]
async fn the_end_of_a_replaced_replicas_stream_is_not_taken_for_its_successor() {
    let (bench, mut shard) = (bench(LONG), Shard::of(&["a", "b"]));
    let file = shard.begin(&bench).await;
    let entries = shard.entries(&KnownFiles::new());
    fs::remove_dir_all(shard.folder.path().join("segments")).unwrap();
    shard.put("a", 1, SIZE);
    shard.put("b", 1, SIZE);
    break_off(file, archive(entries), 2).await;
    assert_eq!(shard.back_up(&bench).await.bytes_from_qdrant / SIZE, 2);
}

#[tokio::test]
async fn scheduled_backups_share_the_reading_of_every_file_in_a_day() {
    let files = ["a", "b", "c", "d"];
    let (bench, mut shard) = (bench(LONG), Shard::of(&files));
    shard.back_up(&bench).await;
    let (mut due, mut read) = (Vec::new(), Vec::new());
    for _ in 0..8 {
        shard.now = shard.now.plus(Duration::from_secs(3 * 3600));
        let file = shard.begin(&bench).await;
        let known = file.omittable_segment_files().unwrap().clone();
        due.extend(
            files
                .into_iter()
                .filter(|name| known.keys().all(|it| it.1 != *name)),
        );
        read.push(
            send(file, shard.entries(&known))
                .await
                .unwrap()
                .bytes_from_qdrant
                / SIZE,
        );
    }
    assert_eq!((due, read), (files.into(), vec![0, 1, 0, 1, 0, 1, 0, 1]));
}

#[tokio::test]
async fn a_final_backup_that_interrupts_an_upload_reads_only_changed_files() {
    let (bench, mut shard) = (bench(LONG), Shard::of(&["a", "b", "c"]));
    shard.back_up(&bench).await;
    shard.now = shard.now.plus(Duration::from_secs(24 * 3600));
    let interrupted = shard.begin(&bench).await;
    assert!(interrupted.omittable_segment_files().unwrap().is_empty());
    drop(interrupted);
    shard.put("a", 1, SIZE);
    shard.is_scheduled = false;
    assert_eq!(shard.back_up(&bench).await.bytes_from_qdrant / SIZE, 1);
}

#[tokio::test]
async fn replaced_file_is_read_even_with_the_same_version() {
    let (bench, mut shard) = (bench(LONG), Shard::of(&["a", "b"]));
    shard.back_up(&bench).await;
    shard.put("a", 1, SIZE);
    assert_eq!(shard.back_up(&bench).await.bytes_from_qdrant / SIZE, 1);
}

#[tokio::test]
async fn data_lost_from_the_repository_is_read_again() {
    let (bench, shard) = (bench(LONG), Shard::of(&["a", "b"]));
    shard.back_up(&bench).await;
    for lost in ["restic/data", "restic"] {
        fs::remove_dir_all(bench.dir.path().join(lost)).unwrap();
        bench.other().find_repository_damage(LONG).await.unwrap();
        assert_eq!(
            shard.back_up(&bench).await.bytes_from_qdrant / SIZE,
            2,
            "{lost}"
        );
    }
    fs::remove_file(bench.dir.path().join("restic/config")).unwrap();
    assert_eq!(shard.back_up(&bench).await.bytes_from_qdrant / SIZE, 0);
}
