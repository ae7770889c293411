//! The load of this task over the last hours, in memory.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use qdrant_api::{Client, Traffic, TrafficCounters};
use serde::{Deserialize, Serialize};

use super::{DirectoryRole, Vitals, unreclaimable};
use crate::log::error_chain;

const INTERVAL: Duration = Duration::from_secs(30);
/// Six hours.
const SAMPLES: usize = 720;
const TIMEOUT: Duration = Duration::from_secs(2);

/// The load since the previous sample. What is unknown is null.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct LoadSample {
    /// In Unix seconds.
    at: i64,
    /// Clients' requests for points, per second.
    requests: Option<f32>,
    /// Those that failed by no fault of the client, per second.
    errors: Option<f32>,
    /// Their mean duration, estimated from the latest of each kind.
    latency_ms: Option<f32>,
    /// In percent of the task's CPUs.
    cpu: Option<f32>,
    /// Memory that is not backed by files, in percent of the limit.
    memory: Option<f32>,
    /// In percent.
    disk: Option<f32>,
}

/// Cheap to clone; all clones are the same history.
#[derive(Clone, Debug, Default)]
pub struct LoadHistory(Arc<Mutex<VecDeque<LoadSample>>>);

impl LoadHistory {
    fn lock(&self) -> MutexGuard<'_, VecDeque<LoadSample>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Oldest first.
    pub(crate) fn samples(&self) -> Vec<LoadSample> {
        self.lock().iter().copied().collect()
    }

    fn push(&self, sample: LoadSample) {
        let mut samples = self.lock();
        if samples.len() == SAMPLES {
            samples.pop_front();
        }
        samples.push_back(sample);
    }
}

struct Counters {
    at: Instant,
    cpu_seconds: Option<f64>,
    traffic: Option<TrafficCounters>,
}

pub(crate) struct LoadRecorder {
    history: LoadHistory,
    cpus: f64,
    last: Option<Counters>,
}

impl LoadRecorder {
    pub(crate) fn new(history: LoadHistory) -> Self {
        Self {
            history,
            cpus: super::cpu_count(),
            last: None,
        }
    }

    /// Adds a sample if one is due. `vitals` must have just been read.
    pub(crate) async fn observe(&mut self, vitals: &Vitals, qdrant: &Client) {
        let at = Instant::now();
        if self
            .last
            .as_ref()
            .is_some_and(|last| at - last.at < INTERVAL)
        {
            return;
        }
        let traffic = qdrant.with_timeout(TIMEOUT).client_traffic().await;
        let traffic = traffic
            .inspect_err(|why| tracing::debug!("Cannot count requests: {}", error_chain(why)));
        let now = Counters {
            at,
            cpu_seconds: vitals.cpu.map(|it| it.used_seconds),
            traffic: traffic.ok(),
        };
        if let Some(before) = &self.last {
            let seconds = (at - before.at).as_secs_f64();
            let traffic = now.traffic.as_ref().zip(before.traffic.as_ref());
            let traffic = traffic.and_then(|(now, before)| now.since(before));
            let cpu = now.cpu_seconds.zip(before.cpu_seconds);
            let cpu = cpu.map(|(now, before)| (now - before) / self.cpus);
            self.history.push(sample(seconds, traffic, cpu, vitals));
        }
        self.last = Some(now);
    }
}

/// `busy` is the time that the average CPU has worked in these `seconds`.
fn sample(
    seconds: f64,
    traffic: Option<Traffic>,
    busy: Option<f64>,
    vitals: &Vitals,
) -> LoadSample {
    let rounded = |value: Option<f64>| value.map(|it| ((it * 100.0).round() / 100.0) as f32);
    let percent = |usage: Option<planner::records::Usage>| {
        let usage = usage.filter(|it| it.total_bytes > 0);
        rounded(usage.map(|it| it.used_bytes as f64 * 100.0 / it.total_bytes as f64))
    };
    let served = traffic.filter(|it| it.requests > 0);
    let disk = vitals.disks.get(&DirectoryRole::Storage);
    LoadSample {
        at: Timestamp::now().as_second(),
        requests: rounded(traffic.map(|it| it.requests as f64 / seconds)),
        errors: rounded(traffic.map(|it| it.failures as f64 / seconds)),
        latency_ms: rounded(served.map(|it| it.microseconds / it.requests as f64 / 1000.0)),
        cpu: rounded(busy.map(|it| it * 100.0 / seconds)),
        memory: percent(vitals.memory.as_ref().and_then(unreclaimable)),
        disk: percent(disk.map(|it| it.used_and_total_bytes())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(traffic: Option<Traffic>) -> LoadSample {
        sample(30.0, traffic, Some(7.5), &Vitals::default())
    }

    #[test]
    fn counters_become_rates_and_a_restart_is_unknown() {
        let rates = |it: LoadSample| [it.requests, it.errors, it.latency_ms, it.cpu];
        let busy = of(Some(Traffic {
            requests: 300,
            failures: 15,
            microseconds: 600_000.0,
        }));
        assert_eq!(rates(busy), [10.0, 0.5, 2.0, 25.0].map(Some));
        assert_eq!((busy.memory, busy.disk), (None, None));
        let idle = of(Some(Traffic::default()));
        assert_eq!(rates(idle), [Some(0.0), Some(0.0), None, Some(25.0)]);
        let restarted = of(None);
        assert_eq!(rates(restarted), [None, None, None, Some(25.0)]);
    }

    #[test]
    fn the_oldest_sample_makes_room() {
        let (history, like) = (LoadHistory::default(), of(None));
        (0..1000).for_each(|at| history.push(LoadSample { at, ..like }));
        let samples = history.samples();
        assert_eq!((samples.len(), samples[0].at), (SAMPLES, 280));
    }
}
