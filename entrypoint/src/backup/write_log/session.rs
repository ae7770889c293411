//! Looks at Qdrant's files, and turns what has changed into the events of one poll.
//!
//! Nothing is queued in memory. While the store does not take objects, the entries stay in Qdrant's own files, which
//! [`FileKeeper`] keeps open. A stream ends if they exceed its budget.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Result, bail, ensure};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use planner::records::write_log::{Event, LoggedShard, Millis, Origin, Poll, Ticks};
use repository::Repository;

use super::entry::tag;
use super::object::{UnsealedObject, push_entry};
use super::storage::{Collection, Shard, flushed_clocks, wal_directory};
use super::unread_files::FileKeeper;
use super::wal::{ReadOutcome, WalReader};

/// A poll stops reading entries at this size, and the next one follows at once.
const POLL_BYTES: usize = 4 << 20;

/// Asks Qdrant for the clocks of a local replica. That fails while it is the source of a transfer.
pub(super) type ReadClocks<'a> = &'a dyn Fn(&CollectionName, ShardId) -> Result<Ticks>;

/// A place in a replica's log, and the writes before it.
pub(super) struct WalCursor {
    pub tail: WalReader,
    ticks: Ticks,
    /// What the replica held here, if that is known. It is dropped with the first entry.
    origin: Option<Origin>,
}

impl WalCursor {
    /// The oldest entry of a replica's log, and the replica's clocks at the end of that log.
    ///
    /// Failed attempts use up ticks, so the tick before a clock's first entry may be that of no write, and a start that
    /// names it follows no stream. The clocks on disk are lower until Qdrant's next flush. They are enough for a whole
    /// log, which has every write that came after them.
    fn oldest(
        directory: &Path,
        read_clocks: impl FnOnce() -> Result<Ticks>,
    ) -> Result<(Self, Ticks)> {
        let tail = WalReader::open(directory)?;
        let mut ticks = match tail.is_whole()? {
            true => flushed_clocks(directory)?,
            false => read_clocks()?,
        };
        let (mut now, mut seen) = (ticks.clone(), BTreeSet::new());
        read_to_end(&mut tail.try_clone()?, |entry| {
            let Some((clock, tick)) = tag(entry) else {
                return;
            };
            now.advance(clock, tick);
            if let Some(before) = ticks.0.get_mut(&clock).filter(|_| seen.insert(clock)) {
                *before = tick.saturating_sub(1).min(*before);
            }
        })?;
        ticks.0.retain(|_, tick| *tick > 0);
        let origin = (tail.index == 0).then_some(Origin::Empty);
        Ok((
            Self {
                tail,
                ticks,
                origin,
            },
            now,
        ))
    }

    /// The end of the log of a replica that has just been loaded from `origin`.
    pub(super) fn loaded(directory: &Path, ticks: Ticks, origin: Origin) -> Result<Self> {
        let mut tail = WalReader::open(directory)?;
        read_to_end(&mut tail, |_| {})?;
        let origin = Some(origin);
        Ok(Self {
            tail,
            ticks,
            origin,
        })
    }
}

fn read_to_end(tail: &mut WalReader, mut each: impl FnMut(&[u8])) -> Result<()> {
    loop {
        match tail.next()? {
            ReadOutcome::Entry(entry) => each(&entry),
            ReadOutcome::End => return Ok(()),
            ReadOutcome::Unsettled | ReadOutcome::Gap | ReadOutcome::Replaced => {
                bail!("Qdrant is changing its log")
            }
        }
    }
}

struct Stream {
    id: u64,
    began: Millis,
    position: WalCursor,
}

/// What a replica was before its files were replaced.
struct ReplacedReplica {
    /// When it was last seen so.
    at: Millis,
    /// Its clocks, or `None` if a user's snapshot is known to replace it.
    ticks: Option<Ticks>,
}

#[derive(Default)]
struct Replica {
    stream: Option<Stream>,
    /// The Active peers as last recorded.
    active: BTreeSet<PeerId>,
    former: Option<ReplacedReplica>,
}

/// What one task has recorded since its first checkpoint.
#[derive(Default)]
pub(super) struct Session {
    pub collections: BTreeMap<String, Collection>,
    replicas: BTreeMap<LoggedShard, Replica>,
    stream_count: u64,
    /// The replica at which the last poll ran out of room, so that a bulk load delays no other.
    resume_after: Option<LoggedShard>,
}

/// The poll that is being made.
pub(super) struct PollContext<'a> {
    pub storage: &'a Path,
    pub peer: PeerId,
    pub repository: &'a Repository,
    pub read_clocks: ReadClocks<'a>,
    /// The replicas that a restore has loaded, and whose streams have not begun.
    pub loaded: &'a mut BTreeMap<LoggedShard, WalCursor>,
    pub keeper: &'a FileKeeper,
    pub draft: &'a mut UnsealedObject,
    pub poll: &'a mut Poll,
    /// Why a replica is not being shipped.
    pub problem: &'a mut Option<anyhow::Error>,
}

impl Session {
    /// Records how `now` differs from the known collections, or all of them in a checkpoint.
    pub(super) fn list(
        &mut self,
        now: BTreeMap<String, Collection>,
        context: &mut PollContext<'_>,
    ) -> Result<()> {
        for uuid in self.collections.keys().filter(|it| !now.contains_key(*it)) {
            let uuid = uuid.clone();
            context.poll.events.push(Event::Deleted { uuid });
        }
        for (uuid, collection) in &now {
            let before = self.collections.get(uuid);
            for id in before.into_iter().flat_map(|it| it.shards.keys()) {
                let (shard, after) = ((uuid.clone(), *id), context.poll.previous);
                if before.is_some_and(|it| it.has_lost_key(*id, collection)) {
                    context.poll.events.push(Event::Replaced {
                        shard,
                        after,
                        may_be_transfer: false,
                    });
                }
            }
            for (id, shard) in &collection.shards {
                if shard.local_state(context.peer).is_some() {
                    self.replicas.entry((uuid.clone(), *id)).or_default();
                }
            }
            let is_known = before.is_some_and(|it| {
                it.description == collection.description
                    && it.aliases == collection.aliases
                    && it.served_shards() == collection.served_shards()
            });
            if context.poll.is_checkpoint || !is_known {
                context.poll.events.push(Event::Listed {
                    uuid: uuid.clone(),
                    name: collection.name.clone(),
                    aliases: collection.aliases.clone(),
                    shards: collection.served_shards(),
                    block: (context.draft)
                        .add_block(context.repository, &collection.description)?,
                });
            }
        }
        self.collections = now;
        Ok(())
    }

    /// Records the entries of all streams, and begins and ends streams as their replicas change.
    pub(super) fn follow(&mut self, context: &mut PollContext<'_>) -> Result<()> {
        let (mut room, resume_after) = (POLL_BYTES, self.resume_after.take());
        let mut replicas: Vec<_> = self.replicas.iter_mut().collect();
        let done = replicas.partition_point(|(id, _)| Some(*id) <= resume_after.as_ref());
        replicas.rotate_left(done);
        let mut gone = Vec::new();
        for (id, replica) in replicas {
            let collection = self.collections.get(&id.0);
            let shard = collection.and_then(|it| it.shards.get(&id.1));
            let state = shard.and_then(|it| it.local_state(context.peer));
            let is_active = state == Some("Active");
            if let Some(stream) = replica
                .stream
                .as_ref()
                .filter(|_| context.poll.is_checkpoint)
            {
                context.poll.events.push(stream.announcement(id));
            }
            replica.read(is_active, &mut room, context)?;
            match state {
                Some("Active") => {}
                Some("ManualRecovery") => {
                    let at = (replica.former.as_ref()).map_or(context.poll.previous, |it| it.at);
                    replica.former = Some(ReplacedReplica { at, ticks: None });
                }
                _ => replica.former = None,
            }
            if let Some(collection) = collection.filter(|_| is_active && replica.stream.is_none()) {
                self.stream_count += 1;
                match replica.begin(self.stream_count, id, &collection.name, context) {
                    Ok(()) => replica.read(is_active, &mut room, context)?,
                    Err(why) => {
                        let what = format!("shard {} of {} is not shipped", id.1, collection.name);
                        *context.problem = Some(why.context(what));
                    }
                }
            }
            let peers = shard.map(Shard::active_peers);
            if let Some(peers) =
                peers.filter(|it| *it != replica.active || context.poll.is_checkpoint)
            {
                replica.active.clone_from(&peers);
                let shard = id.clone();
                context.poll.events.push(Event::Active { shard, peers });
            }
            if room == 0 {
                self.resume_after.get_or_insert_with(|| id.clone());
            }
            if state.is_none() && replica.stream.is_none() {
                gone.push(id.clone());
            }
        }
        self.replicas.retain(|id, _| !gone.contains(id));
        Ok(())
    }
}

impl Stream {
    fn announcement(&self, shard: &LoggedShard) -> Event {
        Event::Stream {
            id: self.id,
            shard: shard.clone(),
            began: self.began,
            start: self.position.ticks.clone(),
            origin: self.position.origin,
        }
    }
}

impl Replica {
    fn begin(
        &mut self,
        id: u64,
        shard: &LoggedShard,
        name: &CollectionName,
        context: &mut PollContext<'_>,
    ) -> Result<()> {
        let loaded = context
            .loaded
            .remove(shard)
            .filter(|it| !it.tail.is_replaced());
        let position = match loaded {
            Some(position) => position,
            None => {
                let directory = wal_directory(context.storage, name, shard.1);
                // The replica may have been dropped since its state was read. The next poll tells.
                ensure!(directory.try_exists()?, "its log is gone");
                let oldest = WalCursor::oldest(&directory, || (context.read_clocks)(name, shard.1));
                if let Some(ReplacedReplica { at: after, ticks }) = self.former.take() {
                    // A copy of another replica has all the writes that this one had. But all collections number their
                    // writes alike, so another one's snapshot can seem to have them too.
                    let may_be_transfer = ticks.is_some_and(|former| {
                        oldest.as_ref().is_ok_and(|(_, now)| now.covers(&former))
                    });
                    let shard = shard.clone();
                    context.poll.events.push(Event::Replaced {
                        shard,
                        after,
                        may_be_transfer,
                    });
                }
                oldest?.0
            }
        };
        context.keeper.add(&position.tail.unread);
        let began = context.poll.began;
        let stream = self.stream.insert(Stream {
            id,
            began,
            position,
        });
        context.poll.events.push(stream.announcement(shard));
        Ok(())
    }

    /// Records the stream's new entries, and ends it at a gap, or when all of a replica that has left is read.
    fn read(
        &mut self,
        is_active: bool,
        room: &mut usize,
        context: &mut PollContext<'_>,
    ) -> Result<()> {
        let Some(Stream { id, position, .. }) = &mut self.stream else {
            return Ok(());
        };
        let (stream, mut content, mut ticks) = (*id, Vec::new(), Ticks::default());
        let end = loop {
            match (*room > 0).then(|| position.tail.next()) {
                Some(Ok(ReadOutcome::Entry(entry))) => {
                    if let Some((clock, tick)) = tag(&entry) {
                        ticks.advance(clock, tick);
                    }
                    push_entry(&mut content, &entry);
                    *room = room.saturating_sub(entry.len());
                }
                Some(Ok(end)) => break end,
                Some(Err(error)) => {
                    *context.problem = Some(anyhow::Error::new(error).context("cannot read a log"));
                    break ReadOutcome::Gap;
                }
                None => break ReadOutcome::Unsettled,
            }
        };
        if !content.is_empty() {
            position.ticks.merge(&ticks);
            position.origin = None;
            let block = context.draft.add_block(context.repository, &content)?;
            context.poll.events.push(Event::Entries {
                stream,
                ticks,
                block,
            });
        }
        match end {
            ReadOutcome::End if is_active => return Ok(()),
            ReadOutcome::Unsettled | ReadOutcome::Entry(_) => {
                context.poll.is_partial = true;
                return Ok(());
            }
            ReadOutcome::Replaced => {
                let (at, ticks) = (context.poll.previous, Some(position.ticks.clone()));
                self.former = Some(ReplacedReplica { at, ticks });
            }
            ReadOutcome::End | ReadOutcome::Gap => {}
        }
        self.stream = None;
        context.poll.events.push(Event::Ended { stream });
        Ok(())
    }
}
