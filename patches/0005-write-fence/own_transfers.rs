//! How far this node is with the last transfer of each shard that it has begun as the source. A shard is sent to one node at a time.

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

/// The start of a transfer is applied. The task of any earlier one has ended by then.
pub fn begin(collection: &str, shard: ShardId) {
    let shard = (collection.to_owned(), shard);
    TRANSFERS.lock().insert(shard, Progress::Sending);
}

/// Its task has sent everything.
pub fn complete(collection: &str, shard: ShardId) {
    if let Some(progress) = TRANSFERS.lock().get_mut(&(collection.to_owned(), shard)) {
        *progress = Progress::Complete;
    }
}

/// A snapshot of Raft's state does not say whether a transfer that it lists is the one of before.
pub fn forget_all() {
    TRANSFERS.lock().clear();
}

/// `None` if this node cannot know.
pub fn progress(collection: &str, shard: ShardId) -> Option<Progress> {
    let shard = (collection.to_owned(), shard);
    TRANSFERS.lock().get(&shard).copied()
}
