//! Tests rule R7: when a generation counts as lost, and what resets the loss timer.

use std::assert_matches;

use planner::decision::{Action, Alarm, DiscardReason, Phase};
use planner::ids::PeerId;
use planner::observation::{Probe, QdrantProcess};
use planner::records::{ClaimMode, ClusterIdentity, NodeState, Stage};

use crate::membership::scene::{
    LOSS_TIMEOUT, Scene, acts, address, alarmed, claims, confirmed, formed, id, probe, qdrant,
    record, report, running, task, waits,
};

/// The number of five-second iterations until the loss timeout expires. The first one only starts the timer.
const COMPLETE: u64 = LOSS_TIMEOUT.as_secs() / 5 + 1;

fn second() -> Action {
    Action::ClaimBootstrap {
        number: 2,
        previous: Some(id(1, "one")),
        mode: ClaimMode::Bootstrap,
    }
}

/// The store lists a member of generation 1 whose heartbeat has stopped.
fn with_a_dead_member() -> Scene {
    let mut scene = Scene::lost();
    let dead = record(2, NodeState::Member, Some(id(1, "one")));
    scene.store().heartbeat_records.insert(task(2), dead);
    scene.at(2, Probe::Unreachable);
    scene
}

#[test]
fn a_generation_is_lost_when_all_members_are_unreachable_for_the_loss_timeout() {
    for mut scene in [Scene::lost(), with_a_dead_member()] {
        waits(
            &scene.rounds(COMPLETE - 1),
            "the current generation 1 is reachable",
        );
        let decision = scene.round();
        acts(&decision, &second());
        assert!(alarmed(&decision, |a| {
            let mode = ClaimMode::Bootstrap;
            *a == Alarm::ClusterLost {
                lost: Some(id(1, "one")),
                mode,
            }
        }));
    }
}

#[test]
fn any_sign_of_life_resets_the_loss_timer() {
    let member = |s: &mut Scene| {
        let alive = probe(report(2, NodeState::Member, Some(id(1, "one"))), None);
        s.at(2, alive);
    };
    let data = |s: &mut Scene| s.at(2, probe(report(2, NodeState::HoldsData, None), None));
    let quarantined = |s: &mut Scene| {
        let mut report = report(2, NodeState::Empty, None);
        report.has_quarantined_data = true;
        s.at(2, probe(report, None));
    };
    let joins_another = |s: &mut Scene| {
        let there = probe(report(2, NodeState::Joining, Some(id(1, "uno"))), None);
        s.at(2, there);
    };
    let heartbeats = |s: &mut Scene| {
        s.store()
            .heartbeat_records
            .get_mut(&task(2))
            .unwrap()
            .counter += 1
    };
    let appears = |s: &mut Scene| {
        let other = record(3, NodeState::HoldsData, None);
        s.store().heartbeat_records.insert(task(3), other);
    };
    let listed = |s: &mut Scene| s.listed([2]);
    let unreadable = |s: &mut Scene| s.at(3, Probe::Inconclusive("401".to_owned()));
    let unseen = |s: &mut Scene| s.store().own_heartbeat_seen = false;
    let resets: [(&str, &dyn Fn(&mut Scene)); 11] = [
        ("a member is reachable", &member),
        ("a task holds data", &data),
        ("a task holds quarantined data", &quarantined),
        ("a task is joining another generation", &joins_another),
        ("a heartbeat advances", &heartbeats),
        ("a heartbeat appears", &appears),
        ("an address in DNS is unreachable", &listed),
        ("a probe is inconclusive", &unreadable),
        ("our own heartbeat is not seen", &unseen),
        ("the store is unknown", &Scene::forget_store),
        ("DNS fails", &Scene::dns_fails),
    ];
    for (what, reset) in resets {
        let mut scene = with_a_dead_member();
        scene.rounds(COMPLETE - 1);
        let quiet = scene.seen.clone();
        reset(&mut scene);
        assert_eq!(scene.round().action, Action::Wait, "{what}");
        scene.seen = quiet;
        let again = scene.rounds(COMPLETE - 2);
        assert_eq!(again.action, Action::Wait, "{what}: {}", again.reason);
        assert!(claims(&scene.rounds(3)), "{what}");
    }
}

#[test]
fn a_local_pause_or_a_new_generation_resets_the_loss_timer() {
    let mut scene = with_a_dead_member();
    scene.rounds(COMPLETE - 1);
    // The pause also resets the DNS history, so the task first reports that it is waiting for DNS.
    waits(&scene.after(LOSS_TIMEOUT * 5), "0 of 3 DNS responses");
    assert_eq!(
        scene.memory.total_loss_timer.reset_reason(),
        Some("this node was paused")
    );
    waits(&scene.rounds(COMPLETE - 2), "is reachable (no activity");
    assert!(claims(&scene.round()));
    let mut scene = with_a_dead_member();
    scene.rounds(COMPLETE - 1);
    scene.record_formed(&formed(2, "two"));
    waits(&scene.round(), "loss timeout has just started");
    waits(&scene.rounds(COMPLETE - 2), "generation 2 is reachable");
    assert!(claims(&scene.round()));
}

#[test]
fn a_generation_is_never_lost_while_a_sign_of_life_persists() {
    let mut scene = with_a_dead_member();
    for heartbeat in 0..200 {
        scene
            .store()
            .heartbeat_records
            .get_mut(&task(2))
            .unwrap()
            .counter = heartbeat;
        acts(&scene.round(), &Action::Wait);
    }
    let mut listed = with_a_dead_member();
    listed.listed([2]);
    waits(
        &listed.rounds(COMPLETE * 5),
        "listed in DNS but unreachable",
    );
}

#[test]
fn tasks_that_yield_do_not_reset_the_loss_timer() {
    for (state, generation) in [
        (NodeState::Empty, None),
        (NodeState::Claiming, None),
        (NodeState::Joining, Some(id(1, "one"))),
        (NodeState::Stuck, Some(id(1, "one"))),
    ] {
        let mut scene = Scene::lost();
        scene.neighbour(2);
        scene.at(2, probe(report(2, state, generation.clone()), None));
        for heartbeat in 0..COMPLETE {
            let mut record = record(2, state, generation.clone());
            record.counter = heartbeat;
            scene.store().heartbeat_records.insert(task(2), record);
            scene.round();
        }
        acts(&scene.round(), &second());
    }
}

#[test]
fn manual_restore_mode_raises_an_alarm_instead_of_claiming() {
    let mut scene = Scene::lost();
    scene.settings.auto_restore = false;
    scene.store().has_backups = Some(true);
    let decision = scene.rounds(COMPLETE * 3);
    acts(&decision, &Action::Wait);
    assert_eq!(decision.phase, Phase::NeedsOperator);
    assert_matches!(&decision.alarms[..],
        [Alarm::RestoreNeedsOperator { lost: Some(lost), .. }] if *lost == id(1, "one"));
    // `adopt_fresh` applies only to another stack's cluster, so leaving it enabled never replaces this stack's cluster.
    scene.settings.take_over_foreign_store = true;
    acts(&scene.round(), &Action::Wait);
    scene.settings.stack = Some("green".to_owned());
    scene.stack_of(1, "green");
    acts(&scene.round(), &Action::Wait);
    scene.stack_of(1, "blue");
    acts(&scene.round(), &second());
    scene.settings.take_over_foreign_store = false;
    let decision = scene.round();
    assert!(alarmed(&decision, |a| matches!(
        a,
        Alarm::StoreOfOtherCluster(_)
    )));
}

#[test]
fn quarantined_data_on_any_task_prevents_bootstrapping() {
    let mut scene = Scene::lost();
    scene.seen.disk.has_quarantined_data = true;
    let decision = scene.rounds(COMPLETE * 3);
    acts(&decision, &Action::Wait);
    assert_eq!(decision.alarms, [Alarm::QuarantineBlocksBootstrap]);
}

#[test]
fn adopting_a_store_does_not_shorten_the_loss_timeout() {
    let mut scene = with_a_dead_member();
    scene.settings.take_over_foreign_store = true;
    scene.settings.stack = Some("green".to_owned());
    scene.identity("store", "vectors", Some("blue"));
    scene.stack_of(1, "blue");
    waits(&scene.rounds(COMPLETE - 1), "is reachable (no activity");
    acts(&scene.round(), &second());
}

/// A member of generation 1 that has no collections and whose Qdrant has lost its leader.
fn leaderless() -> Scene {
    let mut scene = Scene::member();
    scene.seen.disk.has_collections = false;
    scene.qdrant().has_leader = false;
    scene
}

#[test]
fn a_stuck_node_without_data_yields_frees_its_disk_and_claims() {
    let mut scene = leaderless();
    let decision = scene.rounds(COMPLETE - 1);
    assert!(decision.make_probe_write);
    assert_eq!(decision.reported_state, NodeState::Member);
    let decision = scene.round();
    assert_eq!(decision.reported_state, NodeState::Stuck);
    acts(&decision, &Action::KillQdrant);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let mut alive = scene.clone();
    alive.at(
        2,
        probe(report(2, NodeState::Member, Some(id(1, "one"))), None),
    );
    // Another task has appeared. Qdrant is restarted, and the task still reports `Stuck`.
    let decision = alive.round();
    acts(&decision, &Action::StartMember);
    assert_eq!(decision.reported_state, NodeState::Stuck);
    acts(
        &scene.round(),
        &Action::DeleteLocalData(DiscardReason::NoCollections),
    );
    scene.seen.disk = planner::observation::Disk::EMPTY;
    acts(&scene.round(), &second());
}

#[test]
fn a_node_with_collections_never_reports_stuck_and_raises_an_alarm() {
    let mut scene = leaderless();
    scene.seen.disk.has_collections = true;
    let decision = scene.rounds(COMPLETE * 3);
    assert_eq!(decision.reported_state, NodeState::Member);
    acts(&decision, &Action::Wait);
    assert!(decision.make_probe_write);
    assert!(alarmed(&decision, |a| matches!(
        a,
        Alarm::QuorumLost {
            answering: 1,
            voters: 1,
            ..
        }
    )));
}

#[test]
fn empty_replacements_do_not_count_as_voters() {
    let mut scene = Scene::member();
    scene.seen.disk.has_collections = false;
    scene.qdrant().peers = [PeerId(1), PeerId(2)].into();
    scene.at(
        2,
        probe(report(2, NodeState::Member, Some(id(1, "one"))), None),
    );
    assert!(!scene.round().make_probe_write);
    for state in [NodeState::Empty, NodeState::Joining, NodeState::Claiming] {
        scene.at(2, probe(report(2, state, Some(id(1, "one"))), None));
        assert!(scene.round().make_probe_write, "{state:?}");
    }
    scene.at(
        2,
        probe(report(2, NodeState::Member, Some(id(2, "two"))), None),
    );
    assert!(scene.round().make_probe_write);
}

#[test]
fn a_commit_ends_the_doubt() {
    let mut scene = leaderless();
    scene.rounds(COMPLETE - 1);
    scene.qdrant().can_commit = Some(true);
    scene.round();
    scene.qdrant().can_commit = Some(false);
    assert_eq!(scene.rounds(COMPLETE - 2).reported_state, NodeState::Member);
    assert_eq!(scene.rounds(2).reported_state, NodeState::Stuck);
}

#[test]
fn a_stuck_node_stays_while_a_member_lives() {
    let mut scene = leaderless();
    let alive = probe(report(2, NodeState::Member, Some(id(1, "one"))), None);
    scene.at(2, alive);
    let decision = scene.rounds(COMPLETE * 3);
    assert_eq!(decision.reported_state, NodeState::Stuck);
    acts(&decision, &Action::Wait);
    assert!(scene.seen.probes.contains_key(&address(2)));
}

#[test]
fn a_learner_of_a_lost_generation_yields() {
    let mut scene = Scene::lost().disk(Stage::Joining, &formed(1, "one"));
    scene.seen.qdrant_process = running(qdrant(None));
    scene.qdrant().is_voter = false;
    scene.qdrant().has_leader = false;
    waits(&scene.rounds(COMPLETE - 1), "is not a voter yet");
    let decision = scene.round();
    acts(&decision, &Action::KillQdrant);
    assert_eq!(decision.reported_state, NodeState::Stuck);
}

#[test]
fn a_joiner_that_has_received_collections_reports_holding_data() {
    let mut scene = Scene::lost().disk(Stage::Joining, &formed(1, "one"));
    assert_eq!(scene.round().reported_state, NodeState::Joining);
    scene.seen.disk.has_collections = true;
    for child in [
        QdrantProcess::Stopped,
        QdrantProcess::Backoff("it ended".to_owned()),
    ] {
        scene.seen.qdrant_process = child;
        assert_eq!(scene.round().reported_state, NodeState::HoldsData);
    }
}

#[test]
fn a_joiner_without_data_switches_to_the_live_generation() {
    let other = ClusterIdentity {
        store_id: "elsewhere".into(),
        ..formed(1, "uno")
    };
    let mut scene = Scene::empty().disk(Stage::Joining, &formed(1, "one"));
    scene.seen.disk.has_joined_raft = false;
    scene.at(2, confirmed(2, other));
    acts(
        &scene.round(),
        &Action::DeleteLocalData(DiscardReason::NoCollections),
    );
    let mut in_it = scene.clone();
    in_it.seen.disk.has_joined_raft = true;
    acts(&in_it.round(), &Action::StartMember);
    scene.at(3, confirmed(3, formed(1, "one")));
    assert!(!matches!(scene.round().action, Action::DeleteLocalData(_)));
}

#[test]
fn quarantined_data_on_a_joiner_of_a_lost_generation_raises_an_alarm() {
    let mut scene = Scene::lost().disk(Stage::Joining, &formed(1, "one"));
    scene.seen.disk.has_joined_raft = false;
    scene.seen.disk.has_quarantined_data = true;
    let decision = scene.wait(LOSS_TIMEOUT * 2);
    waits(&decision, "is reachable (no activity");
    assert!(alarmed(&decision, |a| *a == Alarm::QuarantineBlocksBootstrap));
}

#[test]
fn no_empty_cluster_starts_on_a_bare_restic_repository() {
    let mut scene = Scene::empty();
    scene.identity("store", crate::membership::scene::SERVICE, None);
    assert!(claims(&scene.clone().rounds(COMPLETE)));
    scene.store().has_bare_repository = true;
    let decision = scene.rounds(COMPLETE);
    acts(&decision, &Action::Wait);
    assert!(alarmed(&decision, |it| it
        .to_string()
        .contains("only a restic repository")));
}

#[test]
fn a_write_log_without_a_backup_is_restored_and_needs_no_choice() {
    for auto_restore in [true, false] {
        let mut scene = Scene::empty();
        scene.identity("store", crate::membership::scene::SERVICE, None);
        (
            scene.settings.auto_restore,
            scene.store().has_only_write_log,
        ) = (auto_restore, true);
        let action = scene.wait(LOSS_TIMEOUT * 2).action;
        assert_matches!(
            action,
            Action::ClaimBootstrap {
                mode: ClaimMode::Restore,
                ..
            }
        );
    }
}
