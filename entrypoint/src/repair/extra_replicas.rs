//! Records in the cluster metadata how many extra replicas the controller created, so that a later leader drops exactly
//! that many.

use std::collections::BTreeMap;

use planner::cluster::missing_writes::ReplicaComparisonResult;
use planner::cluster::view::ClusterView;
use planner::names::ShardRef;
use planner::repair::action::RepairAction;
use planner::repair::extra_replicas::{self, ExtraReplicas};
use qdrant_api::Client;
use serde::{Deserialize, Serialize};

use crate::events;
use crate::log::error_chain;
use crate::qdrant::metadata::{MetadataError, MetadataKey};

const KEY: MetadataKey<Vec<Entry>> = MetadataKey::unversioned("entrypoint.extra_copies");

/// The number of extra replicas that the controller created for each shard.
#[derive(Debug, Default)]
pub(crate) struct ExtraReplicaRecord {
    replicas: ExtraReplicas,
    recorded: Vec<Entry>,
}

/// The stored number of extra replicas of one shard.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    #[serde(flatten)]
    shard: ShardRef,
    #[serde(rename = "copies")]
    replicas: usize,
}

impl ExtraReplicaRecord {
    /// Loads the extra replica counts that previous leaders have stored. An invalid record is ignored, because keeping
    /// extra replicas only wastes disk space.
    ///
    /// # Errors
    /// The local Qdrant does not respond.
    pub(crate) async fn read(client: &Client) -> Result<Self, MetadataError> {
        let recorded: Vec<Entry> = match KEY.read_or_default(client).await {
            Err(error @ MetadataError::Invalid { .. }) => {
                tracing::warn!(
                    event = events::REPAIR_FAILED,
                    "Ignoring the record of extra replicas: {}",
                    error_chain(&error)
                );
                Vec::new()
            }
            read => read?,
        };
        let replicas = recorded.iter();
        let replicas = replicas.map(|entry| {
            (
                entry.shard.clone(),
                extra_replicas::ExtraReplicaCount::of(entry.replicas),
            )
        });
        Ok(Self {
            replicas: replicas.collect(),
            recorded,
        })
    }

    /// Updates the extra replica counts from the comparison results and the current replicas, and adds them to `view`.
    pub(crate) fn observe(
        &mut self,
        found: &BTreeMap<ShardRef, ReplicaComparisonResult>,
        view: &mut ClusterView,
    ) {
        extra_replicas::observe(&mut self.replicas, found, view);
        self.annotate_view(view);
    }

    /// Forgets which replicas were found equal, because they may have diverged during a gap in observation.
    pub(crate) fn forget_equal_replicas(&mut self) {
        for extra in self.replicas.values_mut() {
            *extra = extra_replicas::ExtraReplicaCount::of(extra.replicas);
        }
    }

    /// Adds the extra replica counts to `view`, for the planner and the precondition checks.
    pub(crate) fn annotate_view(&self, view: &mut ClusterView) {
        view.service.extra_replicas.clone_from(&self.replicas);
    }

    /// Updates the extra replica counts for an action that was decided on `view` and sent to Qdrant.
    pub(crate) fn record_action(&mut self, view: &ClusterView, action: &RepairAction) {
        extra_replicas::record_action(&mut self.replicas, view, action);
    }

    /// Stores the extra replica counts in the cluster metadata if they have changed.
    ///
    /// # Errors
    /// The write to the local Qdrant failed or timed out.
    pub(crate) async fn write(&mut self, client: &Client) -> Result<(), MetadataError> {
        let now = self.replicas.iter().map(|(shard, extra)| Entry {
            shard: shard.clone(),
            replicas: extra.replicas,
        });
        KEY.write_if_changed(client, &mut self.recorded, now.collect())
            .await
    }
}

#[cfg(test)]
mod tests {
    use planner::names::{CollectionName, ShardId};
    use planner::observed::Observed;

    use super::*;
    use crate::qdrant::standins::Standins;
    use crate::runtime::cluster::observe_cluster::tests::{surveyed, view};

    #[tokio::test]
    async fn the_counts_survive_a_change_of_leader_until_the_replicas_are_dropped() {
        let qdrant = Standins::start(1).await;
        let client = qdrant.client.clone();
        let shard = ShardRef {
            collection: CollectionName::from("c"),
            shard: ShardId(0),
        };
        let mut known = ExtraReplicaRecord::read(&client).await.unwrap();
        known.write(&client).await.unwrap();
        assert_eq!(qdrant.key(KEY.name), None, "nothing has changed");

        known
            .replicas
            .insert(shard.clone(), extra_replicas::ExtraReplicaCount::of(1));
        known.write(&client).await.unwrap();
        let record = qdrant.key(KEY.name).unwrap();
        let entry = serde_json::json!({"collection": "c", "shard": 0, "copies": 1});
        assert_eq!(record, serde_json::json!([entry]));

        let mut next = ExtraReplicaRecord::read(&client).await.unwrap();
        let mut unreadable = view(Observed::Unknown("it hangs".to_owned()));
        next.observe(&BTreeMap::new(), &mut unreadable);
        assert_eq!(
            unreadable.service.extra_replicas,
            [(shard, extra_replicas::ExtraReplicaCount::of(1))].into()
        );
        // The shard has one replica, which is the desired number.
        let collection = surveyed(
            r#"{"peer_id":1,"shard_count":1,"shard_transfers":[],"remote_shards":[],
            "local_shards":[{"shard_id":0,"points_count":1,"state":"Active"}]}"#,
        );
        let collection = (CollectionName::from("c"), Observed::Known(collection));
        let mut seen = view(Observed::Known([collection].into()));
        next.observe(&BTreeMap::new(), &mut seen);
        assert_eq!(seen.service.extra_replicas, BTreeMap::new());
        next.write(&client).await.unwrap();
        let record = qdrant.key(KEY.name);
        assert_eq!(record, Some(serde_json::json!([])));
    }
}
