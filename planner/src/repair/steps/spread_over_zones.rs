//! Step: spread the replicas of each shard across zones.

use core::cmp::Reverse;
use std::collections::BTreeMap;

use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef, Zone};
use crate::repair::action::{Purpose, RepairAction};
use crate::repair::cluster_view::Shard;
use crate::repair::placement::places;
use crate::repair::plan_builder::PlanBuilder;
use crate::repair::shard_health::{ShardHealth, crowd, desired_replicas};
use crate::repair::waiting::Waiting;

/// Moves a replica out of a zone that has at least two more replicas of the shard than another. It only moves healthy,
/// fully replicated shards, and only between known zones.
pub(crate) fn spread_over_zones(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    if builder.drain_pending() {
        return false;
    }
    let mut zones: Vec<&Zone> = builder
        .facts
        .eligible
        .values()
        .filter_map(|s| s.zone)
        .collect();
    zones.sort_unstable();
    zones.dedup();
    for (name, collection) in view.known().filter(|(_, c)| !c.resharding) {
        let wanted = desired_replicas(collection.factor, builder.facts.eligible.len());
        for (id, shard) in &collection.shards {
            let crowd = crowd(view, shard, None);
            let most = crowd.iter().filter(|(zone, _)| zone.is_some());
            let most = most.map(|(_, replicas)| *replicas).max().unwrap_or(0);
            let of = |zone: &Zone| crowd.get(&Some(zone)).copied().unwrap_or(0);
            if !zones.iter().any(|zone| of(zone) + 2 <= most) {
                continue;
            }
            let health = ShardHealth::of(view, shard);
            if !health.is_complete() || health.healthy.len() < wanted {
                continue;
            }
            if !builder.no_transfer_running() || !builder.no_backup_running() {
                return false;
            }
            let shard_name = ShardRef {
                collection: name.clone(),
                shard: *id,
            };
            if spread(builder, &shard_name, shard, &crowd) {
                return true;
            }
        }
    }
    false
}

fn spread(
    builder: &mut PlanBuilder<'_>,
    name: &ShardRef,
    shard: &Shard,
    crowd: &BTreeMap<Option<&Zone>, u32>,
) -> bool {
    let zone = |peer: PeerId| builder.view.peers.get(&peer).and_then(|p| p.zone.as_ref());
    let of = |zone: Option<&Zone>| crowd.get(&zone).copied().unwrap_or(0);
    let places = places(builder.view, &builder.facts, &name.collection, shard, None);
    let holders = crowded_first(builder, name, shard, crowd);
    let moves: Vec<_> = holders
        .iter()
        .flat_map(|from| places.iter().map(move |place| (*from, place)))
        .filter_map(|(from, place)| {
            let (out, into) = (zone(from)?, zone(place.peer)?);
            (of(Some(into)) + 2 <= of(Some(out))).then(|| {
                let purpose = Purpose::Spread {
                    from: out.clone(),
                    to: into.clone(),
                };
                (from, place.peer, purpose)
            })
        })
        .collect();
    let most = shard.replicas.keys().map(|peer| of(zone(*peer))).max();
    let could_take = builder.facts.eligible.iter().any(|(peer, candidate)| {
        let emptier = candidate
            .zone
            .is_some_and(|zone| Some(of(Some(zone)) + 2) <= most);
        emptier && !shard.replicas.contains_key(peer)
    });
    if moves.is_empty() && could_take {
        builder.wait(Waiting::NoPlace(name.clone()));
    }
    moves.into_iter().any(|(from, to, purpose)| {
        let shard = name.clone();
        builder.offer(RepairAction::MoveReplica { shard, from, to }, purpose)
    })
}

/// The peers that hold a shard: those in the zone with the most replicas first, then the most loaded.
pub(super) fn crowded_first(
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
    let candidate = builder.facts.eligible.get(&peer);
    let (replicas, bytes) =
        candidate.map_or((0, 0), |candidate| (candidate.replicas, candidate.bytes));
    (
        builder.facts.of_collection(collection, peer),
        replicas,
        bytes,
    )
}
