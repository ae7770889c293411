//! The report of a run: console summary, verdict line and JSON file.

pub(crate) mod figures;

use serde::Serialize;

use crate::cli::Args;
use crate::run::{CaseReport, Outcome, summary};
use crate::world::Plan;

use self::figures::Spread;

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

/// Returns `verdict: pass`, `verdict: fail: …`, or `verdict: skipped: …` if no case could run.
fn verdict(cases: &[CaseReport]) -> String {
    for case in cases {
        if let Outcome::Fail(failures) = &case.outcome {
            let first = failures
                .first()
                .map_or("unknown".into(), ToString::to_string);
            return format!(
                "verdict: fail: {first} (in {} #{})",
                case.name, case.repetition
            );
        }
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
