//! Names and removes the directory store's temporary files, including those left by a killed writer. No other files
//! are touched.

use std::fs::File;
use std::io::{self, Write as _};
use std::time::{Duration, SystemTime};

use nix::dir::Dir;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;
use nix::unistd::{UnlinkatFlags, unlinkat};
use uuid::Uuid;

use crate::key::is_valid_segment;

/// The leading dot ensures that a temporary name is never a valid key.
const PREFIX: &str = ".entrypoint-";
const SUFFIX: &str = ".tmp";
pub(super) const FILE_MODE: u32 = 0o640;
pub(super) const SECRET_MODE: u32 = 0o600;
/// The age at which a temporary file is considered abandoned. A writer that was paused for longer finds its file
/// missing, gets an error and starts again.
const STALE: Duration = Duration::from_secs(60 * 60);
/// Limits on the entries scanned and the files removed per sweep, to keep a sweep fast on EFS.
const SWEEP_ENTRIES: usize = 1024;
const SWEEP_REMOVALS: usize = 32;

/// The naming scheme for unfinished blobs: `.NAME.ID.partial` next to `NAME`.
pub(super) struct PartialFileNaming;

impl PartialFileNaming {
    const SUFFIX: &str = ".partial";

    /// Returns a unique temporary name for `target`. The leading dot ensures that it is not a valid key.
    pub(super) fn name_for(target: &str) -> String {
        format!(".{target}.{}{}", Uuid::new_v4().simple(), Self::SUFFIX)
    }

    /// Returns the final name for a partial file, or `None` if `name` does not follow the scheme.
    pub(super) fn final_name_of(name: &str) -> Option<&str> {
        let (target, id) = name
            .strip_prefix('.')?
            .strip_suffix(Self::SUFFIX)?
            .rsplit_once('.')?;
        (is_valid_segment(target) && id.len() == 32 && Uuid::try_parse(id).is_ok())
            .then_some(target)
    }
}

/// A written and synced temporary file, removed when dropped.
pub(super) struct Temporary {
    dir: File,
    name: String,
    remove_on_drop: bool,
}

impl Temporary {
    /// Writes `value` to a new file in `dir` and syncs it. Also returns the file's mtime, which is the current time on
    /// the file server.
    pub(super) fn write(
        dir: File,
        value: &[u8],
        mode: u32,
    ) -> io::Result<(Self, Option<SystemTime>)> {
        let name = format!("{PREFIX}{}{SUFFIX}", Uuid::new_v4().simple());
        let flags =
            OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let fd = openat(&dir, name.as_str(), flags, Mode::from_bits_truncate(mode))?;
        let temporary = Self {
            dir,
            name,
            remove_on_drop: true,
        };
        let mut file = File::from(fd);
        file.write_all(value)?;
        file.sync_all()?;
        let now = file
            .metadata()
            .and_then(|metadata| metadata.modified())
            .ok();
        Ok((temporary, now))
    }

    pub(super) fn name(&self) -> &str {
        self.name.as_str()
    }

    /// Keeps the file from being removed on drop. Call it after renaming the file.
    pub(super) fn keep_on_drop(mut self) {
        self.remove_on_drop = false;
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if self.remove_on_drop {
            // If this fails, a later sweep removes the file.
            let _ = unlinkat(&self.dir, self.name.as_str(), UnlinkatFlags::NoRemoveDir);
        }
    }
}

/// Removes this store's temporary files in `dir` that are stale at `now`. Both `now` and the mtimes come from the file
/// server, so clock skew does not matter. Errors are ignored, because the next process sweeps again.
pub(super) fn remove_stale_files(dir: &File, now: Option<SystemTime>) {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let Some(now) = now else { return };
    let Ok(mut entries) = Dir::openat(dir, ".", flags, Mode::empty()) else {
        return;
    };
    let stale = entries
        .iter()
        .take(SWEEP_ENTRIES)
        .filter_map(|entry| entry.ok()?.file_name().to_str().ok().map(str::to_owned))
        .filter(|name| is_ours(name) && is_stale(dir, name, now))
        .take(SWEEP_REMOVALS);
    for name in stale {
        let _ = unlinkat(dir, name.as_str(), UnlinkatFlags::NoRemoveDir);
    }
}

fn is_ours(name: &str) -> bool {
    name.strip_prefix(PREFIX)
        .and_then(|rest| rest.strip_suffix(SUFFIX))
        .is_some_and(|id| Uuid::try_parse(id).is_ok())
}

fn is_stale(dir: &File, name: &str, now: SystemTime) -> bool {
    let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    let age = || -> io::Result<Option<Duration>> {
        let metadata = File::from(openat(dir, name, flags, Mode::empty())?).metadata()?;
        Ok(now
            .duration_since(metadata.modified()?)
            .ok()
            .filter(|_| metadata.is_file()))
    };
    age().is_ok_and(|age| age.is_some_and(|age| age > STALE))
}
