//! Counts how damage and interrupted writes ended, so that a run shows which outcomes it exercised.

use std::collections::BTreeMap;

use super::causes::Cause;
use super::checks::Findings;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Repaired,
    Tie,
    /// The fault caused a violation, so its damage counts as neither repaired nor tied.
    Violation,
    InterruptedTie,
}

const NAMES: [(Outcome, &str); 4] = [
    (Outcome::Repaired, "damage repaired"),
    (Outcome::Tie, "damage reported as a tie"),
    (Outcome::Violation, "damage with a violation"),
    (
        Outcome::InterruptedTie,
        "interrupted writes reported as a tie",
    ),
];

/// The number of faults and of points with each outcome.
#[derive(Debug, Default)]
pub(super) struct Outcomes(BTreeMap<Outcome, (usize, usize)>);

impl Outcomes {
    /// Adds the outcomes of one fault that damaged this many points.
    pub(super) fn add(&mut self, damaged: usize, findings: &Findings) {
        let tied = |cause| findings.ties.iter().filter(|tie| **tie == cause).count();
        if findings.failures.is_empty() {
            self.count(Outcome::Repaired, damaged - tied(Cause::Damage));
            self.count(Outcome::Tie, tied(Cause::Damage));
        } else {
            self.count(Outcome::Violation, damaged);
        }
        self.count(Outcome::InterruptedTie, tied(Cause::InterruptedWrite));
    }

    fn count(&mut self, outcome: Outcome, points: usize) {
        let totals = self.0.entry(outcome).or_default();
        *totals = (totals.0 + usize::from(points > 0), totals.1 + points);
    }
}

impl std::fmt::Display for Outcomes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let parts = NAMES.map(|(outcome, name)| {
            let (faults, points) = self.0.get(&outcome).copied().unwrap_or_default();
            format!("{name}: {faults} faults, {points} points")
        });
        f.write_str(&parts.join("; "))
    }
}
