//! Pack files: many individually encrypted chunks, followed by a header that lists them.

use serde::{Deserialize, Serialize};

use super::key::{Key, OVERHEAD, hash};
use super::{Error, Files, Id};

/// A pack is buffered in memory until it reaches this size.
const TARGET_SIZE: usize = 8 * 1024 * 1024;
/// The fastest zstd level, because vectors barely compress at any level.
const LEVEL: i32 = 1;

/// The type of a chunk. Data and tree chunks never share a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Of {
    Data,
    Tree,
}

/// A chunk's entry in an index file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Blob {
    pub(crate) id: Id,
    #[serde(rename = "type")]
    pub(crate) of: Of,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    /// Present only if the chunk is compressed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) uncompressed_length: Option<u32>,
}

/// A pack's entry in an index file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Packed {
    pub(crate) id: Id,
    pub(crate) blobs: Vec<Blob>,
    /// When the pack was written or marked for deletion. A prune keeps recent packs, whose backup may still be running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) time: Option<jiff::Timestamp>,
}

/// A pack that is being filled.
pub(crate) struct Pack {
    of: Of,
    bytes: Vec<u8>,
    blobs: Vec<Blob>,
}

impl Pack {
    pub(crate) fn new(of: Of) -> Self {
        Self {
            of,
            bytes: Vec::new(),
            blobs: Vec::new(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.blobs.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes.len() >= TARGET_SIZE
    }

    pub(crate) fn add(&mut self, key: &Key, id: Id, plain: &[u8]) {
        let compressed = zstd::bulk::compress(plain, LEVEL).ok();
        let compressed = compressed.filter(|compressed| compressed.len() < plain.len());
        let sealed = key.seal(compressed.as_deref().unwrap_or(plain));
        if self.bytes.capacity() < TARGET_SIZE {
            // Allocate once to avoid copying on growth. Pages that are never written use no physical memory.
            self.bytes.reserve_exact(2 * TARGET_SIZE);
        }
        self.blobs.push(Blob {
            id,
            of: self.of,
            offset: to_u32(self.bytes.len()),
            length: to_u32(sealed.len()),
            uncompressed_length: compressed.map(|_| to_u32(plain.len())),
        });
        self.bytes.extend_from_slice(&sealed);
    }

    pub(crate) fn write(self, key: &Key, files: &dyn Files) -> Result<Packed, Error> {
        let Self {
            of,
            mut bytes,
            blobs,
        } = self;
        let mut header = Vec::new();
        for blob in &blobs {
            let kind = match (of, blob.uncompressed_length) {
                (Of::Data, None) => 0,
                (Of::Tree, None) => 1,
                (Of::Data, Some(_)) => 2,
                (Of::Tree, Some(_)) => 3_u8,
            };
            header.push(kind);
            header.extend_from_slice(&blob.length.to_le_bytes());
            if let Some(length) = blob.uncompressed_length {
                header.extend_from_slice(&length.to_le_bytes());
            }
            header.extend_from_slice(&blob.id.0);
        }
        let header = key.seal(&header);
        bytes.extend_from_slice(&header);
        bytes.extend_from_slice(&to_u32(header.len()).to_le_bytes());
        let id = hash(&bytes);
        files.write_pack(id, bytes)?;
        Ok(Packed {
            id,
            blobs,
            time: Some(jiff::Timestamp::now()),
        })
    }
}

/// Reads the header at the end of a pack of `size` bytes. Returns `None` if it is corrupt or the pack is missing.
pub(crate) fn read_contents(
    key: &Key,
    files: &dyn Files,
    pack: Id,
    size: u64,
) -> Result<Option<Vec<Blob>>, Error> {
    let before = |end: u64, length: u32| match end.checked_sub(length.into()) {
        Some(offset) if length > 0 => files.piece(pack, offset, length as usize),
        _ => Ok(None),
    };
    let Some(length) = before(size, 4)?.and_then(|last| take(&mut last.as_slice())) else {
        return Ok(None);
    };
    let sealed = before(size - 4, u32::from_le_bytes(length))?;
    Ok(sealed.and_then(|sealed| parse_contents(&key.open(&sealed)?)))
}

fn parse_contents(mut header: &[u8]) -> Option<Vec<Blob>> {
    let (mut blobs, mut offset) = (Vec::new(), 0_u32);
    while let Some([kind]) = take(&mut header) {
        let length = u32::from_le_bytes(take(&mut header)?);
        let uncompressed_length = match kind {
            0 | 1 => None,
            2 | 3 => Some(u32::from_le_bytes(take(&mut header)?)),
            _ => return None,
        };
        blobs.push(Blob {
            id: Id(take(&mut header)?),
            of: if kind & 1 == 0 { Of::Data } else { Of::Tree },
            offset,
            length,
            uncompressed_length,
        });
        offset = offset.checked_add(length)?;
    }
    Some(blobs)
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

/// Decrypts and decompresses a chunk. Returns `None` if that fails or the contents do not match `id`.
pub(crate) fn unpack(key: &Key, id: Id, sealed: &[u8], raw: Option<u32>) -> Option<Vec<u8>> {
    let opened = key.open(sealed)?;
    let plain = match raw {
        Some(length) => zstd::bulk::decompress(&opened, length as usize).ok()?,
        None => opened,
    };
    (hash(&plain) == id).then_some(plain)
}

/// Converts a length to `u32`. It always fits in practice: packs stay far below 4 GiB, and the largest chunk is 4 MiB.
fn to_u32(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

/// A chunk's plaintext length, from its stored length and, if it is compressed, its uncompressed length.
pub(crate) fn plain_length(length: u32, raw: Option<u32>) -> u64 {
    let own = || u64::from(length).saturating_sub(OVERHEAD as u64);
    raw.map_or_else(own, u64::from)
}
