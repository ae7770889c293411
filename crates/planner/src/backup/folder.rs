//! Derives the state of a backup from the records in its directory under `sets/`.
//!
//! An invalid record marks the backup as foreign, and an unreadable record marks it as unreadable. In both cases the
//! backup is neither restored nor deleted.

use core::time::Duration;

use crate::backup::catalog::{BackupContents, BackupState, CatalogedBackup};
use crate::ids::StoreId;
use crate::observed::Observed;
use crate::records::backup::ids::BackupId;
use crate::records::backup::refusal::RejectedRecord;
use crate::records::backup::{BackupManifest, BackupPlan, Tombstone, VerificationRecord};

/// The result of reading one of a backup's records from the store.
#[derive(Clone, Debug, PartialEq)]
pub enum RecordRead<R> {
    Absent,
    Valid(R),
    /// The record exists but is invalid.
    Invalid(RejectedRecord),
    /// The record could not be read. Holds the error message.
    Unreadable(String),
}

/// The records read from one backup's directory.
#[derive(Clone, Debug, PartialEq)]
pub struct BackupFolder {
    /// The backup ID, which is also the directory name.
    pub id: BackupId,
    /// The result of reading `plan.json`.
    pub plan: RecordRead<BackupPlan>,
    /// The result of reading `manifest.json`.
    pub manifest: RecordRead<BackupManifest>,
    /// The result of reading `tombstone.json`.
    pub tombstone: RecordRead<Tombstone>,
    /// Whether the directory has a `pin.json`, valid or not, which protects the backup from deletion.
    pub pinned: bool,
    /// The verification records. Invalid ones are skipped, so that a record written by a newer version cannot prevent
    /// an older version from restoring the backup.
    pub verifications: Observed<Vec<VerificationRecord>>,
    /// Whether the directory is empty. Checked only if it has no plan, manifest or tombstone; otherwise `false`.
    pub empty: Observed<bool>,
    pub is_being_restored: bool,
    /// How long the backup has been in its current state, as observed on this task's clock.
    pub state_unchanged_for: Duration,
}

/// Derives the state of a backup. `store_id` is the ID of this cluster's store, and `running` is the Qdrant version that a
/// restore would use.
pub fn catalog_entry(folder: &BackupFolder, store_id: &StoreId, running: &str) -> CatalogedBackup {
    CatalogedBackup {
        id: folder.id,
        state: state(folder, store_id, running).unwrap_or_else(|other| *other),
        pinned: folder.pinned,
        tombstoned: matches!(folder.tombstone, RecordRead::Valid(_)),
        is_being_restored: folder.is_being_restored,
    }
}

fn state(
    folder: &BackupFolder,
    store_id: &StoreId,
    running: &str,
) -> Result<BackupState, Box<BackupState>> {
    let tombstone = valid_record(&folder.tombstone)?;
    let manifest = valid_record(&folder.manifest)?;
    let plan = valid_record(&folder.plan)?;
    let clusters = [
        tombstone.map(|record| &record.store_id),
        manifest.map(|record| &record.provenance.store_id),
        plan.map(|record| &record.provenance.store_id),
    ];
    if let Some(other) = clusters.into_iter().flatten().find(|id| *id != store_id) {
        return Err(BackupState::ForeignOrInvalid(format!("it belongs to cluster {other}")).into());
    }
    match (manifest, &folder.verifications) {
        (Some(_), Observed::Unknown(why)) => Err(BackupState::Unreadable(why.clone()).into()),
        (Some(manifest), Observed::Known(verifications)) => Ok(BackupState::Finished(
            BackupContents::from_manifest(manifest, verifications, running),
        )),
        // Deletion removes the plan and the tombstone last. A directory with neither was never a backup of this
        // cluster, or was left by a controller that died before it wrote the plan.
        (None, _) if plan.is_none() && tombstone.is_none() => Ok(match &folder.empty {
            Observed::Known(true) => BackupState::EmptyDirectory,
            Observed::Known(false) => BackupState::ForeignOrInvalid("it has no plan".to_owned()),
            Observed::Unknown(why) => BackupState::Unreadable(why.clone()),
        }),
        (None, _) => Ok(BackupState::Unfinished {
            age: folder.state_unchanged_for,
        }),
    }
}

fn valid_record<R>(found: &RecordRead<R>) -> Result<Option<&R>, Box<BackupState>> {
    match found {
        RecordRead::Absent => Ok(None),
        RecordRead::Valid(record) => Ok(Some(record)),
        RecordRead::Invalid(why) => Err(BackupState::ForeignOrInvalid(why.to_string()).into()),
        RecordRead::Unreadable(why) => Err(BackupState::Unreadable(why.clone()).into()),
    }
}
