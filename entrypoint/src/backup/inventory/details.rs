//! Describes the collections of one backup.

use anyhow::{Result, bail};
use planner::backup::catalog::BackupContents;
use planner::backup::folder::{RecordRead, catalog_entry};
use planner::backup::prune::manual::implied_expiry;
use planner::ids::StoreId;
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, BackupTrigger, ManifestCollection};
use planner::time::Utc;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Inventory;
use crate::backup::error::RequestRejection;
use crate::backup::pin::read_own_cluster_backup;

/// The response of `GET /v1/catalog/{backup}`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct BackupDetails {
    #[serde(rename = "set")]
    #[schema(value_type = String)]
    pub backup: BackupId,
    #[schema(value_type = String)]
    pub started: Utc,
    #[schema(value_type = String)]
    pub ended: Utc,
    /// The Qdrant version that created the backup.
    pub qdrant: String,
    pub bytes: u64,
    /// Whether an operator or a restore requested the backup. Only such a backup can be deleted.
    #[serde(default)]
    pub manual: bool,
    /// When a manual backup is deleted, unless it is pinned.
    #[schema(value_type = Option<String>)]
    pub expires: Option<Utc>,
    pub pin: Option<PinDetails>,
    pub collections: Vec<CollectionDetails>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct PinDetails {
    pub by: String,
    pub why: String,
    #[schema(value_type = String)]
    at: Utc,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct CollectionDetails {
    #[schema(value_type = String)]
    pub name: CollectionName,
    /// The number of points, which is an estimate for large shards. Null for an incomplete collection.
    pub points: Option<u64>,
    pub bytes: u64,
    /// Whether the backup has every shard of the collection.
    pub complete: bool,
    /// Whether a file of the collection failed verification.
    pub corrupt: bool,
    pub aliases: Vec<String>,
    /// Whether the cluster now has a collection or alias of this name. Null if this task cannot tell.
    #[serde(rename = "exists")]
    pub name_exists_in_cluster: Option<bool>,
}

impl Inventory {
    /// Reads a finished backup of this cluster.
    pub(crate) async fn finished(
        &self,
        store_id: &StoreId,
        backup: BackupId,
    ) -> Result<(BackupManifest, BackupContents)> {
        let folder = read_own_cluster_backup(&self.store, store_id, backup).await?;
        let known = catalog_entry(&folder, store_id, "");
        let (Some(contents), RecordRead::Valid(manifest)) = (known.contents(), folder.manifest)
        else {
            let state = match known.tombstoned {
                true => "being deleted",
                false => "not finished",
            };
            bail!(RequestRejection::Conflict(format!(
                "backup {backup} is {state}"
            )));
        };
        Ok((manifest, contents.clone()))
    }

    /// Describes a finished backup of this cluster.
    pub(crate) async fn details(
        &self,
        store_id: &StoreId,
        backup: BackupId,
    ) -> Result<BackupDetails> {
        let (manifest, contents) = self.finished(store_id, backup).await?;
        let pin = match self.store.read_pin(backup).await {
            RecordRead::Valid(pin) => Some(PinDetails {
                by: pin.pinned_by,
                why: pin.why,
                at: pin.at,
            }),
            RecordRead::Absent => None,
            // An invalid pin protects the backup too, and must not keep an operator from restoring it.
            RecordRead::Invalid(why) => Some(PinDetails {
                by: "unknown".to_owned(),
                why: why.to_string(),
                at: manifest.ended,
            }),
            RecordRead::Unreadable(why) => bail!("cannot read the pin of backup {backup}: {why}"),
        };
        let collections = manifest.collections.into_iter().map(|entry| {
            let status = contents.collections.get(&entry.name);
            collection(
                entry,
                status.is_some_and(|status| status.failed_verification),
            )
        });
        Ok(BackupDetails {
            backup,
            started: manifest.started,
            ended: manifest.ended,
            qdrant: manifest.provenance.qdrant_version,
            bytes: contents.bytes,
            manual: manifest.trigger == BackupTrigger::Manual,
            expires: (self.store.expiry(backup).await?).or(implied_expiry(backup, Some(&contents))),
            pin,
            collections: collections.collect(),
        })
    }
}

fn collection(entry: ManifestCollection, corrupt: bool) -> CollectionDetails {
    let points = entry.points();
    let bytes = entry.files.iter().map(|file| file.bytes);
    CollectionDetails {
        name: entry.name,
        points,
        bytes: bytes.fold(0, u64::saturating_add),
        complete: entry.has_all_shards,
        corrupt,
        aliases: entry
            .description
            .into_iter()
            .flat_map(|it| it.aliases)
            .collect(),
        name_exists_in_cluster: None,
    }
}
