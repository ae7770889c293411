//! Joins the tar streams of shards into one archive, without unpacking them.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;

use sha2::{Digest, Sha256};
use tar::{EntryType, Header};

use super::PIECE;

const BLOCK: usize = 512;
const MAX_NAME_BYTES: u64 = 4096;
/// In a block that continues the map of a sparse file, the offset of the flag that another one follows.
const CONTINUES: usize = 504;

/// An archive that is hashed while it is written.
pub struct Archive {
    file: fs_err::File,
    path: PathBuf,
    hash: Sha256,
}

impl Archive {
    pub fn create(path: PathBuf) -> io::Result<Self> {
        Ok(Self { file: fs_err::File::create(&path)?, path, hash: Sha256::new() })
    }

    /// Appends the entries of `stream` below `directory`. If that fails, the archive is as it was before.
    pub fn append_stream(&mut self, directory: &str, stream: impl Read) -> io::Result<()> {
        let (position, hash) = (self.file.stream_position()?, self.hash.clone());
        let appended = self.copy_entries(directory, stream);
        if appended.is_err() {
            self.file.set_len(position)?;
            self.file.seek(SeekFrom::Start(position))?;
            self.hash = hash;
        }
        appended
    }

    pub fn append_file(&mut self, name: &str, data: &[u8]) -> io::Result<()> {
        self.append(name, EntryType::Regular, data)
    }

    /// Ends the archive, flushes it, and returns its checksum.
    pub fn finish(mut self) -> io::Result<String> {
        self.write(&[0; 2 * BLOCK])?;
        self.file.sync_all()?;
        Ok(self.hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect())
    }

    /// Copies headers and data unchanged, and renames each entry with a record for a long name. Only the end marker shows
    /// that a stream is complete, because a node that fails closes it without an error.
    fn copy_entries(&mut self, directory: &str, mut stream: impl Read) -> io::Result<()> {
        let mut piece = vec![0; PIECE];
        let mut long_name = None;
        loop {
            let mut header = Header::new_old();
            stream.read_exact(header.as_mut_bytes())?;
            if header.as_bytes() == &[0; BLOCK] {
                return Ok(());
            }
            let size = header.entry_size()?;
            let mut left = size.next_multiple_of(BLOCK as u64);
            match header.entry_type() {
                EntryType::GNULongName if size <= MAX_NAME_BYTES => {
                    let name = &mut piece[..left as usize];
                    stream.read_exact(name)?;
                    long_name = name.split(|byte| *byte == 0).next().map(<[u8]>::to_vec);
                    continue;
                }
                EntryType::Regular | EntryType::Directory | EntryType::GNUSparse => {}
                other => return Err(io::Error::other(format!("unexpected entry in a shard's stream: {other:?}"))),
            }
            common::disk_reserve::check(&self.path, left)?;
            let name = long_name.take().unwrap_or_else(|| header.path_bytes().into_owned());
            let name = [directory.as_bytes(), b"/", &name, b"\0"].concat();
            self.append("././@LongLink", EntryType::GNULongName, &name)?;
            self.write(header.as_bytes())?;
            let mut continues = header.entry_type().is_gnu_sparse() && header.as_gnu().is_some_and(|it| it.is_extended());
            while continues {
                stream.read_exact(&mut piece[..BLOCK])?;
                self.write(&piece[..BLOCK])?;
                continues = piece[CONTINUES] != 0;
            }
            while left > 0 {
                let piece = &mut piece[..left.min(PIECE as u64) as usize];
                stream.read_exact(piece)?;
                self.write(piece)?;
                left -= piece.len() as u64;
            }
        }
    }

    fn append(&mut self, name: &str, kind: EntryType, data: &[u8]) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(0o644);
        header.set_size(data.len() as u64);
        header.set_cksum();
        let padding = &[0; BLOCK][..data.len().next_multiple_of(BLOCK) - data.len()];
        self.write(&[&header.as_bytes()[..], data, padding].concat())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hash.update(bytes);
        self.file.write_all(bytes)
    }
}
