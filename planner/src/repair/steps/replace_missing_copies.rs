//! Steps: create missing replicas, in parallel as far as the transfer limits allow, and rebuild incomplete ones.

use core::time::Duration;

use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef};
use crate::repair::action::{Purpose, RepairAction};
use crate::repair::cluster_view::{Collection, Copy, Shard};
use crate::repair::placement::{places, sources};
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::shard_health::{ShardHealth, wanted_copies};
use crate::repair::waiting::Waiting;

/// Replicates shards that are down to one healthy replica, immediately and into any zone.
pub(crate) fn replicate_single_copies(round: &mut PlanBuilder<'_>) -> bool {
    each_short(round, |round, short| {
        if !short
            .health
            .is_single(round.settings, round.view, short.wanted)
        {
            return false;
        }
        replicate(round, short, &Purpose::OneLivingCopy, None)
    })
}

/// Replaces all other missing replicas, and resynchronises those that do not recover.
pub(crate) fn replace_missing_copies(round: &mut PlanBuilder<'_>) -> bool {
    each_short(round, |round, short| {
        let present = short.health.present(round.settings, round.view);
        if present >= short.wanted {
            return false;
        }
        if short.health.living.is_empty() {
            round.wait(Waiting::NoSource(short.name.clone()));
            return false;
        }
        let purpose = Purpose::TooFew {
            present,
            wanted: short.wanted,
        };
        let patience = round.replacement_due();
        replicate(round, short, &purpose, patience)
    }) || each_short(round, resync)
}

/// Rebuilds replicas that are proven to be missing data from a complete replica.
pub(crate) fn remake_incomplete_copies(round: &mut PlanBuilder<'_>) -> bool {
    let view = round.view;
    for (name, collection) in view.known().filter(|(_, there)| !there.resharding) {
        for (id, shard) in &collection.shards {
            let lacks = |(peer, copy): (&PeerId, &Copy)| Some((*peer, copy.lacks?));
            let proven = shard.copies.iter().filter_map(lacks);
            for (to, lack) in proven.filter(|(_, lack)| lack.is_proven()) {
                let living = ShardHealth::of(view, shard).living;
                let sources = sources(view, shard, &living, to);
                let Some(from) = sources.into_iter().find(|from| *from != to) else {
                    continue;
                };
                let shard = ShardRef {
                    collection: name.clone(),
                    shard: *id,
                };
                let action = RepairAction::Replicate { shard, from, to };
                if round.no_transfer_runs() && round.offer(action, Purpose::Lacks(lack)) {
                    return true;
                }
            }
        }
    }
    false
}

/// A shard that is under-replicated or has an unhealthy replica.
struct Short<'a> {
    name: ShardRef,
    collection: &'a CollectionName,
    shard: &'a Shard,
    health: ShardHealth,
    wanted: usize,
}

/// Calls the closure for every degraded shard, those with the fewest healthy replicas first, until the plan is full.
/// Collections that are being resharded are skipped.
fn each_short(
    round: &mut PlanBuilder<'_>,
    mut what: impl FnMut(&mut PlanBuilder<'_>, &Short<'_>) -> bool,
) -> bool {
    let view = round.view;
    let quiet = |(_, collection): &(_, &Collection)| !collection.resharding;
    let mut all = Vec::new();
    for (name, collection) in view.known().filter(quiet) {
        let wanted = wanted_copies(collection.factor, round.facts.seats.len());
        for (id, shard) in &collection.shards {
            let health = ShardHealth::of(view, shard);
            if health.is_complete() && health.living.len() >= wanted {
                continue;
            }
            all.push(Short {
                name: ShardRef {
                    collection: name.clone(),
                    shard: *id,
                },
                collection: name,
                shard,
                health,
                wanted,
            });
        }
    }
    all.sort_by_key(|short| short.health.living.len());
    let mut chosen = false;
    for short in &all {
        chosen |= round.has_room() && what(round, short);
    }
    chosen
}

/// Replicates to the best allowed target. While a replacement task is expected, a replica that would later have to
/// move again waits for it. A replica also waits for a busy target, unless that target's transfer is slow or the
/// shard has only one replica left.
fn replicate(
    round: &mut PlanBuilder<'_>,
    short: &Short<'_>,
    purpose: &Purpose,
    patience: Option<Duration>,
) -> bool {
    let places = places(
        round.view,
        &round.facts,
        short.collection,
        short.shard,
        None,
    );
    if places.is_empty() {
        round.wait(Waiting::NoPlace(short.name.clone()));
    }
    let only = match short.health.living[..] {
        [holder] if short.health.coming.is_empty() => Some(holder),
        _ => None,
    };
    let mut blocked = !places.is_empty();
    for place in places {
        if let (Some(left), false) = (patience, place.is_free()) {
            round.wait(Waiting::Replacement {
                shard: short.name.clone(),
                left,
            });
            return false;
        }
        let mut has_way = false;
        for from in sources(round.view, short.shard, &short.health.living, place.peer) {
            if !round.has_way(&short.name, from, place.peer) {
                continue;
            }
            has_way = true;
            let action = RepairAction::Replicate {
                shard: short.name.clone(),
                from,
                to: place.peer,
            };
            if round.offer(action, purpose.clone()) {
                return true;
            }
        }
        blocked &= !has_way;
        if !has_way && only.is_none() && !round.memory.is_slow(round.settings, place.peer) {
            // Rebalancing would later move the replica off the next best target, so wait for this one.
            return false;
        }
    }
    let slow = |holder: &PeerId| round.memory.is_slow(round.settings, *holder);
    let awaited = only.filter(|holder| blocked && !slow(holder));
    round.awaited.extend(awaited);
    false
}

/// Resynchronises a replica that Qdrant has not made Active by itself.
fn resync(round: &mut PlanBuilder<'_>, short: &Short<'_>) -> bool {
    if short.health.living.is_empty() {
        // There is no source, which `replace_missing_copies` has already reported.
        return false;
    }
    for to in &short.health.coming {
        let unwell = short
            .shard
            .copies
            .get(to)
            .map_or(Duration::ZERO, |c| c.unwell);
        round.wait(Waiting::Recovering {
            shard: short.name.clone(),
            peer: *to,
            unwell,
        });
        let takes = round.facts.seats.contains_key(to);
        if unwell < round.settings.resync_timeout || !takes {
            continue;
        }
        for from in sources(round.view, short.shard, &short.health.living, *to) {
            if !round.has_way(&short.name, from, *to) {
                continue;
            }
            let action = RepairAction::Replicate {
                shard: short.name.clone(),
                from,
                to: *to,
            };
            if round.offer(action, Purpose::NotRecovering(unwell)) {
                return true;
            }
        }
    }
    false
}
