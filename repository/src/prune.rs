//! Removes what no snapshot needs, in two steps that are days apart: a pack that nobody needs is marked, and one
//! that was marked for long enough and is still not needed goes.
//!
//! Writers are not asked to stop. Who wrote a pack lately may have no snapshot yet, so what is young is left
//! alone. Who found a chunk before its pack was marked, and has a snapshot since, gets the pack back: for as long
//! as it is marked it can be read. Killed at any step it leaves a repository in which everything is on record,
//! some of it twice.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use jiff::{SignedDuration, Timestamp};

use super::index::Index;
use super::pack::Packed;
use super::packer::Packer;
use super::snapshot::Record;
use super::{Error, Id, Kind, Repository};

/// What a prune goes by.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// What is younger is never marked: it may be of a backup that has no snapshot yet.
    pub young: SignedDuration,
    /// For so long a mark stands before anything goes.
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

/// A pack is written anew when less than one part in so many of it is needed.
const WASTE: u64 = 2;

/// A time that is further ahead comes from a wrong clock, not from skew.
const MAX_SKEW: SignedDuration = SignedDuration::from_hours(24);

/// The time since a pack was written or marked. A missing time, or one from a clock that was ahead, becomes `now`.
fn age(pack: &mut Packed, now: Timestamp) -> SignedDuration {
    pack.time
        .take_if(|time| time.duration_since(now) > MAX_SKEW);
    now.duration_since(*pack.time.get_or_insert(now))
}

/// What a prune came to, in packs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Marked: nobody needs them, or what was needed of them was written anew.
    pub marked: u64,
    /// Removed.
    pub removed: u64,
    /// Taken back: somebody needs them after all.
    pub recovered: u64,
}

/// What an index will say, and which packs go when it does.
#[derive(Default)]
struct Plan {
    packs: Vec<Packed>,
    marked: Vec<Packed>,
    gone: Vec<Id>,
    pruned: Pruned,
}

impl Repository {
    /// Removes what was marked for long enough, and marks what no snapshot needs. One at a time: the caller's to
    /// see to. `now` is the wall clock.
    ///
    /// # Errors
    /// Whatever was done until then is safe, and the next one goes on.
    pub fn prune(&self, now: Timestamp, patience: Patience) -> Result<Pruned, Error> {
        self.prune_into(Some(Packer::new()), now, patience)
    }

    /// The same for a place that is full: it writes no pack, so those stay of which anything is needed.
    ///
    /// # Errors
    /// As [`Repository::prune`].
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
            // Nothing may go, perhaps for months. Every backup adds index files meanwhile, and all are listed.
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
        // A chunk that is needed and listed nowhere may be in a pack whose own list is damaged.
        let all_found = needed.is_subset(&listed);
        // They are marked from now on: what only they have keeps them, and the rest is elsewhere by now.
        let doubted: BTreeSet<Id> = self.list(Kind::Doubt)?.into_iter().collect();
        let (packs, mut doubtful): (_, Vec<_>) = all
            .packs
            .into_iter()
            .partition(|pack| !doubted.contains(&pack.id));
        all.packs = packs;
        doubtful.iter_mut().for_each(|pack| pack.time = Some(now));
        all.packs_to_delete.extend(doubtful);
        // Of two that have a chunk the first is taken back, so that is a good one.
        all.packs_to_delete
            .sort_by_key(|pack| doubted.contains(&pack.id));
        let mut plan = Plan::default();
        let mut there = HashSet::new();
        for pack in all.packs {
            there.extend(pack.blobs.iter().map(|blob| blob.id));
            self.judge(pack, &needed, now, patience, packer.as_mut(), &mut plan)?;
        }
        for mut pack in all.packs_to_delete {
            let missed = |id| needed.contains(&id) && !there.contains(&id);
            let since = age(&mut pack, now);
            if pack.blobs.iter().any(|blob| missed(blob.id)) {
                if !doubted.contains(&pack.id) {
                    there.extend(pack.blobs.iter().map(|blob| blob.id));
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

    /// Adds the packs that no index lists as marked ones: their writer has ended early or is still at work, or
    /// their index is lost.
    fn mark_unlisted(&self, all: &mut Index) -> Result<(), Error> {
        let listed = all.packs.iter().chain(&all.packs_to_delete);
        let listed: HashSet<Id> = listed.map(|pack| pack.id).collect();
        for (id, size) in self.files.list(Kind::Pack)? {
            if !listed.contains(&id) {
                all.packs_to_delete.push(self.unlisted(id, size)?);
            }
        }
        Ok(())
    }

    /// What becomes of a pack that is not marked.
    fn judge(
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
        let stuck = packer.is_none() && size(false) > 0;
        if stuck || since < patience.young || size(false) * WASTE >= size(true) {
            plan.packs.push(pack);
            return Ok(());
        }
        let mut left = BTreeMap::new();
        for blob in pack.blobs.iter().filter(|blob| needed.contains(&blob.id)) {
            match self.chunk(blob.id) {
                Ok(plain) => left.insert(blob.id, (blob.of, plain)),
                // Whoever reads it says so. Until then the rest of the pack stays where it is.
                Err(Error::Damaged { .. }) => {
                    plan.packs.push(pack);
                    return Ok(());
                }
                Err(other) => return Err(other),
            };
        }
        if let Some(packer) = packer {
            for (id, (of, plain)) in left {
                packer.again(self, of, id, &plain)?;
            }
        }
        pack.time = Some(now);
        plan.pruned.marked += 1;
        plan.marked.push(pack);
        Ok(())
    }

    /// The names of all chunks that a snapshot needs. What cannot be read ends it: it would hide what is needed.
    fn needed(&self) -> Result<HashSet<Id>, Error> {
        let mut needed = HashSet::new();
        let mut ahead = Vec::new();
        for id in self.list(Kind::Snapshot)? {
            // One that went meanwhile needs nothing.
            if let Some(record) = self.load::<Record>(Kind::Snapshot, id)? {
                ahead.push(record.tree);
            }
        }
        // Now: what a snapshot needs was on record before there was the snapshot.
        self.refresh()?;
        while let Some(tree) = ahead.pop() {
            if !needed.insert(tree) {
                continue;
            }
            for entry in self.tree(tree)?.nodes {
                needed.extend(entry.content.into_iter().flatten());
                ahead.extend(entry.subtree);
            }
        }
        Ok(needed)
    }
}
