//! Parses and validates a backup record, returning either a trusted value or a one-line error.
//!
//! The order of the checks matters. The format number comes first, so that a newer record is not reported as corrupt.
//! Then the required fields and the schema are checked, and finally that the record is stored at the right path.

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::records::backup::ids::BackupId;
use crate::records::backup::layout::{self, BackupFolderEntry};
use crate::records::backup::refusal::{RecordFault, RejectedRecord};
use crate::records::backup::{
    BackupManifest, BackupPlan, Pin, RESTIC_BACKUP_RECORD_FORMAT, Tombstone, UploadResultRecord,
    VerificationRecord,
};
use crate::records::backup::{check_manifest, check_plan};
use crate::records::check_required_fields;

/// A backup record that [`read`] can parse and validate.
pub trait Record: DeserializeOwned {
    /// The backup that the record claims to belong to.
    fn backup(&self) -> BackupId;

    /// The path at which the record belongs, relative to its backup.
    fn place(&self) -> String;

    /// Checks that the record is internally consistent.
    ///
    /// # Errors
    /// Returns the first inconsistency.
    fn check(&self) -> Result<(), RecordFault>;
}

/// Parses the record found at `path` in the directory `sets/<folder>`.
///
/// # Errors
/// Fails if the record is malformed, inconsistent, misplaced or in a newer format.
pub fn read<R: Record>(folder: &str, path: &str, bytes: &[u8]) -> Result<R, RejectedRecord> {
    read_at(folder, path, bytes).map_err(|fault| RejectedRecord {
        folder: folder.to_owned(),
        path: path.to_owned(),
        fault,
    })
}

fn read_at<R: Record>(folder: &str, path: &str, bytes: &[u8]) -> Result<R, RecordFault> {
    let backup: BackupId = folder
        .parse()
        .map_err(|_| RecordFault::FolderNameNotBackupId)?;
    let entry = BackupFolderEntry::from_path(path).ok_or(RecordFault::NotARecordPath)?;
    if matches!(entry, BackupFolderEntry::ShardFile(..)) {
        return Err(RecordFault::NotARecordPath);
    }
    let value: Value = serde_json::from_slice(bytes).map_err(|why| match why.is_eof() {
        true => RecordFault::Truncated,
        false => RecordFault::NotJson(why.to_string()),
    })?;
    let format = value.get("format").and_then(Value::as_u64);
    match format.ok_or(RecordFault::MissingFormatField)? {
        format if format > u64::from(RESTIC_BACKUP_RECORD_FORMAT) => {
            return Err(RecordFault::NewerFormat(format));
        }
        0 => {
            return Err(RecordFault::InvalidField(
                "format 0 does not exist".to_owned(),
            ));
        }
        _ => {}
    }
    check_required_fields(&value).map_err(RecordFault::NewerFields)?;
    // Parse the bytes again instead of `value`, so that errors have line numbers and duplicate keys are rejected.
    let record: R =
        serde_json::from_slice(bytes).map_err(|why| RecordFault::InvalidField(why.to_string()))?;
    if record.backup() != backup {
        return Err(RecordFault::BackupIdMismatch(record.backup()));
    }
    if record.place() != path {
        return Err(RecordFault::WrongLocation(record.place()));
    }
    record.check()?;
    Ok(record)
}

macro_rules! record {
    ($name:ident, |$this:ident| $place:expr, $check:expr) => {
        impl Record for $name {
            fn backup(&self) -> BackupId {
                self.backup
            }

            fn place(&self) -> String {
                let $this = self;
                $place
            }

            fn check(&self) -> Result<(), RecordFault> {
                $check(self)
            }
        }
    };
}

fn no_checks<R>(_: &R) -> Result<(), RecordFault> {
    Ok(())
}

record!(
    BackupPlan,
    |_this| layout::PLAN_FILE.to_owned(),
    check_plan::check
);
record!(
    UploadResultRecord,
    |this| layout::upload_result_path(this.collection_index, this.shard, this.source_node.peer),
    check_plan::check_upload_result
);
record!(
    BackupManifest,
    |_this| layout::MANIFEST_FILE.to_owned(),
    check_manifest::check
);
record!(
    VerificationRecord,
    |this| layout::verification_path(this.level, this.finished_at),
    no_checks
);
record!(
    Tombstone,
    |_this| layout::TOMBSTONE_FILE.to_owned(),
    no_checks
);
record!(Pin, |_this| layout::PIN_FILE.to_owned(), no_checks);
