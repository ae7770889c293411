//! Reads restore requests from Qdrant's cluster metadata.

use std::collections::BTreeSet;

use planner::backup::catalog::CatalogedBackup;
use planner::backup::create::beside_restore;
use planner::backup::prune::needed::restore_sources;
use planner::ids::GenerationId;
use planner::names::CollectionName;
use planner::observed::Observed;
use planner::records::JOB_TOKEN_FIELD;
use planner::records::backup::CollectionDescription;
use planner::records::backup::ids::BackupId;
use planner::restore::{deleted_collections, other_store};
use qdrant_api::Client;

use super::run::Observation;
use crate::qdrant::metadata::{self, MetadataError};
use crate::runtime::operation_records;

/// What a manual restore keeps out of a backup.
#[derive(Default)]
pub(super) struct BesideRestore {
    /// The collections that it is still filling.
    pub partly_restored: BTreeSet<CollectionName>,
    /// The collections that it may have deleted for their names.
    pub given_up: BTreeSet<CollectionName>,
}

/// Changes `seen` to what a backup records while a manual restore runs. If the restore's record is invalid, every
/// collection with a restore token counts as partly restored.
pub(super) async fn account_for_restore(
    client: &Client,
    seen: &mut Observation,
) -> Result<BesideRestore, MetadataError> {
    let described = &mut seen.collection_descriptions;
    match metadata::MANUAL_RESTORE_JOB.read(client).await {
        Ok(None) => Ok(BesideRestore::default()),
        Ok(Some(job)) => {
            beside_restore::add_pending_aliases(&job, described);
            let given_up = beside_restore::mark_names_given_up(&job, &mut seen.view, described);
            let unfinished = job
                .unfinished_collections()
                .filter(|name| !given_up.contains(*name));
            Ok(BesideRestore {
                partly_restored: unfinished.cloned().collect(),
                given_up,
            })
        }
        Err(MetadataError::Invalid { .. }) => {
            let marked = |seen: &Observed<CollectionDescription>| {
                let config = seen.known().map(|description| &description.config);
                config.is_some_and(|config| config["metadata"].get(JOB_TOKEN_FIELD).is_some())
            };
            let marked = described.iter().filter(|(_, seen)| marked(seen));
            Ok(BesideRestore {
                partly_restored: marked.map(|(name, _)| name.clone()).collect(),
                given_up: BTreeSet::new(),
            })
        }
        Err(error) => Err(error),
    }
}

/// The backups of this cluster's store that a manual restore is reading, or at which the write log of a restored
/// collection may still begin.
pub(crate) async fn backups_in_use(
    client: &Client,
    backups: &[CatalogedBackup],
) -> Result<BTreeSet<BackupId>, MetadataError> {
    // In this order, no restore is missed: a job is replaced only after its end is recorded.
    let job = metadata::MANUAL_RESTORE_JOB.read(client).await?;
    let mut operations = operation_records::read_all(client).await?.readable;
    let recovery = metadata::DISASTER_RECOVERY_PROGRESS.read(client).await?;
    if let Some(job) = job.as_ref().filter(|job| job.has_ended())
        && operations.iter().all(|record| record.id != job.token)
    {
        operations.push(job.into());
    }
    let mut in_use = restore_sources(backups, &operations, recovery.as_ref());
    in_use.extend(job.as_ref().and_then(other_store::own_backup_in_use));
    Ok(in_use)
}

/// The collections that count as deleted in this generation although none of its backups lists them; see
/// [`deleted_collections::counted_as_deleted_if_missing`]. Empty if the cluster metadata is unreadable, which is safe
/// because a later backup records them.
pub(crate) async fn collections_counted_as_deleted(
    client: &Client,
    generation: &GenerationId,
) -> BTreeSet<CollectionName> {
    let read = async {
        Ok((
            metadata::DISASTER_RECOVERY_PROGRESS.read(client).await?,
            metadata::OPERATOR_RESTORE_DECISION.read(client).await?,
        ))
    };
    match read.await {
        Ok((restore, decision)) => deleted_collections::counted_as_deleted_if_missing(
            generation,
            restore.as_ref(),
            decision.as_ref(),
        ),
        Err::<_, MetadataError>(error) => {
            let why = crate::log::error_chain(&error);
            tracing::debug!("Cannot read the restore records to find deleted collections: {why}");
            BTreeSet::new()
        }
    }
}
