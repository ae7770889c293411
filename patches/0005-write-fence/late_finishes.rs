//! Keeps a delayed `Finish` proposal from finishing a later, incomplete transfer between the same nodes.
//!
//! The source checks the entries that it has applied, and the leader checks the rest of its log before it appends the
//! proposal. The meaning of entries does not change, so every node applies them as upstream does.

use api::grpc::raft_position;
use collection::shards::transfer::{ShardTransfer, ShardTransferKey};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{GetEntriesContext, Raft, StateRole, Storage};
use storage::content_manager::collection_meta_ops::{
    CollectionMetaOperations, ShardTransferOperations,
};
use storage::content_manager::consensus_ops::ConsensusOperations;
use storage::own_transfers::{self, Progress};

/// Returns the entry context and the operation to propose for `operation`, or `None` to drop it.
pub fn proposal<S: Storage>(
    raft: &Raft<S>,
    operation: ConsensusOperations,
) -> Option<(Vec<u8>, ConsensusOperations)> {
    let Some((collection, transfer)) = finish_in(&operation) else {
        return Some((Vec::new(), operation));
    };
    let applied = *raft_position::applied().borrow();
    match own_transfers::progress(collection, transfer.shard_id) {
        Some(Progress::Complete) if !may_have_begun_again(raft, collection, transfer, applied) => {
            Some((applied.to_be_bytes().to_vec(), operation))
        }
        Some(_) => None,
        None => {
            let why = "its source has missed entries of the log, and it may have begun again";
            let abort = ConsensusOperations::abort_transfer(collection.to_owned(), transfer.clone(), why);
            Some((Vec::new(), abort))
        }
    }
}

/// Whether `message` is a stale proposal to finish a transfer, and must be dropped. If the proposal was valid after
/// all, the transfer's source repeats it when Raft is idle.
pub fn is_late<S: Storage>(raft: &Raft<S>, message: &Message) -> bool {
    let late = |entry: &Entry| {
        let applied = u64::from_be_bytes(entry.context.as_slice().try_into().ok()?);
        let operation = ConsensusOperations::try_from(entry).ok()?;
        let (collection, transfer) = finish_in(&operation)?;
        Some(may_have_begun_again(raft, collection, transfer, applied))
    };
    message.get_msg_type() == MessageType::MsgPropose
        && message.entries.iter().any(|entry| late(entry) == Some(true))
}

/// Whether the transfer may have been restarted after Raft index `applied`. Only the leader can check this, because
/// only its log is certain to contain every entry that precedes the proposal.
fn may_have_begun_again<S: Storage>(
    raft: &Raft<S>,
    collection: &str,
    transfer: &ShardTransfer,
    applied: u64,
) -> bool {
    if raft.state != StateRole::Leader {
        return false;
    }
    let since = raft.raft_log.entries(applied + 1, None, GetEntriesContext::empty(false));
    let begins = |entry: &Entry| {
        let operation = ConsensusOperations::try_from(entry);
        operation.is_ok_and(|operation| start_in(&operation) == Some((collection, transfer.key())))
    };
    // Compacted entries cannot be inspected, so assume that they restarted the transfer.
    let again = since.map_or(true, |entries| entries.iter().any(begins));
    if again {
        log::info!("Not finishing transfer {:?} of {collection}: the transfer may have been restarted", transfer.key());
    }
    again
}

fn transfer_in(operation: &ConsensusOperations) -> Option<(&str, &ShardTransferOperations)> {
    let ConsensusOperations::CollectionMeta(meta) = operation else {
        return None;
    };
    let CollectionMetaOperations::TransferShard(collection, transfer) = meta.as_ref() else {
        return None;
    };
    Some((collection, transfer))
}

fn finish_in(operation: &ConsensusOperations) -> Option<(&str, &ShardTransfer)> {
    match transfer_in(operation)? {
        (collection, ShardTransferOperations::Finish(transfer)) => Some((collection, transfer)),
        _ => None,
    }
}

fn start_in(operation: &ConsensusOperations) -> Option<(&str, ShardTransferKey)> {
    match transfer_in(operation)? {
        (collection, ShardTransferOperations::Start(transfer)) => Some((collection, transfer.key())),
        (collection, ShardTransferOperations::Restart(again)) => Some((collection, again.key())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use raft::storage::MemStorage;

    use super::*;

    fn transfer(to: u64) -> ShardTransfer {
        ShardTransfer {
            shard_id: 0,
            to_shard_id: None,
            from: 2,
            to,
            sync: true,
            method: None,
            filter: None,
        }
    }

    fn finish() -> ConsensusOperations {
        ConsensusOperations::finish_transfer("c".into(), transfer(3))
    }

    fn proposing(context: Vec<u8>, operation: &ConsensusOperations) -> Message {
        let entry = Entry {
            context,
            data: serde_cbor::to_vec(operation).unwrap(),
            ..Entry::default()
        };
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.entries.push(entry);
        message
    }

    /// A leader whose log starts the tested transfer at entries 2 and 3, and a different transfer at entry 4.
    fn leader() -> Raft<MemStorage> {
        let storage = MemStorage::new_with_conf_state((vec![1], vec![]));
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut raft = Raft::new(&raft::Config::new(1), storage, &logger).unwrap();
        raft.become_candidate();
        raft.become_leader();
        for to in [3, 3, 4] {
            let start = ConsensusOperations::start_transfer("c".into(), transfer(to));
            raft.step(proposing(Vec::new(), &start)).unwrap();
        }
        raft
    }

    #[test]
    fn the_leader_drops_the_finish_of_an_earlier_transfer() {
        let raft = leader();
        let late = |context: &[u8]| is_late(&raft, &proposing(context.to_vec(), &finish()));
        assert!(late(&2u64.to_be_bytes()));
        assert!(!late(&3u64.to_be_bytes()) && !late(&4u64.to_be_bytes()));
        assert!(!late(&[]), "a proposal without an index cannot be checked");
    }

    #[test]
    fn a_source_finishes_only_what_it_has_sent() {
        let raft = leader();
        let proposed = || proposal(&raft, finish());
        raft_position::set_applied(2);
        own_transfers::begin("c", 0);
        own_transfers::complete("c", 0);
        assert_eq!(proposed(), None, "it leads, and has not applied its own log");

        raft_position::set_applied(3);
        own_transfers::begin("c", 0);
        assert_eq!(proposed(), None);
        own_transfers::complete("c", 0);
        assert_eq!(proposed(), Some((3u64.to_be_bytes().to_vec(), finish())));

        own_transfers::forget_all();
        own_transfers::complete("c", 0);
        let (_, instead) = proposed().unwrap();
        assert!(matches!(transfer_in(&instead), Some((_, ShardTransferOperations::Abort { .. }))));
    }
}
