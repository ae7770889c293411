//! Tests rule R7 with backups: what may be claimed, and that no task serves before the restore is finished.

use planner::decision::{Action, Alarm, NotReady, Phase, Reason};
use planner::ids::PeerId;
use planner::observation::{Disk, Probe, QdrantProcess};
use planner::observed::Observed;
use planner::records::{
    Admission, AdmissionAndDrain, AdmissionKind, ClaimMode, ClaimOutcome, ClusterIdentity,
    DataLabel, FORMAT, NodeState, OwnRecoveryClaim, Stage,
};

use crate::membership::scene::{
    CLAIM_TIMEOUT, LOSS_TIMEOUT, SERVICE, Scene, abandoned, acts, address, alarmed, claims,
    confirmed, entry, formed, id, joins, qdrant, record, running, task, unknown, waits,
};

/// The number of five-second iterations until the loss timeout expires. The first one only starts the timer.
const COMPLETE: u64 = LOSS_TIMEOUT.as_secs() / 5 + 1;

/// Generation 2, which began with a restore.
fn second() -> ClusterIdentity {
    ClusterIdentity {
        has_unfinished_restore: true,
        ..formed(2, "two")
    }
}

/// An empty task that finds the records and backups of generation 1, but no live member.
fn lost() -> Scene {
    let mut scene = Scene::lost();
    scene.store().has_backups = Some(true);
    scene
}

/// This task holds the open restore claim to generation 2, and its Qdrant is the leader.
fn claimant() -> Scene {
    let mut scene = lost().disk(Stage::Founding, &second());
    let mut claim = entry("two", None);
    claim.claim.mode = ClaimMode::Restore;
    scene.store().generations.insert(2, claim);
    scene.seen.qdrant_process = running(qdrant(None));
    scene.qdrant().is_leader = true;
    scene
}

/// A member of generation 2 that would be ready if the restore were finished.
fn member() -> Scene {
    let cluster_identity = ClusterIdentity {
        reached_initial_size: true,
        ..second()
    };
    let mut scene = Scene::empty().disk(Stage::Member, &cluster_identity);
    scene.seen.disk.has_collections = true;
    scene.record_formed(&formed(1, "one"));
    scene.record_formed(&cluster_identity);
    scene.seen.qdrant_process = running(qdrant(Some(cluster_identity)));
    scene.qdrant().admission_and_drain = Observed::Known(AdmissionAndDrain {
        format: FORMAT,
        admission: Some(Admission {
            kind: AdmissionKind::Serve,
            task: task(1),
        }),
        drain: None,
    });
    scene
}

fn abandons(decision: &planner::decision::Decision, claim: u64) -> bool {
    matches!(&decision.action, Action::AbandonClaim { number, .. } if *number == claim)
        && matches!(decision.reason, Reason::ClaimNoLongerAllowed(_))
}

#[test]
fn a_lost_generation_with_backups_is_followed_by_one_that_restores_them() {
    let mut scene = lost();
    waits(&scene.rounds(COMPLETE - 1), "is reachable (no activity");
    let decision = scene.round();
    let claim = Action::ClaimBootstrap {
        number: 2,
        previous: Some(id(1, "one")),
        mode: ClaimMode::Restore,
    };
    acts(&decision, &claim);
    assert_eq!(decision.reason, Reason::MayRestore(Some(id(1, "one"))));
    let lost = Some(id(1, "one"));
    let mode = ClaimMode::Restore;
    assert_eq!(decision.alarms, [Alarm::ClusterLost { lost, mode }]);
}

#[test]
fn whether_there_are_backups_must_be_known() {
    for mut scene in [Scene::lost(), Scene::empty()] {
        scene.store().has_backups = None;
        let decision = scene.rounds(COMPLETE * 2);
        waits(&decision, "the store has not been checked for backups yet");
    }
    let mut scene = claimant();
    scene.rounds(COMPLETE);
    scene.store().has_backups = None;
    waits(&scene.rounds(3), "not been checked for backups");
}

/// The task needs the loss timeout to show that the backed-up cluster is gone, and the store's identity to show that
/// the backups belong to this service.
#[test]
fn backups_without_a_generation_record_need_the_store_identity_and_the_loss_timeout() {
    let first = Action::ClaimBootstrap {
        number: 1,
        previous: None,
        mode: ClaimMode::Restore,
    };
    let mut scene = Scene::empty();
    scene.store().has_backups = Some(true);
    let nameless = scene.clone().rounds(COMPLETE * 2);
    waits(&nameless, "see the alarm");
    assert!(alarmed(&nameless, |a| a
        .to_string()
        .contains("identity.json")));
    scene.identity("store", SERVICE, None);

    let mut asked = scene.clone();
    asked.settings.auto_restore = false;
    let decision = asked.rounds(COMPLETE * 2);
    waits(&decision, "see the alarm");
    assert_eq!(decision.phase, Phase::NeedsOperator);
    assert!(alarmed(&decision, |a| a.to_string().contains("=wait")));

    waits(
        &scene.rounds(COMPLETE - 1),
        "backups but no formed generation: waiting for the loss timeout",
    );
    let mut heartbeats = scene.clone();
    let decision = scene.round();
    acts(&decision, &first);
    let mode = ClaimMode::Restore;
    assert_eq!(decision.alarms, [Alarm::ClusterLost { lost: None, mode }]);

    let alive = record(2, NodeState::Member, Some(id(1, "one")));
    heartbeats.store().heartbeat_records.insert(task(2), alive);
    heartbeats.at(2, Probe::Unreachable);
    waits(&heartbeats.rounds(COMPLETE - 1), "lists cluster members");
    heartbeats.at(3, Probe::Inconclusive("401".to_owned()));
    assert!(!claims(&heartbeats.rounds(COMPLETE * 2)));
}

#[test]
fn a_claim_whose_mode_is_no_longer_allowed_is_abandoned_and_made_again() {
    let mut restores = claimant();
    acts(&restores.rounds(COMPLETE), &Action::RecordGenerationFormed);
    let mut gone = restores.clone();
    gone.store().has_backups = Some(false);
    assert!(abandons(&gone.round(), 2));

    // An empty cluster may not be bootstrapped once backups exist, so the claim is abandoned even while DNS is failing.
    let mut founds = Scene::claimant();
    founds.store().has_backups = Some(true);
    founds.dns_fails();
    assert!(abandons(&founds.round(), 1));

    gone.seen.disk = Disk::EMPTY;
    gone.seen.qdrant_process = QdrantProcess::Stopped;
    let there = gone.store().generations.get_mut(&2).unwrap();
    there.outcome = Some(abandoned());
    let claim = Action::ClaimBootstrap {
        number: 3,
        previous: Some(id(1, "one")),
        mode: ClaimMode::Bootstrap,
    };
    acts(&gone.wait(CLAIM_TIMEOUT), &claim);
}

#[test]
fn a_restore_claim_is_not_formed_in_manual_restore_mode() {
    let mut scene = claimant();
    scene.settings.auto_restore = false;
    let decision = scene.rounds(COMPLETE);
    waits(&decision, "see the alarm");
    assert!(alarmed(&decision, |a| matches!(
        a,
        Alarm::RestoreNeedsOperator { .. }
    )));
}

#[test]
fn an_operators_choice_starts_the_restore_but_shortens_no_timeout() {
    let mut scene = lost();
    scene.settings.auto_restore = false;
    scene.store().has_restore_choice = true;
    assert!(!claims(&scene.rounds(COMPLETE - 1)));
    assert!(claims(&scene.round()));
}

#[test]
fn no_task_serves_until_the_restore_is_recorded_as_finished() {
    for restored in [unknown(), Observed::Known(false)] {
        let mut scene = member();
        scene.qdrant().is_restore_finished = restored;
        let decision = scene.rounds(3);
        assert_eq!(decision.ready, Err(NotReady::Restoring));
        acts(&decision, &Action::Wait);
    }
    let mut scene = member();
    scene.qdrant().is_restore_finished = Observed::Known(true);
    let decision = scene.round();
    assert_eq!(decision.ready, Ok(()));
    acts(&decision, &Action::ClearRestoreFlag);
    let why = NotReady::Restoring.to_string();
    assert!(why.starts_with("restoring"), "{why}");
}

#[test]
fn a_bootstrapped_generation_does_not_check_for_a_restore() {
    let mut scene = member();
    scene
        .seen
        .disk
        .label
        .as_mut()
        .unwrap()
        .has_unfinished_restore = false;
    assert_eq!(scene.round().ready, Ok(()));
}

#[test]
fn new_tasks_skip_the_restore_check_once_the_leader_has_published_its_end() {
    let mut scene = member();
    scene
        .seen
        .disk
        .label
        .as_mut()
        .unwrap()
        .has_unfinished_restore = false;
    acts(&scene.round(), &Action::Wait);
    scene.qdrant().is_leader = true;
    // The task is alone, but the cluster already reached its initial size in the past.
    let told = ClusterIdentity {
        reached_initial_size: true,
        has_unfinished_restore: false,
        ..second()
    };
    acts(
        &scene.round(),
        &Action::PublishClusterIdentity(told.clone()),
    );
    scene.qdrant().cluster_identity = Observed::Known(Some(told));
    acts(&scene.round(), &Action::Wait);
}

/// Once the disk records the restore as finished, neither a failed read nor a restart makes the task wait again.
#[test]
fn a_finished_restore_stays_finished() {
    let mut scene = member();
    scene.qdrant().is_restore_finished = Observed::Known(true);
    acts(&scene.round(), &Action::ClearRestoreFlag);
    scene
        .seen
        .disk
        .label
        .as_mut()
        .unwrap()
        .has_unfinished_restore = false;
    scene.seen.disk.was_ready = true;
    scene.qdrant().is_restore_finished = unknown();
    assert_eq!(scene.round().ready, Ok(()));
    scene.memory = Default::default();
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    assert_eq!(scene.round().ready, Ok(()));
}

/// A task with quarantined data stays ready to protect that data, except during a restore, which would overwrite any
/// writes that the task accepts.
#[test]
fn readiness_from_an_earlier_generation_does_not_apply_during_a_restore() {
    let children = [
        QdrantProcess::Stopped,
        QdrantProcess::Running(unknown()),
        running(qdrant(None)),
    ];
    for child in children {
        let mut scene = member();
        scene.memory.has_become_ready = true;
        scene.seen.disk.was_ready = true;
        scene.seen.qdrant_process = child;
        assert_eq!(scene.round().ready, Err(NotReady::Restoring));
        scene.seen.disk.label = Some(DataLabel::for_generation(&second(), Stage::Joining));
        assert_eq!(scene.round().ready, Err(NotReady::Restoring));
    }
    let mut scene = Scene::empty();
    scene.memory.has_become_ready = true;
    scene.seen.disk.has_quarantined_data = true;
    assert_eq!(scene.round().ready, Ok(()));
    scene.at(2, confirmed(2, second()));
    let decision = scene.round();
    assert!(joins(&decision));
    assert_eq!(decision.ready, Err(NotReady::Restoring));
}

#[test]
fn a_joiner_records_the_unfinished_restore_in_its_data_label() {
    let mut scene = Scene::empty();
    scene.at(2, confirmed(2, second()));
    let join = Action::StartJoiner {
        formed: second(),
        via: address(2),
        uri: "http://10.0.0.2:6335".to_owned(),
    };
    acts(&scene.round(), &join);
    let mut scene = scene.disk(Stage::Joining, &second());
    scene.seen.qdrant_process = running(qdrant(None));
    acts(&scene.round(), &Action::RecordMembership(second()));
}

#[test]
fn a_formed_restore_is_settled_and_published_with_its_restore_flag() {
    let mut scene = claimant();
    scene.rounds(COMPLETE);
    let outcome = ClaimOutcome::GenerationFormed(second());
    scene.store().generations.get_mut(&2).unwrap().outcome = Some(outcome);
    acts(&scene.round(), &Action::RecordMembership(second()));
    let mut scene = scene.disk(Stage::Member, &second());
    scene.memory.is_membership_verified = true;
    acts(&scene.round(), &Action::PublishClusterIdentity(second()));
}

#[test]
fn survivors_inherit_an_unfinished_restore_but_not_a_finished_one() {
    for has_unfinished_restore in [true, false] {
        let label = DataLabel {
            has_unfinished_restore,
            recovery_claim: Some(OwnRecoveryClaim {
                claimed_generation: id(3, "three"),
                previous_generation: id(2, "two"),
                survivors: [(PeerId(1), task(1))].into(),
                unreachable_peers: Default::default(),
                commit_index_before_reset: 9,
                raft_was_reset: true,
                outdated_survivors: Default::default(),
            }),
            ..DataLabel::for_generation(&second(), Stage::Member)
        };
        assert_eq!(label.claim_mode(), ClaimMode::QuorumRecovery);
        let third = label.claimed_cluster_identity(SERVICE, PeerId(1)).unwrap();
        assert_eq!(third.has_unfinished_restore, has_unfinished_restore);
        let next = DataLabel::for_generation(&third, Stage::Joining);
        assert_eq!(
            (next.has_unfinished_restore, next.claim_mode()),
            (has_unfinished_restore, ClaimMode::QuorumRecovery)
        );
    }
}
