//! Tests listing backups, reading their records and parts, and removing their files.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::symlink;

use planner::backup::catalog::BackupState;
use planner::backup::folder::{BackupFolder, RecordRead, catalog_entry};
use planner::names::ShardId;
use planner::observed::Observed;
use planner::records::backup::ids::CollectionDirectoryIndex;
use planner::records::backup::layout::BackupFolderEntry;
use planner::records::backup::{ShardUploadOutcome, VerificationLevel};

use super::sample::{self, PEER, SET, at, backup};
use super::{Bench, LONG, SHORT, bench};
use crate::backup::store::BackupFiles;
use crate::store::testing::{Fault, Gate};
use crate::store::{CreateOutcome, Op};

#[tokio::test]
async fn only_folders_named_like_a_backup_id_are_listed() {
    let bench = bench(LONG);
    assert!(
        bench
            .backup_store
            .list_backup_ids()
            .await
            .unwrap()
            .is_empty()
    );
    bench.lay("plan.json", b"{}");
    bench.lay("deep/20260228T093000Z/plan.json", b"{}");
    let backups = bench.dir.path().join("sets");
    for name in [
        "20260228T090000Z",
        "20260231T000000Z",
        "20260228t091500z",
        "20260228T091500Z.old",
        ".20260228T094500Z",
        "backup",
    ] {
        fs::create_dir(backups.join(name)).unwrap();
    }
    fs::write(backups.join("20260301T000000Z"), "a file").unwrap();
    symlink(bench.dir.path(), backups.join("20260302T000000Z")).unwrap();
    let found = bench.backup_store.list_backup_ids().await.unwrap();
    let found: Vec<_> = found.iter().map(ToString::to_string).collect();
    assert_eq!(found, ["20260228T090000Z", SET]);
}

async fn create_backup(bench: &Bench) {
    for created in [
        bench.backup_store.create_record(&sample::plan(1)).await,
        bench.backup_store.create_record(&sample::manifest()).await,
    ] {
        assert_eq!(created.unwrap(), CreateOutcome::OursStored);
    }
}

async fn folder(bench: &Bench) -> BackupFolder {
    bench.backup_store.read_all_records(backup(SET)).await
}

fn state(records: BackupFolder) -> BackupState {
    catalog_entry(&records, &"store".into(), "1.19.0").state
}

#[tokio::test]
async fn folder_returns_all_records_of_a_backup() {
    let bench = bench(LONG);
    let nothing = folder(&bench).await;
    assert!(!nothing.pinned);
    assert_eq!(nothing.verifications, Observed::Known(Vec::new()));
    assert_eq!(state(nothing), BackupState::EmptyDirectory);
    create_backup(&bench).await;
    let (first, second) = (at("20260301T000007Z"), at("20260302T000007Z"));
    let verifications = [
        sample::verification(VerificationLevel::L0, first),
        sample::verification(VerificationLevel::L1, second),
    ];
    for verification in &verifications {
        assert_eq!(
            bench
                .backup_store
                .create_record(verification)
                .await
                .unwrap(),
            CreateOutcome::OursStored
        );
    }
    // A record from a newer version, and an unrelated file.
    bench.lay("proofs/l2-20260303T000007Z.json", b"{\"format\": 2}");
    bench.lay("proofs/notes.txt", b"theirs");
    let records = folder(&bench).await;
    assert_eq!(records.plan, RecordRead::Valid(sample::plan(1)));
    assert_eq!(records.manifest, RecordRead::Valid(sample::manifest()));
    assert_eq!(records.tombstone, RecordRead::Absent);
    assert_eq!(
        records.verifications,
        Observed::Known(verifications.to_vec())
    );
    assert!(!records.pinned);
    assert_matches!(state(records), BackupState::Finished(_));

    assert_eq!(
        bench
            .backup_store
            .create_record(&sample::pin("me"))
            .await
            .unwrap(),
        CreateOutcome::OursStored
    );
    assert_eq!(
        bench
            .backup_store
            .create_record(&sample::tombstone())
            .await
            .unwrap(),
        CreateOutcome::OursStored
    );
    let records = folder(&bench).await;
    assert_eq!(records.tombstone, RecordRead::Valid(sample::tombstone()));
    assert!(records.pinned);
    assert!(catalog_entry(&records, &"store".into(), "1.19.0").tombstoned);
}

#[tokio::test]
async fn read_error_marks_a_backup_as_unreadable_or_pinned() {
    let bench = bench(LONG);
    create_backup(&bench).await;
    // Fail each store operation in turn, in the order in which `folder` performs them.
    for (step, op) in [Op::Read, Op::Read, Op::Read, Op::List, Op::Read]
        .into_iter()
        .enumerate()
    {
        (0..step).filter(|_| op == Op::Read).for_each(|n| {
            // Step 3 is the listing, not a read.
            if n != 3 {
                bench.store.inject(Op::Read, Fault::Pass);
            }
        });
        bench.store.inject(op, Fault::ErrorBefore);
        let records = folder(&bench).await;
        assert_eq!(records.pinned, step == 2, "{records:?}");
        let unreadable = matches!(state(records.clone()), BackupState::Unreadable(_));
        assert_eq!(unreadable, step != 2, "{step}: {records:?}");
    }
    bench.lay("pin.json", b"whatever");
    assert!(folder(&bench).await.pinned);
    bench.lay("manifest.json", b"whatever");
    assert_matches!(
        state(folder(&bench).await),
        BackupState::ForeignOrInvalid(_)
    );
}

#[tokio::test]
async fn unreadable_verification_record_is_not_ignored() {
    let bench = bench(LONG);
    create_backup(&bench).await;
    let verification = sample::verification(VerificationLevel::L0, sample::now());
    assert_eq!(
        bench
            .backup_store
            .create_record(&verification)
            .await
            .unwrap(),
        CreateOutcome::OursStored
    );
    (0..3).for_each(|_| bench.store.inject(Op::Read, Fault::Pass));
    bench.store.inject(Op::Read, Fault::ErrorBefore);
    let records = folder(&bench).await;
    assert!(
        matches!(records.verifications, Observed::Unknown(_)),
        "{records:?}"
    );
}

#[tokio::test]
async fn parts_are_read_by_their_names() {
    let bench = bench(LONG);
    let plan = sample::plan(1);
    let mut parts = Vec::new();
    assert!(
        bench
            .backup_store
            .read_new_upload_results(&plan, &mut parts)
            .await
            .is_empty()
    );
    assert!(parts.is_empty());
    let part = sample::part(0, 1000);
    assert_eq!(
        bench.backup_store.create_record(&part).await.unwrap(),
        CreateOutcome::OursStored
    );
    bench.lay("parts/c000-s1-1.json", b"broken");
    // A record from a peer that is not in the plan.
    bench.lay("parts/c000-s0-2.json", b"broken");
    bench.store.inject(Op::Read, Fault::ErrorBefore);
    let unreadable = bench
        .backup_store
        .read_new_upload_results(&plan, &mut parts)
        .await;
    assert_eq!(unreadable.len(), 1, "{unreadable:?}");
    assert!(
        bench
            .backup_store
            .read_new_upload_results(&plan, &mut parts)
            .await
            .is_empty()
    );
    let refused = parts.iter().filter_map(|part| match &part.outcome {
        ShardUploadOutcome::Failed(why) => Some((part.shard, why.contains("parts/c000-s1-1.json"))),
        ShardUploadOutcome::Stored(_) => None,
    });
    assert_eq!(refused.collect::<Vec<_>>(), [(ShardId(1), true)]);
    assert!(parts.contains(&part), "{parts:?}");
    let before = parts.clone();
    assert!(
        bench
            .backup_store
            .read_new_upload_results(&plan, &mut parts)
            .await
            .is_empty()
    );
    assert_eq!(parts, before, "each is read once");
}

#[tokio::test]
async fn reading_parts_stops_when_the_store_hangs() {
    let bench = bench(SHORT);
    let gate = Gate::default();
    bench.store.inject(Op::Read, Fault::Hang(gate.clone()));
    let mut parts = Vec::new();
    let unreadable = bench
        .backup_store
        .read_new_upload_results(&sample::plan(1000), &mut parts)
        .await;
    assert_eq!((parts.len(), unreadable.len()), (0, 2), "{unreadable:?}");
    gate.open();
    bench.until_free().await;
}

#[tokio::test]
async fn only_recognised_files_of_a_backup_are_removed() {
    let bench = bench(LONG);
    create_backup(&bench).await;
    bench.lay("c000/s0-1.shard", b"12345");
    bench.lay("c000/s00-1.shard", b"theirs");
    bench.lay("notes.txt", b"theirs");
    let BackupFiles {
        own_files,
        unrecognized_paths,
        ..
    } = bench
        .backup_store
        .list_backup_files(backup(SET))
        .await
        .unwrap();
    let file = BackupFolderEntry::ShardFile(CollectionDirectoryIndex(0), ShardId(0), PEER);
    let entries: Vec<_> = own_files.iter().map(|(entry, _)| *entry).collect();
    assert_eq!(
        entries,
        [BackupFolderEntry::Plan, BackupFolderEntry::Manifest, file]
    );
    assert_eq!(own_files[2].1, 5);
    assert_eq!(unrecognized_paths, ["c000/s00-1.shard", "notes.txt"]);
    for entry in entries {
        assert!(
            bench
                .backup_store
                .remove_entry(backup(SET), entry)
                .await
                .unwrap()
        );
        assert!(
            !bench
                .backup_store
                .remove_entry(backup(SET), entry)
                .await
                .unwrap()
        );
    }
    let left = bench
        .backup_store
        .list_backup_files(backup(SET))
        .await
        .unwrap();
    assert_eq!(
        (left.own_files.len(), left.unrecognized_paths.len()),
        (0, 2)
    );
    assert!(
        bench
            .backup_store
            .list_backup_ids()
            .await
            .unwrap()
            .contains(&backup(SET))
    );
    for theirs in ["c000/s00-1.shard", "notes.txt"] {
        fs::remove_file(bench.path(theirs)).unwrap();
    }
    // Removing the last file removes the backup from the listing.
    bench.lay("pin.json", b"{}");
    fs::remove_dir(bench.path("c000")).unwrap();
    assert!(
        bench
            .backup_store
            .remove_entry(backup(SET), BackupFolderEntry::Pin)
            .await
            .unwrap()
    );
    assert!(
        bench
            .backup_store
            .list_backup_ids()
            .await
            .unwrap()
            .is_empty()
    );
}

#[tokio::test]
async fn hung_removal_has_an_unknown_outcome() {
    let bench = bench(SHORT);
    bench.lay("pin.json", b"{}");
    let gate = Gate::default();
    bench.store.inject(Op::Remove, Fault::Hang(gate.clone()));
    let error = bench
        .backup_store
        .remove_entry(backup(SET), BackupFolderEntry::Pin)
        .await
        .unwrap_err();
    assert!(error.may_have_succeeded(), "{error:?}");
    gate.open();
    bench.until_free().await;
    assert!(
        !bench
            .backup_store
            .remove_entry(backup(SET), BackupFolderEntry::Pin)
            .await
            .unwrap()
    );
}
