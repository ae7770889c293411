//! Records in the cluster metadata which replicas were copied from each other, so that a later leader does not count
//! them as independent.

use std::collections::{BTreeMap, BTreeSet};

use planner::cluster::lineage::{CopyLineagesByShard, LineageTracker, ReplicaCopyLineage};
use planner::cluster::missing_writes::ReplicaComparisonResult;
use planner::cluster::view::ClusterView;
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId, ShardRef};
use qdrant_api::Client;
use serde::{Deserialize, Serialize};

use crate::qdrant::metadata::{MetadataError, MetadataKey};

const KEY: MetadataKey<Vec<Entry>> = MetadataKey::unversioned("entrypoint.lineage");

/// The lineages of all shards, and their record.
#[derive(Debug)]
pub(super) struct LineageRecord {
    tracker: LineageTracker,
    recorded: Vec<Entry>,
}

/// The shards that have the same lineage. After a node is replaced, most of its shards do, which keeps the record small.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    families: BTreeSet<BTreeSet<PeerId>>,
    unknown: BTreeSet<PeerId>,
    shards: BTreeMap<CollectionName, Vec<ShardId>>,
}

impl LineageRecord {
    /// Loads the lineages that previous leaders have stored.
    pub(super) async fn read(client: &Client) -> Result<Self, MetadataError> {
        let recorded: Vec<Entry> = KEY.read_or_default(client).await?;
        let mut lineages = CopyLineagesByShard::new();
        for entry in &recorded {
            for (collection, shards) in &entry.shards {
                for shard in shards.iter().copied() {
                    let collection = collection.clone();
                    let lineage = ReplicaCopyLineage {
                        copied_groups: entry.families.clone(),
                        of_unknown_origin: entry.unknown.clone(),
                    };
                    lineages.insert(ShardRef { collection, shard }, lineage);
                }
            }
        }
        Ok(Self {
            tracker: LineageTracker::new(lineages),
            recorded,
        })
    }

    /// Accounts for the results of comparisons and for `view`. Returns the shards whose comparison must begin again.
    pub(super) fn observe(
        &mut self,
        found: &BTreeMap<ShardRef, ReplicaComparisonResult>,
        view: &ClusterView,
    ) -> Vec<ShardRef> {
        for (shard, replicas) in found {
            if !replicas.is_empty() && replicas.values().all(Option::is_none) {
                self.tracker.record_replicas_equal(shard);
            }
        }
        self.tracker.observe(view)
    }

    /// Accounts for a transfer, before it is requested.
    pub(super) fn record_transfer(&mut self, shard: &ShardRef, from: PeerId, to: PeerId) {
        self.tracker.record_planned_transfer(shard, from, to);
    }

    /// Adds the lineages to `view`.
    pub(super) fn annotate_view(&self, view: &mut ClusterView) {
        view.service.lineages.clone_from(self.tracker.lineages());
    }

    /// Stores the lineages in the cluster metadata if they have changed.
    pub(super) async fn write(&mut self, client: &Client) -> Result<(), MetadataError> {
        let mut grouped = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
        for (name, lineage) in self.tracker.lineages() {
            let shards = grouped.entry(lineage).or_default();
            let shards = shards.entry(name.collection.clone()).or_default();
            shards.push(name.shard);
        }
        let entries = grouped.into_iter().map(|(lineage, shards)| Entry {
            families: lineage.copied_groups.clone(),
            unknown: lineage.of_unknown_origin.clone(),
            shards,
        });
        KEY.write_if_changed(client, &mut self.recorded, entries.collect())
            .await
    }
}

#[cfg(test)]
mod tests {
    use planner::observed::Observed;
    use serde_json::json;

    use super::*;
    use crate::qdrant::standins::Standins;
    use crate::runtime::cluster::observe_cluster::tests::view;

    #[tokio::test]
    async fn the_next_leader_knows_a_copy_until_its_shard_is_found_equal() {
        let qdrant = Standins::start(1).await;
        let client = qdrant.client.clone();
        let shard = |shard| ShardRef {
            collection: CollectionName::from("c"),
            shard: ShardId(shard),
        };
        let mut record = LineageRecord::read(&client).await.unwrap();
        record.write(&client).await.unwrap();
        assert_eq!(qdrant.key(KEY.name), None, "nothing has changed");
        for id in [0, 1] {
            record.record_transfer(&shard(id), PeerId(1), PeerId(3));
        }
        record.write(&client).await.unwrap();
        let stored = json!([{"families": [[1, 3]], "unknown": [], "shards": {"c": [0, 1]}}]);
        assert_eq!(qdrant.key(KEY.name), Some(stored));

        let mut next = LineageRecord::read(&client).await.unwrap();
        assert_eq!(next.tracker.lineages(), record.tracker.lineages());
        let found = [
            (shard(0), [(PeerId(1), None)].into()),
            (shard(1), ReplicaComparisonResult::new()),
        ];
        let mut unreadable = view(Observed::Unknown("it hangs".to_owned()));
        next.observe(&found.into(), &unreadable);
        next.annotate_view(&mut unreadable);
        assert!(unreadable.service.lineages.keys().eq([&shard(1)]));
    }
}
