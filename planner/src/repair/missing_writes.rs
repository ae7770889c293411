//! Finds copies of a shard that lack writes which others have.
//!
//! Qdrant numbers the writes of each writer, and each copy remembers the newest number that it has seen: a
//! *tick* (its recovery point; lib/collection/src/shards/local_shard/clock_map.rs). A copy with an older
//! tick lacks writes. That it is so cannot be harmless:
//! * A copy that is made has the ticks of its source, whichever way it is made (local_shard/snapshot.rs,
//!   transfer/stream_records.rs: the cutoff).
//! * After a restart the log is read again, and the ticks with it. Tick 0 is refused, and never remembered.
//! * A write that a holder did not take makes its copy Dead, or was not acknowledged.
//!
//! Equal ticks prove nothing: the next write of the same writer hides the ones before it. So the number of
//! points counts as well, where most copies agree on it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::PeerId;

/// The newest tick of each clock; a writer has several.
pub type Ticks = BTreeMap<(PeerId, u32), u64>;

/// What a copy lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MissingData {
    /// It differs from most, and nobody can say which is right.
    Unclear,
    /// Points that most copies have, and no writes as far as ticks tell.
    Points,
    /// Writes that others have.
    Writes,
}

/// The copies that lack something.
pub type IncompleteCopies = BTreeMap<PeerId, MissingData>;

/// What one look found of the copies of a shard: what some of them lack, or nothing for all of them, when
/// they were at rest and are the same. Where it told neither it is empty.
pub type ComparedCopies = BTreeMap<PeerId, Option<MissingData>>;

impl MissingData {
    /// It is known well enough to make the copy anew.
    pub fn is_proven(self) -> bool {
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

/// What each copy lacks. `behind` is unknown where not all ticks are; `counts` are the points of all copies
/// at rest, and none where there was no rest. Where each copy lacks something that another has, none is
/// named: there is no complete one to set against them.
pub fn lacking(
    behind: Option<&BTreeSet<PeerId>>,
    counts: &BTreeMap<PeerId, u64>,
    copies: usize,
) -> IncompleteCopies {
    let holders = |count: u64| counts.values().filter(|other| **other == count).count();
    let most = (counts.values().copied()).find(|count| holders(*count) * 2 > copies);
    if let Some(behind) = behind.filter(|behind| !behind.is_empty()) {
        if behind.len() >= copies {
            return IncompleteCopies::new();
        }
        // The newest tick may be of a write that only this copy took, beside a hole of its own.
        let fewer = counts.iter().filter(|(_, count)| Some(**count) < most);
        let fewer = fewer.map(|(peer, _)| (*peer, MissingData::Unclear));
        let older = behind.iter().map(|peer| (*peer, MissingData::Writes));
        return fewer.chain(older).collect();
    }
    let Some(most) = most else {
        return IncompleteCopies::new();
    };
    let odd = counts.iter().filter(|(_, count)| **count != most);
    odd.map(|(peer, count)| match behind.is_some() && *count < most {
        true => (*peer, MissingData::Points),
        false => (*peer, MissingData::Unclear),
    })
    .collect()
}

/// What is known after a look that found this. Missing writes do not come back by themselves, and later
/// ones hide that they are missing: only a new copy ends that. Missing points are believed until a look finds
/// all copies the same, and so is a doubt about a copy that others would be made from.
pub fn remember(known: &IncompleteCopies, found: &ComparedCopies) -> IncompleteCopies {
    let remakes = found.values().flatten().any(|lack| lack.is_proven());
    let stays = |peer, lack| match lack {
        MissingData::Writes => true,
        _ if found.get(peer) == Some(&None) => false,
        MissingData::Points => true,
        MissingData::Unclear => remakes,
    };
    let mut all: IncompleteCopies = (known.iter())
        .filter(|(peer, lack)| stays(*peer, **lack))
        .map(|(peer, lack)| (*peer, *lack))
        .collect();
    for (peer, lack) in found
        .iter()
        .filter_map(|(peer, lack)| Some((*peer, (*lack)?)))
    {
        let before = known.get(&peer).copied().unwrap_or(lack);
        all.insert(peer, before.max(lack));
    }
    all
}
