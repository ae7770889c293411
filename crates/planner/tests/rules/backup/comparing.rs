//! Tests point sampling under concurrent writes, and the comparison and directory cleanup after a test restore.

use std::assert_matches;
use std::collections::BTreeMap;

use planner::records::backup::ids::Sha256;
use planner::records::backup::{ManifestSnapshotEntry, PointCount};
use planner::verify::samples::{
    RestoredPart, SampleMismatch, SampledPointId, SampledPointState, SampledPoints, SampledSearch,
    SearchHit, SimilarityScore, TestRestoreVerdict, VerificationSamples, compare_with_samples,
    evaluate_parts, evaluate_test_restore, unchanged_samples,
};
use planner::verify::scratch::{ObservedFolder, ScratchRemovalRefusal, may_remove};
use proptest::prelude::*;

use crate::backup::sample::manifest;

fn id(number: u64) -> SampledPointId {
    SampledPointId::Number(number)
}

fn point(content: u8, version: u64) -> SampledPointState {
    SampledPointState {
        payload_hash: Sha256([content; 32]),
        vectors_hash: Sha256([content; 32]),
        version: Some(version),
    }
}

fn search(by: u64, found: &[(u64, f64)]) -> SampledSearch {
    SampledSearch {
        vector_name: String::new(),
        query_point: id(by),
        hits: found
            .iter()
            .map(|(of, score)| SearchHit {
                id: id(*of),
                score: SimilarityScore(*score),
            })
            .collect(),
    }
}

/// Three points, and one search that returns them all.
fn sampled_points() -> SampledPoints {
    SampledPoints {
        points: (1..=3).map(|n| (id(n), point(1, 10 + n))).collect(),
        searches: vec![search(1, &[(1, 1.0), (2, 0.5), (3, 0.25)])],
    }
}

fn samples(before: &SampledPoints, after: &SampledPoints) -> VerificationSamples {
    let (points, searches) = unchanged_samples(before, after);
    VerificationSamples {
        points,
        searches,
        checksum: Sha256([0; 32]),
    }
}

fn file(before: u64, after: u64) -> ManifestSnapshotEntry {
    let count = |points| PointCount {
        points,
        exact: true,
    };
    ManifestSnapshotEntry {
        points_before_snapshot: count(before),
        points_after_snapshot: count(after),
        ..manifest().collections[0].files[0].clone()
    }
}

#[test]
fn unchanged_points_are_sampled_and_match() {
    let recorded = samples(&sampled_points(), &sampled_points());
    assert_eq!((recorded.points.len(), recorded.searches.len()), (3, 1));
    assert_eq!(compare_with_samples(&recorded, &sampled_points()), []);
    assert_eq!(
        evaluate_test_restore(&file(3, 3), 3, Some((&recorded, &sampled_points())), true),
        TestRestoreVerdict::Matches
    );
}

#[test]
fn changed_points_are_not_sampled() {
    let changed: &[fn(&mut SampledPoints)] = &[
        |after| after.points.retain(|point_id, _| *point_id != id(2)),
        |after| after.points.extend([(id(2), point(2, 12))]),
        // The point was changed and changed back, or deleted and rewritten: only its version differs.
        |after| after.points.extend([(id(2), point(1, 99))]),
        |after| after.points.get_mut(&id(2)).unwrap().version = None,
    ];
    for change in changed {
        let mut after = sampled_points();
        change(&mut after);
        let recorded = samples(&sampled_points(), &after);
        assert_eq!(recorded.points.len(), 2);
        let found: Vec<_> = recorded.searches[0]
            .hits
            .iter()
            .map(|f| f.id.clone())
            .collect();
        assert_eq!(found, [id(1), id(3)], "also dropped from the search");
        // The changed point is not sampled, so the restored shard may hold any value for it, or none.
        for content in [None, Some(7)] {
            let mut restored = sampled_points();
            match content {
                None => drop(restored.points.remove(&id(2))),
                Some(content) => drop(restored.points.insert(id(2), point(content, 1))),
            }
            assert_eq!(compare_with_samples(&recorded, &restored), []);
        }
    }
    let mut unversioned = sampled_points();
    unversioned
        .points
        .values_mut()
        .for_each(|point| point.version = None);
    assert!(unchanged_samples(&unversioned, &unversioned).0.is_empty());
}

#[test]
fn every_deviation_is_found() {
    let recorded = samples(&sampled_points(), &sampled_points());
    let deviation = |change: fn(&mut SampledPoints)| {
        let mut restored = sampled_points();
        change(&mut restored);
        let deviations = compare_with_samples(&recorded, &restored);
        let judged = evaluate_test_restore(&file(3, 3), 3, Some((&recorded, &restored)), true);
        assert_matches!(judged, TestRestoreVerdict::Differs(_));
        deviations
    };
    assert_eq!(
        deviation(|restored| restored.points.retain(|point_id, _| *point_id != id(1))),
        [SampleMismatch::PointMissing(id(1))]
    );
    assert_eq!(
        deviation(|r| r.points.get_mut(&id(1)).unwrap().payload_hash = Sha256([9; 32])),
        [SampleMismatch::PayloadDiffers(id(1))]
    );
    assert_eq!(
        deviation(|r| r.points.get_mut(&id(1)).unwrap().vectors_hash = Sha256([9; 32])),
        [SampleMismatch::VectorsDiffer(id(1))]
    );
    let other = |to: u64| SampleMismatch::SearchResultDiffers {
        id: id(to),
        by: id(1),
    };
    assert_eq!(
        deviation(|r| r.searches = vec![search(1, &[(1, 1.0), (2, 0.6)])]),
        [other(2), other(3)]
    );
}

#[test]
fn scores_may_differ_by_rounding() {
    let recorded = samples(&sampled_points(), &sampled_points());
    let mut restored = sampled_points();
    restored.searches = vec![search(1, &[(1, 0.9999), (2, 0.5003), (3, 0.2501)])];
    assert_eq!(compare_with_samples(&recorded, &restored), []);
    // A sampled search that could not be repeated on the restored shard does not count as a mismatch.
    restored.searches.clear();
    assert_eq!(compare_with_samples(&recorded, &restored), []);
}

#[test]
fn another_version_may_serialise_differently_but_not_lose_a_point() {
    let recorded = samples(&sampled_points(), &sampled_points());
    let mut printed = sampled_points();
    printed.points.get_mut(&id(1)).unwrap().payload_hash = Sha256([9; 32]);
    let judged = evaluate_test_restore(&file(3, 3), 3, Some((&recorded, &printed)), false);
    assert_matches!(judged, TestRestoreVerdict::Inconclusive(_));
    printed.points.remove(&id(2));
    let judged = evaluate_test_restore(&file(3, 3), 3, Some((&recorded, &printed)), false);
    assert_matches!(judged, TestRestoreVerdict::Differs(_));
}

#[test]
fn count_alone_never_fails_a_file() {
    let recorded = samples(&sampled_points(), &sampled_points());
    let compared = Some((&recorded, &sampled_points()));
    // A client added and deleted points during the backup.
    assert_eq!(
        evaluate_test_restore(&file(10, 10), 7, compared, true),
        TestRestoreVerdict::Matches
    );
    let alone = |points| evaluate_test_restore(&file(10, 12), points, None, true);
    assert_eq!(alone(11), TestRestoreVerdict::Matches);
    assert_matches!(alone(9), TestRestoreVerdict::Inconclusive(_));
    assert_matches!(alone(0), TestRestoreVerdict::Inconclusive(_));
    assert_eq!(
        evaluate_test_restore(&file(0, 0), 0, None, true),
        TestRestoreVerdict::Matches
    );
}

/// A client's write to one point.
#[derive(Clone, Copy, Debug)]
enum Write {
    Put(u64, u8),
    Delete(u64),
}

fn apply(
    points: &mut BTreeMap<SampledPointId, SampledPointState>,
    version: &mut u64,
    write: Write,
) {
    *version += 1;
    match write {
        Write::Put(of, content) => drop(points.insert(id(of), point(content, *version))),
        Write::Delete(of) => drop(points.remove(&id(of))),
    }
}

proptest! {
    /// The samples match the snapshot, regardless of which writes happen between the two reads and when the snapshot is
    /// taken between them.
    #[test]
    fn concurrent_writes_never_cause_a_deviation(
        first in prop::collection::vec((0_u64..6, 0_u8..3), 0..12),
        writes in prop::collection::vec(
            prop_oneof![
                (0_u64..6, 0_u8..3).prop_map(|(of, content)| Write::Put(of, content)),
                (0_u64..6).prop_map(Write::Delete),
            ],
            0..12,
        ),
        moment in 0_usize..13,
    ) {
        let (mut points, mut version) = (BTreeMap::new(), 0);
        for (of, content) in first {
            apply(&mut points, &mut version, Write::Put(of, content));
        }
        let seen = |points: &BTreeMap<SampledPointId, SampledPointState>| SampledPoints {
            points: points.clone(),
            searches: Vec::new(),
        };
        let before = seen(&points);
        let mut made = before.clone();
        for (at, write) in writes.into_iter().enumerate() {
            apply(&mut points, &mut version, write);
            if at < moment {
                made = seen(&points);
            }
        }
        let recorded = samples(&before, &seen(&points));
        prop_assert_eq!(compare_with_samples(&recorded, &made), vec![]);
    }
}

const OURS: ObservedFolder = ObservedFolder {
    is_folder: true,
    parent_is_folder: true,
    is_on_parent_file_system: true,
    overlaps_qdrant_storage: false,
    has_valid_marker_file: true,
    empty: false,
};

#[test]
fn only_our_own_folder_is_removed() {
    assert_eq!(may_remove(OURS), Ok(()));
    let made = ObservedFolder {
        has_valid_marker_file: false,
        empty: true,
        ..OURS
    };
    assert_eq!(may_remove(made), Ok(()));
    type Change = fn(&mut ObservedFolder);
    let cases: [(Change, ScratchRemovalRefusal); 5] = [
        (
            |seen| seen.is_folder = false,
            ScratchRemovalRefusal::NotADirectory,
        ),
        (
            |seen| seen.parent_is_folder = false,
            ScratchRemovalRefusal::NotADirectory,
        ),
        (
            |seen| seen.is_on_parent_file_system = false,
            ScratchRemovalRefusal::MountPoint,
        ),
        (
            |seen| seen.overlaps_qdrant_storage = true,
            ScratchRemovalRefusal::OverlapsQdrantStorage,
        ),
        (
            |seen| seen.has_valid_marker_file = false,
            ScratchRemovalRefusal::NoValidMarkerFile,
        ),
    ];
    for (change, why) in cases {
        let mut seen = OURS;
        change(&mut seen);
        assert_eq!(may_remove(seen), Err(why));
        // The same checks protect an empty directory, except that it can be removed without a marker file.
        seen.empty = true;
        assert_eq!(
            may_remove(seen).is_ok(),
            why == ScratchRemovalRefusal::NoValidMarkerFile
        );
    }
}

#[test]
fn a_shard_in_parts_must_have_each_sample_in_some_part() {
    let all = sampled_points();
    let samples = samples(&all, &all);
    let part = |points: &[(u64, u8)], searches| RestoredPart {
        points: points.len() as u64,
        sampled: SampledPoints {
            points: (points.iter())
                .map(|(n, content)| (id(*n), point(*content, 10 + n)))
                .collect(),
            searches,
        },
    };
    let first = part(&[(1, 1), (3, 1)], vec![search(1, &[(1, 1.0), (3, 0.25)])]);
    let verdict = |points, parts: &[RestoredPart]| {
        evaluate_parts(&file(points, points), parts, Some(&samples), true)
    };
    let differs = |verdict| matches!(verdict, TestRestoreVerdict::Differs(_));
    let whole = [first.clone(), part(&[(2, 1)], vec![])];
    assert_eq!(verdict(3, &whole), TestRestoreVerdict::Matches);
    assert!(differs(verdict(
        3,
        &[first.clone(), part(&[(2, 9)], vec![])]
    )));
    assert!(differs(verdict(3, &[first, part(&[(4, 1)], vec![])])));
    let misses_a_hit = part(&[(1, 1), (3, 1)], vec![search(1, &[(1, 1.0)])]);
    assert!(differs(verdict(3, &[misses_a_hit, whole[1].clone()])));
}
