//! Chooses the next file to test-restore before disaster recovery uses a backup from a newer Qdrant version.

use std::collections::BTreeSet;

use crate::records::backup::VerificationLevel;
use crate::records::backup::ids::BackupId;
use crate::records::verification::Verification;
use crate::verify::plan::{VerifiableBackup, VerifiableFile};

/// The first file of `backup` that Qdrant version `running` has not test-restored yet. `capacity` is the largest file size
/// that any task can restore, and `tried` holds recent attempts that ended without a result.
pub fn next_required_test_restore(
    backups: &[VerifiableBackup],
    backup: BackupId,
    running: &str,
    capacity: u64,
    tried: &BTreeSet<Verification>,
) -> Option<Verification> {
    let target = backups.iter().find(|target| target.backup == backup)?;
    let tested = |file: &VerifiableFile| {
        let mut found = target.verification_history(file);
        found.any(|(verification, _)| {
            verification.level == VerificationLevel::L2 && verification.qdrant_version == running
        })
    };
    let untested = target.files.iter();
    let untested = untested.filter(|file| file.bytes <= capacity && !tested(file));
    let mut candidates = untested.map(|file| target.test_restore_of(file));
    candidates.find(|work| !tried.contains(work))
}
