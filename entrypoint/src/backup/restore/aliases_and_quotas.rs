//! Brings back what a backup holds beside its collections, at the end of the restore of everything.

use planner::backup::restore::fallback;
use planner::ids::PeerId;
use planner::names::CollectionName;
use planner::records::RestoreProgress;
use planner::records::backup::BackupManifest;
use qdrant_api::{Alias, AliasChange};

use super::APPLY_SECS;
use super::context::RestoreContext;
use super::outcome::{Done, wait};
use crate::backup::cluster_settings::are_set;
use crate::events;
use crate::qdrant::metadata::COMMIT_TIMEOUT;
use crate::qdrant::other_qdrant::qdrant_of;

/// Last, because they could refuse what is restored. Quotas of the tasks' own configuration stay.
pub(super) async fn restore_quotas(site: &RestoreContext, manifest: &BackupManifest) -> Done<()> {
    let settings = site.backup_store.settings(manifest).await;
    let Some(quotas) = settings.map_err(|error| wait(&error))?.quotas else {
        return Ok(());
    };
    // Each is asked: a single Qdrant that does not know of quotas would stop for good.
    let info = site.info().await?;
    for peer in info.peers.keys() {
        let qdrant = qdrant_of(&site.client, &info, PeerId(*peer))?;
        match qdrant.with_timeout(COMMIT_TIMEOUT).quotas().await {
            Ok(present) if are_set(&present) => return Ok(()),
            Ok(_) => {}
            Err(error) if error.is_not_found() => {
                tracing::warn!(
                    event = events::RESTORE_SKIPPED,
                    "the quotas {quotas}: the Qdrant of peer {peer} is too old"
                );
                return Ok(());
            }
            Err(error) => return Err(wait(&error)),
        }
    }
    let client = site.client.with_timeout(COMMIT_TIMEOUT);
    client
        .set_quotas(&quotas)
        .await
        .map_err(|error| wait(&error))
}

/// Gives the collections their other names again.
pub(super) async fn restore_aliases(
    site: &RestoreContext,
    record: &RestoreProgress,
    manifests: &[BackupManifest],
) -> Done<()> {
    let create = |(alias_name, target): (String, CollectionName)| {
        AliasChange::Create(Alias {
            alias_name,
            collection_name: target.0,
        })
    };
    let changes: Vec<_> = fallback::aliases(record, manifests)
        .into_iter()
        .map(create)
        .collect();
    if changes.is_empty() {
        return Ok(());
    }
    let given = site.client.set_aliases(&changes, APPLY_SECS).await;
    given.map_err(|error| wait(&error))
}
