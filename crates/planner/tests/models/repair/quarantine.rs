//! The preconditions for allowing a task to quarantine its data.

use planner::cluster::liveness::Liveness;
use planner::cluster::view::ClusterView;
use planner::ids::{PeerId, TaskId};
use planner::records::{Admission, AdmissionKind};
use planner::repair::action::RepairAction;
use planner::repair::memory::ControllerMemory;
use planner::repair::plan_repairs;
use planner::repair::refusal::Refusal;
use planner::repair::settings::ControllerSettings;

use crate::repair::guards::{
    Change, FOUR, LONG, ONE, THREE, TWO, check, collection, dark, dead, good, hold, live, may,
    resharding, shard, transfer, under_way, unhold, unread, unsure,
};

fn task() -> TaskId {
    TaskId("two".to_owned())
}

fn grant() -> Admission {
    Admission {
        kind: AdmissionKind::Quarantine,
        task: task(),
    }
}

/// Peer 2 is hung because Qdrant cannot run with its data. Both of its shards are Active on peer 1; peer 3 is healthy.
fn looping() -> ClusterView {
    let mut view = good();
    live(&mut view, THREE, Liveness::Alive);
    live(&mut view, TWO, Liveness::Hung { lasted: LONG });
    let two = view.peers.get_mut(&TWO).unwrap();
    two.task = Some(task());
    two.details.recovery.qdrant_cannot_run_reason = Some("exit 101".to_owned());
    view
}

fn of(view: &mut ClusterView, peer: PeerId) -> &mut planner::cluster::view::Peer {
    view.peers.get_mut(&peer).unwrap()
}

#[test]
fn data_is_quarantined_only_when_every_shard_is_healthy_on_an_eligible_peer() {
    let waits = || Refusal::NotAwaitingAdmission(task());
    let changes: Vec<Change> = vec![
        (unread, dark()),
        (resharding, Refusal::CollectionBusy("c".into())),
        (
            |v| collection(v).transfers.push(transfer(0, ONE, TWO, LONG)),
            under_way(0, ONE, TWO),
        ),
        (|v| unhold(v, 0, ONE), Refusal::LastReplica(shard(0))),
        (|v| hold(v, 1, ONE, false), Refusal::LastReplica(shard(1))),
        (
            |v| {
                unhold(v, 0, ONE);
                hold(v, 0, FOUR, true);
                of(v, FOUR).details.is_stopping = true;
            },
            Refusal::LastReplica(shard(0)),
        ),
        (
            |v| {
                unhold(v, 0, ONE);
                hold(v, 0, FOUR, true);
                of(v, FOUR).draining = true;
            },
            Refusal::LastReplica(shard(0)),
        ),
        (
            |v| {
                unhold(v, 0, ONE);
                hold(v, 0, FOUR, true);
                live(v, FOUR, Liveness::Hung { lasted: LONG });
            },
            Refusal::LastReplica(shard(0)),
        ),
        (|v| live(v, TWO, Liveness::Alive), waits()),
        (|v| live(v, TWO, dead(LONG)), waits()),
        (|v| live(v, TWO, unsure()), waits()),
        (
            |v| of(v, TWO).details.recovery.qdrant_cannot_run_reason = None,
            waits(),
        ),
        (|v| of(v, TWO).details.is_stopping = true, waits()),
        (|v| of(v, TWO).task = None, waits()),
        (
            |v| live(v, THREE, dead(LONG)),
            Refusal::UnreachablePeerStillInRaft(THREE),
        ),
        (
            |v| live(v, THREE, unsure()),
            Refusal::UnreachablePeerStillInRaft(THREE),
        ),
        (
            |v| v.service.admission_and_drain.admission = Some(grant()),
            Refusal::AdmissionOutstanding(grant()),
        ),
        (
            |v| v.service.admission_and_drain_error = Some("timed out".to_owned()),
            Refusal::AdmissionAndDrainUnreadable("timed out".to_owned()),
        ),
    ];
    check(
        &looping(),
        |view| may(view, RepairAction::Admit(grant())),
        changes,
    );
}

#[test]
fn quarantine_is_granted_on_request_and_revoked_when_no_longer_needed() {
    let settings = ControllerSettings::default();
    let actions = |view: &ClusterView| {
        let actions = plan_repairs(&settings, &ControllerMemory::default(), view).actions;
        actions
            .into_iter()
            .map(|planned| planned.action)
            .collect::<Vec<_>>()
    };
    let mut view = looping();
    hold(&mut view, 0, FOUR, true);
    hold(&mut view, 1, FOUR, true);
    assert_eq!(actions(&view), [RepairAction::Admit(grant())]);
    let mut out = view;
    out.service.admission_and_drain.admission = Some(grant());
    assert_eq!(actions(&out), []);
    of(&mut out, TWO).details.recovery.qdrant_cannot_run_reason = None;
    assert_eq!(actions(&out), [RepairAction::WithdrawAdmission(grant())]);
}

/// If the same fault affects every peer but the controller's, no healthy replica is left, so none may be quarantined.
#[test]
fn a_fault_that_affects_all_replicas_permits_no_quarantine() {
    let mut view = looping();
    for (peer, member) in &mut view.peers {
        if *peer != ONE {
            member.liveness = Liveness::Hung { lasted: LONG };
            member.task = Some(TaskId(format!("t{peer}")));
            member.details.recovery.qdrant_cannot_run_reason = Some("exit 101".to_owned());
        }
    }
    unhold(&mut view, 0, ONE);
    unhold(&mut view, 1, ONE);
    let plan = plan_repairs(
        &ControllerSettings::default(),
        &ControllerMemory::default(),
        &view,
    );
    let given = plan.actions.iter().any(
        |p| matches!(&p.action, RepairAction::Admit(grant) if grant.task == TaskId("t2".to_owned())),
    );
    assert!(!given, "the task holds the only replicas");
}
