//! Short labels for a backup's state, verification and retention, as `backup list` and the status page show them.

use planner::backup::catalog::{BackupContents, BackupState, CatalogedBackup};
use planner::backup::prune::reasons::{DeleteReason, KeepReason, RetentionTier};
use planner::backup::prune::retention::RetentionDecision;
use planner::records::BackupKind;
use planner::records::backup::VerificationLevel;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

const MAX_REASONS: usize = 3;

/// Text for display. The wording may change between releases.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = BackupLabels)]
pub(crate) struct DisplayLabels {
    pub state: String,
    pub verified: String,
    pub retention: String,
}

impl DisplayLabels {
    pub(super) fn of(backup: &CatalogedBackup, decision: Option<&RetentionDecision>) -> Self {
        Self {
            state: state(backup),
            verified: backup.contents().map_or("-", verification).to_owned(),
            retention: decision.map_or_else(|| "-".to_owned(), retention),
        }
    }
}

fn state(backup: &CatalogedBackup) -> String {
    match &backup.state {
        _ if backup.tombstoned => "deleting".to_owned(),
        BackupState::Finished(contents) => {
            let all = &contents.collections;
            let complete = all.values().filter(|one| one.has_all_shards).count();
            let kind = match contents.kind.label() {
                Some(label) if contents.kind == BackupKind::Upload => {
                    format!(", {label} at {}", contents.started)
                }
                Some(label) => format!(", {label}"),
                None => String::new(),
            };
            format!("{complete}/{} complete{kind}", all.len())
        }
        BackupState::Unfinished { .. } => "unfinished".to_owned(),
        BackupState::EmptyDirectory => "empty".to_owned(),
        BackupState::ForeignOrInvalid(_) => "invalid".to_owned(),
        BackupState::Unreadable(_) => "unreadable".to_owned(),
    }
}

/// The highest verification level that every collection has passed. A failed test restore has its own label, because it
/// applies only to the Qdrant version that ran it, and this command does not know the running version.
fn verification(contents: &BackupContents) -> &'static str {
    let all = contents.collections.values();
    if all.clone().any(|one| one.failed_verification) {
        return "FAILED";
    }
    if all.clone().any(|one| one.failed_any_test_restore) {
        return "test restore FAILED";
    }
    match all.map(|one| one.verified_level).min().flatten() {
        Some(VerificationLevel::L0) => "checksums",
        Some(VerificationLevel::L1) => "structure",
        Some(VerificationLevel::L2) => "test restore",
        None => "no",
    }
}

fn retention(decision: &RetentionDecision) -> String {
    match decision {
        RetentionDecision::Keep(reasons) => {
            // Remove duplicates, because most reasons to keep a backup are repeated for each collection.
            let mut labels = Vec::new();
            for label in reasons.iter().map(keep_label) {
                if labels.len() < MAX_REASONS && !labels.contains(&label) {
                    labels.push(label);
                }
            }
            format!("keep: {}", labels.join(", "))
        }
        RetentionDecision::Delete { why, now } => {
            let action = if *now { "delete" } else { "delete later" };
            let why = match why {
                DeleteReason::Tombstoned => "marked for deletion",
                DeleteReason::UnfinishedTooLong { .. } => "never finished",
                DeleteReason::NoCompleteCollection => "no complete collection",
                DeleteReason::Expired => "expired",
            };
            format!("{action}: {why}")
        }
    }
}

fn keep_label(reason: &KeepReason) -> &'static str {
    match reason {
        KeepReason::Pinned => "pinned",
        KeepReason::BeingRestored => "being restored",
        KeepReason::EmptyDirectory => "nothing to delete",
        KeepReason::ForeignOrInvalid(_) | KeepReason::Unreadable(_) => "see --json for the error",
        KeepReason::ManualBackup => "manual",
        KeepReason::Unfinished { .. } => "may still finish",
        KeepReason::NewestInTierPeriod(_, tier, _) | KeepReason::FailedVerification(_, tier, _) => {
            match tier {
                RetentionTier::BackupInterval => "recent",
                RetentionTier::Hour => "hourly",
                RetentionTier::Day => "daily",
                RetentionTier::Month => "monthly",
            }
        }
        KeepReason::BackupsAreFailing(_) => "newer backups failed",
        KeepReason::NewestRestorableOfCollection(_) => "latest complete",
        KeepReason::NewestVerifiedOfCollection(..) | KeepReason::NewestVerified(_) => {
            "latest verified"
        }
        KeepReason::NewestFullBackup => "records deletions",
    }
}

#[cfg(test)]
mod tests {
    use planner::names::CollectionName;

    use super::*;
    use crate::backup::tests::sample;

    #[test]
    fn a_backup_takes_one_line_however_many_collections_keep_it() {
        let manifest = sample::manifest();
        let backup = CatalogedBackup {
            id: manifest.backup,
            state: BackupState::Finished(BackupContents::from_manifest(&manifest, &[], "")),
            pinned: false,
            tombstoned: false,
            is_being_restored: false,
        };
        let reasons = (0..100).flat_map(|number| {
            let name = CollectionName(format!("tenant-{number}"));
            [
                RetentionTier::BackupInterval,
                RetentionTier::Hour,
                RetentionTier::Day,
                RetentionTier::Month,
            ]
            .map(|tier| KeepReason::NewestInTierPeriod(name.clone(), tier, manifest.backup.time()))
        });
        let decision = RetentionDecision::Keep(reasons.collect());
        let labels = DisplayLabels::of(&backup, Some(&decision));
        assert_eq!(
            [labels.state, labels.verified, labels.retention],
            ["0/1 complete", "no", "keep: recent, hourly, daily"]
        );
    }

    #[test]
    fn a_failed_verification_outweighs_the_levels_passed() {
        let mut contents = BackupContents::from_manifest(&sample::manifest(), &[], "");
        for (failed, test_restore_failed, expected) in [
            (false, false, "test restore"),
            (false, true, "test restore FAILED"),
            (true, false, "FAILED"),
            (true, true, "FAILED"),
        ] {
            for collection in contents.collections.values_mut() {
                collection.verified_level = Some(VerificationLevel::L2);
                collection.failed_verification = failed;
                collection.failed_any_test_restore = test_restore_failed;
            }
            assert_eq!(verification(&contents), expected);
        }
    }
}
