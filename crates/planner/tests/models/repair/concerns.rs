//! The alarms that the controller raises when it cannot repair a problem by itself.

use std::time::Duration;

use planner::cluster::liveness::{DeathEvidence, Liveness};
use planner::cluster::view::{ClusterView, Pause};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId, ShardRef};
use planner::observed::Observed;
use planner::repair::action::RepairAction;
use planner::repair::alarms::{AlarmSubject, RepairAlarm, RepairAlarmTracker};
use planner::repair::memory::ControllerMemory;
use planner::repair::settings::ControllerSettings;
use planner::repair::{RepairPlan, plan_repairs};

use crate::repair::sim::{Sim, Task};

const ROUND: Duration = Duration::from_secs(1);

/// Three peers in three zones, each with a replica of `c/0`.
fn three() -> Sim {
    let mut sim = Sim::new(ControllerSettings::default());
    for zone in ["a", "b", "c"] {
        sim.add_peer(Some(zone), None);
    }
    (0..3).for_each(|_| drop(sim.tick()));
    sim.collection("c", 3, &[vec![PeerId(1), PeerId(2), PeerId(3)]]);
    sim.wanted_tasks = Some(3);
    sim
}

fn shard() -> ShardRef {
    ShardRef {
        collection: "c".into(),
        shard: ShardId(0),
    }
}

struct Monitor {
    concerns: RepairAlarmTracker,
    memory: ControllerMemory,
}

impl Monitor {
    fn new() -> Self {
        Self {
            concerns: RepairAlarmTracker::default(),
            memory: ControllerMemory::default(),
        }
    }

    /// Observes the simulated cluster for this many seconds and returns the resulting alarms.
    fn see(&mut self, sim: &Sim, seconds: u64) -> Vec<RepairAlarm> {
        self.see_view(&sim.settings, &sim.view(PeerId(1)), seconds)
    }

    fn see_view(
        &mut self,
        settings: &ControllerSettings,
        view: &ClusterView,
        seconds: u64,
    ) -> Vec<RepairAlarm> {
        for _ in 0..seconds {
            self.memory.observe(settings, ROUND, view);
            let plan: RepairPlan = plan_repairs(settings, &self.memory, view);
            self.concerns
                .observe(settings, ROUND, view, &self.memory, &[&plan]);
        }
        self.concerns.alarms(settings)
    }
}

#[test]
fn a_healthy_cluster_raises_no_alarm() {
    assert_eq!(Monitor::new().see(&three(), 10_000), []);
}

#[test]
fn a_new_task_at_the_address_of_a_dead_last_replica_raises_an_alarm() {
    let mut sim = three();
    sim.collection("d", 1, &[vec![PeerId(3)]]);
    let mut view = sim.view(PeerId(1));
    // Hide collection `c`, or the plan would first drop the dead peer's replica of it.
    if let Observed::Known(all) = &mut view.collections {
        all.remove(&CollectionName::from("c"));
    }
    for (witness, raised) in [
        (DeathEvidence::NotInDns, false),
        (DeathEvidence::AddressTakenByOtherTask, true),
    ] {
        view.peers.get_mut(&PeerId(3)).unwrap().liveness = Liveness::Dead {
            witnesses: [witness].into(),
            lasted: Duration::from_secs(60),
        };
        let grace_period = sim.settings.unresponsive_grace_period.as_secs();
        let alarms = Monitor::new().see_view(&sim.settings, &view, grace_period + 1);
        let occupied = RepairAlarm::NewTaskHasDeadPeerAddress(PeerId(3));
        assert_eq!(alarms.contains(&occupied), raised, "{witness}: {alarms:?}");
    }
}

#[test]
fn an_unreachable_peer_not_confirmed_dead_raises_an_alarm_until_it_returns() {
    let mut sim = three();
    let mut monitor = Monitor::new();
    sim.peers.get_mut(&PeerId(3)).unwrap().task = Task::Slow;
    (0..60).for_each(|_| drop(sim.tick()));
    let long = sim.settings.lost_replica_timeout.as_secs() * 2;
    assert_eq!(monitor.see(&sim, long - 60), []);
    let stuck = RepairAlarm::BlockedTooLong(AlarmSubject::Peer(PeerId(3)));
    assert!(monitor.see(&sim, 120).contains(&stuck));

    sim.peers.get_mut(&PeerId(3)).unwrap().task = Task::Up;
    (0..3).for_each(|_| drop(sim.tick()));
    assert_eq!(monitor.see(&sim, 11), []);
}

#[test]
fn a_short_lost_copy_timeout_raises_no_alarm_within_a_peers_grace_period() {
    let mut sim = three();
    sim.settings.lost_replica_timeout = Duration::from_secs(30);
    sim.peers.get_mut(&PeerId(3)).unwrap().task = Task::Slow;
    (0..60).for_each(|_| drop(sim.tick()));
    let mut monitor = Monitor::new();
    let grace_period = sim.settings.unresponsive_grace_period.as_secs();
    assert_eq!(monitor.see(&sim, grace_period + 10), []);
    let stuck = RepairAlarm::BlockedTooLong(AlarmSubject::Peer(PeerId(3)));
    assert!(monitor.see(&sim, grace_period).contains(&stuck));
}

#[test]
fn no_stuck_alarm_is_raised_while_paused() {
    let mut sim = three();
    sim.peers.get_mut(&PeerId(3)).unwrap().task = Task::Slow;
    (0..60).for_each(|_| drop(sim.tick()));
    sim.paused = Some(Pause {
        requested_by: "on call".to_owned(),
        reason: "investigating the peer".to_owned(),
    });
    assert_eq!(Monitor::new().see(&sim, 10_000), []);
}

#[test]
fn only_the_transfer_itself_is_reported_as_stuck_while_it_makes_progress() {
    let mut sim = three();
    sim.collection("d", 3, &[vec![PeerId(1), PeerId(2)]]);
    let shard = ShardRef {
        collection: "d".into(),
        shard: ShardId(0),
    };
    let (from, to) = (PeerId(1), PeerId(3));
    let action = RepairAction::Replicate {
        shard: shard.clone(),
        from,
        to,
    };
    sim.request(&action).unwrap();
    let mut monitor = Monitor::new();
    let hour = sim.settings.lost_replica_timeout.as_secs() * 4;
    assert_eq!(monitor.see(&sim, hour), []);
    let long = RepairAlarm::BlockedTooLong(AlarmSubject::Transfer { shard, from, to });
    assert_eq!(monitor.see(&sim, 1), [long]);
}

#[test]
fn an_unreadable_cluster_raises_an_alarm_after_the_grace_period() {
    let sim = three();
    let mut monitor = Monitor::new();
    monitor.see(&sim, 1);
    for _ in 0..sim.settings.unresponsive_grace_period.as_secs() {
        assert_eq!(monitor.concerns.alarms(&sim.settings), []);
        monitor.concerns.observe_unreadable_cluster(ROUND);
    }
    assert_eq!(
        monitor.concerns.alarms(&sim.settings),
        [RepairAlarm::ClusterUnreadable]
    );
    let long = sim.settings.unseen_task_timeout.as_secs() + 1;
    assert_eq!(monitor.see(&sim, long), []);
}

#[test]
fn a_failure_that_takes_longer_than_the_maximum_backoff_still_counts() {
    let mut sim = three();
    sim.collection("d", 3, &[vec![PeerId(1), PeerId(2)]]);
    let action = RepairAction::Replicate {
        shard: ShardRef {
            collection: "d".into(),
            shard: ShardId(0),
        },
        from: PeerId(1),
        to: PeerId(3),
    };
    let mut memory = ControllerMemory::default();
    for failures in 1..=3 {
        memory.record_requested(&sim.settings, action.clone());
        sim.request(&action).unwrap();
        // The transfer runs for twenty minutes, then ends without creating a replica.
        let under_way = sim.view(PeerId(1));
        for _ in 0..1200 {
            memory.observe(&sim.settings, ROUND, &under_way);
        }
        let collection = sim.collections.get_mut(&"d".into()).unwrap();
        collection.transfers.clear();
        collection
            .shards
            .get_mut(&ShardId(0))
            .unwrap()
            .remove(&PeerId(3));
        memory.observe(&sim.settings, ROUND, &sim.view(PeerId(1)));
        assert_eq!(memory.backoff_of(&action).unwrap().count, failures);
    }
}

#[test]
fn an_unavailable_shard_raises_an_alarm_after_the_grace_period() {
    let mut sim = three();
    sim.collection("lone", 1, &[vec![PeerId(3)]]);
    sim.peers.get_mut(&PeerId(3)).unwrap().task = Task::Slow;
    (0..60).for_each(|_| drop(sim.tick()));
    let mut monitor = Monitor::new();
    let grace_period = sim.settings.unresponsive_grace_period.as_secs();
    assert_eq!(monitor.see(&sim, grace_period), []);
    let lone = ShardRef {
        collection: "lone".into(),
        shard: ShardId(0),
    };
    assert_eq!(
        monitor.see(&sim, 1),
        [RepairAlarm::ShardUnavailable(lone.clone())]
    );
    // A recorded loss raises its alarm immediately and replaces the alarm for the unavailable shard.
    sim.losses.insert(lone.clone());
    assert_eq!(monitor.see(&sim, 1), [RepairAlarm::ShardLost(lone)]);
}

#[test]
fn six_consecutive_failures_raise_an_alarm() {
    let mut sim = three();
    let collection = sim.collections.get_mut(&shard().collection).unwrap();
    let copies = collection.shards.get_mut(&shard().shard).unwrap();
    copies.remove(&PeerId(3));
    let mut monitor = Monitor::new();
    for failures in 1..=6 {
        monitor.see(&sim, 600);
        let view = sim.view(PeerId(1));
        for from in [PeerId(1), PeerId(2)] {
            let action = RepairAction::Replicate {
                shard: shard(),
                from,
                to: PeerId(3),
            };
            monitor.memory.record_failure(&sim.settings, &action);
        }
        let plan = plan_repairs(&sim.settings, &monitor.memory, &view);
        let Monitor { concerns, memory } = &mut monitor;
        concerns.observe(&sim.settings, ROUND, &view, memory, &[&plan]);
        let raised = monitor.concerns.alarms(&sim.settings);
        let fails = RepairAlarm::RequestsKeepFailing(AlarmSubject::Shard(shard()));
        assert_eq!(
            raised.contains(&fails),
            failures >= 6,
            "{failures}: {raised:?}"
        );
    }
}
