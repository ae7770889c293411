//! Measures write latency during a backup, without one, and while Qdrant streams the same shards to a client that
//! discards them.
//!
//! Writes start on a fixed schedule and are timed from their scheduled start. This avoids coordinated omission: a
//! client that waits for each response would send less exactly when the server is slow.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::Serialize;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};

use super::{COLLECTION, Loaded};
use crate::bench::percentile;
use crate::direct::{Direct, Weight};
use crate::report::figures::Spread;

/// Writes per second.
const RATE: u32 = 100;
/// The length of one measurement window. Five windows give 10,000 writes per variant; with fewer writes, a single stall
/// would determine the 99th percentile.
const WRITE_WINDOW: Duration = Duration::from_secs(20);
const SEARCH_WINDOW: Duration = Duration::from_secs(4);
/// A pause after each window, so that its load does not spill into the next.
const BETWEEN: Duration = Duration::from_secs(2);

/// The median and 99th percentile latency in milliseconds, each as a range over the measurement windows.
#[derive(Debug, Serialize)]
pub(super) struct Latency {
    writes_per_second: u32,
    without_p50_ms: Option<Spread>,
    without_p99_ms: Option<Spread>,
    with_p50_ms: Option<Spread>,
    with_p99_ms: Option<Spread>,
    streamed_p50_ms: Option<Spread>,
    streamed_p99_ms: Option<Spread>,
    /// The ratio of the median latency during a backup to the median latency without one.
    p50_ratio: Option<f64>,
    p99_ratio: Option<f64>,
    /// The duration of the backups during the measurement, in seconds.
    set_s: Option<Spread>,
}

/// A client that writes at a steady rate.
pub(super) struct Steady {
    direct: Direct,
    hosts: Vec<String>,
    weight: Weight,
    next: AtomicU64,
    /// Sends searches instead of writes.
    searches: bool,
}

impl Steady {
    pub(super) fn new(direct: Direct, hosts: Vec<String>, weight: Weight, next: u64) -> Self {
        Self {
            direct,
            hosts,
            weight,
            next: AtomicU64::new(next),
            searches: false,
        }
    }

    /// Writes until `what` completes. Returns its result and each write's latency in milliseconds.
    async fn during<T>(&self, what: impl Future<Output = T>) -> Result<(T, Vec<f64>)> {
        let mut tick = tokio::time::interval(Duration::from_secs(1) / RATE);
        tick.set_missed_tick_behavior(MissedTickBehavior::Burst);
        let mut writes = JoinSet::new();
        tokio::pin!(what);
        let done = loop {
            let due = tokio::select! {
                done = &mut what => break done,
                due = tick.tick() => due,
            };
            self.begin(&mut writes, due)?;
        };
        let mut took = Vec::new();
        while let Some(write) = writes.join_next().await {
            took.push(write.context("wait for a write")??);
        }
        Ok((done, took))
    }

    fn begin(&self, writes: &mut JoinSet<Result<f64>>, due: Instant) -> Result<()> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let at = usize::try_from(id)? % self.hosts.len().max(1);
        let host = self.hosts.get(at).cloned().context("a host")?;
        let (direct, weight, searches) = (self.direct.clone(), self.weight, self.searches);
        writes.spawn(async move {
            if searches {
                // The collection has no HNSW graph, so an unfiltered search would read every vector.
                let among: Vec<_> = (0..100).collect();
                let query = json!({"query": vec![1; weight.dimensions], "filter": {"must": [{"has_id": among}]}});
                direct.post(&host, &format!("/collections/{COLLECTION}/points/query"), &query).await?;
            } else {
                direct.write(&host, COLLECTION, id, weight).await?;
            }
            Ok(due.elapsed().as_secs_f64() * 1000.0)
        });
        Ok(())
    }
}

pub(super) async fn measure(loaded: &Loaded, runs: usize, searches: bool) -> Result<Latency> {
    let writer = Steady {
        searches,
        ..loaded.writer()
    };
    let (mut without, mut with) = (Windows::default(), Windows::default());
    let mut streamed = Windows::default();
    let mut backups = Vec::new();
    let window = if searches {
        SEARCH_WINDOW
    } else {
        WRITE_WINDOW
    };
    // Warm up connections and caches outside the measurement.
    writer.during(tokio::time::sleep(BETWEEN)).await?;
    for run in 1..=runs {
        let ((), quiet) = writer.during(tokio::time::sleep(window)).await?;
        without.add(quiet)?;
        let back_to_back = async {
            let begun = Instant::now();
            while begun.elapsed() < window {
                backups.push(loaded.backup().await?.lasted()?.as_secs_f64());
            }
            anyhow::Ok(())
        };
        let (made, busy) = writer.during(back_to_back).await?;
        made?;
        with.add(busy)?;
        tokio::time::sleep(BETWEEN).await;
        let (bare, beside) = writer.during(loaded.bare_streams()).await?;
        bare?;
        streamed.add(beside)?;
        tokio::time::sleep(BETWEEN).await;
        println!(
            "latency, run {run}: without a backup {}, with bare streams {}, with a backup {}, which took {:.2} s",
            without.last(),
            streamed.last(),
            with.last(),
            backups.last().copied().unwrap_or_default()
        );
    }
    let (quiet_50, quiet_99) = (Spread::of(without.p50), Spread::of(without.p99));
    let (set_50, set_99) = (Spread::of(with.p50), Spread::of(with.p99));
    let (bare_50, bare_99) = (Spread::of(streamed.p50), Spread::of(streamed.p99));
    let ratio =
        |with: Option<Spread>, without: Option<Spread>| Some(with?.median / without?.median);
    Ok(Latency {
        writes_per_second: RATE,
        p50_ratio: ratio(set_50, quiet_50),
        p99_ratio: ratio(set_99, quiet_99),
        without_p50_ms: quiet_50,
        without_p99_ms: quiet_99,
        streamed_p50_ms: bare_50,
        streamed_p99_ms: bare_99,
        with_p50_ms: set_50,
        with_p99_ms: set_99,
        set_s: Spread::of(backups),
    })
}

#[derive(Default)]
struct Windows {
    p50: Vec<f64>,
    p99: Vec<f64>,
}

impl Windows {
    fn add(&mut self, mut took: Vec<f64>) -> Result<()> {
        took.sort_by(f64::total_cmp);
        let (Some(p50), Some(p99)) = (percentile(&took, 50), percentile(&took, 99)) else {
            bail!("nothing was written in a window");
        };
        self.p50.push(p50);
        self.p99.push(p99);
        Ok(())
    }

    fn last(&self) -> String {
        let last = |of: &[f64]| of.last().copied().unwrap_or_default();
        format!(
            "p50 {:.1} ms, p99 {:.1} ms",
            last(&self.p50),
            last(&self.p99)
        )
    }
}

impl Latency {
    pub(super) fn print(&self, what: &str) {
        let ms = |spread: Option<Spread>| {
            spread.map_or("–".into(), |it| {
                format!(
                    "{:.1} ms (median of {} windows, {:.1} to {:.1})",
                    it.median, it.count, it.min, it.max
                )
            })
        };
        let ratio = |ratio: Option<f64>| ratio.map_or("–".into(), |it| format!("{it:.2}"));
        println!("{} {what} a second", self.writes_per_second);
        println!("  p50 without a backup {}", ms(self.without_p50_ms));
        println!("  p50 with one      {}", ms(self.with_p50_ms));
        println!("  p50 bare streams  {}", ms(self.streamed_p50_ms));
        println!("  p99 without a backup {}", ms(self.without_p99_ms));
        println!("  p99 bare streams  {}", ms(self.streamed_p99_ms));
        println!("  p99 with one      {}", ms(self.with_p99_ms));
        println!(
            "  ratios: p50 {}, p99 {}",
            ratio(self.p50_ratio),
            ratio(self.p99_ratio)
        );
    }
}
