//! The gRPC form of a request: a method, and a message in protobuf's JSON form, where a null is an absent field.

use anyhow::{Result, bail};
use serde_json::{Map, Value, json};

use super::rest::{self, merged};
use crate::histories::model::filter::{Filter, Test};
use crate::histories::model::point::{Id, Payload, Point, Vectors};
use crate::histories::model::request::{
    Change, Datatype, Dense, Edit, Index, Keys, NewCollection, Request, Selector, Settings,
    VectorConfig, Write, Writes,
};
use crate::histories::model::vector::Vector;
use crate::histories::step::Via;

pub(crate) fn encode(request: &Request, via: &Via) -> Result<(&'static str, Value)> {
    let (name, (method, message)) = match request {
        Request::CreateCollection(name, new) => (name, ("Collections/Create", create(new))),
        Request::DeleteCollection(name) => (name, ("Collections/Delete", json!({}))),
        Request::Aliases(actions) => {
            return Ok(("Collections/UpdateAliases", rest::aliases(actions)));
        }
        Request::Change(name, changed) => (name, change(changed, via)?),
    };
    Ok((method, merged(message, json!({"collection_name": name}))))
}

fn change(change: &Change, via: &Via) -> Result<(&'static str, Value)> {
    Ok(match change {
        Change::Settings(changed) => ("Collections/Update", settings(changed)),
        Change::CreateIndex(key, index) => ("Points/CreateFieldIndex", create_index(key, index)),
        Change::DeleteIndex(key) => (
            "Points/DeleteFieldIndex",
            json!({"field_name": key, "wait": true}),
        ),
        Change::CreateVector(name, config) => {
            let kind = match config {
                VectorConfig::Dense(_) => "dense_config",
                VectorConfig::Sparse { .. } => "sparse_config",
            };
            let message = json!({"vector_name": name, kind: vector_config(config), "wait": true});
            ("Points/CreateVectorName", message)
        }
        Change::DeleteVector(name) => (
            "Points/DeleteVectorName",
            json!({"vector_name": name, "wait": true}),
        ),
        Change::CreateKey(key, shards) => {
            let request = json!({"shard_key": {"keyword": key}, "shards_number": shards});
            ("Collections/CreateShardKey", json!({"request": request}))
        }
        Change::DeleteKey(key) => {
            let request = json!({"shard_key": {"keyword": key}});
            ("Collections/DeleteShardKey", json!({"request": request}))
        }
        Change::Promote(_) => bail!("a promotion takes several requests"),
        Change::Points(points) => writes(points, via),
    })
}

fn create(new: &NewCollection) -> Value {
    let (dense, sparse) = rest::dense_and_sparse(new, vector_config);
    let dense = match dense.get("") {
        Some(unnamed) if dense.len() == 1 => json!({"params": unnamed}),
        _ => json!({"params_map": {"map": dense}}),
    };
    let message = json!({
        "vectors_config": dense,
        "sparse_vectors_config": {"map": sparse},
        "shard_number": new.shards,
        "sharding_method": if new.custom_sharding { "Custom" } else { "Auto" },
    });
    merged(message, settings(&new.settings))
}

fn vector_config(config: &VectorConfig) -> Value {
    match *config {
        VectorConfig::Dense(Dense {
            size,
            distance,
            datatype,
            multi,
        }) => json!({
            "size": size,
            "distance": distance,
            "datatype": (datatype != Datatype::Float32).then(|| format!("{datatype:?}")),
            "multivector_config": multi.then(|| json!({"comparator": "MaxSim"})),
        }),
        VectorConfig::Sparse { idf } => json!({"modifier": idf.then_some("Idf")}),
    }
}

fn settings(settings: &Settings) -> Value {
    let field = |(name, value): (&String, &Value)| match (name.as_str(), value) {
        ("vectors", _) => (
            "vectors_config".into(),
            json!({"params_map": {"map": value}}),
        ),
        ("metadata", Value::Object(fields)) => (name.clone(), payload(fields)),
        ("quantization_config", Value::String(_)) => (name.clone(), json!({"disabled": {}})),
        ("quantization_config", _) if value.get("scalar").is_some() => {
            (name.clone(), json!({"scalar": {"type": "Int8"}}))
        }
        _ => (name.clone(), value.clone()),
    };
    settings.iter().map(field).collect::<Map<_, _>>().into()
}

fn create_index(key: &str, Index { kind, params }: &Index) -> Value {
    let tokenizer = (kind == "text").then(|| json!({"tokenizer": "Word"}));
    let all_params = merged(params.clone().into(), tokenizer.unwrap_or_default());
    json!({
        "field_name": key,
        "field_type": format!("FieldType{}", capitalized(kind)),
        "field_index_params": (!params.is_empty()).then(|| json!({format!("{kind}_index_params"): all_params})),
        "wait": true,
    })
}

fn writes(points: &Writes, via: &Via) -> (&'static str, Value) {
    let keys = json!({"shard_key_selector": points.keys.as_ref().map(keys)});
    let (method, message) = match points.writes.as_slice() {
        [one] => (names(one).0, merged(write(one), keys)),
        batch => {
            let operation = |one| json!({names(one).1: merged(write(one), keys.clone())});
            let operations = Vec::from_iter(batch.iter().map(operation));
            ("Points/UpdateBatch", json!({"operations": operations}))
        }
    };
    let ordering = (via.ordering.as_ref()).map(|ordering| json!({"type": capitalized(ordering)}));
    (
        method,
        merged(message, json!({"wait": points.wait, "ordering": ordering})),
    )
}

/// The method of a write, and its name in a batch.
fn names(write: &Write) -> (&'static str, &'static str) {
    match write {
        Write::Upsert { .. } => ("Points/Upsert", "upsert"),
        Write::UpdateVectors { .. } => ("Points/UpdateVectors", "update_vectors"),
        Write::Edit(_, edit) => match edit {
            Edit::Delete => ("Points/Delete", "delete_points"),
            Edit::DeleteVectors(_) => ("Points/DeleteVectors", "delete_vectors"),
            Edit::SetPayload(..) => ("Points/SetPayload", "set_payload"),
            Edit::OverwritePayload(_) => ("Points/OverwritePayload", "overwrite_payload"),
            Edit::DeletePayload(_) => ("Points/DeletePayload", "delete_payload"),
            Edit::ClearPayload => ("Points/ClearPayload", "clear_payload"),
        },
    }
}

fn write(write: &Write) -> Value {
    match write {
        Write::Upsert {
            points,
            mode,
            condition,
        } => {
            let row = |(point_id, point): &(Id, Point)| {
                let (vectors, payload) = (vectors(&point.vectors), payload(&point.payload));
                json!({"id": id(*point_id), "vectors": vectors, "payload": payload})
            };
            json!({
                "points": Vec::from_iter(points.iter().map(row)),
                "update_mode": format!("{mode:?}"),
                "update_filter": condition.as_ref().map(filter),
            })
        }
        Write::UpdateVectors { points, condition } => {
            let row =
                |(point, new): &(Id, Vectors)| json!({"id": id(*point), "vectors": vectors(new)});
            let points = Vec::from_iter(points.iter().map(row));
            json!({"points": points, "update_filter": condition.as_ref().map(filter)})
        }
        Write::Edit(selector, edit) => {
            let selector = match selector {
                Selector::Ids(points) => json!({"points": {"ids": ids(points)}}),
                Selector::Filter(selected) => json!({"filter": filter(selected)}),
            };
            let edit = match edit {
                Edit::Delete | Edit::ClearPayload => return json!({"points": selector}),
                Edit::DeleteVectors(names) => json!({"vectors": {"names": names}}),
                Edit::SetPayload(fields, key) => json!({"payload": payload(fields), "key": key}),
                Edit::OverwritePayload(fields) => json!({"payload": payload(fields)}),
                Edit::DeletePayload(keys) => json!({"keys": keys}),
            };
            merged(json!({"points_selector": selector}), edit)
        }
    }
}

pub(super) fn keys(keys: &Keys) -> Value {
    let key = |key: &String| json!({"keyword": key});
    match keys {
        Keys::One(one) => json!({"shard_keys": [key(one)]}),
        Keys::Each(all) => json!({"shard_keys": Vec::from_iter(all.iter().map(key))}),
        Keys::WithFallback { target, fallback } => {
            json!({"shard_keys": [key(target)], "fallback": key(fallback)})
        }
    }
}

pub(super) fn id(id: Id) -> Value {
    match rest::id(id) {
        Value::String(uuid) => json!({"uuid": uuid}),
        number => json!({"num": number}),
    }
}

fn ids(ids: &[Id]) -> Value {
    ids.iter().copied().map(id).collect()
}

pub(super) fn vector(vector: &Vector) -> Value {
    let dense = |row: &Vec<f32>| json!({"data": row});
    match vector {
        Vector::Dense(row) => json!({"dense": dense(row)}),
        Vector::Multi(rows) => {
            json!({"multi_dense": {"vectors": Vec::from_iter(rows.iter().map(dense))}})
        }
        Vector::Sparse { .. } => json!({"sparse": vector}),
    }
}

fn vectors(vectors: &Vectors) -> Value {
    match vectors.get("") {
        Some(unnamed) if vectors.len() == 1 => json!({"vector": vector(unnamed)}),
        _ => {
            let named = vectors
                .iter()
                .map(|(name, one)| (name.clone(), vector(one)));
            json!({"vectors": {"vectors": named.collect::<Map<_, _>>()}})
        }
    }
}

fn payload(fields: &Payload) -> Value {
    let fields = fields
        .iter()
        .map(|(key, field)| (key.clone(), value(field)));
    fields.collect::<Map<_, _>>().into()
}

fn value(field: &Value) -> Value {
    match field {
        Value::Null => json!({"null_value": "NULL_VALUE"}),
        Value::Bool(_) => json!({"bool_value": field}),
        Value::Number(number) if number.is_f64() => json!({"double_value": field}),
        Value::Number(_) => json!({"integer_value": field}),
        Value::String(_) => json!({"string_value": field}),
        Value::Array(values) => {
            json!({"list_value": {"values": Vec::from_iter(values.iter().map(value))}})
        }
        Value::Object(fields) => json!({"struct_value": {"fields": payload(fields)}}),
    }
}

pub(super) fn filter(filter: &Filter) -> Value {
    rest::clauses(filter, condition)
}

fn condition(condition: &Filter) -> Value {
    match condition {
        Filter::All(_) | Filter::Any(_) | Filter::None(_) => json!({"filter": filter(condition)}),
        Filter::HasId(points) => json!({"has_id": {"has_id": ids(points)}}),
        Filter::HasVector(name) => json!({"has_vector": {"has_vector": name}}),
        Filter::IsEmpty(key) => json!({"is_empty": {"key": key}}),
        Filter::IsNull(key) => json!({"is_null": {"key": key}}),
        Filter::Key(key, tested) => json!({"field": merged(json!({"key": key}), test(tested))}),
    }
}

fn test(test: &Test) -> Value {
    let list = |prefix: &str, values: &[Value]| match values.iter().all(Value::is_string) {
        true => json!({"match": {format!("{prefix}keywords"): {"strings": values}}}),
        false => json!({"match": {format!("{prefix}integers"): {"integers": values}}}),
    };
    match test {
        Test::Is(Value::String(keyword)) => json!({"match": {"keyword": keyword}}),
        Test::Is(Value::Bool(boolean)) => json!({"match": {"boolean": boolean}}),
        Test::Is(integer) => json!({"match": {"integer": integer}}),
        Test::OneOf(values) => list("", values),
        Test::Except(values) => list("except_", values),
        Test::Since(time) => json!({"datetime_range": {"gte": time}}),
        Test::Word(_) | Test::Between(..) | Test::NorthOf(_) => rest::test(test),
    }
}

pub(super) fn capitalized(word: &str) -> String {
    let mut letters = word.chars();
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(letters).collect()
}
