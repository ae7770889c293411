//! `cargo ci patch`: applies our patches to a Qdrant source tree. It plans and validates all edits before writing any.

pub mod manifest;
pub mod plan;
pub mod rule;
mod state;
pub mod tree;
mod verify;
mod write;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};

use manifest::Patch;
use plan::Parts;
use state::State;
use tree::Tree;

use crate::{pin, source};

/// The subcommands of `cargo ci patch`.
#[derive(Subcommand)]
pub enum Command {
    /// Apply all patches to a source tree. If one fails, nothing is changed.
    Apply(Apply),
    /// Check that a source tree has exactly this repository's patches, and optionally run their tests.
    Verify(Verify),
    /// List the patches. With --tree, also show whether they apply to that source tree.
    List {
        /// A checkout of Qdrant's source.
        #[arg(long, value_name = "DIR")]
        tree: Option<PathBuf>,
    },
}

/// The options of `cargo ci patch apply`.
#[derive(Args)]
pub struct Apply {
    /// A checkout of Qdrant's source.
    #[arg(long, value_name = "DIR")]
    tree: PathBuf,
    /// Allow uncommitted changes in this tracked file, provided that no patch touches it. May be repeated.
    #[arg(long, value_name = "FILE")]
    allow_changed: Vec<String>,
    /// Accept a source tree without git history even if it does not match a release in pin.toml.
    #[arg(long)]
    any_release: bool,
    /// Apply only the patches' tests, not their fixes, to confirm that the regression tests fail.
    #[arg(long)]
    tests_only: bool,
}

/// The options of `cargo ci patch verify`.
#[derive(Args)]
pub struct Verify {
    /// A patched checkout of Qdrant's source.
    #[arg(long, value_name = "DIR")]
    tree: PathBuf,
    /// Build the patched packages and run the patches' own tests.
    #[arg(long)]
    test: bool,
    /// Arguments for cargo test, for example --release.
    #[arg(last = true, requires = "test")]
    cargo: Vec<String>,
}

/// Runs a subcommand on the patches of the workspace at `root`.
///
/// # Errors
/// The error has one line for each problem found.
pub fn run(root: &Path, command: &Command) -> anyhow::Result<()> {
    let patches = manifest::read_all(&root.join("patches"))?;
    match command {
        Command::Apply(options) => {
            let tree = Tree::open(&options.tree)?;
            // Without git history, only the pinned hash can show that the tree is unmodified. Skip this check if the
            // tree is already patched, which its state file shows.
            if !options.any_release && !tree.has_history() && State::of(&tree)?.is_none() {
                source::verify(tree.root(), &pin::read(root)?.releases()).context(
                    "nothing applied; pass --any-release to patch a release that is not pinned",
                )?;
            }
            let parts = if options.tests_only {
                Parts::TestsOnly
            } else {
                Parts::All
            };
            println!(
                "{}",
                apply(
                    &patches,
                    &tree,
                    parts,
                    &options.allow_changed,
                    &mut write::RealDisk
                )?
            );
            Ok(())
        }
        Command::Verify(options) => verify::run(
            &patches,
            &Tree::open(&options.tree)?,
            options.test,
            &options.cargo,
        ),
        Command::List { tree } => list(&patches, tree.as_deref()),
    }
}

/// Applies `patches` to `tree` and returns a summary line.
fn apply(
    patches: &[Patch],
    tree: &Tree,
    parts: Parts,
    allow_changed: &[String],
    disk: &mut dyn write::Disk,
) -> anyhow::Result<String> {
    if let Some(state) = State::of(tree)? {
        verify::check_unmodified(patches, parts, tree, &state)?;
        return Ok("the tree already has these patches: nothing to do".to_owned());
    }
    let changed = tree.changed()?;
    if let Some(path) = changed.iter().find(|path| !allow_changed.contains(path)) {
        bail!("{path} differs from HEAD: use a clean checkout, or pass --allow-changed {path}");
    }
    let plan = plan::plan(patches, tree, parts)?;
    if let Some(path) = changed.iter().find(|path| plan.files.contains_key(*path)) {
        bail!("{path} has uncommitted changes and a patch touches it: use a clean checkout");
    }
    if !plan.applies() {
        bail!("{}", refusals(&plan));
    }
    let state = State::after(patches, parts, &plan);
    let mut files = plan.files.clone();
    files.insert(state::FILE.to_owned(), state.text()?);
    write::all_or_nothing(tree.root(), &files, disk).context("nothing applied")?;
    Ok(format!(
        "applied {} patches, {} files touched, fingerprint {}",
        patches.len(),
        plan.files.len(),
        state.fingerprint
    ))
}

/// One line for each hook that does not apply.
fn refusals(plan: &plan::Plan) -> String {
    let lines: Vec<String> = plan
        .refusals()
        .map(|one| {
            format!(
                "{}, {}, {}: {}; the tree is unchanged",
                one.patch, one.hook, one.file, one.detail
            )
        })
        .collect();
    lines.join("\n       ")
}

fn list(patches: &[Patch], tree: Option<&Path>) -> anyhow::Result<()> {
    for patch in patches {
        println!(
            "{}: {} (covers {})",
            patch.folder,
            patch.manifest.summary,
            patch.manifest.covers.join(", ")
        );
    }
    let Some(tree) = tree else { return Ok(()) };
    let tree = Tree::open(tree)?;
    if let Some(state) = State::of(&tree)? {
        println!("applied patches: {}", state.patches.join(", "));
        return verify::check_unmodified(patches, Parts::All, &tree, &state);
    }
    let plan = plan::plan(patches, &tree, Parts::All)?;
    for one in &plan.assessments {
        println!(
            "  {}, {}: {:?} {}",
            one.patch, one.hook, one.verdict, one.detail
        );
    }
    if !plan.applies() {
        bail!("{} hooks do not apply", plan.refusals().count());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
