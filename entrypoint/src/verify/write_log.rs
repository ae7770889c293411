//! Tests the write log with the load of a test restore: folds the tested backup up to the next one, loads the result, and
//! compares it with the points that were sampled for each of the two.

use std::time::Duration;

use anyhow::Result;
use planner::backup::catalog::CatalogedBackup;
use planner::backup::write_log::upkeep::{backups_with, newest_full_backup_by};
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, ManifestSnapshotEntry};
use planner::records::write_log::millis;
use planner::verify::samples::{
    RestoredPart, SampledPointId, TestRestoreVerdict, VerificationSamples, compare_with_samples,
    evaluate_parts,
};

use super::restore::{Loaded, TestRestore, read_loaded, read_samples};
use crate::backup::catalog::BackupCatalog;
use crate::backup::check_files::ManifestShardFile;
use crate::backup::write_log::fold::{FoldBuilder, ShardFold};

/// Covers the seconds that a backup's times are rounded to, and the one between two polls.
const MARGIN: Duration = Duration::from_secs(3);

pub(super) enum LogVerdict {
    /// The log does not lead from this backup to a later one.
    NotCovered,
    Matches(BackupId),
    Differs(BackupId, String),
}

pub(super) struct LogTest {
    pub verdict: LogVerdict,
    /// The tested file was loaded under the log, and still matches its own samples. It needs no load of its own.
    pub has_file_passed: bool,
}

const NOT_COVERED: LogTest = LogTest {
    verdict: LogVerdict::NotCovered,
    has_file_passed: false,
};

/// Whether the id may occur in these entries. Qdrant logs a number as CBOR, and a UUID as its bytes.
fn may_be_in(entries: &[u8], id: &SampledPointId) -> bool {
    let encoded = match id {
        SampledPointId::Number(number) => minicbor::to_vec(number).ok(),
        SampledPointId::Uuid(text) => text.parse::<uuid::Uuid>().ok().map(Vec::from),
    };
    encoded.is_none_or(|id| entries.windows(id.len()).any(|window| window == id))
}

impl TestRestore<'_> {
    pub(super) async fn test_log(
        &mut self,
        manifest: &BackupManifest,
        tested: ManifestShardFile<'_>,
    ) -> Result<LogTest> {
        let (store, name) = (self.store, &tested.collection.name);
        let catalog = BackupCatalog::read(store, &manifest.provenance.store_id, "").await?;
        let later = backups_with(catalog.backups(), name).filter(|id| *id > tested.backup);
        let Some(next) = later.last() else {
            return Ok(NOT_COVERED);
        };
        let next = store.require_manifest(next).await?;
        let running = self.scratch.client().version().await?;
        let target =
            same_shard(&next, tested).filter(|_| next.provenance.qdrant_version == running);
        let Some(target) = target else {
            return Ok(NOT_COVERED);
        };
        let Some(mut samples) = read_samples(store, target).await? else {
            return Ok(NOT_COVERED);
        };
        let Some(fold) = self.fold(catalog.backups(), target).await? else {
            return Ok(NOT_COVERED);
        };
        // The fold ends a moment after the backup, so it may differ in what was written meanwhile.
        samples
            .points
            .retain(|it| !may_be_in(&fold.recent_entries, &it.id));
        samples.searches.clear();
        let folded = ManifestSnapshotEntry {
            restic_tree_id: fold.file.restic_tree_id,
            bytes: fold.file.bytes,
            sha256: None,
            ..target.file.clone()
        };
        let folded = ManifestShardFile {
            file: &folded,
            ..target
        };
        let difference = match self.load(folded, Some(&samples)).await? {
            Loaded::Corrupt => return Ok(NOT_COVERED),
            Loaded::Refused(why) => Some(format!("Qdrant refuses it: {why}")),
            Loaded::Parts(parts) => difference(target.file, &fold, &samples, &parts),
        };
        if let Some(why) = difference {
            return Ok(LogTest {
                verdict: LogVerdict::Differs(next.backup, why),
                has_file_passed: false,
            });
        }
        let own = read_samples(store, tested).await?;
        let loaded = read_loaded(
            self.scratch,
            own.as_ref(),
            !tested.file.is_point_count_estimated(),
        )
        .await?;
        let same_version = manifest.provenance.qdrant_version == running;
        let verdict = evaluate_parts(tested.file, &[loaded], own.as_ref(), same_version);
        let is_base = fold.base.is_some() && fold.base == tested.file.restic_tree_id;
        Ok(LogTest {
            verdict: LogVerdict::Matches(next.backup),
            has_file_passed: is_base && verdict == TestRestoreVerdict::Matches,
        })
    }

    /// Folds the backups before `target` up to it. `None` if the log does not reach that far, or the result does not fit
    /// at once.
    async fn fold(
        &self,
        backups: &[CatalogedBackup],
        target: ManifestShardFile<'_>,
    ) -> Result<Option<ShardFold>> {
        let (earlier, file) = (
            Vec::from_iter(backups.iter().filter(|it| it.id < target.backup).cloned()),
            target.file,
        );
        let reference = newest_full_backup_by(&earlier, file.started);
        let until = Some(file.ended.plus(MARGIN));
        let Some(builder) = FoldBuilder::read(self.store, &earlier, reference, until).await? else {
            return Ok(None);
        };
        let span = (
            millis(file.started.minus(MARGIN)),
            millis(file.ended) + 1000,
        );
        let fold =
            builder.write_for_verification((&target.collection.name, file.shard), span, self.room);
        Ok(fold.await?.filter(|it| it.file.bytes <= self.room))
    }
}

fn same_shard<'a>(
    manifest: &'a BackupManifest,
    like: ManifestShardFile<'_>,
) -> Option<ManifestShardFile<'a>> {
    let collection = manifest
        .collections
        .iter()
        .find(|it| it.name == like.collection.name)?;
    let file = collection
        .files
        .iter()
        .find(|it| it.shard == like.file.shard)?;
    Some(ManifestShardFile {
        backup: manifest.backup,
        collection,
        file,
    })
}

/// How the loaded fold differs from the file that it should lead to.
fn difference(
    file: &ManifestSnapshotEntry,
    fold: &ShardFold,
    samples: &VerificationSamples,
    parts: &[RestoredPart],
) -> Option<String> {
    let RestoredPart { points, sampled } = parts.first()?;
    if let Some(first) = compare_with_samples(samples, sampled).first() {
        return Some(first.to_string());
    }
    let expected = file.points_after_snapshot;
    let is_certain =
        fold.recent_entries.is_empty() && expected.exact && expected == file.points_before_snapshot;
    (is_certain && *points != expected.points)
        .then(|| format!("it has {points} points instead of {}", expected.points))
}
