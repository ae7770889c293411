//! Level `l2`: restores one shard into a temporary Qdrant and compares it with the points sampled during the backup.
//!
//! The temporary collection has a single shard, so every request reads the restored data, whatever its original shard
//! number and key. Optimizers are disabled, so the comparison sees exactly the file's contents.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use planner::records::backup::layout::BackupFolderEntry;
use planner::records::backup::{
    BackupManifest, ManifestCollection, ManifestSnapshotEntry, ShardUploadOutcome,
    UploadResultRecord,
};
use planner::verify::samples::{TestRestoreVerdict, VerificationSamples, evaluate_test_restore};
use qdrant_api::{PayloadIndex, Recovery, Recreation};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;

use super::read::collection_creation_request;
use super::scratch::ScratchQdrant;
use crate::backup::folder::valid_record_or_absent;
use crate::backup::sample_points::{Sampler, samples_match_checksum};
use crate::backup::throttle::ReadThrottle;
use crate::backup::{BackupStore, FileError};
use crate::log::error_chain;
use crate::store::StreamDigest;

/// The names of the collection and of the snapshot file in the temporary Qdrant.
pub(super) const COLLECTION: &str = "proof";
pub(super) const FILE: &str = "shard.snapshot";
/// How long to wait for a free reader thread while other backup files are being read.
const READER_WAIT: Duration = Duration::from_secs(60);
/// The timeout for creating the collection or an index.
const APPLY_SECS: u64 = 60;
/// How long a restored shard may take to become Active.
const ACTIVE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of a test restore is one minute plus the time to read the file at this rate.
const BYTES_PER_SECOND: u64 = 1 << 20;
/// The timeout for counting points, which is slow because Qdrant collects all ids.
pub(super) const COUNT_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(crate) enum TestRestoreOutcome {
    /// The test restore ran, with this result.
    ComparedWithSamples(TestRestoreVerdict),
    /// The data in the store is missing or does not match the manifest. The caller must confirm this by reading the
    /// file again.
    StoredDataCorrupt,
}

/// Restores one file into `scratch` and compares it with its samples.
///
/// # Errors
/// The test could not be carried out. This does not mean that the file is corrupt.
pub(crate) async fn test_restore_file(
    backup_store: &BackupStore,
    scratch: &ScratchQdrant,
    manifest: &BackupManifest,
    collection: &ManifestCollection,
    file: &ManifestSnapshotEntry,
    throttle: &mut ReadThrottle,
) -> Result<TestRestoreOutcome> {
    let client = scratch.client();
    let running = client.version().await?;
    let samples = read_samples(backup_store, manifest, collection, file).await?;
    create_collection(scratch, collection).await?;
    let folder = scratch.shard_snapshots_dir(COLLECTION, 0);
    if !download_and_check_file(backup_store, manifest, collection, file, &folder, throttle).await?
    {
        return Ok(TestRestoreOutcome::StoredDataCorrupt);
    }
    if let Some(refused) = recover(scratch, file).await? {
        return Ok(TestRestoreOutcome::ComparedWithSamples(
            TestRestoreVerdict::Differs(format!(
                "Qdrant {running} cannot restore the shard: {refused}"
            )),
        ));
    }
    wait_until_active(scratch).await?;
    let points = client
        .with_timeout(COUNT_TIMEOUT)
        .count_copy(COLLECTION, 0, !file.is_point_count_estimated())
        .await?;
    let restored = match &samples {
        Some(samples) => {
            let sampler = Sampler::new(client.clone(), COLLECTION, planner::names::ShardId(0));
            let restored = sampler.resample(samples).await;
            Some(restored?)
        }
        None => None,
    };
    let same_version = manifest.provenance.qdrant_version == running;
    let compared = samples.as_ref().zip(restored.as_ref());
    Ok(TestRestoreOutcome::ComparedWithSamples(
        evaluate_test_restore(file, points, compared, same_version),
    ))
}

/// Reads the points that were sampled during the backup, or `None` if there are none.
///
/// # Errors
/// The part record is unreadable or invalid. This does not mean that the shard's file is corrupt.
pub(super) async fn read_samples(
    backup_store: &BackupStore,
    manifest: &BackupManifest,
    collection: &ManifestCollection,
    file: &ManifestSnapshotEntry,
) -> Result<Option<VerificationSamples>> {
    let entry =
        BackupFolderEntry::UploadResult(collection.directory_index, file.shard, file.source_peer);
    let Some(part) = valid_record_or_absent::<UploadResultRecord>(
        backup_store.read_record(manifest.backup, entry).await,
    )?
    else {
        return Ok(None);
    };
    match part.outcome {
        ShardUploadOutcome::Stored(taken)
            if (taken.sha256, taken.restic_tree_id) == (file.sha256, file.restic_tree_id) =>
        {
            match taken.samples {
                Some(samples) if !samples_match_checksum(&samples) => Err(anyhow!(
                    "the sample points in {} do not match their checksum",
                    entry.path()
                )),
                samples => Ok(samples),
            }
        }
        ShardUploadOutcome::Stored(_) | ShardUploadOutcome::Failed(_) => Err(anyhow!(
            "the shard upload record {} does not match the backup manifest",
            entry.path()
        )),
    }
}

/// Creates the empty collection with its indexes.
async fn create_collection(scratch: &ScratchQdrant, collection: &ManifestCollection) -> Result<()> {
    let client = scratch.client();
    let with = of_one_shard(collection_creation_request(collection)?);
    let made = client.create_collection_from(COLLECTION, &with, APPLY_SECS);
    made.await?;
    let description = collection.description.as_ref();
    // Collect first: holding this iterator across an await would make the future not `Send`.
    let indexes: Vec<_> = description
        .into_iter()
        .flat_map(|what| &what.payload_indexes)
        .collect();
    for (field, index) in indexes {
        let index: PayloadIndex = serde_json::from_value(index.clone())
            .map_err(|why| anyhow!("index {field}: {why:#}"))?;
        let schema = index.schema();
        let made = client.create_index(COLLECTION, field, &schema, true, APPLY_SECS);
        made.await?;
    }
    Ok(())
}

/// Adapts a collection's configuration to one shard and one replica, with strict mode and optimizers disabled.
fn of_one_shard(mut with: Recreation) -> Recreation {
    with.change = None;
    if let Some(fields) = with.create.as_object_mut() {
        for name in ["sharding_method", "strict_mode_config"] {
            fields.remove(name);
        }
        for name in [
            "shard_number",
            "replication_factor",
            "write_consistency_factor",
        ] {
            fields.insert(name.to_owned(), json!(1));
        }
        let optimizers = fields
            .entry("optimizers_config")
            .or_insert_with(|| json!({}));
        if let Some(optimizers) = optimizers.as_object_mut() {
            optimizers.insert("max_optimization_threads".to_owned(), json!(0));
            optimizers.insert("prevent_unoptimized".to_owned(), Value::Null);
        }
    }
    with
}

/// Downloads the file into the temporary Qdrant's snapshots directory, and returns whether it matches the manifest.
/// Missing or corrupt data returns `false`, so that the failure is recorded at `l0`, where a later successful read
/// clears it.
pub(crate) async fn download_and_check_file(
    backup_store: &BackupStore,
    manifest: &BackupManifest,
    collection: &ManifestCollection,
    file: &ManifestSnapshotEntry,
    folder: &Path,
    throttle: &mut ReadThrottle,
) -> Result<bool> {
    let local = |error: std::io::Error| {
        anyhow!(
            "cannot write to {}: {}",
            folder.display(),
            error_chain(&error)
        )
    };
    tokio::fs::create_dir_all(folder).await.map_err(local)?;
    let mut into = tokio::fs::File::create_new(folder.join(FILE))
        .await
        .map_err(local)?;
    let opened = backup_store.open_shard_file(
        manifest.backup,
        collection.directory_index,
        file,
        READER_WAIT,
    );
    let mut reader = match opened.await {
        Ok(Some(reader)) => reader,
        Ok(None) => return Ok(false),
        Err(FileError::Store(error)) if error.is_corruption() => return Ok(false),
        Err(error) => return Err(error.into()),
    };
    let mut sum = StreamDigest::default();
    loop {
        let bytes = match reader.next_bytes().await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => break,
            Err(FileError::Store(error)) if error.is_corruption() => return Ok(false),
            Err(error) => return Err(error.into()),
        };
        throttle.acquire(bytes.len()).await;
        sum.add(&bytes);
        if sum.size() > file.bytes {
            return Ok(false);
        }
        into.write_all(&bytes).await.map_err(local)?;
    }
    into.flush().await.map_err(local)?;
    let stored = sum.finish();
    Ok(file.matches_size_and_hash(stored.size, stored.sha256))
}

/// Restores the file in the temporary Qdrant. Returns Qdrant's error message if it rejects the file twice while it is
/// still running and has enough disk space.
///
/// # Errors
/// Any other failure. It does not mean that the file is corrupt.
pub(super) async fn recover(
    scratch: &ScratchQdrant,
    file: &ManifestSnapshotEntry,
) -> Result<Option<String>> {
    let from = Recovery {
        location: FILE.to_owned(),
        sha256: file.sha256.map(|hash| hash.to_string()),
        api_key: None,
    };
    let timeout = Duration::from_secs(60 + file.bytes / BYTES_PER_SECOND);
    let mut refused = None;
    for _ in 0..2 {
        let client = scratch.client();
        let Err(error) = client.recover_shard(COLLECTION, 0, &from, timeout).await else {
            return Ok(None);
        };
        let why = error_chain(&error);
        let free = scratch.free_disk_bytes()?;
        let answered = matches!(error.code(), Some(400 | 500));
        if !answered || !scratch.is_alive() || free < file.bytes {
            let last_output = scratch.last_log_line_suffix();
            bail!(
                "the temporary Qdrant used for test restores could not restore the shard: {why:#}{last_output}"
            );
        }
        refused = Some(why);
    }
    Ok(refused)
}

/// Waits until the restored shard is Active.
pub(super) async fn wait_until_active(scratch: &ScratchQdrant) -> Result<()> {
    let began = Instant::now();
    loop {
        let placement = scratch.client().collection_cluster(COLLECTION).await;
        let why = match placement {
            Ok(placement) => {
                let states = placement.local_shards.iter().map(|own| &own.state);
                let states: Vec<_> = states.map(|state| format!("{state:?}")).collect();
                if states == ["Active"] {
                    return Ok(());
                }
                format!("its state is {states:?}")
            }
            Err(error) => error_chain(&error),
        };
        if began.elapsed() > ACTIVE_TIMEOUT || !scratch.is_alive() {
            bail!(
                "the restored shard did not become Active in the temporary Qdrant used for test restores: {why:#}"
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scratch_collection_has_one_shard_and_no_optimizers() {
        let with = Recreation {
            create: json!({
                "vectors": {"size": 4, "distance": "Dot"}, "shard_number": 6,
                "replication_factor": 3, "write_consistency_factor": 2,
                "sharding_method": "custom", "strict_mode_config": {"enabled": true},
                "hnsw_config": {"m": 8},
                "optimizers_config": {"max_optimization_threads": "auto"},
            }),
            change: Some(json!({"params": {"read_fan_out_factor": 2}})),
            limits: None,
        };
        let made = of_one_shard(with);
        let desired = json!({
            "vectors": {"size": 4, "distance": "Dot"}, "shard_number": 1,
            "replication_factor": 1, "write_consistency_factor": 1,
            "hnsw_config": {"m": 8},
            "optimizers_config": {"max_optimization_threads": 0, "prevent_unoptimized": null},
        });
        assert_eq!((made.create, made.change), (desired, None));
    }
}
