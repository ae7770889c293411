//! The health of one shard: which of its replicas are healthy, recovering, unreachable or lost.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::cluster::liveness::Liveness;
use crate::cluster::view::{ClusterView, Peer, Shard};
use crate::ids::PeerId;
use crate::names::{ShardRef, Zone};
use crate::repair::settings::ControllerSettings;

/// The peers that hold a shard, grouped by the health of their replica.
#[derive(Debug, Default)]
pub(crate) struct ShardHealth {
    /// Active replicas on live peers.
    pub(crate) healthy: Vec<PeerId>,
    /// Non-Active replicas on live peers. Qdrant is recovering them.
    pub(crate) recovering: Vec<PeerId>,
    /// Replicas on hung or unreachable peers, which may come back.
    pub(crate) unresponsive: Vec<PeerId>,
    /// Replicas on dead peers or former Raft members, and non-Active or incomplete replicas on draining peers. The
    /// controller does not wait for any of them.
    pub(crate) lost: Vec<PeerId>,
}

impl ShardHealth {
    pub(crate) fn of(view: &ClusterView, shard: &Shard) -> Self {
        let mut health = Self::default();
        for (peer, replica) in &shard.replicas {
            let member = view.peers.get(peer);
            let spared = |leaving: bool| !leaving || !shard.has_more_complete_replica(view, *peer);
            let kind = match member.map(|member| (&member.liveness, member.draining)) {
                Some((Liveness::Alive, leaving)) if replica.is_active() && spared(leaving) => {
                    &mut health.healthy
                }
                Some((Liveness::Alive, false)) => &mut health.recovering,
                Some((Liveness::Hung { .. } | Liveness::SuspectedDead { .. }, _)) => {
                    &mut health.unresponsive
                }
                Some((Liveness::Alive, true) | (Liveness::Dead { .. }, _)) | None => {
                    &mut health.lost
                }
            };
            kind.push(*peer);
        }
        health
    }

    /// The number of replicas that do not need replacing yet. A replica on a peer that has been unresponsive for
    /// `lost_copy_timeout` is replaced even if the peer is not dead, because an entrypoint can keep responding forever
    /// next to a hung Qdrant. The original replica is kept.
    pub(crate) fn count_not_needing_replacement(
        &self,
        settings: &ControllerSettings,
        view: &ClusterView,
    ) -> usize {
        let waited_for =
            |peer: &&PeerId| unresponsive_for(view, **peer) < settings.lost_replica_timeout;
        let absent = self.unresponsive.iter().filter(waited_for).count();
        self.healthy.len() + self.recovering.len() + absent
    }

    /// Whether the shard has replicas and all of them are healthy.
    pub(crate) fn all_replicas_healthy(&self) -> bool {
        !self.healthy.is_empty()
            && self.recovering.is_empty()
            && self.unresponsive.is_empty()
            && self.lost.is_empty()
    }
}

impl ShardHealth {
    /// Whether the shard is under-replicated with one healthy replica, and no other is recovering or expected soon.
    pub(crate) fn has_single_replica(
        &self,
        settings: &ControllerSettings,
        view: &ClusterView,
        desired: usize,
    ) -> bool {
        let soon =
            |peer: &&PeerId| unresponsive_for(view, **peer) < settings.unresponsive_grace_period;
        self.healthy.len() == 1
            && self.recovering.is_empty()
            && 1 + self.unresponsive.iter().filter(soon).count() < desired
    }
}

/// How long a hung or unreachable peer has been unresponsive; `Duration::MAX` for a live or dead peer.
fn unresponsive_for(view: &ClusterView, peer: PeerId) -> Duration {
    match view.liveness(peer) {
        Some(Liveness::Hung { lasted } | Liveness::SuspectedDead { lasted, .. }) => *lasted,
        _ => Duration::MAX,
    }
}

/// A replication factor that only the number of peers limits.
pub(crate) const REPLICATE_TO_EVERY_PEER: u32 = u32::MAX;

/// The desired replica count: the replication factor, capped at the number of peers.
pub(crate) fn desired_replicas(factor: u32, staying: usize) -> usize {
    usize::try_from(factor).unwrap_or(usize::MAX).min(staying)
}

/// The number of replicas that must remain elsewhere before one on a draining peer is dropped. It is the desired
/// count after unreachable peers have come back and surplus tasks have left, and at least one.
pub(crate) fn min_remaining_replicas(factor: u32, view: &ClusterView) -> usize {
    let may_stay = |peer: &&Peer| !peer.draining && !peer.liveness.is_dead();
    let peers = view.peers.values().filter(may_stay).count();
    let peers = view
        .reliable_desired_task_count()
        .map_or(peers, |limit| peers.min(limit));
    desired_replicas(factor, peers).max(1)
}

/// The replication factor by which a drain decides whether to move or drop the replica on `from`. Replicas beyond the
/// collection's `factor` are the user's unless the controller created them, so a healthy one is moved if it can be.
pub(crate) fn replication_factor_for_drain(
    view: &ClusterView,
    name: &ShardRef,
    shard: &Shard,
    from: PeerId,
    factor: u32,
) -> u32 {
    let is_healthy = ShardHealth::of(view, shard).healthy.contains(&from);
    match is_healthy && !view.service.extra_replicas.contains_key(name) {
        true => REPLICATE_TO_EVERY_PEER,
        false => factor,
    }
}

/// The shard's replica count in each zone, excluding lost replicas and the one on `without`. Peers with an unknown
/// zone are grouped under `None`.
pub(crate) fn replicas_per_zone<'a>(
    view: &'a ClusterView,
    shard: &Shard,
    without: Option<PeerId>,
) -> BTreeMap<Option<&'a Zone>, u32> {
    let mut crowd = BTreeMap::new();
    for peer in shard.replicas.keys().filter(|peer| Some(**peer) != without) {
        if let Some(member) = view.peers.get(peer)
            && !member.liveness.is_dead()
        {
            *crowd.entry(member.zone.as_ref()).or_insert(0) += 1;
        }
    }
    crowd
}
