//! Calls for the cluster metadata, Qdrant's replicated key-value map at `/cluster/metadata/keys`.
//!
//! Upstream: src/actix/api/cluster_api.rs:113-199, since Qdrant 1.11, not in its OpenAPI file.
//! Writes go through Raft and the last one wins; there is no compare-and-set. Reads return what the node has applied so
//! far.

use http::Method;
use serde_json::Value;

use crate::request::Request;
use crate::{Client, Error};

impl Client {
    /// All keys that this node knows, in no particular order.
    ///
    /// # Errors
    /// [`Error`]; 405 if cluster mode is disabled.
    pub async fn metadata_keys(&self) -> Result<Vec<String>, Error> {
        self.ask(Request::new(Method::GET, &["cluster", "metadata", "keys"]))
            .await
    }

    /// The value of `key` on this node; `None` if it is absent or has not been applied here yet.
    ///
    /// # Errors
    /// [`Error`]; 405 if cluster mode is disabled.
    pub async fn metadata_key(&self, key: &str) -> Result<Option<Value>, Error> {
        self.ask(Request::new(
            Method::GET,
            &["cluster", "metadata", "keys", key],
        ))
        .await
    }

    /// Sets `key`; `null` deletes it.
    ///
    /// With `wait`, the call returns once this node has applied the write, which proves that Raft can commit. Qdrant
    /// times out after 10 s, so the client's timeout must be longer to receive that error. Without `wait`, success only
    /// means that the write was proposed.
    ///
    /// # Errors
    /// [`Error`]; the write may still happen after a timeout.
    pub async fn put_metadata_key(
        &self,
        key: &str,
        value: &Value,
        wait: bool,
    ) -> Result<(), Error> {
        let request = Request::new(Method::PUT, &["cluster", "metadata", "keys", key]);
        self.ask_done(request.query("wait", wait).json(value)).await
    }

    /// Deletes `key`, whether or not it exists. `wait` as for [`Client::put_metadata_key`].
    ///
    /// # Errors
    /// [`Error`]; the deletion may still happen after a timeout.
    pub async fn delete_metadata_key(&self, key: &str, wait: bool) -> Result<(), Error> {
        let request = Request::new(Method::DELETE, &["cluster", "metadata", "keys", key]);
        self.ask_done(request.query("wait", wait)).await
    }
}
