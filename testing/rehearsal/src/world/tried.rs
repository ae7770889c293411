//! Results aggregated by kind of fault.

use std::time::Duration;

use serde::Serialize;

use super::points::ledger::{Difference, Wrong};

/// The combined results of all faults of one kind.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Tried {
    /// Number of faults injected.
    pub faults: usize,
    /// Writes acknowledged during the faults and their repair.
    pub acknowledged: u64,
    /// The number of acknowledged points that are missing from at least one replica.
    pub lost: usize,
    /// The number of points that are outdated on at least one replica.
    pub stale: usize,
    /// The number of deleted points that still exist on at least one replica.
    pub resurrected: usize,
    /// The number of points for which at least one replica has a version that was never written.
    pub foreign: usize,
    /// The longest time from the end of a fault until everything was repaired, in seconds.
    pub healed_s: f64,
    /// The longest time without any successful write, in seconds.
    pub gap_s: f64,
}

impl Tried {
    /// Adds the results of one injected fault to the totals.
    pub(crate) fn add(
        &mut self,
        acknowledged: u64,
        repaired: f64,
        gap: Duration,
        wrong: &Difference,
    ) {
        self.faults += 1;
        self.acknowledged += acknowledged;
        self.lost += wrong.count(Wrong::Lost);
        self.stale += wrong.count(Wrong::Stale);
        self.resurrected += wrong.count(Wrong::Resurrected);
        self.foreign += wrong.count(Wrong::Foreign);
        self.healed_s = self.healed_s.max(repaired);
        self.gap_s = self.gap_s.max(gap.as_secs_f64());
    }
}

impl std::fmt::Display for Tried {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} faults, {} acknowledged, {} lost, {} stale, {} resurrected, {} foreign; longest repair \
             {:.1} s, longest write outage {:.1} s",
            self.faults,
            self.acknowledged,
            self.lost,
            self.stale,
            self.resurrected,
            self.foreign,
            self.healed_s,
            self.gap_s
        )
    }
}
