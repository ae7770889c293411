//! Shard snapshots: streaming one from a node, and recovering a replica from one.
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

/// A streamed shard snapshot: a tar archive of the shard's data at the start of the stream, without its WAL.
///
/// Qdrant returns 200 before it knows whether the archive will be complete, and silently truncates the body on failure,
/// so the caller must validate the archive. Dropping this ends the stream. While the stream is not read, Qdrant holds
/// on to the shard's segments for up to five minutes (shards/shard_holder/mod.rs,
/// `SNAPSHOT_STREAM_WRITE_IDLE_TIMEOUT`).
#[derive(Debug)]
pub struct ShardStream {
    asked: Asked,
    answer: Answer,
}

/// The versions of the files that the caller already has, by segment and relative path.
pub type KnownFiles = BTreeMap<(String, String), u64>;

/// The files of a segment (segment/src/data_types/manifest.rs).
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SegmentManifest {
    /// The name of the segment's directory.
    pub segment_id: String,
    segment_version: u64,
    /// The version of each file by path; `None` means that the file has the segment's version.
    file_versions: BTreeMap<String, Option<u64>>,
}

impl SegmentManifest {
    /// The paths of the segment's files, relative to its directory.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        self.file_versions.keys().map(String::as_str)
    }

    /// The version of a file; `None` if the manifest is for another segment or does not list the file.
    #[must_use]
    pub fn version(&self, segment: &str, file: &str) -> Option<u64> {
        let own = self
            .file_versions
            .get(file)
            .filter(|_| self.segment_id == segment)?;
        Some(own.unwrap_or(self.segment_version))
    }
}

/// The snapshot from which a replica is recovered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovery {
    /// The `http://` URL from which Qdrant downloads the snapshot.
    pub location: String,
    /// The file's SHA-256 in hex. Qdrant rejects a mismatch before it changes anything.
    pub sha256: Option<String>,
    /// The API key that Qdrant sends with the download request.
    pub api_key: Option<String>,
}

impl ShardStream {
    /// Returns the next chunk, or `None` at the end of the body, even if the archive is truncated. Has no timeout.
    ///
    /// # Errors
    /// [`ErrorKind::Interrupted`] if the connection failed.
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
    /// `GET /collections/{c}/shards/{s}/snapshot`: starts streaming this node's replica. The client's timeout covers
    /// only the response headers.
    ///
    /// Qdrant also streams a replica that is not Active, so check its state before and after.
    ///
    /// # Errors
    /// [`Error`]; 404 for an unknown collection or shard, 400 if the node holds no replica of it.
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

    /// `POST …/snapshot/partial/create`: like [`Client::stream_shard`], but omits the `known` files that have not
    /// changed. Each segment begins with its [`SegmentManifest`].
    ///
    /// # Errors
    /// As [`Client::stream_shard`].
    pub async fn stream_shard_changes(
        &self,
        collection: &str,
        shard_id: u32,
        known: &KnownFiles,
    ) -> Result<ShardStream, Error> {
        // Add a dummy segment, so that the manifest never matches. On a match Qdrant returns 304 at once, even with
        // acknowledged writes still queued; otherwise it applies them before streaming.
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

    /// `GET /uploaded-snapshots/{id}/shards/{s}` (patch `cluster-snapshots`): loads a shard of a snapshot that this node is
    /// handing to its entrypoint, and starts streaming it. Also returns the number of its points. The client's timeout
    /// covers the loading.
    ///
    /// # Errors
    /// [`Error`]; 400 if the shard does not load.
    pub async fn stream_uploaded_shard(
        &self,
        upload: &str,
        shard_id: u32,
    ) -> Result<(ShardStream, Option<u64>), Error> {
        let segments = [
            "uploaded-snapshots",
            upload,
            "shards",
            &shard_id.to_string(),
        ];
        let (asked, answer) = self.begin(Request::new(Method::GET, &segments)).await?;
        let head = answer.head();
        let points = head
            .headers
            .get("x-points")
            .and_then(|it| it.to_str().ok()?.parse().ok());
        Ok((ShardStream { asked, answer }, points))
    }

    /// `PUT /downloaded-snapshots` (patch `cluster-snapshots`): downloads and unpacks a shard's snapshot, which
    /// [`Client::recover_shard`] from the same location then takes. `longest` is added to the client's timeout.
    ///
    /// # Errors
    /// [`Error`]; 404 without the patch, and otherwise as [`Client::recover_shard`].
    pub async fn download_shard_ahead(
        &self,
        from: &Recovery,
        longest: Duration,
    ) -> Result<(), Error> {
        let body =
            json!({"location": from.location, "checksum": from.sha256, "api_key": from.api_key});
        let request = Request::new(Method::PUT, &["downloaded-snapshots"]).json(&body);
        self.ask_done(request.extra_time(longest)).await
    }

    /// `DELETE /downloaded-snapshots`: deletes all such downloads that no recovery has taken.
    ///
    /// # Errors
    /// [`Error`]; 404 without the patch.
    pub async fn discard_downloads(&self) -> Result<(), Error> {
        self.ask_done(Request::new(Method::DELETE, &["downloaded-snapshots"]))
            .await
    }

    /// `PUT /collections/{c}/shards/{s}/snapshots/recover` with priority `no_sync`: replaces this node's replica with
    /// the snapshot and makes it Active, ignoring other replicas. Returns once the data is in place, before Raft has
    /// the new state. `longest` is added to the client's timeout.
    ///
    /// On a node without a replica of the shard this adds one, so call it only on nodes that hold the shard.
    ///
    /// # Errors
    /// [`Error`]; 400 if the file cannot be downloaded, has the wrong checksum or is not an archive.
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
