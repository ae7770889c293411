//! Describes a collection completely enough to recreate it: its configuration, payload indexes and shard keys.
//! `recreate.rs` turns a description back into requests.
//!
//! Upstream: lib/collection/src/operations/types.rs:171-260, lib/segment/src/types.rs:454-477,
//! lib/segment/src/data_types/index.rs, src/common/update.rs:305-310,917-974.

use std::collections::BTreeMap;
use std::fmt;

use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::request::Request;
use crate::shards::waiting;
use crate::{Client, CollectionParams, Error, UpdateResult};

/// A collection's definition, without its data. Collections with equal descriptions store points in the same way.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(try_from = "RawDescription")]
pub struct Description {
    /// The `config` object exactly as Qdrant returns it.
    pub config: Value,
    /// The fields of `config` that this project uses.
    pub params: CollectionParams,
    /// The payload indexes by field path, in Qdrant's path syntax.
    pub indexes: BTreeMap<String, PayloadIndex>,
}

/// The definition of a payload index.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PayloadIndex {
    /// The index type, such as `keyword`.
    pub data_type: String,
    /// The index parameters, including the type; `None` if the index was created from the type alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub params: Option<Value>,
}

/// The key of a group of shards, with custom sharding.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ShardKey {
    /// An integer key.
    Number(u64),
    /// A string key.
    Keyword(String),
}

impl PayloadIndex {
    /// Returns the `field_schema` with which [`Client::create_index`] creates an identical index.
    #[must_use]
    pub fn schema(&self) -> Value {
        let by_type = || Value::String(self.data_type.clone());
        self.params.clone().unwrap_or_else(by_type)
    }
}

impl Description {
    /// Returns the paths at which the two descriptions differ, such as `config.hnsw_config.m`.
    ///
    /// Qdrant silently ignores unknown fields when it creates a collection, so check a recreated collection with this.
    /// A null field equals a missing one. Floats are compared as `f32`, because a description that came from another
    /// node has passed through that type (lib/api/src/grpc/conversions.rs, `search_max_oversampling`).
    #[must_use]
    pub fn differences(&self, other: &Self) -> Vec<String> {
        let indexes = |of: &Self| {
            let schema = |(field, index): (&String, &PayloadIndex)| (field.clone(), index.schema());
            Value::Object(of.indexes.iter().map(schema).collect())
        };
        let mut found = Vec::new();
        differ("config", &self.config, &other.config, &mut found);
        let (ours, theirs) = (indexes(self), indexes(other));
        differ("payload_schema", &ours, &theirs, &mut found);
        // Every collection gets a new UUID, which telemetry includes in the configuration.
        found.retain(|path| path != "config.uuid");
        found
    }
}

fn differ(path: &str, ours: &Value, theirs: &Value, found: &mut Vec<String>) {
    let same = match (ours, theirs) {
        (Value::Object(a), Value::Object(b)) => {
            let mut names: Vec<&String> = a.keys().chain(b.keys()).collect();
            names.sort_unstable();
            names.dedup();
            for name in names {
                let of = |fields: &serde_json::Map<String, Value>| {
                    fields.get(name).cloned().unwrap_or_default()
                };
                differ(&format!("{path}.{name}"), &of(a), &of(b), found);
            }
            true
        }
        (Value::Number(a), Value::Number(b)) => {
            let narrow = |number: &serde_json::Number| number.as_f64().map(|wide| wide as f32);
            a == b || (a.is_f64() || b.is_f64()) && narrow(a) == narrow(b)
        }
        _ => ours == theirs,
    };
    if !same {
        found.push(path.to_owned());
    }
}

impl fmt::Display for ShardKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Keyword(word) => write!(f, "{word:?}"),
        }
    }
}

impl Client {
    /// `GET /collections/{c}`: the definition of `collection`.
    ///
    /// The node queries one replica of each shard, local ones first, and each dead replica adds a delay, so use a
    /// timeout. An index that is still being built may be missing; it is listed once any segment has it. Telemetry is
    /// no alternative: level 2 has only the configuration, and level 4 lists indexes per segment and only for local
    /// shards, which costs more than this call on a healthy cluster.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such collection, 500 when a shard has no reachable replica.
    pub async fn describe_collection(&self, collection: &str) -> Result<Description, Error> {
        self.ask(Request::new(Method::GET, &["collections", collection]))
            .await
    }

    /// `GET /collections/{c}/shards`: the shard keys of a collection with custom sharding, in no particular order, from
    /// the node's local state. Returns `None` with automatic sharding.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such collection.
    pub async fn shard_keys(&self, collection: &str) -> Result<Option<Vec<ShardKey>>, Error> {
        let segments = ["collections", collection, "shards"];
        let listing: Keys = self.ask(Request::new(Method::GET, &segments)).await?;
        let keys = listing.shard_keys;
        Ok(keys.map(|keys| keys.into_iter().map(|named| named.key).collect()))
    }

    /// `PUT /collections/{c}/index`: creates a payload index, replacing one of a different kind on the same field.
    /// `schema` comes from [`PayloadIndex::schema`]. With `wait`, the call returns once every writable replica has
    /// built the index. That is slow for a large collection, so create indexes before loading points.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such collection, 400 for an invalid schema or path, 500 without a quorum.
    pub async fn create_index(
        &self,
        collection: &str,
        field: &str,
        schema: &Value,
        wait: bool,
        timeout_secs: u64,
    ) -> Result<UpdateResult, Error> {
        let body = json!({"field_name": field, "field_schema": schema});
        let request = Request::new(Method::PUT, &["collections", collection, "index"]);
        let request = request.query("wait", wait).json(&body);
        self.ask(waiting(request, timeout_secs)).await
    }
}

#[derive(Deserialize)]
struct RawDescription {
    config: Value,
    payload_schema: BTreeMap<String, PayloadIndex>,
}

#[derive(Deserialize)]
struct Keys {
    /// Qdrant omits this field for a collection with automatic sharding.
    #[serde(default)]
    shard_keys: Option<Vec<Key>>,
}

#[derive(Deserialize)]
struct Key {
    key: ShardKey,
}

impl TryFrom<RawDescription> for Description {
    type Error = serde_json::Error;

    fn try_from(raw: RawDescription) -> Result<Self, Self::Error> {
        let params = raw.config.get("params").unwrap_or(&Value::Null);
        Ok(Self {
            params: CollectionParams::deserialize(params)?,
            config: raw.config,
            indexes: raw.payload_schema,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(config: &Value, schema: &Value) -> Description {
        serde_json::from_value(json!({"config": config, "payload_schema": schema})).unwrap()
    }

    fn params() -> Value {
        json!({"shard_number": 1, "replication_factor": 1, "write_consistency_factor": 1})
    }

    #[test]
    fn an_index_schema_is_derived_from_its_description() {
        let integer = json!({"type": "integer", "lookup": true, "range": null});
        let schema = json!({
            "a": {"data_type": "keyword", "points": 3},
            "b.c[]": {"data_type": "integer", "params": integer, "points": 0},
        });
        let indexes = described(&json!({"params": params()}), &schema).indexes;
        assert_eq!(indexes["a"].schema(), json!("keyword"));
        assert_eq!(indexes["b.c[]"].schema(), integer);
    }

    #[test]
    fn index_parameters_of_newer_releases_survive_a_backup() {
        let text = json!({
            "type": "text", "tokenizer": "code", "nested": "offers", "scoring": {"type": "bm25"},
        });
        let schema = json!({"offers[].title": {"data_type": "text", "params": text, "points": 1}});
        let indexes = described(&json!({"params": params()}), &schema).indexes;
        let recorded = serde_json::to_value(&indexes["offers[].title"]).unwrap();
        let read: PayloadIndex = serde_json::from_value(recorded).unwrap();
        assert_eq!(read.schema(), text);
    }

    #[test]
    fn an_incomplete_description_is_rejected() {
        for body in [
            json!({"config": {"params": params()}}),
            json!({"payload_schema": {}}),
            json!({"config": {}, "payload_schema": {}}),
            json!({"config": {"params": params()}, "payload_schema": {"a": {"points": 1}}}),
        ] {
            let read = serde_json::from_value::<Description>(body.clone());
            assert!(read.is_err(), "{body}");
        }
    }

    #[test]
    fn differences_are_named() {
        let one = json!({
            "params": params(), "uuid": "x", "quantization_config": null,
            "strict_mode_config": {"search_max_oversampling": 2.1},
        });
        let mut other = json!({
            "params": params(), "uuid": "y",
            "strict_mode_config": {"search_max_oversampling": f64::from(2.1_f32)},
        });
        let shown = json!({"a": {"data_type": "keyword", "points": 3}});
        let none = json!({});
        assert!(
            described(&one, &none)
                .differences(&described(&other, &none))
                .is_empty()
        );
        other["params"]["shard_number"] = 2.into();
        other["metadata"] = json!({"k": 1});
        assert_eq!(
            described(&one, &shown).differences(&described(&other, &none)),
            [
                "config.metadata",
                "config.params.shard_number",
                "payload_schema.a"
            ]
        );
    }
}
