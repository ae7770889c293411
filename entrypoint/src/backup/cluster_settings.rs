//! What a backup in the repository holds beside its manifest, whose readers refuse fields that they do not know.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use planner::names::{CollectionName, ShardId};
use planner::repair::cluster_view::ClusterView;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::events;

/// Its name in a snapshot.
pub(super) const FILE: &str = "cluster.json";

/// What no collection's description says.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ClusterSettings {
    /// The body of `PUT /quotas`.
    pub(super) quotas: Option<Value>,
    /// The shards with more copies than their collection's factor: Qdrant does not remember that of a shard key.
    pub(super) copies: BTreeMap<CollectionName, BTreeMap<ShardId, usize>>,
}

impl ClusterSettings {
    /// As they are now. Quotas come from Qdrant's own file in `storage`: `GET /quotas` waits for every dead peer.
    pub(super) fn of(storage: &Path, view: &ClusterView) -> Self {
        let mut settings = Self::default();
        let file = storage.join("quota.json");
        match std::fs::read(&file).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Ok(quotas) => settings.quotas = Some(quotas).filter(are_set),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(
                event = events::BACKUP_INCOMPLETE,
                "quotas are left out: {}: {error}",
                file.display()
            ),
        }
        for (name, collection) in view.known() {
            for (id, shard) in &collection.shards {
                let living = shard
                    .copies
                    .iter()
                    .filter(|(peer, copy)| copy.is_active() && view.alive(**peer))
                    .count();
                if living > collection.factor as usize {
                    settings
                        .copies
                        .entry(name.clone())
                        .or_default()
                        .insert(*id, living);
                }
            }
        }
        settings
    }
}

/// Whether quotas are others than Qdrant has by itself.
pub(super) fn are_set(quotas: &Value) -> bool {
    *quotas != json!({"enabled": false})
}
