//! A drain or a stop keeps the best replica of a shard with marked replicas, and does not block their repair.

use planner::cluster::missing_writes::MissingData;
use planner::cluster::view::{ClusterView, Replica};
use planner::names::ShardId;
use planner::repair::action::RepairAction;
use planner::repair::refusal::Refusal;

use crate::repair::guards::{
    Change, FOUR, ONE, THREE, TWO, check, collection, ends, hold, may, shard, unhold,
};
use crate::repair::missing_writes::{drain_first, drop_first, incomplete, lack, planned, short};

/// Like [`incomplete`], but peer 1 is draining and every other peer already holds the shard.
fn draining_without_target() -> ClusterView {
    let mut view = incomplete();
    view.peers.remove(&THREE);
    collection(&mut view).shards.remove(&ShardId(1));
    view.desired_tasks = Some(2);
    drain_first(&mut view);
    view
}

#[test]
fn a_drain_without_a_target_waits_until_an_incomplete_replica_is_repaired() {
    let mut view = draining_without_target();
    assert_eq!(planned(&view), None);
    lack(&mut view, TWO, None);
    assert_eq!(planned(&view), Some(drop_first()));
}

#[test]
fn a_drain_drops_an_inactive_replica_that_blocks_the_repair_of_a_marked_one() {
    for mark in [MissingData::OutvotedOnSomePoints, MissingData::MissedWrites] {
        let mut view = draining_without_target();
        hold(&mut view, 0, ONE, false);
        lack(&mut view, TWO, Some(mark));
        assert_eq!(planned(&view), Some(drop_first()));
        lack(&mut view, FOUR, Some(mark));
        let none_is_complete = may(&view, drop_first());
        assert_eq!(
            none_is_complete,
            Err(Refusal::WouldUnderReplicate(shard(0)))
        );
    }
}

/// The first replica has the newest writes but fewer points, so an operator must decide.
#[test]
fn a_doubted_replica_is_not_dropped_in_favor_of_those_that_missed_writes() {
    let mut view = draining_without_target();
    lack(&mut view, ONE, Some(MissingData::OutvotedOnSomePoints));
    lack(&mut view, FOUR, Some(MissingData::MissedWrites));
    assert_eq!(
        may(&view, drop_first()),
        Err(Refusal::WouldUnderReplicate(shard(0)))
    );
    ends(&mut view, ONE);
    assert_eq!(
        may(&view, drop_first()),
        Err(Refusal::LastReplica(shard(0)))
    );
    lack(&mut view, ONE, Some(MissingData::MissedWrites));
    assert_eq!(may(&view, drop_first()), Ok(()));
}

/// Peer 1 is stopping with the only complete replica of `c/0`, and peer 4 is free.
fn stopping() -> ClusterView {
    let mut view = short();
    collection(&mut view).replication_factor = 2;
    let details = &mut view.peers.get_mut(&ONE).unwrap().details;
    (details.is_stopping, details.is_serving_while_stopping) = (true, Some(false));
    view
}

#[test]
fn a_stopping_tasks_only_replica_is_saved_before_its_only_complete_one() {
    for factor in [1, 2] {
        let mut view = stopping();
        let collection = collection(&mut view);
        collection.replication_factor = factor;
        collection
            .shards
            .insert(ShardId(1), collection.shards[&ShardId(0)].clone());
        unhold(&mut view, 1, TWO);
        let first = planned(&view).unwrap();
        assert_eq!(first.transfer_to_start().unwrap().0, &shard(1), "{first}");
    }
}

#[test]
fn the_only_complete_replica_moves_off_a_stopping_task() {
    let mut view = stopping();
    let (shard, from, to) = (shard(0), ONE, FOUR);
    assert_eq!(
        planned(&view),
        Some(RepairAction::MoveReplica { shard, from, to })
    );
    lack(&mut view, TWO, None);
    assert_eq!(planned(&view), Some(drop_first()));
}

#[test]
fn a_drain_keeps_the_only_replica_that_is_independent_of_the_others() {
    let mut view = draining_without_target();
    lack(&mut view, TWO, None);
    let lineage = view.service.lineages.entry(shard(0)).or_default();
    lineage.record_copy(ONE, TWO);
    let copied: fn(&mut ClusterView) = |v| {
        let lineage = v.service.lineages.get_mut(&shard(0)).unwrap();
        lineage.record_copy(TWO, FOUR);
    };
    let changes: Vec<Change> = vec![(copied, Refusal::ReplicasNotConfirmedEqual(shard(0)))];
    check(&view, |view| may(view, drop_first()), changes);
}

const MARKS: [Option<MissingData>; 4] = [
    None,
    Some(MissingData::OutvotedOnSomePoints),
    Some(MissingData::OutvotedOnManyPoints),
    Some(MissingData::MissedWrites),
];

#[test]
fn with_any_marks_a_drain_keeps_the_best_replica_and_ends_if_that_one_is_complete() {
    for (is_active, has_target) in [(true, true), (true, false), (false, true), (false, false)] {
        for combination in 0..MARKS.len().pow(3) {
            let mut view = draining_without_target();
            if has_target {
                view.peers.insert(THREE, view.peers[&FOUR].clone());
                view.desired_tasks = Some(3);
            }
            hold(&mut view, 0, ONE, is_active);
            for (digit, peer) in (0..).zip([ONE, TWO, FOUR]) {
                lack(
                    &mut view,
                    peer,
                    MARKS[combination / MARKS.len().pow(digit) % MARKS.len()],
                );
            }
            let (before, best) = (view.shard(&shard(0)).cloned(), best_mark(&view));
            let steps = (0..10).take_while(|_| advance(&mut view)).count();
            let after = view.shard(&shard(0)).unwrap();
            let story = format!("{before:?} became {after:?} in {steps} steps");
            let may_stay = best.is_some() && !is_active;
            assert!(
                steps < 10 && (may_stay || !after.replicas.contains_key(&ONE)),
                "{story}"
            );
        }
    }
}

fn best_mark(view: &ClusterView) -> Option<MissingData> {
    let replicas = view.shard(&shard(0)).unwrap().replicas.values();
    replicas
        .filter(|it| it.is_active())
        .map(|it| it.missing_data)
        .min()
        .unwrap()
}

/// Completes the next planned change of a replica, which must keep the best one, or else a comparison. Returns whether
/// anything changed.
fn advance(view: &mut ClusterView) -> bool {
    let (action, best) = (planned(view), best_mark(view));
    let replicas = &mut collection(view)
        .shards
        .get_mut(&ShardId(0))
        .unwrap()
        .replicas;
    match action {
        Some(RepairAction::DropReplica { peer, .. }) => drop(replicas.remove(&peer)),
        Some(RepairAction::Replicate { from, to, .. }) => {
            drop(replicas.insert(to, replicas[&from].clone()))
        }
        Some(RepairAction::MoveReplica { from, to, .. }) => {
            let moved = replicas.remove(&from).unwrap();
            replicas.insert(to, moved);
        }
        _ => {
            // A comparison needs every replica to be Active.
            let compares = replicas.values().all(Replica::is_active);
            let mut marked = replicas.values_mut().filter(|_| compares);
            return marked.any(|it| it.missing_data.take().is_some());
        }
    }
    assert_eq!(best_mark(view), best);
    true
}
