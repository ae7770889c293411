//! Random sequences of crashes, recoveries, misleading observations and new collections, followed by a fault-free
//! period. No controller action may lose data, and the cluster must converge.

use std::fmt::Display;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::anyhow;
use planner::cluster::view::Pause;
use planner::ids::PeerId;
use planner::repair::settings::ControllerSettings;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::repair::promises;
use crate::repair::script::resting;
use crate::repair::show;
use crate::repair::sim::{GIB, MIB, Sabotage, Sim, Task};

/// The number of iterations with fault injection.
const FAULT_ITERATIONS: u32 = 60;
/// The number of fault-free iterations within which the cluster must converge.
const RECOVERY_ITERATIONS: u32 = 600;
/// The number of iterations without a transfer after which the replicas count as settled.
const QUIET_ITERATIONS: u32 = 30;

#[test]
#[ignore = "a long search, which the gate runs"]
fn seeded_schedules() {
    let count = crate::depth::schedules(100_000);
    let began = std::time::Instant::now();
    let rounds = run(count, Sabotage::None).unwrap_or_else(|why| panic!("{why}"));
    println!(
        "{count} schedules, {rounds} iterations in {:.1?}",
        began.elapsed()
    );
}

/// Validates the simulation: the invariants must catch a controller whose observations are deliberately wrong.
#[test]
fn injected_observation_bugs_are_detected() {
    for sabotage in [
        Sabotage::TransfersHidden,
        Sabotage::UnreadOmitted,
        Sabotage::DeadForADay,
        Sabotage::AllActive,
        Sabotage::DisksEmpty,
    ] {
        let found = run(100_000, sabotage).expect_err(&format!("{sabotage:?} was not detected"));
        let found = found.to_string();
        println!("{sabotage:?}: {}", found.lines().next().unwrap_or_default());
    }
}

/// Runs `count` schedules on all cores, and returns the total number of iterations or the first failure.
fn run(count: u64, sabotage: Sabotage) -> anyhow::Result<u64> {
    let (next, rounds) = (AtomicU64::new(0), AtomicU64::new(0));
    let failed = Mutex::new(None);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while failed.lock().unwrap().is_none() {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= count {
                        break;
                    }
                    match schedule(seed, sabotage) {
                        Ok(took) => drop(rounds.fetch_add(took, Ordering::Relaxed)),
                        Err(why) => *failed.lock().unwrap() = Some(anyhow!("seed {seed}: {why}")),
                    }
                }
            });
        }
    });
    match failed.into_inner().unwrap() {
        Some(why) => Err(why),
        None => Ok(rounds.into_inner()),
    }
}

/// `HEAL_SEED=n` replays a single schedule.
#[test]
fn one_schedule() {
    if let Some(seed) = std::env::var("HEAL_SEED").ok().and_then(|s| s.parse().ok()) {
        schedule(seed, Sabotage::None).unwrap_or_else(|why| panic!("{why}"));
    }
}

/// In this schedule, the source of a move is shutting down and cannot be probed, while a repair needs the same target.
#[test]
fn a_move_off_a_stopping_task_stays_urgent_after_a_failed_probe() {
    schedule(88_334, Sabotage::None).unwrap_or_else(|why| panic!("{why}"));
}

/// In this schedule, a new shard is Initializing on a task that has stopped and on one that is only frozen.
#[test]
fn a_new_shard_is_not_lost_while_a_frozen_task_may_return() {
    schedule(43_741, Sabotage::None).unwrap_or_else(|why| panic!("{why}"));
}

fn settings() -> ControllerSettings {
    let seconds = Duration::from_secs;
    ControllerSettings {
        dead_timeout: seconds(20),
        lost_replica_timeout: seconds(200),
        replacement_task_wait: seconds(60),
        unresponsive_grace_period: seconds(60),
        transfer_stall_timeout: seconds(100),
        resync_inactive_replica_after: seconds(60),
        action_visible_timeout: seconds(20),
        initial_backoff: seconds(10),
        max_backoff: seconds(80),
        ..ControllerSettings::default()
    }
}

fn schedule(seed: u64, sabotage: Sabotage) -> anyhow::Result<u64> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut sim = Sim::new(settings());
    sim.round = Duration::from_secs(5);
    sim.sabotage = sabotage;
    sim.transfer_time = Duration::from_secs(rng.random_range(1..30));
    sim.recovers = rng.random_ratio(3, 4);
    sim.writes = rng.random_ratio(3, 4);
    // These draw nothing, so that a regression's seed keeps its schedule.
    (sim.initializes, sim.reports_stops) = (seed % 2 == 1, seed % 4 < 2);
    let zones = rng.random_range(1..=4);
    if rng.random_ratio(1, 6) {
        (sim.disk, sim.noise) = (Some(disk_size(&mut rng)), 5);
    }
    let size = rng.random_range(1..=9);
    sim.wanted_tasks = rng.random_ratio(2, 3).then_some(size);
    sim.wanted_revision = Some(sim.revision.clone());
    let more = rng.random_range(1..=size);
    for _ in 0..size {
        join(&mut sim, &mut rng, zones);
    }
    if rng.random_ratio(2, 3) {
        sim.form();
        // Enable task protection only once the cluster has formed, because surplus tasks are not drained before that.
        sim.protects = rng.random_ratio(1, 2);
    }
    let fault_interval = rng.random_range(2..20);
    for _ in 0..FAULT_ITERATIONS {
        if rng.random_ratio(1, fault_interval) {
            fault(&mut sim, &mut rng, zones, size);
        }
        deploy(&mut sim, &mut rng, zones, more);
        step(&mut sim)?;
    }
    clear_faults(&mut sim, &mut rng, zones, size);
    if sim.disk.is_some() {
        settle_on_small_disks(&mut sim, &mut rng, zones, more)?;
    }
    for _ in 0..RECOVERY_ITERATIONS {
        deploy(&mut sim, &mut rng, zones, more);
        step(&mut sim)?;
        // The deployment continues until no old task is left, unless one holds a replica of a lost shard, which
        // requires operator action.
        let keeps = |peer: &PeerId| remains(&sim, *peer);
        let old = sim.old().any(|peer| !keeps(&peer)) && !sim.old().any(|peer| keeps(&peer));
        let rolling = sim.complete && sim.wanted_tasks.is_some() && old;
        if resting(&sim) && !rolling {
            promises::at_rest(&sim).map_err(|why| failure_report(&sim, why))?;
            promises::no_surplus(&sim).map_err(|why| failure_report(&sim, why))?;
            return Ok(sim.now.as_secs() / 5);
        }
    }
    Err(failure_report(&sim, "the cluster did not converge"))
}

/// A disk that holds only a few large shards.
fn disk_size(rng: &mut SmallRng) -> u64 {
    rng.random_range(2..12) * GIB
}

/// Checks that transfers come to an end while disks are full and sizes are noisy. Then lifts the limits, after which
/// nothing may stay blocked.
fn settle_on_small_disks(
    sim: &mut Sim,
    rng: &mut SmallRng,
    zones: u32,
    more: usize,
) -> anyhow::Result<()> {
    let mut quiet = 0;
    for _ in 0..RECOVERY_ITERATIONS {
        deploy(sim, rng, zones, more);
        step(sim)?;
        let idle = sim.collections.values().all(|it| it.transfers.is_empty());
        quiet = if idle { quiet + 1 } else { 0 };
        if quiet == QUIET_ITERATIONS {
            sim.log("the disks become unlimited");
            sim.disk = None;
            sim.peers.values_mut().for_each(|peer| peer.disk = None);
            return Ok(());
        }
    }
    Err(failure_report(sim, "replicas keep moving"))
}

/// Whether this peer holds a replica of a shard that is recorded as lost.
fn remains(sim: &Sim, peer: PeerId) -> bool {
    sim.losses.iter().any(|lost| {
        let collection = sim.collections.get(&lost.collection);
        let shard = collection.and_then(|collection| collection.shards.get(&lost.shard));
        shard.is_some_and(|holders| holders.contains_key(&peer))
    })
}

fn deploy(sim: &mut Sim, rng: &mut SmallRng, zones: u32, more: usize) {
    if sim.complete && rng.random_ratio(1, 2) {
        let zone = ["a", "b", "c", "d"][rng.random_range(0..zones) as usize];
        sim.deploy(zone, more);
    }
}

fn step(sim: &mut Sim) -> anyhow::Result<()> {
    // Tasks that received SIGTERM exit when their stop timeout expires.
    let ended: Vec<PeerId> = sim
        .peers
        .iter()
        .filter(|(_, p)| p.ending && p.task != Task::Dead && sim.now > p.stops_at)
        .map(|(id, _)| *id)
        .collect();
    for peer in ended {
        if !may_stop(sim, peer) {
            // Quorum loss is out of scope here, so give the task more time to hand over, and cancel the stop if it
            // cannot.
            let member = sim.peers.get_mut(&peer).unwrap();
            member.ending = sim.now < member.stops_at + Duration::from_secs(60);
            continue;
        }
        sim.set_task(peer, Task::Dead);
        sim.log(format!("task {peer} stops"));
    }
    // Resume a frozen task before its replicas could be declared lost.
    let (now, longest) = (sim.now, Duration::from_secs(150));
    let frozen =
        |p: &crate::repair::sim::SimPeer| p.task == Task::Frozen && now > p.silent_since + longest;
    let back: Vec<PeerId> = sim
        .peers
        .iter()
        .filter(|(_, p)| frozen(p))
        .map(|(id, _)| *id)
        .collect();
    for peer in back {
        sim.set_task(peer, Task::Up);
    }
    sim.tick();
    promises::hold(sim).map_err(|why| failure_report(sim, why))
}

pub fn failure_report(sim: &Sim, why: impl Display) -> anyhow::Error {
    let plan = sim.last.as_ref().map(show::plan).unwrap_or_default();
    anyhow!(
        "{why}\n{}\n{}{plan}",
        sim.log.join("\n"),
        show::cluster(sim)
    )
}

fn join(sim: &mut Sim, rng: &mut SmallRng, zones: u32) {
    let zone = ["a", "b", "c", "d"][rng.random_range(0..zones) as usize];
    let zone = (!rng.random_ratio(1, 20)).then_some(zone);
    if sim.complete {
        sim.start_task(zone);
        return;
    }
    let dead = sim.peers.values().filter(|p| p.task == Task::Dead);
    let addresses: Vec<u64> = dead.map(|p| p.address).collect();
    let address = addresses
        .choose(rng)
        .copied()
        .filter(|_| rng.random_ratio(1, 2));
    // Two running tasks never share an address.
    sim.add_peer(
        zone,
        address.filter(|a| {
            !sim.peers
                .values()
                .any(|p| p.address == *a && p.task != Task::Dead)
        }),
    );
}

fn fault(sim: &mut Sim, rng: &mut SmallRng, zones: u32, size: usize) {
    let peers: Vec<PeerId> = sim.peers.keys().copied().collect();
    let peer = *peers.choose(rng).unwrap();
    let alive = sim.peers.values().filter(|p| p.task != Task::Dead).count() + sim.outside.len();
    match rng.random_range(0..23) {
        0..=3 if may_stop(sim, peer) && sim.peers[&peer].task != Task::Dead => {
            sim.set_task(peer, Task::Dead);
            sim.log(format!("task {peer} dies"));
        }
        4 if may_stop(sim, peer) => disturb(sim, peer, Task::Frozen),
        5 if may_stop(sim, peer) => disturb(sim, peer, Task::Hung),
        6 => disturb(sim, peer, Task::Slow),
        7 | 8 => disturb(sim, peer, Task::Up),
        9..=11 if alive < size + 2 => {
            join(sim, rng, zones);
            sim.log("a task joins");
        }
        12 | 13 if sim.collections.len() < 3 => {
            let name = format!("c{}", sim.now.as_secs());
            let (shards, copies) = (rng.random_range(1..=4), rng.random_range(1..=3));
            sim.place(&name, shards, copies, rng.random_range(0..9));
            let target = sim.collections.get_mut(&name.as_str().into());
            target.unwrap().bytes = *[MIB, MIB, GIB, 3 * GIB].choose(rng).unwrap();
            sim.log(format!("collection {name}: {shards} shards x {copies}"));
        }
        14 => {
            let names: Vec<_> = sim.collections.keys().cloned().collect();
            if let Some(name) = names.choose(rng) {
                let target = sim.collections.get_mut(name).unwrap();
                match rng.random_range(0..4) {
                    0 => target.readable = !target.readable,
                    1 => target.resharding = !target.resharding,
                    2 => {
                        target.highest_earlier_factor = target.highest_factor();
                        target.factor = rng.random_range(1..=4);
                    }
                    _ => drop(sim.collections.remove(name)),
                }
            }
        }
        15 => sim.store = !sim.store,
        16 => sim.dns = !sim.dns,
        17 => sim.refuse = rng.random_range(0..4),
        18 => {
            let (requested_by, reason) = ("somebody".to_owned(), "a test".to_owned());
            sim.paused = match sim.paused {
                None => Some(Pause {
                    requested_by,
                    reason,
                }),
                Some(_) => None,
            };
        }
        19 => {
            let target = sim.peers.get_mut(&peer).unwrap();
            target.busy = rng.random_ratio(1, 2);
            match rng.random_range(0..3) {
                0 => target.unclear = target.unclear.is_none().then(|| "garbled".to_owned()),
                1 => target.heard_by = target.heard_by.is_none().then_some(PeerId(99)),
                _ => {
                    // Roll out a new revision, or roll back to the previous one.
                    let next = if sim.revision == "app:1" {
                        "app:2"
                    } else {
                        "app:1"
                    };
                    sim.disk = sim.disk.map(|_| disk_size(rng));
                    sim.revision = next.to_owned();
                    sim.wanted_revision = Some(next.to_owned());
                    sim.log(format!("{next} is rolled out"));
                }
            }
        }
        20 if may_stop(sim, peer) && sim.peers[&peer].task == Task::Up => {
            let stops_at = sim.now + Duration::from_secs(rng.random_range(0..90));
            let target = sim.peers.get_mut(&peer).unwrap();
            if !target.ending {
                (target.ending, target.stops_at) = (true, stops_at);
                sim.log(format!("task {peer} receives SIGTERM"));
            }
        }
        22 => drop(sim.outside.pop_first()),
        21 if rng.random_ratio(1, 4) => {
            let dead = sim.peers.iter().filter(|(_, p)| p.task == Task::Dead);
            let dead: Vec<PeerId> = dead.map(|(id, _)| *id).collect();
            if sim.leader.is_some_and(|leader| !dead.contains(&leader)) {
                sim.recover_quorum_without(&dead);
                sim.log(format!("a quorum recovery excludes {dead:?}"));
            }
        }
        _ => {}
    }
}

/// Changes the state of a running task. A dead task stays dead.
fn disturb(sim: &mut Sim, peer: PeerId, task: Task) {
    if sim.peers[&peer].task != Task::Dead && sim.peers[&peer].task != task {
        sim.set_task(peer, task);
        sim.log(format!("task {peer} is {task:?}"));
    }
}

/// Whether the other peers would keep a quorum without `peer`. Quorum recovery is not the repair planner's job.
fn may_stop(sim: &Sim, peer: PeerId) -> bool {
    let voters: Vec<_> = sim.peers.iter().filter(|(_, p)| p.voter).collect();
    let works = |id: &PeerId| *id != peer && sim.raft_works(*id);
    let working = voters.iter().filter(|(id, _)| works(id)).count();
    let complete = sim
        .peers
        .iter()
        .all(|(_, p)| p.voter || p.task == Task::Dead);
    complete && working * 2 > voters.len()
}

/// Clears all faults and replaces the dead tasks.
fn clear_faults(sim: &mut Sim, rng: &mut SmallRng, zones: u32, size: usize) {
    sim.log("all faults are cleared");
    (sim.store, sim.dns, sim.paused, sim.refuse) = (true, true, None, 0);
    for entry in sim.collections.values_mut() {
        (entry.readable, entry.resharding) = (true, false);
    }
    let peers: Vec<PeerId> = sim.peers.keys().copied().collect();
    for peer in peers {
        disturb(sim, peer, Task::Up);
        let entry = sim.peers.get_mut(&peer).unwrap();
        (entry.unclear, entry.heard_by) = (None, None);
    }
    let stays = |sim: &Sim| {
        sim.peers
            .values()
            .filter(|p| p.task == Task::Up && !p.leaving && !p.ending)
            .count()
            + sim.outside.len()
    };
    while stays(sim) < size {
        join(sim, rng, zones);
    }
}
