//! What a task remembers of a replica between backups: the large files that are in the repository.
//!
//! A file is remembered once it is stored, whether or not its backup completes, so the next attempt goes on from there.
//! Scheduled backups read the oldest files again, each its share of a day, so that a wrongly reused file does not persist.

use std::collections::BTreeMap;
use std::time::Duration;

use ::repository::{Span, Written};
use planner::records::backup::ids::Sha256;
use planner::time::Utc;

/// Each file is read again within about this time.
const TRUSTED_FOR: Duration = Duration::from_secs(24 * 3600);
/// A shard without a backup is forgotten after this time, so that deleted shards use no memory.
const REMEMBERED_FOR: Duration = TRUSTED_FOR.saturating_mul(2);

/// A segment's id, and a path within that segment.
pub(super) type FileName = (String, String);
pub(super) type LargeFiles = BTreeMap<FileName, LargeFile>;
/// Inode, size and ctime (seconds, nanoseconds).
pub(super) type OnDisk = (u64, u64, i64, i64);

#[derive(Clone)]
pub(super) struct LargeFile {
    pub version: u64,
    pub on_disk: Option<OnDisk>,
    /// The chunks that hold the file's whole archive entry.
    pub span: Span,
    /// The time of the backup that has read it.
    pub read_at: Utc,
}

/// A stored snapshot, and what identifies its contents.
#[derive(Clone)]
pub(super) struct WholeSnapshot {
    /// The chunks of its large files.
    pub spans: BTreeMap<FileName, Span>,
    /// The hash of all other data, except the empty WAL, which differs in every snapshot.
    pub rest: Sha256,
    pub written: Written,
}

#[derive(Clone)]
pub(super) struct ShardMemory {
    pub files: LargeFiles,
    /// The last one that was completed.
    pub snapshot: Option<WholeSnapshot>,
    pub used_at: Utc,
    /// Up to when the day's reading has been counted.
    counted_until: Utc,
    /// The bytes that are due to be read again. They add up until they cover the oldest file.
    due_bytes: u64,
}

impl LargeFile {
    fn bytes(&self) -> u64 {
        self.on_disk.map_or(0, |(_, size, ..)| size)
    }
}

impl ShardMemory {
    pub(super) fn new(now: Utc) -> Self {
        Self {
            files: LargeFiles::new(),
            snapshot: None,
            used_at: now,
            counted_until: now,
            due_bytes: 0,
        }
    }

    pub(super) fn is_obsolete(&self, now: Utc) -> bool {
        now.since(self.used_at) >= REMEMBERED_FOR
    }

    /// The files that a scheduled backup reads again. They stay remembered, for a final backup that interrupts it.
    pub(super) fn take_due_files(&mut self, now: Utc) -> Vec<FileName> {
        let passed = now.since(std::mem::replace(&mut self.counted_until, now));
        let total: u64 = self.files.values().map(LargeFile::bytes).sum();
        let share = u128::from(total) * passed.as_millis();
        let share = u64::try_from(share.div_ceil(TRUSTED_FOR.as_millis())).unwrap_or(total);
        self.due_bytes = self.due_bytes.saturating_add(share).min(total);
        let mut oldest_first = Vec::from_iter(&self.files);
        oldest_first.sort_by_key(|(_, file)| file.read_at);
        let due = oldest_first.into_iter().map_while(|(name, file)| {
            self.due_bytes = self.due_bytes.checked_sub(file.bytes())?;
            Some(name.clone())
        });
        due.collect()
    }
}
