//! Tests the backup store against an S3 server (moto). Skipped with a message if none is available.

use std::assert_matches;
use std::sync::Arc;

use planner::backup::folder::RecordRead;
use planner::records::backup::layout::BackupFolderEntry;

use super::LONG;
use super::repository::{manifest, read, take};
use super::sample::{self, SET, backup};
use crate::backup::{BackupStore, FileError};
use crate::store::testing::moto::Moto;
use crate::store::{CreateOutcome, Prefix, S3Store};
use archive::testing::small;

#[tokio::test]
async fn backup_round_trips_through_s3() {
    let moto = match Moto::start() {
        Ok(moto) => moto,
        Err(why) => return println!("skipped: there is no S3 server: {why}"),
    };
    let backup_store = {
        let root = Prefix::new("cluster").unwrap();
        let store = S3Store::new(&moto.bucket().unwrap(), root, moto.variables()).unwrap();
        BackupStore::new(Arc::new(store), LONG, crate::backup::OPEN)
    };
    assert!(backup_store.list_backup_ids().await.unwrap().is_empty());
    let plan = sample::plan(600);
    assert_eq!(
        backup_store.create_record(&plan).await.unwrap(),
        CreateOutcome::OursStored
    );
    assert_eq!(
        backup_store.create_record(&plan).await.unwrap(),
        CreateOutcome::OursStored
    );
    let theirs = backup_store
        .create_record(&sample::other_plan(1))
        .await
        .unwrap();
    assert_eq!(
        theirs,
        CreateOutcome::OtherExists(serde_json::to_vec(&plan).unwrap())
    );
    assert_eq!(
        backup_store
            .read_record(backup(SET), BackupFolderEntry::Plan)
            .await,
        RecordRead::Valid(plan)
    );
    assert_eq!(
        backup_store
            .list_backup_ids()
            .await
            .unwrap()
            .into_iter()
            .collect::<Vec<_>>(),
        [backup(SET)]
    );

    // The S3 client must work on the I/O thread's small stack.
    let bytes = small(100_000);
    let stored = manifest(&take(&backup_store, &bytes).await.unwrap());
    let read = read(&backup_store, &stored.collections[0].files[0]).await;
    assert!(read.unwrap().unwrap() == bytes, "other bytes");
    let error = take(&backup_store, &bytes[..bytes.len() - 512])
        .await
        .unwrap_err();
    assert_matches!(error, FileError::InvalidSnapshot { .. });
    let inside = backup_store.list_backup_files(backup(SET)).await.unwrap();
    assert_eq!(
        (inside.own_files.len(), inside.unrecognized_paths.len()),
        (1, 0)
    );
    for (entry, _) in inside.own_files {
        assert!(backup_store.remove_entry(backup(SET), entry).await.unwrap());
    }
    assert!(backup_store.list_backup_ids().await.unwrap().is_empty());
}
