//! Checks that a Qdrant which restarts on a damaged disk, or in recovery mode, is repaired without an
//! operator: afterwards every replica has every point, and no task was replaced.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use planner::alarms::AlarmName;
use serde_json::{Value, json};

use super::prelude::*;
use super::repairing::{COLLECTION, begin};
use crate::direct::Direct;
use crate::observe::copies::Look;

macro_rules! cases {
    ($($name:literal, $setup:expr, $damage:expr, $evidence:literal;)*) => {
        &[$(Case {
            name: $name,
            tier: Tier::Full,
            setup: $setup,
            run: |world| Box::pin(run(world, $damage, $evidence)),
        }),*]
    };
}

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "unhealthy",
    about: "one Qdrant restarts with a damaged file or in recovery mode: it is restarted or rebuilt",
    cases: cases![
        "recovery-mode", allow_recovery_mode, killed_while_loading, "recovery mode";
        "raft-state-empty", setup, |disk| empty(disk, "raft_state.json"), "raft_state.json is corrupt";
        "raft-state-missing", setup, lose_raft_state, "raft_state.json is missing";
        "shard-not-loaded", setup, leave_shards_uninitialized, "";
        "layout", real, list_a_replica_as_dead, "replica states differ from";
        "aliases", crashing, |disk| empty(disk, "aliases/data.json"), "";
        "collection-config", crashing, |disk| empty(disk, "collections/points/config.json"), "";
        "replica-state", crashing, |disk| empty(disk, "collections/points/0/replica_state.json"), "";
    ],
};

fn setup(setup: &mut Setup) {
    super::repairing::setup(setup);
    let events = [
        "qdrant.exited",
        "qdrant.killed",
        "disk.set_aside",
        "heal.failed",
    ];
    setup.allowed.events.extend(events);
    setup.allowed.alarms.push(AlarmName::DataCannotRun);
}

/// The setup for cases that damage a file which only a real Qdrant has.
fn real(real: &mut Setup) {
    setup(real);
    real.real = true;
}

/// The setup for cases that empty a file without which Qdrant cannot start.
fn crashing(crashing: &mut Setup) {
    real(crashing);
    super::qdrant_faults::allow_crash_loop(crashing);
    let crashes = ["exited with code 1 ", "EOF while parsing a value"];
    crashing.allowed.crashes.extend(crashes);
}

fn allow_recovery_mode(allowed: &mut Setup) {
    setup(allowed);
    allowed
        .env
        .push(("QDRANT_ALLOW_RECOVERY_MODE", "true".to_owned()));
}

/// Removes the marker file that Qdrant writes when it has finished loading.
fn killed_while_loading(disk: &Path) -> Result<()> {
    match std::fs::remove_file(disk.join(".qdrant-initialized")) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => Ok(removed?),
    }
}

fn empty(disk: &Path, file: &str) -> Result<()> {
    let path = disk.join("storage").join(file);
    ensure!(path.exists(), "{} does not exist", path.display());
    Ok(std::fs::write(path, "")?)
}

fn lose_raft_state(disk: &Path) -> Result<()> {
    Ok(std::fs::remove_file(disk.join("storage/raft_state.json"))?)
}

/// Simulates a crash during the recovery of a snapshot.
fn leave_shards_uninitialized(disk: &Path) -> Result<()> {
    let collection = disk.join("storage/collections").join(COLLECTION);
    let flag = |shard| collection.join(format!("shard_{shard}.initializing"));
    Ok((0..2).try_for_each(|shard| std::fs::write(flag(shard), ""))?)
}

/// Makes the node's layout differ from that of the others.
fn list_a_replica_as_dead(disk: &Path) -> Result<()> {
    let path = disk.join("storage/collections/points/0/replica_state.json");
    let mut state: Value = serde_json::from_slice(&std::fs::read(&path)?)?;
    let own = state.get("this_peer_id").context("no peer id")?.to_string();
    let peers = state.get_mut("peers").and_then(Value::as_object_mut);
    let other = peers.and_then(|peers| peers.iter_mut().find(|(peer, _)| **peer != own));
    *other.context("no other replica")?.1 = "Dead".into();
    Ok(std::fs::write(path, state.to_string())?)
}

/// Runs one case. `evidence` is the log text that shows that the task has detected the fault.
async fn run(
    world: &World,
    damage: fn(&Path) -> Result<()>,
    evidence: &str,
) -> Result<(), Failure> {
    // No writes during the fault: a failed write would let Qdrant find a broken replica by itself.
    let mut points = begin(world).await?;
    let tasks = world.ecs.running();
    let task = ordinary(world)?;
    let since = world.timeline.now();
    points.halt().await?;
    let victim = [Arc::clone(&task)];
    world.signal_qdrants(
        &victim,
        Signal::SIGSTOP,
        "one Qdrant is frozen, and a file is damaged",
    );
    damage(&task.disk).context("damage the disk")?;
    world.signal_qdrants(&victim, Signal::SIGKILL, "it is killed");
    let logged = || {
        let log = std::fs::read_to_string(&task.log).ok()?;
        log.split_once("qdrant.exited")?
            .1
            .contains(evidence)
            .then_some(())
    };
    world
        .aim(
            "the task notices the fault",
            Duration::from_secs(30),
            logged,
        )
        .await?;
    reads_its_replicas(world, &task).await?;
    // Older samples show the damaged replicas as Active. They must not end the task's exemption from the invariants
    // while the transfers that replace those replicas are still running.
    let loaded = world.timeline.now();
    let newer = |look: &Look| -> Result<()> {
        ensure!(look.at > loaded, "the latest sample is older");
        Ok(())
    };
    world
        .until_copies("a sample of the loaded replicas", timing::REPAIRED, newer)
        .await?;
    world
        .repaired("a Qdrant was unhealthy", since, world.size())
        .await?;
    if !tasks.iter().all(|task| task.running()) {
        return Err(Failure::new("no task is replaced", "a task has exited"));
    }
    points.audit(world).await.map(drop)
}

/// Waits until the task's Qdrant can read each of its replicas. The replica states do not show that: Raft lists a
/// replica as Active whether or not it is loaded.
async fn reads_its_replicas(world: &World, task: &Task) -> Result<(), Failure> {
    let (direct, host) = (Direct::new()?, task.address.to_string());
    let reads = async || {
        let cluster = direct
            .get(&host, &format!("/collections/{COLLECTION}/cluster"))
            .await?;
        let shards = cluster.get("local_shards").and_then(Value::as_array);
        let shards = shards
            .filter(|shards| !shards.is_empty())
            .context("it has no replica")?;
        for shard in shards.iter().filter_map(|shard| shard.get("shard_id")) {
            let path = format!("/collections/{COLLECTION}/shards/{shard}/points/count");
            direct.post(&host, &path, &json!({})).await?;
        }
        anyhow::Ok(())
    };
    world
        .eventually("the task serves its replicas", reads)
        .await
}
