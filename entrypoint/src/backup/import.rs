//! Stores the shards of a client's snapshot as a backup of one collection, so that any task can restore it.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use planner::backup::schedule::Interval;
use planner::ids::{PeerId, StoreId};
use planner::names::{CollectionName, ShardId};
use planner::records::UPLOADED;
use planner::records::backup::ids::{BackupId, CollectionDirectoryIndex};
use planner::records::backup::{
    BackupManifest, BackupProvenance, BackupScope, BackupTrigger, ManifestCollection,
    ManifestSnapshotEntry, PointCount, RESTIC_BACKUP_RECORD_FORMAT, Requester, layout,
};
use planner::restore::upload::{self, UploadPlan};
use planner::time::Utc;
use qdrant_api::{Client, ErrorKind};

use super::catalog::BackupCatalog;
use super::cluster_settings::ClusterSettings;
use super::file::StoredShard;
use super::{BackupStore, FileError};
use crate::clock::now_utc;
use crate::store::{CreateOutcome, Key};

const INDEX: CollectionDirectoryIndex = CollectionDirectoryIndex(0);
/// No peer has this id, so the write log takes the files for the state of no replica.
const PEER: PeerId = PeerId(0);
/// How long Qdrant may take to load a shard, which shows no progress. Its own transfers get as long.
const LOAD_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// How long the shard's stream may then pause.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// Uploads that arrive together choose the same id, and only one of them gets it.
const MAX_IDS: usize = 32;
const CLOCK: &str = "system time is out of range";

/// A snapshot that Qdrant has unpacked.
pub(crate) struct Import<'a> {
    pub name: &'a CollectionName,
    pub qdrant: &'a Client,
    /// Qdrant's id of the snapshot.
    pub id: &'a str,
    /// Describes the client.
    pub sender: &'a str,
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
            let stored = store_shard(store, self.qdrant, (self.id, *source)).await;
            let (stored, points) =
                stored.with_context(|| format!("cannot store shard {source}"))?;
            let points = PointCount {
                points,
                exact: false,
            };
            files.push(ManifestSnapshotEntry {
                path: layout::shard_file_path(INDEX, *shard, PEER),
                bytes: stored.full_snapshot_bytes,
                sha256: None,
                restic_tree_id: Some(stored.restic_tree),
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
        let manifest = |backup, ended| BackupManifest {
            format: RESTIC_BACKUP_RECORD_FORMAT,
            backup,
            trigger: BackupTrigger::Manual,
            requester: Some(Requester::of_upload(
                backup,
                &uuid::Uuid::new_v4().simple().to_string(),
                self.sender,
            )),
            scope: BackupScope::OneCollection(self.name.clone()),
            provenance: self.provenance.clone(),
            started,
            ended,
            collections: vec![entry.clone()],
            deleted_collections: BTreeMap::new(),
        };
        publish(store, &self.provenance.store_id, interval, manifest).await
    }
}

/// Stores the manifest of an upload under a free id. `manifest` gets that id, and the time.
pub(crate) async fn publish(
    store: &BackupStore,
    store_id: &StoreId,
    interval: Option<Interval>,
    manifest: impl Fn(BackupId, Utc) -> BackupManifest,
) -> Result<BackupManifest> {
    for _ in 0..MAX_IDS {
        let catalog = BackupCatalog::read(store, store_id, "").await?;
        let now = now_utc().context(CLOCK)?;
        let backup =
            upload::backup_id(catalog.backups(), interval, now).context("no backup id is free")?;
        let manifest = manifest(backup, now);
        store
            .create_restic_snapshot(&manifest, &ClusterSettings::default())
            .await?;
        if store.create_record(&manifest).await? == CreateOutcome::OursStored {
            return Ok(manifest);
        }
    }
    bail!("other uploads keep taking its backup id")
}

/// The answer of Qdrant to a shard that does not load.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct DoesNotLoad(String);

/// Also returns the number of its points.
async fn store_shard(
    store: &BackupStore,
    qdrant: &Client,
    (upload, shard): (&str, ShardId),
) -> Result<(StoredShard, u64)> {
    let name = Key::new(format!("upload/{shard}"))?;
    let mut file = loop {
        match store.begin_shard_import(name.clone()).await {
            // Another upload has the turn. Each of its waits has a deadline.
            Err(FileError::TooManyOpenFiles { .. }) => {}
            begun => break begun?,
        }
    };
    let qdrant = qdrant.with_timeout(LOAD_TIMEOUT);
    let opened = qdrant.stream_uploaded_shard(upload, shard.0).await;
    let (mut stream, points) = opened.map_err(|error| match error.kind() {
        // The message goes back through Qdrant, which adds its prefix again.
        ErrorKind::Status { code: 400, message } => {
            DoesNotLoad(message.trim_start_matches("Wrong input: ").to_owned()).into()
        }
        _ => anyhow::Error::from(error),
    })?;
    let points = points.context("Qdrant has not counted its points")?;
    loop {
        let piece = tokio::time::timeout(STALL_TIMEOUT, stream.piece()).await;
        match piece.context("Qdrant's stream has stalled")?? {
            Some(piece) => file.push(piece).await?,
            None => return Ok((file.finish().await?, points)),
        }
    }
}
