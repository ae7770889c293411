//! Tests the write log after a test restore: folds an earlier backup up to this one, loads the result into the same
//! temporary Qdrant, and compares it with the points that were sampled for this backup.

use std::time::Duration;

use anyhow::Result;
use planner::backup::write_log::upkeep::newest_full_backup_by;
use planner::names::ShardId;
use planner::records::backup::{BackupManifest, ManifestCollection, ManifestSnapshotEntry};
use planner::records::write_log::millis;
use planner::verify::samples::{SampledPointId, compare_with_samples};

use super::restore::{
    COLLECTION, COUNT_TIMEOUT, FILE, download_and_check_file, read_samples, recover,
    wait_until_active,
};
use super::scratch::ScratchQdrant;
use crate::backup::BackupStore;
use crate::backup::catalog::BackupCatalog;
use crate::backup::sample_points::Sampler;
use crate::backup::throttle::ReadThrottle;
use crate::backup::write_log::fold::FoldBuilder;

/// Covers the seconds that a backup's times are rounded to, and the one between two polls.
const MARGIN: Duration = Duration::from_secs(3);

pub(super) enum LogVerdict {
    /// The log does not lead from an earlier backup to this one.
    NotCovered,
    Matches,
    Differs(String),
}

/// Whether the id may occur in these entries. Qdrant logs a number as CBOR, and a UUID as its bytes.
fn may_be_in(entries: &[u8], id: &SampledPointId) -> bool {
    let encoded = match id {
        SampledPointId::Number(number) => minicbor::to_vec(number).ok(),
        SampledPointId::Uuid(text) => text.parse::<uuid::Uuid>().ok().map(Vec::from),
    };
    encoded.is_none_or(|id| entries.windows(id.len()).any(|window| window == id))
}

pub(super) async fn test_log(
    (store, scratch): (&BackupStore, &ScratchQdrant),
    (manifest, collection, file): (&BackupManifest, &ManifestCollection, &ManifestSnapshotEntry),
    max_bytes: u64,
    throttle: &mut ReadThrottle,
) -> Result<LogVerdict> {
    let client = scratch.client();
    let samples = read_samples(store, manifest, collection, file).await?;
    let is_same_version = client.version().await? == manifest.provenance.qdrant_version;
    let Some(mut samples) = samples.filter(|_| is_same_version) else {
        return Ok(LogVerdict::NotCovered);
    };
    let catalog = BackupCatalog::read(store, &manifest.provenance.store_id, "").await?;
    let mut earlier = catalog.backups().to_vec();
    earlier.retain(|it| it.id < manifest.backup);
    let (reference, until) = (
        newest_full_backup_by(&earlier, file.started),
        file.ended.plus(MARGIN),
    );
    let Some(builder) = FoldBuilder::read(store, &earlier, reference, Some(until)).await? else {
        return Ok(LogVerdict::NotCovered);
    };
    let span = (
        millis(file.started.minus(MARGIN)),
        millis(file.ended) + 1000,
    );
    let folded = builder.write_for_verification((&collection.name, file.shard), span, max_bytes);
    let Some((folded, meanwhile)) = folded.await? else {
        return Ok(LogVerdict::NotCovered);
    };
    let folder = scratch.shard_snapshots_dir(COLLECTION, 0);
    tokio::fs::remove_file(folder.join(FILE)).await?;
    if !download_and_check_file(store, manifest, collection, &folded, &folder, throttle).await? {
        return Ok(LogVerdict::NotCovered);
    }
    if let Some(refused) = recover(scratch, &folded).await? {
        return Ok(LogVerdict::Differs(format!("Qdrant refuses it: {refused}")));
    }
    wait_until_active(scratch).await?;
    // The fold ends a moment after the backup, so it may differ in what was written meanwhile.
    samples.points.retain(|it| !may_be_in(&meanwhile, &it.id));
    samples.searches.clear();
    let sampler = Sampler::new(client.clone(), COLLECTION, ShardId(0));
    if let Some(first) = compare_with_samples(&samples, &sampler.resample(&samples).await?).first()
    {
        return Ok(LogVerdict::Differs(first.to_string()));
    }
    let expected = file.points_after_snapshot;
    if meanwhile.is_empty() && expected.exact && expected == file.points_before_snapshot {
        let client = client.with_timeout(COUNT_TIMEOUT);
        let (points, expected) = (
            client.count_copy(COLLECTION, 0, true).await?,
            expected.points,
        );
        if points != expected {
            return Ok(LogVerdict::Differs(format!(
                "it has {points} points instead of {expected}"
            )));
        }
    }
    Ok(LogVerdict::Matches)
}
