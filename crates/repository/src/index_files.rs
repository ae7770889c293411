//! Lists index files, writes them in bounded sizes, and replaces the ones that a prune changes.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, HashSet};

use jiff::Timestamp;

use super::index::Index;
use super::pack::Packed;
use super::{Error, Id, Kind, Repository};

/// The maximum number of chunks per index file, unless a single pack has more. About 6 MB of JSON, as in restic.
const MAX_CHUNKS: usize = 50_000;

/// A pack's entry in an index file: its ID, whether it is marked for deletion, its timestamp and its chunk count.
type Listing = (Id, bool, Option<Timestamp>, usize);

/// The summary of an index file that a prune has read.
pub(crate) struct IndexFile {
    id: Id,
    listings: Vec<Listing>,
}

fn listing(pack: &Packed, marked: bool) -> Listing {
    (pack.id, marked, pack.time, pack.blobs.len())
}

/// How much a pack counts toward [`MAX_CHUNKS`]. A pack with a corrupt header has no known chunks but still takes
/// space.
fn weight(chunks: usize) -> usize {
    chunks.max(1)
}

impl IndexFile {
    fn weight(&self) -> usize {
        self.listings.iter().map(|it| weight(it.3)).sum()
    }
}

impl Index {
    fn listings(&self) -> impl Iterator<Item = Listing> {
        let live = self.packs.iter().map(|pack| listing(pack, false));
        live.chain(self.packs_to_delete.iter().map(|pack| listing(pack, true)))
    }

    fn into_packs(self) -> impl Iterator<Item = (Packed, bool)> {
        let live = self.packs.into_iter().map(|pack| (pack, false));
        live.chain(self.packs_to_delete.into_iter().map(|pack| (pack, true)))
    }

    fn push(&mut self, pack: Packed, marked: bool) {
        match marked {
            true => self.packs_to_delete.push(pack),
            false => self.packs.push(pack),
        }
    }

    /// Splits the index into files of bounded size. An empty index yields no files.
    pub(crate) fn split(self) -> Vec<Self> {
        let (mut parts, mut part, mut size) = (Vec::new(), Self::default(), 0);
        for (pack, marked) in self.into_packs() {
            let more = weight(pack.blobs.len());
            if size > 0 && size + more > MAX_CHUNKS {
                parts.push(std::mem::take(&mut part));
                size = 0;
            }
            size += more;
            part.push(pack, marked);
        }
        parts.extend((size > 0).then_some(part));
        parts
    }
}

impl Repository {
    /// Lists the index files. A listing is not atomic: during a prune it can miss both a new file and the files that it
    /// replaces. A listing is therefore accepted only if it equals `known` or includes the whole previous listing.
    /// Otherwise a file was removed in between, and the next listing is complete, because a prune writes all new files
    /// before removing any.
    pub(crate) fn list_index(&self, known: &BTreeSet<Id>) -> Result<BTreeSet<Id>, Error> {
        let list = || self.list(Kind::Index).map(BTreeSet::from_iter);
        let earlier = list()?;
        if !known.is_empty() && earlier == *known {
            return Ok(earlier);
        }
        let later = list()?;
        match earlier.is_subset(&later) {
            true => Ok(later),
            false => list(),
        }
    }

    /// Reads all index files and returns them with a deduplicated list of their packs. Fails if a file disappears
    /// meanwhile; the next attempt reads its replacement.
    pub(crate) fn every_index(&self) -> Result<(Vec<IndexFile>, Index), Error> {
        let mut files = Vec::new();
        let mut packs: Vec<(Packed, bool)> = Vec::new();
        let mut positions = HashMap::new();
        // If a pack is listed twice, prefer the entry under which the pack is retained longer.
        let rank = |pack: &Packed, marked: bool| (!marked, !pack.blobs.is_empty(), pack.time);
        for id in self.list_index(&BTreeSet::new())? {
            let Some(index) = self.index(id)? else {
                // This is not corruption: another prune has replaced the file since the listing.
                let why = "the index of the backup repository is being rewritten; try again";
                return Err(Error::Files(why.into()));
            };
            let listings = index.listings().collect();
            files.push(IndexFile { id, listings });
            for (pack, marked) in index.into_packs() {
                match positions.entry(pack.id) {
                    Entry::Vacant(position) => {
                        position.insert(packs.len());
                        packs.push((pack, marked));
                    }
                    Entry::Occupied(position) => {
                        if let Some(first) = packs.get_mut(*position.get())
                            && rank(&pack, marked) > rank(&first.0, first.1)
                        {
                            *first = (pack, marked);
                        }
                    }
                }
            }
        }
        let mut all = Index::default();
        for (pack, marked) in packs {
            all.push(pack, marked);
        }
        Ok((files, all))
    }

    /// Replaces the index files in `read` so that they match `wanted`. Files that are correct and at least half full
    /// are kept. Some packs are listed twice until the last outdated file has been removed.
    pub(crate) fn replace_index(&self, read: &[IndexFile], mut wanted: Index) -> Result<(), Error> {
        let mut unwritten: HashSet<Listing> = wanted.listings().collect();
        // A pack listed in two index files suggests a stalled prune that may still remove either file, so keep neither.
        let mut seen = HashSet::new();
        let packs = read.iter().flat_map(|file| &file.listings).map(|it| it.0);
        let twice: HashSet<Id> = packs.filter(|pack| !seen.insert(*pack)).collect();
        let may_stay = |it: &Listing| !twice.contains(&it.0);
        let mut outdated = Vec::new();
        for file in read {
            let mut listings = file.listings.iter();
            let is_correct = listings.all(|it| unwritten.contains(it) && may_stay(it));
            if is_correct && (MAX_CHUNKS / 2..=MAX_CHUNKS).contains(&file.weight()) {
                for listing in &file.listings {
                    unwritten.remove(listing);
                }
            } else {
                outdated.push(file);
            }
        }
        // Leave a single small index file in place if it is correct, because there is nothing to merge it with.
        if let [file] = outdated.as_slice()
            && (1..=MAX_CHUNKS).contains(&file.weight())
            && unwritten == HashSet::from_iter(file.listings.iter().copied())
        {
            return Ok(());
        }
        for (packs, marked) in [
            (&mut wanted.packs, false),
            (&mut wanted.packs_to_delete, true),
        ] {
            packs.retain(|pack| unwritten.contains(&listing(pack, marked)));
            // Packs of similar age tend to expire together, so grouping them lets later prunes rewrite fewer files.
            packs.sort_by_key(|pack| pack.time);
        }
        for part in wanted.split() {
            self.save(Kind::Index, &part)?;
        }
        for file in outdated {
            self.files.remove(Kind::Index, file.id)?;
        }
        Ok(())
    }
}
