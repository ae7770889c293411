//! Decides whether an operator may delete a backup, and when its expiry takes effect.

use derive_more::Display;

use crate::backup::catalog::{BackupContents, CatalogedBackup};
use crate::records::BackupKind;
use crate::records::backup::ids::BackupId;
use crate::time::Utc;

/// Why a backup cannot be deleted on request.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum DeletionRefusal {
    #[display("it is already being deleted")]
    Tombstoned,
    #[display("it is not a finished backup of this cluster")]
    NotFinished,
    /// No request can therefore take away the recovery points that retention promises.
    #[display("only manual backups can be deleted; retention deletes the others")]
    NotManual,
    #[display("it is pinned: unpin it first")]
    Pinned,
    #[display("a restore is running and may need it: retry when that has ended")]
    RestoreRunning,
}

/// Checks that the backup may be deleted. Both arguments must be freshly read.
///
/// # Errors
/// [`DeletionRefusal`].
pub fn may_delete_on_request(
    backup: &CatalogedBackup,
    is_restore_running: bool,
) -> Result<(), DeletionRefusal> {
    match backup.contents() {
        _ if backup.tombstoned => Err(DeletionRefusal::Tombstoned),
        None => Err(DeletionRefusal::NotFinished),
        Some(contents) if contents.is_automatic() => Err(DeletionRefusal::NotManual),
        Some(_) if backup.pinned => Err(DeletionRefusal::Pinned),
        Some(_) if is_restore_running => Err(DeletionRefusal::RestoreRunning),
        Some(_) => Ok(()),
    }
}

/// The expiry of a backup that has no record of one. That ahead of an undo backup has served its purpose at once.
pub fn implied_expiry(backup: BackupId, contents: Option<&BackupContents>) -> Option<Utc> {
    (contents?.kind == BackupKind::AheadOfUndo).then(|| backup.time())
}

/// Whether an expiry at `expires` has passed. As in retention, no clock decides: a scheduled or final backup with all
/// its collections must have been made since. So nothing expires while backups fail.
pub fn has_expired(expires: Utc, backups: &[CatalogedBackup]) -> bool {
    let mut later = backups.iter().filter(|backup| backup.id.time() >= expires);
    later.any(|backup| {
        let contents = backup.contents();
        contents.is_some_and(|it| it.is_automatic() && it.is_complete())
    })
}
