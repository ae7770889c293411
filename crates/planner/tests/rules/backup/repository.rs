//! Tests backups whose shards are stored in the restic repository.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use planner::backup::catalog::{BackupContents, BackupState, CatalogedBackup};
use planner::backup::prune::repository::{
    RepositoryPruneStep, next_repository_step, should_postpone_for_backup,
};
use planner::backup::schedule::Interval;
use planner::records::backup::BackupManifest;
use planner::records::backup::missing::MissingReason;
use planner::records::backup::read::read;
use planner::records::backup::refusal::RecordFault;

use crate::backup::sample::{
    SLOT, backup_id, contents, made, parts, plan_of_archives, planned, seen,
};

const EARLIER: &str = "20260228T090000Z";

#[test]
fn repository_manifest_round_trips() {
    let plan = planned();
    let manifest = made(&plan, &parts(&plan));
    assert_eq!(manifest.format, 2);
    assert!(
        manifest
            .collections
            .iter()
            .all(|entry| entry.has_all_shards)
    );
    let bytes = serde_json::to_vec(&manifest).unwrap();
    assert_eq!(
        read::<BackupManifest>(SLOT, "manifest.json", &bytes),
        Ok(manifest.clone())
    );
    assert!(BackupContents::from_manifest(&manifest, &[], "1.19.0").is_in_restic_repository);
    // A file whose storage does not match the manifest's format could never be found, so the manifest is rejected.
    let mut odd = manifest.clone();
    odd.collections[0].files[0].restic_tree_id = None;
    let bytes = serde_json::to_vec(&odd).unwrap();
    let refused = read::<BackupManifest>(SLOT, "manifest.json", &bytes).unwrap_err();
    assert!(
        matches!(refused.fault, RecordFault::FileStorageContradictsFormat(_)),
        "{refused}"
    );
    let mut old = manifest;
    old.format = 1;
    let bytes = serde_json::to_vec(&old).unwrap();
    assert!(read::<BackupManifest>(SLOT, "manifest.json", &bytes).is_err());
}

#[test]
fn part_in_another_format_is_rejected() {
    let plan = planned();
    let mut mixed = parts(&plan);
    mixed[0] = parts(&plan_of_archives()).remove(0);
    let manifest = made(&plan, &mixed);
    let lacks = &manifest.collections[0].missing_data[0].why;
    assert_matches!(lacks, MissingReason::ResultContradictsPlan { .. });
}

/// The next repository maintenance step, given restic snapshots of the backups in `kept`. Any missing backup directory
/// has been missing for two days.
fn after(backups: &[CatalogedBackup], kept: &[&str]) -> RepositoryPruneStep {
    after_hours(48, backups, kept)
}

fn after_hours(hours: u64, backups: &[CatalogedBackup], kept: &[&str]) -> RepositoryPruneStep {
    let snapshots: BTreeSet<_> = kept.iter().map(|id| backup_id(id)).collect();
    let time = Duration::from_secs(hours * 3600);
    let missing_for = snapshots.iter().map(|id| (*id, time)).collect();
    next_repository_step(backups, &snapshots, &missing_for)
}

fn in_repository(id: &str) -> CatalogedBackup {
    let mut seen = seen(id, &["a"]);
    contents(&mut seen).is_in_restic_repository = true;
    seen
}

#[test]
fn nothing_is_pruned_while_a_valid_backup_has_no_snapshot() {
    let backups = [in_repository(EARLIER), in_repository(SLOT)];
    assert_eq!(
        after(&backups, &[EARLIER, SLOT]),
        RepositoryPruneStep::Prune
    );
    assert_eq!(
        after(&backups, &[SLOT]),
        RepositoryPruneStep::RecreateResticSnapshot(backup_id(EARLIER))
    );
    assert_eq!(
        after(&backups, &[]),
        RepositoryPruneStep::RecreateResticSnapshot(backup_id(EARLIER))
    );
    // Archive backups and tombstoned backups need no restic snapshot.
    assert_eq!(
        after(&[seen(SLOT, &["a"])], &[]),
        RepositoryPruneStep::Prune
    );
    let mut given_up = in_repository(SLOT);
    given_up.tombstoned = true;
    assert_eq!(after(&[given_up], &[]), RepositoryPruneStep::Prune);
}

#[test]
fn nothing_is_pruned_while_a_backup_is_unreadable_or_unfinished() {
    let state = |state| {
        let mut odd = seen(SLOT, &["a"]);
        odd.state = state;
        [in_repository(EARLIER), odd]
    };
    let unread = state(BackupState::Unreadable("the store hangs".to_owned()));
    let unfinished = state(BackupState::Unfinished {
        age: Duration::ZERO,
    });
    for backups in [unread, unfinished] {
        let next = after(&backups, &[EARLIER, SLOT]);
        assert_matches!(next, RepositoryPruneStep::Wait(_));
    }
    let foreign = state(BackupState::ForeignOrInvalid(
        "of another cluster".to_owned(),
    ));
    assert_eq!(after(&foreign, &[EARLIER]), RepositoryPruneStep::Prune);
}

#[test]
fn snapshot_of_a_manually_deleted_backup_is_removed_after_a_day() {
    const OLDEST: &str = "20260101T000000Z";
    let backups = [in_repository(OLDEST), in_repository(SLOT)];
    let kept = |id| after(&backups, &[OLDEST, id, SLOT]);
    assert_eq!(
        kept("20260227T090000Z"),
        RepositoryPruneStep::ForgetResticSnapshot(backup_id("20260227T090000Z"))
    );
    // A recent backup's directory may be only temporarily missing from the listing.
    assert_eq!(kept("20260227T093000Z"), RepositoryPruneStep::Prune);
    // An empty listing is not evidence that any backup was deleted.
    assert_eq!(
        after(&[], &["20250101T000000Z"]),
        RepositoryPruneStep::Prune
    );
}

#[test]
fn an_old_backup_keeps_its_snapshot_until_its_folder_has_been_missing_for_an_hour() {
    let kept = ["20260101T000000Z", "20260201T000000Z", SLOT];
    let backups = [in_repository(kept[0]), in_repository(SLOT)];
    assert_eq!(after_hours(0, &backups, &kept), RepositoryPruneStep::Prune);
    let forget = RepositoryPruneStep::ForgetResticSnapshot(backup_id(kept[1]));
    assert_eq!(after_hours(1, &backups, &kept), forget);
}

#[test]
fn backups_whose_folders_were_all_moved_away_keep_their_snapshots() {
    let since = [in_repository(SLOT)];
    let snapshots = ["20250101T000000Z", "20260101T000000Z", SLOT];
    assert_eq!(after(&since, &snapshots), RepositoryPruneStep::Prune);
}

#[test]
fn prune_is_postponed_for_an_imminent_backup_but_not_forever() {
    for (now, requested, hours, near) in [
        ("20260228T091600Z", false, 0, false),
        ("20260228T091600Z", true, 0, true),
        ("20260228T092800Z", false, 0, true),
        ("20260228T092800Z", true, 6, false),
    ] {
        let (now, waited) = (backup_id(now).time(), Duration::from_secs(hours * 3600));
        assert_eq!(
            should_postpone_for_backup(Interval::default(), now, requested, waited),
            near,
            "{now}"
        );
    }
}
