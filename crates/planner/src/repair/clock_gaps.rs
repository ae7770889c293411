//! Tells a write that is still in flight from one that some replicas will never receive.
//!
//! A write that is interrupted, or retried under another clock, leaves one clock with different ticks on the replicas.
//! If its writer is gone, that gap never closes, so the content comparison must not wait for it.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::missing_writes::WriteClockTicks;
use crate::ids::PeerId;

/// How long a gap must be unchanged to count as permanent. Qdrant deactivates a replica that is unresponsive for two
/// seconds (patch `silent-holders`). If the write arrives later after all, the next read of its points finds it.
pub const GAP_PERMANENT_AFTER: Duration = Duration::from_secs(3);

type Clock = (PeerId, u32);

/// The clocks of one shard whose ticks differ between its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteClockGaps {
    gaps: BTreeMap<Clock, Gap>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Gap {
    ticks: BTreeMap<PeerId, u64>,
    /// For how long the ticks have been the same in every read.
    unchanged: Duration,
}

impl Gap {
    fn newest(&self) -> u64 {
        self.ticks.values().copied().max().unwrap_or(0)
    }

    fn replicas_behind(&self) -> BTreeSet<PeerId> {
        let older = self.ticks.iter().filter(|(_, tick)| **tick < self.newest());
        older.map(|(peer, _)| *peer).collect()
    }
}

impl WriteClockGaps {
    /// Records a read of every replica's ticks, `step` after the previous one.
    pub fn observe(&mut self, read: &BTreeMap<PeerId, WriteClockTicks>, step: Duration) {
        let clocks: BTreeSet<_> = read.values().flat_map(BTreeMap::keys).collect();
        let gaps = clocks.into_iter().map(|clock| {
            let tick = |all: &WriteClockTicks| all.get(clock).copied().unwrap_or(0);
            let ticks = read.iter().map(|(peer, all)| (*peer, tick(all))).collect();
            let same = self.gaps.get(clock).filter(|gap| gap.ticks == ticks);
            let unchanged = same.map_or(Duration::ZERO, |gap| gap.unchanged + step);
            (*clock, Gap { ticks, unchanged })
        });
        self.gaps = gaps
            .filter(|(_, gap)| !gap.replicas_behind().is_empty())
            .collect();
    }

    /// Whether, in the latest read, every replica has received all writes that any replica had in `before`, except
    /// those that it will never receive.
    pub fn all_replicas_caught_up(&self, before: &BTreeMap<PeerId, WriteClockTicks>) -> bool {
        before.values().flatten().all(|(clock, tick)| {
            self.gaps.get(clock).is_none_or(|gap| {
                gap.unchanged >= GAP_PERMANENT_AFTER || gap.ticks.values().all(|now| now >= tick)
            })
        })
    }

    /// The ticks that close the gaps which are unchanged since `earlier`, for each replica that needs some. `None` if
    /// one of those gaps is not permanent yet.
    pub fn ticks_to_close_gaps(&self, earlier: &Self) -> Option<BTreeMap<PeerId, WriteClockTicks>> {
        let mut all = BTreeMap::<_, WriteClockTicks>::new();
        for (clock, gap) in &self.gaps {
            if (earlier.gaps.get(clock)).is_none_or(|old| old.ticks != gap.ticks) {
                continue;
            }
            if gap.unchanged < GAP_PERMANENT_AFTER {
                return None;
            }
            for peer in gap.replicas_behind() {
                all.entry(peer).or_default().insert(*clock, gap.newest());
            }
        }
        Some(all)
    }
}
