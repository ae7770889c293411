//! Restores aliases and quotas at the end of disaster recovery.

use std::collections::BTreeMap;

use planner::ids::PeerId;
use planner::names::CollectionName;
use planner::records::RestoreProgress;
use planner::records::backup::BackupManifest;
use planner::restore::disaster_recovery;
use planner::restore::wait_reason::DecisionReason;
use qdrant_api::{Alias, AliasChange};

use super::APPLY_SECS;
use super::context::RestoreContext;
use super::driver::Restore;
use super::outcome::{StepResult, transient};
use crate::backup::cluster_settings::has_custom_quotas;
use crate::events;
use crate::qdrant::metadata::COMMIT_TIMEOUT;
use crate::qdrant::other_qdrant::rest_client_for_peer;

/// Restores the cluster's quotas, unless the tasks already configure their own. This runs last, because quotas could
/// reject the restored data.
pub(super) async fn restore_quotas(
    context: &RestoreContext,
    manifest: &BackupManifest,
) -> StepResult<()> {
    let settings = context.backup_store.read_cluster_settings(manifest).await;
    let Some(quotas) = settings.map_err(|error| transient(&error))?.quotas else {
        return Ok(());
    };
    // Check every peer: a Qdrant version without quota support would stop permanently when it applies this Raft entry.
    let info = context.cluster_info().await?;
    for peer in info.peers.keys() {
        let qdrant = rest_client_for_peer(&context.client, &info, PeerId(*peer))?;
        match qdrant.with_timeout(COMMIT_TIMEOUT).quotas().await {
            Ok(present) if has_custom_quotas(&present) => return Ok(()),
            Ok(_) => {}
            Err(error) if error.is_not_found() => {
                tracing::warn!(
                    event = events::RESTORE_SKIPPED,
                    "Quotas {quotas} are not restored: the Qdrant version of peer {peer} does not support quotas"
                );
                return Ok(());
            }
            Err(error) => return Err(transient(&error)),
        }
    }
    let client = context.client.with_timeout(COMMIT_TIMEOUT);
    client
        .set_quotas(&quotas)
        .await
        .map_err(|error| transient(&error))
}

impl Restore<'_, RestoreProgress> {
    /// Creates these aliases, whose names are closed. An application may have created an empty collection in place of
    /// an alias that it missed.
    pub(super) async fn restore_aliases(
        &self,
        aliases: BTreeMap<String, CollectionName>,
    ) -> StepResult<()> {
        if aliases.is_empty() {
            return Ok(());
        }
        let client = &self.context.client;
        let collections = client.collections().await;
        let collections = collections.map_err(|error| transient(&error))?;
        let mut changes = Vec::new();
        for (alias_name, target) in aliases {
            if !collections.contains(&alias_name) || self.free_name(&alias_name).await? {
                changes.push(AliasChange::Create(Alias {
                    alias_name,
                    collection_name: target.0,
                }));
            }
        }
        if changes.is_empty() {
            return Ok(());
        }
        let result = client.set_aliases(&changes, APPLY_SECS).await;
        result.map_err(|error| transient(&error))
    }

    /// Deletes the collection that has an alias's name. Returns false if an operator chose to keep it instead.
    async fn free_name(&self, alias: &str) -> StepResult<bool> {
        let points = self.context.client.count(alias, true, None).await;
        let points = points.map_err(|error| transient(&error))?;
        let name = CollectionName(alias.to_owned());
        let generation = &self.store_and_generation.generation;
        match disaster_recovery::may_delete_for_alias(&self.record, generation, &name, points) {
            Ok(()) => {
                self.drop_collection(&name).await?;
                tracing::info!(
                    event = events::RESTORE_CLEARED,
                    "Deleted the empty collection {name}, because the backup has an alias of that name"
                );
                Ok(true)
            }
            Err(why) if self.record.loss_accepted_by.is_some() => {
                tracing::warn!(
                    event = events::RESTORE_SKIPPED,
                    "Alias {name} is not restored: a collection has that name, and {why}"
                );
                Ok(false)
            }
            Err(why) => Err(DecisionReason::AliasNameTaken(name, why).into()),
        }
    }
}
