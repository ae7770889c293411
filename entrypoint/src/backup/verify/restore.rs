//! Level `l2`: restores one file into a scratch Qdrant and compares it with what was noted when it
//! was made.
//!
//! In a collection of one shard every call reads that shard, whatever number and key it had. Optimizers
//! stand still there: what is compared is what was in the file.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use planner::backup::verify::samples::{Comparison, Samples, judge};
use planner::records::backup::layout::BackupEntry;
use planner::records::backup::{
    BackupManifest, CollectionEntry, FileEntry, PartOutcome, PartRecord,
};
use qdrant_api::{PayloadIndex, Recovery, Recreation};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;

use super::read::describes;
use super::scratch::Scratch;
use super::throttle::ReadThrottle;
use crate::backup::folder::required;
use crate::backup::sample_points::{Sampler, is_intact};
use crate::backup::{BackupStore, FileError};
use crate::log::chain;
use crate::store::Sum;

/// The collection and the file in the scratch Qdrant.
const COLLECTION: &str = "proof";
const FILE: &str = "shard.snapshot";
/// How long the file is waited for while others are being read.
const TURN: Duration = Duration::from_secs(60);
/// How long a change may take until it is applied.
const APPLY_SECS: u64 = 60;
/// How long a restored shard may take to be Active.
const SETTLE: Duration = Duration::from_secs(120);
const LOOK: Duration = Duration::from_millis(100);
/// A restore may take a minute, and a second more for so many bytes.
const BYTES_PER_SECOND: u64 = 1 << 20;
/// How long a count may take: Qdrant collects all ids.
const COUNT: Duration = Duration::from_secs(300);

/// What came of it.
#[derive(Debug)]
pub(crate) enum Restored {
    /// It was compared.
    Judged(Comparison),
    /// The bytes that were read are not those of the manifest: to be read again.
    OtherBytes,
}

/// Restores one file and compares it. `running` is the version of the scratch Qdrant.
///
/// # Errors
/// It could not be looked at, which is no finding; for people.
pub(crate) async fn restore(
    backup_store: &BackupStore,
    scratch: &Scratch,
    manifest: &BackupManifest,
    there: &CollectionEntry,
    file: &FileEntry,
    gate: &mut ReadThrottle,
) -> Result<Restored> {
    let client = scratch.client();
    let running = client.version().await?;
    let noted = noted(backup_store, manifest, there, file).await?;
    make(scratch, there).await?;
    let folder = scratch.snapshots_of(COLLECTION, 0);
    if !copy(backup_store, manifest, there, file, &folder, gate).await? {
        return Ok(Restored::OtherBytes);
    }
    if let Some(refused) = fill(scratch, file).await? {
        return Ok(Restored::Judged(Comparison::Bad(format!(
            "a Qdrant {running} does not restore it: {refused}"
        ))));
    }
    active(scratch).await?;
    let points = client
        .with_timeout(COUNT)
        .count_copy(COLLECTION, 0, !file.is_estimated())
        .await?;
    let look = match &noted {
        Some(noted) => {
            let sampler = Sampler::new(client.clone(), COLLECTION, planner::names::ShardId(0));
            let look = sampler.again(noted).await;
            Some(look?)
        }
        None => None,
    };
    let same = manifest.source.qdrant == running;
    let compared = noted.as_ref().zip(look.as_ref());
    Ok(Restored::Judged(judge(file, points, compared, same)))
}

/// What was noted when the file was made; `None`: nothing was.
///
/// # Errors
/// It cannot be read or believed; for people. That is the record's fault, and not the file's.
async fn noted(
    backup_store: &BackupStore,
    manifest: &BackupManifest,
    there: &CollectionEntry,
    file: &FileEntry,
) -> Result<Option<Samples>> {
    let entry = BackupEntry::Part(there.index, file.shard, file.peer);
    let Some(part) = required::<PartRecord>(backup_store.read(manifest.backup, entry).await)?
    else {
        return Ok(None);
    };
    match part.outcome {
        PartOutcome::Taken(taken) if (taken.sha256, taken.tree) == (file.sha256, file.tree) => {
            match taken.samples {
                Some(samples) if !is_intact(&samples) => {
                    Err(anyhow!("what {} notes has changed since", entry.path()))
                }
                samples => Ok(samples),
            }
        }
        PartOutcome::Taken(_) | PartOutcome::Failed(_) => {
            Err(anyhow!("{} is of another file", entry.path()))
        }
    }
}

/// Creates the empty collection with its indexes.
async fn make(scratch: &Scratch, there: &CollectionEntry) -> Result<()> {
    let client = scratch.client();
    let with = of_one_shard(describes(there)?);
    let made = client.create_collection_from(COLLECTION, &with, APPLY_SECS);
    made.await?;
    let description = there.description.as_ref();
    // Collected: an iterator that is held across an await makes a future that no task can run.
    let indexes: Vec<_> = description
        .into_iter()
        .flat_map(|what| &what.indexes)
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

/// The same collection with one shard in one copy, without limits on requests, and at rest.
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

/// Brings the file out of the store to where the scratch Qdrant takes it from; says whether it is the one of
/// the manifest. Missing or corrupt data is a matter for `l0`, which a repair can overrule.
pub(in crate::backup) async fn copy(
    backup_store: &BackupStore,
    manifest: &BackupManifest,
    there: &CollectionEntry,
    file: &FileEntry,
    folder: &Path,
    gate: &mut ReadThrottle,
) -> Result<bool> {
    let local = |error: std::io::Error| anyhow!("write {}: {}", folder.display(), chain(&error));
    tokio::fs::create_dir_all(folder).await.map_err(local)?;
    let mut into = tokio::fs::File::create_new(folder.join(FILE))
        .await
        .map_err(local)?;
    let opened = backup_store.open(manifest.backup, there.index, file, TURN);
    let mut reader = match opened.await {
        Ok(Some(reader)) => reader,
        Ok(None) => return Ok(false),
        Err(FileError::Store(error)) if error.is_damage() => return Ok(false),
        Err(error) => return Err(error.into()),
    };
    let mut sum = Sum::default();
    loop {
        let bytes = match reader.piece().await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => break,
            Err(FileError::Store(error)) if error.is_damage() => return Ok(false),
            Err(error) => return Err(error.into()),
        };
        gate.pass(bytes.len()).await;
        sum.add(&bytes);
        if sum.size() > file.bytes {
            return Ok(false);
        }
        into.write_all(&bytes).await.map_err(local)?;
    }
    into.flush().await.map_err(local)?;
    let stored = sum.done();
    Ok(file.matches(stored.size, stored.sha256))
}

/// Has the scratch Qdrant restore the file. Gives what it says when it refuses twice, and had all that it
/// needs: its life and room on its disk.
///
/// # Errors
/// Anything else; for people.
async fn fill(scratch: &Scratch, file: &FileEntry) -> Result<Option<String>> {
    let from = Recovery {
        location: FILE.to_owned(),
        sha256: file.sha256.map(|hash| hash.to_string()),
        api_key: None,
    };
    let longest = Duration::from_secs(60 + file.bytes / BYTES_PER_SECOND);
    let mut refused = None;
    for _ in 0..2 {
        let client = scratch.client();
        let Err(error) = client.recover_shard(COLLECTION, 0, &from, longest).await else {
            return Ok(None);
        };
        let why = chain(&error);
        let free = scratch.free()?;
        let answered = matches!(error.code(), Some(400 | 500));
        if !answered || !scratch.is_alive() || free < file.bytes {
            let said = scratch.last_lines();
            bail!("the scratch Qdrant could not restore it: {why:#}{said}");
        }
        refused = Some(why);
    }
    Ok(refused)
}

/// Waits until the restored shard may be read.
async fn active(scratch: &Scratch) -> Result<()> {
    let began = Instant::now();
    loop {
        let placed = scratch.client().collection_cluster(COLLECTION).await;
        let why = match placed {
            Ok(placed) => {
                let states = placed.local_shards.iter().map(|own| &own.state);
                let states: Vec<_> = states.map(|state| format!("{state:?}")).collect();
                if states == ["Active"] {
                    return Ok(());
                }
                format!("its shard is {states:?}")
            }
            Err(error) => chain(&error),
        };
        if began.elapsed() > SETTLE || !scratch.is_alive() {
            bail!("the scratch Qdrant does not serve what was restored: {why:#}");
        }
        tokio::time::sleep(LOOK).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collection_of_one_shard_at_rest() {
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
        let wanted = json!({
            "vectors": {"size": 4, "distance": "Dot"}, "shard_number": 1,
            "replication_factor": 1, "write_consistency_factor": 1,
            "hnsw_config": {"m": 8},
            "optimizers_config": {"max_optimization_threads": 0, "prevent_unoptimized": null},
        });
        assert_eq!((made.create, made.change), (wanted, None));
    }
}
