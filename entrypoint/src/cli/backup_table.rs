//! Renders the table for `backup list` and `backup prune --dry-run`, with one line per backup. Only the `--json` output
//! includes the full retention reasons.

use planner::backup::catalog::{BackupContents, BackupState, KnownBackup};
use planner::backup::prune::reasons::{DeleteReason, KeepReason, Tier};
use planner::backup::prune::retention::RetentionDecision;
use planner::records::backup::VerificationLevel;

use super::table;

/// A table width that exceeds any row, so that no cell is wrapped.
const UNWRAPPED: u16 = 1000;
const MAX_REASONS: usize = 3;

pub(super) type Row = [String; 6];

pub(super) fn render(rows: impl IntoIterator<Item = Row>) -> String {
    let head = [
        "backup",
        "time (UTC)",
        "size",
        "state",
        "verified",
        "retention",
    ];
    table::rows(&head, rows, UNWRAPPED)
}

pub(super) fn row(backup: &KnownBackup, decision: Option<&RetentionDecision>) -> Row {
    let contents = backup.contents();
    let time = backup.id.time().to_string();
    [
        backup.id.to_string(),
        time.trim_end_matches('Z').replace('T', " "),
        contents.map_or_else(|| "-".to_owned(), |contents| size(contents.bytes)),
        state(backup),
        contents.map_or("-", verification).to_owned(),
        decision.map_or_else(|| "-".to_owned(), retention),
    ]
}

fn size(bytes: u64) -> String {
    let (mut value, mut text) = (bytes as f64, format!("{bytes} B"));
    for unit in ["KiB", "MiB", "GiB", "TiB"] {
        if value >= 1024.0 {
            value /= 1024.0;
            text = format!("{value:.1} {unit}");
        }
    }
    text
}

fn state(backup: &KnownBackup) -> String {
    match &backup.state {
        _ if backup.tombstoned => "deleting".to_owned(),
        BackupState::Made(contents) => {
            let all = &contents.collections;
            let complete = all.values().filter(|one| one.complete).count();
            format!("{complete}/{} complete", all.len())
        }
        BackupState::Unfinished { .. } => "unfinished".to_owned(),
        BackupState::Bare => "empty".to_owned(),
        BackupState::Foreign(_) => "invalid".to_owned(),
        BackupState::Unread(_) => "unreadable".to_owned(),
    }
}

/// The highest verification level that every collection has passed. A failed test restore has its own label, because it
/// applies only to the Qdrant version that ran it, and this command does not know the running version.
fn verification(contents: &BackupContents) -> &'static str {
    let all = contents.collections.values();
    if all.clone().any(|one| one.failed) {
        return "FAILED";
    }
    if all.clone().any(|one| one.test_restore_failed) {
        return "test restore FAILED";
    }
    match all.map(|one| one.verified).min().flatten() {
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
                DeleteReason::Unfinished { .. } => "never finished",
                DeleteReason::Hollow => "no complete collection",
                DeleteReason::Outlived => "expired",
            };
            format!("{action}: {why}")
        }
    }
}

fn keep_label(reason: &KeepReason) -> &'static str {
    match reason {
        KeepReason::Pinned => "pinned",
        KeepReason::Restoring => "being restored",
        KeepReason::Bare => "nothing to delete",
        KeepReason::Foreign(_) | KeepReason::Unread(_) => "see --json for the error",
        KeepReason::ByHand => "manual",
        KeepReason::UnderWay | KeepReason::Unfinished { .. } => "may still finish",
        KeepReason::Tier(_, tier, _) | KeepReason::Suspect(_, tier, _) => match tier {
            Tier::Slot => "recent",
            Tier::Hour => "hourly",
            Tier::Day => "daily",
            Tier::Month => "monthly",
        },
        KeepReason::Failing(_) => "newer backups failed",
        KeepReason::LastWhole(_) => "latest complete",
        KeepReason::ProvenCollection(..) | KeepReason::Proven(_) => "latest verified",
        KeepReason::Ends => "records deletions",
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
        let backup = KnownBackup {
            id: manifest.backup,
            state: BackupState::Made(BackupContents::of(&manifest, &[], "")),
            pinned: false,
            tombstoned: false,
            restoring: false,
        };
        let reasons = (0..100).flat_map(|number| {
            let name = CollectionName(format!("tenant-{number}"));
            [Tier::Slot, Tier::Hour, Tier::Day, Tier::Month]
                .map(|tier| KeepReason::Tier(name.clone(), tier, manifest.backup.time()))
        });
        let decision = RetentionDecision::Keep(reasons.collect());
        let text = render([row(&backup, Some(&decision))]);
        assert_eq!(text.lines().count(), 2, "{text}");
        assert!(text.contains("  1000 B  0/1 complete  no  "), "{text}");
        assert!(text.ends_with("  keep: recent, hourly, daily\n"), "{text}");
    }

    #[test]
    fn a_failed_verification_outweighs_the_levels_passed() {
        let mut contents = BackupContents::of(&sample::manifest(), &[], "");
        for (failed, test_restore_failed, expected) in [
            (false, false, "test restore"),
            (false, true, "test restore FAILED"),
            (true, false, "FAILED"),
            (true, true, "FAILED"),
        ] {
            for collection in contents.collections.values_mut() {
                collection.verified = Some(VerificationLevel::L2);
                collection.failed = failed;
                collection.test_restore_failed = test_restore_failed;
            }
            assert_eq!(verification(&contents), expected);
        }
    }

    #[test]
    fn sizes_use_binary_units() {
        let sizes = [1023, 9728, 3 << 30, 2 << 50].map(size);
        assert_eq!(sizes, ["1023 B", "9.5 KiB", "3.0 GiB", "2048.0 TiB"]);
    }
}
