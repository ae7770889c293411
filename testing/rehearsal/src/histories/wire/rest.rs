//! The REST form of a request. Qdrant reads a null as an absent field.

use anyhow::{Result, bail};
use reqwest::Method;
use serde_json::{Map, Value, json};
use uuid::Uuid;

use crate::histories::model::filter::{Filter, Test};
use crate::histories::model::point::{FIRST_UUID, Id, Point, Vectors};
use crate::histories::model::request::{
    AliasAction, Change, Datatype, Dense, Edit, Index, NewCollection, Request, Selector,
    VectorConfig, Write, Writes,
};
use crate::histories::step::{Protocol, Via};

pub(crate) struct Call {
    pub method: Method,
    /// The path with its query.
    pub path: String,
    pub body: Value,
}

pub(crate) fn encode(request: &Request, via: &Via) -> Result<Call> {
    let (name, (method, path, body)) = match request {
        Request::CreateCollection(name, new) => {
            (&**name, (Method::PUT, String::new(), create(new)))
        }
        Request::DeleteCollection(name) => (&**name, (Method::DELETE, String::new(), Value::Null)),
        Request::Aliases(actions) => ("aliases", (Method::POST, String::new(), aliases(actions))),
        Request::Change(name, changed) => (&**name, change(changed, via)?),
    };
    let path = format!("/collections/{name}{path}");
    Ok(Call { method, path, body })
}

fn change(change: &Change, via: &Via) -> Result<(Method, String, Value)> {
    Ok(match change {
        Change::Settings(settings) => (Method::PATCH, String::new(), settings.clone().into()),
        Change::CreateIndex(key, Index { kind, params }) => {
            let schema = match params.is_empty() {
                true => json!(kind),
                false => merged(json!({"type": kind}), params.clone().into()),
            };
            let body = json!({"field_name": key, "field_schema": schema});
            (Method::PUT, "/index?wait=true".into(), body)
        }
        Change::DeleteIndex(key) => (
            Method::DELETE,
            format!("/index/{key}?wait=true"),
            Value::Null,
        ),
        Change::CreateVector(name, config) => {
            let body = match config {
                VectorConfig::Dense(_) => json!({"dense": vector_config(config)}),
                VectorConfig::Sparse { .. } => json!({"sparse": vector_config(config)}),
            };
            (Method::PUT, format!("/vectors/{name}?wait=true"), body)
        }
        Change::DeleteVector(name) => (
            Method::DELETE,
            format!("/vectors/{name}?wait=true"),
            Value::Null,
        ),
        Change::CreateKey(key, shards) => {
            let body = json!({"shard_key": key, "shards_number": shards});
            (Method::PUT, "/shards".into(), body)
        }
        Change::DeleteKey(key) => (
            Method::POST,
            "/shards/delete".into(),
            json!({"shard_key": key}),
        ),
        Change::Promote(_) => bail!("a promotion takes several requests"),
        Change::Points(points) => writes(points, via),
    })
}

/// The configurations of a new collection's dense and sparse vectors by name, each in a protocol's form.
pub(super) fn dense_and_sparse(
    new: &NewCollection,
    form: fn(&VectorConfig) -> Value,
) -> (Map<String, Value>, Map<String, Value>) {
    let of_kind = |dense: bool| {
        let vectors = new.vectors.iter();
        (vectors.filter(|(_, config)| matches!(config, VectorConfig::Dense(_)) == dense))
            .map(|(name, config)| (name.clone(), form(config)))
            .collect()
    };
    (of_kind(true), of_kind(false))
}

fn create(new: &NewCollection) -> Value {
    let (dense, sparse) = dense_and_sparse(new, vector_config);
    let body = json!({
        "vectors": unnamed_or_all(dense),
        "sparse_vectors": sparse,
        "shard_number": new.shards,
        "sharding_method": if new.custom_sharding { "custom" } else { "auto" },
    });
    merged(body, new.settings.clone().into())
}

/// A vector's configuration, as Qdrant accepts and reports it.
pub(crate) fn vector_config(config: &VectorConfig) -> Value {
    match *config {
        VectorConfig::Dense(Dense {
            size,
            distance,
            datatype,
            multi,
        }) => json!({
            "size": size,
            "distance": distance,
            "datatype": (datatype != Datatype::Float32).then_some(datatype),
            "multivector_config": multi.then(|| json!({"comparator": "max_sim"})),
        }),
        VectorConfig::Sparse { idf } => json!({"modifier": idf.then_some("idf")}),
    }
}

/// The body of a change to aliases, which gRPC shares.
pub(super) fn aliases(actions: &[AliasAction]) -> Value {
    let action = |action: &AliasAction| match action {
        AliasAction::Create { alias, collection } => {
            json!({"create_alias": {"alias_name": alias, "collection_name": collection}})
        }
        AliasAction::Rename { alias, to } => {
            json!({"rename_alias": {"old_alias_name": alias, "new_alias_name": to}})
        }
        AliasAction::Delete(alias) => json!({"delete_alias": {"alias_name": alias}}),
    };
    json!({"actions": Vec::from_iter(actions.iter().map(action))})
}

fn writes(points: &Writes, via: &Via) -> (Method, String, Value) {
    let body = |one| merged(write(one, via), json!({"shard_key": points.keys}));
    let (method, path, body) = match points.writes.as_slice() {
        [one] => {
            let (method, path, _) = route(one);
            (method, path, body(one))
        }
        batch => {
            let operations = batch.iter().map(|one| json!({route(one).2: body(one)}));
            (
                Method::POST,
                "/batch",
                json!({"operations": Vec::from_iter(operations)}),
            )
        }
    };
    let ordering = (via.ordering.iter()).map(|ordering| format!("&ordering={ordering}"));
    let (wait, ordering) = (points.wait, ordering.collect::<String>());
    (method, format!("/points{path}?wait={wait}{ordering}"), body)
}

/// The method and path of a write, and its name in a batch.
fn route(write: &Write) -> (Method, &'static str, &'static str) {
    match write {
        Write::Upsert { .. } => (Method::PUT, "", "upsert"),
        Write::UpdateVectors { .. } => (Method::PUT, "/vectors", "update_vectors"),
        Write::Edit(_, edit) => match edit {
            Edit::Delete => (Method::POST, "/delete", "delete"),
            Edit::DeleteVectors(_) => (Method::POST, "/vectors/delete", "delete_vectors"),
            Edit::SetPayload(..) => (Method::POST, "/payload", "set_payload"),
            Edit::OverwritePayload(_) => (Method::PUT, "/payload", "overwrite_payload"),
            Edit::DeletePayload(_) => (Method::POST, "/payload/delete", "delete_payload"),
            Edit::ClearPayload => (Method::POST, "/payload/clear", "clear_payload"),
        },
    }
}

fn write(write: &Write, via: &Via) -> Value {
    match write {
        Write::Upsert {
            points,
            mode,
            condition,
        } => {
            let row = |(point_id, point): &(Id, Point)| {
                let payload = (!point.payload.is_empty()).then_some(&point.payload);
                json!({"id": id(*point_id), "vector": vectors(&point.vectors), "payload": payload})
            };
            let points = (columns(points).filter(|_| via.protocol == Protocol::RestColumns))
                .unwrap_or_else(|| json!({"points": Vec::from_iter(points.iter().map(row))}));
            let condition = condition.as_ref().map(filter);
            merged(
                points,
                json!({"update_mode": mode, "update_filter": condition}),
            )
        }
        Write::UpdateVectors { points, condition } => {
            let row =
                |(point, new): &(Id, Vectors)| json!({"id": id(*point), "vector": vectors(new)});
            let points = Vec::from_iter(points.iter().map(row));
            json!({"points": points, "update_filter": condition.as_ref().map(filter)})
        }
        Write::Edit(selector, edit) => {
            let selector = match selector {
                Selector::Ids(points) => json!({"points": ids(points)}),
                Selector::Filter(selected) => json!({"filter": filter(selected)}),
            };
            let edit = match edit {
                Edit::Delete | Edit::ClearPayload => json!({}),
                Edit::DeleteVectors(names) => json!({"vector": names}),
                Edit::SetPayload(payload, key) => json!({"payload": payload, "key": key}),
                Edit::OverwritePayload(payload) => json!({"payload": payload}),
                Edit::DeletePayload(keys) => json!({"keys": keys}),
            };
            merged(selector, edit)
        }
    }
}

/// The points as lists, if they all have the same vector names.
fn columns(points: &[(Id, Point)]) -> Option<Value> {
    let (point_ids, points): (Vec<_>, Vec<_>) =
        points.iter().map(|(id, point)| (*id, point)).unzip();
    let names = &points.first()?.vectors;
    if points
        .iter()
        .any(|point| !point.vectors.keys().eq(names.keys()))
    {
        return None;
    }
    let column = |name: &String| {
        let vectors = points.iter().map(|point| json!(point.vectors.get(name)));
        (name.clone(), vectors.collect())
    };
    Some(json!({"batch": {
        "ids": ids(&point_ids),
        "vectors": names.keys().map(column).collect::<Map<_, _>>(),
        "payloads": Vec::from_iter(points.iter().map(|point| &point.payload)),
    }}))
}

fn vectors(vectors: &Vectors) -> Value {
    let named = vectors
        .iter()
        .map(|(name, vector)| (name.clone(), json!(vector)));
    match vectors.get("") {
        Some(unnamed) if vectors.len() == 1 && json!(unnamed).is_array() => json!(unnamed),
        _ => named.collect::<Map<_, _>>().into(),
    }
}

/// The entry of the unnamed vector, if it is the only one.
fn unnamed_or_all(by_name: Map<String, Value>) -> Value {
    match by_name.get("") {
        Some(unnamed) if by_name.len() == 1 => unnamed.clone(),
        _ => by_name.into(),
    }
}

pub(super) fn id(id: Id) -> Value {
    match id < FIRST_UUID {
        true => json!(id),
        false => json!(Uuid::from_u128(id.into()).to_string()),
    }
}

fn ids(ids: &[Id]) -> Value {
    ids.iter().copied().map(id).collect()
}

/// The id of a point in a response.
pub(crate) fn parse_id(point: &Value) -> Option<Id> {
    let id = point.get("id")?;
    (id.as_u64()).or_else(|| parse_uuid(id.as_str()?))
}

pub(super) fn parse_uuid(text: &str) -> Option<Id> {
    Uuid::parse_str(text).ok()?.as_u128().try_into().ok()
}

/// A point in a response.
pub(crate) fn parse_point(mut point: Value) -> Option<(Id, Point)> {
    let vectors = match point.get_mut("vector")?.take() {
        Value::Object(named) => named.into(),
        unnamed => json!({"": unnamed}),
    };
    let payload = point.get_mut("payload")?.take();
    let parsed = Point {
        vectors: serde_json::from_value(vectors).ok()?,
        payload: serde_json::from_value(payload).ok()?,
    };
    Some((parse_id(&point)?, parsed))
}

pub(crate) fn filter(filter: &Filter) -> Value {
    clauses(filter, condition)
}

/// A filter's list of conditions under its clause. gRPC differs only in the form of a condition.
pub(super) fn clauses(filter: &Filter, condition: fn(&Filter) -> Value) -> Value {
    let (clause, filters) = match filter {
        Filter::All(filters) => ("must", filters.as_slice()),
        Filter::Any(filters) => ("should", filters.as_slice()),
        Filter::None(filters) => ("must_not", filters.as_slice()),
        single => ("must", std::slice::from_ref(single)),
    };
    json!({clause: Vec::from_iter(filters.iter().map(condition))})
}

fn condition(condition: &Filter) -> Value {
    match condition {
        Filter::All(_) | Filter::Any(_) | Filter::None(_) => filter(condition),
        Filter::HasId(points) => json!({"has_id": ids(points)}),
        Filter::HasVector(name) => json!({"has_vector": name}),
        Filter::IsEmpty(key) => json!({"is_empty": {"key": key}}),
        Filter::IsNull(key) => json!({"is_null": {"key": key}}),
        Filter::Key(key, tested) => merged(json!({"key": key}), test(tested)),
    }
}

pub(super) fn test(test: &Test) -> Value {
    match test {
        Test::Is(value) => json!({"match": {"value": value}}),
        Test::OneOf(values) => json!({"match": {"any": values}}),
        Test::Except(values) => json!({"match": {"except": values}}),
        Test::Word(word) => json!({"match": {"text": word}}),
        Test::Between(from, to) => json!({"range": {"gte": from, "lt": to}}),
        Test::Since(time) => json!({"range": {"gte": time}}),
        Test::NorthOf(south) => json!({"geo_bounding_box": {
            "top_left": {"lat": 80.0, "lon": -10.0},
            "bottom_right": {"lat": south, "lon": 60.0},
        }}),
    }
}

/// The fields of two objects in one.
pub(crate) fn merged(first: Value, second: Value) -> Value {
    let fields = |object| match object {
        Value::Object(fields) => fields,
        _ => Map::new(),
    };
    fields(first)
        .into_iter()
        .chain(fields(second))
        .collect::<Map<_, _>>()
        .into()
}
