//! Repairs and rolling updates of large shards on Fargate's disks, beside backups that hold their sources' streams.

use std::collections::BTreeSet;
use std::time::Duration;

use planner::capacity::update_time::{disk_rate, update_time, update_too_slow};
use planner::ids::PeerId;
use planner::names::ShardRef;
use planner::repair::settings::ControllerSettings;

use crate::repair::promises;
use crate::repair::sim::{Sim, SimUpload, Task};

const GB: u64 = 1_000_000_000;
const ZONES: [&str; 3] = ["a", "b", "c"];
const MINUTE: Duration = Duration::from_secs(60);
const BACKUP_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// From ECS's decision until a new task asks to join.
const TASK_START: Duration = Duration::from_secs(120);

struct Cluster {
    sim: Sim,
    next_backup: Duration,
    /// The replicas that backups remember. Any other is read in full.
    remembered: BTreeSet<(ShardRef, PeerId)>,
}

impl Cluster {
    /// Three replicas of each shard, each on a task of its own.
    fn new(shards: usize, shard_bytes: u64, cpus: usize) -> Self {
        let mut sim = Sim::new(ControllerSettings::default());
        sim.round = Duration::from_secs(2);
        sim.transfer_time = Duration::from_secs(shard_bytes / disk_rate(cpus) + 4);
        let holders: Vec<Vec<PeerId>> = (0..shards)
            .map(|_| ZONES.map(|zone| sim.add_peer(Some(zone), None)).into())
            .collect();
        sim.collection("c", 3, &holders);
        sim.collections.get_mut(&"c".into()).unwrap().bytes = shard_bytes;
        (sim.wanted_tasks, sim.protects) = (Some(3 * shards), true);
        sim.form();
        let mut cluster = Self {
            sim,
            next_backup: MINUTE,
            remembered: BTreeSet::new(),
        };
        // The first backup has just begun.
        while cluster.sim.uploads.is_empty() {
            cluster.tick();
        }
        cluster
    }

    fn tick(&mut self) {
        if self.sim.now >= self.next_backup && self.sim.uploads.is_empty() {
            self.next_backup = self.sim.now + BACKUP_INTERVAL;
            self.begin_backup();
        }
        self.sim.tick();
        promises::hold(&self.sim).unwrap();
        let stopped = self
            .sim
            .peers
            .iter()
            .filter(|(_, it)| it.ending && it.task == Task::Up && it.stops_at <= self.sim.now);
        for peer in Vec::from_iter(stopped.map(|(peer, _)| *peer)) {
            self.sim.set_task(peer, Task::Dead);
        }
    }

    /// Chooses sources in the order of `backup::create::plan`.
    fn begin_backup(&mut self) {
        let sim = &mut self.sim;
        let (name, collection) = sim.collections.first_key_value().unwrap();
        for (shard, copies) in &collection.shards {
            let shard = ShardRef {
                collection: name.clone(),
                shard: *shard,
            };
            let usable = copies
                .iter()
                .filter(|(peer, copy)| copy.is_active() && sim.raft_works(**peer));
            let source = usable.map(|(peer, _)| *peer).min_by_key(|peer| {
                (
                    sim.peers[peer].leaving,
                    sim.backup_sources.get(&shard) != Some(peer),
                    sim.old().any(|old| old == *peer),
                )
            });
            let source = source.unwrap();
            let left = match self.remembered.insert((shard.clone(), source)) {
                true => sim.transfer_time,
                false => sim.transfer_time / 20,
            };
            sim.backup_sources.insert(shard.clone(), source);
            sim.uploads.insert(source, SimUpload { shard, left });
        }
    }

    fn lines(&self, with: &str) -> usize {
        self.sim.log.iter().filter(|it| it.contains(with)).count()
    }

    /// Runs `ecs` and the cluster until `is_done`, which must need exactly this many transfers. Returns the time taken.
    fn run(
        &mut self,
        transfers: usize,
        mut ecs: impl FnMut(&mut Sim),
        is_done: impl Fn(&Sim) -> bool,
    ) -> Duration {
        let began = self.sim.now;
        while !is_done(&self.sim) {
            ecs(&mut self.sim);
            self.tick();
            let log = || self.sim.log.join("\n");
            assert!(self.sim.now < 24 * 60 * MINUTE, "{}", log());
        }
        let log = self.sim.log.join("\n");
        assert_eq!(self.lines("times out") + self.lines("abort"), 0, "{log}");
        assert_eq!(self.lines("is Active on"), transfers, "{log}");
        self.sim.now - began
    }

    fn replace(&mut self, lost: &[PeerId]) -> Duration {
        let wanted = self.sim.peers.len();
        for peer in lost {
            let zone = self.sim.peers[peer].zone.clone().unwrap();
            self.sim.set_task(*peer, Task::Dead);
            self.sim.start_task(Some(&zone.0));
        }
        let is_done = |sim: &Sim| {
            let ready = sim
                .peers
                .values()
                .filter(|it| it.ready && it.task == Task::Up);
            ready.count() == wanted && sim.peers.len() == wanted
        };
        self.run(lost.len(), |_| {}, is_done)
    }

    /// ECS has room for one more task, and starts it in the zone that has the most old ones.
    fn update(&mut self) -> Duration {
        let tasks = self.sim.peers.len();
        self.sim.revision = "app:2".to_owned();
        self.sim.wanted_revision = Some("app:2".to_owned());
        let mut full_at = self.sim.now;
        let ecs = |sim: &mut Sim| {
            let running = sim.peers.values().filter(|it| it.task != Task::Dead);
            if running.count() + sim.outside.len() > tasks {
                full_at = sim.now;
            } else if sim.now < full_at + TASK_START {
                return;
            }
            let in_zone = |zone: &&str| {
                let old = sim.old().map(|peer| &sim.peers[&peer].zone);
                old.filter(|it| **it == Some((*zone).into())).count()
            };
            let zone = ZONES.into_iter().max_by_key(in_zone).unwrap();
            sim.deploy(zone, 1);
        };
        self.run(tasks, ecs, |sim| sim.old().next().is_none())
    }
}

/// Gigabytes of a shard, and the vCPUs of the tasks that would hold it.
const SIZES: [(u64, usize); 3] = [(1, 2), (50, 8), (250, 16)];

#[test]
fn a_lost_replica_is_copied_once_and_from_a_replica_that_no_backup_reads() {
    for (size, cpus) in SIZES {
        let mut cluster = Cluster::new(2, size * GB, cpus);
        let took = cluster.replace(&[PeerId(2)]);
        assert!(
            took < cluster.sim.transfer_time + 3 * MINUTE,
            "{size}: {took:?}"
        );
    }
}

#[test]
fn a_repair_waits_its_turn_while_a_backup_reads_the_last_replica() {
    for (size, cpus) in SIZES {
        let mut cluster = Cluster::new(2, size * GB, cpus);
        let took = cluster.replace(&[PeerId(2), PeerId(3)]);
        assert!(
            took < 3 * cluster.sim.transfer_time + 5 * MINUTE,
            "{size}: {took:?}"
        );
    }
}

#[test]
fn an_update_moves_each_replica_once_in_the_calculated_time() {
    for (size, cpus) in SIZES {
        let mut cluster = Cluster::new(2, size * GB, cpus);
        let took = cluster.update();
        let calculated = update_time(6 * size * GB, 6, cpus);
        assert!(took <= calculated, "{size}: {took:?} > {calculated:?}");
    }
}

#[test]
fn an_update_of_500_gigabytes_on_the_recommended_size_ends_within_two_hours() {
    let took = Cluster::new(5, 100 * GB, 16).update();
    assert!(took < 120 * MINUTE, "{took:?}");
}

#[test]
fn an_alarm_fires_while_an_update_still_ends_in_time() {
    let alarm = |size, is_raised| {
        let cluster = Cluster::new(2, size * GB, 2);
        update_too_slow(&cluster.sim.view(PeerId(1)), 2, is_raised).map(|it| it.message)
    };
    assert_eq!(alarm(90, false), None);
    assert!(alarm(90, true).is_some());
    assert_eq!(alarm(80, true), None);
    let text = alarm(95, false).unwrap();
    assert!(text.contains("about 144 minutes to move 530 GiB"), "{text}");
    assert!(Cluster::new(2, 95 * GB, 2).update() < 180 * MINUTE);
}
