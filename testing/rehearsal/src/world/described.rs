//! Sets and reads collection definitions: configuration, payload indexes, shard keys and aliases.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use reqwest::Method;
use serde_json::{Value, json};

use super::World;
use crate::{http, timing};

impl World {
    /// Creates a payload index on this field.
    pub(crate) async fn index(&self, collection: &str, field: &str) -> Result<()> {
        let index = json!({"field_name": field, "field_schema": "keyword"});
        let path = format!("/collections/{collection}/index?wait=true");
        self.request_leader(Method::PUT, &path, Some(index)).await?;
        self.step(format!(
            "created a payload index on {field} in {collection}"
        ));
        Ok(())
    }

    /// Enables strict mode on a collection, so that it rejects exact counts and long timeouts.
    pub(crate) async fn limit(&self, collection: &str) -> Result<()> {
        let limits = json!({"enabled": true, "search_allow_exact": false, "max_timeout": 10});
        let path = format!("/collections/{collection}");
        let change = json!({"strict_mode_config": limits});
        self.request_leader(Method::PATCH, &path, Some(change))
            .await?;
        self.step(format!(
            "enabled strict mode on {collection}: exact counts are rejected"
        ));
        Ok(())
    }

    /// Creates an alias for a collection.
    pub(crate) async fn alias(&self, collection: &str, alias: &str) -> Result<()> {
        let create = json!({"create_alias": {"alias_name": alias, "collection_name": collection}});
        let actions = json!({"actions": [create]});
        self.request_leader(Method::POST, "/collections/aliases", Some(actions))
            .await?;
        self.step(format!("created the alias {alias} for {collection}"));
        Ok(())
    }

    /// The definitions of all collections and aliases, as the leader reports them.
    pub(crate) async fn described(&self) -> Result<Value> {
        let all = self
            .request_leader(Method::GET, "/collections", None)
            .await?;
        let mut collections = BTreeMap::new();
        for named in list(&all, "collections") {
            let name = named
                .get("name")
                .and_then(Value::as_str)
                .context("a collection has no name")?;
            collections.insert(name.to_owned(), self.described_one(name).await?);
        }
        let aliases = self.request_leader(Method::GET, "/aliases", None).await?;
        let aliases: BTreeSet<String> = list(&aliases, "aliases")
            .iter()
            .map(Value::to_string)
            .collect();
        Ok(json!({"collections": collections, "aliases": aliases}))
    }

    async fn described_one(&self, name: &str) -> Result<Value> {
        let there = self
            .request_leader(Method::GET, &format!("/collections/{name}"), None)
            .await?;
        let indexes = there
            .get("payload_schema")
            .and_then(Value::as_object)
            .cloned()
            .unwrap_or_default();
        // An index's point count is data, not part of the definition.
        let indexes = indexes.into_iter().map(|(field, mut index)| {
            if let Some(index) = index.as_object_mut() {
                index.remove("points");
            }
            (field, index)
        });
        let placed = self
            .request_leader(Method::GET, &format!("/collections/{name}/cluster"), None)
            .await?;
        let local = list(&placed, "local_shards");
        let shards = local.iter().chain(list(&placed, "remote_shards"));
        let mut keys: BTreeMap<String, BTreeSet<u64>> = BTreeMap::new();
        for shard in shards {
            let id = shard
                .get("shard_id")
                .and_then(Value::as_u64)
                .context("a shard has no id")?;
            keys.entry(
                shard
                    .get("shard_key")
                    .map_or_else(|| "null".to_owned(), Value::to_string),
            )
            .or_default()
            .insert(id);
        }
        Ok(json!({
            "config": there.get("config"),
            "indexes": indexes.collect::<serde_json::Map<_, _>>(),
            "shards": keys,
        }))
    }

    /// The `result` of a request to the leader's Qdrant.
    async fn request_leader(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value> {
        let leader = self.leader().context("find the leader")?;
        let client = http::client(timing::REST).context("build the HTTP client")?;
        let mut request = client.request(method, format!("http://{}:6333{path}", leader.address));
        if let Some(body) = &body {
            request = request.json(body);
        }
        let result = http::result(request, &leader.api_key).await;
        result.with_context(|| format!("request {path}"))
    }
}

fn list<'a>(of: &'a Value, name: &str) -> &'a [Value] {
    let list = of.get(name).and_then(Value::as_array);
    list.map_or(&[], Vec::as_slice)
}
