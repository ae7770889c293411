//! A running backup postpones optional moves, but no repair.

use std::assert_matches;
use std::collections::BTreeMap;

use planner::cluster::view::{ClusterView, NonMemberTask};
use planner::ids::TaskId;
use planner::observed::Observed;
use planner::records::{Admission, AdmissionKind, NodeDetails, NodeState};
use planner::repair::action::{RepairAction, RepairReason};
use planner::repair::memory::ControllerMemory;
use planner::repair::refusal::Refusal;
use planner::repair::settings::ControllerSettings;
use planner::repair::wait_reason::WaitReason;
use planner::repair::{RepairPlan, plan_repairs};

use super::guards::{FOUR, ONE, THREE, TWO, good, hold, may, shard, unhold};

/// Three healthy peers in three zones. Peers 1 and 2 hold both shards, and peer 4 holds nothing.
fn unbalanced() -> ClusterView {
    let mut view = good();
    view.peers.remove(&THREE);
    view.desired_tasks = Some(3);
    hold(&mut view, 1, TWO, true);
    view
}

fn plan(view: &ClusterView) -> RepairPlan {
    let (settings, memory) = (ControllerSettings::default(), ControllerMemory::default());
    plan_repairs(&settings, &memory, view)
}

#[test]
fn zone_spreading_and_rebalancing_wait_for_a_backup_or_a_disaster_recovery() {
    let mut crowded = unbalanced();
    crowded.peers.get_mut(&TWO).unwrap().zone = Some("a".into());
    for (mut view, spreads) in [(crowded, true), (unbalanced(), false)] {
        let planned = plan(&view).actions.remove(0);
        assert_matches!(planned.action, RepairAction::MoveReplica { .. });
        assert_eq!(
            matches!(planned.reason, RepairReason::SpreadOverZones { .. }),
            spreads
        );
        view.service.backing_up = true;
        let held = plan(&view);
        assert_eq!(held.actions, []);
        assert_eq!(held.wait_reasons, [WaitReason::BackupRunning]);
        (view.service.backing_up, view.service.defers_rebalancing) = (false, true);
        let held = plan(&view);
        assert_eq!(held.actions, []);
        assert_eq!(held.wait_reasons, [WaitReason::DisasterRecovery]);
    }
}

#[test]
fn repairs_and_drains_do_not_wait_for_a_backup_or_a_disaster_recovery() {
    let mut view = unbalanced();
    (view.service.backing_up, view.service.defers_rebalancing) = (true, true);
    let mut short = view.clone();
    unhold(&mut short, 0, TWO);
    let planned = plan(&short).actions.remove(0);
    assert_matches!(planned.action, RepairAction::Replicate { .. });
    view.peers.get_mut(&ONE).unwrap().draining = true;
    let drain = RepairAction::MoveReplica {
        shard: shard(0),
        from: ONE,
        to: FOUR,
    };
    assert_eq!(may(&view, drain), Ok(()));
}

/// There is one permission at a time, and a task that replaces a dead one needs it to join.
#[test]
fn no_task_is_permitted_to_serve_during_a_disaster_recovery() {
    let mut view = crate::repair::operator::good();
    view.service.reached_initial_size = true;
    let unready = &mut view.peers.get_mut(&FOUR).unwrap().details;
    unready.is_admitted_to_serve = false;
    let RepairAction::Admit(grant) = plan(&view).actions.remove(0).action else {
        panic!("{:?}", plan(&view));
    };
    assert_eq!(grant.kind, AdmissionKind::Serve);
    (view.service.is_restoring, view.service.defers_rebalancing) = (true, true);
    assert_eq!(plan(&view).actions, []);
    view.service.admission_and_drain.admission = Some(grant.clone());
    let planned = plan(&view).actions.remove(0);
    assert_eq!(planned.action, RepairAction::WithdrawAdmission(grant));
}

#[test]
fn a_task_may_join_a_disaster_recovery_that_has_no_data_yet() {
    let mut view = good();
    view.collections = Observed::Known(BTreeMap::new());
    for peer in view.peers.values_mut() {
        peer.details.is_admitted_to_serve = false;
    }
    let task = TaskId("new".to_owned());
    let waiting = NonMemberTask {
        state: NodeState::Empty,
        zone: None,
        peer_id: None,
        details: NodeDetails::default(),
    };
    view.service.non_member_tasks.insert(task.clone(), waiting);
    let kind = AdmissionKind::Join;
    let join = RepairAction::Admit(Admission { kind, task });
    let refusal = may(&view, join.clone());
    assert_matches!(refusal, Err(Refusal::JoinWouldRiskQuorum { .. }));
    view.service.is_restoring = true;
    assert_eq!(may(&view, join), Ok(()));
}

#[test]
fn a_task_of_a_release_that_is_too_old_is_not_admitted() {
    let task = TaskId("new".to_owned());
    for (protocol, expected) in [
        (1, Ok(())),
        (0, Err(Refusal::NotAwaitingAdmission(task.clone()))),
    ] {
        let mut waiting = NonMemberTask {
            state: NodeState::Empty,
            zone: None,
            peer_id: None,
            details: NodeDetails::default(),
        };
        waiting.details.image.protocol = protocol;
        let (mut view, kind) = (good(), AdmissionKind::Join);
        view.service.is_restoring = true;
        view.service.non_member_tasks.insert(task.clone(), waiting);
        let join = Admission {
            kind,
            task: task.clone(),
        };
        assert_eq!(may(&view, RepairAction::Admit(join)), expected);
    }
}
