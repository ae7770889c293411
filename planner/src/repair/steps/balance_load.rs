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
use crate::repair::cluster_view::{Collection, Copy, Shard};
use crate::repair::facts::{ClusterCounts, PeerLoad};
use crate::repair::placement::has_room_for;
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::shard_health::{ShardHealth, crowd, wanted_copies};
use crate::repair::waiting::Waiting;

/// Does nothing while any collection is unreadable, because the counts would be wrong.
pub(crate) fn balance_load(round: &mut PlanBuilder<'_>) -> bool {
    if round.view.unknown().is_some() || round.somebody_goes() {
        return false;
    }
    let rules = [Rule::Collection, Rule::Count, Rule::Bytes];
    rules.into_iter().any(|rule| even_by(round, rule))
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

fn even_by(round: &mut PlanBuilder<'_>, rule: Rule) -> bool {
    if rule == Rule::Bytes && !round.facts.sized {
        return false;
    }
    let mut offers = Vec::new();
    let overall = order(&round.facts, rule, None);
    for (name, collection) in round.view.known().filter(|(_, c)| !c.resharding) {
        if rule != Rule::Collection {
            offers_of(round, rule, name, collection, &overall, &mut offers);
            continue;
        }
        let spread = round.facts.spread.get(name);
        if spread.and_then(|spread| spread.values().max()) > Some(&1) {
            let order = order(&round.facts, rule, Some(name));
            offers_of(round, rule, name, collection, &order, &mut offers);
        }
        // Each collection is balanced independently, so the first unbalanced one is enough.
        if !offers.is_empty() {
            break;
        }
    }
    if offers.is_empty() || !round.no_transfer_runs() {
        return false;
    }
    if let Some(left) = round.replacement_due() {
        // Rebalancing now would move the same replicas a second time once the replacement task joins.
        round.wait(Waiting::BalanceLater { left });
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
        round.offer(action, offer.purpose)
    })
}

fn order<'a>(facts: &ClusterCounts<'a>, rule: Rule, name: Option<&CollectionName>) -> Order<'a> {
    let mut order = Order::new();
    for seat in facts.seats.values() {
        order.entry(seat.zone).or_default().push(*seat);
    }
    for seats in order.values_mut() {
        seats.sort_by_cached_key(|seat| {
            let here = name.map_or(0, |name| facts.of_collection(name, seat.peer));
            let (copies, bytes) = (u64::from(seat.copies), seat.bytes);
            let load = match rule {
                Rule::Collection | Rule::Count => (copies, bytes),
                Rule::Bytes => (bytes, copies),
            };
            (here, load, seat.peer)
        });
    }
    order
}

/// Collects the best move of each of the collection's replicas into each zone that it may move to.
fn offers_of<'a>(
    round: &PlanBuilder<'a>,
    rule: Rule,
    name: &'a CollectionName,
    collection: &'a Collection,
    order: &Order<'_>,
    offers: &mut Vec<Offer<'a>>,
) {
    let wanted = wanted_copies(collection.factor, round.facts.seats.len());
    for (id, shard) in &collection.shards {
        let health = ShardHealth::of(round.view, shard);
        if !health.is_complete() || health.living.len() < wanted {
            continue;
        }
        let crowd = crowd(round.view, shard, None);
        let of = |zone: &Option<&Zone>| crowd.get(zone).copied().unwrap_or(0);
        for (peer, copy) in &shard.copies {
            let Some(from) = round.facts.seats.get(peer) else {
                continue;
            };
            for (zone, seats) in order {
                let known = zone.is_some() && from.zone.is_some();
                if *zone != from.zone && !(known && of(&from.zone) > of(zone)) {
                    continue;
                }
                if let Some((to, gain, purpose)) =
                    target(round, rule, name, shard, copy, from, seats)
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
    round: &PlanBuilder<'_>,
    rule: Rule,
    name: &CollectionName,
    shard: &Shard,
    copy: &Copy,
    from: &PeerLoad<'_>,
    seats: &[PeerLoad<'_>],
) -> Option<(PeerId, u64, Purpose)> {
    let facts = &round.facts;
    let here = facts.of_collection(name, from.peer);
    for to in seats {
        let there = facts.of_collection(name, to.peer);
        // The peers are sorted by load: if this one is too loaded, so are all that follow.
        let enough = match rule {
            Rule::Collection => there + 2 <= here,
            Rule::Count => to.copies + 2 <= from.copies,
            Rule::Bytes => bytes_apart(round, from, to),
        };
        if !enough {
            return None;
        }
        if shard.copies.contains_key(&to.peer) || !has_room_for(to.disk, shard) {
            continue;
        }
        let bytes = copy.bytes.unwrap_or(0);
        let keeps_collection = there < here;
        let (gain, purpose) = match rule {
            Rule::Collection => (
                u64::from(here - there),
                Purpose::EvenCollection(here, there),
            ),
            Rule::Count if keeps_collection => (
                u64::from(from.copies - to.copies),
                Purpose::EvenCount(from.copies, to.copies),
            ),
            Rule::Bytes
                if keeps_collection
                    && to.copies < from.copies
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
fn bytes_apart(round: &PlanBuilder<'_>, from: &PeerLoad<'_>, to: &PeerLoad<'_>) -> bool {
    let share = to.bytes.saturating_mul(round.settings.balance_percent) / 100;
    from.bytes >= share
        && from.bytes.saturating_sub(to.bytes) >= round.settings.balance_bytes.max(1)
}
