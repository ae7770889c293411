//! Decides from one observation whether a cluster is repaired: its voters, replicas and their placement.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};

use super::Failure;
use crate::observe::copies::{Collection, Holder, Look};

/// The shard and replica counts that a scenario expects of a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub shards: usize,
    /// Replicas per shard.
    pub copies: usize,
}

/// Checks that the Raft voters are exactly the live tasks.
///
/// # Errors
/// Reports the first difference.
pub(crate) fn voters(look: &Look) -> Result<()> {
    let live = live_peers(look)?;
    for holder in look.live() {
        let Some(raft) = &holder.raft else {
            bail!("t{} does not respond", holder.task);
        };
        ensure!(raft.is_voter, "t{} is not a voter", holder.task);
        let listed: BTreeSet<u64> = raft.peers.keys().copied().collect();
        if let Some(dead) = listed.difference(&live).next() {
            let task = holder.task;
            bail!("t{task} lists peer {dead}, which is not a live task");
        }
        if let Some(missing) = live.difference(&listed).next() {
            bail!("t{} does not list peer {missing}", holder.task);
        }
    }
    Ok(())
}

/// Checks that every task reports all expected replicas as Active on live tasks, with no transfer running.
///
/// # Errors
/// Reports the first unmet condition.
pub(crate) fn whole(look: &Look, wanted: &BTreeMap<String, Wanted>) -> Result<()> {
    whole_with(look, wanted, 0)
}

/// Like [`whole`], but allows up to `extra` surplus replicas per shard.
///
/// # Errors
/// Reports the first unmet condition.
pub(crate) fn whole_with(
    look: &Look,
    wanted: &BTreeMap<String, Wanted>,
    extra: usize,
) -> Result<()> {
    let live = live_peers(look)?;
    for (name, wanted) in wanted {
        let copies = wanted.copies.min(live.len());
        for holder in look.live() {
            let placement = collection(holder, name)?;
            let task = holder.task;
            if let Some(transfer) = placement.transfers.first() {
                let (shard, from, to) = (transfer.shard, transfer.from, transfer.to);
                bail!("{name}/{shard} is being transferred from {from} to {to}");
            }
            if placement.shards.len() != wanted.shards {
                let (seen, all) = (placement.shards.len(), wanted.shards);
                return Err(lost(format!(
                    "t{task} sees {seen} of {all} shards of {name}"
                )));
            }
            for (shard, holders) in &placement.shards {
                for (peer, copy) in holders {
                    ensure!(
                        live.contains(peer),
                        "{name}/{shard} has a replica on dead peer {peer}"
                    );
                    if !copy.active() {
                        let state = &copy.state;
                        let what =
                            format!("the replica of {name}/{shard} on peer {peer} is {state}");
                        bail!("{what} according to t{task}");
                    }
                }
                if !(copies..=copies + extra).contains(&holders.len()) {
                    let seen = holders.len();
                    bail!("{name}/{shard} has {seen} of {copies} replicas");
                }
            }
        }
    }
    Ok(())
}

/// Checks that every shard has the expected number of Active replicas on live tasks, ignoring any other replicas.
///
/// # Errors
/// Reports the first unmet condition.
pub(crate) fn elsewhere(look: &Look, wanted: &BTreeMap<String, Wanted>) -> Result<()> {
    let live = live_peers(look)?;
    let newest = look.newest().context("no task reports its collections")?;
    for (name, wanted) in wanted {
        let placement = collection(newest, name)?;
        if placement.shards.len() != wanted.shards {
            return Err(lost(format!(
                "{name} has {} shards",
                placement.shards.len()
            )));
        }
        for (shard, holders) in &placement.shards {
            let active = holders
                .iter()
                .filter(|(peer, copy)| live.contains(peer) && copy.active());
            let (active, copies) = (active.count(), wanted.copies.min(live.len()));
            ensure!(
                active >= copies,
                "{name}/{shard} has {active} of {copies} replicas on live tasks"
            );
        }
    }
    Ok(())
}

/// Checks that each shard's replicas are balanced over the zones, and that replicas are balanced over the tasks of each
/// zone, both per collection and in total.
///
/// With at least as many zones as replicas, balanced means that no two replicas of a shard share a zone.
///
/// # Errors
/// Reports the first imbalance.
pub(crate) fn spread(look: &Look, wanted: &BTreeMap<String, Wanted>) -> Result<()> {
    let mut zones: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    for holder in look.live() {
        let peer = answering(holder)?;
        zones.entry(&holder.zone).or_default().insert(peer);
    }
    let newest = look.newest().context("no task reports its collections")?;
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
    // The controller balances the total of all collections, so those that a scenario does not list can even it out.
    let mut with_unlisted: BTreeMap<u64, usize> = BTreeMap::new();
    let collections = newest.collections.iter().flat_map(BTreeMap::values);
    for peer in collections.flat_map(|it| it.shards.values().flat_map(BTreeMap::keys)) {
        *with_unlisted.entry(*peer).or_default() += 1;
    }
    (over_tasks(&zones, &all).or_else(|_| over_tasks(&zones, &with_unlisted)))
        .context("all collections")
}

/// Checks that a shard's replica counts per zone differ by at most one, unless every task in the zone with fewer
/// replicas already has one.
fn over_zones<'a>(
    zones: &BTreeMap<&str, BTreeSet<u64>>,
    holders: impl Iterator<Item = &'a u64>,
) -> Result<()> {
    let holders: BTreeSet<u64> = holders.copied().collect();
    let of = |peers: &BTreeSet<u64>| peers.intersection(&holders).count();
    for (crowded, crowded_peers) in zones {
        let has_room = |(_, peers): &(&&str, &BTreeSet<u64>)| {
            of(peers) + 2 <= of(crowded_peers) && of(peers) < peers.len()
        };
        if let Some((zone, peers)) = zones.iter().find(has_room) {
            let (many, few) = (of(crowded_peers), of(peers));
            bail!("{many} replicas in zone {crowded}, {few} in {zone}");
        }
    }
    Ok(())
}

/// Checks that the replica counts of the tasks in each zone differ by at most one.
fn over_tasks(zones: &BTreeMap<&str, BTreeSet<u64>>, loads: &BTreeMap<u64, usize>) -> Result<()> {
    for (zone, peers) in zones {
        let here = peers
            .iter()
            .map(|peer| loads.get(peer).copied().unwrap_or(0));
        let (few, many) = (here.clone().min(), here.max());
        if let (Some(few), Some(many)) = (few, many)
            && few + 2 <= many
        {
            bail!("in zone {zone} one task has {many} replicas and another has {few}");
        }
    }
    Ok(())
}

fn live_peers(look: &Look) -> Result<BTreeSet<u64>> {
    let peers: BTreeSet<u64> = look.live().map(answering).collect::<Result<_>>()?;
    ensure!(!peers.is_empty(), "no task is running");
    Ok(peers)
}

fn answering(holder: &Holder) -> Result<u64> {
    let no_response = || format!("the Qdrant of t{} does not respond", holder.task);
    holder.peer().with_context(no_response)
}

fn collection<'a>(holder: &'a Holder, name: &str) -> Result<&'a Collection> {
    let task = holder.task;
    let all = holder.collections.as_ref();
    let all = all.with_context(|| format!("t{task} does not report its collections"))?;
    let placement = all.get(name);
    placement.ok_or_else(|| lost(format!("t{task} has no collection {name}")))
}

/// A complaint that makes a wait end in a violation instead of a missed deadline.
fn lost(detail: String) -> anyhow::Error {
    Failure::new("no collection or shard is lost", detail).into()
}
