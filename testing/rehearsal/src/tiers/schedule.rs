//! Starts each job when there is room for it, and repeats one that has only missed a deadline.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::results::{Ending, JobResult, Results};
use crate::report::MISSED_DEADLINE;
use crate::tools::{self, ROOT};

/// How much of the machine a job takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    /// What the others leave idle: it runs at the lowest priority.
    Idle,
    /// About one core, as most cases do.
    Core,
    /// About two cores, as a cluster of real Qdrants under heavy writes does.
    TwoCores,
    /// All cores.
    Machine,
}

#[derive(Clone, Debug)]
pub(super) struct Job {
    pub name: String,
    pub load: Load,
    /// The program and its arguments. It runs in the repository's root.
    pub command: Vec<OsString>,
    pub env: Vec<(&'static str, OsString)>,
    /// The job that makes something for this one. Without it, this one reports a skip.
    pub after: Option<String>,
}

/// Runs the jobs, earlier ones first, and saves each result.
///
/// Machines are noisy, so a job that has only missed a deadline runs once more, at the end and alone.
pub(super) fn run(
    mut waiting: Vec<Job>,
    cores: usize,
    results: &Results,
    mut report: impl FnMut(&str, &JobResult),
) -> Result<()> {
    let (sender, ended) = mpsc::channel();
    let (mut running, mut retried) = (BTreeMap::new(), Vec::new());
    std::thread::scope(|scope| {
        loop {
            while let Some(index) = next(&waiting, &running, cores) {
                let (job, sender) = (waiting.remove(index), sender.clone());
                running.insert(job.name.clone(), job.load);
                scope.spawn(move || {
                    let began = Instant::now();
                    let ending = execute(&job, &results.log(&job.name));
                    // Nothing is received after an error, which is reported.
                    let _ = sender.send((job, ending, began.elapsed()));
                });
            }
            if running.is_empty() {
                ensure!(waiting.is_empty(), "these jobs cannot start: {waiting:?}");
                return Ok(());
            }
            let (job, ending, took) = ended.recv()?;
            running.remove(&job.name);
            let is_retry = retried.contains(&job.name);
            let result = results.save(&job.name, ending?, took, is_retry)?;
            report(&job.name, &result);
            if result.ending == Ending::Late && !is_retry {
                let log = results.log(&job.name);
                fs::rename(&log, log.with_extension("late.log"))?;
                retried.push(job.name.clone());
                let load = Load::Machine;
                waiting.push(Job { load, ..job });
            }
        }
    })
}

/// The first waiting job that can start now.
fn next(waiting: &[Job], running: &BTreeMap<String, Load>, cores: usize) -> Option<usize> {
    let needs = |load| match load {
        Load::Idle => 0,
        Load::Core => 1,
        Load::TwoCores => cores.min(2),
        Load::Machine => cores,
    };
    let busy: usize = running.values().copied().map(needs).sum();
    let is_unfinished =
        |name: &String| running.contains_key(name) || waiting.iter().any(|job| job.name == *name);
    waiting.iter().position(|job| {
        busy + needs(job.load) <= cores && !job.after.as_ref().is_some_and(is_unfinished)
    })
}

fn execute(job: &Job, log: &Path) -> Result<Ending> {
    let log = File::create(log).with_context(|| format!("create {}", log.display()))?;
    let niceness = if job.load == Load::Idle { "19" } else { "0" };
    // `nice` also reports a missing program in the log, as a failure of this job alone.
    let mut command = Command::new("nice");
    command.args(["-n", niceness]).args(&job.command);
    tools::leave_cargo_run(&mut command);
    command.envs(job.env.iter().cloned()).current_dir(ROOT);
    command.stdin(Stdio::null());
    command.stdout(log.try_clone()?).stderr(log);
    Ok(match command.status().context("run nice")?.code() {
        Some(0) => Ending::Success,
        Some(code) if code == i32::from(MISSED_DEADLINE) => Ending::Late,
        _ => Ending::Failure,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(name: &str, load: Load, script: &str) -> Job {
        Job {
            name: name.to_owned(),
            load,
            command: ["sh", "-c", script].map(OsString::from).into(),
            env: Vec::new(),
            after: None,
        }
    }

    #[test]
    fn a_job_starts_only_if_its_cores_are_free() {
        use Load::{Core, Idle, Machine, TwoCores};
        for (others, load, starts) in [
            (vec![Core], Core, true),
            (vec![Core, Core], Core, false),
            (vec![Machine], Core, false),
            (vec![Core], Machine, false),
            (vec![Core], TwoCores, false),
            (vec![Idle], TwoCores, true),
            (vec![Idle], Machine, true),
            (vec![Machine], Idle, true),
        ] {
            let numbered = others.iter().enumerate();
            let running = numbered.map(|(n, load)| (n.to_string(), *load)).collect();
            let found = next(&[job("new", load, "")], &running, 2);
            assert_eq!(found.is_some(), starts, "{load:?} beside {others:?}");
        }
    }

    #[test]
    fn a_job_waits_for_the_one_that_it_needs() {
        let mut user = job("user", Load::Core, "");
        user.after = Some("build".to_owned());
        let both = [user.clone(), job("build", Load::Idle, "")];
        assert_eq!(next(&both, &BTreeMap::new(), 2), Some(1));
        let building = BTreeMap::from([("build".to_owned(), Load::Idle)]);
        let user = [user];
        assert_eq!(next(&user, &building, 2), None);
        assert_eq!(next(&user, &BTreeMap::new(), 2), Some(0));
    }

    #[test]
    fn only_a_missed_deadline_is_retried_and_only_once() {
        let folder = tempfile::tempdir().unwrap();
        let results = Results::open(folder.path().into(), "Qdrant", 1, "commit".into()).unwrap();
        let mut slow = job("slow", Load::Core, "mkdir \"$MARK\" && exit 75; true");
        slow.env = vec![("MARK", folder.path().join("mark").into())];
        let jobs = vec![
            slow,
            job("stuck", Load::Core, "exit 75"),
            job("wrong", Load::Core, "exit 1"),
            job("crashes", Load::Core, "kill -KILL $$"),
            job("right", Load::Core, "true"),
        ];
        let mut reported = Vec::new();
        run(jobs, 1, &results, |name, result| {
            reported.push((name.to_owned(), result.ending, result.is_retry));
        })
        .unwrap();
        let expected = [
            ("slow", Ending::Late, false),
            ("stuck", Ending::Late, false),
            ("wrong", Ending::Failure, false),
            ("crashes", Ending::Failure, false),
            ("right", Ending::Success, false),
            ("slow", Ending::Success, true),
            ("stuck", Ending::Late, true),
        ];
        let expected = expected.map(|(name, ending, is_retry)| (name.to_owned(), ending, is_retry));
        assert_eq!(reported, expected);
    }
}
