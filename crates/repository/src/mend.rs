//! Detects lost or corrupt repository files and repairs them where possible, so that a single lost file does not make
//! every backup unusable.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::in_flight::InFlight;
use super::key::{NO_ID, new_config};
use super::pack::{Packed, read_contents};
use super::{Error, Id, Kind, Repository};

/// With at most this many packs, one full listing is cheaper than listing each of the 256 pack directories.
const FEW_PACKS: usize = 4096;
/// The maximum number of directories listed concurrently.
const LISTINGS: usize = 16;
/// The maximum number of pack headers read concurrently. One lost index file leaves thousands of packs unindexed.
const HEADER_READS: usize = 16;

impl Repository {
    /// Rewrites the configuration and both key files if they are missing or corrupt, and marks missing or truncated
    /// packs as suspect so that new backups do not reference them. Returns the paths of the affected files.
    /// It also maintains the lock that blocks `restic prune`, and performs the next step of a password change.
    ///
    /// # Errors
    /// Any backend error, or [`Error::Password`] if the store now holds a different repository.
    pub fn mend(&self) -> Result<Vec<String>, Error> {
        self.refresh()?;
        let mut repaired = Vec::new();
        if !self.is_still_there()? {
            // Rewrite the configuration only if our key decrypts an index, which proves that this is our repository.
            if self.known().pack_ends().is_empty() {
                let place = self.describe();
                return Err(Error::Password { place });
            }
            repaired.push(self.rewrite(Kind::Config, NO_ID, &new_config(&self.key))?);
        }
        repaired.extend(self.repair_keys()?);
        repaired.extend(self.mark_lost_packs()?);
        self.ensure_lock()?;
        Ok(repaired)
    }

    /// Checks every pack that new backups may reference, because a writer deduplicates against all of them.
    fn mark_lost_packs(&self) -> Result<Vec<String>, Error> {
        // Read the index before listing: a pack is written before it is indexed, so the listing must include it.
        let ends = self.known().pack_ends();
        let by_folder = match ends.len() > FEW_PACKS {
            true => self.suspects_by_folder(&ends)?,
            false => None,
        };
        let suspects = match by_folder {
            Some(suspects) => suspects,
            None => suspects(ends, self.files.list(Kind::Pack)?),
        };
        let mut lost = Vec::new();
        for (pack, end) in suspects {
            // The listing may be stale, so confirm with a read.
            if self.files.piece(pack, end, 1)?.is_none() {
                self.mark_suspect(pack)?;
                lost.push(Kind::Pack.path(pack));
            }
        }
        Ok(lost)
    }

    /// Finds missing or truncated packs by listing the pack directories concurrently. Returns `None` if the store
    /// cannot list a single directory.
    fn suspects_by_folder(&self, ends: &[(Id, u64)]) -> Result<Option<Vec<(Id, u64)>>, Error> {
        let mut folders: BTreeMap<u8, Vec<(Id, u64)>> = BTreeMap::new();
        for &(pack @ Id([folder, ..]), end) in ends {
            folders.entry(folder).or_default().push((pack, end));
        }
        let listings = folders.into_iter().map(|(folder, ends)| {
            let files = Arc::clone(&self.files);
            move || {
                let listed = files.list_pack_folder(folder);
                listed.map(|listed| Some(suspects(ends, listed?)))
            }
        });
        let mut all = Vec::new();
        for listing in InFlight::bounded(LISTINGS, listings) {
            match listing?? {
                Some(suspects) => all.extend(suspects),
                None => return Ok(None),
            }
        }
        Ok(Some(all))
    }

    pub(crate) fn rewrite(&self, kind: Kind, id: Id, bytes: &[u8]) -> Result<String, Error> {
        self.files.remove(kind, id)?;
        self.files.write(kind, id, bytes)?;
        Ok(kind.path(id))
    }

    /// Writes a marker that stops new backups from referencing this pack.
    pub(crate) fn mark_suspect(&self, pack: Id) -> Result<(), Error> {
        Ok(self.files.write(Kind::Doubt, pack, b"damaged or missing")?)
    }

    /// Makes unindexed packs readable by loading their headers. Nothing is written, so this works on a read-only
    /// store; the next prune adds them to the index.
    pub(crate) fn find_unlisted_packs(&self) -> Result<(), Error> {
        let listed = self.known().packs();
        self.read_unlisted(&listed, |pack| self.known().add(vec![pack], true))
    }

    /// Calls `each` with an index entry for every pack that is not in `listed`. The entry is built from the pack's
    /// header, and has no chunks if the header is corrupt.
    pub(crate) fn read_unlisted(
        &self,
        listed: &BTreeSet<Id>,
        mut each: impl FnMut(Packed),
    ) -> Result<(), Error> {
        let stored = self.files.list(Kind::Pack)?;
        let unlisted = stored.into_iter().filter(|(id, _)| !listed.contains(id));
        let reads = unlisted.map(|(id, size)| {
            let (key, files) = (self.key.clone(), Arc::clone(&self.files));
            move || -> Result<Packed, Error> {
                let blobs = read_contents(&key, files.as_ref(), id, size)?;
                Ok(Packed {
                    id,
                    blobs: blobs.unwrap_or_default(),
                    time: None,
                })
            }
        });
        for pack in InFlight::bounded(HEADER_READS, reads) {
            each(pack??);
        }
        Ok(())
    }
}

/// The packs that are missing from the listing or too short to contain their last chunk.
fn suspects(mut ends: Vec<(Id, u64)>, listed: Vec<(Id, u64)>) -> Vec<(Id, u64)> {
    let sizes: HashMap<Id, u64> = listed.into_iter().collect();
    ends.retain(|(pack, end)| sizes.get(pack).is_none_or(|size| size <= end));
    ends
}
