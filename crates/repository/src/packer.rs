//! Collects new chunks into packs, uploads the packs in the background, and records them in the index.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::in_flight::InFlight;
use super::key::hash;
use super::pack::{Of, Pack, Packed};
use super::{Error, Id, Repository};

/// The maximum number of concurrent uploads. Each holds a pack in memory, in addition to the one being filled. At S3's
/// 85 MB/s a connection, six carry about as much as one thread can encrypt.
const UPLOADS: usize = 6;
/// The initial and maximum number of packs between index checkpoints. The number doubles after each checkpoint, so an
/// upload that fails early keeps some progress and a long upload writes few index files.
const CHECKPOINT_PACKS: (usize, usize) = (4, 256);
/// A slow upload is checkpointed after this long, regardless of the number of packs.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(120);

/// Buffers new chunks into packs and tracks their uploads.
pub(crate) struct Packer {
    data: Pack,
    trees: Pack,
    /// The chunks that this packer has already added, to avoid storing one twice.
    new: HashSet<Id>,
    uploads: InFlight<Result<Packed, Error>>,
    /// Packs that are durable but not yet indexed.
    uploaded: Vec<Packed>,
    added: u64,
    /// The next checkpoint is due at this pack count or at this time, whichever comes first.
    checkpoint: Option<(usize, Instant)>,
}

impl Packer {
    /// Creates a packer that indexes its packs only at the end, so the packs of a failed attempt are pruned.
    pub(crate) fn new() -> Self {
        Self {
            data: Pack::new(Of::Data),
            trees: Pack::new(Of::Tree),
            new: HashSet::new(),
            uploads: InFlight::new(),
            uploaded: Vec::new(),
            added: 0,
            checkpoint: None,
        }
    }

    /// Creates a packer that indexes its packs at checkpoints, so a retry does not upload them again.
    pub(crate) fn resumable() -> Self {
        Self {
            checkpoint: Some((CHECKPOINT_PACKS.0, Instant::now() + CHECKPOINT_INTERVAL)),
            ..Self::new()
        }
    }

    /// Adds a chunk unless the repository already has it, and returns its ID.
    pub(crate) fn add(&mut self, to: &Repository, of: Of, plain: &[u8]) -> Result<Id, Error> {
        let id = hash(plain);
        if !to.has(id) {
            self.add_copy(to, of, id, plain)?;
        }
        Ok(id)
    }

    /// Adds a chunk even if the repository already has it, but at most once per packer.
    pub(crate) fn add_copy(
        &mut self,
        to: &Repository,
        of: Of,
        id: Id,
        plain: &[u8],
    ) -> Result<(), Error> {
        if !self.new.insert(id) {
            return Ok(());
        }
        let pack = self.pack(of);
        pack.add(&to.key, id, plain);
        if pack.is_full() {
            self.upload(to, of)?;
            self.checkpoint(to)?;
        }
        Ok(())
    }

    /// Uploads the remaining packs, then writes the index. Returns the number of bytes added.
    pub(crate) fn finish(mut self, to: &Repository) -> Result<u64, Error> {
        self.upload(to, Of::Data)?;
        self.upload(to, Of::Tree)?;
        self.collect(0)?;
        to.record(self.uploaded)?;
        Ok(self.added)
    }

    fn pack(&mut self, of: Of) -> &mut Pack {
        match of {
            Of::Data => &mut self.data,
            Of::Tree => &mut self.trees,
        }
    }

    fn upload(&mut self, to: &Repository, of: Of) -> Result<(), Error> {
        let pack = std::mem::replace(self.pack(of), Pack::new(of));
        if pack.is_empty() {
            return Ok(());
        }
        self.collect(UPLOADS - 1)?;
        let (key, files) = (to.key.clone(), Arc::clone(&to.files));
        self.uploads.start(move || pack.write(&key, files.as_ref()))
    }

    /// Collects finished uploads, and waits until at most `running` remain in flight.
    fn collect(&mut self, running: usize) -> Result<(), Error> {
        while (self.uploads.len() > running || self.uploads.is_ready())
            && let Some(uploaded) = self.uploads.wait()
        {
            let pack = uploaded?;
            let lengths = pack.blobs.iter().map(|blob| u64::from(blob.length));
            self.added += lengths.sum::<u64>();
            self.uploaded.push(pack);
        }
        Ok(())
    }

    fn checkpoint(&mut self, to: &Repository) -> Result<(), Error> {
        if let Some((packs, at)) = self.checkpoint
            && !self.uploaded.is_empty()
            && (self.uploaded.len() >= packs || Instant::now() >= at)
        {
            to.record(std::mem::take(&mut self.uploaded))?;
            let packs = (2 * packs).min(CHECKPOINT_PACKS.1);
            self.checkpoint = Some((packs, Instant::now() + CHECKPOINT_INTERVAL));
        }
        Ok(())
    }
}
