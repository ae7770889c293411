//! The limit on open file descriptors for this process and its children.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Raises the soft limit to the hard limit, which child processes inherit. Container engines default to a soft limit
/// of 1,024, which is too low for a Qdrant with a few hundred segments.
///
/// # Errors
/// Fails if the system call does, which is not expected for a value within the hard limit.
pub(crate) fn raise_limit() -> nix::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    if soft < hard {
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    }
    Ok(())
}
