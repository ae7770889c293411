//! Checks that a byte stream is a complete Qdrant shard snapshot, without unpacking it.
//!
//! If Qdrant fails during `GET /collections/{c}/shards/{s}/snapshot`, it has already returned 200 and simply ends the
//! stream (qdrant v1.19.0, shard_holder/mod.rs, `stream_shard_snapshot`: the error is only logged). Completeness must
//! therefore be checked on the archive itself: it needs both end blocks and every file that a restore requires. The
//! `tar` crate is too lenient for this. It treats the end of the input as the end of the archive, and skips invalid
//! entries and garbage.
//!
//! [`tar`] checks the format and [`shard`] the contents. Only one block and small JSON files are held in memory,
//! whatever the archive's size. Segment contents are not inspected: a test restore verifies them, and a checksum
//! detects later changes.

#![allow(
    missing_docs,
    reason = "not offered to others, and a comment that repeats a name is noise"
)]
#![allow(
    rustdoc::private_intra_doc_links,
    reason = "this crate is documented with its private items"
)]
#![warn(unreachable_pub)]

mod header;
mod parts;
mod refusal;
mod shard;
mod split;
mod tar;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod write;

use std::io::{self, Read};

pub use parts::{Cutter, Piece};
pub use refusal::{ArchiveDefect, DefectKind};
pub use split::{EntryPart, Splitter};

/// The size of the read buffer in [`verify`].
const CHUNK: usize = 256 * 1024;

/// Validates a shard snapshot incrementally, from chunks of any length.
#[derive(Debug, Clone, Default)]
pub struct Verifier {
    tar: tar::Reader,
    shard: shard::ShardEntryValidator,
    refused: Option<ArchiveDefect>,
}

/// Statistics of a valid archive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ArchiveStats {
    /// The size of the archive.
    pub bytes: u64,
    /// The number of files and directories.
    pub entries: u64,
    /// The number of segments.
    pub segments: u64,
    /// The number of unrecognized entries, which a later Qdrant version may add.
    pub unrecognized_entries: u64,
}

/// The error of [`verify`].
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The input is not a complete shard snapshot.
    #[error(transparent)]
    InvalidSnapshot(#[from] ArchiveDefect),
    /// The input could not be read.
    #[error("cannot read the archive")]
    Read(#[source] io::Error),
}

impl Verifier {
    /// Creates a verifier for a new archive.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Validates the next bytes of the archive.
    ///
    /// # Errors
    /// Returns a [`ArchiveDefect`] as soon as the archive is known to be invalid, and on every later call.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), ArchiveDefect> {
        if let Some(refusal) = &self.refused {
            return Err(refusal.clone());
        }
        let pushed = self.tar.push(bytes, &mut self.shard);
        pushed.inspect_err(|refusal| self.refused = Some(refusal.clone()))
    }

    /// Signals the end of the input.
    ///
    /// # Errors
    /// Returns a [`ArchiveDefect`] if the archive is truncated or a required file is missing.
    pub fn finish(self) -> Result<ArchiveStats, ArchiveDefect> {
        if let Some(refusal) = self.refused {
            return Err(refusal);
        }
        let bytes = self.tar.finish()?;
        let found = self
            .shard
            .finish()
            .map_err(|fault| ArchiveDefect::new(bytes, fault))?;
        Ok(ArchiveStats { bytes, ..found })
    }
}

/// Reads `reader` to its end and validates it as a shard snapshot.
///
/// # Errors
/// Fails if the archive is invalid or cannot be read.
pub fn verify(mut reader: impl Read) -> Result<ArchiveStats, VerifyError> {
    let mut verifier = Verifier::new();
    let mut buffer = vec![0; CHUNK];
    loop {
        let length = match reader.read(&mut buffer) {
            Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
            read => read.map_err(VerifyError::Read)?,
        };
        match buffer.get(..length) {
            Some(bytes) if !bytes.is_empty() => verifier.push(bytes)?,
            _ => return Ok(verifier.finish()?),
        }
    }
}
