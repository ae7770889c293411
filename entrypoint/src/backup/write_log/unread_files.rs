//! Keeps the files of Qdrant's logs open that the shipper has not reached, so that Qdrant's deletion of them leaves no
//! gap. This runs on a thread of its own, because the shipper's can hang with the store.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use anyhow::{Context, Result};

use super::storage::{FileId, file_id};
use super::wal::WalFiles;

/// The kept files take at most one of this many parts of the space that would be free without them.
const PARTS_OF_FREE_SPACE: u64 = 4;
/// Each takes a descriptor. With Qdrant's default size, these are 32 GiB.
const MAX_FILES: usize = 1024;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

struct KeptFile {
    file: File,
    seed: u32,
    inode: u64,
    bytes: u64,
}

struct Backlog {
    directory: PathBuf,
    identity: FileId,
    /// The index at which the reader's current file begins.
    reading: u64,
    /// By the index of their first entry.
    files: BTreeMap<u64, KeptFile>,
}

impl Backlog {
    fn open_new_files(&mut self) -> io::Result<()> {
        let listing = WalFiles::read(&self.directory)?;
        if file_id(&fs::metadata(&self.directory)?) != self.identity {
            return Ok(());
        }
        // Qdrant deletes flushed files from the front. Any other that is gone had entries that it has taken back.
        let oldest = listing.closed.keys().next();
        self.files.retain(|index, kept| {
            oldest.is_some_and(|oldest| index < oldest)
                || listing.closed.get(index) == Some(&kept.inode)
        });
        for (&index, &inode) in listing.closed.range(self.reading + 1..) {
            if !self.files.contains_key(&index) {
                let (file, seed) = listing.open(&self.directory, Some(index))?;
                let bytes = file.metadata()?.blocks() * 512;
                self.files.insert(
                    index,
                    KeptFile {
                        file,
                        seed,
                        inode,
                        bytes,
                    },
                );
            }
        }
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.files.values().map(|kept| kept.bytes).sum()
    }
}

/// The closed files of one log that come after its reader's. They are released with it.
pub(super) struct UnreadFiles(Arc<Mutex<Backlog>>);

impl UnreadFiles {
    pub(super) fn new(directory: PathBuf, identity: FileId, reading: u64) -> Self {
        Self(Arc::new(Mutex::new(Backlog {
            directory,
            identity,
            reading,
            files: BTreeMap::new(),
        })))
    }

    /// The file that begins at `index`, and its seed.
    pub(super) fn take(&self, index: u64) -> Option<(File, u32)> {
        let kept = lock(&self.0).files.remove(&index)?;
        Some((kept.file, kept.seed))
    }

    /// Says that the reader has reached the file that begins at `index`.
    pub(super) fn advance_to(&self, index: u64) {
        let mut backlog = lock(&self.0);
        backlog.reading = index;
        backlog.files.retain(|first, _| *first > index);
    }
}

/// The unread files of all streams.
#[derive(Clone, Default)]
pub(super) struct FileKeeper(Arc<Mutex<Vec<Weak<Mutex<Backlog>>>>>);

impl FileKeeper {
    pub(super) fn add(&self, unread: &UnreadFiles) {
        let mut all = lock(&self.0);
        all.retain(|backlog| backlog.strong_count() > 0);
        all.push(Arc::downgrade(&unread.0));
    }

    /// Opens the files that Qdrant has closed since the last call. `free` is the disk's free space.
    pub(super) fn keep(&self, free: u64) -> Result<()> {
        let all = Vec::from_iter(lock(&self.0).iter().filter_map(Weak::upgrade));
        let kept: u64 = all.iter().map(|backlog| lock(backlog).bytes()).sum();
        let mut outcome = Ok(());
        for backlog in &all {
            match lock(backlog).open_new_files() {
                // Qdrant is changing the files, or has dropped the replica.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                opened => outcome = outcome.and(opened),
            }
        }
        release_above(&all, free.saturating_add(kept) / PARTS_OF_FREE_SPACE);
        outcome.context("cannot keep the unread files of Qdrant's log")
    }
}

/// Releases the newest files of the longest backlogs, so that the other shards' logs stay whole.
fn release_above(all: &[Arc<Mutex<Backlog>>], budget: u64) {
    let mut all = Vec::from_iter(all.iter().map(|backlog| lock(backlog)));
    let mut bytes: u64 = all.iter().map(|backlog| backlog.bytes()).sum();
    let mut files: usize = all.iter().map(|backlog| backlog.files.len()).sum();
    while (bytes > budget || files > MAX_FILES)
        && let Some(longest) = all.iter_mut().max_by_key(|backlog| backlog.files.len())
        && let Some((_, newest)) = longest.files.pop_last()
    {
        bytes -= newest.bytes;
        files -= 1;
    }
}
