//! Finds small shards. Several of them may be transferred to one peer at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use planner::names::{CollectionName, ShardId};
use planner::repair::cluster_view::{ClusterView, ServiceView};
use qdrant_api::Client;

use crate::log::chain;

/// The maximum size of a small shard. The snapshots of 16 concurrent transfers then take at most 512 MiB.
const SMALL: u64 = 32 << 20;
const CACHE_TTL: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(15);
/// The timeout for reading shard sizes. An unreachable node must not delay pending repairs for long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A cache of the shards that are small.
#[derive(Debug, Default)]
pub(crate) struct Sizes {
    valid_until: Option<Instant>,
    small: Small,
}

type Small = BTreeMap<CollectionName, BTreeSet<ShardId>>;

impl Sizes {
    /// Refreshes the cache if it has expired and transfers are running, and adds the small shards to `view`.
    /// `transfers` means that the controller has started a transfer, which may finish before it appears in a view.
    pub(crate) async fn observe(
        &mut self,
        client: &Client,
        view: &mut ClusterView,
        transfers: bool,
    ) {
        if self.valid_until.is_none_or(|end| Instant::now() > end) {
            // Shards grow, so a shard whose cached size has expired counts as large.
            *self = Self::default();
            if transfers || view.transfers().next().is_some() {
                let small = ask(client).await;
                let ttl = if small.is_some() {
                    CACHE_TTL
                } else {
                    RETRY_DELAY
                };
                self.valid_until = Some(Instant::now() + ttl);
                self.small = small.unwrap_or_default();
            }
        }
        self.mark(&mut view.service);
    }

    /// Adds the small shards to the view, for the planner and the precondition checks.
    pub(crate) fn mark(&self, service: &mut ServiceView) {
        service.small.clone_from(&self.small);
    }
}

async fn ask(client: &Client) -> Option<Small> {
    match client.with_timeout(REQUEST_TIMEOUT).shard_sizes().await {
        Ok(sizes) => {
            let small = |shards: BTreeMap<u32, u64>| {
                let small = shards.into_iter().filter(|(_, bytes)| *bytes <= SMALL);
                small.map(|(id, _)| ShardId(id)).collect()
            };
            let all = sizes.into_iter();
            let all = all.map(|(name, shards)| (CollectionName(name), small(shards)));
            Some(all.collect())
        }
        Err(error) => {
            tracing::debug!("Cannot read the shard sizes: {}", chain(&error));
            None
        }
    }
}
