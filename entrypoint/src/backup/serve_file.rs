//! Serves a file of a backup on the control port, from where this task's own Qdrant fetches it for a
//! recovery.
//!
//! It gives shards alone, and only what the manifest of a backup that counts lists. That the bytes
//! are the right ones Qdrant finds out itself, by the hash in the order; that they are not as many
//! as they should be breaks the connection, for an end that looks clean is taken for one.

use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::TryStreamExt as _;
use planner::backup::folder::RecordRead;
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::records::backup::ids::{BackupId, CollectionIndex};
use planner::records::backup::layout::{self, BackupEntry};
use planner::records::backup::refusal::RecordRefusal;
use planner::records::backup::{BackupManifest, FileEntry};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendTimeoutError;

use super::{BackupStore, FileError, FileReader};
use crate::events;
use crate::log::chain;

/// What the control port hands to [`FileServer::lend`]: everything below, so that whatever is no file's
/// name is answered here.
pub(crate) const ROUTE: &str = "/v1/sets/{*file}";
pub(super) const ROOT: &str = "/v1/";

/// How long a file is waited for while as many as may be are being read. Qdrant waits for the
/// beginning of an answer without bound, and does not ask again after a refusal: the shard's whole
/// recovery would have failed.
const WAIT: Duration = Duration::from_secs(600);
/// How long a reader may take nothing, as long as Qdrant lets a reader of its own streams: one that is
/// frozen would hold the file, and a turn, for ever.
const IDLE: Duration = Duration::from_secs(300);
/// What who was refused for now is told to wait, in seconds.
const LATER: &str = "10";

/// Gives files out of the backups.
#[derive(Clone)]
pub(crate) struct FileServer {
    backup_store: BackupStore,
    wait: Duration,
    idle: Duration,
}

/// The path under which the control port gives this file: for the location of a recovery.
#[must_use]
pub(crate) fn path(
    backup: BackupId,
    index: CollectionIndex,
    shard: ShardId,
    peer: PeerId,
) -> String {
    let file = layout::payload(index, shard, peer);
    format!("{ROOT}{}/{file}", layout::backup_folder(backup))
}

/// Which file this path names; `None` for all that is not exactly what [`path`] makes.
pub(super) fn named(text: &str) -> Option<(BackupId, CollectionIndex, ShardId, PeerId)> {
    let below = text.strip_prefix(ROOT)?;
    let folder = [layout::SETS, "backups"]
        .iter()
        .find_map(|name| below.strip_prefix(name))?;
    let (backup, file) = folder.strip_prefix('/')?.split_once('/')?;
    let backup = backup.parse().ok()?;
    let Some(BackupEntry::Payload(index, shard, peer)) = BackupEntry::of(file) else {
        return None;
    };
    path(backup, index, shard, peer)
        .ends_with(folder)
        .then_some((backup, index, shard, peer))
}

/// Why a file is not given.
#[derive(Debug, thiserror::Error)]
enum NotServed {
    #[error(
        "this is not the path of a shard's file in a backup, like /v1/sets/20260228T091500Z/c000/s0-8172635.shard"
    )]
    Name,
    #[error("the backup {backup} is being deleted, and nothing of it counts: {why}")]
    Deleted { backup: BackupId, why: String },
    #[error("the backup {backup} has no manifest in {place}: there is none, or it is not finished")]
    NoManifest { backup: BackupId, place: String },
    #[error("the manifest of the backup {backup} lists no {file}")]
    NotListed { backup: BackupId, file: String },
    #[error("the backup is not believed")]
    NotBelieved(#[from] RecordRefusal),
    #[error("{path} is in the manifest and not in the store; was it deleted by hand?")]
    Gone { path: String },
    #[error("{path} has {found} bytes, the manifest says {listed}; did somebody change it?")]
    OtherSize {
        path: String,
        found: u64,
        listed: u64,
    },
    #[error("the records of the backup could not be read: {0}")]
    Unread(String),
    #[error(transparent)]
    File(#[from] FileError),
}

impl NotServed {
    /// What the file's absence is: for ever, a damage, or for now.
    fn code(&self) -> StatusCode {
        match self {
            Self::Name | Self::NoManifest { .. } | Self::NotListed { .. } => StatusCode::NOT_FOUND,
            Self::Deleted { .. } => StatusCode::GONE,
            Self::NotBelieved(_) | Self::Gone { .. } | Self::OtherSize { .. } => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
            Self::Unread(_) | Self::File(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

impl IntoResponse for NotServed {
    fn into_response(self) -> Response {
        let (code, line) = (self.code(), format!("{}\n", chain(&self)));
        match code {
            StatusCode::SERVICE_UNAVAILABLE => (code, [(RETRY_AFTER, LATER)], line).into_response(),
            _ => (code, line).into_response(),
        }
    }
}

impl FileServer {
    /// One that gives out of `backup_store`.
    #[must_use]
    pub(crate) fn new(backup_store: BackupStore) -> Self {
        Self {
            backup_store,
            wait: WAIT,
            idle: IDLE,
        }
    }

    /// For tests, which cannot wait as long.
    #[cfg(test)]
    pub(super) fn with(backup_store: BackupStore, wait: Duration, idle: Duration) -> Self {
        Self {
            backup_store,
            wait,
            idle,
        }
    }

    /// The file at this path of the control port, or why it is not given.
    pub(crate) async fn lend(&self, path: &str) -> Response {
        let file = match self.open(path).await {
            Ok(file) => file,
            Err(refused) => {
                // Who asks for what was never ours need not fill the log.
                if !matches!(refused, NotServed::Name) {
                    tracing::warn!(event = events::BACKUP_NOT_LENT, path, "{}", chain(&refused));
                }
                return refused.into_response();
            }
        };
        let head = [
            (CONTENT_TYPE, "application/x-tar".to_owned()),
            (CONTENT_LENGTH, file.size().to_string()),
        ];
        let (give, mut pieces) = mpsc::channel(1);
        tokio::spawn(pour(file, give, self.idle));
        let pieces = futures::stream::poll_fn(move |context| pieces.poll_recv(context));
        let counter = self.backup_store.clone();
        let pieces = pieces.inspect_ok(move |piece| counter.count_served(piece.len()));
        (head, Body::from_stream(pieces)).into_response()
    }

    async fn open(&self, path: &str) -> Result<FileReader, NotServed> {
        let (backup, index, shard, peer) = named(path).ok_or(NotServed::Name)?;
        self.counts(backup).await?;
        let manifest: BackupManifest =
            match self.backup_store.read(backup, BackupEntry::Manifest).await {
                RecordRead::Good(manifest) => manifest,
                RecordRead::Absent => {
                    let place = self.backup_store.describe().to_owned();
                    return Err(NotServed::NoManifest { backup, place });
                }
                RecordRead::Refused(refusal) => return Err(refusal.into()),
                RecordRead::Unread(why) => return Err(NotServed::Unread(why)),
            };
        let listed = entry(&manifest, index, shard, peer).ok_or_else(|| NotServed::NotListed {
            backup,
            file: layout::payload(index, shard, peer),
        })?;
        // It may be large, and the wait long.
        drop(manifest);
        let file = self
            .backup_store
            .open(backup, index, &listed, self.wait)
            .await?;
        // Once more, because a backup may have ended while we waited, and its files with it.
        self.counts(backup).await?;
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

    /// Whether the backup has no tombstone. One that is not believed is one all the same.
    async fn counts(&self, backup: BackupId) -> Result<(), NotServed> {
        match self.backup_store.deletion(backup).await {
            Ok(None) => Ok(()),
            Ok(Some(why)) => Err(NotServed::Deleted { backup, why }),
            Err(error) => Err(NotServed::Unread(error.to_string())),
        }
    }
}

/// A file by the manifest, which has each of its files at the place that follows from
/// these three, or is not believed.
fn entry(
    manifest: &BackupManifest,
    index: CollectionIndex,
    shard: ShardId,
    peer: PeerId,
) -> Option<FileEntry> {
    let there = manifest.collections.iter().find(|it| it.index == index)?;
    let mut files = there.files.iter();
    let file = files.find(|file| (file.shard, file.peer) == (shard, peer));
    file.cloned()
}

/// Hands the file on piece by piece, as fast as they are taken. When it ends early the answer has not
/// as many bytes as it promised, and so the connection is broken off.
async fn pour(mut file: FileReader, give: mpsc::Sender<Result<Bytes, FileError>>, idle: Duration) {
    let path = file.path().to_owned();
    loop {
        let (piece, failed) = match file.piece().await {
            Ok(None) => {
                let bytes = file.size();
                return tracing::info!(event = events::BACKUP_LENT, bytes, "{path} was given");
            }
            Ok(Some(piece)) => (Ok(piece), None),
            Err(error) => {
                let why = chain(&error);
                (Err(error), Some(why))
            }
        };
        let taken = give.send_timeout(piece, idle).await;
        let why = match (failed, taken) {
            (None, Ok(())) => continue,
            (Some(why), _) => why,
            (None, Err(SendTimeoutError::Closed(_))) => "the reader has gone away".to_owned(),
            (None, Err(SendTimeoutError::Timeout(_))) => {
                format!("the reader has taken nothing for {idle:?}")
            }
        };
        return tracing::warn!(
            event = events::BACKUP_NOT_LENT,
            "{path} was not given to its end: {why}"
        );
    }
}
