//! Long random histories, to cover depths that exhaustive search cannot reach.

use anyhow::{anyhow, bail};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::writes::raft::Entry;
use crate::writes::rules::Setting;
use crate::writes::steps::Step;
use crate::writes::world::{World, Write};

/// The number of steps drawn per history. Most of them are not enabled and are skipped.
const LENGTH: usize = 800;

/// Runs the histories with these seeds. Returns how many acknowledged their write, or the first violation.
pub fn run(setting: Setting, seeds: std::ops::Range<u64>) -> anyhow::Result<u64> {
    let mut acknowledged = 0;
    for seed in seeds {
        let world = history(&setting, seed).map_err(|why| anyhow!("seed {seed}: {why}"))?;
        acknowledged += u64::from(world.write == Write::Acknowledged);
    }
    Ok(acknowledged)
}

fn history(setting: &Setting, seed: u64) -> anyhow::Result<World> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut world = World::new(setting);
    let mut taken = Vec::new();
    let mut possible = Vec::new();
    // Vary the fault rate, so that some histories have many failures and others many finished transfers.
    let fault_interval = rng.random_range(2..30);
    for _ in 0..LENGTH {
        possible.clear();
        world.steps(setting, &mut possible);
        let Some(step) = possible.choose(&mut rng) else {
            break;
        };
        if is_rare(*step) && !rng.random_ratio(1, fault_interval) {
            continue;
        }
        let Some(next) = world.after(setting, *step) else {
            continue;
        };
        taken.push(*step);
        world = next;
        if !world.acknowledged_write_is_present() {
            bail!("an acknowledged write is missing after {taken:#?}");
        }
    }
    match world.acknowledges_when_caught_up(setting) {
        true => Ok(world),
        false => Err(anyhow!("nothing is acknowledged after {taken:#?}")),
    }
}

fn is_rare(step: Step) -> bool {
    match step {
        Step::Restart(_) | Step::InstallRaftSnapshot(_) | Step::Send { .. } => true,
        Step::Commit(_, entry) => matches!(
            entry,
            Entry::Abort { .. } | Entry::Dead(_) | Entry::Drop(_) | Entry::Start(_)
        ),
        _ => false,
    }
}
