//! The preconditions for draining a task, and the allowed targets for its replicas.

use std::assert_matches;

use planner::cluster::liveness::Liveness;
use planner::cluster::view::{ClusterView, Replica, Shard};
use planner::ids::{PeerId, TaskId};
use planner::names::ShardId;
use planner::records::{
    Admission, AdmissionKind, DesiredServiceState, DrainOrder, DrainReason, EcsDeploymentIds,
    ScaleInProtectionState,
};
use planner::repair::action::RepairAction;
use planner::repair::memory::ControllerMemory;
use planner::repair::peer_capacity::Resource;
use planner::repair::plan_repairs;
use planner::repair::refusal::Refusal;
use planner::repair::settings::ControllerSettings;
use planner::repair::shortage::{CapacityShortage, WorkAwaitingCapacity};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::repair::guards::{
    Change, FOUR, LONG, ONE, THREE, TWO, check, collection, copy, dark, dead, disk, hold, live,
    may, resharding, shard, transfer, under_way, unhold, unread, unsure,
};
use crate::repair::properties::complete;
use crate::repair::sim::{GIB, MIB};

const FIVE: PeerId = PeerId(5);

fn task(peer: PeerId) -> TaskId {
    TaskId(format!("t{peer}"))
}

/// Five ready peers with a desired count of four, and `c/0` and `c/1` on peers 1 and 2. Peer 2 runs an old revision.
fn good() -> ClusterView {
    let mut view = crate::repair::guards::good();
    hold(&mut view, 1, TWO, true);
    let like = view.peers[&FOUR].clone();
    view.peers.insert(THREE, like.clone());
    view.peers.insert(FIVE, like);
    view.service.desired_revision = Some("app:2".to_owned());
    view.service.is_desired_count_from_ecs = true;
    view.desired_tasks = Some(4);
    for (id, peer) in &mut view.peers {
        peer.task = Some(task(*id));
        peer.details.revision = Some("app:2".to_owned());
        peer.details.is_admitted_to_serve = true;
    }
    details(&mut view, TWO).revision = Some("app:1".to_owned());
    view
}

fn details(view: &mut ClusterView, peer: PeerId) -> &mut planner::records::NodeDetails {
    &mut view.peers.get_mut(&peer).unwrap().details
}

pub fn leaving(peer: PeerId, why: DrainReason) -> DrainOrder {
    DrainOrder {
        task: task(peer),
        peer,
        why,
        is_drained: false,
        is_requested: false,
    }
}

fn drain_peer_two(view: &ClusterView) -> Result<(), Refusal> {
    may(
        view,
        RepairAction::Drain(leaving(TWO, DrainReason::OutdatedDeployment)),
    )
}

#[test]
fn an_outdated_task_is_drained_only_from_a_healthy_idle_cluster() {
    let changes: Vec<Change> = vec![
        (unread, dark()),
        (resharding, Refusal::CollectionBusy("c".into())),
        (
            |v| {
                let way = transfer(0, ONE, FOUR, LONG);
                collection(v).transfers.push(way);
            },
            under_way(0, ONE, FOUR),
        ),
        (
            |v| unhold(v, 1, ONE),
            Refusal::ShardNeedsRepairFirst(shard(1)),
        ),
        (
            |v| hold(v, 1, ONE, false),
            Refusal::ShardNeedsRepairFirst(shard(1)),
        ),
        // A task that is shutting down does not count, and neither do its replicas.
        (
            |v| details(v, ONE).is_stopping = true,
            Refusal::NoReasonToDrain,
        ),
        (
            |v| {
                details(v, ONE).is_stopping = true;
                v.desired_tasks = Some(3);
            },
            Refusal::ShardNeedsRepairFirst(shard(0)),
        ),
        (
            full_disks,
            Refusal::RemainingPeersLackCapacity(
                TWO,
                CapacityShortage {
                    blocked_work: WorkAwaitingCapacity::Drain,
                    resource: Resource::Disk,
                    first_blocked_shard: shard(0),
                    blocked_replica_count: 2,
                    missing_bytes: 2 * GIB,
                },
            ),
        ),
        (
            |v| v.service.admission_and_drain_error = Some("timed out".to_owned()),
            Refusal::AdmissionAndDrainUnreadable("timed out".to_owned()),
        ),
        (
            |v| v.service.admission_and_drain.drain = Some(leaving(FOUR, DrainReason::SurplusTask)),
            Refusal::OtherTaskDraining(task(FOUR)),
        ),
        // The target revision or desired count is unknown, or gives no reason to drain this task.
        (
            |v| v.service.desired_revision = None,
            Refusal::NoReasonToDrain,
        ),
        (
            |v| details(v, TWO).revision = None,
            Refusal::NoReasonToDrain,
        ),
        (
            |v| details(v, TWO).revision = Some("app:2".to_owned()),
            Refusal::NoReasonToDrain,
        ),
        (|v| v.desired_tasks = None, Refusal::NoReasonToDrain),
        (|v| v.desired_tasks = Some(5), Refusal::NoReasonToDrain),
        // The peer belongs to another task, or is unreachable.
        (
            |v| v.peers.get_mut(&TWO).unwrap().task = Some(task(FOUR)),
            Refusal::TargetIneligible(TWO),
        ),
        (|v| live(v, TWO, unsure()), Refusal::TargetIneligible(TWO)),
        (|v| drop(v.peers.remove(&TWO)), Refusal::NoSuchPeer(TWO)),
        (
            |v| {
                v.desired_tasks = Some(2);
                live(v, THREE, unsure());
                live(v, FOUR, unsure());
            },
            Refusal::TooFewVoters,
        ),
    ];
    check(&good(), drain_peer_two, changes);
}

fn full_disks(view: &mut ClusterView) {
    for peer in [THREE, FOUR, FIVE] {
        disk(view, peer, 2 * GIB);
    }
}

/// A peer that hangs forever must not block other drains once its replicas have been replaced.
#[test]
fn a_replica_on_an_unresponsive_peer_does_not_block_a_drain_once_replaced() {
    let mut view = good();
    hold(&mut view, 0, FIVE, true);
    live(&mut view, FIVE, unsure());
    view.desired_tasks = Some(4);
    assert_eq!(drain_peer_two(&view), Ok(()));
    unhold(&mut view, 0, ONE);
    assert_eq!(
        drain_peer_two(&view),
        Err(Refusal::ShardNeedsRepairFirst(shard(0)))
    );
}

/// If ECS has no capacity for a new task, an old one is drained first, unless that would leave only one replica or
/// one task.
#[test]
fn a_task_is_drained_before_its_replacement_starts_when_ecs_has_no_capacity() {
    let blocked = |view: &ClusterView| {
        let leaving = leaving(TWO, DrainReason::StopsBeforeReplacement);
        may(view, RepairAction::Drain(leaving))
    };
    let mut view = good();
    for peer in [FOUR, FIVE] {
        view.peers.remove(&peer);
    }
    for id in [0, 1] {
        hold(&mut view, id, THREE, true);
    }
    collection(&mut view).replication_factor = 3;
    view.desired_tasks = Some(3);
    view.service.ecs_cannot_start_task = true;
    check(
        &view,
        blocked,
        vec![
            (
                |v| v.service.ecs_cannot_start_task = false,
                Refusal::NoReasonToDrain,
            ),
            (
                |v| details(v, TWO).revision = Some("app:2".to_owned()),
                Refusal::NoReasonToDrain,
            ),
            // Only two of four replicas would remain.
            (
                |v| collection(v).replication_factor = 4,
                Refusal::NoReasonToDrain,
            ),
            (
                |v| unhold(v, 0, ONE),
                Refusal::ShardNeedsRepairFirst(shard(0)),
            ),
        ],
    );
    // A rejected protection request also indicates a blocked deployment, but does not guarantee a replacement task.
    // There must then be enough remaining tasks for the replication factor.
    view.service.ecs_cannot_start_task = false;
    details(&mut view, TWO).scale_in_protection = Some(ScaleInProtectionState::DeploymentBlocked);
    assert_eq!(blocked(&view), Err(Refusal::NoReasonToDrain));
    collection(&mut view).replication_factor = 2;
    assert_eq!(blocked(&view), Ok(()));
    // With two tasks and two replicas, only one replica would remain.
    view.peers.remove(&THREE);
    for id in [0, 1] {
        unhold(&mut view, id, THREE);
    }
    collection(&mut view).replication_factor = 2;
    assert_eq!(blocked(&view), Err(Refusal::NoReasonToDrain));
}

/// Peer 2 is protected and due to be drained; peers 4 and 5 could take its replicas.
fn protected() -> ClusterView {
    let mut view = good();
    for peer in [ONE, TWO, FOUR, FIVE] {
        details(&mut view, peer).scale_in_protection = Some(ScaleInProtectionState::Active);
    }
    view.peers.remove(&THREE);
    view.desired_tasks = Some(3);
    view
}

#[test]
fn draining_a_protected_task_requires_protected_replicas() {
    let both = |view: &mut ClusterView, protection| {
        details(view, FOUR).scale_in_protection = protection;
        details(view, FIVE).scale_in_protection = protection;
    };
    let mut view = protected();
    assert_eq!(drain_peer_two(&view), Ok(()));
    // ECS protects at most the desired count of tasks. An unprotected task may therefore take one replica of a shard,
    // as long as all other replicas are on protected tasks.
    for protection in [
        None,
        Some(ScaleInProtectionState::Off),
        Some(ScaleInProtectionState::DeploymentBlocked),
    ] {
        both(&mut view, protection);
        assert_eq!(drain_peer_two(&view), Ok(()));
    }
    details(&mut view, ONE).scale_in_protection = Some(ScaleInProtectionState::DeploymentBlocked);
    assert_eq!(
        drain_peer_two(&view),
        Err(Refusal::TargetsLackTaskProtection)
    );
    // If the source is unprotected too, any target is allowed.
    details(&mut view, TWO).scale_in_protection = Some(ScaleInProtectionState::RequestFailed);
    assert_eq!(drain_peer_two(&view), Ok(()));
}

#[test]
fn a_move_off_a_protected_task_follows_the_same_rule_as_its_drain() {
    let mut view = protected();
    view.peers.get_mut(&TWO).unwrap().draining = true;
    let shift = |view: &ClusterView| {
        may(
            view,
            RepairAction::MoveReplica {
                shard: shard(0),
                from: TWO,
                to: FOUR,
            },
        )
    };
    check(
        &view,
        shift,
        vec![(
            |v| {
                details(v, FOUR).scale_in_protection =
                    Some(ScaleInProtectionState::DeploymentBlocked);
                details(v, ONE).scale_in_protection = Some(ScaleInProtectionState::RequestFailed);
            },
            Refusal::TargetsLackTaskProtection,
        )],
    );
    details(&mut view, FOUR).scale_in_protection = Some(ScaleInProtectionState::DeploymentBlocked);
    assert_eq!(shift(&view), Ok(()));
}

#[test]
fn ecs_may_stop_a_task_once_it_has_no_replicas() {
    let order = leaving(FOUR, DrainReason::SurplusTask);
    let mut view = good();
    view.service.admission_and_drain.drain = Some(order.clone());
    view.peers.get_mut(&FOUR).unwrap().draining = true;
    check(
        &view,
        |view| {
            let is_drained = true;
            may(
                view,
                RepairAction::LetEcsStop(DrainOrder {
                    is_drained,
                    ..order.clone()
                }),
            )
        },
        vec![
            (unread, dark()),
            (resharding, Refusal::CollectionBusy("c".into())),
            (|v| hold(v, 0, FOUR, false), Refusal::HoldsReplicas(FOUR, 1)),
            (
                |v| {
                    let way = transfer(0, ONE, FOUR, LONG);
                    collection(v).transfers.push(way);
                },
                under_way(0, ONE, FOUR),
            ),
            (
                |v| v.service.admission_and_drain_error = Some("timed out".to_owned()),
                Refusal::AdmissionAndDrainUnreadable("timed out".to_owned()),
            ),
            (
                |v| v.service.admission_and_drain.drain = None,
                Refusal::NotDraining(FOUR),
            ),
            (
                |v| {
                    v.service.admission_and_drain.drain =
                        Some(leaving(FIVE, DrainReason::SurplusTask))
                },
                Refusal::NotDraining(FOUR),
            ),
        ],
    );
}

/// The desired count from ECS may be several seconds out of date.
#[test]
fn a_surplus_must_persist_before_a_task_is_drained() {
    let mut view = good();
    details(&mut view, TWO).revision = Some("app:2".to_owned());
    view.service.reached_initial_size = true;
    let settings = ControllerSettings::default();
    let mut memory = ControllerMemory::default();
    let go = |memory: &ControllerMemory, view: &ClusterView| {
        let plan = plan_repairs(&settings, memory, view);
        let mut actions = plan.actions.into_iter();
        actions.any(|planned| matches!(planned.action, RepairAction::Drain(_)))
    };
    let half = settings.surplus_task_drain_delay / 2;
    for (wanted, expected) in [
        (4, false),
        (4, false),
        (5, false),
        (4, false),
        (4, false),
        (4, true),
    ] {
        view.desired_tasks = Some(wanted);
        memory.observe(&settings, half, &view);
        assert_eq!(go(&memory, &view), expected, "{memory:?}");
    }
}

/// Five tasks of one revision, created in the order of their ids, with a desired count of four.
fn one_revision() -> ClusterView {
    let mut view = good();
    view.service.reached_initial_size = true;
    for (id, peer) in &mut view.peers {
        peer.details.revision = Some("app:2".to_owned());
        peer.details.task_created_unix_ms = Some(id.0);
        peer.zone = None;
    }
    view
}

fn next_drain(memory: &mut ControllerMemory, view: &ClusterView) -> DrainOrder {
    let settings = ControllerSettings::default();
    for _ in 0..2 {
        memory.observe(&settings, settings.max_backoff, view);
    }
    let mut actions = plan_repairs(&settings, memory, view).actions.into_iter();
    let order = actions.find_map(|planned| match planned.action {
        RepairAction::Drain(order) => Some(order),
        _ => None,
    });
    order.unwrap()
}

#[test]
fn a_deployment_of_the_same_revision_replaces_the_tasks_of_other_deployments() {
    let mut view = one_revision();
    let next = |view: &ClusterView| next_drain(&mut ControllerMemory::default(), view);
    assert_eq!(next(&view), leaving(FIVE, DrainReason::SurplusTask));
    for (id, peer) in &mut view.peers {
        let deployments = EcsDeploymentIds {
            primary: "new".to_owned(),
            own: if *id == FIVE { "new" } else { "old" }.to_owned(),
        };
        peer.details.desired_service = Some(DesiredServiceState {
            revision: "app:2".to_owned(),
            task_count: 4,
            is_blocked_by_maximum_percent: false,
            keeps_unready_tasks: false,
            deployments: Some(deployments),
        });
    }
    view.service.primary_deployment_id = Some("new".to_owned());
    assert_eq!(next(&view), leaving(FOUR, DrainReason::OutdatedDeployment));
    let newcomer = RepairAction::Drain(leaving(FIVE, DrainReason::OutdatedDeployment));
    assert_eq!(may(&view, newcomer), Err(Refusal::NoReasonToDrain));
    // A rollback makes the earlier deployment primary again.
    view.service.primary_deployment_id = Some("old".to_owned());
    assert_eq!(next(&view), leaving(FIVE, DrainReason::OutdatedDeployment));
}

#[test]
fn other_tasks_are_drained_oldest_first_after_ecs_keeps_a_drained_one() {
    let (settings, mut memory) = (ControllerSettings::default(), ControllerMemory::default());
    let view = one_revision();
    let mut drained = Vec::new();
    for _ in 0..6 {
        let mut order = next_drain(&mut memory, &view);
        drained.push(order.peer.0);
        order.is_drained = true;
        let mut waiting = view.clone();
        waiting.service.admission_and_drain.drain = Some(order.clone());
        for _ in 0..2 {
            memory.observe(&settings, settings.drained_task_stop_timeout, &waiting);
        }
        memory.record_requested(&settings, RepairAction::EndDrain(order));
    }
    // The controller runs on peer 1.
    assert_eq!(drained, [5, 2, 3, 4, 1, 5]);
}

/// When all tasks run the same revision, ECS stops any unprotected task as soon as the number of healthy tasks exceeds
/// the desired count.
#[test]
fn an_extra_task_becomes_ready_only_after_another_is_drained() {
    let mut view = protected();
    details(&mut view, TWO).revision = Some("app:2".to_owned());
    details(&mut view, FIVE).is_admitted_to_serve = false;
    let serve = |view: &ClusterView| {
        let (kind, task) = (AdmissionKind::Serve, task(FIVE));
        may(view, RepairAction::Admit(Admission { kind, task }))
    };
    let mut spared = leaving(FOUR, DrainReason::SurplusTask);
    spared.is_drained = true;
    view.service.admission_and_drain.drain = Some(spared);
    check(
        &view,
        serve,
        vec![
            (
                |v| v.service.admission_and_drain.drain = None,
                Refusal::EcsWouldStopTaskOnceReady(task(FIVE)),
            ),
            (
                |v| {
                    v.service.admission_and_drain.drain =
                        Some(leaving(FOUR, DrainReason::SurplusTask))
                },
                Refusal::EcsWouldStopTaskOnceReady(task(FIVE)),
            ),
            (
                |v| {
                    details(v, FIVE).scale_in_protection =
                        Some(ScaleInProtectionState::DeploymentBlocked)
                },
                Refusal::EcsWouldStopTaskOnceReady(task(FIVE)),
            ),
            (
                |v| v.desired_tasks = Some(2),
                Refusal::TooManyReadyTasks {
                    ready: 3,
                    desired: 2,
                },
            ),
        ],
    );
    // The new task need not wait in three cases: beside an unreachable task, which it may replace; during a
    // deployment, where ECS stops an old task; and without task protection, where only readiness controls the pace of
    // the update.
    view.service.admission_and_drain.drain = None;
    live(&mut view, FOUR, unsure());
    assert_eq!(serve(&view), Ok(()));
    live(&mut view, FOUR, Liveness::Alive);
    details(&mut view, TWO).revision = Some("app:1".to_owned());
    assert_eq!(serve(&view), Ok(()));
    details(&mut view, TWO).revision = Some("app:2".to_owned());
    for peer in [ONE, TWO, FOUR, FIVE] {
        details(&mut view, peer).scale_in_protection = Some(ScaleInProtectionState::RequestFailed);
    }
    assert_eq!(serve(&view), Ok(()));
}

/// ECS stops an old task for each healthy one above the desired count, whatever the leader's probes say.
#[test]
fn a_ready_task_counts_until_it_is_dead() {
    let serve = |three: Liveness, has_responded: bool| {
        let mut view = good();
        view.desired_tasks = Some(3);
        details(&mut view, FIVE).is_admitted_to_serve = false;
        live(&mut view, THREE, three);
        if !has_responded {
            let three = view.peers.get_mut(&THREE).unwrap();
            (three.task, three.details) = (None, Default::default());
        }
        let (kind, task) = (AdmissionKind::Serve, task(FIVE));
        may(&view, RepairAction::Admit(Admission { kind, task }))
    };
    let too_many = Err(Refusal::TooManyReadyTasks {
        ready: 4,
        desired: 3,
    });
    assert_eq!(serve(Liveness::Hung { lasted: LONG }, true), too_many);
    assert_eq!(serve(unsure(), true), too_many);
    assert_eq!(serve(unsure(), false), too_many);
    assert_eq!(serve(dead(LONG), true), Ok(()));
    assert_eq!(serve(dead(LONG), false), Ok(()));
}

/// A shard's last healthy replica may only move to a protected task, except in a single-task service, where there is no
/// such task.
#[test]
fn a_last_replica_moves_only_to_a_protected_task() {
    let mut view = protected();
    for peer in [FOUR, FIVE] {
        details(&mut view, peer).scale_in_protection =
            Some(ScaleInProtectionState::DeploymentBlocked);
    }
    assert_eq!(drain_peer_two(&view), Ok(()));
    for id in [0, 1] {
        unhold(&mut view, id, ONE);
    }
    collection(&mut view).replication_factor = 1;
    // Peer 1 is protected and empty, so peer 2 may be drained, but its replica may not move to peer 4.
    assert_eq!(drain_peer_two(&view), Ok(()));
    view.peers.get_mut(&TWO).unwrap().draining = true;
    let shift = |view: &ClusterView, to: PeerId| {
        let (shard, from) = (shard(0), TWO);
        may(view, RepairAction::MoveReplica { shard, from, to })
    };
    assert_eq!(shift(&view, FOUR), Err(Refusal::TargetsLackTaskProtection));
    assert_eq!(shift(&view, ONE), Ok(()));
    // A replica does not count if it is not Active or its peer is unreachable.
    hold(&mut view, 0, ONE, false);
    assert_eq!(shift(&view, FOUR), Err(Refusal::TargetsLackTaskProtection));
    hold(&mut view, 0, ONE, true);
    assert_eq!(shift(&view, FOUR), Ok(()));
    live(&mut view, ONE, unsure());
    assert_eq!(shift(&view, FOUR), Err(Refusal::TargetsLackTaskProtection));
    view.desired_tasks = Some(1);
    assert_eq!(shift(&view, FOUR), Ok(()));
}

#[test]
fn the_order_of_a_drained_task_ends_as_soon_as_the_task_is_gone() {
    for (released, gone) in [(true, true), (true, false), (false, true)] {
        let mut order = leaving(FOUR, DrainReason::SurplusTask);
        order.is_drained = released;
        let mut view = one_revision();
        view.service.admission_and_drain.drain = Some(order.clone());
        view.peers.retain(|id, _| !gone || *id != FOUR);
        let ends = planned(&view).contains(&RepairAction::EndDrain(order));
        assert_eq!(ends, released && gone, "released: {released}, gone: {gone}");
    }
}

#[test]
fn a_drained_task_that_receives_replicas_is_protected_again() {
    let mut drained_order = leaving(FOUR, DrainReason::SurplusTask);
    drained_order.is_drained = true;
    let mut view = good();
    view.service.admission_and_drain.drain = Some(drained_order);
    view.service.reached_initial_size = true;
    view.peers.get_mut(&FOUR).unwrap().draining = true;
    hold(&mut view, 0, FOUR, true);
    details(&mut view, TWO).revision = Some("app:2".to_owned());
    let again = || RepairAction::ReprotectDrainedTask(leaving(FOUR, DrainReason::SurplusTask));
    let planned = plan_repairs(
        &ControllerSettings::default(),
        &ControllerMemory::default(),
        &view,
    );
    assert_eq!(
        planned.actions.first().map(|p| p.action.clone()),
        Some(again())
    );
    check(
        &view,
        |view| may(view, again()),
        vec![
            (|v| unhold(v, 0, FOUR), Refusal::NotFound),
            (
                |v| v.service.admission_and_drain.drain = None,
                Refusal::NotDraining(FOUR),
            ),
            (
                |v| {
                    v.service.admission_and_drain.drain =
                        Some(leaving(FOUR, DrainReason::SurplusTask))
                },
                Refusal::NotFound,
            ),
        ],
    );
}

/// If ECS stops a task before its drain has finished, its replica of a shard may be dropped if the shard has another.
#[test]
fn a_task_stopped_during_its_drain_drops_replicas_that_exist_elsewhere() {
    let mut view = good();
    view.peers.get_mut(&TWO).unwrap().draining = true;
    let drop = RepairAction::DropReplica {
        shard: shard(0),
        peer: TWO,
    };
    assert_eq!(
        may(&view, drop.clone()),
        Err(Refusal::WouldUnderReplicate(shard(0)))
    );
    details(&mut view, TWO).is_stopping = true;
    assert_eq!(may(&view, drop), Ok(()));
}

/// In a single-task service, ECS stops the old task as soon as the new one is ready, so any replicas still on the old
/// task would be lost.
#[test]
fn a_single_tasks_replacement_becomes_ready_only_after_the_old_task_is_drained() {
    let mut view = good();
    view.desired_tasks = Some(1);
    view.peers.retain(|peer, _| [TWO, FIVE].contains(peer));
    for id in [0, 1] {
        unhold(&mut view, id, ONE);
    }
    details(&mut view, FIVE).is_admitted_to_serve = false;
    let serve = |view: &ClusterView| {
        let (kind, task) = (AdmissionKind::Serve, task(FIVE));
        may(view, RepairAction::Admit(Admission { kind, task }))
    };
    assert_eq!(serve(&view), Err(Refusal::HoldsReplicas(TWO, 2)));
    for id in [0, 1] {
        unhold(&mut view, id, TWO);
        hold(&mut view, id, FIVE, true);
    }
    assert_eq!(serve(&view), Ok(()));
}

/// Peers 1 to 4 are outdated and have disks of 20 GiB. Peer 5 runs the target revision on a disk of the given size.
fn update_to(size: u64) -> ClusterView {
    let mut view = good();
    for peer in [ONE, TWO, THREE, FOUR] {
        details(&mut view, peer).revision = Some("app:1".to_owned());
        disk(&mut view, peer, 18 * GIB);
    }
    let resources = &mut details(&mut view, FIVE).resources;
    (resources.disk_size, resources.disk_free) = (Some(size), Some(size));
    view
}

#[test]
fn an_update_to_smaller_tasks_needs_room_for_all_replicas_on_the_new_tasks() {
    assert_eq!(drain_peer_two(&update_to(3 * GIB)), Ok(()));
    // Either replica would fit alone, and both would fit on the outdated peers.
    let Err(Refusal::RemainingPeersLackCapacity(TWO, shortage)) =
        drain_peer_two(&update_to(2 * GIB))
    else {
        panic!("the drain must be refused");
    };
    assert_eq!(
        (shortage.first_blocked_shard, shortage.blocked_replica_count),
        (shard(1), 1)
    );
    assert_eq!(shortage.missing_bytes, 2 * GIB / 20 * 2);

    let mut view = update_to(20 * GIB);
    for (peer, limit) in [(TWO, 8 * GIB), (FIVE, GIB)] {
        let resources = &mut details(&mut view, peer).resources;
        (resources.memory_limit, resources.memory_used) = (Some(limit), Some(0));
    }
    assert_eq!(drain_peer_two(&view), Ok(()));
    for shard in collection(&mut view).shards.values_mut() {
        (shard.replicas.values_mut()).for_each(|it| it.estimated_memory_bytes = Some(GIB / 2));
    }
    let refusal = drain_peer_two(&view);
    let short = |it: &CapacityShortage| it.resource == Resource::Memory;
    assert_matches!(&refusal, Err(Refusal::RemainingPeersLackCapacity(_, it)) if short(it));
}

/// An old task was stopped to make room for its successor, which then turned out to be too small.
#[test]
fn a_rollback_drains_a_small_task_although_the_replicas_that_did_not_fit_are_missing() {
    let mut view = good();
    unhold(&mut view, 0, TWO);
    unhold(&mut view, 1, TWO);
    hold(&mut view, 1, THREE, true);
    assert_eq!(
        drain_peer_two(&view),
        Err(Refusal::ShardNeedsRepairFirst(shard(0)))
    );
    for peer in [TWO, THREE, FOUR, FIVE] {
        disk(&mut view, peer, GIB);
    }
    assert_eq!(drain_peer_two(&view), Ok(()));
    // A task that holds such a shard stays.
    unhold(&mut view, 0, ONE);
    hold(&mut view, 0, TWO, true);
    disk(&mut view, ONE, GIB);
    assert_eq!(
        drain_peer_two(&view),
        Err(Refusal::ShardNeedsRepairFirst(shard(0)))
    );
}

/// ECS would stop an old task for each new ready one, until the shard has no replica left.
#[test]
fn an_update_of_unprotected_tasks_halts_if_a_replica_does_not_fit_a_task_of_the_same_size() {
    let mut view = update_to(20 * GIB);
    details(&mut view, FIVE).is_admitted_to_serve = false;
    for peer in view.peers.values_mut() {
        peer.details.scale_in_protection = None;
    }
    let (kind, task) = (AdmissionKind::Serve, task(FIVE));
    let serve = RepairAction::Admit(Admission { kind, task });
    assert_eq!(may(&view, serve.clone()), Ok(()));
    resize(&mut view, Some(19 * GIB));
    let refusal = may(&view, serve);
    assert_matches!(refusal, Err(Refusal::RemainingPeersLackCapacity(..)));
}

#[test]
fn a_replica_beyond_the_replication_factor_must_fit_too() {
    let mut view = good();
    collection(&mut view).replication_factor = 1;
    assert_eq!(drain_peer_two(&view), Ok(()));
    full_disks(&mut view);
    assert_matches!(
        drain_peer_two(&view),
        Err(Refusal::RemainingPeersLackCapacity(..))
    );
}

pub fn resize(view: &mut ClusterView, bytes: Option<u64>) {
    for shard in collection(view).shards.values_mut() {
        (shard.replicas.values_mut()).for_each(|it| it.disk_bytes = bytes);
    }
}

/// Peers 1 to 3 are outdated and over the reserve. The larger peer 5 already holds both shards, so every drain needs
/// room on an outdated peer.
fn update_of_full_tasks(bytes: Option<u64>) -> ClusterView {
    let mut view = update_to(100 * GIB);
    view.peers.remove(&FOUR);
    (collection(&mut view).replication_factor, view.desired_tasks) = (3, Some(3));
    unhold(&mut view, 1, TWO);
    for (id, peer) in [(0, FIVE), (1, FIVE), (1, THREE)] {
        hold(&mut view, id, peer, true);
    }
    for peer in [ONE, TWO, THREE] {
        disk(&mut view, peer, GIB);
    }
    resize(&mut view, bytes);
    view
}

#[test]
fn a_drain_waives_the_reserve_for_negligible_replicas_that_fit() {
    let refused = |result| matches!(result, Err(Refusal::RemainingPeersLackCapacity(..)));
    let mut view = update_of_full_tasks(Some(MIB));
    assert_eq!(drain_peer_two(&view), Ok(()));
    view.service.admission_and_drain.drain = Some(leaving(TWO, DrainReason::OutdatedDeployment));
    view.peers.get_mut(&TWO).unwrap().draining = true;
    let (shard, from, to) = (shard(0), TWO, THREE);
    assert_eq!(
        planned(&view),
        [RepairAction::MoveReplica { shard, from, to }]
    );

    let mut view = update_of_full_tasks(Some(MIB));
    disk(&mut view, THREE, MIB);
    assert!(refused(drain_peer_two(&view)));
    assert!(refused(drain_peer_two(&update_of_full_tasks(None))));

    // Replicas that are negligible alone are not negligible together.
    let mut view = update_of_full_tasks(Some(150 * MIB));
    assert_eq!(drain_peer_two(&view), Ok(()));
    unhold(&mut view, 1, THREE);
    hold(&mut view, 1, TWO, true);
    resize(&mut view, Some(150 * MIB));
    assert!(refused(drain_peer_two(&view)));
}

fn planned(view: &ClusterView) -> Vec<RepairAction> {
    let (settings, memory) = (ControllerSettings::default(), ControllerMemory::default());
    let actions = plan_repairs(&settings, &memory, view).actions;
    actions.into_iter().map(|it| it.action).collect()
}

/// Random shard sizes, zones and free space, so that the preferred target is often the wrong one.
#[test]
fn an_accepted_drain_finishes_on_tight_disks() {
    let mut accepted = 0;
    for seed in 0..3000 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut view = good();
        for peer in [ONE, THREE, FOUR, FIVE] {
            let zone = ["a", "b", "c"][rng.random_range(0..3)];
            view.peers.get_mut(&peer).unwrap().zone = Some(zone.into());
            disk(&mut view, peer, rng.random_range(2..9) * GIB);
        }
        for id in 0..4 {
            let other = [ONE, THREE, FOUR, FIVE][rng.random_range(0..4)];
            let replica = Replica {
                disk_bytes: Some(rng.random_range(1..6) * GIB),
                ..copy(true)
            };
            let replicas = [(TWO, replica.clone()), (other, replica)].into();
            let shards = &mut collection(&mut view).shards;
            shards.insert(
                ShardId(id),
                Shard {
                    key: None,
                    replicas,
                },
            );
        }
        if drain_peer_two(&view).is_err() {
            continue;
        }
        accepted += 1;
        let order = leaving(TWO, DrainReason::OutdatedDeployment);
        view.service.admission_and_drain.drain = Some(order);
        view.peers.get_mut(&TWO).unwrap().draining = true;
        for _ in 0..4 {
            let actions = planned(&view);
            let [action @ RepairAction::MoveReplica { from: TWO, .. }] = &actions[..] else {
                panic!("seed {seed}: one move is expected, not {actions:?}");
            };
            complete(&mut view, action);
        }
        let released = matches!(planned(&view)[..], [RepairAction::LetEcsStop(_)]);
        assert!(released, "seed {seed}");
    }
    assert!(accepted > 500, "{accepted}");
}

#[test]
fn a_drain_keeps_the_room_it_needs_while_an_arrived_replica_is_not_measured() {
    let mut view = good();
    view.peers.get_mut(&TWO).unwrap().draining = true;
    view.service.admission_and_drain.drain = Some(leaving(TWO, DrainReason::OutdatedDeployment));
    // Each disk keeps a reserve of 2 GiB. Shard 1 can only go to peer 5, which has room for one shard.
    for (peer, free) in [(ONE, 0), (THREE, 0), (FOUR, 6 * GIB), (FIVE, 5 * GIB)] {
        disk(&mut view, peer, free);
    }
    let shards = [(3, [ONE, TWO]), (2, [FOUR, TWO]), (4, [ONE, FOUR])];
    for (id, (gib, holders)) in (0..).zip(shards) {
        let replica = |peer| Replica {
            disk_bytes: ((id, peer) != (2, FOUR)).then_some(gib * GIB),
            ..copy(true)
        };
        let replicas = holders.map(|peer| (peer, replica(peer))).into();
        let shards = &mut collection(&mut view).shards;
        shards.insert(
            ShardId(id),
            Shard {
                key: None,
                replicas,
            },
        );
    }
    let (shard, from, to) = (shard(0), TWO, FIVE);
    let strands = RepairAction::MoveReplica { shard, from, to };
    assert_eq!(may(&view, strands.clone()), Ok(()));
    assert!(!planned(&view).contains(&strands));
}

/// The runbook's procedure for `repair_stuck`.
#[test]
fn stopping_an_old_task_resumes_an_update_in_which_no_task_can_be_drained() {
    let mut view = update_of_full_tasks(Some(5 * GIB));
    view.service.reached_initial_size = true;
    for peer in [ONE, TWO, THREE] {
        let drain = RepairAction::Drain(leaving(peer, DrainReason::OutdatedDeployment));
        assert_matches!(
            may(&view, drain),
            Err(Refusal::RemainingPeersLackCapacity(..))
        );
    }
    let mut replacement = view.peers[&FIVE].clone();
    replacement.task = Some(task(FOUR));
    view.peers.insert(FOUR, replacement);
    view.peers.remove(&TWO);
    unhold(&mut view, 0, TWO);
    let [repair] = &planned(&view)[..] else {
        panic!("one repair is expected");
    };
    assert_matches!(repair, RepairAction::Replicate { to: FOUR, .. });
    complete(&mut view, repair);
    resize(&mut view, Some(5 * GIB));
    assert_eq!(
        next_drain(&mut ControllerMemory::default(), &view).peer,
        THREE
    );
}
