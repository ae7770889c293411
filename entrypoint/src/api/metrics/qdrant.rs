//! What only Qdrant's own `/metrics` says: the numbers of collections and vectors. It is asked when somebody
//! scrapes us, beside that scrape, which gets what the last question came to: Qdrant looks at every shard for
//! its answer, and nobody waits for that.

use std::sync::Arc;
use std::time::{Duration, Instant};

use qdrant_api::Client;
use tokio::sync::Mutex;

/// It is asked again after this, and its answer holds so long.
const AGAIN: Duration = Duration::from_secs(10);
const HOLDS: Duration = Duration::from_secs(180);

/// What it said.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Asked {
    /// Collections.
    pub collections: Option<f64>,
    /// Vectors in all of them.
    pub vectors: Option<f64>,
    /// Whether it runs in recovery mode.
    pub recovery_mode: Option<f64>,
}

impl Asked {
    /// Reads the text format; what is not there is not known.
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

/// Asks our own Qdrant.
#[derive(Clone)]
pub(crate) struct QdrantFigures {
    client: Client,
    last: Arc<Mutex<Last>>,
}

#[derive(Default)]
struct Last {
    begun: Option<Instant>,
    answer: Option<(Instant, Asked)>,
}

impl QdrantFigures {
    /// Through this client.
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            last: Arc::default(),
        }
    }

    /// What it said lately; has it asked again.
    pub(crate) async fn recent(&self) -> Option<Asked> {
        let mut last = self.last.lock().await;
        if last.begun.is_none_or(|begun| begun.elapsed() > AGAIN) {
            last.begun = Some(Instant::now());
            let this = self.clone();
            tokio::spawn(async move {
                // What it does not say now stays unknown once the last answer is too old.
                if let Ok(text) = this.client.metrics().await {
                    let answer = Some((Instant::now(), Asked::parse(&text)));
                    this.last.lock().await.answer = answer;
                }
            });
        }
        let (at, asked) = last.answer?;
        (at.elapsed() < HOLDS).then_some(asked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_an_answer_is_half_known() {
        let text =
            "# TYPE collections_total gauge\ncollections_total 3\ncollections_vector_total x\n";
        let asked = Asked::parse(text);
        assert_eq!((asked.collections, asked.vectors), (Some(3.0), None));
        assert_eq!(Asked::parse("<html>"), Asked::default());
    }
}
