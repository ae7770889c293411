//! The limits on concurrent shard transfers.

use std::assert_matches;
use std::time::Duration;

use planner::cluster::liveness::{DeathUnconfirmedReason, Liveness};
use planner::cluster::view::{ClusterView, Shard, Transfer};
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::repair::action::RepairAction;
use planner::repair::guard::may_act;
use planner::repair::memory::ControllerMemory;
use planner::repair::plan_repairs;
use planner::repair::refusal::Refusal;
use planner::repair::settings::ControllerSettings;

use super::guards::{
    FOUR, ONE, THREE, TWO, collection, copy, good, live, may, shard, transfer, under_way,
};
use super::large::scaled_out;
use super::sim::{GIB, MIB};

fn replicate(id: u32, from: PeerId, to: PeerId) -> RepairAction {
    let shard = shard(id);
    RepairAction::Replicate { shard, from, to }
}

/// Makes exactly these shards small. Those that the view lacks are added without being under-replicated.
fn small(view: &mut ClusterView, shards: &[u32]) {
    let all = &mut collection(view).shards;
    for id in shards {
        all.entry(ShardId(*id)).or_insert_with(|| Shard {
            key: None,
            replicas: [ONE, TWO, FOUR].map(|peer| (peer, copy(true))).into(),
        });
    }
    for (id, shard) in all {
        let bytes = if shards.contains(&id.0) { MIB } else { GIB };
        (shard.replicas.values_mut()).for_each(|replica| replica.disk_bytes = Some(bytes));
    }
}

/// A view with `count` transfers of other shards running between these two peers.
fn busy(count: u32, from: PeerId, to: PeerId) -> ClusterView {
    let mut view = good();
    let others = (10..10 + count).map(|id| transfer(id, from, to, Duration::ZERO));
    collection(&mut view).transfers.extend(others);
    view
}

#[test]
fn a_peer_takes_part_in_one_transfer_of_a_large_shard() {
    assert_eq!(may(&busy(1, TWO, THREE), replicate(0, ONE, FOUR)), Ok(()));
    for (from, to) in [(ONE, TWO), (TWO, ONE), (FOUR, TWO), (TWO, FOUR)] {
        let view = busy(1, from, to);
        assert_eq!(
            may(&view, replicate(0, ONE, FOUR)),
            Err(under_way(10, from, to))
        );
    }
}

#[test]
fn small_shards_transfer_concurrently_but_not_alongside_a_large_one() {
    let mut view = busy(7, TWO, FOUR);
    small(&mut view, &[0, 10, 11, 12, 13, 14, 15, 16]);
    assert_eq!(may(&view, replicate(0, ONE, FOUR)), Ok(()));
    small(&mut view, &[10, 11, 12, 13, 14, 15, 16]);
    assert_eq!(
        may(&view, replicate(0, ONE, FOUR)),
        Err(under_way(10, TWO, FOUR))
    );
    small(&mut view, &[0, 10, 11, 12, 13, 14, 15]);
    assert_eq!(
        may(&view, replicate(0, ONE, FOUR)),
        Err(under_way(16, TWO, FOUR))
    );

    let mut full = busy(16, TWO, FOUR);
    small(&mut full, &Vec::from_iter(0..26));
    assert_matches!(
        may(&full, replicate(0, ONE, FOUR)),
        Err(Refusal::TransferInProgress { .. })
    );
}

#[test]
fn a_shard_has_one_transfer_at_a_time_including_planned_ones() {
    let mut view = good();
    small(&mut view, &[0, 1]);
    let first = replicate(0, ONE, FOUR);
    assert_eq!(may(&view, first.clone()), Ok(()));
    view.apply_planned(&first);
    assert_eq!(
        may(&view, replicate(0, TWO, FOUR)),
        Err(under_way(0, ONE, FOUR))
    );
    assert_eq!(may(&view, replicate(1, ONE, FOUR)), Ok(()));
}

fn shift(id: u32, from: PeerId, to: PeerId) -> RepairAction {
    let shard = shard(id);
    RepairAction::MoveReplica { shard, from, to }
}

#[test]
fn moves_run_concurrently_but_give_way_to_the_clients_of_a_busy_peer() {
    let mut view = busy(1, TWO, FOUR);
    small(&mut view, &[0, 10]);
    assert_eq!(may(&view, shift(0, ONE, FOUR)), Ok(()));
    view.peers
        .get_mut(&FOUR)
        .unwrap()
        .details
        .resources
        .is_overloaded = true;
    assert_eq!(
        may(&view, shift(0, ONE, FOUR)),
        Err(under_way(10, TWO, FOUR))
    );
    assert_eq!(may(&view, replicate(0, ONE, FOUR)), Ok(()));
    view.peers.get_mut(&ONE).unwrap().details.is_stopping = true;
    assert_eq!(may(&view, shift(0, ONE, FOUR)), Ok(()));
    // A peer that is always busy still makes progress.
    view.peers.get_mut(&ONE).unwrap().details.is_stopping = false;
    collection(&mut view).transfers.clear();
    assert_eq!(may(&view, shift(0, ONE, FOUR)), Ok(()));
}

#[test]
fn an_urgent_transfer_overtakes_one_move_per_peer() {
    let mut view = busy(1, TWO, FOUR);
    collection(&mut view).transfers[0].keeps_source = false;
    assert_eq!(may(&view, replicate(0, ONE, FOUR)), Ok(()));
    let blocked = Err(under_way(10, TWO, FOUR));
    assert_eq!(may(&view, shift(0, ONE, FOUR)), blocked);

    let mut overtaken = view.clone();
    overtaken.apply_planned(&replicate(0, ONE, FOUR));
    let second = may(&overtaken, replicate(1, ONE, FOUR));
    assert_eq!(second, Err(under_way(0, ONE, FOUR)));

    // A move off a stopping task is urgent itself.
    view.peers.get_mut(&TWO).unwrap().details.is_stopping = true;
    assert_eq!(may(&view, replicate(0, ONE, FOUR)), blocked);
}

#[test]
fn qdrants_transfer_limits_apply_if_the_user_sets_them() {
    let allowed = |running, max_incoming_transfers, max_outgoing_transfers| {
        let mut view = busy(running, ONE, FOUR);
        small(&mut view, &[0, 10, 11]);
        let settings = ControllerSettings {
            max_incoming_transfers,
            max_outgoing_transfers,
            ..ControllerSettings::default()
        };
        may_act(&settings, &view, &replicate(0, ONE, FOUR)).is_ok()
    };
    assert!(allowed(2, None, None));
    assert!(allowed(2, Some(3), Some(3)));
    assert!(!allowed(2, Some(2), None));
    assert!(!allowed(2, None, Some(2)));
    assert!(allowed(0, Some(0), Some(0)));
    assert!(!allowed(1, Some(0), None));
}

const SIX: PeerId = PeerId(6);

/// Peers 1 to 4 in zones a, b, c and c, and peer 6 in zone b. The replication factor is 3, but each shard has only the
/// given replicas.
fn short(shards: &[(u32, &[PeerId])]) -> ClusterView {
    let mut view = good();
    live(&mut view, THREE, Liveness::Alive);
    let sixth = view.peers[&TWO].clone();
    view.peers.insert(SIX, sixth);
    let entry = collection(&mut view);
    entry.replication_factor = 3;
    let shards = shards.iter().map(|(id, holders)| {
        let copies = holders.iter().map(|peer| (*peer, copy(true)));
        let (key, copies) = (None, copies.collect());
        (
            ShardId(*id),
            Shard {
                key,
                replicas: copies,
            },
        )
    });
    entry.shards = shards.collect();
    view
}

/// The actions that are planned after the existing transfers have been running for `lasted`.
fn begun(view: &ClusterView, lasted: Duration) -> Vec<RepairAction> {
    let settings = ControllerSettings::default();
    let mut memory = ControllerMemory::default();
    memory.observe(&settings, Duration::ZERO, view);
    memory.observe(&settings, lasted, view);
    let planned = plan_repairs(&settings, &memory, view).actions.into_iter();
    planned.map(|planned| planned.action).collect()
}

#[test]
fn a_hung_transfer_blocks_only_its_own_peers_and_not_forever() {
    let mut view = short(&[(0, &[ONE, TWO]), (1, &[ONE, TWO]), (2, &[ONE, FOUR])]);
    let hung = transfer(10, TWO, THREE, Duration::ZERO);
    collection(&mut view).transfers.push(hung);
    let wait = ControllerSettings::default().replacement_task_wait;
    // The best target for the first two shards is peer 3, which is busy.
    assert_eq!(begun(&view, wait / 2), [replicate(2, ONE, SIX)]);
    assert_eq!(begun(&view, wait), [replicate(0, ONE, FOUR)]);
}

#[test]
fn a_last_replica_goes_to_any_free_target_and_is_not_overtaken() {
    let mut view = short(&[(0, &[ONE])]);
    let others = [TWO, THREE].map(|to| transfer(10, SIX, to, Duration::ZERO));
    collection(&mut view).transfers.extend(others);
    assert_eq!(begun(&view, Duration::ZERO), [replicate(0, ONE, FOUR)]);

    // The shard with one replica is large, and its peer is busy transferring a small one.
    let mut view = short(&[(0, &[ONE]), (1, &[ONE, TWO])]);
    small(&mut view, &[1, 10]);
    let other = transfer(10, ONE, THREE, Duration::ZERO);
    collection(&mut view).transfers.push(other);
    assert_eq!(begun(&view, Duration::ZERO), [replicate(1, TWO, THREE)]);
    let wait = ControllerSettings::default().replacement_task_wait;
    assert_eq!(begun(&view, wait), [replicate(1, ONE, THREE)]);
}

#[test]
fn small_repairs_do_not_keep_every_target_busy_while_a_large_last_replica_waits() {
    let mut view = short(&[(0, &[ONE]), (1, &[ONE, TWO])]);
    view.peers.remove(&FOUR);
    small(&mut view, &[1, 10, 11]);
    let others = [(10, TWO), (11, SIX)].map(|(id, from)| transfer(id, from, THREE, Duration::ZERO));
    collection(&mut view).transfers.extend(others);
    assert_eq!(begun(&view, Duration::ZERO), []);
    collection(&mut view).shards.remove(&ShardId(0));
    assert_eq!(begun(&view, Duration::ZERO), [replicate(1, ONE, THREE)]);
}

#[test]
fn optional_moves_do_not_take_the_slots_that_a_repair_waits_for() {
    // Shards 0 and 1 have two replicas in zone b. Shard 2 is large and under-replicated.
    let crowded: &[PeerId] = &[ONE, TWO, SIX];
    let mut view = short(&[(0, crowded), (1, crowded), (2, &[ONE, TWO])]);
    small(&mut view, &[0, 1, 10, 11]);
    let running = [10, 11].map(|id| Transfer {
        keeps_source: false,
        ..transfer(id, TWO, THREE, Duration::ZERO)
    });
    collection(&mut view).transfers.extend(running);
    assert_eq!(begun(&view, Duration::ZERO), []);
    collection(&mut view).shards.remove(&ShardId(2));
    assert_eq!(begun(&view, Duration::ZERO).len(), 2);
}

#[test]
fn optional_moves_wait_for_a_peer_that_has_just_failed_but_not_forever() {
    let mut view = short(&[(0, &[ONE, TWO, SIX])]);
    let grace = ControllerSettings::default().unresponsive_grace_period;
    for (lasted, moves) in [(grace / 2, 0), (grace, 1)] {
        let why = DeathUnconfirmedReason::NoConfirmingSignal;
        live(&mut view, FOUR, Liveness::SuspectedDead { why, lasted });
        assert_eq!(begun(&view, Duration::ZERO).len(), moves);
    }
}

#[test]
fn few_optional_moves_run_while_clients_create_collections() {
    let (settings, mut memory) = (ControllerSettings::default(), ControllerMemory::default());
    let mut view = scaled_out(100);
    memory.observe(&settings, Duration::ZERO, &scaled_out(99));
    let mut start_after = |seconds| {
        memory.observe(&settings, Duration::from_secs(seconds), &view);
        let actions = plan_repairs(&settings, &memory, &view).actions;
        actions.iter().for_each(|it| view.apply_planned(&it.action));
        actions.len()
    };
    assert_eq!([1, 4, 1].map(&mut start_after), [4, 0, 64]);
}
