//! Turns a collection's description into the requests that recreate it, and sends them.
//!
//! Qdrant's output format differs from its input format: `params` moves to the top level, the optimizer section has
//! another name and needs "auto" instead of null, and read fan-out can only be set by a later update
//! (lib/storage/src/content_manager/collection_meta_ops.rs:112-204, lib/collection/src/operations/types.rs:171-185,
//! lib/collection/src/config.rs:88-142, lib/collection/src/operations/config_diff.rs). Settings of newer releases are
//! sent under their own names. Qdrant silently ignores those that it does not know; see [`Recreation::newer_settings`].

use http::Method;
use serde_json::{Map, Value, json};

use crate::request::Request;
use crate::shards::waiting;
use crate::{Client, Description, Error};

/// Parameters that the create request accepts under the same name.
const PARAMS: [&str; 8] = [
    "vectors",
    "sparse_vectors",
    "shard_number",
    "sharding_method",
    "replication_factor",
    "write_consistency_factor",
    "on_disk_payload",
    "payload",
];
/// Parameters that can only be set by updating an existing collection.
const UPDATE_ONLY_PARAMS: [&str; 2] = ["read_fan_out_factor", "read_fan_out_delay_ms"];
/// Sections that the create request accepts under the same name.
const SECTIONS: [&str; 5] = [
    "hnsw_config",
    "wal_config",
    "quantization_config",
    "strict_mode_config",
    "metadata",
];
/// The other fields of a configuration, which the create request does not accept as they are.
const CONVERTED: [&str; 3] = ["params", "uuid", "optimizer_config"];

/// A rate limit, in requests per minute, that is never reached.
const UNLIMITED: u32 = 1_000_000_000;

/// The request bodies that recreate a described collection, except for its indexes and shard keys.
///
/// Settings that the description leaves unset take the defaults of the nodes that create the collection.
#[derive(Debug, Clone, PartialEq)]
pub struct Recreation {
    /// The body of `PUT /collections/{c}`. Callers may modify it, for example to change the replication factor.
    pub create: Value,
    /// The body of the following `PATCH /collections/{c}`, if one is needed.
    pub change: Option<Value>,
    /// The collection's strict mode, if any. The collection is created with these limits lifted, because they would
    /// also block restoring and verifying its data; see [`Client::limit_collection`].
    pub limits: Option<Value>,
}

/// Why a description cannot be turned into a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CannotRecreate {
    /// The description has a parameter and a section with the same name, which one create request cannot hold.
    #[error("cannot recreate the collection: unsupported settings {}", fields.join(", "))]
    Unknown {
        /// The paths of the unsupported settings, relative to `config`.
        fields: Vec<String>,
    },
    /// A required setting is missing or has an unexpected type.
    #[error("cannot recreate the collection: {field} is missing or invalid in its description")]
    Unusable {
        /// The path of the setting, relative to `config`.
        field: String,
    },
}

impl Recreation {
    /// Builds the requests from `config`, as returned by `GET /collections/{c}` or by telemetry.
    ///
    /// # Errors
    /// [`CannotRecreate`].
    pub fn of(config: &Value) -> Result<Self, CannotRecreate> {
        let config = object(Some(config), "config")?;
        let params = object(config.get("params"), "params")?;
        let mut create = Map::new();
        let mut change = Map::new();
        let mut unknown = Vec::new();
        for (name, value) in non_null(params) {
            // A newer parameter goes into both requests, because either may be the only one that accepts it.
            if !UPDATE_ONLY_PARAMS.contains(&name.as_str()) {
                create.insert(name.clone(), value.clone());
            }
            if !PARAMS.contains(&name.as_str()) {
                change.insert(name.clone(), value.clone());
            }
        }
        for (name, value) in non_null(config) {
            match name.as_str() {
                // Qdrant generates a new UUID for every collection.
                "params" | "uuid" => {}
                "optimizer_config" => {
                    let optimizers = optimizers(object(Some(value), name)?);
                    create.insert("optimizers_config".into(), optimizers);
                }
                name if SECTIONS.contains(&name) => {
                    let section = object(Some(value), name)?;
                    create.insert(name.into(), Value::Object(section.clone()));
                }
                _ => {
                    if create.insert(name.clone(), value.clone()).is_some() {
                        unknown.push(name.clone());
                    }
                }
            }
        }
        if !unknown.is_empty() {
            return Err(CannotRecreate::Unknown { fields: unknown });
        }
        for needed in ["shard_number", "replication_factor"] {
            if !create.get(needed).is_some_and(Value::is_u64) {
                let field = format!("params.{needed}");
                return Err(CannotRecreate::Unusable { field });
            }
        }
        object(create.get("vectors"), "params.vectors")?;
        let limits = create.get("strict_mode_config").cloned();
        if let Some(lifted) = create.get_mut("strict_mode_config") {
            lift(lifted);
        }
        Ok(Self {
            create: Value::Object(create),
            change: (!change.is_empty()).then(|| json!({"params": change})),
            limits,
        })
    }

    /// Returns JSON pointers to the parameters and sections of `config` that Qdrant 1.19.0 does not have. Compare them
    /// with the created collection to find out whether Qdrant accepted them.
    #[must_use]
    pub fn newer_settings(config: &Value) -> Vec<String> {
        let mut newer = Vec::new();
        for (parent, known) in [
            (
                "/params",
                [PARAMS.as_slice(), UPDATE_ONLY_PARAMS.as_slice()],
            ),
            ("", [SECTIONS.as_slice(), CONVERTED.as_slice()]),
        ] {
            let fields = config.pointer(parent).and_then(Value::as_object);
            for (name, _) in fields.into_iter().flat_map(non_null) {
                if !known.iter().any(|names| names.contains(&name.as_str())) {
                    newer.push(format!("{parent}/{name}"));
                }
            }
        }
        newer
    }
}

impl Description {
    /// Returns the requests that recreate this collection, without its indexes.
    ///
    /// # Errors
    /// [`CannotRecreate`].
    pub fn recreation(&self) -> Result<Recreation, CannotRecreate> {
        Recreation::of(&self.config)
    }
}

/// Disables strict mode and raises its rate limits, which Qdrant enforces even when strict mode is disabled.
fn lift(limits: &mut Value) {
    for (name, lifted) in [
        ("enabled", json!(false)),
        ("read_rate_limit", json!(UNLIMITED)),
        ("write_rate_limit", json!(UNLIMITED)),
    ] {
        if let Some(limit) = limits.get_mut(name).filter(|limit| !limit.is_null()) {
            *limit = lifted;
        }
    }
}

/// Qdrant reports an unlimited thread count as null, but on creation null means the node's default.
fn optimizers(printed: &Map<String, Value>) -> Value {
    let mut taken: Map<String, Value> = non_null(printed)
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    taken
        .entry("max_optimization_threads")
        .or_insert_with(|| json!("auto"));
    Value::Object(taken)
}

/// Returns the fields that are not null. Qdrant uses null for settings that are unset.
fn non_null(fields: &Map<String, Value>) -> impl Iterator<Item = (&String, &Value)> {
    fields.iter().filter(|(_, value)| !value.is_null())
}

fn object<'a>(
    value: Option<&'a Value>,
    field: &str,
) -> Result<&'a Map<String, Value>, CannotRecreate> {
    let field = || CannotRecreate::Unusable {
        field: field.to_owned(),
    };
    value.and_then(Value::as_object).ok_or_else(field)
}

/// With this header, a Qdrant with the patch `request-limits` accepts settings beyond its limits. Others ignore it.
pub(crate) const RESTORE: &str = "x-restore";

impl Client {
    /// Creates `collection` from a [`Recreation`]. Qdrant waits up to `timeout_secs` for all replicas to become active,
    /// and reports success even if they have not.
    ///
    /// # Errors
    /// [`Error`]; 409 if it already exists, 400 if an alias has the name, 500 without a quorum. If the follow-up
    /// `PATCH` fails, the collection exists without those settings.
    pub async fn create_collection_from(
        &self,
        collection: &str,
        with: &Recreation,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        let create = Request::new(Method::PUT, &["collections", collection]).json(&with.create);
        self.create_and_change(create, collection, with, timeout_secs)
            .await
    }

    /// The same on chosen peers (patch `cluster-snapshots`). `placement` has those of each shard, in the order of the
    /// shards' ids. The collection must have no shard keys.
    ///
    /// # Errors
    /// As [`Client::create_collection_from`]; 404 without the patch.
    pub async fn create_placed_collection_from(
        &self,
        collection: &str,
        with: &Recreation,
        placement: &[Vec<u64>],
        timeout_secs: u64,
    ) -> Result<(), Error> {
        let body = json!({"collection": with.create, "placement": placement});
        let create = Request::new(Method::PUT, &["collections", collection, "placed"]).json(&body);
        self.create_and_change(create, collection, with, timeout_secs)
            .await
    }

    async fn create_and_change(
        &self,
        create: Request,
        collection: &str,
        with: &Recreation,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        let segments = ["collections", collection];
        self.ask_done(waiting(create.flag(RESTORE), timeout_secs))
            .await?;
        let Some(change) = &with.change else {
            return Ok(());
        };
        let change = Request::new(Method::PATCH, &segments).json(change);
        self.ask_done(waiting(change.flag(RESTORE), timeout_secs))
            .await
    }

    /// Starts the optimizers of every replica. Qdrant leaves a recovered shard unindexed until its next write.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such collection, 500 without a quorum.
    pub async fn start_optimizers(&self, collection: &str, timeout_secs: u64) -> Result<(), Error> {
        let request = Request::new(Method::PATCH, &["collections", collection]);
        let request = request.json(&json!({"optimizers_config": {}}));
        self.ask_done(waiting(request.flag(RESTORE), timeout_secs))
            .await
    }

    /// Re-applies the collection's strict mode, as the last step of recreating it.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such collection, 500 without a quorum.
    pub async fn limit_collection(
        &self,
        collection: &str,
        with: &Recreation,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        let Some(limits) = &with.limits else {
            return Ok(());
        };
        let limits = json!({ "strict_mode_config": limits });
        let request = Request::new(Method::PATCH, &["collections", collection]).json(&limits);
        self.ask_done(waiting(request, timeout_secs)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Qdrant 1.19.0's output for a collection with settings in every section.
    fn printed() -> Value {
        serde_json::from_str(include_str!("../tests/golden/config.json")).unwrap()
    }

    #[test]
    fn every_reported_setting_is_recreated() {
        let wanted: Value =
            serde_json::from_str(include_str!("../tests/golden/recreation.json")).unwrap();
        let made = Recreation::of(&printed()).unwrap();
        assert_eq!(made.create, wanted["create"]);
        assert_eq!(made.change.as_ref(), wanted.get("change"));
        assert_eq!(made.limits.as_ref(), printed().get("strict_mode_config"));
    }

    #[test]
    fn limits_are_lifted_until_the_end() {
        let mut config = printed();
        let limits = json!({"enabled": true, "read_rate_limit": 2, "write_rate_limit": null, "max_timeout": 10});
        config["strict_mode_config"] = limits.clone();
        let made = Recreation::of(&config).unwrap();
        let lifted = json!({"enabled": false, "read_rate_limit": UNLIMITED, "write_rate_limit": null, "max_timeout": 10});
        assert_eq!(made.create["strict_mode_config"], lifted);
        assert_eq!(made.limits, Some(limits));
    }

    #[test]
    fn unset_settings_stay_unset() {
        let config = json!({
            "params": {
                "vectors": {}, "shard_number": 1, "replication_factor": 1,
                "write_consistency_factor": 1, "on_disk_payload": true,
            },
            "optimizer_config": {"max_segment_size": null, "max_optimization_threads": null},
            "wal_config": null,
            "quantization_config": null,
            "uuid": "9a8a4b0e-7a3c-4f5e-9d5b-0d2f6c1f7a11",
        });
        let made = Recreation::of(&config).unwrap();
        assert_eq!(
            made.create,
            json!({
                "vectors": {}, "shard_number": 1, "replication_factor": 1,
                "write_consistency_factor": 1, "on_disk_payload": true,
                "optimizers_config": {"max_optimization_threads": "auto"},
            })
        );
        assert_eq!((made.change, made.limits), (None, None));
    }

    #[test]
    fn settings_of_newer_releases_are_recreated() {
        let mut config = printed();
        assert!(Recreation::newer_settings(&config).is_empty());
        // These fields and values are from the models of qdrant-client 1.21.0.
        let tracker = json!({"memory": "cold"});
        let vectors = json!({"size": 4, "distance": "Dot", "datatype": "turbo8"});
        config["params"]["id_tracker"] = tracker.clone();
        config["params"]["vectors"] = vectors.clone();
        config["rescoring_strategy"] = json!("by_segment");
        config["hnsw_config"]["indexing_effort"] = json!("xhigh");
        config["strict_mode_config"]["require_tenant_filter"] = json!(true);
        config["later"] = Value::Null;
        let made = Recreation::of(&config).unwrap();
        assert_eq!(made.create["id_tracker"], tracker);
        assert_eq!(made.create["vectors"], vectors);
        assert_eq!(made.create["rescoring_strategy"], "by_segment");
        assert_eq!(made.create["hnsw_config"]["indexing_effort"], "xhigh");
        assert_eq!(made.create.get("later"), None);
        assert_eq!(made.change.unwrap()["params"]["id_tracker"], tracker);
        assert_eq!(made.limits.unwrap()["require_tenant_filter"], true);
        assert_eq!(
            Recreation::newer_settings(&config),
            ["/params/id_tracker", "/rescoring_strategy"]
        );
    }

    #[test]
    fn a_section_does_not_replace_a_parameter_of_the_same_name() {
        let mut config = printed();
        config["params"]["sparkle"] = json!(3);
        config["sparkle"] = json!(4);
        assert_eq!(
            Recreation::of(&config).unwrap_err().to_string(),
            "cannot recreate the collection: unsupported settings sparkle"
        );
    }

    #[test]
    fn an_invalid_required_setting_is_rejected() {
        for (path, field) in [
            ("/params", "params"),
            ("/params/vectors", "params.vectors"),
            ("/params/shard_number", "params.shard_number"),
            ("/params/replication_factor", "params.replication_factor"),
            ("/hnsw_config", "hnsw_config"),
        ] {
            let mut config = printed();
            *config.pointer_mut(path).unwrap() = json!(-7);
            let refused = Recreation::of(&config).unwrap_err();
            let field = field.to_owned();
            assert_eq!(refused, CannotRecreate::Unusable { field });
        }
        assert!(Recreation::of(&json!([])).is_err());
    }
}
