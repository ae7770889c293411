//! Tests read verification: which defects each level detects, and which errors do not count as corruption.

use std::assert_matches;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use planner::names::ShardId;
use planner::records::backup::ids::CollectionDirectoryIndex;
use planner::records::backup::{BackupManifest, RESTIC_BACKUP_RECORD_FORMAT, VerificationLevel};
use planner::verify::plan::VerifiableBackup;
use serde_json::json;

use crate::backup::check_files::ManifestShardFile;
use crate::backup::tests::sample;
use crate::backup::tests::{Bench, LONG, bench};
use crate::backup::throttle::ReadThrottle;
use crate::backup::{BackupRepository, OPEN};
use crate::store::{DirectoryStore, sha256};
use crate::verify::feed::{Feed, FeedError};
use crate::verify::read::{BackupReadOutcome, read_backup_files, records_per_level};
use archive::testing::small;

const FILE: &str = "c000/s0-1.shard";

/// Returns a manifest that lists one file containing `bytes`, and has a valid collection configuration.
fn of(bytes: &[u8]) -> BackupManifest {
    let mut manifest = sample::manifest();
    let collection = &mut manifest.collections[0];
    collection.description.as_mut().unwrap().config = json!({"params": {
        "vectors": {"size": 4, "distance": "Dot"}, "shard_number": 2, "replication_factor": 1,
        "write_consistency_factor": 1,
    }});
    let file = &mut collection.files[0];
    (file.bytes, file.sha256) = (bytes.len() as u64, Some(sha256(bytes)));
    manifest
}

fn lay(bench: &Bench, manifest: &BackupManifest) {
    bench.lay("manifest.json", &serde_json::to_vec(manifest).unwrap());
}

async fn reading(bench: &Bench, manifest: &BackupManifest) -> BackupReadOutcome {
    read_backup_files(
        &bench.backup_store,
        manifest,
        &VerifiableBackup::from_manifest(manifest, Vec::new()),
        LONG,
        &mut ReadThrottle::unlimited(),
    )
    .await
}

/// Verifies the backup, and returns the level and defect of its single result.
async fn found(bench: &Bench, manifest: &BackupManifest) -> (VerificationLevel, Option<String>) {
    let mut reading = reading(bench, manifest).await;
    assert!(reading.unreadable.is_empty(), "{reading:?}");
    let (level, checked) = reading.checked_files.pop().unwrap();
    assert!(reading.checked_files.is_empty());
    (level, checked.corruption)
}

/// Asserts that verification produced no result because it could not read the backup, for the `expected` reason.
#[track_caller]
fn unread(reading: &BackupReadOutcome, expected: &str) {
    assert!(reading.checked_files.is_empty(), "{reading:?}");
    assert!(reading.unreadable[0].contains(expected), "{reading:?}");
}

#[tokio::test]
async fn each_defect_is_found_at_its_level() {
    let bench = bench(LONG);
    let bytes = small(300_000);
    let manifest = of(&bytes);
    lay(&bench, &manifest);
    bench.lay(FILE, &bytes);
    assert_eq!(
        found(&bench, &manifest).await,
        (VerificationLevel::L1, None)
    );
    let mut flipped = bytes.clone();
    flipped[100_000] ^= 1;
    for (bytes, expected) in [
        (&flipped[..], "SHA-256 mismatch"),
        (&bytes[..1000], "1000 bytes"),
    ] {
        bench.lay(FILE, bytes);
        let (level, wrong) = found(&bench, &manifest).await;
        assert!(level == VerificationLevel::L0 && wrong.unwrap().contains(expected));
    }
    std::fs::remove_file(bench.path(FILE)).unwrap();
    let (level, wrong) = found(&bench, &manifest).await;
    assert!(level == VerificationLevel::L0 && wrong.unwrap().contains("the file is missing"));
    // The bytes match the manifest, but are not a complete archive.
    let cut = &bytes[..bytes.len() - 512];
    let manifest = of(cut);
    lay(&bench, &manifest);
    bench.lay(FILE, cut);
    let (level, wrong) = found(&bench, &manifest).await;
    assert!(
        level == VerificationLevel::L1 && wrong.unwrap().contains("not a complete shard snapshot")
    );
}

#[tokio::test]
async fn missing_or_tombstoned_backup_does_not_fail_verification() {
    let bench = bench(LONG);
    let manifest = of(&small(300_000));
    unread(
        &reading(&bench, &manifest).await,
        &format!("the manifest of backup {} was not found", sample::SET),
    );
    lay(&bench, &manifest);
    let tombstone = serde_json::to_vec(&sample::tombstone()).unwrap();
    bench.lay("tombstone.json", &tombstone);
    unread(&reading(&bench, &manifest).await, "being deleted");
}

#[tokio::test]
async fn unparsable_configuration_does_not_fail_a_file() {
    let bench = bench(LONG);
    let bytes = small(300_000);
    let mut manifest = of(&bytes);
    let description = manifest.collections[0].description.as_mut().unwrap();
    description.config["params"]["sparkle"] = json!(3);
    description.config["sparkle"] = json!(4);
    lay(&bench, &manifest);
    bench.lay(FILE, &bytes);
    let reading = reading(&bench, &manifest).await;
    assert!(reading.unreadable[0].contains("sparkle"), "{reading:?}");
    let [(VerificationLevel::L0, checked_files)] = &reading.checked_files[..] else {
        panic!("{reading:?}");
    };
    assert_eq!(checked_files.corruption, None);
    let of = |level, checked_files| planner::records::backup::VerificationRecord {
        checked_files,
        ..sample::verification(level, sample::now())
    };
    let records = records_per_level(reading.checked_files, of);
    assert_eq!(records.len(), 1);
    assert_eq!(records[0].level, VerificationLevel::L0);
}

/// Creates and verifies a backup in the repository, then flips a bit in its data pack. Returns the manifest, the pack's
/// path and its intact contents.
async fn with_corrupt_pack(bench: &Bench) -> (BackupManifest, PathBuf, Vec<u8>) {
    let bytes = small(300_000);
    let (backup, index) = (sample::backup(sample::SET), CollectionDirectoryIndex(0));
    let store = &bench.backup_store;
    let file = store.begin_shard_upload(
        backup,
        index,
        ShardId(0),
        sample::PEER,
        crate::backup::tests::repository::no_shard(),
    );
    let mut file = file.await.unwrap();
    file.push(Bytes::copy_from_slice(&bytes)).await.unwrap();
    let kept = file.finish().await.unwrap();
    let mut manifest = of(&bytes);
    manifest.format = RESTIC_BACKUP_RECORD_FORMAT;
    let file = &mut manifest.collections[0].files[0];
    (file.restic_tree_id, file.bytes, file.sha256) =
        (Some(kept.restic_tree), kept.full_snapshot_bytes, None);
    lay(bench, &manifest);
    assert_eq!(found(bench, &manifest).await, (VerificationLevel::L1, None));

    // Do not corrupt the pack that holds the restic tree, because the shard file could then not even be opened.
    let repository = BackupRepository::new(Arc::new(DirectoryStore::new(bench.dir.path())), OPEN);
    for pack in bench
        .files()
        .iter()
        .filter(|path| path.starts_with("restic/data/"))
    {
        let pack = bench.dir.path().join(pack);
        let intact = fs::read(&pack).unwrap();
        let mut corrupt = intact.clone();
        corrupt[0] ^= 1;
        fs::write(&pack, corrupt).unwrap();
        if repository.open_shard(kept.restic_tree).is_ok() {
            return (manifest, pack, intact);
        }
        fs::write(&pack, intact).unwrap();
    }
    panic!("no pack holds data");
}

#[tokio::test]
async fn a_test_restore_reports_a_corrupt_pack_as_other_bytes() {
    let bench = bench(LONG);
    let (manifest, pack, intact) = with_corrupt_pack(&bench).await;
    let (store, collection) = (&bench.backup_store, &manifest.collections[0]);
    let listed = ManifestShardFile {
        backup: manifest.backup,
        collection,
        file: &collection.files[0],
    };
    let throttle = &mut ReadThrottle::unlimited();
    let mut feed = Feed::open(store, listed, u64::MAX, throttle).await.unwrap();
    assert_matches!(feed.begin_next_part().await, Err(FeedError::Corrupt));
    let name = pack.file_name().unwrap().to_str().unwrap();
    assert!(store.suspect_packs().await.unwrap().contains(name));
    // A pack that was reported as corrupt is read again, although its chunks were verified earlier.
    let (level, wrong) = found(&bench, &manifest).await;
    assert!(level == VerificationLevel::L0 && wrong.unwrap().contains(name));
    fs::write(&pack, intact).unwrap();
    assert_eq!(
        found(&bench, &manifest).await,
        (VerificationLevel::L1, None)
    );
}

/// The parts in which a test restore with this much `room` gets a plain file that should contain `bytes`.
async fn parts(bench: &Bench, bytes: &[u8], room: u64) -> Result<Vec<Vec<u8>>, FeedError> {
    let (manifest, throttle) = (of(bytes), &mut ReadThrottle::unlimited());
    let listed = ManifestShardFile {
        backup: manifest.backup,
        collection: &manifest.collections[0],
        file: &manifest.collections[0].files[0],
    };
    let (mut feed, mut parts) = (
        Feed::open(&bench.backup_store, listed, room, throttle).await?,
        Vec::new(),
    );
    while parts.is_empty() || feed.begin_next_part().await? {
        let mut part = Vec::new();
        while let Some(bytes) = feed.next().await? {
            part.extend(bytes);
        }
        parts.push(part);
    }
    Ok(parts)
}

#[tokio::test]
async fn a_file_that_does_not_fit_comes_as_several_whole_snapshots() {
    let (bench, mut bytes) = (bench(LONG), Vec::new());
    for segment in 1..=3 {
        for (name, content) in [
            ("vectors", &[7; 100_000][..]),
            ("segment.json", b"{}"),
            ("version.info", b"1"),
        ] {
            let path =
                format!("segments/00000000-0000-4000-8000-00000000000{segment}/files/{name}");
            archive::write::append(&mut bytes, &path, tar::EntryType::Regular, content).unwrap();
        }
    }
    bytes.extend(crate::backup::write_log::end_with_empty_log().unwrap());
    bench.lay(FILE, &bytes);
    let size = bytes.len() as u64;
    assert_eq!(parts(&bench, &bytes, size).await.unwrap(), [bytes.clone()]);
    let several = parts(&bench, &bytes, size - 1).await.unwrap();
    let segments = several
        .iter()
        .map(|it| archive::verify(&it[..]).unwrap().segments);
    assert_eq!(Vec::from_iter(segments), [1, 1, 1]);
    let Err(FeedError::Other(why)) = parts(&bench, &bytes, 100_000).await else {
        panic!("a part has exceeded the room");
    };
    assert!(
        why.to_string()
            .contains("a segment of the shard needs more"),
        "{why}"
    );
    let mut flipped = bytes.clone();
    flipped[50_000] ^= 1;
    bench.lay(FILE, &flipped);
    for room in [size, size - 1] {
        assert_matches!(parts(&bench, &bytes, room).await, Err(FeedError::Corrupt));
    }
}

#[tokio::test]
async fn chunks_that_were_verified_before_a_failure_do_not_overrule_it() {
    let bench = bench(LONG);
    let (manifest, pack, intact) = with_corrupt_pack(&bench).await;
    let mut failure = sample::verification(VerificationLevel::L0, crate::clock::now_utc().unwrap());
    failure.checked_files[0].corruption = Some("corrupt".to_owned());
    let known = VerifiableBackup::from_manifest(&manifest, vec![failure]);
    let is_good = async || {
        let throttle = &mut ReadThrottle::unlimited();
        let reading =
            read_backup_files(&bench.backup_store, &manifest, &known, LONG, throttle).await;
        reading.checked_files[0].1.corruption.is_none()
    };
    assert!(!is_good().await);
    fs::write(pack, intact).unwrap();
    assert!(is_good().await);
}

#[tokio::test]
async fn doubted_packs_are_reported_however_many_there_are() {
    let bench = bench(LONG);
    let doubted = async || bench.backup_store.suspect_packs().await.unwrap();
    assert!(doubted().await.is_empty());
    let folder = bench.dir.path().join("restic/doubted");
    fs::create_dir_all(&folder).unwrap();
    for pack in 0..=crate::store::MAX_LISTED_KEYS {
        fs::write(folder.join(format!("{pack:064x}")), "").unwrap();
    }
    assert!(!doubted().await.is_empty());
}
