//! `bench-writes`: measures the write latency that our patches add, compared with unpatched Qdrant
//! (`QDRANT_BIN_PLAIN`).

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result};

use super::percentile;
use super::raw::Bench;
use crate::direct::{Direct, Weight};
use crate::report::figures::Spread;
use crate::tools::Qdrant;
use crate::world::Plan;

const NODES: usize = 3;
const WRITES: u64 = 1000;
const WEIGHT: Weight = Weight {
    dimensions: 64,
    payload: 0,
};

/// Alternates writes between two clusters, so that background load affects both equally.
///
/// # Errors
/// When a write fails.
pub(crate) async fn main(plan: &Plan, runs: usize) -> Result<ExitCode> {
    let plain = std::env::var("QDRANT_BIN_PLAIN")
        .context("set QDRANT_BIN_PLAIN to a Qdrant without our patches")?;
    let plain = Qdrant::choose(Some(&plain), &std::env::temp_dir())?;
    let direct = Direct::new()?;
    let mut clusters = [Bench::new(&plan.qdrant, 1)?, Bench::new(&plain, 1)?];
    for cluster in &mut clusters {
        let first = cluster.form(NODES).await?.to_string();
        direct.create(&first, "c", WEIGHT, 1, NODES).await?;
    }
    let mut ratios = [(50, Vec::new()), (99, Vec::new())];
    for _ in 0..runs {
        let mut took = [Vec::new(), Vec::new()];
        for (id, node) in (0..WRITES).zip((0..NODES).cycle()) {
            for (cluster, took) in clusters.iter().zip(&mut took) {
                let host = cluster.hosts().swap_remove(node);
                let begun = Instant::now();
                direct.write(&host, "c", id, WEIGHT).await?;
                took.push(begun.elapsed().as_secs_f64() * 1000.0);
            }
        }
        took.iter_mut()
            .for_each(|took| took.sort_by(f64::total_cmp));
        for (percent, ratios) in &mut ratios {
            let [patched, plain] = took.each_ref().map(|took| percentile(took, *percent));
            let (patched, plain) = patched.zip(plain).context("writes")?;
            println!("p{percent}: {patched:.2} ms with our patches, {plain:.2} ms without");
            ratios.push(patched / plain);
        }
    }
    for (percent, ratios) in ratios {
        let Spread {
            min, median, max, ..
        } = Spread::of(ratios).context("runs")?;
        println!("ratio of p{percent}: median {median:.3}, from {min:.3} to {max:.3}");
    }
    Ok(ExitCode::SUCCESS)
}
