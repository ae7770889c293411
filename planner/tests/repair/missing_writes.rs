//! Replicas with missing writes are detected by their clocks, are not used as a source, and are rebuilt only while all
//! other replicas are healthy.

use std::collections::BTreeMap;
use std::time::Duration;

use planner::ids::PeerId;
use planner::names::ShardId;
use planner::observed::Observed;
use planner::records::{DrainOrder, DrainReason};
use planner::repair::action::RepairAction;
use planner::repair::cluster_view::{ClusterView, Pause};
use planner::repair::divergence::{Divergence, DivergenceState, LOOKS};
use planner::repair::guard::{Refusal, may_rewrite};
use planner::repair::memory::ControllerMemory;
use planner::repair::missing_writes::{
    ComparedReplicas, IncompleteReplicas, MissingData, Ticks, behind, lacking, needs_counts,
    remember, without_interrupted_writes,
};
use planner::repair::plan_repairs;
use planner::repair::settings::ControllerSettings;

use crate::guards::{
    Change, FOUR, LONG, ONE, THREE, TWO, check, collection, dead, factor_not_reported, good, hold,
    live, may, remembered, shard, transfer, under_way, unhold, unsure,
};

/// Builds the clocks of the replicas on peers 1, 2, …, each from the newest ticks of the writing peers 7 and 8.
fn ticks(all: &[[u64; 2]]) -> BTreeMap<PeerId, Ticks> {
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
        behind(&seen, &seen)
    };
    assert_eq!(behind(&[[5, 1], [4, 0], [4, 1]]), [].into());
    assert_eq!(behind(&[[5, 1], [4, 1], [3, 1]]), [THREE].into());
    assert_eq!(behind(&[[5, 2], [5, 0], [5, 2]]), [TWO].into());
}

#[test]
fn a_stable_older_tick_means_a_missing_write() {
    let (none, second) = ([].into(), [TWO].into());
    let equal = ticks(&[[5, 5], [5, 5]]);
    assert_eq!(behind(&equal, &equal), none);
    let older = ticks(&[[5, 5], [5, 4]]);
    assert_eq!(behind(&older, &older), second);
    let never = ticks(&[[5, 5], [5, 0]]);
    assert_eq!(behind(&never, &never), second);
    // Writer 8 is active, so its clock is ignored. Writer 7 is idle, so its clock is still conclusive.
    assert_eq!(behind(&ticks(&[[5, 4], [5, 4]]), &older), none);
    let written = (ticks(&[[5, 4], [4, 4]]), ticks(&[[5, 9], [4, 8]]));
    assert_eq!(behind(&written.0, &written.1), second);
}

#[test]
fn replicas_are_marked_as_behind_only_if_a_complete_one_exists() {
    let lacking =
        |behind: &[PeerId]| lacking(&behind.iter().copied().collect(), &counts(&[5, 5, 4]), 3);
    assert_eq!(lacking(&[THREE]), [(THREE, MissingData::Writes)].into());
    assert_eq!(
        lacking(&[ONE, TWO, THREE]),
        IncompleteReplicas::new(),
        "none is complete"
    );
    assert_eq!(
        lacking(&[]),
        IncompleteReplicas::new(),
        "counts alone prove nothing"
    );
}

#[test]
fn missing_writes_are_remembered_although_later_ones_hide_them() {
    let known = [(ONE, MissingData::Writes), (TWO, MissingData::Points)].into();
    assert_eq!(remember(&known, &ComparedReplicas::new()), known);
    assert_eq!(
        remember(&known, &[(ONE, None), (TWO, None)].into()),
        [(ONE, MissingData::Writes)].into()
    );
    let found = [
        (ONE, Some(MissingData::Unclear)),
        (TWO, Some(MissingData::Unclear)),
        (THREE, Some(MissingData::Points)),
        (FOUR, None),
    ]
    .into();
    let all = [
        (ONE, MissingData::Writes),
        (TWO, MissingData::Points),
        (THREE, MissingData::Points),
    ];
    assert_eq!(remember(&known, &found), all.into());
}

/// The third replica is missing points, but it alone received a write from a peer that died before replicating it.
#[test]
fn good_replicas_are_not_rebuilt_from_one_with_a_newer_tick_but_missing_points() {
    let behind = [ONE, TWO].into();
    assert!(needs_counts(&behind, 3) && !needs_counts(&[ONE].into(), 3));
    let writes = [(ONE, MissingData::Writes), (TWO, MissingData::Writes)];
    let with_third = |lack| writes.into_iter().chain([(THREE, lack)]).collect();
    let doubted: IncompleteReplicas = with_third(MissingData::Unclear);
    assert_eq!(lacking(&behind, &counts(&[100, 100, 91]), 3), doubted);
    assert_eq!(
        lacking(&behind, &counts(&[100, 100, 101]), 3),
        writes.into()
    );
    // Points are not counted under write load, so this comparison proves nothing about the third replica.
    let found = writes.map(|(peer, lack)| (peer, Some(lack))).into();
    for lack in [MissingData::Points, MissingData::Unclear] {
        assert_eq!(remember(&[(THREE, lack)].into(), &found), with_third(lack));
    }
}

fn look(divergence: &mut Divergence, seen: &[[u64; 2]]) -> Option<DivergenceState> {
    let change = divergence.record(&shard(0), Some(ticks(seen)));
    change.map(|change| change.verdict)
}

#[test]
fn a_stale_overwrite_is_found_while_others_write() {
    let mut divergence = Divergence::default();
    let mut verdicts = Vec::new();
    for n in 0..=u64::from(LOOKS) {
        // Writer 8 adds points continuously, and replica 3 is missing the last write of writer 7.
        verdicts.push(look(&mut divergence, &[[5, n + 1], [5, n + 1], [4, n + 1]]));
        let behind = divergence.behind(&shard(0));
        match n {
            0 => assert_eq!(behind, None, "not at rest yet"),
            _ => assert_eq!(behind, Some(&[THREE].into())),
        }
        assert_eq!(
            divergence.is_undecided(),
            (1..u64::from(LOOKS)).contains(&n)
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
    let (_, difference) = divergence.of(DivergenceState::Diverged).next().unwrap();
    assert_eq!(difference.to_string(), "writes are missing on peer 3");
    // The replica is rebuilt while writes continue.
    assert_eq!(
        look(&mut divergence, &[[5, 9]; 3]),
        Some(DivergenceState::Equal)
    );
}

#[test]
fn replicas_that_lag_behind_a_running_writer_are_never_suspected() {
    let mut divergence = Divergence::default();
    for n in 1..50 {
        assert_eq!(
            look(&mut divergence, &[[n * 10, 1], [n * 10 - n % 3, 1]]),
            None
        );
    }
}

#[test]
fn unknown_clocks_neither_prove_nor_end_a_divergence() {
    let (mut divergence, older) = (Divergence::default(), [[5, 5], [5, 4]]);
    for _ in 0..9 {
        assert_eq!(look(&mut divergence, &older), None);
        assert_eq!(divergence.record(&shard(0), None), None);
        assert_eq!(look(&mut divergence, &older), None);
        divergence.interrupted(|_| true);
    }
    for _ in 0..=LOOKS {
        look(&mut divergence, &older);
    }
    assert_eq!(divergence.record(&shard(0), None), None);
    assert_eq!(divergence.behind(&shard(0)), None);
    assert_eq!(divergence.of(DivergenceState::Diverged).count(), 1);
    divergence.keep(|_| false);
    assert_eq!(divergence.of(DivergenceState::Diverged).count(), 0);
}

pub fn lack(view: &mut ClusterView, peer: PeerId, lack: Option<MissingData>) {
    let shard = collection(view).shards.get_mut(&ShardId(0)).unwrap();
    shard.replicas.get_mut(&peer).unwrap().missing_data = lack;
}

/// Like [`good`], but `c/0` has all three replicas, and the one on peer 2 is missing writes.
pub fn incomplete() -> ClusterView {
    let mut view = good();
    collection(&mut view).factor = 3;
    hold(&mut view, 0, FOUR, true);
    lack(&mut view, TWO, Some(MissingData::Writes));
    view
}

pub fn drain_first(view: &mut ClusterView) {
    view.peers.get_mut(&ONE).unwrap().leaving = true;
    view.service.orders.leaving = Some(DrainOrder {
        task: "t".into(),
        peer: ONE,
        why: DrainReason::Surplus,
        released: false,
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

#[test]
fn an_incomplete_replica_is_rebuilt_only_while_all_others_are_healthy() {
    let complete = || Refusal::NotWhole(shard(0));
    let changes: Vec<Change> = vec![
        (|v| lack(v, TWO, None), Refusal::Target(TWO)),
        (
            |v| lack(v, TWO, Some(MissingData::Unclear)),
            Refusal::Target(TWO),
        ),
        (
            |v| lack(v, ONE, Some(MissingData::Unclear)),
            Refusal::Outdone(ONE),
        ),
        (|v| hold(v, 0, FOUR, false), complete()),
        (|v| unhold(v, 0, FOUR), complete()),
        (|v| live(v, FOUR, unsure()), complete()),
        (
            |v| v.peers.get_mut(&FOUR).unwrap().details.ending = true,
            complete(),
        ),
        (remembered, factor_not_reported()),
        (|v| v.age = LONG, Refusal::Stale(LONG)),
        (|v| live(v, ONE, unsure()), Refusal::Source(ONE)),
        (
            |v| {
                collection(v)
                    .transfers
                    .push(transfer(1, ONE, TWO, Duration::ZERO))
            },
            under_way(1, ONE, TWO),
        ),
    ];
    check(
        &incomplete(),
        |view| may(view, replicate(ONE, TWO)),
        changes,
    );
}

#[test]
fn points_are_rewritten_only_on_a_marked_replica_while_all_others_take_writes() {
    let mut view = incomplete();
    lack(&mut view, TWO, Some(MissingData::Unclear));
    let whole = || Refusal::NotWhole(shard(0));
    let (owner, reason) = (String::new(), String::new());
    let changes: Vec<Change> = vec![
        (|v| lack(v, TWO, None), Refusal::Target(TWO)),
        (
            |v| lack(v, ONE, Some(MissingData::Unclear)),
            Refusal::Outdone(ONE),
        ),
        (|v| lack(v, FOUR, Some(MissingData::Writes)), whole()),
        (|v| hold(v, 0, FOUR, false), whole()),
        (|v| unhold(v, 0, FOUR), whole()),
        (|v| live(v, FOUR, unsure()), whole()),
        (
            |v| v.peers.get_mut(&FOUR).unwrap().details.ending = true,
            whole(),
        ),
        (
            |v| {
                collection(v)
                    .transfers
                    .push(transfer(0, ONE, THREE, Duration::ZERO))
            },
            under_way(0, ONE, THREE),
        ),
        (
            |v| collection(v).resharding = true,
            Refusal::Resharding(shard(0).collection),
        ),
        (
            |v| v.commits = Observed::Known(false),
            Refusal::NotCommitting,
        ),
        (
            |v| {
                v.paused = Some(Pause {
                    owner: String::new(),
                    reason: String::new(),
                })
            },
            Refusal::Paused { owner, reason },
        ),
    ];
    check(
        &view,
        |view| may_rewrite(view, &shard(0), ONE, TWO),
        changes,
    );
    view.peers.get_mut(&FOUR).unwrap().leaving = true;
    let during_a_drain = may_rewrite(&view, &shard(0), ONE, TWO);
    assert_eq!(during_a_drain, Ok(()));
}

#[test]
fn no_replica_is_rebuilt_when_none_is_complete() {
    let mut view = incomplete();
    lack(&mut view, ONE, Some(MissingData::Unclear));
    lack(&mut view, FOUR, Some(MissingData::Unclear));
    assert_eq!(may(&view, replicate(ONE, TWO)), Err(Refusal::Outdone(ONE)));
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
    view.wanted_tasks = Some(3);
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
    assert_eq!(may(&view, replicate(TWO, FOUR)), Err(Refusal::Outdone(TWO)));
    let shard = shard(0);
    let (from, to) = (TWO, FOUR);
    let shift = RepairAction::MoveReplica { shard, from, to };
    assert_eq!(may(&view, shift), Err(Refusal::Outdone(TWO)));
    live(&mut view, ONE, dead(LONG));
    assert_eq!(may(&view, replicate(TWO, FOUR)), Ok(()), "better than none");
}

#[test]
fn the_plan_rebuilds_an_incomplete_replica_from_a_complete_one() {
    let mut view = incomplete();
    view.peers.remove(&THREE);
    collection(&mut view).shards.remove(&ShardId(1));
    assert_eq!(planned(&view), Some(replicate(ONE, TWO)));
    lack(&mut view, TWO, Some(MissingData::Unclear));
    assert_eq!(planned(&view), None, "an operator must decide");
}

#[test]
fn a_drop_never_leaves_only_incomplete_replicas() {
    let drop = drop_first();
    let mut ends = incomplete();
    unhold(&mut ends, 0, FOUR);
    ends.peers.get_mut(&ONE).unwrap().details.ending = true;
    assert_eq!(may(&ends, drop.clone()), Err(Refusal::LastCopy(shard(0))));
    lack(&mut ends, TWO, None);
    assert_eq!(may(&ends, drop.clone()), Ok(()));

    let mut leaves = incomplete();
    collection(&mut leaves).factor = 2;
    drain_first(&mut leaves);
    assert_eq!(
        may(&leaves, drop.clone()),
        Err(Refusal::StillWanted(shard(0)))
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
    view.peers.get_mut(&FOUR).unwrap().details.ending = true;
    assert!(matches!(may(&view, drop), Err(Refusal::TooSoon { .. })));
}
