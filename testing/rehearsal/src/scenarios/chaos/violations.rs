//! All violations of a run: each is printed when it is found, and counted by kind at the end.

use std::collections::BTreeMap;

use crate::timeline::{Kind, Timeline};
use crate::verdict::Failure;

/// Maximum number of violations printed per kind and fault.
const PRINTED: usize = 5;

#[derive(Debug, Default)]
pub(super) struct Violations {
    /// The violation messages, by invariant and then by fault number.
    found: BTreeMap<String, BTreeMap<usize, Vec<String>>>,
}

impl Violations {
    /// Records a violation and prints it.
    pub(super) fn report(&mut self, fault: usize, failure: Failure, timeline: &Timeline) {
        let text = format!("fault {fault}: {failure}");
        if self.record(fault, failure) <= PRINTED {
            timeline.push(Kind::Violation, &[], text);
        }
    }

    /// Records a violation, and returns how often the same invariant has been violated during this fault.
    pub(super) fn record(&mut self, fault: usize, failure: Failure) -> usize {
        let details = self
            .found
            .entry(failure.invariant)
            .or_default()
            .entry(fault)
            .or_default();
        details.push(failure.detail);
        details.len()
    }

    /// Fails if any invariant was violated. For each one, the error lists the count, the faults and the first example.
    pub(super) fn verdict(&self) -> Result<(), Failure> {
        let kinds = self.found.iter().map(|(invariant, by_fault)| {
            let details = by_fault.values().flatten();
            let faults: Vec<_> = by_fault.keys().collect();
            let first = details
                .clone()
                .flat_map(|detail| detail.lines())
                .find(|line| !line.is_empty());
            let (count, first) = (details.count(), first.unwrap_or_default());
            format!("\n  {count} × {invariant}, in faults {faults:?}; the first: {first}")
        });
        match self.found.is_empty() {
            true => Ok(()),
            false => Err(Failure::new(
                "no fault causes a violation",
                kinds.collect::<String>(),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_counts_every_kind_and_also_what_was_not_printed() {
        let (mut violations, timeline) = (Violations::default(), Timeline::new(true));
        assert_eq!(violations.verdict(), Ok(()));
        for point in 0..8 {
            violations.report(
                2,
                Failure::new("same", format!("point {point}\n  values")),
                &timeline,
            );
        }
        violations.report(3, Failure::new("same", "point 9"), &timeline);
        violations.report(3, Failure::new("alive", "t1"), &timeline);
        assert_eq!(timeline.events().len(), PRINTED + 2);
        assert_eq!(
            violations.verdict().unwrap_err().detail,
            "\n  1 × alive, in faults [3]; the first: t1\n  9 × same, in faults [2, 3]; the first: point 0"
        );
    }
}
