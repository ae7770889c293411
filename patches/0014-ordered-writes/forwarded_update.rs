//! Handles a write from another peer.

use std::time::Duration;

use api::grpc::raft_position;
use common::counter::hardware_accumulator::HwMeasurementAcc;

use super::Collection;
use crate::holders;
use crate::operations::OperationWithClockTag;
use crate::operations::point_ops::WriteOrdering;
use crate::operations::types::{CollectionError, CollectionResult, UpdateResult};
use crate::shards::shard::ShardId;
use crate::shards::shard_trait::WaitUntil;
use crate::write_order::client::{self, Client};

impl Collection {
    /// Like `update_from_peer`, but does not reject an ordered write because of this node's quota, which applies only
    /// to the local replica.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn update_from_peer_in_order(
        &self,
        operation: OperationWithClockTag,
        shard: ShardId,
        wait: WaitUntil,
        timeout: Option<Duration>,
        ordering: WriteOrdering,
        hardware: HwMeasurementAcc,
    ) -> CollectionResult<UpdateResult> {
        if matches!(ordering, WriteOrdering::Weak) {
            return self.update_from_peer(operation, shard, wait, timeout, ordering, hardware).await;
        }
        let Some(replicas) = self.shards_holder.read().await.get_shard(shard).cloned() else {
            holders::check_who_misses_a_copy(self.name(), shard)?;
            return Err(CollectionError::not_found(format!("Shard {shard}")));
        };
        let update = async move {
            let update = replicas.update_with_consistency(operation.operation, wait, timeout, ordering, false, hardware);
            replicas.until_deleted(Box::pin(update)).await
        };
        let update = raft_position::answer(raft_position::sender(), Box::pin(update));
        let forwarder = Client::new(timeout);
        forwarder.serve(async { self.update_runtime.spawn(client::inherit(update)).await }).await?
    }
}
