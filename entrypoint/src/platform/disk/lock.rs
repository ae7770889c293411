//! One task at a time on a storage directory. Whoever gives the same volume to all tasks of a service would have them
//! overwrite each other's data.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use super::{At, DiskError, read_if_there};

const FILE: &str = "lock";
/// The name of the task in it.
const LIMIT: u64 = 4096;
/// Between two tries.
const AGAIN: Duration = Duration::from_millis(500);

/// The lock; it ends with this value, and with the process.
#[derive(Debug)]
pub(crate) struct Held {
    /// Nothing where the file system has no locks.
    _lock: Option<File>,
}

/// Takes the lock in this directory of ours for `task`. One that somebody else has is waited for: a file server gives
/// back the locks of a machine that has died only after a while.
///
/// # Errors
/// [`DiskError::Shared`] when it is not free after `patience`, [`DiskError::Lock`] when nobody knows.
pub(super) async fn hold(
    ours: &Path,
    storage: &Path,
    task: &str,
    patience: Duration,
) -> Result<Held, DiskError> {
    let path = ours.join(FILE);
    let began = Instant::now();
    let mut said = false;
    loop {
        let mut options = OpenOptions::new();
        let options = options.create(true).read(true).write(true).truncate(false);
        let mut lock = options.open(&path).at("open", &path)?;
        match lock.try_lock() {
            Ok(()) => {
                // The name is for people. On a full disk Qdrant has to start all the same, or nobody could make room.
                let named = lock
                    .set_len(0)
                    .and_then(|()| lock.write_all(task.as_bytes()));
                if let Err(error) = named {
                    tracing::warn!(
                        event = crate::events::WARNING,
                        "{} does not name this task: {error}",
                        path.display()
                    );
                }
                return Ok(Held { _lock: Some(lock) });
            }
            Err(TryLockError::WouldBlock) if began.elapsed() < patience => {
                if !said {
                    let by = holder(&path)?;
                    tracing::warn!(
                        event = crate::events::WARNING,
                        "{} is in use by task {by}: waiting until that has ended",
                        storage.display()
                    );
                    said = true;
                }
                tokio::time::sleep(AGAIN).await;
            }
            Err(TryLockError::WouldBlock) => {
                return Err(DiskError::Shared {
                    path: storage.to_owned(),
                    by: holder(&path)?,
                });
            }
            Err(TryLockError::Error(why)) => return without(&path, why),
        }
    }
}

/// Not every file system has locks, and none is worse off without. Any other error does not say whether somebody is
/// there.
fn without(path: &Path, source: io::Error) -> Result<Held, DiskError> {
    if source.kind() == io::ErrorKind::Unsupported {
        tracing::debug!("{} cannot be locked: {source}", path.display());
        return Ok(Held { _lock: None });
    }
    Err(DiskError::Lock {
        path: path.to_owned(),
        source,
    })
}

fn holder(path: &Path) -> Result<String, DiskError> {
    let name = read_if_there(path, LIMIT)?.unwrap_or_default();
    Ok(match name.is_empty() {
        true => "that does not say its name".to_owned(),
        false => String::from_utf8_lossy(&name).into_owned(),
    })
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;

    use super::*;

    #[test]
    fn only_a_file_system_without_locks_does_without() {
        let path = Path::new("/d/lock");
        for none in [Errno::EOPNOTSUPP, Errno::ENOSYS] {
            assert!(without(path, none.into()).is_ok(), "{none}");
        }
        for unknown in [Errno::EIO, Errno::ENOLCK, Errno::EDQUOT, Errno::ESTALE] {
            let why = without(path, unknown.into()).unwrap_err().to_string();
            assert!(why.starts_with("lock /d/lock: "), "{why}");
            assert_eq!(why.lines().count(), 1, "{why}");
        }
    }
}
