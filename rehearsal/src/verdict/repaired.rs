//! When a cluster is repaired: voters, copies, zones and load as they should be at rest.
//! Owns: that judgement, as a function of one look. Must not: ask or wait.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};

use crate::observe::copies::{Collection, Holder, Look};

/// What a scenario asked for when it created a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wanted {
    /// Number of shards.
    pub shards: usize,
    /// Copies of each shard.
    pub copies: usize,
}

/// Whether the voters are exactly the live tasks: no dead one is left, and none is missing.
///
/// # Errors
/// The first difference.
pub(crate) fn voters(look: &Look) -> Result<()> {
    let live = live_peers(look)?;
    for holder in look.live() {
        let Some(raft) = &holder.raft else {
            bail!("t{} does not answer", holder.task);
        };
        ensure!(raft.is_voter, "t{} does not vote", holder.task);
        let listed: BTreeSet<u64> = raft.peers.keys().copied().collect();
        if let Some(dead) = listed.difference(&live).next() {
            let task = holder.task;
            bail!("t{task} lists peer {dead}, which is no live task");
        }
        if let Some(missing) = live.difference(&listed).next() {
            bail!("t{} does not list peer {missing}", holder.task);
        }
    }
    Ok(())
}

/// Whether every shard of every wanted collection has all of its copies, Active, on live tasks,
/// with nothing on its way, and all tasks say the same.
///
/// # Errors
/// The first thing that is missing.
pub(crate) fn whole(look: &Look, wanted: &BTreeMap<String, Wanted>) -> Result<()> {
    whole_with(look, wanted, 0)
}

/// The same with up to so many copies more of a shard than wanted.
///
/// # Errors
/// The first thing that is missing.
pub(crate) fn whole_with(
    look: &Look,
    wanted: &BTreeMap<String, Wanted>,
    extra: usize,
) -> Result<()> {
    let live = live_peers(look)?;
    for (name, wanted) in wanted {
        let copies = wanted.copies.min(live.len());
        for holder in look.live() {
            let there = collection(holder, name)?;
            let task = holder.task;
            if let Some(transfer) = there.transfers.first() {
                let (shard, from, to) = (transfer.shard, transfer.from, transfer.to);
                bail!("{name}/{shard} is on its way from {from} to {to}");
            }
            if there.shards.len() != wanted.shards {
                let (seen, all) = (there.shards.len(), wanted.shards);
                bail!("t{task} sees {seen} of {all} shards of {name}");
            }
            for (shard, holders) in &there.shards {
                for (peer, copy) in holders {
                    ensure!(
                        live.contains(peer),
                        "{name}/{shard} has a copy on dead peer {peer}"
                    );
                    if !copy.active() {
                        let state = &copy.state;
                        let what = format!("the copy of {name}/{shard} on peer {peer} is {state}");
                        bail!("{what} for t{task}");
                    }
                }
                if !(copies..=copies + extra).contains(&holders.len()) {
                    let seen = holders.len();
                    bail!("{name}/{shard} has {seen} of {copies} copies");
                }
            }
        }
    }
    Ok(())
}

/// Whether every shard of every wanted collection has so many Active copies on live tasks, whoever else is listed
/// with one.
///
/// # Errors
/// The first thing that is missing.
pub(crate) fn elsewhere(look: &Look, wanted: &BTreeMap<String, Wanted>) -> Result<()> {
    let live = live_peers(look)?;
    let newest = look.newest().context("no task answers about collections")?;
    for (name, wanted) in wanted {
        let there = collection(newest, name)?;
        ensure!(
            there.shards.len() == wanted.shards,
            "{name} has {} shards",
            there.shards.len()
        );
        for (shard, holders) in &there.shards {
            let active = holders
                .iter()
                .filter(|(peer, copy)| live.contains(peer) && copy.active());
            let (active, copies) = (active.count(), wanted.copies.min(live.len()));
            ensure!(
                active >= copies,
                "{name}/{shard} has {active} of {copies} copies on live tasks"
            );
        }
    }
    Ok(())
}

/// Whether the copies of every shard are as even over the zones as they can be, and the copies of
/// each collection and of all of them as even over the tasks of each zone.
///
/// With at least as many zones as copies, even means that no two copies of a shard share a zone.
///
/// # Errors
/// The first crowd.
pub(crate) fn spread(look: &Look, wanted: &BTreeMap<String, Wanted>) -> Result<()> {
    let mut zones: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    for holder in look.live() {
        let peer = answering(holder)?;
        zones.entry(&holder.zone).or_default().insert(peer);
    }
    let newest = look.newest().context("no task answers about collections")?;
    let mut all: BTreeMap<u64, usize> = BTreeMap::new();
    for name in wanted.keys() {
        let mut loads: BTreeMap<u64, usize> = BTreeMap::new();
        for (shard, copies) in &collection(newest, name)?.shards {
            over_zones(&zones, copies.keys()).with_context(|| format!("{name}/{shard}"))?;
            for peer in copies.keys() {
                *loads.entry(*peer).or_default() += 1;
                *all.entry(*peer).or_default() += 1;
            }
        }
        over_tasks(&zones, &loads).with_context(|| name.clone())?;
    }
    over_tasks(&zones, &all).context("all collections")
}

/// No zone has two copies more than another that could take one.
fn over_zones<'a>(
    zones: &BTreeMap<&str, BTreeSet<u64>>,
    holders: impl Iterator<Item = &'a u64>,
) -> Result<()> {
    let holders: BTreeSet<u64> = holders.copied().collect();
    let of = |peers: &BTreeSet<u64>| peers.intersection(&holders).count();
    for (crowded, there) in zones {
        let roomy = |(_, peers): &(&&str, &BTreeSet<u64>)| {
            of(peers) + 2 <= of(there) && of(peers) < peers.len()
        };
        if let Some((zone, peers)) = zones.iter().find(roomy) {
            let (many, few) = (of(there), of(peers));
            bail!("{many} copies in zone {crowded}, {few} in {zone}");
        }
    }
    Ok(())
}

/// No task has two copies more than another one in its zone.
fn over_tasks(zones: &BTreeMap<&str, BTreeSet<u64>>, loads: &BTreeMap<u64, usize>) -> Result<()> {
    for (zone, peers) in zones {
        let here = peers
            .iter()
            .map(|peer| loads.get(peer).copied().unwrap_or(0));
        let (few, many) = (here.clone().min(), here.max());
        if let (Some(few), Some(many)) = (few, many)
            && few + 2 <= many
        {
            bail!("in zone {zone} one task has {many} copies, one {few}");
        }
    }
    Ok(())
}

fn live_peers(look: &Look) -> Result<BTreeSet<u64>> {
    let peers: BTreeSet<u64> = look.live().map(answering).collect::<Result<_>>()?;
    ensure!(!peers.is_empty(), "no task runs");
    Ok(peers)
}

fn answering(holder: &Holder) -> Result<u64> {
    let silent = || format!("the Qdrant of t{} does not answer", holder.task);
    holder.peer().with_context(silent)
}

fn collection<'a>(holder: &'a Holder, name: &str) -> Result<&'a Collection> {
    let task = holder.task;
    let all = holder.collections.as_ref();
    let all = all.with_context(|| format!("t{task} does not answer about collections"))?;
    let there = all.get(name);
    there.with_context(|| format!("t{task} has no collection {name}"))
}
