//! Keeps the last part of a disk free.
//!
//! Qdrant maps sparse files. When the disk has no block left for a page that is written, the process gets SIGBUS, and
//! gets it again at every start.

use std::io;
use std::path::Path;

const MIB: u64 = 1 << 20;

/// The reserve is half of the smallest one that the entrypoint's controller plans a transfer with.
fn reserve(capacity: u64) -> u64 {
    (capacity / 200).min(128 * MIB)
}

/// Checks that the reserve remains free after `bytes` are written to the file system of `path`.
///
/// # Errors
/// It does not, or the file system cannot be measured.
pub fn check(path: &Path, bytes: u64) -> io::Result<()> {
    let disk = fs4::statvfs(path)?;
    let (free, reserve) = (disk.available_space(), reserve(disk.total_space()));
    let needed = bytes.saturating_add(reserve);
    if free >= needed {
        return Ok(());
    }
    let message = format!(
        "not enough disk space: {} MiB are needed, including a reserve of {} MiB, and {} MiB are free; \
         delete data or use larger disks",
        needed.div_ceil(MIB),
        reserve.div_ceil(MIB),
        free / MIB,
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}
