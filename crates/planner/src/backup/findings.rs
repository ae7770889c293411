//! Combines the verification records of one file into a result.
//!
//! A backup in the restic repository can be repaired, by putting a lost pack back or by a later backup that writes the
//! same chunks. So in the repository a later successful read overrides a failure at `l0`. Other failures are permanent:
//! an archive file is never rewritten, and `l1` and `l2` only fail on data whose hashes are correct.

use core::time::Duration;

use crate::names::ShardId;
use crate::records::backup::ids::CollectionDirectoryIndex;
use crate::records::backup::{VerificationLevel, VerificationRecord};
use crate::time::Utc;

/// The verification records that cover one file, each with whether the file failed.
pub(crate) struct FileVerificationHistory<'a>(Vec<(&'a VerificationRecord, bool)>);

impl<'a> FileVerificationHistory<'a> {
    pub(crate) fn for_file(
        records: impl IntoIterator<Item = &'a VerificationRecord>,
        index: CollectionDirectoryIndex,
        shard: ShardId,
    ) -> Self {
        let all = records.into_iter().flat_map(|record| {
            let checked = record.checked_files.iter();
            let own = checked.filter(move |c| c.collection_index == index && c.shard == shard);
            own.map(move |c| (record, c.corruption.is_some()))
        });
        Self(all.collect())
    }

    pub(crate) fn all(self) -> impl Iterator<Item = (&'a VerificationRecord, bool)> {
        self.0.into_iter()
    }

    /// Whether Qdrant version `running` cannot restore the file. A failed test restore applies only to the version that
    /// ran it.
    pub(crate) fn is_unrestorable_by(&self, repository: bool, running: &str) -> bool {
        let mut failures = self.0.iter().filter(|(_, failed)| *failed);
        failures.any(|(record, _)| match record.level {
            VerificationLevel::L0 => {
                !repository || self.unresolved_read_failure_times().next().is_some()
            }
            VerificationLevel::L1 => true,
            VerificationLevel::L2 => record.qdrant_version == running,
        })
    }

    /// Whether the file failed a test restore with any Qdrant version.
    pub(crate) fn has_failed_test_restore(&self) -> bool {
        let mut all = self.0.iter();
        all.any(|(record, failed)| *failed && record.level == VerificationLevel::L2)
    }

    /// The times of the checksum (`l0`) failures that are not followed by a strictly later successful read.
    pub(crate) fn unresolved_read_failure_times(&self) -> impl Iterator<Item = Utc> {
        let good = self.last_good_read();
        let failures = self.0.iter().filter(move |(record, failed)| {
            *failed && record.level == VerificationLevel::L0 && Some(record.finished_at) >= good
        });
        failures.map(|(record, _)| record.finished_at)
    }

    /// The earliest timestamp that a new verification record must have to override the file's current result. `failed`
    /// is the new outcome. Returns `None` if that matches the current result.
    pub(crate) fn earliest_overriding_time(&self, failed: bool) -> Option<Utc> {
        let present = match (self.unresolved_read_failure_times().max(), failed) {
            (Some(failure), false) => Some(failure),
            (None, true) => self.last_good_read(),
            (Some(_), true) | (None, false) => None,
        };
        present.map(|at| at.plus(Duration::from_secs(1)))
    }

    fn last_good_read(&self) -> Option<Utc> {
        let reads = self.0.iter();
        let good = reads.filter(|(record, failed)| !failed && record.level < VerificationLevel::L2);
        good.map(|(record, _)| record.finished_at).max()
    }
}
