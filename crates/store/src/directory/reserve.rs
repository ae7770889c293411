//! Reserves space that backups cannot use, because after a total loss new tasks must write their records before they
//! can restore. The reserve is a placeholder file that is deleted when a record does not fit.

use nix::fcntl::renameat;

use super::temporary::{FILE_MODE, Temporary};
use super::{DirectoryStore, walk};
use crate::{Op, Prefix, StoreError};

/// The name of the placeholder file that reserves space. The leading dot ensures that it is not a valid key.
const NAME: &str = ".reserve";
const BYTES: usize = 4 << 20;

impl DirectoryStore {
    pub(super) fn create_space_reserve(&self) -> Result<(), StoreError> {
        const OP: Op = Op::WriteBlob;
        let place = self.root.join(NAME).display().to_string();
        let dir = walk::open_or_create(&self.root, &Prefix::root(), OP)?;
        if walk::stat_entry(&dir, NAME, OP, &place)?.is_some() {
            return Ok(());
        }
        let made = dir.try_clone().and_then(|handle| {
            let (file, _) = Temporary::write(handle, &vec![0; BYTES], FILE_MODE)?;
            renameat(&dir, file.name(), &dir, NAME)?;
            file.keep_on_drop();
            Ok(())
        });
        made.map_err(|error| StoreError::from_os_error(OP, place, error))
    }

    /// Runs `write`. If the store is full, deletes the reserve and retries once.
    pub(super) fn write_freeing_reserve_if_full<T>(
        &self,
        write: impl Fn() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        match write() {
            Err(full) if full.is_full() => match std::fs::remove_file(self.root.join(NAME)) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(full),
                // Also retry if another task has just deleted the reserve.
                _ => write(),
            },
            written => written,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::{Key, Store};

    #[test]
    fn a_full_store_accepts_records_but_not_backups() {
        let dir = tempfile::tempdir().unwrap();
        let mount = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=6m", "tmpfs"])
            .arg(dir.path())
            .output();
        if !mount.is_ok_and(|mount| mount.status.success()) {
            return eprintln!("skipped: no small file system can be mounted");
        }
        let store = DirectoryStore::new(dir.path());
        let reserved = store.reserve();
        let filled = std::fs::write(dir.path().join("backups"), vec![1; 2 * BYTES]);
        let record = store.put(&Key::new("members/a.json").unwrap(), b"{}");
        let backup = store.reserve();
        Command::new("umount").arg(dir.path()).status().unwrap();
        assert!(reserved.is_ok() && filled.is_err());
        record.unwrap();
        assert!(backup.unwrap_err().is_full());
    }
}
