//! The names and the layout of the log's objects.
//!
//! `log/QUARTER/SESSION-NUMBER` holds the length of its header, the header, and the blocks. The header and each block
//! are compressed and sealed by themselves, so that a fold reads only what it needs.

use anyhow::{Context, Result, ensure};
use planner::backup::write_log::upkeep::quarter;
use planner::records::backup::ids::BackupId;
use planner::records::write_log::{
    Block, Event, FOLDER, FORMAT, Millis, ObjectHeader, Poll, second,
};
use planner::time::Utc;
use repository::Repository;
use serde::Deserialize;

use crate::events;
use crate::store::restic::FOLDER as REPOSITORY;
use crate::store::{Key, Prefix, Store, StoreError};

/// The fastest level, because vectors barely compress at any.
const LEVEL: i32 = 1;
/// The first read of an object. It holds the header, unless that is a checkpoint of many collections.
const FIRST_READ: u64 = 16 << 10;
const READ_ATTEMPTS: usize = 3;

pub(super) fn quarter_folder(start: Utc) -> Result<Prefix, StoreError> {
    Ok(Prefix::new(format!(
        "{FOLDER}/{}",
        BackupId::from_time(start)
    ))?)
}

pub(super) fn key(at: Millis, session: &str, number: u64) -> Result<Key, StoreError> {
    Ok(quarter_folder(quarter(second(at)))?.join(&format!("{session}-{number}"))?)
}

/// The session and the number of an object.
pub(super) fn parse_name(key: &Key) -> Option<(String, u64)> {
    let (session, number) = key.name().split_once('-')?;
    Some((session.to_owned(), number.parse().ok()?))
}

fn pack(repository: &Repository, content: &[u8]) -> Result<Vec<u8>> {
    Ok(repository.seal(&zstd::bulk::compress(content, LEVEL)?))
}

fn unpack(repository: &Repository, sealed: &[u8]) -> Option<Vec<u8>> {
    zstd::decode_all(repository.unseal(sealed)?.as_slice()).ok()
}

/// An object that has not been written yet.
#[derive(Default)]
pub(super) struct UnsealedObject {
    pub polls: Vec<Poll>,
    body: Vec<u8>,
}

impl UnsealedObject {
    pub(super) fn add_block(&mut self, repository: &Repository, content: &[u8]) -> Result<Block> {
        let sealed = pack(repository, content)?;
        let block = Block {
            offset: self.body.len().try_into()?,
            length: sealed.len().try_into()?,
            bytes: content.len().try_into()?,
            sum: crc32c::crc32c(content),
        };
        self.body.extend(sealed);
        Ok(block)
    }

    pub(super) fn finish(self, repository: &Repository, header: ObjectHeader) -> Result<Vec<u8>> {
        let polls = self.polls;
        let header = serde_json::to_vec(&ObjectHeader { polls, ..header })?;
        let header = pack(repository, &header)?;
        let length = u32::try_from(header.len()).context("the header is too long")?;
        Ok([&length.to_le_bytes()[..], &header, &self.body].concat())
    }
}

/// Adds an entry of Qdrant's log to the content of a block.
pub(super) fn push_entry(content: &mut Vec<u8>, entry: &[u8]) {
    content.extend((entry.len() as u64).to_le_bytes());
    content.extend_from_slice(entry);
}

pub(super) fn entries(mut content: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = content.split_first_chunk()?;
        let entry;
        (entry, content) = rest.split_at_checked(u64::from_le_bytes(*length).try_into().ok()?)?;
        Some(entry)
    })
}

/// A part of an object, or `None` if it is gone, too short, or stays unreadable while the repository can be read.
fn read_part(
    store: &dyn Store,
    key: &Key,
    offset: u64,
    length: usize,
) -> Result<Option<Vec<u8>>, StoreError> {
    for _ in 0..READ_ATTEMPTS {
        match store.piece(key, offset, length) {
            Err(error @ (StoreError::Io { .. } | StoreError::Permission { .. })) => {
                store.piece(&Prefix::new(REPOSITORY)?.join("config")?, 0, 1)?;
                let why = anyhow::Error::from(error);
                tracing::info!(
                    event = events::LOG_WAITS,
                    "Cannot read the write log: {why:#}"
                );
            }
            result => return result,
        }
    }
    Ok(None)
}

/// An object's header and the offset of its blocks. Returns `None` if it is gone, corrupt, at the wrong place or of a
/// later format.
pub(super) fn read_header(
    store: &dyn Store,
    repository: &Repository,
    key: &Key,
    size: u64,
) -> Result<Option<(u64, ObjectHeader)>, StoreError> {
    let mut start = read_part(store, key, 0, size.min(FIRST_READ) as usize)?;
    let length = start.as_ref().and_then(|it| it.first_chunk());
    let Some(body) = length.map(|it| 4 + u64::from(u32::from_le_bytes(*it))) else {
        return Ok(None);
    };
    if body > FIRST_READ && body <= size {
        start = read_part(store, key, 0, body as usize)?;
    }
    let header = start.and_then(|it| unpack(repository, it.get(4..body as usize)?));
    let header = header.and_then(|it| serde_json::from_slice::<ObjectHeader>(&it).ok());
    let header = header.filter(|it| it.format == FORMAT && it.path == key.as_str());
    Ok(header.map(|it| (body, it)))
}

/// The content of a block, or `None` if it is gone or corrupt.
pub(super) fn read_block(
    store: &dyn Store,
    repository: &Repository,
    (key, body): (&Key, u64),
    block: Block,
) -> Result<Option<Vec<u8>>, StoreError> {
    let sealed = read_part(
        store,
        key,
        body + u64::from(block.offset),
        block.length as usize,
    )?;
    Ok(sealed.and_then(|sealed| unpack_block(repository, &sealed, block)))
}

fn unpack_block(repository: &Repository, sealed: &[u8], block: Block) -> Option<Vec<u8>> {
    unpack(repository, sealed).filter(|content| crc32c::crc32c(content) == block.sum)
}

/// Checks the header and every block of a whole object. Of a later format, only the header's seal can be checked.
pub(super) fn check(repository: &Repository, key: &Key, bytes: &[u8]) -> Result<()> {
    #[derive(Deserialize)]
    struct AnyHeader {
        format: u32,
    }
    let parts = bytes
        .split_first_chunk()
        .and_then(|(length, rest)| rest.split_at_checked(u32::from_le_bytes(*length) as usize));
    let (header, body) = parts.context("it ends within its header")?;
    let header = unpack(repository, header).context("its header is damaged")?;
    if serde_json::from_slice::<AnyHeader>(&header)?.format > FORMAT {
        return Ok(());
    }
    let header: ObjectHeader = serde_json::from_slice(&header)?;
    ensure!(header.path == key.as_str(), "it belongs at {}", header.path);
    for event in header.polls.iter().flat_map(|poll| &poll.events) {
        if let Event::Listed { block, .. } | Event::Entries { block, .. } = event {
            let start = block.offset as usize;
            body.get(start..start + block.length as usize)
                .and_then(|sealed| unpack_block(repository, sealed, *block))
                .context("one of its blocks is damaged")?;
        }
    }
    Ok(())
}
