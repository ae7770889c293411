//! `/cluster/read-lease`: how long a node with the patch `fresh-reads` goes on serving the reads of clients.

use http::Method;
use serde::Deserialize;
use serde_json::json;

use crate::request::Request;
use crate::{Client, Error};

const PATH: [&str; 2] = ["cluster", "read-lease"];

/// The state of a node's read lease.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct ReadLease {
    /// The time until it expires; 0 if it has.
    pub remaining_ms: u64,
    /// The index of the last Raft entry that the node has applied.
    pub applied: u64,
}

impl Client {
    /// Returns the node's read lease.
    ///
    /// # Errors
    /// [`Error`]; 404 without the patch.
    pub async fn read_lease(&self) -> Result<ReadLease, Error> {
        self.ask(Request::new(Method::GET, &PATH)).await
    }

    /// Tells the node that it was up to date at this Unix time in milliseconds, by the clock of its own host.
    ///
    /// # Errors
    /// [`Error`]; 400 for a time in the future.
    pub async fn renew_read_lease(&self, confirmed_at_ms: i64) -> Result<(), Error> {
        let renewal = json!({"confirmed_at_ms": confirmed_at_ms});
        self.ask_done(Request::new(Method::PUT, &PATH).json(&renewal))
            .await
    }
}
