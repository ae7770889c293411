//! Finds small shards, of which several may be transferred to one peer at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use planner::names::{CollectionName, ShardId};
use planner::repair::cluster_view::{ClusterView, ServiceView};
use qdrant_api::Client;

use crate::log::chain;

/// A shard with no more bytes is small: of sixteen at a time the archives take half a gigabyte.
const SMALL: u64 = 32 << 20;
/// So long an answer holds, and a missing one is not asked for again.
const HOLDS: Duration = Duration::from_secs(60);
/// A node that is silent must not hold up what waits.
const PATIENCE: Duration = Duration::from_secs(5);

/// What is known of them.
#[derive(Debug, Default)]
pub struct Sizes {
    asked: Option<Instant>,
    small: Small,
}

type Small = BTreeMap<CollectionName, BTreeSet<ShardId>>;

impl Sizes {
    /// Asks when it is worth it, and shows the small ones to whoever plans.
    pub async fn observe(&mut self, client: &Client, view: &mut ClusterView) {
        if self.asked.is_none_or(|asked| asked.elapsed() > HOLDS) {
            let busy = view.known().any(|(_, there)| !there.transfers.is_empty());
            // Shards grow: what is not asked for again counts as large.
            self.small = match busy {
                true => ask(client).await,
                false => Small::new(),
            };
            self.asked = busy.then(Instant::now);
        }
        self.mark(&mut view.service);
    }

    /// Shows them to whoever asks a precondition.
    pub fn mark(&self, service: &mut ServiceView) {
        service.small.clone_from(&self.small);
    }
}

/// Without an answer every shard counts as large.
async fn ask(client: &Client) -> Small {
    match client.with_timeout(PATIENCE).shard_sizes().await {
        Ok(sizes) => {
            let small = |shards: BTreeMap<u32, u64>| {
                let small = shards.into_iter().filter(|(_, bytes)| *bytes <= SMALL);
                small.map(|(id, _)| ShardId(id)).collect()
            };
            let all = sizes.into_iter();
            all.map(|(name, shards)| (CollectionName(name), small(shards)))
                .collect()
        }
        Err(error) => {
            tracing::debug!("which shards are small is not known: {}", chain(&error));
            Small::new()
        }
    }
}
