//! Replicas that fit on no peer, and how much disk space or memory is missing for them.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;

use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::repair::peer_capacity::{Resource, Shortfall, Size};

/// The work that waits for room.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlockedWork {
    /// Creating a missing replica, or overwriting a failed one.
    #[display("repair")]
    Repair,
    /// Moving replicas off a task that is to be stopped.
    #[display("drain")]
    Drain,
    /// Moving a replica to a zone that has too few.
    #[display("move")]
    Spread,
}

/// The replicas that wait for more of one resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shortage {
    /// The work that waits.
    pub blocked: BlockedWork,
    /// The resource that is short.
    pub resource: Resource,
    /// The first shard that does not fit.
    pub shard: ShardRef,
    /// The number of replicas that do not fit.
    pub replicas: usize,
    /// The bytes that the best targets lack in total, including their reserve.
    pub missing: u64,
}

/// A size in a message, rounded up.
pub(crate) struct Bytes(pub u64);

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (shift, unit) = match self.0 {
            bytes if bytes >= 10 << 30 => (30, "GiB"),
            bytes if bytes >= 10 << 20 => (20, "MiB"),
            _ => (10, "KiB"),
        };
        write!(f, "{} {unit}", self.0.div_ceil(1 << shift))
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (blocked, resource, shard) = (self.blocked, self.resource, &self.shard);
        let missing = Bytes(self.missing);
        write!(f, "{missing} of {resource} is missing to {blocked}")?;
        match self.replicas {
            0 | 1 => write!(f, " a replica of shard {shard}"),
            count => write!(f, " {count} replicas, including one of shard {shard}"),
        }
    }
}

/// Adds up the shortfalls of single replicas.
#[derive(Debug, Default)]
pub(crate) struct Shortages {
    totals: BTreeMap<(BlockedWork, Resource), (Shortage, BTreeSet<PeerId>)>,
    counted: BTreeSet<(BlockedWork, ShardRef)>,
}

impl Shortages {
    /// Records what the best target lacks for a replica of `size`. Each shard counts once.
    pub(crate) fn add(
        &mut self,
        blocked: BlockedWork,
        shard: &ShardRef,
        size: Size,
        at: Shortfall,
    ) {
        if !self.counted.insert((blocked, shard.clone())) {
            return;
        }
        let resource = at.resource;
        let (total, peers) = self.totals.entry((blocked, resource)).or_insert_with(|| {
            let shortage = Shortage {
                blocked,
                resource,
                shard: shard.clone(),
                replicas: 0,
                missing: 0,
            };
            (shortage, BTreeSet::new())
        });
        // The first replica uses up what the peer has to spare, so each further one is missing in full.
        let missing = match peers.insert(at.peer) {
            true => at.missing,
            false => size.get(resource),
        };
        total.replicas += 1;
        total.missing = total.missing.saturating_add(missing);
    }

    pub(crate) fn totals(self) -> impl Iterator<Item = Shortage> {
        self.totals.into_values().map(|(total, _)| total)
    }
}
