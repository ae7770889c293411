//! Tests pinning and unpinning, including foreign backups and backups that are being deleted.

use planner::backup::folder::RecordRead;
use planner::records::PinKind;
use planner::records::backup::Pin;
use planner::records::backup::layout::BackupFolderEntry;

use super::sample::{self, SET, backup};
use super::{Bench, LONG, bench};
use crate::backup::pin::{NewPin, pin_backup, unpin_backup};
use crate::backup::recovery_losses::pin_backup_with_loss;

fn pin_request() -> NewPin {
    NewPin {
        backup: backup(SET),
        owner: "on call".to_owned(),
        reason: "before a migration".to_owned(),
    }
}

async fn bench_with_backup() -> Bench {
    let bench = bench(LONG);
    let _ = bench
        .backup_store
        .create_record(&sample::plan(1))
        .await
        .unwrap();
    let _ = bench
        .backup_store
        .create_record(&sample::manifest())
        .await
        .unwrap();
    bench
}

fn assert_fails_with(done: anyhow::Result<String>, what: &str) {
    let why = format!("{:#}", done.unwrap_err());
    assert!(why.contains(what), "{why}");
}

#[tokio::test]
async fn backup_is_pinned_and_unpinned_only_once() {
    let bench = bench_with_backup().await;
    let (backup_store, store_id) = (&bench.backup_store, "store".into());
    let _ = pin_backup(backup_store, &store_id, &pin_request())
        .await
        .unwrap();
    let RecordRead::Valid(pin) = backup_store
        .read_record::<Pin>(backup(SET), BackupFolderEntry::Pin)
        .await
    else {
        panic!("there is no pin");
    };
    assert_eq!(
        (pin.pinned_by.as_str(), pin.why.as_str()),
        ("on call", "before a migration")
    );
    let other = NewPin {
        owner: "other".to_owned(),
        ..pin_request()
    };
    assert_fails_with(
        pin_backup(backup_store, &store_id, &other).await,
        "by on call",
    );
    let line = unpin_backup(backup_store, &store_id, backup(SET))
        .await
        .unwrap();
    assert!(line.contains("before a migration"), "{line}");
    assert!(!bench.path("pin.json").exists());
    assert_fails_with(
        unpin_backup(backup_store, &store_id, backup(SET)).await,
        "is not pinned",
    );
}

#[tokio::test]
async fn foreign_missing_or_tombstoned_backup_cannot_be_pinned() {
    let bench = bench_with_backup().await;
    let (backup_store, store_id) = (&bench.backup_store, "store".into());
    let nameless = NewPin {
        owner: " ".to_owned(),
        ..pin_request()
    };
    assert_fails_with(
        pin_backup(backup_store, &store_id, &nameless).await,
        "owner",
    );
    let gone = NewPin {
        backup: backup("20260228T093000Z"),
        ..pin_request()
    };
    assert_fails_with(
        pin_backup(backup_store, &store_id, &gone).await,
        "there is no backup",
    );
    assert_fails_with(
        pin_backup(backup_store, &"other".into(), &pin_request()).await,
        "not a valid backup of this cluster",
    );
    let _ = backup_store
        .create_record(&sample::tombstone())
        .await
        .unwrap();
    assert_fails_with(
        pin_backup(backup_store, &store_id, &pin_request()).await,
        "being deleted",
    );
    assert!(!bench.path("pin.json").exists());
}

#[tokio::test]
async fn pin_from_a_newer_version_is_not_removed() {
    let bench = bench_with_backup().await;
    bench.lay("pin.json", br#"{"format":3}"#);
    assert_fails_with(
        unpin_backup(&bench.backup_store, &"store".into(), backup(SET)).await,
        "this version reads",
    );
    assert!(bench.path("pin.json").exists());
}

#[tokio::test]
async fn acknowledging_losses_leaves_exactly_the_operators_pin() {
    for operators in [None, Some(sample::pin("on call"))] {
        for losses in [
            &["writes"][..],
            &["writes", "writes"],
            &["writes", "a shard"],
        ] {
            let bench = bench_with_backup().await;
            let store = &bench.backup_store;
            let stored = async || match store.read_pin(backup(SET)).await {
                RecordRead::Valid(pin) => Some(pin),
                RecordRead::Absent => None,
                other => panic!("{other:?}"),
            };
            if let Some(pin) = &operators {
                let _ = store.create_record(pin).await.unwrap();
            }
            for loss in losses {
                pin_backup_with_loss(store, backup(SET), (*loss).to_owned())
                    .await
                    .unwrap();
            }
            let pin = stored().await.unwrap();
            let PinKind::Loss(text) = pin.kind() else {
                panic!("{pin:?}");
            };
            assert!(losses.iter().all(|loss| text.contains(loss)), "{text}");
            unpin_backup(store, &"store".into(), backup(SET))
                .await
                .unwrap();
            assert_eq!(stored().await, operators, "{losses:?}");
        }
    }
}
