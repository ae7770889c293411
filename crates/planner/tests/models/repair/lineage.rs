//! Tests what the lineage tracker concludes from views of the cluster. `witnesses` checks that this is enough.

use std::time::Duration;

use planner::cluster::lineage::{LineageTracker, ReplicaCopyLineage};
use planner::cluster::view::{ClusterView, ReplicaState};
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::observed::Observed;

use crate::repair::guards::{
    FOUR, ONE, THREE, TWO, collection, good, hold, shard, transfer, unhold,
};

/// A view in which only `c/0` exists, Active on peers 1 and 2, and a tracker that has seen it.
fn two_replicas() -> (ClusterView, LineageTracker) {
    let (mut view, mut tracker) = (good(), LineageTracker::default());
    collection(&mut view).shards.remove(&ShardId(1));
    assert_eq!(tracker.observe(&view), []);
    (view, tracker)
}

fn independent(tracker: &LineageTracker, pair: [PeerId; 2]) -> bool {
    let lineage = tracker.lineages().get(&shard(0)).cloned();
    lineage.unwrap_or_default().are_independent(&pair.into())
}

#[test]
fn a_copy_and_its_source_are_one_witness_until_all_replicas_are_found_equal() {
    let (mut view, mut tracker) = two_replicas();
    tracker.record_planned_transfer(&shard(0), ONE, FOUR);
    hold(&mut view, 0, FOUR, true);
    assert_eq!(tracker.observe(&view), [shard(0)]);
    assert_eq!(tracker.observe(&view), []);
    let pairs = [[ONE, FOUR], [ONE, TWO], [TWO, FOUR]];
    assert_eq!(
        pairs.map(|it| independent(&tracker, it)),
        [false, true, true]
    );
    tracker.record_replicas_equal(&shard(0));
    tracker.observe(&view);
    assert!(tracker.lineages().is_empty());
}

#[test]
fn a_moved_replica_stays_the_same_witness() {
    let (mut view, mut tracker) = two_replicas();
    hold(&mut view, 0, FOUR, true);
    let replicas = &mut collection(&mut view)
        .shards
        .get_mut(&ShardId(0))
        .unwrap()
        .replicas;
    replicas.get_mut(&FOUR).unwrap().state = ReplicaState::parse("Partial");
    (collection(&mut view).transfers).push(transfer(0, ONE, FOUR, Duration::ZERO));
    tracker.observe(&view);
    collection(&mut view).transfers.clear();
    hold(&mut view, 0, FOUR, true);
    unhold(&mut view, 0, ONE);
    assert_eq!(tracker.observe(&view), [shard(0)]);
    assert!(tracker.lineages().is_empty());
}

#[test]
fn a_replica_that_appears_or_recovers_unobserved_is_no_witness() {
    let (mut view, mut tracker) = two_replicas();
    hold(&mut view, 0, FOUR, true);
    tracker.observe(&view);
    assert!(!independent(&tracker, [TWO, FOUR]) && independent(&tracker, [ONE, TWO]));
    for is_active in [false, true] {
        hold(&mut view, 0, TWO, is_active);
        tracker.observe(&view);
    }
    assert!(!independent(&tracker, [ONE, TWO]));
}

#[test]
fn copies_stay_one_witness_when_their_source_is_recovered_from_a_replica_that_then_dies() {
    let mut lineage = ReplicaCopyLineage::default();
    lineage.record_copy(ONE, FOUR);
    lineage.record_copy(ONE, TWO);
    lineage.of_unknown_origin.insert(ONE);
    lineage.retain_replicas(&[ONE, TWO, FOUR].into());
    assert!(!lineage.are_independent(&[TWO, FOUR].into()));
}

#[test]
fn a_crash_has_the_replicas_of_that_node_compared_again() {
    let (mut view, mut tracker) = two_replicas();
    for (peer, expected) in [(THREE, vec![]), (TWO, vec![shard(0)])] {
        view.peers.get_mut(&peer).unwrap().details.qdrant_restarts += 1;
        assert_eq!(tracker.observe(&view), expected);
    }
    assert!(tracker.lineages().is_empty());
}

#[test]
fn an_unreadable_shard_keeps_its_lineage_and_a_deleted_one_does_not() {
    let (mut view, mut tracker) = two_replicas();
    tracker.record_planned_transfer(&shard(0), ONE, FOUR);
    let unread = [("c".into(), Observed::Unknown("timed out".to_owned()))];
    for (collections, is_kept) in [
        (Observed::Unknown("timed out".to_owned()), true),
        (Observed::Known(unread.into()), true),
        (Observed::Known([].into()), false),
    ] {
        view.collections = collections;
        tracker.observe(&view);
        assert_eq!(tracker.lineages().contains_key(&shard(0)), is_kept);
    }
}

#[test]
fn the_record_grows_by_one_family_for_each_copy() {
    let mut lineage = ReplicaCopyLineage::default();
    (2..=30).for_each(|to| lineage.record_copy(ONE, PeerId(to)));
    assert_eq!(lineage.copied_groups.len(), 29);
}
