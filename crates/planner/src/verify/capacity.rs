//! Decides how large a shard may be for a test restore, and how much of it is loaded at a time.
//!
//! A test restore runs in a temporary (scratch) Qdrant, which leaves vectors, payloads and immutable indexes on disk.
//! Its remaining memory use (point ids, the indexes of appendable segments) cannot be derived from the file size, so
//! memory is limited at run time instead of estimated in advance.

/// The baseline disk space and memory that the temporary Qdrant of a test restore needs, whatever the shard's size.
const BASE: u64 = 256 << 20;
/// A file that does not fit is cut after each eighth of the room, which leaves the rest for the segment under way.
const PARTS_PER_ROOM: u64 = 8;
/// A larger file would take hundreds of loads, and its segments would probably not fit either.
const MAX_FILE_PER_ROOM: u64 = 16;

/// The heap limit for the temporary Qdrant of a test restore: half of the free memory.
pub fn test_restore_memory_limit(free: u64) -> u64 {
    free / 2
}

/// The disk space that a test restore may use with this much free disk and memory. Half of each is kept in reserve.
pub fn test_restore_disk_limit(disk: u64, memory: u64) -> u64 {
    match test_restore_memory_limit(memory).min(disk / 2) < BASE {
        true => 0,
        false => disk / 2,
    }
}

/// The size of the largest file that is test-restored in this much `room`.
pub fn largest_restorable_file(room: u64) -> u64 {
    room.saturating_mul(MAX_FILE_PER_ROOM)
}

/// After how many bytes each part of a file ends, unless the whole file fits.
pub fn test_restore_part_bytes(file: u64, room: u64) -> Option<u64> {
    (file > room).then_some(room / PARTS_PER_ROOM)
}

/// The free disk and memory that let a task restore a file of this size, whatever its segments.
pub(super) fn required_resources(bytes: u64) -> (u64, u64) {
    (bytes.max(BASE).saturating_mul(2), 2 * BASE)
}
