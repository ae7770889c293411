//! Keeps a shard's snapshot stream from blocking changes to that shard.
//!
//! A stream holds the lock that the shard's optimizers wait for, for as long as its reader takes. Whatever stops the
//! optimizers would wait as long: a restart with new settings, during which no write is applied, and the removal of the
//! shard, which Raft waits for. So the restart is postponed, and the removal ends the stream.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, LazyLock, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::AsyncWrite;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::operations::types::CollectionResult;
use crate::shards::replica_set::ShardReplicaSet;

/// How long a removal waits for the streams that it has ended. One of them may be waiting for a lock of the caller.
const UNWINDING: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Streams {
    count: usize,
    removed: CancellationToken,
    /// Has a receiver for each stream that `removed` cancels.
    running: Option<watch::Sender<()>>,
    postponed: Option<(Handle, Weak<ShardReplicaSet>)>,
}

/// The shards that are being streamed, by their directory.
static STREAMS: LazyLock<Mutex<HashMap<PathBuf, Streams>>> = LazyLock::new(Mutex::default);

/// The writing end of a running stream.
pub struct Stream<W> {
    writer: W,
    shard: PathBuf,
    /// `None` once the shard is removed.
    removed: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    _running: watch::Receiver<()>,
}

impl<W> Stream<W> {
    pub fn new(writer: W, shard: &Path) -> Self {
        let mut all = STREAMS.lock();
        let streams = all.entry(shard.to_owned()).or_default();
        streams.count += 1;
        let removed = Some(Box::pin(streams.removed.clone().cancelled_owned()));
        let running = streams.running.get_or_insert_with(|| watch::channel(()).0).subscribe();
        Self { writer, shard: shard.to_owned(), removed, _running: running }
    }
}

impl<W> Drop for Stream<W> {
    fn drop(&mut self) {
        let mut all = STREAMS.lock();
        let is_last = all.get_mut(&self.shard).is_some_and(|streams| {
            streams.count -= 1;
            streams.count == 0
        });
        let ended = is_last.then(|| all.remove(&self.shard)).flatten();
        drop(all);
        let Some((runtime, replicas)) = ended.and_then(|streams| streams.postponed) else {
            return;
        };
        runtime.spawn(async move {
            if let Some(replicas) = replicas.upgrade()
                && let Err(error) = restart_optimizers(&replicas).await
            {
                log::error!("Failed to recreate the optimizers of {}: {error}", replicas.shard_path.display());
            }
        });
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for Stream<W> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.removed.as_mut().is_none_or(|removed| removed.as_mut().poll(context).is_ready()) {
            self.removed = None;
            return Poll::Ready(Err(io::Error::other("the shard was removed from this node")));
        }
        Pin::new(&mut self.writer).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(context)
    }
}

/// Restarts the local replica's optimizers with the collection's current settings: now, or when its streams have ended.
pub async fn restart_optimizers(replicas: &Arc<ShardReplicaSet>) -> CollectionResult<()> {
    let postpone = |streams: &mut Streams| streams.postponed = Some((Handle::current(), Arc::downgrade(replicas)));
    let is_postponed = STREAMS.lock().get_mut(&replicas.shard_path).map(postpone).is_some();
    if is_postponed {
        return Ok(());
    }
    replicas.on_optimizer_config_update().await
}

/// Makes the running streams of a shard fail, and waits for that. Until then they create files in its directory, which
/// may be another shard's next.
pub async fn end(shard: &Path) {
    let take = |streams: &mut Streams| (std::mem::take(&mut streams.removed), streams.running.take());
    let taken = STREAMS.lock().get_mut(shard).map(take);
    let Some((removed, Some(running))) = taken else {
        return;
    };
    removed.cancel();
    if tokio::time::timeout(UNWINDING, running.closed()).await.is_err() {
        log::warn!("Removing shard {} although one of its snapshot streams has not ended", shard.display());
    }
}
