//! Tests that a shard file is either complete and read back, or absent, and that at most one thread can hang.

use std::assert_matches;
use std::fs;
use std::future::Future;
use std::time::Instant;

use bytes::Bytes;
use planner::names::ShardId;
use planner::records::backup::ids::CollectionDirectoryIndex;
use planner::records::backup::layout::BackupFolderEntry;
use tokio::time::timeout;

use super::sample::{PEER, SET, backup};
use super::{Bench, LONG, SHORT, bench};
use crate::backup::file::FileWriter;
use crate::backup::{BackupStore, FileError};
use crate::store::testing::{Fault, Gate, key};
use crate::store::{Op, Store as _, StoreError, StoredBlob, sha256};
use archive::DefectKind as Broken;
use archive::testing::small;

const INDEX: CollectionDirectoryIndex = CollectionDirectoryIndex(0);

pub(crate) async fn begin(backup_store: &BackupStore, shard: u32) -> Result<FileWriter, FileError> {
    backup_store
        .begin_shard_upload(backup(SET), INDEX, ShardId(shard), PEER, None)
        .await
}

fn as_file(kept: crate::backup::file::StoredShard) -> StoredBlob {
    StoredBlob {
        size: kept.full_snapshot_bytes,
        sha256: kept.sha256.unwrap(),
    }
}

fn name(shard: u32) -> String {
    format!("sets/{SET}/c000/s{shard}-1.shard")
}

async fn push_all(file: &mut FileWriter, bytes: &[u8], length: usize) -> Result<(), FileError> {
    for chunk in bytes.chunks(length) {
        file.push(Bytes::copy_from_slice(chunk)).await?;
    }
    Ok(())
}

pub(crate) async fn write(
    backup_store: &BackupStore,
    shard: u32,
    bytes: &[u8],
) -> Result<StoredBlob, FileError> {
    let mut file = begin(backup_store, shard).await?;
    push_all(&mut file, bytes, 4096).await?;
    file.finish().await.map(as_file)
}

/// Starts writing a shard file, retrying until the previous file's writer thread has finished.
async fn once_free(backup_store: &BackupStore, shard: u32) -> Result<FileWriter, FileError> {
    let end = Instant::now() + LONG;
    loop {
        match begin(backup_store, shard).await {
            Err(FileError::EarlierFileHangs { .. }) if Instant::now() < end => {
                tokio::task::yield_now().await;
            }
            begun => return begun,
        }
    }
}

/// Waits until a store call reaches `gate`, without blocking the async runtime.
pub(crate) async fn arrival(gate: &Gate) {
    let gate = gate.clone();
    tokio::task::spawn_blocking(move || gate.wait_for_arrival())
        .await
        .unwrap();
}

#[track_caller]
fn hangs(error: &FileError, desired: Op) {
    let FileError::TimedOut { op, since, .. } = error else {
        panic!("{error:?}");
    };
    assert_eq!(*op, desired);
    assert!(*since >= SHORT);
}

#[tokio::test]
async fn complete_archive_is_published() {
    let bench = bench(LONG);
    let bytes = small(3_000_000);
    for (shard, length) in [(0, 512), (1, 70_001), (2, bytes.len())] {
        let mut file = begin(&bench.backup_store, shard).await.unwrap();
        assert_eq!(file.path(), name(shard));
        push_all(&mut file, &bytes, length).await.unwrap();
        file.push(Bytes::new()).await.unwrap();
        // The file is not visible before it is finished.
        let inside = bench.other().list_backup_files(backup(SET)).await.unwrap();
        assert_eq!(inside.own_files.len(), shard as usize);
        let stored = as_file(file.finish().await.unwrap());
        let complete = StoredBlob {
            size: bytes.len() as u64,
            sha256: sha256(&bytes),
        };
        assert_eq!(stored, complete);
        let stored_file = fs::read(bench.dir.path().join(name(shard))).unwrap();
        assert!(stored_file == bytes, "other bytes");
    }
    let inside = bench
        .backup_store
        .list_backup_files(backup(SET))
        .await
        .unwrap();
    let last = BackupFolderEntry::ShardFile(INDEX, ShardId(2), PEER);
    assert_eq!(inside.own_files.last(), Some(&(last, bytes.len() as u64)));
    assert_eq!(bench.files(), [name(0), name(1), name(2)]);
}

#[tokio::test]
async fn truncated_archive_never_becomes_visible() {
    let bench = bench(LONG);
    let bytes = small(0);
    for cut in [1, 512, 1024, 5000, bytes.len()] {
        let error = write(&bench.backup_store, 0, &bytes[..bytes.len() - cut])
            .await
            .unwrap_err();
        let FileError::InvalidSnapshot { path, refusal } = &error else {
            panic!("{cut}: {error:?}");
        };
        assert_eq!(*path, name(0));
        assert!(
            refusal.block_offset <= (bytes.len() - cut) as u64,
            "{refusal}"
        );
        assert_eq!(error.to_string().lines().count(), 1);
        assert_eq!(bench.files(), [""; 0]);
    }
    // The file name is still available for another attempt.
    write(&bench.backup_store, 0, &bytes).await.unwrap();
}

#[tokio::test]
async fn invalid_archive_is_refused_before_its_end() {
    let bench = bench(LONG);
    let mut file = begin(&bench.backup_store, 0).await.unwrap();
    let error = loop {
        if let Err(error) = file.push(Bytes::from_static(&[b'x'; 600])).await {
            break error;
        }
    };
    let FileError::InvalidSnapshot { refusal, .. } = &error else {
        panic!("{error:?}");
    };
    assert_eq!(
        (refusal.block_offset, &refusal.kind),
        (0, &Broken::HeaderChecksumMismatch)
    );
    let error = file.push(Bytes::from_static(b"x")).await.unwrap_err();
    assert_matches!(error, FileError::Aborted { .. });
    let error = file.finish().await.unwrap_err();
    assert_matches!(error, FileError::Aborted { .. });
    assert_eq!(bench.files(), [""; 0]);
}

#[tokio::test]
async fn dropped_writer_leaves_no_file() {
    let bench = bench(LONG);
    let bytes = small(0);
    for _ in 0..3 {
        let mut file = begin(&bench.backup_store, 0).await.unwrap();
        push_all(&mut file, &bytes, 4096).await.unwrap();
        drop(file);
    }
    // The next file waits until the previous thread has cleaned up.
    let file = begin(&bench.backup_store, 1).await.unwrap();
    let files = bench.files();
    assert!(
        files.len() == 1 && files[0].contains(".s1-1.shard."),
        "{files:?}"
    );
    drop(file);
    drop(begin(&bench.backup_store, 0).await.unwrap());
    write(&bench.backup_store, 0, &bytes).await.unwrap();
    assert_eq!(bench.files(), [name(0)]);
}

#[tokio::test]
async fn existing_file_is_not_overwritten() {
    let bench = bench(LONG);
    let bytes = small(0);
    write(&bench.backup_store, 0, &bytes).await.unwrap();
    let error = begin(&bench.other(), 0).await.unwrap_err();
    let FileError::AlreadyExists { path } = &error else {
        panic!("{error:?}");
    };
    assert!(path.ends_with(&name(0)), "{path}");
    // Another task finishes the same file first.
    let mut late = begin(&bench.backup_store, 1).await.unwrap();
    push_all(&mut late, &bytes, 4096).await.unwrap();
    let theirs = small(1);
    write(&bench.other(), 1, &theirs).await.unwrap();
    let error = late.finish().await.unwrap_err();
    assert_matches!(error, FileError::AlreadyExists { .. });
    let stored_file = fs::read(bench.dir.path().join(name(1))).unwrap();
    assert!(stored_file == theirs, "other bytes");
    assert_eq!(bench.files(), [".reserve".to_owned(), name(0), name(1)]);
}

#[tokio::test]
async fn one_file_is_written_at_a_time() {
    let bench = bench(SHORT);
    let file = begin(&bench.backup_store, 0).await.unwrap();
    let error = begin(&bench.backup_store, 1).await.unwrap_err();
    let FileError::TooManyOpenFiles { path, by } = &error else {
        panic!("{error:?}");
    };
    assert_eq!((path, by), (&name(1), &name(0)));
    // A writer that is waiting for a slow source does not count as hung.
    assert_eq!(
        file.current_store_call_duration(),
        std::time::Duration::ZERO
    );
    assert_eq!(bench.backup_store.hung_calls(), []);
    drop(file);
    begin(&bench.backup_store, 1).await.unwrap();
}

#[tokio::test]
async fn store_errors_abort_the_file() {
    let bench = bench(LONG);
    let bytes = small(0);
    bench.store.inject(Op::WriteBlob, Fault::Full);
    let error = begin(&bench.backup_store, 0).await.unwrap_err();
    assert_matches!(&error, FileError::Store(e) if e.is_full());
    for _ in 0..2 {
        bench.store.inject(Op::WriteBlob, Fault::Pass);
    }
    bench.store.inject(Op::WriteBlob, Fault::Full);
    let error = write(&bench.backup_store, 0, &bytes).await.unwrap_err();
    assert_matches!(&error, FileError::Store(e) if e.is_full());
    let mut file = begin(&bench.backup_store, 0).await.unwrap();
    bench.store.set_read_only(true);
    let pushed = push_all(&mut file, &bytes, 4096).await;
    let error = match pushed {
        Ok(()) => file.finish().await.unwrap_err(),
        Err(error) => error,
    };
    assert_matches!(&error, FileError::Store(e) if e.is_read_only());
    bench.store.set_read_only(false);
    assert_eq!(bench.files(), [""; 0]);
    write(&bench.backup_store, 0, &bytes).await.unwrap();
}

#[tokio::test]
async fn ambiguous_publish_is_an_error_even_if_the_file_exists() {
    let bench = bench(LONG);
    bench.store.inject(Op::PublishBlob, Fault::ErrorAfter);
    let error = write(&bench.backup_store, 0, &small(0)).await.unwrap_err();
    assert_matches!(&error, FileError::Store(e) if e.may_have_succeeded());
    assert_eq!(bench.files(), [name(0)]);
    // Make the read-back after the write fail.
    bench.store.inject(Op::Read, Fault::ErrorBefore);
    let error = write(&bench.backup_store, 1, &small(0)).await.unwrap_err();
    assert_matches!(error, FileError::Store(StoreError::Io { .. }));
}

/// Writes a file, and runs `change` just before it is read back.
async fn read_back_after(
    bench: &Bench,
    bytes: &[u8],
    change: impl FnOnce(),
) -> Result<StoredBlob, FileError> {
    let gate = Gate::default();
    bench.store.inject(Op::Read, Fault::Hang(gate.clone()));
    let (backup_store, bytes) = (bench.backup_store.clone(), bytes.to_vec());
    let writing = tokio::spawn(async move { write(&backup_store, 0, &bytes).await });
    arrival(&gate).await;
    change();
    gate.open();
    writing.await.unwrap()
}

#[tokio::test]
async fn read_back_detects_changed_bytes() {
    let bench = bench(LONG);
    let path = bench.dir.path().join(name(0));
    let bytes = small(5000);
    // Flip a bit in a file's contents, where the archive check cannot notice it.
    let mut other = bytes.clone();
    let blank = bytes.windows(900).position(|part| part == [b' '; 900]);
    other[blank.unwrap() + 450] ^= 1;
    let changed = read_back_after(&bench, &bytes, || fs::write(&path, &other).unwrap());
    let error = changed.await.unwrap_err();
    let FileError::ReadBackMismatch { written, read, .. } = &error else {
        panic!("{error:?}");
    };
    assert_eq!(written.sha256, sha256(&bytes));
    assert_eq!(read.sha256, sha256(&other));
    assert_eq!(bench.files(), [name(0)]);

    fs::remove_file(&path).unwrap();
    let cut = read_back_after(&bench, &bytes, || fs::write(&path, &bytes[..9000]).unwrap());
    let error = cut.await.unwrap_err();
    assert_matches!(error, FileError::ReadBackMismatch { .. });
    fs::remove_file(&path).unwrap();
    let gone = read_back_after(&bench, &bytes, || fs::remove_file(&path).unwrap());
    let error = gone.await.unwrap_err();
    assert_matches!(
        error,
        FileError::Store(StoreError::MissingAfterCreate { .. })
    );
}

#[tokio::test]
async fn hung_write_aborts_the_file_and_blocks_only_other_files() {
    let bench = bench(SHORT);
    let bytes = small(100_000);
    let gate = Gate::default();
    bench.store.inject(Op::WriteBlob, Fault::Pass);
    bench.store.inject(Op::WriteBlob, Fault::Hang(gate.clone()));
    let mut file = begin(&bench.backup_store, 0).await.unwrap();
    let error = push_all(&mut file, &bytes, 4096).await.unwrap_err();
    hangs(&error, Op::WriteBlob);
    assert!(file.current_store_call_duration() >= SHORT);
    drop(file);
    for _ in 0..50 {
        let error = begin(&bench.backup_store, 1).await.unwrap_err();
        let FileError::EarlierFileHangs {
            path,
            hung: Op::WriteBlob,
            by,
            since,
        } = &error
        else {
            panic!("{error:?}");
        };
        assert_eq!((path, by), (&name(1), &name(0)));
        assert!(*since >= SHORT);
    }
    assert_eq!(bench.backup_store.hung_calls().len(), 1);
    // Record operations still work, and at most two threads have been in the store at once.
    bench.backup_store.list_backup_ids().await.unwrap();
    assert!(bench.store.most_inside() <= 2);
    gate.open();
    let mut file = once_free(&bench.backup_store, 1).await.unwrap();
    push_all(&mut file, &bytes, 70_001).await.unwrap();
    file.finish().await.unwrap();
    assert_eq!(bench.files(), [name(1)]);
}

#[tokio::test]
async fn every_step_has_a_timeout() {
    let bytes = small(0);
    // Make the store hang at each step in turn: writing the file, publishing it and reading it back.
    for (op, visible) in [
        (Op::WriteBlob, false),
        (Op::PublishBlob, true),
        (Op::Read, true),
    ] {
        let bench = bench(SHORT);
        let gate = Gate::default();
        bench.store.inject(op, Fault::Hang(gate.clone()));
        let error = write(&bench.backup_store, 0, &bytes).await.unwrap_err();
        hangs(&error, op);
        gate.open();
        // Once the thread has returned, the file is either published or cleaned up.
        drop(once_free(&bench.backup_store, 1).await.unwrap());
        let stored_file = bench.store.blob(&key(&name(0))).unwrap().is_some();
        assert_eq!(stored_file, visible, "{op}");
    }
}

#[tokio::test]
async fn cancelled_push_aborts_the_file() {
    let bench = bench(LONG);
    let gate = Gate::default();
    bench.store.inject(Op::WriteBlob, Fault::Pass);
    bench.store.inject(Op::WriteBlob, Fault::Hang(gate.clone()));
    let mut file = begin(&bench.backup_store, 0).await.unwrap();
    let bytes = small(100_000);
    let pushing = push_all(&mut file, &bytes, 4096);
    assert!(cancel_at_gate(pushing, &gate).await);
    let error = file.push(Bytes::from_static(b"x")).await.unwrap_err();
    assert_matches!(error, FileError::Aborted { .. });
    gate.open();
    drop(begin(&bench.backup_store, 1).await.unwrap());
    assert_eq!(bench.store.blob(&key(&name(0))).unwrap().map(|_| ()), None);
}

/// Polls `work` until a store call reaches the gate, polls once more, and drops it. Returns whether it was pending.
async fn cancel_at_gate(work: impl Future<Output = Result<(), FileError>>, gate: &Gate) -> bool {
    tokio::pin!(work);
    tokio::select! {
        biased;
        _ = &mut work => return false,
        () = arrival(gate) => {}
    }
    timeout(std::time::Duration::ZERO, work).await.is_err()
}

#[tokio::test]
async fn panic_in_the_store_is_an_error_and_the_next_file_succeeds() {
    let bench = bench(LONG);
    for passes in 0..3 {
        (0..passes).for_each(|_| bench.store.inject(Op::WriteBlob, Fault::Pass));
        bench.store.inject(Op::WriteBlob, Fault::Panic);
        let error = write(&bench.backup_store, 0, &small(0)).await.unwrap_err();
        let FileError::Store(error) = &error else {
            panic!("{error:?}");
        };
        assert!(error.may_have_succeeded(), "{error:?}");
    }
    write(&bench.backup_store, 0, &small(0)).await.unwrap();
    assert_eq!(bench.files(), [name(0)]);
}
