//! The controller drops the extra replicas that it created, and never those that an operator added.

use std::collections::BTreeMap;
use std::time::Duration;

use planner::cluster::liveness::Liveness;
use planner::cluster::missing_writes::{MissingData, ReplicaComparisonResult};
use planner::cluster::view::ClusterView;
use planner::ids::PeerId;
use planner::names::{ShardId, Zone};
use planner::observed::Observed;
use planner::repair::action::RepairAction;
use planner::repair::extra_replicas::{self, ExtraReplicaCount, ExtraReplicas};
use planner::repair::memory::ControllerMemory;
use planner::repair::plan_repairs;
use planner::repair::refusal::Refusal;
use planner::repair::settings::ControllerSettings;

use super::guards::{
    FOUR, ONE, THREE, TWO, check, collection, dark, factor_not_reported, good, hold, live, may,
    remembered, resharding, shard, transfer, under_way, unhold, unread, unsure,
};

/// Four healthy peers. `c/0` has three Active replicas instead of two, one of which the controller created, and two
/// comparisons found them identical.
fn one_too_many() -> ClusterView {
    let mut view = good();
    live(&mut view, THREE, Liveness::Alive);
    hold(&mut view, 0, FOUR, true);
    compare(&mut view, &[&same(), &same()]);
    view
}

fn same() -> ReplicaComparisonResult {
    [(ONE, None), (TWO, None), (FOUR, None)].into()
}

/// Records one extra replica of `c/0`, followed by these comparison results.
fn compare(view: &mut ClusterView, all: &[&ReplicaComparisonResult]) {
    let mut extra = [(shard(0), ExtraReplicaCount::of(1))].into();
    for found in all {
        let found = [(shard(0), ReplicaComparisonResult::clone(found))].into();
        extra_replicas::observe(&mut extra, &found, view);
        // An iteration without a comparison must not reset the count of matching comparisons.
        extra_replicas::observe(&mut extra, &BTreeMap::new(), view);
    }
    view.service.extra_replicas = extra;
}

fn lacks(view: &mut ClusterView, peer: PeerId, lack: MissingData) {
    let replica_set = collection(view).shards.get_mut(&ShardId(0)).unwrap();
    replica_set.replicas.get_mut(&peer).unwrap().missing_data = Some(lack);
}

fn drop_from(peer: PeerId) -> RepairAction {
    RepairAction::DropReplica {
        shard: shard(0),
        peer,
    }
}

#[test]
fn an_extra_replica_is_dropped_only_from_a_healthy_shard_in_a_stable_cluster() {
    check(
        &one_too_many(),
        |view| may(view, drop_from(FOUR)),
        vec![
            // An operator created the replica, manually or through a shard key with its own replication factor.
            (
                |v| v.service.extra_replicas.clear(),
                Refusal::PeerAlive(FOUR),
            ),
            (|v| v.service.backing_up = true, Refusal::BackingUp),
            (
                |v| v.peer_status_age = Duration::from_secs(3),
                Refusal::PeerStatusTooOld(Duration::from_secs(3)),
            ),
            (unread, dark()),
            (resharding, Refusal::CollectionBusy("c".into())),
            (
                |v| collection(v).replication_factor = 3,
                Refusal::WouldUnderReplicate(shard(0)),
            ),
            (
                |v| unhold(v, 0, ONE),
                Refusal::ReplicasNotConfirmedEqual(shard(0)),
            ),
            (
                |v| hold(v, 0, ONE, false),
                Refusal::ShardNeedsRepairFirst(shard(0)),
            ),
            // The replica on peer 1 is marked as having missed writes, although later writes have hidden the gap.
            (
                |v| lacks(v, ONE, MissingData::MissedWrites),
                Refusal::ReplicasNotConfirmedEqual(shard(0)),
            ),
            (remembered, factor_not_reported()),
            (
                |v| live(v, ONE, unsure()),
                Refusal::PeerUnavailableOrLeaving(ONE),
            ),
            (
                |v| {
                    live(
                        v,
                        TWO,
                        Liveness::Hung {
                            lasted: Duration::ZERO,
                        },
                    )
                },
                Refusal::PeerUnavailableOrLeaving(TWO),
            ),
            (
                |v| v.peers.get_mut(&THREE).unwrap().details.is_stopping = true,
                Refusal::PeerUnavailableOrLeaving(THREE),
            ),
            (
                |v| v.peers.get_mut(&THREE).unwrap().draining = true,
                Refusal::PeerUnavailableOrLeaving(THREE),
            ),
            (
                |v| v.peers.get_mut(&THREE).unwrap().voter = false,
                Refusal::PeerUnavailableOrLeaving(THREE),
            ),
            (
                |v| {
                    let other = transfer(1, ONE, TWO, Duration::ZERO);
                    collection(v).transfers.push(other);
                },
                under_way(1, ONE, TWO),
            ),
        ],
    );
}

#[test]
fn an_extra_replica_is_dropped_only_after_two_comparisons_find_no_difference() {
    let differs: ReplicaComparisonResult = [(FOUR, Some(MissingData::OutvotedOnSomePoints))].into();
    let two: ReplicaComparisonResult = [(ONE, None), (TWO, None)].into();
    let unclear = ReplicaComparisonResult::new();
    let refused = Err(Refusal::ReplicasNotConfirmedEqual(shard(0)));
    let mut view = one_too_many();
    for (all, expected) in [
        (vec![], refused.clone()),
        (vec![&same()], refused.clone()),
        (vec![&same(), &differs], refused.clone()),
        (vec![&same(), &differs, &same()], refused.clone()),
        (vec![&same(), &unclear, &same()], refused.clone()),
        (vec![&unclear, &unclear], refused.clone()),
        // Comparisons of only two replicas do not count: the third was added after them.
        (vec![&two, &two], refused.clone()),
        (vec![&two, &same()], refused.clone()),
        (vec![&differs, &same(), &same()], Ok(())),
    ] {
        compare(&mut view, &all);
        assert_eq!(may(&view, drop_from(FOUR)), expected, "{all:?}");
    }
    // A replica that was unreachable, not Active or unreadable in the meantime may have missed a write.
    for change in [
        |view: &mut ClusterView| live(view, ONE, unsure()),
        |view: &mut ClusterView| hold(view, 0, ONE, false),
        |view: &mut ClusterView| view.collections = Observed::Unknown("500".to_owned()),
    ] {
        let mut view = one_too_many();
        let mut meanwhile = view.clone();
        change(&mut meanwhile);
        extra_replicas::observe(
            &mut view.service.extra_replicas,
            &BTreeMap::new(),
            &meanwhile,
        );
        assert_eq!(may(&view, drop_from(FOUR)), refused);
    }
}

/// The replica drop, if any, that is planned after `rounds` stable iterations of `surplus_delay` each.
fn dropped(view: &ClusterView, memory: &mut ControllerMemory, rounds: u32) -> Option<RepairAction> {
    let settings = ControllerSettings::default();
    for _ in 0..rounds {
        memory.observe(&settings, settings.surplus_task_drain_delay, view);
    }
    let planned = plan_repairs(&settings, memory, view).actions.pop()?;
    matches!(planned.action, RepairAction::DropReplica { .. }).then_some(planned.action)
}

/// Like [`one_too_many`], but with no other repair pending.
fn spare() -> ClusterView {
    let mut view = one_too_many();
    let healed = collection(&mut view).shards.get_mut(&ShardId(1)).unwrap();
    healed
        .replicas
        .values_mut()
        .for_each(|copy| *copy = super::guards::copy(true));
    view
}

#[test]
fn a_flapping_peer_extends_the_wait_before_dropping_extra_replicas() {
    let view = spare();
    let mut away = view.clone();
    live(&mut away, TWO, unsure());
    let mut memory = ControllerMemory::default();
    for absences in 1..4 {
        for _ in 0..10 {
            memory.observe(
                &ControllerSettings::default(),
                ControllerSettings::default().surplus_task_drain_delay,
                &away,
            );
        }
        assert_eq!(dropped(&view, &mut memory, absences * 10), None);
        assert_ne!(dropped(&view, &mut memory.clone(), 1), None);
    }
}

#[test]
fn the_replica_in_the_fullest_zone_on_the_most_loaded_peer_is_dropped() {
    let mut view = spare();
    // Put two replicas in zone b.
    view.peers.get_mut(&FOUR).unwrap().zone = Some(Zone::from("b"));
    let dropped = |view: &_| dropped(view, &mut ControllerMemory::default(), 3);
    assert_eq!(
        dropped(&view),
        Some(drop_from(TWO)),
        "peer 2 also holds a replica of c/1"
    );
    view.service.extra_replicas.clear();
    assert_eq!(dropped(&view), None);
}

#[test]
fn the_extra_replicas_of_several_shards_are_dropped_together_and_evenly() {
    let mut view = spare();
    hold(&mut view, 1, FOUR, true);
    let extra = view.service.extra_replicas[&shard(0)].clone();
    view.service.extra_replicas.insert(shard(1), extra);
    let (settings, mut memory) = (ControllerSettings::default(), ControllerMemory::default());
    assert_ne!(dropped(&view, &mut memory, 3), None);
    let actions = plan_repairs(&settings, &memory, &view).actions.into_iter();
    let (shard, peer) = (shard(1), TWO);
    assert_eq!(
        Vec::from_iter(actions.map(|it| it.action)),
        [drop_from(ONE), RepairAction::DropReplica { shard, peer }]
    );
}

#[test]
fn only_replicas_created_beyond_the_desired_count_are_extra() {
    let replicate = |to| RepairAction::Replicate {
        shard: shard(0),
        from: ONE,
        to,
    };
    let begun = |view: &ClusterView, action: &RepairAction, extra: &ExtraReplicas| {
        let mut extra = extra.clone();
        extra_replicas::record_action(&mut extra, view, action);
        extra
    };
    let none = ExtraReplicas::new();
    let one: ExtraReplicas = [(shard(0), ExtraReplicaCount::of(1))].into();
    let mut view = good();
    live(&mut view, TWO, unsure());
    // The replica on peer 2 may come back.
    assert_eq!(begun(&view, &replicate(FOUR), &none), one);
    // Rebuilding an existing replica does not create an extra one.
    assert_eq!(begun(&view, &replicate(TWO), &none), none);
    // Whichever replica is dropped, the extra one takes its place.
    assert_eq!(begun(&view, &drop_from(TWO), &one), none);
    // Qdrant may recover a failed replica while its peer is draining.
    let mut draining = good();
    hold(&mut draining, 0, TWO, false);
    draining.peers.get_mut(&TWO).unwrap().draining = true;
    assert_eq!(begun(&draining, &replicate(FOUR), &none), one);
    view.peers.get_mut(&TWO).unwrap().liveness = super::guards::dead(Duration::ZERO);
    assert_eq!(begun(&view, &replicate(FOUR), &none), one);
    // A survivor of a quorum recovery is outside Raft until it rejoins.
    view.peers.remove(&TWO);
    assert_eq!(begun(&view, &replicate(FOUR), &none), one);
    unhold(&mut view, 0, TWO);
    assert_eq!(begun(&view, &replicate(FOUR), &none), none);

    let observe = |view: &ClusterView| {
        let mut extra = one.clone();
        extra_replicas::observe(&mut extra, &BTreeMap::new(), view);
        extra
    };
    assert_eq!(observe(&one_too_many()), one);
    assert_eq!(observe(&good()), none, "the extra replica is gone");
    let mut hidden = good();
    hidden.collections = Observed::Unknown("500".to_owned());
    assert_eq!(observe(&hidden), one);
}
