//! Chooses the newest moment up to which the log covers a whole collection: every shard, and its description.
//!
//! In a recovery, a shard whose log ends early does not take the others back with it, because their writes would be lost.

use std::collections::{BTreeMap, BTreeSet};

use super::chain::{Base, Chain, POLL_SLACK};
use super::fold::Sources;
use super::history::{History, ShardHistory};
use super::listing::{Listing, LoggedCollection};
use crate::names::ShardId;
use crate::records::backup::ids::{BackupId, CollectionDirectoryIndex};
use crate::records::backup::{BackupManifest, ManifestCollection, ManifestSnapshotEntry};
use crate::records::write_log::{Millis, Origin, Ticks, millis};

/// How far a fold may end before a stream that is being shipped, until a new base is needed.
const MAX_LAG: Millis = 150_000;
/// How much of its log a collection gives up after Qdrant has rejected two folds of it.
const SETBACK: Millis = 60_000;
/// All tasks poll at the same point of each second, so a time this far from one poll lies between those of all tasks.
pub(super) const BETWEEN_POLLS: Millis = 500;

type Chains<'a> = BTreeMap<ShardId, Chain<'a>>;

impl Sources {
    /// A collection as it was at that moment, with the chain of each shard. Returns `None` if there is no such moment.
    /// Tasks have reported up to `end`. A deleted collection has the time when it was `last_listed`, and all its writes.
    pub(super) fn at_one_moment<'a>(
        &'a self,
        history: &'a History,
        newest: &LoggedCollection,
        (mut end, last_listed): (Millis, Option<Millis>),
        needs_base: &mut bool,
    ) -> Option<(LoggedCollection, Chains<'a>)> {
        let (mut until, mut keys) = (history.until, &newest.shards);
        let mut chains = self.chains(history, newest, until, needs_base);
        let last_entries = chains
            .values()
            .filter_map(|it| Some(it.sections.last()?.ended));
        let has_failed_twice = self.failures.get(&newest.name) > Some(&1);
        let mut setback = (last_entries.max().filter(|_| has_failed_twice))
            .map(|last| last.saturating_sub(SETBACK));
        loop {
            let time = last_listed.map_or(until, |it| it.min(until));
            let listing = history.listing_at(time)?;
            let listed = listing.collection_at(&newest.uuid, time)?;
            if until < history.until {
                let mut earlier = self.chains(history, listed, until, &mut false);
                // An earlier time must only shorten chains. All that it could add is what a slow clock has dated back.
                let is_same = |shard: &ShardId| listed.shards.get(shard) == keys.get(shard);
                earlier.retain(|shard, _| !is_same(shard) || chains.contains_key(shard));
                chains.retain(|shard, chain| {
                    let is_overtaken = earlier.get(shard).is_some_and(|it| it.goes_beyond(chain));
                    is_same(shard) && (chain.ends_by(until) || is_overtaken)
                });
                earlier.append(&mut chains);
                chains = earlier;
            }
            let covered = history.covered_until(listing, listed, &chains, end)?;
            let covered = setback.take().map_or(covered, |time| time.min(covered));
            if covered >= end {
                let listed = LoggedCollection {
                    aliases: history.aliases_covered_by(listed, &chains, end),
                    ..listed.clone()
                };
                return (chains.len() == listed.shards.len()).then_some((listed, chains));
            }
            (until, end, keys) = (covered, covered, &listed.shards);
        }
    }

    /// The furthest chain of each shard that has one.
    pub(super) fn chains<'a>(
        &'a self,
        history: &'a History,
        listed: &LoggedCollection,
        until: Millis,
        needs_base: &mut bool,
    ) -> Chains<'a> {
        let logged = |shard: ShardId| history.shards.get(&(listed.uuid.clone(), shard));
        // A backup names no uuid, but the stream of any of its sources does.
        let is_same = |entry: &&ManifestCollection| {
            let is_logged = |file: &ManifestSnapshotEntry| {
                logged(file.shard).is_some_and(|it| it.source_of(file).is_some())
            };
            entry.name == listed.name && entry.has_all_shards && entry.files.iter().any(is_logged)
        };
        let entries = self.restic_backups().flat_map(|it| &it.collections);
        let mut entries: Vec<_> = entries.filter(is_same).collect();
        // The first failure may be the base's, and the second is probably that of a recent entry.
        if self.failures.get(&listed.name) == Some(&1) && !entries.is_empty() {
            entries.rotate_left(1);
        }
        let mut chains = BTreeMap::new();
        for (shard, key) in &listed.shards {
            let files = entries.iter().filter(|entry| {
                let keys = entry.description.as_ref().map(|it| &it.shard_keys);
                keys.and_then(|keys| keys.get(shard)) == key.as_ref()
            });
            let files = files.flat_map(|entry| &entry.files);
            let files: Vec<_> = files.filter(|file| file.shard == *shard).collect();
            let log = logged(*shard);
            let all = self.candidates(log, *shard, &files, until);
            if let Some(live) = log.and_then(ShardHistory::live_until) {
                let keeps_up = |it: &Chain<'_>| it.is_live && it.reached + MAX_LAG >= live;
                *needs_base |= !all.iter().any(keeps_up);
            }
            // Among equals the first wins, which has the least to replay.
            let best = all.into_iter().rev().max_by_key(|it| it.reached);
            chains.extend(best.map(|it| (*shard, it)));
        }
        chains
    }

    fn restic_backups(&self) -> impl Iterator<Item = &BackupManifest> {
        (self.backups.iter()).filter(|it| it.is_in_restic_repository())
    }

    /// Every way to restore a shard: each backup with the log or else by itself, and each origin with the log.
    fn candidates<'a>(
        &'a self,
        log: Option<&'a ShardHistory>,
        shard: ShardId,
        files: &[&'a ManifestSnapshotEntry],
        until: Millis,
    ) -> Vec<Chain<'a>> {
        let mut all = Vec::new();
        for file in files.iter().filter(|it| millis(it.ended) < until) {
            let base = Base::Backup(file);
            let reached = log.map_or(Some(millis(file.started)), |it| it.time_of(file, until));
            let alone = reached.map(|reached| Chain {
                base,
                sections: Vec::new(),
                reached,
                is_live: false,
                is_final: false,
            });
            all.extend(log.and_then(|log| log.chain(base, until)).or(alone));
        }
        let streams = log.into_iter().flat_map(|log| log.streams.values());
        let mut origins: Vec<_> = streams.filter_map(|it| it.origin).collect();
        origins.dedup();
        for origin in origins {
            let file = match origin {
                Origin::Empty => Some(None),
                Origin::Backup(backup, index) => self.file(backup, index, shard).map(Some),
            };
            all.extend(file.and_then(|file| log?.chain(Base::Origin(origin, file), until)));
        }
        all
    }

    fn file(
        &self,
        backup: BackupId,
        index: CollectionDirectoryIndex,
        shard: ShardId,
    ) -> Option<&ManifestSnapshotEntry> {
        let manifest = self.restic_backups().find(|it| it.backup == backup)?;
        let entry = (manifest.collections.iter()).find(|it| it.directory_index == index)?;
        entry.files.iter().find(|file| file.shard == shard)
    }
}

impl Chain<'_> {
    /// Whether it has a later write of any clock that `other` replays.
    fn goes_beyond(&self, other: &Self) -> bool {
        let mut reached = Ticks::default();
        other
            .sections
            .iter()
            .for_each(|it| reached.merge(&it.ticks));
        let mut ticks = self.sections.iter().flat_map(|it| &it.ticks.0);
        ticks.any(|(clock, tick)| reached.0.get(clock).is_some_and(|known| tick > known))
    }

    fn ends_by(&self, time: Millis) -> bool {
        self.reached <= time && self.sections.last().is_none_or(|it| it.ended <= time)
    }
}

impl History {
    /// Returns `end` if the chains cover the collection up to there, and otherwise the next time worth trying.
    fn covered_until(
        &self,
        listing: &Listing,
        listed: &LoggedCollection,
        chains: &Chains<'_>,
        end: Millis,
    ) -> Option<Millis> {
        let just_before = |property: &dyn Fn(&LoggedCollection) -> bool| {
            let since = listing.holds_since(&listed.uuid, end, property)?;
            since.checked_sub(BETWEEN_POLLS)
        };
        if self.copies_of(&listed.uuid, listed.description) == Some(&[]) {
            return just_before(&|it| it.description == listed.description);
        }
        let mut covered = end;
        for (shard, key) in &listed.shards {
            let without_it = just_before(&|it| it.shards.get(shard) == Some(key));
            covered = covered.min(match chains.get(shard) {
                Some(chain) if self.has_nothing_more(listed, *shard, chain, end) => end,
                Some(chain) if self.may_end_alone(listed, *shard, chain) => end,
                // A chain that ends earlier is that of a deleted key with the same id, or of one that was being filled.
                Some(chain) if Some(chain.reached) < without_it => without_it?,
                Some(chain) if chain.reached.saturating_add(POLL_SLACK) >= end => end,
                Some(chain) => chain.reached + BETWEEN_POLLS,
                None => without_it?,
            });
        }
        Some(covered)
    }

    /// Whether the shard has had no writes from the end of its chain until `end`.
    fn has_nothing_more(
        &self,
        listed: &LoggedCollection,
        shard: ShardId,
        chain: &Chain<'_>,
        end: Millis,
    ) -> bool {
        let log = self.shards.get(&(listed.uuid.clone(), shard));
        chain.is_final || log.is_some_and(|log| log.is_idle(chain.reached, end))
    }

    /// Whether a recovery may take the other shards beyond the end of this one. The chain must be of this very shard, and
    /// no resharding may have moved points to it since.
    fn may_end_alone(&self, listed: &LoggedCollection, shard: ShardId, chain: &Chain<'_>) -> bool {
        let time = chain.reached.saturating_add(BETWEEN_POLLS);
        let shards_of_its_key = |collection: &LoggedCollection| {
            let all = collection.shards.iter();
            let own = all.filter(|(_, key)| listed.shards.get(&shard) == Some(key));
            BTreeSet::from_iter(own.map(|(id, _)| *id))
        };
        self.until == Millis::MAX
            && self
                .listing_at(time)
                .and_then(|listing| listing.collection_at(&listed.uuid, time))
                .is_some_and(|then| shards_of_its_key(then) == shards_of_its_key(listed))
            && (self.creation_of(listed, shard)).is_none_or(|creation| creation.listed_at <= time)
    }

    /// A collection's aliases, except those that have moved to it since a shard ended. That shard may be half filled.
    fn aliases_covered_by(
        &self,
        listed: &LoggedCollection,
        chains: &Chains<'_>,
        end: Millis,
    ) -> BTreeSet<String> {
        let short = chains.iter().filter(|(shard, chain)| {
            chain.reached.saturating_add(POLL_SLACK) < end
                && !self.has_nothing_more(listed, **shard, chain, end)
        });
        let mut aliases = listed.aliases.clone();
        if let Some(time) = short.map(|(_, chain)| chain.reached + BETWEEN_POLLS).min()
            && let Some(listing) = self.listing_at(time)
        {
            let others = (listing.collections_at(time)).filter(|other| other.uuid != listed.uuid);
            for name in others.flat_map(LoggedCollection::names) {
                aliases.remove(&name.0);
            }
        }
        aliases
    }
}
