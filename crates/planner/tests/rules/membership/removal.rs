//! Tests rule R9: a removed peer stays stopped, even after the evidence of its removal is gone.

use planner::decision::{Action, Alarm, Decision, DiscardReason, Phase, QuarantineReason, Reason};
use planner::ids::PeerId;
use planner::observation::QdrantProcess;
use planner::observed::Observed;
use planner::records::{ClusterIdentity, NodeState, Stage};

use crate::membership::scene::{
    LOSS_TIMEOUT, ROUND, SLEEP, Scene, acts, alarmed, formed, id, probe, qdrant, report, running,
    unknown,
};

/// A member of a two-node cluster whose Qdrant reports that its consensus has stopped.
fn stopped_in_a_pair() -> Scene {
    let mut scene = Scene::member();
    let mut other = report(2, NodeState::Member, Some(id(1, "one")));
    other.raft_peers = [PeerId(2)].into();
    scene.at(2, probe(other, Some(formed(1, "one"))));
    scene.qdrant().consensus_stopped = true;
    scene
}

fn started_again(scene: &mut Scene) {
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    acts(&scene.round(), &Action::StartMember);
    scene.seen.qdrant_process = running(qdrant(Some(formed(1, "one"))));
}

#[track_caller]
fn kept_for_the_operator(decision: &Decision) {
    acts(decision, &Action::Wait);
    assert_eq!(decision.phase, Phase::Fenced);
    assert!(alarmed(decision, |a| *a == Alarm::RemovedWithData));
}

#[track_caller]
fn kept_without_claiming_a_removal(decision: &Decision) {
    acts(decision, &Action::Wait);
    assert_eq!(decision.phase, Phase::Fenced);
    assert!(alarmed(decision, |a| matches!(
        a,
        Alarm::QdrantCannotRunWithData(_)
    )));
    assert!(!alarmed(decision, |a| *a == Alarm::RemovedWithData));
}

#[test]
fn a_consensus_that_stops_is_started_once_more_and_the_second_time_is_final() {
    let mut scene = Scene::member();
    for again in [true, false] {
        scene.qdrant().consensus_stopped = true;
        acts(&scene.round(), &Action::KillQdrant);
        if again {
            started_again(&mut scene);
            scene.round();
        }
    }
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    kept_without_claiming_a_removal(&scene.wait(LOSS_TIMEOUT * 2));
    scene.seen.disk.has_collections = false;
    acts(
        &scene.round(),
        &Action::DeleteLocalData(DiscardReason::NoCollections),
    );
}

#[test]
fn a_stable_period_resets_the_count_of_consensus_stops() {
    let mut scene = Scene::member();
    for _ in 0..5 {
        scene.qdrant().consensus_stopped = true;
        acts(&scene.round(), &Action::KillQdrant);
        started_again(&mut scene);
        scene.wait(LOSS_TIMEOUT);
    }
}

#[test]
fn the_only_other_member_is_trusted_after_a_grace_period() {
    let mut scene = stopped_in_a_pair();
    acts(&scene.round(), &Action::KillQdrant);
    scene.seen.qdrant_process = QdrantProcess::Backoff("back-off".to_owned());
    kept_for_the_operator(&scene.rounds(10));
    // Qdrant stays stopped even after the other peer becomes unreachable.
    scene.seen.probes.clear();
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    kept_for_the_operator(&scene.wait(LOSS_TIMEOUT * 2));
}

#[test]
fn a_peer_starts_again_if_the_other_member_had_only_not_applied_its_join() {
    let mut scene = stopped_in_a_pair();
    scene.round();
    scene.seen.qdrant_process = QdrantProcess::Backoff("back-off".to_owned());
    kept_for_the_operator(&scene.rounds(10));
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let mut other = report(2, NodeState::Member, Some(id(1, "one")));
    other.raft_peers = [PeerId(1), PeerId(2)].into();
    scene.at(2, probe(other, Some(formed(1, "one"))));
    acts(&scene.round(), &Action::StartMember);
}

#[test]
fn qdrant_of_another_generation_is_not_started_again() {
    let mut scene = Scene::member();
    scene.qdrant().cluster_identity = Observed::Known(Some(formed(1, "uno")));
    acts(&scene.round(), &Action::KillQdrant);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let decision = scene.wait(LOSS_TIMEOUT);
    acts(&decision, &Action::Wait);
    assert_eq!(decision.reason, Reason::SeeAlarm);
    assert!(alarmed(&decision, |a| matches!(
        a,
        Alarm::DiskGenerationNotAncestor(_)
    )));
}

#[test]
fn a_peer_that_has_not_joined_yet_does_not_count_as_removed() {
    let mut scene = Scene::member().disk(Stage::Joining, &formed(1, "one"));
    scene.seen.disk.has_joined_raft = false;
    scene.seen.qdrant_process = QdrantProcess::Running(unknown());
    for n in [2, 3] {
        let mut other = report(n, NodeState::Member, Some(id(1, "one")));
        other.raft_peers = [PeerId(2), PeerId(3)].into();
        scene.at(n, probe(other, Some(formed(1, "one"))));
    }
    acts(&scene.wait(LOSS_TIMEOUT), &Action::Wait);
    scene.seen.disk.has_joined_raft = true;
    acts(&scene.wait(LOSS_TIMEOUT), &Action::KillQdrant);
}

#[test]
fn a_lagging_minority_cannot_declare_the_peer_removed() {
    let mut scene = Scene::member();
    for n in [2, 3] {
        let mut lags = report(n, NodeState::Member, Some(id(1, "one")));
        lags.raft_peers = (2..=6).map(PeerId).collect();
        scene.at(n, probe(lags, Some(formed(1, "one"))));
    }
    assert_eq!(scene.wait(LOSS_TIMEOUT).phase, Phase::Member);
}

#[test]
fn a_removed_peer_starts_over_once_the_cluster_is_complete_without_it() {
    let leader = |complete: bool, lists_us: bool, cluster_identity: Option<ClusterIdentity>| {
        let mut other = report(2, NodeState::Member, Some(id(1, "one")));
        other.raft_peers = [PeerId(2)].into();
        if lists_us {
            other.raft_peers.insert(PeerId(1));
        }
        (other.is_leader, other.is_fully_replicated) = (true, complete);
        probe(other, cluster_identity)
    };
    let cluster_identity = || Some(formed(1, "one"));
    let mut scene = stopped_in_a_pair();
    acts(&scene.round(), &Action::KillQdrant);
    started_again(&mut scene);
    scene.qdrant().consensus_stopped = true;
    acts(&scene.round(), &Action::KillQdrant);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    for no_grant in [
        leader(false, false, cluster_identity()),
        leader(true, true, cluster_identity()),
        leader(true, false, None),
    ] {
        scene.at(2, no_grant);
        kept_without_claiming_a_removal(&scene.round());
    }
    scene.at(2, leader(true, false, cluster_identity()));
    let grant = QuarantineReason::PeerRemoved {
        leader: crate::membership::scene::address(2),
    };
    let decision = scene.round();
    acts(&decision, &Action::Quarantine(grant));
    assert_eq!(decision.reported_state, NodeState::HoldsData);
    // The leader was removed after sending its report, so the quarantine is no longer authorized.
    scene.seen.probes.clear();
    kept_without_claiming_a_removal(&scene.round());
}

/// One of three members. `listed` is whether the other two list this peer.
fn among_three(listed: bool) -> Scene {
    let mut scene = Scene::member();
    say(&mut scene, listed);
    scene
}

fn say(scene: &mut Scene, listed: bool) {
    for n in [2, 3] {
        let mut other = report(n, NodeState::Member, Some(id(1, "one")));
        other.raft_peers = [PeerId(2), PeerId(3)].into();
        if listed {
            other.raft_peers.insert(PeerId(1));
        }
        scene.at(n, probe(other, Some(formed(1, "one"))));
    }
}

#[test]
fn after_a_long_pause_qdrant_is_suspended_until_a_majority_lists_it_for_a_heartbeat() {
    let mut scene = among_three(true);
    assert!(!scene.rounds(3).suspend_qdrant);
    assert!(
        !scene.after(SLEEP - ROUND).suspend_qdrant,
        "the pause is too short"
    );
    assert!(scene.after(SLEEP).suspend_qdrant);
    assert!(
        !scene.rounds(1).suspend_qdrant,
        "one iteration equals one heartbeat here"
    );
    // With no member reachable, Qdrant stays suspended, but eventually resumes because quorum recovery needs it.
    let mut alone = among_three(true);
    alone.rounds(3);
    alone.seen.probes.clear();
    alone.seen.disk.voters = (1..=3).map(PeerId).collect();
    assert!(alone.after(SLEEP).suspend_qdrant);
    assert!(alone.wait(LOSS_TIMEOUT - ROUND * 2).suspend_qdrant);
    assert!(!alone.wait(ROUND * 3).suspend_qdrant);
    // If one member does not list this peer, that is not a majority, but it is enough to keep Qdrant suspended.
    let mut denied = among_three(true);
    denied.rounds(3);
    say(&mut denied, false);
    denied
        .seen
        .probes
        .remove(&crate::membership::scene::address(3));
    assert!(denied.after(SLEEP).suspend_qdrant);
    assert!(denied.wait(LOSS_TIMEOUT * 2).suspend_qdrant);
}

#[test]
fn the_only_voter_resumes_after_a_pause() {
    let mut scene = Scene::member();
    scene.seen.disk.voters = [PeerId(1)].into();
    scene.rounds(2);
    assert!(scene.after(SLEEP).suspend_qdrant);
    assert!(!scene.round().suspend_qdrant);
}

#[test]
fn a_peer_that_a_majority_stops_listing_is_suspended_immediately_and_killed_later() {
    let mut scene = among_three(true);
    scene.rounds(2);
    say(&mut scene, false);
    let decision = scene.round();
    assert!(decision.suspend_qdrant);
    acts(&decision, &Action::Wait);
    say(&mut scene, true);
    assert!(
        !scene.rounds(2).suspend_qdrant,
        "the others list the peer again"
    );
    say(&mut scene, false);
    acts(&scene.rounds(3), &Action::KillQdrant);
}
