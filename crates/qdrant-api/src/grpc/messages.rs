//! The fields of Qdrant's gRPC messages that this crate uses, named as in lib/api/src/grpc/proto.
//!
//! A nested message that is declared as bytes is passed on undecoded, which preserves unknown fields.

use std::collections::BTreeMap;

use prost::{Message, Oneof};

/// The form of Qdrant's internal requests: an encoded public request, plus the shard that it is for.
#[derive(Message)]
pub(crate) struct ForShard {
    #[prost(bytes, tag = "1")]
    pub request: Vec<u8>,
    #[prost(uint32, optional, tag = "2")]
    pub shard_id: Option<u32>,
    /// Only in an upsert, where they replace the request's points.
    #[prost(message, repeated, tag = "5")]
    pub raw_points: Vec<PointStructRaw>,
}

#[derive(Message)]
pub(crate) struct GetShardRecoveryPointRequest {
    #[prost(string, tag = "1")]
    pub collection_name: String,
    #[prost(uint32, tag = "2")]
    pub shard_id: u32,
}

#[derive(Message)]
pub(crate) struct GetShardRecoveryPointResponse {
    #[prost(message, optional, tag = "1")]
    pub recovery_point: Option<RecoveryPoint>,
}

#[derive(Message)]
pub(crate) struct GetShardOptimizationsRequest {
    #[prost(string, tag = "1")]
    pub collection_name: String,
    #[prost(uint32, tag = "2")]
    pub shard_id: u32,
}

#[derive(Message)]
pub(crate) struct GetShardOptimizationsResponse {
    #[prost(bytes, tag = "1")]
    pub optimizations_json: Vec<u8>,
}

#[derive(Message)]
pub(crate) struct UpdateShardCutoffPointRequest {
    #[prost(string, tag = "1")]
    pub collection_name: String,
    #[prost(uint32, tag = "2")]
    pub shard_id: u32,
    #[prost(message, optional, tag = "3")]
    pub cutoff: Option<RecoveryPoint>,
}

#[derive(Message)]
pub(crate) struct CollectionOperationResponse {
    #[prost(bool, tag = "1")]
    pub result: bool,
}

#[derive(Message)]
pub(crate) struct RecoveryPoint {
    #[prost(message, repeated, tag = "1")]
    pub clocks: Vec<RecoveryPointClockTag>,
}

#[derive(Message)]
pub(crate) struct RecoveryPointClockTag {
    #[prost(uint64, tag = "1")]
    pub peer_id: u64,
    #[prost(uint32, tag = "2")]
    pub clock_id: u32,
    #[prost(uint64, tag = "3")]
    pub clock_tick: u64,
}

#[derive(Message)]
pub(crate) struct GetCollectionInfoRequest {
    #[prost(string, tag = "1")]
    pub collection_name: String,
}

#[derive(Message)]
pub(crate) struct GetCollectionInfoResponse {
    #[prost(message, optional, tag = "1")]
    pub result: Option<CollectionInfo>,
}

#[derive(Message)]
pub(crate) struct CollectionInfo {
    #[prost(message, optional, tag = "12")]
    pub update_queue: Option<UpdateQueueInfo>,
}

#[derive(Message)]
pub(crate) struct UpdateQueueInfo {
    #[prost(uint64, tag = "1")]
    pub length: u64,
    #[prost(uint64, tag = "2")]
    pub deferred_points: u64,
}

/// Represents both `WithPayloadSelector` and `WithVectorsSelector`, which have the same encoding.
#[derive(Message)]
pub(crate) struct Selector {
    #[prost(bool, tag = "1")]
    pub enable: bool,
}

pub(crate) const ALL: Option<Selector> = Some(Selector { enable: true });

#[derive(Message)]
pub(crate) struct ScrollPoints {
    #[prost(string, tag = "1")]
    pub collection_name: String,
    #[prost(message, optional, tag = "3")]
    pub offset: Option<PointId>,
    #[prost(uint32, tag = "4")]
    pub limit: u32,
    #[prost(message, optional, tag = "6")]
    pub with_payload: Option<Selector>,
    #[prost(message, optional, tag = "7")]
    pub with_vectors: Option<Selector>,
}

#[derive(Message)]
pub(crate) struct ScrollResponse {
    #[prost(message, optional, tag = "1")]
    pub next_page_offset: Option<PointId>,
    #[prost(message, repeated, tag = "2")]
    pub result: Vec<RetrievedPoint>,
}

#[derive(Message)]
pub(crate) struct GetPoints {
    #[prost(string, tag = "1")]
    pub collection_name: String,
    #[prost(message, repeated, tag = "2")]
    pub ids: Vec<PointId>,
    #[prost(message, optional, tag = "4")]
    pub with_payload: Option<Selector>,
    #[prost(message, optional, tag = "5")]
    pub with_vectors: Option<Selector>,
}

#[derive(Message)]
pub(crate) struct GetResponse {
    #[prost(message, repeated, tag = "1")]
    pub result: Vec<UndecodedPoint>,
}

/// A `GetResponse` whose points are decoded.
#[derive(Message)]
pub(crate) struct DecodedGetResponse {
    #[prost(message, repeated, tag = "1")]
    pub result: Vec<RetrievedPoint>,
}

/// A `RetrievedPoint` whose payload and vectors stay encoded.
#[derive(Message)]
pub(crate) struct UndecodedPoint {
    #[prost(message, optional, tag = "1")]
    pub id: Option<PointId>,
    #[prost(bytes, repeated, tag = "2")]
    pub payload: Vec<Vec<u8>>,
    #[prost(bytes, optional, tag = "4")]
    pub vectors: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct PointStruct {
    #[prost(message, optional, tag = "1")]
    pub id: Option<PointId>,
    #[prost(bytes, repeated, tag = "3")]
    pub payload: Vec<Vec<u8>>,
    /// Qdrant's `Vectors` message, which has the same encoding as [`VectorsOutput`].
    #[prost(bytes, tag = "4")]
    pub vectors: Vec<u8>,
}

/// A point whose vectors are the bytes that Qdrant stores.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct PointStructRaw {
    #[prost(message, optional, tag = "1")]
    pub id: Option<PointId>,
    #[prost(btree_map = "string, bytes", tag = "2")]
    pub vectors: BTreeMap<String, Vec<u8>>,
    #[prost(bytes, repeated, tag = "3")]
    pub payload: Vec<Vec<u8>>,
}

#[derive(Message)]
pub(crate) struct UpsertPoints {
    #[prost(string, tag = "1")]
    pub collection_name: String,
    #[prost(bool, tag = "2")]
    pub wait: bool,
    #[prost(message, repeated, tag = "3")]
    pub points: Vec<PointStruct>,
}

#[derive(Message)]
pub(crate) struct DeletePoints {
    #[prost(string, tag = "1")]
    pub collection_name: String,
    #[prost(bool, tag = "2")]
    pub wait: bool,
    #[prost(message, optional, tag = "3")]
    pub points: Option<PointsSelector>,
}

#[derive(Message)]
pub(crate) struct PointsSelector {
    #[prost(message, optional, tag = "1")]
    pub points: Option<PointsIdsList>,
}

#[derive(Message)]
pub(crate) struct PointsIdsList {
    #[prost(message, repeated, tag = "1")]
    pub ids: Vec<PointId>,
}

#[derive(Message)]
pub(crate) struct PointsOperationResponseInternal {
    #[prost(message, optional, tag = "1")]
    pub result: Option<UpdateResultInternal>,
}

#[derive(Message)]
pub(crate) struct UpdateResultInternal {
    #[prost(int32, tag = "2")]
    pub status: i32,
}

/// The value of `UpdateStatus.Completed` in Qdrant's protobuf enum.
pub(crate) const COMPLETED: i32 = 2;

/// A point's id. Exactly one of `num` and `uuid` is set.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct PointId {
    #[prost(uint64, optional, tag = "1")]
    pub num: Option<u64>,
    #[prost(string, optional, tag = "2")]
    pub uuid: Option<String>,
}

#[derive(Message)]
pub(crate) struct RetrievedPoint {
    #[prost(message, optional, tag = "1")]
    pub id: Option<PointId>,
    #[prost(btree_map = "string, message", tag = "2")]
    pub payload: BTreeMap<String, Value>,
    #[prost(message, optional, tag = "4")]
    pub vectors: Option<VectorsOutput>,
}

/// A point's unnamed vector or its named vectors. Exactly one field is set.
#[derive(Message)]
pub(crate) struct VectorsOutput {
    #[prost(message, optional, tag = "1")]
    pub vector: Option<VectorOutput>,
    #[prost(message, optional, tag = "2")]
    pub vectors: Option<NamedVectorsOutput>,
}

#[derive(Message)]
pub(crate) struct NamedVectorsOutput {
    #[prost(btree_map = "string, message", tag = "1")]
    pub vectors: BTreeMap<String, VectorOutput>,
}

#[derive(PartialEq, Message)]
pub(crate) struct VectorOutput {
    /// With the patch `raw-points`: the stored bytes, if `vector` is not set.
    #[prost(message, optional, tag = "2")]
    pub indices: Option<SparseIndices>,
    #[prost(oneof = "Vector", tags = "101, 102, 103")]
    pub vector: Option<Vector>,
}

#[derive(PartialEq, Message)]
pub(crate) struct SparseIndices {
    #[prost(uint32, repeated, tag = "1")]
    pub data: Vec<u32>,
}

#[derive(PartialEq, Oneof)]
pub(crate) enum Vector {
    #[prost(message, tag = "101")]
    Dense(DenseVector),
    #[prost(message, tag = "102")]
    Sparse(SparseVector),
    #[prost(message, tag = "103")]
    MultiDense(MultiDenseVector),
}

#[derive(PartialEq, Message)]
pub(crate) struct DenseVector {
    /// Packed floats, which prost would decode one at a time.
    #[prost(bytes = "vec", tag = "1")]
    pub data: Vec<u8>,
}

#[derive(PartialEq, Message)]
pub(crate) struct SparseVector {
    #[prost(float, repeated, tag = "1")]
    pub values: Vec<f32>,
    #[prost(uint32, repeated, tag = "2")]
    pub indices: Vec<u32>,
}

#[derive(PartialEq, Message)]
pub(crate) struct MultiDenseVector {
    #[prost(message, repeated, tag = "1")]
    pub vectors: Vec<DenseVector>,
}

#[derive(PartialEq, Message)]
pub(crate) struct Value {
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4, 5, 6, 7")]
    pub kind: Option<Kind>,
}

#[derive(PartialEq, Oneof)]
pub(crate) enum Kind {
    #[prost(int32, tag = "1")]
    Null(i32),
    #[prost(double, tag = "2")]
    Double(f64),
    #[prost(int64, tag = "3")]
    Integer(i64),
    #[prost(string, tag = "4")]
    String(String),
    #[prost(bool, tag = "5")]
    Bool(bool),
    #[prost(message, tag = "6")]
    Struct(Struct),
    #[prost(message, tag = "7")]
    List(ListValue),
}

#[derive(PartialEq, Message)]
pub(crate) struct Struct {
    #[prost(btree_map = "string, message", tag = "1")]
    pub fields: BTreeMap<String, Value>,
}

#[derive(PartialEq, Message)]
pub(crate) struct ListValue {
    #[prost(message, repeated, tag = "1")]
    pub values: Vec<Value>,
}
