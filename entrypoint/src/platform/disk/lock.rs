//! Ensures that only one task uses a storage directory. If the same volume were mounted into all tasks of a service,
//! they would overwrite each other's data.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use super::{DiskError, IoContext, read_if_exists};

const FILE: &str = "lock";
/// The size limit for reading the holder's task ID from the lock file.
const LIMIT: u64 = 4096;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A guard for the lock, which is released on drop or when the process exits.
#[derive(Debug)]
pub(crate) struct DiskLock {
    /// The locked file, or `None` if the file system does not support locks.
    _lock: Option<File>,
}

/// Takes the lock in `state_dir` for `task`. Waits if it is held, because a file server releases the locks of a dead
/// machine only after a delay.
///
/// # Errors
/// [`DiskError::LockedByOtherTask`] if the lock is still held after `timeout`, or [`DiskError::LockingFailed`] if locking fails.
pub(super) async fn acquire(
    state_dir: &Path,
    storage: &Path,
    task: &str,
    timeout: Duration,
) -> Result<DiskLock, DiskError> {
    let path = state_dir.join(FILE);
    let began = Instant::now();
    let mut warned = false;
    loop {
        let mut options = OpenOptions::new();
        let options = options.create(true).read(true).write(true).truncate(false);
        let mut lock = options.open(&path).at("open", &path)?;
        match lock.try_lock() {
            Ok(()) => {
                // The task ID in the lock file is only informational, so a failed write is not fatal. Qdrant must
                // start even on a full disk, so that users can free space.
                let named = lock
                    .set_len(0)
                    .and_then(|()| lock.write_all(task.as_bytes()));
                if let Err(error) = named {
                    tracing::warn!(
                        event = crate::events::WARNING,
                        "Cannot write this task's ID to the lock file {}: {error}",
                        path.display()
                    );
                }
                return Ok(DiskLock { _lock: Some(lock) });
            }
            Err(TryLockError::WouldBlock) if began.elapsed() < timeout => {
                if !warned {
                    let by = holder(&path)?;
                    tracing::warn!(
                        event = crate::events::WARNING,
                        "{} is in use by task {by}; waiting for that task to release the storage directory",
                        storage.display()
                    );
                    warned = true;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Err(TryLockError::WouldBlock) => {
                return Err(DiskError::LockedByOtherTask {
                    path: storage.to_owned(),
                    by: holder(&path)?,
                });
            }
            Err(TryLockError::Error(why)) => return on_lock_error(&path, why),
        }
    }
}

/// Continues without a lock if the file system does not support locks. Any other error is fatal, because another task
/// may hold the lock.
fn on_lock_error(path: &Path, source: io::Error) -> Result<DiskLock, DiskError> {
    if source.kind() == io::ErrorKind::Unsupported {
        tracing::debug!("{} cannot be locked: {source}", path.display());
        return Ok(DiskLock { _lock: None });
    }
    Err(DiskError::LockingFailed {
        path: path.to_owned(),
        source,
    })
}

fn holder(path: &Path) -> Result<String, DiskError> {
    let name = read_if_exists(path, LIMIT)?.unwrap_or_default();
    Ok(match name.is_empty() {
        true => "(unknown ID)".to_owned(),
        false => String::from_utf8_lossy(&name).into_owned(),
    })
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;

    use super::*;

    #[test]
    fn only_a_file_system_without_lock_support_runs_unlocked() {
        let path = Path::new("/d/lock");
        for none in [Errno::EOPNOTSUPP, Errno::ENOSYS] {
            assert!(on_lock_error(path, none.into()).is_ok(), "{none}");
        }
        for unknown in [Errno::EIO, Errno::ENOLCK, Errno::EDQUOT, Errno::ESTALE] {
            let why = on_lock_error(path, unknown.into()).unwrap_err().to_string();
            assert!(why.starts_with("cannot lock /d/lock: "), "{why}");
            assert_eq!(why.lines().count(), 1, "{why}");
        }
    }
}
