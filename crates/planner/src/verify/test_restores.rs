//! Tracks the test restores of each shard during a leader's term: which must wait, and which are overdue.
//!
//! The records in the store are not sufficient for this: a test restore without a result writes no record, and
//! retention deletes most records with their backups within hours.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::names::{CollectionName, ShardId};
use crate::records::backup::{VerificationLevel, VerificationRecord};
use crate::records::verification::Verification;
use crate::time::{SECONDS_PER_DAY, Utc};
use crate::verify::capacity::required_resources;
use crate::verify::plan::{VerifiableBackup, VerifiableFile, VerificationIntervals};

/// The minimum time after a shard's last successful test restore, or its first backup, before the next test restore is
/// overdue.
const OVERDUE: Duration = Duration::from_secs(SECONDS_PER_DAY);
/// How long a shard must be too large for any task to test-restore before the alarm fires. A new task reports no
/// capacity until it has measured it, and transfers and optimizations use disk space temporarily.
const OVERSIZED: Duration = Duration::from_secs(3600);
/// A shard's test restore is overdue after this many attempts without a result, or intervals without a success.
const MISSED: u32 = 3;
/// The alarm for overdue test restores names at most this many shards.
const NAMED: usize = 10;

/// The leader's in-memory test restore history for each shard of the newest backup.
#[derive(Debug, Default)]
pub struct TestRestoreHistory(BTreeMap<(CollectionName, ShardId), ShardHistory>);

#[derive(Debug)]
struct ShardHistory {
    first_seen: Utc,
    /// The last successful test restore with the running Qdrant version.
    restored: Option<Utc>,
    /// The number of attempts without a result since the last success, and when the last one ended.
    failures: Option<(u32, Utc)>,
    oversized_since: Option<Utc>,
}

impl TestRestoreHistory {
    /// Updates the history from the records in the store. `capacity` is the largest file size that any task can restore.
    pub fn update_from_records(
        &mut self,
        backups: &[VerifiableBackup],
        running: &str,
        capacity: u64,
        now: Utc,
    ) {
        let mut earlier = core::mem::take(&mut self.0);
        for file in newest_files(backups) {
            let mut shard = earlier.remove(&key(file)).unwrap_or(ShardHistory {
                first_seen: now,
                restored: None,
                failures: None,
                oversized_since: None,
            });
            let recorded = last_restore(backups, file, Some(running)).map(|at| at.min(now));
            if recorded > shard.restored {
                (shard.restored, shard.failures) = (recorded, None);
            }
            let since = shard.oversized_since.unwrap_or(now);
            shard.oversized_since = (file.bytes > capacity).then_some(since);
            self.0.insert(key(file), shard);
        }
    }

    /// Records that `work` ended without a result. Does nothing unless it is a test restore.
    pub fn record_inconclusive(
        &mut self,
        backups: &[VerifiableBackup],
        work: &Verification,
        now: Utc,
    ) {
        let file = all_files(backups).find(|(backup, file)| backup.test_restore_of(file) == *work);
        if let Some(shard) = file.and_then(|(_, file)| self.0.get_mut(&key(file))) {
            let count = shard.failures.map_or(0, |(count, _)| count);
            shard.failures = Some((count.saturating_add(1), now));
        }
    }

    /// The test restores that must wait, across all backups. A shard waits while it is in backoff, or if it recently
    /// passed a test restore from a backup that has since been deleted.
    pub fn not_yet_due(
        &self,
        pace: &VerificationIntervals,
        backups: &[VerifiableBackup],
        running: &str,
        now: Utc,
    ) -> Vec<Verification> {
        let interval = pace.test_restore_interval(newest_files(backups));
        let waits = |file: &&VerifiableFile| {
            let Some(shard) = self.0.get(&key(file)) else {
                return false;
            };
            let in_backoff = shard.failures.is_some_and(|(count, at)| {
                let factor = 2_u32.saturating_pow(count.saturating_sub(1));
                now.since(at) < pace.retry_delay.saturating_mul(factor).min(interval)
            });
            let passed = shard.restored.is_some_and(|at| {
                now.since(at) < interval
                    && last_restore(backups, file, Some(running)) < Some(at)
                    && !findings(backups, file)
                        .any(|(record, failed)| failed && record.finished_at >= at)
            });
            in_backoff || passed
        };
        let waiting = newest_files(backups).iter().filter(waits);
        let files = waiting.flat_map(|file| of_shard(backups, file));
        files
            .map(|(backup, file)| backup.test_restore_of(file))
            .collect()
    }

    /// The alarm text for shards with no successful test restore for a day. The records alone would raise the alarm
    /// after every long shutdown, so this leader must also have observed that the shard is too large for every task,
    /// fails repeatedly, or has missed several intervals.
    pub fn overdue_alarm(
        &self,
        pace: &VerificationIntervals,
        backups: &[VerifiableBackup],
        now: Utc,
    ) -> Option<String> {
        let interval = pace.test_restore_interval(newest_files(backups));
        let missed = interval.saturating_mul(MISSED).max(OVERDUE);
        let is_overdue = |file: &&VerifiableFile| {
            let Some(shard) = self.0.get(&key(file)) else {
                return false;
            };
            let first = of_shard(backups, file).map(|(b, _)| b.backup.time()).min();
            let last = last_restore(backups, file, None).max(shard.restored);
            let lasted = |since: Option<Utc>, time| since.is_some_and(|at| now.since(at) >= time);
            lasted(last.or(first), OVERDUE)
                && (lasted(shard.oversized_since, OVERSIZED)
                    || shard.failures.is_some_and(|(count, _)| count >= MISSED)
                    || lasted(last.max(Some(shard.first_seen)), missed))
        };
        let overdue: Vec<_> = newest_files(backups).iter().filter(is_overdue).collect();
        let (disk, memory) = required_resources(overdue.iter().map(|file| file.bytes).max()?);
        let named = overdue.iter().take(NAMED);
        let mut names: Vec<_> = named
            .map(|file| format!("shard {} of {}", file.shard, file.collection_name))
            .collect();
        if overdue.len() > NAMED {
            names.push(format!("and {} more", overdue.len() - NAMED));
        }
        Some(format!(
            "some backups are only checked by hash: test restores are overdue for {}; a node other \
             than the leader needs {} GiB of free disk and at least {} MiB of free memory; if the nodes \
             have that, `proof.waits` in the log shows why test restores fail or wait",
            names.join(", "),
            disk.div_ceil(1 << 30),
            memory >> 20,
        ))
    }
}

fn key(file: &VerifiableFile) -> (CollectionName, ShardId) {
    (file.collection_name.clone(), file.shard)
}

fn newest_files(backups: &[VerifiableBackup]) -> &[VerifiableFile] {
    let backups = backups.iter().filter(|backup| !backup.files.is_empty());
    let newest = backups.max_by_key(|backup| backup.backup);
    newest.map_or(&[], |backup| &backup.files)
}

fn all_files(
    backups: &[VerifiableBackup],
) -> impl Iterator<Item = (&VerifiableBackup, &VerifiableFile)> {
    let backups = backups.iter();
    backups.flat_map(|backup| backup.files.iter().map(move |file| (backup, file)))
}

/// The files of the same shard as `like` in all backups.
fn of_shard<'a>(
    backups: &'a [VerifiableBackup],
    like: &'a VerifiableFile,
) -> impl Iterator<Item = (&'a VerifiableBackup, &'a VerifiableFile)> {
    all_files(backups).filter(|(_, file)| {
        file.shard == like.shard && file.collection_name == like.collection_name
    })
}

fn findings<'a>(
    backups: &'a [VerifiableBackup],
    like: &'a VerifiableFile,
) -> impl Iterator<Item = (&'a VerificationRecord, bool)> {
    of_shard(backups, like).flat_map(|(backup, file)| backup.verification_history(file))
}

/// The shard's last recorded successful test restore with Qdrant version `qdrant`, or with any version if `None`.
fn last_restore(
    backups: &[VerifiableBackup],
    like: &VerifiableFile,
    qdrant: Option<&str>,
) -> Option<Utc> {
    let good = findings(backups, like).filter(|(record, failed)| {
        !failed
            && record.level == VerificationLevel::L2
            && qdrant.is_none_or(|qdrant| record.qdrant_version == qdrant)
    });
    good.map(|(record, _)| record.finished_at).max()
}
