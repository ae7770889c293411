//! Distinguishes collections of the same name by their UUID and by the metadata that they were created with.
//!
//! Upstream: lib/collection/src/config.rs (`uuid`, `metadata`), lib/collection/src/telemetry.rs,
//! lib/storage/src/content_manager/collection_meta_ops.rs (`CreateCollection::metadata`,
//! `UpdateCollection::metadata`: updates are merged, and null deletes a field).

use std::collections::BTreeMap;

use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::request::Request;
use crate::shards::waiting;
use crate::{Client, Error, Recreation};

/// The properties that identify a collection apart from its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CollectionIdentity {
    /// The UUID that Qdrant generates when it creates the collection; the same on every node. `None` for collections
    /// created before Qdrant 1.13.
    pub uuid: Option<String>,
    /// The collection's metadata.
    pub metadata: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
struct Telemetry {
    collections: Collections,
}

#[derive(Deserialize)]
struct Collections {
    collections: Vec<Described>,
}

#[derive(Deserialize)]
struct Described {
    id: String,
    config: Config,
}

#[derive(Deserialize)]
struct Config {
    #[serde(default)]
    uuid: Option<Value>,
    #[serde(default)]
    metadata: Option<BTreeMap<String, Value>>,
}

impl Recreation {
    /// Sets `key` in the metadata that the collection is created with, or removes it if `value` is `None`.
    pub fn mark(&mut self, key: &str, value: Option<&str>) {
        let Some(create) = self.create.as_object_mut() else {
            return;
        };
        if value.is_none() && !create.contains_key("metadata") {
            return;
        }
        let metadata = create.entry("metadata").or_insert_with(|| json!({}));
        if let Some(fields) = metadata.as_object_mut() {
            match value {
                Some(value) => fields.insert(key.to_owned(), value.into()),
                None => fields.remove(key),
            };
        }
    }
}

impl Client {
    /// Returns the identity of each collection from the node's local state (`GET /telemetry?details_level=2`).
    ///
    /// # Errors
    /// [`Error`].
    pub async fn collection_identities(
        &self,
    ) -> Result<BTreeMap<String, CollectionIdentity>, Error> {
        let request = Request::new(Method::GET, &["telemetry"]).query("details_level", 2);
        let telemetry: Telemetry = self.ask(request).await?;
        let all = telemetry.collections.collections.into_iter();
        let identity = |config: Config| CollectionIdentity {
            uuid: config
                .uuid
                .and_then(|uuid| uuid.as_str().map(str::to_owned)),
            metadata: config.metadata.unwrap_or_default(),
        };
        Ok(all
            .map(|collection| (collection.id, identity(collection.config)))
            .collect())
    }

    /// Removes `key` from the metadata of `collection`. Succeeds even if the key does not exist.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such collection, 500 without a quorum.
    pub async fn unmark_collection(
        &self,
        collection: &str,
        key: &str,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        let request = Request::new(Method::PATCH, &["collections", collection]);
        let request = request.json(&json!({"metadata": {key: null}}));
        self.ask_done(waiting(request, timeout_secs)).await
    }
}
