//! One lost file must not cost everything: finds what is gone, and brings back what can be.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::in_flight::InFlight;
use super::key::{NO_ID, new_config};
use super::pack::{Packed, read_contents};
use super::{Error, Id, Kind, Repository};

/// Up to so many packs, one listing of all is cheaper than one for each of their 256 folders.
const FEW_PACKS: usize = 4096;
/// The most folders that are listed at once.
const LISTINGS: usize = 16;

impl Repository {
    /// Writes the configuration and both key files again where they are lost or damaged, and doubts the packs
    /// that are gone or cut short, so that the next writer does not rely on them. Gives the files concerned.
    /// It also keeps the lock that stops `restic prune`, and takes the next step of a password change.
    ///
    /// # Errors
    /// Those of the place; [`Error::Password`] when another repository is there now.
    pub fn mend(&self) -> Result<Vec<String>, Error> {
        self.refresh()?;
        let mut mended = Vec::new();
        if !self.is_still_there()? {
            // Only an index that our key opens tells a damaged configuration from somebody else's.
            if self.known().pack_ends().is_empty() {
                let place = self.describe();
                return Err(Error::Password { place });
            }
            mended.push(self.write_again(Kind::Config, NO_ID, &new_config(&self.key))?);
        }
        mended.extend(self.mend_keys()?);
        mended.extend(self.doubt_lost_packs()?);
        self.ensure_lock()?;
        Ok(mended)
    }

    /// Checks every pack on which a writer may rely: it deduplicates against all of them.
    fn doubt_lost_packs(&self) -> Result<Vec<String>, Error> {
        // Before the list: a pack is written before it is on record.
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
            // A list may be behind.
            if self.files.piece(pack, end, 1)?.is_none() {
                self.doubt(pack)?;
                lost.push(Kind::Pack.path(pack));
            }
        }
        Ok(lost)
    }

    /// `None`: the store cannot list single folders.
    fn suspects_by_folder(&self, ends: &[(Id, u64)]) -> Result<Option<Vec<(Id, u64)>>, Error> {
        let mut folders: BTreeMap<u8, Vec<(Id, u64)>> = BTreeMap::new();
        for &(pack @ Id([folder, ..]), end) in ends {
            folders.entry(folder).or_default().push((pack, end));
        }
        let (mut listings, mut all) = (InFlight::new(), Vec::new());
        loop {
            while listings.len() < LISTINGS
                && let Some((folder, ends)) = folders.pop_first()
            {
                let files = Arc::clone(&self.files);
                listings.start(move || {
                    let listed = files.list_pack_folder(folder);
                    listed.map(|listed| Some(suspects(ends, listed?)))
                })?;
            }
            match listings.wait().transpose()? {
                Some(Some(suspects)) => all.extend(suspects),
                Some(None) => return Ok(None),
                None => return Ok(Some(all)),
            }
        }
    }

    pub(crate) fn write_again(&self, kind: Kind, id: Id, bytes: &[u8]) -> Result<String, Error> {
        self.files.remove(kind, id)?;
        self.files.write(kind, id, bytes)?;
        Ok(kind.path(id))
    }

    /// Puts on record that nothing new may rely on this pack.
    pub(crate) fn doubt(&self, pack: Id) -> Result<(), Error> {
        Ok(self.files.write(Kind::Doubt, pack, b"damaged or missing")?)
    }

    /// Makes the packs readable that no index lists, by the list that each has at its end. Writes nothing, so a
    /// store that can only be read will do; the next prune puts them on record.
    pub(crate) fn find_unlisted_packs(&self) -> Result<(), Error> {
        let listed = self.known().packs();
        for (id, size) in self.files.list(Kind::Pack)? {
            if !listed.contains(&id) {
                let pack = self.unlisted(id, size)?;
                self.known().add(vec![pack], true);
            }
        }
        Ok(())
    }

    /// What a pack says that it holds; nothing where that is damaged.
    pub(crate) fn unlisted(&self, id: Id, size: u64) -> Result<Packed, Error> {
        let blobs = read_contents(&self.key, self.files.as_ref(), id, size)?;
        Ok(Packed {
            id,
            blobs: blobs.unwrap_or_default(),
            time: None,
        })
    }
}

/// The packs that are not listed, or end before their last chunk does.
fn suspects(mut ends: Vec<(Id, u64)>, listed: Vec<(Id, u64)>) -> Vec<(Id, u64)> {
    let sizes: HashMap<Id, u64> = listed.into_iter().collect();
    ends.retain(|(pack, end)| sizes.get(pack).is_none_or(|size| size <= end));
    ends
}
