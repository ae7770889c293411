//! When the store lets a member without a quorum serve reads.

use planner::ids::PeerId;
use planner::membership::read_lease::{Position, check_no_node_has_gone_on};
use planner::observation::Store;
use planner::records::{ClaimOutcome, HeartbeatRecord, NodeState};

use super::scene::{entry, formed, id, record, task};

const APPLIED: u64 = 40;

fn heartbeat(n: u8, applied_index: u64) -> HeartbeatRecord {
    HeartbeatRecord {
        peer_id: Some(PeerId(n.into())),
        applied_index: Some(applied_index),
        ..record(n, NodeState::Member, Some(id(2, "two")))
    }
}

fn form(store: &mut Store, number: u64, token: &str) {
    let outcome = ClaimOutcome::GenerationFormed(formed(number, token));
    store
        .generations
        .insert(number, entry(token, Some(outcome)));
}

fn third(store: &mut Store) -> &mut HeartbeatRecord {
    store.heartbeat_records.get_mut(&task(3)).unwrap()
}

/// Checks peer 1 against a store in which its two peers have stopped at its own entry or before.
fn may_serve_after(change: fn(&mut Store)) -> bool {
    let mut store = Store::default();
    form(&mut store, 2, "two");
    store.heartbeat_records = [
        (task(2), heartbeat(2, APPLIED)),
        (task(3), heartbeat(3, APPLIED - 1)),
    ]
    .into();
    change(&mut store);
    let own = Position {
        generation: id(2, "two"),
        applied_index: APPLIED,
        other_peers: [PeerId(2), PeerId(3)].into(),
    };
    check_no_node_has_gone_on(&own, &store).is_ok()
}

#[test]
fn a_survivor_serves_while_no_node_is_ahead() {
    let changes: [(&str, fn(&mut Store)); 4] = [
        ("nothing has changed", |_| {}),
        ("a quorum recovery is only claimed", |store| {
            store.generations.insert(3, entry("three", None));
        }),
        ("a replacement waits", |store| {
            let waiting = record(4, NodeState::Empty, None);
            store.heartbeat_records.insert(task(4), waiting);
        }),
        ("an earlier generation has left a record", |store| {
            let earlier = HeartbeatRecord {
                generation: Some(id(1, "one")),
                ..heartbeat(4, APPLIED + 1)
            };
            store.heartbeat_records.insert(task(4), earlier);
        }),
    ];
    for (what, change) in changes {
        assert!(may_serve_after(change), "{what}");
    }
}

#[test]
fn it_refuses_if_a_node_has_gone_on_or_the_store_does_not_tell() {
    let changes: [(&str, fn(&mut Store)); 7] = [
        ("a peer is ahead", |store| {
            third(store).applied_index = Some(APPLIED + 1);
        }),
        ("a node that has joined since is ahead", |store| {
            let joined = heartbeat(4, APPLIED + 1);
            store.heartbeat_records.insert(task(4), joined);
        }),
        ("a later generation is formed", |store| {
            form(store, 3, "three");
        }),
        ("the store has lost the generation", |store| {
            store.generations.clear();
        }),
        ("a peer has no record", |store| {
            store.heartbeat_records.remove(&task(3));
        }),
        ("a peer's record has no index", |store| {
            third(store).applied_index = None;
        }),
        ("a peer is in another generation", |store| {
            third(store).generation = Some(id(3, "three"));
        }),
    ];
    for (what, change) in changes {
        assert!(!may_serve_after(change), "{what}");
    }
}
