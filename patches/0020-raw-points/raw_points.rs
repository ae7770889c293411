//! Answers an internal `Get` with the points as they are stored.
//!
//! The response has no field for bytes, so each vector's stored bytes are returned as its `indices`, one per byte, and
//! `vector` is not set. Upstream always sets `vector`, so a client can tell whether the header had an effect.

use api::conversions::json::payload_to_proto;
use api::grpc::qdrant::vectors_output::VectorsOptions;
use api::grpc::qdrant::{
    GetPointsInternal, GetResponse, NamedVectorsOutput, RetrievedPoint, SparseIndices, VectorOutput, VectorsOutput,
};
use segment::types::PointIdType;
use serde_json::Value;
use shard::operations::point_ops::PointStructRawPersisted;
use storage::content_manager::errors::StorageError;
use storage::content_manager::toc::TableOfContent;
use storage::rbac::{AccessRequirements, Auth};
use tonic::{Response, Status};

pub const HEADER: &str = "x-raw-vectors";

/// How far from a payload float, in units in the last place, its stored form is searched for.
const MAX_DRIFT: u64 = 16;

pub async fn get(toc: &TableOfContent, auth: &Auth, request: GetPointsInternal) -> Result<Response<GetResponse>, Status> {
    let (Some(points), Some(shard)) = (request.get_points, request.shard_id) else {
        return Err(Status::invalid_argument("Reading raw points requires the points and a shard id"));
    };
    let ids: Vec<PointIdType> = points.ids.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
    let pass = auth.check_collection_access(&points.collection_name, AccessRequirements::new(), "raw_points")?;
    let collection = toc.get_collection(&pass).await?;
    let found = collection.local_raw_points(shard, &ids).await.map_err(StorageError::from)?;
    Ok(Response::new(GetResponse {
        result: found.into_iter().map(encode).collect(),
        ..GetResponse::default()
    }))
}

#[expect(deprecated, reason = "`indices` carries the bytes")]
fn encode(point: PointStructRawPersisted) -> RetrievedPoint {
    let vectors = point.vectors.into_iter().map(|(name, bytes)| {
        let data = bytes.into_iter().map(u32::from).collect();
        let vector = VectorOutput {
            indices: Some(SparseIndices { data }),
            ..VectorOutput::default()
        };
        (name, vector)
    });
    let vectors = NamedVectorsOutput {
        vectors: vectors.collect(),
    };
    let mut payload = point.payload.unwrap_or_default();
    payload.0.values_mut().for_each(undo_parsing);
    RetrievedPoint {
        id: Some(point.id.into()),
        payload: payload_to_proto(payload),
        vectors: Some(VectorsOutput {
            vectors_options: Some(VectorsOptions::Vectors(vectors)),
        }),
        ..RetrievedPoint::default()
    }
}

/// Replaces each float with the nearest one that reads back as it. Payloads are stored as JSON, and Qdrant's parser is
/// off by a few units in the last place for some floats, so storing a float that was read can change it again.
fn undo_parsing(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(undo_parsing),
        Value::Object(fields) => fields.values_mut().for_each(undo_parsing),
        Value::Number(number) if number.is_f64() => {
            let read = number.as_f64().unwrap_or_default().to_bits();
            let nearby = (0..=MAX_DRIFT).flat_map(|distance| [read.wrapping_add(distance), read.wrapping_sub(distance)]);
            let mut nearby = nearby.map(|bits| Value::from(f64::from_bits(bits)));
            let reads_back = |stored: &Value| stored.to_string().parse::<Value>().is_ok_and(|parsed| parsed == *value);
            if let Some(stored) = nearby.find(reads_back) {
                *value = stored;
            }
        }
        _ => {}
    }
}
