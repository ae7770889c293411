//! Formats the simulated cluster and its repair plans as text.

use std::fmt::Write as _;

use planner::ids::PeerId;
use planner::repair::RepairPlan;

use crate::repair::sim::{Sim, Task};

/// One line for each peer, with its zone, state and replicas.
pub fn cluster(sim: &Sim) -> String {
    let mut text = String::new();
    for (peer, entry) in &sim.peers {
        let zone = entry.zone.as_ref().map_or("?", |zone| zone.0.as_str());
        let task = match entry.task {
            Task::Up => "up",
            Task::Hung => "hung",
            Task::Slow => "slow",
            Task::Frozen => "frozen",
            Task::Dead => "dead",
        };
        let serves = sim.complete && entry.ready;
        let mut line = format!("      peer {peer:<2} zone {zone}  {task}");
        for (marked, mark) in [
            (sim.leader == Some(*peer), " leader"),
            (!entry.voter, " learner"),
            (entry.leaving, " leaving"),
            (entry.ending, " ending"),
            (serves, " ready"),
        ] {
            line.push_str(if marked { mark } else { "" });
        }
        let copies = held(sim, *peer);
        let line = format!("{line:<33} {}", copies.join(" "));
        writeln!(text, "{}", line.trim_end()).unwrap();
    }
    for (peer, zone) in &sim.outside {
        let zone = zone.as_ref().map_or("?", |zone| zone.0.as_str());
        writeln!(text, "      task {peer:<2} zone {zone}  outside").unwrap();
    }
    for peer in sim.unlisted.keys() {
        let copies = held(sim, *peer);
        if !copies.is_empty() {
            let line = format!("      peer {peer:<2} not in Raft");
            writeln!(text, "{line:<33} {}", copies.join(" ")).unwrap();
        }
    }
    for (name, entry) in &sim.collections {
        for transfer in &entry.transfers {
            let kind = if transfer.sync { "copy" } else { "move" };
            let (shard, from, to) = (transfer.shard.0, transfer.from, transfer.to);
            writeln!(
                text,
                "      in progress: {kind} of {name}/{shard} from {from} to {to}"
            )
            .unwrap();
        }
    }
    text
}

fn held(sim: &Sim, peer: PeerId) -> Vec<String> {
    let mut held = Vec::new();
    for (name, entry) in &sim.collections {
        for (shard, copies) in &entry.shards {
            if let Some(copy) = copies.get(&peer) {
                held.push(match copy.is_active() {
                    true => format!("{name}/{}", shard.0),
                    false => format!("{name}/{}({})", shard.0, copy.state),
                });
            }
        }
    }
    held
}

/// A plan's actions, reasons for waiting, and summary counts.
pub fn plan(plan: &RepairPlan) -> String {
    let mut text = String::new();
    for planned in &plan.actions {
        writeln!(text, "      do: {planned}").unwrap();
    }
    for waiting in &plan.wait_reasons {
        writeln!(text, "      {waiting}").unwrap();
    }
    if let Some((planned, _)) = &plan.blocked_action {
        writeln!(text, "      would do: {planned}").unwrap();
    }
    let r = &plan.report;
    writeln!(
        text,
        "      peers: {} alive, {} hung, {} unsure, {} dead",
        r.alive_peers, r.hung_peers, r.suspected_dead_peers, r.dead_peers
    )
    .unwrap();
    write!(
        text,
        "      shards: {} of {} fully replicated",
        r.shards_with_desired_replicas, r.shards
    )
    .unwrap();
    for (count, what) in [
        (r.single_replica_shards, "with one healthy replica"),
        (r.zone_imbalanced_shards, "unevenly spread across zones"),
        (r.over_replicated_shards, "with extra replicas"),
        (r.unavailable_shards.len(), "without a healthy replica"),
        (r.lost_shards.len(), "lost and in need of a restore"),
    ] {
        if count > 0 {
            write!(text, ", {count} {what}").unwrap();
        }
    }
    text.push('\n');
    text
}
