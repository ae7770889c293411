//! Requests backups, and reads and verifies them straight from the store's directory, as an outside tool would.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout;
use planner::records::backup::read::{Record, read};
use planner::records::backup::{
    BackupManifest, BackupPlan, ManifestSnapshotEntry, VerificationRecord,
};
use repository::{OPEN, Repository};
use reqwest::Method;
use serde_json::json;
use store::DirectoryStore;
use store::restic::StoreFiles;

use super::World;
use crate::ecs::task::Task;
use crate::http::control;
use crate::observe::logs::Tails;
use crate::observe::sample::Sample;
use crate::verdict::Failure;

/// How long one requested backup may take.
const TIMEOUT: Duration = Duration::from_secs(90);
/// How often [`made`] requests one.
const ATTEMPTS: usize = 5;

/// The records of one backup in the store.
#[derive(Debug)]
pub(crate) struct Backup {
    pub id: BackupId,
    pub plan: Option<BackupPlan>,
    pub manifest: Option<BackupManifest>,
    /// Whether the backup was abandoned or is being deleted.
    pub tombstone: bool,
    pub folder: PathBuf,
}

impl Backup {
    /// Reads another record in the backup's directory.
    pub(crate) fn record<R: Record>(&self, file: &str) -> Result<Option<R>> {
        record(&self.folder, self.id, file)
    }
}

/// All backups in the store, oldest first.
///
/// # Errors
/// When the store cannot be read or holds an invalid record.
pub(crate) fn all(world: &World) -> Result<Vec<Backup>> {
    let root = world.efs.records().join(layout::BACKUPS_FOLDER);
    let entries = match fs::read_dir(&root) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.context("list the backups")?,
    };
    let mut backups = Vec::new();
    for entry in entries {
        let entry = entry.context("list the backups")?;
        let name = entry.file_name();
        let Some(id) = name.to_str().and_then(|name| name.parse().ok()) else {
            bail!("{name:?} is not a backup id");
        };
        let folder = entry.path();
        backups.push(Backup {
            id,
            plan: record(&folder, id, layout::PLAN_FILE)?,
            manifest: record(&folder, id, layout::MANIFEST_FILE)?,
            tombstone: folder.join(layout::TOMBSTONE_FILE).exists(),
            folder,
        });
    }
    backups.sort_by_key(|backup| backup.id);
    Ok(backups)
}

/// Takes a complete on-demand backup, retrying if a slow disk leaves it incomplete.
pub(crate) async fn made(world: &World) -> Result<Backup, Failure> {
    for _ in 0..ATTEMPTS {
        let backup = request_backup(world).await?;
        let mut all = backup.manifest.iter().flat_map(|made| &made.collections);
        if backup.manifest.is_some() && all.all(|entry| entry.has_all_shards) {
            return Ok(backup);
        }
    }
    let detail = format!("all {ATTEMPTS} attempts were incomplete");
    Err(Failure::new("an on-demand backup is complete", detail))
}

async fn request_backup(world: &World) -> Result<Backup, Failure> {
    let leader = world.leader()?;
    let token = ask(&leader, None).await?;
    let has_ended =
        |backup: &Backup| backup.answers(&token) && (backup.manifest.is_some() || backup.tombstone);
    // Scenarios with many collections take the collection count from `--times`, so scale the timeout with it.
    let timeout = TIMEOUT + Duration::from_secs(3) * world.times.unwrap_or(0) as u32;
    wait_for(world, "an on-demand backup", timeout, has_ended).await
}

/// Waits for a backup that meets a condition. It reads the store only once for each of the observer's samples. Backups
/// run at a low priority, so reading all manifests as rapidly as [`World::aim`] polls would delay the awaited one.
pub(crate) async fn wait_for(
    world: &World,
    what: &str,
    bound: Duration,
    is_awaited: impl Fn(&Backup) -> bool,
) -> Result<Backup, Failure> {
    let mut found = None;
    let exists = |sample: &Sample| {
        found = all(world)?.into_iter().find(&is_awaited);
        ensure!(found.is_some(), "{}", sample.describe());
        Ok(())
    };
    world.until(what, bound, exists).await?;
    Ok(found.with_context(|| format!("{what} was found"))?)
}

/// Requests a backup of one collection, or of all, and returns the request's token.
pub(crate) async fn ask(task: &Task, collection: Option<&str>) -> Result<String> {
    #[derive(serde::Deserialize)]
    struct Accepted {
        token: String,
    }
    let body = json!({"owner": "rehearsal", "collection": collection});
    let accepted: Accepted = control(task, Method::POST, "/v1/backups", Some(&body)).await?;
    Ok(accepted.token)
}

fn record<R: Record>(folder: &Path, backup: BackupId, path: &str) -> Result<Option<R>> {
    match fs::read(folder.join(path)) {
        Ok(bytes) => Ok(Some(read(&backup.to_string(), path, &bytes)?)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).context("read a record"),
    }
}

/// Leftovers of interrupted writes: hidden files in any backup, and directories without a plan.
///
/// # Errors
/// When the store cannot be read.
pub(crate) fn left_over(world: &World) -> Result<Vec<PathBuf>> {
    let mut left = hidden(world)?;
    let bare = all(world)?.into_iter().filter(|backup| backup.is_bare());
    left.extend(bare.map(|backup| backup.folder));
    Ok(left)
}

/// The hidden files in the backup directories, which are partial files that have not been renamed yet.
fn hidden(world: &World) -> Result<Vec<PathBuf>> {
    let mut ahead = vec![world.efs.records().join(layout::BACKUPS_FOLDER)];
    let mut hidden = Vec::new();
    while let Some(folder) = ahead.pop() {
        let entries = match fs::read_dir(&folder) {
            // The directory was deleted after its parent was listed.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries.context("list a directory")?,
        };
        for entry in entries {
            let path = entry.context("list a directory")?.path();
            let name = path.file_name().and_then(|name| name.to_str());
            if path.is_dir() {
                ahead.push(path);
            } else if name.is_some_and(|name| name.starts_with('.')) {
                hidden.push(path);
            }
        }
    }
    Ok(hidden)
}

impl Backup {
    /// The path and SHA-256 hash of each file in the backup's manifest.
    ///
    /// # Errors
    /// When there is no manifest or a collection is incomplete.
    pub(crate) fn files(&self) -> Result<Vec<(String, Option<String>)>> {
        let manifest = self
            .manifest
            .as_ref()
            .context("the backup has no manifest")?;
        if let Some(there) = manifest
            .collections
            .iter()
            .find(|there| !there.has_all_shards)
        {
            bail!("{} is not complete: {:?}", there.name, there.missing_data);
        }
        let files = manifest.collections.iter().flat_map(|there| &there.files);
        let file = |file: &ManifestSnapshotEntry| {
            (file.path.clone(), file.sha256.map(|hash| hash.to_string()))
        };
        Ok(files.map(file).collect())
    }

    /// The backup's duration, from the modification times of its plan and its manifest.
    ///
    /// # Errors
    /// When the plan or the manifest is missing.
    pub(crate) fn lasted(&self) -> Result<Duration> {
        let at = |name: &str| fs::metadata(self.folder.join(name)).and_then(|it| it.modified());
        let from = at(layout::PLAN_FILE).context("read the plan's modification time")?;
        let to = at(layout::MANIFEST_FILE).context("read the manifest's modification time")?;
        to.duration_since(from)
            .context("the plan is newer than the manifest")
    }

    /// Returns how much data the running tasks read from Qdrant for this backup, and how much they added to the
    /// repository, as percentages of the backup's size.
    ///
    /// # Errors
    /// When the tasks' logs have no `set.added` event for this backup.
    pub(crate) fn cost(&self, world: &World) -> Result<(f64, f64)> {
        #[derive(serde::Deserialize)]
        struct Cost {
            read: f64,
            added: f64,
            of: f64,
        }
        let (mut read, mut added, mut of) = (0.0, 0.0, 0.0);
        for task in world.ecs.running() {
            for line in Tails::default().read(task.number, &task.log) {
                if line.event == "set.added" && line.text.contains(&self.id.to_string()) {
                    let cost: Cost = serde_json::from_str(&line.text)?;
                    (read, added, of) = (read + cost.read, added + cost.added, of + cost.of);
                }
            }
        }
        anyhow::ensure!(of > 0.0, "backup {} is not in the repository", self.id);
        Ok((100.0 * read / of, 100.0 * added / of))
    }

    /// Whether this backup was started by the backup request with this token.
    pub(crate) fn answers(&self, token: &str) -> bool {
        let asked = self.plan.as_ref().and_then(|plan| plan.requester.as_ref());
        asked.is_some_and(|asked| asked.request_token.0 == token)
    }

    /// Whether the backup's directory has no plan, manifest or tombstone.
    fn is_bare(&self) -> bool {
        self.plan.is_none() && self.manifest.is_none() && !self.tombstone
    }

    /// The backup's directory, on a path that bypasses fault injection.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// The backup's verification results so far.
    ///
    /// # Errors
    /// When a record is unreadable or invalid.
    pub(crate) fn verifications(&self) -> Result<Vec<VerificationRecord>> {
        let entries = match fs::read_dir(self.folder.join(layout::VERIFICATIONS_FOLDER)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.context("list the verifications")?,
        };
        let mut verifications = Vec::new();
        for entry in entries {
            let name = entry.context("list the verifications")?.file_name();
            let name = name.to_string_lossy();
            // Partial files have names that start with a dot.
            if !name.starts_with('.') {
                let path = format!("{}/{name}", layout::VERIFICATIONS_FOLDER);
                verifications.extend(record(&self.folder, self.id, &path)?);
            }
        }
        Ok(verifications)
    }

    /// Reads one of the backup's files, from an archive or from the restic repository.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub(crate) fn read(&self, file: &ManifestSnapshotEntry) -> Result<Vec<u8>> {
        let Some(tree) = file.restic_tree_id else {
            return fs::read(self.folder.join(&file.path)).context("read a file");
        };
        let store = self
            .folder
            .ancestors()
            .nth(2)
            .context("the backup directory is not inside a store")?;
        let files = StoreFiles(Arc::new(DirectoryStore::new(store)));
        let repository = Arc::new(Repository::open(Arc::new(files), OPEN)?);
        let mut reader = repository.read(tree)?;
        let (mut bytes, mut buffer) = (Vec::new(), vec![0; 256 * 1024]);
        loop {
            match reader.read(&mut buffer)? {
                0 => return Ok(bytes),
                length => bytes.extend(buffer.get(..length).unwrap_or_default()),
            }
        }
    }

    /// Replaces the backup's manifest with one in an unsupported future format.
    pub(crate) fn hide_manifest(&self) -> Result<()> {
        let path = self.folder.join(layout::MANIFEST_FILE);
        fs::write(path, r#"{"format": 1000}"#).context("write a manifest")
    }

    /// Checks that every file in the manifest exists, has the recorded size and hash, and is a complete archive.
    /// Returns a lower bound on the total number of points.
    pub(crate) fn verify(&self) -> Result<u64> {
        let manifest = self
            .manifest
            .as_ref()
            .context("the backup has no manifest")?;
        let mut points = 0_u64;
        for there in &manifest.collections {
            if !there.has_all_shards {
                bail!("{} is not complete: {:?}", there.name, there.missing_data);
            }
            for file in &there.files {
                let bytes = self.read(file)?;
                let sum = store::sha256(&bytes);
                if !file.matches_size_and_hash(bytes.len() as u64, sum) {
                    bail!("{} has {} bytes and {sum}", file.path, bytes.len());
                }
                archive::verify(bytes.as_slice()).with_context(|| file.path.clone())?;
                if file.points_before_snapshot.points > file.points_after_snapshot.points {
                    bail!(
                        "{} had {:?} and then {:?}",
                        file.path,
                        file.points_before_snapshot,
                        file.points_after_snapshot
                    );
                }
                points += file.points_before_snapshot.points;
            }
        }
        Ok(points)
    }
}
