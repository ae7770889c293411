//! Finds copies of a shard that are all Active and differ, in their newest writes or in their number
//! of points.
//!
//! A difference counts only at rest: twice in a row every copy of the shard was asked, nothing had
//! changed and nothing was being moved. The first time it is a suspicion; the same difference at rest
//! again and again is a divergence. Whatever is unknown or in motion says nothing, neither for nor
//! against. Which of the copies lacks something is told by [`missing_writes`].
//!
//! Counting cheaply is approximate, so what differs cheaply is counted exactly before it is judged
//! ([`Divergence::worth_exact`]).

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::observed::Observed;
use crate::repair::missing_writes::{self, ComparedCopies, MissingData, Ticks};

/// So many times in a row the same difference must be seen at rest.
pub const LOOKS: u32 = 3;

/// How many points each copy holds.
pub type Counts = BTreeMap<PeerId, u64>;

/// What one look found of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ComparedShard {
    /// Every copy is Active, and nothing is transferred or resharded in the collection.
    pub still: bool,
    /// The cheap count of every copy that Qdrant lists.
    pub counts: BTreeMap<PeerId, Observed<u64>>,
    /// The exact count of every copy, where it was asked for.
    pub exact: Option<BTreeMap<PeerId, Observed<u64>>>,
    /// The newest tick of every writer on every copy; unknown when one of them is.
    pub ticks: Observed<BTreeMap<PeerId, Ticks>>,
}

/// How the copies of a shard differ.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// What each holds, where that was at rest.
    counts: Counts,
    /// Those that have not seen the newest writes.
    behind: BTreeSet<PeerId>,
}

/// What is thought of the copies of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DivergenceState {
    /// Nothing speaks against them.
    #[default]
    Equal,
    /// They differed at rest.
    Suspect,
    /// They differ at rest again and again.
    Diverged,
}

/// A verdict that is another one than before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The shard.
    pub shard: ShardRef,
    /// What is thought of it now.
    pub verdict: DivergenceState,
    /// What its copies hold.
    pub difference: Difference,
}

/// What is remembered of all shards between two looks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Divergence {
    shards: BTreeMap<ShardRef, Watched>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Watched {
    /// The cheap counts of the last look, while it says anything.
    last: Option<Counts>,
    /// The ticks of the last look, while they say anything.
    ticks: Option<BTreeMap<PeerId, Ticks>>,
    /// The difference at rest, and how often in a row it was seen.
    differing: Difference,
    looks: u32,
    verdict: DivergenceState,
    /// What the last look found, when it was judged.
    lacks: Option<ComparedCopies>,
}

impl Divergence {
    /// These cheap counts are at rest and differ: worth counting exactly.
    pub fn worth_exact(&self, shard: &ShardRef, counts: &BTreeMap<PeerId, Observed<u64>>) -> bool {
        let Some(now) = all_known(counts) else {
            return false;
        };
        let last = self
            .shards
            .get(shard)
            .and_then(|watched| watched.last.as_ref());
        last == Some(&now) && differ(&now)
    }

    /// Takes in one look at one shard; gives the verdict when it has changed.
    pub fn look(&mut self, shard: &ShardRef, seen: &ComparedShard) -> Option<Change> {
        let watched = self.shards.entry(shard.clone()).or_default();
        let compared = seen.still && seen.counts.len() > 1;
        let now = all_known(&seen.counts).filter(|_| compared);
        let at_rest = now.is_some() && watched.last == now;
        watched.last.clone_from(&now);
        let ticks = seen.ticks.known().filter(|_| compared).cloned();
        let behind = watched.ticks.as_ref().zip(ticks.as_ref());
        let behind = behind.map(|(before, now)| missing_writes::behind(before, now));
        let caught_up = ticks.as_ref().is_some_and(|ticks| !differ(ticks));
        watched.ticks = ticks;
        let counts = match (&seen.exact, now) {
            (Some(exact), Some(now)) => all_known(exact).filter(|exact| exact.len() == now.len()),
            (_, now) => now,
        };
        let counts = counts.filter(|_| at_rest);
        watched.lacks = None;
        if !watched.tells(counts.as_ref(), behind.as_ref()) {
            watched.looks = 0;
            return None;
        }
        let agree = caught_up && counts.as_ref().is_some_and(|counts| !differ(counts));
        let counts = counts.unwrap_or_default();
        let lacks = missing_writes::lacking(behind.as_ref(), &counts, seen.counts.len());
        let verdict = watched.judge(Difference {
            counts,
            behind: behind.unwrap_or_default(),
        });
        let sure = watched.looks >= LOOKS;
        let known = |lack| match lack {
            // An estimate proves nothing.
            MissingData::Points if seen.exact.is_none() => MissingData::Unclear,
            // Seen at two looks already, and the writer's next write would hide it for good.
            MissingData::Writes => MissingData::Writes,
            lack if sure => lack,
            _ => MissingData::Unclear,
        };
        let lacks = lacks
            .into_iter()
            .map(|(peer, lack)| (peer, Some(known(lack))));
        let same = seen.counts.keys().filter(|_| agree);
        watched.lacks = Some(same.map(|peer| (*peer, None)).chain(lacks).collect());
        if verdict == watched.verdict {
            return None;
        }
        watched.verdict = verdict;
        Some(Change {
            shard: shard.clone(),
            verdict,
            difference: watched.differing.clone(),
        })
    }

    /// What the last look found of the copies of this shard; `None` when it told nothing.
    pub fn lacks(&self, shard: &ShardRef) -> Option<&ComparedCopies> {
        self.shards.get(shard)?.lacks.as_ref()
    }

    /// Something is suspected, and the next looks decide.
    pub fn is_undecided(&self) -> bool {
        let mut shards = self.shards.values();
        shards.any(|watched| (1..LOOKS).contains(&watched.looks))
    }

    /// These could not be looked at, or something is being healed: the next look is a first one
    /// again. What was found stays found.
    pub fn interrupted(&mut self, which: impl Fn(&ShardRef) -> bool) {
        for (_, watched) in self.shards.iter_mut().filter(|(shard, _)| which(shard)) {
            watched.last = None;
            watched.ticks = None;
            watched.looks = 0;
        }
    }

    /// Forgets the shards that are no more.
    pub fn keep(&mut self, exists: impl Fn(&ShardRef) -> bool) {
        self.shards.retain(|shard, _| exists(shard));
    }

    /// The shards of this verdict, and how their copies differed when it was last judged.
    pub fn of(&self, verdict: DivergenceState) -> impl Iterator<Item = (&ShardRef, &Difference)> {
        let of = move |(_, watched): &(&ShardRef, &Watched)| watched.verdict == verdict;
        let all = self.shards.iter().filter(of);
        all.map(|(shard, watched)| (shard, &watched.differing))
    }
}

impl Watched {
    /// Whether this look says anything: a difference always does; that there is none only says what could
    /// have shown the one that was found.
    fn tells(&self, counts: Option<&Counts>, behind: Option<&BTreeSet<PeerId>>) -> bool {
        let found = &self.differing;
        let over = match (differ(&found.counts), found.behind.is_empty()) {
            (true, false) => counts.is_some() && behind.is_some(),
            (false, false) => behind.is_some(),
            (_, true) => counts.is_some(),
        };
        over || counts.is_some_and(differ) || behind.is_some_and(|behind| !behind.is_empty())
    }

    fn judge(&mut self, now: Difference) -> DivergenceState {
        let differs = differ(&now.counts) || !now.behind.is_empty();
        // While there are writes the numbers change, and the same copies are behind.
        let same = match now.behind.is_empty() {
            true => self.differing == now,
            false => self.differing.behind == now.behind,
        };
        self.looks = match (differs, same) {
            (false, _) => 0,
            (true, true) => self.looks.saturating_add(1),
            (true, false) => 1,
        };
        self.differing = now;
        match self.looks {
            0 => DivergenceState::Equal,
            LOOKS.. => DivergenceState::Diverged,
            // What was found stays found until they are seen equal.
            _ => self.verdict.max(DivergenceState::Suspect),
        }
    }
}

fn all_known(counts: &BTreeMap<PeerId, Observed<u64>>) -> Option<Counts> {
    let known = |(peer, count): (&PeerId, &Observed<u64>)| Some((*peer, *count.known()?));
    counts.iter().map(known).collect()
}

fn differ<What: Ord>(all: &BTreeMap<PeerId, What>) -> bool {
    let distinct: BTreeSet<&What> = all.values().collect();
    distinct.len() > 1
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard {}: {}", self.shard, self.difference)
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.counts.iter();
        let counts = counts.map(|(peer, count)| format!("{count} on peer {peer}"));
        let behind = self.behind.iter();
        let behind = behind.map(|peer| format!("writes are missing on peer {peer}"));
        f.write_str(&counts.chain(behind).collect::<Vec<_>>().join(", "))
    }
}
