//! Quorum recoveries whose survivors rejoin at random times, or never, while the controller already repairs. Every shard
//! must end with as many replicas as its collection asks for, and no more.

use std::time::Duration;

use anyhow::{anyhow, bail};
use planner::ids::PeerId;
use planner::repair::settings::ControllerSettings;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use crate::repair::promises;
use crate::repair::schedules::failure_report;
use crate::repair::script::resting;
use crate::repair::sim::{Sabotage, Sim};

const RECOVERIES: u64 = 300;
/// The number of iterations after the last rejoin within which the cluster must converge.
const RECOVERY_ITERATIONS: u32 = 1000;

#[test]
fn no_replica_is_left_over_after_survivors_rejoin() {
    run(Sabotage::None).unwrap_or_else(|why| panic!("{why}"));
}

#[test]
fn ignoring_the_replicas_of_absent_survivors_is_detected() {
    let found = run(Sabotage::OnlyMembersCounted).unwrap_err().to_string();
    assert!(found.contains("keeps a surplus replica"), "{found}");
}

fn run(sabotage: Sabotage) -> anyhow::Result<()> {
    (0..RECOVERIES).try_for_each(|seed| {
        let mut sim = Sim::new(ControllerSettings::default());
        sim.sabotage = sabotage;
        recover(&mut sim, &mut SmallRng::seed_from_u64(seed))
            .map_err(|why| failure_report(&sim, format!("seed {seed}: {why}")))
    })
}

fn recover(sim: &mut Sim, rng: &mut SmallRng) -> anyhow::Result<()> {
    sim.round = Duration::from_secs(5);
    sim.transfer_time = Duration::from_secs(rng.random_range(1..20));
    (sim.writes, sim.recovers) = (rng.random(), rng.random());
    let size = rng.random_range(3..=6);
    for zone in ["a", "b", "c"].into_iter().cycle().take(size) {
        sim.add_peer(Some(zone), None);
    }
    sim.form();
    advance(sim, 3)?;
    let factor = rng.random_range(2..=3);
    sim.place("c", rng.random_range(1..=3), factor, 0);

    let mut absent = Vec::from_iter(sim.peers.clone());
    absent.retain(|(peer, _)| Some(*peer) != sim.leader);
    absent.shuffle(rng);
    let peers: Vec<PeerId> = absent.iter().map(|(peer, _)| *peer).collect();
    sim.recover_quorum_without(&peers);
    sim.survivors.extend(peers);
    // With at most one survivor missing, every shard keeps a replica.
    for (peer, member) in absent.into_iter().skip(rng.random_range(0..=1)) {
        advance(sim, rng.random_range(0..20))?;
        sim.log(format!("peer {peer} rejoins"));
        sim.unlisted.remove(&peer);
        sim.peers.insert(peer, member);
    }
    for _ in 0..RECOVERY_ITERATIONS {
        advance(sim, 1)?;
        let holders = sim.collections.values().flat_map(|it| it.shards.values());
        let awaits_survivor = holders
            .flatten()
            .any(|(peer, _)| sim.unlisted.contains_key(peer));
        if resting(sim) && !awaits_survivor {
            let kept = promises::at_rest(sim).and_then(|()| promises::no_surplus(sim));
            return kept.map_err(|why| anyhow!("{why}"));
        }
    }
    bail!("the cluster did not converge")
}

fn advance(sim: &mut Sim, iterations: u32) -> anyhow::Result<()> {
    (0..iterations).try_for_each(|_| {
        sim.tick();
        promises::hold(sim).map_err(|why| anyhow!("{why}"))
    })
}
