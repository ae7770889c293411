//! Tells the canaries, small collections that the entrypoint makes to try the cluster, from those of users.
//!
//! A canary is on record in Qdrant's key map before it is created. The name alone hides nothing: a collection
//! that is in no list is in no backup and is never repaired.

use http::Method;
use serde::{Deserialize, Serialize};

use crate::request::Request;
use crate::{Client, CreateCollection, Error, ErrorKind};

/// Where the latest canaries are on record, in Qdrant's key map.
const KEY: &str = "entrypoint.canary";
const FORMAT: u32 = 1;

/// The latest canaries, the newest last.
#[derive(Serialize, Deserialize)]
struct Record {
    format: u32,
    collections: Vec<String>,
}

impl Client {
    /// The names of the users' collections, in no particular order. Canaries are left out here, once for
    /// everybody, so that none is ever backed up, repaired or balanced: see [`Client::canaries`].
    ///
    /// # Errors
    /// [`Error`].
    pub async fn collections(&self) -> Result<Vec<String>, Error> {
        let mut all = self.all_collections().await?;
        // The record is read after the list, because it is written before the collection.
        if all.iter().any(|name| is_canary(name)) {
            let canaries = self.proven_canaries().await?;
            all.retain(|name| !canaries.contains(name));
        }
        Ok(all)
    }

    /// The names of the canaries that there are: collections that exist for seconds, to try the cluster.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn canaries(&self) -> Result<Vec<String>, Error> {
        #[derive(Deserialize)]
        struct Existence {
            exists: bool,
        }
        // A Qdrant with the patch `hidden-canary` does not list them.
        let listed = self.all_collections().await?;
        let mut existing = Vec::new();
        for name in self.proven_canaries().await? {
            let request = Request::new(Method::GET, &["collections", &name, "exists"]);
            let exists = listed.contains(&name)
                || match self.ask::<Existence>(request).await {
                    Err(error) if error.is_not_found() => false,
                    answer => answer?.exists,
                };
            existing.extend(exists.then_some(name));
        }
        Ok(existing)
    }

    /// The recorded names that are names of canaries. An invalid record proves nothing.
    async fn proven_canaries(&self) -> Result<Vec<String>, Error> {
        let mut recorded = match self.recorded_canaries().await {
            Err(error) if matches!(error.kind(), ErrorKind::Malformed { .. }) => Vec::new(),
            recorded => recorded?,
        };
        recorded.retain(|name| is_canary(name));
        Ok(recorded)
    }

    /// Creates a canary without the strict mode that the owner may have made the default.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn create_canary(&self, name: &str, with: &CreateCollection) -> Result<(), Error> {
        #[derive(Serialize)]
        struct Unrestricted<'a> {
            #[serde(flatten)]
            with: &'a CreateCollection,
            strict_mode_config: serde_json::Value,
        }
        let body = Unrestricted {
            with,
            strict_mode_config: serde_json::json!({ "enabled": false }),
        };
        self.ask_done(Request::new(Method::PUT, &["collections", name]).json(&body))
            .await
    }

    /// The latest canaries on record, the newest last, whether or not they exist.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn recorded_canaries(&self) -> Result<Vec<String>, Error> {
        let key = Request::new(Method::GET, &["cluster", "metadata", "keys", KEY]);
        let record: Option<Record> = self.ask(key).await?;
        Ok(record.map_or_else(Vec::new, |record| record.collections))
    }

    /// Puts these on record, instead of those that are; returns when this node has applied it.
    ///
    /// # Errors
    /// [`Error`]; the write may still happen after a timeout.
    pub async fn record_canaries(&self, collections: Vec<String>) -> Result<(), Error> {
        let record = Record {
            format: FORMAT,
            collections,
        };
        let request = Request::new(Method::PUT, &["cluster", "metadata", "keys", KEY]);
        self.ask_done(request.query("wait", true).json(&record))
            .await
    }
}

/// Whether a collection has the name of a canary: `entrypoint-canary-` and 16 hexadecimal digits.
#[must_use]
pub fn is_canary(name: &str) -> bool {
    let hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let token = name.strip_prefix("entrypoint-canary-");
    token.is_some_and(|token| token.len() == 16 && token.bytes().all(hex))
}
