//! Decides whether a replica fits on a peer's disk and in its memory.
//!
//! Qdrant streams a snapshot and unpacks it as it arrives, after clearing any replica that it overwrites. A transfer
//! therefore needs the shard's size once on the target, and no file on the source. A reserve stays free for writes and
//! segment merges.
//!
//! Whatever is unknown counts as fitting, so that a missing measurement cannot block a repair: an unmeasured peer
//! accepts everything, and a shard of unknown size only needs the reserve.

use std::collections::BTreeMap;

use crate::capacity::Level;
use crate::ids::PeerId;
use crate::repair::cluster_view::{ClusterView, Peer, Replica, Shard};
use crate::repair::shard_health::ShardHealth;
use crate::repair::shortage::Resource;

/// The disk space and memory that replicas need, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) disk: u64,
    pub(crate) memory: u64,
}

impl Size {
    /// The size of the shard's largest Active replica; `None` until one is measured. Replicas differ with the state of
    /// their segments, and one size for all keeps a plan independent of the source.
    pub(crate) fn of(shard: &Shard) -> Option<Self> {
        let active = || shard.replicas.values().filter(|it| it.is_active());
        Some(Self {
            disk: active().filter_map(|it| it.bytes).max()?,
            memory: active().filter_map(|it| it.memory).max().unwrap_or(0),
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

/// How much of the target's disk and memory must stay free, in multiples of 5 %.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reserve {
    /// For a shard's last healthy replica, and for overwriting a replica.
    Minimal = 1,
    /// For repairs, drains and zone moves.
    Normal = 2,
    /// For rebalancing, which must not take the room that repairs need.
    Ample = 3,
}

/// The limit of each multiple of [`Reserve`]: what writes and merges need does not grow with the disk.
const LARGEST_RESERVE_STEP: u64 = 4 << 30;

impl Reserve {
    /// The reserve for adding a replica of this shard.
    pub(crate) fn for_repair(health: &ShardHealth) -> Self {
        match health.healthy.len() {
            0 | 1 => Self::Minimal,
            _ => Self::Normal,
        }
    }

    fn of(self, capacity: u64) -> u64 {
        (capacity / 20).min(LARGEST_RESERVE_STEP) * self as u64
    }
}

/// What one peer lacks for one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Shortfall {
    pub(crate) missing: u64,
    pub(crate) resource: Resource,
    pub(crate) peer: PeerId,
}

/// A peer's disk and memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    peer: PeerId,
    disk: Option<Level>,
    memory: Option<Level>,
    /// What the peer's replicas may still add to the measured usage. It is an upper bound, because the measurement
    /// includes the part of a transfer that has arrived.
    expected: Size,
}

impl Room {
    pub(crate) fn of(id: PeerId, peer: &Peer) -> Self {
        let reported = &peer.details.resources;
        let disk = reported.disk_size.zip(reported.disk_free);
        let memory = reported.memory_limit.zip(reported.memory_used);
        Self {
            peer: id,
            disk: disk.map(|(size, free)| Level {
                used: size.saturating_sub(free),
                size,
            }),
            memory: memory.map(|(size, used)| Level { used, size }),
            expected: Size::default(),
        }
    }

    pub(crate) fn level(&self, resource: Resource) -> Option<Level> {
        match resource {
            Resource::Disk => self.disk,
            Resource::Memory => self.memory,
        }
    }

    pub(crate) fn is_measured(&self) -> bool {
        self.disk.is_some()
    }

    /// The free disk space once all expected data has arrived; unlimited if the disk is not measured.
    pub(crate) fn free(&self) -> u64 {
        let free = self.disk.map_or(u64::MAX, Level::free);
        free.saturating_sub(self.expected.disk)
    }

    /// What is missing for `size` on top of all expected data; `None` if it is certain to fit.
    pub(crate) fn shortfall(&self, size: Size, reserve: Reserve) -> Option<Shortfall> {
        self.lacks(size, self.expected, reserve)
    }

    /// What is missing for `size` even if no more data arrives. Unlike [`Self::shortfall`], this never counts a byte
    /// twice, so it is a reason to choose another peer or to raise an alarm.
    pub(crate) fn certain_shortfall(&self, size: Size, reserve: Reserve) -> Option<Shortfall> {
        self.lacks(size, Size::default(), reserve)
    }

    fn lacks(&self, size: Size, expected: Size, reserve: Reserve) -> Option<Shortfall> {
        let added = size.plus(expected);
        let lacks = |resource| {
            let level = self.level(resource)?;
            let needed = added.get(resource).saturating_add(reserve.of(level.size));
            let missing = needed.saturating_sub(level.free());
            (missing > 0).then_some(Shortfall {
                missing,
                resource,
                peer: self.peer,
            })
        };
        lacks(Resource::Disk).or_else(|| lacks(Resource::Memory).filter(|_| size.memory > 0))
    }
}

/// The room on every eligible peer.
#[derive(Clone, Debug)]
pub(crate) struct Rooms(BTreeMap<PeerId, Room>);

impl Rooms {
    pub(crate) fn of(view: &ClusterView) -> Self {
        let eligible = view.peers.iter().filter(|(_, peer)| peer.is_eligible());
        let mut rooms = Self(
            eligible
                .map(|(id, peer)| (*id, Room::of(*id, peer)))
                .collect(),
        );
        for (_, collection) in view.known() {
            for (id, shard) in &collection.shards {
                let replicas = shard.replicas.iter();
                for (peer, replica) in replicas.filter(|(_, it)| !is_measured(it)) {
                    let size = Size::of(shard).unwrap_or_default();
                    let mut transfers = collection.transfers.iter();
                    // A transfer clears the replica, so an earlier measurement says nothing about what is there now.
                    match transfers.any(|it| it.shard == *id && it.to == *peer) {
                        true => rooms.expect(*peer, size),
                        false => rooms.expect(*peer, growth(size, replica)),
                    }
                }
            }
        }
        rooms
    }

    pub(crate) fn get(&self, peer: PeerId) -> Option<&Room> {
        self.0.get(&peer)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&PeerId, &Room)> {
        self.0.iter()
    }

    /// Records that this much data will arrive on the peer.
    pub(crate) fn expect(&mut self, peer: PeerId, size: Size) {
        if let Some(room) = self.0.get_mut(&peer) {
            room.expected = room.expected.plus(size);
        }
    }

    /// What `to` lacks for a transfer of this shard, which may overwrite a replica.
    pub(crate) fn shortfall(
        &self,
        shard: &Shard,
        to: PeerId,
        reserve: Reserve,
    ) -> Option<Shortfall> {
        let size = Size::of(shard).unwrap_or_default();
        let size = match shard.replicas.get(&to) {
            None => size,
            Some(replica) if is_measured(replica) => growth(size, replica),
            // The replica's growth is expected already.
            Some(_) => Size::default(),
        };
        self.get(to)?.shortfall(size, reserve)
    }
}

/// Whether the replica is complete and included in its peer's usage.
fn is_measured(replica: &Replica) -> bool {
    replica.is_active() && replica.bytes.is_some()
}

/// How much a replica grows until it has the given size.
fn growth(size: Size, replica: &Replica) -> Size {
    match replica.bytes {
        Some(disk) => size.minus(Size {
            disk,
            memory: size.memory,
        }),
        None => size,
    }
}
