//! How the controller tracks its own requests and their failures.

use std::assert_matches;
use std::time::Duration;

use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId, ShardRef};
use planner::repair::action::RepairAction;
use planner::repair::memory::ControllerMemory;
use planner::repair::settings::ControllerSettings;
use planner::repair::wait_reason::WaitReason;
use planner::repair::{RepairPlan, plan_repairs};

use crate::repair::sim::{Sim, Task};

const ROUND: Duration = Duration::from_secs(1);

/// Three peers and a shard with two of its three replicas. The tests drive the controller's state directly.
fn short() -> Sim {
    let mut sim = Sim::new(ControllerSettings::default());
    for zone in ["a", "b", "c"] {
        sim.add_peer(Some(zone), None);
    }
    (0..3).for_each(|_| drop(sim.tick()));
    let holders = vec![PeerId(1), PeerId(2)];
    sim.collection("c", 2, &[holders]);
    sim.collections
        .get_mut(&CollectionName::from("c"))
        .unwrap()
        .factor = 3;
    sim.wanted_tasks = Some(3);
    sim
}

fn replicate() -> RepairAction {
    let shard = ShardRef {
        collection: "c".into(),
        shard: ShardId(0),
    };
    let (from, to) = (PeerId(1), PeerId(3));
    RepairAction::Replicate { shard, from, to }
}

fn observe(sim: &Sim, memory: &mut ControllerMemory, rounds: u64) -> RepairPlan {
    let view = sim.view(PeerId(1));
    for _ in 0..rounds {
        memory.observe(&sim.settings, ROUND, &view);
    }
    plan_repairs(&sim.settings, memory, &view)
}

fn asked(plan: &RepairPlan) -> Vec<RepairAction> {
    plan.actions
        .iter()
        .map(|planned| planned.action.clone())
        .collect()
}

#[test]
fn a_request_without_effect_times_out_and_is_retried_from_another_source() {
    let sim = short();
    let mut memory = ControllerMemory::default();
    assert_eq!(asked(&observe(&sim, &mut memory, 1)), [replicate()]);

    memory.record_requested(&ControllerSettings::default(), replicate());
    let waiting = observe(&sim, &mut memory, 4);
    assert_eq!(asked(&waiting), []);
    assert_matches!(
        waiting.wait_reasons[..],
        [WaitReason::ActionNotVisibleYet { .. }]
    );

    // The request counts as failed, its backoff starts, and the other source is tried.
    let next = observe(&sim, &mut memory, 1);
    assert_matches!(
        next.wait_reasons[..],
        [WaitReason::BackingOff { failures: 1, .. }]
    );
    assert_matches!(
        asked(&next)[..],
        [RepairAction::Replicate {
            from: PeerId(2),
            ..
        }]
    );
}

#[test]
fn each_failure_doubles_the_backoff_and_a_success_resets_it() {
    let settings = ControllerSettings::default();
    let mut sim = short();
    let mut memory = ControllerMemory::default();
    let mut pauses = Vec::new();
    for _ in 0..8 {
        memory.record_failure(&settings, &replicate());
        pauses.push(
            memory
                .backoff_of(&replicate())
                .unwrap()
                .backoff_left
                .as_secs(),
        );
    }
    assert_eq!(pauses, [10, 20, 40, 80, 160, 320, 600, 600]);
    observe(&sim, &mut memory, 600);
    assert_eq!(memory.backoff_of(&replicate()), None);

    memory.record_requested(&ControllerSettings::default(), replicate());
    sim.request(&replicate()).unwrap();
    observe(&sim, &mut memory, 1);
    (0..10).for_each(|_| sim.step_qdrant());
    observe(&sim, &mut memory, 1);
    memory.record_failure(&settings, &replicate());
    assert_eq!(memory.backoff_of(&replicate()).unwrap().count, 1);
}

#[test]
fn a_transfer_that_ends_without_an_active_replica_has_failed() {
    let mut sim = short();
    let mut memory = ControllerMemory::default();
    memory.record_requested(&ControllerSettings::default(), replicate());
    sim.request(&replicate()).unwrap();
    let running = observe(&sim, &mut memory, 1);
    assert_eq!(memory.action_not_visible_yet(), None);
    assert_eq!(asked(&running), []);
    let name = CollectionName::from("c");
    sim.collections.get_mut(&name).unwrap().transfers.clear();
    observe(&sim, &mut memory, 1);
    assert_eq!(memory.backoff_of(&replicate()).unwrap().count, 1);
}

#[test]
fn a_transfer_in_an_unreadable_collection_still_blocks_others() {
    let mut sim = short();
    sim.collection("d", 2, &[vec![PeerId(1)]]);
    let mut memory = ControllerMemory::default();
    memory.record_requested(&ControllerSettings::default(), replicate());
    sim.request(&replicate()).unwrap();
    observe(&sim, &mut memory, 1);
    sim.collections
        .get_mut(&CollectionName::from("c"))
        .unwrap()
        .readable = false;
    let hidden = observe(&sim, &mut memory, 1);
    assert_eq!(asked(&hidden), []);
    assert!(
        hidden
            .wait_reasons
            .iter()
            .any(|w| matches!(w, WaitReason::ActionNotVisibleYet { .. }))
    );
    // The controller eventually stops waiting for the transfer that it cannot see, and starts another.
    let later = observe(&sim, &mut memory, 600);
    assert_matches!(asked(&later)[..], [RepairAction::Replicate { .. }]);
}

#[test]
fn losing_a_peer_restarts_the_wait_for_a_replacement() {
    let mut sim = short();
    let mut memory = ControllerMemory::default();
    observe(&sim, &mut memory, 100);
    assert_eq!(memory.time_since_peer_loss(), Duration::from_secs(100));
    sim.set_task(PeerId(3), Task::Dead);
    (0..30).for_each(|_| drop(sim.tick()));
    observe(&sim, &mut memory, 1);
    assert_eq!(memory.time_since_peer_loss(), Duration::ZERO);
}

#[test]
fn a_transfer_is_tracked_alongside_other_actions_and_fails_when_aborted() {
    let settings = ControllerSettings::default();
    let mut sim = short();
    let mut memory = ControllerMemory::default();
    memory.record_requested(&settings, replicate());
    sim.request(&replicate()).unwrap();
    observe(&sim, &mut memory, 1);
    let removal = RepairAction::RemoveDeadPeer { peer: PeerId(9) };
    memory.record_requested(&settings, removal.clone());
    assert_eq!(
        memory.action_not_visible_yet(),
        Some((&removal, Duration::ZERO))
    );
    observe(&sim, &mut memory, 1);
    assert_eq!(
        memory.action_not_visible_yet(),
        None,
        "the peer is already gone"
    );
    let RepairAction::Replicate { shard, from, to } = replicate() else {
        panic!("expected a Replicate action");
    };
    memory.record_requested(&settings, RepairAction::AbortTransfer { shard, from, to });
    assert_eq!(memory.backoff_of(&replicate()).unwrap().count, 1);
}
