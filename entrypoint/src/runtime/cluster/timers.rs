//! Tracks how long a replica has been inactive, a transfer has been stalled, or a replica has been on a peer that Raft
//! no longer lists.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use qdrant_api::CollectionParams;

use super::unchanged_cluster::ClusterStateCache;

type ReplicaKey = (CollectionName, ShardId, PeerId);
type TransferKey = (CollectionName, ShardId, PeerId, PeerId);

/// The timers as of the last read of the cluster's state. All start at zero.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timers {
    inactive_for: BTreeMap<ReplicaKey, Duration>,
    stalled: BTreeMap<TransferKey, (String, Duration)>,
    unlisted: BTreeMap<PeerId, Duration>,
    params: BTreeMap<CollectionName, CollectionParams>,
    /// The cluster state that was read together with these timers, cached for the next read.
    pub cluster_cache: ClusterStateCache,
}

/// The timers that are being updated during a read of the cluster's state; `step` is the time since the previous read.
/// Timers that this read does not update are dropped. A failed read leaves the previous timers unchanged.
#[derive(Debug)]
pub(crate) struct TimerUpdate<'a> {
    before: &'a Timers,
    step: Duration,
    now: Timers,
    /// The collections whose parameters are cached from an earlier read of the cluster.
    pub collections_with_cached_params: BTreeSet<CollectionName>,
}

impl Timers {
    /// Starts updating the timers for a new read of the cluster. `step` is the time since the previous read.
    pub(crate) fn begin_update(&self, step: Duration) -> TimerUpdate<'_> {
        TimerUpdate {
            before: self,
            step,
            now: Timers::default(),
            collections_with_cached_params: BTreeSet::new(),
        }
    }
}

impl TimerUpdate<'_> {
    /// Returns how long this replica has been in a state other than Active, or zero if its state is `untimed`.
    pub(crate) fn inactive_for(&mut self, key: ReplicaKey, untimed: bool) -> Duration {
        if untimed {
            return Duration::ZERO;
        }
        let before = self.before.inactive_for.get(&key);
        let lasted = before.map_or(Duration::ZERO, |before| before.saturating_add(self.step));
        self.now.inactive_for.insert(key, lasted);
        lasted
    }

    /// Returns the longest time for which a replica of the collection had been inactive at the previous read.
    pub(crate) fn longest_inactive(&self, name: &CollectionName) -> Duration {
        let from = self
            .before
            .inactive_for
            .range((name.clone(), ShardId(0), PeerId(0))..);
        let replicas = from.take_while(|((of, ..), _)| of == name);
        replicas
            .map(|(_, lasted)| *lasted)
            .max()
            .unwrap_or_default()
    }

    /// Returns how long this transfer has made no progress. Qdrant reports progress only on the source;
    /// a transfer with unknown progress never counts as stalled.
    pub(crate) fn transfer_stalled_for(
        &mut self,
        key: TransferKey,
        comment: Option<&str>,
    ) -> Duration {
        let Some(done) = comment.and_then(progress) else {
            return Duration::ZERO;
        };
        let lasted = match self.before.stalled.get(&key) {
            Some((before, lasted)) if before == done => lasted.saturating_add(self.step),
            _ => Duration::ZERO,
        };
        self.now.stalled.insert(key, (done.to_owned(), lasted));
        lasted
    }

    /// Returns how long replicas or transfers have referred to this peer while Raft does not list it.
    pub(crate) fn outside_raft_for(&mut self, peer: PeerId) -> Duration {
        let before = self.before.unlisted.get(&peer);
        let lasted = before.map_or(Duration::ZERO, |before| before.saturating_add(self.step));
        self.now.unlisted.insert(peer, lasted);
        lasted
    }

    /// Returns a collection's current parameters, or the cached ones if the request failed. Qdrant serves one such
    /// request at a time, and a metrics request can block it for a long time while segments are optimized.
    pub(crate) fn current_or_cached_params<E>(
        &mut self,
        name: &CollectionName,
        now: Result<CollectionParams, E>,
    ) -> Result<CollectionParams, E> {
        let params = now.or_else(|error| self.keep_cached_params(name).ok_or(error))?;
        self.record_params(name, params);
        Ok(params)
    }

    pub(crate) fn record_params(&mut self, name: &CollectionName, params: CollectionParams) {
        self.now.params.insert(name.clone(), params);
    }

    pub(crate) fn has_cached_params(&self, name: &CollectionName) -> bool {
        self.before.params.contains_key(name)
    }

    /// Carries over a collection's cached parameters and marks them as not fresh.
    pub(crate) fn keep_cached_params(&mut self, name: &CollectionName) -> Option<CollectionParams> {
        let before = *self.before.params.get(name)?;
        self.collections_with_cached_params.insert(name.clone());
        self.now.params.insert(name.clone(), before);
        Some(before)
    }

    /// Advances the timers when reading the cluster was skipped because nothing has changed.
    pub(crate) fn advance_unchanged(&mut self) {
        self.now.clone_from(self.before);
        let inactive_for = self.now.inactive_for.values_mut();
        let stalled = self.now.stalled.values_mut().map(|(_, lasted)| lasted);
        for lasted in inactive_for.chain(stalled) {
            *lasted = lasted.saturating_add(self.step);
        }
        self.now.unlisted.clear();
    }

    pub(crate) fn finish(self) -> Timers {
        self.now
    }
}

/// Extracts the record counter from a transfer's comment while it must advance: `120/5000` from
/// `transferring (3.10s) | Transferring records (120/5000), ETA: 9.00s`.
///
/// Qdrant keeps printing the counter in stages that send no records. Durations change even when the transfer is
/// stalled, and a snapshot's rate can stay the same when it is not, so all other text counts as unknown progress.
fn progress(comment: &str) -> Option<&str> {
    let (stage, rest) = comment.split_once(" (")?;
    if !matches!(stage, "transferring" | "syncing queued updates") {
        return None;
    }
    let (_, rest) = rest.split_once("Transferring records (")?;
    let (counter, _) = rest.split_once(')')?;
    let (sent, total) = counter.split_once('/')?;
    (sent.parse::<u64>().ok()? < total.parse::<u64>().ok()?).then_some(counter)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn copy() -> ReplicaKey {
        (CollectionName::from("c"), ShardId(0), PeerId(1))
    }

    fn transfer() -> TransferKey {
        let (name, shard, from) = copy();
        (name, shard, from, PeerId(2))
    }

    #[test]
    fn timers_advance_and_reset_on_change() {
        let mut timers = Timers::default();
        for expected in 0..3 {
            let mut running = timers.begin_update(SECOND);
            assert_eq!(running.inactive_for(copy(), false), SECOND * expected);
            let comment = format!("transferring ({expected}.00s) | Transferring records (5/9)");
            assert_eq!(
                running.transfer_stalled_for(transfer(), Some(&comment)),
                SECOND * expected
            );
            timers = running.finish();
        }
        let mut running = timers.begin_update(SECOND);
        let longest = ["b", "c", "d"].map(|name| running.longest_inactive(&name.into()).as_secs());
        assert_eq!(longest, [0, 2, 0]);
        assert_eq!(running.inactive_for(copy(), true), Duration::ZERO);
        assert_eq!(
            running.transfer_stalled_for(
                transfer(),
                Some("transferring (3.00s) | Transferring records (6/9)")
            ),
            Duration::ZERO
        );
        timers = running.finish();
        assert_eq!(
            timers.begin_update(SECOND).inactive_for(copy(), false),
            Duration::ZERO
        );
    }

    #[test]
    fn parameters_stay_cached_while_the_collection_exists() {
        let name = CollectionName::from("c");
        let three = CollectionParams {
            shard_number: 2,
            replication_factor: 3,
            write_consistency_factor: 2,
        };
        let mut timers = Timers::default();
        assert_eq!(
            timers
                .begin_update(SECOND)
                .current_or_cached_params(&name, Err("hangs")),
            Err("hangs")
        );
        for response in [Ok(three), Err("hangs"), Err("hangs")] {
            let mut running = timers.begin_update(SECOND);
            assert_eq!(running.current_or_cached_params(&name, response), Ok(three));
            assert_eq!(
                running.collections_with_cached_params.contains(&name),
                response.is_err()
            );
            timers = running.finish();
        }
        // Simulate one read of the cluster during which the collection does not exist.
        timers = timers.begin_update(SECOND).finish();
        assert_eq!(
            timers
                .begin_update(SECOND)
                .current_or_cached_params(&name, Err("hangs")),
            Err("hangs")
        );
    }

    #[test]
    fn a_transfer_without_reported_progress_is_never_stalled() {
        let mut timers = Timers::default();
        for comment in [None, Some("Recovering"), Some("in (some) words")] {
            for _ in 0..3 {
                let mut running = timers.begin_update(SECOND);
                assert_eq!(
                    running.transfer_stalled_for(transfer(), comment),
                    Duration::ZERO
                );
                timers = running.finish();
            }
        }
    }

    #[test]
    fn only_a_counter_that_must_advance_is_progress() {
        for comment in [
            "transferring (3.10s) | Transferring records (100/900), ETA: 24.80s | read: 1.00s, send: 2.00s",
            "syncing queued updates (0.50s) | Transferring records (100/900)",
        ] {
            assert_eq!(progress(comment), Some("100/900"), "{comment}");
        }
        for comment in [
            // As Qdrant 1.19.0 prints them.
            "",
            "proxifying (0.01s)",
            "applying queued updates (700.00s) | Transferring records (0/900)",
            "recovering (700.00s)",
            "downloading (700.00s)",
            "restoring (700.00s)",
            "transferring (0.01s)",
            "transferring (700.00s) | Transferring records (900/900), ETA: 0.00s",
            "waiting consensus (9.00s) | Transferring records (100/900)",
            "finalizing (9.00s) | Transferring records (880/900)",
            // Qdrant 1.19.2 adds bytes and a rate for snapshots. These wordings are guesses.
            "downloading (700.00s, 1.5 GiB, 2.2 MiB/s)",
            "downloading 1.5 GiB (2.2 MiB/s)",
            "transferring (2.2 MiB/s)",
            "restoring (1536/1536 MiB)",
        ] {
            assert_eq!(progress(comment), None, "{comment}");
        }
    }

    #[test]
    fn a_failed_survey_keeps_the_timers() {
        let timers = Timers::default();
        let mut running = timers.begin_update(SECOND);
        running.inactive_for(copy(), false);
        let timers = running.finish();
        drop(timers.begin_update(SECOND));
        assert_eq!(
            timers.begin_update(SECOND * 2).inactive_for(copy(), false),
            SECOND * 2
        );
    }
}
