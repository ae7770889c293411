//! Cluster settings stored with a backup in the restic repository. They are not in the backup's manifest, because
//! unknown fields in a manifest are rejected when it is read.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use planner::cluster::view::ClusterView;
use planner::names::{CollectionName, ShardId};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::write_log::collection_uuid;
use crate::events;

/// The name of the settings file in a restic snapshot.
pub(crate) const FILE_NAME: &str = "cluster.json";

/// The settings that are not part of any collection's configuration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ClusterSettings {
    /// The cluster's quotas, as the request body for Qdrant's `PUT /quotas`.
    pub(crate) quotas: Option<Value>,
    /// The replica count of each shard that has more replicas than its collection's replication factor. This is needed
    /// because Qdrant does not store the replication factor of a shard key.
    #[serde(rename = "copies")]
    pub(crate) replica_counts_above_factor: BTreeMap<CollectionName, BTreeMap<ShardId, usize>>,
    /// Qdrant's uuid of each collection, which tells it from a later one of the same name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) uuids: BTreeMap<CollectionName, String>,
    /// Raft had committed this entry before the backup began. `None` if a later leader has finished the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) raft_index: Option<u64>,
}

impl ClusterSettings {
    /// Collects the current settings. Quotas are read from Qdrant's file in `storage`, because `GET /quotas` waits for
    /// every dead peer.
    pub(crate) fn collect_current(storage: &Path, view: &ClusterView) -> Self {
        let mut settings = Self {
            uuids: collection_uuids(storage, view),
            ..Self::default()
        };
        let file = storage.join("quota.json");
        match std::fs::read(&file).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Ok(quotas) => settings.quotas = Some(quotas).filter(has_custom_quotas),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(
                event = events::BACKUP_INCOMPLETE,
                "The backup omits the quotas: cannot read {}: {error}",
                file.display()
            ),
        }
        for (name, collection) in view.readable_collections() {
            for (id, shard) in &collection.shards {
                let live_replicas = shard
                    .replicas
                    .iter()
                    .filter(|(peer, replica)| replica.is_active() && view.is_alive(**peer))
                    .count();
                if live_replicas > collection.replication_factor as usize {
                    settings
                        .replica_counts_above_factor
                        .entry(name.clone())
                        .or_default()
                        .insert(*id, live_replicas);
                }
            }
        }
        settings
    }
}

/// The uuid of each collection in `view`, from Qdrant's files in `storage`.
pub(super) fn collection_uuids(
    storage: &Path,
    view: &ClusterView,
) -> BTreeMap<CollectionName, String> {
    let mut uuids = BTreeMap::new();
    for (name, _) in view.readable_collections() {
        match collection_uuid(storage, name) {
            Ok(uuid) => uuids.extend(uuid.map(|uuid| (name.clone(), uuid))),
            Err(why) => tracing::warn!(
                event = events::BACKUP_INCOMPLETE,
                "The backup omits the uuid of {name}: {why:#}"
            ),
        }
    }
    uuids
}

/// Whether the quotas differ from Qdrant's default.
pub(crate) fn has_custom_quotas(quotas: &Value) -> bool {
    *quotas != json!({"enabled": false})
}
