//! Removes the shards that are back from the record of losses. They would count as lost as soon as a holder is dead.

use std::collections::BTreeSet;

use planner::cluster::view::ClusterView;
use planner::names::ShardRef;
use qdrant_api::Client;

use crate::qdrant::metadata::{LOST_SHARDS, MetadataError};
use crate::runtime::cluster::observe_cluster::still_lost;

#[derive(Default)]
pub(super) struct LossRecord {
    /// The lost shards when the record was last up to date.
    checked_for: Option<BTreeSet<ShardRef>>,
}

impl LossRecord {
    pub(super) async fn update(
        &mut self,
        client: &Client,
        view: &ClusterView,
    ) -> Result<(), MetadataError> {
        if self.checked_for.as_ref() == Some(&view.lost_shards) {
            return Ok(());
        }
        let mut recorded = LOST_SHARDS.read_or_default(client).await?;
        let before = recorded.len();
        recorded.retain(|shard| still_lost(view, shard));
        if recorded.len() < before {
            LOST_SHARDS.write(client, &recorded).await?;
        }
        self.checked_for = Some(view.lost_shards.clone());
        Ok(())
    }
}
