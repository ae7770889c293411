//! Distinguishes canaries, the small collections that the entrypoint creates to test the cluster, from user
//! collections.
//!
//! A canary is recorded in the cluster metadata before it is created. A matching name alone never hides a collection,
//! because a hidden collection is neither backed up nor repaired.

use http::Method;
use serde::{Deserialize, Serialize};

use crate::request::Request;
use crate::{Client, CreateCollection, Error, ErrorKind};

/// The cluster metadata key that lists the most recent canaries.
const KEY: &str = "entrypoint.canary";
const FORMAT: u32 = 1;

/// The names of the most recent canaries, newest last.
#[derive(Serialize, Deserialize)]
struct Record {
    format: u32,
    collections: Vec<String>,
}

impl Client {
    /// The names of all user collections, in no particular order. Canaries are filtered out here for all callers, so
    /// that they are never backed up, repaired or rebalanced; see [`Client::canaries`].
    ///
    /// # Errors
    /// [`Error`].
    pub async fn collections(&self) -> Result<Vec<String>, Error> {
        let mut all = self.all_collections().await?;
        // Read the canary record after listing the collections, because a canary is recorded before it is created.
        if all.iter().any(|name| is_canary(name)) {
            let canaries = self.valid_canary_names().await?;
            all.retain(|name| !canaries.contains(name));
        }
        Ok(all)
    }

    /// The names of the canary collections that currently exist. Each normally lives for a few seconds.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn canaries(&self) -> Result<Vec<String>, Error> {
        #[derive(Deserialize)]
        struct Existence {
            exists: bool,
        }
        // A Qdrant with the patch `hidden-canary` does not list canaries, so each unlisted one is queried by name.
        let listed = self.all_collections().await?;
        let mut existing = Vec::new();
        for name in self.valid_canary_names().await? {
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

    /// Returns the recorded names that have the form of a canary's name. An invalid record counts as empty.
    async fn valid_canary_names(&self) -> Result<Vec<String>, Error> {
        let mut recorded = match self.recorded_canaries().await {
            Err(error) if matches!(error.kind(), ErrorKind::Malformed { .. }) => Vec::new(),
            recorded => recorded?,
        };
        recorded.retain(|name| is_canary(name));
        Ok(recorded)
    }

    /// Creates a canary with strict mode disabled, overriding any configured default.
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

    /// The most recently recorded canaries, newest last, whether or not they still exist.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn recorded_canaries(&self) -> Result<Vec<String>, Error> {
        let key = Request::new(Method::GET, &["cluster", "metadata", "keys", KEY]);
        let record: Option<Record> = self.ask(key).await?;
        Ok(record.map_or_else(Vec::new, |record| record.collections))
    }

    /// Replaces the list of recorded canaries, and returns once this node has applied the change.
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
