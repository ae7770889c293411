//! Tests rules R1 and R2 for an empty task: which member it joins through, and when it waits.

use std::time::Duration;

use planner::decision::{Action, Alarm, Decision, Phase, Reason};
use planner::membership::mixed_tls::tls_incompatible_peer;
use planner::observation::{Probe, QdrantProcess};
use planner::records::{NodeState, Stage};
use planner::settings::LEADER_WAIT_BEFORE_JOIN;

use crate::membership::scene::{
    CLAIM_TIMEOUT, LOSS_TIMEOUT, Scene, acts, address, alarmed, confirmed, formed, id, joins,
    probe, report, waits,
};

fn via(decision: &Decision) -> u8 {
    match &decision.action {
        Action::StartJoiner { uri, via, .. } => (2..9)
            .find(|n| *via == address(*n) && uri.contains(&format!("10.0.0.{n}:")))
            .expect("the address and the URI belong to the same peer"),
        other => panic!("{other:?} because {}", decision.reason),
    }
}

#[test]
fn a_confirmed_member_is_joined_regardless_of_the_store() {
    let gen1 = formed(1, "one");
    let changes: [(&str, fn(&mut Scene)); 6] = [
        ("empty store", |_| {}),
        ("store unknown", Scene::forget_store),
        ("DNS fails", Scene::dns_fails),
        ("an undecided claim", |s| {
            let entry = crate::membership::scene::entry("x", None);
            s.store().generations.insert(1, entry);
        }),
        ("a foreign store", |s| s.identity("x", "other", None)),
        ("sets", |s| s.store().has_backups = Some(true)),
    ];
    for (what, change) in changes {
        let mut scene = Scene::empty();
        scene.at(2, confirmed(2, gen1.clone()));
        change(&mut scene);
        let decision = scene.round();
        let expected = Action::StartJoiner {
            formed: gen1.clone(),
            via: address(2),
            uri: "http://10.0.0.2:6335".to_owned(),
        };
        assert_eq!(decision.action, expected, "{what}");
        assert_eq!(decision.reported_state, NodeState::Joining);
    }
}

#[test]
fn a_member_without_a_cluster_identity_blocks_both_join_and_bootstrap() {
    let other_service = {
        let mut cluster_identity = formed(1, "one");
        cluster_identity.service = "other".to_owned();
        cluster_identity
    };
    for cluster_identity in [None, Some(other_service)] {
        let mut scene = Scene::empty();
        scene.neighbour(2);
        scene.at(
            2,
            probe(
                report(2, NodeState::Member, Some(id(1, "one"))),
                cluster_identity,
            ),
        );
        waits(&scene.wait(LOSS_TIMEOUT * 2), "is a member");
    }
}

#[test]
fn an_inconclusive_probe_always_blocks_the_bootstrap() {
    for what in [
        "401",
        "Qdrant's port is open",
        "another service",
        "nonsense",
    ] {
        for listed in [true, false] {
            let mut scene = Scene::empty();
            scene.at(2, Probe::Inconclusive(what.to_owned()));
            if listed {
                scene.listed([2]);
            }
            let decision = scene.rounds(3);
            waits(&decision, what);
            assert_eq!(decision.phase, Phase::Waiting);
            assert!(decision.alarms.is_empty(), "it may just be starting");
            let decision = scene.wait(CLAIM_TIMEOUT);
            waits(&decision, what);
            assert!(alarmed(&decision, |a| matches!(
                a,
                Alarm::NodeReportUnreadable(_)
            )));
            acts(&scene.wait(LOSS_TIMEOUT * 2), &Action::Wait);
        }
    }
}

#[test]
fn the_unreadable_alarm_timer_resets_once_all_probes_are_conclusive() {
    let mut scene = Scene::empty();
    scene.at(2, Probe::Inconclusive("401".to_owned()));
    scene.rounds(CLAIM_TIMEOUT.as_secs() / 5);
    scene.at(2, Probe::Unreachable);
    scene.dns_fails();
    scene.round();
    scene.at(2, Probe::Inconclusive("401".to_owned()));
    assert!(scene.round().alarms.is_empty());
}

#[test]
fn clusters_that_contradict_each_other_block_without_an_action() {
    let mut other_store = formed(1, "one");
    other_store.store_id = "elsewhere".into();
    for (what, one, other) in [
        ("two stores", formed(1, "one"), other_store.clone()),
        (
            "two tokens of one number",
            formed(1, "one"),
            formed(1, "uno"),
        ),
    ] {
        let mut scene = Scene::empty();
        scene.at(2, confirmed(2, one));
        scene.at(3, confirmed(3, other));
        let decision = scene.wait(LOSS_TIMEOUT * 2);
        assert_eq!(decision.action, Action::Wait, "{what}");
        assert_eq!(decision.phase, Phase::NeedsOperator, "{what}");
        assert!(alarmed(&decision, |a| matches!(
            a,
            Alarm::ClusterIdentityConflict(_)
        )));
    }
    for (what, in_store, peer) in [
        ("the store's name", formed(1, "one"), other_store),
        ("the store's token", formed(1, "one"), formed(1, "uno")),
    ] {
        let mut scene = Scene::empty();
        scene.record_formed(&in_store);
        scene.at(2, confirmed(2, peer));
        let decision = scene.wait(LOSS_TIMEOUT * 2);
        assert_eq!(decision.action, Action::Wait, "{what}");
        assert!(alarmed(&decision, |a| matches!(
            a,
            Alarm::ClusterIdentityConflict(_)
        )));
    }
}

#[test]
fn the_higher_of_two_generations_is_joined() {
    let mut scene = Scene::empty();
    scene.at(2, confirmed(2, formed(1, "one")));
    scene.at(3, confirmed(3, formed(2, "two")));
    assert_eq!(via(&scene.round()), 3);
    // The store has a higher generation than both peers, so neither belongs to the cluster.
    scene.record_formed(&formed(3, "three"));
    assert!(!joins(&scene.wait(LOSS_TIMEOUT * 2)));
}

#[test]
fn a_member_that_leads_is_preferred() {
    let mut scene = Scene::empty();
    let follower = probe(
        report(2, NodeState::Member, Some(id(1, "one"))),
        Some(formed(1, "one")),
    );
    scene.at(2, follower);
    scene.at(3, confirmed(3, formed(1, "one")));
    for _ in 0..4 {
        assert_eq!(via(&scene.round()), 3);
    }
}

#[test]
fn an_election_is_waited_out_and_then_the_peers_are_tried_in_turn() {
    let mut scene = Scene::empty();
    for n in [2, 3, 4] {
        let follower = report(n, NodeState::Member, Some(id(1, "one")));
        scene.at(n, probe(follower, Some(formed(1, "one"))));
    }
    let second = Duration::from_secs(1);
    scene.after(Duration::ZERO);
    for _ in 1..LEADER_WAIT_BEFORE_JOIN.as_secs() {
        let decision = scene.after(second);
        assert_eq!(decision.reason, Reason::NoLeader);
        assert_eq!(decision.action, Action::Wait);
    }
    let tried: Vec<u8> = (0..6).map(|_| via(&scene.after(second))).collect();
    assert_eq!(tried, [2, 3, 4, 2, 3, 4]);
    scene.at(2, confirmed(2, formed(1, "one")));
    assert_eq!(via(&scene.after(second)), 2);
    scene.seen.probes.remove(&address(2));
    assert_eq!(
        scene.after(second).reason,
        Reason::NoLeader,
        "a new election"
    );
}

#[test]
fn a_joiner_keeps_its_disk_between_tries_and_joins_only_its_own_generation() {
    let mut scene = Scene::empty().disk(Stage::Joining, &formed(1, "one"));
    scene.seen.disk.has_joined_raft = false;
    scene.record_formed(&formed(1, "one"));
    scene.at(2, confirmed(2, formed(1, "one")));
    assert_eq!(via(&scene.round()), 2);
    scene.seen.probes.clear();
    waits(&scene.rounds(3), "is reachable (no activity");
    scene.seen.disk.has_joined_raft = true;
    acts(&scene.round(), &Action::StartMember);
    scene.seen.qdrant_process =
        crate::membership::scene::running(crate::membership::scene::qdrant(None));
    scene.qdrant().is_voter = false;
    waits(&scene.round(), "is not a voter yet");
    scene.qdrant().is_voter = true;
    acts(&scene.round(), &Action::RecordMembership(formed(1, "one")));
}

#[test]
fn a_joiner_of_an_ended_generation_kills_qdrant_before_wiping_its_disk() {
    let mut scene = Scene::empty().disk(Stage::Joining, &formed(1, "one"));
    scene.seen.qdrant_process = QdrantProcess::Running(crate::membership::scene::unknown());
    scene.at(2, confirmed(2, formed(2, "two")));
    acts(&scene.round(), &Action::KillQdrant);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let dataless = Action::DeleteLocalData(planner::decision::DiscardReason::NoCollections);
    acts(&scene.round(), &dataless);
}

#[test]
fn peers_may_differ_in_tls_only_if_both_support_mixed_connections() {
    for (ours, we_mix, they_mix, refused) in [
        ("http://us", false, false, false),
        ("https://us", true, true, false),
        ("https://us", true, false, true),
        ("https://us", false, true, true),
    ] {
        let (mut scene, mut member) = (Scene::empty(), report(2, NodeState::Member, None));
        member.details.supports_mixed_tls_peers = they_mix;
        scene.at(2, probe(member, None));
        scene.neighbour(3);
        assert_eq!(
            tls_incompatible_peer(&scene.seen, ours, we_mix).is_some(),
            refused
        );
    }
}
