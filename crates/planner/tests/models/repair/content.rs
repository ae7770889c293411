//! Tests the comparison of replica contents: a difference counts only if it persists, and a repair overwrites a value
//! only if it is outvoted by other replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use planner::cluster::lineage::ReplicaCopyLineage;
use planner::cluster::missing_writes::{MissingData, WriteClockTicks};
use planner::cluster::view::ClusterView;
use planner::cluster::view::CollectionOperation;
use planner::ids::PeerId;
use planner::release::NeedsPatches;
use planner::repair::clock_gaps::{GAP_PERMANENT_AFTER, WriteClockGaps};
use planner::repair::content::{
    PointDigest, PointDigestsByReplica, PointVoteTally, READS_TO_CONFIRM_DIFFERENCE, RereadOutcome,
    SuspectedDifferences, all_replicas_agree, one_holder_of_each_value, vote, witness_groups,
};
use planner::repair::guard::may_overwrite_points;
use planner::repair::refusal::Refusal;
use planner::repair::saved_points::{is_expired, may_restore_saved_point};
use proptest::prelude::*;

use crate::repair::guards::{
    Change, FOUR, ONE, THREE, TWO, check, collection, ends, good, hold, live, shard, transfer,
    under_way, unhold, unsure,
};
use crate::repair::missing_writes::lack;

/// One point's hashes on peers 1, 2, …; 0 means that the point is absent.
pub fn values(hashes: &[u64]) -> PointDigestsByReplica {
    let digest = |hash: &u64| {
        (*hash > 0).then(|| PointDigest {
            hash: *hash,
            payload_float_bits: Vec::new(),
            vector_sketches: Vec::new(),
        })
    };
    (1..).map(PeerId).zip(hashes.iter().map(digest)).collect()
}

/// Simulates one read of points 0, 1, … from all replicas, and returns the points on which they differ.
fn read(points: &[&[u64]]) -> BTreeMap<u64, PointDigestsByReplica> {
    let all = (0..).zip(points.iter().map(|hashes| values(hashes)));
    all.filter(|(_, values)| !all_replicas_agree(values))
        .collect()
}

fn tally(points: &[&[u64]]) -> PointVoteTally {
    let mut tally = PointVoteTally::default();
    for (id, values) in read(points) {
        tally.add(
            id.to_string(),
            vote(&values, &ReplicaCopyLineage::default()).as_ref(),
        );
    }
    tally
}

/// The ticks of one clock on peers 1, 2, ….
fn ticks(all: &[u64]) -> BTreeMap<PeerId, WriteClockTicks> {
    let of = |tick: &u64| {
        (*tick > 0)
            .then_some(((ONE, 0), *tick))
            .into_iter()
            .collect()
    };
    (1..).map(PeerId).zip(all.iter().map(of)).collect()
}

/// The gaps after two reads of the same ticks, `apart`.
fn gaps(all: &[u64], apart: Duration) -> WriteClockGaps {
    let mut gaps = WriteClockGaps::default();
    gaps.observe(&ticks(all), apart);
    gaps.observe(&ticks(all), apart);
    gaps
}

/// Shard `c/0` is Active on peers 1, 2 and 3.
fn three_replicas() -> ClusterView {
    let mut view = good();
    view.peers.insert(THREE, view.peers[&FOUR].clone());
    hold(&mut view, 0, THREE, true);
    view
}

/// Whether peers 1 and 2 outvote peer 3.
fn outvote(view: &ClusterView) -> bool {
    vote(&values(&[1, 1, 2]), &witness_groups(view, &shard(0))).is_some()
}

#[test]
fn only_a_stable_difference_is_confirmed() {
    // Point 0 is stale, a write to point 1 is in flight, and point 2 is written continuously.
    let mut candidates = SuspectedDifferences::new(read(&[&[1, 1, 2], &[1, 2, 2], &[1, 2, 2]]));
    assert_eq!(candidates.points_to_reread(), [&0, &1, &2]);
    for n in 2..9 {
        candidates.record_reread(read(&[&[1, 1, 2], &[2, 2, 2], &[n, n + 1, n + 1]]), true);
    }
    let expected = RereadOutcome {
        differing_points: read(&[&[1, 1, 2]]),
        inconclusive_points: [2].into(),
    };
    assert_eq!(candidates.finish(), expected);
}

#[test]
fn nothing_is_confirmed_while_a_replica_has_pending_writes() {
    let stale = || read(&[&[1, 1, 2]]);
    let mut candidates = SuspectedDifferences::new(stale());
    for drained in [false, false, true, false, false] {
        candidates.record_reread(stale(), drained);
        let pending = candidates.clone().finish();
        assert_eq!(
            (pending.differing_points.len(), pending.inconclusive_points),
            (0, [0].into())
        );
    }
    for _ in 1..READS_TO_CONFIRM_DIFFERENCE {
        assert_eq!(candidates.points_to_reread(), [&0]);
        candidates.record_reread(stale(), true);
    }
    assert!(candidates.points_to_reread().is_empty());
    assert_eq!(candidates.finish().differing_points, stale());
}

#[test]
fn a_difference_that_client_writes_explain_is_not_urgent() {
    let mut candidates = SuspectedDifferences::new(read(&[&[1, 1, 2]]));
    assert!(!candidates.any_persists());
    for (hashes, drained, persists) in [
        ([1, 1, 2], false, false),
        ([2, 2, 3], true, false),
        ([2, 2, 3], true, true),
    ] {
        candidates.record_reread(read(&[&hashes]), drained);
        assert_eq!(candidates.any_persists(), persists);
    }
}

#[test]
fn replicas_have_not_caught_up_while_one_alone_holds_a_recent_write() {
    let caught_up =
        |before, now| gaps(now, GAP_PERMANENT_AFTER / 2).all_replicas_caught_up(&ticks(before));
    assert!(caught_up(&[4, 4, 5], &[5, 6, 9]));
    assert!(!caught_up(&[4, 4, 5], &[5, 4, 5]));
    assert!(!caught_up(&[0, 0, 1], &[0, 0, 1]));
}

/// A failover repeats an interrupted write under another clock, and the old clock never ticks again.
#[test]
fn a_gap_that_never_closes_does_not_hold_up_the_comparison() {
    let mut seen = gaps(&[59, 60, 60], GAP_PERMANENT_AFTER);
    assert!(seen.all_replicas_caught_up(&ticks(&[59, 60, 60])));
    seen.observe(&ticks(&[59, 61, 61]), GAP_PERMANENT_AFTER);
    assert!(
        !seen.all_replicas_caught_up(&ticks(&[59, 61, 61])),
        "the clock moves"
    );
}

#[test]
fn only_a_permanent_gap_from_before_the_comparison_is_closed() {
    let earlier = gaps(&[3, 9, 9], Duration::ZERO);
    assert_eq!(
        earlier.ticks_to_close_gaps(&earlier),
        None,
        "it may be in flight"
    );
    let closing = gaps(&[3, 9, 9], GAP_PERMANENT_AFTER).ticks_to_close_gaps(&earlier);
    assert_eq!(closing, Some(ticks(&[9])));
    let later = gaps(&[3, 10, 10], GAP_PERMANENT_AFTER).ticks_to_close_gaps(&earlier);
    assert_eq!(later, Some(BTreeMap::new()));
}

#[test]
fn the_alarm_names_the_outvoted_points_of_each_replica() {
    let mut all = tally(&[&[1, 2, 2], &[3, 0, 3]]);
    all.merge(&tally(&[&[1, 1, 1], &[1, 1, 1], &[4, 0, 0]]));
    assert_eq!(
        all.to_string(),
        "peer 1 disagrees with the majority on 2 points (0, 2); peer 2 disagrees with the majority on 1 point (1)"
    );
    assert!(all.any_point_differs() && !tally(&[&[1, 1]]).any_point_differs());
}

#[test]
fn without_a_majority_the_alarm_names_some_points_and_each_value_is_saved_once() {
    for (point, saved) in [
        (&[1, 2][..], &[ONE, TWO][..]),
        (&[1, 0], &[ONE]),
        (&[1, 2, 3], &[ONE, TWO, THREE]),
        (&[0, 2, 1], &[TWO, THREE]),
        (&[1, 1, 2, 2], &[ONE, THREE]),
    ] {
        let text = tally(&[point; 1000]).to_string();
        assert!(
            text.starts_with("no majority on 1000 points (0, 1, ") && text.ends_with(" 19, …)"),
            "{text}"
        );
        let holders: Vec<_> = one_holder_of_each_value(&values(point)).collect();
        assert_eq!(holders, saved);
    }
}

#[test]
fn replicas_that_have_missed_writes_vote_only_with_another_unless_all_have() {
    for mark in [MissingData::OutvotedOnManyPoints, MissingData::MissedWrites] {
        let mut view = three_replicas();
        for (peer, expected) in [(ONE, true), (TWO, false), (THREE, true)] {
            lack(&mut view, peer, Some(mark));
            assert_eq!(outvote(&view), expected, "{peer}");
        }
    }
}

#[test]
fn a_point_is_overwritten_only_on_a_marked_replica_that_independent_ones_outvote() {
    let mut view = three_replicas();
    lack(&mut view, THREE, Some(MissingData::OutvotedOnSomePoints));
    let may = |view: &ClusterView, hashes: &[u64], is_saved| {
        let witnesses = witness_groups(view, &shard(0));
        let points = [(&values(hashes), is_saved)];
        may_overwrite_points(view, (&shard(0), THREE), &witnesses, points)
    };
    let whole = || Refusal::ShardNeedsRepairFirst(shard(0));
    let changes: Vec<Change> = vec![
        (|v| lack(v, THREE, None), Refusal::TargetIneligible(THREE)),
        (
            |v| {
                let peer = v.peers.get_mut(&FOUR).unwrap();
                peer.task = Some("official".into());
                peer.details.image.is_qdrant_patched = false;
            },
            Refusal::OutvotingNeedsPatches(NeedsPatches("official".into())),
        ),
        (
            |v| {
                v.service
                    .lineages
                    .entry(shard(0))
                    .or_default()
                    .record_copy(ONE, TWO)
            },
            Refusal::NotOutvoted(THREE),
        ),
        (|v| unhold(v, 0, TWO), Refusal::NotOutvoted(THREE)),
        (|v| hold(v, 0, FOUR, true), Refusal::NotOutvoted(THREE)),
        (|v| hold(v, 0, TWO, false), whole()),
        (|v| live(v, TWO, unsure()), whole()),
        (|v| ends(v, TWO), whole()),
        (
            |v| (collection(v).transfers).push(transfer(0, ONE, FOUR, Duration::ZERO)),
            under_way(0, ONE, FOUR),
        ),
        (
            |v| collection(v).running_operation = Some(CollectionOperation::Resharding),
            Refusal::CollectionBusy(shard(0).collection),
        ),
    ];
    check(&view, |view| may(view, &[1, 1, 2], true), changes);
    view.peers.get_mut(&TWO).unwrap().draining = true;
    for (hashes, is_saved, expected) in [
        ([1, 1, 2], true, Ok(())),
        ([1, 1, 0], false, Ok(())),
        ([1, 1, 2], false, Err(Refusal::PointNotSavedInStore(THREE))),
        ([0, 0, 2], false, Err(Refusal::PointNotSavedInStore(THREE))),
        ([1, 2, 2], true, Err(Refusal::NotOutvoted(THREE))),
        ([1, 2, 3], true, Err(Refusal::NotOutvoted(THREE))),
    ] {
        assert_eq!(may(&view, &hashes, is_saved), expected, "{hashes:?}");
    }
}

#[test]
fn saved_points_expire_only_after_seven_full_days() {
    for (days_ago, expired) in [
        (None, false),
        (Some(-9), false),
        (Some(7), false),
        (Some(8), true),
    ] {
        assert_eq!(is_expired(days_ago), expired, "{days_ago:?}");
    }
}

#[test]
fn a_saved_point_is_put_back_only_if_no_client_has_changed_it() {
    for (seen, current, expected) in [
        ([1, 1, 2], 1, true),
        ([0, 0, 2], 0, true),
        ([1, 1, 2], 3, false),
        ([1, 1, 2], 0, false),
    ] {
        let seen: Vec<_> = values(&seen).into_values().collect();
        let allowed = may_restore_saved_point(&seen, values(&[current])[&ONE].as_ref());
        assert_eq!(allowed, expected, "{seen:?} and {current}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn among_independent_replicas_exactly_the_minority_is_outvoted(point in prop::collection::vec(0..3_u64, 2..6)) {
        let wins = |value: &&u64| point.iter().filter(|other| other == value).count() * 2 > point.len();
        let expected = point.iter().find(wins).map(|winner| {
            let losers = (1..).map(PeerId).zip(&point).filter(|(_, value)| *value != winner);
            (*winner, losers.map(|(peer, _)| peer).collect())
        });
        let majority = vote(&values(&point), &ReplicaCopyLineage::default());
        let actual = majority.map(|it| (point[usize::try_from(it.source_peer.0 - 1).unwrap()], it.outvoted));
        prop_assert_eq!(actual, expected);
    }
}
