//! Runs the tests that prove a patch by its behavior, and concludes whether a Qdrant release still needs the patch.

use std::fmt;
use std::path::Path;

use anyhow::bail;
use serde::Serialize;

use super::manifest::Patch;
use crate::run;

/// Marks a proof that is a scenario instead of a conformance test.
pub const SCENARIO: &str = "rehearse ";

/// The result of one test on one binary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    Failed,
    /// The machine lacks something that the test needs.
    Skipped,
}

/// What the proofs say about a patch. Each variant names the test that decided it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Need {
    /// The test fails without the patches, and all pass with them.
    StillNeeded(String),
    /// All tests pass without the patches.
    FixedUpstream,
    /// The test fails with the patches.
    Broken(String),
    /// The test was skipped.
    Unproven(String),
}

impl Need {
    /// Whether the patched binary is known to have the patch's effect.
    pub fn holds(&self) -> bool {
        matches!(self, Self::StillNeeded(_) | Self::FixedUpstream)
    }
}

impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StillNeeded(test) => write!(f, "still needed: `{test}` fails without it"),
            Self::FixedUpstream => write!(f, "fixed upstream: its tests pass without it"),
            Self::Broken(test) => write!(f, "**broken**: `{test}` fails with it"),
            Self::Unproven(test) => write!(f, "**unproven**: `{test}` was skipped"),
        }
    }
}

/// The conclusion for one patch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The patch's directory name.
    pub patch: String,
    pub need: Need,
}

/// One Markdown list item for each patch, those that do not hold first.
pub fn list(findings: &[Finding]) -> String {
    let mut findings = Vec::from_iter(findings);
    findings.sort_by_key(|it| it.need.holds());
    let line = |it: &&Finding| format!("* {}: {}\n", it.patch, it.need);
    findings.iter().map(line).collect()
}

/// Runs each patch's proofs on both binaries.
///
/// # Errors
/// A test cannot be built or does not exist.
pub fn assess(
    patches: &[Patch],
    [patched, plain]: [&Path; 2],
    run: impl Fn(&Path, &str) -> anyhow::Result<Outcome>,
) -> anyhow::Result<Vec<Finding>> {
    let need = |patch: &Patch| {
        let tests = || patch.manifest.proofs.keys();
        for test in tests() {
            match run(patched, test)? {
                Outcome::Passed => {}
                Outcome::Failed => return Ok(Need::Broken(test.clone())),
                Outcome::Skipped => return Ok(Need::Unproven(test.clone())),
            }
        }
        for test in tests() {
            match run(plain, test)? {
                Outcome::Passed => {}
                Outcome::Failed => return Ok(Need::StillNeeded(test.clone())),
                Outcome::Skipped => return Ok(Need::Unproven(test.clone())),
            }
        }
        anyhow::Ok(Need::FixedUpstream)
    };
    let finding = |patch: &Patch| {
        let (need, patch) = (need(patch)?, patch.folder.clone());
        eprintln!("{patch}: {need}");
        Ok(Finding { patch, need })
    };
    patches.iter().map(finding).collect()
}

/// Runs one proof of the workspace at `root` on a Qdrant binary, whether or not that has the patch.
///
/// # Errors
/// The test cannot be built or does not exist.
pub fn run_one(root: &Path, binary: &Path, test: &str) -> anyhow::Result<Outcome> {
    let mut command = run::cargo();
    command.current_dir(root).env("CARGO_TERM_QUIET", "true");
    command.env("QDRANT_BIN", std::path::absolute(binary)?);
    command.env("ASSUME_PATCHES", "1");
    match test.strip_prefix(SCENARIO) {
        Some(scenario) => command.args(["rehearse", scenario, "--quiet"]),
        None => command
            .args(["test", "--workspace", "--test", "conformance", "--"])
            .args(["--nocapture", &format!("real::{test}")]),
    };
    let done = run::run_to_exit(&mut command)?;
    let [stdout, stderr] = [&done.stdout, &done.stderr].map(|it| String::from_utf8_lossy(it));
    match outcome(&stdout, &stderr) {
        Some(Outcome::Failed) => {
            let lines = stderr
                .lines()
                .skip_while(|line| !line.contains("panicked at"));
            let lines = lines
                .take(4)
                .chain(stdout.lines().filter(|it| it.starts_with("verdict:")));
            lines.for_each(|line| eprintln!("  {line:.300}"));
            Ok(Outcome::Failed)
        }
        Some(outcome) => Ok(outcome),
        None => bail!("{test} did not run: {}", run::one_line(&done.stderr)),
    }
}

/// Reads the summary of `cargo test` or of a scenario. The exit code would not tell a failed test from a failed build.
fn outcome(stdout: &str, stderr: &str) -> Option<Outcome> {
    let has = |start: &str| stdout.lines().any(|line| line.starts_with(start));
    if has("test result: FAILED. 0 passed; 1 failed") || has("verdict: fail") {
        Some(Outcome::Failed)
    } else if stderr.lines().any(|line| line.starts_with("skipped:")) || has("verdict: skip") {
        Some(Outcome::Skipped)
    } else {
        (has("test result: ok. 1 passed") || has("verdict: pass")).then_some(Outcome::Passed)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::manifest::read_all;
    use super::super::tests::patches;
    use super::Outcome::{Failed, Passed, Skipped};
    use super::*;

    #[test]
    fn a_patch_is_judged_by_both_binaries() {
        let patches = patches("[proofs]\na = []\nb = []\n");
        let b = || "b".to_owned();
        for (with, without, expected) in [
            (Passed, Failed, Need::StillNeeded(b())),
            (Passed, Passed, Need::FixedUpstream),
            (Failed, Passed, Need::Broken(b())),
            (Failed, Failed, Need::Broken(b())),
            (Skipped, Failed, Need::Unproven(b())),
            (Passed, Skipped, Need::Unproven(b())),
        ] {
            let run = |binary: &Path, test: &str| match (test, binary.to_str()) {
                ("a", _) => Ok(Passed),
                (_, Some("patched")) => Ok(with),
                _ => Ok(without),
            };
            let findings = assess(&patches, ["patched", "plain"].map(Path::new), run).unwrap();
            assert_eq!(findings[0].need, expected);
        }
    }

    #[test]
    fn a_test_that_did_not_run_is_neither_a_pass_nor_a_failure() {
        let passed = "test result: ok. 1 passed; 0 failed;";
        for (stdout, stderr, expected) in [
            (passed, "", Some(Passed)),
            (passed, "skipped: strace is missing", Some(Skipped)),
            ("test result: FAILED. 0 passed; 1 failed;", "", Some(Failed)),
            ("verdict: fail: no leader", "", Some(Failed)),
            ("test result: ok. 0 passed; 0 failed;", "", None),
            ("test result: ok. 2 passed; 0 failed;", "", None),
            ("", "error: could not compile `rehearsal`", None),
        ] {
            assert_eq!(outcome(stdout, stderr), expected, "{stdout}");
        }
    }

    #[test]
    fn every_patch_and_every_hook_has_a_proof_that_exists() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mut sources = String::new();
        for folder in ["conformance", "conformance/patches"] {
            for entry in
                std::fs::read_dir(root.join("testing/rehearsal/tests").join(folder)).unwrap()
            {
                let path = entry.unwrap().path();
                if path.is_file() {
                    sources += &std::fs::read_to_string(path).unwrap();
                }
            }
        }
        for Patch { manifest, .. } in read_all(&root.join("patches")).unwrap() {
            let name = &manifest.name;
            assert!(!manifest.proofs.is_empty(), "{name} has no proof");
            for test in manifest
                .proofs
                .keys()
                .filter(|it| !it.starts_with(SCENARIO))
            {
                assert!(sources.contains(&format!("async fn {test}(")), "{test}");
            }
            let proven = BTreeSet::from_iter(manifest.proofs.values().flatten());
            for hook in manifest.all_hooks().filter(|it| it.needs_proof()) {
                let id = &hook.id;
                assert!(proven.contains(id), "{name}/{id}");
            }
        }
    }
}
