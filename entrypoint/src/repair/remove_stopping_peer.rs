//! Removes the peer of a stopping task from Raft before the task runs out of time.
//!
//! Raft silently drops a membership change while another one is uncommitted, and the task's replacement joins at about
//! the same time. Qdrant reports a dropped change only as a timeout, so the first attempts use short timeouts.

use planner::ids::PeerId;
use qdrant_api::{Client, Error};

use crate::events;
use crate::log::error_chain;

/// The timeouts, in seconds, of all attempts but the last. Their sum limits how stale the precondition check can be at
/// the last attempt. Qdrant itself also verifies on each attempt that the peer holds no replica.
const EARLY_TIMEOUTS: [u64; 2] = [1, 2];

/// Removes the peer, without force. The last attempt waits for `timeout_secs`.
pub(super) async fn remove(client: &Client, peer: PeerId, timeout_secs: u64) -> Result<(), Error> {
    for seconds in EARLY_TIMEOUTS {
        match client.remove_peer(peer.0, false, seconds).await {
            Err(error) if error.code() == Some(500) => tracing::info!(
                event = events::REPAIR_FAILED,
                "Removal of stopping peer {peer} was not committed within {seconds} s; retrying: {}",
                error_chain(&error)
            ),
            result => return result,
        }
    }
    client.remove_peer(peer.0, false, timeout_secs).await
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use axum::extract::Request;
    use axum::http::StatusCode;
    use axum::middleware::{Next, from_fn};
    use axum::response::IntoResponse as _;

    use super::*;
    use crate::qdrant::standins::{REST, Standins};

    /// Removes the second peer, after so many attempts have timed out. Returns the error status, if any, and the queries.
    async fn removal(dropped: usize, holds_a_replica: bool) -> (Option<u16>, Vec<String>) {
        let (qdrant, queries) = (Standins::start(2).await, Arc::new(Mutex::new(Vec::new())));
        if holds_a_replica {
            qdrant.create("c", 0).await;
        }
        let received = Arc::clone(&queries);
        let drop_first = move |request: Request, next: Next| {
            let mut received = received.lock().unwrap();
            received.push(request.uri().query().unwrap().to_owned());
            let is_dropped = received.len() <= dropped;
            async move {
                match is_dropped {
                    true => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
                    false => next.run(request).await,
                }
            }
        };
        qdrant.intercept((1, REST), |routes| routes.layer(from_fn(drop_first)));
        let error = remove(&qdrant.client, PeerId(2), 10).await.err();
        let queries = queries.lock().unwrap().clone();
        (error.map(|error| error.code().unwrap()), queries)
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_removal_is_retried_after_a_second_and_a_refused_one_is_not() {
        for (dropped, holds_a_replica, error, timeouts) in [
            (0, false, None, &[1][..]),
            (1, false, None, &[1, 2]),
            (3, false, Some(500), &[1, 2, 10]),
            (1, true, Some(400), &[1, 2]),
        ] {
            let queries = timeouts.iter().map(|s| format!("force=false&timeout={s}"));
            assert_eq!(
                removal(dropped, holds_a_replica).await,
                (error, queries.collect()),
                "{dropped}"
            );
        }
    }
}
