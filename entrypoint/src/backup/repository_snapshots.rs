//! Keeps one snapshot for each backup in the backup repository.

use std::time::Duration;

use ::repository::{Node, Repository, Snapshot};
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, CollectionEntry, REPOSITORY_FORMAT};
use qdrant_api::Recreation;
use serde::Serialize;

use super::BackupStore;
use super::cluster_settings::{ClusterSettings, FILE};
use super::repository::{BackupRepository, translated};
use crate::events;
use crate::log::chain;
use crate::store::{Op, StoreError};

impl BackupStore {
    /// Has the repository keep what this manifest lists, so that it must come before the manifest.
    /// Of a backup whose shards are files there is nothing to keep.
    ///
    /// # Errors
    /// Nothing is kept, and the backup must not count; or that is not known: try again.
    pub(super) async fn keep(
        &self,
        manifest: &BackupManifest,
        settings: &ClusterSettings,
    ) -> Result<(), StoreError> {
        if manifest.format != REPOSITORY_FORMAT {
            return Ok(());
        }
        self.snapshot(manifest, Some(settings)).await
    }

    /// The settings that were kept with a backup. Where they are lost its points are restored all the same.
    pub(super) async fn settings(
        &self,
        manifest: &BackupManifest,
    ) -> Result<ClusterSettings, StoreError> {
        if manifest.format != REPOSITORY_FORMAT {
            return Ok(ClusterSettings::default());
        }
        let backup = manifest.backup;
        let read = move |restic: &BackupRepository| {
            let Some(there) = restic.existing()? else {
                return Ok(None);
            };
            match of(&there, backup)?.first() {
                Some(snapshot) => there.small_file(*snapshot, FILE).map_err(translated),
                None => Ok(None),
            }
        };
        let why = match self.repository(Op::Read, read).await {
            Ok(Some(text)) => match serde_json::from_slice(&text) {
                Ok(settings) => return Ok(settings),
                Err(error) => format!("{FILE}: {error}"),
            },
            Ok(None) => format!("it has no {FILE}"),
            Err(error) if error.is_damage() => chain(&error),
            Err(error) => return Err(error),
        };
        tracing::warn!(
            event = events::RESTORE_SKIPPED,
            "quotas and factors of shard keys in backup {backup}: {why}"
        );
        Ok(ClusterSettings::default())
    }

    /// Looks for lost files of the repository, so that the backup that begins now relies on none. It begins
    /// all the same if that fails, or takes longer than `patience`.
    ///
    /// # Errors
    /// The password is not the repository's.
    pub(super) async fn mend(&self, patience: Duration) -> Result<(), StoreError> {
        match self.lost_files(patience).await {
            Ok(files) => files.iter().for_each(|file| {
                tracing::warn!(
                    event = events::REPOSITORY_MENDED,
                    "{file} was lost or damaged"
                );
            }),
            Err(error) if error.is_wrong_password() => return Err(error),
            Err(error) => tracing::warn!(event = events::REPOSITORY_UNCHECKED, "{}", chain(&error)),
        }
        Ok(())
    }

    /// Without `settings` it stands for a snapshot that was lost with them, which a restore then says.
    pub(super) async fn snapshot(
        &self,
        manifest: &BackupManifest,
        settings: Option<&ClusterSettings>,
    ) -> Result<(), StoreError> {
        let (about, mut root) = (about(manifest)?, root(manifest)?);
        let again = settings.is_none();
        root.extend(settings.map(|it| file(FILE, it)).transpose()?);
        // Others of the same backup stay: their manifest may be the one that counts. They go with
        // the backup.
        let keep = move |restic: &BackupRepository| {
            let kept = restic.open()?.keep(about, root, again);
            kept.map(drop).map_err(translated)
        };
        self.repository(Op::Publish, keep).await
    }

    /// The repository need not keep anything for this backup any more.
    ///
    /// # Errors
    /// It may still.
    pub async fn forget(&self, backup: BackupId) -> Result<(), StoreError> {
        let gone = move |restic: &BackupRepository| match restic.existing()? {
            Some(there) => forget(&there, of(&there, backup)?),
            None => Ok(()),
        };
        self.repository(Op::Remove, gone).await
    }
}

/// The snapshots of a backup.
fn of(there: &Repository, backup: BackupId) -> Result<Vec<::repository::Id>, StoreError> {
    let name = backup.to_string();
    let all = there.snapshots().map_err(translated)?;
    let own = all
        .into_iter()
        .filter(|(_, about)| about.tags.contains(&name));
    Ok(own.map(|(id, _)| id).collect())
}

fn forget(there: &Repository, snapshots: Vec<::repository::Id>) -> Result<(), StoreError> {
    snapshots
        .into_iter()
        .try_for_each(|id| there.forget(id).map_err(translated))
}

fn about(manifest: &BackupManifest) -> Result<Snapshot, StoreError> {
    let seconds = i64::try_from(manifest.backup.time().unix()).unwrap_or(i64::MAX);
    let time = jiff::Timestamp::from_second(seconds);
    Ok(Snapshot {
        time: time.map_err(unwritable)?,
        hostname: manifest.source.cluster.to_string(),
        tags: vec![manifest.backup.to_string()],
    })
}

fn unwritable(why: impl std::error::Error + Send + Sync + 'static) -> StoreError {
    StoreError::Repository(Box::new(::repository::Error::Files(Box::new(why))))
}

/// The folders of a snapshot: all that is needed to bring a collection back by hand.
fn root(manifest: &BackupManifest) -> Result<Vec<Node>, StoreError> {
    let (mut complete, mut incomplete) = (Vec::new(), Vec::new());
    for there in &manifest.collections {
        let folder = Node::Folder(folder(&there.name), collection(there)?);
        match there.complete {
            true => complete.push(folder),
            false => incomplete.push(folder),
        }
    }
    let mut root = vec![
        file("backup.json", manifest)?,
        Node::Folder("collections".to_owned(), complete),
    ];
    // Apart, so that nobody who has only restic takes some shards for all.
    if !incomplete.is_empty() {
        root.push(Node::Folder("incomplete".to_owned(), incomplete));
    }
    Ok(root)
}

fn collection(there: &CollectionEntry) -> Result<Vec<Node>, StoreError> {
    let mut inside = Vec::new();
    if let Some(description) = &there.description {
        inside.push(file("description.json", description)?);
        // Without it the description still says what the collection was.
        if let Ok(with) = Recreation::of(&description.config) {
            inside.push(file("create.json", &with.create)?);
        }
    }
    for shard in &there.files {
        if let Some(tree) = shard.tree {
            inside.push(Node::Written(format!("shard-{}", shard.shard), tree));
        }
    }
    Ok(inside)
}

fn file(name: &str, content: &impl Serialize) -> Result<Node, StoreError> {
    let content = serde_json::to_vec_pretty(content).map_err(unwritable)?;
    Ok(Node::File(name.to_owned(), content))
}

/// The name of a collection as that of a folder: Qdrant has taken names that no folder can have.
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
    fn a_collection_that_lacks_a_shard_is_not_among_the_others() {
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
            .for_each(|it| it.complete = true);
        assert_eq!(filled(&manifest), ["collections"]);
    }
}
