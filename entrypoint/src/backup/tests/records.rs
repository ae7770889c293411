//! Tests single records: concurrent creation, validation, and a store that fails or hangs.

use std::assert_matches;
use std::fs;

use planner::backup::folder::RecordRead;
use planner::records::backup::layout::BackupFolderEntry;
use planner::records::backup::refusal::RecordFault as Wrong;
use planner::records::backup::{BackupManifest, BackupPlan, Pin, UploadResultRecord};

use super::sample::{self, SET, backup};
use super::{Bench, LONG, SHORT, bench};
use crate::backup::record_blobs::MAX_BLOB_BYTES;
use crate::backup::{BackupStore, BackupStoreError};
use crate::store::testing::{Fault, Gate};
use crate::store::{CreateOutcome, MAX_RECORD_BYTES, Op, StoreError};

async fn plan_of(backup_store: &BackupStore) -> RecordRead<BackupPlan> {
    backup_store
        .read_record(backup(SET), BackupFolderEntry::Plan)
        .await
}

#[tokio::test]
async fn record_is_created_at_its_path_and_read_back() {
    let bench = bench(LONG);
    let plan = sample::plan(1);
    assert_eq!(plan_of(&bench.backup_store).await, RecordRead::Absent);
    assert_eq!(
        bench.backup_store.create_record(&plan).await.unwrap(),
        CreateOutcome::OursStored
    );
    assert_eq!(plan_of(&bench.backup_store).await, RecordRead::Valid(plan));
    assert_eq!(bench.files(), [format!("sets/{SET}/plan.json")]);
    let part = sample::part(2, 1000);
    assert_eq!(
        bench.backup_store.create_record(&part).await.unwrap(),
        CreateOutcome::OursStored
    );
    let read = bench.backup_store.read_record(
        backup(SET),
        BackupFolderEntry::from_path("parts/c000-s2-1.json").unwrap(),
    );
    assert_eq!(read.await, RecordRead::Valid(part));
}

#[tokio::test]
async fn first_write_wins_and_repeating_it_succeeds() {
    let bench = bench(LONG);
    let (ours, theirs) = (sample::other_plan(1), sample::other_plan(2));
    let other = bench.other();
    assert_eq!(
        bench.backup_store.create_record(&ours).await.unwrap(),
        CreateOutcome::OursStored
    );
    let stored = serde_json::to_vec(&ours).unwrap();
    let exists = CreateOutcome::OtherExists(stored);
    assert_eq!(other.create_record(&theirs).await.unwrap(), exists);
    assert_eq!(
        bench.backup_store.create_record(&ours).await.unwrap(),
        CreateOutcome::OursStored
    );
    assert_eq!(
        other.create_record(&ours).await.unwrap(),
        CreateOutcome::OursStored
    );
    assert_eq!(plan_of(&other).await, RecordRead::Valid(ours));
}

#[tokio::test]
async fn exactly_one_of_many_controllers_creates_the_plan() {
    let bench = bench(LONG);
    let controllers: Vec<_> = (0..8)
        .map(|n| (bench.other(), sample::other_plan(n)))
        .collect();
    let creations = controllers
        .iter()
        .map(|(backup_store, plan)| backup_store.create_record(plan));
    let ended = futures::future::try_join_all(creations).await.unwrap();
    let won: Vec<_> = (0..8)
        .filter(|n| ended[*n] == CreateOutcome::OursStored)
        .collect();
    assert_eq!(won.len(), 1, "{ended:?}");
    let (_, plan) = &controllers[won[0]];
    let bytes = serde_json::to_vec(plan).unwrap();
    let exists = ended
        .iter()
        .filter(|end| **end == CreateOutcome::OtherExists(bytes.clone()));
    assert_eq!(exists.count(), 7);
    assert_eq!(
        plan_of(&bench.backup_store).await,
        RecordRead::Valid(plan.clone())
    );
    assert_eq!(bench.files(), [format!("sets/{SET}/plan.json")]);
}

#[tokio::test]
async fn plan_may_exceed_the_size_limit_of_small_values() {
    let bench = bench(LONG);
    let plan = sample::plan(600);
    assert!(serde_json::to_vec(&plan).unwrap().len() > 2 * MAX_RECORD_BYTES);
    assert_eq!(
        bench.backup_store.create_record(&plan).await.unwrap(),
        CreateOutcome::OursStored
    );
    assert_eq!(
        bench.backup_store.create_record(&plan).await.unwrap(),
        CreateOutcome::OursStored
    );
    assert_eq!(plan_of(&bench.backup_store).await, RecordRead::Valid(plan));
}

#[tokio::test]
async fn invalid_unreadable_and_absent_records_are_distinguished() {
    let bench = bench(LONG);
    assert_eq!(plan_of(&bench.backup_store).await, RecordRead::Absent);
    bench.lay("plan.json", b"{\"format\": 1, \"set\":");
    let RecordRead::Invalid(refusal) = plan_of(&bench.backup_store).await else {
        panic!("not refused");
    };
    assert_eq!(refusal.fault, Wrong::Truncated);
    // Store a valid record of the wrong type (a pin) as the manifest.
    bench.lay(
        "manifest.json",
        &serde_json::to_vec(&sample::pin("me")).unwrap(),
    );
    let read: RecordRead<BackupManifest> = bench
        .backup_store
        .read_record(backup(SET), BackupFolderEntry::Manifest)
        .await;
    assert_matches!(read, RecordRead::Invalid(_));
    bench.store.inject(Op::Read, Fault::ErrorBefore);
    let RecordRead::Unreadable(why) = plan_of(&bench.backup_store).await else {
        panic!("not unread");
    };
    assert!(
        why.contains("plan.json") && why.contains("injected"),
        "{why}"
    );
    fs::create_dir(bench.path("pin.json")).unwrap();
    let read: RecordRead<Pin> = bench
        .backup_store
        .read_record(backup(SET), BackupFolderEntry::Pin)
        .await;
    assert_matches!(&read, RecordRead::Unreadable(_));
}

#[tokio::test]
async fn oversized_record_is_refused_without_being_read() {
    let bench = bench(LONG);
    bench.lay("plan.json", b"");
    let file = fs::File::options()
        .write(true)
        .open(bench.path("plan.json"));
    file.unwrap().set_len(MAX_BLOB_BYTES as u64 + 1).unwrap();
    let RecordRead::Invalid(refusal) = plan_of(&bench.backup_store).await else {
        panic!("not refused");
    };
    assert_eq!(refusal.fault, Wrong::TooLarge(MAX_BLOB_BYTES as u64 + 1));
    let text = refusal.to_string();
    assert_eq!(text.lines().count(), 1);
    assert!(text.contains("16777217 bytes"), "{text}");
    let error = bench
        .backup_store
        .create_record(&sample::plan(1))
        .await
        .unwrap_err();
    let BackupStoreError::Store(StoreError::TooLarge { limit, .. }) = error else {
        panic!("{error:?}");
    };
    assert_eq!(limit, MAX_BLOB_BYTES as u64);
}

#[tokio::test]
async fn invalid_record_is_not_written() {
    let bench = bench(LONG);
    let error = bench
        .backup_store
        .create_record(&sample::part(0, 0))
        .await
        .unwrap_err();
    assert_matches!(error, BackupStoreError::InvalidRecord(_));
    let mut plan = sample::plan(2);
    plan.collections[1].directory_index = plan.collections[0].directory_index;
    let error = bench.backup_store.create_record(&plan).await.unwrap_err();
    assert_matches!(error, BackupStoreError::InvalidRecord(_));
    assert!(!error.may_have_succeeded());
    assert_eq!(bench.files(), [""; 0]);
}

#[tokio::test]
async fn full_or_read_only_store_writes_nothing() {
    let bench = bench(LONG);
    let pin = sample::pin("me");
    for step in 0..3 {
        let op = if step == 2 {
            Op::PublishBlob
        } else {
            Op::WriteBlob
        };
        (0..step % 2).for_each(|_| bench.store.inject(Op::WriteBlob, Fault::Pass));
        bench.store.inject(op, Fault::Full);
        let error = bench.backup_store.create_record(&pin).await.unwrap_err();
        let BackupStoreError::Store(store) = &error else {
            panic!("{error:?}");
        };
        assert!(store.is_full() && !error.may_have_succeeded(), "{error:?}");
        assert_eq!(bench.files(), [""; 0]);
    }
    bench.store.set_read_only(true);
    let error = bench.backup_store.create_record(&pin).await.unwrap_err();
    assert_matches!(&error, BackupStoreError::Store(e) if e.is_read_only());
    bench.store.set_read_only(false);
    assert_eq!(
        bench.backup_store.create_record(&pin).await.unwrap(),
        CreateOutcome::OursStored
    );
}

#[tokio::test]
async fn ambiguous_write_is_resolved_by_reading_back() {
    let bench = bench(LONG);
    // The write succeeds but returns an error.
    bench.store.inject(Op::PublishBlob, Fault::ErrorAfter);
    let plan = sample::other_plan(1);
    assert_eq!(
        bench.backup_store.create_record(&plan).await.unwrap(),
        CreateOutcome::OursStored
    );

    // The write returns an error, but still takes effect before the retry.
    let gate = Gate::default();
    bench
        .store
        .inject(Op::PublishBlob, Fault::LandsLate(gate.clone()));
    let pin = sample::pin("me");
    let error = bench.backup_store.create_record(&pin).await.unwrap_err();
    assert!(error.may_have_succeeded(), "{error:?}");
    gate.open();
    gate.wait_for_passage();
    assert_eq!(
        bench.backup_store.create_record(&pin).await.unwrap(),
        CreateOutcome::OursStored
    );

    // The outcome of a write is unclear if the record may not be durable or cannot be read back.
    for (op, fault) in [
        (Op::PublishBlob, Fault::ErrorBefore),
        (Op::Read, Fault::ErrorBefore),
    ] {
        bench.store.inject(Op::PublishBlob, Fault::ErrorAfter);
        bench.store.inject(op, fault);
        let part = sample::part(u32::from(op == Op::Read), 1000);
        let error = bench.backup_store.create_record(&part).await.unwrap_err();
        assert!(error.may_have_succeeded(), "{error:?}");
        assert_eq!(
            bench.backup_store.create_record(&part).await.unwrap(),
            CreateOutcome::OursStored
        );
    }
}

#[tokio::test]
async fn other_calls_fail_fast_while_one_hangs() {
    let bench = bench(SHORT);
    let gate = Gate::default();
    bench.store.inject(Op::Read, Fault::Hang(gate.clone()));
    let RecordRead::Unreadable(why) = plan_of(&bench.backup_store).await else {
        panic!("read");
    };
    assert!(why.contains("timed out after"), "{why}");
    for _ in 0..50 {
        let error = bench.backup_store.list_backup_ids().await.unwrap_err();
        let StoreError::EarlierCallHung {
            hung: Op::Read,
            since,
            ..
        } = error
        else {
            panic!("{error:?}");
        };
        assert!(since >= SHORT);
        let error = bench
            .backup_store
            .create_record(&sample::pin("me"))
            .await
            .unwrap_err();
        assert!(!error.may_have_succeeded(), "{error:?}");
    }
    let stuck = bench.backup_store.hung_calls();
    assert_eq!(stuck.len(), 1);
    assert_eq!(stuck[0].path, format!("sets/{SET}/plan.json"));
    gate.open();
    bench.until_free().await;
    assert_eq!(plan_of(&bench.backup_store).await, RecordRead::Absent);
    assert_eq!(bench.store.most_inside(), 1);
}

#[tokio::test]
async fn hung_create_has_an_unknown_outcome_and_can_be_retried() {
    let bench = bench(SHORT);
    let gate = Gate::default();
    bench
        .store
        .inject(Op::PublishBlob, Fault::Hang(gate.clone()));
    let pin = sample::pin("me");
    let error = bench.backup_store.create_record(&pin).await.unwrap_err();
    assert!(error.may_have_succeeded(), "{error:?}");
    gate.open();
    bench.until_free().await;
    assert_eq!(
        bench.backup_store.create_record(&pin).await.unwrap(),
        CreateOutcome::OursStored
    );
    let theirs = bench
        .backup_store
        .create_record(&sample::pin("them"))
        .await
        .unwrap();
    assert_eq!(
        theirs,
        CreateOutcome::OtherExists(serde_json::to_vec(&pin).unwrap())
    );
}

#[tokio::test]
async fn panic_in_the_store_is_an_error_and_the_thread_survives() {
    let bench = bench(LONG);
    bench.store.inject(Op::WriteBlob, Fault::Panic);
    let part = sample::part(0, 1000);
    assert!(
        bench
            .backup_store
            .create_record(&part)
            .await
            .unwrap_err()
            .may_have_succeeded()
    );
    assert_eq!(
        bench.backup_store.create_record(&part).await.unwrap(),
        CreateOutcome::OursStored
    );
    bench.store.inject(Op::Read, Fault::Panic);
    let place = BackupFolderEntry::from_path("parts/c000-s0-1.json").unwrap();
    let read: RecordRead<UploadResultRecord> =
        bench.backup_store.read_record(backup(SET), place).await;
    assert_matches!(read, RecordRead::Unreadable(_));
}

/// Clones of a backup store share one I/O thread, so their calls never overlap.
#[tokio::test]
async fn clones_share_the_thread() {
    let Bench {
        dir,
        store,
        backup_store,
    } = bench(LONG);
    let clones: Vec<BackupStore> = (0..6).map(|_| backup_store.clone()).collect();
    let reads = clones.iter().map(plan_of);
    let read = futures::future::join_all(reads).await;
    assert!(read.iter().all(|found| *found == RecordRead::Absent));
    assert_eq!(store.most_inside(), 1);
    drop(dir);
}
