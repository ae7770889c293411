//! What a record is, derived from fields that were made for something else.
//!
//! The kinds of backups, restores and pins are stored as conventions in task ids, tokens, owners and messages. This
//! module alone knows those conventions, in both directions.

use super::backup::ids::BackupId;
use super::backup::{BackupManifest, BackupTrigger, ManifestSnapshotEntry, Pin, Requester};
use super::{RestoreJob, RestoreJobState, UndoBackup};
use crate::ids::Token;
use crate::time::Utc;

/// Stands for the task in a backup that was folded from an earlier one and the write log, and in its folded files.
pub const FOLDED: &str = "log";
/// Stands for the task in a backup that holds a snapshot from a client, and in its files.
pub const UPLOADED: &str = "upload";
/// Begins the token of a backup that a restore requests. Other tokens are hexadecimal.
const UNDO_TOKEN_PREFIX: &str = "undo";
/// Follows that in the token of a backup that comes before the undo backup.
const AHEAD: &str = "ahead";
/// Begins the owner of an upload's restore. The id of its backup follows, and then who has sent it.
const UPLOAD_OWNER_PREFIX: &str = "upload-";
/// Begins the reason of a job that an operator has ended.
const CANCELLED_BY: &str = "cancelled by";
/// The owner of a pin that reports a loss.
const LOSS_OWNER: &str = "the restore";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupKind {
    /// Taken of the running cluster: on schedule, at shutdown or on request.
    Ordinary,
    /// Taken by a restore, of the collections that it replaces.
    Undo,
    /// Taken before that, so that the undo backup has little left to read.
    AheadOfUndo,
    /// A snapshot from a client.
    Upload,
    /// Folded from earlier backups and the write log after a total loss.
    RecoveryFold,
    /// Folded likewise for a restore to a point in time, or of lost shards.
    RestoreFold,
}

impl BackupKind {
    pub fn is_folded(self) -> bool {
        match self {
            Self::RecoveryFold | Self::RestoreFold => true,
            Self::Ordinary | Self::Undo | Self::AheadOfUndo | Self::Upload => false,
        }
    }

    /// Whether it serves one restore, and so is not the cluster's latest state.
    pub fn is_made_by_a_restore(self) -> bool {
        match self {
            Self::Undo | Self::AheadOfUndo | Self::Upload | Self::RestoreFold => true,
            Self::Ordinary | Self::RecoveryFold => false,
        }
    }

    /// Tells an operator that this is not an ordinary backup of the cluster.
    pub const fn label(self) -> Option<&'static str> {
        match self {
            Self::Ordinary => None,
            Self::Undo => Some("before a restore"),
            Self::AheadOfUndo => Some("temporary"),
            Self::Upload => Some("uploaded"),
            Self::RecoveryFold | Self::RestoreFold => Some("from the write log"),
        }
    }
}

impl BackupManifest {
    pub fn kind(&self) -> BackupKind {
        match (self.provenance.controller.0.as_str(), self.trigger) {
            (UPLOADED, _) => BackupKind::Upload,
            (FOLDED, BackupTrigger::Manual) => BackupKind::RestoreFold,
            (FOLDED, BackupTrigger::Scheduled | BackupTrigger::Final) => BackupKind::RecoveryFold,
            _ if self.requester.iter().any(Requester::is_ahead_of_undo) => BackupKind::AheadOfUndo,
            _ if self.requester.iter().any(Requester::is_restore) => BackupKind::Undo,
            _ => BackupKind::Ordinary,
        }
    }
}

impl ManifestSnapshotEntry {
    /// Whether the file has entries of the write log. Its counts are then those of its base.
    pub fn is_folded(&self) -> bool {
        self.source_task.0 == FOLDED
    }
}

impl Requester {
    /// The requester of a job's undo backup. Every leader derives the same token, so each attempt makes one backup.
    pub fn of_undo_backup(job: &RestoreJob, attempt: u32) -> Self {
        Self {
            request_token: Token(format!("{UNDO_TOKEN_PREFIX}{attempt}{}", job.token)),
            name: job.requested_by.clone(),
        }
    }

    /// The same for a backup ahead of that. Its token is that of an undo backup that no job waits for.
    pub fn ahead_of_undo_backup(job: &RestoreJob, attempt: u32) -> Self {
        Self {
            request_token: Token(format!("{UNDO_TOKEN_PREFIX}{AHEAD}{attempt}{}", job.token)),
            name: job.requested_by.clone(),
        }
    }

    /// The requester of an upload's backup, whose name is also the owner of its restore. Its token is that of an
    /// undo backup, which no restore chooses by default either.
    pub fn of_upload(backup: BackupId, unique: &str, sender: &str) -> Self {
        Self {
            request_token: Token(format!("{UNDO_TOKEN_PREFIX}{unique}")),
            name: format!("{UPLOAD_OWNER_PREFIX}{backup} ({sender})"),
        }
    }

    /// Whether a restore requested the backup, for the collections that it replaces.
    pub fn is_restore(&self) -> bool {
        self.request_token.0.starts_with(UNDO_TOKEN_PREFIX)
    }

    fn is_ahead_of_undo(&self) -> bool {
        let rest = self.request_token.0.strip_prefix(UNDO_TOKEN_PREFIX);
        rest.is_some_and(|it| it.starts_with(AHEAD))
    }
}

/// What a job restores. One that has its fold, or has ended, no longer says that it began as a fold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreKind {
    Backup,
    /// A snapshot from a client, who may be gone when the job ends.
    Upload,
    PointInTime(Utc),
    LostShards,
}

/// Why a job does not reach its goal, with the message for the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interruption<'a> {
    Cancelled(&'a str),
    Error(&'a str),
}

impl<'a> Interruption<'a> {
    fn of(message: &'a str) -> Self {
        match message.starts_with(CANCELLED_BY) {
            true => Self::Cancelled(message),
            false => Self::Error(message),
        }
    }

    /// The start of the message of a job that `operator` cancels.
    pub fn cancellation_by(operator: &str) -> String {
        format!("{CANCELLED_BY} {operator}")
    }

    pub fn message(self) -> &'a str {
        match self {
            Self::Cancelled(message) | Self::Error(message) => message,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePhase<'a> {
    Restoring,
    AssigningAliases,
    /// The job deletes what it has created.
    RollingBack(Interruption<'a>),
    /// The rollback has gone on to restore what the job had deleted.
    RestoringUndoBackup(Interruption<'a>),
    Finished,
    Failed(Interruption<'a>),
}

impl RestoreJob {
    pub fn kind(&self) -> RestoreKind {
        let upload = self.requested_by.strip_prefix(UPLOAD_OWNER_PREFIX);
        let upload = upload.and_then(|rest| rest.split(' ').next());
        match (self.until, &self.lost_shards) {
            (Some(until), _) => RestoreKind::PointInTime(until),
            (None, Some(_)) => RestoreKind::LostShards,
            _ if upload.is_some_and(|id| id.parse::<BackupId>().is_ok()) => RestoreKind::Upload,
            _ => RestoreKind::Backup,
        }
    }

    pub fn phase(&self) -> RestorePhase<'_> {
        let is_from_undo_backup = self.undo_backup == Some(UndoBackup::Made(self.backup));
        match &self.state {
            RestoreJobState::Running => RestorePhase::Restoring,
            RestoreJobState::AssigningAliases => RestorePhase::AssigningAliases,
            RestoreJobState::RollingBack(why) if is_from_undo_backup => {
                RestorePhase::RestoringUndoBackup(Interruption::of(why))
            }
            RestoreJobState::RollingBack(why) => RestorePhase::RollingBack(Interruption::of(why)),
            RestoreJobState::Finished => RestorePhase::Finished,
            RestoreJobState::Failed(why) => RestorePhase::Failed(Interruption::of(why)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinKind<'a> {
    /// An operator keeps the backup.
    Kept,
    /// A recovery has lost what this text says. An alarm lasts until the pin is removed.
    Loss(&'a str),
}

impl Pin {
    pub fn of_loss(backup: BackupId, at: Utc, loss: String) -> Self {
        Self {
            format: super::backup::FORMAT,
            backup,
            at,
            pinned_by: LOSS_OWNER.to_owned(),
            why: loss,
            replaced: None,
        }
    }

    /// The operator's pin: this one, or the one that it has replaced.
    pub fn into_operators(self) -> Option<Box<Self>> {
        match self.kind() {
            PinKind::Kept => Some(Box::new(self)),
            PinKind::Loss(_) => self.replaced,
        }
    }

    pub fn kind(&self) -> PinKind<'_> {
        match self.pinned_by == LOSS_OWNER {
            true => PinKind::Loss(&self.why),
            false => PinKind::Kept,
        }
    }
}
