//! The collections that one task has listed, and what they were at any earlier time.

use std::collections::{BTreeMap, BTreeSet};

use super::history::RaftPosition;
use crate::ids::{GenerationId, PeerId};
use crate::names::{CollectionName, ShardId};
use crate::records::backup::ShardKey;
use crate::records::write_log::{Event, Millis, ObjectHeader, Poll};

/// The size and the checksum of a description, which tell it from the collection's other ones.
pub type DescriptionId = (u32, u32);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedCollection {
    pub uuid: String,
    pub name: CollectionName,
    pub aliases: BTreeSet<String>,
    pub shards: BTreeMap<ShardId, Option<ShardKey>>,
    pub description: DescriptionId,
}

impl LoggedCollection {
    /// Whether `name` is its name or an alias of it.
    pub fn is_named(&self, name: &CollectionName) -> bool {
        self.name == *name || self.aliases.contains(&name.0)
    }

    /// Its name and its aliases.
    pub(super) fn names(&self) -> impl Iterator<Item = CollectionName> {
        let aliases = self.aliases.iter().cloned().map(CollectionName);
        [self.name.clone()].into_iter().chain(aliases)
    }

    /// Whether both have this shard under the same key.
    pub(super) fn shares_shard(&self, other: &Self, shard: ShardId) -> bool {
        self.shards.get(&shard) == other.shards.get(&shard)
    }
}

#[derive(Clone, Debug)]
pub struct Listing {
    pub generation: GenerationId,
    pub(super) peer: PeerId,
    pub qdrant_version: String,
    /// By uuid.
    pub collections: BTreeMap<String, LoggedCollection>,
    pub(super) is_restoring: bool,
    /// When the last poll ended during which no manual restore was running.
    pub(super) last_without_restore: Millis,
    /// The task's Qdrant has stopped for good.
    pub(super) has_stopped: bool,
    pub(super) reported_until: Millis,
    pub(super) position: RaftPosition,
    changes: Vec<ListingChange>,
}

/// What a listing had before a poll changed it.
#[derive(Clone, Debug)]
struct ListingChange {
    previous: Millis,
    began: Millis,
    ended: Millis,
    position: RaftPosition,
    /// A manual restore was running at this poll or the one before.
    is_beside_restore: bool,
    collections: BTreeMap<String, Option<LoggedCollection>>,
}

/// The poll in which a task first listed a shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct FirstSight {
    pub at: Millis,
    pub position: RaftPosition,
    /// The time and the position of the poll before, unless this is the first of its session.
    pub before: Option<(Millis, RaftPosition)>,
    pub is_beside_restore: bool,
}

impl Listing {
    pub(super) fn new(header: &ObjectHeader) -> Self {
        Self {
            generation: header.generation.clone(),
            peer: header.peer,
            qdrant_version: header.qdrant.clone(),
            collections: BTreeMap::new(),
            is_restoring: false,
            last_without_restore: 0,
            has_stopped: false,
            reported_until: 0,
            position: RaftPosition::default(),
            changes: Vec::new(),
        }
    }

    /// Applies a poll, and returns the names that it reports as deleted.
    pub(super) fn apply(&mut self, poll: &Poll) -> Vec<CollectionName> {
        let (mut before, mut deleted) = (BTreeMap::new(), Vec::new());
        if poll.is_checkpoint {
            let all = core::mem::take(&mut self.collections).into_iter();
            before.extend(all.map(|(uuid, collection)| (uuid, Some(collection))));
        }
        for event in &poll.events {
            match event {
                Event::Listed {
                    uuid,
                    name,
                    aliases,
                    shards,
                    block,
                } => {
                    let collection = LoggedCollection {
                        uuid: uuid.clone(),
                        name: name.clone(),
                        aliases: aliases.clone(),
                        shards: shards.iter().cloned().collect(),
                        description: (block.bytes, block.sum),
                    };
                    let former = self.collections.insert(uuid.clone(), collection);
                    before.entry(uuid.clone()).or_insert(former);
                }
                Event::Deleted { uuid } => {
                    let former = self.collections.remove(uuid);
                    let former = before.entry(uuid.clone()).or_insert(former);
                    deleted.extend(former.as_ref().map(|former| former.name.clone()));
                }
                _ => {}
            }
        }
        before.retain(|uuid, former| former.as_ref() != self.collections.get(uuid));
        let position = core::mem::replace(&mut self.position, (self.generation.number, poll.raft));
        if position != self.position || !before.is_empty() {
            self.changes.push(ListingChange {
                previous: poll.previous,
                began: poll.began,
                ended: poll.ended,
                position,
                is_beside_restore: self.is_restoring || poll.is_restoring,
                collections: before,
            });
        }
        (self.is_restoring, self.has_stopped) = (poll.is_restoring, poll.is_last);
        self.reported_until = poll.ended;
        if !poll.is_restoring {
            self.last_without_restore = poll.ended;
        }
        deleted
    }

    /// The changes up to `time`, and those after it.
    fn split_at(&self, time: Millis) -> (&[ListingChange], &[ListingChange]) {
        let count = self.changes.partition_point(|change| change.ended <= time);
        self.changes.split_at(count)
    }

    pub(super) fn position_at(&self, time: Millis) -> RaftPosition {
        let next = self.split_at(time).1.first();
        next.map_or(self.position, |change| change.position)
    }

    pub(super) fn collection_at(&self, uuid: &str, time: Millis) -> Option<&LoggedCollection> {
        let mut later = self.split_at(time).1.iter();
        let former = later.find_map(|change| change.collections.get(uuid));
        former.map_or(self.collections.get(uuid), Option::as_ref)
    }

    pub(super) fn collections_at(&self, time: Millis) -> impl Iterator<Item = &LoggedCollection> {
        let later = self.split_at(time).1.iter();
        let changed = later.flat_map(|change| change.collections.keys());
        let uuids = BTreeSet::from_iter(changed.chain(self.collections.keys()));
        (uuids.into_iter()).filter_map(move |uuid| self.collection_at(uuid, time))
    }

    /// When the poll began that gave a collection a `property` which it has at `time`.
    pub(super) fn holds_since(
        &self,
        uuid: &str,
        time: Millis,
        property: impl Fn(&LoggedCollection) -> bool,
    ) -> Option<Millis> {
        self.change_that_gave(uuid, time, property)
            .map(|it| it.began)
    }

    fn change_that_gave(
        &self,
        uuid: &str,
        time: Millis,
        property: impl Fn(&LoggedCollection) -> bool,
    ) -> Option<&ListingChange> {
        let lacks_it = |change: &&ListingChange| {
            let former = change.collections.get(uuid);
            former.is_some_and(|former| !former.as_ref().is_some_and(&property))
        };
        self.split_at(time).0.iter().rfind(lacks_it)
    }

    /// Whether it ends with this shard of `listed`, under the same key.
    pub(super) fn has_shard(&self, listed: &LoggedCollection, shard: ShardId) -> bool {
        (self.collections.get(&listed.uuid)).is_some_and(|it| it.shares_shard(listed, shard))
    }

    /// The poll since which it has this shard of `listed`.
    pub(super) fn first_sight_of(
        &self,
        listed: &LoggedCollection,
        shard: ShardId,
    ) -> Option<FirstSight> {
        let has_it = |it: &LoggedCollection| it.shares_shard(listed, shard);
        let change = self.change_that_gave(&listed.uuid, Millis::MAX, has_it);
        let change = change.filter(|_| self.has_shard(listed, shard))?;
        let is_first_poll = change.position == RaftPosition::default();
        Some(FirstSight {
            at: change.began,
            position: self.position_at(change.ended),
            before: (!is_first_poll).then_some((change.previous, change.position)),
            is_beside_restore: change.is_beside_restore,
        })
    }

    /// The states of the collections that have been deleted since the running restore began, the latest first.
    pub(super) fn deleted_during_restore(&self) -> impl Iterator<Item = &LoggedCollection> {
        let changes = self.split_at(self.last_without_restore).1.iter().rev();
        let former = changes.flat_map(|it| it.collections.values().flatten());
        former.filter(|it| !self.collections.contains_key(&it.uuid))
    }

    /// When the poll ended that last changed or removed a collection which `is_meant`, and what that was before.
    pub(super) fn last_change_of(
        &self,
        is_meant: impl Fn(&LoggedCollection) -> bool,
    ) -> Option<(Millis, &LoggedCollection)> {
        self.changes.iter().rev().find_map(|change| {
            let mut former = change.collections.values().flatten();
            Some((change.ended, former.find(|it| is_meant(it))?))
        })
    }

    /// The same among the collections that have been deleted.
    pub(super) fn last_change_of_deleted(
        &self,
        is_meant: impl Fn(&LoggedCollection) -> bool,
    ) -> Option<(Millis, &LoggedCollection)> {
        self.last_change_of(|it| is_meant(it) && !self.collections.contains_key(&it.uuid))
    }

    pub(super) fn has_changed_after(&self, time: Millis) -> bool {
        let mut later = self.split_at(time).1.iter();
        later.any(|change| !change.collections.is_empty())
    }

    pub(super) fn forget_before(&mut self, time: Millis) {
        self.changes.retain(|change| change.ended >= time);
    }
}
