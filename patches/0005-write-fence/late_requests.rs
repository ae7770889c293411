//! Prevents a delayed request, which its sender has already abandoned and retried, from overwriting later writes.
//!
//! Qdrant's clocks do not prevent this: a replica accepts the same write twice, because a transfer's source forwards
//! writes that other nodes have already sent, and a transfer's own requests have no clock tag or a forced one. But each
//! transfer and each clock sends sequentially, so a number lower than the stream's latest marks an abandoned request.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use api::grpc::raft_position::Number;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::operations::ClockTag;
use crate::operations::types::{CollectionError, CollectionResult};
use crate::shards::CollectionId;
use crate::shards::shard::{PeerId, ShardId};

/// How long a request waits for earlier ones. The timeout breaks a deadlock: a waiting request holds locks that the
/// snapshot recovery ahead of it may need.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// A sequence of ordered requests to a shard: the writes of one clock, or (`None`) the requests of a transfer.
type Lane = (ShardId, Option<(PeerId, u32)>);

/// The sequence number of the latest request in each stream.
type Newest = HashMap<u64, u64>;

type Lanes = HashMap<CollectionId, HashMap<Lane, Arc<Mutex<Newest>>>>;

static LANES: LazyLock<parking_lot::Mutex<Lanes>> = LazyLock::new(Default::default);

/// Guard that prevents other requests in the same sequence ([`Lane`]) from changing the replica.
pub type Turn = Option<OwnedMutexGuard<Newest>>;

/// Waits for the earlier requests in the same sequence. A request that no other Qdrant has sent has no number, and does
/// not wait.
///
/// # Errors
/// A later request has already arrived, or an earlier one does not finish in time. Both errors are transient, because
/// a transfer's source skips updates that are rejected permanently.
pub async fn turn(
    collection: &str,
    shard: ShardId,
    clock: Option<ClockTag>,
    number: Option<Number>,
) -> CollectionResult<Turn> {
    let Some(number) = number else {
        return Ok(None);
    };
    let refused = |why: &str| {
        CollectionError::pre_condition_failed(format!(
            "Rejected an update to shard {collection}:{shard}: {why}",
        ))
    };
    let clock = clock.filter(|clock| !clock.force);
    let lane = (shard, clock.map(|clock| (clock.peer_id, clock.clock_id)));
    let newest = {
        let mut lanes = LANES.lock();
        let lanes = lanes.entry(collection.to_owned()).or_default();
        Arc::clone(lanes.entry(lane).or_default())
    };
    // `timeout` polls the lock first, so a freeze of this node does not by itself cause a rejection.
    let mut newest = tokio::time::timeout(QUEUE_TIMEOUT, newest.lock_owned())
        .await
        .map_err(|_| refused("an earlier request is still being applied"))?;
    let count = newest.entry(number.stream).or_default();
    if *count > number.count {
        return Err(refused("a later request has already arrived"));
    }
    *count = number.count;
    Ok(Some(newest))
}

/// Drops the state of a deleted collection.
pub fn forget(collection: &str) {
    LANES.lock().remove(collection);
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    async fn send(name: &str, stream: u64, count: u64, clock: Option<ClockTag>) -> CollectionResult<Turn> {
        turn(name, 0, clock, Some(Number { stream, count })).await
    }

    #[tokio::test]
    async fn a_batch_that_was_overtaken_is_refused() {
        let taken = async |stream, count, clock| send("batch", stream, count, clock).await.is_ok();
        assert!(taken(7, 20, None).await);
        assert!(taken(7, 20, None).await, "one request has many updates");
        assert!(send("batch", 7, 19, None).await.unwrap_err().is_transient());
        assert!(!taken(7, 19, Some(ClockTag::new(1, 0, 5).force(true))).await);
        assert!(taken(8, 1, None).await, "another source counts by itself");
        assert!(turn("batch", 0, None, None).await.is_ok(), "a request without a number does not wait");
    }

    #[tokio::test]
    async fn a_write_that_was_overtaken_is_refused() {
        let clock = |id| Some(ClockTag::new(1, id, 5));
        let taken = async |stream, count, id| send("write", stream, count, clock(id)).await.is_ok();
        assert!(taken(7, 20, 0).await);
        assert!(!taken(7, 19, 0).await);
        assert!(taken(7, 19, 1).await, "clocks write beside each other");
        assert!(taken(8, 19, 0).await, "a forward goes beside the write itself");
    }

    #[tokio::test]
    async fn what_is_sent_again_waits_for_the_first_attempt() {
        let first = send("again", 7, 1, None).await.unwrap();
        let mut second = Box::pin(send("again", 7, 2, None));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.await.is_ok());
    }
}
