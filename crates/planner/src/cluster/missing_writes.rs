//! Detects replicas that are missing writes, by comparing their clocks.
//!
//! Qdrant numbers the writes of each writer, and each replica stores the newest number that it has seen: a *tick*
//! (its recovery point; lib/collection/src/shards/local_shard/clock_map.rs). A replica with an older tick is missing
//! writes, although perhaps only unacknowledged ones:
//! * A new replica inherits the ticks of its source with every transfer method (local_shard/snapshot.rs,
//!   transfer/stream_records.rs: the cutoff).
//! * A restart replays the WAL, which restores the ticks. Tick 0 is rejected and never stored.
//! * If a replica misses a write, it is marked Dead or the write is not acknowledged. The exception is an ordered
//!   write that was retried: [`without_interrupted_writes`].
//!
//! Equal ticks prove nothing, because a writer's next write hides an earlier gap. Clocks therefore only keep a replica
//! from being a source, and start a comparison of the [`content`](crate::repair::content), which repairs it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::PeerId;

/// The newest write number (tick) that a replica has seen for each Qdrant clock, keyed by peer and clock id.
pub type WriteClockTicks = BTreeMap<(PeerId, u32), u64>;

/// The kind of data that a replica is missing, from the weakest evidence to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MissingData {
    /// The replica was outvoted on some points, and may be wrong on others.
    #[serde(rename = "unclear")]
    OutvotedOnSomePoints,
    /// The replica was outvoted on many points. No leader sets this mark, but the cluster metadata may still hold it.
    #[serde(rename = "points")]
    OutvotedOnManyPoints,
    /// The replica's clocks show that it missed writes.
    #[serde(rename = "writes")]
    MissedWrites,
}

/// The replicas that are marked as missing data.
pub type IncompleteReplicas = BTreeMap<PeerId, MissingData>;

/// The result of one comparison of a shard: the data that each replica is missing, or `None` if its content is
/// verified. Replicas for which the comparison was inconclusive are omitted.
pub type ReplicaComparisonResult = BTreeMap<PeerId, Option<MissingData>>;

/// The replicas that are missing writes, because they have an older clock tick than another replica. A clock that
/// advanced on any replica between the two reads is ignored; the other clocks are conclusive even under write load.
pub fn replicas_behind(
    before: &BTreeMap<PeerId, WriteClockTicks>,
    now: &BTreeMap<PeerId, WriteClockTicks>,
) -> BTreeSet<PeerId> {
    let clocks: BTreeSet<_> = now.values().flat_map(BTreeMap::keys).collect();
    let mut behind = BTreeSet::new();
    for clock in clocks {
        let of = |read: &BTreeMap<PeerId, WriteClockTicks>| -> BTreeMap<PeerId, u64> {
            let tick = |ticks: &WriteClockTicks| ticks.get(clock).copied().unwrap_or(0);
            read.iter().map(|(peer, all)| (*peer, tick(all))).collect()
        };
        let ticks = of(now);
        if ticks == of(before) {
            let newest = ticks.values().max();
            let older = ticks.iter().filter(|(_, tick)| Some(*tick) < newest);
            behind.extend(older.map(|(peer, _)| *peer));
        }
    }
    behind
}

/// Returns the clock ticks, ignoring differences that an interrupted ordered write can explain.
///
/// Each clock is used for one write at a time. When the replica that orders writes, or its term, changes, that write
/// may have reached only some replicas, and is retried on all of them with another clock. The replicas then hold the
/// same points but stay one tick apart, so none needs replacing. If the write was not retried, content comparison finds
/// the difference.
pub fn without_interrupted_writes(
    mut replicas: BTreeMap<PeerId, WriteClockTicks>,
) -> BTreeMap<PeerId, WriteClockTicks> {
    let mut newest = WriteClockTicks::new();
    for (clock, tick) in replicas.values().flatten() {
        let known = newest.entry(*clock).or_default();
        *known = (*known).max(*tick);
    }
    for ticks in replicas.values_mut() {
        for (clock, newest) in &newest {
            if newest - ticks.get(clock).copied().unwrap_or(0) == 1 {
                ticks.insert(*clock, *newest);
            }
        }
    }
    replicas
}

/// The marks for the replicas that are `behind`. If most replicas are, none is marked: a write that only a minority
/// has was most likely never acknowledged.
pub fn marks_for_lagging(behind: &BTreeSet<PeerId>, replicas: usize) -> ReplicaComparisonResult {
    let marked = behind.iter().filter(|_| behind.len() * 2 <= replicas);
    marked
        .map(|peer| (*peer, Some(MissingData::MissedWrites)))
        .collect()
}

/// Updates the replicas marked as incomplete after a comparison. Equal content ends every mark.
pub fn update_marks(
    known: &IncompleteReplicas,
    found: &ReplicaComparisonResult,
) -> IncompleteReplicas {
    let mut all = known.clone();
    all.retain(|peer, _| found.get(peer) != Some(&None));
    for (peer, lack) in found {
        if let Some(lack) = lack {
            let marked = all.entry(*peer).or_insert(*lack);
            *marked = (*marked).max(*lack);
        }
    }
    all
}

/// The replicas that hold fewer points than another one in two consecutive counts of all replicas. Writes between the
/// counts do not explain that, but a backlog of writes does, so it is only a reason to compare the content.
pub fn replicas_with_fewer_points(counts: &[BTreeMap<PeerId, u64>; 2]) -> BTreeSet<PeerId> {
    let [first, second] = counts;
    let both = (first.iter()).filter_map(|(peer, one)| Some((*peer, *one, *second.get(peer)?)));
    let most = both.clone().map(|(_, one, other)| one.min(other)).max();
    let short = both.filter(|(_, one, other)| Some(*one.max(other)) < most);
    short.map(|(peer, ..)| peer).collect()
}
