//! Delivery of Raft messages to one peer: in order, in batches, one attempt each.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tokio::sync::mpsc;

use super::client;
use super::node::Node;
use super::raft::message::Message;

/// The timeout for delivering Raft messages: `cluster.consensus.message_timeout_ticks` at 100 ms per tick.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The capacity of each peer's Raft message queue: `cluster.consensus.max_message_queue_size`.
const QUEUE: usize = 100;

/// Failed Raft messages to one address since the last success.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Failure {
    count: u64,
    latest_error: String,
    latest_error_timestamp: jiff::Timestamp,
}

/// Starts the Tokio task that delivers Raft messages to a peer. It exits once the sender is dropped and the queue is
/// empty.
pub(crate) fn spawn(node: &Arc<Node>, to: u64) -> mpsc::Sender<(String, Message)> {
    let (sender, mut queue) = mpsc::channel::<(String, Message)>(QUEUE);
    let node = Arc::clone(node);
    tokio::spawn(async move {
        let mut batch = Vec::new();
        while queue.recv_many(&mut batch, QUEUE).await > 0 {
            // After receiving a message, Qdrant's consensus loop waits a tenth of a tick for more messages (upstream
            // consensus.rs, `advance_node`). Promoting a new peer takes six such message hops.
            tokio::time::sleep(node.settings.tick / 10).await;
            batch.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(QUEUE));
            let mut uri = batch.last().map(|(uri, _)| uri.clone()).unwrap_or_default();
            if uri.is_empty() || uri == "/" {
                uri = who_is(&node, to).await.unwrap_or_default();
            }
            let messages: Vec<Message> = batch.drain(..).map(|(_, message)| message).collect();
            if !uri.is_empty() {
                deliver(&node, &uri, &messages).await;
            }
        }
    });
    sender
}

/// Looks up an unknown peer's address through the bootstrap peer.
async fn who_is(node: &Node, id: u64) -> Option<String> {
    let bootstrap = node.settings.bootstrap.as_ref()?.to_string();
    client::post(node, &bootstrap, "whois", &id, TIMEOUT)
        .await
        .ok()
}

async fn deliver(node: &Arc<Node>, uri: &str, messages: &[Message]) {
    let sent: Result<(), _> = client::post(node, uri, "raft", messages, TIMEOUT).await;
    node.change(|inner| match sent {
        Ok(()) => {
            inner.failures.remove(uri);
        }
        Err(why) => {
            let now = jiff::Timestamp::now();
            let failure = inner.failures.entry(uri.to_owned()).or_insert(Failure {
                count: 0,
                latest_error: String::new(),
                latest_error_timestamp: now,
            });
            failure.count += 1;
            failure.latest_error = why.to_string();
            failure.latest_error_timestamp = now;
        }
    });
}
