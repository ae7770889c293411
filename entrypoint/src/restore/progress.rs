//! Reports the progress of a batch of collections: its phase, the bytes loaded, the rate and the time left.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use planner::ids::PeerId;
use planner::names::CollectionName;
use planner::records::BackupKind;
use planner::records::backup::BackupManifest;

use super::PAUSE;
use super::context::RestoreContext;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    CreatingCollection,
    PlacingReplicas,
    LoadingReplicas,
    ComparingReplicas,
}

pub(super) struct Progress<'a> {
    context: &'a RestoreContext,
    /// The total size of the collections restored before this batch, counting one replica of each shard.
    earlier: u64,
    /// The total size of the collections to restore after this batch, counting one replica of each shard.
    later: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Each with what it is restored from.
    phases: BTreeMap<CollectionName, (Phase, String)>,
    first_load: Option<Instant>,
    loaded: u64,
    total: u64,
    /// The replication factor to assume for the collections after this batch, when estimating the time left.
    replicas: u64,
}

impl<'a> Progress<'a> {
    pub(super) fn new(context: &'a RestoreContext, earlier: u64, later: u64) -> Self {
        Self {
            context,
            earlier,
            later,
            state: Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn enter_phase(&self, name: &CollectionName, from: &BackupManifest, phase: Phase) {
        // An upload's ID is any free one, and would read as the age of its data.
        let source = match from.kind() == BackupKind::Upload {
            true => "an uploaded snapshot".to_owned(),
            false => format!("backup {}", from.backup),
        };
        self.state().phases.insert(name.clone(), (phase, source));
        self.show();
    }

    pub(super) fn leave_phase(&self, name: &CollectionName) {
        self.state().phases.remove(name);
        self.show();
    }

    /// Adds a replica of `bytes` to the total to load. `replicas` is the replica count of its shard.
    pub(super) fn add_replica_to_total_bytes(&self, bytes: u64, replicas: usize) {
        let mut state = self.state();
        state.first_load.get_or_insert_with(Instant::now);
        state.total = state.total.saturating_add(bytes);
        state.replicas = state.replicas.max(replicas as u64);
    }

    fn show(&self) {
        let text = self.state().describe(self.later, Instant::now());
        if let Some(text) = text {
            self.context.publish_activity(&text);
        }
        let bytes = self.state().bytes(self.earlier, self.later);
        if bytes.is_some() {
            self.context.publish_loaded_bytes(bytes);
        }
    }

    /// Keeps the loaded byte count up to date, by summing the backup bytes that each task has served to its Qdrant.
    pub(super) async fn track_loaded_bytes(&self) -> ! {
        let mut before = self.served();
        loop {
            tokio::time::sleep(PAUSE).await;
            for (peer, now) in self.served() {
                let more = before
                    .insert(peer, now)
                    .map_or(0, |then| now.saturating_sub(then));
                if more > 0 {
                    // Whatever stalled the previous step is over, and this one may run for hours.
                    self.context.publish_needs_decision(None);
                }
                let mut state = self.state();
                state.loaded = state.loaded.saturating_add(more);
            }
            self.show();
        }
    }

    fn served(&self) -> BTreeMap<PeerId, u64> {
        let leadership = self.context.leadership.borrow();
        let others = leadership.iter().flat_map(|leader| &leader.other_peers);
        let mut served: BTreeMap<_, _> = others
            .map(|(id, peer)| (*id, peer.details.backup_bytes_served.unwrap_or(0)))
            .collect();
        let us = self.context.shared_state.borrow().status.peer_id;
        served.extend(us.map(|us| (us, self.context.backup_store.bytes_served())));
        served
    }
}

impl State {
    /// The loaded and the total bytes of the whole restore. `None` until the first replica of this batch is loading.
    fn bytes(&self, earlier: u64, later: u64) -> Option<(u64, u64)> {
        self.first_load?;
        let [earlier, later] = [earlier, later].map(|bytes| bytes.saturating_mul(self.replicas));
        let done = earlier.saturating_add(self.loaded.min(self.total));
        Some((
            done,
            earlier.saturating_add(self.total).saturating_add(later),
        ))
    }

    /// A status line about the collection that is furthest behind.
    fn describe(&self, later: u64, now: Instant) -> Option<String> {
        let (name, (phase, source)) = self.phases.iter().min_by_key(|(_, (phase, _))| *phase)?;
        let what = match self.phases.len() - 1 {
            0 => name.to_string(),
            others => format!("{name} and {others} more"),
        };
        let activity = match phase {
            Phase::CreatingCollection => format!("Creating {what} from {source}"),
            Phase::PlacingReplicas => format!("Placing the replicas of {what}"),
            Phase::LoadingReplicas => format!("Loading {what} from {source}"),
            Phase::ComparingReplicas => return Some(format!("Comparing the replicas of {what}")),
        };
        Some(match self.throughput(later, now) {
            Some(throughput) => format!("{activity}: {throughput}"),
            None => activity,
        })
    }

    /// Describes the bytes loaded, the rate and the time left. `None` until a megabyte has arrived, because less
    /// says nothing about the rate.
    fn throughput(&self, later: u64, now: Instant) -> Option<String> {
        // Cap the byte count, because a retried replica is counted twice.
        let loaded = Some(self.loaded.min(self.total)).filter(|bytes| *bytes >= 1_000_000)?;
        let rate = loaded as f64 / (now - self.first_load?).as_secs_f64();
        let left = (self.total - loaded).saturating_add(later.saturating_mul(self.replicas));
        let left = Duration::try_from_secs_f64(left as f64 / rate).ok()?;
        let left = humantime::format_duration(Duration::from_secs(left.as_secs()));
        let (loaded, total, rate) = (loaded as f64 / 1e6, self.total as f64 / 1e6, rate / 1e6);
        Some(format!(
            "{loaded:.0} of {total:.0} MB at {rate:.1} MB/s; the restore needs about {left} more"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_cover_all_batches_and_replicas() {
        let mut state = State {
            loaded: 40,
            total: 30,
            replicas: 3,
            ..State::default()
        };
        assert_eq!(state.bytes(100, 1000), None);
        state.first_load = Some(Instant::now());
        assert_eq!(state.bytes(100, 1000), Some((330, 3330)));
    }

    #[test]
    fn the_time_left_includes_the_collections_to_come() {
        const MB: u64 = 1_000_000;
        let (began, backup) = (Instant::now(), "backup 20260228T091500Z");
        let phases = [
            ("a", Phase::ComparingReplicas),
            ("b", Phase::LoadingReplicas),
        ];
        let shown = |loaded| {
            let state = State {
                phases: phases
                    .map(|(name, phase)| {
                        (CollectionName(name.to_owned()), (phase, backup.to_owned()))
                    })
                    .into(),
                first_load: Some(began),
                loaded: loaded * MB,
                total: 3_000 * MB,
                replicas: 3,
            };
            state
                .describe(2_000 * MB, began + Duration::from_secs(10))
                .unwrap()
        };
        assert_eq!(
            shown(0),
            "Loading b and 1 more from backup 20260228T091500Z"
        );
        assert!(
            shown(1_000)
                .ends_with(": 1000 of 3000 MB at 100.0 MB/s; the restore needs about 1m 20s more")
        );
        assert!(shown(4_000).contains(": 3000 of 3000 MB"));
    }
}
