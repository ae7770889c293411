//! Tests when ECS shortens the loss timeout of R7 and R8, and what a task says until then.

use std::time::Duration;

use planner::decision::{Action, Alarm};
use planner::ids::PeerId;
use planner::membership::outage;
use planner::observation::Probe;
use planner::records::NodeState;

use crate::membership::quorum_recovery::{half_lost, peers};
use crate::membership::scene::{LOSS_TIMEOUT, ROUND, Scene, alarmed, id, record, task};

const DEAD_TIMEOUT: Duration = Duration::from_secs(20);

fn all_lost() -> Scene {
    let mut scene = Scene::lost();
    for n in 4..=6 {
        let mut member = record(n, NodeState::Member, Some(id(1, "one")));
        (member.peer_id, member.voters) = (Some(PeerId(n.into())), peers(4..=6));
        scene.store().heartbeat_records.insert(task(n), member);
        scene.at(n, Probe::Unreachable);
    }
    scene
}

/// When the task claims, if that is before the loss timeout. ECS reports the lost tasks, and `change` precedes each iteration.
fn early_claim(mut scene: Scene, change: fn(&mut Scene)) -> Option<Duration> {
    scene.seen.stopped_tasks = (4..=6).map(task).collect();
    (0..)
        .map(|n| ROUND * n)
        .take_while(|time| *time < LOSS_TIMEOUT)
        .find(|_| {
            change(&mut scene);
            matches!(
                scene.round().action,
                Action::ClaimBootstrap { .. } | Action::ClaimQuorumRecovery { .. }
            )
        })
}

#[test]
fn stopped_members_are_lost_after_the_dead_timeout() {
    for scene in [all_lost(), half_lost()] {
        let time = early_claim(scene, |_| {}).unwrap();
        assert!(
            (DEAD_TIMEOUT..=DEAD_TIMEOUT + 2 * ROUND).contains(&time),
            "{time:?}"
        );
    }
}

#[test]
fn any_doubt_leaves_the_loss_timeout() {
    type Doubt = (&'static str, fn(&mut Scene));
    let doubts: [Doubt; 8] = [
        ("ECS does not report one", |s| {
            s.seen.stopped_tasks.retain(|it| *it != task(5))
        }),
        ("a voter has no record", |s| {
            s.store().heartbeat_records.retain(|it, _| *it != task(5))
        }),
        ("a heartbeat advances", |s| {
            s.store()
                .heartbeat_records
                .get_mut(&task(5))
                .unwrap()
                .counter += 1
        }),
        ("a port responds", |s| {
            s.at(5, Probe::Inconclusive("401".to_owned()))
        }),
        ("a silent task may have joined", |s| {
            s.store()
                .heartbeat_records
                .insert(task(7), record(7, NodeState::Empty, None));
            s.at(7, Probe::Unreachable);
        }),
        ("our own heartbeat is not seen", |s| {
            s.store().own_heartbeat_seen = false
        }),
        ("the store is unknown", Scene::forget_store),
        ("DNS fails", Scene::dns_fails),
    ];
    for (what, doubt) in doubts {
        for scene in [all_lost(), half_lost()] {
            assert_eq!(early_claim(scene, doubt), None, "{what}");
        }
    }
    let of_older_image = |s: &mut Scene| {
        s.store()
            .heartbeat_records
            .values_mut()
            .for_each(|it| it.voters.clear())
    };
    assert_eq!(early_claim(all_lost(), of_older_image), None);
}

#[test]
fn an_outage_is_named_after_the_dead_timeout_with_the_time_left() {
    for mut scene in [all_lost(), half_lost()] {
        let first = scene.round();
        assert_eq!(
            outage::describe(&scene.settings, &scene.memory, &first),
            None
        );
        let later = scene.rounds(4);
        let (_, text) = outage::describe(&scene.settings, &scene.memory, &later).unwrap();
        let rounds = (1..100)
            .find(|_| scene.round().action != Action::Wait)
            .unwrap();
        let left = (ROUND * rounds).as_secs();
        assert!(
            text.contains(&format!("begins in {left} s")),
            "{left}: {text}"
        );
    }
    assert!(alarmed(&half_lost().wait(DEAD_TIMEOUT), |it| matches!(
        it,
        Alarm::QuorumLost { .. }
    )));
}
