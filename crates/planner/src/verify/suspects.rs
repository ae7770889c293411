//! Tracks which backups must be read again because packs of the repository were lost or put back.
//!
//! Only a read reveals which backups need a pack, so a pack that is newly listed as missing or corrupt ("doubted")
//! makes all backups suspect. A suspect is cleared by verification records that it did not have before, so no clocks
//! are compared. This state is not stored. A new leader cannot tell whether its predecessor finished, so it reads all
//! backups again, but raises the alarm only if one is corrupt.

use std::collections::{BTreeMap, BTreeSet};

use crate::records::backup::VerificationLevel;
use crate::records::backup::ids::BackupId;
use crate::time::Utc;
use crate::verify::plan::VerifiableBackup;

const SUSPECT: &str = "some backups may be corrupt: pack files in the backup repository are missing or corrupt \
    (restic/doubted/ in the store lists them), and the backups are being read again to determine which are affected; \
    the alarm clears if none is";
const CORRUPT: &str = "some backups cannot be restored: data in the backup repository is missing or corrupt \
    (`entrypoint backup list` marks them); run `entrypoint backup create`, which may repair them; otherwise move their \
    directories in sets/ out of the store once you no longer need their other collections \
    (docs/runbook.md#change-files-in-the-store)";

/// The verification records of a backup, identified by the level and time in their file names.
type RecordNames = BTreeSet<(VerificationLevel, Utc)>;

/// Tracks which backups must be verified again when `restic/doubted/`, the list of missing or corrupt packs, changes.
#[derive(Debug, Default)]
pub struct SuspectBackups {
    suspect: BTreeSet<String>,
    /// The packs that have been listed as missing or corrupt ever since this leader first read the list.
    inherited: Option<BTreeSet<String>>,
    /// Each backup's verification records from before it was flagged for rereading; `None` until they can be read.
    earlier: BTreeMap<BackupId, Option<RecordNames>>,
}

impl SuspectBackups {
    /// Updates the suspect backups from a listing of the missing or corrupt packs, made while no verification is
    /// running. `listed` holds all backups in the store, and `backups` those that could be read.
    pub fn update_from_bad_packs(
        &mut self,
        suspect: BTreeSet<String>,
        listed: &BTreeSet<BackupId>,
        backups: &[VerifiableBackup],
    ) {
        self.earlier.retain(|backup, _| listed.contains(backup));
        if !suspect.is_subset(&self.suspect) {
            self.earlier = listed.iter().map(|backup| (*backup, None)).collect();
        } else if suspect != self.suspect {
            let corrupt = backups.iter().filter(|b| b.corrupt_since().is_some());
            self.earlier.extend(corrupt.map(|b| (b.backup, None)));
        }
        let inherited = self.inherited.get_or_insert_with(|| suspect.clone());
        inherited.retain(|pack| suspect.contains(pack));
        self.suspect = suspect;
        for backup in backups {
            if let Some(earlier @ None) = self.earlier.get_mut(&backup.backup) {
                let records = backup.verifications.iter();
                *earlier = Some(
                    records
                        .map(|record| (record.level, record.finished_at))
                        .collect(),
                );
            }
        }
    }

    /// The backups that may need a lost pack and have a file that has not been verified since the pack was listed.
    pub fn backups_to_reverify(&self, backups: &[VerifiableBackup]) -> BTreeSet<BackupId> {
        let is_unreadable = |backup: &&VerifiableBackup| {
            let Some(Some(earlier)) = self.earlier.get(&backup.backup) else {
                return false;
            };
            backup.files.iter().any(|file| {
                let mut findings = backup.verification_history(file);
                findings.all(|(record, _)| earlier.contains(&(record.level, record.finished_at)))
            })
        };
        let in_repository = backups
            .iter()
            .filter(|backup| backup.is_in_restic_repository);
        in_repository
            .filter(is_unreadable)
            .map(|b| b.backup)
            .collect()
    }

    /// Returns all missing or corrupt packs once every backup that may need them has been reread. Until then, returns
    /// an empty set.
    pub fn bad_packs_once_reverified(&self, backups: &[VerifiableBackup]) -> BTreeSet<String> {
        match self.backups_to_reverify(backups).is_empty() {
            true => self.suspect.clone(),
            false => BTreeSet::new(),
        }
    }

    /// The alarm text if any backup's data is, or may be, missing or corrupt in the repository.
    pub fn alarm(&self, backups: &[VerifiableBackup]) -> Option<&'static str> {
        if backups.iter().any(|b| b.corrupt_since().is_some()) {
            return Some(CORRUPT);
        }
        let has_new = self.inherited.as_ref()? != &self.suspect;
        (has_new && !self.backups_to_reverify(backups).is_empty()).then_some(SUSPECT)
    }
}
