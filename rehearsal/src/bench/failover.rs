//! `bench-failover`: measures the latency of a write sent just after its shard's first replica (the one that orders
//! writes) has failed.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;

use super::raw::Bench;
use crate::direct::{Direct, Weight};
use crate::report::figures::Spread;
use crate::world::Plan;

const NODES: usize = 3;
/// The entrypoint's default Raft tick period, which determines how long an election takes.
const TICK_MS: u64 = 50;
const WEIGHT: Weight = Weight {
    dimensions: 64,
    payload: 0,
};

/// Prints the write latency in seconds for each kind of failure. Each run uses a new cluster.
///
/// # Errors
/// When a write fails.
pub(crate) async fn main(plan: &Plan, runs: usize) -> Result<ExitCode> {
    for (role, leads) in [("a follower", false), ("the leader", true)] {
        for (fault, signal) in [("killed", Signal::SIGKILL), ("frozen", Signal::SIGSTOP)] {
            let mut seconds = Vec::new();
            for _ in 0..runs {
                seconds.push(measure(plan, leads, signal).await?);
            }
            let Spread {
                min, median, max, ..
            } = Spread::of(seconds).context("no runs")?;
            println!("on {role}, {fault}: median {median:.2} s, from {min:.2} to {max:.2}");
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn measure(plan: &Plan, leads: bool, signal: Signal) -> Result<f64> {
    // The highest peer id orders the writes to shard 0 of `c`, and the node that bootstraps becomes the Raft leader.
    let (peer_ids, first) = match leads {
        true => ([3, 2, 1], 0),
        false => ([1, 2, 3], 2),
    };
    let mut cluster = Bench::new(&plan.qdrant, 1)?;
    let env = |id: u64| {
        let tick = (
            "QDRANT__CLUSTER__CONSENSUS__TICK_PERIOD_MS",
            TICK_MS.to_string(),
        );
        vec![("QDRANT__CLUSTER__PEER_ID", id.to_string()), tick]
    };
    cluster.env = peer_ids.map(env).into();
    cluster.form(NODES).await?;
    let (direct, host) = (Direct::new()?, cluster.hosts().swap_remove(1));
    direct.create(&host, "c", WEIGHT, 1, NODES).await?;
    direct.write(&host, "c", 0, WEIGHT).await?;
    let raft = cluster.raft(first).await.context("read the Raft state")?;
    ensure!(
        (raft.leader == Some(raft.peer_id)) == leads,
        "the leader changed before the fault"
    );
    let victim = cluster.nodes.get(first).context("no such node")?;
    victim.process.signal(signal);
    let began = Instant::now();
    direct.write(&host, "c", 1, WEIGHT).await?;
    let seconds = began.elapsed().as_secs_f64();
    cluster.end().await;
    Ok(seconds)
}
