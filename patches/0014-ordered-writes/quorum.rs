//! Finds out whether this node reaches a majority of the peers.
//!
//! A partitioned node sees no disconnect. Its clients retry elsewhere and go on to newer writes, which the writes that
//! wait here would overwrite when the node returns.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::shards::channel_service::ChannelService;
use crate::shards::shard::PeerId;

/// How long a write runs before its first check and between checks, and how long the result of one is shared.
const PERIOD: Duration = Duration::from_millis(500);

/// How long a majority may take to respond. Longer than the health check after which a replica counts as failed.
const LOST_AFTER: Duration = Duration::from_secs(3);

/// The delay after a check that has failed.
const BACKOFF: Duration = Duration::from_millis(100);

/// When a majority last responded. Locked while a check runs.
static CONFIRMED: Mutex<Option<Instant>> = Mutex::const_new(None);

/// Whether at least `needed` of these peers respond to a health check in time.
pub async fn reaches(
    channels: &ChannelService,
    this_peer: PeerId,
    peers: Vec<PeerId>,
    needed: usize,
    within: Duration,
) -> bool {
    let answers = |peer: PeerId| async move {
        if peer == this_peer {
            return true;
        }
        let address = channels.id_to_address.read().get(&peer).cloned();
        let Some(address) = address else {
            return false;
        };
        timeout(within, channels.channel_pool.is_reachable(&address)).await.unwrap_or(false)
    };
    let checks: FuturesUnordered<_> = peers.into_iter().map(answers).collect();
    checks.filter(|answers| std::future::ready(*answers)).take(needed).count().await == needed
}

/// Whether a majority of the peers, counting this one, responds in time.
pub async fn reaches_majority(channels: &ChannelService, this_peer: PeerId, within: Duration) -> bool {
    let mut peers = channels.other_peers(this_peer);
    peers.push(this_peer);
    let majority = peers.len() / 2 + 1;
    reaches(channels, this_peer, peers, majority, within).await
}

/// Completes once no majority has responded for [`LOST_AFTER`]. Most writes end before it sends anything.
pub async fn lost(channels: &ChannelService, this_peer: PeerId) {
    loop {
        sleep(PERIOD).await;
        let is_alone = channels.other_peers(this_peer).is_empty();
        if !is_alone && timeout(LOST_AFTER, confirmed(channels, this_peer)).await.is_err() {
            return;
        }
    }
}

/// Waits until a majority has just responded. All callers share one check at a time.
async fn confirmed(channels: &ChannelService, this_peer: PeerId) {
    loop {
        let mut confirmed = CONFIRMED.lock().await;
        if confirmed.is_some_and(|at| at.elapsed() < PERIOD) {
            return;
        }
        // The check has its own task, because the write that starts it is usually the next one to end.
        let channels = channels.clone();
        tokio::spawn(async move {
            if reaches_majority(&channels, this_peer, LOST_AFTER).await {
                *confirmed = Some(Instant::now());
            } else {
                sleep(BACKOFF).await;
            }
        });
    }
}
