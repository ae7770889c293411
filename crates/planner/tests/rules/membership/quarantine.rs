//! Tests that when Qdrant cannot run with its data, the data is kept, and is quarantined only with the controller's
//! permission.

use std::assert_matches;

use planner::decision::{Action, Alarm, QuarantineReason, Reason};
use planner::destruction::{leader_permitting_quarantine, may_quarantine};
use planner::ids::{PeerId, TaskId};
use planner::observation::{Probe, QdrantProcess};
use planner::records::{Admission, AdmissionAndDrain, AdmissionKind, FORMAT, NodeState};

use crate::membership::scene::{Scene, acts, address, alarmed, confirmed, formed, task, unknown};

/// Records in the cluster metadata of member `n` that the controller permits task `for_whom` to quarantine its data.
pub fn permit(scene: &mut Scene, n: u8, for_whom: u8) {
    grant(scene, n, AdmissionKind::Quarantine, task(for_whom));
}

fn grant(scene: &mut Scene, n: u8, kind: AdmissionKind, task: TaskId) {
    let there = scene.seen.probes.get_mut(&address(n)).unwrap();
    let Probe::Reported { orders, .. } = there else {
        panic!("no task is at that address");
    };
    *orders = Some(AdmissionAndDrain {
        format: FORMAT,
        admission: Some(Admission { kind, task }),
        drain: None,
    });
}

/// A member with collections whose Qdrant is in a crash loop, and a second member that is the leader.
fn looping() -> Scene {
    let mut scene = Scene::member();
    scene.at(2, confirmed(2, formed(1, "one")));
    scene.seen.qdrant_process = QdrantProcess::Backoff("exit 101".to_owned());
    scene.seen.crash_loop_last_exit = Some("exit 101".to_owned());
    scene
}

#[test]
fn a_crash_loop_requests_quarantine_keeps_the_data_and_retries() {
    let mut scene = looping();
    let decision = scene.round();
    acts(&decision, &Action::Wait);
    assert_matches!(&decision.reason, Reason::QuarantineNotPermitted(why, None) if why.contains("exit 101"));
    assert_eq!(decision.reported_state, NodeState::HoldsData);
    assert!(decision.recovery_status.qdrant_cannot_run_reason.is_some());
    assert!(alarmed(&decision, |a| matches!(
        a,
        Alarm::QdrantCannotRunWithData(_)
    )));
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let decision = scene.round();
    acts(&decision, &Action::StartMember);
    assert!(decision.recovery_status.qdrant_cannot_run_reason.is_some());
    scene.seen.qdrant_process = QdrantProcess::Running(unknown());
    acts(&scene.round(), &Action::Wait);
    // Qdrant recovers.
    let well = Scene::member().seen.qdrant_process;
    scene.seen.qdrant_process = well;
    let decision = scene.round();
    assert_eq!(
        (
            decision.reported_state,
            decision.recovery_status.qdrant_cannot_run_reason
        ),
        (NodeState::Member, None)
    );
}

#[test]
fn data_is_quarantined_only_with_a_valid_permission_for_this_task() {
    let leader = address(2);
    let ground = QuarantineReason::PermittedByController { leader };
    let mut scene = looping();
    permit(&mut scene, 2, 1);
    acts(&scene.round(), &Action::Quarantine(ground.clone()));
    let refusals: [(&str, &dyn Fn(&mut Scene)); 9] = [
        ("for another task", &|s| permit(s, 2, 3)),
        ("for something else", &|s| {
            grant(s, 2, AdmissionKind::Serve, task(1))
        }),
        ("permission revoked", &|s| {
            s.at(2, confirmed(2, formed(1, "one")));
        }),
        ("not from the leader", &|s| {
            change(s, |report| report.is_leader = false);
        }),
        ("the leader is unverified", &|s| {
            change(s, |report| report.is_membership_verified = false)
        }),
        ("of another generation", &|s| {
            s.at(2, confirmed(2, formed(1, "uno")));
            permit(s, 2, 1);
        }),
        ("of another service", &|s| {
            change(s, |report| report.service = "others".to_owned());
        }),
        ("without a cluster identity", &|s| {
            if let Some(Probe::Reported {
                cluster_identity, ..
            }) = s.seen.probes.get_mut(&address(2))
            {
                *cluster_identity = None;
            }
        }),
        ("Qdrant runs", &|s| {
            s.seen.qdrant_process = QdrantProcess::Running(unknown())
        }),
    ];
    for (what, refuse) in refusals {
        let mut scene = scene.clone();
        refuse(&mut scene);
        let decision = scene.round();
        assert!(!matches!(decision.action, Action::Quarantine(_)), "{what}");
        let label = scene.seen.disk.label.as_ref().unwrap();
        let word = leader_permitting_quarantine(&ground, "vectors", &task(1), &scene.seen, label);
        let runs = matches!(scene.seen.qdrant_process, QdrantProcess::Running(_));
        let may = may_quarantine(&ground, &scene.seen.disk, runs, None, word);
        assert!(may.is_err(), "{what}");
    }
    // Without a crash loop, the task does not quarantine its data even if the controller permits it.
    scene.seen.crash_loop_last_exit = None;
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    acts(&scene.round(), &Action::StartMember);
}

fn change(scene: &mut Scene, how: impl FnOnce(&mut planner::records::NodeReport)) {
    if let Some(Probe::Reported { report, .. }) = scene.seen.probes.get_mut(&address(2)) {
        how(report);
    }
}

#[test]
fn a_repeatedly_stopping_consensus_also_requests_quarantine() {
    let mut scene = Scene::member();
    scene.at(2, confirmed(2, formed(1, "one")));
    for _ in 0..2 {
        scene.seen.qdrant_process = Scene::member().seen.qdrant_process;
        scene.qdrant().consensus_stopped = true;
        acts(&scene.round(), &Action::KillQdrant);
        scene.seen.qdrant_process = QdrantProcess::Stopped;
    }
    let decision = scene.round();
    acts(&decision, &Action::Wait);
    assert_matches!(decision.reason, Reason::QuarantineNotPermitted(..));
    permit(&mut scene, 2, 1);
    let leader = address(2);
    acts(
        &scene.round(),
        &Action::Quarantine(QuarantineReason::PermittedByController { leader }),
    );
    // If the peer was in fact removed and the cluster is fully replicated, the controller's permission is not needed.
    let mut complete = confirmed(2, formed(1, "one"));
    if let Probe::Reported { report, .. } = &mut complete {
        report.is_fully_replicated = true;
        report.raft_peers = [PeerId(2)].into();
    }
    scene.at(2, complete);
    acts(
        &scene.round(),
        &Action::Quarantine(QuarantineReason::PeerRemoved { leader }),
    );
}

/// A Qdrant that restarts empty accepts writes before it knows the replica placement, so the task must not stay ready
/// after it has quarantined its data.
#[test]
fn readiness_ends_when_the_data_is_quarantined() {
    let mut scene = looping();
    scene.seen.disk.was_ready = true;
    permit(&mut scene, 2, 1);
    assert_eq!(scene.round().ready, Ok(()));
    scene.seen.disk = planner::observation::Disk {
        has_quarantined_data: true,
        was_ready: true,
        ..planner::observation::Disk::EMPTY
    };
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    assert!(scene.round().ready.is_err());
}
