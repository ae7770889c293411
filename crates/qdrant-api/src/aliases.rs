//! Collection aliases.
//!
//! Upstream: lib/storage/src/content_manager/collection_meta_ops.rs:40-105,
//! lib/storage/src/content_manager/toc/collection_meta_ops.rs:309-348.

use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::request::Request;
use crate::shards::waiting;
use crate::{Client, Error};

/// An alternative name for a collection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Alias {
    /// The name of the alias.
    pub alias_name: String,
    /// The collection that the alias points to.
    pub collection_name: String,
}

/// One action in an alias update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum AliasChange {
    /// Creates an alias, or repoints it if it already exists.
    #[serde(rename = "create_alias")]
    Create(Alias),
    /// Deletes an alias. Succeeds even if the alias does not exist.
    #[serde(rename = "delete_alias")]
    Delete {
        /// The alias to delete.
        alias_name: String,
    },
}

impl Client {
    /// `GET /aliases`: the aliases of all collections, in no particular order, from the node's local state.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn aliases(&self) -> Result<Vec<Alias>, Error> {
        let listing: Listing = self.ask(Request::new(Method::GET, &["aliases"])).await?;
        Ok(listing.aliases)
    }

    /// `POST /collections/aliases`: applies the changes in order as one Raft operation, so that no request sees an
    /// intermediate state.
    ///
    /// There is no rollback: if Qdrant rejects a change, the earlier ones remain applied.
    ///
    /// # Errors
    /// [`Error`]; 404 if the target is not an existing collection (an alias cannot be a target), 409 if a collection
    /// has the alias's name, 500 without a quorum.
    pub async fn set_aliases(
        &self,
        changes: &[AliasChange],
        timeout_secs: u64,
    ) -> Result<(), Error> {
        let request = Request::new(Method::POST, &["collections", "aliases"]);
        let request = request.json(&json!({"actions": changes}));
        self.ask_done(waiting(request, timeout_secs)).await
    }
}

#[derive(Deserialize)]
struct Listing {
    aliases: Vec<Alias>,
}
