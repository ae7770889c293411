//! Level `l2`: restores one shard into a temporary Qdrant and compares it with the points sampled during the backup.

use std::time::Duration;

use anyhow::{Result, anyhow};
use planner::names::ShardId;
use planner::records::backup::layout::BackupFolderEntry;
use planner::records::backup::{BackupManifest, ShardUploadOutcome, UploadResultRecord};
use planner::verify::samples::{
    RestoredPart, TestRestoreVerdict, VerificationSamples, evaluate_parts,
};

use super::feed::{Feed, FeedError};
use super::load::{COLLECTION, load_part};
use super::scratch::ScratchQdrant;
use crate::backup::BackupStore;
use crate::backup::check_files::ManifestShardFile;
use crate::backup::folder::valid_record_or_absent;
use crate::backup::sample_points::{Sampler, samples_match_checksum};
use crate::backup::throttle::ReadThrottle;

/// The timeout for counting points, which is slow because Qdrant collects all ids.
const COUNT_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(crate) enum TestRestoreOutcome {
    /// The test restore ran, with this result.
    ComparedWithSamples(TestRestoreVerdict),
    /// The data in the store is missing or does not match the manifest. The caller must confirm this by reading the
    /// file again, so that the failure is recorded at `l0`, where a later successful read clears it.
    StoredDataCorrupt,
}

/// What test restores work with. No error of theirs means that a file is corrupt.
pub(super) struct TestRestore<'a> {
    pub store: &'a BackupStore,
    pub scratch: &'a ScratchQdrant,
    /// The disk space that they may use.
    pub room: u64,
    pub throttle: &'a mut ReadThrottle,
}

/// How the load of a file has ended.
pub(super) enum Loaded {
    /// What each part has of the samples. The last part is still loaded.
    Parts(Vec<RestoredPart>),
    /// Qdrant's error message.
    Refused(String),
    Corrupt,
}

impl TestRestore<'_> {
    /// Restores one file of `manifest`, and compares it with its samples.
    pub(super) async fn run(
        &mut self,
        manifest: &BackupManifest,
        listed: ManifestShardFile<'_>,
    ) -> Result<TestRestoreOutcome> {
        let running = self.scratch.client().version().await?;
        let samples = read_samples(self.store, listed).await?;
        let verdict = match self.load(listed, samples.as_ref()).await? {
            Loaded::Corrupt => return Ok(TestRestoreOutcome::StoredDataCorrupt),
            Loaded::Refused(why) => TestRestoreVerdict::Differs(format!(
                "Qdrant {running} cannot restore the shard: {why}"
            )),
            Loaded::Parts(parts) => {
                let same_version = manifest.provenance.qdrant_version == running;
                evaluate_parts(listed.file, &parts, samples.as_ref(), same_version)
            }
        };
        Ok(TestRestoreOutcome::ComparedWithSamples(verdict))
    }

    /// A refusal counts only if it is repeated.
    pub(super) async fn load(
        &mut self,
        listed: ManifestShardFile<'_>,
        samples: Option<&VerificationSamples>,
    ) -> Result<Loaded> {
        let mut loaded = self.load_once(listed, samples).await;
        if let Ok(Loaded::Refused(_)) = loaded {
            loaded = self.load_once(listed, samples).await;
        }
        match loaded {
            Ok(loaded) => Ok(loaded),
            Err(FeedError::Corrupt) => Ok(Loaded::Corrupt),
            Err(FeedError::Other(why)) => Err(why),
        }
    }

    async fn load_once(
        &mut self,
        listed: ManifestShardFile<'_>,
        samples: Option<&VerificationSamples>,
    ) -> Result<Loaded, FeedError> {
        let mut feed = Feed::open(self.store, listed, self.room, self.throttle).await?;
        let mut parts = Vec::new();
        loop {
            if let Some(why) = load_part(self.scratch, listed.collection, &mut feed).await? {
                return feed.check_rest().await.map(|()| Loaded::Refused(why));
            }
            let has_more = feed.begin_next_part().await?;
            let is_exact = !listed.file.is_point_count_estimated();
            parts.push(read_loaded(self.scratch, samples, is_exact).await?);
            if !has_more {
                return Ok(Loaded::Parts(parts));
            }
        }
    }
}

/// Counts the loaded points, and reads the sampled ones.
pub(super) async fn read_loaded(
    scratch: &ScratchQdrant,
    samples: Option<&VerificationSamples>,
    counts_exactly: bool,
) -> Result<RestoredPart> {
    let client = scratch.client();
    let counting = client.with_timeout(COUNT_TIMEOUT);
    let points = counting.count_copy(COLLECTION, 0, counts_exactly).await?;
    let sampler = Sampler::new(client.clone(), COLLECTION, ShardId(0));
    let sampled = match samples {
        Some(samples) => sampler.resample(samples).await?,
        None => Default::default(),
    };
    Ok(RestoredPart { points, sampled })
}

/// Reads the points that were sampled during the backup, or `None` if there are none.
///
/// # Errors
/// The part record is unreadable or invalid. This does not mean that the shard's file is corrupt.
pub(super) async fn read_samples(
    backup_store: &BackupStore,
    listed: ManifestShardFile<'_>,
) -> Result<Option<VerificationSamples>> {
    let ManifestShardFile {
        backup,
        collection,
        file,
    } = listed;
    let entry =
        BackupFolderEntry::UploadResult(collection.directory_index, file.shard, file.source_peer);
    let Some(part) = valid_record_or_absent::<UploadResultRecord>(
        backup_store.read_record(backup, entry).await,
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
