//! Compares a restored shard with the points that were sampled during its backup.
//!
//! Clients keep writing during a backup, so a point is kept as a sample only if its contents and version are the same
//! just before and just after the upload. Qdrant increases the version with every change, so the point cannot have
//! changed and changed back. The file captures the shard at some moment between the two reads, and must therefore
//! contain the samples exactly. The point count is weaker evidence, because clients may add and delete points.

use std::collections::BTreeMap;

use derive_more::Display;

use crate::records::backup::ManifestSnapshotEntry;
use crate::records::backup::ids::Sha256;

pub use crate::records::backup::samples::{
    SampledPointFingerprint, SampledPointId, SampledSearch, SearchHit, SimilarityScore,
    VerificationSamples,
};

/// The maximum number of points sampled per shard.
pub const MAX_SAMPLE_POINTS: usize = 16;
/// The maximum number of sample searches per shard.
pub const MAX_SAMPLE_SEARCHES: usize = 4;

impl SimilarityScore {
    /// Whether two scores are equal, allowing for floating-point differences between processors.
    fn is_near(self, other: Self) -> bool {
        let (a, b) = (self.0, other.0);
        let large = a.abs().max(b.abs()).max(1.0);
        (a - b).abs() <= large * 1e-3
    }
}

/// The result of reading the sample points of a shard once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SampledPoints {
    /// The sample points that exist.
    pub points: BTreeMap<SampledPointId, SampledPointState>,
    /// The results of searches restricted to those points.
    pub searches: Vec<SampledSearch>,
}

/// The state of one sample point at the time it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SampledPointState {
    pub payload_hash: Sha256,
    pub vectors_hash: Sha256,
    /// The point's version, if a search returned it.
    pub version: Option<u64>,
}

/// The points and search results that are identical in both reads, and so did not change in between.
pub fn unchanged_samples(
    before: &SampledPoints,
    after: &SampledPoints,
) -> (Vec<SampledPointFingerprint>, Vec<SampledSearch>) {
    let same = |(id, was): (&SampledPointId, &SampledPointState)| {
        let is = after.points.get(id)?;
        // Without a version, the point may have been changed and changed back.
        (was.version.is_some() && was == is).then(|| SampledPointFingerprint {
            id: id.clone(),
            payload_hash: was.payload_hash,
            vectors_hash: was.vectors_hash,
        })
    };
    let points: Vec<_> = before.points.iter().filter_map(same).collect();
    let kept = |id: &SampledPointId| points.iter().any(|point| point.id == *id);
    let mut searches = Vec::new();
    for was in before.searches.iter().filter(|was| kept(&was.query_point)) {
        let Some(is) = after.searches.iter().find(|is| is.is_like(was)) else {
            continue;
        };
        let found = was.hits.iter().filter(|found| kept(&found.id));
        let found = found.filter(|found| is.score(&found.id).is_some_and(|s| s == found.score));
        searches.push(SampledSearch {
            hits: found.cloned().collect(),
            ..was.clone()
        });
    }
    searches.retain(|search| !search.hits.is_empty());
    (points, searches)
}

impl SampledSearch {
    fn is_like(&self, other: &Self) -> bool {
        self.vector_name == other.vector_name && self.query_point == other.query_point
    }

    fn score(&self, id: &SampledPointId) -> Option<SimilarityScore> {
        let mut found = self.hits.iter();
        Some(found.find(|found| found.id == *id)?.score)
    }
}

/// A difference between a restored shard and its samples.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum SampleMismatch {
    #[display("point {_0} is missing")]
    PointMissing(SampledPointId),
    #[display("point {_0} has a different payload")]
    PayloadDiffers(SampledPointId),
    #[display("point {_0} has different vectors")]
    VectorsDiffer(SampledPointId),
    /// A search returns a sampled point with a different score, or does not return it.
    #[display(
        "a search with the vector of point {by} does not return point {id} with its original score"
    )]
    SearchResultDiffers {
        /// The point that should be found.
        id: SampledPointId,
        /// The point whose vector is the query.
        by: SampledPointId,
    },
}

/// Compares the points of a restored shard with the samples taken during the backup.
pub fn compare_with_samples(
    samples: &VerificationSamples,
    restored: &SampledPoints,
) -> Vec<SampleMismatch> {
    let mut deviations = Vec::new();
    for sample in &samples.points {
        let id = || sample.id.clone();
        match restored.points.get(&sample.id) {
            None => deviations.push(SampleMismatch::PointMissing(id())),
            Some(is) if is.payload_hash != sample.payload_hash => {
                deviations.push(SampleMismatch::PayloadDiffers(id()))
            }
            Some(is) if is.vectors_hash != sample.vectors_hash => {
                deviations.push(SampleMismatch::VectorsDiffer(id()))
            }
            Some(_) => {}
        }
    }
    for was in &samples.searches {
        // A search that could not be repeated is not evidence of corruption.
        let Some(is) = restored.searches.iter().find(|is| is.is_like(was)) else {
            continue;
        };
        for found in &was.hits {
            let near = |score: SimilarityScore| score.is_near(found.score);
            if !is.score(&found.id).is_some_and(near) {
                deviations.push(SampleMismatch::SearchResultDiffers {
                    id: found.id.clone(),
                    by: was.query_point.clone(),
                });
            }
        }
    }
    deviations
}

/// The result of comparing a restored shard with its samples.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TestRestoreVerdict {
    Matches,
    /// The restored shard differs. Holds a description of the difference.
    Differs(String),
    /// The comparison is inconclusive, so no result is recorded. Holds the reason.
    Inconclusive(String),
}

/// What one load of a test restore has, which may be only some of the shard's segments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoredPart {
    pub points: u64,
    pub sampled: SampledPoints,
}

/// Like [`evaluate_test_restore`], for a shard that was loaded in these parts.
pub fn evaluate_parts(
    file: &ManifestSnapshotEntry,
    parts: &[RestoredPart],
    samples: Option<&VerificationSamples>,
    same_version: bool,
) -> TestRestoreVerdict {
    let points = parts.iter().map(|part| part.points).sum();
    let Some(mut samples) = samples.cloned() else {
        return evaluate_test_restore(file, points, None, same_version);
    };
    // Of a point that several segments have, Qdrant serves the highest version. Only a search tells that, so the
    // sampled value counts wherever it is.
    let part_with = |id: &SampledPointId| {
        let is_sampled = |it: &SampledPointState| {
            let mut points = samples.points.iter().filter(|point| point.id == *id);
            points.any(|point| {
                (point.payload_hash, point.vectors_hash) == (it.payload_hash, it.vectors_hash)
            })
        };
        let found = parts
            .iter()
            .filter_map(|part| Some((&part.sampled, part.sampled.points.get(id)?)));
        found.max_by_key(|(_, state)| is_sampled(state))
    };
    let mut restored = SampledPoints::default();
    for point in &samples.points {
        let state = part_with(&point.id).map(|(_, state)| (point.id.clone(), state.clone()));
        restored.points.extend(state);
    }
    // A search runs in the part that has its query point, and finds only that part's points.
    let mut searches = samples.searches.clone();
    for search in &mut searches {
        let Some((part, _)) = part_with(&search.query_point) else {
            continue;
        };
        let is_here = |id| part_with(id).is_none_or(|(other, _)| core::ptr::eq(other, part));
        search.hits = search
            .hits
            .iter()
            .filter(|hit| is_here(&hit.id))
            .cloned()
            .collect();
        restored.searches.extend(
            part.searches
                .iter()
                .filter(|it| it.is_like(search))
                .cloned(),
        );
    }
    samples.searches = searches;
    evaluate_test_restore(file, points, Some((&samples, &restored)), same_version)
}

/// Evaluates a test restore. `points` is the restored point count. `samples` pairs the recorded samples with the
/// restored points, and is `None` if none were recorded. `same_version` is whether the Qdrant version that restored the
/// file also created it.
pub fn evaluate_test_restore(
    file: &ManifestSnapshotEntry,
    points: u64,
    samples: Option<(&VerificationSamples, &SampledPoints)>,
    same_version: bool,
) -> TestRestoreVerdict {
    let deviations = samples.map_or_else(Vec::new, |(samples, restored)| {
        compare_with_samples(samples, restored)
    });
    let absent = |deviation: &&SampleMismatch| matches!(deviation, SampleMismatch::PointMissing(_));
    // Another Qdrant version may serialize points differently, so across versions only a missing point is conclusive.
    let first = match same_version {
        true => deviations.first(),
        false => deviations.iter().find(absent),
    };
    if let Some(first) = first {
        let all = deviations.len();
        return TestRestoreVerdict::Differs(format!("{first} (differences in total: {all})"));
    }
    if let Some(first) = deviations.first() {
        return TestRestoreVerdict::Inconclusive(format!(
            "inconclusive: {first}, but a different Qdrant version created the backup"
        ));
    }
    let (before, after) = (
        file.points_before_snapshot.points,
        file.points_after_snapshot.points,
    );
    let between = (before.min(after)..=before.max(after)).contains(&points);
    let compared = samples.map_or(0, |(samples, _)| samples.points.len());
    match (between || file.is_folded(), compared) {
        (false, 0) => TestRestoreVerdict::Inconclusive(format!(
            "inconclusive: the restored shard has {points} points, the source had {before} before and {after} after \
             the backup, and there are no sample points to compare"
        )),
        // A count outside the range is tolerated: clients may have deleted points, or the count may be an estimate.
        _ => TestRestoreVerdict::Matches,
    }
}
