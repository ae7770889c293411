//! Chooses the backup for a restore request that names another cluster's store in `from`. That store's catalog is read
//! for each request and is not cached.

use planner::records::SourceStore;
use planner::records::backup::BackupManifest;
use planner::restore::other_store::prefix_error_with_store_url;
use planner::restore::request::ExistingCollections;

use super::{LocalView, RequestError, RestoreRequest, RestoreRequests};
use crate::restore::sources::OtherClusterStore;

const CHECK_NAMES: &str =
    "check that --collection and --backup name a collection and a backup of the source cluster";

impl RestoreRequests {
    /// The manifest of the backup to restore from the store at `url`, and the value for the restore job's `source`.
    pub(super) async fn manifest_in_other_store(
        &self,
        url: &str,
        request: &RestoreRequest,
        here: &LocalView,
    ) -> Result<(BackupManifest, Option<SourceStore>), RequestError> {
        let store = self.sources.open_other_store(url)?;
        let at = |why: String| prefix_error_with_store_url(store.backups.describe_location(), &why);
        match self.choose(&store, request, here).await {
            Ok((manifest, source)) => Ok((manifest, Some(source))),
            Err(RequestError::Invalid(why)) => Err(RequestError::Invalid(at(why))),
            Err(RequestError::NotFound(why)) => Err(RequestError::NotFound(at(why))),
            Err(RequestError::Conflict(why)) => Err(RequestError::Conflict(at(why))),
            Err(RequestError::StateUnreadable(why)) => Err(RequestError::StateUnreadable(at(why))),
            Err(other) => Err(other),
        }
    }

    async fn choose(
        &self,
        store: &OtherClusterStore,
        request: &RestoreRequest,
        here: &LocalView,
    ) -> Result<(BackupManifest, SourceStore), RequestError> {
        let source = store.read_store_id().await?;
        let reader = Self {
            backup_store: store.backups.clone(),
            ..self.clone()
        };
        let there = LocalView {
            store_id: Some(source.store_id.clone()),
            ..here.clone()
        };
        // This cluster's aliases do not apply to the collections of another cluster.
        let no_aliases = ExistingCollections::default();
        let not_found = |why| RequestError::NotFound(format!("{why}; {CHECK_NAMES}"));
        let chosen = match reader.manifest(request, &there, &no_aliases).await {
            Err(RequestError::NotFound(why)) => return Err(not_found(why)),
            other => other?,
        };
        let backup = chosen.backup;
        if let Some(name) = &request.collection
            && chosen.collection_by_name_or_alias(&name.0).is_none()
        {
            return Err(not_found(format!(
                "backup {backup} has no collection {name}"
            )));
        }
        Ok((store.manifest(&source, backup).await?, source))
    }
}
