//! `bench-many`: with many small collections, measures a scale-out, the replacement of a killed task and a rolling
//! update, against a scripted baseline.
//!
//! Creating the collections takes longer than a measurement, so all runs share one cluster. A scale-out cannot be
//! repeated on it: `bench-many` measures one, and `bench-many/grow` creates a cluster for each run.

use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};

use super::Pair;
use super::managed::Managed;
use super::manual::Manual;
use super::placement::Collections;
use crate::ecs::process;
use crate::world::Plan;

/// The numbers of concurrent transfers that the baseline tries, the usual winner first.
const AT_ONCE: [usize; 3] = [64, 32, 16];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Measure {
    Grow,
    Replace,
    Drain,
}

const TITLES: [(Measure, &str); 3] = [
    (
        Measure::Grow,
        "scale-out to twice the tasks, until the replicas are even",
    ),
    (
        Measure::Replace,
        "a killed task's replicas rebuilt, excluding failure detection",
    ),
    (Measure::Drain, "one task replaced in a rolling update"),
];

/// The result of one run; `at_once` is the baseline's number of concurrent transfers.
#[derive(Clone, Copy, Debug)]
struct Run {
    measure: Measure,
    at_once: usize,
    seconds: f64,
}

/// Runs the measure that `case` names, or all of them, and prints the results.
///
/// # Errors
/// When one of the runs fails.
pub(crate) async fn main(plan: &Plan, case: &str, tasks: usize, runs: usize) -> Result<ExitCode> {
    let repeated = |measure| vec![measure; runs];
    // Each list runs on one cluster. A drain comes last, because it leaves a rolling update unfinished.
    let clusters = match case {
        "" => vec![
            [
                vec![Measure::Grow],
                repeated(Measure::Replace),
                repeated(Measure::Drain),
            ]
            .concat(),
        ],
        "/grow" => vec![vec![Measure::Grow]; runs],
        "/replace" => vec![repeated(Measure::Replace)],
        "/drain" => vec![repeated(Measure::Drain)],
        _ => bail!("`bench-many` has the cases `grow`, `replace` and `drain`"),
    };
    let grows = clusters.iter().flatten().any(|it| *it == Measure::Grow);
    let initial = if grows { tasks / 2 } else { tasks };
    ensure!(
        !grows || tasks.is_multiple_of(2),
        "a scale-out doubles the tasks, so `--tasks` must be even"
    );
    let collections = Collections::tiny(plan.times.unwrap_or(300))?;
    let (mut ours, mut raw) = (Vec::new(), Vec::new());
    for measures in &clusters {
        let managed = Managed::start(plan, (initial, tasks), &collections, &[]).await?;
        for &measure in measures {
            ours.push((measure, run_managed(&managed, measure, tasks).await?));
        }
        managed.end().await?;
        let mut manual = Manual::start(plan, initial, &collections).await?;
        for &measure in measures {
            raw.push(run_manual(&mut manual, measure, at_once(&raw, measure)).await?);
        }
        manual.end().await?;
    }
    for (measure, title) in TITLES {
        if let Some(best) = fastest(&raw, measure) {
            let ours = ours.iter().filter(|(of, _)| *of == measure);
            let ours = ours.map(|(_, seconds)| *seconds).collect();
            let raw = raw
                .iter()
                .filter(|run| run.measure == measure && run.at_once == best);
            let raw: Vec<_> = raw.map(|run| run.seconds).collect();
            let title = format!(
                "{title} (raw: {} runs with {best} transfers at a time)",
                raw.len()
            );
            Pair::of(ours, raw).print(&title);
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn run_managed(managed: &Managed<'_>, measure: Measure, tasks: usize) -> Result<f64> {
    let controller = managed.leader().await?.process();
    let pid = controller.context("the controller has no process")?.pid;
    let before = process::cpu_seconds(pid);
    let seconds = match measure {
        Measure::Grow => managed.grow(tasks).await?,
        Measure::Replace => managed.replace().await?,
        Measure::Drain => managed.roll().await?,
    };
    let used = match (before, process::cpu_seconds(pid), process::peak_kib(pid)) {
        (Some(before), Some(after), Some(peak)) => {
            format!(
                "used {:.1} s of CPU, and {} MiB at most",
                after - before,
                peak / 1024
            )
        }
        _ => "was replaced".to_owned(),
    };
    println!("ours, {measure:?}: {seconds:.1} s; the controller {used}");
    Ok(seconds)
}

async fn run_manual(manual: &mut Manual<'_>, measure: Measure, at_once: usize) -> Result<Run> {
    let seconds = match measure {
        Measure::Grow => manual.grow(at_once).await?,
        Measure::Replace => manual.replace(at_once).await?,
        Measure::Drain => manual.roll(at_once).await?,
    };
    println!("raw, {measure:?}, {at_once} at a time: {seconds:.1} s");
    Ok(Run {
        measure,
        at_once,
        seconds,
    })
}

/// The concurrency for the baseline's next run: each of [`AT_ONCE`] once, and then the fastest.
fn at_once(runs: &[Run], measure: Measure) -> usize {
    let done = runs.iter().filter(|run| run.measure == measure).count();
    let untried = AT_ONCE.get(done).copied();
    untried.or(fastest(runs, measure)).unwrap_or(AT_ONCE[0])
}

/// The concurrency of the baseline's fastest run.
fn fastest(runs: &[Run], measure: Measure) -> Option<usize> {
    let runs = runs.iter().filter(|run| run.measure == measure);
    let best = runs.min_by(|one, other| one.seconds.total_cmp(&other.seconds));
    best.map(|run| run.at_once)
}
