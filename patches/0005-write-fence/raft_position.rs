//! Tracks this node's applied Raft index and attaches it to each write that it sends to another node.
//!
//! A node that was frozen or partitioned accepts writes again before it has caught up with Raft. Replicas can detect
//! that only from the sender's applied index. Requests are also numbered, because an abandoned request may still
//! arrive.

use std::future::Future;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::futures::TaskLocalFuture;
use tonic::metadata::AsciiMetadataValue;
use tonic::{GrpcMethod, Request};

/// The header with the sender's applied Raft index.
pub const HEADER: &str = "x-raft-applied";

/// The header with the request's [`Number`], as `stream-count`.
pub const NUMBER_HEADER: &str = "x-request-number";

/// The header with the [`Order`] of an ordered write.
pub const ORDER_HEADER: &str = "x-write-order";

/// The header with the [`Dispatch`] of a forwarded write.
pub const DISPATCH_HEADER: &str = "x-write-dispatch";

/// The read-only methods of `PointsInternal`. Unknown methods count as writes.
const READS: [&str; 7] = [
    "CoreSearchBatch",
    "Count",
    "Facet",
    "Get",
    "QueryBatch",
    "Recommend",
    "Scroll",
];

/// The index of the Raft entry that is being applied. Changes to replica states are tagged with it.
static APPLYING: AtomicU64 = AtomicU64::new(0);

/// The index of the last fully applied Raft entry.
static APPLIED: LazyLock<watch::Sender<u64>> = LazyLock::new(|| watch::Sender::new(0));

static PROCESS: LazyLock<u64> = LazyLock::new(rand::random);

static SENT: AtomicU64 = AtomicU64::new(0);

/// A request's position in a stream. A process has two concurrent streams: its own requests and forwarded writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Number {
    pub stream: u64,
    pub count: u64,
}

/// The period in which one process orders the writes of a shard. A later term supersedes every earlier one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term {
    /// A Raft index at which the ordering process held the shard's first replica.
    pub entry: u64,
    /// Distinguishes terms that have the same `entry`. All such terms belong to the same peer.
    pub round: u64,
}

/// Identifies a client's write. It stays the same when the node that received the write retries it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    pub process: u64,
    pub serial: u64,
    /// The lowest serial number among the writes to this shard that the sending process is still waiting for.
    pub oldest_open: u64,
}

/// Describes one attempt to forward a write to its first replica (patch `ordered-writes`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dispatch {
    /// When the sender last saw that its client was waiting, in milliseconds since 1970. Zero if it does not say.
    pub sent_at: u64,
    /// The Raft index at which the sender turned from another first replica to this one. Zero if it has not.
    pub rerouted_at: u64,
}

impl Dispatch {
    /// Parses the value of [`DISPATCH_HEADER`].
    pub fn read(header: &str) -> Option<Self> {
        let (sent_at, rerouted_at) = header.split_once('-')?;
        Some(Self {
            sent_at: sent_at.parse().ok()?,
            rerouted_at: rerouted_at.parse().ok()?,
        })
    }
}

/// The role of a request in an ordered write (patch `ordered-writes`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// The write is being forwarded to the shard's first replica, which orders it.
    Forwarded(Ticket),
    /// The first replica is sending the write to the other replicas.
    Replicated(Term),
}

impl Order {
    fn header(self) -> String {
        match self {
            Self::Forwarded(ticket) => {
                format!("{}-{}-{}", ticket.process, ticket.serial, ticket.oldest_open)
            }
            Self::Replicated(term) => format!("{}-{}", term.entry, term.round),
        }
    }

    /// Parses the value of [`ORDER_HEADER`].
    pub fn read(header: &str) -> Option<Self> {
        let numbers: Option<Vec<u64>> = header.split('-').map(|n| n.parse().ok()).collect();
        match numbers?[..] {
            [entry, round] => Some(Self::Replicated(Term { entry, round })),
            [process, serial, oldest_open] => Some(Self::Forwarded(Ticket {
                process,
                serial,
                oldest_open,
            })),
            _ => None,
        }
    }
}

/// The fencing headers of a request. All fields are `None` for a request of a client or of the entrypoint.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sender {
    /// The sender's applied Raft index.
    pub applied: Option<u64>,
    pub number: Option<Number>,
    pub order: Option<Order>,
    pub dispatch: Option<Dispatch>,
}

impl Sender {
    /// Parses the values of [`HEADER`] and [`NUMBER_HEADER`].
    pub fn read(applied: Option<&str>, number: Option<&str>) -> Self {
        let number = number.and_then(|number| {
            let (stream, count) = number.split_once('-')?;
            Some(Number {
                stream: stream.parse().ok()?,
                count: count.parse().ok()?,
            })
        });
        let applied = applied.and_then(|applied| applied.parse().ok());
        Self {
            applied,
            number,
            order: None,
            dispatch: None,
        }
    }
}

tokio::task_local! {
    static SENDER: Sender;
    static FORWARD: ();
    static ORDER: Order;
    static DISPATCH: Dispatch;
}

/// A random number that identifies this process.
pub fn process() -> u64 {
    *PROCESS
}

/// Records that Raft entry `index` is about to be applied.
pub fn set_applying(index: u64) {
    APPLYING.store(index, Ordering::Release);
}

/// Records that all Raft entries up to `index` have been applied.
pub fn set_applied(index: u64) {
    set_applying(index);
    APPLIED.send_replace(index);
}

/// Returns the index of the Raft entry that is being applied or, if there is none, of the last applied entry.
pub fn applying() -> u64 {
    APPLYING.load(Ordering::Acquire)
}

/// Subscribes to the index of the last applied Raft entry.
pub fn applied() -> watch::Receiver<u64> {
    APPLIED.subscribe()
}

/// Waits until the current entry is fully applied, so that requests sent after seeing its effects carry its index.
pub async fn settled() {
    let entry = applying();
    let mut applied = applied();
    // Waiting cannot fail, because the channel's sender is a static.
    let _applied = applied.wait_for(|applied| *applied >= entry).await;
}

/// Waits until `entry` is applied, for at most `timeout`. Returns whether it is.
pub async fn reach(entry: u64, timeout: Duration) -> bool {
    let mut applied = applied();
    let reached = applied.wait_for(|applied| *applied >= entry);
    tokio::time::timeout(timeout, reached).await.is_ok()
}

/// Adds the fencing headers to a request that modifies a shard on another node.
pub fn sign(request: &mut Request<()>) {
    let changes = request
        .extensions()
        .get::<GrpcMethod<'static>>()
        .is_some_and(|call| match call.service() {
            "qdrant.PointsInternal" => !READS.contains(&call.method()),
            "qdrant.ShardSnapshots" => call.method() == "Recover",
            "qdrant.CollectionsInternal" => ["UpdateShardCutoffPoint", "Initiate"].contains(&call.method()),
            _ => false,
        });
    if changes {
        let applied = AsciiMetadataValue::from(*APPLIED.borrow());
        request.metadata_mut().insert(HEADER, applied);
        let by_transfer = FORWARD.try_with(|()| ()).is_ok();
        let stream = *PROCESS ^ u64::from(by_transfer);
        let number = format!("{stream}-{}", SENT.fetch_add(1, Ordering::Relaxed));
        let number = number.parse().expect("digits are ASCII");
        request.metadata_mut().insert(NUMBER_HEADER, number);
        // Writes that a transfer forwards need no order header: they follow the source's order, whatever their term.
        if let Some(order) = order().filter(|_| !by_transfer) {
            let order = order.header().parse().expect("digits are ASCII");
            request.metadata_mut().insert(ORDER_HEADER, order);
        }
        if let Ok(dispatch) = DISPATCH.try_with(|it| format!("{}-{}", it.sent_at, it.rerouted_at)) {
            let dispatch = dispatch.parse().expect("digits are ASCII");
            request.metadata_mut().insert(DISPATCH_HEADER, dispatch);
        }
    }
}

/// Marks `request` as a write that a transfer's source forwards to its target.
pub fn forward<F: Future>(request: F) -> TaskLocalFuture<(), F> {
    FORWARD.scope((), request)
}

/// Runs `write` in a scope in which its outgoing requests carry `order` in a header.
pub fn with_order<F: Future>(order: Order, write: F) -> TaskLocalFuture<Order, F> {
    ORDER.scope(order, write)
}

/// Runs `forward` in a scope in which its outgoing requests carry `dispatch` in a header.
pub fn with_dispatch<F: Future>(dispatch: Dispatch, forward: F) -> TaskLocalFuture<Dispatch, F> {
    DISPATCH.scope(dispatch, forward)
}

/// Returns the value that the enclosing [`with_order`] has set, if any.
pub fn order() -> Option<Order> {
    ORDER.try_with(|order| *order).ok()
}

/// Runs a request handler in a scope in which [`sender()`] returns the request's headers.
pub fn answer<F: Future>(sender: Sender, answer: F) -> TaskLocalFuture<Sender, F> {
    SENDER.scope(sender, answer)
}

/// The fencing headers of the current request.
pub fn sender() -> Sender {
    SENDER.try_with(|sender| *sender).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signed(service: &'static str, method: &'static str) -> Sender {
        let mut request = Request::new(());
        request
            .extensions_mut()
            .insert(GrpcMethod::new(service, method));
        sign(&mut request);
        let header = |name| request.metadata().get(name)?.to_str().ok();
        Sender {
            order: header(ORDER_HEADER).and_then(Order::read),
            ..Sender::read(header(HEADER), header(NUMBER_HEADER))
        }
    }

    #[tokio::test]
    async fn an_ordered_write_carries_its_role_but_not_through_a_transfer() {
        let upsert = || async { signed("qdrant.PointsInternal", "Upsert").order };
        let ticket = Ticket {
            process: u64::MAX,
            serial: 5,
            oldest_open: 3,
        };
        let term = Term { entry: 9, round: 2 };
        for order in [Order::Forwarded(ticket), Order::Replicated(term)] {
            assert_eq!(with_order(order, upsert()).await, Some(order));
            assert_eq!(with_order(order, forward(upsert())).await, None);
        }
        assert_eq!(upsert().await, None);
    }

    #[tokio::test]
    async fn a_write_says_how_far_its_sender_is_and_a_read_does_not() {
        set_applied(41);
        set_applying(42);
        let mut numbers = Vec::new();
        for (service, method) in [
            ("qdrant.PointsInternal", "Upsert"),
            ("qdrant.PointsInternal", "AddedLater"),
            ("qdrant.ShardSnapshots", "Recover"),
        ] {
            let heard = answer(signed(service, method), async { sender() }).await;
            assert_eq!(heard.applied, Some(41), "{method}");
            numbers.push(heard.number.unwrap());
        }
        assert!(numbers.is_sorted_by(|a, b| a.stream == b.stream && a.count < b.count));
        let forwarded = forward(async { signed("qdrant.PointsInternal", "Upsert") }).await;
        assert_ne!(forwarded.number.unwrap().stream, numbers[0].stream);
        assert_eq!(signed("qdrant.PointsInternal", "Scroll").applied, None);
        assert_eq!(signed("qdrant.CollectionsInternal", "Get").applied, None);
        assert_eq!((sender().applied, sender().number), (None, None));
    }
}
