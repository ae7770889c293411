//! Decides how large a shard may be for a test restore, and names the shards that are larger.
//!
//! The scratch Qdrant leaves vectors, payloads and immutable indexes on disk. What it still keeps in
//! memory (point ids, the indexes of appendable segments) does not follow from the size of the file, so
//! memory is limited while it runs instead of estimated before.

use core::time::Duration;

use crate::backup::verify::plan::VerifiableBackup;

/// What a scratch Qdrant needs of disk and of memory whatever it holds.
const BASE: u64 = 256 << 20;
/// The file is on disk packed and unpacked, and its Qdrant may write as much again.
const TIMES_ON_DISK: u64 = 3;
/// A shard must fit nowhere for this long before the alarm: a new task reports no room until it has
/// measured it, and transfers and optimizations use disk for a while.
const GRACE: Duration = Duration::from_secs(3600);
/// The alarm names at most this many shards.
const NAMED: usize = 10;

/// The heap that a scratch Qdrant may use: half of the free memory.
pub fn memory_limit(free: u64) -> u64 {
    free / 2
}

/// A test restore that was cancelled at its memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryExceeded {
    /// The size of its file.
    pub bytes: u64,
    /// The limit.
    pub limit: u64,
}

/// The largest file that a task restores with this much free disk and memory. Half of both is left
/// alone. A size that has `exceeded` the limit is not tried again until the limit has doubled: each
/// attempt reads the whole shard from the store.
pub fn room(disk: u64, memory: u64, exceeded: Option<MemoryExceeded>) -> u64 {
    let limit = memory_limit(memory);
    if limit < BASE {
        return 0;
    }
    let of_disk = (disk / 2).saturating_sub(BASE) / TIMES_ON_DISK;
    let exceeded = exceeded.filter(|exceeded| limit / 2 < exceeded.limit);
    exceeded.map_or(of_disk, |it| of_disk.min(it.bytes.saturating_sub(1)))
}

/// Tracks for how long the newest backup has had shards that fit on no task.
#[derive(Debug, Default)]
pub struct OversizedShards {
    since: Option<Duration>,
}

impl OversizedShards {
    /// Returns the text of the alarm, if it is raised. `room` is the largest file that any task
    /// restores, `now` a monotonic time.
    pub fn observe(
        &mut self,
        backups: &[VerifiableBackup],
        room: u64,
        now: Duration,
    ) -> Option<String> {
        let backups = backups.iter().filter(|backup| !backup.files.is_empty());
        let newest = backups.max_by_key(|backup| backup.backup);
        let files = newest.into_iter().flat_map(|backup| &backup.files);
        let oversized: Vec<_> = files.filter(|file| file.bytes > room).collect();
        let Some(largest) = oversized.iter().map(|file| file.bytes).max() else {
            self.since = None;
            return None;
        };
        if now.saturating_sub(*self.since.get_or_insert(now)) < GRACE {
            return None;
        }
        let named = oversized.iter().take(NAMED);
        let mut names: Vec<_> = named
            .map(|file| format!("shard {} of {}", file.shard, file.name))
            .collect();
        if oversized.len() > NAMED {
            names.push(format!("and {} more", oversized.len() - NAMED));
        }
        let used = largest.saturating_mul(TIMES_ON_DISK).saturating_add(BASE);
        Some(format!(
            "no task has room for a test restore of {}, so their backups are only checked by hash; a task \
             other than the leader needs {} GiB of free disk and at least {} MiB of free memory: give the \
             tasks more disk, or more memory if they have that much, or use more shards",
            names.join(", "),
            used.saturating_mul(2).div_ceil(1 << 30),
            (2 * BASE) >> 20,
        ))
    }
}
