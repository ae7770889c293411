//! Tracks shards whose Active replicas have different clock ticks.
//!
//! One comparison proves nothing: a write may be in flight. A replica is behind if two comparisons in a row show the
//! same older tick ([`missing_writes::replicas_behind`]). The shard is then suspect, and counts as diverged if this persists. A
//! comparison with unknown clocks is inconclusive.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;

use crate::cluster::missing_writes::{self, WriteClockTicks};
use crate::ids::PeerId;
use crate::names::ShardRef;

/// The number of consecutive comparisons in which the same replicas must be behind to count as diverged.
pub const COMPARISONS_TO_CONFIRM: u32 = 3;

/// The replicas that have not seen the newest writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LaggingReplicas {
    behind: BTreeSet<PeerId>,
}

/// Whether a shard's replicas have all received the same writes, according to their Qdrant clock ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DivergenceState {
    /// No replica is behind.
    #[default]
    Equal,
    /// A replica was behind in a recent comparison.
    Suspect,
    /// The same replicas have been behind in several consecutive comparisons.
    Diverged,
}

/// A change in whether a shard's replicas have diverged.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
#[display("shard {shard}: {lagging_replicas}")]
pub struct DivergenceChange {
    pub shard: ShardRef,
    pub new_state: DivergenceState,
    /// Which of the shard's replicas are missing writes.
    pub lagging_replicas: LaggingReplicas,
}

/// The divergence state of every shard, kept from one comparison of replica clocks to the next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DivergenceTracker {
    shards: BTreeMap<ShardRef, ShardState>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ShardState {
    /// Each replica's clock ticks in the previous comparison; `None` if that comparison was interrupted.
    ticks: Option<BTreeMap<PeerId, WriteClockTicks>>,
    differing: LaggingReplicas,
    /// How many comparisons in a row found `differing`.
    streak: u32,
    new_state: DivergenceState,
}

impl DivergenceTracker {
    /// Records one comparison, and returns the shard's state if it changed. `ticks` is `None` unless every
    /// replica is Active and answered.
    pub fn record_comparison(
        &mut self,
        shard: &ShardRef,
        ticks: Option<BTreeMap<PeerId, WriteClockTicks>>,
    ) -> Option<DivergenceChange> {
        let state = self.shards.entry(shard.clone()).or_default();
        let before = std::mem::replace(&mut state.ticks, ticks);
        let Some((before, now)) = before.as_ref().zip(state.ticks.as_ref()) else {
            state.streak = 0;
            return None;
        };
        let behind = missing_writes::replicas_behind(before, now);
        state.streak = match (behind.is_empty(), behind == state.differing.behind) {
            (true, _) => 0,
            (false, true) => state.streak.saturating_add(1),
            (false, false) => 1,
        };
        state.differing = LaggingReplicas { behind };
        let new_state = match state.streak {
            0 => DivergenceState::Equal,
            COMPARISONS_TO_CONFIRM.. => DivergenceState::Diverged,
            // A shard stays diverged until a comparison finds its clocks equal.
            _ => state.new_state.max(DivergenceState::Suspect),
        };
        (std::mem::replace(&mut state.new_state, new_state) != new_state).then(|| {
            DivergenceChange {
                shard: shard.clone(),
                new_state,
                lagging_replicas: state.differing.clone(),
            }
        })
    }

    /// The replicas that the last comparison found to be missing writes. They are marked as incomplete at once, because
    /// the next write with the same clock hides the gap.
    pub fn replicas_behind(&self, shard: &ShardRef) -> Option<&BTreeSet<PeerId>> {
        let state = self.shards.get(shard)?;
        (state.streak > 0).then_some(&state.differing.behind)
    }

    /// Whether any suspected divergence still needs further comparisons.
    pub fn needs_more_comparisons(&self) -> bool {
        let mut shards = self.shards.values();
        shards.any(|state| (1..COMPARISONS_TO_CONFIRM).contains(&state.streak))
    }

    /// Discards the previous ticks of these shards, so that comparison starts over. Their state is unchanged.
    pub fn restart_comparison(&mut self, which: impl Fn(&ShardRef) -> bool) {
        for (_, state) in self.shards.iter_mut().filter(|(shard, _)| which(shard)) {
            state.ticks = None;
            state.streak = 0;
        }
    }

    /// Forgets deleted shards.
    pub fn retain_shards(&mut self, exists: impl Fn(&ShardRef) -> bool) {
        self.shards.retain(|shard, _| exists(shard));
    }

    /// The shards that are in the given divergence state, each with the replicas that are behind.
    pub fn shards_in_state(
        &self,
        verdict: DivergenceState,
    ) -> impl Iterator<Item = (&ShardRef, &LaggingReplicas)> {
        let of = move |(_, state): &(&ShardRef, &ShardState)| state.new_state == verdict;
        let all = self.shards.iter().filter(of);
        all.map(|(shard, state)| (shard, &state.differing))
    }
}

impl fmt::Display for LaggingReplicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.behind.is_empty() {
            return f.write_str("no replica is behind");
        }
        let behind = self.behind.iter();
        let behind = behind.map(|peer| format!("writes are missing on peer {peer}"));
        f.write_str(&behind.collect::<Vec<_>>().join(", "))
    }
}
