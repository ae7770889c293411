//! Handles a client's ordered write on the node that receives it: limits how many run at once, responds by the
//! deadline, ends a write that waits without a quorum, and reports a failure that the client should retry as 503.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use collection::operations::types::UpdateResult;
use collection::write_order::client::{self, Client};
use collection::write_order::quorum;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::timeout_at;

use super::TableOfContent;
use crate::content_manager::errors::{StorageError, StorageResult};

/// How long after the deadline the replicas may still respond. Their timeouts are rounded up to whole seconds.
const GRACE: Duration = Duration::from_secs(1);

/// How long a write keeps one of the node's `update_rate_limit` permits, which all collections share. It keeps one of
/// as many permits of its own collection until it is applied, so writes that are stuck delay only that collection.
const NODE_PERMIT: Duration = Duration::from_millis(500);

/// Upstream's default for `update_rate_limit`.
static DEFAULT_LIMIT: LazyLock<usize> = LazyLock::new(|| common::cpu::get_num_cpus().max(2));

/// The permits of the collections that are being written to.
static COLLECTIONS: LazyLock<Mutex<HashMap<String, Weak<Semaphore>>>> = LazyLock::new(Mutex::default);

fn permits_of(collection: &str, limit: usize) -> Arc<Semaphore> {
    let mut collections = COLLECTIONS.lock();
    if let Some(permits) = collections.get(collection).and_then(Weak::upgrade) {
        return permits;
    }
    collections.retain(|_, permits| permits.strong_count() > 0);
    let permits = Arc::new(Semaphore::new(limit));
    collections.insert(collection.to_owned(), Arc::downgrade(&permits));
    permits
}

type Permits<'a> = (OwnedSemaphorePermit, SemaphorePermit<'a>);

/// Releases the permits of a write that is waiting.
async fn release(permits: Option<Permits<'_>>, client: &Client) -> Infallible {
    if let Some((of_collection, of_node)) = permits {
        let _applied_or_slow = tokio::time::timeout(NODE_PERMIT, client.applied()).await;
        drop(of_node);
        client.applied().await;
        drop(of_collection);
    }
    std::future::pending().await
}

/// Turns a failure of the cluster, as opposed to one of the request, into 503 or `UNAVAILABLE`.
fn for_client(collection: &str, error: StorageError) -> StorageError {
    use StorageError::{PreconditionFailed, ServiceError, Timeout};
    if let ServiceError { description, .. } | PreconditionFailed { description } | Timeout { description } = error {
        log::warn!("A write to collection {collection} is not acknowledged: {description}");
        return StorageError::ShardUnavailable { description };
    }
    error
}

impl TableOfContent {
    /// Runs `write`. Unless it is a client's ordered write, nothing else happens.
    ///
    /// # Cancel safety
    ///
    /// As safe as `write`.
    pub(super) async fn serve_write(
        &self,
        collection: &str,
        is_ordered_by_client: bool,
        timeout: Option<Duration>,
        write: BoxFuture<'_, StorageResult<UpdateResult>>,
    ) -> StorageResult<UpdateResult> {
        if !is_ordered_by_client {
            return write.await;
        }
        let client = Client::new(timeout);
        let limited = client.serve(self.with_permits(collection, &client, write));
        let result = tokio::select! {
            biased;
            result = timeout_at(client.deadline() + GRACE, limited) => result,
            never = self.end_without_quorum(&client) => match never {},
        };
        let result = result.unwrap_or_else(|_| Err(client::ended().into()));
        result.map_err(|error| for_client(collection, error))
    }

    async fn end_without_quorum(&self, client: &Client) -> Infallible {
        quorum::lost(&self.channel_service, self.this_peer_id).await;
        client.presume_gone();
        std::future::pending().await
    }

    async fn with_permits(
        &self,
        collection: &str,
        client: &Client,
        write: BoxFuture<'_, StorageResult<UpdateResult>>,
    ) -> StorageResult<UpdateResult> {
        let permits = client.unless_ended(self.write_permits(collection)).await?;
        tokio::select! {
            biased;
            result = write => result,
            never = release(permits, client) => match never {},
        }
    }

    /// Returns `None` if this node does not limit writes.
    async fn write_permits(&self, collection: &str) -> Option<Permits<'_>> {
        let of_node = self.update_rate_limiter.as_ref()?;
        let limit = self.storage_config.performance.update_rate_limit.unwrap_or(*DEFAULT_LIMIT);
        let of_collection = permits_of(collection, limit).acquire_owned().await;
        let of_node = of_node.acquire().await;
        Some((of_collection.expect("never closed"), of_node.expect("never closed")))
    }
}
