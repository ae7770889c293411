//! The preconditions for restarting or replacing a node on an operator's order.

use planner::cluster::liveness::Liveness;
use planner::cluster::view::ClusterView;
use planner::ids::{PeerId, TaskId};
use planner::records::{DrainOrder, DrainReason, NodeDetails};
use planner::repair::action::RepairAction;
use planner::repair::guard::{Replacement, may_replace, may_restart};
use planner::repair::memory::ControllerMemory;
use planner::repair::plan_repairs;
use planner::repair::refusal::Refusal;
use planner::repair::settings::ControllerSettings;

use crate::repair::draining::leaving;
use crate::repair::guards::{
    FOUR, LONG, ONE, THREE, TWO, check, collection, dark, dead, ends, hold, live, resharding,
    shard, transfer, under_way, unhold, unread, unsure,
};

fn task(peer: PeerId) -> TaskId {
    TaskId(format!("t{peer}"))
}

fn details(view: &mut ClusterView, peer: PeerId) -> &mut NodeDetails {
    &mut view.peers.get_mut(&peer).unwrap().details
}

/// Four ready tasks outside ECS. Peers 1, 2 and 3 have both shards.
pub(crate) fn good() -> ClusterView {
    let mut view = crate::repair::guards::good();
    live(&mut view, THREE, Liveness::Alive);
    for (id, peer) in [(0, THREE), (1, TWO), (1, THREE)] {
        hold(&mut view, id, peer, true);
    }
    collection(&mut view).replication_factor = 3;
    view.desired_tasks = Some(4);
    for (id, peer) in &mut view.peers {
        (peer.task, peer.details.is_admitted_to_serve) = (Some(task(*id)), true);
    }
    view
}

#[test]
fn a_restart_is_refused_where_it_would_endanger_a_shard_or_the_quorum() {
    check(
        &good(),
        |view| may_restart(view, &task(TWO)).map(drop),
        vec![
            (
                |v| hold(v, 0, THREE, false),
                Refusal::ShardNeedsRepairFirst(shard(0)),
            ),
            (
                |v| live(v, ONE, unsure()),
                Refusal::ShardNeedsRepairFirst(shard(0)),
            ),
            (|v| ends(v, ONE), Refusal::ShardNeedsRepairFirst(shard(0))),
            (
                |v| {
                    collection(v).replication_factor = 1;
                    unhold(v, 1, ONE);
                    unhold(v, 1, THREE);
                },
                Refusal::LastReplica(shard(1)),
            ),
            (|v| live(v, FOUR, unsure()), Refusal::TooFewVoters),
            (
                |v| collection(v).transfers = vec![transfer(1, TWO, FOUR, LONG)],
                under_way(1, TWO, FOUR),
            ),
            (resharding, Refusal::CollectionBusy("c".into())),
            (unread, dark()),
            (|v| ends(v, TWO), Refusal::PeerUnavailableOrLeaving(TWO)),
            (|v| live(v, TWO, dead(LONG)), Refusal::NotAMember(task(TWO))),
        ],
    );
}

#[test]
fn a_hung_qdrant_may_be_restarted_even_with_the_last_replica() {
    let mut view = good();
    unhold(&mut view, 0, ONE);
    unhold(&mut view, 0, THREE);
    live(&mut view, TWO, Liveness::Hung { lasted: LONG });
    assert_eq!(may_restart(&view, &task(TWO)), Ok(2));
}

#[test]
fn one_task_is_replaced_at_a_time_and_only_in_a_complete_cluster() {
    let not_ready = |ready, desired| Refusal::TasksNotReady { ready, desired };
    check(
        &good(),
        |view| may_replace(view, &task(TWO)).map(drop),
        vec![
            (
                |v| details(v, ONE).wants_replacement = true,
                Refusal::OtherTaskDraining(task(ONE)),
            ),
            (|v| v.desired_tasks = Some(5), not_ready(4, 5)),
            (|v| live(v, FOUR, unsure()), not_ready(3, 4)),
            (
                |v| details(v, FOUR).is_admitted_to_serve = false,
                not_ready(3, 4),
            ),
            (
                |v| hold(v, 0, THREE, false),
                Refusal::ShardNeedsRepairFirst(shard(0)),
            ),
            (
                |v| {
                    v.peers.retain(|id, _| *id <= TWO);
                    v.desired_tasks = Some(2);
                },
                Refusal::TooFewTasksWouldRemain,
            ),
            (unread, dark()),
            (
                |v| live(v, TWO, unsure()),
                Refusal::PeerUnavailableOrLeaving(TWO),
            ),
        ],
    );
}

#[test]
fn replicas_are_moved_if_another_task_can_take_them() {
    let mut view = good();
    let plan = |view: &ClusterView| {
        let Replacement { moved, dropped } = may_replace(view, &task(TWO)).unwrap();
        (moved, dropped)
    };
    assert_eq!(plan(&view), (2, 0));
    view.peers.remove(&FOUR);
    view.desired_tasks = Some(3);
    assert_eq!(plan(&view), (0, 2));
}

#[test]
fn the_controller_drains_a_task_for_as_long_as_it_asks_for_it() {
    let mut view = good();
    details(&mut view, TWO).wants_replacement = true;
    let (settings, memory) = (ControllerSettings::default(), ControllerMemory::default());
    let first = |view: &ClusterView| plan_repairs(&settings, &memory, view).actions.remove(0);
    let order = DrainOrder {
        is_requested: true,
        ..leaving(TWO, DrainReason::StopsBeforeReplacement)
    };
    assert_eq!(first(&view).action, RepairAction::Drain(order.clone()));
    view.service.admission_and_drain.drain = Some(order.clone());
    view.peers.get_mut(&TWO).unwrap().draining = true;
    let end = RepairAction::EndDrain(order);
    assert_ne!(first(&view).action, end);
    details(&mut view, TWO).wants_replacement = false;
    assert_eq!(first(&view).action, end);
}
