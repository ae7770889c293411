//! Tracks replicas that are missing data until they are found equal. The list is kept in the cluster metadata, so that it
//! survives a change of leader.

use std::collections::BTreeMap;

use planner::cluster::missing_writes::{self, MissingData, ReplicaComparisonResult};
use planner::cluster::view::{ClusterView, Replica};
use planner::ids::PeerId;
use planner::names::ShardRef;
use planner::observed::Observed;
use planner::repair::action::RepairAction;
use qdrant_api::Client;
use serde::{Deserialize, Serialize};

use crate::qdrant::metadata::{MetadataError, MetadataKey};

const KEY: MetadataKey<Vec<Entry>> = MetadataKey::unversioned("entrypoint.incomplete");

/// The replicas that are known to be missing data.
#[derive(Debug, Default)]
pub(crate) struct IncompleteReplicaRecord {
    replicas: BTreeMap<ShardRef, missing_writes::IncompleteReplicas>,
    recorded: Vec<Entry>,
}

/// The stored form of one incomplete replica.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    #[serde(flatten)]
    shard: ShardRef,
    peer: PeerId,
    #[serde(rename = "lacks")]
    missing: MissingData,
}

impl IncompleteReplicaRecord {
    /// Loads the list of incomplete replicas that previous leaders have stored.
    ///
    /// # Errors
    /// The local Qdrant does not respond, or the stored value is invalid.
    pub(crate) async fn read(client: &Client) -> Result<Self, MetadataError> {
        let recorded: Vec<Entry> = KEY.read_or_default(client).await?;
        let mut replicas: BTreeMap<_, missing_writes::IncompleteReplicas> = BTreeMap::new();
        for entry in &recorded {
            let replicas = replicas.entry(entry.shard.clone()).or_default();
            replicas.insert(entry.peer, entry.missing);
        }
        Ok(Self { replicas, recorded })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.replicas.is_empty()
    }

    /// Adds the replicas that a comparison found incomplete, and accounts for transfers and removed replicas.
    pub(crate) fn observe(
        &mut self,
        found: &BTreeMap<ShardRef, ReplicaComparisonResult>,
        view: &ClusterView,
    ) {
        for (shard, found) in found {
            let known = self.replicas.entry(shard.clone()).or_default();
            *known = missing_writes::update_marks(known, found);
        }
        // Qdrant automatically recovers a Dead replica from any Active replica, even an incomplete one.
        for (shard, replicas) in &mut self.replicas {
            let current = view.collection(&shard.collection);
            let transfers = current.into_iter().flat_map(|current| &current.transfers);
            for transfer in transfers.filter(|transfer| transfer.shard == shard.shard) {
                inherit(replicas, transfer.from, transfer.to);
            }
        }
        self.replicas.retain(|shard, replicas| {
            let current = match &view.collections {
                Observed::Unknown(_) => return true,
                Observed::Known(all) => all.get(&shard.collection),
            };
            replicas.retain(|peer, _| match current {
                None => false,
                Some(Observed::Unknown(_)) => true,
                Some(Observed::Known(_)) => copy(view, shard, *peer).is_some(),
            });
            !replicas.is_empty()
        });
    }

    /// Call for every action sent to Qdrant, whatever the response. If a transfer's source is incomplete, its target is
    /// marked incomplete at once, because another task may be the leader by the time the transfer finishes.
    pub(crate) fn record_action(&mut self, action: &RepairAction) {
        if let Some((shard, from, to)) = action.transfer_to_start()
            && let Some(replicas) = self.replicas.get_mut(shard)
        {
            inherit(replicas, from, to);
        }
    }

    /// Marks the incomplete replicas in `view` for the planner.
    pub(crate) fn annotate_view(&self, view: &mut ClusterView) {
        let Observed::Known(all) = &mut view.collections else {
            return;
        };
        for (shard, replicas) in &self.replicas {
            let Some(Observed::Known(current)) = all.get_mut(&shard.collection) else {
                continue;
            };
            if let Some(current) = current.shards.get_mut(&shard.shard) {
                for (peer, copy) in &mut current.replicas {
                    copy.missing_data = replicas.get(peer).copied();
                }
            }
        }
    }

    /// Stores the list of incomplete replicas in the cluster metadata if it has changed.
    ///
    /// # Errors
    /// The write to the local Qdrant failed or timed out.
    pub(crate) async fn write(&mut self, client: &Client) -> Result<(), MetadataError> {
        let all = self.replicas.iter().flat_map(|(shard, replicas)| {
            replicas.iter().map(move |(peer, missing)| Entry {
                shard: shard.clone(),
                peer: *peer,
                missing: *missing,
            })
        });
        KEY.write_if_changed(client, &mut self.recorded, all.collect())
            .await
    }
}

fn inherit(replicas: &mut missing_writes::IncompleteReplicas, from: PeerId, to: PeerId) {
    if let Some(missing) = replicas.get(&from).copied() {
        let marked = replicas.entry(to).or_insert(missing);
        *marked = missing.max(*marked);
    }
}

fn copy<'a>(view: &'a ClusterView, shard: &ShardRef, peer: PeerId) -> Option<&'a Replica> {
    view.shard(shard)?.replicas.get(&peer)
}

#[cfg(test)]
mod tests {
    use planner::names::{CollectionName, ShardId};

    use super::super::observe_cluster::tests::{surveyed, view};
    use super::*;
    use crate::qdrant::standins::Standins;

    type Found = BTreeMap<ShardRef, ReplicaComparisonResult>;

    fn shard() -> ShardRef {
        ShardRef {
            collection: CollectionName::from("c"),
            shard: ShardId(0),
        }
    }

    /// A view in which shard `c/0` has replicas on peers 1 and 2; `second` is the state on peer 2.
    fn seen(second: &str, transfers: &str) -> ClusterView {
        let collection = surveyed(&format!(
            r#"{{"peer_id":1,"shard_count":1,"shard_transfers":[{transfers}],
            "local_shards":[{{"shard_id":0,"points_count":1,"state":"Active"}}],
            "remote_shards":[{{"shard_id":0,"peer_id":2,"state":"{second}"}}]}}"#
        ));
        let collection = (CollectionName::from("c"), Observed::Known(collection));
        view(Observed::Known([collection].into()))
    }

    fn lacks(known: &IncompleteReplicaRecord) -> Option<MissingData> {
        let mut view = seen("Active", "");
        known.annotate_view(&mut view);
        copy(&view, &shard(), PeerId(2))?.missing_data
    }

    fn found() -> Found {
        [(
            shard(),
            [(PeerId(2), Some(MissingData::MissedWrites))].into(),
        )]
        .into()
    }

    fn replicate() -> RepairAction {
        let (shard, from, to) = (shard(), PeerId(1), PeerId(2));
        RepairAction::Replicate { shard, from, to }
    }

    #[test]
    fn a_transfer_from_an_incomplete_replica_marks_the_target_immediately() {
        let mut known = IncompleteReplicaRecord::default();
        let source = [(
            shard(),
            [(PeerId(1), Some(MissingData::MissedWrites))].into(),
        )];
        known.observe(&source.into(), &seen("Dead", ""));
        known.record_action(&replicate());
        known.observe(&Found::new(), &seen("Partial", ""));
        assert_eq!(lacks(&known), Some(MissingData::MissedWrites));
    }

    #[test]
    fn a_transfer_that_qdrant_starts_also_marks_the_target() {
        let mut known = IncompleteReplicaRecord::default();
        let source = [(
            shard(),
            [(PeerId(1), Some(MissingData::MissedWrites))].into(),
        )];
        known.observe(&source.into(), &seen("Dead", ""));
        let transfer = r#"{"shard_id":0,"from":1,"to":2,"sync":true}"#;
        known.observe(&Found::new(), &seen("Recovery", transfer));
        known.observe(&Found::new(), &seen("Active", ""));
        assert_eq!(lacks(&known), Some(MissingData::MissedWrites));
    }

    #[test]
    fn a_replica_is_incomplete_until_its_content_is_found_equal() {
        let mut known = IncompleteReplicaRecord::default();
        known.observe(&found(), &seen("Active", ""));
        // Qdrant recovers the replica on its own, but transfers only the writes that it knows are missing.
        for state in ["Active", "Dead", "Active"] {
            known.observe(&Found::new(), &seen(state, ""));
            assert_eq!(lacks(&known), Some(MissingData::MissedWrites));
        }
        let equal = [(shard(), [(PeerId(1), None), (PeerId(2), None)].into())];
        known.observe(&equal.into(), &seen("Active", ""));
        assert_eq!(lacks(&known), None);
    }

    #[test]
    fn a_mark_that_reaches_the_source_during_a_transfer_stays_on_the_target() {
        let mut known = IncompleteReplicaRecord::default();
        known.record_action(&replicate());
        let source = [(
            shard(),
            [(PeerId(1), Some(MissingData::MissedWrites))].into(),
        )];
        let transfer = r#"{"shard_id":0,"from":1,"to":2,"sync":true}"#;
        known.observe(&source.into(), &seen("Recovery", transfer));
        known.observe(&Found::new(), &seen("Active", ""));
        assert_eq!(lacks(&known), Some(MissingData::MissedWrites));
    }

    #[test]
    fn a_removed_replica_is_forgotten_and_an_unreadable_one_is_not() {
        let mut known = IncompleteReplicaRecord::default();
        known.observe(&found(), &seen("Active", ""));
        known.observe(
            &Found::new(),
            &view(Observed::Unknown("it hangs".to_owned())),
        );
        assert_eq!(lacks(&known), Some(MissingData::MissedWrites));
        known.observe(&Found::new(), &view(Observed::Known(BTreeMap::new())));
        assert_eq!(lacks(&known), None);
    }

    #[tokio::test]
    async fn the_next_leader_reads_the_marks() {
        let qdrant = Standins::start(1).await;
        let client = qdrant.client.clone();
        let mut known = IncompleteReplicaRecord::read(&client).await.unwrap();
        known.write(&client).await.unwrap();
        assert_eq!(qdrant.key(KEY.name), None, "nothing has changed");
        known.observe(&found(), &seen("Active", ""));
        known.write(&client).await.unwrap();
        let next = IncompleteReplicaRecord::read(&client).await.unwrap();
        assert_eq!(lacks(&next), Some(MissingData::MissedWrites));
        let record = qdrant.key(KEY.name).unwrap();
        let entry =
            serde_json::json!({"collection": "c", "shard": 0, "peer": 2, "lacks": "writes"});
        assert_eq!(record, serde_json::json!([entry]));
    }
}
