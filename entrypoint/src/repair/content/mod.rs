//! Compares the replicas of every shard point by point, on the leader, and repairs differences.
//!
//! Each shard has its own loop ([`shard`]), and each node has a budget for reads ([`throttle`]).
//! `planner::repair::content` makes the decisions.

pub(crate) mod digest;
mod loops;
mod ranges;
mod reader;
mod repair_points;
pub(crate) mod rules;
mod saver;
mod shard;
mod throttle;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use planner::cluster::view::ClusterView;
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardRef};
use qdrant_api::{Client, ErrorKind, PointId};

use self::loops::ShardComparisonLoops;
use self::rules::TolerancesAndRateLimits;
use self::throttle::{Priority, Throttle};
use super::ComparisonFindings;
use super::compare_clocks::{DELAY_PER_COLLECTION, RECHECK_INTERVAL, UNDELAYED_COLLECTIONS};
use super::saved_points::{SavedPoints, TaskAndStoreId};
use crate::config::RepairMode;
use crate::platform::discovery::Prober;
use crate::runtime::cluster::ClusterAtPlanning;
use crate::runtime::cluster::incomplete_replicas::IncompleteReplicaRecord;
use crate::runtime::cluster::observe_cluster;
use crate::runtime::cluster::timers::Timers;
use crate::runtime::leader::{LeaderJob, Leadership};
use crate::runtime::status::{SharedState, Status};

/// The longest wait before a failed read is retried, or a new shard is noticed.
const RETRY: Duration = Duration::from_secs(5);

/// The URI of the internal port of each replica's peer.
type Replicas = BTreeMap<PeerId, String>;

/// The state that the comparison loops of all shards share.
pub(crate) struct ContentComparer {
    /// The client for the local Qdrant.
    client: Client,
    prober: Prober,
    interval: Duration,
    mode: RepairMode,
    findings: ComparisonFindings,
    saved_points: SavedPoints,
    leadership: Leadership,
    throttle: Throttle,
    rules: Mutex<BTreeMap<CollectionName, (Instant, TolerancesAndRateLimits)>>,
}

impl ContentComparer {
    /// `interval` is the delay between two full comparisons of a shard.
    pub(crate) fn new(
        client: Client,
        prober: Prober,
        interval: Duration,
        mode: RepairMode,
        findings: ComparisonFindings,
        saved_points: SavedPoints,
        leadership: Leadership,
    ) -> Self {
        Self {
            client: client.with_timeout(digest::TIMEOUT),
            prober,
            interval,
            mode,
            findings,
            saved_points,
            leadership,
            throttle: Throttle::default(),
            rules: Mutex::default(),
        }
    }

    /// Creates the job that runs the comparisons for one term of this task as leader.
    pub(crate) fn leader_job(self: &Arc<Self>) -> impl LeaderJob + use<> {
        ShardComparisonLoops::new(Arc::clone(self))
    }

    /// Keeps the state and the metrics of exactly these shards.
    fn retain(&self, shards: &BTreeSet<ShardRef>) {
        self.findings.retain_shards(|shard| shards.contains(shard));
        if let Some(cluster) = self.cluster() {
            (self.throttle).retain_peers(|peer| cluster.view.peers.contains_key(&peer));
        }
        let collections: BTreeSet<_> = shards.iter().map(|shard| &shard.collection).collect();
        self.cached_rules()
            .retain(|name, _| collections.contains(name));
        self.update_status(|status| {
            status
                .comparison
                .last_compared_at
                .retain(|shard, _| shards.contains(shard));
            for shard in shards {
                status
                    .comparison
                    .last_compared_at
                    .entry(shard.clone())
                    .or_insert_with(Instant::now);
            }
        });
    }

    /// The controller's latest view.
    fn cluster(&self) -> Option<Arc<ClusterAtPlanning>> {
        let shared_state = self.findings.shared_state.borrow();
        shared_state.signals.controller.cluster.clone()
    }

    fn store_owner(&self) -> TaskAndStoreId {
        let status = &self.findings.shared_state.borrow().status;
        (status.task.clone(), status.store_id.clone())
    }

    fn is_transferring(&self) -> bool {
        (self.cluster()).is_some_and(|cluster| cluster.view.transfers().next().is_some())
    }

    /// Whether a replica of the shard is marked or was copied, which only a comparison ends.
    fn is_suspect(&self, shard: &ShardRef) -> bool {
        self.cluster().is_some_and(|cluster| {
            let replicas = cluster.view.shard(shard).into_iter();
            let mut replicas = replicas.flat_map(|it| it.replicas.values());
            cluster.view.service.lineages.contains_key(shard)
                || replicas.any(|replica| replica.missing_data.is_some())
        })
    }

    /// Returns the shards that have several replicas, or `None` if the controller cannot read all collections.
    fn replicated_shards(&self) -> Option<BTreeSet<ShardRef>> {
        let cluster = self
            .cluster()
            .filter(|it| it.view.first_read_error().is_none())?;
        let shards = cluster
            .view
            .readable_collections()
            .flat_map(|(name, collection)| {
                let replicated = collection
                    .shards
                    .iter()
                    .filter(|(_, shard)| shard.replicas.len() > 1);
                replicated.map(|(id, _)| ShardRef {
                    collection: name.clone(),
                    shard: *id,
                })
            });
        Some(shards.collect())
    }

    /// The delay between two full comparisons of a shard. It grows with the number of collections, to keep the load on
    /// an idle cluster low.
    fn rest(&self) -> Duration {
        let collections =
            (self.cluster()).map_or(0, |cluster| cluster.view.readable_collections().count());
        let beyond =
            u32::try_from(collections.saturating_sub(UNDELAYED_COLLECTIONS)).unwrap_or(u32::MAX);
        self.interval
            .max(DELAY_PER_COLLECTION.saturating_mul(beyond))
    }

    /// The delay before replicas that are known to differ are compared again.
    fn soon(&self) -> Duration {
        self.interval.min(RECHECK_INTERVAL)
    }

    fn retry(&self) -> Duration {
        self.interval.min(RETRY)
    }

    /// Waits until the shard can be compared.
    async fn wait_for_replicas(&self, shard: &ShardRef) -> Replicas {
        let mut shared_state = self.findings.shared_state.subscribe();
        loop {
            let replicas = comparable(&shared_state.borrow_and_update(), shard);
            if let Some(replicas) = replicas {
                return replicas;
            }
            // The channel stays open, because `findings` holds a sender.
            drop(shared_state.changed().await);
        }
    }

    /// Runs `work`, but cancels it when the shard's replicas change or can no longer be compared.
    async fn while_unchanged<T>(
        &self,
        shard: &ShardRef,
        replicas: &Replicas,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let mut shared_state = self.findings.shared_state.subscribe();
        let changed = shared_state
            .wait_for(|shared_state| comparable(shared_state, shard).as_ref() != Some(replicas));
        tokio::select! {
            biased;
            () = async { drop(changed.await) } => anyhow::bail!("the shard's replicas have changed"),
            result = work => result,
        }
    }

    /// Reads the cluster's state again, including which replicas the cluster metadata marks as incomplete.
    async fn fresh_view(&self) -> anyhow::Result<ClusterView> {
        let leadership = self.leadership.borrow().clone();
        let leadership = leadership.ok_or(observe_cluster::ClusterReadError::NotLeader)?;
        let timers = Timers::default();
        let (mut view, _) =
            observe_cluster::read_cluster(&self.client, &leadership, &timers, Duration::ZERO)
                .await?;
        IncompleteReplicaRecord::read(&self.client)
            .await?
            .annotate_view(&mut view);
        Ok(view)
    }

    /// Returns a collection's comparison rules, from the cache if they are at most `max_age` old.
    async fn rules(
        &self,
        collection: &CollectionName,
        max_age: Duration,
        (replicas, priority): (&Replicas, Priority),
    ) -> anyhow::Result<TolerancesAndRateLimits> {
        let cached = || {
            let cached = self.cached_rules().get(collection).cloned();
            cached
                .filter(|(read, _)| read.elapsed() <= max_age)
                .map(|(_, rules)| rules)
        };
        if let Some(rules) = cached() {
            return Ok(rules);
        }
        let read = async {
            // Check the cache again: another shard's loop may have filled it while this one waited for the throttle.
            if let Some(rules) = cached() {
                return Ok(rules);
            }
            let rules = TolerancesAndRateLimits::from_collection_config(
                &self.client.describe_collection(&collection.0).await?.config,
            );
            self.cached_rules()
                .insert(collection.clone(), (Instant::now(), rules.clone()));
            Ok(rules)
        };
        self.throttle.run(replicas, priority, read).await
    }

    fn cached_rules(
        &self,
    ) -> MutexGuard<'_, BTreeMap<CollectionName, (Instant, TolerancesAndRateLimits)>> {
        self.rules.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates metrics in the status without notifying its watchers.
    fn update_status(&self, change: impl FnOnce(&mut Status)) {
        self.findings.shared_state.send_if_modified(|shared_state| {
            change(&mut shared_state.status);
            false
        });
    }
}

/// Calls `read` for `most` points, and for ever fewer while its response is too large. Also returns that number.
pub(crate) async fn read_with_shrinking_limit<
    T,
    F: Future<Output = Result<T, qdrant_api::Error>>,
>(
    mut most: usize,
    read: impl Fn(usize) -> F,
) -> Result<(usize, T), qdrant_api::Error> {
    loop {
        match read(most).await {
            Err(error) if most > 1 && matches!(error.kind(), ErrorKind::TooLarge { .. }) => {
                most = most.div_ceil(8);
            }
            result => return Ok((most, result?)),
        }
    }
}

/// A point's id as users write it.
pub(super) fn format_point_id(id: &PointId) -> String {
    match id {
        PointId::Num(number) => number.to_string(),
        PointId::Uuid(uuid) => uuid.clone(),
    }
}

/// The shard's replicas, if the controller is not paused and has nothing to repair.
fn comparable(shared_state: &SharedState, shard: &ShardRef) -> Option<Replicas> {
    let cluster = shared_state.signals.controller.cluster.as_ref()?;
    let idle = shared_state.signals.controller.is_fully_replicated && cluster.view.paused.is_none();
    idle.then(|| active_replicas(&cluster.view, shard))?
}

/// The shard's replicas, if all are Active and none is being transferred or restored.
fn active_replicas(view: &ClusterView, shard: &ShardRef) -> Option<Replicas> {
    let collection = view.collection(&shard.collection)?;
    if collection.running_operation.is_some()
        || collection
            .transfers
            .iter()
            .any(|transfer| transfer.shard == shard.shard)
    {
        return None;
    }
    let replicas = view.shard(shard)?.replicas.iter().map(|(peer, replica)| {
        let uri = &view.peers.get(peer)?.uri;
        replica.is_active().then(|| (*peer, uri.clone()))
    });
    replicas
        .collect::<Option<Replicas>>()
        .filter(|replicas| replicas.len() > 1)
}
