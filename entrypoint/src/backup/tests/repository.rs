//! Tests how backups store shards in the restic repository.

use std::assert_matches;
use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use bytes::Bytes;
use planner::names::ShardId;
use planner::records::backup::ids::{CollectionDirectoryIndex, Sha256};
use planner::records::backup::{
    BackupManifest, ManifestSnapshotEntry, RESTIC_BACKUP_RECORD_FORMAT,
};

use super::sample::{self, PEER, SET, backup};
use super::{Bench, LONG, SHORT, bench};
use crate::backup::BackupStore;
use crate::backup::FileError;
use crate::backup::cluster_settings::ClusterSettings;
use crate::backup::file::StoredShard;
use crate::config::Config;
use crate::log::error_chain;
use crate::store::testing::Fault;
use crate::store::{DirectoryStore, Op};
use archive::testing::small;

const INDEX: CollectionDirectoryIndex = CollectionDirectoryIndex(0);

pub(crate) async fn take(
    backup_store: &BackupStore,
    bytes: &[u8],
) -> Result<StoredShard, FileError> {
    let file = backup_store.begin_shard_upload(backup(SET), INDEX, ShardId(0), PEER, no_shard());
    let mut file = file.await?;
    file.push(Bytes::copy_from_slice(bytes)).await?;
    file.finish().await
}

/// Returns the sample manifest, modified to refer to the uploaded shard `kept`.
pub(crate) fn manifest(kept: &StoredShard) -> BackupManifest {
    let mut manifest = sample::manifest();
    manifest.format = RESTIC_BACKUP_RECORD_FORMAT;
    let file = &mut manifest.collections[0].files[0];
    file.restic_tree_id = Some(kept.restic_tree);
    (file.bytes, file.sha256) = (kept.full_snapshot_bytes, None);
    manifest
}

pub(crate) async fn read(
    backup_store: &BackupStore,
    file: &ManifestSnapshotEntry,
) -> Result<Option<Vec<u8>>, FileError> {
    let Some(mut reader) = backup_store
        .open_shard_file(backup(SET), INDEX, file, LONG)
        .await?
    else {
        return Ok(None);
    };
    let mut content = Vec::new();
    while let Some(chunk) = reader.next_bytes().await? {
        content.extend_from_slice(&chunk);
    }
    Ok(Some(content))
}

fn snapshots(bench: &Bench) -> usize {
    let all = fs::read_dir(bench.dir.path().join("restic/snapshots"));
    all.map_or(0, Iterator::count)
}

#[tokio::test]
async fn shard_written_by_one_task_is_read_by_another() {
    let bench = bench(LONG);
    let bytes = small(3_000_000);
    let kept = take(&bench.backup_store, &bytes).await.unwrap();
    assert_eq!(kept.full_snapshot_bytes, bytes.len() as u64);
    let manifest = manifest(&kept);
    let file = &manifest.collections[0].files[0];
    assert!(read(&bench.other(), file).await.unwrap().unwrap() == bytes);
    // All data is stored in the restic repository, and uploading the same shard again adds nothing.
    assert!(bench.files().iter().all(|path| path.starts_with("restic/")));
    let again = take(&bench.other(), &bytes).await.unwrap();
    assert_eq!(
        (again.restic_tree, again.bytes_added_to_store),
        (kept.restic_tree, 0)
    );
}

#[tokio::test]
async fn backup_has_one_restic_snapshot_until_it_is_forgotten() {
    let bench = bench(LONG);
    let kept = take(&bench.backup_store, &small(10)).await.unwrap();
    let manifest = manifest(&kept);
    let settings = ClusterSettings {
        raft_index: Some(7),
        uuids: [("notes".into(), "uuid".to_owned())].into(),
        quotas: Some(serde_json::json!({"enabled": true})),
        replica_counts_above_factor: [("c".into(), [(ShardId(1), 4)].into())].into(),
    };
    bench
        .backup_store
        .create_restic_snapshot(&manifest, &settings)
        .await
        .unwrap();
    assert_eq!(
        bench
            .other()
            .read_cluster_settings(&manifest)
            .await
            .unwrap(),
        settings
    );
    assert_eq!(snapshots(&bench), 1);
    bench
        .other()
        .remove_restic_snapshots(backup(SET))
        .await
        .unwrap();
    assert_eq!(snapshots(&bench), 0);
    // No restic snapshot is created if the manifest refers to missing data.
    let mut lacking = manifest;
    lacking.collections[0].files[0].restic_tree_id = Some(Sha256([1; 32]));
    assert!(
        bench
            .backup_store
            .create_restic_snapshot(&lacking, &settings)
            .await
            .is_err()
    );
    assert_eq!(snapshots(&bench), 0);
}

#[tokio::test]
async fn reading_does_not_create_a_repository() {
    let bench = bench(LONG);
    bench
        .backup_store
        .remove_restic_snapshots(backup(SET))
        .await
        .unwrap();
    bench
        .backup_store
        .create_restic_snapshot(&sample::manifest(), &ClusterSettings::default())
        .await
        .unwrap();
    let mut file = sample::manifest().collections[0].files[0].clone();
    file.restic_tree_id = Some(Sha256([1; 32]));
    assert_eq!(read(&bench.backup_store, &file).await.unwrap(), None);
    assert_eq!(bench.files(), [""; 0]);
}

#[tokio::test]
async fn invalid_archive_or_failed_write_is_an_error_and_can_be_retried() {
    let bench = bench(SHORT);
    let refused = take(&bench.backup_store, b"no archive").await.unwrap_err();
    assert_matches!(refused, FileError::InvalidSnapshot { .. });
    bench.store.inject(Op::PublishBlob, Fault::ErrorAfter);
    assert!(take(&bench.backup_store, &small(10)).await.is_err());
    assert!(take(&bench.other(), &small(10)).await.is_ok());
}

#[tokio::test]
async fn wrong_password_is_reported_and_changes_nothing() {
    let bench = bench(LONG);
    bench
        .backup_store
        .find_repository_damage(LONG)
        .await
        .unwrap();
    let before = bench.files();
    let env = BTreeMap::from([("ENTRYPOINT_BACKUP_PASSWORD", "another")]);
    let store = Arc::new(DirectoryStore::new(bench.dir.path()));
    let other = BackupStore::from_config(&Config::from_env(&env).unwrap(), store);
    let why = error_chain(&other.find_repository_damage(LONG).await.unwrap_err());
    assert!(
        why.contains("set the password that it is encrypted with"),
        "{why}"
    );
    assert!(take(&other, &small(10)).await.is_err());
    assert_eq!(bench.files(), before);
}

#[tokio::test]
async fn the_previous_password_works_until_a_task_without_it_prepares_a_backup() {
    let bench = bench(LONG);
    let kept = take(&bench.backup_store, &small(10)).await.unwrap();
    let task = |env: &[(&'static str, &'static str)]| {
        let env: BTreeMap<_, _> = env.iter().copied().collect();
        let store = Arc::new(DirectoryStore::new(bench.dir.path()));
        BackupStore::from_config(&Config::from_env(&env).unwrap(), store)
    };
    let new = ("ENTRYPOINT_BACKUP_PASSWORD", "new");
    let previous = ("ENTRYPOINT_BACKUP_PASSWORD_PREVIOUS", crate::backup::OPEN);
    // Use a very long timeout, because scrypt is slow in a debug build.
    task(&[new, previous])
        .missing_or_corrupt_files(30 * LONG)
        .await
        .unwrap();
    bench.other().find_repository_damage(LONG).await.unwrap();
    let changed = task(&[new]);
    changed.missing_or_corrupt_files(30 * LONG).await.unwrap();
    assert_eq!(
        take(&changed, &small(10))
            .await
            .unwrap()
            .full_snapshot_bytes,
        kept.full_snapshot_bytes
    );
    let refused = bench
        .other()
        .find_repository_damage(30 * LONG)
        .await
        .unwrap_err();
    assert!(refused.is_wrong_password(), "{refused}");
}

#[tokio::test]
async fn the_new_password_is_added_without_a_backup_once_there_is_a_repository() {
    let bench = bench(LONG);
    let env = BTreeMap::from([
        ("ENTRYPOINT_BACKUP_PASSWORD", "new"),
        ("ENTRYPOINT_BACKUP_PASSWORD_PREVIOUS", crate::backup::OPEN),
    ]);
    let store = Arc::new(DirectoryStore::new(bench.dir.path()));
    let leader = BackupStore::from_config(&Config::from_env(&env).unwrap(), store.clone());
    leader.add_password().await.unwrap();
    assert!(!bench.dir.path().join("restic/config").exists());
    bench
        .backup_store
        .find_repository_damage(LONG)
        .await
        .unwrap();
    leader.add_password().await.unwrap();
    let changed = BackupStore::new(store, LONG, "new");
    changed.missing_or_corrupt_files(30 * LONG).await.unwrap();
}

#[tokio::test]
async fn all_tasks_keep_the_same_lock_and_restore_it() {
    let bench = bench(LONG);
    let locks = || {
        let mut files = bench.files();
        files.retain(|path| path.starts_with("restic/locks/"));
        files
    };
    bench
        .backup_store
        .find_repository_damage(LONG)
        .await
        .unwrap();
    let lock = bench.dir.path().join(&locks()[0]);
    let content = fs::read(&lock).unwrap();
    fs::remove_file(&lock).unwrap();
    fs::write(&lock, "corrupt").unwrap();
    for _ in 0..2 {
        assert_eq!(
            bench.other().missing_or_corrupt_files(LONG).await.unwrap(),
            [""; 0]
        );
        assert_eq!(locks().len(), 1);
        assert_eq!(fs::read(&lock).unwrap(), content);
    }
}

/// A shard without files on disk, so that every backup reads all of it.
pub(crate) fn no_shard() -> crate::backup::LocalShard {
    crate::backup::LocalShard {
        folder: "nowhere".into(),
        planned_at: super::sample::now(),
        is_scheduled: true,
    }
}
