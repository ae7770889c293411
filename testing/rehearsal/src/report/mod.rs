//! The report of a run: console summary, verdict line and JSON file.

pub(crate) mod figures;

use serde::Serialize;

use crate::cli::Args;
use crate::run::{CaseReport, Outcome, summary};
use crate::verdict::Failure;
use crate::world::Plan;

use self::figures::Spread;

/// The exit code of a run whose only failures are missed deadlines: `EX_TEMPFAIL`. A tier retries no other.
pub(crate) const MISSED_DEADLINE: u8 = 75;

/// The report, as `--json` writes it.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Report {
    /// Version of the JSON format.
    pub format: u32,
    /// The scenario named on the command line.
    pub scenario: String,
    /// Label of the Qdrant build under test.
    pub qdrant: String,
    pub tasks: u16,
    pub zones: u8,
    /// Seed of the first repetition.
    pub seed: u64,
    /// The last line of the console output.
    pub verdict: String,
    /// Seconds from the first launch until all tasks are voters, over all cases that reached that state.
    pub all_voters_s: Option<Spread>,
    /// Seconds from the first launch until all tasks are ready.
    pub all_ready_s: Option<Spread>,
    /// Seconds from the launch of a replacement task until it is a voter.
    pub replacement_voter_s: Option<Spread>,
    pub cases: Vec<CaseReport>,
}

impl Report {
    pub(crate) fn new(args: &Args, plan: &Plan, cases: Vec<CaseReport>) -> Self {
        let all = |pick: fn(&CaseReport) -> Option<f64>| {
            Spread::of(cases.iter().filter_map(pick).collect())
        };
        let replaced = cases.iter().flat_map(|case| &case.figures.replacements);
        Self {
            format: 1,
            scenario: args.scenario.clone(),
            qdrant: plan.qdrant.label.clone(),
            tasks: args.tasks,
            zones: args.zones,
            seed: args.seed,
            verdict: verdict(&cases),
            all_voters_s: all(|case| case.figures.all_voters_s),
            all_ready_s: all(|case| case.figures.all_ready_s),
            replacement_voter_s: Spread::of(replaced.map(|each| each.voter_s).collect()),
            cases,
        }
    }

    /// Prints the timings, preceded by one line per case unless cases were repeated.
    pub(crate) fn print(&self) {
        println!();
        if self.cases.iter().all(|case| case.repetition == 1) {
            for case in &self.cases {
                println!("{}", summary(case));
            }
        }
        for (name, spread) in [
            ("first launch → all voters", self.all_voters_s),
            ("first launch → all ready", self.all_ready_s),
            ("replacement launched → voter", self.replacement_voter_s),
        ] {
            if let Some(spread) = spread {
                println!("{name:<30} {spread}");
            }
        }
    }
}

/// The first violation of any case, or else the first failure.
fn worst_failure(cases: &[CaseReport]) -> Option<(&CaseReport, &Failure)> {
    let failures = cases.iter().flat_map(|case| {
        let failures = match &case.outcome {
            Outcome::Fail(failures) => failures.as_slice(),
            Outcome::Pass | Outcome::Skipped(_) => &[],
        };
        failures.iter().map(move |failure| (case, failure))
    });
    failures.min_by_key(|(_, failure)| !failure.is_violation())
}

/// Returns 0 if no case failed, 1 if any had a violation, and otherwise [`MISSED_DEADLINE`].
pub(crate) fn exit_code(cases: &[CaseReport]) -> u8 {
    match worst_failure(cases) {
        None => 0,
        Some((_, failure)) if failure.is_violation() => 1,
        Some(_) => MISSED_DEADLINE,
    }
}

/// Returns `verdict: pass`, `verdict: fail: …`, or `verdict: skipped: …` if no case could run.
fn verdict(cases: &[CaseReport]) -> String {
    if let Some((case, failure)) = worst_failure(cases) {
        return format!(
            "verdict: fail: {failure} (in {} #{})",
            case.name, case.repetition
        );
    }
    let skipped = cases.iter().find_map(|case| match &case.outcome {
        Outcome::Skipped(why) => Some(why),
        _ => None,
    });
    match skipped {
        Some(why) if cases.iter().all(|case| case.outcome != Outcome::Pass) => {
            format!("verdict: skipped: {why}")
        }
        _ => "verdict: pass".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn case(outcome: Outcome) -> CaseReport {
        CaseReport {
            name: "case".into(),
            about: String::new(),
            repetition: 1,
            size: 3,
            outcome,
            figures: Default::default(),
            story: Default::default(),
            events: Vec::new(),
            excused: Default::default(),
        }
    }

    fn failed(failures: &[&Failure]) -> CaseReport {
        case(Outcome::Fail(failures.iter().copied().cloned().collect()))
    }

    #[test]
    fn only_a_run_without_any_violation_may_be_retried() {
        let late = Failure::late("the cluster stabilizes in time", "45 s");
        let lost = Failure::new("no acknowledged point is lost", "point 7");
        let (pass, skipped) = (case(Outcome::Pass), case(Outcome::Skipped("why".into())));
        assert_eq!(exit_code(&[pass.clone(), skipped]), 0);
        assert_eq!(exit_code(&[pass, failed(&[&late])]), MISSED_DEADLINE);
        let missed = Failure::missed("the claim");
        assert_eq!(exit_code(&[failed(&[&missed])]), MISSED_DEADLINE);
        for cases in [
            vec![failed(&[&lost])],
            vec![failed(&[&late, &lost])],
            vec![failed(&[&late]), failed(&[&lost])],
        ] {
            assert_eq!(exit_code(&cases), 1);
            assert!(verdict(&cases).contains("point 7"));
        }
    }
}
