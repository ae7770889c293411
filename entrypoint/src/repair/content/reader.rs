//! Reads the same page from all replicas of a shard, and re-reads the points that differ.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use planner::cluster::lineage::ReplicaCopyLineage;
use planner::cluster::missing_writes::WriteClockTicks;
use planner::ids::PeerId;
use planner::names::ShardRef;
use planner::repair::clock_gaps::WriteClockGaps;
use planner::repair::content::{
    self, PointDigestsByReplica, PointVoteTally, READS_TO_CONFIRM_DIFFERENCE, RereadOutcome,
    SuspectedDifferences,
};
use qdrant_api::{Client, PointId};
use tokio::time::Instant;

use super::digest::{self, PageDigest, PageRequest};
use super::ranges::IdRange;
use super::rules::TolerancesAndRateLimits;
use super::throttle::Priority;
use super::{ContentComparer, Replicas};
use crate::platform::discovery::ip_of_peer_uri;
use crate::repair::compare_clocks::read_replica_clock_ticks;

/// The target page size. Larger pages are read more efficiently, but delay a concurrent search for longer.
const PAGE_BYTES: usize = 128 << 10;
/// Consecutive pages that differ are confirmed and repaired together, up to these numbers of points and pages.
const BATCH_POINTS: usize = 2048;
const BATCH_PAGES: u32 = 64;
/// The number of points in the first page, when their size is still unknown.
const FIRST_LIMIT: usize = 16;
/// A digest lists every float of a payload, so it can be larger than its point.
const MAX_RESPONSE_BYTES: usize = 512 << 20;
/// The delay before a differing point is read again.
const REREAD_PAUSE: Duration = Duration::from_millis(400);
/// How many times, and at what interval, a replica is polled until it has applied its pending writes.
const POLLS: u32 = 10;
const POLL_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct PageReader {
    pub comparer: Arc<ContentComparer>,
    pub shard: ShardRef,
    pub priority: Priority,
    /// The number of points to request in the next page.
    limit: usize,
    last_read: Option<Instant>,
    pub clock_gaps: WriteClockGaps,
    clocks_read: Instant,
}

impl PageReader {
    pub(crate) fn new(comparer: Arc<ContentComparer>, shard: ShardRef) -> Self {
        Self {
            comparer,
            shard,
            priority: Priority::Routine,
            limit: FIRST_LIMIT,
            last_read: None,
            clock_gaps: WriteClockGaps::default(),
            clocks_read: Instant::now(),
        }
    }

    /// Returns whether the page at `offset` is identical on all replicas, and where the next page starts.
    pub(crate) async fn is_page_identical(
        &mut self,
        replicas: &Replicas,
        offset: Option<&PointId>,
    ) -> Result<(bool, Option<PointId>)> {
        let pages = self.pages(replicas, offset, usize::MAX, false).await?;
        let mut hashes = pages.iter().map(|page| page.hash);
        let first = hashes.next();
        let count = pages.iter().map(|page| page.point_count).min().unwrap_or(0);
        self.comparer
            .update_status(|status| status.comparison.compared_points += count as u64);
        Ok((hashes.all(|hash| Some(hash) == first), next_offset(&pages)))
    }

    /// Finds the points that differ between replicas in the first page of `range`, and in the pages that follow while
    /// they differ too. Also returns the part of `range` that was read, and the remaining part. Raises the priority
    /// once a difference persists.
    pub(crate) async fn find_leading_differences(
        &mut self,
        replicas: &Replicas,
        range: &IdRange,
    ) -> Result<(RereadOutcome<PointId>, IdRange, Option<IdRange>)> {
        let (mut differing, mut next) = (BTreeMap::new(), range.from.clone());
        for _ in 0..BATCH_PAGES {
            let more;
            (more, next) = self.differing(replicas, next.as_ref(), usize::MAX).await?;
            let goes_on = !more.is_empty() && next.as_ref().is_some_and(|it| range.ends_after(it));
            differing.extend(more.into_iter().filter(|(id, _)| range.ends_after(id)));
            if !goes_on || differing.len() >= BATCH_POINTS {
                break;
            }
        }
        let (read, rest) = range.split(next);
        if !differing.is_empty() {
            // Refresh the comparison tolerances, because a named vector may have been added since they were read.
            self.comparer
                .rules(
                    &self.shard.collection,
                    REREAD_PAUSE,
                    (replicas, self.priority),
                )
                .await?;
        }
        let mut candidates = SuspectedDifferences::new(differing);
        for _ in 0..2 * READS_TO_CONFIRM_DIFFERENCE {
            let mut ids = candidates.points_to_reread();
            if ids.is_empty() {
                break;
            }
            let drained = self.drain(replicas).await?;
            tokio::time::sleep(REREAD_PAUSE).await;
            let mut differing = BTreeMap::new();
            while let Some(from) = ids.first().copied() {
                let (more, next) = self.differing(replicas, Some(from), ids.len()).await?;
                differing.extend(more);
                ids.retain(|id| *id != from && next.as_ref().is_some_and(|next| *id >= next));
            }
            candidates.record_reread(differing, drained && !self.hides_points(replicas).await?);
            if candidates.any_persists() {
                self.priority = Priority::Urgent;
            }
        }
        Ok((candidates.finish(), read, rest))
    }

    /// Finds the points that differ in all of `range`.
    pub(crate) async fn find_all_differences(
        &mut self,
        replicas: &Replicas,
        range: &IdRange,
    ) -> Result<RereadOutcome<PointId>> {
        let (mut points, _, mut rest) = self.find_leading_differences(replicas, range).await?;
        while let Some(range) = rest {
            let more;
            (more, _, rest) = self.find_leading_differences(replicas, &range).await?;
            points.differing_points.extend(more.differing_points);
            points.inconclusive_points.extend(more.inconclusive_points);
        }
        Ok(points)
    }

    /// The replicas that count as one witness, according to the controller's latest view.
    pub(crate) fn witnesses(&self) -> Result<ReplicaCopyLineage> {
        let cluster = self.comparer.cluster();
        let cluster = cluster.context("this node is no longer the leader")?;
        Ok(content::witness_groups(&cluster.view, &self.shard))
    }

    /// Counts the votes on the points that differ.
    pub(crate) fn tally_votes(&self, points: &RereadOutcome<PointId>) -> Result<PointVoteTally> {
        let (witnesses, mut tally) = (self.witnesses()?, PointVoteTally::default());
        for (id, values) in &points.differing_points {
            tally.add(
                super::format_point_id(id),
                content::vote(values, &witnesses).as_ref(),
            );
        }
        Ok(tally)
    }

    /// The number of points to save or copy at once.
    pub(crate) fn batch_size(&self) -> usize {
        (self.limit * 8).clamp(1, BATCH_POINTS)
    }

    pub(crate) async fn rules(&self, replicas: &Replicas) -> Result<TolerancesAndRateLimits> {
        let (verifier, budget) = (&self.comparer, (replicas, self.priority));
        (verifier.rules(&self.shard.collection, verifier.interval, budget)).await
    }

    /// A client for the internal port of a replica's peer.
    pub(crate) fn internal_client(&self, replicas: &Replicas, peer: PeerId) -> Result<Client> {
        let uri = replicas.get(&peer).context("the node holds no replica")?;
        Ok(self.comparer.client.at(uri.parse()?))
    }

    /// Waits briefly for all replicas to apply every write that any of them has received, except those that they
    /// will never receive. Returns whether they did.
    async fn drain(&mut self, replicas: &Replicas) -> Result<bool> {
        let before = self.read_clocks(replicas).await?;
        let mut polls = 0..POLLS;
        while !self.clock_gaps.all_replicas_caught_up(&before) {
            if polls.next().is_none() {
                return Ok(false);
            }
            tokio::time::sleep(POLL_PAUSE).await;
            self.read_clocks(replicas).await?;
        }
        for peer in replicas.keys() {
            let (client, mut polls) = (self.internal_client(replicas, *peer)?, 0..POLLS);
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
            let client = self.internal_client(replicas, *peer)?;
            let queue = client
                .update_queue(&self.shard.collection.0, self.shard.shard.0)
                .await?;
            if queue.deferred_points > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads each replica's clocks, and updates the gaps between them.
    pub(crate) async fn read_clocks(
        &mut self,
        replicas: &Replicas,
    ) -> Result<BTreeMap<PeerId, WriteClockTicks>> {
        let step = self.clocks_read.elapsed();
        let mut all = BTreeMap::new();
        for peer in replicas.keys() {
            all.insert(
                *peer,
                read_replica_clock_ticks(&self.internal_client(replicas, *peer)?, &self.shard)
                    .await?,
            );
        }
        self.clock_gaps.observe(&all, step);
        self.clocks_read = Instant::now();
        Ok(all)
    }

    /// The points that differ in one read of a page of at most `most` points, and where the next page starts.
    async fn differing(
        &mut self,
        replicas: &Replicas,
        offset: Option<&PointId>,
        most: usize,
    ) -> Result<(BTreeMap<PointId, PointDigestsByReplica>, Option<PointId>)> {
        let pages = self.pages(replicas, offset, most, true).await?;
        let next = next_offset(&pages);
        let absent: PointDigestsByReplica = replicas.keys().map(|peer| (*peer, None)).collect();
        let mut points: BTreeMap<PointId, PointDigestsByReplica> = BTreeMap::new();
        for (peer, page) in replicas.keys().zip(pages) {
            for (id, digest) in page.point_digests {
                points
                    .entry(id)
                    .or_insert_with(|| absent.clone())
                    .insert(*peer, Some(digest));
            }
        }
        points.retain(|id, values| {
            next.as_ref().is_none_or(|next| id < next) && !content::all_replicas_agree(values)
        });
        Ok((points, next))
    }

    /// Fetches the digest of the page at `offset` from each replica, in the order of `replicas`.
    async fn pages(
        &mut self,
        replicas: &Replicas,
        offset: Option<&PointId>,
        most: usize,
        with_point_digests: bool,
    ) -> Result<Vec<PageDigest>> {
        let verifier = Arc::clone(&self.comparer);
        let rules = self.rules(replicas).await?;
        if let Some(last) = self.last_read {
            tokio::time::sleep_until(last + rules.min_read_interval).await;
        }
        let limit = u32::try_from(self.limit.min(most)).unwrap_or(u32::MAX);
        let requests = replicas.iter().map(|(peer, uri)| {
            let request = PageRequest {
                expected_peer: *peer,
                shard: self.shard.clone(),
                offset: offset.cloned(),
                limit: NonZeroU32::new(limit).unwrap_or(NonZeroU32::MIN),
                tolerances: rules.tolerances.clone(),
                with_point_digests,
            };
            request_page(&verifier, uri, request)
        });
        let requests: Vec<_> = requests.collect();
        let (throttle, priority) = (&verifier.throttle, self.priority);
        let pages = match with_point_digests {
            // Simultaneous reads rarely see a write on only some replicas.
            true => {
                throttle
                    .run(replicas, priority, try_join_all(requests))
                    .await
            }
            // One at a time, so that a search finds the shard's other replicas idle.
            false => {
                let mut pages = Vec::new();
                for (peer, request) in replicas.keys().zip(requests) {
                    pages.push(throttle.run(&[(*peer, ())].into(), priority, request).await);
                }
                pages.into_iter().collect()
            }
        };
        self.last_read = Some(Instant::now());
        let pages: Vec<_> = pages?;
        let point_bytes = pages
            .iter()
            .filter_map(|page| page.qdrant_response_bytes.checked_div(page.point_count));
        let fitting = PAGE_BYTES / point_bytes.max().unwrap_or(0).max(1);
        // A holder cuts a page short before a very large point. Finding out costs it a read of that point, so approach
        // it in smaller pages.
        let requested = limit.min(digest::MAX_PAGE_POINTS) as usize;
        let cut = pages
            .iter()
            .filter(|it| it.next_offset.is_some() && it.point_count < requested);
        let safe = cut.map(|page| page.point_count / 2).min();
        self.limit = safe.unwrap_or(self.limit * 2).min(fitting).max(1);
        Ok(pages)
    }
}

/// Returns the lowest next-page offset of all replicas. Replicas with different point ids end their pages at different
/// offsets, and only the ids below the lowest were read from all of them.
fn next_offset(pages: &[PageDigest]) -> Option<PointId> {
    pages
        .iter()
        .filter_map(|page| page.next_offset.clone())
        .min()
}

async fn request_page(
    verifier: &ContentComparer,
    uri: &str,
    request: PageRequest,
) -> Result<PageDigest> {
    let peer = request.expected_peer;
    let host =
        ip_of_peer_uri(uri).with_context(|| format!("the address of peer {peer} is unknown"))?;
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
        code == 200,
        "peer {peer} returned HTTP {code}: {}",
        String::from_utf8_lossy(&body).trim()
    );
    Ok(serde_json::from_slice(&body)?)
}
