//! Publishes the findings of the clock and content comparisons to the status, the alarms and the controller,
//! and tells the content comparison which shards to look at first.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use planner::cluster::missing_writes::ReplicaComparisonResult;
use planner::names::ShardRef;
use serde_json::{Value, json};
use tokio::sync::watch as channel;

use crate::events;
use crate::log::node_names::with_node_names;
use crate::runtime::status::SharedState;

/// For each shard, a description of how its replicas differ.
pub(super) type Differences = BTreeMap<ShardRef, String>;

/// The differences between replicas that the clock comparison and the content comparison have found.
#[derive(Clone)]
pub(crate) struct ComparisonFindings {
    pub(super) shared_state: channel::Sender<SharedState>,
    current: Arc<Mutex<Current>>,
}

#[derive(Default)]
struct Current {
    suspect: Differences,
    behind: Differences,
    content: Differences,
    /// Notifies the content comparison of each shard.
    suspicions: BTreeMap<ShardRef, channel::Sender<()>>,
}

impl ComparisonFindings {
    pub(crate) fn new(shared_state: channel::Sender<SharedState>) -> Self {
        Self {
            shared_state,
            current: Arc::default(),
        }
    }

    /// Replaces the findings of the clock comparison.
    pub(super) fn set_clock_differences(&self, suspect: Differences, behind: Differences) {
        self.update(|current| (current.suspect, current.behind) = (suspect, behind));
    }

    /// Sets or clears the known content difference between a shard's replicas, and logs any change.
    pub(super) fn set_content_difference(&self, shard: &ShardRef, difference: Option<String>) {
        self.update(|current| match difference {
            Some(text) if current.content.get(shard) == Some(&text) => {}
            Some(text) => {
                tracing::error!(
                    event = events::DIVERGENCE_FOUND,
                    "Replicas of shard {shard} have diverged: {text}"
                );
                current.content.insert(shard.clone(), text);
            }
            None if current.content.remove(shard).is_some() => {
                tracing::info!(
                    event = events::DIVERGENCE_OVER,
                    "Replicas of shard {shard} are consistent again: no point differs"
                );
            }
            None => {}
        });
    }

    /// Reports to the controller which replicas of a shard are missing data, or that all are equal.
    pub(super) fn report_to_controller(&self, shard: &ShardRef, marks: ReplicaComparisonResult) {
        self.shared_state.send_if_modified(|shared_state| {
            shared_state.signals.comparisons.push(shard, marks);
            false
        });
    }

    /// Makes the content comparison of a shard begin again, at once and ahead of other shards. What it has found equal
    /// so far no longer counts.
    pub(super) fn request_urgent_comparison(&self, shard: &ShardRef) {
        self.shared_state.send_if_modified(|shared_state| {
            shared_state
                .signals
                .comparisons
                .withdraw_equal_results(shard);
            false
        });
        let current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(suspicion) = current.suspicions.get(shard) {
            suspicion.send_replace(());
        }
    }

    /// Returns a channel that changes with each call of [`Self::request_urgent_comparison`] for this shard.
    pub(super) fn watch_urgent_requests(&self, shard: &ShardRef) -> channel::Receiver<()> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let suspicion = current.suspicions.entry(shard.clone()).or_default();
        suspicion.subscribe()
    }

    /// Forgets the shards that this task no longer compares.
    pub(super) fn retain_shards(&self, is_compared: impl Fn(&ShardRef) -> bool) {
        self.update(|current| {
            current.content.retain(|shard, _| is_compared(shard));
            current.suspicions.retain(|shard, _| is_compared(shard));
        });
    }

    fn update(&self, change: impl FnOnce(&mut Current)) {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut current);
        let mut diverged = current.behind.clone();
        for (shard, text) in &current.content {
            let entry = diverged.entry(shard.clone());
            entry
                .and_modify(|clocks| *clocks = format!("{clocks}; {text}"))
                .or_insert_with(|| text.clone());
        }
        let lines = |all: &Differences| -> Vec<String> {
            all.iter()
                .map(|(shard, text)| format!("{shard}: {}", with_node_names(text)))
                .collect()
        };
        let (suspect, diverged) = (lines(&current.suspect), lines(&diverged));
        let divergence = match suspect.is_empty() && diverged.is_empty() {
            true => Value::Null,
            false => json!({ "suspect": suspect, "diverged": diverged }),
        };
        self.shared_state.send_if_modified(|shared_state| {
            let changed = shared_state.status.comparison.differing_shards_json != divergence;
            (
                shared_state.status.comparison.differing_shards_json,
                shared_state.status.comparison.confirmed_diverged_shards,
            ) = (divergence, diverged);
            changed
        });
    }
}
