//! Tests the comparison of replica contents: a difference counts only if it persists, and a repair overwrites a value
//! only if it is outvoted by other replicas.

use std::collections::{BTreeMap, BTreeSet};

use planner::ids::PeerId;
use planner::repair::content::{
    Candidates, Confirmed, FEW_POINTS, PointDigest, Replaced, STABLE_READS, Tally, Values, Verdict,
    agree, caught_up, vote,
};
use planner::repair::missing_writes::{ComparedReplicas, IncompleteReplicas, MissingData};
use proptest::prelude::*;

use crate::guards::{ONE, THREE, TWO};

/// One point's hashes on peers 1, 2, …; 0 means that the point is absent.
fn values(hashes: &[u64]) -> Values {
    let digest = |hash: &u64| {
        (*hash > 0).then(|| PointDigest {
            hash: *hash,
            floats: Vec::new(),
            sketches: Vec::new(),
        })
    };
    (1..).map(PeerId).zip(hashes.iter().map(digest)).collect()
}

/// Simulates one read of points 0, 1, … from all replicas, and returns the points on which they differ.
fn read(points: &[&[u64]]) -> BTreeMap<u64, Values> {
    let all = (0..).zip(points.iter().map(|hashes| values(hashes)));
    all.filter(|(_, values)| !agree(values)).collect()
}

fn tally(points: &[&[u64]], marks: &[(PeerId, MissingData)]) -> Tally {
    let replicas = values(points[0]).into_keys().collect();
    let mut tally = Tally::new(
        replicas,
        marks.iter().copied().collect(),
        &IncompleteReplicas::new(),
    );
    tally.add(
        &Confirmed {
            differing: read(points),
            changing: BTreeSet::new(),
        },
        u64::to_string,
    );
    tally
}

/// Repeats these points often enough to exceed the threshold for replacing a replica by transfer.
fn many<'a>(points: &[&'a [u64]]) -> Vec<&'a [u64]> {
    points.repeat(usize::try_from(FEW_POINTS).unwrap() + 1)
}

fn verdict(points: &[&[u64]], marks: &[(PeerId, MissingData)]) -> Verdict {
    tally(points, marks).verdict(&Replaced::new())
}

#[test]
fn only_a_stable_difference_is_confirmed() {
    // Point 0 is stale, a write to point 1 is in flight, and point 2 is written continuously.
    let mut candidates = Candidates::new(read(&[&[1, 1, 2], &[1, 2, 2], &[1, 2, 2]]));
    assert_eq!(candidates.open_range(), Some((&0, &2)));
    for n in 2..9 {
        candidates.reread(read(&[&[1, 1, 2], &[2, 2, 2], &[n, n + 1, n + 1]]), true);
    }
    let expected = Confirmed {
        differing: read(&[&[1, 1, 2]]),
        changing: [2].into(),
    };
    assert_eq!(candidates.finish(), Some(expected));
}

#[test]
fn nothing_is_confirmed_while_a_replica_has_pending_writes() {
    let stale = || read(&[&[1, 1, 2]]);
    let mut candidates = Candidates::new(stale());
    for drained in [false, false, true, false, false] {
        candidates.reread(stale(), drained);
        assert_eq!(candidates.clone().finish(), None);
    }
    for _ in 1..STABLE_READS {
        assert_eq!(candidates.open_range(), Some((&0, &0)));
        candidates.reread(stale(), true);
    }
    assert_eq!(candidates.open_range(), None);
    assert_eq!(candidates.finish().unwrap().differing, stale());
}

#[test]
fn a_difference_that_client_writes_explain_is_not_urgent() {
    let mut candidates = Candidates::new(read(&[&[1, 1, 2]]));
    assert!(!candidates.any_persists());
    for (hashes, drained, persists) in [
        ([1, 1, 2], false, false),
        ([2, 2, 3], true, false),
        ([2, 2, 3], true, true),
    ] {
        candidates.reread(read(&[&hashes]), drained);
        assert_eq!(candidates.any_persists(), persists);
    }
}

#[test]
fn replicas_have_not_caught_up_while_one_alone_holds_a_write() {
    let ticks = |all: &[u64]| {
        let of = |tick: &u64| {
            (*tick > 0)
                .then_some(((ONE, 0), *tick))
                .into_iter()
                .collect()
        };
        (1..).map(PeerId).zip(all.iter().map(of)).collect()
    };
    assert!(caught_up(&ticks(&[4, 4, 5]), &ticks(&[5, 6, 9])));
    assert!(!caught_up(&ticks(&[4, 4, 5]), &ticks(&[5, 4, 5])));
    assert!(!caught_up(&ticks(&[0, 0, 1]), &ticks(&[0, 0, 1])));
    assert!(!caught_up(&ticks(&[5, 5, 5]), &ticks(&[5, 5])));
}

#[test]
fn few_outvoted_points_are_rewritten_and_many_replaced_from_a_replica_that_is_never_outvoted() {
    let few: &[&[u64]] = &[&[1, 2, 2], &[3, 0, 3], &[4, 0, 0]];
    assert_eq!(verdict(few, &[]), Verdict::Rewrite(TWO));
    assert_eq!(
        tally(few, &[]).to_string(),
        "peer 1 disagrees with the majority on 2 points (0, 2); peer 2 disagrees with the majority on 1 point (1)"
    );
    let tally = tally(&many(few), &[]);
    let points = Some(MissingData::Points);
    assert_eq!(
        tally.marks(&tally.verdict(&Replaced::new())),
        [(ONE, points), (TWO, points), (THREE, None)].into()
    );
}

#[test]
fn no_replica_is_replaced_when_each_is_outvoted_or_a_point_has_no_majority() {
    let each = &many(&[&[1, 2, 2], &[1, 2, 2], &[2, 1, 2], &[2, 2, 1], &[2, 2, 1]]);
    assert_eq!(verdict(each, &[]), Verdict::Rewrite(TWO));
    assert_eq!(
        verdict(each, &[(THREE, MissingData::Unclear)]),
        Verdict::Rewrite(THREE)
    );
    assert_eq!(
        tally(each, &[]).marks(&Verdict::Rewrite(TWO)),
        [(TWO, Some(MissingData::Unclear))].into()
    );
    assert_eq!(
        verdict(&many(&[&[1, 2, 2], &[1, 2, 3]]), &[]),
        Verdict::Rewrite(ONE)
    );
}

#[test]
fn without_a_majority_the_alarm_names_some_points_and_nothing_is_marked() {
    for point in [&[1, 2][..], &[1, 0], &[1, 2, 3], &[1, 2, 0], &[1, 1, 2, 2]] {
        let tally = tally(&[point; 1000], &[]);
        assert_eq!(tally.verdict(&Replaced::new()), Verdict::Alarm);
        assert_eq!(tally.marks(&Verdict::Alarm), ComparedReplicas::new());
        let text = tally.to_string();
        assert!(
            text.starts_with("no majority on 1000 points (0, 1, ") && text.ends_with(" 19, …)"),
            "{text}"
        );
    }
}

#[test]
fn clocks_win_over_the_majority() {
    for peer in [ONE, TWO] {
        assert_eq!(
            verdict(&[&[1, 1, 2]], &[(peer, MissingData::Writes)]),
            Verdict::Alarm
        );
    }
}

#[test]
fn marked_replicas_alone_cannot_outvote_another() {
    let marks = [(ONE, MissingData::Unclear), (TWO, MissingData::Unclear)];
    assert_eq!(verdict(&[&[1, 1, 2]], &marks), Verdict::Alarm);
}

#[test]
fn a_transfer_that_changed_nothing_is_not_repeated() {
    let Verdict::Replace(replaced) = verdict(&many(&[&[1, 1, 2]]), &[]) else {
        panic!("peer 3 disagrees with the majority");
    };
    assert_eq!(
        tally(&many(&[&[1, 1, 3]]), &[]).verdict(&replaced),
        Verdict::Alarm
    );
    let pending = tally(&many(&[&[1, 1, 2]]), &[(THREE, MissingData::Points)]);
    assert_eq!(
        pending.verdict(&replaced),
        Verdict::Replace(replaced.clone())
    );
    assert!(
        matches!(
            tally(&many(&[&[4, 4, 2]]), &[]).verdict(&replaced),
            Verdict::Replace(_)
        ),
        "a new difference"
    );
}

#[test]
fn replicas_are_equal_only_if_every_point_was_seen_equal() {
    let mut tally = tally(&[&[1, 1]], &[]);
    assert_eq!(
        tally.marks(&tally.verdict(&Replaced::new())),
        [(ONE, None), (TWO, None)].into()
    );
    tally.add(
        &Confirmed {
            differing: BTreeMap::new(),
            changing: [7].into(),
        },
        u64::to_string,
    );
    assert_eq!(tally.verdict(&Replaced::new()), Verdict::Inconclusive);
    assert_eq!(tally.marks(&Verdict::Inconclusive), ComparedReplicas::new());
}

#[test]
fn a_scan_that_started_before_writes_were_missed_clears_no_mark() {
    let marks = IncompleteReplicas::from([(ONE, MissingData::Writes), (TWO, MissingData::Unclear)]);
    let verdict =
        |at_scan| Tally::new([ONE, TWO].into(), marks.clone(), at_scan).verdict(&Replaced::new());
    let none = IncompleteReplicas::new();
    assert_eq!(verdict(&none), Verdict::Inconclusive);
    assert_eq!(verdict(&marks), Verdict::Equal);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn repairs_end_with_the_majority_value_everywhere_and_touch_no_other_point(
        before in (2..6_usize).prop_flat_map(|n| prop::collection::vec(prop::collection::vec(0..3_u64, n), 1..6)),
        large: bool,
    ) {
        let (mut points, replicas) = (before.clone(), before[0].len());
        let index = |peer: PeerId| usize::try_from(peer.0 - 1).unwrap();
        for _ in 0..replicas {
            let all: Vec<_> = points.iter().map(Vec::as_slice).collect();
            match verdict(&if large { many(&all) } else { all }, &[]) {
                Verdict::Replace(outvoted) => {
                    let source = (1..).map(PeerId).find(|peer| !outvoted.contains_key(peer)).unwrap();
                    for point in &mut points {
                        outvoted.keys().for_each(|peer| point[index(*peer)] = point[index(source)]);
                    }
                }
                Verdict::Rewrite(target) => {
                    for point in &mut points {
                        if let Some(majority) = vote(&values(point), &IncompleteReplicas::new()) {
                            point[index(target)] = point[index(majority.source)];
                        }
                    }
                }
                Verdict::Equal | Verdict::Inconclusive | Verdict::Alarm => break,
            }
        }
        for (before, after) in before.iter().zip(points) {
            let wins = |value: &&u64| before.iter().filter(|other| other == value).count() * 2 > replicas;
            let expected = before.iter().find(wins).map_or(before.clone(), |value| vec![*value; replicas]);
            prop_assert_eq!(after, expected);
        }
    }
}
