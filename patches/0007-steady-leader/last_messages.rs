//! Lets a leader that removes itself send its last messages before it forgets the addresses of its peers.
//!
//! Those messages tell the followers that the removal is committed. A follower that never learns this still counts the
//! former leader as a voter, so the one that remains of two cannot win an election.

use std::time::Duration;

use parking_lot::Mutex;
use raft::eraftpb::{ConfChangeType, ConfChangeV2, Entry, EntryType};
use raft::{Raft, StateRole, Storage};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// How long the messages may take. The sender of an unreachable peer could need minutes to work through its queue.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The tasks that send Raft messages, one for each peer.
static SENDERS: Mutex<Vec<JoinHandle<()>>> = Mutex::new(Vec::new());

/// Records a task that sends Raft messages.
pub fn track(sender: JoinHandle<()>) {
    SENDERS.lock().push(sender);
}

/// Whether this node leads, and one of the `committed` entries removes it.
pub fn removes_the_leader<T: Storage>(raft: &Raft<T>, committed: &[Entry]) -> bool {
    raft.state == StateRole::Leader && committed.iter().any(|entry| removes(entry, raft.id))
}

fn removes(entry: &Entry, peer: u64) -> bool {
    // Qdrant itself reports an entry that cannot be decoded, when it applies it.
    entry.get_entry_type() == EntryType::EntryConfChangeV2
        && <ConfChangeV2 as prost_for_raft::Message>::decode(entry.get_data()).is_ok_and(|change| {
            let mut changes = change.changes.iter();
            changes.any(|it| it.change_type() == ConfChangeType::RemoveNode && it.node_id == peer)
        })
}

/// Blocks until all senders have ended. Each does so once its queue is closed and empty.
pub fn wait_until_sent(runtime: &Handle) {
    let senders = std::mem::take(&mut *SENDERS.lock());
    let sent = async { tokio::time::timeout(TIMEOUT, futures::future::join_all(senders)).await };
    if runtime.block_on(sent).is_err() {
        log::warn!("This leader leaves the cluster before it could tell every peer");
    }
}
