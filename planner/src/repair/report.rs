//! A summary of the cluster's health, for status output and metrics.

use crate::names::{CollectionName, ShardRef};
use crate::repair::cluster_view::ClusterView;
use crate::repair::facts::ClusterCounts;
use crate::repair::liveness::Liveness;
use crate::repair::settings::ControllerSettings;
use crate::repair::shard_health::{ShardHealth, crowd, desired_replicas, min_remaining_replicas};

/// Peer and shard counts by health.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterReport {
    /// The list of collections could be read.
    pub collections_read: bool,
    /// Peers whose Qdrant responds.
    pub alive: usize,
    /// Peers whose entrypoint responds but whose Qdrant does not.
    pub hung: usize,
    /// Unreachable peers that are not confirmed dead.
    pub unsure: usize,
    /// Dead peers that are still Raft members.
    pub dead: usize,
    /// Raft learners.
    pub learners: usize,
    /// Peers that are being drained.
    pub leaving: usize,
    /// Shards of collections that could be read.
    pub shards: usize,
    /// Shards with the desired number of healthy replicas.
    pub complete: usize,
    /// Shards that have as many healthy replicas as would be required if all peers were up, and no recovering or
    /// unreachable replica.
    pub settled: usize,
    /// Under-replicated shards with only one healthy replica.
    pub single: usize,
    /// Shards with more healthy replicas than desired.
    pub spare: usize,
    /// Shards that have at least two more replicas in one zone than in another.
    pub crowded: usize,
    /// Shards without a healthy replica.
    pub unavailable: Vec<ShardRef>,
    /// The shards in `unavailable` that are recorded as lost; their collections need a restore.
    pub broken: Vec<ShardRef>,
    /// Collections that could not be read.
    pub unread: Vec<CollectionName>,
    /// Collections whose replication factor is below the one configured for the service.
    pub low_factor: Vec<CollectionName>,
}

impl ClusterReport {
    /// Whether every collection was read and every shard is fully replicated, with no recovering or unreachable
    /// replica. This is stricter than [`ClusterReport::complete`]: a removed peer relies on the result to quarantine
    /// its data, so a peer that misses a single probe must not lower the required replica count.
    pub fn is_complete(&self) -> bool {
        self.collections_read && self.unread.is_empty() && self.settled == self.shards
    }
}

pub(crate) fn report(
    settings: &ControllerSettings,
    view: &ClusterView,
    facts: &ClusterCounts<'_>,
) -> ClusterReport {
    let mut report = ClusterReport {
        collections_read: view.collections.known().is_some(),
        ..ClusterReport::default()
    };
    for peer in view.peers.values() {
        let kind = match &peer.liveness {
            Liveness::Alive => &mut report.alive,
            Liveness::Hung { .. } => &mut report.hung,
            Liveness::Unsure { .. } => &mut report.unsure,
            Liveness::Dead { .. } => &mut report.dead,
        };
        *kind += 1;
        report.learners += usize::from(!peer.voter);
        report.leaving += usize::from(peer.leaving);
    }
    let unread = view.collections.known().into_iter().flatten();
    let unread = unread.filter(|(_, collection)| collection.known().is_none());
    report.unread = unread.map(|(name, _)| name.clone()).collect();
    let mut zones: Vec<_> = facts
        .eligible
        .values()
        .filter_map(|candidate| candidate.zone)
        .collect();
    zones.sort_unstable();
    zones.dedup();
    for (name, collection) in view.known() {
        if Some(collection.factor) < settings.wanted_factor {
            report.low_factor.push(name.clone());
        }
        let wanted = desired_replicas(collection.factor, facts.eligible.len());
        let kept = min_remaining_replicas(collection.factor, view);
        for (id, shard) in &collection.shards {
            let health = ShardHealth::of(view, shard);
            let healthy = health.healthy.len();
            let pending = health.recovering.len() + health.absent.len();
            report.settled += usize::from(healthy >= kept && pending == 0);
            report.shards += 1;
            report.complete += usize::from(healthy >= wanted);
            report.single += usize::from(healthy == 1 && wanted > 1);
            report.spare += usize::from(healthy > wanted);
            let crowd = crowd(view, shard, None);
            let of = |zone| crowd.get(&Some(zone)).copied().unwrap_or(0);
            let fewest = zones.iter().map(|zone| of(zone)).min();
            let most = zones.iter().map(|zone| of(zone)).max();
            report.crowded += usize::from(most > fewest.map(|fewest| fewest + 1));
            // A new shard created by resharding has no Active replica until resharding finishes.
            if healthy == 0 && collection.busy_with.is_none() {
                let name = ShardRef {
                    collection: name.clone(),
                    shard: *id,
                };
                if view.losses.contains(&name) {
                    report.broken.push(name.clone());
                }
                report.unavailable.push(name);
            }
        }
    }
    report
}
