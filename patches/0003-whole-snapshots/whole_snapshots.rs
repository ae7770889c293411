//! Keeps a shard's write-ahead log (WAL) from being truncated while a snapshot that includes it is taken.
//!
//! Running snapshots are tracked in one process-wide list, so the shard and its workers need no new state. A WAL is
//! identified by its memory address, which cannot be reused while a guard holds a reference to it.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::wal_delta::LockedWal;

/// For each running snapshot, the address of its WAL and the first entry that it needs.
static KEPT: Mutex<Vec<(usize, u64)>> = Mutex::new(Vec::new());

/// Guard that retains all WAL entries from the first index at the time of its creation.
pub struct Kept {
    log: LockedWal,
    from: u64,
}

/// Retains the WAL. Call it before the segments are frozen, and hold the guard until the WAL is archived.
///
/// The flush worker may acknowledge entries between reading the first index and registering it. That is safe: those
/// entries are already flushed, so they are in the segments that are frozen afterwards.
///
/// # Panics
///
/// If called in an async context, because it blocks on the WAL's lock.
#[must_use = "the WAL is retained only while this guard is held"]
pub fn keep(log: &LockedWal) -> Kept {
    let from = log.blocking_lock().first_index();
    KEPT.lock().push((address(log), from));
    log::debug!("Retaining the WAL from entry {from} for a snapshot");
    Kept {
        log: Arc::clone(log),
        from,
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        let mut kept = KEPT.lock();
        let this = (address(&self.log), self.from);
        if let Some(at) = kept.iter().position(|other| *other == this) {
            kept.swap_remove(at);
        }
    }
}

/// Returns the first WAL entry to retain: `asked`, or an earlier entry if a running snapshot needs it.
pub fn keep_from(log: &LockedWal, asked: u64) -> u64 {
    KEPT.lock()
        .iter()
        .filter(|(of, _)| *of == address(log))
        .fold(asked, |least, (_, from)| least.min(*from))
}

fn address(log: &LockedWal) -> usize {
    Arc::as_ptr(log).addr()
}

#[cfg(test)]
mod tests {
    use shard::wal::SerdeWal;
    use tempfile::{TempDir, tempdir};
    use wal::WalOptions;

    use super::*;

    fn log() -> (TempDir, LockedWal) {
        let folder = tempdir().unwrap();
        let options = WalOptions {
            segment_capacity: 1024 * 1024,
            ..WalOptions::default()
        };
        let log = SerdeWal::new(folder.path(), options).unwrap();
        (folder, Arc::new(tokio::sync::Mutex::new(log)))
    }

    #[test]
    fn a_log_is_kept_while_a_snapshot_needs_it() {
        let (_folder, one) = log();
        let (_other_folder, other) = log();
        let begins = one.blocking_lock().first_index();
        assert_eq!(keep_from(&one, u64::MAX), u64::MAX);

        let first = keep(&one);
        let second = keep(&one);
        assert_eq!(keep_from(&one, u64::MAX), begins);
        assert_eq!(keep_from(&other, u64::MAX), u64::MAX);

        drop(first);
        assert_eq!(keep_from(&one, u64::MAX), begins);
        drop(second);
        assert_eq!(keep_from(&one, u64::MAX), u64::MAX);
    }

    #[test]
    fn who_asks_for_more_gets_it() {
        let (_folder, log) = log();
        let kept = keep(&log);
        assert_eq!(keep_from(&log, 0), 0);
        drop(kept);
        assert_eq!(keep_from(&log, 3), 3);
    }
}
