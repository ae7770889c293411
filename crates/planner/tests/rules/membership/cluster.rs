//! Tests rules R1, R2 and R9 for a member: readiness, publishing the cluster identity, repairing the store, fencing.

use std::assert_matches;
use std::time::Duration;

use planner::decision::{
    Action, Alarm, Decision, DiscardReason, NotReady, Phase, QuarantineReason, Reason,
};
use planner::ids::PeerId;
use planner::observation::{Dns, Probe, QdrantProcess, Store};
use planner::observed::Observed;
use planner::records::{
    Admission, AdmissionAndDrain, AdmissionKind, ClusterIdentity, FORMAT, NodeState,
};

use crate::membership::scene::{
    LOSS_TIMEOUT, Scene, abandoned, acts, alarmed, confirmed, entry, formed, id, probe, qdrant,
    report, running, task, unknown, waits,
};

fn complete() -> ClusterIdentity {
    ClusterIdentity {
        reached_initial_size: true,
        ..formed(1, "one")
    }
}

/// Adds members 2 and 3, which are reachable and list this peer.
fn with_two_members(mut scene: Scene) -> Scene {
    for n in [2, 3] {
        let mut report = report(n, NodeState::Member, Some(id(1, "one")));
        report.raft_peers = [PeerId(1), PeerId(2), PeerId(3)].into();
        scene.at(n, probe(report, Some(formed(1, "one"))));
    }
    scene
}

fn unlist_us(scene: &mut Scene) {
    for probe in scene.seen.probes.values_mut() {
        if let planner::observation::Probe::Reported { report, .. } = probe {
            report.raft_peers.remove(&PeerId(1));
        }
    }
}

/// A member whose leader has shown the cluster below its initial size, so that it needs no permission to serve.
fn initial_member() -> Scene {
    let mut scene = Scene::member();
    scene.at(2, confirmed(2, formed(1, "one")));
    scene.round();
    with_two_members(scene)
}

fn ready_member() -> Scene {
    let mut scene = initial_member();
    scene.qdrant().cluster_identity = Observed::Known(Some(complete()));
    scene
}

fn granted(grant: &Admission) -> Observed<AdmissionAndDrain> {
    Observed::Known(AdmissionAndDrain {
        format: FORMAT,
        admission: Some(grant.clone()),
        drain: None,
    })
}

#[test]
fn no_task_is_ready_before_the_cluster_reaches_its_initial_size() {
    let mut scene = initial_member();
    let forming = NotReady::BelowInitialSize {
        members: 3,
        desired: 3,
    };
    assert_eq!(scene.round().ready, Err(forming.clone()));
    scene.qdrant().cluster_identity = unknown();
    assert_eq!(scene.round().ready, Err(forming));
    scene.qdrant().cluster_identity = Observed::Known(Some(complete()));
    scene.seen.probes.clear();
    assert_eq!(
        scene.round().ready,
        Ok(()),
        "completeness never reverts, and this task joined before it"
    );
}

#[test]
fn a_later_task_needs_permission_to_serve_and_then_stays_ready() {
    let mut scene = Scene::member();
    scene.qdrant().cluster_identity = Observed::Known(Some(complete()));
    assert_eq!(scene.round().ready, Err(NotReady::NotAdmitted(None)));
    for (kind, task) in [
        (AdmissionKind::Join, task(1)),
        (AdmissionKind::Serve, task(2)),
        (AdmissionKind::Quarantine, task(1)),
    ] {
        let other = Admission { kind, task };
        scene.qdrant().admission_and_drain = granted(&other);
        let waits = NotReady::NotAdmitted(Some(other));
        assert_eq!(scene.round().ready, Err(waits));
    }
    let (kind, task) = (AdmissionKind::Serve, task(1));
    scene.qdrant().admission_and_drain = granted(&Admission { kind, task });
    assert_eq!(scene.round().ready, Ok(()));
    scene.qdrant().admission_and_drain = unknown();
    assert_eq!(scene.round().ready, Ok(()), "for the life of the task");
    // The container restarts in place and keeps its disk.
    let mut again = Scene::member();
    again.qdrant().cluster_identity = Observed::Known(Some(complete()));
    again.seen.disk.was_ready = true;
    assert_eq!(again.round().ready, Ok(()));
}

#[test]
fn a_learner_and_a_qdrant_that_is_not_ready_get_no_traffic() {
    let mut scene = ready_member();
    scene.qdrant().is_voter = false;
    assert_eq!(scene.round().ready, Err(NotReady::Learner));
    scene.qdrant().is_voter = true;
    scene.qdrant().ready = false;
    assert_eq!(scene.round().ready, Err(NotReady::QdrantNotReady));
    scene.qdrant().ready = true;
    assert_eq!(scene.round().ready, Ok(()));
}

#[test]
fn a_hung_task_is_unready_only_while_the_leader_confirms_that_no_data_is_at_risk() {
    let mut scene = ready_member();
    assert_eq!(scene.round().ready, Ok(()));
    scene.seen.qdrant_process = QdrantProcess::Running(unknown());
    assert_eq!(scene.round().ready, Ok(()));
    let says = |scene: &mut Scene, unready: Option<u8>, leads: bool| {
        let mut report = report(2, NodeState::Member, Some(complete().generation));
        report.is_leader = leads;
        report.details.hung_task_allowed_unready = unready.map(task);
        scene.at(2, probe(report, Some(complete())));
        scene.round().ready
    };
    assert_eq!(says(&mut scene, Some(3), true), Ok(()));
    assert_eq!(says(&mut scene, Some(1), false), Ok(()));
    assert_eq!(says(&mut scene, Some(1), true), Err(NotReady::QdrantHung));
    scene.seen.qdrant_process = running(qdrant(Some(complete())));
    assert_eq!(scene.round().ready, Ok(()));
}

#[test]
fn readiness_survives_restarts_and_fencing_while_the_disk_holds_data() {
    let mut scene = ready_member();
    assert_eq!(scene.round().ready, Ok(()));
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    assert_eq!(scene.round().ready, Ok(()));
    scene.record_formed(&formed(2, "two"));
    let decision = scene.round();
    assert_eq!((decision.phase, decision.ready), (Phase::Fenced, Ok(())));
    // Quarantined data may hold the only replica of a shard, so ECS must not stop the task.
    scene.seen.disk = planner::observation::Disk {
        has_quarantined_data: true,
        ..planner::observation::Disk::EMPTY
    };
    let decision = scene.round();
    assert_eq!(
        (decision.reported_state, decision.ready),
        (NodeState::Empty, Ok(()))
    );
}

#[test]
fn a_task_that_starts_over_empty_must_be_admitted_again() {
    let mut scene = ready_member();
    scene.seen.disk.was_ready = true;
    assert_eq!(scene.round().ready, Ok(()));
    scene.record_formed(&formed(2, "two"));
    scene.round();
    // The disk held no collections and was wiped, but its `served` marker remains.
    scene.seen.disk = planner::observation::Disk {
        was_ready: true,
        ..planner::observation::Disk::EMPTY
    };
    assert!(scene.round().ready.is_err());
    // After rejoining a fully formed cluster, the task needs admission like any new task.
    let mut again = Scene::member();
    again.qdrant().cluster_identity = Observed::Known(Some(complete()));
    (scene.seen, scene.settings) = (again.seen, again.settings);
    scene.seen.disk.was_ready = true;
    assert_eq!(scene.round().ready, Err(NotReady::NotAdmitted(None)));
    let (kind, task) = (AdmissionKind::Serve, task(1));
    scene.qdrant().admission_and_drain = granted(&Admission { kind, task });
    assert_eq!(scene.round().ready, Ok(()));
    scene.qdrant().admission_and_drain = unknown();
    assert_eq!(scene.round().ready, Ok(()));
}

#[test]
fn only_the_leader_publishes_and_marks_complete_only_with_enough_members() {
    let publish = |formed| Action::PublishClusterIdentity(formed);
    let mut scene = Scene::member();
    scene.qdrant().cluster_identity = Observed::Known(None);
    waits(&scene.round(), "in the cluster");
    scene.qdrant().is_leader = true;
    acts(&scene.round(), &publish(formed(1, "one")));
    // The write would keep an isolated leader from recovering the quorum.
    scene.qdrant().can_commit = Some(false);
    acts(&scene.round(), &Action::Wait);
    scene.qdrant().can_commit = None;
    scene.qdrant().cluster_identity = unknown();
    waits(&scene.round(), "in the cluster");
    scene.qdrant().cluster_identity = Observed::Known(Some(formed(1, "one")));
    waits(&scene.round(), "in the cluster");
    let mut scene = with_two_members(scene);
    acts(&scene.round(), &publish(complete()));
    scene.qdrant().is_leader = false;
    waits(&scene.round(), "in the cluster");
    scene.qdrant().is_leader = true;
    scene.qdrant().cluster_identity = Observed::Known(Some(complete()));
    waits(&scene.round(), "in the cluster");
}

#[test]
fn members_recreate_records_that_the_store_lost() {
    let mut scene = Scene::member();
    let known = scene.seen.store.clone();
    scene.store().generations.clear();
    let expected = Action::RecreateStoreRecords(formed(1, "one"));
    acts(&scene.round(), &expected);
    scene.store().identity = None;
    acts(&scene.round(), &expected);
    let taken = entry("theirs", Some(abandoned()));
    scene.store().generations.insert(1, taken);
    waits(&scene.round(), "in the cluster");
    scene.seen.store = unknown();
    waits(&scene.round(), "in the cluster");
    scene.seen.store = known;
    waits(&scene.round(), "in the cluster");
}

#[test]
fn another_clusters_store_is_not_written_to() {
    for service in ["vectors", "other"] {
        let mut scene = Scene::member();
        scene.round();
        scene.store().generations.clear();
        scene.identity("elsewhere", service, None);
        let decision = scene.round();
        waits(&decision, "in the cluster");
        assert!(alarmed(&decision, |a| matches!(
            a,
            Alarm::StoreOfOtherCluster(_)
        )));
    }
}

#[test]
fn a_member_abandons_a_competing_claim_only_while_it_has_a_quorum() {
    let mut scene = Scene::member();
    scene.store().generations.insert(2, entry("two", None));
    let decision = scene.round();
    assert_matches!(decision.action, Action::AbandonClaim { number: 2, .. });
    assert_matches!(decision.reason, Reason::OwnGenerationRunning(_, 2));
    let mut leaderless = scene.clone();
    leaderless.qdrant().has_leader = false;
    acts(&leaderless.round(), &Action::Wait);
    let mut stuck = scene;
    stuck.qdrant().can_commit = Some(false);
    acts(&stuck.round(), &Action::Wait);
}

/// Asserts that Qdrant is killed first, and that the disk is then quarantined, or wiped if it has no collections.
#[track_caller]
fn fenced_and_freed(mut scene: Scene) {
    acts(&scene.round(), &Action::KillQdrant);
    scene.seen.qdrant_process = QdrantProcess::Running(unknown());
    acts(&scene.round(), &Action::KillQdrant);
    for rest in [
        QdrantProcess::Stopped,
        QdrantProcess::Backoff("back-off".to_owned()),
    ] {
        scene.seen.qdrant_process = rest;
        let newer = id(2, "two");
        acts(
            &scene.round(),
            &Action::Quarantine(QuarantineReason::GenerationSuperseded { newer }),
        );
        let mut dataless = scene.clone();
        dataless.seen.disk.has_collections = false;
        acts(
            &dataless.round(),
            &Action::DeleteLocalData(DiscardReason::NoCollections),
        );
    }
}

#[test]
fn a_higher_formed_generation_in_the_store_ends_ours() {
    let mut scene = Scene::member();
    scene.record_formed(&formed(2, "two"));
    fenced_and_freed(scene);
}

#[test]
fn the_identity_of_a_peer_ends_our_generation_without_the_store() {
    let mut scene = Scene::member();
    scene.at(2, confirmed(2, formed(2, "two")));
    fenced_and_freed(scene.clone());
    scene.forget_store();
    fenced_and_freed(scene);
}

#[test]
fn an_open_claim_does_not_end_the_generation() {
    for outcome in [None, Some(abandoned())] {
        let mut scene = Scene::member();
        scene.store().generations.insert(2, entry("two", outcome));
        let decision = scene.rounds(3);
        assert_eq!(decision.phase, Phase::Member);
    }
}

#[track_caller]
fn fenced_and_kept(mut scene: Scene) {
    for collections in [true, false] {
        let mut scene = scene.clone();
        scene.seen.disk.has_collections = collections;
        let decision = scene.round();
        acts(&decision, &Action::KillQdrant);
        assert!(alarmed(&decision, |a| matches!(
            a,
            Alarm::DiskGenerationNotAncestor(_)
        )));
        scene.seen.qdrant_process = QdrantProcess::Stopped;
        let decision = scene.rounds(50);
        acts(&decision, &Action::Wait);
        assert_eq!(decision.phase, Phase::Fenced);
        assert_eq!(decision.reported_state, NodeState::HoldsData);
    }
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    acts(&scene.round(), &Action::Wait);
}

#[test]
fn a_chain_that_is_broken_in_the_store_fences_and_keeps_everything() {
    for other in [
        formed(1, "uno"),
        ClusterIdentity {
            previous_generation: Some(id(1, "uno")),
            ..formed(2, "two")
        },
        ClusterIdentity {
            previous_generation: None,
            ..formed(2, "two")
        },
        // The generation names itself as its predecessor.
        ClusterIdentity {
            previous_generation: Some(id(2, "two")),
            ..formed(2, "two")
        },
        // Generation 2 is not in the store.
        formed(3, "three"),
    ] {
        let mut scene = Scene::member();
        scene.record_formed(&other);
        fenced_and_kept(scene);
    }
}

#[test]
fn a_chain_that_is_broken_in_a_peers_identity_fences_and_keeps_everything() {
    for other in [
        formed(1, "uno"),
        ClusterIdentity {
            previous_generation: Some(id(1, "uno")),
            ..formed(2, "two")
        },
        ClusterIdentity {
            previous_generation: None,
            ..formed(2, "two")
        },
    ] {
        let mut scene = Scene::member();
        scene.forget_store();
        scene.at(2, confirmed(2, other));
        fenced_and_kept(scene);
    }
}

#[test]
fn a_chain_of_several_generations_is_followed() {
    let mut scene = Scene::member();
    scene.record_formed(&ClusterIdentity {
        previous_generation: Some(id(1, "one")),
        ..formed(3, "one")
    });
    scene.record_formed(&formed(4, "two"));
    acts(&scene.round(), &Action::KillQdrant);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let newer = id(4, "two");
    acts(
        &scene.round(),
        &Action::Quarantine(QuarantineReason::GenerationSuperseded { newer }),
    );
}

#[test]
fn a_generation_of_another_store_does_not_end_ours() {
    let mut scene = Scene::member();
    let elsewhere = ClusterIdentity {
        store_id: "elsewhere".into(),
        ..formed(2, "two")
    };
    scene.round();
    scene.at(2, confirmed(2, elsewhere));
    acts(&scene.rounds(3), &Action::Wait);
    scene.seen.probes.clear();
    scene.record_formed(&formed(2, "two"));
    scene.identity("elsewhere", "vectors", None);
    assert_eq!(scene.rounds(3).phase, Phase::Member);
}

/// Asserts that Qdrant is killed immediately, and that the disk is kept if it has data and wiped if it has none.
#[track_caller]
fn removed(scene: &mut Scene, decision: &Decision) {
    acts(decision, &Action::KillQdrant);
    assert_matches!(decision.reason, Reason::RemovedFromCluster(_));
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let decision = scene.round();
    acts(&decision, &Action::Wait);
    assert!(alarmed(&decision, |a| *a == Alarm::RemovedWithData));
    scene.seen.disk.has_collections = false;
    acts(
        &scene.round(),
        &Action::DeleteLocalData(DiscardReason::NoCollections),
    );
}

#[test]
fn a_stopped_consensus_is_killed_at_once() {
    let mut scene = with_two_members(Scene::member());
    scene.rounds(3);
    scene.qdrant().consensus_stopped = true;
    let decision = scene.round();
    acts(&decision, &Action::KillQdrant);
    assert_eq!(decision.reason, Reason::ConsensusStopped);
    // The removal is detected once a majority of the members reports it.
    unlist_us(&mut scene);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let decision = scene.rounds(3);
    acts(&decision, &Action::Wait);
    assert!(alarmed(&decision, |a| *a == Alarm::RemovedWithData));
}

#[test]
fn a_member_that_a_majority_does_not_list_for_two_heartbeats_is_killed() {
    let mut scene = with_two_members(Scene::member());
    scene.rounds(3);
    unlist_us(&mut scene);
    assert_eq!(scene.round().phase, Phase::Member);
    let decision = scene.round();
    removed(&mut scene, &decision);
}

#[test]
fn being_listed_again_resets_the_timer() {
    let mut scene = with_two_members(Scene::member());
    scene.rounds(3);
    for _ in 0..5 {
        unlist_us(&mut scene);
        assert_eq!(scene.round().phase, Phase::Member);
        scene = with_two_members(scene);
        assert_eq!(scene.round().phase, Phase::Member);
    }
}

#[test]
fn half_is_not_a_majority() {
    let mut scene = with_two_members(Scene::member());
    unlist_us(&mut scene);
    scene.seen.probes.pop_last();
    assert_eq!(scene.wait(LOSS_TIMEOUT).phase, Phase::Member);
}

#[test]
fn a_new_peer_gets_a_grace_period_of_two_gaps_to_be_listed() {
    for alone_first in [false, true] {
        let mut scene = Scene::member();
        if alone_first {
            scene.rounds(3);
        }
        scene = with_two_members(scene);
        unlist_us(&mut scene);
        scene.round();
        assert_eq!(scene.rounds(6).phase, Phase::Member, "{alone_first}");
        acts(&scene.rounds(2), &Action::KillQdrant);
    }
}

#[test]
fn data_starts_with_one_witness_and_waits_without_any() {
    let mut scene = Scene::member();
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let mut no_dns = scene.clone();
    no_dns.dns_fails();
    acts(&no_dns.round(), &Action::StartMember);
    for emptied in [false, true] {
        let mut no_store = scene.clone();
        match emptied {
            true => no_store.seen.store = Observed::Known(Store::default()),
            false => no_store.forget_store(),
        }
        let mut no_dns_name = no_store.clone();
        no_dns_name.seen.dns = Dns::NotConfigured;
        acts(&no_dns_name.round(), &Action::StartMember);
        let mut listed = no_store.clone();
        listed.listed([2]);
        waits(&listed.rounds(5), "10.0.0.2, which is unreachable");
        listed.at(2, Probe::Inconclusive("a stranger".to_owned()));
        waits(&listed.round(), "10.0.0.2, which is unreachable");
        listed.at(2, probe(report(2, NodeState::Empty, None), None));
        acts(&listed.round(), &Action::StartMember);
        waits(&no_store.round(), "1 of 3 DNS responses");
        acts(&no_store.rounds(2), &Action::StartMember);
    }
    scene.forget_store();
    scene.dns_fails();
    waits(
        &scene.wait(LOSS_TIMEOUT * 2),
        "cannot confirm that the local data",
    );
    let mut peer = scene.clone();
    peer.at(2, confirmed(2, formed(1, "one")));
    acts(&peer.round(), &Action::StartMember);
}

#[test]
fn an_iteration_delayed_by_a_slow_store_does_not_count_as_a_pause() {
    let mut scene = Scene::member();
    scene.rounds(3);
    scene.forget_store();
    scene.dns_fails();
    let decision = scene.held_up(LOSS_TIMEOUT * 2);
    assert_eq!(decision.phase, Phase::Member);
    acts(&decision, &Action::Wait);
}

#[test]
fn a_member_that_was_also_paused_is_not_a_witness() {
    let mut scene = Scene::member();
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    scene.forget_store();
    scene.dns_fails();
    let mut also_slept = confirmed(2, formed(1, "one"));
    if let Probe::Reported { report, .. } = &mut also_slept {
        report.is_membership_verified = false;
    }
    scene.at(2, also_slept);
    waits(
        &scene.wait(LOSS_TIMEOUT * 2),
        "cannot confirm that the local data",
    );
}

#[test]
fn after_a_long_pause_a_running_qdrant_is_killed_without_a_witness() {
    let mut scene = Scene::member();
    scene.rounds(3);
    scene.forget_store();
    scene.dns_fails();
    assert_eq!(scene.rounds(50).phase, Phase::Member, "verified once");
    scene.after(LOSS_TIMEOUT / 2);
    assert_eq!(scene.round().phase, Phase::Member, "a short pause");
    let decision = scene.after(LOSS_TIMEOUT / 2 + Duration::from_secs(1));
    acts(&decision, &Action::KillQdrant);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    waits(&scene.round(), "cannot confirm that the local data");
    scene.seen.store = Scene::member().seen.store;
    acts(&scene.round(), &Action::StartMember);
}

#[test]
fn a_formed_record_of_another_disk_is_not_served() {
    let mut scene = Scene::member();
    scene.qdrant().cluster_identity = Observed::Known(Some(formed(1, "uno")));
    let decision = scene.round();
    acts(&decision, &Action::KillQdrant);
    assert!(alarmed(&decision, |a| matches!(
        a,
        Alarm::DiskGenerationNotAncestor(_)
    )));
}
