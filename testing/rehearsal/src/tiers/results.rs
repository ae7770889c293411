//! The saved result and the log of each job, and the table of them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

/// What a job's exit code says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Ending {
    Success,
    /// It has only missed deadlines.
    Late,
    Failure,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct JobResult {
    pub ending: Ending,
    pub is_retry: bool,
    /// The reasons why it has skipped all or some of its checks.
    skips: BTreeSet<String>,
    seconds: u64,
    commit: String,
    qdrant: String,
    seed: u64,
}

impl JobResult {
    pub(super) fn is_success(&self) -> bool {
        self.ending == Ending::Success
    }

    fn word(&self) -> &'static str {
        match self.ending {
            Ending::Success if self.skips.is_empty() => "passed",
            Ending::Success => "skips",
            Ending::Late => "LATE",
            Ending::Failure => "FAILED",
        }
    }

    pub(super) fn row(&self, name: &str) -> String {
        let (word, seconds, commit) = (self.word(), self.seconds, &self.commit);
        let retry = if self.is_retry { "  (retried)" } else { "" };
        format!("{word:<7} {name:<50} {seconds:>5} s  {commit}{retry}")
    }
}

/// The directory of one tier, and what its jobs run with now.
pub(super) struct Results {
    folder: PathBuf,
    qdrant: String,
    seed: u64,
    commit: String,
}

impl Results {
    pub(super) fn open(folder: PathBuf, qdrant: &str, seed: u64, commit: String) -> Result<Self> {
        fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
        Ok(Self {
            folder,
            qdrant: qdrant.to_owned(),
            seed,
            commit,
        })
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(super) fn log(&self, job: &str) -> PathBuf {
        let name = job.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_");
        self.folder.join(name).with_extension("log")
    }

    pub(super) fn save(
        &self,
        job: &str,
        ending: Ending,
        took: Duration,
        is_retry: bool,
    ) -> Result<JobResult> {
        let log = read_log(&self.log(job))?;
        let result = JobResult {
            ending,
            is_retry,
            skips: log.lines().filter_map(skip).map(str::to_owned).collect(),
            seconds: took.as_secs(),
            commit: self.commit.clone(),
            qdrant: self.qdrant.clone(),
            seed: self.seed,
        };
        let path = self.log(job).with_extension("json");
        let written = fs::write(&path, serde_json::to_vec(&result)?);
        written.with_context(|| format!("write {}", path.display()))?;
        Ok(result)
    }

    pub(super) fn get(&self, job: &str) -> Result<JobResult> {
        let path = self.log(job).with_extension("json");
        let bytes = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
        Ok(serde_json::from_slice(&bytes)?)
    }

    /// Whether the job has passed with this Qdrant and seed, and skipped nothing. It may have been at another commit.
    pub(super) fn has_passed(&self, job: &str) -> bool {
        self.get(job).is_ok_and(|it| {
            it.is_success()
                && it.skips.is_empty()
                && it.qdrant == self.qdrant
                && it.seed == self.seed
        })
    }
}

pub(super) fn read_log(log: &Path) -> Result<String> {
    let bytes = fs::read(log).with_context(|| format!("read {}", log.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The reason, if the line reports a skip. Our programs print `skipped: REASON`, and pytest `SKIPPED [COUNT] PLACE REASON`.
fn skip(line: &str) -> Option<&str> {
    if line.starts_with("SKIPPED [") {
        return line.splitn(4, ' ').nth(3);
    }
    let (before, reason) = line.split_once("skipped: ")?;
    (before.is_empty() || before.ends_with(' ')).then_some(reason)
}

/// One row for each job, with its skips below it, and the totals.
pub(super) fn table(all: &[(&str, JobResult)]) -> String {
    let mut lines = Vec::new();
    for (name, result) in all {
        lines.push(result.row(name));
        let skips = result.skips.iter();
        lines.extend(skips.map(|reason| format!("          skipped: {reason}")));
    }
    let count = |is_counted: fn(&JobResult) -> bool| {
        all.iter().filter(|(_, result)| is_counted(result)).count()
    };
    lines.push(format!(
        "{} passed, {} failed, {} with skips, {} retried after a missed deadline",
        count(|it| it.is_success() && it.skips.is_empty()),
        count(|it| !it.is_success()),
        count(|it| it.is_success() && !it.skips.is_empty()),
        count(|it| it.is_retry),
    ));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn save(results: &Results, job: &str, ending: Ending, log: &str) -> JobResult {
        fs::write(results.log(job), log).unwrap();
        results.save(job, ending, Duration::ZERO, false).unwrap()
    }

    #[test]
    fn a_resumed_run_keeps_only_what_has_passed_in_full_with_the_same_qdrant_and_seed() {
        let folder = tempfile::tempdir().unwrap();
        let open = |qdrant, seed, commit: &str| {
            Results::open(folder.path().into(), qdrant, seed, commit.into()).unwrap()
        };
        let first = open("real", 1, "before");
        save(&first, "a/b", Ending::Success, "verdict: pass");
        save(&first, "skips", Ending::Success, "verdict: skipped: why");
        save(&first, "late", Ending::Late, "");
        save(&first, "failed", Ending::Failure, "");
        let resumed = open("real", 1, "after");
        assert!(resumed.has_passed("a/b"));
        assert!(resumed.get("a/b").unwrap().row("a/b").ends_with("before"));
        for job in ["skips", "late", "failed", "never run"] {
            assert!(!resumed.has_passed(job), "{job}");
        }
        assert!(!open("stand-in", 1, "before").has_passed("a/b"));
        assert!(!open("real", 2, "before").has_passed("a/b"));
    }

    #[test]
    fn the_table_repeats_each_form_of_a_skip_and_does_not_count_it_as_passed() {
        let folder = tempfile::tempdir().unwrap();
        let results = Results::open(folder.path().into(), "real", 1, "commit".into()).unwrap();
        for log in [
            "skipped: no disk",
            "test some::name ... skipped: no disk",
            "chaos   #1   skipped: no disk\nverdict: skipped: no disk",
            "SKIPPED [2] deploy/tests/test_cdk.py:22: no disk\n3 passed, 2 skipped in 4 s",
        ] {
            let table = table(&[("job", save(&results, "job", Ending::Success, log))]);
            let lines: Vec<_> = table.lines().skip(1).map(str::trim).collect();
            let totals = "0 passed, 0 failed, 1 with skips, 0 retried after a missed deadline";
            assert_eq!(lines, ["skipped: no disk", totals], "{log}");
        }
        assert_eq!(skip("logged restore.skipped: a newer backup"), None);
    }
}
