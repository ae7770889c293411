//! A second, older Qdrant or entrypoint beside the one under test.
//! Owns: finding them. Must not: run a rehearsal.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use entrypoint::qdrant::Build;
use planner::release::is_older;

use crate::ecs::Change;
use crate::standin::version_of;
use crate::tools::{Qdrant, STANDIN_NAME};

/// Names the older binary.
const VARIABLE: &str = "QDRANT_BIN_OLD";
/// Names an entrypoint that was built from a released version.
const RELEASED: &str = "ENTRYPOINT_BIN_OLD";
/// What the stand-in pretends to be.
const PRETENDED: &str = "1.18.3";

/// Why there is none; the stand-in can be any.
pub(crate) fn missing(qdrant: &Qdrant) -> Option<String> {
    let named = std::env::var_os(VARIABLE).is_some_and(|path| !path.is_empty());
    let none = || {
        format!(
            "it needs an older Qdrant beside {}: set {VARIABLE}",
            qdrant.label
        )
    };
    (!qdrant.standin && !named).then(none)
}

/// The entrypoint of a released version.
///
/// # Errors
/// When none is named, or there is none.
pub(crate) fn entrypoint() -> Result<PathBuf> {
    let named = std::env::var_os(RELEASED).filter(|path| !path.is_empty());
    let named = named.with_context(|| format!("it needs a released entrypoint: set {RELEASED}"))?;
    Path::new(&named)
        .canonicalize()
        .with_context(|| format!("{RELEASED}={}", Path::new(&named).display()))
}

/// The released image: its entrypoint, and its Qdrant if one is named and the stand-in is not under test.
///
/// # Errors
/// When either cannot be found.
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

/// The older one. A link to the stand-in is made in `folder`.
///
/// # Errors
/// When it cannot be found, or is not older.
pub(crate) fn beside(qdrant: &Qdrant, folder: &Path) -> Result<Qdrant> {
    let older = match qdrant.standin {
        true => pretended(folder)?,
        false => named(folder)?,
    };
    let (old, new) = (release(&older)?, release(qdrant)?);
    match is_older(Some(&old), Some(&new)) {
        Some(true) => Ok(older),
        _ => bail!("{VARIABLE} is Qdrant {old}, which is not older than {new}"),
    }
}

/// The release of a Qdrant, as its tasks say it.
///
/// # Errors
/// When it says something else.
pub(crate) fn release(qdrant: &Qdrant) -> Result<String> {
    if qdrant.standin {
        return Ok(version_of(&qdrant.program));
    }
    let build = Build::parse(&qdrant.label)?;
    Ok(build.version)
}

fn pretended(folder: &Path) -> Result<Qdrant> {
    let program = folder.join(format!("{STANDIN_NAME}-{PRETENDED}"));
    let this = std::env::current_exe().context("find this program")?;
    std::os::unix::fs::symlink(this, &program).context("link the stand-in")?;
    Ok(Qdrant {
        program,
        standin: true,
        label: format!("stand-in as {PRETENDED}"),
    })
}
