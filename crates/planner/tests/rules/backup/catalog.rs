//! Tests how a backup's state follows from its manifest and verifications, and how deletions are recorded.

use std::collections::{BTreeMap, BTreeSet};

use planner::backup::catalog::{BackupContents, CatalogedBackup};
use planner::backup::deletions::Deletions;
use planner::names::ShardId;
use planner::records::CollectionProgress;
use planner::records::backup::ids::CollectionDirectoryIndex;
use planner::records::backup::{
    FileVerificationResult, RESTIC_BACKUP_RECORD_FORMAT, VerificationLevel, VerificationRecord,
};
use planner::restore::decision::{OperatorRestoreDecision, RestoreChoice};
use planner::restore::deleted_collections::{
    counted_as_deleted_after_quorum_recovery, counted_as_deleted_if_missing, deletions_to_record,
    lost_if_only_restoring,
};
use planner::restore::disaster_recovery::{initial_progress, marked_finished};

use crate::backup::sample::{
    SLOT, at, backup_id, contents, generation, manifest, name, names, seen, standing,
};

fn verification(
    level: VerificationLevel,
    qdrant: &str,
    checked: &[(u32, u32, Option<&str>)],
) -> VerificationRecord {
    let checked = checked
        .iter()
        .map(|(index, shard, wrong)| FileVerificationResult {
            collection_index: CollectionDirectoryIndex(*index),
            shard: ShardId(*shard),
            corruption: wrong.map(str::to_owned),
        });
    VerificationRecord {
        format: 1,
        backup: backup_id(SLOT),
        level,
        finished_at: at("2026-03-01T00:00:00Z"),
        task: "task-1".into(),
        qdrant_version: qdrant.to_owned(),
        checked_files: checked.collect(),
    }
}

fn of(verifications: &[VerificationRecord]) -> BackupContents {
    BackupContents::from_manifest(&manifest(), verifications, "1.19.0")
}

const ARTICLES: [(u32, u32, Option<&str>); 2] = [(0, 0, None), (0, 1, None)];

#[test]
fn collection_is_verified_when_all_its_files_are() {
    let none = of(&[]);
    assert!(none.is_complete() && none.verified_level().is_none());
    let some = of(&[verification(
        VerificationLevel::L0,
        "1.19.0",
        &ARTICLES[..1],
    )]);
    assert_eq!(some.collections[&name("articles")].verified_level, None);
    let rotating = [
        verification(VerificationLevel::L2, "1.19.0", &ARTICLES[..1]),
        verification(VerificationLevel::L0, "1.19.0", &ARTICLES[1..]),
    ];
    let summary = of(&rotating);
    assert_eq!(
        summary.collections[&name("articles")].verified_level,
        Some(VerificationLevel::L0)
    );
    assert_eq!(summary.collections[&name("notes")].verified_level, None);
    assert_eq!(summary.verified_level(), None, "notes is not verified");
    let all = of(&[
        verification(VerificationLevel::L2, "1.18.3", &ARTICLES),
        verification(VerificationLevel::L1, "1.19.0", &[(1, 0, None)]),
    ]);
    assert_eq!(all.verified_level(), Some(VerificationLevel::L1));
}

#[test]
fn archive_that_failed_verification_stays_failed() {
    let bad = verification(
        VerificationLevel::L0,
        "1.18.3",
        &[(0, 1, Some("another hash"))],
    );
    let good = verification(VerificationLevel::L2, "1.19.0", &ARTICLES);
    let summary = of(&[bad, good]);
    let articles = summary.collections[&name("articles")];
    assert!(articles.has_all_shards && articles.failed_verification && !articles.is_restorable());
    assert!(summary.collections[&name("notes")].is_restorable());
    assert!(!summary.is_complete() && summary.has_complete_collection());
    assert_eq!(summary.verified_level(), None);
}

#[test]
fn in_the_repository_a_later_read_overrules_only_missing_data() {
    use VerificationLevel::{L0, L1, L2};
    let complete = |format, records: &[(VerificationLevel, u64, bool)]| {
        let mut manifest = manifest();
        manifest.format = format;
        let records = records.iter().map(|(level, second, good)| {
            let wrong = (!good).then_some("wrong");
            let mut record = verification(*level, "1.19.0", &[(0, 1, wrong)]);
            record.finished_at = record
                .finished_at
                .plus(std::time::Duration::from_secs(*second));
            record
        });
        BackupContents::from_manifest(&manifest, &records.collect::<Vec<_>>(), "1.19.0")
            .is_complete()
    };
    let repaired = [(L1, 2, true), (L0, 1, false)];
    assert!(complete(RESTIC_BACKUP_RECORD_FORMAT, &repaired));
    assert!(!complete(1, &repaired));
    for records in [
        [(L1, 1, true), (L0, 2, false)],
        [(L1, 1, true), (L0, 1, false)],
        // A failed structure check or test restore is permanent: the checksums matched, so the cause is not a corrupt
        // pack.
        [(L1, 2, true), (L1, 1, false)],
        [(L1, 2, true), (L2, 1, false)],
    ] {
        assert!(
            !complete(RESTIC_BACKUP_RECORD_FORMAT, &records),
            "{records:?}"
        );
    }
}

#[test]
fn failed_test_restore_by_another_version_does_not_count() {
    let other = verification(
        VerificationLevel::L2,
        "1.21.0",
        &[(0, 1, Some("unknown segment"))],
    );
    let summary = of(&[other]);
    assert!(summary.is_complete());
    // The failure is still recorded for `backup list`.
    assert!(summary.collections[&name("articles")].failed_any_test_restore);
    assert!(!summary.collections[&name("notes")].failed_any_test_restore);
    let ours = verification(
        VerificationLevel::L2,
        "1.19.0",
        &[(0, 1, Some("unknown segment"))],
    );
    assert!(!of(&[ours]).is_complete());
    let mut stray = verification(
        VerificationLevel::L0,
        "1.19.0",
        &[(0, 1, Some("another hash"))],
    );
    stray.backup = backup_id("20260228T093000Z");
    assert!(of(&[stray]).is_complete());
}

fn ended(
    backups: &[CatalogedBackup],
    generation_: u64,
    present: &[&str],
    accepted: &[&str],
) -> Vec<String> {
    let next = backup_id("20260228T120000Z");
    let found = deletions_to_record(
        backups,
        next,
        &generation(generation_),
        &names(present),
        &names(accepted),
    );
    found
        .iter()
        .map(|(name, backup)| format!("{name} {backup}"))
        .collect()
}

#[test]
fn collections_restored_in_this_generation_count_as_deleted_once_missing() {
    let ours = generation(2);
    let done = |uuid: &str| CollectionProgress::Done { uuid: uuid.into() };
    let mut record = initial_progress(ours.clone());
    record.backup = Some(backup_id("20260228T090000Z"));
    record.collections = BTreeMap::from([
        (name("a"), done("1")),
        (name("b"), done("2")),
        (name("c"), CollectionProgress::Failed("of no use".into())),
    ]);
    // Nothing is served until the restore has finished.
    assert!(counted_as_deleted_if_missing(&ours, Some(&record), None).is_empty());
    record.finished = true;
    assert_eq!(
        counted_as_deleted_if_missing(&ours, Some(&record), None),
        names(&["a", "b"])
    );
    // The restore progress of one generation does not apply to another.
    assert!(counted_as_deleted_if_missing(&generation(3), Some(&record), None).is_empty());

    let decision = |choice, generation_| OperatorRestoreDecision {
        format: 1,
        generation: generation(generation_),
        decided_by: "ops".into(),
        decided_at: backup_id("20260228T100000Z").time(),
        choice,
        collections_accepted_as_lost: names(&["c"]),
    };
    let (ab, abc) = (names(&["a", "b"]), names(&["a", "b", "c"]));
    for (choice, of, expected) in [
        (RestoreChoice::AcceptLoss, 2, &abc),
        (
            RestoreChoice::UseBackup(backup_id("20260228T090000Z")),
            2,
            &abc,
        ),
        // The restore used a different backup, or the decision was for another generation.
        (
            RestoreChoice::UseBackup(backup_id("20260228T091500Z")),
            2,
            &ab,
        ),
        (RestoreChoice::AcceptLoss, 1, &ab),
    ] {
        let found =
            counted_as_deleted_if_missing(&ours, Some(&record), Some(&decision(choice, of)));
        assert_eq!(found, *expected, "{choice:?} of {of}");
    }
    assert_eq!(
        counted_as_deleted_if_missing(&ours, None, Some(&decision(RestoreChoice::AcceptLoss, 2))),
        names(&["c"])
    );
}

#[test]
fn lost_collections_are_those_in_any_backup_without_a_recorded_deletion() {
    let mut backups = [
        seen("20260228T090000Z", &["a", "b", "c"]),
        seen("20260228T091500Z", &["a", "d"]),
        seen("20260228T093000Z", &["a"]),
    ];
    contents(&mut backups[1]).covers_all_collections = false;
    let newest = contents(&mut backups[2]);
    newest
        .deleted_collections
        .insert_mut(name("b"), backup_id("20260228T093000Z"));
    assert_eq!(
        lost_if_only_restoring(&backups, &names(&["a"])),
        names(&["c", "d"])
    );
    assert_eq!(
        lost_if_only_restoring(&backups, &names(&[])),
        names(&["a", "c", "d"])
    );
    backups[1].tombstoned = true;
    assert_eq!(
        lost_if_only_restoring(&backups, &names(&["a"])),
        names(&["c"])
    );
}

#[test]
fn deletion_within_one_generation_is_recorded() {
    let backups = [
        seen("20260228T090000Z", &["a", "b"]),
        seen("20260228T091500Z", &["a", "b"]),
    ];
    assert!(ended(&backups, 1, &["a", "b"], &[]).is_empty());
    assert_eq!(ended(&backups, 1, &["a"], &[]), ["b 20260228T120000Z"]);
    // In a new generation, a missing collection may have been lost in the disaster.
    assert!(ended(&backups, 2, &["a"], &[]).is_empty());
    assert_eq!(
        ended(&backups, 2, &["a"], &["b", "unheard of"]),
        ["b 20260228T120000Z"]
    );
}

#[test]
fn deletion_stays_recorded_until_the_collection_is_recreated_or_in_no_backup() {
    let mut newest = seen("20260228T093000Z", &["a"]);
    contents(&mut newest).deleted_collections = Deletions::from_iter([
        (name("b"), backup_id("20260228T093000Z")),
        (name("c"), backup_id("20260101T000000Z")),
    ]);
    let old = seen("20260228T090000Z", &["a", "b"]);
    let backups = [newest, old];
    assert_eq!(
        ended(&backups, 1, &["a"], &[]),
        ["b 20260228T093000Z"],
        "no backup has c"
    );
    assert_eq!(
        ended(&backups, 2, &["a"], &[]),
        ["b 20260228T093000Z"],
        "also in the next generation"
    );
    assert!(ended(&backups, 1, &["a", "b"], &[]).is_empty());
}

#[test]
fn tombstoned_backup_is_ignored() {
    let mut gone = seen("20260228T093000Z", &["a"]);
    standing(&mut gone, "a").verified_level = Some(VerificationLevel::L2);
    assert!(gone.contents().is_some());
    gone.tombstoned = true;
    assert!(gone.contents().is_none());
    assert!(ended(&[gone], 1, &[], &[]).is_empty());
    assert_eq!(BTreeSet::from(VerificationLevel::ALL).len(), 3);
}

#[test]
fn a_quorum_recovery_continues_every_generation_since_the_last_disaster_recovery() {
    let mut backups = [
        seen("20260228T090000Z", &["left_out", "restored"]),
        seen("20260228T091500Z", &["created"]),
        seen("20260228T093000Z", &["later"]),
    ];
    for (backup, number) in backups.iter_mut().zip(1..) {
        contents(backup).generation = generation(number);
    }
    let mut record = marked_finished(&initial_progress(generation(2)));
    let done = CollectionProgress::Done {
        uuid: "u".to_owned(),
    };
    record.collections.insert(name("restored"), done);
    let counted = |record| counted_as_deleted_after_quorum_recovery(&backups, record, None);
    assert_eq!(
        counted(Some(&record)),
        names(&["created", "later", "restored"])
    );
    assert_eq!(counted(None).len(), 4);
}

/// An end in the future would hold up the next undo backup.
#[test]
fn a_backup_that_began_before_the_time_of_its_id_ends_when_its_manifest_says() {
    let mut upload = manifest();
    upload.started = upload
        .backup
        .time()
        .minus(std::time::Duration::from_secs(600));
    let mut backup = crate::backup::sample::seen_at(upload.backup, &[]);
    *crate::backup::sample::contents(&mut backup) =
        BackupContents::from_manifest(&upload, &[], "1.19.0");
    assert_eq!(backup.ended(), Some(upload.ended));
}
