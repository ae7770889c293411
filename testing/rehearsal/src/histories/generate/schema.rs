//! Generates collections, settings, indexes and aliases. There are few names, so each is deleted and used again.

use serde_json::{Value, json};

use super::dice::Dice;
use super::fields;
use crate::histories::model::request::{
    AliasAction, Datatype, Dense, Distance, Index, NewCollection, Settings, VectorConfig,
};
use crate::histories::model::schema::{Collection, Schema};

pub(crate) const COLLECTIONS: [&str; 2] = ["a", "b"];
const ALIASES: [&str; 2] = ["x", "y"];
pub(super) const SHARD_KEYS: [&str; 3] = ["k1", "k2", "k3"];
/// The first one is the unnamed vector.
pub(super) const VECTORS: [&str; 4] = ["", "u", "v", "w"];

pub(super) fn vector_config(dice: &mut Dice, name: &str) -> VectorConfig {
    if !name.is_empty() && dice.percent(30) {
        return VectorConfig::Sparse {
            idf: dice.percent(25),
        };
    }
    let multi = dice.percent(25);
    let distance = match multi {
        true => dice.one([Distance::Dot, Distance::Cosine]),
        false => dice.one([
            Distance::Dot,
            Distance::Cosine,
            Distance::Euclid,
            Distance::Manhattan,
        ]),
    };
    let datatype = match dice.below(5) {
        0 => Datatype::Float16,
        // Bytes cannot hold a normalized vector.
        1 if distance != Distance::Cosine => Datatype::Uint8,
        _ => Datatype::Float32,
    };
    let size = dice.one([4, 8, 16]);
    VectorConfig::Dense(Dense {
        size,
        distance,
        datatype,
        multi,
    })
}

pub(super) fn collection(dice: &mut Dice) -> NewCollection {
    let mut names = Vec::from(VECTORS);
    match dice.percent(25) {
        true => names.truncate(1),
        false => names.retain(|name| dice.percent(if name.is_empty() { 15 } else { 60 })),
    }
    let mut settings = vec![
        ("optimizers_config", optimizers(dice)),
        ("hnsw_config", hnsw(dice)),
        ("wal_config", json!({"wal_capacity_mb": 1})),
    ];
    settings.extend(
        dice.percent(20)
            .then(|| ("quantization_config", quantization(dice))),
    );
    NewCollection {
        vectors: (names
            .into_iter()
            .map(|name| (name.into(), vector_config(dice, name))))
        .collect(),
        shards: dice.one([1, 1, 2]),
        custom_sharding: dice.percent(30),
        settings: settings
            .into_iter()
            .map(|(name, value)| (name.into(), value))
            .collect(),
    }
}

/// Thresholds so low that a few writes start an optimization.
fn optimizers(dice: &mut Dice) -> Value {
    json!({
        "indexing_threshold": dice.one([1, 1, 1, 2, 10_000]),
        "default_segment_number": dice.number(1..=2),
        "deleted_threshold": 0.1,
        "vacuum_min_vector_number": 100,
        "flush_interval_sec": dice.one([1, 1, 5]),
    })
}

fn hnsw(dice: &mut Dice) -> Value {
    json!({"m": dice.one([0, 4, 8]), "ef_construct": 16, "full_scan_threshold": 10, "max_indexing_threads": 1})
}

fn quantization(dice: &mut Dice) -> Value {
    dice.one([json!({"scalar": {"type": "int8"}}), json!({"binary": {}})])
}

pub(super) fn settings(dice: &mut Dice, collection: &Collection, careless: bool) -> Settings {
    let dense = collection.vectors.iter();
    let dense = dense.filter(|(_, config)| matches!(config, VectorConfig::Dense(_)));
    let vector = match careless {
        true => Some(dice.one(VECTORS)),
        false => dice.any(dense).map(|(name, _)| name.as_str()),
    };
    let of_vector =
        |dice: &mut Dice, name: &str| ("vectors", json!({name: {"on_disk": dice.percent(50)}}));
    let mut settings = dice.several(1..=2, |dice| match (dice.below(8), vector) {
        (0, _) => ("optimizers_config", optimizers(dice)),
        (1, _) => ("quantization_config", quantization(dice)),
        (2, _) => ("quantization_config", json!("Disabled")),
        (3, _) => ("params", json!({"on_disk_payload": dice.percent(50)})),
        (4, _) => (
            "metadata",
            json!({dice.one(["p", "q"]): dice.number(0..=99)}),
        ),
        (5, _) => (
            "strict_mode_config",
            json!({"enabled": false, "max_timeout": dice.number(1..=99)}),
        ),
        (6, Some(name)) => of_vector(dice, name),
        _ => ("hnsw_config", hnsw(dice)),
    });
    settings.extend(
        vector
            .filter(|_| careless)
            .map(|name| of_vector(dice, name)),
    );
    settings
        .into_iter()
        .map(|(name, value)| (name.into(), value))
        .collect()
}

/// An index, sometimes of another type than the key's values.
pub(super) fn index(dice: &mut Dice) -> (String, Index) {
    let (key, mut kind) = dice.one(fields::KEYS);
    // A range uses an integer index also for fractions, which docs/development/upstream.md lists as a known fault.
    if dice.percent(10) && kind != "float" {
        kind = dice.one(["keyword", "integer"]);
    }
    let params = match (kind, dice.below(6)) {
        (_, 0) => json!({"on_disk": true}),
        ("keyword" | "uuid", 1) => json!({"is_tenant": true}),
        ("integer", 1) => json!({"lookup": true, "range": false}),
        ("integer", 2) => json!({"lookup": false, "range": true}),
        ("text", 1) => json!({"phrase_matching": true}),
        _ => Value::Null,
    };
    let params = params.as_object().cloned().unwrap_or_default();
    (
        key.into(),
        Index {
            kind: kind.into(),
            params,
        },
    )
}

pub(super) fn aliases(
    dice: &mut Dice,
    schema: &Schema,
    prefix: &str,
    careless: bool,
) -> Vec<AliasAction> {
    dice.several(1..=2, |dice| {
        let [alias, other, any] =
            [ALIASES, ALIASES, COLLECTIONS].map(|names| format!("{prefix}{}", dice.one(names)));
        let existing = dice.any(schema.collections.keys()).filter(|_| !careless);
        match dice.below(4) {
            0 => AliasAction::Delete(alias),
            1 if careless || schema.aliases.contains_key(&alias) => {
                AliasAction::Rename { alias, to: other }
            }
            _ => AliasAction::Create {
                alias,
                collection: existing.cloned().unwrap_or(any),
            },
        }
    })
}
