//! Placement by size: where a replica fits, what is reported if it does not, and balancing by size.

use std::collections::BTreeSet;
use std::time::Duration;

use planner::cluster::view::{ClusterView, Replica};
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::records::DrainReason;
use planner::repair::action::RepairAction;
use planner::repair::alarms::{RepairAlarm, RepairAlarmTracker};
use planner::repair::memory::ControllerMemory;
use planner::repair::refusal::Refusal;
use planner::repair::settings::ControllerSettings;
use planner::repair::wait_reason::WaitReason;
use planner::repair::{RepairPlan, plan_repairs};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::repair::draining::{leaving, resize};
use crate::repair::guards::{
    FOUR, ONE, THREE, TWO, collection, disk, good, hold, may, shard, unhold,
};
use crate::repair::promises;
use crate::repair::properties::{complete, even_view};
use crate::repair::sim::{GIB, MIB, Sim};

fn replicate(id: u32, to: PeerId) -> RepairAction {
    let (shard, from) = (shard(id), ONE);
    RepairAction::Replicate { shard, from, to }
}

fn shift(to: PeerId) -> RepairAction {
    let (shard, from) = (shard(0), ONE);
    RepairAction::MoveReplica { shard, from, to }
}

fn replicas(view: &mut ClusterView, id: u32) -> impl Iterator<Item = &mut Replica> {
    let shard = collection(view).shards.get_mut(&ShardId(id)).unwrap();
    shard.replicas.values_mut()
}

fn plan(view: &ClusterView) -> RepairPlan {
    let settings = ControllerSettings::default();
    plan_repairs(&settings, &ControllerMemory::default(), view)
}

/// Checks that the action needs exactly this much free space on its target's disk of 20 GiB.
#[track_caller]
fn needs(view: &ClusterView, action: &RepairAction, free: u64) {
    let (mut view, (_, _, to)) = (view.clone(), action.transfer_to_start().unwrap());
    disk(&mut view, to, free);
    assert_eq!(may(&view, action.clone()), Ok(()));
    disk(&mut view, to, free - 1);
    assert_eq!(
        may(&view, action.clone()),
        Err(Refusal::TargetLacksCapacity(to))
    );
}

#[test]
fn the_reserve_shrinks_with_the_urgency_of_the_transfer() {
    let mut view = good();
    needs(&view, &shift(FOUR), 4 * GIB);
    needs(&view, &replicate(0, FOUR), 3 * GIB);
    // Shard 1 has one healthy replica, and a failed one on peer 2 whose space the transfer reuses.
    needs(&view, &replicate(1, FOUR), 2 * GIB);
    needs(&view, &replicate(1, TWO), GIB);
    view.peers.get_mut(&TWO).unwrap().zone = Some("a".into());
    needs(&view, &shift(FOUR), 3 * GIB);
    view.peers.get_mut(&ONE).unwrap().draining = true;
    needs(&view, &shift(FOUR), 3 * GIB);
    view.peers.get_mut(&ONE).unwrap().details.is_stopping = true;
    needs(&view, &shift(FOUR), 2 * GIB);
}

#[test]
fn data_that_is_arriving_or_not_measured_yet_takes_room() {
    let mut view = good();
    replicas(&mut view, 0).for_each(|it| it.disk_bytes = Some(MIB));
    replicas(&mut view, 1).for_each(|it| it.disk_bytes = Some(2 * MIB));
    let mut arriving = view.clone();
    arriving.apply_planned(&replicate(1, FOUR));
    needs(&arriving, &replicate(0, FOUR), 2 * GIB + 3 * MIB);
    hold(&mut view, 1, FOUR, true);
    replicas(&mut view, 1).last().unwrap().disk_bytes = None;
    needs(&view, &replicate(0, FOUR), 2 * GIB + 3 * MIB);
    replicas(&mut view, 1).last().unwrap().disk_bytes = Some(2 * MIB);
    needs(&view, &replicate(0, FOUR), 2 * GIB + MIB);
}

#[test]
fn a_repair_or_drain_waits_until_the_replica_that_filled_its_best_target_is_measured() {
    for drains in [false, true] {
        // Peer 4 is the only one in zone c. It has room for shard 0, unless shard 1 counts twice.
        let mut view = good();
        view.peers.insert(THREE, view.peers[&TWO].clone());
        unhold(&mut view, 1, TWO);
        hold(&mut view, 1, FOUR, true);
        replicas(&mut view, 1).last().unwrap().disk_bytes = None;
        disk(&mut view, FOUR, 3 * GIB);
        view.desired_tasks = Some(3);
        if drains {
            view.peers.get_mut(&ONE).unwrap().draining = true;
            view.service.admission_and_drain.drain = Some(leaving(ONE, DrainReason::SurplusTask));
            unhold(&mut view, 1, ONE);
            hold(&mut view, 1, TWO, true);
        } else {
            unhold(&mut view, 0, ONE);
            hold(&mut view, 0, THREE, true);
            collection(&mut view).replication_factor = 3;
            hold(&mut view, 1, TWO, true);
            view.peers.get_mut(&ONE).unwrap().zone = Some("b".into());
        }
        let target_after = |view: &ClusterView, seconds| {
            let (settings, mut memory) =
                (ControllerSettings::default(), ControllerMemory::default());
            memory.record_requested(&settings, replicate(1, FOUR));
            for step in [0, seconds] {
                memory.observe(&settings, Duration::from_secs(step), view);
            }
            let actions = plan_repairs(&settings, &memory, view).actions;
            actions
                .first()
                .map(|it| it.action.transfer_to_start().unwrap().2)
        };
        assert_eq!(target_after(&view, 0), None);
        // The measurement keeps failing.
        assert_eq!(
            target_after(&view, 60),
            Some(if drains { THREE } else { ONE })
        );
        resize(&mut view, Some(GIB));
        assert_eq!(target_after(&view, 0), Some(FOUR));
    }
}

#[test]
fn a_replica_must_fit_in_memory() {
    let mut view = good();
    let resources = &mut view.peers.get_mut(&FOUR).unwrap().details.resources;
    (resources.memory_limit, resources.memory_used) = (Some(20 * GIB), Some(15 * GIB));
    replicas(&mut view, 0).for_each(|it| it.estimated_memory_bytes = Some(3 * GIB));
    assert_eq!(may(&view, replicate(0, FOUR)), Ok(()));
    replicas(&mut view, 0).for_each(|it| it.estimated_memory_bytes = Some(3 * GIB + 1));
    assert_eq!(
        may(&view, replicate(0, FOUR)),
        Err(Refusal::TargetLacksCapacity(FOUR))
    );
}

#[test]
fn the_memory_estimate_does_not_block_the_repair_of_a_last_replica() {
    let mut view = good();
    let resources = &mut view.peers.get_mut(&FOUR).unwrap().details.resources;
    (resources.memory_limit, resources.memory_used) = (Some(4 * GIB), Some(3 * GIB));
    replicas(&mut view, 1).for_each(|it| it.estimated_memory_bytes = Some(3 * GIB));
    assert_eq!(may(&view, replicate(1, FOUR)), Ok(()));
}

#[test]
fn a_stopping_tasks_only_replica_needs_just_a_margin_and_prefers_a_target_with_room() {
    let mut view = one_zone(&[(1, GIB)]);
    replicas(&mut view, 0).for_each(|it| it.estimated_memory_bytes = Some(3 * GIB));
    let source = &mut view.peers.get_mut(&ONE).unwrap().details;
    (source.is_stopping, source.is_serving_while_stopping) = (true, Some(false));
    let roomy = view.peers[&TWO].clone();
    let resources = &mut view.peers.get_mut(&TWO).unwrap().details.resources;
    (resources.memory_limit, resources.memory_used) = (Some(4 * GIB), Some(3 * GIB));
    let free = GIB + 20 * GIB / 100;
    needs(&view, &shift(TWO), free);
    disk(&mut view, TWO, free);
    assert_eq!(plan(&view).actions[0].action, shift(TWO));
    view.peers.insert(THREE, roomy);
    assert_eq!(plan(&view).actions[0].action, shift(THREE));
}

#[test]
fn a_running_transfer_delays_a_resynchronization_but_is_no_shortage() {
    let mut view = good();
    view.peers.remove(&THREE);
    view.apply_planned(&replicate(0, TWO));
    let is_short = |view: &ClusterView| {
        let plan = plan(view);
        assert!(plan.actions.is_empty(), "{plan:?}");
        let mut waiting = plan.wait_reasons.iter();
        waiting.any(|why| matches!(why, WaitReason::NoCapacity(_)))
    };
    // Half of shard 0 has arrived, and the failed replica of shard 1 does not grow.
    disk(&mut view, TWO, GIB + GIB / 2);
    assert!(!is_short(&view));
    replicas(&mut view, 1).last().unwrap().disk_bytes = Some(MIB);
    assert!(is_short(&view));
}

#[test]
fn an_unknown_size_delays_optional_moves_but_no_repair() {
    let mut view = good();
    replicas(&mut view, 0).for_each(|it| it.disk_bytes = None);
    needs(&view, &replicate(0, FOUR), 2 * GIB);
    assert_eq!(may(&view, shift(FOUR)), Ok(()));
    disk(&mut view, FOUR, 20 * GIB);
    assert_eq!(
        may(&view, shift(FOUR)),
        Err(Refusal::ShardSizeUnknown(shard(0)))
    );

    let mut view = one_zone(&[(1, GIB), (1, GIB)]);
    assert_eq!(plan(&view).actions.len(), 1);
    replicas(&mut view, 1).for_each(|it| it.disk_bytes = None);
    assert_eq!(
        plan(&view).wait_reasons,
        [WaitReason::ShardSizeUnknown(shard(1))]
    );
}

#[test]
fn a_shortage_raises_one_alarm_whose_text_ignores_small_changes() {
    let settings = ControllerSettings::default();
    let mut view = good();
    view.peers.remove(&THREE);
    hold(&mut view, 1, TWO, true);
    (collection(&mut view).replication_factor, view.desired_tasks) = (3, Some(3));
    let mut concerns = RepairAlarmTracker::default();
    let mut alarms_after = |seconds: u64, free: u64| {
        disk(&mut view, FOUR, free);
        let (plan, memory) = (plan(&view), ControllerMemory::default());
        for _ in 0..seconds {
            concerns.observe(&settings, Duration::from_secs(1), &view, &memory, &[&plan]);
        }
        let alarms = concerns.alarms(&settings);
        alarms
            .iter()
            .map(RepairAlarm::to_string)
            .collect::<Vec<_>>()
    };
    assert!(alarms_after(10, 2 * GIB).is_empty());
    let expected = "2048 MiB of disk space is missing to repair 2 replicas, including one of shard c/0: deploy \
        tasks with a larger disk or more memory, or delete data";
    assert_eq!(alarms_after(20, 2 * GIB - MIB), [expected]);
    assert!(alarms_after(1, GIB)[0].starts_with("3072 MiB"));
    assert!(alarms_after(11, 10 * GIB).is_empty());
}

#[test]
fn no_shortage_is_reported_while_a_replacement_task_is_expected() {
    let mut view = good();
    view.peers.remove(&THREE);
    hold(&mut view, 1, TWO, true);
    (collection(&mut view).replication_factor, view.desired_tasks) = (3, Some(4));
    view.peers
        .get_mut(&FOUR)
        .unwrap()
        .details
        .is_admitted_to_serve = true;
    disk(&mut view, FOUR, 0);
    let waiting = plan(&view).wait_reasons;
    let expected = |why: &WaitReason| matches!(why, WaitReason::RepairAwaitsReplacementTask { .. });
    assert!(
        waiting.len() == 2 && waiting.iter().all(expected),
        "{waiting:?}"
    );
}

#[test]
fn a_repair_does_not_wait_for_a_task_that_may_join_only_after_it() {
    for is_ready in [true, false] {
        let mut view = good();
        view.peers.remove(&THREE);
        hold(&mut view, 1, TWO, true);
        (collection(&mut view).replication_factor, view.desired_tasks) = (3, Some(4));
        let empty = view.peers.get_mut(&FOUR).unwrap();
        (empty.zone, empty.details.is_admitted_to_serve) = (Some("a".into()), is_ready);
        let plan = plan(&view);
        let replicates = (plan.actions.iter())
            .any(|it| matches!(it.action, RepairAction::Replicate { to: FOUR, .. }));
        assert_eq!(replicates, !is_ready, "{plan:?}");
    }
}

/// Two peers in one zone with disks of 20 GiB, and shards with one replica each, given as its peer and size.
fn one_zone(shards: &[(u64, u64)]) -> ClusterView {
    let holders: Vec<_> = shards.iter().map(|(peer, _)| vec![*peer]).collect();
    let mut view = even_view(&["a"], 2, &holders, 1);
    for (id, (_, bytes)) in (0..).zip(shards) {
        replicas(&mut view, id).for_each(|it| it.disk_bytes = Some(*bytes));
    }
    for peer in [ONE, TWO] {
        let held = shards.iter().filter(|(holder, _)| *holder == peer.0);
        disk(&mut view, peer, 20 * GIB - held.map(|it| it.1).sum::<u64>());
    }
    view
}

/// The peer of each shard's first replica.
fn holders(view: &mut ClusterView) -> Vec<u64> {
    let shards = collection(view).shards.values();
    shards
        .map(|it| it.replicas.keys().next().unwrap().0)
        .collect()
}

/// Applies the planned moves until none is left, and returns the holders.
fn balanced(mut view: ClusterView) -> Vec<u64> {
    for _ in 0..10 {
        let actions = plan(&view).actions;
        if actions.is_empty() {
            return holders(&mut view);
        }
        actions
            .iter()
            .for_each(|it| complete(&mut view, &it.action));
    }
    panic!("the replicas keep moving");
}

#[test]
fn a_large_replica_is_swapped_for_a_small_one() {
    let view = one_zone(&[(1, 5 * GIB), (1, 5 * GIB), (2, MIB), (2, MIB)]);
    assert_eq!(balanced(view), [2, 1, 1, 2]);
}

/// The estimate changes when a replica moves, so balancing by it would never end.
#[test]
fn the_memory_estimate_moves_no_replica() {
    let mut view = one_zone(&[(1, MIB), (1, MIB), (2, MIB), (2, MIB)]);
    for peer in view.peers.values_mut() {
        let resources = &mut peer.details.resources;
        (resources.memory_limit, resources.memory_used) = (Some(16 * GIB), Some(GIB));
    }
    for id in [0, 1] {
        replicas(&mut view, id).for_each(|it| it.estimated_memory_bytes = Some(4 * GIB));
    }
    assert_eq!(balanced(view), [1, 1, 2, 2]);
}

#[test]
fn a_small_difference_or_one_that_no_move_reduces_is_left_alone() {
    let close = [(1, 5 * GIB), (1, GIB), (2, 4 * GIB), (2, GIB / 2)];
    assert_eq!(balanced(one_zone(&close)), [1, 1, 2, 2]);
    let one_giant = [(1, 12 * GIB), (1, MIB), (2, MIB), (2, MIB)];
    assert_eq!(balanced(one_zone(&one_giant)), [1, 1, 2, 2]);
}

#[test]
fn noisy_sizes_never_repeat_a_move() {
    let mut moves = 0;
    for seed in 0..40 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut sim = Sim::new(ControllerSettings::default());
        (sim.disk, sim.noise) = (Some(40 * GIB), 10);
        (sim.round, sim.transfer_time) = (Duration::from_secs(5), Duration::from_secs(5));
        let peers = rng.random_range(4..=9);
        sim.wanted_tasks = Some(peers);
        for index in 0..peers {
            if index == 3 || index == peers - 1 {
                for number in 0..4 {
                    let name = format!("c{index}-{number}");
                    sim.place(&name, rng.random_range(1..=3), 2, rng.random_range(0..9));
                    let created = sim.collections.get_mut(&name.as_str().into());
                    created.unwrap().bytes = rng.random_range(1..70_u64).pow(2) * MIB;
                }
            }
            sim.add_peer(Some(["a", "b"][index % 2]), None);
        }
        let mut made = BTreeSet::new();
        for _ in 0..200 {
            for planned in sim.tick().into_iter().flat_map(|plan| plan.actions) {
                let first = made.insert(planned.action.clone());
                assert!(first, "seed {seed}: {planned}\n{}", sim.log.join("\n"));
            }
            promises::hold(&sim).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        }
        moves += made.len();
    }
    assert!(moves > 200, "{moves}");
}
