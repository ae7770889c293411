//! The `write-fence` patch: only a peer that knows every complete replica may write to a shard. A peer that has not
//! applied the entry that activated the newest replica would skip that replica.

use std::collections::{BTreeSet, HashMap};

use super::model::{Model, Op, ReplicaState};

/// A collection name and a shard id.
type Shard = (String, u32);

/// For each shard, the index of the last Raft entry that made a replica Active.
#[derive(Debug, Default)]
pub(crate) struct Fences(HashMap<Shard, u64>);

impl Fences {
    /// The Raft index that a peer must have applied before it may write to this shard.
    pub(crate) fn least(&self, collection: &str, shard_id: u32) -> u64 {
        let least = self.0.get(&(collection.to_owned(), shard_id));
        least.copied().unwrap_or(0)
    }

    /// Raises the shard's write fence to `index` if that Raft entry added a complete replica.
    pub(crate) fn note(&mut self, index: u64, before: Option<Holders>, after: Option<Holders>) {
        if let (Some(before), Some(after)) = (before, after)
            && !after.peers.is_subset(&before.peers)
        {
            self.0.insert(after.shard, index);
        }
    }
}

/// The peers whose replicas of a shard are complete: Active, or Initializing in a new, still empty shard.
pub(crate) struct Holders {
    shard: Shard,
    peers: BTreeSet<u64>,
}

impl Holders {
    /// The peers with a complete replica of the shard that `op` affects; `None` if `op` cannot add such a replica.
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
