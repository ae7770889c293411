//! Blobs: large files in the store that hold backup data. They are streamed, and never replaced.
//!
//! This layer treats the contents as opaque and buffers a fixed amount in memory, whatever the size of the file.

use std::time::Duration;

use checksum::Sha256;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use super::{Key, Prefix, Store, StoreError};

/// The read buffer size: large enough for NFS (1 MiB `rsize`), small enough for PID 1's memory budget.
const CHUNK: usize = 256 * 1024;

/// A streaming writer for one blob.
pub trait BlobWriter: Send {
    /// Appends `bytes`.
    ///
    /// # Errors
    /// After any error the writer can only be dropped.
    fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError>;

    /// Makes the blob durable, then visible under its key. Never replaces an existing blob.
    ///
    /// # Errors
    /// [`StoreError::AlreadyExists`] if another writer published the key first. If [`StoreError::may_have_succeeded`], the blob
    /// may have been published: read it back and compare. After any other error, this writer has published nothing.
    fn finish(self: Box<Self>) -> Result<(), StoreError>;
}

/// A sequential reader for one blob.
pub trait BlobReader: Send {
    /// The size in bytes at the time the blob was opened.
    fn size(&self) -> u64;

    /// Reads the next bytes into `buffer` and returns their count, or 0 at the end of the blob.
    ///
    /// # Errors
    /// [`StoreError::BlobSizeMismatch`] if the blob turns out shorter or longer than [`BlobReader::size`].
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, StoreError>;
}

/// The size and checksum of a blob, as recorded in a backup manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredBlob {
    /// Size in bytes.
    pub size: u64,
    /// Checksum of the entire blob.
    pub sha256: Sha256,
}

/// One entry of a blob listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedBlob {
    /// The blob's key, relative to the store root.
    pub key: Key,
    /// Size in bytes.
    pub size: u64,
}

/// A partial file whose writer has died or is still writing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnfinishedBlob {
    /// The key under which the file was to be published.
    pub key: Key,
    /// The temporary file name, in the same directory as the key.
    pub temporary_name: String,
    /// The number of bytes written so far.
    pub size: u64,
    /// The time since the last write, measured by the file server's clock.
    pub age: Duration,
}

/// Accumulates the size and SHA-256 of a byte stream.
pub struct StreamDigest {
    /// Unlike `sha2`, ring falls back to SIMD on CPUs without SHA instructions.
    hash: Context,
    size: u64,
}

impl Default for StreamDigest {
    fn default() -> Self {
        Self {
            hash: Context::new(&SHA256),
            size: 0,
        }
    }
}

impl StreamDigest {
    pub fn add(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
        self.size = self.size.saturating_add(bytes.len() as u64);
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    pub fn finish(self) -> StoredBlob {
        let mut hash = [0; 32];
        hash.copy_from_slice(self.hash.finish().as_ref());
        StoredBlob {
            size: self.size,
            sha256: Sha256(hash),
        }
    }
}

/// Reads `reader` to the end, passes every chunk to `each`, and returns the size and checksum.
///
/// # Errors
/// The first error from the reader or from `each`.
pub fn read_and_checksum<E: From<StoreError>>(
    reader: &mut dyn BlobReader,
    mut each: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<StoredBlob, E> {
    let mut buffer = vec![0; CHUNK];
    let mut sum = StreamDigest::default();
    loop {
        let length = reader.read(&mut buffer)?;
        let Some(bytes) = buffer.get(..length).filter(|bytes| !bytes.is_empty()) else {
            return Ok(sum.finish());
        };
        sum.add(bytes);
        each(bytes)?;
    }
}

/// Removes partial files under `prefix` that were last modified more than `older` ago. Returns how many remain.
pub fn remove_unfinished_blobs(
    store: &dyn Store,
    prefix: &Prefix,
    older: Duration,
) -> Result<usize, StoreError> {
    let mut left = 0;
    for leftover in store.leftovers(prefix)? {
        left += usize::from(!store.remove_leftover(&leftover, older)?);
    }
    Ok(left)
}

/// The SHA-256 digest of `bytes` (FIPS 180-4).
#[must_use]
pub fn sha256(bytes: &[u8]) -> Sha256 {
    let mut digest = StreamDigest::default();
    digest.add(bytes);
    digest.finish().sha256
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The digest of "abc" from the example in FIPS 180-4, as `sha256sum` prints it.
    const ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    #[test]
    fn checksums_are_what_sha256sum_prints() {
        let sum = sha256(b"abc");
        assert_eq!(sum.to_string(), ABC);
        assert_eq!(ABC.parse::<Sha256>().unwrap(), sum);
        let json = serde_json::to_string(&sum).unwrap();
        assert_eq!(json, format!("\"{ABC}\""));
        assert_eq!(serde_json::from_str::<Sha256>(&json).unwrap(), sum);
        for bad in [
            "",
            "ab",
            &ABC.to_uppercase(),
            &format!("{ABC}0"),
            &"ä".repeat(32),
        ] {
            assert!(bad.parse::<Sha256>().is_err(), "{bad}");
            assert!(serde_json::from_str::<Sha256>(&format!("\"{bad}\"")).is_err());
        }
    }

    #[test]
    fn the_checksum_does_not_depend_on_chunk_boundaries() {
        let mut sum = StreamDigest::default();
        for part in ["a", "", "bc"] {
            sum.add(part.as_bytes());
        }
        assert_eq!(sum.size(), 3);
        let stored = sum.finish();
        assert_eq!((stored.size, stored.sha256), (3, sha256(b"abc")));
    }
}
