//! Builds and runs the unit tests that the patches add to Qdrant.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use super::manifest::{Patch, Test};
use super::tree::Tree;
use crate::run;

/// Runs the unit tests of these patches, and returns a line for each selection.
///
/// # Errors
/// A test does not compile or fails, or a selection matches none.
pub fn run(patches: &[Patch], tree: &Tree, cargo_arguments: &[String]) -> anyhow::Result<String> {
    let tests = Vec::from_iter(patches.iter().flat_map(|it| &it.manifest.test));
    let artifacts = build(&tests, tree, cargo_arguments)?;
    let mut lines = String::new();
    for patch in patches {
        for test in &patch.manifest.test {
            let folder = &patch.folder;
            let ran = run_one(test, &artifacts).with_context(|| folder.clone())?;
            let (package, filter) = (&test.package, &test.filter);
            lines.push_str(&format!("{folder}: {filter} in {package}: {ran} passed\n"));
        }
    }
    Ok(lines)
}

/// Builds all test binaries with one command, and returns cargo's messages. Separate commands would select different
/// features for each package, and compile most of Qdrant again each time.
fn build(tests: &[&Test], tree: &Tree, cargo_arguments: &[String]) -> anyhow::Result<Vec<Value>> {
    if tests.is_empty() {
        return Ok(Vec::new());
    }
    let selection = BTreeSet::from_iter(tests.iter().flat_map(|test| selection(test)));
    let mut command = run::cargo_in(tree.root());
    command.args(["test", "--no-run", "--quiet"]);
    command.arg("--message-format=json-render-diagnostics");
    let done = run::run_to_exit(command.args(selection).args(cargo_arguments))?;
    ensure!(
        done.status.success(),
        "the patches' tests do not compile: {}",
        run::one_line(&done.stderr)
    );
    Ok(run::cargo_messages(&done))
}

/// Cargo's options for the package and target of a test.
fn selection(test: &Test) -> [String; 2] {
    let target = match test.target.strip_prefix("bin:") {
        Some(name) => format!("--bin={name}"),
        None => "--lib".to_owned(),
    };
    [format!("--package={}", test.package), target]
}

/// Runs one selection in its package's directory, as cargo would, and returns the number of tests.
fn run_one(test: &Test, artifacts: &[Value]) -> anyhow::Result<usize> {
    let (package, target) = (&test.package, &test.target);
    let library = package.replace('-', "_");
    let wanted = target.split_once(':').unwrap_or(("lib", &library));
    let mut command = artifacts
        .iter()
        .find_map(|artifact| {
            let text = |pointer| artifact.pointer(pointer)?.as_str();
            let mut command = Command::new(text("/executable")?);
            command.current_dir(Path::new(text("/manifest_path")?).parent()?);
            ((text("/target/kind/0")?, text("/target/name")?) == wanted).then_some(command)
        })
        .with_context(|| format!("{package} has no {target} to test: fix patch.toml"))?;
    let done = run::run_to_exit(command.arg(&test.filter))?;
    let output = String::from_utf8_lossy(&done.stdout);
    if !done.status.success() {
        let failed = failed(&output);
        let why = match failed.is_empty() {
            true => run::one_line(&done.stderr),
            false => failed.join(", "),
        };
        bail!(
            "tests of {package} fail: {why}: for details, run `cargo test {} {}` in a patched tree",
            selection(test).join(" "),
            test.filter
        );
    }
    let ran = passed(&output);
    // A test binary also succeeds when its filter matches no test.
    ensure!(
        ran > 0,
        "no test matches {:?} in {target} of {package}: fix patch.toml",
        test.filter
    );
    Ok(ran)
}

/// The number of passed tests in a test binary's output.
fn passed(output: &str) -> usize {
    output
        .lines()
        .filter_map(|line| line.strip_prefix("test result: ok. ")?.split(' ').next())
        .filter_map(|count| count.parse::<usize>().ok())
        .sum()
}

/// The failed test names. They follow the last `failures:` heading; the earlier one introduces captured output.
fn failed(output: &str) -> Vec<&str> {
    output
        .rsplit_once("\nfailures:\n")
        .map(|(_, end)| end)
        .unwrap_or_default()
        .lines()
        .map_while(|line| line.strip_prefix("    "))
        .collect()
}
