//! Decides how large a shard may be for a test restore.
//!
//! The scratch Qdrant leaves vectors, payloads and immutable indexes on disk. What it still keeps in
//! memory (point ids, the indexes of appendable segments) does not follow from the size of the file, so
//! memory is limited while it runs instead of estimated before.

/// What a scratch Qdrant needs of disk and of memory whatever it holds.
const BASE: u64 = 256 << 20;
/// The file is on disk packed and unpacked, and its Qdrant may write as much again.
const TIMES_ON_DISK: u64 = 3;

/// The heap that a scratch Qdrant may use: half of the free memory.
pub fn memory_limit(free: u64) -> u64 {
    free / 2
}

/// The largest file that a task restores with this much free disk and memory. Half of both is left
/// alone.
pub fn room(disk: u64, memory: u64) -> u64 {
    if memory_limit(memory) < BASE {
        return 0;
    }
    (disk / 2).saturating_sub(BASE) / TIMES_ON_DISK
}

/// The free disk and memory that a task needs to restore a file of this size.
pub(super) fn needed(bytes: u64) -> (u64, u64) {
    let used = bytes.saturating_mul(TIMES_ON_DISK).saturating_add(BASE);
    (used.saturating_mul(2), 2 * BASE)
}
