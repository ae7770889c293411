//! Collects new chunks in packs, uploads those in the background, and records them in the index.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::in_flight::InFlight;
use super::key::hash;
use super::pack::{Of, Pack, Packed};
use super::{Error, Id, Repository};

/// The most packs that are uploaded at once. Each is in memory, beside the one that is being filled.
const UPLOADS: usize = 4;
/// The packs before the first checkpoint. The number doubles up to the second value, so a short
/// attempt keeps something and a long one writes few index files.
const CHECKPOINT_PACKS: (usize, usize) = (4, 256);
/// A slow upload has a checkpoint after this time, however few its packs.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(120);

/// Chunks on their way into packs.
pub(crate) struct Packer {
    data: Pack,
    trees: Pack,
    /// In this pack or an earlier one of ours.
    new: HashSet<Id>,
    uploads: InFlight<Result<Packed, Error>>,
    /// Durable, and in no index yet.
    uploaded: Vec<Packed>,
    added: u64,
    /// The next checkpoint is due with this many packs, or at this time.
    checkpoint: Option<(usize, Instant)>,
}

impl Packer {
    /// It records its packs at the end, so those of a failed attempt are pruned.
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

    /// It records its packs as it goes, so the next attempt does not upload them again.
    pub(crate) fn resumable() -> Self {
        Self {
            checkpoint: Some((CHECKPOINT_PACKS.0, Instant::now() + CHECKPOINT_INTERVAL)),
            ..Self::new()
        }
    }

    /// Adds a chunk that is not there yet; gives its name.
    pub(crate) fn add(&mut self, to: &Repository, of: Of, plain: &[u8]) -> Result<Id, Error> {
        let id = hash(plain);
        if !to.has(id) {
            self.again(to, of, id, plain)?;
        }
        Ok(id)
    }

    /// Adds a chunk whether it is there or not, but not twice.
    pub(crate) fn again(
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

    /// Writes what is left, and then the index. Gives how much was new.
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

    /// Takes the uploads that have ended, and waits until at most `running` are left.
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
