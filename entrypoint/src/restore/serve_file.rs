//! Serves backup files on the control port, from which the local Qdrant downloads them to recover a shard.
//!
//! Only shard files listed in the manifest of a valid backup are served. Qdrant verifies the content against the hash
//! in the recovery request. A short read aborts the connection, because Qdrant would treat a clean end of the stream as
//! a complete file.

use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::StreamExt as _;
use planner::backup::folder::RecordRead;
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::records::backup::ids::{BackupId, CollectionDirectoryIndex};
use planner::records::backup::layout::{self, BackupFolderEntry};
use planner::records::backup::refusal::RejectedRecord;
use planner::records::backup::{BackupManifest, ManifestSnapshotEntry};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendTimeoutError;

use crate::backup::{BackupStore, FileError, FileReader};
use crate::events;
use crate::log::error_chain;

/// The route of [`FileServer::serve`]. It is a wildcard so that this module, not the router, rejects invalid paths.
pub(crate) const ROUTE: &str = "/v1/sets/{*file}";
pub(super) const URL_PREFIX: &str = "/v1/";

/// How long a request may wait for a read slot. It is long because Qdrant waits for the response indefinitely but does
/// not retry, so a rejection fails the shard's recovery.
pub(super) const READ_SLOT_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a client may pause while reading a response; Qdrant uses the same limit for its own streams. Without it, a
/// frozen client would hold the file and a read slot forever.
const IDLE: Duration = Duration::from_secs(300);
/// The `Retry-After` value of a 503 response, in seconds.
const LATER: &str = "10";

#[derive(Clone)]
pub(crate) struct FileServer {
    backup_store: BackupStore,
    wait: Duration,
    idle: Duration,
}

/// The path at which the control port serves this file, for the `location` of a recovery request.
#[must_use]
pub(crate) fn url_path(
    backup: BackupId,
    index: CollectionDirectoryIndex,
    shard: ShardId,
    peer: PeerId,
) -> String {
    let file = layout::shard_file_path(index, shard, peer);
    format!("{URL_PREFIX}{}/{file}", layout::backup_folder(backup))
}

/// Parses the URL path of a backup file. Returns `None` unless it has exactly the form that [`url_path`] produces.
pub(super) fn parse_path(
    text: &str,
) -> Option<(BackupId, CollectionDirectoryIndex, ShardId, PeerId)> {
    let below = text.strip_prefix(URL_PREFIX)?;
    let folder = [layout::BACKUPS_FOLDER, "backups"]
        .iter()
        .find_map(|name| below.strip_prefix(name))?;
    let (backup, file) = folder.strip_prefix('/')?.split_once('/')?;
    let backup = backup.parse().ok()?;
    let Some(BackupFolderEntry::ShardFile(index, shard, peer)) = BackupFolderEntry::from_path(file)
    else {
        return None;
    };
    url_path(backup, index, shard, peer)
        .ends_with(folder)
        .then_some((backup, index, shard, peer))
}

#[derive(Debug, thiserror::Error)]
enum NotServed {
    #[error(
        "invalid backup file path; expected a path like /v1/sets/20260228T091500Z/c000/s0-8172635.shard"
    )]
    Name,
    #[error("backup {backup} is being deleted: {why}")]
    Deleted { backup: BackupId, why: String },
    #[error("backup {backup} has no manifest in {place}: it does not exist or is not finished")]
    NoManifest { backup: BackupId, place: String },
    #[error("the manifest of backup {backup} does not list {file}")]
    NotListed { backup: BackupId, file: String },
    #[error("the backup has an invalid manifest")]
    InvalidManifest(#[from] RejectedRecord),
    #[error(
        "{path} is listed in the manifest but missing from the store; was it deleted manually?"
    )]
    Gone { path: String },
    #[error("{path} has {found} bytes, but the manifest lists {listed}; was it modified?")]
    OtherSize {
        path: String,
        found: u64,
        listed: u64,
    },
    #[error("cannot read the records of the backup: {0}")]
    Unreadable(String),
    #[error(transparent)]
    File(#[from] FileError),
}

impl NotServed {
    /// Distinguishes permanent absence (404, 410) from corruption (500) and transient errors (503).
    fn code(&self) -> StatusCode {
        match self {
            Self::Name | Self::NoManifest { .. } | Self::NotListed { .. } => StatusCode::NOT_FOUND,
            Self::Deleted { .. } => StatusCode::GONE,
            Self::InvalidManifest(_) | Self::Gone { .. } | Self::OtherSize { .. } => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
            Self::Unreadable(_) | Self::File(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

impl IntoResponse for NotServed {
    fn into_response(self) -> Response {
        let (code, line) = (self.code(), format!("{}\n", error_chain(&self)));
        match code {
            StatusCode::SERVICE_UNAVAILABLE => (code, [(RETRY_AFTER, LATER)], line).into_response(),
            _ => (code, line).into_response(),
        }
    }
}

impl FileServer {
    #[must_use]
    pub(crate) fn new(backup_store: BackupStore) -> Self {
        Self {
            backup_store: backup_store.for_restores(),
            wait: READ_SLOT_TIMEOUT,
            idle: IDLE,
        }
    }

    /// Lets tests use shorter timeouts.
    #[cfg(test)]
    pub(super) fn with_timeouts(backup_store: BackupStore, wait: Duration, idle: Duration) -> Self {
        Self {
            wait,
            idle,
            ..Self::new(backup_store)
        }
    }

    /// Responds with the file at `path`, or with an error.
    pub(crate) async fn serve(&self, path: &str) -> Response {
        let file = match self.open(path).await {
            Ok(file) => file,
            Err(refused) => {
                // Do not let requests for arbitrary paths flood the log.
                if !matches!(refused, NotServed::Name) {
                    self.backup_store.add_file_not_served();
                    tracing::warn!(
                        event = events::BACKUP_NOT_LENT,
                        path,
                        "{}",
                        error_chain(&refused)
                    );
                }
                return refused.into_response();
            }
        };
        let head = [
            (CONTENT_TYPE, "application/x-tar".to_owned()),
            (CONTENT_LENGTH, file.size().to_string()),
        ];
        let (sender, mut chunks) = mpsc::channel(1);
        tokio::spawn(stream_file(file, sender, self.idle));
        let chunks = futures::stream::poll_fn(move |context| chunks.poll_recv(context));
        let counter = self.backup_store.clone();
        let chunks = chunks.inspect(move |chunk| match chunk {
            Ok(chunk) => counter.add_bytes_served(chunk.len()),
            Err(_) => counter.add_file_not_served(),
        });
        (head, Body::from_stream(chunks)).into_response()
    }

    async fn open(&self, path: &str) -> Result<FileReader, NotServed> {
        let (backup, index, shard, peer) = parse_path(path).ok_or(NotServed::Name)?;
        self.ensure_not_deleted(backup).await?;
        let manifest: BackupManifest = match self
            .backup_store
            .read_record(backup, BackupFolderEntry::Manifest)
            .await
        {
            RecordRead::Valid(manifest) => manifest,
            RecordRead::Absent => {
                let place = self.backup_store.describe_location().to_owned();
                return Err(NotServed::NoManifest { backup, place });
            }
            RecordRead::Invalid(refusal) => return Err(refusal.into()),
            RecordRead::Unreadable(why) => return Err(NotServed::Unreadable(why)),
        };
        let listed = entry(&manifest, index, shard, peer).ok_or_else(|| NotServed::NotListed {
            backup,
            file: layout::shard_file_path(index, shard, peer),
        })?;
        // Free the manifest now: it may be large, and the wait for a read slot may be long.
        drop(manifest);
        let file = self
            .backup_store
            .open_shard_file(backup, index, &listed, self.wait)
            .await?;
        // Check for a tombstone again, because the backup may have been deleted while waiting for a read slot.
        self.ensure_not_deleted(backup).await?;
        let file = file.ok_or_else(|| NotServed::Gone {
            path: path.to_owned(),
        })?;
        match file.size() == listed.bytes {
            true => Ok(file),
            false => Err(NotServed::OtherSize {
                path: file.path().to_owned(),
                found: file.size(),
                listed: listed.bytes,
            }),
        }
    }

    /// Fails if the backup has a tombstone, even an invalid one.
    async fn ensure_not_deleted(&self, backup: BackupId) -> Result<(), NotServed> {
        match self.backup_store.deletion_reason(backup).await {
            Ok(None) => Ok(()),
            Ok(Some(why)) => Err(NotServed::Deleted { backup, why }),
            Err(error) => Err(NotServed::Unreadable(error.to_string())),
        }
    }
}

/// Finds a file in the manifest. In a valid manifest, the index, shard and peer determine the file's path.
fn entry(
    manifest: &BackupManifest,
    index: CollectionDirectoryIndex,
    shard: ShardId,
    peer: PeerId,
) -> Option<ManifestSnapshotEntry> {
    let collection = manifest
        .collections
        .iter()
        .find(|it| it.directory_index == index)?;
    let mut files = collection.files.iter();
    let file = files.find(|file| (file.shard, file.source_peer) == (shard, peer));
    file.cloned()
}

/// Streams the file as fast as the client reads it. If it stops early, the body is shorter than its `Content-Length`,
/// which aborts the connection.
async fn stream_file(
    mut file: FileReader,
    sender: mpsc::Sender<Result<Bytes, FileError>>,
    idle: Duration,
) {
    let path = file.path().to_owned();
    loop {
        let (chunk, failed) = match file.next_bytes().await {
            Ok(None) => {
                let bytes = file.size();
                return tracing::info!(
                    event = events::BACKUP_LENT,
                    bytes,
                    "Served backup file {path}"
                );
            }
            Ok(Some(chunk)) => (Ok(chunk), None),
            Err(error) => {
                let why = error_chain(&error);
                (Err(error), Some(why))
            }
        };
        let sent = sender.send_timeout(chunk, idle).await;
        let why = match (failed, sent) {
            (None, Ok(())) => continue,
            (Some(why), _) => why,
            (None, Err(SendTimeoutError::Closed(_))) => "the client disconnected".to_owned(),
            (None, Err(SendTimeoutError::Timeout(_))) => {
                format!("the client has read nothing for {idle:?}")
            }
        };
        return tracing::warn!(
            event = events::BACKUP_NOT_LENT,
            "Download of backup file {path} was aborted: {why}"
        );
    }
}
