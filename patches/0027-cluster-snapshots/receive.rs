//! Unpacks a client's snapshot as it arrives, so that the file itself never lies on the data disk.

use std::hash::{DefaultHasher, Hasher as _};
use std::io::{self, BufReader, BufWriter, Read, Write as _};
use std::path::{Path, PathBuf};

use collection::common::sha_256::hashes_equal;
use sha2::{Digest as _, Sha256};
use shard::snapshots::snapshot_data::SnapshotData;
use tempfile::{NamedTempFile, TempDir, TempPath};

use super::PIECE;
use crate::content_manager::errors::{StorageError, StorageResult};
use crate::content_manager::snapshots::download_result::DownloadResult;

pub struct Received {
    pub(super) directory: TempDir,
    /// Tells this file from others. Only a client that may replace the collection anyway could forge it.
    pub(super) fingerprint: String,
}

impl Received {
    /// Unpacks `file` below `temporary`, and also writes it to `copy`. Performs blocking IO.
    pub fn unpack(file: impl Read, temporary: &Path, checksum: Option<&str>, copy: Option<&mut KeptCopy>) -> StorageResult<Self> {
        let directory = tempfile::Builder::new().prefix("recovery-").tempdir_in(temporary)?;
        let mut tap = Tap { file, copy, bytes: 0, fingerprint: DefaultHasher::new(), sha256: checksum.map(|_| Sha256::new()) };
        let mut reader = BufReader::with_capacity(PIECE, &mut tap);
        let unpacked = common::tar_unpack::tar_unpack_reader(&mut reader, directory.path()).map(drop);
        io::copy(&mut reader, &mut io::sink())?;
        if let Some(sha256) = tap.sha256 {
            compare(sha256.finalize().iter().map(|byte| format!("{byte:02x}")).collect(), checksum)?;
        }
        unpacked.map_err(|error| {
            let message = format!("Nothing was restored, because the snapshot cannot be unpacked: {error}");
            match error.kind() {
                io::ErrorKind::StorageFull => StorageError::service_error(message),
                _ => StorageError::bad_input(format!("{message}. It may be cut off: download it again")),
            }
        })?;
        Ok(Self { directory, fingerprint: format!("{}-{:016x}", tap.bytes, tap.fingerprint.finish()) })
    }

    /// Takes what Qdrant has fetched. A download must have its hash, and a local file needs none.
    pub async fn from_download(download: DownloadResult, temporary: PathBuf, checksum: Option<String>) -> StorageResult<Self> {
        match download.snapshot {
            SnapshotData::Unpacked(directory) => {
                let fingerprint = download.hash.ok_or_else(|| StorageError::service_error("The download has no checksum"))?;
                compare(fingerprint.clone(), checksum.as_deref())?;
                Ok(Self { directory, fingerprint })
            }
            SnapshotData::Packed(file) => {
                let unpack = move || Self::unpack(fs_err::File::open(file.to_path_buf())?, &temporary, checksum.as_deref(), None);
                tokio::task::spawn_blocking(unpack).await?
            }
        }
    }
}

pub(super) fn compare(actual: String, expected: Option<&str>) -> StorageResult<()> {
    match expected {
        Some(expected) if !hashes_equal(&actual, expected) => Err(StorageError::checksum_mismatch(expected, actual)),
        _ => Ok(()),
    }
}

/// Hashes and copies what is read through it.
struct Tap<'a, R> {
    file: R,
    copy: Option<&'a mut KeptCopy>,
    bytes: u64,
    fingerprint: DefaultHasher,
    sha256: Option<Sha256>,
}

impl<R: Read> Read for Tap<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.file.read(buffer)?;
        let piece = &buffer[..length];
        self.bytes += length as u64;
        self.fingerprint.write(piece);
        if let Some(sha256) = &mut self.sha256 {
            sha256.update(piece);
        }
        if let Some(copy) = &mut self.copy {
            copy.append(piece);
        }
        Ok(length)
    }
}

/// Qdrant lists an uploaded file among the collection's snapshots. No restore depends on that, so an error only ends the
/// copy. Until it is kept, it has a temporary name: a refused file must not replace a stored one.
pub struct KeptCopy(io::Result<BufWriter<NamedTempFile>>);

impl KeptCopy {
    /// Performs blocking IO, as do all its functions.
    pub fn begin(snapshots: &Path) -> Self {
        let create = |path: TempPath| Ok(NamedTempFile::from_parts(fs_err::File::create(path.to_path_buf())?.into_parts().0, path));
        Self(super::create::temporary_file(snapshots).and_then(create).map(|file| BufWriter::with_capacity(PIECE, file)))
    }

    fn append(&mut self, piece: &[u8]) {
        let Ok(file) = &mut self.0 else { return };
        let is_flushed = file.buffer().len() + piece.len() >= PIECE;
        let room = match is_flushed {
            true => common::disk_reserve::check(file.get_ref().path(), PIECE as u64),
            false => Ok(()),
        };
        if let Err(error) = room.and_then(|()| file.write_all(piece)) {
            self.0 = Err(error);
        }
    }

    pub fn keep(self, directory: &Path, name: &str) -> io::Result<()> {
        let file = self.0?.into_inner()?;
        file.as_file().sync_all()?;
        fs_err::create_dir_all(directory)?;
        file.persist(directory.join(name))?;
        Ok(())
    }
}
