//! Replicas that fit on no peer, and how much disk space or memory is missing for them.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;

use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::repair::peer_capacity::{ReplicaFootprint, Resource, Shortfall};

/// The work that waits for room.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkAwaitingCapacity {
    /// Creating a missing replica, or overwriting a failed one.
    #[display("repair")]
    Repair,
    /// Moving replicas off a task that is to be stopped.
    #[display("drain")]
    Drain,
    /// Moving a replica to a zone that has too few.
    #[display("move")]
    SpreadOverZones,
}

/// The replicas that wait for more of one resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CapacityShortage {
    pub blocked_work: WorkAwaitingCapacity,
    pub resource: Resource,
    /// The first shard that does not fit.
    pub first_blocked_shard: ShardRef,
    /// The number of replicas that do not fit.
    pub blocked_replica_count: usize,
    /// The bytes that the best targets lack in total, including their reserve.
    pub missing_bytes: u64,
}

/// A size in a message, rounded up.
pub(crate) struct DisplayBytes(pub u64);

impl fmt::Display for DisplayBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (shift, unit) = match self.0 {
            bytes if bytes >= 10 << 30 => (30, "GiB"),
            bytes if bytes >= 10 << 20 => (20, "MiB"),
            _ => (10, "KiB"),
        };
        write!(f, "{} {unit}", self.0.div_ceil(1 << shift))
    }
}

impl fmt::Display for CapacityShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (blocked, resource, shard) =
            (self.blocked_work, self.resource, &self.first_blocked_shard);
        let missing = DisplayBytes(self.missing_bytes);
        write!(f, "{missing} of {resource} is missing to {blocked}")?;
        match self.blocked_replica_count {
            0 | 1 => write!(f, " a replica of shard {shard}"),
            count => write!(f, " {count} replicas, including one of shard {shard}"),
        }
    }
}

/// Adds up the shortfalls of single replicas.
#[derive(Debug, Default)]
pub(crate) struct CapacityShortages {
    totals: BTreeMap<(WorkAwaitingCapacity, Resource), (CapacityShortage, BTreeSet<PeerId>)>,
    counted: BTreeSet<(WorkAwaitingCapacity, ShardRef)>,
}

impl CapacityShortages {
    /// Records what the best target lacks for a replica of `size`. Each shard counts once.
    pub(crate) fn add(
        &mut self,
        blocked_work: WorkAwaitingCapacity,
        shard: &ShardRef,
        size: ReplicaFootprint,
        at: Shortfall,
    ) {
        if !self.counted.insert((blocked_work, shard.clone())) {
            return;
        }
        let resource = at.resource;
        let (total, peers) = self
            .totals
            .entry((blocked_work, resource))
            .or_insert_with(|| {
                let shortage = CapacityShortage {
                    blocked_work,
                    resource,
                    first_blocked_shard: shard.clone(),
                    blocked_replica_count: 0,
                    missing_bytes: 0,
                };
                (shortage, BTreeSet::new())
            });
        // The first replica uses up what the peer has to spare, so each further one is missing in full.
        let missing = match peers.insert(at.peer) {
            true => at.missing_bytes,
            false => size.get(resource),
        };
        total.blocked_replica_count += 1;
        total.missing_bytes = total.missing_bytes.saturating_add(missing);
    }

    pub(crate) fn totals(self) -> impl Iterator<Item = CapacityShortage> {
        self.totals.into_values().map(|(total, _)| total)
    }
}
