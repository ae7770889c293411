//! Snapshots of single shards: one as a stream, and a replica recovered from such a file.
//!
//! Upstream: src/actix/api/snapshot_api.rs (`stream_shard_snapshot`, `recover_shard_snapshot`),
//! src/common/snapshots.rs.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::{Asked, Client};
use crate::error::{Error, ErrorKind};
use crate::request::Request;
use crate::wire::Answer;

/// A shard on its way: a tar archive of what it held when the stream began, without its log.
///
/// Qdrant answers 200 before it knows whether the archive will be whole, and ends the body early
/// without a sign when it is not: what came counts only when it has been read back. Dropping this
/// ends the stream; while nobody reads it, Qdrant holds the segments of the shard, for five minutes
/// at most (shards/shard_holder/mod.rs, `SNAPSHOT_STREAM_WRITE_IDLE_TIMEOUT`).
#[derive(Debug)]
pub struct ShardStream {
    asked: Asked,
    answer: Answer,
}

/// The version of each file that somebody has already, by segment and path in it.
pub type KnownFiles = BTreeMap<(String, String), u64>;

/// The files of a segment (segment/src/data_types/manifest.rs).
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SegmentManifest {
    /// The name of its folder.
    pub segment_id: String,
    segment_version: u64,
    /// A file without a version has that of the segment.
    file_versions: BTreeMap<String, Option<u64>>,
}

impl SegmentManifest {
    /// The paths of its files, relative to the segment's folder.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        self.file_versions.keys().map(String::as_str)
    }

    /// The version of a file; `None`: this is another segment, or it has no such file.
    #[must_use]
    pub fn version(&self, segment: &str, file: &str) -> Option<u64> {
        let own = self
            .file_versions
            .get(file)
            .filter(|_| self.segment_id == segment)?;
        Some(own.unwrap_or(self.segment_version))
    }
}

/// From where a replica is to be recovered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovery {
    /// An `http://` address that gives the archive.
    pub location: String,
    /// The SHA-256 of the whole file, in hex; another one is refused before anything is changed.
    pub sha256: Option<String>,
    /// Sent with the request for the file.
    pub api_key: Option<String>,
}

impl ShardStream {
    /// The next piece; `None` when the body has ended, whole or not. Waits without bound.
    ///
    /// # Errors
    /// [`ErrorKind::Interrupted`] when the connection broke off.
    pub async fn piece(&mut self) -> Result<Option<Bytes>, Error> {
        let code = self.answer.code();
        let piece = self.answer.piece().await;
        piece.map_err(|source| {
            let asked = self.asked.clone();
            asked.failed(ErrorKind::Interrupted { code, source })
        })
    }
}

impl Client {
    /// `GET /collections/{c}/shards/{s}/snapshot`: begins to stream the replica of the node that
    /// answers. The client's timeout holds for the beginning of the answer alone.
    ///
    /// # Errors
    /// [`Error`]; 404 for no such collection or shard, 400 when the node holds no replica of it. A
    /// replica that is not Active is streamed all the same: look before and after.
    pub async fn stream_shard(
        &self,
        collection: &str,
        shard_id: u32,
    ) -> Result<ShardStream, Error> {
        let (asked, answer) = self
            .begin(Request::for_shard(
                Method::GET,
                collection,
                shard_id,
                &["snapshot"],
            ))
            .await?;
        Ok(ShardStream { asked, answer })
    }

    /// `POST …/snapshot/partial/create`: the same without the known files that have not changed. Each segment
    /// begins with its [`SegmentManifest`].
    ///
    /// # Errors
    /// As [`Client::stream_shard`].
    pub async fn stream_shard_changes(
        &self,
        collection: &str,
        shard_id: u32,
        known: &KnownFiles,
    ) -> Result<ShardStream, Error> {
        // A segment that no shard has. To its own manifest Qdrant answers 304 at once, though acknowledged
        // writes may still wait in its queue; for a stream it applies them first.
        let mut manifest = BTreeMap::from([("", SegmentManifest::default())]);
        for ((segment, file), version) in known {
            let own = manifest.entry(segment).or_default();
            own.segment_id.clone_from(segment);
            own.segment_version = own.segment_version.max(*version);
            own.file_versions.insert(file.clone(), Some(*version));
        }
        let request = Request::for_shard(
            Method::POST,
            collection,
            shard_id,
            &["snapshot", "partial", "create"],
        )
        .json(&json!(manifest));
        let (asked, answer) = self.begin(request).await?;
        Ok(ShardStream { asked, answer })
    }

    /// `PUT /collections/{c}/shards/{s}/snapshots/recover` with priority `no_sync`: the node replaces
    /// what its replica holds by the file and becomes Active, without regard to other replicas. The
    /// answer comes when the data is in place and before consensus has its state. May take as long as
    /// `longest` beyond the client's timeout.
    ///
    /// On a node without a replica of the shard this adds one: ask holders alone.
    ///
    /// # Errors
    /// [`Error`]; 400 for a file that cannot be fetched, has another hash or is no archive.
    pub async fn recover_shard(
        &self,
        collection: &str,
        shard_id: u32,
        from: &Recovery,
        longest: Duration,
    ) -> Result<(), Error> {
        let body = json!({
            "location": from.location,
            "checksum": from.sha256,
            "priority": "no_sync",
            "api_key": from.api_key,
        });
        let request =
            Request::for_shard(Method::PUT, collection, shard_id, &["snapshots", "recover"])
                .query("wait", true)
                .json(&body)
                .extra_time(longest);
        self.ask_done(request).await
    }
}
