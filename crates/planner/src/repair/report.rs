//! A summary of the cluster's health, for status output and metrics.

use crate::cluster::liveness::Liveness;
use crate::cluster::view::ClusterView;
use crate::names::{CollectionName, ShardRef};
use crate::repair::cluster_counts::ReplicaDistribution;
use crate::repair::settings::ControllerSettings;
use crate::repair::shard_health::{
    ShardHealth, desired_replicas, min_remaining_replicas, replicas_per_zone,
};

/// Peer and shard counts by health.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterReport {
    pub is_collection_list_known: bool,
    /// Peers whose Qdrant responds.
    pub alive_peers: usize,
    /// Peers whose entrypoint responds but whose Qdrant does not.
    pub hung_peers: usize,
    /// Unreachable peers that are not confirmed dead.
    pub suspected_dead_peers: usize,
    /// Dead peers that are still Raft members.
    pub dead_peers: usize,
    pub learners: usize,
    pub draining_peers: usize,
    /// Shards of collections that could be read.
    pub shards: usize,
    /// Shards with the desired number of healthy replicas.
    pub shards_with_desired_replicas: usize,
    /// Shards that have as many healthy replicas as would be required if all peers were up, and no recovering or
    /// unreachable replica.
    pub fully_healthy_shards: usize,
    /// Under-replicated shards with only one healthy replica.
    pub single_replica_shards: usize,
    /// Shards with more healthy replicas than desired.
    pub over_replicated_shards: usize,
    /// Shards that have at least two more replicas in one zone than in another.
    pub zone_imbalanced_shards: usize,
    /// Shards without a healthy replica.
    pub unavailable_shards: Vec<ShardRef>,
    /// The shards in `unavailable` that are recorded as lost, and need a restore.
    pub lost_shards: Vec<ShardRef>,
    pub unreadable_collections: Vec<CollectionName>,
    /// Collections whose replication factor is below the one configured for the service.
    pub low_factor_collections: Vec<CollectionName>,
}

impl ClusterReport {
    /// Whether every collection was read and every shard is fully replicated, with no recovering or unreachable
    /// replica. This is stricter than [`ClusterReport::shards_with_desired_replicas`]: a removed peer relies on the result to quarantine
    /// its data, so a peer that misses a single probe must not lower the required replica count.
    pub fn is_fully_replicated(&self) -> bool {
        self.is_collection_list_known
            && self.unreadable_collections.is_empty()
            && self.fully_healthy_shards == self.shards
    }
}

pub(crate) fn report(
    settings: &ControllerSettings,
    view: &ClusterView,
    facts: &ReplicaDistribution<'_>,
) -> ClusterReport {
    let mut report = ClusterReport {
        is_collection_list_known: view.collections.known().is_some(),
        ..ClusterReport::default()
    };
    for peer in view.peers.values() {
        let kind = match &peer.liveness {
            Liveness::Alive => &mut report.alive_peers,
            Liveness::Hung { .. } => &mut report.hung_peers,
            Liveness::SuspectedDead { .. } => &mut report.suspected_dead_peers,
            Liveness::Dead { .. } => &mut report.dead_peers,
        };
        *kind += 1;
        report.learners += usize::from(!peer.voter);
        report.draining_peers += usize::from(peer.draining);
    }
    let unreadable = view.collections.known().into_iter().flatten();
    let unreadable = unreadable.filter(|(_, collection)| collection.known().is_none());
    report.unreadable_collections = unreadable.map(|(name, _)| name.clone()).collect();
    let mut zones: Vec<_> = facts
        .eligible_peer_loads
        .values()
        .filter_map(|candidate| candidate.zone)
        .collect();
    zones.sort_unstable();
    zones.dedup();
    for (name, collection) in view.readable_collections() {
        if Some(collection.replication_factor) < settings.min_replication_factor {
            report.low_factor_collections.push(name.clone());
        }
        let desired = desired_replicas(
            collection.replication_factor,
            facts.eligible_peer_loads.len(),
        );
        let kept = min_remaining_replicas(collection.replication_factor, view);
        for (id, shard) in &collection.shards {
            let health = ShardHealth::of(view, shard);
            let healthy = health.healthy.len();
            let pending = health.recovering.len() + health.unresponsive.len();
            report.fully_healthy_shards += usize::from(healthy >= kept && pending == 0);
            report.shards += 1;
            report.shards_with_desired_replicas += usize::from(healthy >= desired);
            report.single_replica_shards += usize::from(healthy == 1 && desired > 1);
            report.over_replicated_shards += usize::from(healthy > desired);
            let crowd = replicas_per_zone(view, shard, None);
            let of = |zone| crowd.get(&Some(zone)).copied().unwrap_or(0);
            let fewest = zones.iter().map(|zone| of(zone)).min();
            let most = zones.iter().map(|zone| of(zone)).max();
            report.zone_imbalanced_shards += usize::from(most > fewest.map(|fewest| fewest + 1));
            // A new shard created by resharding has no Active replica until resharding finishes.
            if healthy == 0 && collection.running_operation.is_none() {
                let name = ShardRef {
                    collection: name.clone(),
                    shard: *id,
                };
                if view.lost_shards.contains(&name) {
                    report.lost_shards.push(name.clone());
                }
                report.unavailable_shards.push(name);
            }
        }
    }
    report
}
