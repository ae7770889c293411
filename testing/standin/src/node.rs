//! One peer: connects Raft, the replicated state, the disk and the network, and lets callers propose operations and
//! wait for them. All state is behind one lock that is never held across an await.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use qdrant_api::wire::Wire;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::data::store::Shards;
use super::disk::{ConfState, Disk, HardState, Persistent, RaftState};
use super::error::ApiError;
use super::fence::{Fences, Holders};
use super::model::{Effect, Model};
use super::outbox::{self, Failure};
use super::raft::message::{ConfChange, Message, Payload};
use super::raft::{Conf, Raft, Role};
use super::settings::Settings;
use super::{data, log};

/// The default timeout for a Raft proposal to be applied (upstream common/defaults.rs:24).
pub(crate) const META_OP_WAIT: Duration = Duration::from_secs(10);

/// Why a peer's consensus no longer runs.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Stopped {
    /// The peer was removed from the cluster.
    Removed,
    /// A Raft entry could not be applied.
    Failed(String),
    /// The consensus thread panicked or is deadlocked; `GET /cluster` still reports it as `working`.
    Panicked,
}

type Waiter = oneshot::Sender<Result<(), ApiError>>;

/// The callers waiting for one proposal, and its sequence number.
#[derive(Debug, Default)]
struct Waiting {
    proposal: u64,
    waiters: Vec<Waiter>,
}

/// The peer's mutable state.
#[derive(Debug)]
pub(crate) struct Inner {
    pub raft: Raft,
    /// The replicated state as of the last applied Raft entry.
    pub model: Model,
    /// The id of the peer that bootstrapped the cluster.
    pub first_voter: u64,
    /// The Raft leader's id as of the last role or leader change; `None` before the first such change.
    pub leader: Option<u64>,
    /// Raft messages that could not be delivered, by peer address.
    pub failures: BTreeMap<String, Failure>,
    /// Why consensus has stopped on this peer, if it has.
    pub stopped: Option<Stopped>,
    /// The time of the last consensus activity, which `GET /cluster` reports.
    pub last_update: jiff::Timestamp,
    /// Replicas (collection, shard, peer) that missed a write and are to be marked Dead.
    pub disabled: HashMap<(String, u32, u64), Instant>,
    /// When this peer last proposed a change to its own replica, by (collection, shard).
    pub asked: HashMap<(String, u32), Instant>,
    /// The write fences of the local replicas.
    pub fences: Fences,
    /// The shards (collection, shard) for which this process has already sent its first write, with clock tick 0.
    pub clocks: HashSet<(String, u32)>,
    /// The names of the collections that are being recovered from a snapshot, one entry per recovery.
    pub recoveries: Vec<String>,
    /// The snapshots that were downloaded ahead of their recovery, by their location.
    pub downloads: HashMap<String, axum::body::Bytes>,
    soft: (Role, u64),
    disk: Disk,
    saved_log: u64,
    saved_state: HardState,
    waiters: HashMap<String, Waiting>,
    proposals: u64,
    outboxes: HashMap<u64, mpsc::Sender<(String, Message)>>,
}

/// One running stand-in peer.
#[derive(Debug)]
pub(crate) struct Node {
    /// This node's peer id.
    pub id: u64,
    pub settings: Settings,
    /// The HTTP client for calls to other peers.
    pub client: Wire,
    /// The points of the local replicas.
    pub shards: Shards,
    /// The index of the last Raft entry that this peer has applied.
    pub applied: watch::Sender<u64>,
    leader_known: watch::Sender<bool>,
    inner: Mutex<Inner>,
}

impl Node {
    /// Creates a peer from its on-disk state and replays the committed entries.
    pub(crate) fn new(
        settings: Settings,
        disk: Disk,
        state: Persistent,
        client: Wire,
    ) -> io::Result<Arc<Self>> {
        let id = state.this_peer_id;
        let log = disk.load_log()?;
        let first_voter = state.first_voter.unwrap_or(id);
        let conf = Conf {
            voters: [first_voter].into(),
            ..Conf::default()
        };
        let hard = state.state.hard_state;
        let saved_log = log.len() as u64;
        let raft = Raft::new(id, hard.term, hard.vote, hard.commit, conf, log);
        let shards = Shards::new(&settings.storage);
        disk.save(&state)?;
        let model = Model {
            peers: state.peer_address_by_id,
            collections: disk.load_held()?,
            ..Model::default()
        };
        let mut inner = Inner {
            soft: (raft.role, raft.leader),
            raft,
            model,
            first_voter,
            leader: None,
            failures: BTreeMap::new(),
            stopped: None,
            last_update: jiff::Timestamp::now(),
            disabled: HashMap::new(),
            asked: HashMap::new(),
            fences: Fences::default(),
            clocks: HashSet::new(),
            recoveries: Vec::new(),
            downloads: HashMap::new(),
            disk,
            saved_log,
            saved_state: hard,
            waiters: HashMap::new(),
            proposals: 0,
            outboxes: HashMap::new(),
        };
        while let Some(entry) = inner.raft.next_committed() {
            inner.apply(id, entry.index, &entry.payload);
        }
        data::open_own(&shards, &inner.model, id)?;
        let applied = watch::Sender::new(inner.raft.applied);
        let inner = Mutex::new(inner);
        let leader_known = watch::Sender::new(false);
        Ok(Arc::new(Self {
            id,
            settings,
            client,
            shards,
            applied,
            leader_known,
            inner,
        }))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the peer's mutable state under the lock.
    pub(crate) fn read<R>(&self, look: impl FnOnce(&Inner) -> R) -> R {
        look(&self.lock())
    }

    /// Changes the peer's state, then persists, sends and applies the resulting Raft entries and messages.
    pub(crate) fn change<R>(self: &Arc<Self>, act: impl FnOnce(&mut Inner) -> R) -> R {
        let mut inner = self.lock();
        let result = act(&mut inner);
        let effects = match inner.settle(self) {
            Ok(effects) => effects,
            Err(why) => {
                log("ERROR", &format!("cannot write the consensus state: {why}"));
                std::process::exit(101);
            }
        };
        self.applied
            .send_if_modified(|at| std::mem::replace(at, inner.raft.applied) != *at);
        let known = inner.raft.leader != 0;
        self.leader_known
            .send_if_modified(|at| std::mem::replace(at, known) != known);
        drop(inner);
        for effect in effects {
            data::run(self, effect);
        }
        result
    }

    /// Proposes an operation to Raft without waiting for it to be applied.
    pub(crate) fn propose(self: &Arc<Self>, payload: Payload) -> Result<(), ApiError> {
        self.change(|inner| {
            inner.running()?;
            inner.raft.propose(payload);
            Ok(())
        })
    }

    /// Proposes an operation and waits until this peer has applied it. An identical pending proposal is awaited instead
    /// of being repeated (upstream consensus_manager.rs:854-872).
    pub(crate) async fn propose_and_wait(
        self: &Arc<Self>,
        payload: Payload,
        timeout: Option<Duration>,
    ) -> Result<(), ApiError> {
        let timeout = timeout.unwrap_or(META_OP_WAIT);
        self.read(Inner::running)?;
        let mut known = self.leader_known.subscribe();
        if tokio::time::timeout(timeout, known.wait_for(|known| *known))
            .await
            .is_err()
        {
            return Err(ApiError::service(format!(
                "Failed to propose operation: leader is not established within {timeout:?}"
            )));
        }
        let key = key_of(&payload);
        let (sender, receiver) = oneshot::channel();
        let first = self.change(|inner| {
            inner.running()?;
            let waiting = inner.waiters.entry(key.clone()).or_default();
            waiting.waiters.push(sender);
            if waiting.waiters.len() > 1 {
                return Ok(None);
            }
            inner.proposals += 1;
            waiting.proposal = inner.proposals;
            inner.raft.propose(payload);
            Ok(Some(inner.proposals))
        })?;
        if let Some(proposal) = first {
            // Run the timeout in a separate Tokio task: in Qdrant, a request keeps running after its client
            // disconnects, and identical requests wait for it instead of making a new proposal.
            let (node, key) = (Arc::clone(self), key.clone());
            tokio::spawn(async move {
                tokio::time::sleep(timeout).await;
                let mut inner = node.lock();
                let same = |waiting: &Waiting| waiting.proposal == proposal;
                if inner.waiters.get(&key).is_some_and(same) {
                    inner.waiters.remove(&key);
                }
            });
        }
        match tokio::time::timeout(timeout, receiver).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(ApiError::service(
                "Error occurred while waiting for consensus operation. Channel sender dropped",
            )),
            Err(_) => {
                drop(self.lock().waiters.remove(&key));
                Err(ApiError::service(format!(
                    "Waiting for consensus operation commit failed. Timeout set at: {} seconds",
                    timeout.as_secs_f64()
                )))
            }
        }
    }
}

fn key_of(payload: &Payload) -> String {
    serde_json::to_string(payload).unwrap_or_default()
}

impl Inner {
    fn running(&self) -> Result<(), ApiError> {
        match &self.stopped {
            None => Ok(()),
            Some(_) => Err(ApiError::service(
                "Can not forward new entry to consensus as it was stopped.",
            )),
        }
    }

    /// Persists the Raft state, sends its messages and applies committed entries, in that order, until no work is left.
    fn settle(&mut self, node: &Arc<Node>) -> io::Result<Vec<Effect>> {
        let mut effects = Vec::new();
        while self.stopped.is_none() {
            if let Some(first) = self.raft.take_unsaved() {
                self.disk.save_log(self.raft.log(), first, self.saved_log)?;
                self.saved_log = self.raft.last_index();
            }
            if self.hard_state() != self.saved_state {
                self.save(node.id)?;
            }
            // Send before applying, so that a removed peer still receives the message about its removal.
            for (to, message) in self.raft.take_messages() {
                self.post(node, to, message);
            }
            self.note_soft_state();
            let mut busy = false;
            while let Some(entry) = self.raft.next_committed() {
                effects.extend(self.apply(node.id, entry.index, &entry.payload));
                busy = true;
                if self.stopped.is_some() {
                    break;
                }
            }
            if busy {
                self.save(node.id)?;
                continue;
            }
            if let Some(why) = self.raft.panic.take() {
                log("ERROR", &format!("Panic occurred: {why}"));
                self.stopped = Some(Stopped::Panicked);
                break;
            }
            let Some(id) = self.raft.promotable_learner() else {
                break;
            };
            log("INFO", &format!("Promoting learner {id} to voter"));
            self.raft
                .propose(Payload::Conf(ConfChange::AddVoter { id, uri: None }));
        }
        if self.stopped.is_some() {
            self.save(node.id)?;
            self.waiters.clear();
            drop(self.raft.take_messages());
        }
        Ok(effects)
    }

    fn note_soft_state(&mut self) {
        let soft = (self.raft.role, self.raft.leader);
        if soft != self.soft {
            self.soft = soft;
            self.leader = Some(soft.1);
            log(
                "INFO",
                &format!(
                    "Now {:?} of leader {} in term {}",
                    soft.0, soft.1, self.raft.term
                ),
            );
        }
        self.last_update = jiff::Timestamp::now();
    }

    /// Applies one committed Raft entry and notifies the callers waiting for it.
    fn apply(&mut self, me: u64, index: u64, payload: &Payload) -> Vec<Effect> {
        let change = match payload {
            Payload::Conf(change) => Some(change),
            _ => None,
        };
        if let Some(ConfChange::Remove { id }) = change
            && self.raft.conf.voters.len() == 1
            && self.raft.conf.voters.contains(id)
        {
            self.stopped = Some(Stopped::Failed("removed all voters".into()));
            return Vec::new();
        }
        let result = match payload {
            Payload::Empty => Ok(Vec::new()),
            Payload::Conf(change) => Ok(self.apply_conf(me, change)),
            Payload::Op(op) => {
                self.enable(op);
                let before = Holders::of(op, &self.model);
                let done = self.model.apply(op, me);
                let after = Holders::of(op, &self.model);
                self.fences.note(index, before, after);
                done
            }
        };
        self.raft.applied(index, change);
        if let Err(why) = &result {
            log("WARN", &format!("Failed to apply entry {index}: {why}"));
        }
        let waiting = self.waiters.remove(&key_of(payload)).unwrap_or_default();
        for waiter in waiting.waiters {
            let answer = result.as_ref().map(|_| ()).map_err(Clone::clone);
            // The caller may have disconnected.
            let _gone = waiter.send(answer);
        }
        result.unwrap_or_default()
    }

    fn apply_conf(&mut self, me: u64, change: &ConfChange) -> Vec<Effect> {
        if let ConfChange::Remove { id } = change {
            self.outboxes.remove(id);
            if *id == me {
                self.stopped = Some(Stopped::Removed);
            }
        }
        self.model.apply_conf(change, me)
    }

    fn enable(&mut self, op: &super::model::Op) {
        if let super::model::Op::SetReplica {
            collection,
            shard_id,
            peer,
            ..
        } = op
        {
            self.disabled
                .remove(&(collection.clone(), *shard_id, *peer));
        }
    }

    fn post(&mut self, node: &Arc<Node>, to: u64, message: Message) {
        let uri = self.model.peers.get(&to).cloned().unwrap_or_default();
        let queue = self
            .outboxes
            .entry(to)
            .or_insert_with(|| outbox::spawn(node, to));
        // A full queue drops the message, as an unreliable network may.
        let _full = queue.try_send((uri, message));
    }

    fn hard_state(&self) -> HardState {
        let Raft {
            term, vote, commit, ..
        } = self.raft;
        HardState { term, vote, commit }
    }

    /// Deletes a collection's directory. If the collection has been created again since, its files are written anew.
    pub(crate) fn remove_folder(&mut self, node: &Node, name: &str) -> io::Result<()> {
        node.shards.remove_folder(name)?;
        self.disk.collections.forget(name);
        self.save(node.id)
    }

    fn save(&mut self, id: u64) -> io::Result<()> {
        let hard_state = self.hard_state();
        let conf = &self.raft.conf;
        let conf_state = ConfState {
            voters: conf.voters.iter().copied().collect(),
            learners: conf.learners.iter().copied().collect(),
            ..ConfState::default()
        };
        self.disk.save_collections(&self.model, id)?;
        self.disk.save(&Persistent {
            state: RaftState {
                hard_state,
                conf_state,
            },
            latest_snapshot_meta: serde_json::json!({"term": 0, "index": 0}),
            apply_progress_queue: serde_json::json!([self.raft.applied + 1, self.raft.commit]),
            first_voter: Some(self.first_voter),
            peer_address_by_id: self.model.peers.clone(),
            peer_metadata_by_id: self.model.known_versions(),
            cluster_metadata: self.model.metadata.clone(),
            this_peer_id: id,
        })?;
        self.saved_state = hard_state;
        Ok(())
    }
}
