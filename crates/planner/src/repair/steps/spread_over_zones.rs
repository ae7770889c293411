//! Step: spread the replicas of each shard across zones.

use core::cmp::Reverse;
use std::collections::BTreeMap;

use crate::cluster::view::Shard;
use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef, Zone};
use crate::repair::action::{RepairAction, RepairReason};
use crate::repair::peer_capacity::Headroom;
use crate::repair::placement::smallest_capacity_shortfall;
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::shard_health::{ShardHealth, desired_replicas, replicas_per_zone};
use crate::repair::shortage::WorkAwaitingCapacity;
use crate::repair::transfer_limits::Priority;

/// Moves replicas out of zones that have at least two more replicas of a shard than another. It only moves healthy,
/// fully replicated shards, and only between known zones.
pub(crate) fn spread_over_zones(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    if builder.drain_pending()
        || builder.awaits_transfer
        || builder.transfer_load.has_unreadable_collection
    {
        return false;
    }
    let mut zones: Vec<&Zone> = builder
        .replica_distribution
        .eligible_peer_loads
        .values()
        .filter_map(|s| s.zone)
        .collect();
    zones.sort_unstable();
    zones.dedup();
    let mut allowed = None;
    for (name, collection) in view
        .readable_collections()
        .filter(|(_, c)| c.running_operation.is_none())
    {
        let desired = desired_replicas(
            collection.replication_factor,
            builder.replica_distribution.eligible_peer_loads.len(),
        );
        for (id, shard) in &collection.shards {
            let crowd = replicas_per_zone(view, shard, None);
            let most = crowd.iter().filter(|(zone, _)| zone.is_some());
            let most = most.map(|(_, replicas)| *replicas).max().unwrap_or(0);
            let of = |zone: &Zone| crowd.get(&Some(zone)).copied().unwrap_or(0);
            if !zones.iter().any(|zone| of(zone) + 2 <= most) {
                continue;
            }
            let health = ShardHealth::of(view, shard);
            if !health.all_replicas_healthy() || health.healthy.len() < desired {
                continue;
            }
            if !builder.can_add_action() || !*allowed.get_or_insert_with(|| builder.may_rebalance())
            {
                return !builder.actions.is_empty();
            }
            let shard_name = ShardRef {
                collection: name.clone(),
                shard: *id,
            };
            spread(builder, &shard_name, shard, &crowd);
        }
    }
    !builder.actions.is_empty()
}

/// Plans the best move of this shard, or waits for it: any other would have to be corrected by rebalancing.
fn spread(
    builder: &mut PlanBuilder<'_>,
    name: &ShardRef,
    shard: &Shard,
    crowd: &BTreeMap<Option<&Zone>, u32>,
) {
    let view = builder.view;
    let zone = |peer: PeerId| view.peers.get(&peer).and_then(|p| p.zone.as_ref());
    let of = |zone: &Zone| crowd.get(&Some(zone)).copied().unwrap_or(0);
    let improves = |from: PeerId, to: PeerId| {
        let (out, into) = (zone(from)?, zone(to)?);
        (of(into) + 2 <= of(out)).then_some((out, into))
    };
    let holders = holders_by_zone_crowding(builder, name, shard, crowd);
    let places = builder.candidate_targets(name, shard, None, Headroom::Normal);
    for from in holders.iter().copied() {
        for to in places.iter().map(|place| place.peer) {
            let Some((out, into)) = improves(from, to) else {
                continue;
            };
            let purpose = RepairReason::SpreadOverZones {
                from: out.clone(),
                to: into.clone(),
            };
            let shard = name.clone();
            if !builder.can_transfer(name, from, to, Priority::YieldsToClients)
                || builder.add_if_allowed(RepairAction::MoveReplica { shard, from, to }, purpose)
            {
                return;
            }
        }
    }
    let helps = |to: PeerId| holders.iter().any(|from| improves(*from, to).is_some());
    if let Some(shortfall) = smallest_capacity_shortfall(
        &builder.transfer_load.capacities,
        shard,
        Headroom::Normal,
        helps,
    ) {
        builder.report_no_capacity(
            WorkAwaitingCapacity::SpreadOverZones,
            name,
            shard,
            shortfall,
        );
    }
}

/// The peers that hold a shard: those in the zone with the most replicas first, then the most loaded.
pub(super) fn holders_by_zone_crowding(
    builder: &PlanBuilder<'_>,
    name: &ShardRef,
    shard: &Shard,
    crowd: &BTreeMap<Option<&Zone>, u32>,
) -> Vec<PeerId> {
    let zone = |peer: PeerId| builder.view.peers.get(&peer).and_then(|p| p.zone.as_ref());
    let mut holders: Vec<PeerId> = shard.replicas.keys().copied().collect();
    holders.sort_by_key(|peer| {
        let crowd = crowd.get(&zone(*peer)).copied().unwrap_or(0);
        let load = load(builder, &name.collection, *peer);
        (Reverse(crowd), Reverse(load), *peer)
    });
    holders
}

fn load(builder: &PlanBuilder<'_>, collection: &CollectionName, peer: PeerId) -> (u32, u32, u64) {
    let candidate = builder.replica_distribution.eligible_peer_loads.get(&peer);
    let (replicas, bytes) =
        candidate.map_or((0, 0), |candidate| (candidate.replicas, candidate.bytes));
    (
        builder
            .replica_distribution
            .collection_replicas_on_peer(collection, peer),
        replicas,
        bytes,
    )
}
