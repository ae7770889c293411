//! The in-memory index of the repository's chunks, loaded incrementally from its index files.

use std::collections::{BTreeSet, HashMap};
use std::io::Read as _;
use std::sync::PoisonError;

use serde::{Deserialize, Serialize};

use super::key::hash;
use super::pack::Packed;
use super::{Error, Id, Kind, Repository};

/// The maximum number of passes over the index files in one refresh. A concurrent prune makes a second pass necessary.
const PASSES: u32 = 10;
/// The first byte of a compressed index or snapshot file. Uncompressed files are plain JSON.
const COMPRESSED: u8 = 2;

/// Maps each chunk ID to its locations in packs.
#[derive(Default)]
pub(crate) struct Known {
    read: BTreeSet<Id>,
    packs: Vec<KnownPack>,
    /// Each pack's position in `packs`.
    numbers: HashMap<Id, u32>,
    chunks: HashMap<Id, Chunk>,
    /// Additional locations of chunks that are stored in more than one pack.
    duplicates: HashMap<Id, Vec<Chunk>>,
    /// Packs that were found corrupt or missing. New backups must not reference them.
    doubted: BTreeSet<Id>,
}

struct KnownPack {
    id: Id,
    /// The offset at which the pack's last chunk ends.
    end: u64,
    /// The pack is marked for deletion. It is still readable, but new backups must not reference it.
    marked: bool,
}

/// The location of a chunk within a pack.
#[derive(Clone, Copy)]
pub(crate) struct Chunk {
    pack: u32,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    /// The uncompressed length, or 0 if the chunk is not compressed.
    raw: u32,
}

impl Chunk {
    pub(crate) fn end(self) -> u64 {
        u64::from(self.offset) + u64::from(self.length)
    }

    pub(crate) fn raw(self) -> Option<u32> {
        Some(self.raw).filter(|raw| *raw > 0)
    }
}

/// An index file.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Index {
    #[serde(default)]
    pub(crate) packs: Vec<Packed>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) packs_to_delete: Vec<Packed>,
}

impl Known {
    /// Whether the chunk is in a pack that new backups may reference.
    pub(crate) fn holds(&self, id: Id) -> bool {
        let mut places = self.places(id);
        places.any(|(_, chunk)| self.pack(chunk).is_some_and(|pack| self.is_reliable(pack)))
    }

    fn pack(&self, chunk: Chunk) -> Option<&KnownPack> {
        self.packs.get(chunk.pack as usize)
    }

    fn is_reliable(&self, pack: &KnownPack) -> bool {
        !pack.marked && !self.doubted.contains(&pack.id)
    }

    /// The location to read the chunk from, preferring packs that are not suspected of corruption.
    pub(crate) fn best_place(&self, id: Id) -> Option<(Id, Chunk)> {
        let places = self.places(id);
        places.min_by_key(|(pack, _)| self.doubted.contains(pack))
    }

    /// All known locations of the chunk.
    pub(crate) fn places(&self, id: Id) -> impl Iterator<Item = (Id, Chunk)> {
        let others = self.duplicates.get(&id).into_iter().flatten();
        let all = self.chunks.get(&id).into_iter().chain(others);
        all.filter_map(|chunk| Some((self.pack(*chunk)?.id, *chunk)))
    }

    /// The IDs of all indexed packs.
    pub(crate) fn packs(&self) -> BTreeSet<Id> {
        self.packs.iter().map(|pack| pack.id).collect()
    }

    /// The packs that new backups may reference, each with the end offset of its last chunk.
    pub(crate) fn pack_ends(&self) -> Vec<(Id, u64)> {
        let reliable = self.packs.iter().filter(|pack| self.is_reliable(pack));
        reliable.map(|pack| (pack.id, pack.end)).collect()
    }

    /// Adds packs to the index, skipping known ones. A pack counts as marked for deletion only if every index entry for
    /// it is marked.
    pub(crate) fn add(&mut self, packs: Vec<Packed>, marked: bool) {
        for pack in packs.into_iter().filter(|pack| !pack.blobs.is_empty()) {
            let number = self.numbers.get(&pack.id);
            if let Some(known) = number.and_then(|number| self.packs.get_mut(*number as usize)) {
                known.marked &= marked;
                continue;
            }
            let Ok(number) = u32::try_from(self.packs.len()) else {
                return;
            };
            let (id, mut end) = (pack.id, 0);
            for blob in pack.blobs {
                let chunk = Chunk {
                    pack: number,
                    offset: blob.offset,
                    length: blob.length,
                    raw: blob.uncompressed_length.unwrap_or_default(),
                };
                end = chunk.end().max(end);
                if let Some(before) = self.chunks.insert(blob.id, chunk) {
                    self.duplicates.entry(blob.id).or_default().push(before);
                }
            }
            self.numbers.insert(id, number);
            self.packs.push(KnownPack { id, end, marked });
        }
    }

    fn add_file(&mut self, id: Id, index: Index) {
        self.read.insert(id);
        self.add(index.packs, false);
        self.add(index.packs_to_delete, true);
    }
}

impl Repository {
    /// Loads the index files written since the last refresh. Does not wait for other threads unless the index changed.
    pub(crate) fn refresh(&self) -> Result<(), Error> {
        let before = self.known().read.clone();
        let listed = self.list_index(&before)?;
        if listed != before {
            self.load_index(&before, listed)?;
        }
        let before = self.known().doubted.clone();
        let listed = BTreeSet::from_iter(self.list(Kind::Doubt)?);
        // Apply only the difference, because another thread may have applied a newer listing.
        let mut known = self.known();
        known.doubted.retain(|pack| !before.contains(pack));
        known.doubted.extend(listed);
        Ok(())
    }

    /// Loads the `listed` index files one at a time. `before` holds those that were loaded when the listing started.
    fn load_index(&self, before: &BTreeSet<Id>, mut listed: BTreeSet<Id>) -> Result<(), Error> {
        let refreshing = self.refreshing.lock();
        let _refreshing = refreshing.unwrap_or_else(PoisonError::into_inner);
        let mut loaded = self.known().read.clone();
        // Other threads may have loaded files that are newer than the listing.
        listed.extend(loaded.difference(before));
        // After a prune, rebuild the index separately, so that other threads never see a partial one.
        let mut rebuilt = (!loaded.is_subset(&listed)).then(Known::default);
        if rebuilt.is_some() {
            loaded.clear();
        }
        for _ in 0..PASSES {
            let mut vanished = false;
            for id in listed.into_iter().filter(|id| loaded.insert(*id)) {
                // Read without holding the lock on `known`, because the store may hang.
                match (self.index(id)?, &mut rebuilt) {
                    (None, _) => vanished = true,
                    (Some(index), Some(rebuilt)) => rebuilt.add_file(id, index),
                    (Some(index), None) => self.known().add_file(id, index),
                }
            }
            if !vanished {
                if let Some(mut rebuilt) = rebuilt {
                    let mut known = self.known();
                    rebuilt.doubted = std::mem::take(&mut known.doubted);
                    *known = rebuilt;
                }
                return Ok(());
            }
            // A prune removed a listed file, so its replacement exists by now.
            listed = BTreeSet::from_iter(self.list(Kind::Index)?);
        }
        let why = "the index of the backup repository is being rewritten; try again";
        Err(Error::Files(why.into()))
    }

    /// Reads an index file, or returns `None` if it no longer exists. A corrupt file is treated as empty, because its
    /// entries can be recovered from the pack headers.
    pub(crate) fn index(&self, id: Id) -> Result<Option<Index>, Error> {
        match self.load(Kind::Index, id) {
            Err(Error::Damaged { .. }) => Ok(Some(Index::default())),
            read => read,
        }
    }

    pub(crate) fn list(&self, kind: Kind) -> Result<Vec<Id>, Error> {
        let listed = self.files.list(kind)?;
        Ok(listed.into_iter().map(|(id, _)| id).collect())
    }

    /// Writes index entries for new packs. A pack's chunks are not used for deduplication until the pack is indexed.
    pub(crate) fn record(&self, packs: Vec<Packed>) -> Result<(), Error> {
        let index = Index {
            packs,
            packs_to_delete: Vec::new(),
        };
        for part in index.split() {
            let id = self.save(Kind::Index, &part)?;
            self.known().add_file(id, part);
        }
        Ok(())
    }

    /// Compresses, encrypts and writes an index or snapshot file.
    pub(crate) fn save(&self, kind: Kind, what: &impl Serialize) -> Result<Id, Error> {
        let plain = serde_json::to_vec(what).map_err(|error| Error::Files(error.into()))?;
        let mut compressed = vec![COMPRESSED];
        compressed
            .extend(zstd::bulk::compress(&plain, 0).map_err(|error| Error::Files(error.into()))?);
        let sealed = self.key.seal(&compressed);
        let id = hash(&sealed);
        self.files.write(kind, id, &sealed)?;
        Ok(id)
    }

    /// Reads an index or snapshot file. Returns `None` if it no longer exists.
    pub(crate) fn load<T: for<'de> Deserialize<'de>>(
        &self,
        kind: Kind,
        id: Id,
    ) -> Result<Option<T>, Error> {
        let Some(sealed) = self.files.read(kind, id)? else {
            return Ok(None);
        };
        let damaged = || self.damaged(kind.path(id));
        let plain = self.key.open(&sealed).ok_or_else(damaged)?;
        let plain = match plain.split_first() {
            Some((&COMPRESSED, compressed)) => {
                let mut plain = Vec::new();
                let read = zstd::Decoder::new(compressed)
                    .and_then(|mut from| from.read_to_end(&mut plain));
                read.map_err(|_| damaged())?;
                plain
            }
            _ => plain,
        };
        serde_json::from_slice(&plain)
            .map(Some)
            .map_err(|_| damaged())
    }

    /// Whether the chunk is indexed in a pack that new backups may reference.
    pub(crate) fn has(&self, id: Id) -> bool {
        self.known().holds(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pack::{Blob, Of};

    #[test]
    fn a_pack_that_many_index_files_list_is_held_once() {
        let chunk = Id([1; 32]);
        let pack = Packed {
            id: Id([2; 32]),
            blobs: vec![Blob {
                id: chunk,
                of: Of::Data,
                offset: 0,
                length: 40,
                uncompressed_length: None,
            }],
            time: None,
        };
        let mut known = Known::default();
        for (marked, reliable) in [(true, false), (true, false), (false, true), (true, true)] {
            known.add(vec![pack.clone()], marked);
            assert_eq!(known.holds(chunk), reliable);
            assert_eq!((known.packs.len(), known.places(chunk).count()), (1, 1));
        }
    }

    /// The heap size of a hash table: it is at most 7/8 full, and has one control byte per bucket.
    fn table_bytes<V>(table: &HashMap<Id, V>) -> usize {
        table.capacity() / 7 * 8 * (size_of::<(Id, V)>() + 1)
    }

    /// 200 GB with 10 % daily change grow to 3.6 TB in a year (docs/costs.md): 400,000 packs of seven chunks.
    #[test]
    fn the_index_of_a_year_at_200_gb_needs_about_250_mb() {
        // Capacities double, so scaling by a power of two leaves the tables equally full.
        const SCALE: usize = 16;
        let id = |number: usize| hash(&number.to_le_bytes());
        let blob = |number: usize| Blob {
            id: id(number),
            of: Of::Data,
            offset: 0,
            length: 1_200_000,
            uncompressed_length: None,
        };
        let pack = |number: usize| Packed {
            id: id(number),
            blobs: (7 * number..7 * (number + 1)).map(blob).collect(),
            time: None,
        };
        let mut known = Known::default();
        known.add((0..400_000 / SCALE).map(pack).collect(), false);
        // Name every field, so that a new one must be accounted for here.
        let Known {
            read: _,
            packs,
            numbers,
            chunks,
            duplicates,
            doubted: _,
        } = known;
        assert_eq!(chunks.len() * SCALE, 2_800_000);
        let tables = table_bytes(&numbers) + table_bytes(&chunks) + table_bytes(&duplicates);
        let bytes = SCALE * (tables + packs.capacity() * size_of::<KnownPack>());
        assert!(bytes < 260_000_000, "{bytes}");
    }
}
