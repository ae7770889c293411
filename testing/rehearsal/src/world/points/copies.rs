//! Reads and compares every replica of every shard point by point. With a shard key, reads only that key's shards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::ledger::{Difference, Ledger};
use super::workers::Shared;
use super::{CATCH_UP, SETTLE};
use crate::lock;
use crate::observe::copies::Look;
use crate::verdict::Failure;
use crate::verdict::contents::{Content, same};
use crate::world::World;

/// The contents of each shard's replicas, by peer.
type Shards = BTreeMap<u32, BTreeMap<u64, Content>>;

/// Waits until all replicas of each shard hold the same points.
///
/// # Errors
/// When points still differ after [`SETTLE`].
pub(super) async fn equal(world: &World, shared: &Shared) -> Result<(), Failure> {
    let name = |shard: &u32| format!("{}/{shard}", shared.target.collection);
    let differ = |shards: &Shards| {
        let mut shards = shards.iter();
        let same = shards.try_for_each(|(shard, copies)| same(&name(shard), copies));
        same.err()
    };
    match until(world, shared, SETTLE, differ).await? {
        None => Ok(()),
        Some(why) => Err(Failure::new("replicas converge", format!("{why:#}"))),
    }
}

/// Compares every replica with the acknowledged writes, and returns the differences that remain after [`CATCH_UP`].
///
/// # Errors
/// When a replica stays unreadable for that long.
pub(super) async fn wrong(world: &World, shared: &Shared) -> Result<Difference, Failure> {
    let judged = |shards: &Shards| {
        let difference = judge(&lock(&shared.ledger), shards);
        (!difference.is_none()).then_some(difference)
    };
    let wrong = until(world, shared, CATCH_UP, judged).await?;
    Ok(wrong.unwrap_or_else(|| Difference {
        of: lock(&shared.ledger).len(),
        ..Difference::default()
    }))
}

/// Polls the replicas until `condition` reports no problem. On timeout, returns the last problem that it reported.
async fn until<C>(
    world: &World,
    shared: &Shared,
    bound: Duration,
    condition: impl Fn(&Shards) -> Option<C>,
) -> Result<Option<C>, Failure> {
    let limit = Instant::now() + bound;
    let mut looks = world.watcher()?.looks();
    let mut last = Err(anyhow!("no replica was found"));
    loop {
        let left = limit.saturating_duration_since(Instant::now());
        if tokio::time::timeout(left, looks.changed()).await.is_err() {
            let unread = |why| {
                Failure::new(
                    "every replica is readable once the cluster is stable",
                    format!("{why:#}"),
                )
            };
            return last.map(Some).map_err(unread);
        }
        let look = looks.borrow_and_update().clone();
        last = match read(world, shared, &look).await {
            Ok(shards) => match condition(&shards) {
                None => return Ok(None),
                Some(complaint) => Ok(complaint),
            },
            Err(why) => Err(why),
        };
        world.check()?;
    }
}

async fn read(world: &World, shared: &Shared, look: &Look) -> Result<Shards> {
    let mut shards = Shards::new();
    let (collection, key) = (&shared.target.collection, shared.target.key.as_ref());
    for task in world.ecs.running().iter().filter(|task| !task.paused()) {
        let name = task.name();
        let holder = look.holders.iter().find(|h| h.task == task.number);
        let (Some(peer), Some(there)) = (
            holder.and_then(|holder| holder.peer()),
            holder.and_then(|holder| holder.collections.as_ref()?.get(collection)),
        ) else {
            bail!("{name} did not report its replicas");
        };
        let of_key = |shard: &u32| key.is_none() || there.keys.get(shard) == key;
        for (shard, holders) in &there.shards {
            if !holders.contains_key(&peer) || !of_key(shard) {
                continue;
            }
            let content = shared.rest.copy(task, collection, *shard).await;
            let content = content.with_context(|| name.clone())?;
            shards.entry(*shard).or_default().insert(peer, content);
        }
    }
    ensure!(!shards.is_empty(), "no replica was found");
    Ok(shards)
}

/// Compares every replica with the acknowledged writes, and reports each point that is wrong on any replica. A point
/// belongs to a shard if any replica of that shard has it.
fn judge(ledger: &Ledger, shards: &Shards) -> Difference {
    let mut everywhere = Content::new();
    let mut difference = Difference::default();
    for copies in shards.values() {
        let ids: BTreeSet<u64> = copies.values().flat_map(Content::keys).copied().collect();
        for (id, copy) in ids
            .iter()
            .flat_map(|id| copies.values().map(move |c| (id, c)))
        {
            let found = copy.get(id).copied();
            everywhere.extend(found.map(|version| (*id, version)));
            let wrong = ledger.judge(*id, found);
            difference.wrong.extend(wrong.map(|wrong| (*id, wrong)));
        }
    }
    // A point that is missing from every replica cannot be attributed to a shard.
    let nowhere = ledger.compare(&everywhere);
    difference.of = nowhere.of;
    for (id, wrong) in nowhere.wrong {
        difference.wrong.entry(id).or_insert(wrong);
    }
    difference
}

#[cfg(test)]
mod tests {
    use super::super::ledger::Wrong;
    use super::*;

    #[test]
    fn checks_each_replica_and_points_missing_from_all() {
        let mut ledger = Ledger::default();
        for _ in 0..8 {
            let write = ledger.begin();
            ledger.acknowledge(write, true);
        }
        // The eighth write was the second version of the first point.
        let good: Content = [(1, 2), (2, 1), (3, 1)].into();
        let other: Content = (4..=7).map(|id| (id, 1)).collect();
        let whole: Shards = [
            (0, [(10, good.clone()), (11, good.clone())].into()),
            (1, [(10, other.clone())].into()),
        ]
        .into();
        assert!(judge(&ledger, &whole).is_none());
        let mut bad = whole;
        bad.insert(0, [(10, good), (11, [(1, 1), (2, 1)].into())].into());
        bad.insert(1, [(10, (4..=6).map(|id| (id, 1)).collect())].into());
        let wrong = [(1, Wrong::Stale), (3, Wrong::Lost), (7, Wrong::Lost)];
        assert_eq!(judge(&ledger, &bad).wrong, wrong.into());
    }
}
