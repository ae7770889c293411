//! Packs: many chunks in one file, each sealed by itself, with a list of them at the end.

use serde::{Deserialize, Serialize};

use super::key::{Key, OVERHEAD, hash};
use super::{Error, Files, Id, Kind};

/// A pack is written when it holds so much. It is in memory until then.
const FULL: usize = 8 * 1024 * 1024;
/// zstd's level. Vectors hardly shrink, whatever it costs.
const LEVEL: i32 = 1;

/// What a chunk is. Chunks of both never share a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Of {
    Data,
    Tree,
}

/// A chunk in a pack, as an index lists it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Blob {
    pub(crate) id: Id,
    #[serde(rename = "type")]
    pub(crate) of: Of,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    /// Its own length, when it is packed smaller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) uncompressed_length: Option<u32>,
}

/// A pack, as an index lists it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Packed {
    pub(crate) id: Id,
    pub(crate) blobs: Vec<Blob>,
    /// When it was written, for whoever prunes: one that is young may belong to a backup that is not finished.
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
        self.bytes.len() >= FULL
    }

    pub(crate) fn add(&mut self, key: &Key, id: Id, plain: &[u8]) {
        let small = zstd::bulk::compress(plain, LEVEL).ok();
        let small = small.filter(|small| small.len() < plain.len());
        let sealed = key.seal(small.as_deref().unwrap_or(plain));
        if self.bytes.capacity() < FULL {
            // Growing would copy it. What is never written to takes no memory.
            self.bytes.reserve_exact(2 * FULL);
        }
        self.blobs.push(Blob {
            id,
            of: self.of,
            offset: short(self.bytes.len()),
            length: short(sealed.len()),
            uncompressed_length: small.map(|_| short(plain.len())),
        });
        self.bytes.extend_from_slice(&sealed);
    }

    pub(crate) fn write(self, key: &Key, files: &dyn Files) -> Result<Packed, Error> {
        let Self {
            of,
            mut bytes,
            blobs,
        } = self;
        let mut list = Vec::new();
        for blob in &blobs {
            let kind = match (of, blob.uncompressed_length) {
                (Of::Data, None) => 0,
                (Of::Tree, None) => 1,
                (Of::Data, Some(_)) => 2,
                (Of::Tree, Some(_)) => 3_u8,
            };
            list.push(kind);
            list.extend_from_slice(&blob.length.to_le_bytes());
            if let Some(length) = blob.uncompressed_length {
                list.extend_from_slice(&length.to_le_bytes());
            }
            list.extend_from_slice(&blob.id.0);
        }
        let list = key.seal(&list);
        bytes.extend_from_slice(&list);
        bytes.extend_from_slice(&short(list.len()).to_le_bytes());
        let id = hash(&bytes);
        files.write(Kind::Pack, id, &bytes)?;
        Ok(Packed {
            id,
            blobs,
            time: Some(jiff::Timestamp::now()),
        })
    }
}

/// The list at the end of a pack of this size; `None`: it is damaged, or the pack is gone.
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

fn parse_contents(mut list: &[u8]) -> Option<Vec<Blob>> {
    let (mut blobs, mut offset) = (Vec::new(), 0_u32);
    while let Some([kind]) = take(&mut list) {
        let length = u32::from_le_bytes(take(&mut list)?);
        let uncompressed_length = match kind {
            0 | 1 => None,
            2 | 3 => Some(u32::from_le_bytes(take(&mut list)?)),
            _ => return None,
        };
        blobs.push(Blob {
            id: Id(take(&mut list)?),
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

/// What a chunk was before it was packed; `None`: it is not what its name says.
pub(crate) fn unpack(key: &Key, id: Id, sealed: &[u8], raw: Option<u32>) -> Option<Vec<u8>> {
    let opened = key.open(sealed)?;
    let plain = match raw {
        Some(length) => zstd::bulk::decompress(&opened, length as usize).ok()?,
        None => opened,
    };
    (hash(&plain) == id).then_some(plain)
}

/// Packs end long before 4 GiB: the largest chunk is a thousandth of that.
fn short(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

/// How long a chunk is, of whatever a pack says of it.
pub(crate) fn plain_length(length: u32, raw: Option<u32>) -> u64 {
    let own = || u64::from(length).saturating_sub(OVERHEAD as u64);
    raw.map_or_else(own, u64::from)
}
