//! What came of the faults of one kind.
//! Owns: those figures. Must not: make faults.

use std::time::Duration;

use serde::Serialize;

use super::points::ledger::{Difference, Wrong};

/// All faults of one kind together.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Tried {
    /// How many there were.
    pub faults: usize,
    /// Acknowledged writes while they lasted and were repaired.
    pub acknowledged: u64,
    /// Points that were acknowledged and are not on every copy.
    pub lost: usize,
    /// … that a copy has as they were before they were overwritten.
    pub stale: usize,
    /// … that were deleted and that a copy has.
    pub resurrected: usize,
    /// … that a copy has as nobody ever wrote them.
    pub foreign: usize,
    /// The longest time from the end of a fault until everything was repaired, in seconds.
    pub healed_s: f64,
    /// The longest time without any successful write, in seconds.
    pub gap_s: f64,
}

impl Tried {
    /// Adds one fault.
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
            "{} faults, {} acknowledged, {} lost, {} stale, {} resurrected, {} foreign; repaired after \
             {:.1} s at the latest, {:.1} s the longest gap without a write",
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
