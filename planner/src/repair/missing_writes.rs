//! Finds copies of a shard that lack writes which others have.
//!
//! Qdrant numbers the writes of each writer, and each copy remembers the newest number that it has seen: a
//! *tick* (its recovery point; lib/collection/src/shards/local_shard/clock_map.rs). A copy with an older
//! tick lacks writes. That it is so cannot be harmless:
//! * A copy that is made has the ticks of its source, whichever way it is made (local_shard/snapshot.rs,
//!   transfer/stream_records.rs: the cutoff).
//! * After a restart the log is read again, and the ticks with it. Tick 0 is refused, and never remembered.
//! * A write that a holder did not take makes its copy Dead, or was not acknowledged. The exception is an ordered
//!   write that was repeated: [`without_interrupted_writes`].
//!
//! Equal ticks prove nothing: the next write of the same writer hides the ones before it. [`content`](super::content)
//! finds what they hide.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::PeerId;

/// The newest tick of each clock; a writer has several.
pub type Ticks = BTreeMap<(PeerId, u32), u64>;

/// What a copy lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MissingData {
    /// It must not be a source, but there is no proof that another replica may replace it.
    Unclear,
    /// The majority outvotes it on some points.
    Points,
    /// Writes that others have.
    Writes,
}

/// The copies that lack something.
pub type IncompleteCopies = BTreeMap<PeerId, MissingData>;

/// The result of one comparison of a shard: what a replica is missing, or `None` if its content is verified.
/// A replica about which the comparison proves nothing is absent.
pub type ComparedCopies = BTreeMap<PeerId, Option<MissingData>>;

impl MissingData {
    /// It is known well enough to make the copy anew.
    pub(crate) fn is_proven(self) -> bool {
        self != Self::Unclear
    }
}

/// The copies that have an older tick than another. A clock that moved on any copy between the two looks
/// says nothing; the others do, also while there are writes.
pub fn behind(before: &BTreeMap<PeerId, Ticks>, now: &BTreeMap<PeerId, Ticks>) -> BTreeSet<PeerId> {
    let clocks: BTreeSet<_> = now.values().flat_map(BTreeMap::keys).collect();
    let mut behind = BTreeSet::new();
    for clock in clocks {
        let of = |look: &BTreeMap<PeerId, Ticks>| -> BTreeMap<PeerId, u64> {
            let tick = |ticks: &Ticks| ticks.get(clock).copied().unwrap_or(0);
            look.iter().map(|(peer, all)| (*peer, tick(all))).collect()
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

/// The ticks without the differences that an interrupted ordered write explains.
///
/// A clock carries one write at a time. When the first replica or its term changes, that write can be on some
/// replicas, and is repeated on all with another clock. The replicas then hold the same points and stay one tick
/// apart, so that is no reason to replace one. If the write was not repeated, content verification finds it.
pub fn without_interrupted_writes(
    mut replicas: BTreeMap<PeerId, Ticks>,
) -> BTreeMap<PeerId, Ticks> {
    let mut newest = Ticks::new();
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

/// Whether at least half of the replicas are behind. Replacing them destroys the majority's content, so the
/// others' points are counted first.
pub fn needs_counts(behind: &BTreeSet<PeerId>, replicas: usize) -> bool {
    behind.len() * 2 >= replicas && behind.len() < replicas
}

/// What each replica is missing. `counts` are the numbers of points at rest, where they are known. If every
/// replica is behind another, none is named: there is no complete one to replace them from.
pub fn lacking(
    behind: &BTreeSet<PeerId>,
    counts: &BTreeMap<PeerId, u64>,
    replicas: usize,
) -> IncompleteCopies {
    if behind.is_empty() || behind.len() >= replicas {
        return IncompleteCopies::new();
    }
    let holders = |count: u64| counts.values().filter(|other| **other == count).count();
    let most = (counts.values().copied()).find(|count| holders(*count) * 2 > replicas);
    // The newest tick may be of a write that only this replica took, beside a hole of its own.
    let fewer = counts.iter().filter(|(_, count)| Some(**count) < most);
    let fewer = fewer.map(|(peer, _)| (*peer, MissingData::Unclear));
    let older = behind.iter().map(|peer| (*peer, MissingData::Writes));
    fewer.chain(older).collect()
}

/// The marks after a comparison. Later writes hide missing ones, so only a transfer clears
/// [`MissingData::Writes`]. The other marks also end when the replica's content is verified.
pub fn remember(known: &IncompleteCopies, found: &ComparedCopies) -> IncompleteCopies {
    let mut all = known.clone();
    all.retain(|peer, lack| *lack == MissingData::Writes || found.get(peer) != Some(&None));
    for (peer, lack) in found {
        if let Some(lack) = lack {
            let marked = all.entry(*peer).or_insert(*lack);
            *marked = (*marked).max(*lack);
        }
    }
    all
}
