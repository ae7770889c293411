//! `cargo ci pin`: manages the pinned Qdrant release in qdrant-src/pin.toml and keeps the Dockerfile's base images
//! consistent with it. The Dockerfile fetches the source itself.

mod images;
mod set;

use std::fs;
use std::path::Path;

use anyhow::{Context as _, bail};
use clap::Subcommand;
use serde::Deserialize;

use crate::toml_line;

/// The subcommands of `cargo ci pin`.
#[derive(Subcommand)]
pub enum Command {
    /// Check that the Dockerfile's images match the release in pin.toml.
    Check {
        /// Also require a digest for every image, as a release does.
        #[arg(long)]
        release: bool,
    },
    /// Pin another Qdrant release and update the Dockerfile's images to match.
    Set {
        /// The upstream tag, such as v1.2.3.
        tag: String,
        /// The path or URL of a git mirror. Defaults to the repository in pin.toml.
        #[arg(long, value_name = "MIRROR")]
        from: Option<String>,
    },
    /// Add the missing image digests to the Dockerfile. Requires `docker buildx`.
    Resolve,
}

/// The contents of pin.toml: the release of Qdrant that the image is built from.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pin {
    /// The git repository to fetch from.
    pub repository: String,
    pub tag: String,
    /// The hash of the tagged commit.
    pub commit: String,
    /// The git tree hash of that commit.
    pub tree: String,
}

/// Checks or changes the pin of the workspace at `root`.
///
/// # Errors
/// A file cannot be read or written, or the check failed; the error has one line for each finding.
pub fn run(root: &Path, command: &Command) -> anyhow::Result<()> {
    let pin = read(root)?;
    match command {
        Command::Check { release } => {
            let findings = images::findings(&images::read(root)?, &pin.tag, *release);
            if !findings.is_empty() {
                bail!("{}", findings.join("\n       "));
            }
            println!("pin: {} at {}", pin.tag, pin.commit);
            Ok(())
        }
        Command::Set { tag, from } => set::run(root, &pin, tag, from.as_deref()),
        Command::Resolve => images::resolve(root),
    }
}

/// Reads the pin of the workspace at `root`.
///
/// # Errors
/// The file cannot be read, or has a missing or unknown key.
pub fn read(root: &Path) -> anyhow::Result<Pin> {
    let path = root.join("qdrant-src/pin.toml");
    let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    toml_line::read(&path.display().to_string(), &text)
}
