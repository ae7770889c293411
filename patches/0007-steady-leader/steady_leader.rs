//! Keeps a node that returns from a freeze or a partition from deposing the Raft leader.
//!
//! Enables `pre_vote`, and identifies the Raft messages that must be dropped.

use raft::eraftpb::{Message, MessageType};
use raft::{Config, INVALID_ID, Raft, Storage};

/// Returns `config` with `pre_vote`, so that a node checks whether it could win before it starts an election.
pub fn kept(config: Config) -> Config {
    Config {
        pre_vote: true,
        ..config
    }
}

/// The number of low bits in a Raft term that count elections. The entrypoint ensures that the higher bits differ
/// between successive clusters of one service.
const CLUSTER_BITS: u32 = 32;

/// Whether `message` comes from an unknown peer with a term of an earlier cluster. Such a message must get no reply.
///
/// With `pre_vote`, a node replies to a stale message with its current term. Peers of a former cluster must not learn
/// that term: it is all that keeps them from disrupting a node that has since bootstrapped a new cluster.
pub fn is_of_a_former_cluster<T: Storage>(raft: &Raft<T>, message: &Message) -> bool {
    // Exclude proposals, which have no term. Also exclude an unknown leader of this cluster, which must learn this
    // node's term.
    let earlier = message.term > 0 && message.term >> CLUSTER_BITS < raft.term >> CLUSTER_BITS;
    earlier && raft.prs().get(message.from).is_none()
}

/// Whether `message` is meant for a peer that had this node's address earlier.
///
/// raft-rs does not check the recipient. A heartbeat commits what that peer has stored, and raft-rs panics if this node
/// has less. A local message, such as a read index request of `0008-fresh-reads`, has no recipient.
pub fn is_for_another_peer<T: Storage>(raft: &Raft<T>, message: &Message) -> bool {
    message.to != raft.id && message.to != INVALID_ID
}

/// Whether `message` is a Raft snapshot that is older than the one that this node has requested.
///
/// While a snapshot request is pending, raft-rs loads any snapshot and discards the log after it. The leader may have
/// counted those entries as stored here, and its next heartbeat would make raft-rs panic.
pub fn is_an_outdated_snapshot<T: Storage>(raft: &Raft<T>, message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgSnapshot
        && message.get_snapshot().get_metadata().index < raft.pending_request_snapshot
}

/// Whether `message` is an append whose first entry does not directly follow `message.index`.
///
/// Qdrant enables append batching, with which raft-rs adds entries to an empty append without checking their index. The
/// follower would then acknowledge entries that it does not have. Dropping the message is safe: the leader resends
/// them.
pub fn is_a_broken_append(message: &Message) -> bool {
    let first = message.entries.first();
    message.get_msg_type() == MessageType::MsgAppend && first.is_some_and(|first| first.index != message.index + 1)
}

#[cfg(test)]
mod tests {
    use raft::storage::MemStorage;
    use raft::{RawNode, StateRole};

    use super::*;

    const NODES: u64 = 3;

    type Node = RawNode<MemStorage>;

    fn node(id: u64, with: impl Fn(Config) -> Config) -> Node {
        let voters: Vec<u64> = (1..=NODES).collect();
        let config = Config {
            id,
            ..Default::default()
        };
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let storage = MemStorage::new_with_conf_state((voters, vec![]));
        Node::new(&with(config), storage, &log).unwrap()
    }

    /// Processes a node's ready state and returns its outgoing messages.
    fn settle(node: &mut Node) -> Vec<Message> {
        let mut sent = vec![];
        while node.has_ready() {
            let store = node.store().clone();
            let mut ready = node.ready();
            sent.extend(ready.take_messages());
            store.wl().append(ready.entries()).unwrap();
            if let Some(state) = ready.hs() {
                store.wl().set_hardstate(state.clone());
            }
            sent.extend(ready.take_persisted_messages());
            sent.extend(node.advance(ready).take_messages());
            node.advance_apply();
        }
        sent
    }

    /// Delivers messages until none are left, dropping those from or to `away`.
    fn talk(nodes: &mut [Node], away: Option<u64>) {
        loop {
            let sent: Vec<_> = nodes.iter_mut().flat_map(settle).collect();
            if sent.is_empty() {
                return;
            }
            for message in sent {
                if [message.from, message.to].map(Some).contains(&away) {
                    continue;
                }
                // Messages from an old term may be rejected, which is expected.
                let _refused = nodes[message.to as usize - 1].step(message);
            }
        }
    }

    fn leader(nodes: &[Node]) -> (u64, u64) {
        let leads = |node: &&Node| node.raft.state == StateRole::Leader;
        let leader = nodes.iter().filter(leads).max_by_key(|node| node.raft.term);
        leader.map(|node| (node.raft.id, node.raft.term)).unwrap()
    }

    /// The leader and its term, before and after the third node is partitioned during a commit.
    fn before_and_after(with: impl Fn(Config) -> Config) -> [(u64, u64); 2] {
        let mut nodes: Vec<_> = (1..=NODES).map(|id| node(id, &with)).collect();
        nodes[0].campaign().unwrap();
        talk(&mut nodes, None);
        let before = leader(&nodes);

        nodes[0].propose(vec![], vec![1]).unwrap();
        talk(&mut nodes, Some(3));
        // The third node exceeds its election timeout, and campaigns once it is reconnected.
        for _ in 0..100 {
            nodes[2].tick();
        }
        talk(&mut nodes, None);
        // Long enough for heartbeats, but shorter than an election timeout.
        for _ in 0..10 {
            nodes.iter_mut().for_each(|node| {
                node.tick();
            });
            talk(&mut nodes, None);
        }
        let leads = nodes
            .iter()
            .any(|node| node.raft.state == StateRole::Leader);
        [before, if leads { leader(&nodes) } else { (0, 0) }]
    }

    #[test]
    fn who_comes_back_does_not_depose_the_leader() {
        let [before, after] = before_and_after(kept);
        assert_eq!(before, after);
        // Without `pre_vote` there is no leader until the next election.
        let [_, after] = before_and_after(|config| config);
        assert_eq!(after, (0, 0));
    }

    /// The third node stores an entry and requests a snapshot. Then it receives a delayed, older snapshot and a
    /// heartbeat.
    fn delayed_snapshot(drop_outdated: bool) {
        let mut nodes: Vec<_> = (1..=NODES).map(|id| node(id, kept)).collect();
        nodes[0].campaign().unwrap();
        talk(&mut nodes, None);
        let mut delayed = Message {
            msg_type: MessageType::MsgSnapshot as i32,
            from: 1,
            to: 3,
            term: nodes[0].raft.term,
            ..Default::default()
        };
        delayed.set_snapshot(nodes[0].store().snapshot(0, 3).unwrap());
        assert!(!is_an_outdated_snapshot(&nodes[2].raft, &delayed));

        nodes[0].propose(vec![], vec![1]).unwrap();
        let append = settle(&mut nodes[0]).into_iter().find(|message| message.to == 3);
        nodes[2].step(append.unwrap()).unwrap();
        let stored = settle(&mut nodes[2]).pop();
        nodes[0].step(stored.unwrap()).unwrap();
        nodes[2].request_snapshot().unwrap();
        if !(drop_outdated && is_an_outdated_snapshot(&nodes[2].raft, &delayed)) {
            nodes[2].step(delayed).unwrap();
        }
        nodes[0].ping();
        let heartbeat = settle(&mut nodes[0]).into_iter().rfind(|message| message.to == 3);
        nodes[2].step(heartbeat.unwrap()).unwrap();
        assert_eq!(nodes[2].raft.raft_log.committed, 2);
    }

    #[test]
    fn a_delayed_snapshot_discards_no_stored_entry() {
        delayed_snapshot(true);
    }

    #[test]
    #[should_panic(expected = "to_commit 2 is out of range [last_index 1]")]
    fn the_library_alone_panics_after_a_delayed_snapshot() {
        delayed_snapshot(false);
    }

    #[test]
    fn the_library_batches_a_broken_append_and_the_follower_catches_up_without_it() {
        let mut nodes: Vec<_> = (1..=NODES).map(|id| node(id, kept)).collect();
        nodes[0].set_batch_append(true);
        nodes[0].campaign().unwrap();
        talk(&mut nodes, None);
        // The third node misses one entry and rejects the next.
        nodes[0].propose(vec![], vec![1]).unwrap();
        talk(&mut nodes, Some(3));
        nodes[0].propose(vec![], vec![2]).unwrap();
        for append in settle(&mut nodes[0]) {
            assert!(!is_a_broken_append(&append));
            nodes[append.to as usize - 1].step(append).unwrap();
        }
        // The commit makes the leader send an empty append, and the rejection adds the missed entry to it.
        for answer in [settle(&mut nodes[1]), settle(&mut nodes[2])].concat() {
            nodes[0].step(answer).unwrap();
        }
        let sent = settle(&mut nodes[0]);
        assert!(sent.iter().filter(|message| message.to == 3).all(is_a_broken_append));
        assert!(sent.iter().any(is_a_broken_append));

        nodes[0].ping();
        talk(&mut nodes, None);
        assert_eq!(nodes[2].raft.raft_log.committed, 3);
    }

    #[test]
    fn a_node_takes_only_its_own_and_local_messages() {
        let node = node(1, kept);
        let is_dropped = |to| is_for_another_peer(&node.raft, &Message { to, ..Default::default() });
        assert_eq!([INVALID_ID, 1, 2].map(is_dropped), [false, false, true]);
    }

    #[test]
    fn a_former_cluster_does_not_learn_our_term() {
        let mut node = node(1, kept);
        node.raft.become_follower(1 << 32, 0);
        settle(&mut node);
        let heartbeat = |from, term| Message {
            msg_type: MessageType::MsgHeartbeat as i32,
            from,
            to: 1,
            term,
            ..Default::default()
        };

        // A member with a stale term gets the current term in reply. Non-members must not, so their messages are
        // dropped.
        let member = heartbeat(2, 5);
        assert!(!is_of_a_former_cluster(&node.raft, &member));
        node.step(member).unwrap();
        assert_eq!(settle(&mut node)[0].term, 1 << 32);

        assert!(is_of_a_former_cluster(&node.raft, &heartbeat(9, 5)));
        // Proposals are not dropped, and neither are messages from an unknown leader of this cluster.
        assert!(!is_of_a_former_cluster(&node.raft, &heartbeat(9, 0)));
        node.raft.become_follower((1 << 32) + 7, 0);
        assert!(!is_of_a_former_cluster(&node.raft, &heartbeat(9, 1 << 32)));
    }
}
