//! The invariants that must hold in every simulated state and after convergence. They inspect the simulation directly,
//! not the planner's view of it.

use std::collections::{BTreeMap, BTreeSet};

use planner::ids::PeerId;
use planner::names::Zone;
use planner::obstacle::Obstacle;
use planner::records::AdmissionKind;
use planner::repair::action::RepairAction;

use crate::repair::sim::{Sim, SimCopy, SimTransfer, Task};

/// Checked after every iteration: no action violated an invariant, and concurrent actions are independent.
pub fn hold(sim: &Sim) -> Result<(), Obstacle> {
    if let Some(why) = &sim.broken {
        return Err(why.clone().into());
    }
    let actions = sim.last.iter().flat_map(|plan| &plan.actions);
    let actions: Vec<&RepairAction> = actions.map(|planned| &planned.action).collect();
    let subjects = actions.iter().filter_map(|action| match action {
        RepairAction::DropReplica { shard, .. }
        | RepairAction::Replicate { shard, .. }
        | RepairAction::MoveReplica { shard, .. } => Some(format!("shard {shard}")),
        RepairAction::AbortTransfer { shard, from, to } => {
            Some(format!("transfer {shard} {from} {to}"))
        }
        RepairAction::RaiseReplicationFactor { collection, .. } => {
            Some(format!("collection {collection}"))
        }
        _ => None,
    });
    match actions.len() > 1 && subjects.collect::<BTreeSet<_>>().len() < actions.len() {
        true => Err(format!("conflicting concurrent actions: {actions:?}").into()),
        false => Ok(()),
    }
}

/// Checked when the controller starts a transfer: it must be the only transfer of its shard, and its peers must be idle
/// or only in a limited number of small transfers. A busy peer must be idle for a move, unless the source is stopping.
/// A repair, or a move off a stopping task, may run alongside one other move per peer.
pub fn within_limits(sim: &Sim, action: &RepairAction) -> Result<(), Obstacle> {
    let readable = sim.collections.iter().filter(|(_, c)| c.readable);
    let all =
        readable.flat_map(|(name, c)| c.transfers.iter().map(move |t| (name, c.is_small(), t)));
    let all: Vec<_> = all.collect();
    let (shard, from, to) = action.transfer_to_start().unwrap();
    let yields = matches!(action, RepairAction::MoveReplica { .. }) && !sim.peers[&from].ending;
    if let Some((_, _, other)) = (all.iter())
        .find(|(name, _, other)| **name == shard.collection && other.shard == shard.shard)
    {
        return Err(format!("{action} conflicts with {other:?}").into());
    }
    for peer in [&from, &to] {
        let meets = |t: &SimTransfer| t.from == *peer || t.to == *peer;
        let mut others: Vec<_> = all.iter().filter(|(_, _, t)| meets(t)).collect();
        others.sort_by_key(|(_, small, _)| *small);
        let stops = |peer| {
            sim.peers
                .get(peer)
                .is_some_and(|p| p.ending && p.task == Task::Up)
        };
        let overtaken = others
            .iter()
            .position(|(_, _, t)| !t.sync && !stops(&t.from));
        if let Some(index) = overtaken.filter(|_| !yields) {
            others.remove(index);
        }
        let small = sim.collections[&shard.collection].is_small()
            && others.iter().all(|(_, small, _)| *small);
        if !others.is_empty() && (!small || others.len() >= 16 || (yields && sim.peers[peer].busy))
        {
            return Err(format!(
                "{action}: peer {peer} is in {} other transfers",
                others.len()
            )
            .into());
        }
    }
    Ok(())
}

/// Checked when the controller starts a transfer: 5 % of the target's disk remain once all visible transfers have ended.
/// 1 % is enough for moving the last replica off a stopping task, or a negligible one off a draining task.
pub fn fits(sim: &Sim, action: &RepairAction) -> Result<(), Obstacle> {
    let (shard, from, to) = action.transfer_to_start().unwrap();
    let Some(disk) = sim.peers[&to].disk else {
        return Ok(());
    };
    let mut needed = 0;
    for (name, entry) in &sim.collections {
        let held = entry.shards.iter().filter(|(id, holders)| {
            holders.contains_key(&to) || (*name == shard.collection && **id == shard.shard)
        });
        needed += match entry.readable {
            true => held.count() as u64 * entry.bytes,
            false => entry.stored(to),
        };
    }
    let (source, entry) = (&sim.peers[&from], &sim.collections[&shard.collection]);
    let stays = |peer| {
        sim.peers
            .get(peer)
            .is_some_and(|p| p.task == Task::Up && !p.ending && !p.leaving)
    };
    let last =
        !(entry.shards[&shard.shard].iter()).any(|(peer, copy)| copy.is_active() && stays(peer));
    let waived = matches!(action, RepairAction::MoveReplica { .. })
        && ((source.ending && last) || (source.leaving && entry.bytes <= disk / 100));
    match needed <= disk - disk / if waived { 100 } else { 20 } {
        true => Ok(()),
        false => Err(format!("{action} fills {needed} of {disk} bytes").into()),
    }
}

/// Checked when a task is admitted: the peers that hold data or are ready must keep a quorum even if all others,
/// including the new one, fail. A single-peer cluster may always admit a second peer.
pub fn carried(sim: &Sim, action: &RepairAction) -> Result<(), Obstacle> {
    let RepairAction::Admit(grant) = action else {
        return Ok(());
    };
    if grant.kind != AdmissionKind::Join || sim.peers.len() == 1 {
        return Ok(());
    }
    let holds = |peer: &PeerId| {
        let mut shards = sim.collections.values().flat_map(|c| c.shards.values());
        shards.any(|copies| copies.get(peer).is_some_and(SimCopy::is_active))
    };
    let carry = sim.peers.iter();
    let carry = carry.filter(|(id, p)| p.task != Task::Dead && (p.ready || holds(id)));
    match 2 * carry.count() > sim.peers.len() + 1 {
        true => Ok(()),
        false => Err(format!("{action}: the quorum would be at risk").into()),
    }
}

/// Checked when a task may become ready: ECS must then count at most one healthy task above the desired count, because
/// it stops a task for each. A task stays healthy for ECS while its Qdrant hangs or the leader's probes fail.
pub fn paced(sim: &Sim, action: &RepairAction) -> Result<(), Obstacle> {
    let (RepairAction::Admit(grant), Some(wanted)) = (action, sim.wanted_tasks) else {
        return Ok(());
    };
    let healthy = sim.peers.values().filter(|peer| {
        peer.ready && !peer.ending && matches!(peer.task, Task::Up | Task::Hung | Task::Slow)
    });
    let healthy = healthy.count();
    match grant.kind == AdmissionKind::Serve && healthy > wanted {
        true => Err(format!("{action}, but {healthy} tasks of {wanted} are healthy").into()),
        false => Ok(()),
    }
}

/// Checked when a loss is recorded: no running task has a replica that is Active, or that it will activate by itself.
pub fn truly_lost(sim: &Sim, action: &RepairAction) -> Result<(), Obstacle> {
    let RepairAction::RecordLostShards { shards, .. } = action else {
        return Ok(());
    };
    for shard in shards {
        for (peer, copy) in &sim.collections[&shard.collection].shards[&shard.shard] {
            let runs = sim.peers.get(peer).is_some_and(|it| it.task != Task::Dead);
            if runs && (copy.is_active() || copy.state == "Initializing") {
                return Err(format!("{action}, but it is {} on peer {peer}", copy.state).into());
            }
        }
    }
    Ok(())
}

/// For every shard, the peers that have an Active replica and whose task is not dead.
pub type Copies = BTreeMap<(String, u32), Vec<PeerId>>;

/// The Active replicas that physically still exist.
pub fn copies(sim: &Sim) -> Copies {
    let mut copies = Copies::new();
    for (name, collection) in &sim.collections {
        for (shard, holders) in &collection.shards {
            let exists = |peer: &PeerId| sim.peers.get(peer).is_some_and(|p| p.task != Task::Dead);
            let held = holders
                .iter()
                .filter(|(peer, copy)| copy.is_active() && exists(peer));
            copies.insert(
                (name.0.clone(), shard.0),
                held.map(|(peer, _)| *peer).collect(),
            );
        }
    }
    copies
}

/// Checks that an action dropped neither a needed replica from a healthy task nor a shard's last replica.
pub fn nothing_lost(before: &Copies, after: &Copies, sim: &Sim) -> Result<(), Obstacle> {
    for (shard, was) in before {
        let is = after.get(shard).cloned().unwrap_or_default();
        if !was.is_empty() && is.is_empty() {
            return Err(format!("the last replica of {shard:?} was dropped").into());
        }
        let works = |peer: &&PeerId| {
            sim.peers
                .get(*peer)
                .is_some_and(|p| p.task == Task::Up && !p.leaving && !p.ending)
        };
        let factor = sim.collections.get(&shard.0.as_str().into());
        let wanted = factor.map_or(0, |collection| collection.factor as usize);
        if is.iter().filter(works).count() < was.iter().filter(works).count().min(wanted) {
            return Err(format!("{shard:?} has fewer replicas than before the action").into());
        }
    }
    Ok(())
}

/// Checked after convergence: all Raft members are healthy voters, every shard that was not lost is fully replicated,
/// and replicas are as evenly spread as possible across zones and, per collection, within each zone.
pub fn at_rest(sim: &Sim) -> Result<(), Obstacle> {
    if let Some((peer, entry)) = sim
        .peers
        .iter()
        .find(|(_, p)| p.task != Task::Up || !p.voter)
    {
        return Err(format!("peer {peer} is still a Raft member and {:?}", entry.task).into());
    }
    let ready = sim.peers.values().filter(|p| p.ready).count();
    let enough = |count: usize| sim.wanted_tasks.is_some_and(|wanted| count > wanted);
    // In a single-task service, no other task becomes ready while the old one holds a replica of a lost shard. That
    // replica stays until an operator intervenes.
    let held = sim.wanted_tasks == Some(1) && ready == 1 && !sim.losses.is_empty();
    if sim.complete && !held && !enough(ready) && sim.peers.values().any(|p| !p.ready && !p.leaving)
    {
        return Err(format!("{ready} tasks are ready and others are still waiting to be").into());
    }
    // A task whose drain cannot finish may keep new tasks from being admitted.
    let stuck = sim.peers.values().any(|p| p.leaving);
    if !sim.outside.is_empty() && sim.complete && !enough(sim.peers.len()) && !stuck {
        return Err(format!("{:?} are still waiting to join", sim.outside.keys()).into());
    }
    let stays = sim.peers.iter().filter(|(_, p)| !p.leaving && !p.ending);
    let stays: Vec<PeerId> = stays.map(|(peer, _)| *peer).collect();
    // Rebalancing waits while a surplus task is due to be drained, which may need an operator.
    let too_many = sim.complete && enough(stays.len());
    for (name, entry) in &sim.collections {
        let mut spread: BTreeMap<PeerId, u32> = stays.iter().map(|p| (*p, 0)).collect();
        for (shard, holders) in &entry.shards {
            for peer in holders.keys() {
                if let Some(here) = spread.get_mut(peer) {
                    *here += 1;
                }
            }
            if !holders.values().any(SimCopy::is_active) {
                if holders.is_empty()
                    || sim
                        .losses
                        .iter()
                        .any(|l| l.collection == *name && l.shard == *shard)
                {
                    continue;
                }
                return Err(format!("{name}/{} is lost but not recorded as lost", shard.0).into());
            }
            let wanted = (entry.factor as usize).min(stays.len());
            let active = holders.values().filter(|copy| copy.is_active()).count();
            if active < wanted || active < holders.len() {
                return Err(format!("{name}/{} has {active} of {wanted} replicas", shard.0).into());
            }
            let extra = (sim.extra.keys()).any(|s| s.collection == *name && s.shard == *shard);
            if extra && !too_many && !stuck {
                return Err(format!("{name}/{} has an extra replica", shard.0).into());
            }
            if !too_many {
                zones_even(sim, &format!("{name}/{}", shard.0), holders.keys())?;
            }
        }
        let zone = |peer: &PeerId| sim.peers[peer].zone.clone();
        for (a, most) in &spread {
            for (b, fewest) in &spread {
                if !too_many && zone(a) == zone(b) && *most >= fewest + 2 && complete(sim, name, *a)
                {
                    return Err(
                        format!("{name}: {most} replicas on peer {a}, {fewest} on {b}").into(),
                    );
                }
            }
        }
    }
    Ok(())
}

/// Whether all of the collection's shards on peer `a` are healthy, and can therefore be moved.
fn complete(sim: &Sim, name: &planner::names::CollectionName, a: PeerId) -> bool {
    let shards = sim.collections[name].shards.values();
    shards
        .filter(|h| h.contains_key(&a))
        .all(|h| h.values().all(SimCopy::is_active))
}

fn zones_even<'a>(
    sim: &Sim,
    shard: &str,
    holders: impl Iterator<Item = &'a PeerId>,
) -> Result<(), Obstacle> {
    let mut room: BTreeMap<Option<Zone>, usize> = BTreeMap::new();
    for peer in sim
        .peers
        .values()
        .filter(|p| p.zone.is_some() && !p.leaving)
    {
        *room.entry(peer.zone.clone()).or_default() += 1;
    }
    let mut used: BTreeMap<Option<Zone>, usize> = room.keys().map(|z| (z.clone(), 0)).collect();
    for peer in holders {
        *used.entry(sim.peers[peer].zone.clone()).or_default() += 1;
    }
    let free = used
        .iter()
        .filter(|(zone, used)| room.get(*zone) > Some(used));
    let fewest = free.map(|(_, used)| *used).min();
    let known = used.iter().filter(|(zone, _)| zone.is_some());
    let most = known.map(|(_, used)| *used).max();
    match most > fewest.map(|fewest| fewest + 1) && fewest.is_some() {
        true => Err(format!(
            "{shard} is unevenly spread: replicas per zone {used:?}, peers per zone {room:?}"
        )
        .into()),
        false => Ok(()),
    }
}

/// Checked after convergence if no operator has added a replica: the controller knows of every surplus replica, so that
/// [`at_rest`] covers them all.
pub fn no_surplus(sim: &Sim) -> Result<(), Obstacle> {
    for (name, entry) in &sim.collections {
        for (shard, holders) in &entry.shards {
            let known = (sim.extra.keys()).any(|s| s.collection == *name && s.shard == *shard);
            let active = holders.values().filter(|copy| copy.is_active()).count();
            if active > entry.highest_factor() as usize && !known {
                return Err(format!("{name}/{} keeps a surplus replica", shard.0).into());
            }
        }
    }
    Ok(())
}
