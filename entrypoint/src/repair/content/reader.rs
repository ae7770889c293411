//! Reads the same page from all replicas of a shard, and re-reads the points that differ.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use planner::ids::PeerId;
use planner::names::ShardRef;
use planner::repair::content::{self, Candidates, Confirmed, STABLE_READS, Values};
use planner::repair::missing_writes::Ticks;
use qdrant_api::{Client, PointId};
use tokio::time::Instant;

use super::digest::{self, PageDigest, PageRequest};
use super::ranges::IdRange;
use super::throttle::Priority;
use super::{ContentVerifier, Replicas};
use crate::platform::discovery::host_of;
use crate::repair::compare_copies::ticks_of;

/// The target page size. A read of this size delays a concurrent search by about a millisecond.
const PAGE_BYTES: usize = 64 << 10;
/// The number of points in the first page, when their size is still unknown.
const FIRST_LIMIT: usize = 16;
const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// The delay before a differing point is read again.
const REREAD_PAUSE: Duration = Duration::from_millis(400);
/// How many times, and at what interval, a replica is polled until it has applied its pending writes.
const POLLS: u32 = 10;
const POLL_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Reader {
    pub verifier: Arc<ContentVerifier>,
    pub shard: ShardRef,
    pub priority: Priority,
    /// The number of points to request in the next page.
    limit: usize,
    last_read: Option<Instant>,
}

impl Reader {
    pub(crate) fn new(verifier: Arc<ContentVerifier>, shard: ShardRef) -> Self {
        Self {
            verifier,
            shard,
            priority: Priority::Routine,
            limit: FIRST_LIMIT,
            last_read: None,
        }
    }

    /// Returns whether the page at `offset` is identical on all replicas, and where the next page starts.
    pub(crate) async fn is_identical(
        &mut self,
        replicas: &Replicas,
        offset: Option<&PointId>,
    ) -> Result<(bool, Option<PointId>)> {
        let pages = self.pages(replicas, offset, false).await?;
        let mut hashes = pages.iter().map(|page| page.hash);
        let first = hashes.next();
        let count = pages.iter().map(|page| page.count).min().unwrap_or(0);
        self.verifier
            .update_status(|status| status.comparison.compared_points += count as u64);
        Ok((hashes.all(|hash| Some(hash) == first), next_offset(&pages)))
    }

    /// Finds the points that differ between replicas in the first page of `range`. Also returns the part of `range`
    /// that the page covers, and the remaining part. Raises the priority once a difference persists.
    pub(crate) async fn confirm(
        &mut self,
        replicas: &Replicas,
        range: &IdRange,
    ) -> Result<(Confirmed<PointId>, IdRange, Option<IdRange>)> {
        let (mut differing, next) = self.differing(replicas, range.from.as_ref()).await?;
        let (page, rest) = range.split(next);
        differing.retain(|id, _| page.until.as_ref().is_none_or(|until| id < until));
        if !differing.is_empty() {
            // Refresh the comparison tolerances, because a named vector may have been added since they were read.
            self.verifier
                .rules(&self.shard.collection, REREAD_PAUSE, self.priority)
                .await?;
        }
        let mut candidates = Candidates::new(differing);
        for _ in 0..2 * STABLE_READS {
            let Some((first, last)) = candidates.open_range() else {
                break;
            };
            let drained = self.drain(replicas).await?;
            tokio::time::sleep(REREAD_PAUSE).await;
            let (mut differing, mut offset) = (BTreeMap::new(), Some(first.clone()));
            while let Some(from) = offset.filter(|from| from <= last) {
                let (more, next) = self.differing(replicas, Some(&from)).await?;
                differing.extend(more);
                offset = next;
            }
            candidates.reread(differing, drained && !self.hides_points(replicas).await?);
            if candidates.any_persists() {
                self.priority = Priority::Urgent;
            }
        }
        let confirmed = candidates
            .finish()
            .context("a replica has pending writes or unoptimized points")?;
        Ok((confirmed, page, rest))
    }

    /// A client for the internal port of a replica's peer.
    pub(crate) fn internal(&self, replicas: &Replicas, peer: PeerId) -> Result<Client> {
        let uri = replicas.get(&peer).context("the peer holds no replica")?;
        Ok(self.verifier.client.at(uri.parse()?))
    }

    /// Waits briefly for all replicas to apply every write that any of them has received. Returns whether they did.
    async fn drain(&self, replicas: &Replicas) -> Result<bool> {
        let before = self.ticks(replicas).await?;
        let mut polls = 0..POLLS;
        while !content::caught_up(&before, &self.ticks(replicas).await?) {
            if polls.next().is_none() {
                return Ok(false);
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
        for peer in replicas.keys() {
            let (client, mut polls) = (self.internal(replicas, *peer)?, 0..POLLS);
            loop {
                let queue = client
                    .update_queue(&self.shard.collection.0, self.shard.shard.0)
                    .await?;
                if queue.length == 0 && queue.deferred_points == 0 {
                    break;
                }
                if polls.next().is_none() {
                    return Ok(false);
                }
                tokio::time::sleep(POLL_PAUSE).await;
            }
        }
        Ok(true)
    }

    async fn hides_points(&self, replicas: &Replicas) -> Result<bool> {
        for peer in replicas.keys() {
            let client = self.internal(replicas, *peer)?;
            let queue = client
                .update_queue(&self.shard.collection.0, self.shard.shard.0)
                .await?;
            if queue.deferred_points > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn ticks(&self, replicas: &Replicas) -> Result<BTreeMap<PeerId, Ticks>> {
        let mut all = BTreeMap::new();
        for peer in replicas.keys() {
            all.insert(
                *peer,
                ticks_of(&self.internal(replicas, *peer)?, &self.shard).await?,
            );
        }
        Ok(all)
    }

    /// The points that differ in one read of a page, and where the next page starts.
    async fn differing(
        &mut self,
        replicas: &Replicas,
        offset: Option<&PointId>,
    ) -> Result<(BTreeMap<PointId, Values>, Option<PointId>)> {
        let pages = self.pages(replicas, offset, true).await?;
        let next = next_offset(&pages);
        let absent: Values = replicas.keys().map(|peer| (*peer, None)).collect();
        let mut points: BTreeMap<PointId, Values> = BTreeMap::new();
        for (peer, page) in replicas.keys().zip(pages) {
            for (id, digest) in page.points {
                points
                    .entry(id)
                    .or_insert_with(|| absent.clone())
                    .insert(*peer, Some(digest));
            }
        }
        points.retain(|id, values| {
            next.as_ref().is_none_or(|next| id < next) && !content::agree(values)
        });
        Ok((points, next))
    }

    /// Fetches the digest of the page at `offset` from each replica, in the order of `replicas`.
    async fn pages(
        &mut self,
        replicas: &Replicas,
        offset: Option<&PointId>,
        detailed: bool,
    ) -> Result<Vec<PageDigest>> {
        let verifier = Arc::clone(&self.verifier);
        let rules = verifier
            .rules(&self.shard.collection, verifier.interval, self.priority)
            .await?;
        if let Some(last) = self.last_read {
            tokio::time::sleep_until(last + rules.gap).await;
        }
        let limit = u32::try_from(self.limit).unwrap_or(u32::MAX);
        let requests = replicas.iter().map(|(peer, uri)| {
            let request = PageRequest {
                peer: *peer,
                shard: self.shard.clone(),
                offset: offset.cloned(),
                limit: NonZeroU32::new(limit).unwrap_or(NonZeroU32::MIN),
                tolerances: rules.tolerances.clone(),
                detailed,
            };
            request_page(&verifier, uri, request)
        });
        let requests: Vec<_> = requests.collect();
        let pages = verifier
            .throttle
            .run(self.priority, try_join_all(requests))
            .await;
        self.last_read = Some(Instant::now());
        let pages = pages?;
        let point_bytes = pages
            .iter()
            .filter_map(|page| page.bytes.checked_div(page.count));
        if let Some(bytes) = point_bytes.max() {
            self.limit = PAGE_BYTES / bytes.max(1);
        }
        Ok(pages)
    }
}

/// A shard's comparison loop ends only by cancellation, so the shard's divergence alarm is cleared on drop.
impl Drop for Reader {
    fn drop(&mut self) {
        self.verifier.findings.forget_content(&self.shard);
    }
}

/// Returns the lowest next-page offset of all replicas. Replicas with different point ids end their pages at different
/// offsets, and only the ids below the lowest were read from all of them.
fn next_offset(pages: &[PageDigest]) -> Option<PointId> {
    pages.iter().filter_map(|page| page.next.clone()).min()
}

async fn request_page(
    verifier: &ContentVerifier,
    uri: &str,
    request: PageRequest,
) -> Result<PageDigest> {
    let peer = request.peer;
    let host = host_of(uri).with_context(|| format!("the address of peer {peer} is unknown"))?;
    let body = serde_json::to_vec(&request)?;
    let response = verifier
        .prober
        .post(host, digest::ROUTE, body, digest::TIMEOUT)
        .await;
    let response = response.with_context(|| format!("peer {peer} is unreachable"))?;
    let code = response.code();
    let body = response.whole(MAX_RESPONSE_BYTES).await?;
    let body =
        body.with_context(|| format!("the content digests returned by peer {peer} are too large"))?;
    ensure!(
        code != 404,
        "peer {peer} runs an older version that does not support content digests"
    );
    ensure!(
        code == 200,
        "peer {peer} returned HTTP {code}: {}",
        String::from_utf8_lossy(&body).trim()
    );
    Ok(serde_json::from_slice(&body)?)
}
