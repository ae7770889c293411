//! Turns the headers of the log's objects into streams, and into the collections that existed at a given time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::listing::{DescriptionId, Listing};
use crate::ids::{PeerId, TaskId};
use crate::names::CollectionName;
use crate::records::backup::ids::BackupId;
use crate::records::write_log::{
    Block, Event, LoggedShard, Millis, ObjectHeader, Origin, Poll, Ticks,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredObject {
    pub path: String,
    /// The offset at which the header ends.
    pub body: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockLocation {
    pub object: Arc<StoredObject>,
    pub block: Block,
}

/// Entries that were logged after `after`, and not after `ended`.
#[derive(Clone, Debug)]
pub struct LoggedPoll {
    pub after: Millis,
    pub ended: Millis,
    pub(super) ticks: Ticks,
    pub location: BlockLocation,
    /// The description that the same poll read, just before the entries.
    pub description: Option<DescriptionId>,
}

/// The part of one replica's log that is in the store without a gap.
#[derive(Clone, Debug)]
pub(super) struct Stream {
    pub task: TaskId,
    pub peer: PeerId,
    /// When the task began the stream, and the time since which this part of it is known.
    pub began: Millis,
    pub known_since: Millis,
    pub start: Ticks,
    pub origin: Option<Origin>,
    pub sections: Vec<LoggedPoll>,
    /// It has everything that the replica had logged by this time.
    pub reached: Millis,
    pub state: StreamState,
    /// How far its task has come in Raft's log.
    pub position: RaftPosition,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamState {
    Open,
    /// It has all that its Qdrant ever logged.
    Stopped,
    Ended,
}

/// A place in Raft's log that no clock affects: the generation, the applied index and the commit index.
pub(super) type RaftPosition = (u64, (u64, u64));

/// The Active peers of a shard, which a task saw after `after` and by `ended`.
#[derive(Clone, Debug)]
pub(super) struct ActivePeers {
    pub position: RaftPosition,
    pub after: Millis,
    pub ended: Millis,
    pub peers: BTreeSet<PeerId>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ShardHistory {
    pub streams: BTreeMap<u64, Stream>,
    pub views: Vec<ActivePeers>,
    /// Raft reached each position after that time, with changes that were in an object that is missing.
    pub unseen: Vec<(RaftPosition, Millis)>,
    pub replacements: Vec<Replacement>,
}

/// A replica's points were replaced after `after`, and by `at`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Replacement {
    pub after: Millis,
    pub at: Millis,
    pub may_be_transfer: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Deletion {
    pub at: Millis,
    /// A task has seen this name deleted while a manual restore ran.
    pub may_be_by_restore: bool,
}

/// The objects that one task has written in a row.
#[derive(Debug, Default)]
struct Session {
    /// `None` until a checkpoint, and after a missing object.
    next_object: Option<u64>,
    /// The open streams, by the task's own ids.
    streams: BTreeMap<u64, (LoggedShard, u64)>,
    listing: Option<Listing>,
    last_poll: Millis,
    position: Option<RaftPosition>,
}

#[derive(Debug)]
pub struct History {
    pub(super) until: Millis,
    grain: Millis,
    sessions: BTreeMap<String, Session>,
    pub(super) shards: BTreeMap<LoggedShard, ShardHistory>,
    /// The last deletion of a collection of each name.
    pub(super) deletions: BTreeMap<CollectionName, Deletion>,
    /// The copies of each collection's descriptions that are not known to be corrupt. A coarse history has no entries.
    descriptions: BTreeMap<(String, DescriptionId), Vec<BlockLocation>>,
    stream_count: u64,
}

impl History {
    /// A history for a fold up to `until`, or as far as the log goes.
    pub fn new(until: Option<Millis>) -> Self {
        Self {
            until: until.unwrap_or(Millis::MAX),
            grain: 0,
            sessions: BTreeMap::new(),
            shards: BTreeMap::new(),
            deletions: BTreeMap::new(),
            descriptions: BTreeMap::new(),
            stream_count: 0,
        }
    }

    /// A history that merges the sections of each `grain` to save memory. It tells how far a fold would get, but not
    /// which blocks that needs.
    pub fn coarse(grain: Millis) -> Self {
        Self {
            grain,
            ..Self::new(None)
        }
    }

    /// Adds the object with this `number` in `session`. The objects of a session must be added in order.
    pub fn add(&mut self, session: &str, number: u64, body: u64, mut header: ObjectHeader) {
        let mut own = self.sessions.remove(session).unwrap_or_default();
        if own.next_object != Some(number) {
            own.next_object = None;
            for stream in core::mem::take(&mut own.streams).values() {
                self.change(stream, |it| it.state = StreamState::Ended);
            }
        }
        let path = core::mem::take(&mut header.path);
        let object = Arc::new(StoredObject { path, body });
        for mut poll in core::mem::take(&mut header.polls) {
            let position = (header.generation.number, poll.raft);
            let has_changed = (own.position.replace(position)).is_some_and(|it| it != position);
            let before = core::mem::replace(&mut own.last_poll, poll.ended);
            if own.next_object.is_none() {
                for shard in self.shards.values_mut().filter(|_| has_changed) {
                    shard.unseen.push((position, before));
                }
                if !poll.is_checkpoint {
                    continue;
                }
            }
            own.next_object = Some(number.saturating_add(1));
            self.update_listing(&mut own, &header, &poll);
            let events = core::mem::take(&mut poll.events);
            self.add_poll(&mut own, &header, &poll, events, &object);
        }
        self.sessions.insert(session.to_owned(), own);
    }

    fn update_listing(&mut self, session: &mut Session, header: &ObjectHeader, poll: &Poll) {
        if poll.ended <= self.until {
            let listing = session.listing.get_or_insert_with(|| Listing::new(header));
            for name in listing.apply(poll) {
                let deletion = self.deletions.entry(name).or_default();
                deletion.at = poll.ended.max(deletion.at);
                deletion.may_be_by_restore |= poll.is_restoring;
            }
        } else if let Some(listing) = &mut session.listing {
            listing.reported_until = listing.reported_until.max(poll.previous.min(self.until));
        }
    }

    fn add_poll(
        &mut self,
        session: &mut Session,
        header: &ObjectHeader,
        poll: &Poll,
        events: Vec<Event>,
        object: &Arc<StoredObject>,
    ) {
        let position = (header.generation.number, poll.raft);
        let location = |block| BlockLocation {
            object: Arc::clone(object),
            block,
        };
        for event in events {
            match event {
                Event::Listed { uuid, block, .. } if self.grain == 0 => {
                    let copies = self.descriptions.entry((uuid, (block.bytes, block.sum)));
                    copies.or_default().push(location(block));
                }
                Event::Listed { .. } | Event::Deleted { .. } => {}
                Event::Active { shard, peers } => {
                    self.shards
                        .entry(shard)
                        .or_default()
                        .views
                        .push(ActivePeers {
                            position,
                            after: poll.previous,
                            ended: poll.ended,
                            peers,
                        });
                }
                Event::Replaced {
                    shard,
                    after,
                    may_be_transfer,
                } => {
                    let shard = self.shards.entry(shard).or_default();
                    shard.replacements.push(Replacement {
                        after,
                        at: poll.began,
                        may_be_transfer,
                    });
                }
                Event::Stream { id, .. } if session.streams.contains_key(&id) => {}
                Event::Stream {
                    id,
                    shard,
                    began,
                    start,
                    origin,
                } => {
                    self.stream_count += 1;
                    let stream = Stream {
                        task: header.task.clone(),
                        peer: header.peer,
                        began,
                        known_since: poll.ended,
                        start,
                        origin,
                        sections: Vec::new(),
                        reached: 0,
                        state: StreamState::Open,
                        position,
                    };
                    let streams = &mut self.shards.entry(shard.clone()).or_default().streams;
                    streams.insert(self.stream_count, stream);
                    session.streams.insert(id, (shard, self.stream_count));
                }
                Event::Entries {
                    stream,
                    ticks,
                    block,
                } => {
                    let (grain, location) = (self.grain, location(block));
                    if let Some(stream @ ((uuid, _), _)) = session.streams.get(&stream) {
                        let listed =
                            (session.listing.as_ref()).and_then(|it| it.collections.get(uuid));
                        let description = listed.map(|collection| collection.description);
                        self.change(stream, |it| {
                            it.append(poll, ticks, location, description, grain)
                        });
                    }
                }
                Event::Ended { stream } => {
                    if let Some(stream) = session.streams.remove(&stream) {
                        self.change(&stream, |it| {
                            it.reach(poll.previous);
                            it.state = StreamState::Ended;
                        });
                    }
                }
            }
        }
        for stream in session.streams.values().filter(|_| !poll.is_partial) {
            self.change(stream, |it| {
                (it.reached, it.position) = (poll.began, position);
                if poll.is_last {
                    it.state = StreamState::Stopped;
                }
            });
        }
    }

    fn change(&mut self, (shard, key): &(LoggedShard, u64), change: impl FnOnce(&mut Stream)) {
        let shard = self.shards.get_mut(shard);
        if let Some(stream) = shard.and_then(|it| it.streams.get_mut(key)) {
            change(stream);
        }
    }

    pub(super) fn listings(&self) -> impl Iterator<Item = &Listing> {
        self.sessions.values().filter_map(|it| it.listing.as_ref())
    }

    fn streams(&self) -> impl Iterator<Item = &Stream> {
        self.shards.values().flat_map(|it| it.streams.values())
    }

    /// The listing of the task that had come furthest in Raft's log by `time`.
    pub(super) fn listing_at(&self, time: Millis) -> Option<&Listing> {
        (self.listings()).max_by_key(|it| (it.position_at(time), it.reported_until))
    }

    /// The newest listing, and the time up to which any task of its generation has reported.
    pub fn listing(&self) -> Option<(&Listing, Millis)> {
        let newest = self.listing_at(self.until)?;
        let peers = self
            .listings()
            .filter(|it| it.generation == newest.generation);
        Some((newest, peers.map(|it| it.reported_until).max()?))
    }

    /// Whether the store has a poll of this peer from `time` or later.
    pub fn has_reported(&self, peer: PeerId, time: Millis) -> bool {
        (self.listings()).any(|listing| listing.peer == peer && listing.reported_until >= time)
    }

    /// Whether a poll after `time` has recorded a write, a change of a collection, or the start of a task.
    pub fn has_changed_after(&self, time: Millis) -> bool {
        let mut last_sections = self.streams().filter_map(|it| it.sections.last());
        last_sections.any(|it| it.ended > time)
            || self.listings().any(|it| it.has_changed_after(time))
            || self.has_unusable_polls_after(time)
    }

    /// Whether a task has polled after `time`, but an earlier object of its session is missing.
    pub(super) fn has_unusable_polls_after(&self, time: Millis) -> bool {
        let mut sessions = self.sessions.values();
        sessions.any(|it| it.next_object.is_none() && it.last_poll > time)
    }

    /// The blocks that hold a description. There are none if all are corrupt.
    pub fn copies_of(&self, uuid: &str, description: DescriptionId) -> Option<&[BlockLocation]> {
        let copies = self.descriptions.get(&(uuid.to_owned(), description));
        copies.map(Vec::as_slice)
    }

    pub fn blocks_in(&self, object: &StoredObject) -> Vec<BlockLocation> {
        let entries = self
            .streams()
            .flat_map(|it| &it.sections)
            .map(|it| &it.location);
        let all = entries.chain(self.descriptions.values().flatten());
        all.filter(|it| *it.object == *object).cloned().collect()
    }

    /// The backups from which replicas were restored.
    pub fn origins(&self) -> BTreeSet<BackupId> {
        let backup = |stream: &Stream| match stream.origin? {
            Origin::Backup(backup, _) => Some(backup),
            Origin::Empty => None,
        };
        self.streams().filter_map(backup).collect()
    }

    /// Ends the stream before a block that is corrupt, or forgets that copy of a description.
    pub fn discard(&mut self, corrupt: &BlockLocation) {
        for stream in (self.shards.values_mut()).flat_map(|it| it.streams.values_mut()) {
            let mut sections = stream.sections.iter().enumerate();
            if let Some((at, first)) = sections.find(|(_, it)| it.location == *corrupt) {
                (stream.reached, stream.state) = (first.after, StreamState::Ended);
                stream.sections.truncate(at);
            }
        }
        for copies in self.descriptions.values_mut() {
            copies.retain(|copy| copy != corrupt);
        }
    }

    /// Drops what a history that begins at `time` would not have.
    pub fn forget_before(&mut self, time: Millis) {
        self.sessions.retain(|_, it| it.last_poll >= time);
        for listing in self.sessions.values_mut().flat_map(|it| &mut it.listing) {
            listing.forget_before(time);
        }
        self.deletions.retain(|_, it| it.at >= time);
        self.shards.retain(|_, shard| {
            shard.views.retain(|it| it.ended >= time);
            shard.unseen.retain(|(_, at)| *at >= time);
            shard.replacements.retain(|it| it.at >= time);
            (shard.streams).retain(|_, it| it.reached.max(it.known_since) >= time);
            for stream in shard.streams.values_mut() {
                let old = stream.sections.partition_point(|it| it.ended < time);
                for section in stream.sections.drain(..old) {
                    stream.start.merge(&section.ticks);
                    (stream.origin, stream.known_since) = (None, section.ended);
                }
            }
            !shard.streams.is_empty() || !shard.replacements.is_empty()
        });
    }
}

impl Stream {
    /// Notes that the stream was complete at `time`, unless it has only begun since.
    fn reach(&mut self, time: Millis) {
        if self.reached > 0 || self.known_since <= time {
            self.reached = self.reached.max(time);
        }
    }

    fn append(
        &mut self,
        poll: &Poll,
        ticks: Ticks,
        location: BlockLocation,
        description: Option<DescriptionId>,
        grain: Millis,
    ) {
        self.reach(poll.previous);
        let period = |time: Millis| time.checked_div(grain);
        match self.sections.last_mut() {
            Some(last) if grain > 0 && period(last.ended) == period(poll.ended) => {
                last.ticks.merge(&ticks);
                last.ended = poll.ended;
            }
            _ => self.sections.push(LoggedPoll {
                after: self.reached,
                ended: poll.ended,
                ticks,
                location,
                description,
            }),
        }
    }
}
