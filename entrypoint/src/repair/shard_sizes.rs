//! Collects the size of every replica from the tasks, and adds it to the controller's view.
//!
//! A task is asked again when its replicas, the cluster's membership or its disk or memory usage change, so an idle
//! cluster needs one request per task in ten minutes. Requests run in the background. The controller waits for them
//! only while it knows nothing about a shard or a peer, as when it has just become the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use planner::cluster::view::{ClusterView, Replica};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use planner::observed::Observed;
use planner::records::NodeResources;
use qdrant_api::Client;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::local_sizes::{self, LocalSizes, ShardBytes, SizesRequest};
use crate::platform::discovery::{Prober, ip_of_peer_uri};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long after a request the controller waits for sizes. A slow task must not delay pending repairs for long.
const WAIT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The delay after a request is this multiple of the time that it took, to limit the load on the task.
const PAUSE_FACTOR: u32 = 20;
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
const MEASUREMENT_TTL: Duration = Duration::from_secs(600);
/// Telemetry expires sooner, because nothing else shows that it is outdated.
const TELEMETRY_TTL: Duration = Duration::from_secs(60);
const MAX_RESPONSE_BYTES: usize = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Task(PeerId),
    /// Qdrant's estimates, for the replicas on tasks without a measurement.
    Telemetry,
}

#[derive(Debug)]
enum Reply {
    Measured(PeerId, Measurement),
    Estimated(ShardBytes),
}

/// The part of the cluster's state that a source's sizes depend on.
#[derive(Clone, Debug, Default)]
struct Basis {
    /// A hash of the membership, and of the task's Active replicas.
    layout: u64,
    resources: NodeResources,
}

/// The latest request to a source.
#[derive(Debug)]
struct Request {
    basis: Basis,
    began: Instant,
    /// The earliest time for another request; `None` while this one runs.
    next: Option<Instant>,
    is_first: bool,
    failed: bool,
}

#[derive(Debug)]
struct Measurement {
    sizes: LocalSizes,
    /// The sum of the replicas' sizes.
    total: u64,
    /// The replicas that were Active before the measurement. Any other may have been incomplete.
    active: BTreeMap<CollectionName, BTreeSet<ShardId>>,
    /// The free disk space in the task's node report before the measurement.
    reported_free: Option<u64>,
}

/// The latest replica sizes. A failed request keeps the previous ones.
#[derive(Debug)]
pub(crate) struct ReplicaSizeCache {
    prober: Prober,
    running: JoinSet<(Source, Duration, Result<Reply>)>,
    requests: BTreeMap<Source, Request>,
    measured: BTreeMap<PeerId, Measurement>,
    /// Tasks whose every request has failed. Their replicas get an estimated size, because the planner would
    /// count one without a size on top of the reported usage.
    unmeasured: BTreeSet<PeerId>,
    estimates: ShardBytes,
}

impl ReplicaSizeCache {
    pub(crate) fn new(prober: Prober) -> Self {
        Self {
            prober,
            running: JoinSet::new(),
            requests: BTreeMap::new(),
            measured: BTreeMap::new(),
            unmeasured: BTreeSet::new(),
            estimates: ShardBytes::new(),
        }
    }

    /// Requests the sizes that are outdated, and adds the known ones to `view`. `client` connects to the local Qdrant.
    pub(crate) async fn observe(&mut self, client: &Client, view: &mut ClusterView) {
        while let Some(ended) = self.running.try_join_next() {
            self.record(ended);
        }
        let listed = |peer: &PeerId| view.peers.contains_key(peer);
        self.measured.retain(|peer, _| listed(peer));
        self.unmeasured.retain(listed);
        self.requests
            .retain(|source, _| !matches!(source, Source::Task(peer) if !listed(peer)));
        self.request_outdated(client, view);
        let running = self.requests.values().filter(|it| it.next.is_none());
        if let Some(deadline) = running.map(|request| request.began + WAIT).max() {
            while self.is_incomplete(view)
                && let Ok(Some(ended)) = timeout_at(deadline, self.running.join_next()).await
            {
                self.record(ended);
                self.request_telemetry(client);
            }
        }
        self.annotate_view(view);
    }

    /// Adds the replicas' sizes to `view`, with the free disk space that accounts for them.
    pub(crate) fn annotate_view(&self, view: &mut ClusterView) {
        self.apply_measured_free_space(view);
        let Observed::Known(all) = &mut view.collections else {
            return;
        };
        for (name, collection) in all {
            let Observed::Known(collection) = collection else {
                continue;
            };
            for (id, shard) in &mut collection.shards {
                let (mut largest, mut memory) = (None, None::<u64>);
                for (peer, replica) in &mut shard.replicas {
                    let measured = self.measured.get(peer);
                    replica.disk_bytes = measured.and_then(|it| it.bytes(name, *id, replica));
                    if let Some(bytes) = replica.disk_bytes.filter(|_| replica.is_active()) {
                        largest = largest.max(Some(bytes));
                        // Searches and optimizers inflate a task's memory, so the lowest estimate is the best.
                        let share = measured.and_then(|it| it.memory_share(bytes));
                        memory = memory.into_iter().chain(share).min();
                    }
                }
                for (peer, replica) in &mut shard.replicas {
                    if replica.is_active() {
                        replica.estimated_memory_bytes = memory;
                        if self.unmeasured.contains(peer) {
                            replica.disk_bytes = largest.or_else(|| self.estimate(name, *id));
                        }
                    }
                }
            }
        }
    }

    /// Replaces the free disk space from the node reports, which may predate a transfer, with the measured one. A
    /// report that has changed since the measurement still counts if it is lower.
    pub(crate) fn apply_measured_free_space(&self, view: &mut ClusterView) {
        for (id, peer) in &mut view.peers {
            if let Some(measured) = self.measured.get(id)
                && let Some(free) = measured.sizes.disk_free
            {
                let reported = &mut peer.details.resources.disk_free;
                let newer = reported.filter(|_| *reported != measured.reported_free);
                *reported = Some(newer.map_or(free, |newer| newer.min(free)));
            }
        }
    }

    fn estimate(&self, name: &CollectionName, id: ShardId) -> Option<u64> {
        self.estimates.get(&name.0)?.get(&id.0).copied()
    }

    /// Whether a live task's first response is outstanding, or a shard has no size.
    fn is_incomplete(&self, view: &ClusterView) -> bool {
        let unanswered = |(source, request): (&Source, &Request)| {
            let alive = matches!(source, Source::Task(peer) if view.is_alive(*peer));
            alive && request.is_first && request.next.is_none()
        };
        self.requests.iter().any(unanswered)
            || view.readable_collections().any(|(name, collection)| {
                collection.shards.iter().any(|(id, shard)| {
                    let active = || shard.replicas.iter().filter(|(_, it)| it.is_active());
                    let bytes =
                        |(peer, replica)| self.measured.get(peer)?.bytes(name, *id, replica);
                    active().any(|(peer, _)| view.is_alive(*peer))
                        && active().find_map(bytes).is_none()
                        && self.estimate(name, *id).is_none()
                })
            })
    }

    fn request_outdated(&mut self, client: &Client, view: &ClusterView) {
        let layouts = layouts(view);
        for (id, peer) in view.peers.iter().filter(|(id, _)| view.is_alive(**id)) {
            let basis = Basis {
                layout: layouts.get(id).copied().unwrap_or_default(),
                resources: peer.details.resources.clone(),
            };
            if self.is_due(Source::Task(*id), &basis, MEASUREMENT_TTL) {
                let (id, reported_free) = (*id, basis.resources.disk_free);
                let (prober, uri) = (self.prober.clone(), peer.uri.clone());
                let active = active_replicas(view, id);
                self.start(Source::Task(id), basis, async move {
                    let sizes = request(&prober, id, &uri).await?;
                    Ok(Reply::Measured(
                        id,
                        Measurement::new(sizes, active, reported_free),
                    ))
                });
            }
        }
        self.request_telemetry(client);
    }

    fn request_telemetry(&mut self, client: &Client) {
        if self.unmeasured.is_empty() {
            self.estimates.clear();
        } else if self.is_due(Source::Telemetry, &Basis::default(), TELEMETRY_TTL) {
            let client = client.with_timeout(REQUEST_TIMEOUT);
            self.start(Source::Telemetry, Basis::default(), async move {
                Ok(Reply::Estimated(client.shard_sizes().await?))
            });
        }
    }

    fn is_due(&self, source: Source, basis: &Basis, ttl: Duration) -> bool {
        self.requests.get(&source).is_none_or(|last| {
            let outdated = last.failed || last.began.elapsed() > ttl || last.basis.differs(basis);
            outdated && last.next.is_some_and(|next| Instant::now() >= next)
        })
    }

    fn start(
        &mut self,
        source: Source,
        basis: Basis,
        reply: impl Future<Output = Result<Reply>> + Send + 'static,
    ) {
        let began = Instant::now();
        let request = Request {
            basis,
            began,
            next: None,
            is_first: !self.requests.contains_key(&source),
            failed: false,
        };
        self.requests.insert(source, request);
        self.running.spawn(async move {
            let reply = reply.await;
            (source, began.elapsed(), reply)
        });
    }

    fn record(&mut self, ended: Result<(Source, Duration, Result<Reply>), tokio::task::JoinError>) {
        let (source, took, reply) = match ended {
            Ok(ended) => ended,
            Err(panic) => {
                // The source is unknown, so ask all of them again.
                tracing::debug!("A request for replica sizes panicked: {panic}");
                self.requests.clear();
                return;
            }
        };
        if let Some(request) = self.requests.get_mut(&source) {
            request.failed = reply.is_err();
            let least = reply.as_ref().map_or(RETRY_DELAY, |_| Duration::ZERO);
            let pause = (took * PAUSE_FACTOR).clamp(least, LONGEST_PAUSE);
            request.next = Some(request.began + took + pause);
        }
        match reply {
            Ok(Reply::Measured(peer, measurement)) => {
                self.unmeasured.remove(&peer);
                self.measured.insert(peer, measurement);
            }
            Ok(Reply::Estimated(estimates)) => self.estimates = estimates,
            Err(error) => {
                tracing::debug!("Cannot read replica sizes from {source:?}: {error:#}");
                if let Source::Task(peer) = source
                    && !self.measured.contains_key(&peer)
                {
                    self.unmeasured.insert(peer);
                }
            }
        }
    }
}

impl Basis {
    /// Whether the layout has changed, or the usage by 0.5 % of the disk or 5 % of the memory.
    fn differs(&self, other: &Self) -> bool {
        let (a, b) = (&self.resources, &other.resources);
        let moved = |a: Option<u64>, b: Option<u64>, size: Option<u64>, parts: u64| {
            a.unwrap_or(0).abs_diff(b.unwrap_or(0)) > size.unwrap_or(0) / parts
        };
        self.layout != other.layout
            || moved(a.disk_free, b.disk_free, b.disk_size, 200)
            || moved(a.memory_used, b.memory_used, b.memory_limit, 20)
    }
}

impl Measurement {
    fn new(
        sizes: LocalSizes,
        active: BTreeMap<CollectionName, BTreeSet<ShardId>>,
        reported_free: Option<u64>,
    ) -> Self {
        Self {
            total: sizes
                .replica_bytes
                .values()
                .flat_map(BTreeMap::values)
                .sum(),
            sizes,
            active,
            reported_free,
        }
    }

    /// The replica's size; `None` if it became Active after the measurement, so that the planner subtracts the shard's
    /// size from the free disk space.
    fn bytes(&self, name: &CollectionName, id: ShardId, replica: &Replica) -> Option<u64> {
        let was_active = self.active.get(name).is_some_and(|ids| ids.contains(&id));
        let bytes = self.sizes.replica_bytes.get(&name.0)?.get(&id.0).copied();
        bytes.filter(|_| was_active || !replica.is_active())
    }

    /// Estimates a replica's memory by dividing Qdrant's among the task's replicas in proportion to their size.
    fn memory_share(&self, bytes: u64) -> Option<u64> {
        let share = u128::from(self.sizes.qdrant_anonymous_memory?) * u128::from(bytes);
        u64::try_from(share.checked_div(self.total.into())?).ok()
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Each peer's [`Basis::layout`]. It covers the membership, because transfers follow when that changes.
fn layouts(view: &ClusterView) -> BTreeMap<PeerId, u64> {
    let members = view.peers.iter();
    let members = members.map(|(id, peer)| {
        (
            id,
            view.is_alive(*id),
            peer.draining,
            peer.details.is_stopping,
        )
    });
    let members = hash(Vec::from_iter(members));
    let mut layouts: BTreeMap<_, _> = view.peers.keys().map(|id| (*id, members)).collect();
    for (name, collection) in view.readable_collections() {
        for (id, shard) in &collection.shards {
            let of_shard = hash((&name.0, id.0));
            for (peer, _) in shard.replicas.iter().filter(|(_, it)| it.is_active()) {
                *layouts.entry(*peer).or_default() ^= of_shard;
            }
        }
    }
    layouts
}

fn active_replicas(
    view: &ClusterView,
    peer: PeerId,
) -> BTreeMap<CollectionName, BTreeSet<ShardId>> {
    let collections = view.readable_collections().map(|(name, collection)| {
        let shards = collection.shards.iter();
        let held = shards.filter(|(_, it)| it.replicas.get(&peer).is_some_and(Replica::is_active));
        (name.clone(), held.map(|(id, _)| *id).collect())
    });
    collections.collect()
}

async fn request(prober: &Prober, expected_peer: PeerId, uri: &str) -> Result<LocalSizes> {
    let host = ip_of_peer_uri(uri).context("the node's address is unknown")?;
    let body = serde_json::to_vec(&SizesRequest { expected_peer })?;
    let response = prober.post(host, local_sizes::ROUTE, body, REQUEST_TIMEOUT);
    let response = response.await?;
    let code = response.code();
    let body = response.whole(MAX_RESPONSE_BYTES).await?;
    let body = body.context("the response is too large")?;
    ensure!(
        code == 200,
        "HTTP {code}: {}",
        String::from_utf8_lossy(&body).trim()
    );
    Ok(serde_json::from_slice(&body)?)
}

#[cfg(test)]
#[path = "shard_sizes_tests.rs"]
pub(super) mod tests;
