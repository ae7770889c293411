//! Records in Qdrant's key map how many extra copies the controller made, so that whoever leads
//! later drops as many.

use std::collections::BTreeMap;

use planner::names::ShardRef;
use planner::repair::action::RepairAction;
use planner::repair::cluster_view::ClusterView;
use planner::repair::extra_copies::{self, ExtraCopies};
use planner::repair::missing_writes::ComparedCopies;
use qdrant_api::Client;
use serde::{Deserialize, Serialize};

use crate::events;
use crate::log::chain;
use crate::qdrant::metadata::{MetadataError, MetadataKey};

/// Where they are on record, in Qdrant's key map.
const KEY: MetadataKey<Vec<Entry>> = MetadataKey::plain("entrypoint.extra_copies");

/// What is known of them.
#[derive(Debug, Default)]
pub(crate) struct Extra {
    copies: ExtraCopies,
    recorded: Vec<Entry>,
}

/// The extra copies of one shard, as they are on record.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    #[serde(flatten)]
    shard: ShardRef,
    copies: usize,
}

impl Extra {
    /// What those who led before us have left.
    ///
    /// # Errors
    /// Our Qdrant does not answer. A record that cannot be understood costs no more than room.
    pub(crate) async fn read(client: &Client) -> Result<Self, MetadataError> {
        let recorded: Vec<Entry> = match KEY.read_or_default(client).await {
            Err(error @ MetadataError::Invalid { .. }) => {
                tracing::warn!(event = events::REPAIR_FAILED, "{}", chain(&error));
                Vec::new()
            }
            read => read?,
        };
        let copies = recorded.iter();
        let copies = copies.map(|entry| {
            (
                entry.shard.clone(),
                extra_copies::ExtraCopyCount::of(entry.copies),
            )
        });
        Ok(Self {
            copies: copies.collect(),
            recorded,
        })
    }

    /// Takes in what the comparison found and what has become of them, and shows them to whoever plans.
    pub(crate) fn observe(
        &mut self,
        found: &BTreeMap<ShardRef, ComparedCopies>,
        view: &mut ClusterView,
    ) {
        extra_copies::observe(&mut self.copies, found, view);
        self.mark(view);
    }

    /// Nobody looked for a while: whether copies that were the same still are is not known.
    pub(crate) fn interrupted(&mut self) {
        for extra in self.copies.values_mut() {
            *extra = extra_copies::ExtraCopyCount::of(extra.copies);
        }
    }

    /// Shows them to whoever asks a precondition.
    pub(crate) fn mark(&self, view: &mut ClusterView) {
        view.service.extra.clone_from(&self.copies);
    }

    /// Qdrant was asked for this, upon this view.
    pub(crate) fn begun(&mut self, view: &ClusterView, action: &RepairAction) {
        extra_copies::begun(&mut self.copies, view, action);
    }

    /// Leaves them to whoever leads next, when something has changed.
    ///
    /// # Errors
    /// Our Qdrant did not write it, or not in time.
    pub(crate) async fn write(&mut self, client: &Client) -> Result<(), MetadataError> {
        let now = self.copies.iter().map(|(shard, extra)| Entry {
            shard: shard.clone(),
            copies: extra.copies,
        });
        KEY.update(client, &mut self.recorded, now.collect()).await
    }
}

#[cfg(test)]
mod tests {
    use planner::names::{CollectionName, ShardId};
    use planner::observed::Observed;

    use super::*;
    use crate::api::control_port::tests::qdrant;
    use crate::runtime::cluster::observe_cluster::tests::{surveyed, view};

    #[tokio::test]
    async fn the_next_leader_knows_them_until_they_are_gone() {
        let (client, keys) = qdrant().await;
        let shard = ShardRef {
            collection: CollectionName::from("c"),
            shard: ShardId(0),
        };
        let mut known = Extra::read(&client).await.unwrap();
        known.write(&client).await.unwrap();
        assert!(keys.lock().unwrap().is_empty(), "nothing has changed");

        known
            .copies
            .insert(shard.clone(), extra_copies::ExtraCopyCount::of(1));
        known.write(&client).await.unwrap();
        let record = keys.lock().unwrap().get(KEY.name).cloned().unwrap();
        let entry = serde_json::json!({"collection": "c", "shard": 0, "copies": 1});
        assert_eq!(record, serde_json::json!([entry]));

        let mut next = Extra::read(&client).await.unwrap();
        let mut unread = view(Observed::Unknown("it hangs".to_owned()));
        next.observe(&BTreeMap::new(), &mut unread);
        assert_eq!(
            unread.service.extra,
            [(shard, extra_copies::ExtraCopyCount::of(1))].into()
        );
        // There is one copy, and one is wanted.
        let there = surveyed(
            r#"{"peer_id":1,"shard_count":1,"shard_transfers":[],"remote_shards":[],
            "local_shards":[{"shard_id":0,"points_count":1,"state":"Active"}]}"#,
        );
        let there = (CollectionName::from("c"), Observed::Known(there));
        let mut seen = view(Observed::Known([there].into()));
        next.observe(&BTreeMap::new(), &mut seen);
        assert_eq!(seen.service.extra, BTreeMap::new());
        next.write(&client).await.unwrap();
        let record = keys.lock().unwrap().get(KEY.name).cloned();
        assert_eq!(record, Some(serde_json::json!([])));
    }
}
