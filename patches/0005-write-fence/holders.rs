//! Fencing: only a sender that knows all current replicas of a shard may write to the local replica.
//!
//! During a transfer, the source forwards every write to the target and may overwrite what other nodes sent. Forwarding
//! stops when the transfer ends. From then on, replicas reject senders that have not applied the Raft entry that ended
//! it. Such a sender must catch up and retry with the new replica list.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use api::grpc::raft_position;
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::operations::types::{CollectionError, CollectionResult};
use crate::shards::CollectionId;
use crate::shards::replica_set::replica_set_state::ReplicaState;
use crate::shards::shard::{PeerId, ShardId};
use crate::verdicts::refusal;

/// The in-memory fencing state of one shard.
#[derive(Default)]
struct Holders {
    /// The peers whose replicas must have every write.
    counted: HashSet<PeerId>,
    /// The Raft index at which the shard was created, loaded or replaced by a Raft snapshot.
    since: u64,
    /// The Raft index that a sender must have applied to be sure that it knows all replicas.
    fence: u64,
    /// The Raft index at which the last transfer to the local replica started.
    filled_since: u64,
    /// This node was restarted while it was the source of a transfer, and no longer forwards writes.
    interrupted: bool,
}

type Shards = HashMap<CollectionId, HashMap<ShardId, Holders>>;

static SHARDS: LazyLock<RwLock<Shards>> = LazyLock::new(RwLock::default);

/// Notified after a collection has been removed from [`SHARDS`].
static DELETIONS: LazyLock<watch::Sender<()>> = LazyLock::new(|| watch::Sender::new(()));

fn change(collection: &str, shard: ShardId, change: impl FnOnce(&mut Holders)) {
    let mut shards = SHARDS.write();
    let shards = shards.get_mut(collection);
    if let Some(holders) = shards.and_then(|shards| shards.get_mut(&shard)) {
        change(holders);
    }
}

/// Whether a replica must receive every write. An Initializing replica must, because no transfer will update it later.
fn counts(state: ReplicaState) -> bool {
    state.can_be_source_of_truth() || state == ReplicaState::Initializing
}

/// Records all replicas of a shard after it was created, loaded or replaced by a Raft snapshot.
pub fn set_all(collection: &str, shard: ShardId, states: &HashMap<PeerId, ReplicaState>) {
    let counted = states.iter().filter(|(_, state)| counts(**state));
    let holders = Holders {
        counted: counted.map(|(peer, _)| *peer).collect(),
        since: raft_position::applying(),
        fence: raft_position::applying(),
        ..Holders::default()
    };
    let mut shards = SHARDS.write();
    let shards = shards.entry(collection.to_owned()).or_default();
    shards.insert(shard, holders);
}

/// Records the new state of one replica, or its removal.
pub fn set_one(collection: &str, shard: ShardId, peer: PeerId, state: Option<ReplicaState>) {
    change(collection, shard, |holders| {
        if !state.is_some_and(counts) {
            holders.counted.remove(&peer);
        } else if holders.counted.insert(peer) {
            holders.fence = raft_position::applying();
        }
    });
}

/// Records the start of a transfer to the local replica. Requests in flight from earlier transfers are then rejected.
pub fn begin_to_fill(collection: &str, shard: ShardId) {
    change(collection, shard, |holders| {
        holders.fence = raft_position::applying();
        holders.filled_since = holders.fence;
    });
}

/// Runs a snapshot download from a source at Raft index `applied`, and cancels it when a later transfer to the replica
/// starts. Otherwise that transfer would wait for the download, which never ends if its source is frozen.
///
/// # Errors
/// `download` fails, a later transfer has started, or the collection is deleted.
pub async fn until_replaced<T, E: From<CollectionError>>(
    collection: &str,
    shard: ShardId,
    applied: Option<u64>,
    download: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let replaced = |_: &u64| {
        let shards = SHARDS.read();
        let holders = shards.get(collection).and_then(|shards| shards.get(&shard));
        holders.zip(applied).is_some_and(|(holders, applied)| applied < holders.filled_since)
    };
    let mut changes = raft_position::applied();
    let replaced = async { changes.wait_for(replaced).await.is_ok() };
    tokio::select! {
        result = until_deleted(collection, download) => result,
        true = replaced => {
            let why = format!("A newer transfer into shard {collection}:{shard} has started");
            Err(CollectionError::pre_condition_failed(why).into())
        }
    }
}

/// Runs a request to one of the collection's shards, and cancels it when the collection is deleted.
///
/// The Raft entry that deletes a collection waits until no request uses it. Without the cancellation, a request that
/// waits for Raft would block Raft, and with it every other collection, until the request times out. The request need
/// not be cancel safe, because the data that it changes is being deleted.
///
/// # Errors
/// `request` fails, or the collection is deleted.
pub async fn until_deleted<T, E: From<CollectionError>>(
    collection: &str,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let mut deletions = DELETIONS.subscribe();
    let deleted = async { deletions.wait_for(|()| !SHARDS.read().contains_key(collection)).await.is_ok() };
    tokio::select! {
        biased;
        result = request => result,
        true = deleted => Err(CollectionError::not_found(format!("Collection `{collection}`")).into()),
    }
}

/// Identifies this instance of the shard. It changes when the shard is deleted or recreated with the same name and id.
pub fn since(collection: &str, shard: ShardId) -> Option<u64> {
    Some(SHARDS.read().get(collection)?.get(&shard)?.since)
}

/// Returns the Raft index since which the local replica has received every write.
pub fn complete_since(collection: &str, shard: ShardId) -> u64 {
    let shards = SHARDS.read();
    let holders = shards.get(collection).and_then(|shards| shards.get(&shard));
    holders.map_or(0, |holders| holders.since.max(holders.filled_since))
}

/// Drops the state of a deleted collection, and cancels its requests (see [`until_deleted`]).
pub fn forget(collection: &str) {
    SHARDS.write().remove(collection);
    DELETIONS.send_replace(());
}

/// Records whether Raft lists a transfer from this node that started before a restart. Raft may be about to finish that
/// transfer, so the local replica rejects writes until it has ended.
pub fn set_interrupted(collection: &str, shard: ShardId, interrupted: bool) {
    change(collection, shard, |holders| {
        holders.interrupted = interrupted;
    });
}

/// Checks that a node at Raft index `applied` may write to the local replica.
///
/// # Errors
/// The node must catch up and retry.
pub fn check(collection: &str, shard: ShardId, applied: u64) -> CollectionResult<()> {
    let shards = SHARDS.read();
    let shards = shards.get(collection);
    let Some(holders) = shards.and_then(|shards| shards.get(&shard)) else {
        return Ok(());
    };
    let wanted = if holders.interrupted {
        raft_position::applying() + 1
    } else {
        holders.fence
    };
    wants(wanted, applied, collection, shard)
}

fn wants(wanted: u64, applied: u64, collection: &str, shard: ShardId) -> CollectionResult<()> {
    if applied >= wanted {
        return Ok(());
    }
    Err(refusal(wanted, collection, shard))
}

/// Runs [`check`] for the sender of the current request. A sender without an index, such as the entrypoint, passes.
///
/// # Errors
/// The sender must catch up and retry.
pub fn check_sender(collection: &str, shard: ShardId) -> CollectionResult<()> {
    let applied = raft_position::sender().applied;
    applied.map_or(Ok(()), |applied| check(collection, shard, applied))
}

/// Checks the sender of a request for a replica that this node does not have. A sender that is behind this node may not
/// know that the replica was removed.
///
/// # Errors
/// The sender must catch up and retry.
pub fn check_who_misses_a_copy(collection: &str, shard: ShardId) -> CollectionResult<()> {
    let here = raft_position::applying();
    let applied = raft_position::sender().applied;
    applied.map_or(Ok(()), |applied| wants(here, applied, collection, shard))
}

#[cfg(test)]
mod tests {
    use ReplicaState::{Active, Initializing, Partial, Recovery};
    use raft_position::{Sender, answer, set_applied, set_applying};

    use super::*;
    use crate::verdicts::refused_until;

    fn refused(applied: u64) -> Option<u64> {
        refused_until(&check("c", 0, applied).err()?)
    }

    #[tokio::test]
    async fn deleting_a_collection_cancels_only_its_requests() {
        use futures::FutureExt as _;
        let waiting = |collection| {
            set_all(collection, 0, &HashMap::new());
            Box::pin(until_deleted(collection, std::future::pending::<CollectionResult<()>>()))
        };
        let (mut deleted, mut kept) = (waiting("deleted"), waiting("kept"));
        assert!(deleted.as_mut().now_or_never().is_none());
        forget("deleted");
        assert!(matches!(deleted.now_or_never(), Some(Err(CollectionError::NotFound { .. }))));
        assert!(kept.as_mut().now_or_never().is_none());
    }

    // All cases are in one test, because the Raft position is process-wide state.
    #[tokio::test]
    async fn who_may_not_know_a_holder_is_refused() {
        set_applying(10);
        set_all("c", 0, &HashMap::from([(1, Initializing), (2, Initializing)]));
        set_applying(12);
        set_one("c", 0, 1, Some(Active));
        assert_eq!((refused(9), refused(10)), (Some(10), None));

        // During a transfer, the source forwards the writes that other nodes do not send to the target.
        set_applying(20);
        set_one("c", 0, 3, Some(Recovery));
        set_one("c", 0, 3, Some(Partial));
        assert_eq!(refused(10), None);
        set_applying(30);
        set_one("c", 0, 3, Some(Active));
        assert_eq!((refused(29), refused(30)), (Some(30), None));

        // A rebuilt replica counts as a new one.
        set_applying(40);
        set_one("c", 0, 3, Some(Partial));
        assert_eq!(refused(30), None);
        set_one("c", 0, 3, Some(Active));
        assert_eq!(refused(39), Some(40));

        set_applying(50);
        begin_to_fill("c", 0);
        assert_eq!((refused(49), refused(50)), (Some(50), None));
        let ended = |applied| {
            let download = std::future::pending::<CollectionResult<()>>();
            futures::FutureExt::now_or_never(until_replaced("c", 0, applied, download)).is_some()
        };
        assert!(ended(Some(49)) && !ended(Some(50)) && !ended(None));

        // The Raft entry that ends the interrupted transfer is not in the log yet, so senders must wait for the next
        // entry.
        set_interrupted("c", 0, true);
        assert_eq!(refused(50), Some(51));
        set_interrupted("c", 0, false);
        assert_eq!(refused(50), None);

        let sender = |applied| {
            answer(Sender::read(applied, None), async {
                check_sender("c", 0).is_ok()
            })
        };
        assert!(!sender(Some("49")).await && sender(Some("50")).await);
        assert!(sender(None).await, "the entrypoint sends no index");

        // The replica is already gone while the entry that removes it is being applied.
        set_applied(59);
        set_applying(60);
        let missed = |applied| {
            answer(Sender::read(applied, None), async {
                refused_until(&check_who_misses_a_copy("gone", 0).err()?)
            })
        };
        assert_eq!(missed(Some("59")).await, Some(60));
        assert_eq!((missed(Some("60")).await, missed(None).await), (None, None));
    }
}
