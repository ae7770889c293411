//! Qdrant's internal gRPC calls that read or write one replica (upstream lib/api/src/grpc/proto). Only points
//! with dense vectors are written.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use super::clocks::{Ticks, key, peer_and_clock};
use super::protobuf::{Fields, bytes, number, varint};
use super::remote::{PointId, ReadRequest, Select, UpsertRequest};
use super::{read_local, store};
use crate::error::ApiError;
use crate::node::Node;

/// Serves one internal gRPC call, and returns the encoded response message.
pub(crate) async fn call(
    node: &Arc<Node>,
    service: &str,
    method: &str,
    message: &[u8],
) -> Result<Vec<u8>, ApiError> {
    let invalid = || {
        ApiError::bad_request(format!(
            "the stand-in cannot decode this {service}/{method}"
        ))
    };
    if (service, method) == ("qdrant.CollectionsInternal", "GetShardRecoveryPoint") {
        let (collection, shard_id) = Fields::of(message)
            .and_then(|request| replica(&request, &request))
            .ok_or_else(invalid)?;
        let clock = |(key, tick): (&u64, &u64)| {
            let (peer, clock) = peer_and_clock(*key);
            bytes(
                1,
                &[number(1, peer), number(2, clock), number(3, *tick)].concat(),
            )
        };
        let clocks: Vec<u8> = node
            .shards
            .clocks(&collection, shard_id)?
            .iter()
            .flat_map(clock)
            .collect();
        return Ok(bytes(1, &clocks));
    }
    if (service, method) == ("qdrant.CollectionsInternal", "UpdateShardCutoffPoint") {
        let (collection, shard_id, ticks) = decode_cutoff(message).ok_or_else(invalid)?;
        node.shards.advance(&collection, shard_id, &ticks)?;
        return Ok(number(1, 1));
    }
    let ((collection, shard_id), request) = unwrap(message).ok_or_else(invalid)?;
    let points = match (service, method) {
        // The stand-in applies a write before it acknowledges it, so its update queue is empty.
        ("qdrant.CollectionsInternal", "Get") => {
            node.shards.clocks(&collection, shard_id)?;
            return Ok(bytes(1, &bytes(12, &[])));
        }
        ("qdrant.PointsInternal", "Get") => {
            let select = Select::Ids(ids(&request, 2).ok_or_else(invalid)?);
            let found = read_local(
                node,
                &ReadRequest {
                    collection,
                    shard_id,
                    select,
                },
            )?;
            let points = found
                .points
                .iter()
                .map(|point| Some(bytes(1, &encode_point(point)?)));
            return Ok(points
                .collect::<Option<Vec<_>>>()
                .ok_or_else(invalid)?
                .concat());
        }
        // Strict mode does not check internal requests.
        ("qdrant.PointsInternal", "Scroll") => {
            let offset = request.nested(3).and_then(|id| decode_id(&id));
            let limit = request.number(4).unwrap_or(10);
            let limit = usize::try_from(limit).map_err(ApiError::service)?;
            let found = read_local(
                node,
                &ReadRequest {
                    collection,
                    shard_id,
                    select: Select::Range(offset, limit + 1),
                },
            )?;
            let fields = found.points.iter().enumerate().map(|(nth, point)| {
                Some(if nth < limit {
                    bytes(2, &encode_point(point)?)
                } else {
                    bytes(1, &encode_id(point)?)
                })
            });
            let fields = fields.collect::<Option<Vec<_>>>();
            return Ok(fields.ok_or_else(invalid)?.concat());
        }
        ("qdrant.PointsInternal", "Upsert") => request.all(3).map(decode_point).collect(),
        ("qdrant.PointsInternal", "Delete") => {
            let list = request.nested(3).and_then(|selector| selector.nested(1));
            let ids = list.and_then(|list| ids(&list, 1));
            ids.map(|ids| ids.iter().map(store::deletion).collect())
        }
        _ => None,
    };
    let write = UpsertRequest {
        collection,
        shard_id,
        points: points.ok_or_else(invalid)?,
        copy: false,
        // The request has no clock tag, so no clock advances, and no Raft index, so the write fence accepts it.
        clocks: Ticks::new(),
        after: node.read(|inner| inner.raft.applied),
    };
    super::upsert_local(node, &write).await?;
    // Respond with `UpdateStatus.Completed`.
    Ok(bytes(1, &number(2, 2)))
}

/// Extracts the collection name, the shard id and the wrapped public request from an internal gRPC request.
fn unwrap(message: &[u8]) -> Option<((String, u32), Fields<'_>)> {
    let internal = Fields::of(message)?;
    let public = internal.nested(1)?;
    Some((replica(&public, &internal)?, public))
}

fn replica(with_collection: &Fields<'_>, with_shard: &Fields<'_>) -> Option<(String, u32)> {
    let shard_id = with_shard.number(2).unwrap_or(0).try_into().ok()?;
    Some((with_collection.text(1)?, shard_id))
}

fn decode_cutoff(message: &[u8]) -> Option<(String, u32, Ticks)> {
    let request = Fields::of(message)?;
    let (collection, shard_id) = replica(&request, &request)?;
    let tick = |clock| {
        let clock = Fields::of(clock)?;
        let key = key(clock.number(1)?, clock.number(2).unwrap_or(0));
        Some((key, clock.number(3).unwrap_or(0)))
    };
    let ticks: Option<Ticks> = request.nested(3)?.all(1).map(tick).collect();
    Some((collection, shard_id, ticks?))
}

fn ids(message: &Fields<'_>, field: u64) -> Option<Vec<PointId>> {
    message
        .all(field)
        .map(|id| decode_id(&Fields::of(id)?))
        .collect()
}

fn decode_id(id: &Fields<'_>) -> Option<PointId> {
    id.number(1)
        .map(PointId::Number)
        .or_else(|| id.text(2).map(PointId::Text))
}

fn encode_id(point: &Value) -> Option<Vec<u8>> {
    Some(match store::id_of(point).ok()? {
        PointId::Number(id) => number(1, id),
        PointId::Text(id) => bytes(2, id.as_bytes()),
    })
}

/// Encodes a point as a `RetrievedPoint` message.
fn encode_point(point: &Value) -> Option<Vec<u8>> {
    let id = encode_id(point)?;
    let payload = match point.get("payload").and_then(Value::as_object) {
        Some(payload) => encode_map(2, payload, encode_value)?,
        None => Vec::new(),
    };
    let vectors = match point.get("vector")? {
        Value::Object(named) => bytes(2, &encode_map(1, named, encode_vector)?),
        unnamed => bytes(1, &encode_vector(unnamed)?),
    };
    Some([bytes(1, &id), payload, bytes(4, &vectors)].concat())
}

/// Decodes a `PointStruct` message into a JSON point.
fn decode_point(message: &[u8]) -> Option<Value> {
    let point = Fields::of(message)?;
    let vectors = point.nested(4)?;
    let vector = match vectors.nested(1) {
        Some(unnamed) => decode_vector(&unnamed)?,
        None => decode_map(&vectors.nested(2)?, 1, decode_vector)?,
    };
    let (id, payload) = (
        decode_id(&point.nested(1)?)?,
        decode_map(&point, 3, decode_value)?,
    );
    Some(json!({"id": id, "vector": vector, "payload": payload}))
}

/// Encodes a dense, sparse or multi-vector as a `VectorOutput` message.
fn encode_vector(vector: &Value) -> Option<Vec<u8>> {
    if let Some(indices) = vector.get("indices") {
        let indices = indices.as_array()?.iter();
        let indices: Option<Vec<_>> = indices.map(|index| Some(varint(index.as_u64()?))).collect();
        let fields = [floats(vector.get("values")?)?, bytes(2, &indices?.concat())];
        return Some(bytes(102, &fields.concat()));
    }
    let items = vector.as_array()?;
    if items.first().is_some_and(Value::is_array) {
        let dense = items.iter().map(|dense| Some(bytes(1, &floats(dense)?)));
        return Some(bytes(103, &dense.collect::<Option<Vec<_>>>()?.concat()));
    }
    Some(bytes(101, &floats(vector)?))
}

/// Encodes a list of numbers as packed floats in field 1, where dense and sparse vectors keep their values.
fn floats(list: &Value) -> Option<Vec<u8>> {
    let components = list.as_array()?.iter();
    let components = components.map(|x| Some((x.as_f64()? as f32).to_le_bytes()));
    Some(bytes(1, &components.collect::<Option<Vec<_>>>()?.concat()))
}

fn decode_vector(vector: &Fields<'_>) -> Option<Value> {
    let packed = vector.nested(101)?.all(1).next()?;
    let components = packed
        .chunks(4)
        .map(|x| Some(json!(f32::from_le_bytes(x.try_into().ok()?))));
    components.collect()
}

fn encode_map(
    field: u64,
    map: &Map<String, Value>,
    encode: fn(&Value) -> Option<Vec<u8>>,
) -> Option<Vec<u8>> {
    let entry = |(key, value): (&String, &Value)| {
        Some(bytes(
            field,
            &[bytes(1, key.as_bytes()), bytes(2, &encode(value)?)].concat(),
        ))
    };
    Some(map.iter().map(entry).collect::<Option<Vec<_>>>()?.concat())
}

fn decode_map(
    message: &Fields<'_>,
    field: u64,
    decode: fn(&Fields<'_>) -> Option<Value>,
) -> Option<Value> {
    let entry = |entry| {
        let entry = Fields::of(entry)?;
        Some((
            entry.text(1).unwrap_or_default(),
            decode(&entry.nested(2)?)?,
        ))
    };
    message
        .all(field)
        .map(entry)
        .collect::<Option<_>>()
        .map(Value::Object)
}

fn encode_value(value: &Value) -> Option<Vec<u8>> {
    Some(match value {
        Value::Null => number(1, 0),
        Value::Number(value) => match value.as_i64() {
            Some(integer) => number(3, integer.cast_unsigned()),
            None => [&[(2 << 3) | 1][..], &value.as_f64()?.to_le_bytes()].concat(),
        },
        Value::String(text) => bytes(4, text.as_bytes()),
        Value::Bool(flag) => number(5, u64::from(*flag)),
        Value::Object(fields) => bytes(6, &encode_map(1, fields, encode_value)?),
        Value::Array(items) => {
            let items = items
                .iter()
                .map(|item| Some(bytes(1, &encode_value(item)?)));
            bytes(7, &items.collect::<Option<Vec<_>>>()?.concat())
        }
    })
}

fn decode_value(value: &Fields<'_>) -> Option<Value> {
    Some(match value.first()? {
        1 => Value::Null,
        2 => json!(f64::from_bits(value.number(2)?)),
        3 => json!(value.number(3)?.cast_signed()),
        4 => json!(value.text(4)?),
        5 => json!(value.number(5)? != 0),
        6 => decode_map(&value.nested(6)?, 1, decode_value)?,
        7 => value
            .nested(7)?
            .all(1)
            .map(|item| decode_value(&Fields::of(item)?))
            .collect::<Option<_>>()?,
        _ => return None,
    })
}
