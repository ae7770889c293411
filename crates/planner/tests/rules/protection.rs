//! Tests when a task requests ECS scale-in protection and when it releases it, and when it has itself stopped.

use std::collections::BTreeMap;
use std::net::IpAddr;

use planner::ids::{GenerationId, PeerId};
use planner::observation::{Disk, Dns, Observation, Probe, QdrantProcess};
use planner::observed::Observed;
use planner::records::{
    AdmissionAndDrain, DataLabel, DesiredServiceState, DrainOrder, DrainReason, FORMAT,
    NodeDetails, NodeReport, NodeState, RejoinAfterQuorumRecovery, Stage,
};
use planner::shutdown::drained_task::{StopRefusal, may_stop_drained_task};
use planner::shutdown::protection::{
    DesiredProtection, NoProtectionReason, ProtectionReason, desired_protection,
};

const EMPTY: DesiredProtection = DesiredProtection::Unprotect(NoProtectionReason::EmptyDisk);
const PEER: DesiredProtection = DesiredProtection::Protect(ProtectionReason::HoldsPeerData);
const NONE_WANTED: DesiredProtection =
    DesiredProtection::Unprotect(NoProtectionReason::DesiredCountIsZero);

fn seen(membership_stage: Option<Stage>, has_joined_raft: bool) -> Observation {
    let generation = GenerationId {
        number: 1,
        claim_token: "t".into(),
    };
    let label = membership_stage.map(|membership_stage| DataLabel {
        membership_stage,
        ..DataLabel::bootstrapping("s".into(), generation, None, false)
    });
    Observation {
        disk: Disk {
            peer_id: label.as_ref().map(|_| PeerId(7)),
            label,
            has_joined_raft,
            ..Disk::EMPTY
        },
        store: Observed::Unknown("not read".to_owned()),
        dns: Dns::NotConfigured,
        probes: BTreeMap::new(),
        qdrant_process: QdrantProcess::Running(Observed::Unknown("loading".to_owned())),
        stopped_tasks: Default::default(),
        crash_loop_last_exit: None,
    }
}

#[test]
fn a_rejoining_survivor_is_protected_before_raft_admits_it() {
    let mut going_over = seen(Some(Stage::Joining), false);
    let asks = |seen: &Observation| desired_protection(&"task-1".into(), "vectors", seen, None);
    assert_eq!(asks(&going_over), EMPTY);
    if let Some(label) = &mut going_over.disk.label {
        label.pending_rejoin = Some(RejoinAfterQuorumRecovery {
            departed_voters: [PeerId(8)].into(),
            old_generation_commit_index: None,
        });
    }
    assert_eq!(asks(&going_over), PEER);
}

fn member() -> Observation {
    seen(Some(Stage::Member), true)
}

fn ask(seen: &Observation) -> DesiredProtection {
    desired_protection(&"us".into(), "vectors", seen, None)
}

fn wants(task_count: u32) -> DesiredServiceState {
    DesiredServiceState {
        revision: "qdrant:1".to_owned(),
        task_count,
        is_blocked_by_maximum_percent: false,
        keeps_unready_tasks: false,
        deployments: None,
    }
}

/// Adds another task at this address, with its node report and its view of the controller's drain orders.
fn report_from(
    seen: &mut Observation,
    at: u8,
    desired_service: Option<DesiredServiceState>,
    orders: Option<AdmissionAndDrain>,
) {
    let report = NodeReport {
        format: FORMAT,
        service: "vectors".to_owned(),
        store_id: None,
        task: "other".into(),
        state: NodeState::Member,
        generation: None,
        has_quarantined_data: false,
        peer_uri: String::new(),
        is_leader: true,
        is_membership_verified: true,
        raft_peers: Default::default(),
        peer_id: None,
        is_serving: true,
        zone: None,
        reachable_peers: Default::default(),
        is_fully_replicated: false,
        running_backup: None,
        details: NodeDetails {
            desired_service,
            ..NodeDetails::default()
        },
    };
    let probe = Probe::Reported {
        report: Box::new(report),
        cluster_identity: None,
        orders,
    };
    seen.probes.insert(IpAddr::from([10, 0, 0, at]), probe);
}

fn leaving(task: &str, peer: u64, is_drained: bool) -> Option<AdmissionAndDrain> {
    Some(AdmissionAndDrain {
        format: FORMAT,
        admission: None,
        drain: Some(DrainOrder {
            task: task.into(),
            peer: PeerId(peer),
            why: DrainReason::SurplusTask,
            is_drained,
            is_requested: false,
        }),
    })
}

#[test]
fn a_peer_is_protected_and_an_empty_task_is_not() {
    assert_eq!(ask(&seen(None, false)), EMPTY);
    // A task is not protected while its claim or join has not yet made it a peer.
    assert_eq!(ask(&seen(Some(Stage::Founding), false)), EMPTY);
    assert_eq!(ask(&seen(Some(Stage::Joining), false)), EMPTY);
    assert_eq!(ask(&seen(Some(Stage::Joining), true)), PEER);
    assert_eq!(ask(&member()), PEER);
    let mut quarantined = seen(None, false);
    quarantined.disk.has_quarantined_data = true;
    assert_eq!(
        ask(&quarantined),
        DesiredProtection::Protect(ProtectionReason::QuarantinedData)
    );
}

#[test]
fn a_drained_task_is_not_protected_although_its_qdrant_keeps_serving() {
    let mut released = member();
    report_from(&mut released, 1, None, leaving("us", 7, true));
    assert_eq!(
        ask(&released),
        DesiredProtection::Unprotect(NoProtectionReason::Drained)
    );
    for (task, peer, done) in [("us", 7, false), ("other", 7, true), ("us", 8, true)] {
        report_from(&mut released, 1, None, leaving(task, peer, done));
        assert_eq!(ask(&released), PEER, "{task} {peer} {done}");
    }
}

#[test]
fn a_desired_count_of_zero_ends_protection_unless_a_task_disagrees() {
    let told = |seen: &Observation, tasks| {
        desired_protection(&"us".into(), "vectors", seen, Some(&wants(tasks)))
    };
    let mut seen = member();
    assert_eq!(told(&seen, 0), NONE_WANTED);
    assert_eq!(told(&seen, 6), PEER);
    report_from(&mut seen, 1, None, None);
    assert_eq!(ask(&seen), PEER, "no task knows the desired count");
    report_from(&mut seen, 2, Some(wants(0)), None);
    assert_eq!(
        ask(&seen),
        NONE_WANTED,
        "another task knows the desired count"
    );
    assert_eq!(told(&seen, 3), PEER, "they contradict each other");
    report_from(&mut seen, 3, Some(wants(3)), None);
    assert_eq!(told(&seen, 0), PEER, "they contradict each other");
    let Some(Probe::Reported { report, .. }) = seen.probes.get_mut(&IpAddr::from([10, 0, 0, 3]))
    else {
        panic!("the task is reachable");
    };
    report.service = "another".to_owned();
    assert_eq!(told(&seen, 0), NONE_WANTED, "another service is ignored");
}

/// What a drained task knows when it would ask ECS to stop it.
struct Drained {
    seen: Observation,
    service: Option<DesiredServiceState>,
    replicas: Observed<usize>,
}

impl Drained {
    /// Three tasks are desired, and three others are ready.
    fn new(why: DrainReason) -> Self {
        let mut orders = leaving("us", 7, true).unwrap();
        orders.drain.as_mut().unwrap().why = why;
        let mut drained = Self {
            seen: member(),
            service: Some(wants(3)),
            replicas: Observed::Known(0),
        };
        let generation = drained.seen.disk.label.clone().unwrap().generation;
        for at in 1..=3 {
            report_from(
                &mut drained.seen,
                at,
                None,
                (at == 1).then(|| orders.clone()),
            );
            drained.other(at).generation = Some(generation.clone());
            drained.other(at).details.is_admitted_to_serve = true;
        }
        drained
    }

    fn other(&mut self, at: u8) -> &mut NodeReport {
        match self.seen.probes.get_mut(&IpAddr::from([10, 0, 0, at])) {
            Some(Probe::Reported { report, .. }) => report,
            other => panic!("{other:?}"),
        }
    }

    fn may_stop(&self) -> Result<(), StopRefusal> {
        let settings = crate::handover::settings();
        may_stop_drained_task(&settings, &self.seen, self.service.as_ref(), &self.replicas)
    }
}

#[test]
fn a_task_has_itself_stopped_only_if_it_is_drained_empty_and_not_needed() {
    let after = |change: fn(&mut Drained)| {
        let mut drained = Drained::new(DrainReason::OutdatedDeployment);
        change(&mut drained);
        drained.may_stop()
    };
    assert_eq!(after(|_| {}), Ok(()));
    let not_drained: [fn(&mut Drained); 4] = [
        |task| report_from(&mut task.seen, 1, None, None),
        |task| report_from(&mut task.seen, 1, None, leaving("us", 7, false)),
        |task| report_from(&mut task.seen, 1, None, leaving("other", 8, true)),
        |task| task.other(1).is_membership_verified = false,
    ];
    for change in not_drained {
        assert_eq!(after(change), Err(StopRefusal::NotDrained));
    }
    assert_eq!(
        after(|task| task.seen.disk.has_quarantined_data = true),
        Err(StopRefusal::QuarantinedData)
    );
    assert_eq!(
        after(|task| task.replicas = Observed::Known(1)),
        Err(StopRefusal::HoldsReplicas(1))
    );
    assert_eq!(
        after(|task| task.replicas = Observed::Unknown("timeout".to_owned())),
        Err(StopRefusal::ReplicasUnknown("timeout".to_owned()))
    );
    assert_eq!(
        after(|task| task.service = None),
        Err(StopRefusal::DesiredCountUnknown)
    );
    let one_short: [fn(&mut Drained); 5] = [
        |task| task.other(3).details.is_admitted_to_serve = false,
        |task| task.other(3).details.is_stopping = true,
        |task| task.other(3).is_serving = false,
        |task| task.other(3).generation = None,
        |task| drop(task.seen.probes.pop_last()),
    ];
    for change in one_short {
        assert_eq!(
            after(change),
            Err(StopRefusal::TooFewReadyTasks {
                ready: 2,
                required: 3
            })
        );
    }
}

#[test]
fn only_a_task_that_makes_room_for_its_replacement_leaves_the_service_one_short() {
    for (why, desired, may_stop) in [
        (DrainReason::StopsBeforeReplacement, 4, true),
        (DrainReason::StopsBeforeReplacement, 5, false),
        (DrainReason::SurplusTask, 3, true),
        (DrainReason::SurplusTask, 4, false),
    ] {
        let mut drained = Drained::new(why);
        drained.service = Some(wants(desired));
        assert_eq!(drained.may_stop().is_ok(), may_stop, "{why} {desired}");
    }
}
