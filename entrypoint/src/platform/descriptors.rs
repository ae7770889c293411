//! How many files and connections this process and those it starts may have open at once.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Takes all that is allowed: engines start containers with a soft limit of 1,024, which is less than a Qdrant with some
/// hundred segments needs, and leave the hard one to who asks. Processes that are started inherit it.
///
/// # Errors
/// The system refuses, which it does not below the hard limit.
pub(crate) fn take_all() -> nix::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    if soft < hard {
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    }
    Ok(())
}
