//! `cargo ci patch`: applies our patches to a Qdrant source tree. It plans and validates all edits before writing any.

mod assume;
mod changes;
pub mod manifest;
mod mutate;
pub mod plan;
pub mod proof;
pub mod rule;
mod select;
mod state;
pub mod summary;
pub mod tree;
pub mod unit_tests;
mod verify;
pub mod workshop;
mod write;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};

use manifest::Patch;
use plan::{Parts, Plan};
use state::State;
use tree::Tree;

use crate::{pin, source};

/// The subcommands of `cargo ci patch`.
#[derive(Subcommand)]
pub enum Command {
    /// Apply the patches to a source tree. If one fails, nothing is changed.
    Apply(Apply),
    /// Check that a source tree has exactly this repository's patches, and optionally run their tests.
    Verify(Verify),
    /// Run each patch's proofs on two builds of one release, and print whether it is needed, fixed upstream or broken.
    Prove {
        /// A Qdrant binary with the patches.
        #[arg(long, value_name = "FILE")]
        patched: PathBuf,
        /// A Qdrant binary without them.
        #[arg(long, value_name = "FILE")]
        plain: PathBuf,
    },
    /// Build Qdrant without each hook in turn, and check that its proof fails.
    Mutate {
        /// An unpatched checkout of Qdrant's source. It is not changed.
        #[arg(long, value_name = "DIR")]
        tree: PathBuf,
        /// Check only the hooks whose PATCH/HOOK starts with this, such as 0005 or 0005-write-fence/sign.
        #[arg(long, value_name = "PREFIX", default_value = "")]
        only: String,
    },
    /// List the patches. With --tree, also show whether they apply to that source tree.
    List {
        /// A checkout of Qdrant's source.
        #[arg(long, value_name = "DIR")]
        tree: Option<PathBuf>,
    },
    /// Print the statement of our changes to a source tree, for distribution with Qdrant's license.
    Changes {
        /// A checkout of Qdrant's source, after `apply`.
        #[arg(long, value_name = "DIR")]
        tree: PathBuf,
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
    /// Accept a source tree without git history even if it does not match the release in pin.toml.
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
    let run_proof = |binary: &Path, test: &str| proof::run_one(root, binary, test);
    match command {
        Command::Apply(options) => {
            let tree = Tree::open(&options.tree)?;
            // Without git history, only the pinned hash can show that the tree is unmodified. Skip this check if the
            // tree is already patched, which its state file shows.
            if !options.any_release && !tree.has_history() && State::of(&tree)?.is_none() {
                source::verify(tree.root(), &pin::read(root)?).context(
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
        Command::Prove { patched, plain } => {
            let findings = proof::assess(&patches, [patched, plain], run_proof)?;
            print!("{}", proof::list(&findings));
            match findings.iter().find(|it| !it.need.holds()) {
                Some(first) => bail!("{}: {}", first.patch, first.need),
                None => Ok(()),
            }
        }
        Command::Mutate { tree, only } => {
            mutate::run(&patches, &Tree::open(tree)?, only, run_proof)
        }
        Command::List { tree } => list(&patches, tree.as_deref()),
        Command::Changes { tree } => {
            print!("{}", changes::statement(&patches, &Tree::open(tree)?)?);
            Ok(())
        }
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
    let state = State::after(parts, &plan);
    let mut files = plan.files.clone();
    files.insert(state::FILE.to_owned(), state.text()?);
    write::all_or_nothing(tree.root(), &files, disk).context("nothing applied")?;
    Ok(format!(
        "applied {} of {} patches, {} files touched, fingerprint {}",
        plan.applied.len(),
        patches.len(),
        plan.files.len(),
        state.fingerprint
    ))
}

/// One line for each hook that does not apply.
fn refusals(plan: &Plan) -> String {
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
    let Some(tree) = tree else {
        for Patch {
            folder, manifest, ..
        } in patches
        {
            println!(
                "{folder}: {}\n    drop when: {}",
                manifest.summary, manifest.drop_when
            );
        }
        return Ok(());
    };
    let tree = Tree::open(tree)?;
    if let Some(state) = State::of(&tree)? {
        println!("applied patches: {}", state.patches.join(", "));
        return verify::check_unmodified(patches, Parts::All, &tree, &state).map(drop);
    }
    let plan = plan::plan(patches, &tree, Parts::All)?;
    let verdict = summary::verdict(&plan.outcomes);
    let next = if plan.applies() {
        "* Run `cargo ci patch apply`, then build and test (docs/development/upstream.md).\n"
    } else {
        ""
    };
    print!(
        "# {}: {verdict}\n\n{}{next}\n{}",
        tree.root().display(),
        summary::actions(&plan.outcomes),
        summary::details(&plan.outcomes, &plan.assessments)
    );
    if !plan.applies() {
        bail!("{verdict}");
    }
    Ok(())
}

#[cfg(test)]
mod tests;
