//! The thread that polls Qdrant's files every second, and writes an object every other second. Nothing waits for it,
//! so it can hang with the store.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use planner::backup::write_log::upkeep::quarter;
use planner::ids::{GenerationId, PeerId, TaskId};
use planner::names::{CollectionName, ShardId};
use planner::records::write_log::{
    Event, FORMAT, IDLE, LoggedShard, Millis, ObjectHeader, Origin, Poll, Ticks, UNSHIPPED, second,
};
use qdrant_api::{Client, Cluster};
use repository::Repository;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

use super::now_millis;
use super::object::{self, UnsealedObject};
use super::session::{PollContext, Session, WalCursor};
use super::storage::{RaftProgress, read_collections, wal_directory};
use super::unread_files::FileKeeper;
use crate::backup::BackupStore;
use crate::backup::wait_log::WaitReasonLog;
use crate::events;
use crate::log::error_chain;
use crate::platform::vitals::disk_space;
use crate::qdrant::other_qdrant::internal_client_for_peer;
use crate::store::{Key, StoreError};

/// Polls begin this long after a full second, so that a restore to a second misses little of the one before.
const PHASE: Millis = 900;
/// A shipper that has not caught up for this long may lose files to Qdrant's cleanup.
const BEHIND: Millis = 3000;
/// The store counts as failing once an object has waited for it this long.
const WRITE_DEADLINE: Duration = Duration::from_secs(10);
const CLOCKS_TIMEOUT: Duration = Duration::from_secs(1);

enum Command {
    Ship(GenerationId),
    Loaded(LoggedShard, Box<WalCursor>),
    Finish(oneshot::Sender<()>),
}

/// The way to the thread. Until [`Shipper::start`], and so without the write log, its calls do nothing.
#[derive(Clone, Default)]
pub(crate) struct Shipper(Arc<OnceLock<Started>>);

struct Started {
    commands: mpsc::Sender<Command>,
    local: LocalQdrant,
    caught_up: watch::Receiver<CaughtUp>,
    pending_write: watch::Receiver<Option<PendingWrite>>,
}

/// An object that the store has not confirmed.
struct PendingWrite {
    since: Instant,
    /// `None` while the first attempt runs.
    error: Option<String>,
}

/// When the store last had all that this task has logged, and the last poll that it had then.
#[derive(Clone, Copy, Default)]
struct CaughtUp {
    at: Millis,
    last_poll: Millis,
}

/// This task and its Qdrant.
#[derive(Clone)]
pub(crate) struct LocalQdrant {
    pub task: TaskId,
    pub storage: PathBuf,
    pub client: Client,
    pub qdrant_version: String,
}

impl LocalQdrant {
    async fn clocks(&self, name: &CollectionName, shard: ShardId) -> Result<Ticks> {
        let client = self.client.with_timeout(CLOCKS_TIMEOUT);
        let Cluster::Enabled(info) = client.cluster().await? else {
            bail!("Qdrant is not in cluster mode");
        };
        let internal = internal_client_for_peer(&client, &info, PeerId(info.peer_id))?;
        Ok(Ticks(internal.recovery_point(&name.0, shard.0).await?))
    }
}

impl Shipper {
    pub(crate) fn start(&self, local: LocalQdrant, store: BackupStore) -> std::io::Result<()> {
        let (runtime, own) = (Handle::current(), local.clone());
        let clocks = move |name: &CollectionName, shard| runtime.block_on(own.clocks(name, shard));
        let storage = local.storage.clone();
        let worker = Worker::new(local, store, Box::new(clocks));
        let keeper = worker.keeper.clone();
        let caught_up = worker.caught_up.subscribe();
        let thread = std::thread::Builder::new().name("write-log-files".to_owned());
        thread.spawn(move || keep_unread_files(&keeper, &storage, &caught_up))?;
        let worker = self.attach(worker);
        let thread = std::thread::Builder::new().name("write-log".to_owned());
        thread.spawn(move || worker.run()).map(drop)
    }

    /// Sends all later commands to `worker`.
    pub(crate) fn attach(&self, worker: Worker) -> AttachedWorker {
        let (commands, received) = mpsc::channel();
        self.0.get_or_init(|| Started {
            commands,
            local: worker.local.clone(),
            caught_up: worker.caught_up.subscribe(),
            pending_write: worker.pending_write.subscribe(),
        });
        AttachedWorker {
            worker,
            commands: received,
        }
    }

    fn send(&self, command: Command) {
        if let Some(Started { commands, .. }) = self.0.get() {
            let _the_thread_has_finished = commands.send(command);
        }
    }

    /// Says that this task is a member of `generation`, and that no disaster recovery is running.
    pub(crate) fn ship(&self, generation: &GenerationId) {
        self.send(Command::Ship(generation.clone()));
    }

    /// Says that a replica holds exactly `origin`, so that its log can be folded before it has a backup of its own.
    pub(crate) async fn note_loaded(
        &self,
        name: &CollectionName,
        shard: LoggedShard,
        origin: Origin,
    ) {
        let Some(Started { local, .. }) = self.0.get() else {
            return;
        };
        let position = async {
            let ticks = local.clocks(name, shard.1).await?;
            let directory = wal_directory(&local.storage, name, shard.1);
            tokio::task::spawn_blocking(move || WalCursor::loaded(&directory, ticks, origin))
                .await?
        };
        match position.await {
            Ok(position) => self.send(Command::Loaded(shard, Box::new(position))),
            Err(why) => tracing::warn!(
                event = events::LOG_WAITS,
                "The write log of {name} needs a new backup: {why:#}"
            ),
        }
    }

    /// The time that the log must reach to lack at most this task's last seconds. An idle task records few polls.
    pub(crate) fn due(&self) -> Option<Millis> {
        let (CaughtUp { at, last_poll }, now) = (*self.0.get()?.caught_up.borrow(), now_millis());
        Some(if now <= at + UNSHIPPED {
            last_poll
        } else {
            now
        })
    }

    /// Why the store does not take the log, once that has lasted for [`WRITE_DEADLINE`].
    pub(crate) fn store_failure(&self, now: Instant) -> Option<String> {
        let pending = self.0.get()?.pending_write.borrow();
        let PendingWrite { since, error } = pending.as_ref()?;
        let why = error.as_deref().unwrap_or("the store does not respond");
        (now >= *since + WRITE_DEADLINE).then(|| why.to_owned())
    }

    /// Ships the rest after Qdrant has stopped for good.
    pub(crate) async fn finish(&self) {
        let (done, ended) = oneshot::channel();
        self.send(Command::Finish(done));
        let _nothing_is_shipped = ended.await;
    }
}

/// Runs until the shipper's thread has ended.
fn keep_unread_files(keeper: &FileKeeper, storage: &Path, caught_up: &watch::Receiver<CaughtUp>) {
    let mut waits = WaitReasonLog::default();
    while caught_up.has_changed().is_ok() {
        std::thread::sleep(Duration::from_millis(500));
        if now_millis() < caught_up.borrow().at + BEHIND {
            continue;
        }
        let free = disk_space(storage).map_or(0, |disk| disk.free);
        if let Err(why) = keeper.keep(free).map_err(|why| format!("{why:#}"))
            && waits.should_log(why.clone())
        {
            tracing::info!(event = events::LOG_WAITS, "{why}");
        }
    }
}

/// A worker, and the commands that its [`Shipper`] has sent.
pub(crate) struct AttachedWorker {
    worker: Worker,
    commands: Receiver<Command>,
}

impl AttachedWorker {
    fn run(mut self) {
        let mut has_more = false;
        loop {
            let wait = if has_more {
                1
            } else {
                1000 - (now_millis() + 1000 - PHASE) % 1000
            };
            match self.commands.recv_timeout(Duration::from_millis(wait)) {
                Ok(command) => {
                    if self.obey(command).is_break() {
                        return;
                    }
                }
                Err(RecvTimeoutError::Timeout) => has_more = self.worker.step_and_report(false),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn obey(&mut self, command: Command) -> ControlFlow<()> {
        let worker = &mut self.worker;
        match command {
            Command::Ship(generation) => {
                if worker.generation.as_ref() != Some(&generation) {
                    (worker.generation, worker.sequence) = (Some(generation), None);
                }
            }
            Command::Loaded(shard, position) => drop(worker.loaded.insert(shard, *position)),
            Command::Finish(done) => {
                while worker.step_and_report(true) {}
                let _the_task_has_stopped_waiting = done.send(());
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    /// Makes one poll in place of the thread, which would not follow a simulated time.
    #[cfg(test)]
    pub(crate) fn poll(&mut self, now: Millis) -> Result<()> {
        while let Ok(command) = self.commands.try_recv() {
            assert!(self.obey(command).is_continue());
        }
        while self.worker.step(&|| now, false, &mut None)? {}
        Ok(())
    }
}

/// The objects that this task writes in a row, as one peer of one generation.
struct Sequence {
    name: String,
    next_number: u64,
    session: Session,
    draft: UnsealedObject,
    repository: Arc<Repository>,
    /// Raft's state when the collections were last read without an error.
    listed: Option<RaftProgress>,
    raft: RaftProgress,
    /// When the last complete poll began, and when any last ended.
    previous: Millis,
    ended: Millis,
    /// The last poll that was recorded, without its events.
    recorded: Option<Poll>,
}

type Clocks = Box<dyn Fn(&CollectionName, ShardId) -> Result<Ticks> + Send>;

pub(crate) struct Worker {
    local: LocalQdrant,
    store: BackupStore,
    clocks: Clocks,
    pub generation: Option<GenerationId>,
    loaded: BTreeMap<LoggedShard, WalCursor>,
    pub(super) keeper: FileKeeper,
    sequence: Option<Sequence>,
    /// Raft's state when there was nothing to ship yet.
    empty_at: Option<RaftProgress>,
    /// An object that the store has not confirmed. No poll is made meanwhile.
    unwritten: Option<(Key, Vec<u8>)>,
    pending_write: watch::Sender<Option<PendingWrite>>,
    caught_up: watch::Sender<CaughtUp>,
    waits: WaitReasonLog,
}

impl Worker {
    pub(crate) fn new(local: LocalQdrant, store: BackupStore, clocks: Clocks) -> Self {
        Self {
            local,
            store,
            clocks,
            generation: None,
            loaded: BTreeMap::new(),
            keeper: FileKeeper::default(),
            sequence: None,
            empty_at: None,
            unwritten: None,
            pending_write: watch::Sender::default(),
            caught_up: watch::Sender::default(),
            waits: WaitReasonLog::default(),
        }
    }

    fn step_and_report(&mut self, is_last: bool) -> bool {
        let mut problem = None;
        let stepped = self.step(&now_millis, is_last, &mut problem);
        let has_more = matches!(stepped, Ok(true));
        if stepped.is_ok()
            && problem.is_none()
            && let Some(sequence) = self
                .sequence
                .as_ref()
                .filter(|it| it.draft.polls.is_empty())
            && let Some(poll) = &sequence.recorded
        {
            self.caught_up.send_replace(CaughtUp {
                at: sequence.previous,
                last_poll: poll.began,
            });
        }
        if let Some(why) = stepped.err().or(problem).map(|why| format!("{why:#}"))
            && self.waits.should_log(why.clone())
        {
            tracing::info!(event = events::LOG_WAITS, "{why}");
        }
        has_more
    }

    /// Makes one poll, and writes an object if one is due. Returns whether there are more entries to read.
    pub(crate) fn step(
        &mut self,
        now: &dyn Fn() -> Millis,
        is_last: bool,
        problem: &mut Option<anyhow::Error>,
    ) -> Result<bool> {
        self.write()?;
        // After an error, the sequence may have read entries that it has not recorded. So it is not put back.
        let (began, sequence) = (now(), self.sequence.take());
        let Some(mut sequence) = self.resume(sequence, began)? else {
            return Ok(false);
        };
        let recorded = sequence.recorded.as_ref();
        let is_checkpoint =
            recorded.is_none_or(|it| quarter(second(it.began)) != quarter(second(began)));
        if is_checkpoint && !sequence.draft.polls.is_empty() {
            return self.seal(sequence).map(|()| true);
        }
        let mut poll = Poll {
            previous: sequence.previous,
            began,
            raft: (sequence.raft.applied, 0),
            is_checkpoint,
            is_restoring: sequence.raft.is_restoring,
            ..Poll::default()
        };
        let is_due = recorded.is_none_or(|it| {
            it.is_partial || it.is_restoring != poll.is_restoring || began >= it.began + IDLE
        });
        if !self.add_events(&mut sequence, &mut poll, is_due, problem)? {
            return Ok(true);
        }
        let after = RaftProgress::read(&self.local.storage, Some(sequence.raft))?;
        let Some(after) = after.filter(|it| it.peer == sequence.raft.peer) else {
            return Ok(false);
        };
        (poll.raft.1, poll.ended) = (after.committed, now().max(began));
        poll.is_last = is_last && !poll.is_partial;
        sequence.ended = poll.ended;
        let has_entries = (poll.events.iter()).any(|it| matches!(it, Event::Entries { .. }));
        let has_more = poll.is_partial && has_entries;
        if !poll.is_partial {
            sequence.previous = began;
        }
        let is_urgent = is_last || has_more || !sequence.draft.polls.is_empty();
        if is_due || is_last || poll.is_partial || !poll.events.is_empty() {
            let events = std::mem::take(&mut poll.events);
            sequence.recorded = Some(poll.clone());
            sequence.draft.polls.push(Poll { events, ..poll });
        }
        match !sequence.draft.polls.is_empty() && (is_urgent || began / 1000 % 2 == 1) {
            true => self.seal(sequence)?,
            false => self.sequence = Some(sequence),
        }
        Ok(has_more)
    }

    /// Returns `sequence` with Raft's current state if it can go on, or else a new one if there is anything to ship.
    fn resume(&mut self, sequence: Option<Sequence>, now: Millis) -> Result<Option<Sequence>> {
        let known = sequence.as_ref().map(|it| it.raft).or(self.empty_at);
        let raft = RaftProgress::read(&self.local.storage, known)?;
        let Some(raft) = raft.filter(|_| self.generation.is_some()) else {
            return Ok(None);
        };
        if let Some(sequence) = sequence.filter(|it| it.raft.peer == raft.peer && it.ended <= now) {
            return Ok(Some(Sequence { raft, ..sequence }));
        }
        if self.empty_at == Some(raft) {
            return Ok(None);
        }
        if (read_collections(&self.local.storage, &BTreeMap::new())?.0).is_empty() {
            self.empty_at = Some(raft);
            return Ok(None);
        }
        Ok(Some(Sequence {
            name: format!("{:016x}", rand::random::<u64>()),
            next_number: 0,
            session: Session::default(),
            draft: UnsealedObject::default(),
            repository: self.store.open_repository()?,
            listed: None,
            raft,
            previous: now,
            ended: now,
            recorded: None,
        }))
    }

    /// Adds the poll's events. Returns `false` if a collection has vanished without a change in Raft: it was not
    /// deleted then, and a new sequence must begin.
    fn add_events(
        &mut self,
        sequence: &mut Sequence,
        poll: &mut Poll,
        is_due: bool,
        problem: &mut Option<anyhow::Error>,
    ) -> Result<bool> {
        let (raft, session) = (sequence.raft, &mut sequence.session);
        let mut context = PollContext {
            storage: &self.local.storage,
            peer: raft.peer,
            repository: &sequence.repository,
            read_clocks: &self.clocks,
            loaded: &mut self.loaded,
            keeper: &self.keeper,
            draft: &mut sequence.draft,
            poll,
            problem,
        };
        let is_applying = raft.applied < raft.committed;
        if is_due || is_applying || context.poll.is_checkpoint || sequence.listed != Some(raft) {
            let (now, unread) = read_collections(context.storage, &session.collections)?;
            let has_vanished = (session.collections.keys()).any(|it| !now.contains_key(it));
            let after = RaftProgress::read(context.storage, Some(raft))?;
            if has_vanished && !is_applying && sequence.listed == after {
                return Ok(false);
            }
            sequence.listed = unread.is_none().then_some(raft);
            *context.problem = unread;
            session.list(now, &mut context)?;
            context.loaded.retain(|_, it| !it.tail.is_replaced());
        }
        session.follow(&mut context)?;
        Ok(true)
    }

    fn seal(&mut self, mut sequence: Sequence) -> Result<()> {
        let draft = std::mem::take(&mut sequence.draft);
        let first = draft.polls.first().context("an object has no poll")?;
        let (key, is_checkpoint) = (
            object::key(first.began, &sequence.name, sequence.next_number)?,
            first.is_checkpoint,
        );
        let header = ObjectHeader {
            format: FORMAT,
            path: key.to_string(),
            task: self.local.task.clone(),
            peer: sequence.raft.peer,
            generation: self.generation.clone().context("no generation")?,
            qdrant: self.local.qdrant_version.clone(),
            polls: Vec::new(),
        };
        self.unwritten = Some((key, draft.finish(&sequence.repository, header)?));
        self.pending_write.send_replace(Some(PendingWrite {
            since: Instant::now(),
            error: None,
        }));
        sequence.next_number += 1;
        let repository = Arc::clone(&self.sequence.insert(sequence).repository);
        self.write()?;
        // The objects of a repository that has been replaced cannot be read.
        if is_checkpoint && !repository.is_still_there()? {
            self.sequence = None;
        }
        Ok(())
    }

    fn write(&mut self) -> Result<()> {
        let Some((key, bytes)) = &self.unwritten else {
            return Ok(());
        };
        let store = self.store.blocking();
        let written = store.reserve().and_then(|()| {
            let mut writer = store.begin(key)?;
            writer.write(bytes)?;
            writer.finish()
        });
        match written {
            // Only this sequence writes the key, so an earlier attempt has succeeded.
            Ok(_) | Err(StoreError::AlreadyExists { .. }) => {
                self.unwritten = None;
                self.pending_write.send_replace(None);
                Ok(())
            }
            Err(error) => {
                self.pending_write.send_modify(|pending| {
                    if let Some(pending) = pending {
                        pending.error = Some(error_chain(&error));
                    }
                });
                Err(error).context("cannot write the write log")
            }
        }
    }
}
