//! Locates the programs under test, the entrypoint and Qdrant, and builds the entrypoint when needed.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use planner::release::Build;
use serde::Serialize;
use standin::STANDIN_NAME;

/// The repository's root.
pub(crate) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Whether this program name denotes the stand-in, with or without a version suffix.
pub(crate) fn is_standin(program: &std::ffi::OsStr) -> bool {
    let name = program.to_str();
    name.is_some_and(|name| name.starts_with(STANDIN_NAME))
}

/// The Qdrant that entrypoints start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Qdrant {
    pub program: PathBuf,
    /// Whether this is the stand-in rather than a real Qdrant.
    pub standin: bool,
    /// Display name: its `--version` output, or `stand-in`.
    pub label: String,
}

impl Qdrant {
    /// Selects Qdrant from `--qdrant PATH` or `--qdrant standin`, then `QDRANT_BIN`, and defaults to the stand-in, for
    /// which it creates a symlink in `folder`.
    ///
    /// # Errors
    /// When the named program does not exist, or the link cannot be made.
    pub(crate) fn choose(asked: Option<&str>, folder: &Path) -> Result<Self> {
        let named = match asked {
            Some("standin") => None,
            Some(path) => Some(PathBuf::from(path)),
            None => std::env::var_os("QDRANT_BIN")
                .filter(|v| !v.is_empty())
                .map(PathBuf::from),
        };
        let Some(path) = named else {
            return Self::standin(folder);
        };
        let program = path.canonicalize().with_context(|| {
            format!(
                "find the Qdrant binary {}: pass --qdrant PATH or --qdrant standin",
                path.display()
            )
        })?;
        let answer = Command::new(&program).arg("--version").output();
        let answer = answer.with_context(|| format!("run {} --version", program.display()))?;
        let label = String::from_utf8_lossy(&answer.stdout).trim().to_owned();
        if !answer.status.success() || label.is_empty() {
            bail!(
                "{} --version: {}; is this a Qdrant binary?",
                program.display(),
                answer.status
            );
        }
        Ok(Self {
            program,
            standin: false,
            label,
        })
    }

    /// Whether this Qdrant's `--version` output lists the named patch.
    pub(crate) fn has_patch(&self, name: &str) -> bool {
        let build = Build::parse(&self.label);
        build.is_ok_and(|build| build.patches.contains(name))
    }

    fn standin(folder: &Path) -> Result<Self> {
        let program = folder.join(STANDIN_NAME);
        let this = std::env::current_exe().context("locate the current executable")?;
        std::os::unix::fs::symlink(this, &program).context("link the stand-in")?;
        Ok(Self {
            program,
            standin: true,
            label: "stand-in".into(),
        })
    }
}

/// Locates the entrypoint. Uses `--entrypoint PATH` if given. Under `cargo run`, builds it with the same cargo, in the
/// release profile if `release` is set or this is a release build. Otherwise uses the binary in the target directory.
///
/// # Errors
/// When the entrypoint cannot be built or found.
pub(crate) fn entrypoint(asked: Option<&Path>, release: bool) -> Result<PathBuf> {
    if let Some(path) = asked {
        return path
            .canonicalize()
            .with_context(|| format!("find {}", path.display()));
    }
    let release = release || profile_folder()?.ends_with("release");
    let target = target()?;
    let profile = if release { "release" } else { "debug" };
    let built = target.join(profile).join("entrypoint");
    // These two variables are set only when running under `cargo run`.
    if let (Some(cargo), Some(crate_folder)) = (
        std::env::var_os("CARGO"),
        std::env::var_os("CARGO_MANIFEST_DIR"),
    ) {
        println!("building the entrypoint ({profile})");
        let mut build = Command::new(cargo);
        build.args(["build", "--package=entrypoint", "--bins"]);
        build
            .arg("--target-dir")
            .arg(&target)
            .current_dir(crate_folder);
        // Debug builds share this crate's features, and so its dependencies. Release builds are benchmarked,
        // so they use the image's features.
        build.arg(if release {
            "--release"
        } else {
            "--package=rehearsal"
        });
        leave_cargo_run(&mut build);
        let status = build
            .status()
            .context("run cargo build --package entrypoint")?;
        if !status.success() {
            bail!("cargo build --package entrypoint: {status}");
        }
    }
    if !built.exists() {
        bail!(
            "{} does not exist: run `cargo build --package entrypoint` first",
            built.display()
        );
    }
    Ok(built)
}

/// Whether the program is on `PATH`.
pub(crate) fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join(program).exists())
}

fn profile_folder() -> Result<PathBuf> {
    let this = std::env::current_exe().context("locate the current executable")?;
    let folder = this.parent().context("locate the executable's directory")?;
    Ok(folder.to_owned())
}

/// Cargo's target directory.
pub(crate) fn target() -> Result<PathBuf> {
    let folder = profile_folder()?;
    let target = folder.parent().context("locate the target directory")?;
    Ok(target.to_owned())
}

/// Removes the variables that `cargo run` sets for this crate. Build scripts that watch them (ring's does) would
/// otherwise rerun in every `cargo` that the command starts, and rebuild all their dependents.
pub(crate) fn leave_cargo_run(command: &mut Command) {
    let of_this_crate =
        |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(of_this_crate) {
            command.env_remove(name);
        }
    }
}
