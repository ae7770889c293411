//! Periodically compares the write clocks and point counts of all replicas.
//!
//! Both are cheap to read, so this finds a suspect shard long before [`content`](super::content) gets to it. The
//! loop runs separately from the controller and waits while a repair is in progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use planner::cluster::missing_writes::{self, WriteClockTicks};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId, ShardRef};
use planner::repair::divergence::{DivergenceChange, DivergenceState, DivergenceTracker};
use qdrant_api::{Client, Cluster, ClusterInfo};

use super::ComparisonFindings;
use crate::events;
use crate::qdrant::other_qdrant::{internal_client_for_peer, rest_client_for_peer};
use crate::runtime::leader::{LeaderJob, Leadership, NextStep};

/// The delay between two requests for write clocks or estimated point counts. A node serves both from memory.
const PAUSE: Duration = Duration::from_millis(25);
/// The shorter interval between comparisons after a repair and while a difference is unconfirmed. Until the next
/// comparison, the controller may pick a replica that is missing writes as a transfer source.
pub(super) const RECHECK_INTERVAL: Duration = Duration::from_secs(30);
/// In an idle cluster, the first [`UNDELAYED_COLLECTIONS`] collections are compared without a delay, and each further one after this
/// delay.
pub(super) const DELAY_PER_COLLECTION: Duration = Duration::from_secs(5);
pub(super) const UNDELAYED_COLLECTIONS: usize = 20;
/// The number of comparisons that it takes to detect a difference.
const RUNS_TO_DETECT: u32 = 2;

/// The leader job that compares the replicas' clocks and point counts.
pub(crate) struct ClockComparer {
    client: Client,
    interval: Duration,
    pause: Duration,
    findings: ComparisonFindings,
    leadership: Leadership,
    divergence: DivergenceTracker,
    /// The replicas that had fewer points than another one in the last comparison.
    short: BTreeMap<ShardRef, BTreeSet<PeerId>>,
    /// The number of upcoming comparisons that use the shorter interval, [`RECHECK_INTERVAL`].
    soon: u32,
}

impl ClockComparer {
    /// `client` connects to the local Qdrant.
    pub(crate) fn new(
        client: Client,
        interval: Duration,
        findings: ComparisonFindings,
        leadership: Leadership,
    ) -> Self {
        Self {
            client,
            interval,
            pause: PAUSE,
            findings,
            leadership,
            divergence: DivergenceTracker::default(),
            short: BTreeMap::new(),
            soon: RUNS_TO_DETECT,
        }
    }

    fn next(&self) -> NextStep {
        NextStep::AfterDelay(
            match self.soon > 0 || self.divergence.needs_more_comparisons() {
                true => RECHECK_INTERVAL.min(self.interval),
                false => self.interval,
            },
        )
    }

    async fn compare(&mut self) {
        let (Ok(Cluster::Enabled(info)), Ok(names)) =
            (self.client.cluster().await, self.client.collections().await)
        else {
            self.divergence.restart_comparison(|_| true);
            return;
        };
        for (compared, name) in names.iter().enumerate() {
            if compared >= UNDELAYED_COLLECTIONS
                && self.soon == 0
                && !self.divergence.needs_more_comparisons()
            {
                tokio::time::sleep(DELAY_PER_COLLECTION).await;
            }
            // Stop comparing if this task has lost the leadership or a repair is pending.
            if self.leadership.borrow().is_none()
                || !self
                    .findings
                    .shared_state
                    .borrow()
                    .signals
                    .controller
                    .is_fully_replicated
            {
                self.divergence.restart_comparison(|_| true);
                self.soon = RUNS_TO_DETECT;
                return;
            }
            let loading = self
                .findings
                .shared_state
                .borrow()
                .signals
                .restore
                .loading_collections
                .clone();
            if loading.iter().any(|loading| loading.0 == *name) {
                // The collection is being restored, so its replicas are expected to differ.
                let in_collection = |shard: &ShardRef| shard.collection.0 == *name;
                self.divergence.restart_comparison(in_collection);
                continue;
            }
            self.collection(name, &info).await;
        }
        let exists = |shard: &ShardRef| names.contains(&shard.collection.0);
        self.divergence.retain_shards(exists);
        self.short.retain(|shard, _| exists(shard));
        self.soon = self.soon.saturating_sub(1);
        self.publish();
    }

    async fn collection(&mut self, name: &str, info: &ClusterInfo) {
        let Ok(cluster) = self.client.collection_cluster(name).await else {
            let in_collection = |shard: &ShardRef| shard.collection.0 == *name;
            return self.divergence.restart_comparison(in_collection);
        };
        let idle = !cluster.is_resharding()
            && cluster.transfers.is_empty()
            && cluster.replicas().all(|replica| replica.state.is_active());
        let mut holders: BTreeMap<ShardId, BTreeSet<PeerId>> = BTreeMap::new();
        for replica in cluster.replicas() {
            let holders = holders.entry(ShardId(replica.shard_id)).or_default();
            holders.insert(PeerId(replica.peer_id));
        }
        for (shard, holders) in &holders {
            let shard = ShardRef {
                collection: CollectionName::from(name),
                shard: *shard,
            };
            let ticks = match idle && holders.len() > 1 {
                true => self.ticks(&shard, info, holders).await,
                false => None,
            };
            if ticks.is_some()
                && let Some(short) = self.short_of_points(&shard, info, holders).await
            {
                // The same replicas may stay short although their content is equal, because counts are estimates.
                let known = self.short.remove(&shard).unwrap_or_default();
                if !short.is_subset(&known) {
                    self.findings.request_urgent_comparison(&shard);
                }
                self.short
                    .extend((!short.is_empty()).then(|| (shard.clone(), short)));
            }
            if let Some(change) = self.divergence.record_comparison(&shard, ticks) {
                if change.new_state == DivergenceState::Suspect {
                    self.findings.request_urgent_comparison(&shard);
                }
                log_change(&change);
                self.publish();
            }
            if let Some(behind) = self.divergence.replicas_behind(&shard) {
                let marks = missing_writes::marks_for_lagging(behind, holders.len());
                self.findings.report_to_controller(&shard, marks);
            }
        }
        let exists =
            |shard: &ShardRef| shard.collection.0 != *name || holders.contains_key(&shard.shard);
        self.divergence.retain_shards(exists);
    }

    /// Returns each replica's latest clock tick for every writing peer, or `None` if a replica does not respond.
    async fn ticks(
        &self,
        shard: &ShardRef,
        info: &ClusterInfo,
        holders: &BTreeSet<PeerId>,
    ) -> Option<BTreeMap<PeerId, WriteClockTicks>> {
        let mut all = BTreeMap::new();
        for peer in holders {
            tokio::time::sleep(self.pause).await;
            let client = internal_client_for_peer(&self.client, info, *peer).ok()?;
            all.insert(*peer, read_replica_clock_ticks(&client, shard).await.ok()?);
        }
        Some(missing_writes::without_interrupted_writes(all))
    }

    /// Returns the replicas that have fewer points than another one, or `None` if a replica does not respond.
    async fn short_of_points(
        &self,
        shard: &ShardRef,
        info: &ClusterInfo,
        holders: &BTreeSet<PeerId>,
    ) -> Option<BTreeSet<PeerId>> {
        let mut rounds = [BTreeMap::new(), BTreeMap::new()];
        for counts in &mut rounds {
            for peer in holders {
                tokio::time::sleep(self.pause).await;
                let client = rest_client_for_peer(&self.client, info, *peer).ok()?;
                let count = client.count_copy(&shard.collection.0, shard.shard.0, false);
                counts.insert(*peer, count.await.ok()?);
            }
            if counts.values().min() == counts.values().max() {
                return Some(BTreeSet::new());
            }
        }
        Some(missing_writes::replicas_with_fewer_points(&rounds))
    }

    fn publish(&self) {
        let of = |state| {
            let shards = self.divergence.shards_in_state(state);
            shards
                .map(|(shard, difference)| (shard.clone(), difference.to_string()))
                .collect()
        };
        self.findings
            .set_clock_differences(of(DivergenceState::Suspect), of(DivergenceState::Diverged));
    }
}

impl LeaderJob for ClockComparer {
    fn begin(&mut self) -> NextStep {
        self.next()
    }

    async fn step(&mut self) -> NextStep {
        self.compare().await;
        self.next()
    }

    fn end(&mut self) {
        self.findings
            .set_clock_differences(BTreeMap::new(), BTreeMap::new());
    }
}

/// Reads the clock ticks of one replica. `client` connects to the internal port of the replica's peer.
pub(super) async fn read_replica_clock_ticks(
    client: &Client,
    shard: &ShardRef,
) -> Result<WriteClockTicks, qdrant_api::Error> {
    let clocks = client
        .recovery_point(&shard.collection.0, shard.shard.0)
        .await?;
    let ticks = clocks
        .into_iter()
        .map(|((writer, clock), tick)| ((PeerId(writer), clock), tick));
    Ok(ticks.collect())
}

fn log_change(change: &DivergenceChange) {
    match change.new_state {
        DivergenceState::Equal => tracing::info!(event = events::DIVERGENCE_OVER, "{change}"),
        DivergenceState::Suspect => tracing::warn!(event = events::DIVERGENCE_SUSPECT, "{change}"),
        DivergenceState::Diverged => tracing::error!(event = events::DIVERGENCE_FOUND, "{change}"),
    }
}

#[cfg(test)]
#[path = "compare_clocks_tests.rs"]
pub(super) mod tests;
