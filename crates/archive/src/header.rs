//! One header block of a tar archive.
//!
//! Source: POSIX.1-2017, "pax", sections "ustar Interchange Format" and "pax Header Block"; for
//! GNU's variant, which Qdrant writes, the GNU tar manual, "Basic Tar Format" and "Storing Sparse
//! Files" (old GNU format).

use super::DefectKind;

pub const BLOCK_BYTES: usize = 512;
/// The number of sparse map entries in the header block, and in each extension block.
const MAP_IN_HEADER: usize = 4;
const MAP_IN_BLOCK: usize = 21;
/// The size of a sparse map entry: two 12-byte numbers.
const MAP_ENTRY: usize = 24;

/// The parsed fields of a tar header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) type_flag: u8,
    /// The entry name, including the ustar prefix if there is one.
    pub(super) name: Vec<u8>,
    /// The number of data bytes that follow the header.
    pub(super) size: u64,
    /// For a sparse file, its real size and the start of its sparse map.
    pub(super) sparse: Option<SparseFileFields>,
}

/// The additional header fields of a sparse file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SparseFileFields {
    /// The file size including holes.
    pub(super) real_size: u64,
    pub(super) map: SparseMap,
}

/// The part of a sparse map that is stored in one block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SparseMap {
    /// The offset and length of each data region.
    pub(super) regions: Vec<(u64, u64)>,
    /// Whether another block of the map follows.
    pub(super) is_continued: bool,
}

impl Header {
    /// Parses a header block. The block must not be all zeros.
    pub(super) fn parse(block: &[u8; BLOCK_BYTES]) -> Result<Self, DefectKind> {
        if stated_sum(field(block, 148, 8)) != Some(sum(block)) {
            return Err(DefectKind::HeaderChecksumMismatch);
        }
        let gnu = match field(block, 257, 8) {
            b"ustar  \0" => true,
            b"ustar\x0000" => false,
            _ => return Err(DefectKind::UnsupportedTarFormat),
        };
        let mut name = text(field(block, 0, 100)).to_vec();
        let prefix = text(field(block, 345, 155));
        if !gnu && !prefix.is_empty() {
            name = [prefix, b"/", &name].concat();
        }
        let type_flag = field(block, 156, 1).first().copied().unwrap_or_default();
        let sparse = if type_flag == b'S' {
            if !gnu {
                return Err(DefectKind::UnsupportedTarFormat);
            }
            Some(SparseFileFields {
                real_size: parse_numeric_field(field(block, 483, 12), "real size")?,
                map: map(
                    field(block, 386, MAP_IN_HEADER * MAP_ENTRY),
                    field(block, 482, 1),
                )?,
            })
        } else {
            None
        };
        Ok(Self {
            type_flag,
            name,
            size: parse_numeric_field(field(block, 124, 12), "size")?,
            sparse,
        })
    }
}

/// Parses an extension block of a sparse map.
pub(super) fn parse_sparse_map_block(block: &[u8; BLOCK_BYTES]) -> Result<SparseMap, DefectKind> {
    const LENGTH: usize = MAP_IN_BLOCK * MAP_ENTRY;
    map(field(block, 0, LENGTH), field(block, LENGTH, 1))
}

fn map(entries: &[u8], more: &[u8]) -> Result<SparseMap, DefectKind> {
    let mut regions = Vec::with_capacity(MAP_IN_BLOCK);
    let (chunks, _) = entries.as_chunks::<MAP_ENTRY>();
    // The first empty entry terminates the map.
    for entry in chunks.iter().take_while(|entry| entry.first() != Some(&0)) {
        let (offset, length) = entry.split_at(MAP_ENTRY / 2);
        regions.push((
            parse_numeric_field(offset, "sparse offset")?,
            parse_numeric_field(length, "sparse length")?,
        ));
    }
    match more {
        [0] => Ok(SparseMap {
            regions,
            is_continued: false,
        }),
        [1] => Ok(SparseMap {
            regions,
            is_continued: true,
        }),
        _ => Err(DefectKind::InvalidNumericField("sparse map extension flag")),
    }
}

/// The header checksum: the sum of all bytes, with the checksum field counted as spaces.
fn sum(block: &[u8; BLOCK_BYTES]) -> u32 {
    let add = |sum: u32, (at, byte): (usize, &u8)| {
        let byte = if (148..156).contains(&at) {
            b' '
        } else {
            *byte
        };
        sum + u32::from(byte)
    };
    block.iter().enumerate().fold(0, add)
}

/// Parses the checksum field in the two exact forms that writers use: six digits, NUL, space (POSIX), or seven digits,
/// NUL (the `tar` crate). A more lenient parser would miss some corruption.
fn stated_sum(field: &[u8]) -> Option<u32> {
    let digits = field
        .strip_suffix(b"\0 ")
        .or_else(|| field.strip_suffix(b"\0"))?;
    octal(digits).and_then(|sum| u32::try_from(sum).ok())
}

/// Parses a numeric field: octal digits terminated by NUL or space, or big-endian binary if the top bit is set (the GNU
/// extension for large values).
pub(super) fn parse_numeric_field(field: &[u8], what: &'static str) -> Result<u64, DefectKind> {
    let bad = DefectKind::InvalidNumericField(what);
    if let Some((0x80, rest)) = field.split_first() {
        let (high, low) = rest.split_last_chunk::<8>().ok_or(bad.clone())?;
        return match high.iter().all(|byte| *byte == 0) {
            true => Ok(u64::from_be_bytes(*low)),
            false => Err(bad),
        };
    }
    let end = field.iter().position(|byte| matches!(byte, 0 | b' '));
    let (digits, rest) = field
        .split_at_checked(end.unwrap_or(field.len()))
        .ok_or(bad.clone())?;
    if !rest.iter().all(|byte| matches!(byte, 0 | b' ')) {
        return Err(bad);
    }
    octal(digits).ok_or(bad)
}

fn octal(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    digits.iter().try_fold(0_u64, |value, digit| match digit {
        b'0'..=b'7' => value.checked_mul(8)?.checked_add(u64::from(digit - b'0')),
        _ => None,
    })
}

/// A text field, up to its first NUL.
fn text(field: &[u8]) -> &[u8] {
    field.split(|byte| *byte == 0).next().unwrap_or_default()
}

fn field(block: &[u8; BLOCK_BYTES], from: usize, length: usize) -> &[u8] {
    block.get(from..from + length).unwrap_or_default()
}
