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
    use std::time::Duration;

    use axum::http::{StatusCode, Uri};
    use serde_json::json;

    use super::*;

    /// Runs a removal against a mock that returns `answers`. Returns the error status, if any, and the queries
    /// received.
    async fn removal(answers: &'static [u16]) -> (Option<u16>, Vec<String>) {
        let queries = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&queries);
        let qdrant = axum::Router::new().fallback(move |uri: Uri| async move {
            let mut received = received.lock().unwrap();
            let status = StatusCode::from_u16(answers[received.len()]).unwrap();
            received.push(uri.query().unwrap().to_owned());
            let body = match status.is_success() {
                true => json!({"result": true, "status": "ok", "time": 0.0}),
                false => json!({"status": {"error": "no"}, "time": 0.0}),
            };
            (status, axum::Json(body))
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let base = listener.local_addr().unwrap().try_into().unwrap();
        tokio::spawn(async move { axum::serve(listener, qdrant).await });
        let client = Client::new(base, None, Duration::from_secs(60)).unwrap();
        let error = remove(&client, PeerId(7), 10).await.err();
        let queries = queries.lock().unwrap().clone();
        (error.map(|error| error.code().unwrap()), queries)
    }

    #[tokio::test]
    async fn a_dropped_removal_is_retried_after_a_second_and_a_refused_one_is_not() {
        for (answers, error, timeouts) in [
            (&[200][..], None, &[1][..]),
            (&[500, 200], None, &[1, 2]),
            (&[500, 500, 500], Some(500), &[1, 2, 10]),
            (&[500, 400], Some(400), &[1, 2]),
        ] {
            let queries = timeouts.iter().map(|s| format!("force=false&timeout={s}"));
            assert_eq!(
                removal(answers).await,
                (error, queries.collect()),
                "{answers:?}"
            );
        }
    }
}
