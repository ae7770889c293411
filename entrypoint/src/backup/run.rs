//! Runs one backup from plan to manifest, for any trigger. Callers differ in how they wait for the uploads: the
//! scheduler polls in steps that another leader can resume, and a shutdown waits until its deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Result, anyhow, bail};
use planner::backup::create::manifest::{ClusterAtBackupEnd, NoManifestReason, create_manifest};
use planner::backup::create::plan::{
    BackupPlanInput, CollectionDescriptions, NoPlanReason, PreviousShardUploaders, plan_backup,
    shard_uploaders,
};
use planner::backup::folder::RecordRead;
use planner::backup::request::BackupRequest;
use planner::cluster::view::ClusterView;
use planner::ids::{GenerationId, PeerId, StoreId, TaskId};
use planner::names::{CollectionName, ShardRef};
use planner::observed::Observed;
use planner::records::DataLabel;
use planner::records::backup::ids::BackupId;
use planner::records::backup::missing::MissingShardOrCollection;
use planner::records::backup::{
    BackupManifest, BackupPlan, BackupProvenance, BackupScope, BackupTrigger, ManifestCollection,
    ShardUploadOutcome, UploadResultRecord,
};
use planner::restore::deleted_collections::{
    counted_as_deleted_after_quorum_recovery, deletions_to_record,
};
use planner::shutdown::final_backup::could_retry_include_missing;
use planner::time::Utc;
use qdrant_api::Client;

use super::catalog::BackupCatalog;
use super::cluster_settings::{ClusterSettings, collection_uuids};
use super::describe_collection::api_shard_key;
use super::{BackupStore, BackupStoreError, restore_records};
use crate::events;
use crate::log::error_chain;
use crate::qdrant::metadata;
use crate::runtime::cluster::incomplete_replicas::IncompleteReplicaRecord;
use crate::store::CreateOutcome;

/// Replicas that could not be read for a backup. The next attempt chooses other replicas of those shards.
pub(crate) type FailedReplicas = BTreeSet<(ShardRef, PeerId)>;

/// What triggered a backup.
pub(super) enum Trigger {
    Schedule,
    Request(BackupRequest),
    Shutdown,
}

/// A fresh view of the cluster and its collections, used to plan or finish a backup.
pub(super) struct Observation {
    pub(super) view: ClusterView,
    pub(super) collection_descriptions: CollectionDescriptions,
    pub(super) now: Utc,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ManifestWriteError {
    #[error("{0}")]
    Permanent(String),
    #[error("cannot be finished: {0}")]
    Transient(String),
}

pub(super) struct BackupRun<'a> {
    /// The client for the local Qdrant.
    pub(super) client: &'a Client,
    pub(super) backup_store: &'a BackupStore,
    pub(super) provenance: BackupProvenance,
    /// Qdrant's storage directory.
    pub(super) storage_dir: &'a Path,
    /// Whether to fail instead of omitting a shard that another attempt could include.
    pub(super) must_be_complete: bool,
    /// Set for a final backup, which can begin before its generation is published, and has no successor to make up for that.
    pub(super) data_label: Option<&'a DataLabel>,
}

pub(super) fn backup_provenance(
    cluster: &StoreId,
    generation: &GenerationId,
    qdrant: &str,
    task: &TaskId,
) -> BackupProvenance {
    BackupProvenance {
        store_id: cluster.clone(),
        generation: generation.clone(),
        qdrant_version: qdrant.to_owned(),
        image_version: env!("CARGO_PKG_VERSION").to_owned(),
        controller: task.clone(),
    }
}

impl BackupRun<'_> {
    /// Chooses a source replica for each shard. If the planner finds no plan, the error can be downcast to [`NoPlanReason`].
    pub(super) async fn plan(
        &self,
        backup: BackupId,
        trigger: &Trigger,
        catalog: &BackupCatalog,
        failed: &FailedReplicas,
        mut seen: Observation,
    ) -> Result<BackupPlan> {
        let restore = restore_records::account_for_restore(self.client, &mut seen).await?;
        let mut order = self
            .order(backup, catalog, &mut seen, restore.partly_restored)
            .await;
        order.previously_failed_replicas.clone_from(failed);
        match trigger {
            Trigger::Schedule => {}
            Trigger::Request(request) => {
                order.trigger = BackupTrigger::Manual;
                order.requester = Some(request.requester.clone());
                order.scope.clone_from(&request.scope);
            }
            Trigger::Shutdown => {
                order.trigger = BackupTrigger::Final;
                // Time is short during a shutdown, so avoid source replicas that timed out in the previous backup.
                let timed_out = order
                    .previous_uploaders
                    .iter()
                    .filter(|(_, (_, bytes))| *bytes == 0);
                order
                    .previously_failed_replicas
                    .extend(timed_out.map(|(of, (peer, _))| (of.clone(), *peer)));
            }
        }
        let plan = plan_backup(&order, &seen.view, &seen.collection_descriptions).map_err(
            |why: NoPlanReason| anyhow::Error::msg(why).context(format!("backup {backup}")),
        )?;
        // Check for missing shards before the uploads start, so that no upload is wasted.
        for collection in &plan.collections {
            let (name, missing) = (&collection.name, &collection.missing_data);
            if let Some(missing) = self.avoidable_gap(name, missing, &seen.view, &restore.given_up)
            {
                bail!("collection {name} cannot be backed up completely: {missing}");
            }
        }
        Ok(plan)
    }

    /// What another attempt could include of a collection, if the backup must be complete. A restore has deleted the
    /// collections in `given_up`.
    fn avoidable_gap<'m>(
        &self,
        name: &CollectionName,
        missing: &'m [MissingShardOrCollection],
        view: &ClusterView,
        given_up: &BTreeSet<CollectionName>,
    ) -> Option<&'m MissingShardOrCollection> {
        let is_required = self.must_be_complete && !given_up.contains(name);
        (missing.iter()).find(|it| is_required && could_retry_include_missing(view, name, it))
    }

    /// Stores the plan, from which the source tasks learn which shards to upload.
    pub(super) async fn store_plan(
        &self,
        plan: &BackupPlan,
    ) -> Result<CreateOutcome, BackupStoreError> {
        let created = self.backup_store.create_record(plan).await?;
        if created == CreateOutcome::OursStored {
            let by = plan
                .requester
                .as_ref()
                .map(|requested| requested.name.as_str());
            tracing::info!(
                event = events::BACKUP_BEGUN,
                by,
                "Started backup {}",
                plan.backup
            );
        }
        Ok(created)
    }

    /// Stores the manifest for the uploaded parts. If a manifest already exists, another controller wrote it from the
    /// same plan.
    pub(super) async fn store_manifest(
        &self,
        plan: &BackupPlan,
        parts: &[UploadResultRecord],
        mut observation: Observation,
        raft_index_at_start: Option<u64>,
    ) -> Result<(BackupManifest, CreateOutcome), ManifestWriteError> {
        let restore = restore_records::account_for_restore(self.client, &mut observation).await;
        let restore =
            restore.map_err(|error| ManifestWriteError::Transient(error_chain(&error)))?;
        let view = &observation.view;
        let settings = ClusterSettings {
            raft_index: raft_index_at_start,
            ..ClusterSettings::collect_current(self.storage_dir, view)
        };
        let end = ClusterAtBackupEnd {
            view,
            uuids: &settings.uuids,
            descriptions: &observation.collection_descriptions,
            provenance: &self.provenance,
            now: observation.now,
        };
        let manifest = create_manifest(plan, parts, end).map_err(|why| match why {
            NoManifestReason::CollectionsUnreadable(why) => ManifestWriteError::Transient(why),
            why => ManifestWriteError::Permanent(why.to_string()),
        })?;
        for collection in &manifest.collections {
            let (name, missing) = (&collection.name, &collection.missing_data);
            if let Some(missing) = self.avoidable_gap(name, missing, view, &restore.given_up) {
                let why = format!("collection {name} is incomplete: {missing}");
                return Err(ManifestWriteError::Permanent(why));
            }
        }
        let kept = self
            .backup_store
            .create_restic_snapshot(&manifest, &settings)
            .await;
        kept.map_err(|error| match error.is_corruption() {
            // Some data has been lost from the repository since its upload. The next backup uploads it again.
            true => ManifestWriteError::Permanent(error_chain(&error)),
            false => ManifestWriteError::Transient(error_chain(&error)),
        })?;
        let created = self.backup_store.create_record(&manifest).await;
        let created =
            created.map_err(|error| ManifestWriteError::Transient(error_chain(&error)))?;
        if created == CreateOutcome::OursStored {
            log_finished(&manifest);
        }
        Ok((manifest, created))
    }

    /// Builds the planner's input for a scheduled backup of all collections. Also updates `seen` to mark the replicas
    /// and collections that must not be used.
    async fn order(
        &self,
        backup: BackupId,
        catalog: &BackupCatalog,
        seen: &mut Observation,
        collections_being_restored: BTreeSet<CollectionName>,
    ) -> BackupPlanInput {
        let (view, described, provenance) = (
            &mut seen.view,
            &mut seen.collection_descriptions,
            self.provenance.clone(),
        );
        match IncompleteReplicaRecord::read(self.client).await {
            Ok(incomplete) => incomplete.annotate_view(view),
            // A backup from a possibly stale replica is better than none.
            Err(error) => tracing::info!(
                event = events::BACKUP_WAITS,
                "Cannot read which replicas are marked incomplete, so the backup may use any Active replica: {}",
                error_chain(&error)
            ),
        }
        for (name, _) in view
            .readable_collections()
            .filter(|(_, collection)| !collection.transfers.is_empty())
        {
            let keyed = described
                .get(name)
                .and_then(Observed::known)
                .is_some_and(|collection| !collection.shard_keys.is_empty());
            if keyed && let Err(why) = self.promoted_keys_are_new(name, catalog).await {
                described.insert(name.clone(), Observed::Unknown(format!("{why:#}")));
            }
        }
        // A partly restored collection does not count as present, so its recorded deletion stays in effect.
        let all = view
            .collections
            .known()
            .into_iter()
            .flat_map(BTreeMap::keys);
        let present = all
            .filter(|name| !collections_being_restored.contains(*name))
            .cloned()
            .collect();
        let mut accepted =
            restore_records::collections_counted_as_deleted(self.client, &provenance.generation)
                .await;
        match self.inherited_collections(catalog).await {
            Ok(names) => accepted.extend(names),
            Err(why) => tracing::debug!("Leaving deletions to the next backup: {why:#}"),
        }
        BackupPlanInput {
            backup,
            trigger: BackupTrigger::Scheduled,
            requester: None,
            scope: BackupScope::AllCollections,
            deleted_collections: deletions_to_record(
                catalog.backups(),
                backup,
                &provenance.generation,
                &present,
                &accepted,
            ),
            provenance,
            now: seen.now,
            collections_being_restored,
            uuids: collection_uuids(self.storage_dir, view),
            previously_failed_replicas: BTreeSet::new(),
            previous_uploaders: self.previous_sources(catalog, &present).await,
        }
    }

    /// The collections that a quorum recovery has taken over, if this generation began with one.
    async fn inherited_collections(
        &self,
        catalog: &BackupCatalog,
    ) -> Result<BTreeSet<CollectionName>> {
        let is_recovered = match self.data_label {
            Some(label) => !label.quorum_loss_survivors.is_empty(),
            None => (metadata::CLUSTER_IDENTITY.read(self.client).await?)
                .is_some_and(|it| !it.quorum_loss_survivors.is_empty()),
        };
        if !is_recovered {
            return Ok(BTreeSet::new());
        }
        let restore = metadata::DISASTER_RECOVERY_PROGRESS
            .read(self.client)
            .await?;
        let decision = metadata::OPERATOR_RESTORE_DECISION
            .read(self.client)
            .await?;
        Ok(counted_as_deleted_after_quorum_recovery(
            catalog.backups(),
            restore.as_ref(),
            decision.as_ref(),
        ))
    }

    /// The replica that the previous backup read for each shard of these collections. Read errors are ignored, because
    /// they only make the next backup slower.
    async fn previous_sources(
        &self,
        catalog: &BackupCatalog,
        names: &BTreeSet<CollectionName>,
    ) -> PreviousShardUploaders {
        let mut desired = names.clone();
        let mut sources = PreviousShardUploaders::new();
        for seen in catalog.backups().iter().rev() {
            // Consider only backups of this generation, because the peers of earlier generations no longer exist.
            let contents = seen
                .contents()
                .filter(|it| it.generation == self.provenance.generation);
            if !contents.is_some_and(|it| it.collections.keys().any(|name| desired.contains(name)))
            {
                continue;
            }
            let RecordRead::Valid(manifest) = self.backup_store.read_manifest(seen.id).await else {
                tracing::debug!("Cannot read the source replicas of backup {}", seen.id);
                break;
            };
            for entry in &manifest.collections {
                if desired.contains(&entry.name) {
                    // Sources from newer backups take precedence.
                    for (shard, source) in shard_uploaders(entry) {
                        sources.entry(shard).or_insert(source);
                    }
                }
                if entry.has_all_shards {
                    desired.remove(&entry.name);
                }
            }
        }
        sources
    }

    /// Backups omit a shard key while `replicate_points` is filling it. This check fails if an earlier backup contains
    /// such a key, because the key then has points of its own, and the backup would be incomplete without them.
    async fn promoted_keys_are_new(
        &self,
        name: &CollectionName,
        catalog: &BackupCatalog,
    ) -> Result<()> {
        let placement = self.client.collection_cluster(&name.0).await;
        let promoted = placement?.take_promoted();
        for key in &promoted {
            tracing::info!(
                event = events::BACKUP_WAITS,
                "Backups omit shard key {key} of collection {name} until replicate_points has finished copying points \
                 into it"
            );
        }
        let complete = catalog.backups().iter().filter_map(|backup| {
            backup
                .contents()?
                .collections
                .get(name)?
                .has_all_shards
                .then_some(backup.id)
        });
        let Some(newest) = complete.max().filter(|_| !promoted.is_empty()) else {
            return Ok(());
        };
        let manifest = self.backup_store.read_manifest(newest);
        let RecordRead::Valid(manifest) = manifest.await else {
            bail!("points are being copied into a shard key, and backup {newest} cannot be read");
        };
        let before = manifest
            .collections
            .iter()
            .filter(|collection| collection.name == *name);
        let keys = before
            .flat_map(|collection| &collection.description)
            .flat_map(|collection| collection.shard_keys.values());
        match keys.map(api_shard_key).find(|key| promoted.contains(key)) {
            Some(key) => Err(anyhow!(
                "the shard key {key} is not Active while points are copied into it"
            )),
            None => Ok(()),
        }
    }
}

/// The replicas whose upload failed in this backup.
pub(super) fn failed_replicas(plan: &BackupPlan, parts: &[UploadResultRecord]) -> FailedReplicas {
    let failed = parts
        .iter()
        .filter(|part| matches!(part.outcome, ShardUploadOutcome::Failed(_)));
    let own_parts = failed.filter(|part| part.backup == plan.backup);
    own_parts
        .map(|part| {
            let shard = ShardRef {
                collection: part.collection.clone(),
                shard: part.shard,
            };
            (shard, part.source_node.peer)
        })
        .collect()
}

/// Adds the replicas that failed in an aborted backup. The other shards keep their entries, because an abort does not
/// wait for their uploads.
pub(super) fn add_failed_replicas(known: &mut FailedReplicas, new: FailedReplicas) {
    known.retain(|(shard, _)| new.iter().all(|(other, _)| other != shard));
    known.extend(new);
}

/// Logs that a backup has finished, and which collections are incomplete.
fn log_finished(manifest: &BackupManifest) {
    let backup = manifest.backup;
    let complete = manifest
        .collections
        .iter()
        .filter(|collection| collection.has_all_shards)
        .count();
    let all = manifest.collections.len();
    let files = manifest
        .collections
        .iter()
        .flat_map(|collection| &collection.files);
    let bytes: u64 = files.map(|file| file.bytes).sum();
    let seconds = manifest.ended.since(manifest.started).as_secs();
    if complete == all {
        tracing::info!(
            event = events::BACKUP_MADE,
            bytes,
            seconds,
            "Finished backup {backup}: {all} collections"
        );
        return;
    }
    tracing::warn!(
        event = events::BACKUP_INCOMPLETE,
        bytes,
        seconds,
        "Backup {backup} is incomplete: {complete} of {all} collections are complete; {}",
        incomplete_collection_messages(manifest).join("; ")
    );
}

/// One message for each incomplete collection in a backup, with the reason.
pub(crate) fn incomplete_collection_messages(manifest: &BackupManifest) -> Vec<String> {
    let lacking = manifest
        .collections
        .iter()
        .filter(|collection| !collection.has_all_shards);
    lacking.map(describe_why_incomplete).collect()
}

pub(super) fn describe_why_incomplete(collection: &ManifestCollection) -> String {
    match collection.missing_data.first() {
        Some(missing) => format!("{}: {missing}", collection.name),
        None => collection.name.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use planner::names::ShardId;

    use super::*;

    #[test]
    fn an_aborted_backup_replaces_only_the_failures_of_its_failed_shards() {
        let replica = |shard: u32, peer: u64| {
            let of = ShardRef {
                collection: "notes".into(),
                shard: ShardId(shard),
            };
            (of, PeerId(peer))
        };
        let mut known = FailedReplicas::from([replica(0, 1), replica(1, 2)]);
        add_failed_replicas(&mut known, FailedReplicas::from([replica(1, 3)]));
        assert_eq!(known, FailedReplicas::from([replica(0, 1), replica(1, 3)]));
    }
}
