//! The values in generated points: payload fields of every type, conditions on them, and vectors.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::dice::Dice;
use crate::histories::model::Points;
use crate::histories::model::filter::{Filter, Test};
use crate::histories::model::point::Payload;
use crate::histories::model::request::VectorConfig;
use crate::histories::model::vector::Vector;

/// Each key that can be indexed, and the type of its values.
pub(super) const KEYS: [(&str, &str); 9] = [
    ("k", "keyword"),
    ("n", "integer"),
    ("f", "float"),
    ("b", "bool"),
    ("t", "text"),
    ("g", "geo"),
    ("d", "datetime"),
    ("u", "uuid"),
    ("o.n", "integer"),
];
/// No word contains another, because without an index a text is searched for substrings.
const WORDS: [&str; 5] = ["red", "green", "blue", "black", "white"];
/// The number of indices of sparse vectors.
const SPARSE: u32 = 12;

/// Whether the values of a key have this type.
pub(crate) fn has_kind(key: &str, kind: &str) -> bool {
    KEYS.contains(&(key, kind))
}

/// One of a few values of a type, so that conditions match.
pub(super) fn value(dice: &mut Dice, kind: &str) -> Value {
    let n = dice.number(0..=5);
    match kind {
        "keyword" => json!(format!("k{n}")),
        "float" => json!(n as f64 + 0.5),
        "bool" => json!(n < 3),
        "text" => json!(dice.several(1..=3, |dice| dice.one(WORDS)).join(" ")),
        "geo" => json!({"lat": n as f64 * 10.0 + 0.5, "lon": 20.5}),
        "datetime" => json!(format!("2020-01-0{}T00:00:00.00000000{n}Z", n / 2 + 1)),
        "uuid" => json!(format!("00000000-0000-4000-8000-00000000000{n}")),
        _ => json!(n),
    }
}

/// Some fields, each with a value, a list of values or, if `nulls` is set, null.
pub(super) fn payload(dice: &mut Dice, percent: u32, nulls: bool) -> Payload {
    let mut payload = Payload::new();
    for (key, kind) in KEYS {
        if !dice.percent(percent) {
            continue;
        }
        let one = |dice: &mut Dice| match nulls && dice.percent(10) {
            true => Value::Null,
            false => value(dice, kind),
        };
        let field = match dice.percent(15) {
            true => dice.several(0..=3, one).into(),
            false => one(dice),
        };
        match key.split_once('.') {
            Some((outer, inner)) => payload.insert(outer.into(), json!({inner: field})),
            None => payload.insert(key.into(), field),
        };
    }
    // A payload that takes several blocks of storage.
    if dice.percent(percent / 10) {
        let digits = dice.several(10..=200, |dice| format!("{:x}", dice.number(0..=u64::MAX)));
        payload.insert("x".into(), digits.concat().into());
    }
    payload
}

/// A condition on a key with values of this type.
pub(super) fn condition(dice: &mut Dice, key: &str, kind: &str) -> Filter {
    let (one, from) = (value(dice, kind), dice.number(0..=5) as f64);
    let values = dice.several(1..=3, |dice| value(dice, kind));
    let test = match (kind, dice.below(8)) {
        (_, 0) => return Filter::IsEmpty(key.into()),
        (_, 1) => return Filter::IsNull(key.into()),
        ("integer", 2 | 3) | ("float", _) => Test::Between(from, from + 2.0),
        ("keyword" | "integer" | "uuid", 4) => Test::OneOf(values),
        ("keyword" | "integer" | "uuid", 5) => Test::Except(values),
        ("text", _) => Test::Word(dice.one(WORDS).into()),
        ("geo", _) => Test::NorthOf(from * 10.0),
        ("datetime", _) => Test::Since(one.as_str().unwrap_or_default().into()),
        _ => Test::Is(one),
    };
    Filter::Key(key.into(), test)
}

/// Conditions that test an index. They vary with the points, but are the same for the same points.
pub(crate) fn probes(key: &str, points: &Points) -> Vec<Filter> {
    let mut dice = Dice::new(points.keys().sum());
    let kind = KEYS.iter().find(|(known, _)| *known == key);
    let kind = kind.map_or("integer", |(_, kind)| kind);
    dice.several(3..=3, |dice| condition(dice, key, kind))
}

/// The numbers are small integers, which every datatype stores exactly.
pub(super) fn vector(dice: &mut Dice, config: &VectorConfig) -> Vector {
    let row = |dice: &mut Dice, size: usize| {
        dice.several(size as u64..=size as u64, |dice| dice.number(1..=9) as f32)
    };
    match config {
        VectorConfig::Dense(dense) if dense.multi && dice.percent(90) => {
            Vector::Multi(dice.several(1..=3, |dice| row(dice, dense.size)))
        }
        VectorConfig::Dense(dense) => Vector::Dense(row(dice, dense.size)),
        VectorConfig::Sparse { .. } => {
            let indices = dice.several(1..=4, |dice| dice.below(SPARSE as usize) as u32);
            let indices = Vec::from_iter(BTreeSet::from_iter(indices));
            let values = row(dice, indices.len());
            Vector::Sparse { indices, values }
        }
    }
}

/// A query that every generated vector has a score for.
pub(crate) fn query(config: &VectorConfig) -> Vector {
    let row = |size: usize| (0..size).map(|at| (at % 3 + 1) as f32).collect();
    match config {
        VectorConfig::Dense(dense) if dense.multi => Vector::Multi(vec![row(dense.size)]),
        VectorConfig::Dense(dense) => Vector::Dense(row(dense.size)),
        VectorConfig::Sparse { .. } => Vector::Sparse {
            indices: (0..SPARSE).collect(),
            values: row(SPARSE as usize),
        },
    }
}
