//! Stores the shards of a client's snapshot as a backup of one collection, so that any task can restore it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::BytesMut;
use planner::backup::schedule::Interval;
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use planner::records::UPLOADED;
use planner::records::backup::ids::{BackupId, CollectionDirectoryIndex};
use planner::records::backup::{
    BackupManifest, BackupProvenance, BackupScope, BackupTrigger, ManifestCollection,
    ManifestSnapshotEntry, PointCount, RESTIC_BACKUP_RECORD_FORMAT, Requester, layout,
};
use planner::restore::upload::{self, UploadPlan};
use tokio::io::AsyncReadExt as _;
use tokio::time::Instant;

use super::catalog::BackupCatalog;
use super::cluster_settings::ClusterSettings;
use super::file::StoredShard;
use super::{BackupStore, FileError, LocalShard};
use crate::clock::now_utc;
use crate::store::CreateOutcome;

const INDEX: CollectionDirectoryIndex = CollectionDirectoryIndex(0);
/// No peer has this id, so the write log takes the files for the state of no replica.
const PEER: PeerId = PeerId(0);
const CHUNK_BYTES: usize = 1 << 20;
/// How long a shard waits for this task's backups, which are written one file at a time.
const TURN_TIMEOUT: Duration = Duration::from_secs(3600);
/// Uploads that arrive together choose the same id, and only one of them gets it.
const MAX_IDS: usize = 32;
const CLOCK: &str = "system time is out of range";

/// A snapshot that Qdrant has checked.
pub(crate) struct Import<'a> {
    pub name: &'a CollectionName,
    /// Has the file `N.tar` for shard N.
    pub folder: &'a Path,
    pub points: &'a BTreeMap<ShardId, u64>,
    pub plan: UploadPlan,
    pub provenance: BackupProvenance,
}

impl Import<'_> {
    /// Writes the backup. Until its manifest exists, its data is pruned like any that is unused.
    pub(crate) async fn write(
        self,
        store: &BackupStore,
        interval: Option<Interval>,
    ) -> Result<BackupManifest> {
        let (started, mut files) = (now_utc().context(CLOCK)?, Vec::new());
        for (shard, source) in &self.plan.sources {
            let path = self.folder.join(format!("{source}.tar"));
            let stored = store_shard(store, &path, BackupId::from_time(started), *shard).await;
            let stored = stored.with_context(|| format!("cannot store shard {source}"))?;
            // The replicas need its room.
            tokio::fs::remove_file(&path).await?;
            let points = self.points.get(source).copied().unwrap_or_default();
            let points = PointCount {
                points,
                exact: false,
            };
            files.push(ManifestSnapshotEntry {
                path: layout::shard_file_path(INDEX, *shard, PEER),
                bytes: stored.full_snapshot_bytes,
                sha256: None,
                restic_tree_id: stored.restic_tree,
                shard: *shard,
                source_peer: PEER,
                source_task: UPLOADED.into(),
                started,
                ended: now_utc().context(CLOCK)?,
                points_before_snapshot: points,
                points_after_snapshot: points,
            });
        }
        let entry = ManifestCollection {
            directory_index: INDEX,
            name: self.name.clone(),
            has_all_shards: self.plan.missing.is_empty(),
            missing_data: self.plan.missing,
            description: Some(self.plan.description),
            files,
        };
        for _ in 0..MAX_IDS {
            let catalog = BackupCatalog::read(store, &self.provenance.store_id, "").await?;
            let backup = upload::backup_id(catalog.backups(), interval, started)
                .context("no backup id is free")?;
            let manifest = BackupManifest {
                format: RESTIC_BACKUP_RECORD_FORMAT,
                backup,
                trigger: BackupTrigger::Manual,
                requester: Some(Requester::of_upload(
                    backup,
                    &uuid::Uuid::new_v4().simple().to_string(),
                )),
                scope: BackupScope::OneCollection(self.name.clone()),
                provenance: self.provenance.clone(),
                started,
                ended: now_utc().context(CLOCK)?,
                collections: vec![entry.clone()],
                deleted_collections: BTreeMap::new(),
            };
            store
                .create_restic_snapshot(&manifest, &ClusterSettings::default())
                .await?;
            if store.create_record(&manifest).await? == CreateOutcome::OursStored {
                return Ok(manifest);
            }
        }
        bail!("other uploads keep taking its backup id")
    }
}

/// `backup` only names the file in errors.
async fn store_shard(
    store: &BackupStore,
    path: &Path,
    backup: BackupId,
    shard: ShardId,
) -> Result<StoredShard> {
    let (mut source, began) = (tokio::fs::File::open(path).await?, Instant::now());
    let mut file = loop {
        let local = LocalShard {
            folder: path.to_owned(),
            is_final_backup: false,
        };
        match store
            .begin_shard_upload(backup, INDEX, shard, PEER, Some(local))
            .await
        {
            Err(FileError::TooManyOpenFiles { .. }) if began.elapsed() < TURN_TIMEOUT => {}
            begun => break begun?,
        }
    };
    loop {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        match source.read_buf(&mut chunk).await? {
            0 => return Ok(file.finish().await?),
            _ => file.push(chunk.freeze()).await?,
        }
    }
}
