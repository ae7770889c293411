//! The programs that a tier's cases run. They are copies, so that a build during the run does not change them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::tools::{self, ROOT};

pub(super) struct Programs {
    pub entrypoint: PathBuf,
    pub rehearsal: PathBuf,
    pub standin: PathBuf,
}

impl Programs {
    /// Copies `entrypoint`, and the harness and the stand-in in `built`, side by side, as the scripts expect them.
    pub(super) fn copy(entrypoint: &Path, built: &Path, folder: &Path) -> Result<Self> {
        fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
        let copy = |from: &Path, name| {
            let to = folder.join(name);
            let copied = fs::copy(from, &to);
            copied.with_context(|| format!("copy {} to {}", from.display(), to.display()))?;
            anyhow::Ok(to)
        };
        Ok(Self {
            entrypoint: copy(entrypoint, "entrypoint")?,
            rehearsal: copy(&built.join("rehearsal"), "rehearsal")?,
            standin: copy(&built.join("standin"), "standin")?,
        })
    }
}

/// Builds the programs in the target's `debug` directory again, optimised. A real Qdrant and large loads need every
/// core, and slow code in a task or in the harness would make the cluster miss its deadlines.
pub(super) fn build_optimised() -> Result<()> {
    let mut build = Command::new("cargo");
    build.args(["build", "--locked", "--target-dir"]);
    build.arg(tools::target()?).current_dir(ROOT);
    for name in ["entrypoint", "rehearsal"] {
        let setting = format!("profile.dev.package.{name}.opt-level=1");
        build.args(["--package", name, "--config", &setting]);
    }
    tools::leave_cargo_run(&mut build);
    let status = build.status().context("run cargo build")?;
    ensure!(status.success(), "cargo build: {status}");
    Ok(())
}
