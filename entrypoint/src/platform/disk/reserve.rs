//! A file that holds some disk space back, and is deleted when the disk is full.
//!
//! Qdrant cannot start on a disk without a free block, and data cannot be quarantined there. The reserve is smaller
//! than the free space below which Qdrant refuses writes, so that releasing it does not let clients fill the disk again.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::STATE_DIR;
use crate::events;
use crate::platform::vitals::{DiskSpace, disk_space};

const RESERVE: &str = "reserve";
const LARGEST: u64 = 32 << 20;
const INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the reserve of this storage directory, for as long as the task runs.
pub(crate) async fn maintain_reserved_space(storage: PathBuf) {
    let mut was_failing = false;
    loop {
        let path = storage.join(STATE_DIR).join(RESERVE);
        let adjust = move || disk_space(&path).map_or(Ok(()), |disk| adjust(&path, &disk));
        let result = tokio::task::spawn_blocking(adjust).await;
        let failure = result.unwrap_or_else(|panic| Err(panic.into())).err();
        if let Some(error) = failure.as_ref().filter(|_| !was_failing) {
            let what = format_args!(
                "Cannot keep a reserve of disk space in {}",
                storage.display()
            );
            tracing::warn!(event = events::ACTION_FAILED, "{what}: {error}");
        }
        was_failing = failure.is_some();
        tokio::time::sleep(INTERVAL).await;
    }
}

fn adjust(path: &Path, disk: &DiskSpace) -> io::Result<()> {
    let size = (disk.size / 100).min(LARGEST);
    let held = match fs::metadata(path) {
        Ok(file) => file.len(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
        Err(error) => return Err(error),
    };
    if held > 0 && disk.free < size / 4 {
        fs::remove_file(path)?;
        tracing::warn!(
            event = events::RESERVE_RELEASED,
            "The disk is full; released its reserve of {} KiB. Delete data, or use a larger disk",
            held >> 10
        );
    } else if held < size && disk.free >= 8 * size {
        let length = size.try_into().map_err(io::Error::other)?;
        nix::fcntl::posix_fallocate(File::create(path)?, 0, length)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn the_reserve_is_released_on_a_full_disk_and_returns_with_ample_room() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(RESERVE);
        let allocated_kib = |free_kib: u64| {
            let disk = DiskSpace {
                size: 100 << 20,
                free: free_kib << 10,
                inodes: 0,
                inodes_free: 0,
            };
            adjust(&path, &disk).unwrap();
            fs::metadata(&path).map_or(0, |file| file.blocks() / 2)
        };
        let held = [8000, 9000, 256, 255, 8000, 9000].map(allocated_kib);
        assert_eq!(
            held.map(|kib| kib >= 1024),
            [false, true, true, false, false, true]
        );
    }
}
