//! Reads the snapshot of a local replica for a backup, and decides how long to wait for it.
//!
//! Qdrant serves one stream of a replica at a time, and keeps the others silent (slow_streams.rs). The wait lasts as long as
//! a transfer has the replica. Nothing shows a client's snapshot or a slow flush, so those get the time that the
//! replica's size suggests.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use planner::names::ShardId;
use qdrant_api::{Client, CollectionCluster, ErrorKind, KnownFiles, ReplicaState, ShardStream};
use tokio::time::Instant;

use crate::clock::timed_size;
use crate::platform::disk_usage::allocated;

/// How long any stream may deliver no data, and how long Qdrant may fail to respond meanwhile.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const STALL_POLL: Duration = Duration::from_secs(10);
/// A third of what the slowest disk of Fargate delivers.
const SLOW_BYTES_PER_SECOND: u64 = 25 << 20;
const FORWARDING_POLL: Duration = Duration::from_millis(500);
/// The words with which a replica refuses snapshots while it forwards writes.
const NOT_STREAMABLE: &str = "is not a local or queue proxy shard";

#[derive(Debug, thiserror::Error)]
pub(super) enum ReplicaError {
    #[error("this node has no replica of the shard")]
    NotHere,
    #[error("this node's replica is {0}, not Active")]
    NotActive(String),
    #[error("cannot read the shard from Qdrant")]
    Qdrant(#[source] Box<qdrant_api::Error>),
    #[error("Qdrant's snapshot stream stalled for {}s", _0.as_secs())]
    Stalled(Duration),
    #[error("cannot measure the replica, whose snapshot stream has stalled")]
    Unmeasured(#[from] std::io::Error),
}

impl From<qdrant_api::Error> for ReplicaError {
    fn from(error: qdrant_api::Error) -> Self {
        Self::Qdrant(error.into())
    }
}

#[derive(Clone, Copy)]
pub(super) struct LocalReplica<'a> {
    pub client: &'a Client,
    pub collection: &'a str,
    pub shard: ShardId,
    /// Its directory in Qdrant's storage.
    pub folder: &'a Path,
}

impl LocalReplica<'_> {
    /// Fails unless it is Active.
    pub(super) async fn read_active(&self) -> Result<qdrant_api::LocalShard, ReplicaError> {
        self.active_in(&self.client.collection_cluster(self.collection).await?)
    }

    fn active_in(
        &self,
        placement: &CollectionCluster,
    ) -> Result<qdrant_api::LocalShard, ReplicaError> {
        let mut replicas = placement.local_shards.iter();
        let own = replicas.find(|own| own.shard_id == self.shard.0);
        let own = own.ok_or(ReplicaError::NotHere)?;
        match &own.state {
            ReplicaState::Active => Ok(own.clone()),
            other => Err(ReplicaError::NotActive(format!("{other:?}"))),
        }
    }

    /// Opens the snapshot stream. Qdrant refuses that while the replica forwards writes to the target of a transfer,
    /// which a repair may start at any time, so this waits up to `wait` for the forwarding to end.
    pub(super) async fn open_stream(
        &self,
        known: Option<&KnownFiles>,
        wait: Duration,
    ) -> Result<ShardStream, ReplicaError> {
        let (client, name, deadline) = (self.client, self.collection, Instant::now() + wait);
        loop {
            let opened = match known {
                Some(known) => (client.stream_shard_changes(name, self.shard.0, known)).await,
                None => client.stream_shard(name, self.shard.0).await,
            };
            if !opened.as_ref().is_err_and(is_not_streamable) || Instant::now() >= deadline {
                return Ok(opened?);
            }
            // A replica that has been dropped gets the same refusal.
            self.read_active().await?;
            tokio::time::sleep(FORWARDING_POLL).await;
        }
    }

    /// The next bytes of `stream`, or `None` at its end.
    pub(super) async fn next_piece(
        &self,
        stream: &mut ShardStream,
    ) -> Result<Option<Bytes>, ReplicaError> {
        tokio::select! {
            biased;
            piece = stream.piece() => Ok(piece?),
            why = self.until_stalled() => Err(why),
        }
    }

    /// Returns once a silent stream is not expected to go on.
    async fn until_stalled(&self) -> ReplicaError {
        let (mut answered, mut explained) = (Instant::now(), Instant::now());
        loop {
            tokio::time::sleep(STALL_POLL).await;
            let placement = match self.client.collection_cluster(self.collection).await {
                Ok(placement) => placement,
                Err(error) if answered.elapsed() >= STALL_TIMEOUT => return error.into(),
                Err(_retried) => continue,
            };
            answered = Instant::now();
            if let Err(why) = self.active_in(&placement) {
                return why;
            }
            let mut transfers = placement.transfers.iter();
            if transfers.any(|it| it.shard_id == self.shard.0 && it.from == placement.peer_id) {
                explained = answered;
            }
            let Some(overdue) = explained.elapsed().checked_sub(STALL_TIMEOUT) else {
                continue;
            };
            match self.time_to_read().await {
                Ok(time) if overdue < time => {}
                Ok(_) => return ReplicaError::Stalled(explained.elapsed()),
                Err(error) => return error.into(),
            }
        }
    }

    async fn time_to_read(&self) -> std::io::Result<Duration> {
        let folder = self.folder.to_owned();
        let bytes = tokio::task::spawn_blocking(move || allocated(&folder, &[])).await??;
        Ok(Duration::from_secs(
            timed_size(bytes) / SLOW_BYTES_PER_SECOND,
        ))
    }
}

fn is_not_streamable(error: &qdrant_api::Error) -> bool {
    matches!(error.kind(), ErrorKind::Status { code: 400, message } if message.contains(NOT_STREAMABLE))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::http::StatusCode;
    use axum::routing::get;
    use axum::{Json, Router};
    use serde_json::json;

    use super::*;
    use crate::backup::tests::LONG;
    use crate::restore::tests::accepting_loss::qdrant;

    /// Opens a shard's stream on a Qdrant that refuses the first two requests. Also returns the number of requests.
    async fn open(shard: u32, refusal: &str, wait: Duration) -> (Result<(), ReplicaError>, usize) {
        let qdrant = qdrant(&[("c", Some(1))]).await;
        let requests = Arc::new(AtomicUsize::new(0));
        let (counted, body) = (requests.clone(), json!({ "status": { "error": refusal } }));
        let answer = get(async move || match counted.fetch_add(1, Ordering::SeqCst) {
            0 | 1 => Err((StatusCode::BAD_REQUEST, Json(body))),
            _ => Ok("a snapshot"),
        });
        let path = format!("/collections/c/shards/{shard}/snapshot");
        qdrant.replace_routes(1, Router::new().route(&path, answer));
        let replica = LocalReplica {
            client: &qdrant.client,
            collection: "c",
            shard: ShardId(shard),
            folder: Path::new("unused"),
        };
        let opened = replica.open_stream(None, wait).await;
        (opened.map(drop), requests.load(Ordering::SeqCst))
    }

    const FORWARDS: &str = "Wrong input: Shard 0 is not a local or queue proxy shard";

    #[tokio::test]
    async fn an_upload_waits_until_its_replica_has_stopped_forwarding_writes() {
        let opened = open(0, FORWARDS, LONG).await;
        assert_matches!(opened, (Ok(()), 3));
    }

    #[tokio::test]
    async fn an_upload_does_not_wait_beyond_its_limit_for_another_error_or_for_a_dropped_replica() {
        for (refusal, wait) in [(FORWARDS, Duration::ZERO), ("Wrong input: no space", LONG)] {
            let opened = open(0, refusal, wait).await;
            assert_matches!(opened, (Err(ReplicaError::Qdrant(_)), 1));
        }
        let dropped = open(9, FORWARDS, LONG).await;
        assert_matches!(dropped, (Err(ReplicaError::NotHere), 1));
    }
}
