//! Large files in the store, for the shards of backups: written once by streaming, hashed on the
//! way, never replaced.
//!
//! It must not hold more of a file in memory than a fixed buffer, whatever the size, and must not
//! know what is inside. ("Payload" would be the other word, but that is Qdrant's for what is stored
//! with a point.)

use std::time::Duration;

use planner::records::backup::ids::Sha256;
use serde::{Deserialize, Serialize};
use sha2::Digest as _;

use super::{Key, Prefix, Store, StoreError};

/// How much is read from a store at once. Large enough for NFS (1 MiB `rsize`), small enough to
/// keep PID 1 within its memory.
const CHUNK: usize = 256 * 1024;

/// A blob that is being written.
pub trait BlobWriter: Send {
    /// Appends `bytes`.
    ///
    /// # Errors
    /// After any error the writer can only be dropped.
    fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError>;

    /// Makes the blob durable and then visible under its key. Never replaces another one.
    ///
    /// # Errors
    /// [`StoreError::AlreadyThere`] when somebody else was quicker. [`StoreError::is_unclear`]
    /// tells whether it may be there nevertheless: then read it and compare. Otherwise nothing of
    /// this writer is under the key.
    fn finish(self: Box<Self>) -> Result<Stored, StoreError>;
}

/// A blob that is being read, from its beginning to its end.
pub trait BlobReader: Send {
    /// Its size in bytes, as it was when opened.
    fn size(&self) -> u64;

    /// Reads the next bytes into `buffer` and gives their number, 0 at the end.
    ///
    /// # Errors
    /// [`StoreError::Incomplete`] when it ends before its size or goes on after it.
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, StoreError>;
}

/// What a blob consists of, for a manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    /// Size in bytes.
    pub size: u64,
    /// Checksum of all bytes.
    pub sha256: Sha256,
}

/// One blob in a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// Its key.
    pub key: Key,
    /// Its size in bytes.
    pub size: u64,
}

/// A file that a writer has not finished.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leftover {
    /// The key that it was meant for.
    pub key: Key,
    /// Its own name, in the directory of the key.
    pub name: String,
    /// What it holds so far, in bytes.
    pub size: u64,
    /// How long ago it was last written to, by the clock of the file server.
    pub age: Duration,
}

/// Sums up what passes by.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sum {
    hash: sha2::Sha256,
    size: u64,
}

impl Sum {
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
        self.size = self.size.saturating_add(bytes.len() as u64);
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn done(self) -> Stored {
        Stored {
            size: self.size,
            sha256: Sha256(self.hash.finalize().into()),
        }
    }
}

/// Reads `reader` to its end, shows all bytes to `each`, and gives what they came to. The error of
/// `each` ends it early.
///
/// # Errors
/// Those of the reader and of `each`.
pub fn read_through<E: From<StoreError>>(
    reader: &mut dyn BlobReader,
    mut each: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<Stored, E> {
    let mut buffer = vec![0; CHUNK];
    let mut sum = Sum::default();
    loop {
        let length = reader.read(&mut buffer)?;
        let Some(bytes) = buffer.get(..length).filter(|bytes| !bytes.is_empty()) else {
            return Ok(sum.done());
        };
        sum.add(bytes);
        each(bytes)?;
    }
}

/// Removes what writers left below `prefix` and have not touched for `older`; gives how many such files stay.
pub(crate) fn remove_leftovers(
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

/// The SHA-256 sum of `bytes` (FIPS 180-4).
#[must_use]
pub fn sha256(bytes: &[u8]) -> Sha256 {
    Sha256(sha2::Sha256::digest(bytes).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sum of "abc" in FIPS 180-4's example, as `sha256sum` prints it.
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
    fn sums_do_not_depend_on_how_the_bytes_come() {
        let mut sum = Sum::default();
        for part in ["a", "", "bc"] {
            sum.add(part.as_bytes());
        }
        assert_eq!(sum.size(), 3);
        let stored = sum.done();
        assert_eq!((stored.size, stored.sha256), (3, sha256(b"abc")));
    }
}
