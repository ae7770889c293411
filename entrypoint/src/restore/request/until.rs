//! Plans the backup that a restore to a point in time would fold.

use std::collections::BTreeSet;

use planner::backup::catalog::BackupContents;
use planner::backup::write_log::upkeep::newest_full_backup_by;
use planner::names::CollectionName;
use planner::release::UNKNOWN_VERSION;
use planner::restore::fold::point_in_time_id;
use planner::restore::request::{ExistingCollections, check_qdrant_version, resolve_collection};
use planner::time::Utc;

use super::{
    LocalView, RequestError, RestoreRequest, RestoreRequests, STORE_ID_UNKNOWN, Source, bad,
};
use crate::backup::write_log::fold::{FoldBuilder, FoldRequest};

impl RestoreRequests {
    /// The backup with the state at `until`. See [`FoldRequest::deleted`].
    pub(super) async fn source_until(
        &self,
        (until, deleted): (Utc, Option<String>),
        request: &RestoreRequest,
        here: &LocalView,
        existing: &ExistingCollections,
    ) -> Result<Source, RequestError> {
        let unreadable = |why: anyhow::Error| RequestError::StateUnreadable(format!("{why:#}"));
        let catalog = self.backups(here).await?;
        if let Some(why) = catalog.first_read_error() {
            return Err(RequestError::StateUnreadable(why));
        }
        let (backups, store_id) = (catalog.backups(), here.store_id.as_ref());
        let store_id =
            store_id.ok_or(RequestError::StateUnreadable(STORE_ID_UNKNOWN.to_owned()))?;
        let Some(id) = point_in_time_id(backups, self.backup_interval, until) else {
            return bad(format!("no backup id before {until} is free"));
        };
        let is_selected = |name: &CollectionName, aliases: &BTreeSet<String>| {
            request.collection.as_ref().is_none_or(|requested| {
                name == requested
                    || name == existing.resolve_alias(requested)
                    || aliases.contains(&requested.0)
            })
        };
        let order = FoldRequest {
            store_id,
            id: &|_| id,
            requester: None,
            selection: Some(&is_selected),
            deleted: deleted.as_deref(),
        };
        let mut fold = FoldBuilder::preview(&self.backup_store, backups, until, &order).await;
        let mut reference = newest_full_backup_by(backups, until);
        // Retention may have deleted a base while the log was being read.
        if fold.is_err() {
            let fresh = self.backups(here).await?;
            if fresh.first_read_error().is_none() && fresh.backups() != backups {
                fold =
                    FoldBuilder::preview(&self.backup_store, fresh.backups(), until, &order).await;
                reference = newest_full_backup_by(fresh.backups(), until);
            }
        }
        let (manifest, is_fold) = match (fold.map_err(unreadable)?, reference) {
            (Some(fold), _) => (fold, true),
            (None, Some(reference)) => (self.read(reference).await?, false),
            (None, None) => {
                return Err(RequestError::NotFound(format!(
                    "neither a backup nor the write log goes back to {until}: `entrypoint backup list` shows the oldest backup"
                )));
            }
        };
        if let Some(name) = request
            .collection
            .as_ref()
            .filter(|_| manifest.collections.is_empty())
        {
            return Err(RequestError::NotFound(format!(
                "there was no collection {name} at {until}: check the name, or choose a time at which it existed"
            )));
        }
        let chosen = (request.collection.as_ref())
            .and_then(|name| resolve_collection(name, &manifest, existing));
        let mut collections = manifest
            .collections
            .iter()
            .filter(|it| chosen.is_none_or(|one| one.name == it.name));
        if let Some(lost) = collections.find(|it| is_fold && !it.has_all_shards) {
            return Err(RequestError::NotFound(format!(
                "no backup and log lead to {} at {until}: choose another time, or one of `entrypoint backup list` with --backup",
                lost.name
            )));
        }
        if !request.allow_newer_qdrant_backup {
            let running = here.oldest_qdrant_version.known();
            let running = running.map_or(UNKNOWN_VERSION, String::as_str);
            let contents = BackupContents::from_manifest(&manifest, &[], running);
            check_qdrant_version(manifest.backup, &contents, request)?;
        }
        Ok(Source {
            until: is_fold.then_some(until),
            deleted,
            ..Source::from(manifest)
        })
    }
}
