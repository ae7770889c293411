//! Tests that only a complete snapshot is stored, and that at most one thread can hang.

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, Instant};

use archive::DefectKind;
use archive::testing::small;
use futures::FutureExt;
use tempfile::TempDir;

use super::*;
use crate::backup::repository::BackupRepository;
use crate::backup::tests::repository::no_shard;
use crate::backup::tests::{LONG, SHORT};
use crate::store::testing::{Fault, FaultyStore, Gate, key};
use crate::store::{DirectoryStore, Op};

struct Bench {
    _folder: TempDir,
    store: Arc<FaultyStore>,
    repository: Arc<BackupRepository>,
    pool: Pool,
}

impl Bench {
    fn new() -> Self {
        let folder = TempDir::new().unwrap();
        let store = FaultyStore::new(Arc::new(DirectoryStore::new(folder.path())));
        let repository = BackupRepository::new(store.clone(), crate::backup::OPEN);
        // Now, so that injected faults meet the shard.
        repository.open_or_create().unwrap();
        Self {
            _folder: folder,
            store,
            repository: Arc::new(repository),
            pool: Pool::new("test-write", 1),
        }
    }

    async fn begin(&self, name: &str, timeout: Duration) -> Result<FileWriter, FileError> {
        let call = Call::new(Op::WriteBlob, name, timeout).with_queue_timeout(timeout);
        let target = WriteDestination::Repository(Arc::clone(&self.repository), no_shard());
        FileWriter::begin(&self.pool, call, target, key(name), priority::NORMAL).await
    }

    async fn write(&self, bytes: &[u8], timeout: Duration) -> Result<StoredShard, FileError> {
        let mut file = self.begin("shard", timeout).await?;
        for chunk in bytes.chunks(4096) {
            file.push(Bytes::copy_from_slice(chunk)).await?;
        }
        file.finish().await
    }
}

#[tokio::test]
async fn truncated_archive_is_refused() {
    let bench = Bench::new();
    let bytes = small(0);
    for cut in [1, 512, 1024, 5000, bytes.len()] {
        let sent = &bytes[..bytes.len() - cut];
        let error = bench.write(sent, LONG).await.unwrap_err();
        let FileError::InvalidSnapshot { path, refusal } = &error else {
            panic!("{cut}: {error:?}");
        };
        assert_eq!(path, "shard");
        assert!(refusal.block_offset <= sent.len() as u64, "{refusal}");
        assert_eq!(error.to_string().lines().count(), 1);
    }
    let stored = bench.write(&bytes, LONG).await.unwrap();
    assert_eq!(stored.full_snapshot_bytes, bytes.len() as u64);
}

#[tokio::test]
async fn invalid_archive_is_refused_before_its_end() {
    let bench = Bench::new();
    let mut file = bench.begin("shard", LONG).await.unwrap();
    let error = loop {
        if let Err(error) = file.push(Bytes::from_static(&[b'x'; 600])).await {
            break error;
        }
    };
    let FileError::InvalidSnapshot { refusal, .. } = &error else {
        panic!("{error:?}");
    };
    assert_eq!(refusal.block_offset, 0);
    assert_eq!(refusal.kind, DefectKind::HeaderChecksumMismatch);
    let error = file.push(Bytes::from_static(b"x")).await.unwrap_err();
    assert_matches!(error, FileError::Aborted { .. });
    assert_matches!(file.finish().await, Err(FileError::Aborted { .. }));
}

#[tokio::test]
async fn one_file_is_written_at_a_time() {
    let bench = Bench::new();
    let file = bench.begin("first", SHORT).await.unwrap();
    let error = bench.begin("second", SHORT).await.unwrap_err();
    let FileError::TooManyOpenFiles { path, by } = &error else {
        panic!("{error:?}");
    };
    assert_eq!([path, by], ["second", "first"]);
    // A writer that is waiting for a slow source does not count as hung.
    assert_eq!(bench.pool.hung_calls(), []);
    drop(file);
    bench.begin("second", LONG).await.unwrap();
}

#[tokio::test]
async fn a_store_that_refuses_fails_the_file_and_the_next_one_succeeds() {
    let bench = Bench::new();
    bench.store.inject(Op::WriteBlob, Fault::Full);
    let error = bench.write(&small(0), LONG).await.unwrap_err();
    assert_matches!(&error, FileError::Store(error) if error.is_full());
    bench.store.inject(Op::WriteBlob, Fault::Panic);
    let error = bench.write(&small(0), LONG).await.unwrap_err();
    assert_matches!(error, FileError::Store(_));
    bench.write(&small(0), LONG).await.unwrap();
}

#[tokio::test]
async fn a_hung_store_times_out_and_refuses_other_files_until_it_returns() {
    for op in [Op::WriteBlob, Op::PublishBlob, Op::Read] {
        let bench = Bench::new();
        let mut file = bench.begin("first", SHORT).await.unwrap();
        let gate = Gate::default();
        bench.store.inject(op, Fault::Hang(gate.clone()));
        file.push(small(0).into()).await.unwrap();
        let error = file.finish().await.unwrap_err();
        assert_matches!(error, FileError::TimedOut { since, .. } if since >= SHORT, "{op}");

        let error = bench.begin("second", LONG).await.unwrap_err();
        assert_matches!(&error, FileError::EarlierFileHangs { by, .. } if by == "first");
        gate.open();
        let end = Instant::now() + LONG;
        while !bench.pool.hung_calls().is_empty() {
            assert!(Instant::now() < end, "{op}: the thread has not returned");
            tokio::task::yield_now().await;
        }
        bench.write(&small(0), LONG).await.unwrap();
    }
}

#[tokio::test]
async fn cancelled_push_aborts_the_file() {
    let bench = Bench::new();
    let mut file = bench.begin("shard", LONG).await.unwrap();
    // Nothing takes the chunks from this queue, so the push waits.
    let (chunks, _unread) = mpsc::channel(1);
    let _of_the_thread = file.chunks.replace(chunks);
    let pushing = file.push(small(2 * CHUNK_BYTES).into());
    assert!(pushing.now_or_never().is_none());
    let error = file.push(Bytes::from_static(b"x")).await.unwrap_err();
    assert_matches!(error, FileError::Aborted { .. });
}
