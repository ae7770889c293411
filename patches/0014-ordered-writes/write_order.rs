//! The in-memory state with which each node orders the writes of a shard, and the checks on its local replica.

#[path = "write_order_client.rs"]
pub mod client;
#[path = "write_order_freezes.rs"]
pub mod freezes;
#[path = "write_order_point_locks.rs"]
pub mod point_locks;
#[path = "write_order_quorum.rs"]
pub mod quorum;
#[path = "write_order_spread.rs"]
pub mod spread;
#[path = "write_order_terms.rs"]
pub mod terms;
#[path = "write_order_tickets.rs"]
pub mod tickets;

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use api::grpc::raft_position::{self, Order, Term};
use parking_lot::RwLock;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use crate::operations::types::CollectionResult;
use crate::shards::CollectionId;
use crate::shards::shard::{PeerId, ShardId};
use crate::{holders, verdicts};

/// How long a write waits for writes from an earlier term to finish. After this timeout, the sender has to retry.
const ENTER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct ShardOrder {
    pub locks: point_locks::PointLocks,
    pub terms: terms::Terms,
    pub open: tickets::OpenWrites,
    pub forwarded: tickets::ForwardedWrites,
    /// The number of writes that may have reached only some of the replicas and are being retried.
    pub unsettled: watch::Sender<usize>,
    /// For each replica, the latest time at which it had no deferred points. Locked by the write that is asking them.
    pub visible: Mutex<HashMap<PeerId, Instant>>,
}

type Shards = HashMap<CollectionId, HashMap<ShardId, Arc<ShardOrder>>>;

static SHARDS: LazyLock<RwLock<Shards>> = LazyLock::new(RwLock::default);

pub fn of(collection: &str, shard: ShardId) -> Arc<ShardOrder> {
    if let Some(order) = SHARDS.read().get(collection).and_then(|shards| shards.get(&shard)) {
        return Arc::clone(order);
    }
    let mut shards = SHARDS.write();
    Arc::clone(shards.entry(collection.to_owned()).or_default().entry(shard).or_default())
}

/// Drops the state of a deleted collection.
pub fn forget(collection: &str) {
    SHARDS.write().remove(collection);
}

/// The wall clock, in milliseconds since 1970.
pub fn unix_millis() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Returns the term of the current write, or `None` if no first replica (local or on the sending node) has ordered it.
pub fn term() -> Option<Term> {
    match raft_position::order().or(raft_position::sender().order)? {
        Order::Replicated(term) => Some(term),
        Order::Forwarded(_) => None,
    }
}

/// Admits the current write to the local replica. Unordered writes always pass.
///
/// # Errors
/// The write's term has been superseded, or began before a replica was added. The first replica has to catch up with
/// Raft and retry.
pub async fn enter(collection: &str, shard: ShardId) -> CollectionResult<Option<terms::InTerm>> {
    let Some(term) = term() else {
        return Ok(None);
    };
    let order = of(collection, shard);
    let entered = tokio::time::timeout(ENTER_TIMEOUT, order.terms.enter(term)).await;
    let in_term = entered
        .unwrap_or(Err(term))
        .map_err(|later| verdicts::refusal(later.entry, collection, shard))?;
    // Also check that no replica was added since the term began: a replica created by a transfer does not know which
    // terms its source has seen.
    holders::check(collection, shard, term.entry)?;
    Ok(Some(in_term))
}
