//! Keeps one snapshot for each backup in the backup repository, and prunes what no backup needs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::repository::{Node, Patience, Repository, Snapshot};
use planner::backup::catalog::KnownBackup;
use planner::backup::prune::repository::{RepositoryStep, next_repository_step};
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
use crate::priority;
use crate::store::{Op, StoreError};

/// How often what nobody needs is looked for. The index is written anew as well, of which each shard of each
/// backup adds a file.
const EVERY: Duration = Duration::from_secs(6 * 3600);
/// For so long whoever has just come to lead leaves it alone: who led before may be at it.
const FIRST: Duration = Duration::from_secs(3600);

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
    pub(super) async fn mend(&self, patience: Duration) {
        let mend = |restic: &BackupRepository| {
            for file in restic.open()?.mend().map_err(translated)? {
                tracing::warn!(
                    event = events::REPOSITORY_MENDED,
                    "{file} was lost or damaged"
                );
            }
            Ok(())
        };
        let why = match tokio::time::timeout(patience, self.repository(Op::Write, mend)).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => chain(&error),
            Err(_) => format!("it takes longer than {patience:?}"),
        };
        tracing::warn!(event = events::REPOSITORY_UNCHECKED, "{why}");
    }

    /// Without `settings` it stands for a snapshot that was lost with them, which a restore then says.
    async fn snapshot(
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
    let mut collections = Vec::new();
    for there in &manifest.collections {
        collections.push(Node::Folder(folder(&there.name), collection(there)?));
    }
    Ok(vec![
        file("backup.json", manifest)?,
        Node::Folder("collections".to_owned(), collections),
    ])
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

/// Takes out of the repository what no backup needs, every six hours, beside everything else.
pub(super) struct RepositoryPruning {
    backup_store: BackupStore,
    last: Instant,
    after: Duration,
    under_way: Option<tokio::task::JoinHandle<()>>,
}

impl RepositoryPruning {
    pub(super) fn new(backup_store: BackupStore) -> Self {
        Self {
            backup_store,
            last: Instant::now(),
            after: FIRST,
            under_way: None,
        }
    }

    /// Begins it when its time has come and nothing speaks against it. Gives what does, for people.
    pub(super) async fn look(&mut self, backups: &[KnownBackup]) -> Result<(), String> {
        let under_way = self.under_way.as_ref().is_some_and(|it| !it.is_finished());
        if under_way || self.last.elapsed() < self.after {
            return Ok(());
        }
        let there = self.backup_store.repository(Op::List, snapshots).await;
        let Some(there) = there.map_err(|error| chain(&error))? else {
            return Ok(());
        };
        match next_repository_step(backups, &there) {
            RepositoryStep::Wait(why) => return Err(why),
            RepositoryStep::Keep(backup) => return self.again(backup).await,
            RepositoryStep::Forget(backup) => {
                let forgotten = self.backup_store.forget(backup).await;
                return forgotten.map_err(|error| chain(&error));
            }
            RepositoryStep::Prune => {}
        }
        (self.last, self.after) = (Instant::now(), EVERY);
        let restic = self.backup_store.restic();
        self.under_way = Some(tokio::spawn(prune(restic)));
        Ok(())
    }

    /// Keeps a backup whose snapshot somebody has removed.
    async fn again(&self, backup: BackupId) -> Result<(), String> {
        use planner::backup::folder::RecordRead;
        use planner::records::backup::layout::BackupEntry;
        match self
            .backup_store
            .read::<BackupManifest>(backup, BackupEntry::Manifest)
            .await
        {
            RecordRead::Good(manifest) => {
                let kept = self.backup_store.snapshot(&manifest, None).await;
                kept.map_err(|error| format!("backup {backup}: {}", chain(&error)))
            }
            // It has changed since it was looked at.
            RecordRead::Absent | RecordRead::Refused(_) => Ok(()),
            RecordRead::Unread(why) => Err(why),
        }
    }
}

/// The backups that have a snapshot; `None`: there is no repository.
fn snapshots(restic: &BackupRepository) -> Result<Option<BTreeSet<BackupId>>, StoreError> {
    let Some(there) = restic.existing()? else {
        return Ok(None);
    };
    let all = there.snapshots().map_err(translated)?;
    let tags = all.iter().flat_map(|(_, about)| &about.tags);
    Ok(Some(tags.filter_map(|tag| tag.parse().ok()).collect()))
}

/// It may take minutes, or hang with the store: so it has a thread of its own, and nobody waits for it.
async fn prune(restic: Arc<BackupRepository>) {
    let (tell, pruned) = tokio::sync::oneshot::channel();
    let work = move || {
        priority::lower(priority::LATER);
        let there = restic.existing();
        let pruned = there.and_then(|there| {
            there
                .map(|it| {
                    let (now, patience) = (jiff::Timestamp::now(), Patience::default());
                    match it.prune(now, patience).map_err(translated) {
                        Err(error) if error.is_full() => {
                            it.prune_in_place(now, patience).map_err(translated)
                        }
                        pruned => pruned,
                    }
                })
                .transpose()
        });
        // Nobody hears it when the process ends.
        let _ = tell.send(pruned);
    };
    let started = std::thread::Builder::new()
        .name("prune".to_owned())
        .spawn(work);
    if let Err(error) = started {
        return tracing::warn!(event = events::BACKUP_KEPT, "nothing is pruned: {error}");
    }
    match pruned.await {
        Ok(Ok(pruned)) => {
            let ::repository::Pruned {
                marked,
                removed,
                recovered,
            } = pruned.unwrap_or_default();
            tracing::info!(
                event = events::REPOSITORY_PRUNED,
                marked,
                removed,
                recovered
            );
        }
        Ok(Err(error)) => {
            let why = chain(&error);
            tracing::warn!(
                event = events::BACKUP_KEPT,
                "the backup repository was not pruned: {why}"
            );
        }
        Err(_) => tracing::error!(
            event = events::BACKUP_KEPT,
            "pruning crashed; please report it"
        ),
    }
}
