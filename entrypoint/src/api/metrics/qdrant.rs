//! Caches the values that only Qdrant's own `/metrics` provides, such as the numbers of collections and vectors.
//! Qdrant inspects every shard to compute them, so a scrape returns the cached values and refreshes them in the
//! background.

use std::sync::Arc;
use std::time::{Duration, Instant};

use qdrant_api::Client;
use tokio::sync::Mutex;

const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// Cached metric values older than this are treated as unknown.
const MAX_AGE: Duration = Duration::from_secs(180);

/// Values read from Qdrant's own `/metrics`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct QdrantMetricValues {
    /// The number of collections.
    pub collections: Option<f64>,
    /// The number of vectors in all collections.
    pub vectors: Option<f64>,
    /// 1 if Qdrant is running in recovery mode.
    pub recovery_mode: Option<f64>,
}

impl QdrantMetricValues {
    /// Parses the Prometheus text format. Missing or malformed metrics are `None`.
    fn parse(text: &str) -> Self {
        let value = |name: &str| {
            let line = text
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            line?.trim().parse().ok()
        };
        Self {
            collections: value("collections_total"),
            vectors: value("collections_vector_total"),
            recovery_mode: value("app_status_recovery_mode"),
        }
    }
}

/// A cache of the local Qdrant's metrics.
#[derive(Clone)]
pub(crate) struct QdrantMetricsCache {
    client: Client,
    last: Arc<Mutex<Last>>,
}

#[derive(Default)]
struct Last {
    begun: Option<Instant>,
    answer: Option<(Instant, QdrantMetricValues)>,
}

impl QdrantMetricsCache {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            last: Arc::default(),
        }
    }

    /// Returns the cached values, and starts a background refresh if one is due.
    pub(crate) async fn get_and_refresh_if_due(&self) -> Option<QdrantMetricValues> {
        let mut last = self.last.lock().await;
        if last
            .begun
            .is_none_or(|begun| begun.elapsed() > REFRESH_INTERVAL)
        {
            last.begun = Some(Instant::now());
            let this = self.clone();
            tokio::spawn(async move {
                // On failure, keep the cached values until they expire.
                if let Ok(text) = this.client.metrics().await {
                    let answer = Some((Instant::now(), QdrantMetricValues::parse(&text)));
                    this.last.lock().await.answer = answer;
                }
            });
        }
        let (at, values) = last.answer?;
        (at.elapsed() < MAX_AGE).then_some(values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_metrics_are_read_even_if_others_are_malformed() {
        let text =
            "# TYPE collections_total gauge\ncollections_total 3\ncollections_vector_total x\n";
        let values = QdrantMetricValues::parse(text);
        assert_eq!((values.collections, values.vectors), (Some(3.0), None));
        assert_eq!(
            QdrantMetricValues::parse("<html>"),
            QdrantMetricValues::default()
        );
    }
}
