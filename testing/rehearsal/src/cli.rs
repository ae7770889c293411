//! The command line of `cargo rehearse`. The verdict is the last line of its output.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Parser;

use crate::bench;
use crate::ecs::process;
use crate::report;
use crate::run;
use crate::scenario::{Scenario, Tier};
use crate::scenarios::ALL;
use crate::template::Template;
use crate::tiers;
use crate::tools::{self, Qdrant};
use crate::world::Plan;

/// Simulates ECS locally: runs real entrypoints and Qdrants on loopback addresses, injects faults and prints a verdict.
#[derive(Debug, Parser)]
#[command(name = "rehearse", version)]
pub(crate) struct Args {
    /// Scenario, `scenario/case`, `all`, or `bench-restore`, `bench-large`, `bench-small`, `bench-many[/grow|/replace|/drain]`, `bench-rollout`, `bench-ordering`, `bench-snapshot`, `bench-log` (figures)
    #[arg(default_value = "first-light")]
    pub scenario: String,
    /// List the scenarios
    #[arg(long)]
    pub list: bool,
    /// Run a whole tier: 2 is the gate without its lints, 3 is everything
    #[arg(long, conflicts_with_all = ["scenario", "template", "env", "repeat", "tasks", "json", "keep"])]
    pub tier: Option<Tier>,
    /// Keep what has passed in earlier runs of the tier
    #[arg(long, requires = "tier")]
    pub resume: bool,
    /// Run only the tier's jobs whose name contains this text; may be repeated
    #[arg(long, value_name = "TEXT", requires = "tier")]
    pub only: Vec<String>,
    /// Cluster size
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u16).range(1..=60))]
    pub tasks: u16,
    /// Run the service as this CloudFormation template defines it
    #[arg(long, value_name = "FILE", conflicts_with = "tasks")]
    pub template: Option<PathBuf>,
    /// Only print the template's container definition, as JSON
    #[arg(long, requires = "template")]
    pub container: bool,
    /// Override a parameter of the template
    #[arg(long = "parameter", value_name = "NAME=VALUE", requires = "template", value_parser = parameter)]
    pub parameters: Vec<(String, String)>,
    /// Set an environment variable on every task, overriding the scenario
    #[arg(long = "env", value_name = "NAME=VALUE", value_parser = parameter)]
    pub env: Vec<(String, String)>,
    /// Number of zones
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=6))]
    pub zones: u8,
    /// Seed of task ids and delays
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Number of repetitions; each one uses the next seed
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub repeat: u16,
    /// How many tasks `kill-any` kills [default: 3] and `thousand` replaces [default: 12]; how many
    /// collections `random-collections` has [default: 20], `bench-many` [default: 300] and `bench-small` [default: 100];
    /// how many days `recoveries/daily-keys` lasts [default: 12]; how many minutes of writes `bench-log` adds [default: 0];
    /// how many `histories` are played [default: 1]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=3000))]
    pub times: Option<u16>,
    /// Number of faults that `chaos` injects
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub faults: u16,
    /// Restrict `chaos` to faults whose name contains this text: `Damage`, `Deploy`, `Frozen`, `Leader`; likewise
    /// the saved `histories`
    #[arg(long = "fault", value_name = "TEXT")]
    pub fault_filter: Option<String>,
    /// Run `chaos` for this long instead of for a number of faults: `90s`, `10m`, `2h`; the length of a window
    /// at rest in `bench-rollout`; how long `histories` shrinks a failure
    #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
    pub lasting: Option<Duration>,
    /// Write requests a second, instead of the scenario's own rate; searches a second in `bench-rollout`
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub rate: Option<u32>,
    /// Qdrant binary, or `standin` [default: $QDRANT_BIN, else standin]
    #[arg(long, value_name = "PATH|standin")]
    pub qdrant: Option<String>,
    /// Entrypoint binary [default: built by cargo]
    #[arg(long, value_name = "PATH")]
    pub entrypoint: Option<PathBuf>,
    /// Build the entrypoint in the release profile, for benchmarks
    #[arg(long)]
    pub release: bool,
    /// Write the scenarios' report to this file
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Print verdicts only
    #[arg(long)]
    pub quiet: bool,
    /// Keep disks and logs
    #[arg(long)]
    pub keep: bool,
    /// Create the store in this directory, for example on another device than the disks
    #[arg(long, value_name = "DIR")]
    pub store_in: Option<PathBuf>,
    /// Points of `bench-restore`, `bench-snapshot`, `bench-rollout` and `bench-large`
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub points: u64,
    /// Vector dimensions of those points
    #[arg(long, default_value_t = 768, value_parser = clap::value_parser!(u16).range(1..=4096))]
    pub dim: u16,
    /// Bytes of payload in each point of `bench-snapshot`
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=10_000_000))]
    pub payload: u32,
    /// Runs of a benchmark, each with its baseline
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub runs: u16,
}

/// Runs this binary in one of three roles, so that a fresh clone needs nothing else: the test runner, the wrapper that
/// makes a child process die with the runner, or the stand-in Qdrant.
///
/// This function is neither async nor generic, so that the binary does not compile the scenarios a second time.
pub fn main() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    let called = args
        .first()
        .map(std::path::Path::new)
        .and_then(|path| path.file_name());
    if called.is_some_and(tools::is_standin) {
        return standin::main();
    }
    if let [_, command, rest @ ..] = args.as_slice()
        && command == process::GUARD
    {
        return exit_code(process::become_guarded(rest).map(|()| ExitCode::FAILURE));
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    match runtime {
        Ok(runtime) => {
            let result = runtime.block_on(rehearse(Args::parse_from(args)));
            // Async tasks that are still waiting must not delay the exit.
            runtime.shutdown_background();
            exit_code(result)
        }
        Err(error) => exit_code(Err(error.into())),
    }
}

fn exit_code(result: Result<ExitCode>) -> ExitCode {
    result.unwrap_or_else(|error| {
        eprintln!("rehearse: {error:#}");
        ExitCode::from(2)
    })
}

/// Runs the command; the exit code is 0 for pass and skipped, 1 for a violation, and 75 for missed deadlines alone.
///
/// # Errors
/// The arguments are invalid, or the run cannot start.
async fn rehearse(mut args: Args) -> Result<ExitCode> {
    if args.list {
        return match list() {
            // The reader, such as `head`, has seen enough.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            _ => Ok(ExitCode::SUCCESS),
        };
    }
    let folder = tempfile::Builder::new()
        .prefix("rehearse-")
        .tempdir()
        .context("make a folder")?;
    let template = args.template.as_deref();
    let template = template.map(|file| Template::read(file, &args.parameters));
    let template = template.transpose()?.map(Arc::new);
    if let Some(template) = &template {
        if args.container {
            println!("{}", template.container);
            return Ok(ExitCode::SUCCESS);
        }
        args.tasks = template.tasks;
    }
    // A typing error must not wait for a build.
    if !args.scenario.starts_with("bench-") {
        chosen(&args.scenario)?;
    }
    let qdrant = Qdrant::choose(args.qdrant.as_deref(), folder.path())?;
    let entrypoint = tools::entrypoint(args.entrypoint.as_deref(), args.release)?;
    let plan = plan(&args, qdrant, entrypoint, template);
    println!(
        "Qdrant: {}; {} tasks in {} zones; seed {}",
        plan.qdrant.label, args.tasks, args.zones, args.seed
    );
    if let Some(tier) = args.tier {
        return tiers::run(tier, &args, &plan);
    }
    let (tasks, runs, points) = (args.tasks.into(), args.runs.into(), args.points);
    let amount = bench::backup::Amount {
        points,
        dimensions: args.dim.into(),
    };
    match args.scenario.as_str() {
        "bench-ordering" => return bench::ordering::main(&plan, tasks, runs).await,
        "bench-snapshot" => {
            return bench::snapshot::main(&plan, tasks, runs, amount, args.payload as usize).await;
        }
        "bench-log" => return bench::write_log::main(&plan, tasks, runs, amount).await,
        "bench-large" => return bench::backup::large::main(&plan, tasks, runs, points).await,
        "bench-small" => {
            return bench::backup::small::main(&plan, tasks, runs, plan.times.unwrap_or(100)).await;
        }
        name if name.starts_with("bench-many") => {
            let case = name.trim_start_matches("bench-many");
            return bench::many::main(&plan, case, tasks, runs).await;
        }
        "bench-rollout" => return bench::rollout::main(&plan, tasks, runs, amount).await,
        "bench-restore" => return bench::backup::restore::main(&plan, tasks, runs, amount).await,
        _ => {}
    }
    let mut cases = Vec::new();
    for (scenario, only) in chosen(&args.scenario)? {
        let more = run::scenario(&plan, scenario, only, args.tasks.into(), args.repeat.into());
        cases.extend(more.await);
    }
    let report = report::Report::new(&args, &plan, cases);
    if let Some(path) = &args.json {
        let text = serde_json::to_string_pretty(&report).context("write the report as JSON")?;
        std::fs::write(path, text).with_context(|| format!("write {}", path.display()))?;
    }
    report.print();
    println!("{}", report.verdict);
    Ok(report::exit_code(&report.cases).into())
}

fn list() -> io::Result<()> {
    let mut output = io::stdout().lock();
    for scenario in ALL {
        writeln!(output, "{:<26} {}", scenario.name, scenario.about)?;
        if matches!(scenario.cases, [only] if only.name.is_empty()) {
            continue;
        }
        for case in scenario.cases {
            writeln!(output, "  {}/{}", scenario.name, case.name)?;
        }
    }
    Ok(())
}

pub(crate) fn plan(
    args: &Args,
    qdrant: Qdrant,
    entrypoint: PathBuf,
    template: Option<Arc<Template>>,
) -> Plan {
    Plan {
        qdrant,
        entrypoint,
        zones: args.zones.into(),
        seed: args.seed,
        quiet: args.quiet || args.repeat > 1,
        keep: args.keep,
        store_in: args.store_in.clone(),
        times: args.times.map(usize::from),
        faults: args.faults.into(),
        fault_filter: args.fault_filter.clone(),
        lasting: args.lasting,
        rate: args.rate,
        env: args.env.clone(),
        template,
    }
}

/// Parses a `NAME=VALUE` argument.
fn parameter(text: &str) -> Result<(String, String)> {
    let pair = text.split_once('=').context("write NAME=VALUE")?;
    Ok((pair.0.to_owned(), pair.1.to_owned()))
}

type Choice<'a> = (&'static Scenario, Option<&'a str>);

pub(crate) fn chosen(name: &str) -> Result<Vec<Choice<'_>>> {
    if name == "all" {
        return Ok(ALL.iter().map(|scenario| (*scenario, None)).collect());
    }
    let (scenario, case) = match name.split_once('/') {
        Some((scenario, case)) => (scenario, Some(case)),
        None => (name, None),
    };
    let Some(found) = ALL.iter().find(|known| known.name == scenario) else {
        bail!("there is no scenario `{scenario}`: see --list");
    };
    if let Some(case) = case
        && found.cases.iter().all(|known| known.name != case)
    {
        bail!("scenario `{scenario}` has no case `{case}`: see --list");
    }
    Ok(vec![(*found, case)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_chooses_a_scenario_or_one_case_of_it() {
        assert_eq!(chosen("all").unwrap().len(), ALL.len());
        let (scenario, case) = chosen("founder-dies/after-claim").unwrap()[0];
        assert_eq!((scenario.name, case), ("founder-dies", Some("after-claim")));
        let unknown = chosen("founder-dies/at-noon").unwrap_err().to_string();
        assert!(unknown.contains("no case `at-noon`"), "{unknown}");
        assert!(chosen("nonsense").is_err());
    }

    #[test]
    fn the_default_is_first_light() {
        let args = Args::try_parse_from(["rehearse"]).unwrap();
        assert_eq!(
            (args.scenario.as_str(), args.tasks, args.zones),
            ("first-light", 6, 3)
        );
        assert!(Args::try_parse_from(["rehearse", "--tasks", "0"]).is_err());
    }

    #[test]
    fn a_template_brings_its_own_number_of_tasks() {
        let template = ["rehearse", "--template", "a.yaml", "--parameter", "Tasks=3"];
        let args = Args::try_parse_from(template).unwrap();
        assert_eq!(args.parameters, [("Tasks".to_owned(), "3".to_owned())]);
        let both = ["rehearse", "--template", "a.yaml", "--tasks", "3"];
        assert!(Args::try_parse_from(both).is_err());
        assert!(Args::try_parse_from(["rehearse", "--parameter", "Tasks=3"]).is_err());
    }
}
