//! Runs a whole tier of `docs/development/testing.md`: its cases and its other checks, side by side.
//!
//! Each job is a process with a log of its own, so that a broken one hides no other. Its result is saved as soon as it
//! ends, which lets a stopped run be resumed.

mod jobs;
mod programs;
mod results;
mod schedule;

use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use self::programs::Programs;
use self::results::{JobResult, Results};
use crate::cli::Args;
use crate::scenario::Tier;
use crate::tools::{self, ROOT};
use crate::world::Plan;

/// How much of a failed job's log is printed. That comes last, because a CI system may keep nothing but the end of the
/// output.
const TAIL_LINES: usize = 30;

/// Runs the tier and prints its table. Fails if a job has failed.
pub(crate) fn run(tier: Tier, args: &Args, plan: &Plan) -> Result<ExitCode> {
    let began = Instant::now();
    let target = tools::target()?;
    let folder = target.join("tiers").join(tier.number());
    if tier == Tier::Full {
        programs::build_optimised()?;
    }
    let programs = Programs::copy(&plan.entrypoint, &target.join("debug"), &folder.join("bin"))?;
    let mut jobs = jobs::of_tier(tier, plan, &programs, &target);
    if !args.only.is_empty() {
        jobs = jobs::matching(jobs, &args.only);
        ensure!(!jobs.is_empty(), "no job's name contains {:?}", args.only);
    }
    let names: Vec<_> = jobs.iter().map(|job| job.name.clone()).collect();
    let results = Results::open(folder, &plan.qdrant.label, plan.seed, commit())?;
    if args.resume {
        jobs.retain(|job| !results.has_passed(&job.name));
    }
    println!(
        "tier {}: {} jobs; their logs are in {}",
        tier.number(),
        jobs.len(),
        results.folder().display()
    );
    let cores = std::thread::available_parallelism().context("count the cores")?;
    schedule::run(jobs, cores.get(), &results, |name, result| {
        println!("[{:>5} s] {}", began.elapsed().as_secs(), result.row(name));
    })?;
    let all = names
        .iter()
        .map(|name| Ok((name.as_str(), results.get(name)?)));
    let all: Vec<(&str, JobResult)> = all.collect::<Result<_>>()?;
    println!("\n{}", results::table(&all));
    for (name, _) in all.iter().filter(|(_, result)| !result.is_success()) {
        println!("\n{name} ended with:\n{}", tail(&results.log(name))?);
    }
    let is_green = all.iter().all(|(_, it)| it.is_success());
    Ok(ExitCode::from(u8::from(!is_green)))
}

fn tail(log: &Path) -> Result<String> {
    let text = results::read_log(log)?;
    let lines: Vec<_> = text.lines().collect();
    let (_, last) = lines.split_at(lines.len().saturating_sub(TAIL_LINES));
    Ok(last.join("\n"))
}

/// The commit under test, which a resumed run shows beside each result.
fn commit() -> String {
    let mut git = Command::new("git");
    git.args(["describe", "--always", "--dirty", "--exclude=*"]);
    match git.current_dir(ROOT).output() {
        Ok(output) if output.status.success() => {
            String::from_utf8_lossy(&output.stdout).trim().to_owned()
        }
        _ => "no commit".to_owned(),
    }
}
