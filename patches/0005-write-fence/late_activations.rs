//! Keeps a former leader from passing on a delayed proposal that activates a replica.
//!
//! A snapshot recovery proposes `Active` whatever the replica's state is. Its caller takes that proposal as dropped once
//! a later one from the same node is applied, and may then recover the shard elsewhere. But a frozen leader still has the
//! first one in its socket, and would pass it to its successor: the replica would become Active without the writes since.

use collection::shards::replica_set::replica_set_state::ReplicaState;
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Raft, StateRole, Storage};
use storage::content_manager::collection_meta_ops::CollectionMetaOperations;
use storage::content_manager::consensus_ops::ConsensusOperations;

/// Whether `message` must be dropped. A leader that has yet to learn of its successor appends it, but cannot commit it.
pub fn is_late<S: Storage>(raft: &Raft<S>, message: &Message) -> bool {
    raft.state != StateRole::Leader
        && message.get_msg_type() == MessageType::MsgPropose
        && message.entries.iter().any(activates_from_any_state)
}

fn activates_from_any_state(entry: &Entry) -> bool {
    let Ok(ConsensusOperations::CollectionMeta(meta)) = ConsensusOperations::try_from(entry) else {
        return false;
    };
    let CollectionMetaOperations::SetShardReplicaState(change) = meta.as_ref() else {
        return false;
    };
    change.state == ReplicaState::Active && change.from_state.is_none()
}
