//! Decides how large a shard may be for a test restore.
//!
//! A test restore runs in a temporary (scratch) Qdrant, which leaves vectors, payloads and immutable indexes on disk.
//! Its remaining memory use (point ids, the indexes of appendable segments) cannot be derived from the file size, so
//! memory is limited at run time instead of estimated in advance.

/// The baseline disk space and memory that the temporary Qdrant of a test restore needs, whatever the shard's size.
const BASE: u64 = 256 << 20;
/// A test restore's disk usage as a multiple of the file size: the archive, its unpacked contents, and as much again
/// for Qdrant's writes.
const TIMES_ON_DISK: u64 = 3;

/// The heap limit for the temporary Qdrant of a test restore: half of the free memory.
pub fn test_restore_memory_limit(free: u64) -> u64 {
    free / 2
}

/// The size of the largest file that a task can test-restore with this much free disk and memory. Half of each is kept
/// in reserve.
pub fn largest_restorable_file(disk: u64, memory: u64) -> u64 {
    if test_restore_memory_limit(memory) < BASE {
        return 0;
    }
    (disk / 2).saturating_sub(BASE) / TIMES_ON_DISK
}

/// The free disk and memory that a task needs to restore a file of this size.
pub(super) fn required_resources(bytes: u64) -> (u64, u64) {
    let used = bytes.saturating_mul(TIMES_ON_DISK).saturating_add(BASE);
    (used.saturating_mul(2), 2 * BASE)
}
