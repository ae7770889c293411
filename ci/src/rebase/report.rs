//! The rebase report: its pass criteria and its Markdown and JSON formats.

use std::fmt::Write as _;

use serde::Serialize;

use super::surface::Difference;
use crate::patch::plan::{Assessment, Outcome, Status, Verdict};
use crate::patch::{proof, summary};
use crate::probe::Finding;

/// The results of checking one Qdrant release.
#[derive(Debug, Serialize)]
pub struct Report {
    /// The tag or branch that was checked, and its commit if known.
    pub tag: String,
    /// The pinned tag that the checked release is compared with.
    pub pinned: String,
    /// One result for each patch.
    pub patches: Vec<Outcome>,
    /// One result for each assumption, new file and hook.
    pub hooks: Vec<Assessment>,
    /// One result for each probe.
    pub probes: Vec<Finding>,
    /// The differences from the pinned release, or the reason why the comparison failed.
    pub differences: Result<Vec<Difference>, Failure>,
    /// The results of the patches' tests; `None` if they were not run.
    pub tests: Option<Result<Tests, Failure>>,
}

/// The results for a release that compiles.
#[derive(Debug, Serialize)]
pub struct Tests {
    /// A line for each selection of unit tests, or the first failure.
    pub unit_tests: Result<String, Failure>,
    /// Whether each patch is still needed.
    pub proofs: Vec<proof::Finding>,
}

/// An error with its causes, as the report shows it.
#[derive(Debug, Serialize)]
pub struct Failure(pub String);

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self(format!("{error:#}"))
    }
}

impl Report {
    /// Whether every hook applies, every probe holds and no test failed. Interface differences are informational and
    /// do not affect the result.
    pub fn passed(&self) -> bool {
        self.hooks
            .iter()
            .all(|hook| hook.verdict == Verdict::Applied)
            && self.probes.iter().all(|probe| probe.holds)
            && !self.tests_fail()
            && self.proofs().iter().all(|it| it.need.holds())
    }

    /// Whether the build or a unit test failed.
    fn tests_fail(&self) -> bool {
        match &self.tests {
            Some(Ok(tests)) => tests.unit_tests.is_err(),
            other => other.is_some(),
        }
    }

    fn proofs(&self) -> &[proof::Finding] {
        match &self.tests {
            Some(Ok(tests)) => &tests.proofs,
            _ => &[],
        }
    }

    /// The report as JSON.
    ///
    /// # Errors
    /// Does not fail in practice, because the report contains only plain data.
    pub fn json(&self) -> serde_json::Result<String> {
        let mut text = serde_json::to_string_pretty(self)?;
        text.push('\n');
        Ok(text)
    }

    /// The report as Markdown.
    pub fn markdown(&self) -> String {
        let mut out = String::new();
        // Writing to a string cannot fail.
        let _ = self.write(&mut out);
        out
    }

    /// The verdict, and what to do about it as list items.
    fn verdict(&self) -> (String, String) {
        let (mut problems, mut actions) = (Vec::new(), summary::actions(&self.patches));
        if self
            .hooks
            .iter()
            .any(|hook| hook.verdict != Verdict::Applied)
        {
            problems.push(summary::verdict(&self.patches));
        }
        let others = [
            (
                self.probes.iter().any(|probe| !probe.holds),
                "probes fail",
                "Adapt the entrypoint to each change under Probes, then the probe.",
            ),
            (
                self.tests_fail(),
                "tests fail",
                "Fix the build error or the test under Tests.",
            ),
            (
                self.proofs().iter().any(|it| !it.need.holds()),
                "patches are broken or unproven",
                "Run each test that Tests names in bold (patches/README.md), and fix its patch.",
            ),
            (
                self.differences.is_err(),
                "could not be compared",
                "Fix the cause of the failed comparison, and run the check again.",
            ),
        ];
        for (_, problem, action) in others.into_iter().filter(|(found, ..)| *found) {
            problems.push(problem.to_owned());
            actions.push_str(&format!("* {action}\n"));
        }
        if problems.is_empty() {
            problems.push("all checks passed".to_owned());
            if self.tests.is_none() {
                actions.push_str(
                    "* Run this check with `--test`: a patch can apply and yet have no effect.\n",
                );
            }
            actions.push_str("* To move to this release, follow \"Move the pin\" in docs/development/upstream.md; the scenarios were not run. \
                 A development branch needs no action.\n");
        }
        let is_applied = |patch: &str| {
            self.patches
                .iter()
                .any(|it| it.patch == patch && it.status == Status::Applied)
        };
        for found in self.proofs() {
            if found.need == proof::Need::FixedUpstream && is_applied(&found.patch) {
                actions.push_str(&format!(
                    "* Set `fixed_in` in {}: its tests pass without it.\n",
                    found.patch
                ));
            }
        }
        (problems.join("; "), actions)
    }

    fn write(&self, out: &mut String) -> std::fmt::Result {
        let (verdict, actions) = self.verdict();
        write!(
            out,
            "# Qdrant {} against our pin {}: {verdict}\n\n{actions}\n{}",
            self.tag,
            self.pinned,
            summary::details(&self.patches, &self.hooks)
        )?;
        let failed: Vec<&Finding> = self.probes.iter().filter(|probe| !probe.holds).collect();
        writeln!(
            out,
            "\n## Probes\n\n{} of {} hold.",
            self.probes.len() - failed.len(),
            self.probes.len()
        )?;
        for probe in failed {
            writeln!(
                out,
                "* **{}** ({}): {}",
                probe.id, probe.place, probe.detail
            )?;
        }
        writeln!(out, "\n## Against {}\n", self.pinned)?;
        match &self.differences {
            Ok(differences) => {
                for one in differences {
                    writeln!(
                        out,
                        "* {}: new {}; removed {}",
                        one.what,
                        listed(&one.new),
                        listed(&one.removed)
                    )?;
                }
            }
            Err(Failure(why)) => writeln!(out, "* **comparison failed**: {why}")?,
        }
        writeln!(out, "\n## Tests\n")?;
        match &self.tests {
            None => writeln!(out, "Not run."),
            Some(Ok(tests)) => {
                let proofs = proof::list(&tests.proofs);
                match &tests.unit_tests {
                    Ok(lines) => writeln!(out, "{proofs}\n```\n{lines}```"),
                    Err(Failure(why)) => {
                        writeln!(out, "{proofs}\nUnit tests FAILED.\n\n```\n{why}\n```")
                    }
                }
            }
            Some(Err(Failure(output))) => writeln!(out, "FAILED.\n\n```\n{output}\n```"),
        }
    }
}

fn listed(items: &[String]) -> String {
    if items.is_empty() {
        return "none".to_owned();
    }
    items
        .iter()
        .map(|item| format!("`{item}`"))
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patch(patch: &str, status: Status) -> Outcome {
        Outcome {
            patch: patch.to_owned(),
            status,
            drop_when: "Upstream has `a | b`.".to_owned(),
        }
    }

    fn hook(hook: &str, verdict: Verdict, detail: &str) -> Assessment {
        Assessment {
            patch: "0001-flush".to_owned(),
            hook: hook.to_owned(),
            file: "src/store.rs".to_owned(),
            verdict,
            detail: detail.to_owned(),
        }
    }

    fn report() -> Report {
        Report {
            tag: "v2.0.0".to_owned(),
            pinned: "v1.0.0".to_owned(),
            patches: vec![
                patch("0001-flush", Status::Failed),
                patch("0002-wide", Status::Retired),
            ],
            hooks: vec![
                hook("declare", Verdict::Applied, "at the end of the file"),
                hook(
                    "flush",
                    Verdict::Moved,
                    "0 places in `fn save`, but 1 in src/store.rs, line 6, fn store",
                ),
                hook(
                    "name",
                    Verdict::Changed,
                    "`a | b` matches 0 places, expected 1; no similar code found",
                ),
                hook("list", Verdict::Gone, "there is no `fn list`"),
                hook(
                    "sync",
                    Verdict::AlreadyUpstream,
                    "line 6: upstream has `$FILE.sync_all()`",
                ),
            ],
            probes: vec![
                Finding {
                    id: "argument-uri".to_owned(),
                    holds: true,
                    place: "src/main.rs:80".to_owned(),
                    detail: String::new(),
                },
                Finding {
                    id: "readiness".to_owned(),
                    holds: false,
                    place: "src/api.rs".to_owned(),
                    detail: "`/readyz` is not there; relied on: readiness checks".to_owned(),
                },
            ],
            differences: Ok(vec![Difference {
                what: "arguments",
                new: vec!["--new".to_owned()],
                removed: vec![],
            }]),
            tests: None,
        }
    }

    #[test]
    fn the_report_matches_the_golden_files() {
        let (markdown, json) = (report().markdown(), report().json().unwrap());
        let golden = |name: &str| {
            let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
            std::fs::read_to_string(folder.join(name)).unwrap_or_default()
        };
        assert_eq!(
            markdown,
            golden("rebase.md"),
            "write to tests/golden/rebase.md:\n{markdown}"
        );
        assert_eq!(
            json,
            golden("rebase.json"),
            "write to tests/golden/rebase.json:\n{json}"
        );
    }

    #[test]
    fn a_failed_comparison_is_not_reported_as_passed() {
        let mut report = report();
        report.patches = vec![patch("0001-flush", Status::Applied)];
        report.hooks.truncate(1);
        report.probes.truncate(1);
        assert!(report.markdown().contains(": all checks passed\n"));
        report.differences = Err(anyhow::anyhow!("no history").into());
        let markdown = report.markdown();
        assert!(markdown.contains(": could not be compared\n"), "{markdown}");
        assert!(
            markdown.contains("* **comparison failed**: no history\n"),
            "{markdown}"
        );
        assert!(!markdown.contains("removed none"), "{markdown}");
    }

    #[test]
    fn the_proofs_decide_the_verdict_and_the_advice() {
        let mut report = report();
        report.patches = vec![patch("0001-flush", Status::Applied)];
        report.hooks.truncate(1);
        report.probes.truncate(1);
        for (need, passed, expected) in [
            (
                proof::Need::StillNeeded("t".into()),
                true,
                "* 0001-flush: still needed",
            ),
            (
                proof::Need::FixedUpstream,
                true,
                "* Set `fixed_in` in 0001-flush",
            ),
            (
                proof::Need::Broken("t".into()),
                false,
                ": patches are broken or unproven\n",
            ),
            (
                proof::Need::Unproven("t".into()),
                false,
                "**unproven**: `t` was skipped",
            ),
        ] {
            let patch = "0001-flush".to_owned();
            report.tests = Some(Ok(Tests {
                unit_tests: Ok(String::new()),
                proofs: vec![proof::Finding { patch, need }],
            }));
            assert_eq!(report.passed(), passed);
            assert!(
                report.markdown().contains(expected),
                "{}",
                report.markdown()
            );
        }
    }

    #[test]
    fn one_failure_is_enough() {
        let mut report = report();
        assert!(!report.passed());
        report.hooks.truncate(1);
        assert!(!report.passed());
        report.probes.truncate(1);
        assert!(report.passed());
        report.tests = Some(Err(anyhow::anyhow!("1 failed").into()));
        assert!(!report.passed());
    }

    #[test]
    fn a_failed_unit_test_does_not_hide_the_proofs() {
        let mut report = report();
        report.hooks.truncate(1);
        report.probes.truncate(1);
        let (patch, need) = ("0001-flush".to_owned(), proof::Need::FixedUpstream);
        report.tests = Some(Ok(Tests {
            unit_tests: Err(anyhow::anyhow!("1 failed").into()),
            proofs: vec![proof::Finding { patch, need }],
        }));
        let markdown = report.markdown();
        assert!(!report.passed());
        assert!(markdown.contains("fixed upstream") && markdown.contains("1 failed"));
    }
}
