//! Creates the collections of the placement benchmarks and reads where their replicas are, in the same way for the
//! entrypoint and the baseline.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::{Value, json};

use crate::direct::{Direct, Weight};
use crate::timing;

pub(super) const SHARDS: usize = 2;
pub(super) const FACTOR: usize = 3;
/// Timeout of one step of a benchmark.
pub(super) const LIMIT: Duration = Duration::from_secs(1800);
/// How long the commit index must be unchanged before the replicas are read, so that reads do not slow down transfers.
const QUIET: Duration = Duration::from_millis(500);
const CREATED_AT_ONCE: usize = 4;

/// The number of replicas on each peer that has any.
pub(super) type Counts = BTreeMap<u64, usize>;

/// A set of identical collections.
pub(super) struct Collections {
    pub direct: Direct,
    pub names: Vec<String>,
    points: u64,
    weight: Weight,
    /// Collection settings in addition to the vectors, shards and replicas.
    settings: Value,
}

impl Collections {
    /// Collections of 20 points, with settings that make them cheap to create.
    pub(super) fn tiny(count: usize) -> Result<Self> {
        Ok(Self {
            direct: Direct::new()?,
            names: (0..count).map(|number| format!("c{number}")).collect(),
            points: 20,
            weight: Weight {
                dimensions: 4,
                payload: 0,
            },
            settings: json!({"wal_config": {"wal_capacity_mb": 1}, "optimizers_config": {"default_segment_number": 1}}),
        })
    }

    /// One collection without an index, because indexing would saturate the CPU.
    pub(super) fn large(name: &str, points: u64, dimensions: usize) -> Result<Self> {
        Ok(Self {
            direct: Direct::new()?,
            names: vec![name.to_owned()],
            points,
            weight: Weight {
                dimensions,
                payload: 0,
            },
            settings: json!({"optimizers_config": {"indexing_threshold": 0}}),
        })
    }

    /// Creates and fills the collections.
    pub(super) async fn create(&self, host: &str) -> Result<()> {
        let mut body = json!({
            "vectors": {"size": self.weight.dimensions, "distance": "Dot"},
            "shard_number": SHARDS, "replication_factor": FACTOR,
        });
        let settings = self.settings.as_object().cloned().unwrap_or_default();
        body.as_object_mut().context("no object")?.extend(settings);
        let (begun, hosts) = (Instant::now(), [host.to_owned()]);
        let create = async |name: &String| {
            let path = format!("/collections/{name}?timeout=60");
            let asked = Instant::now();
            // Raft drops proposals during an election, which saturated cores can cause.
            if let Err(error) = self.direct.put(host, &path, &body).await {
                println!("creating {name} again: {error:#}");
                self.direct.delete(host, &path).await?;
                self.direct.put(host, &path, &body).await?;
            }
            let took = asked.elapsed();
            self.direct
                .fill(&hosts, name, 0..self.points, self.weight)
                .await?;
            self.direct.until_status(host, name, "green").await?;
            anyhow::Ok(took)
        };
        let created = stream::iter(&self.names).map(create);
        let times: Vec<_> = created
            .buffer_unordered(CREATED_AT_ONCE)
            .try_collect()
            .await?;
        println!(
            "created {} collections in {:.0?}; the slowest request took {:.1?}",
            self.names.len(),
            begun.elapsed(),
            times.into_iter().max().unwrap_or_default()
        );
        Ok(())
    }

    /// Fails unless every collection has all its points.
    pub(super) async fn check_points(&self, host: &str) -> Result<()> {
        for name in &self.names {
            let path = format!("/collections/{name}/points/count");
            let answer = self
                .direct
                .post(host, &path, &json!({"exact": true}))
                .await?;
            let count = answer.get("count").and_then(Value::as_u64);
            ensure!(
                count == Some(self.points),
                "{name} has {count:?} of {} points",
                self.points
            );
        }
        Ok(())
    }

    /// Waits until all replicas are Active and their counts are `good`. Returns the time of the last Raft commit.
    pub(super) async fn until_placed(
        &self,
        host: &str,
        good: impl Fn(&Counts) -> bool,
    ) -> Result<Instant> {
        let begun = Instant::now();
        let (mut commit, mut changed, mut checked) = (None, begun, false);
        let mut counts = None;
        loop {
            let now = Some(self.cluster(host, "/raft_info/commit").await?);
            if now != commit {
                (commit, changed, checked) = (now, Instant::now(), false);
            } else if checked && counts.as_ref().is_some_and(&good) {
                return Ok(changed);
            } else if changed.elapsed() >= QUIET && (!checked || counts.is_none()) {
                // The next iteration confirms that nothing was committed during this read.
                (counts, checked) = (self.counts(host).await?, true);
                if counts.is_none() {
                    tokio::time::sleep(QUIET).await;
                }
            }
            ensure!(
                begun.elapsed() < LIMIT,
                "the replicas are not in place: {counts:?}"
            );
            tokio::time::sleep(timing::LOOK_AT_COPIES).await;
        }
    }

    /// Returns `None` while a replica is missing, inactive or being transferred.
    async fn counts(&self, host: &str) -> Result<Option<Counts>> {
        let mut counts = Counts::new();
        for name in &self.names {
            let copies = self.direct.copies(host, name).await?;
            if !copies.settled(SHARDS * FACTOR) {
                return Ok(None);
            }
            for (_, peer, _) in copies.all {
                *counts.entry(peer).or_default() += 1;
            }
        }
        Ok(Some(counts))
    }

    /// A numeric field of `GET /cluster`.
    pub(super) async fn cluster(&self, host: &str, pointer: &str) -> Result<u64> {
        let cluster = self.direct.get(host, "/cluster").await?;
        let number = cluster.pointer(pointer).and_then(Value::as_u64);
        number.with_context(|| format!("no {pointer} in {cluster}"))
    }

    /// Whether the replica counts of `tasks` peers differ by at most one.
    pub(super) fn is_even(&self, counts: &Counts, tasks: usize) -> bool {
        let all = self.names.len() * SHARDS * FACTOR;
        let fair = all / tasks..=all.div_ceil(tasks);
        counts.len() == tasks.min(all) && counts.values().all(|count| fair.contains(count))
    }
}
