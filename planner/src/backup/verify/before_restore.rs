//! Chooses the file that must be restored for a test before everything is restored from a backup of
//! a newer Qdrant.

use std::collections::BTreeSet;

use crate::backup::verify::plan::{VerifiableBackup, VerifiableFile, Verification};
use crate::records::backup::VerificationLevel;
use crate::records::backup::ids::BackupId;

/// The first file of `backup` that `running` has not restored yet. `room` is the largest that
/// anybody would restore, `tried` what could not be done lately.
pub fn test_due(
    backups: &[VerifiableBackup],
    backup: BackupId,
    running: &str,
    room: u64,
    tried: &BTreeSet<Verification>,
) -> Option<Verification> {
    let there = backups.iter().find(|there| there.backup == backup)?;
    let tested = |file: &VerifiableFile| {
        let mut found = there.findings(file);
        found.any(|(verification, _)| {
            verification.level == VerificationLevel::L2 && verification.qdrant == running
        })
    };
    let left = there.files.iter();
    let left = left.filter(|file| file.bytes <= room && !tested(file));
    let mut works = left.map(|file| there.restore_of(file));
    works.find(|work| !tried.contains(work))
}
