//! Step: balance the load between peers, as far as the zones allow.
//!
//! Three rules apply in order, each only if the earlier ones have nothing to do: replicas per collection (its queries
//! go to every peer that holds it), total replicas, and bytes. Every move decreases the sum of squares for its own
//! rule without increasing that of an earlier rule, so rebalancing terminates.

use core::cmp::Reverse;
use std::collections::BTreeMap;

use crate::ids::PeerId;
use crate::names::{CollectionName, ShardId, ShardRef, Zone};
use crate::repair::action::{Purpose, RepairAction};
use crate::repair::cluster_view::{Collection, Replica, Shard};
use crate::repair::facts::{ClusterCounts, PeerLoad};
use crate::repair::placement::has_room_for;
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::shard_health::{ShardHealth, crowd, desired_replicas};
use crate::repair::waiting::Waiting;

/// Plans one rebalancing move. Does nothing while any collection is unreadable, because the counts would be wrong.
pub(crate) fn balance_load(builder: &mut PlanBuilder<'_>) -> bool {
    if builder.view.unknown().is_some() || builder.drain_pending() {
        return false;
    }
    let rules = [Rule::Collection, Rule::Count, Rule::Bytes];
    rules.into_iter().any(|rule| even_by(builder, rule))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule {
    Collection,
    Count,
    Bytes,
}

/// A candidate move and how much it improves the balance.
struct Offer<'a> {
    gain: u64,
    collection: &'a CollectionName,
    shard: ShardId,
    from: PeerId,
    to: PeerId,
    purpose: Purpose,
}

/// The eligible peers of each zone, least loaded first.
type Order<'a> = BTreeMap<Option<&'a Zone>, Vec<PeerLoad<'a>>>;

fn even_by(builder: &mut PlanBuilder<'_>, rule: Rule) -> bool {
    if rule == Rule::Bytes && !builder.facts.sized {
        return false;
    }
    let mut offers = Vec::new();
    let overall = order(&builder.facts, rule, None);
    for (name, collection) in builder.view.known().filter(|(_, c)| !c.resharding) {
        if rule != Rule::Collection {
            offers_of(builder, rule, name, collection, &overall, &mut offers);
            continue;
        }
        let spread = builder.facts.spread.get(name);
        if spread.and_then(|spread| spread.values().max()) > Some(&1) {
            let order = order(&builder.facts, rule, Some(name));
            offers_of(builder, rule, name, collection, &order, &mut offers);
        }
        // Each collection is balanced independently, so the first unbalanced one is enough.
        if !offers.is_empty() {
            break;
        }
    }
    if offers.is_empty() || !builder.no_transfer_running() || !builder.no_backup_running() {
        return false;
    }
    if let Some(left) = builder.replacement_due() {
        // Rebalancing now would move the same replicas a second time once the replacement task joins.
        builder.wait(Waiting::BalanceLater { left });
        return false;
    }
    // Largest gain first. The sort is stable, so ties are broken by name and id.
    offers.sort_by_key(|offer| Reverse(offer.gain));
    offers.into_iter().any(|offer| {
        let action = RepairAction::MoveReplica {
            shard: ShardRef {
                collection: offer.collection.clone(),
                shard: offer.shard,
            },
            from: offer.from,
            to: offer.to,
        };
        builder.offer(action, offer.purpose)
    })
}

fn order<'a>(facts: &ClusterCounts<'a>, rule: Rule, name: Option<&CollectionName>) -> Order<'a> {
    let mut order = Order::new();
    for candidate in facts.eligible.values() {
        order.entry(candidate.zone).or_default().push(*candidate);
    }
    for eligible in order.values_mut() {
        eligible.sort_by_cached_key(|candidate| {
            let in_collection = name.map_or(0, |name| facts.of_collection(name, candidate.peer));
            let (replicas, bytes) = (u64::from(candidate.replicas), candidate.bytes);
            let load = match rule {
                Rule::Collection | Rule::Count => (replicas, bytes),
                Rule::Bytes => (bytes, replicas),
            };
            (in_collection, load, candidate.peer)
        });
    }
    order
}

/// For each replica of the collection, collects the best move into each permitted zone.
fn offers_of<'a>(
    builder: &PlanBuilder<'a>,
    rule: Rule,
    name: &'a CollectionName,
    collection: &'a Collection,
    order: &Order<'_>,
    offers: &mut Vec<Offer<'a>>,
) {
    let wanted = desired_replicas(collection.factor, builder.facts.eligible.len());
    for (id, shard) in &collection.shards {
        let health = ShardHealth::of(builder.view, shard);
        if !health.is_complete() || health.healthy.len() < wanted {
            continue;
        }
        let crowd = crowd(builder.view, shard, None);
        let of = |zone: &Option<&Zone>| crowd.get(zone).copied().unwrap_or(0);
        for (peer, replica) in &shard.replicas {
            let Some(from) = builder.facts.eligible.get(peer) else {
                continue;
            };
            for (zone, eligible) in order {
                let known = zone.is_some() && from.zone.is_some();
                if *zone != from.zone && !(known && of(&from.zone) > of(zone)) {
                    continue;
                }
                if let Some((to, gain, purpose)) =
                    target(builder, rule, name, shard, replica, from, eligible)
                {
                    offers.push(Offer {
                        gain,
                        collection: name,
                        shard: *id,
                        from: from.peer,
                        to,
                        purpose,
                    });
                }
            }
        }
    }
}

/// The least loaded peer that this replica may move to, if the move improves the balance.
fn target(
    builder: &PlanBuilder<'_>,
    rule: Rule,
    name: &CollectionName,
    shard: &Shard,
    replica: &Replica,
    from: &PeerLoad<'_>,
    eligible: &[PeerLoad<'_>],
) -> Option<(PeerId, u64, Purpose)> {
    let facts = &builder.facts;
    let on_source = facts.of_collection(name, from.peer);
    for to in eligible {
        let on_target = facts.of_collection(name, to.peer);
        // The peers are sorted by load: if this one is too loaded, so are all that follow.
        let enough = match rule {
            Rule::Collection => on_target + 2 <= on_source,
            Rule::Count => to.replicas + 2 <= from.replicas,
            Rule::Bytes => bytes_apart(builder, from, to),
        };
        if !enough {
            return None;
        }
        if shard.replicas.contains_key(&to.peer) || !has_room_for(to.disk, shard) {
            continue;
        }
        let bytes = replica.bytes.unwrap_or(0);
        let keeps_collection = on_target < on_source;
        let (gain, purpose) = match rule {
            Rule::Collection => (
                u64::from(on_source - on_target),
                Purpose::EvenCollection(on_source, on_target),
            ),
            Rule::Count if keeps_collection => (
                u64::from(from.replicas - to.replicas),
                Purpose::EvenCount(from.replicas, to.replicas),
            ),
            Rule::Bytes
                if keeps_collection
                    && to.replicas < from.replicas
                    && bytes > 0
                    && bytes < from.bytes - to.bytes =>
            {
                (
                    bytes.min(from.bytes - to.bytes - bytes),
                    Purpose::EvenBytes(from.bytes, to.bytes),
                )
            }
            Rule::Count | Rule::Bytes => continue,
        };
        return Some((to.peer, gain, purpose));
    }
    None
}

/// Whether the size difference exceeds both the relative and the absolute threshold.
fn bytes_apart(builder: &PlanBuilder<'_>, from: &PeerLoad<'_>, to: &PeerLoad<'_>) -> bool {
    let share = to.bytes.saturating_mul(builder.settings.balance_percent) / 100;
    from.bytes >= share
        && from.bytes.saturating_sub(to.bytes) >= builder.settings.balance_bytes.max(1)
}
