//! Two bugs of an unpatched Qdrant that the entrypoint recovers from; `STANDIN_UNPATCHED=true` enables them.

use super::model::{Effect, Model, Op, Transfer};
use super::raft::message::{Entry, Payload};

/// Whether applying this entry deadlocks on peer `me`: the source of a snapshot transfer holds the lock that
/// a new shard key needs (upstream shards/transfer/snapshot.rs; patch `unlocked-transfers`).
pub(crate) fn deadlocks(model: &Model, payload: &Payload, me: u64) -> bool {
    let Payload::Op(Op::CreateShardKey { collection, .. }) = payload else {
        return false;
    };
    let holds_lock = |transfer: &Transfer| transfer.from == me && transfer.method == "snapshot";
    let collection = model.collections.get(collection);
    collection.is_some_and(|collection| collection.transfers.iter().any(holds_lock))
}

/// Simulates a Qdrant bug that affects a new peer while it replays the Raft log. The peer does not know the other
/// peers' versions yet, so dropping one replica aborts the transfers of *all* shards to or from that replica's peer
/// (upstream `handle_replica_changes`; patch `same-layout`).
pub(crate) fn abort_unrelated_transfers(model: &mut Model, op: &Op, me: u64) -> Vec<Effect> {
    let Op::DropReplica {
        collection: name,
        peer,
        ..
    } = op
    else {
        return Vec::new();
    };
    let Some(collection) = model.collections.get_mut(name) else {
        return Vec::new();
    };
    let mut transfers = collection.transfers.clone();
    transfers.retain(|transfer| [transfer.from, transfer.to].contains(peer));
    let aborts = transfers.iter().flat_map(|t| collection.abort(name, t, me));
    aborts.collect()
}

/// The state that the leader has after these entries, and would send as a Raft snapshot.
pub(crate) fn leaders_state<'e>(applied: impl Iterator<Item = &'e Entry>, me: u64) -> Model {
    let mut model = Model::default();
    for entry in applied {
        match &entry.payload {
            // A rejected entry changes nothing, just as on the leader.
            Payload::Op(op) => drop(model.apply(op, me)),
            Payload::Conf(change) => drop(model.apply_conf(change, me)),
            Payload::Empty => {}
        }
    }
    model
}
