//! Calls that concern exactly one replica: a page of its points, its update queue, and overwriting its points
//! with another replica's.
//!
//! Only the page has a REST route. The other calls need a client [for the internal port](Client::at).
//! Upstream: src/actix/api/local_shard_api.rs, and points_internal_service.proto,
//! collections_internal_service.proto and points.proto in lib/api/src/grpc/proto.

use std::num::NonZeroU32;

use http::Method;
use serde::Deserialize;
use serde_json::json;

use crate::error::ErrorKind;
use crate::protobuf::{bytes_field, message, nested, number, number_field, repeated};
use crate::request::Request;
use crate::{Client, Error, PointId, WholePoint, answer};

const POINTS: &str = "qdrant.PointsInternal";
/// `UpdateStatus.Completed`.
const COMPLETED: u64 = 2;

/// Consecutive points of one replica, with payloads and vectors.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct ReplicaPage {
    /// In order of their ids.
    pub points: Vec<WholePoint>,
    /// The first id of the next page; `None` after the last page.
    #[serde(default)]
    pub next_page_offset: Option<PointId>,
    /// The size of Qdrant's response.
    #[serde(skip)]
    pub bytes: usize,
}

/// What a replica has accepted but does not show to readers yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UpdateQueue {
    /// Operations that are in the write-ahead log and wait to be applied.
    pub length: u64,
    /// Points that `prevent_unoptimized` hides.
    pub deferred_points: u64,
}

/// Points as one replica held them. They stay in Qdrant's encoding, so no number is rounded on the way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredPoints {
    /// Encoded `PointStruct` messages.
    present: Vec<Vec<u8>>,
    /// Encoded `PointId` messages of the points that the replica did not hold.
    absent: Vec<Vec<u8>>,
}

impl Client {
    /// Reads up to `limit` points of this node's replica, from `offset` on. It costs one unit of strict mode's
    /// `read_rate_limit`, whatever the limit.
    ///
    /// # Errors
    /// [`Error`]; 400 above strict mode's `max_query_limit`, 500 when the node holds no replica of the shard.
    pub async fn scroll_replica(
        &self,
        collection: &str,
        shard: u32,
        offset: Option<&PointId>,
        limit: NonZeroU32,
    ) -> Result<ReplicaPage, Error> {
        let body =
            json!({"offset": offset, "limit": limit, "with_payload": true, "with_vector": true});
        let response = self
            .send(
                Request::for_shard(Method::POST, collection, shard, &["points", "scroll"])
                    .json(&body),
            )
            .await?;
        let page = answer::parse(response.code, &response.body);
        let page = page.map_err(|kind| response.asked.failed(kind))?;
        Ok(ReplicaPage {
            bytes: response.body.len(),
            ..page
        })
    }

    /// The update queue of this node's replica.
    ///
    /// # Errors
    /// [`Error`]; also when the node holds no replica of the shard.
    pub async fn update_queue(&self, collection: &str, shard: u32) -> Result<UpdateQueue, Error> {
        let method = ["qdrant.CollectionsInternal", "Get"];
        let read = |response: &[u8]| {
            let queue = nested(nested(response, 1)?, 12)?;
            Some(UpdateQueue {
                length: number(queue, 1)?,
                deferred_points: number(queue, 2)?,
            })
        };
        self.call_replica(method, collection, shard, &[], read)
            .await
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
        let ids: Vec<Vec<u8>> = ids.iter().map(encode_id).collect();
        let mut request: Vec<u8> = ids.iter().flat_map(|id| bytes_field(2, id)).collect();
        let enable = number_field(1, 1);
        request.extend([bytes_field(4, &enable), bytes_field(5, &enable)].concat());
        let read = |response: &[u8]| stored(response, ids);
        self.call_replica([POINTS, "Get"], collection, shard, &request, read)
            .await
    }

    /// Makes these points on this node's replica what they were on the replica that they were read from, and
    /// deletes those that were absent there. No other replica is written and no clock advances, so this
    /// overwrites a write that arrived in between.
    ///
    /// # Errors
    /// [`Error`]; some or all of the points may have been written.
    pub async fn overwrite_points(
        &self,
        collection: &str,
        shard: u32,
        points: &StoredPoints,
    ) -> Result<(), Error> {
        let list = |field, all: &[Vec<u8>]| -> Vec<u8> {
            all.iter().flat_map(|one| bytes_field(field, one)).collect()
        };
        let wait = number_field(2, 1);
        let completed =
            |response: &[u8]| (number(nested(response, 1)?, 2)? == COMPLETED).then_some(());
        if !points.present.is_empty() {
            let request = [wait.clone(), list(3, &points.present)].concat();
            self.call_replica([POINTS, "Upsert"], collection, shard, &request, completed)
                .await?;
        }
        if !points.absent.is_empty() {
            let selector = bytes_field(1, &list(1, &points.absent));
            let request = [wait, bytes_field(3, &selector)].concat();
            self.call_replica([POINTS, "Delete"], collection, shard, &request, completed)
                .await?;
        }
        Ok(())
    }

    /// Each internal request wraps a public one, whose first field is the collection, and adds the shard.
    async fn call_replica<T>(
        &self,
        method: [&str; 2],
        collection: &str,
        shard: u32,
        other_fields: &[u8],
        read: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<T, Error> {
        let public = [&bytes_field(1, collection.as_bytes()), other_fields].concat();
        let internal = [bytes_field(1, &public), number_field(2, shard.into())].concat();
        let response = self
            .send(Request::new(Method::POST, &method).grpc(&internal))
            .await?;
        let result = message(&response.body).and_then(read);
        result.ok_or_else(|| response.asked.failed(ErrorKind::NotTheMessage))
    }
}

fn encode_id(id: &PointId) -> Vec<u8> {
    match id {
        PointId::Num(number) => number_field(1, *number),
        PointId::Uuid(uuid) => bytes_field(2, uuid.as_bytes()),
    }
}

/// Turns each `RetrievedPoint` into a `PointStruct`. They differ in the number of the payload field only:
/// `VectorsOutput` is encoded like `Vectors`.
fn stored(response: &[u8], mut absent: Vec<Vec<u8>>) -> Option<StoredPoints> {
    let no_vectors = bytes_field(2, &[]);
    let mut present = Vec::new();
    for retrieved in repeated(response, 1)? {
        let id = nested(retrieved, 1)?;
        // An id that was not asked for in this spelling would be written and then deleted.
        absent.swap_remove(absent.iter().position(|asked| asked == id)?);
        let mut point = bytes_field(1, id);
        for entry in repeated(retrieved, 2)? {
            point.extend(bytes_field(3, entry));
        }
        point.extend(bytes_field(
            4,
            repeated(retrieved, 4)?.pop().unwrap_or(&no_vectors),
        ));
        present.push(point);
    }
    Some(StoredPoints { present, absent })
}
