//! Runs a simulation script: one command per line, with `#` comments. Every line is echoed to the output.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use planner::cluster::view::Pause;
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::repair::settings::ControllerSettings;
use planner::repair::wait_reason::WaitReason;
use planner::repair::{RepairPlan, plan_repairs};

use crate::repair::promises;
use crate::repair::show;
use crate::repair::sim::{GIB, MIB, Sim, Task};

/// Returns the script's text with the resulting events after each command.
pub fn run(script: &str) -> String {
    let mut sim = Sim::new(ControllerSettings::default());
    let mut text = String::new();
    for line in script.lines() {
        let line = line.trim_end();
        if line.is_empty() || line.starts_with('#') {
            writeln!(text, "{line}").unwrap();
            continue;
        }
        writeln!(text, "> {line}").unwrap();
        let output = command(&mut sim, line).unwrap_or_else(|why| panic!("{line}: {why}"));
        for event in sim.log.drain(..) {
            writeln!(text, "  {event}").unwrap();
        }
        text.push_str(&output);
    }
    text
}

fn command(sim: &mut Sim, line: &str) -> anyhow::Result<String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let options: BTreeMap<&str, &str> = words.iter().filter_map(|w| w.split_once('=')).collect();
    match words[..] {
        ["set", ..] => options
            .iter()
            .try_for_each(|(name, value)| set(sim, name, value))?,
        ["peer", "add", ..] => {
            let address = options.get("address").map(|a| number(a)).transpose()?;
            for _ in 0..options.get("count").map_or(Ok(1), |count| number(count))? {
                sim.add_peer(options.get("zone").copied(), address);
            }
        }
        ["form"] => sim.form(),
        ["roll", "out", revision] => {
            sim.revision = (*revision).to_owned();
            sim.wanted_revision = Some((*revision).to_owned());
        }
        ["want", revision] => sim.wanted_revision = Some((*revision).to_owned()),
        ["task", "start", ..] => {
            for _ in 0..options.get("count").map_or(Ok(1), |count| number(count))? {
                sim.start_task(options.get("zone").copied());
            }
        }
        ["reinit", without] => {
            let ids = without.strip_prefix("without=").context("without=?")?;
            let ids: anyhow::Result<Vec<PeerId>> =
                ids.split(',').map(|id| number(id).map(PeerId)).collect();
            sim.recover_quorum_without(&ids?);
        }
        ["expect", id] => drop(sim.survivors.insert(PeerId(number(id)?))),
        ["peer", what, id, ..] => peer(sim, what, PeerId(number(id)?), &options)?,
        ["collection", name, what] if !what.contains('=') => collection(sim, name, what)?,
        ["collection", name, ..] => {
            let copies = number(options.get("copies").context("copies=?")?)?;
            let copies = u32::try_from(copies)?;
            if let Some(on) = options.get("on") {
                sim.collection(name, copies, &holders(on)?);
            } else {
                let shards = number(options.get("shards").context("shards=?")?)?;
                let first = options.get("first").map_or(Ok(0), |n| number(n))?;
                sim.place(name, shards as usize, copies, first as usize);
            }
        }
        ["key", name, on] if on.starts_with("on=") => sim.add_key(name, &holders(&on[3..])?),
        ["key", name, "delete", shard] => sim.drop_key(name, ShardId(number(shard)? as u32)),
        ["dns", "lag", lag] => sim.dns_lag = duration(lag)?,
        ["dns", state] => sim.dns = up(state)?,
        ["store", state] => sim.store = up(state)?,
        ["writes", state] => sim.writes = up(state)?,
        ["recovery", state] => sim.recovers = up(state)?,
        ["refuse", times] => sim.refuse = number(times)? as u32,
        ["pause", requested_by, ..] => {
            let reason = words[2..].join(" ");
            let requested_by = requested_by.to_owned();
            sim.paused = Some(Pause {
                requested_by,
                reason,
            });
        }
        ["resume"] => sim.paused = None,
        ["tick"] => tick(sim, 1),
        ["tick", rounds] => tick(sim, number(rounds)?),
        ["rest"] => return rest(sim),
        ["show", "cluster"] => return Ok(show::cluster(sim)),
        ["show", "plan"] => return Ok(show::plan(&planned(sim))),
        _ => bail!("unknown command"),
    }
    Ok(String::new())
}

/// Parses the peers of each shard, such as `1,2/3,4`.
fn holders(on: &str) -> anyhow::Result<Vec<Vec<PeerId>>> {
    let ids = |list: &str| list.split(',').map(|id| number(id).map(PeerId)).collect();
    on.split('/').map(ids).collect()
}

fn peer(
    sim: &mut Sim,
    what: &str,
    peer: PeerId,
    options: &BTreeMap<&str, &str>,
) -> anyhow::Result<()> {
    let task = match what {
        "kill" => Some(Task::Dead),
        "back" => Some(Task::Up),
        "hang" => Some(Task::Hung),
        "slow" => Some(Task::Slow),
        "freeze" => Some(Task::Frozen),
        _ => None,
    };
    let member = sim.peers.get_mut(&peer).context("no such peer")?;
    match (task, what) {
        (Some(task), _) => sim.set_task(peer, task),
        (None, "leave") => member.leaving = true,
        (None, "loop") => {
            member.cannot_run = true;
            sim.set_task(peer, Task::Hung);
        }
        (None, "runs") => {
            member.cannot_run = false;
            sim.set_task(peer, Task::Up);
        }
        (None, "stop") => member.ending = true,
        (None, "disk") => member.disk = Some(number(options.get("gib").context("gib=?")?)? * GIB),
        (None, _) => bail!("unknown peer command"),
    }
    Ok(())
}

fn collection(sim: &mut Sim, name: &str, what: &str) -> anyhow::Result<()> {
    let entry = sim
        .collections
        .get_mut(&name.into())
        .context("no such collection")?;
    match what {
        "unreadable" => entry.readable = false,
        "readable" => entry.readable = true,
        "small" => entry.bytes = MIB,
        "resharding" => entry.resharding = true,
        "settled" => entry.resharding = false,
        _ => bail!("unknown state"),
    }
    Ok(())
}

fn set(sim: &mut Sim, name: &str, value: &str) -> anyhow::Result<()> {
    match name {
        "gone" => sim.settings.dead_timeout = duration(value)?,
        "lost" => sim.settings.lost_replica_timeout = duration(value)?,
        "replacement" => sim.settings.replacement_task_wait = duration(value)?,
        "stall" => sim.settings.transfer_stall_timeout = duration(value)?,
        "transfer" => sim.transfer_time = duration(value)?,
        "factor" => sim.settings.min_replication_factor = Some(number(value)? as u32),
        "disk" => sim.disk = Some(number(value)? * GIB),
        "wanted" => sim.wanted_tasks = Some(number(value)? as usize),
        _ => bail!("unknown setting {name}"),
    }
    Ok(())
}

fn tick(sim: &mut Sim, rounds: u64) {
    for _ in 0..rounds {
        sim.tick();
        promises::hold(sim).unwrap_or_else(|why| panic!("{why}"));
    }
}

/// Advances the simulation until it has converged.
fn rest(sim: &mut Sim) -> anyhow::Result<String> {
    let began = sim.now;
    for _ in 0..3600 {
        let events = sim.log.len();
        tick(sim, 1);
        if events == sim.log.len() && resting(sim) {
            let took = (sim.now - began).as_secs();
            return Ok(format!("      converged after {took} s\n"));
        }
    }
    Err(anyhow!(
        "the cluster did not converge:\n{}{}",
        sim.log.join("\n"),
        show::cluster(sim)
    ))
}

/// Whether the cluster has converged: no action is planned, no transfer is running, and no timer is pending.
pub fn resting(sim: &Sim) -> bool {
    let Some(plan) = &sim.last else {
        return false;
    };
    let busy = sim.collections.values().any(|c| !c.transfers.is_empty());
    let time = |waiting: &WaitReason| {
        matches!(
            waiting,
            WaitReason::ActionNotVisibleYet { .. }
                | WaitReason::BackingOff { .. }
                | WaitReason::PeerUnresponsive { .. }
                | WaitReason::DeadPeerHoldsLastReplicas { .. }
                | WaitReason::AdmissionOutstanding(_)
                | WaitReason::ReadinessAwaitsReplication { .. }
                | WaitReason::RepairAwaitsReplacementTask { .. }
                | WaitReason::RebalanceAwaitsReplacementTask { .. }
                | WaitReason::MovesAwaitUnresponsivePeer(_)
                | WaitReason::SurplusTaskDrainDelay { .. }
                | WaitReason::ExtraReplicasNotYetDroppable { .. }
                | WaitReason::BlockedDeploymentDrainDelay { .. }
                | WaitReason::ReplicaRecovering { .. }
        )
    };
    let ending = sim.peers.values().any(|p| p.ending && p.task != Task::Dead);
    let learners = sim.peers.values().any(|p| !p.voter && p.task == Task::Up);
    let unnoticed = sim.peers.values().any(|p| p.task == Task::Dead) && plan.report.dead_peers == 0;
    sim.leader.is_some()
        && !busy
        && !learners
        && !ending
        && !unnoticed
        && sim.orders.drain.is_none()
        && plan.actions.is_empty()
        && !plan.wait_reasons.iter().any(time)
}

/// The current plan, computed without advancing the simulation.
fn planned(sim: &Sim) -> RepairPlan {
    let us = sim.leader.or_else(|| sim.peers.keys().next().copied());
    plan_repairs(&sim.settings, &sim.memory, &sim.view(us.unwrap()))
}

fn number(text: &str) -> anyhow::Result<u64> {
    text.parse().map_err(|e| anyhow!("{text}: {e}"))
}

fn up(text: &str) -> anyhow::Result<bool> {
    match text {
        "up" | "on" => Ok(true),
        "down" | "off" => Ok(false),
        _ => Err(anyhow!("{text}: expected up or down")),
    }
}

fn duration(text: &str) -> anyhow::Result<Duration> {
    let (digits, unit) = text.split_at(text.len() - 1);
    let seconds = match unit {
        "s" => 1,
        "m" => 60,
        _ => bail!("{text}: expected seconds (s) or minutes (m)"),
    };
    Ok(Duration::from_secs(number(digits)? * seconds))
}
