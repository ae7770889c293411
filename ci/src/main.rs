//! `cargo ci`: repository maintenance tasks that take more than one command. `.ci/run` calls some of them.
//!
//! This file only parses the command line; each command has its own module. None of this code ships in the image.

mod hex;
mod patch;
mod pin;
mod probe;
mod rebase;
mod run;
mod source;
mod toml_line;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "cargo ci", about = "Maintenance tasks for this repository")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Check or change the pinned Qdrant release and base images.
    Pin {
        #[command(subcommand)]
        what: pin::Command,
    },
    /// Apply, test or list our patches to Qdrant.
    Patch {
        #[command(subcommand)]
        what: patch::Command,
    },
    /// Check the entrypoint's assumptions against Qdrant's source. Exit code: 0 passed, 1 failed, 2 could not run.
    Probe(probe::Options),
    /// Check our patches and probes against another Qdrant release. Exit code: 0 passed, 1 failed, 2 could not run.
    Rebase(rebase::Options),
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    // These commands use exit code 2 to distinguish a check that could not run from one that failed.
    let is_check = matches!(cli.command, Command::Probe(_) | Command::Rebase(_));
    match dispatch(cli) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            if is_check {
                ExitCode::from(2)
            } else {
                ExitCode::FAILURE
            }
        }
    }
}

/// Runs the command and returns whether its checks passed.
fn dispatch(cli: Cli) -> anyhow::Result<bool> {
    let root = workspace_root()?;
    match cli.command {
        Command::Pin { what } => pin::run(&root, &what)?,
        Command::Patch { what } => patch::run(&root, &what)?,
        Command::Probe(options) => return probe::run(&root, &options),
        Command::Rebase(options) => return rebase::run(&root, &options),
    }
    Ok(true)
}

/// The directory with the workspace's Cargo.toml: the parent of this crate's directory at compile time.
fn workspace_root() -> anyhow::Result<PathBuf> {
    let here = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    let root = here
        .parent()
        .with_context(|| format!("{} has no parent directory", here.display()))?;
    Ok(root.to_path_buf())
}
