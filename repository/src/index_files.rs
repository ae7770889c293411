//! The index as files: lists them, writes them in bounded sizes, and replaces those that a prune changes.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, HashSet};

use jiff::Timestamp;

use super::index::Index;
use super::pack::Packed;
use super::{Error, Id, Kind, Repository};

/// The most chunks in an index file, unless one pack has more: about 6 MB of JSON, as in restic.
const FULL: usize = 50_000;

/// What an index file says of a pack: its ID, whether it is marked, its time, and its number of chunks.
type Listing = (Id, bool, Option<Timestamp>, usize);

/// An index file as a prune has read it.
pub(crate) struct IndexFile {
    id: Id,
    listings: Vec<Listing>,
}

fn listing(pack: &Packed, marked: bool) -> Listing {
    (pack.id, marked, pack.time, pack.blobs.len())
}

/// A pack whose own list is damaged has no chunks, and takes space all the same.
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

    /// Its content in files of bounded size; none if it is empty.
    pub(crate) fn split(self) -> Vec<Self> {
        let (mut parts, mut part, mut size) = (Vec::new(), Self::default(), 0);
        for (pack, marked) in self.into_packs() {
            let more = weight(pack.blobs.len());
            if size > 0 && size + more > FULL {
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
    /// The index files. A listing is not atomic: beside a prune it can miss both a new file and those that
    /// it replaces. So it counts only if it equals `known`, or has all files of the listing just before it.
    /// Otherwise a removal was seen. A prune saves all files before it removes any, so the next listing is complete.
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

    /// Every index file, and each pack that they list, once. One that vanishes was replaced: the next try
    /// reads that.
    pub(crate) fn every_index(&self) -> Result<(Vec<IndexFile>, Index), Error> {
        let mut files = Vec::new();
        let mut packs: Vec<(Packed, bool)> = Vec::new();
        let mut positions = HashMap::new();
        // Of two listings the one wins that keeps the pack longer.
        let rank = |pack: &Packed, marked: bool| (!marked, !pack.blobs.is_empty(), pack.time);
        for id in self.list_index(&BTreeSet::new())? {
            let index = self.index(id)?;
            let index = index.ok_or_else(|| self.damaged(Kind::Index.path(id)))?;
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

    /// Makes the files that were `read` say what `wanted` says. Those that are correct and at least half
    /// full stay. Until the last of the others is gone, some packs are listed twice.
    pub(crate) fn replace_index(&self, read: &[IndexFile], mut wanted: Index) -> Result<(), Error> {
        let mut unwritten: HashSet<Listing> = wanted.listings().collect();
        // A pack that is listed twice may belong to a stalled prune, which will still remove either file.
        let mut seen = HashSet::new();
        let packs = read.iter().flat_map(|file| &file.listings).map(|it| it.0);
        let twice: HashSet<Id> = packs.filter(|pack| !seen.insert(*pack)).collect();
        let may_stay = |it: &Listing| !twice.contains(&it.0);
        let mut outdated = Vec::new();
        for file in read {
            let mut listings = file.listings.iter();
            let is_correct = listings.all(|it| unwritten.contains(it) && may_stay(it));
            if is_correct && (FULL / 2..=FULL).contains(&file.weight()) {
                for listing in &file.listings {
                    unwritten.remove(listing);
                }
            } else {
                outdated.push(file);
            }
        }
        // A single small file has nothing to be merged with.
        if let [file] = outdated.as_slice()
            && (1..=FULL).contains(&file.weight())
            && unwritten == HashSet::from_iter(file.listings.iter().copied())
        {
            return Ok(());
        }
        for (packs, marked) in [
            (&mut wanted.packs, false),
            (&mut wanted.packs_to_delete, true),
        ] {
            packs.retain(|pack| unwritten.contains(&listing(pack, marked)));
            // Packs of one age tend to expire together, which leaves the other files unchanged.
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
