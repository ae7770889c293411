//! Builds Qdrant with different sets of patches in one temporary copy of its source, so that the builds are incremental.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context as _;
use tempfile::TempDir;

use super::plan::Plan;
use super::tree::Tree;
use crate::run;

/// The profile for Qdrant and its unit tests. Debug builds are too slow for the proofs' deadlines, and have assertions
/// that a release lacks; the full release profile would take hours.
pub const PROFILE: [&str; 9] = [
    "--release",
    "--config",
    "profile.release.opt-level=1",
    "--config",
    "profile.release.lto=\"off\"",
    "--config",
    "profile.release.codegen-units=256",
    "--config",
    "profile.release.incremental=true",
];

/// A copy of an unpatched source tree.
pub struct Workshop<'a> {
    original: &'a Tree,
    pub copy: Tree,
    /// The files that differ from the original.
    written: BTreeSet<String>,
    folder: TempDir,
}

impl<'a> Workshop<'a> {
    /// # Errors
    /// The tree cannot be copied.
    pub fn new(original: &'a Tree) -> anyhow::Result<Self> {
        let folder = tempfile::tempdir().context("create a temporary directory")?;
        let copy = folder.path().join("source");
        run::output(
            Command::new("cp")
                .arg("--recursive")
                .arg(original.root())
                .arg(&copy),
        )?;
        Ok(Self {
            original,
            copy: Tree::open(&copy)?,
            written: BTreeSet::new(),
            folder,
        })
    }

    /// Makes the copy the original with the edits of `plan`. Files that are already right keep their modification time.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn write(&mut self, plan: &Plan) -> anyhow::Result<()> {
        self.written.extend(plan.files.keys().cloned());
        for path in &self.written {
            let wanted = match plan.files.get(path) {
                Some(text) => Some(text.clone()),
                None => self.original.read(path)?,
            };
            if wanted != self.copy.read(path)? {
                let file = self.copy.root().join(path);
                let done =
                    wanted.map_or_else(|| fs::remove_file(&file), |text| fs::write(&file, text));
                done.with_context(|| format!("write {}", file.display()))?;
            }
        }
        Ok(())
    }

    /// Builds the copy, and returns the path of a binary with this name; or the compiler's errors.
    ///
    /// # Errors
    /// Cargo fails for another reason than an error in the source.
    pub fn build(&self, name: &str) -> anyhow::Result<Result<PathBuf, String>> {
        let mut command = run::cargo_in(self.copy.root());
        command.args([
            "build",
            "--quiet",
            "--bin",
            "qdrant",
            "--message-format=json",
        ]);
        let done = run::run_to_exit(command.args(PROFILE))?;
        let messages = run::cargo_messages(&done);
        let text = |message: &serde_json::Value, pointer| {
            Some(message.pointer(pointer)?.as_str()?.to_owned())
        };
        let errors = messages
            .iter()
            .filter(|it| text(it, "/message/level").as_deref() == Some("error"));
        // A full disk or a killed linker is an error too, but has no place in the source.
        let errors: String = errors
            .filter(|it| it.pointer("/message/spans/0").is_some())
            .filter_map(|it| text(it, "/message/rendered"))
            .collect();
        if !errors.is_empty() {
            return Ok(Err(errors));
        }
        let built = messages.iter().rev().find_map(|it| text(it, "/executable"));
        let built = built.filter(|_| done.status.success());
        let built =
            built.with_context(|| format!("build Qdrant: {}", run::one_line(&done.stderr)))?;
        let binary = self.folder.path().join(name);
        // Copy with `cp`. If this process wrote the file, a concurrently spawned child could inherit the descriptor,
        // and executing the binary would fail with ETXTBSY.
        run::output(Command::new("cp").arg(&built).arg(&binary)).context("copy Qdrant's binary")?;
        Ok(Ok(binary))
    }

    /// Like [`Self::build`], for source that must compile.
    ///
    /// # Errors
    /// The build fails.
    pub fn must_build(&self, name: &str) -> anyhow::Result<PathBuf> {
        let built = self.build(name)?;
        built.map_err(|errors| anyhow::anyhow!("the {name} Qdrant does not compile:\n{errors}"))
    }
}
