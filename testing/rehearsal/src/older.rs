//! Locates the older Qdrant and entrypoint binaries that upgrade scenarios run alongside the ones under test.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use planner::release::Build;
use planner::release::is_older_version;
use standin::{STANDIN_NAME, version_of};

use crate::ecs::Change;
use crate::tools::Qdrant;

/// Environment variable with the path of the older Qdrant.
const VARIABLE: &str = "QDRANT_BIN_OLD";
/// Environment variable with the path of a released entrypoint.
pub(crate) const RELEASED: &str = "ENTRYPOINT_BIN_OLD";
/// The commit of the release whose tasks run beside ours in the gate.
pub(crate) const NEWEST_RELEASE: &str = "9fa22a44";
/// The commit of the newest release that our tasks refuse to run beside.
pub(crate) const REFUSED_RELEASE: &str = "3b1e0b45";
/// The gate recovers a recorded store of each of these, and of the newest.
pub(crate) const OLDER_RELEASES: [&str; 4] = ["452adb7", "ba80017", "30ada13c", REFUSED_RELEASE];
/// The version that the stand-in reports when it acts as the older Qdrant.
const PRETENDED: &str = "1.18.3";

/// The older Qdrant that the environment names.
pub(crate) fn program() -> Option<std::path::PathBuf> {
    std::env::var_os(VARIABLE)
        .filter(|path| !path.is_empty())
        .map(Into::into)
}

/// The reason why no older Qdrant is available, if any. The stand-in can report any version.
pub(crate) fn missing(qdrant: &Qdrant) -> Option<String> {
    let named = program().is_some();
    let none = || {
        format!(
            "requires a Qdrant older than {}: set {VARIABLE}",
            qdrant.label
        )
    };
    (!qdrant.standin && !named).then(none)
}

/// The path of a released entrypoint binary, from `ENTRYPOINT_BIN_OLD`.
///
/// # Errors
/// When the variable is unset or the file does not exist.
pub(crate) fn entrypoint() -> Result<PathBuf> {
    let named = std::env::var_os(RELEASED).filter(|path| !path.is_empty());
    let named = named.with_context(|| format!("requires a released entrypoint: set {RELEASED}"))?;
    Path::new(&named)
        .canonicalize()
        .with_context(|| format!("{RELEASED}={}", Path::new(&named).display()))
}

/// Returns the task definition change that runs the released entrypoint. It also selects the older Qdrant, if one is
/// configured and a real Qdrant is under test.
///
/// # Errors
/// When either binary cannot be found.
pub(crate) fn image(qdrant: &Qdrant, folder: &Path) -> Result<Change> {
    let mut image = Change {
        program: Some(entrypoint()?),
        ..Change::default()
    };
    if !qdrant.standin && missing(qdrant).is_none() {
        let program = named(folder)?.program.display().to_string();
        image
            .env
            .insert("ENTRYPOINT_QDRANT_BIN".to_owned(), program);
    }
    Ok(image)
}

fn named(folder: &Path) -> Result<Qdrant> {
    let path = std::env::var(VARIABLE).context(VARIABLE)?;
    Qdrant::choose(Some(&path), folder)
}

/// Returns a Qdrant older than `qdrant`. For the stand-in, creates a symlink in `folder`.
///
/// # Errors
/// When the older Qdrant cannot be found, or its version is not actually older.
pub(crate) fn beside(qdrant: &Qdrant, folder: &Path) -> Result<Qdrant> {
    let older = match qdrant.standin {
        true => pretended(folder)?,
        false => named(folder)?,
    };
    let (old, new) = (release(&older)?, release(qdrant)?);
    match is_older_version(Some(&old), Some(&new)) {
        Some(true) => Ok(older),
        _ => bail!("{VARIABLE} is Qdrant {old}, which is not older than {new}"),
    }
}

/// The version of a Qdrant, in the form that its tasks report.
pub(crate) fn release(qdrant: &Qdrant) -> Result<String> {
    if qdrant.standin {
        return Ok(version_of(&qdrant.program));
    }
    let build = Build::parse(&qdrant.label)?;
    Ok(build.version)
}

fn pretended(folder: &Path) -> Result<Qdrant> {
    let program = folder.join(format!("{STANDIN_NAME}-{PRETENDED}"));
    let this = std::env::current_exe().context("locate the current executable")?;
    std::os::unix::fs::symlink(this, &program).context("link the stand-in")?;
    Ok(Qdrant {
        program,
        standin: true,
        label: format!("stand-in as {PRETENDED}"),
    })
}
