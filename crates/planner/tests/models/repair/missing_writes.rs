//! Replicas with missing writes are detected by their clocks, and are not used as a source.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use planner::cluster::missing_writes::{
    MissingData, ReplicaComparisonResult, WriteClockTicks, marks_for_lagging, replicas_behind,
    replicas_with_fewer_points, update_marks, without_interrupted_writes,
};
use planner::cluster::view::ClusterView;
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::records::{DrainOrder, DrainReason};
use planner::repair::action::RepairAction;
use planner::repair::divergence::{COMPARISONS_TO_CONFIRM, DivergenceState, DivergenceTracker};
use planner::repair::memory::ControllerMemory;
use planner::repair::plan_repairs;
use planner::repair::refusal::Refusal;
use planner::repair::settings::ControllerSettings;

use crate::repair::guards::{
    FOUR, LONG, ONE, THREE, TWO, collection, dead, good, hold, live, may, shard, unhold, unsure,
};

/// Builds the clocks of the replicas on peers 1, 2, …, each from the newest ticks of the writing peers 7 and 8.
fn ticks(all: &[[u64; 2]]) -> BTreeMap<PeerId, WriteClockTicks> {
    let seen = |[seven, eight]: &[u64; 2]| {
        let all = [((PeerId(7), 0), *seven), ((PeerId(8), 0), *eight)];
        // A replica omits any clock from which it has seen no write.
        all.into_iter().filter(|(_, tick)| *tick > 0).collect()
    };
    (1..).map(PeerId).zip(all.iter().map(seen)).collect()
}

fn counts(all: &[u64]) -> BTreeMap<PeerId, u64> {
    (1..).map(PeerId).zip(all.iter().copied()).collect()
}

#[test]
fn an_interrupted_ordered_write_explains_one_tick_of_each_clock() {
    let behind = |all: &[[u64; 2]]| {
        let seen = without_interrupted_writes(ticks(all));
        replicas_behind(&seen, &seen)
    };
    assert_eq!(behind(&[[5, 1], [4, 0], [4, 1]]), [].into());
    assert_eq!(behind(&[[5, 1], [4, 1], [3, 1]]), [THREE].into());
    assert_eq!(behind(&[[5, 2], [5, 0], [5, 2]]), [TWO].into());
}

#[test]
fn a_stable_older_tick_means_a_missing_write() {
    let (none, second) = ([].into(), [TWO].into());
    let equal = ticks(&[[5, 5], [5, 5]]);
    assert_eq!(replicas_behind(&equal, &equal), none);
    let older = ticks(&[[5, 5], [5, 4]]);
    assert_eq!(replicas_behind(&older, &older), second);
    let never = ticks(&[[5, 5], [5, 0]]);
    assert_eq!(replicas_behind(&never, &never), second);
    // Writer 8 is active, so its clock is ignored. Writer 7 is idle, so its clock is still conclusive.
    assert_eq!(replicas_behind(&ticks(&[[5, 4], [5, 4]]), &older), none);
    let written = (ticks(&[[5, 4], [4, 4]]), ticks(&[[5, 9], [4, 8]]));
    assert_eq!(replicas_behind(&written.0, &written.1), second);
}

#[test]
fn a_write_that_only_a_minority_has_condemns_no_replica() {
    let lacking = |behind: &[PeerId], replicas| {
        marks_for_lagging(&behind.iter().copied().collect(), replicas)
    };
    let third: ReplicaComparisonResult = [(THREE, Some(MissingData::MissedWrites))].into();
    assert_eq!(lacking(&[THREE], 3), third);
    assert_eq!(lacking(&[THREE], 2), third);
    for behind in [&[ONE, TWO][..], &[ONE, TWO, THREE], &[]] {
        assert_eq!(
            lacking(behind, 3),
            ReplicaComparisonResult::new(),
            "{behind:?}"
        );
    }
}

#[test]
fn writes_between_two_counts_do_not_make_a_replica_short_of_points() {
    let short = |first, second| replicas_with_fewer_points(&[counts(first), counts(second)]);
    assert_eq!(short(&[10, 11, 12], &[13, 14, 15]), [].into());
    assert_eq!(short(&[15, 14, 13], &[12, 11, 10]), [].into());
    assert_eq!(short(&[10, 5, 12], &[13, 8, 15]), [TWO].into());
}

#[test]
fn a_mark_lasts_until_the_content_is_equal() {
    let known = [
        (ONE, MissingData::MissedWrites),
        (TWO, MissingData::OutvotedOnManyPoints),
    ]
    .into();
    assert_eq!(update_marks(&known, &ReplicaComparisonResult::new()), known);
    let equal = [(ONE, None), (TWO, None)].into();
    assert_eq!(update_marks(&known, &equal), [].into());
    let found = [
        (ONE, Some(MissingData::OutvotedOnSomePoints)),
        (TWO, Some(MissingData::OutvotedOnSomePoints)),
        (THREE, Some(MissingData::OutvotedOnManyPoints)),
        (FOUR, None),
    ]
    .into();
    let all = [
        (ONE, MissingData::MissedWrites),
        (TWO, MissingData::OutvotedOnManyPoints),
        (THREE, MissingData::OutvotedOnManyPoints),
    ];
    assert_eq!(update_marks(&known, &found), all.into());
}

fn look(divergence: &mut DivergenceTracker, seen: &[[u64; 2]]) -> Option<DivergenceState> {
    let change = divergence.record_comparison(&shard(0), Some(ticks(seen)));
    change.map(|change| change.new_state)
}

#[test]
fn a_stale_overwrite_is_found_while_others_write() {
    let mut divergence = DivergenceTracker::default();
    let mut verdicts = Vec::new();
    for n in 0..=u64::from(COMPARISONS_TO_CONFIRM) {
        // Writer 8 adds points continuously, and replica 3 is missing the last write of writer 7.
        verdicts.push(look(&mut divergence, &[[5, n + 1], [5, n + 1], [4, n + 1]]));
        let behind = divergence.replicas_behind(&shard(0));
        match n {
            0 => assert_eq!(behind, None, "not at rest yet"),
            _ => assert_eq!(behind, Some(&[THREE].into())),
        }
        assert_eq!(
            divergence.needs_more_comparisons(),
            (1..u64::from(COMPARISONS_TO_CONFIRM)).contains(&n)
        );
    }
    assert_eq!(
        verdicts,
        [
            None,
            Some(DivergenceState::Suspect),
            None,
            Some(DivergenceState::Diverged)
        ]
    );
    let (_, difference) = divergence
        .shards_in_state(DivergenceState::Diverged)
        .next()
        .unwrap();
    assert_eq!(difference.to_string(), "writes are missing on peer 3");
    // The replica is rebuilt while writes continue.
    assert_eq!(
        look(&mut divergence, &[[5, 9]; 3]),
        Some(DivergenceState::Equal)
    );
}

#[test]
fn replicas_that_lag_behind_a_running_writer_are_never_suspected() {
    let mut divergence = DivergenceTracker::default();
    for n in 1..50 {
        assert_eq!(
            look(&mut divergence, &[[n * 10, 1], [n * 10 - n % 3, 1]]),
            None
        );
    }
}

#[test]
fn unknown_clocks_neither_prove_nor_end_a_divergence() {
    let (mut divergence, older) = (DivergenceTracker::default(), [[5, 5], [5, 4]]);
    for _ in 0..9 {
        assert_eq!(look(&mut divergence, &older), None);
        assert_eq!(divergence.record_comparison(&shard(0), None), None);
        assert_eq!(look(&mut divergence, &older), None);
        divergence.restart_comparison(|_| true);
    }
    for _ in 0..=COMPARISONS_TO_CONFIRM {
        look(&mut divergence, &older);
    }
    assert_eq!(divergence.record_comparison(&shard(0), None), None);
    assert_eq!(divergence.replicas_behind(&shard(0)), None);
    assert_eq!(
        divergence
            .shards_in_state(DivergenceState::Diverged)
            .count(),
        1
    );
    divergence.retain_shards(|_| false);
    assert_eq!(
        divergence
            .shards_in_state(DivergenceState::Diverged)
            .count(),
        0
    );
}

pub fn lack(view: &mut ClusterView, peer: PeerId, lack: Option<MissingData>) {
    let shard = collection(view).shards.get_mut(&ShardId(0)).unwrap();
    shard.replicas.get_mut(&peer).unwrap().missing_data = lack;
}

/// Like [`good`], but `c/0` has all three replicas, and the one on peer 2 is missing writes.
pub fn incomplete() -> ClusterView {
    let mut view = good();
    collection(&mut view).replication_factor = 3;
    hold(&mut view, 0, FOUR, true);
    lack(&mut view, TWO, Some(MissingData::MissedWrites));
    view
}

pub fn drain_first(view: &mut ClusterView) {
    view.peers.get_mut(&ONE).unwrap().draining = true;
    view.service.admission_and_drain.drain = Some(DrainOrder {
        task: "t".into(),
        peer: ONE,
        why: DrainReason::SurplusTask,
        is_drained: false,
        is_requested: false,
    });
}

pub fn drop_first() -> RepairAction {
    let (shard, peer) = (shard(0), ONE);
    RepairAction::DropReplica { shard, peer }
}

pub fn replicate(from: PeerId, to: PeerId) -> RepairAction {
    let shard = shard(0);
    RepairAction::Replicate { shard, from, to }
}

/// A transfer would also destroy the values that only this replica has.
#[test]
fn an_active_replica_is_never_replaced_by_a_transfer() {
    for mark in [
        MissingData::OutvotedOnSomePoints,
        MissingData::OutvotedOnManyPoints,
        MissingData::MissedWrites,
    ] {
        let mut view = incomplete();
        view.peers.remove(&THREE);
        collection(&mut view).shards.remove(&ShardId(1));
        lack(&mut view, TWO, Some(mark));
        assert_eq!(
            may(&view, replicate(ONE, TWO)),
            Err(Refusal::TargetIneligible(TWO))
        );
        assert_eq!(planned(&view), None);
    }
}

/// The shard lost a replica in zone c, where a new task has started. The only remaining replica in that zone is
/// missing writes.
pub fn short() -> ClusterView {
    let mut view = incomplete();
    unhold(&mut view, 0, FOUR);
    view.peers.get_mut(&TWO).unwrap().zone = Some("c".into());
    view.peers.remove(&THREE);
    collection(&mut view).shards.remove(&ShardId(1));
    // No replacement task is expected.
    view.desired_tasks = Some(3);
    view
}

pub fn planned(view: &ClusterView) -> Option<RepairAction> {
    let plan = plan_repairs(
        &ControllerSettings::default(),
        &ControllerMemory::default(),
        view,
    );
    plan.actions
        .into_iter()
        .map(|planned| planned.action)
        .next()
}

#[test]
fn a_complete_source_is_preferred_to_one_in_the_same_zone() {
    let mut view = short();
    assert_eq!(planned(&view), Some(replicate(ONE, FOUR)));
    lack(&mut view, TWO, None);
    assert_eq!(planned(&view), Some(replicate(TWO, FOUR)), "the nearest");
}

#[test]
fn an_incomplete_replica_is_no_source_while_a_complete_one_may_return() {
    let mut view = short();
    live(&mut view, ONE, unsure());
    assert_eq!(
        may(&view, replicate(TWO, FOUR)),
        Err(Refusal::SourceMissingData(TWO))
    );
    let shard = shard(0);
    let (from, to) = (TWO, FOUR);
    let shift = RepairAction::MoveReplica { shard, from, to };
    assert_eq!(may(&view, shift), Err(Refusal::SourceMissingData(TWO)));
    live(&mut view, ONE, dead(LONG));
    assert_eq!(may(&view, replicate(TWO, FOUR)), Ok(()), "better than none");
}

#[test]
fn a_drop_never_leaves_only_incomplete_replicas() {
    let drop = drop_first();
    let mut ends = incomplete();
    unhold(&mut ends, 0, FOUR);
    ends.peers.get_mut(&ONE).unwrap().details.is_stopping = true;
    assert_eq!(
        may(&ends, drop.clone()),
        Err(Refusal::LastReplica(shard(0)))
    );
    lack(&mut ends, TWO, None);
    assert_eq!(may(&ends, drop.clone()), Ok(()));

    let mut leaves = incomplete();
    collection(&mut leaves).replication_factor = 2;
    drain_first(&mut leaves);
    assert_eq!(
        may(&leaves, drop.clone()),
        Err(Refusal::WouldUnderReplicate(shard(0)))
    );
    lack(&mut leaves, TWO, None);
    assert_eq!(may(&leaves, drop), Ok(()));
}

#[test]
fn a_dead_peers_complete_replica_is_kept_while_the_only_other_one_is_stopping() {
    let drop = drop_first();
    let mut view = incomplete();
    live(&mut view, ONE, dead(Duration::ZERO));
    assert_eq!(may(&view, drop.clone()), Ok(()));
    view.peers.get_mut(&FOUR).unwrap().details.is_stopping = true;
    assert_matches!(may(&view, drop), Err(Refusal::TooSoon { .. }));
}
