//! Restores aliases and quotas at the end of disaster recovery.

use planner::backup::restore::fallback;
use planner::ids::PeerId;
use planner::names::CollectionName;
use planner::records::RestoreProgress;
use planner::records::backup::BackupManifest;
use qdrant_api::{Alias, AliasChange};

use super::APPLY_SECS;
use super::context::RestoreContext;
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

pub(super) async fn restore_aliases(
    context: &RestoreContext,
    record: &RestoreProgress,
    manifests: &[BackupManifest],
) -> StepResult<()> {
    let create = |(alias_name, target): (String, CollectionName)| {
        AliasChange::Create(Alias {
            alias_name,
            collection_name: target.0,
        })
    };
    let changes: Vec<_> = fallback::aliases_to_restore(record, manifests)
        .into_iter()
        .map(create)
        .collect();
    if changes.is_empty() {
        return Ok(());
    }
    let result = context.client.set_aliases(&changes, APPLY_SECS).await;
    result.map_err(|error| transient(&error))
}
