//! Writes tar entries into memory.

use anyhow::Result;
use tar::{EntryType, Header};

pub use super::header::BLOCK_BYTES;

pub fn append(output: &mut Vec<u8>, name: &str, kind: EntryType, data: &[u8]) -> Result<()> {
    let mut header = Header::new_gnu();
    header.set_path(name)?;
    header.set_entry_type(kind);
    header.set_mode(if kind.is_dir() { 0o755 } else { 0o644 });
    header.set_size(data.len() as u64);
    header.set_cksum();
    output.extend_from_slice(header.as_bytes());
    output.extend_from_slice(data);
    let padding = data.len().next_multiple_of(BLOCK_BYTES) - data.len();
    output.resize(output.len() + padding, 0);
    Ok(())
}

/// Appends the blocks that end an archive.
pub fn finish(output: &mut Vec<u8>) {
    output.resize(output.len() + 2 * BLOCK_BYTES, 0);
}
