//! Decides whether a replica fits on a peer's disk and in its memory.
//!
//! Qdrant streams a snapshot and unpacks it as it arrives, after clearing any replica that it overwrites. A transfer
//! therefore needs the shard's size once on the target, and no file on the source. A reserve stays free for writes and
//! segment merges.
//!
//! Whatever is unknown counts as fitting, so that a missing measurement cannot block a repair: an unmeasured peer
//! accepts everything, and a shard of unknown size only needs the reserve.

use std::collections::BTreeMap;

use derive_more::Display;

use crate::cluster::view::{ClusterView, Peer, Replica, Shard};
use crate::ids::PeerId;
use crate::records::Usage;
use crate::repair::shard_health::ShardHealth;

/// What a replica occupies on a peer.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// Space on the storage disk.
    #[display("disk space")]
    Disk,
    /// Memory, excluding the page cache.
    #[display("memory")]
    Memory,
}

impl Resource {
    pub(crate) const ALL: [Self; 2] = [Self::Disk, Self::Memory];
}

/// The disk space and memory that replicas need, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaFootprint {
    pub(crate) disk: u64,
    pub(crate) memory: u64,
}

impl ReplicaFootprint {
    /// The size of the shard's largest Active replica; `None` until one is measured. Replicas differ with the state of
    /// their segments, and one size for all keeps a plan independent of the source.
    pub(crate) fn of(shard: &Shard) -> Option<Self> {
        let active = || shard.replicas.values().filter(|it| it.is_active());
        Some(Self {
            disk: active().filter_map(|it| it.disk_bytes).max()?,
            memory: active()
                .filter_map(|it| it.estimated_memory_bytes)
                .max()
                .unwrap_or(0),
        })
    }

    pub(crate) fn get(self, resource: Resource) -> u64 {
        match resource {
            Resource::Disk => self.disk,
            Resource::Memory => self.memory,
        }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            disk: self.disk.saturating_add(other.disk),
            memory: self.memory.saturating_add(other.memory),
        }
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self {
            disk: self.disk.saturating_sub(other.disk),
            memory: self.memory.saturating_sub(other.memory),
        }
    }
}

/// How much of the target's disk and memory must stay free.
///
/// The two smallest reserves ignore memory: an estimate must not cost a shard its last replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Headroom {
    /// 1 %, for a replica that is lost unless it moves now.
    Emergency,
    /// 5 %, for replicating a shard's last healthy replica, and for overwriting a replica.
    Minimal,
    /// 10 %, for repairs and zone moves.
    Normal,
    /// Like `Normal`, but data that is no larger than the margin needs only the margin. Otherwise an empty shard could
    /// block the update that replaces full tasks with larger ones.
    Drain,
    /// 15 %, for rebalancing, which must not take the room that repairs need.
    Rebalancing,
}

/// The limit of each 5 % of a [`Headroom`]: what writes and merges need does not grow with the disk.
const LARGEST_RESERVE_STEP: u64 = 4 << 30;
/// The limit of [`Headroom::Emergency`].
const LARGEST_MARGIN: u64 = 256 << 20;

impl Headroom {
    /// The reserve for adding a replica of this shard.
    pub(crate) fn for_repair(health: &ShardHealth) -> Self {
        match health.healthy.len() {
            0 | 1 => Self::Minimal,
            _ => Self::Normal,
        }
    }

    /// The reserve for moving a replica of this shard off a draining peer. An unknown size is not negligible.
    pub(crate) fn for_drain(shard: &Shard) -> Self {
        ReplicaFootprint::of(shard).map_or(Self::Normal, |_| Self::Drain)
    }

    /// The bytes that must stay free after `added` bytes have arrived.
    pub(crate) fn bytes_to_keep_free(self, capacity: u64, added: u64) -> u64 {
        let margin = (capacity / 100).min(LARGEST_MARGIN);
        let step = (capacity / 20).min(LARGEST_RESERVE_STEP);
        match self {
            Self::Emergency => margin,
            Self::Drain if added <= margin => margin,
            Self::Minimal => step,
            Self::Normal | Self::Drain => 2 * step,
            Self::Rebalancing => 3 * step,
        }
    }
}

/// What one peer lacks for one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Shortfall {
    pub(crate) missing_bytes: u64,
    pub(crate) resource: Resource,
    pub(crate) peer: PeerId,
}

/// A peer's disk and memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerCapacity {
    peer: PeerId,
    disk: Option<Usage>,
    memory: Option<Usage>,
    /// What the peer's replicas may still add to the measured usage. It is an upper bound, because the measurement
    /// includes the part of a transfer that has arrived.
    expected: ReplicaFootprint,
}

impl PeerCapacity {
    pub(crate) fn of(id: PeerId, peer: &Peer) -> Self {
        let reported = &peer.details.resources;
        let memory = reported.memory_limit.zip(reported.memory_used);
        Self {
            peer: id,
            disk: reported.disk(),
            memory: memory.map(|(total_bytes, used_bytes)| Usage {
                used_bytes,
                total_bytes,
            }),
            expected: ReplicaFootprint::default(),
        }
    }

    pub(crate) fn usage(&self, resource: Resource) -> Option<Usage> {
        match resource {
            Resource::Disk => self.disk,
            Resource::Memory => self.memory,
        }
    }

    pub(crate) fn is_disk_usage_known(&self) -> bool {
        self.disk.is_some()
    }

    /// The free disk space once all expected data has arrived; unlimited if the disk is not measured.
    pub(crate) fn projected_free_disk(&self) -> u64 {
        let free = self.disk.map_or(u64::MAX, Usage::free_bytes);
        free.saturating_sub(self.expected.disk)
    }

    /// What is missing for `size` on top of all expected data; `None` if it is certain to fit.
    pub(crate) fn projected_shortfall(
        &self,
        size: ReplicaFootprint,
        reserve: Headroom,
    ) -> Option<Shortfall> {
        self.missing(size, self.expected, reserve)
    }

    /// What is missing for `size` even if no more data arrives. Unlike [`Self::projected_shortfall`], this never counts a byte
    /// twice, so it is a reason to choose another peer or to raise an alarm.
    pub(crate) fn current_shortfall(
        &self,
        size: ReplicaFootprint,
        reserve: Headroom,
    ) -> Option<Shortfall> {
        self.missing(size, ReplicaFootprint::default(), reserve)
    }

    fn missing(
        &self,
        size: ReplicaFootprint,
        expected: ReplicaFootprint,
        reserve: Headroom,
    ) -> Option<Shortfall> {
        let added = size.plus(expected);
        let lacks = |resource| {
            let level = self.usage(resource)?;
            let added = added.get(resource);
            let needed = added.saturating_add(reserve.bytes_to_keep_free(level.total_bytes, added));
            let missing_bytes = needed.saturating_sub(level.free_bytes());
            (missing_bytes > 0).then_some(Shortfall {
                missing_bytes,
                resource,
                peer: self.peer,
            })
        };
        let checks_memory =
            size.memory > 0 && !matches!(reserve, Headroom::Emergency | Headroom::Minimal);
        lacks(Resource::Disk).or_else(|| lacks(Resource::Memory).filter(|_| checks_memory))
    }
}

/// The room on every eligible peer.
#[derive(Clone, Debug)]
pub(crate) struct PeerCapacities(BTreeMap<PeerId, PeerCapacity>);

impl PeerCapacities {
    pub(crate) fn of(view: &ClusterView) -> Self {
        let eligible = view
            .peers
            .iter()
            .filter(|(_, peer)| peer.is_eligible_for_replicas());
        let mut capacities = Self(
            eligible
                .map(|(id, peer)| (*id, PeerCapacity::of(*id, peer)))
                .collect(),
        );
        for (_, collection) in view.readable_collections() {
            for (id, shard) in &collection.shards {
                let replicas = shard.replicas.iter();
                for (peer, replica) in replicas.filter(|(_, it)| !is_measured(it)) {
                    let size = ReplicaFootprint::of(shard).unwrap_or_default();
                    let mut transfers = collection.transfers.iter();
                    // A transfer clears the replica, so an earlier measurement says nothing about what is there now.
                    match transfers.any(|it| it.shard == *id && it.to == *peer) {
                        true => capacities.add_incoming(*peer, size),
                        false => capacities.add_incoming(*peer, growth(size, replica)),
                    }
                }
            }
        }
        capacities
    }

    /// The room that the peers report, without the data that is expected to arrive.
    pub(crate) fn without_incoming_data(&self) -> Self {
        let mut capacities = self.clone();
        (capacities.0.values_mut())
            .for_each(|capacity| capacity.expected = ReplicaFootprint::default());
        capacities
    }

    /// Whether each peer alone could take this much data.
    pub(crate) fn all_have_capacity_for(&self, size: ReplicaFootprint) -> bool {
        (self.0.values()).all(|capacity| {
            capacity
                .projected_shortfall(size, Headroom::Normal)
                .is_none()
        })
    }

    pub(crate) fn get(&self, peer: PeerId) -> Option<&PeerCapacity> {
        self.0.get(&peer)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&PeerId, &PeerCapacity)> {
        self.0.iter()
    }

    /// Records that this much data will arrive on the peer.
    pub(crate) fn add_incoming(&mut self, peer: PeerId, size: ReplicaFootprint) {
        if let Some(capacity) = self.0.get_mut(&peer) {
            capacity.expected = capacity.expected.plus(size);
        }
    }

    /// What `to` lacks for a transfer of this shard, which may overwrite a replica.
    pub(crate) fn shortfall_for_transfer(
        &self,
        shard: &Shard,
        to: PeerId,
        reserve: Headroom,
    ) -> Option<Shortfall> {
        let size = ReplicaFootprint::of(shard).unwrap_or_default();
        let size = match shard.replicas.get(&to) {
            None => size,
            Some(replica) if is_measured(replica) => growth(size, replica),
            // The replica's growth is expected already.
            Some(_) => ReplicaFootprint::default(),
        };
        self.get(to)?.projected_shortfall(size, reserve)
    }

    /// What `to` lacks for overwriting its replica of this shard, even if no other data arrives. A replica without a
    /// size may not grow at all.
    pub(crate) fn current_shortfall_to_overwrite(
        &self,
        shard: &Shard,
        to: PeerId,
    ) -> Option<Shortfall> {
        let replica = shard.replicas.get(&to).filter(|it| it.disk_bytes.is_some());
        let size = ReplicaFootprint::of(shard).zip(replica);
        let size = size.map(|(size, replica)| growth(size, replica));
        self.get(to)?
            .current_shortfall(size.unwrap_or_default(), Headroom::Minimal)
    }
}

/// Whether the replica is complete and included in its peer's usage.
fn is_measured(replica: &Replica) -> bool {
    replica.is_active() && replica.disk_bytes.is_some()
}

/// How much a replica grows until it has the given size.
fn growth(size: ReplicaFootprint, replica: &Replica) -> ReplicaFootprint {
    match replica.disk_bytes {
        Some(disk) => size.minus(ReplicaFootprint {
            disk,
            memory: size.memory,
        }),
        None => size,
    }
}
