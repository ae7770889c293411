//! Reads points from the local replica without decoding their vectors.

use common::counter::hardware_accumulator::HwMeasurementAcc;
use common::types::DeferredBehavior;
use segment::types::{PointIdType, WithPayload, WithVector};
use shard::operations::point_ops::PointStructRawPersisted;

use crate::collection::Collection;
use crate::operations::types::{CollectionError, CollectionResult};
use crate::shards::shard::ShardId;

impl Collection {
    /// Returns the points with these ids that this node's replica of the shard holds.
    pub async fn local_raw_points(
        &self,
        shard: ShardId,
        ids: &[PointIdType],
    ) -> CollectionResult<Vec<PointStructRawPersisted>> {
        let missing = || CollectionError::not_found(format!("Local replica of shard {shard}"));
        let replicas = self.shards_holder().read().await.get_shard(shard).cloned();
        let replicas = replicas.ok_or_else(missing)?;
        let local = replicas.local.read().await;
        let local = local.as_ref().and_then(|local| local.local_shard()).ok_or_else(missing)?;
        let (payload, vectors) = (WithPayload::from(true), WithVector::Bool(true));
        let (runtime, hardware) = (&replicas.search_runtime, HwMeasurementAcc::disposable());
        local
            .retrieve_raw(ids, &payload, &vectors, runtime, None, hardware, DeferredBehavior::VisibleOnly)
            .await
    }
}
