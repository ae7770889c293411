//! Maintains one restic snapshot for each backup in the restic repository.

use std::time::Duration;

use ::repository::{Node, Repository, Snapshot};
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, ManifestCollection, RESTIC_BACKUP_RECORD_FORMAT};
use qdrant_api::Recreation;
use serde::Serialize;

use super::BackupStore;
use super::cluster_settings::{ClusterSettings, FILE_NAME};
use super::repository::BackupRepository;
use crate::events;
use crate::log::error_chain;
use crate::store::restic::to_store_error;
use crate::store::{Op, StoreError};

impl BackupStore {
    /// Creates the restic snapshot that protects the manifest's data from pruning. Call this before writing the
    /// manifest. Does nothing for a backup in the archive format.
    ///
    /// # Errors
    /// The snapshot was not created, or may not have been. Do not write the manifest until a retry succeeds.
    pub(super) async fn create_restic_snapshot(
        &self,
        manifest: &BackupManifest,
        settings: &ClusterSettings,
    ) -> Result<(), StoreError> {
        if manifest.format != RESTIC_BACKUP_RECORD_FORMAT {
            return Ok(());
        }
        self.write_restic_snapshot(manifest, Some(settings)).await
    }

    /// Reads the cluster settings stored with a backup. If they are lost, returns the defaults so that the points can
    /// still be restored.
    pub(crate) async fn read_cluster_settings(
        &self,
        manifest: &BackupManifest,
    ) -> Result<ClusterSettings, StoreError> {
        if manifest.format != RESTIC_BACKUP_RECORD_FORMAT {
            return Ok(ClusterSettings::default());
        }
        let backup = manifest.backup;
        let read = move |restic: &BackupRepository| {
            let Some(repository) = restic.open_if_exists()? else {
                return Ok(None);
            };
            match of(&repository, backup)?.first() {
                Some(snapshot) => repository
                    .small_file(*snapshot, FILE_NAME)
                    .map_err(to_store_error),
                None => Ok(None),
            }
        };
        let why = match self.run_on_repository(Op::Read, read).await {
            Ok(Some(text)) => match serde_json::from_slice(&text) {
                Ok(settings) => return Ok(settings),
                Err(error) => format!("{FILE_NAME}: {error}"),
            },
            Ok(None) => format!("{FILE_NAME} is missing"),
            Err(error) if error.is_corruption() => error_chain(&error),
            Err(error) => return Err(error),
        };
        tracing::warn!(
            event = events::RESTORE_SKIPPED,
            "Cannot restore the quotas and the replication factors of shard keys from backup {backup}: {why}"
        );
        Ok(ClusterSettings::default())
    }

    /// Checks the repository for missing or corrupt files, so that the next backup does not depend on any. If the check
    /// fails or exceeds `timeout`, the backup starts anyway.
    ///
    /// # Errors
    /// Fails only if the repository password is wrong.
    pub(super) async fn find_repository_damage(&self, timeout: Duration) -> Result<(), StoreError> {
        match self.missing_or_corrupt_files(timeout).await {
            Ok(files) => files.iter().for_each(|file| {
                tracing::warn!(
                    event = events::REPOSITORY_MENDED,
                    "Backup repository file {file} was missing or corrupt"
                );
            }),
            Err(error) if error.is_wrong_password() => return Err(error),
            Err(error) => tracing::warn!(
                event = events::REPOSITORY_UNCHECKED,
                "{}",
                error_chain(&error)
            ),
        }
        Ok(())
    }

    /// Writes the restic snapshot of a backup. `settings` is `None` when a lost snapshot is being recreated; a restore
    /// then warns that the cluster settings are missing.
    pub(super) async fn write_restic_snapshot(
        &self,
        manifest: &BackupManifest,
        settings: Option<&ClusterSettings>,
    ) -> Result<(), StoreError> {
        let (about, mut root) = (about(manifest)?, root(manifest)?);
        let again = settings.is_none();
        root.extend(settings.map(|it| file(FILE_NAME, it)).transpose()?);
        // Keep any other restic snapshots of this backup, because the manifest that ends up in the store may belong to
        // one of them. They are deleted with the backup.
        let keep = move |restic: &BackupRepository| {
            let kept = restic.open_or_create()?.keep(about, root, again);
            kept.map(drop).map_err(to_store_error)
        };
        self.run_on_repository(Op::PublishBlob, keep).await
    }

    /// Removes the restic snapshots of a backup, so that a later prune can free its data.
    ///
    /// # Errors
    /// The snapshots may still exist.
    pub async fn remove_restic_snapshots(&self, backup: BackupId) -> Result<(), StoreError> {
        let gone = move |restic: &BackupRepository| match restic.open_if_exists()? {
            Some(repository) => forget(&repository, of(&repository, backup)?),
            None => Ok(()),
        };
        self.run_on_repository(Op::Remove, gone).await
    }
}

/// The restic snapshots tagged with this backup's ID.
fn of(repository: &Repository, backup: BackupId) -> Result<Vec<::repository::Id>, StoreError> {
    let name = backup.to_string();
    let all = repository.snapshots().map_err(to_store_error)?;
    let own = all
        .into_iter()
        .filter(|(_, about)| about.tags.contains(&name));
    Ok(own.map(|(id, _)| id).collect())
}

fn forget(repository: &Repository, snapshots: Vec<::repository::Id>) -> Result<(), StoreError> {
    snapshots
        .into_iter()
        .try_for_each(|id| repository.forget(id).map_err(to_store_error))
}

fn about(manifest: &BackupManifest) -> Result<Snapshot, StoreError> {
    let seconds = i64::try_from(manifest.backup.time().unix_seconds()).unwrap_or(i64::MAX);
    let time = jiff::Timestamp::from_second(seconds);
    Ok(Snapshot {
        time: time.map_err(unwritable)?,
        hostname: manifest.provenance.store_id.to_string(),
        tags: vec![manifest.backup.to_string()],
    })
}

fn unwritable(why: impl std::error::Error + Send + Sync + 'static) -> StoreError {
    StoreError::ResticRepository(Box::new(::repository::Error::Files(Box::new(why))))
}

/// The directory tree of a restic snapshot: everything needed to restore a collection with restic alone.
fn root(manifest: &BackupManifest) -> Result<Vec<Node>, StoreError> {
    let (mut complete, mut incomplete) = (Vec::new(), Vec::new());
    for entry in &manifest.collections {
        let folder = Node::Folder(folder(&entry.name), collection(entry)?);
        match entry.has_all_shards {
            true => complete.push(folder),
            false => incomplete.push(folder),
        }
    }
    let mut root = vec![
        file("backup.json", manifest)?,
        Node::Folder("collections".to_owned(), complete),
    ];
    // Put incomplete collections in their own directory, so that restic users do not mistake them for complete ones.
    if !incomplete.is_empty() {
        root.push(Node::Folder("incomplete".to_owned(), incomplete));
    }
    Ok(root)
}

fn collection(entry: &ManifestCollection) -> Result<Vec<Node>, StoreError> {
    let mut inside = Vec::new();
    if let Some(description) = &entry.description {
        inside.push(file("description.json", description)?);
        // If the create request cannot be derived, `description.json` still holds the configuration.
        if let Ok(with) = Recreation::of(&description.config) {
            inside.push(file("create.json", &with.create)?);
        }
    }
    for shard in &entry.files {
        if let Some(tree) = shard.restic_tree_id {
            inside.push(Node::Written(format!("shard-{}", shard.shard), tree));
        }
    }
    Ok(inside)
}

fn file(name: &str, content: &impl Serialize) -> Result<Node, StoreError> {
    let content = serde_json::to_vec_pretty(content).map_err(unwritable)?;
    Ok(Node::File(name.to_owned(), content))
}

/// Escapes a collection name for use as a directory name. Qdrant has accepted names that are invalid in a path.
fn folder(name: &CollectionName) -> String {
    match name.0.as_str() {
        "." => "%2E".to_owned(),
        ".." => "%2E%2E".to_owned(),
        other => other.replace('%', "%25").replace('/', "%2F"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_collection_is_stored_in_a_separate_folder() {
        let filled = |manifest: &BackupManifest| -> Vec<String> {
            let folders = root(manifest).unwrap().into_iter();
            let filled = folders.filter_map(|node| match node {
                Node::Folder(name, inside) if !inside.is_empty() => Some(name),
                _ => None,
            });
            filled.collect()
        };
        let mut manifest = crate::backup::tests::sample::manifest();
        assert_eq!(filled(&manifest), ["incomplete"]);
        manifest
            .collections
            .iter_mut()
            .for_each(|it| it.has_all_shards = true);
        assert_eq!(filled(&manifest), ["collections"]);
    }
}
