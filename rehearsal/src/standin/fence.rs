//! Who may write to a shard: those who know of every complete replica. Whoever has not applied the entry by
//! which the newest of them became Active would leave it out (patch `write-fence`).

use std::collections::{BTreeSet, HashMap};

use super::model::{Model, Op, ReplicaState};

/// A collection's shard.
type Shard = (String, u32);

/// The entry, by shard, by which a replica last became Active.
#[derive(Debug, Default)]
pub(crate) struct Fences(HashMap<Shard, u64>);

impl Fences {
    /// What a sender must have applied at least.
    pub(crate) fn least(&self, collection: &str, shard_id: u32) -> u64 {
        let least = self.0.get(&(collection.to_owned(), shard_id));
        least.copied().unwrap_or(0)
    }

    /// Note what an entry has changed.
    pub(crate) fn note(&mut self, index: u64, before: Option<Holders>, after: Option<Holders>) {
        if let (Some(before), Some(after)) = (before, after)
            && !after.peers.is_subset(&before.peers)
        {
            self.0.insert(after.shard, index);
        }
    }
}

/// The peers whose replicas of a shard are complete: Active, or new and empty as all others.
pub(crate) struct Holders {
    shard: Shard,
    peers: BTreeSet<u64>,
}

impl Holders {
    /// Those of the shard that an operation is about, if it can add any.
    pub(crate) fn of(op: &Op, model: &Model) -> Option<Self> {
        let (collection, shard_id) = match op {
            Op::SetReplica {
                collection,
                shard_id,
                ..
            } => (collection, *shard_id),
            Op::FinishTransfer {
                collection,
                transfer,
            } => (collection, transfer.shard_id),
            _ => return None,
        };
        let replicas = model.collections.get(collection)?.shards.get(&shard_id)?;
        let complete = |state| matches!(state, ReplicaState::Active | ReplicaState::Initializing);
        let peers = replicas.iter().filter(|(_, state)| complete(**state));
        Some(Self {
            shard: (collection.clone(), shard_id),
            peers: peers.map(|(peer, _)| *peer).collect(),
        })
    }
}
