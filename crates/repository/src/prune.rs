//! Removes unreferenced data in two phases that are days apart: a pack that no snapshot needs is first marked, and is
//! deleted later if it is still not needed.
//!
//! Writers keep running during a prune. Recent packs are left alone, because their backup may not have a snapshot yet.
//! A marked pack stays readable, and is unmarked if a later snapshot references it. A prune that is killed at any step
//! leaves every needed pack indexed, some possibly twice.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use jiff::{SignedDuration, Timestamp};

use super::index::Index;
use super::pack::Packed;
use super::packer::Packer;
use super::snapshot::Record;
use super::{Error, Id, Kind, Repository};

/// The grace periods of a prune.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// Packs younger than this are never marked, because they may belong to a backup that has no snapshot yet.
    pub young: SignedDuration,
    /// How long a pack stays marked before it is deleted.
    pub marked: SignedDuration,
}

impl Default for Patience {
    fn default() -> Self {
        Self {
            young: SignedDuration::from_hours(24),
            marked: SignedDuration::from_hours(48),
        }
    }
}

/// A pack is repacked if less than 1/`REPACK_RATIO` of it is still needed, so a repack frees more than it copies.
///
/// restic's default of 5 % unused space assumes that I/O is free. On EFS, copying a byte (read, write, read back) costs
/// as much as storing it for 12 days, and fuller packs would be copied again each time that a backup expires.
const REPACK_RATIO: u64 = 2;

/// The maximum clock skew. A timestamp further in the future than this is assumed to come from an incorrect clock.
const MAX_SKEW: SignedDuration = SignedDuration::from_hours(24);

/// The time since a pack was written or marked. A missing or far-future timestamp is reset to `now`.
fn age(pack: &mut Packed, now: Timestamp) -> SignedDuration {
    pack.time
        .take_if(|time| time.duration_since(now) > MAX_SKEW);
    now.duration_since(*pack.time.get_or_insert(now))
}

/// The result of a prune, as numbers of packs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Packs marked for deletion, because they are unreferenced or their needed chunks were repacked.
    pub marked: u64,
    /// Packs deleted after their grace period.
    pub removed: u64,
    /// Packs unmarked, because a snapshot needs them again.
    pub recovered: u64,
}

/// The contents of the new index, and the packs to delete once it is written.
#[derive(Default)]
struct Plan {
    packs: Vec<Packed>,
    marked: Vec<Packed>,
    gone: Vec<Id>,
    pruned: Pruned,
}

impl Repository {
    /// Deletes packs that have been marked long enough, and marks packs that no snapshot needs. The caller must run
    /// only one prune at a time. `now` is the wall-clock time.
    ///
    /// # Errors
    /// A failure at any point leaves the repository consistent, and the next prune continues the work.
    pub fn prune(&self, now: Timestamp, patience: Patience) -> Result<Pruned, Error> {
        self.prune_into(Some(Packer::new()), now, patience)
    }

    /// Like [`Repository::prune`], but for a store that is out of space: it does not repack, so partially used packs
    /// are kept.
    ///
    /// # Errors
    /// Same as [`Repository::prune`].
    pub fn prune_in_place(&self, now: Timestamp, patience: Patience) -> Result<Pruned, Error> {
        self.prune_into(None, now, patience)
    }

    fn prune_into(
        &self,
        mut packer: Option<Packer>,
        now: Timestamp,
        patience: Patience,
    ) -> Result<Pruned, Error> {
        let (read, mut all) = self.every_index()?;
        self.mark_unlisted(&mut all)?;
        let needed = match self.needed() {
            // Corruption can block deletion for months. Compact the index anyway, because every backup adds index
            // files.
            Err(damage @ Error::Damaged { .. }) => {
                self.replace_index(&read, all)?;
                return Err(damage);
            }
            needed => needed?,
        };
        let blobs = all
            .packs
            .iter()
            .chain(&all.packs_to_delete)
            .flat_map(|pack| &pack.blobs);
        let listed: HashSet<Id> = blobs.map(|blob| blob.id).collect();
        // A needed chunk that is in no index may be in a pack whose header is corrupt.
        let all_found = needed.is_subset(&listed);
        // Mark suspect packs for deletion. They are unmarked below only if they hold the only copy of a needed chunk.
        let suspect_ids: BTreeSet<Id> = self.list(Kind::Doubt)?.into_iter().collect();
        let (packs, mut suspect_packs): (_, Vec<_>) = all
            .packs
            .into_iter()
            .partition(|pack| !suspect_ids.contains(&pack.id));
        all.packs = packs;
        suspect_packs
            .iter_mut()
            .for_each(|pack| pack.time = Some(now));
        all.packs_to_delete.extend(suspect_packs);
        // If two marked packs hold a needed chunk, the first one is unmarked, so sort the intact packs first.
        all.packs_to_delete
            .sort_by_key(|pack| suspect_ids.contains(&pack.id));
        let mut plan = Plan::default();
        let mut live = HashSet::new();
        for pack in all.packs {
            live.extend(pack.blobs.iter().map(|blob| blob.id));
            self.plan_unmarked_pack(pack, &needed, now, patience, packer.as_mut(), &mut plan)?;
        }
        for mut pack in all.packs_to_delete {
            let missed = |id| needed.contains(&id) && !live.contains(&id);
            let since = age(&mut pack, now);
            if pack.blobs.iter().any(|blob| missed(blob.id)) {
                if !suspect_ids.contains(&pack.id) {
                    live.extend(pack.blobs.iter().map(|blob| blob.id));
                }
                plan.pruned.recovered += 1;
                plan.packs.push(pack);
            } else if since > patience.marked && (all_found || !pack.blobs.is_empty()) {
                plan.pruned.removed += 1;
                plan.gone.push(pack.id);
            } else {
                plan.marked.push(pack);
            }
        }
        packer.map(|packer| packer.finish(self)).transpose()?;
        let index = Index {
            packs: plan.packs,
            packs_to_delete: plan.marked,
        };
        self.replace_index(&read, index)?;
        for id in plan.gone {
            self.files.remove(Kind::Pack, id)?;
            self.files.remove(Kind::Doubt, id)?;
        }
        Ok(plan.pruned)
    }

    /// Marks unindexed packs for deletion. Their writer has failed or is still running, or their index file was lost.
    fn mark_unlisted(&self, all: &mut Index) -> Result<(), Error> {
        let listed = all.packs.iter().chain(&all.packs_to_delete);
        let listed: BTreeSet<Id> = listed.map(|pack| pack.id).collect();
        self.read_unlisted(&listed, |pack| all.packs_to_delete.push(pack))
    }

    /// Decides whether to keep an unmarked pack, or to repack its needed chunks and mark it.
    fn plan_unmarked_pack(
        &self,
        mut pack: Packed,
        needed: &HashSet<Id>,
        now: Timestamp,
        patience: Patience,
        packer: Option<&mut Packer>,
        plan: &mut Plan,
    ) -> Result<(), Error> {
        let since = age(&mut pack, now);
        let size = |all: bool| -> u64 {
            let blobs = pack
                .blobs
                .iter()
                .filter(|blob| all || needed.contains(&blob.id));
            blobs.map(|blob| u64::from(blob.length)).sum()
        };
        let cannot_repack = packer.is_none() && size(false) > 0;
        if cannot_repack || since < patience.young || size(false) * REPACK_RATIO >= size(true) {
            plan.packs.push(pack);
            return Ok(());
        }
        let mut left = BTreeMap::new();
        for blob in pack.blobs.iter().filter(|blob| needed.contains(&blob.id)) {
            match self.chunk(blob.id) {
                Ok(plain) => left.insert(blob.id, (blob.of, plain)),
                // Keep the pack as it is. The corruption is reported when the chunk is next read.
                Err(Error::Damaged { .. }) => {
                    plan.packs.push(pack);
                    return Ok(());
                }
                Err(other) => return Err(other),
            };
        }
        if let Some(packer) = packer {
            for (id, (of, plain)) in left {
                packer.add_copy(self, of, id, &plain)?;
            }
        }
        pack.time = Some(now);
        plan.pruned.marked += 1;
        plan.marked.push(pack);
        Ok(())
    }

    /// The IDs of all chunks that snapshots reference. Fails on any unreadable tree, which could hide needed chunks.
    fn needed(&self) -> Result<HashSet<Id>, Error> {
        let mut needed = HashSet::new();
        let mut pending = Vec::new();
        for id in self.list(Kind::Snapshot)? {
            // Skip a snapshot that was removed after the listing.
            if let Some(record) = self.load::<Record>(Kind::Snapshot, id)? {
                pending.push(record.tree);
            }
        }
        // Refresh after reading the snapshots, because a snapshot's chunks are indexed before it is written.
        self.refresh()?;
        while let Some(tree) = pending.pop() {
            if !needed.insert(tree) {
                continue;
            }
            for entry in self.tree(tree)?.nodes {
                needed.extend(entry.content.into_iter().flatten());
                pending.extend(entry.subtree);
            }
        }
        Ok(needed)
    }
}
