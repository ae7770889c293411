//! Step: balance the load between peers, as far as the zones allow.
//!
//! Three rules apply in order, each only if the earlier ones have nothing to do: replicas per collection (its queries
//! go to every peer that holds it), disk space, and total replicas. Sizes take precedence over counts: a count rule
//! never overloads a peer, while the size rule may make the counts uneven. That is how a large replica is swapped for a
//! small one: the size rule moves the large one, and a count rule can only move a small one back.
//!
//! Every move decreases [`crate::repair::remaining_work`], so rebalancing terminates.

use core::cmp::Reverse;
use std::collections::BTreeMap;

use crate::cluster::view::{Collection, Shard};
use crate::ids::PeerId;
use crate::names::{CollectionName, ShardId, ShardRef, Zone};
use crate::repair::action::{RepairAction, RepairReason};
use crate::repair::cluster_counts::{PeerLoad, ReplicaDistribution};
use crate::repair::peer_capacity::{Headroom, ReplicaFootprint};
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::shard_health::{ShardHealth, desired_replicas, replicas_per_zone};
use crate::repair::size_balance::SizeBalance;
use crate::repair::transfer_limits::Priority;
use crate::repair::wait_reason::WaitReason;

/// Plans as many rebalancing moves as can run together. Does nothing while any collection is unreadable, because the
/// counts would be wrong.
pub(crate) fn balance_load(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    if builder.transfer_load.has_unreadable_collection
        || builder.drain_pending()
        || builder.awaits_transfer
    {
        return false;
    }
    let mut balancer = Balancer {
        sizes: SizeBalance::of(view),
        builder,
        allowed: None,
    };
    let all: Vec<_> = view
        .readable_collections()
        .filter(|(_, c)| c.running_operation.is_none())
        .collect();
    for entry in &all {
        let spread = balancer
            .builder
            .replica_distribution
            .replicas_per_collection
            .get(entry.0);
        if spread.and_then(|spread| spread.values().max()) > Some(&1) {
            balancer.even(Rule::Collection(entry.0), &[*entry]);
        }
    }
    for rule in [Rule::Size, Rule::Count] {
        if balancer.builder.actions.is_empty() && !balancer.builder.awaits_transfer {
            balancer.even(rule, &all);
        }
    }
    !builder.actions.is_empty()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule<'a> {
    Collection(&'a CollectionName),
    Size,
    Count,
}

/// A replica, and a zone to which it may move.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    collection: &'a CollectionName,
    id: ShardId,
    shard: &'a Shard,
    size: ReplicaFootprint,
    from: PeerId,
    zone: Option<&'a Zone>,
}

/// The best target for a candidate, and how much the move improves the balance.
struct Target {
    peer: PeerId,
    gain: u64,
    purpose: RepairReason,
}

/// The eligible peers of each zone, least loaded first.
type Order<'a> = BTreeMap<Option<&'a Zone>, Vec<PeerLoad<'a>>>;

struct Balancer<'b, 'a> {
    builder: &'b mut PlanBuilder<'a>,
    sizes: Option<SizeBalance>,
    /// Whether moves may start now; `None` until one is needed.
    allowed: Option<bool>,
}

impl<'a> Balancer<'_, 'a> {
    /// Plans the moves of one rule, largest gain first.
    fn even(&mut self, rule: Rule<'_>, collections: &[(&'a CollectionName, &'a Collection)]) {
        if self.allowed == Some(false) || !self.builder.can_add_action() {
            return;
        }
        let mut order = self.order(rule);
        let mut candidates = Vec::new();
        for &(name, collection) in collections {
            self.collect(rule, name, collection, &order, &mut candidates);
        }
        // The sort is stable, so ties are broken by name and id.
        candidates.sort_by_key(|(gain, _)| Reverse(*gain));
        let mean = mean_replicas(&self.builder.replica_distribution);
        for (_, candidate) in candidates {
            if !self.builder.can_add_action() || !self.may_start() {
                return;
            }
            // Earlier moves of this plan have changed the loads.
            let Some(target) = self.target(rule, &candidate, &order) else {
                continue;
            };
            // While a better move waits, use only peers that will not have to give back what they take, or vice versa.
            let final_move = match target.purpose {
                RepairReason::BalanceReplicaCount(from, to) => to <= mean && mean < from,
                _ => true,
            };
            if (final_move || !self.builder.awaits_transfer) && self.start(&candidate, target) {
                order = self.order(rule);
            }
        }
    }

    fn may_start(&mut self) -> bool {
        let builder = &mut *self.builder;
        *self.allowed.get_or_insert_with(|| {
            if !builder.may_rebalance() {
                return false;
            }
            // Rebalancing now would move the same replicas a second time once the replacement task joins.
            let left = builder.replacement_task_wait_left();
            if let Some(left) = left {
                builder.add_wait_reason(WaitReason::RebalanceAwaitsReplacementTask { left });
            }
            left.is_none()
        })
    }

    fn start(&mut self, candidate: &Candidate<'_>, target: Target) -> bool {
        let (from, to) = (candidate.from, target.peer);
        let shard = ShardRef {
            collection: candidate.collection.clone(),
            shard: candidate.id,
        };
        let builder = &mut *self.builder;
        let started = !builder.is_transferring(&shard)
            && builder.can_transfer(&shard, from, to, Priority::YieldsToClients)
            && builder.add_if_allowed(
                RepairAction::MoveReplica { shard, from, to },
                target.purpose,
            );
        if started && let Some(balance) = &mut self.sizes {
            balance.apply_move(candidate.size, from, to);
        }
        started
    }

    fn order(&self, rule: Rule<'_>) -> Order<'a> {
        let facts = &self.builder.replica_distribution;
        let mut order = Order::new();
        for candidate in facts.eligible_peer_loads.values() {
            order.entry(candidate.zone).or_default().push(*candidate);
        }
        for eligible in order.values_mut() {
            eligible.sort_by_cached_key(|it| {
                let first = match rule {
                    Rule::Collection(name) => {
                        u64::from(facts.collection_replicas_on_peer(name, it.peer))
                    }
                    Rule::Size => self.sizes.as_ref().map_or(0, |by| by.peer_load(it.peer)),
                    Rule::Count => 0,
                };
                (first, it.replicas, it.bytes, it.peer)
            });
        }
        order
    }

    /// Collects the collection's replicas that have a useful move, once for each permitted zone.
    fn collect(
        &self,
        rule: Rule<'_>,
        name: &'a CollectionName,
        collection: &'a Collection,
        order: &Order<'a>,
        candidates: &mut Vec<(u64, Candidate<'a>)>,
    ) {
        let (view, facts) = (self.builder.view, &self.builder.replica_distribution);
        let desired = desired_replicas(
            collection.replication_factor,
            facts.eligible_peer_loads.len(),
        );
        for (id, shard) in &collection.shards {
            let size = ReplicaFootprint::of(shard).unwrap_or_default();
            let burdens = |by: &SizeBalance| {
                shard
                    .replicas
                    .keys()
                    .any(|it| by.would_relieve_overloaded_peer(size, *it))
            };
            if rule == Rule::Size && !self.sizes.as_ref().is_some_and(burdens) {
                continue;
            }
            let health = ShardHealth::of(view, shard);
            if !health.all_replicas_healthy() || health.healthy.len() < desired {
                continue;
            }
            let crowd = replicas_per_zone(view, shard, None);
            let of = |zone: &Option<&Zone>| crowd.get(zone).copied().unwrap_or(0);
            let holders = shard.replicas.keys();
            for from in holders.filter_map(|peer| facts.eligible_peer_loads.get(peer)) {
                for zone in order.keys() {
                    let known = zone.is_some() && from.zone.is_some();
                    if *zone != from.zone && !(known && of(&from.zone) > of(zone)) {
                        continue;
                    }
                    let candidate = Candidate {
                        collection: name,
                        id: *id,
                        shard,
                        size,
                        from: from.peer,
                        zone: *zone,
                    };
                    if let Some(target) = self.target(rule, &candidate, order) {
                        candidates.push((target.gain, candidate));
                    }
                }
            }
        }
    }

    /// The least loaded peer that this replica may move to, if the move improves the balance.
    fn target(
        &self,
        rule: Rule<'_>,
        candidate: &Candidate<'a>,
        order: &Order<'a>,
    ) -> Option<Target> {
        let (facts, size) = (&self.builder.replica_distribution, candidate.size);
        let from = facts.eligible_peer_loads.get(&candidate.from)?;
        let in_collection = |peer| facts.collection_replicas_on_peer(candidate.collection, peer);
        for to in order.get(&candidate.zone)? {
            // The peers are sorted by load: if this one is too loaded, so are all that follow.
            let (gain, purpose) = match rule {
                Rule::Collection(_) => {
                    let (most, fewest) = (in_collection(from.peer), in_collection(to.peer));
                    let gain = most.checked_sub(fewest + 2)?;
                    (
                        u64::from(gain),
                        RepairReason::BalanceCollection(most, fewest),
                    )
                }
                Rule::Count => {
                    let gain = from.replicas.checked_sub(to.replicas + 2)?;
                    let purpose = RepairReason::BalanceReplicaCount(from.replicas, to.replicas);
                    (u64::from(gain), purpose)
                }
                Rule::Size => {
                    let balance = self.sizes.as_ref()?;
                    if !balance.move_improves_balance(size, from.peer, to.peer) {
                        return None;
                    }
                    let (most, least) = (balance.peer_load(from.peer), balance.peer_load(to.peer));
                    let weight = balance.replica_weight(size);
                    let gain = weight.min(most.saturating_sub(least).saturating_sub(weight));
                    (gain, RepairReason::BalanceDiskUsage)
                }
            };
            let capacities = &self.builder.transfer_load.capacities;
            if !candidate.shard.replicas.contains_key(&to.peer)
                && (rule != Rule::Count || in_collection(to.peer) < in_collection(from.peer))
                && (self.sizes.as_ref())
                    .is_none_or(|it| it.move_keeps_balance(size, from.peer, to.peer))
                && (capacities
                    .get(to.peer)?
                    .projected_shortfall(size, Headroom::Rebalancing))
                .is_none()
            {
                return Some(Target {
                    peer: to.peer,
                    gain,
                    purpose,
                });
            }
        }
        None
    }
}

/// The mean replica count of the eligible peers, rounded down.
fn mean_replicas(facts: &ReplicaDistribution<'_>) -> u32 {
    let total: u32 = facts
        .eligible_peer_loads
        .values()
        .map(|it| it.replicas)
        .sum();
    let peers = u32::try_from(facts.eligible_peer_loads.len()).unwrap_or(u32::MAX);
    total.checked_div(peers).unwrap_or(0)
}
