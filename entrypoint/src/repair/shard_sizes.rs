//! Finds small shards, of which several may be transferred to one peer at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use planner::names::{CollectionName, ShardId};
use planner::repair::cluster_view::{ClusterView, ServiceView};
use qdrant_api::Client;

use crate::log::chain;

/// A shard with no more bytes is small: of sixteen at a time the archives take half a gigabyte.
const SMALL: u64 = 32 << 20;
/// So long an answer holds, …
const HOLDS: Duration = Duration::from_secs(60);
/// … and a missing one is not asked for again.
const AGAIN: Duration = Duration::from_secs(15);
/// A node that is silent must not hold up what waits.
const PATIENCE: Duration = Duration::from_secs(5);

/// What is known of them.
#[derive(Debug, Default)]
pub(crate) struct Sizes {
    holds_until: Option<Instant>,
    small: Small,
}

type Small = BTreeMap<CollectionName, BTreeSet<ShardId>>;

impl Sizes {
    /// Asks when it is worth it, and shows the small ones to whoever plans. `transfers`: we have begun one, which
    /// may be over before any look sees it.
    pub(crate) async fn observe(
        &mut self,
        client: &Client,
        view: &mut ClusterView,
        transfers: bool,
    ) {
        if self.holds_until.is_none_or(|end| Instant::now() > end) {
            // Shards grow: what is not asked for again counts as large.
            *self = Self::default();
            if transfers || view.transfers().next().is_some() {
                let small = ask(client).await;
                let holds = if small.is_some() { HOLDS } else { AGAIN };
                self.holds_until = Some(Instant::now() + holds);
                self.small = small.unwrap_or_default();
            }
        }
        self.mark(&mut view.service);
    }

    /// Shows them to whoever asks a precondition.
    pub(crate) fn mark(&self, service: &mut ServiceView) {
        service.small.clone_from(&self.small);
    }
}

async fn ask(client: &Client) -> Option<Small> {
    match client.with_timeout(PATIENCE).shard_sizes().await {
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
            tracing::debug!("which shards are small is not known: {}", chain(&error));
            None
        }
    }
}
