//! `cargo ci purity`: checks that the planner has no side effects.
//!
//! Every dependency of the planner must be on a short allowlist, and its non-test code must not use clocks, files,
//! sockets, processes, threads or the environment.

mod source;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};

use crate::run;

const CRATE: &str = "planner";

/// The allowed direct and transitive dependencies of the planner. None does I/O, reads a clock or starts a thread;
/// verify that before adding one.
const ALLOWED: &[&str] = &[
    // `derive_more` generates the `Display` impls. Its dependencies (`convert_case`, `rustc_version`,
    // `unicode-segmentation`, `unicode-xid`) run only at compile time.
    "convert_case",
    "derive_more",
    "derive_more-impl",
    "itoa",
    "memchr",
    "planner",
    "proc-macro2",
    "quote",
    "rustc_version",
    "semver",
    "serde",
    "serde_core",
    "serde_derive",
    "serde_json",
    "syn",
    "thiserror",
    "thiserror-impl",
    "unicode-ident",
    "unicode-segmentation",
    "unicode-xid",
    "zmij",
];

/// Checks the planner of the workspace at `root`.
///
/// # Errors
/// Cargo fails, a file cannot be read, or the planner is not pure; the error has one line for each finding.
pub fn run(root: &Path) -> anyhow::Result<()> {
    // `cargo metadata` resolves features for the whole workspace, so it would attribute to the planner a feature that
    // only another crate's build script enables. `cargo tree` resolves them per package.
    let mut cargo = run::cargo();
    cargo
        .args(["tree", "--locked", "--package", CRATE, "--target", "all"])
        .args([
            "--edges",
            "normal,build",
            "--prefix",
            "none",
            "--format",
            "{p}",
        ])
        .current_dir(root);
    let crates = named_in(&run::output(&mut cargo)?)?;
    let mut findings: Vec<String> = crates
        .iter()
        .filter(|name| !ALLOWED.contains(&name.as_str()))
        .map(|name| {
            format!("{CRATE} must not do I/O, and its dependency {name} is not on the allowlist: if {name} does no I/O, add it in ci/src/purity/mod.rs")
        })
        .collect();

    let mut files = Vec::new();
    rust_files(&root.join(CRATE).join("src"), &mut files)?;
    files.sort();
    for file in &files {
        let text = fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
        let found =
            source::impurities(&text).with_context(|| format!("parse {}", file.display()))?;
        let shown = file
            .strip_prefix(root)
            .unwrap_or(file)
            .display()
            .to_string();
        findings.extend(
            found
                .iter()
                .map(|found| format!("{shown}:{}: {}", found.line, found.what)),
        );
    }
    if !findings.is_empty() {
        bail!("{}", findings.join("\n       "));
    }
    println!(
        "purity: {CRATE} is pure: {} files, {} crates",
        files.len(),
        crates.len()
    );
    Ok(())
}

/// The crate names in the output of `cargo tree`: the first word of each line.
///
/// # Errors
/// The planner itself is missing, which means that the output is not in the expected format.
fn named_in(tree: &str) -> anyhow::Result<BTreeSet<String>> {
    let crates: BTreeSet<String> = tree
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .map(str::to_owned)
        .collect();
    if !crates.contains(CRATE) {
        bail!("`cargo tree` does not list {CRATE}, so its dependencies are unknown");
    }
    Ok(crates)
}

fn rust_files(folder: &Path, into: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    let entries = fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))?;
    for entry in entries {
        let path = entry
            .with_context(|| format!("read {}", folder.display()))?
            .path();
        if path.is_dir() {
            rust_files(&path, into)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            into.push(path);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_of_the_tree_names_a_crate_and_a_tree_without_the_planner_is_refused() {
        let tree = "planner v0.1.0 (/somewhere/planner)\nserde v1.0.1\nserde_derive v1.0.1 (proc-macro)\nserde v1.0.1 (*)\n";
        let crates: Vec<_> = named_in(tree).unwrap().into_iter().collect();
        assert_eq!(crates, ["planner", "serde", "serde_derive"]);
        assert!(named_in("").is_err());
    }
}
