//! Tests stores that were wiped or replaced, or that received a late write from before a wipe.

use std::assert_matches;

use planner::decision::{Action, Alarm, DiscardReason, Phase};
use planner::destruction::{may_delete_local_data, may_form_generation};
use planner::observation::QdrantProcess;
use planner::records::{ClaimOutcome, NodeState, Stage};

use crate::membership::scene::{
    LOSS_TIMEOUT, Scene, abandoned, acts, alarmed, confirmed, entry, formed, id, qdrant, running,
    unknown, waits,
};

fn restarting() -> Scene {
    let mut scene = Scene::member();
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    scene
}

#[test]
fn data_does_not_start_with_the_store_of_another_cluster() {
    let mut scene = restarting();
    scene.identity("elsewhere", "vectors", None);
    let decision = scene.wait(LOSS_TIMEOUT * 2);
    waits(&decision, "this disk belongs to cluster store");
    assert_eq!(decision.reported_state, NodeState::HoldsData);
    assert!(alarmed(&decision, |a| matches!(
        a,
        Alarm::StoreOfOtherCluster(_)
    )));
    // A reachable member of the cluster that the disk belongs to takes precedence over the store.
    scene.at(2, confirmed(2, formed(1, "one")));
    acts(&scene.round(), &Action::StartMember);
}

#[test]
fn data_does_not_start_beside_a_generation_that_it_does_not_follow() {
    for other in [
        planner::records::ClusterIdentity {
            store_id: "elsewhere".into(),
            ..formed(1, "one")
        },
        formed(1, "uno"),
    ] {
        let mut scene = Scene::empty().disk(Stage::Member, &formed(2, "two"));
        scene.seen.disk.has_collections = true;
        scene.forget_store();
        let mut follows = scene.clone();
        scene.at(2, confirmed(2, other));
        let decision = scene.round();
        acts(&decision, &Action::Wait);
        assert!(alarmed(&decision, |a| matches!(
            a,
            Alarm::ClusterIdentityConflict(_)
        )));
        follows.at(2, confirmed(2, formed(1, "one")));
        acts(&follows.rounds(3), &Action::StartMember);
    }
}

#[test]
fn a_partly_recreated_record_of_our_own_is_completed_not_abandoned() {
    let mut scene = Scene::member();
    scene.store().generations.insert(1, entry("one", None));
    acts(
        &scene.round(),
        &Action::RecreateStoreRecords(formed(1, "one")),
    );
    scene.qdrant().has_leader = false;
    acts(&scene.round(), &Action::Wait);
}

#[test]
fn a_conflicting_generation_record_raises_an_alarm() {
    let mut scene = Scene::member();
    for there in [
        entry("uno", Some(abandoned())),
        entry("one", Some(abandoned())),
    ] {
        scene.store().generations.insert(1, there);
        let decision = scene.round();
        waits(&decision, "in the cluster");
        assert!(alarmed(&decision, |a| matches!(
            a,
            Alarm::GenerationRecordsLost(_)
        )));
    }
}

#[test]
fn an_outcome_that_names_another_claim_forms_nothing() {
    let orphan = Some(ClaimOutcome::GenerationFormed(formed(1, "uno")));
    let mut scene = Scene::claimant();
    scene.store().generations.insert(1, entry("one", orphan));
    assert!(scene.store().current_cluster_identity().is_none());
    assert!(scene.store().open_claim().is_none());
    scene.seen.qdrant_process = running(qdrant(None));
    acts(&scene.round(), &Action::KillQdrant);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let ground = DiscardReason::ClaimAbandoned {
        generation: id(1, "one"),
    };
    acts(&scene.round(), &Action::DeleteLocalData(ground.clone()));
    assert_eq!(
        may_delete_local_data(&ground, &scene.seen.disk, false, &scene.seen.store),
        Ok(())
    );
    // Collections that a client created by connecting directly are kept.
    scene.seen.disk.has_collections = true;
    let decision = scene.round();
    acts(&decision, &Action::Wait);
    assert_eq!(decision.reported_state, NodeState::HoldsData);
    assert!(alarmed(&decision, |a| *a == Alarm::ClaimFailedWithData));
    assert!(!alarmed(&decision, |a| *a == Alarm::RemovedWithData));
    assert!(may_delete_local_data(&ground, &scene.seen.disk, false, &scene.seen.store).is_err());
}

#[test]
fn a_claim_in_a_store_without_an_identity_is_repeated() {
    for identity in [None, Some("elsewhere")] {
        let mut scene = Scene::claimant();
        scene.store().identity = None;
        if let Some(other) = identity {
            scene.identity(other, "vectors", None);
        }
        acts(&scene.rounds(4), &Action::RetryClaimWrite);
    }
}

#[test]
fn a_claim_below_a_higher_one_is_abandoned() {
    let mut scene = Scene::claimant();
    scene.store().generations.insert(2, entry("two", None));
    let decision = scene.rounds(4);
    assert_matches!(decision.action, Action::AbandonClaim { number: 1, .. });
}

#[test]
fn a_claimant_that_never_leads_lets_others_try() {
    let mut scene = Scene::claimant();
    scene.seen.qdrant_process = QdrantProcess::Running(unknown());
    let decision = scene.wait(LOSS_TIMEOUT - std::time::Duration::from_secs(5));
    acts(&decision, &Action::Wait);
    assert!(decision.renew_claim_lease);
    let decision = scene.rounds(5);
    assert_matches!(decision.action, Action::AbandonClaim { number: 1, .. });
    assert!(!decision.renew_claim_lease);
    assert!(alarmed(&decision, |a| matches!(
        a,
        Alarm::BootstrapFails(_)
    )));
}

#[test]
fn formed_is_written_only_for_the_open_claim_of_the_same_store() {
    let scene = Scene::claimant();
    let label = scene.seen.disk.label.clone().unwrap();
    assert_eq!(may_form_generation(&label, &scene.seen.store), Ok(()));
    let refusals: [(&str, &dyn Fn(&mut Scene)); 7] = [
        ("unknown", &Scene::forget_store),
        ("no identity", &|s| s.store().identity = None),
        ("another's", &|s| s.identity("elsewhere", "vectors", None)),
        ("no claim", &|s| s.store().generations.clear()),
        ("decided", &|s| {
            s.store()
                .generations
                .insert(1, entry("one", Some(abandoned())));
        }),
        ("another claim", &|s| {
            s.store().generations.insert(1, entry("uno", None));
        }),
        ("formed meanwhile", &|s| s.record_formed(&formed(2, "two"))),
    ];
    for (what, change) in refusals {
        let mut scene = scene.clone();
        change(&mut scene);
        assert!(
            may_form_generation(&label, &scene.seen.store).is_err(),
            "{what}"
        );
    }
    let second = planner::records::DataLabel {
        previous_generation: Some(id(1, "one")),
        ..label
    };
    assert!(may_form_generation(&second, &scene.seen.store).is_err());
}

#[test]
fn a_stuck_member_does_not_write_to_the_store_for_the_cluster() {
    let mut scene = Scene::member();
    scene.store().generations.clear();
    for silent in [true, false] {
        scene.qdrant().has_leader = !silent;
        scene.qdrant().can_commit = (!silent).then_some(false);
        acts(&scene.round(), &Action::Wait);
    }
}

#[test]
fn a_stuck_member_of_a_wiped_store_is_waited_for_then_freed() {
    let mut scene = Scene::member();
    scene.seen.disk.has_collections = false;
    scene.qdrant().has_leader = false;
    scene.store().generations.clear();
    scene.store().identity = None;
    let decision = scene.wait(LOSS_TIMEOUT * 2);
    acts(&decision, &Action::KillQdrant);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let decision = scene.round();
    assert_eq!(
        (decision.phase, decision.reported_state),
        (Phase::Fenced, NodeState::Stuck)
    );
    acts(
        &decision,
        &Action::DeleteLocalData(DiscardReason::NoCollections),
    );
}

#[test]
fn another_live_generation_frees_a_stuck_member_without_data() {
    let mut scene = Scene::member();
    scene.seen.disk.has_collections = false;
    scene.qdrant().has_leader = false;
    scene.identity("elsewhere", "vectors", None);
    scene.at(
        2,
        confirmed(
            2,
            planner::records::ClusterIdentity {
                store_id: "elsewhere".into(),
                ..formed(1, "two")
            },
        ),
    );
    scene.memory.is_membership_verified = true;
    let decision = scene.wait(LOSS_TIMEOUT + std::time::Duration::from_secs(5));
    acts(&decision, &Action::KillQdrant);
    scene.seen.disk.has_collections = true;
    assert_ne!(
        scene.round().action,
        Action::DeleteLocalData(DiscardReason::NoCollections)
    );
}
