//! Compares the schema that a node reports with the model's.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::histories::model::request::VectorConfig;
use crate::histories::model::schema::Schema;
use crate::histories::wire::rest;
use crate::observe::copies::Collection;

/// The definitions of collections, vectors, indexes, shard keys and aliases, by a description such as `index n of c`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Objects(BTreeMap<String, Value>);

impl Objects {
    /// Adds the `result` of `GET /collections/NAME`.
    pub(super) fn add_collection(&mut self, name: &str, info: &Value, shards: &Collection) {
        let fields = |path| {
            let fields = info.pointer(path).and_then(Value::as_object);
            fields.cloned().unwrap_or_default()
        };
        let mut dense = fields("/config/params/vectors");
        if dense.get("size").is_some_and(Value::is_number) {
            dense = Map::from_iter([(String::new(), dense.into())]);
        }
        for (kind, vectors) in [
            ("dense", dense),
            ("sparse", fields("/config/params/sparse_vectors")),
        ] {
            for (vector, config) in vectors {
                self.0
                    .insert(format!("{kind} vector {vector} of {name}"), config);
            }
        }
        for (key, index) in fields("/payload_schema") {
            let index = json!({"kind": index.get("data_type"), "params": index.get("params")});
            self.0.insert(format!("index {key} of {name}"), index);
        }
        let mut counts = BTreeMap::new();
        for shard in shards.shards.keys() {
            *counts.entry(shards.keys.get(shard)).or_insert(0) += 1;
        }
        for (key, count) in counts {
            self.0.insert(shards_of(name, key), json!(count));
        }
        let mut params = fields("/config/params");
        params.retain(|name, _| !name.ends_with("vectors"));
        // The settings get the names that they have in requests.
        let mut config = fields("/config");
        let optimizers = config.remove("optimizer_config").unwrap_or_default();
        config.insert("optimizers_config".into(), optimizers);
        config.insert("params".into(), params.into());
        // Empty metadata is reported as absent if the answer has passed through another node.
        config.insert("metadata".into(), fields("/config/metadata").into());
        self.0.insert(format!("collection {name}"), config.into());
    }

    pub(super) fn add_alias(&mut self, alias: &str, collection: &str) {
        self.0.insert(format!("alias {alias}"), json!(collection));
    }

    /// The collection of each alias.
    pub(crate) fn aliases(&self) -> BTreeMap<String, String> {
        let alias = |(name, collection): (&String, &Value)| {
            Some((
                name.strip_prefix("alias ")?.to_owned(),
                collection.as_str()?.to_owned(),
            ))
        };
        self.0.iter().filter_map(alias).collect()
    }

    pub(super) fn texts(&self) -> BTreeMap<String, String> {
        let text = |(name, definition): (&String, &Value)| (name.clone(), definition.to_string());
        self.0.iter().map(text).collect()
    }

    /// Describes the first difference from a schema. Qdrant may report more settings than requests have named.
    pub(super) fn difference(&self, schema: &Schema) -> Option<String> {
        let Self(expected) = Self::of(schema);
        let mut names = expected.keys().chain(self.0.keys());
        names.find_map(|name| match (self.0.get(name), expected.get(name)) {
            (Some(found), Some(expected)) if covers(found, expected) => None,
            (Some(found), Some(expected)) => Some(format!("{name} is {found}, not {expected}")),
            (Some(_), None) => Some(format!("{name} exists")),
            (None, _) => Some(format!("{name} is missing")),
        })
    }

    fn of(schema: &Schema) -> Self {
        let mut objects = Self::default();
        for (alias, collection) in &schema.aliases {
            objects.add_alias(alias, collection);
        }
        for (name, collection) in &schema.collections {
            let mut config = Value::Null;
            for (path, value) in &collection.settings {
                let value = (value != "Disabled").then_some(value);
                set(&mut config, path, json!(value));
            }
            let of_vectors = config.as_object_mut().and_then(|all| all.remove("vectors"));
            for (vector, config) in &collection.vectors {
                let kind = match config {
                    VectorConfig::Dense(_) => "dense",
                    VectorConfig::Sparse { .. } => "sparse",
                };
                let changed = of_vectors.as_ref().and_then(|all| all.get(vector));
                let config = rest::merged(rest::vector_config(config), json!(changed));
                objects
                    .0
                    .insert(format!("{kind} vector {vector} of {name}"), config);
            }
            for (key, index) in &collection.indexes {
                objects
                    .0
                    .insert(format!("index {key} of {name}"), json!(index));
            }
            for (key, count) in &collection.shards {
                objects
                    .0
                    .insert(shards_of(name, key.as_ref()), json!(count));
            }
            objects.0.insert(
                format!("collection {name}"),
                rest::merged(config, json!({})),
            );
        }
        objects
    }
}

fn shards_of(collection: &str, key: Option<&String>) -> String {
    match key {
        None => format!("the number of shards of {collection}"),
        Some(key) => format!("the number of shards of key {key} of {collection}"),
    }
}

/// Sets the value at a path such as `a/b`.
fn set(object: &mut Value, path: &str, value: Value) {
    let (name, inner) = match path.split_once('/') {
        None => (path, value),
        Some((name, rest)) => {
            let mut inner = object.get(name).cloned().unwrap_or_default();
            set(&mut inner, rest, value);
            (name, inner)
        }
    };
    *object = rest::merged(object.take(), json!({name: inner}));
}

/// Whether a value has every expected field. A null expects that the field is absent.
fn covers(found: &Value, expected: &Value) -> bool {
    match expected {
        Value::Object(fields) => (fields.iter())
            .all(|(name, field)| covers(found.get(name).unwrap_or(&Value::Null), field)),
        _ => found == expected,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histories::check::layout::tests::collection as shards;
    use crate::histories::model::request::Change;
    use crate::histories::model::tests::{collection, create};

    fn difference(change: impl Fn(&mut Value)) -> Option<String> {
        let settings = json!({"hnsw_config": {"m": 4}, "vectors": {"v": {"on_disk": true}}});
        let settings = collection(Change::Settings(settings.as_object()?.clone()));
        let schema = Schema::default().after(&create("c"))?;
        let vector = json!({"size": 1, "distance": "Dot", "on_disk": true});
        let mut info = json!({"config": {
            "params": {"vectors": {"v": vector}},
            "hnsw_config": {"m": 4, "ef_construct": 100},
        }});
        change(&mut info);
        let mut objects = Objects::default();
        objects.add_collection("c", &info, &shards(&["Active"]));
        objects.difference(&schema.after(&settings)?)
    }

    #[test]
    fn each_kind_of_difference_is_named() {
        assert_eq!(difference(|_| {}), None);
        for (path, value, named) in [
            ("config/hnsw_config/m", json!(8), "collection c is {"),
            (
                "config/params/vectors/v/on_disk",
                json!(false),
                "dense vector v of c is {",
            ),
            (
                "config/params/vectors",
                json!({}),
                "dense vector v of c is missing",
            ),
            ("payload_schema/n", json!({}), "index n of c exists"),
        ] {
            let found = difference(|info| set(info, path, value.clone())).unwrap();
            assert!(found.starts_with(named), "{found}");
        }
    }
}
