//! Calls that address exactly one replica: reading a page of its points or its update queue, and overwriting its points
//! with another replica's.
//!
//! They need a client [for the internal port](Client::at). REST can also scroll one replica, but encoding the vectors
//! as JSON takes Qdrant several times as long.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use prost::Message;

use crate::grpc::messages::{self, ALL};
use crate::request::Request;
use crate::{Client, Error, PointId, WholePoint, grpc};

const POINTS: &str = "qdrant.PointsInternal";
/// With this header, a Qdrant with the patch `raw-points` returns vectors as it stores them. Others ignore it.
const RAW_VECTORS: &str = "x-raw-vectors";

/// Consecutive points of one replica, with payloads and vectors.
#[derive(Debug, Clone, PartialEq)]
pub struct ReplicaPage<Point = WholePoint> {
    /// The points, ordered by id.
    pub points: Vec<Point>,
    /// The first id of the next page; `None` after the last page.
    pub next_page_offset: Option<PointId>,
    /// The size of Qdrant's response in bytes.
    pub bytes: usize,
}

/// A point whose dense vectors are plain numbers, which are cheaper to read than JSON values.
#[derive(Debug, Clone, PartialEq)]
pub struct SplitPoint {
    /// The point without the vectors in `dense`.
    pub rest: WholePoint,
    /// The dense vectors whose components are all finite, by name. The unnamed vector has the empty name.
    pub dense: BTreeMap<String, Vec<f32>>,
}

/// The writes that a replica has accepted but that are not visible to readers yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UpdateQueue {
    /// The number of operations in the write-ahead log that are waiting to be applied.
    pub length: u64,
    /// The number of points that Qdrant's `prevent_unoptimized` setting hides until they are optimized.
    pub deferred_points: u64,
}

/// Points read from one replica. They stay in Qdrant's encoding, so that no number is rounded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredPoints {
    present: Vec<messages::PointStruct>,
    /// The same points as Qdrant stores them, instead of `present`. They are written bit for bit, whatever strict mode
    /// allows.
    raw: Vec<messages::PointStructRaw>,
    /// The points that the replica did not hold.
    absent: Vec<messages::PointId>,
}

impl Client {
    /// Reads up to `limit` points of this node's replica, starting at `offset`. Each call costs one unit of strict
    /// mode's `read_rate_limit`, regardless of `limit`; `max_query_limit` does not apply.
    ///
    /// # Errors
    /// [`Error`]; also when the node holds no replica of the shard.
    pub async fn scroll_replica(
        &self,
        collection: &str,
        shard: u32,
        offset: Option<&PointId>,
        limit: NonZeroU32,
    ) -> Result<ReplicaPage, Error> {
        let read = |response| page(response, messages::RetrievedPoint::into_rest);
        self.call(scroll(collection, shard, offset, limit), read)
            .await
    }

    /// Like [`Client::scroll_replica`], for a caller that reads many vectors.
    ///
    /// # Errors
    /// As [`Client::scroll_replica`].
    pub async fn scroll_replica_split(
        &self,
        collection: &str,
        shard: u32,
        offset: Option<&PointId>,
        limit: NonZeroU32,
    ) -> Result<ReplicaPage<SplitPoint>, Error> {
        let read = |response| page(response, messages::RetrievedPoint::into_split);
        self.call(scroll(collection, shard, offset, limit), read)
            .await
    }

    /// The update queue of this node's replica.
    ///
    /// # Errors
    /// [`Error`]; also when the node holds no replica of the shard.
    pub async fn update_queue(&self, collection: &str, shard: u32) -> Result<UpdateQueue, Error> {
        let method = ["qdrant.CollectionsInternal", "Get"];
        let request = messages::GetCollectionInfoRequest {
            collection_name: collection.to_owned(),
        };
        let read = |response: messages::GetCollectionInfoResponse| {
            let queue = response.result?.update_queue?;
            Some(UpdateQueue {
                length: queue.length,
                deferred_points: queue.deferred_points,
            })
        };
        let request = grpc::request(method, &for_shard(shard, &request));
        self.call(request, read).await
    }

    /// Reads these points from this node's replica, for [`Client::overwrite_points`].
    ///
    /// # Errors
    /// [`Error`]; also when the node holds no replica of the shard.
    pub async fn stored_points(
        &self,
        collection: &str,
        shard: u32,
        ids: &[PointId],
    ) -> Result<StoredPoints, Error> {
        let read = |response| stored(response, ids.iter().map(messages::PointId::new).collect());
        self.call(get(collection, shard, ids).flag(RAW_VECTORS), read)
            .await
    }

    /// Reads these points from this node's replica, omitting those that do not exist.
    ///
    /// # Errors
    /// [`Error`]; also when the node holds no replica of the shard.
    pub async fn replica_points(
        &self,
        collection: &str,
        shard: u32,
        ids: &[PointId],
    ) -> Result<Vec<WholePoint>, Error> {
        let read = |response: messages::DecodedGetResponse| {
            let points = response.result.into_iter();
            points.map(messages::RetrievedPoint::into_rest).collect()
        };
        self.call(get(collection, shard, ids), read).await
    }

    /// Overwrites these points on this node's replica with the values that were read, and deletes those that the source
    /// did not have. No other replica is written and no clock advances, so a write that arrived after the read is
    /// overwritten.
    ///
    /// # Errors
    /// [`Error`]; some or all of the points may have been written.
    pub async fn overwrite_points(
        &self,
        collection: &str,
        shard: u32,
        points: &StoredPoints,
    ) -> Result<(), Error> {
        let completed = |response: messages::PointsOperationResponseInternal| {
            (response.result?.status == messages::COMPLETED).then_some(())
        };
        if !points.present.is_empty() || !points.raw.is_empty() {
            let request = messages::UpsertPoints {
                collection_name: collection.to_owned(),
                wait: true,
                points: points.present.clone(),
            };
            let request = messages::ForShard {
                raw_points: points.raw.clone(),
                ..for_shard(shard, &request)
            };
            self.call(grpc::request([POINTS, "Upsert"], &request), completed)
                .await?;
        }
        if !points.absent.is_empty() {
            let ids = points.absent.clone();
            let request = messages::DeletePoints {
                collection_name: collection.to_owned(),
                wait: true,
                points: Some(messages::PointsSelector {
                    points: Some(messages::PointsIdsList { ids }),
                }),
            };
            let request = for_shard(shard, &request);
            self.call(grpc::request([POINTS, "Delete"], &request), completed)
                .await?;
        }
        Ok(())
    }
}

fn for_shard(shard: u32, request: &impl Message) -> messages::ForShard {
    messages::ForShard {
        request: request.encode_to_vec(),
        shard_id: Some(shard),
        raw_points: Vec::new(),
    }
}

fn get(collection: &str, shard: u32, ids: &[PointId]) -> Request {
    let request = messages::GetPoints {
        collection_name: collection.to_owned(),
        ids: ids.iter().map(messages::PointId::new).collect(),
        with_payload: ALL,
        with_vectors: ALL,
    };
    grpc::request([POINTS, "Get"], &for_shard(shard, &request)).for_points(ids.len())
}

fn scroll(collection: &str, shard: u32, offset: Option<&PointId>, limit: NonZeroU32) -> Request {
    let request = messages::ScrollPoints {
        collection_name: collection.to_owned(),
        offset: offset.map(messages::PointId::new),
        limit: limit.get(),
        with_payload: ALL,
        with_vectors: ALL,
    };
    grpc::request([POINTS, "Scroll"], &for_shard(shard, &request)).for_points(limit.get() as usize)
}

fn page<Point>(
    response: messages::ScrollResponse,
    convert: fn(messages::RetrievedPoint) -> Option<Point>,
) -> Option<ReplicaPage<Point>> {
    let bytes = response.encoded_len();
    let next_page_offset = match response.next_page_offset {
        Some(next) => Some(next.into_rest()?),
        None => None,
    };
    let points = response.result.into_iter().map(convert);
    Some(ReplicaPage {
        points: points.collect::<Option<_>>()?,
        next_page_offset,
        bytes,
    })
}

fn stored(
    response: messages::GetResponse,
    mut absent: Vec<messages::PointId>,
) -> Option<StoredPoints> {
    let no_vectors = messages::VectorsOutput {
        vector: None,
        vectors: Some(messages::NamedVectorsOutput::default()),
    };
    let mut present = Vec::new();
    for point in response.result {
        let id = point.id?;
        // Fail if a returned id is not exactly a requested one: that point would be written and then deleted as absent.
        absent.swap_remove(absent.iter().position(|asked| *asked == id)?);
        present.push(messages::PointStruct {
            id: Some(id),
            payload: point.payload,
            vectors: point.vectors.unwrap_or_else(|| no_vectors.encode_to_vec()),
        });
    }
    let raw: Option<Vec<_>> = present.iter().map(as_raw).collect();
    // Points without any vector do not show whether Qdrant supports raw points.
    let raw = raw.filter(|raw| raw.iter().any(|point| !point.vectors.is_empty()));
    if raw.is_some() {
        present.clear();
    }
    Some(StoredPoints {
        present,
        raw: raw.unwrap_or_default(),
        absent,
    })
}

/// Returns `None` unless all vectors of the point are stored bytes.
fn as_raw(point: &messages::PointStruct) -> Option<messages::PointStructRaw> {
    let named = messages::VectorsOutput::decode(point.vectors.as_slice()).ok()?;
    let vectors = named.vectors?.vectors.into_iter().map(|(name, output)| {
        let bytes = output.indices.filter(|_| output.vector.is_none())?.data;
        let bytes = bytes.into_iter().map(|byte| u8::try_from(byte).ok());
        Some((name, bytes.collect::<Option<_>>()?))
    });
    Some(messages::PointStructRaw {
        id: point.id.clone(),
        vectors: vectors.collect::<Option<_>>()?,
        payload: point.payload.clone(),
    })
}
