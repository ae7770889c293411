//! Tests rule R11: a task starts nothing beside a live task of a release before 0.5.0.

use planner::decision::{Action, Alarm, Decision, Phase, Reason};
use planner::observation::{Probe, QdrantProcess};
use planner::records::{NodeDetails, NodeState};
use serde_json::{Value, json};

use crate::membership::scene::{
    LOSS_TIMEOUT, Scene, acts, address, claims, confirmed, formed, id, joins, record, task, waits,
};

/// The flags in a node report of 0.4.0.
fn of_040() -> Value {
    json!({"repository": true, "other_stores": true, "closes_names": true, "write_fence": true, "compares": true})
}

/// Makes task `n` report these flags, and no others.
fn reports(scene: &mut Scene, n: u8, flags: Value) {
    let Some(Probe::Reported { report, .. }) = scene.seen.probes.get_mut(&address(n)) else {
        panic!("task {n} does not respond");
    };
    report.details = serde_json::from_value::<NodeDetails>(flags).unwrap();
}

fn with_member(mut scene: Scene, n: u8, flags: Value) -> Scene {
    scene.at(n, confirmed(n, formed(1, "one")));
    reports(&mut scene, n, flags);
    scene
}

#[track_caller]
fn refuses(decision: &Decision, state: NodeState) {
    waits(decision, "node task-2 runs a release older than 0.5.0");
    waits(decision, "deploy 0.5.0 first");
    assert_eq!(decision.phase, Phase::NeedsOperator);
    assert_eq!(decision.reported_state, state);
    assert!(decision.ready.is_err());
}

#[test]
fn only_members_of_0_5_0_or_later_are_joined() {
    let mut between = of_040();
    between["restores_shards"] = json!(true);
    between["restores_whole_losses"] = json!(true);
    let mut of_050 = between.clone();
    of_050["puts_points_back"] = json!(true);
    let ours = serde_json::to_value(NodeDetails::default()).unwrap();
    for flags in [json!({}), of_040(), between] {
        // One old member is enough, as in the middle of the update to 0.5.0.
        let scene = with_member(Scene::empty(), 3, of_050.clone());
        refuses(&with_member(scene, 2, flags).round(), NodeState::Claiming);
    }
    for flags in [of_050, ours, json!({"protocol": 3})] {
        assert!(joins(&with_member(Scene::empty(), 2, flags).round()));
    }
}

#[test]
fn a_lasting_refusal_raises_an_alarm_and_ends_with_the_old_task() {
    let mut scene = with_member(Scene::empty(), 2, of_040());
    let decision = scene.wait(LOSS_TIMEOUT * 3);
    refuses(&decision, NodeState::Claiming);
    let [alarm @ Alarm::NotAMember { .. }] = decision.alarms.as_slice() else {
        panic!("{:?}", decision.alarms);
    };
    assert!(alarm.to_string().contains("deploy 0.5.0 first"), "{alarm}");
    scene.at(2, confirmed(2, formed(1, "one")));
    assert!(joins(&scene.round()));
}

#[test]
fn nothing_is_bootstrapped_or_recovered_until_the_old_task_is_gone() {
    for mut scene in [Scene::empty(), Scene::lost()] {
        scene.neighbour(2);
        reports(&mut scene, 2, of_040());
        refuses(&scene.wait(LOSS_TIMEOUT * 2), NodeState::Claiming);
        // Its heartbeat stays in the store.
        let heartbeat = record(2, NodeState::Member, Some(id(1, "one")));
        scene.store().heartbeat_records.insert(task(2), heartbeat);
        scene.at(2, Probe::Unreachable);
        scene.listed([]);
        assert!(claims(&scene.wait(LOSS_TIMEOUT * 2)));
    }
}

#[test]
fn an_old_task_that_waits_outside_keeps_no_task_from_joining() {
    let mut scene = Scene::empty();
    scene.neighbour(2);
    reports(&mut scene, 2, of_040());
    scene.at(3, confirmed(3, formed(1, "one")));
    assert!(joins(&scene.round()));
}

#[test]
fn a_disk_with_data_is_kept_and_not_started_beside_an_old_member() {
    let mut scene = with_member(Scene::member(), 2, of_040());
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let decision = scene.round();
    refuses(&decision, NodeState::HoldsData);
    assert_eq!(decision.generation, Some(id(1, "one")));
}

#[test]
fn an_old_member_that_appears_later_stops_no_member_and_no_restart() {
    let mut scene = with_member(Scene::member(), 2, of_040());
    assert_ne!(scene.round().reason, Reason::TaskTooOld(task(2)));
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    acts(&scene.round(), &Action::StartMember);
}
