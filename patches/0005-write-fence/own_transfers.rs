//! Tracks the latest outgoing transfer of each shard. A node sends a shard to only one target at a time.

use std::collections::HashMap;
use std::sync::LazyLock;

use collection::shards::CollectionId;
use collection::shards::shard::ShardId;
use parking_lot::Mutex;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Sending,
    Complete,
}

static TRANSFERS: LazyLock<Mutex<HashMap<(CollectionId, ShardId), Progress>>> =
    LazyLock::new(Mutex::default);

/// Records that Raft has started a transfer. The tokio task of any earlier transfer has ended by then.
pub fn begin(collection: &str, shard: ShardId) {
    let shard = (collection.to_owned(), shard);
    TRANSFERS.lock().insert(shard, Progress::Sending);
}

/// Records that the transfer has sent all data.
pub fn complete(collection: &str, shard: ShardId) {
    if let Some(progress) = TRANSFERS.lock().get_mut(&(collection.to_owned(), shard)) {
        *progress = Progress::Complete;
    }
}

/// Forgets the progress of all transfers. Call it after a Raft snapshot, which does not show whether a transfer has
/// been restarted in the meantime.
pub fn forget_all() {
    TRANSFERS.lock().clear();
}

/// Returns `None` if the progress is unknown, as after a restart or a Raft snapshot.
pub fn progress(collection: &str, shard: ShardId) -> Option<Progress> {
    let shard = (collection.to_owned(), shard);
    TRANSFERS.lock().get(&shard).copied()
}
