//! A simulated cluster: tasks that start and fail, a model of Qdrant (`qdrant`), and a controller that observes them
//! (`observing`) and executes the planner's actions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use planner::cluster::view::Pause;
use planner::ids::{PeerId, TaskId};
use planner::names::{CollectionName, ShardId, ShardRef, Zone};
use planner::obstacle::Obstacle;
use planner::records::{AdmissionAndDrain, AdmissionKind};
use planner::repair::action::RepairAction;
use planner::repair::extra_replicas::{self, ExtraReplicas};
use planner::repair::guard;
use planner::repair::liveness_tracker::LivenessTracker;
use planner::repair::memory::ControllerMemory;
use planner::repair::settings::ControllerSettings;
use planner::repair::{RepairPlan, plan_repairs};

use crate::repair::promises;

pub const MIB: u64 = 1 << 20;
pub const GIB: u64 = 1 << 30;

/// A deliberate bug in the controller's observations, to show that the invariants would catch it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sabotage {
    #[default]
    None,
    /// Transfers in progress are not observed.
    TransfersHidden,
    /// An unreadable collection is treated as nonexistent.
    UnreadOmitted,
    /// Every dead peer appears to have been dead for a day.
    DeadForADay,
    /// Every replica appears Active.
    AllActive,
    /// Every disk appears empty.
    DisksEmpty,
    /// Replicas on peers outside Raft are overlooked when extra replicas are counted.
    OnlyMembersCounted,
}

/// The true state of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    Up,
    /// The entrypoint responds but Qdrant does not.
    Hung,
    /// Probes time out, but the task still works and writes heartbeats.
    Slow,
    /// The task is suspended and may resume later.
    Frozen,
    /// The task has stopped and its disk is gone.
    Dead,
}

/// A Raft member.
#[derive(Clone, Debug)]
pub struct SimPeer {
    pub zone: Option<Zone>,
    pub task: Task,
    pub voter: bool,
    pub leaving: bool,
    /// The task has received SIGTERM.
    pub ending: bool,
    /// The task reports that Qdrant cannot run with its data.
    pub cannot_run: bool,
    /// The load balancer may send traffic to the task.
    pub ready: bool,
    pub revision: String,
    /// The time at which a stopping task exits.
    pub stops_at: Duration,
    pub address: u64,
    pub heartbeat: u64,
    pub silent_since: Duration,
    /// The size of the disk, if the task reports it.
    pub disk: Option<u64>,
    /// The task reports that its clients are affected by its load.
    pub busy: bool,
    /// Probes of this peer fail with this local error.
    pub unclear: Option<String>,
    pub heard_by: Option<PeerId>,
}

/// A replica's state and the time at which it entered it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimCopy {
    pub state: &'static str,
    pub since: Duration,
}

#[derive(Clone, Debug)]
pub struct SimCollection {
    pub factor: u32,
    /// Lowering the factor removes no replica.
    pub highest_earlier_factor: u32,
    /// The size of each shard.
    pub bytes: u64,
    pub readable: bool,
    pub resharding: bool,
    pub shards: BTreeMap<ShardId, BTreeMap<PeerId, SimCopy>>,
    pub transfers: Vec<SimTransfer>,
}

/// A transfer in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimTransfer {
    pub shard: ShardId,
    pub from: PeerId,
    pub to: PeerId,
    pub sync: bool,
    pub ours: bool,
    pub left: Duration,
    pub moved: Duration,
}

/// A backup reading a replica.
#[derive(Clone, Debug)]
pub struct SimUpload {
    pub shard: ShardRef,
    pub left: Duration,
}

/// The complete state of the simulation.
#[derive(Clone, Debug)]
pub struct Sim {
    pub settings: ControllerSettings,
    pub round: Duration,
    pub transfer_time: Duration,
    pub now: Duration,
    pub peers: BTreeMap<PeerId, SimPeer>,
    pub collections: BTreeMap<CollectionName, SimCollection>,
    pub losses: BTreeSet<ShardRef>,
    pub uploads: BTreeMap<PeerId, SimUpload>,
    pub backup_sources: BTreeMap<ShardRef, PeerId>,
    /// The record of extra replicas, which survives a change of controller.
    pub extra: ExtraReplicas,
    /// The initial formation has finished, so tasks need permission to join and to become ready.
    pub complete: bool,
    pub orders: AdmissionAndDrain,
    /// The revision of newly started tasks.
    pub revision: String,
    /// The disk size of newly started tasks.
    pub disk: Option<u64>,
    /// Replicas are measured as up to this many percent larger than they are, differently in every iteration.
    pub noise: u64,
    pub wanted_revision: Option<String>,
    /// Tasks request ECS task protection.
    pub protects: bool,
    /// The peers whose tasks are protected.
    pub protected: BTreeSet<PeerId>,
    /// Tasks that have not joined yet, by their future peer id.
    pub outside: BTreeMap<PeerId, Option<Zone>>,
    /// Peers that a quorum recovery excluded, and when.
    pub unlisted: BTreeMap<PeerId, Duration>,
    /// Peers that are expected to rejoin after a quorum recovery.
    pub survivors: BTreeSet<PeerId>,
    pub wanted_tasks: Option<usize>,
    pub paused: Option<Pause>,
    pub dns_lag: Duration,
    pub dns: bool,
    pub store: bool,
    /// Clients are writing, so replicas on unreachable peers get marked Dead.
    pub writes: bool,
    /// Qdrant recovers Dead replicas by itself.
    pub recovers: bool,
    /// New replicas are Initializing until their peers activate them.
    pub initializes: bool,
    /// ECS reports dead tasks as stopped, so their last replicas are not waited for.
    pub reports_stops: bool,
    pub leader: Option<PeerId>,
    pub electing: Duration,
    pub next_peer: u64,
    pub tracker: LivenessTracker,
    pub memory: ControllerMemory,
    /// The timestamped event log.
    pub log: Vec<String>,
    pub last: Option<RepairPlan>,
    /// The number of upcoming controller requests that fail with an injected error.
    pub refuse: u32,
    /// The first invariant that a controller action violated.
    pub broken: Option<String>,
    pub sabotage: Sabotage,
}

impl Sim {
    pub fn new(settings: ControllerSettings) -> Self {
        Self {
            settings,
            round: Duration::from_secs(1),
            transfer_time: Duration::from_secs(4),
            now: Duration::ZERO,
            peers: BTreeMap::new(),
            collections: BTreeMap::new(),
            losses: BTreeSet::new(),
            uploads: BTreeMap::new(),
            backup_sources: BTreeMap::new(),
            extra: ExtraReplicas::new(),
            complete: false,
            orders: AdmissionAndDrain::default(),
            revision: "app:1".to_owned(),
            disk: None,
            noise: 0,
            wanted_revision: None,
            protects: false,
            protected: BTreeSet::new(),
            outside: BTreeMap::new(),
            unlisted: BTreeMap::new(),
            survivors: BTreeSet::new(),
            wanted_tasks: None,
            paused: None,
            dns_lag: Duration::from_secs(5),
            dns: true,
            store: true,
            writes: true,
            recovers: true,
            initializes: false,
            reports_stops: false,
            leader: None,
            electing: Duration::ZERO,
            next_peer: 1,
            tracker: LivenessTracker::default(),
            memory: ControllerMemory::default(),
            log: Vec::new(),
            last: None,
            refuse: 0,
            broken: None,
            sabotage: Sabotage::None,
        }
    }

    /// Adds a peer as a learner, which Raft promotes to a voter in the next iteration. `address` reuses a dead peer's
    /// address; `None` allocates a new one.
    pub fn add_peer(&mut self, zone: Option<&str>, address: Option<u64>) -> PeerId {
        let peer = PeerId(self.next_peer);
        self.next_peer += 1;
        let first = self.peers.is_empty();
        self.peers.insert(
            peer,
            SimPeer {
                zone: zone.map(Zone::from),
                task: Task::Up,
                voter: first,
                leaving: false,
                ending: false,
                cannot_run: false,
                ready: false,
                revision: self.revision.clone(),
                stops_at: Duration::ZERO,
                address: address.unwrap_or(peer.0),
                heartbeat: 0,
                silent_since: self.now,
                disk: self.disk,
                busy: false,
                unclear: None,
                heard_by: None,
            },
        );
        peer
    }

    /// Finishes the initial formation and marks all current peers as ready.
    pub fn form(&mut self) {
        self.complete = true;
        self.peers.values_mut().for_each(|peer| peer.ready = true);
    }

    /// A task starts and waits to be admitted.
    pub fn start_task(&mut self, zone: Option<&str>) {
        let id = PeerId(self.next_peer);
        self.next_peer += 1;
        self.outside.insert(id, zone.map(Zone::from));
    }

    /// Lets a task join, become ready or quarantine its data if the controller has permitted it.
    pub fn step_tasks(&mut self) {
        let Some(grant) = self.orders.admission.clone().filter(|_| self.commits()) else {
            return;
        };
        let joins = |id: &&PeerId| task_of(**id) == grant.task;
        if grant.kind == AdmissionKind::Join
            && let Some(id) = self.outside.keys().find(joins).copied()
        {
            let zone = self.outside.remove(&id).unwrap();
            let next = std::mem::replace(&mut self.next_peer, id.0);
            self.add_peer(zone.as_ref().map(|zone| zone.0.as_str()), None);
            self.next_peer = next;
        }
        if grant.kind == AdmissionKind::Quarantine {
            self.quarantine(&grant.task);
        }
        let named = self.peers.iter_mut();
        let named = named.filter(|(id, peer)| task_of(**id) == grant.task && peer.voter);
        for (_, peer) in named.filter(|(_, peer)| peer.task == Task::Up) {
            peer.ready |= grant.kind == AdmissionKind::Serve;
        }
    }

    /// Restarts the task with an empty disk, leaving its old peer dead. Checks that this loses no data.
    fn quarantine(&mut self, task: &TaskId) {
        let asks = |(id, entry): &(&PeerId, &SimPeer)| {
            task_of(**id) == *task && entry.cannot_run && entry.task == Task::Hung
        };
        let Some((peer, entry)) = self.peers.iter().find(asks) else {
            return;
        };
        let (peer, zone) = (*peer, entry.zone.clone());
        let lives = |copies: &BTreeMap<PeerId, SimCopy>| {
            let mut others = copies
                .iter()
                .filter(|(id, copy)| **id != peer && copy.is_active());
            others.any(|(id, _)| self.raft_works(*id))
        };
        let mut shards = self
            .collections
            .values()
            .flat_map(|entry| entry.shards.values());
        if shards.any(|copies| copies.contains_key(&peer) && !lives(copies)) {
            let what = format!("peer {peer} quarantined a shard's last replica");
            self.broken.get_or_insert(what);
        }
        self.log(format!("task {} quarantines its data", task.0));
        self.set_task(peer, Task::Dead);
        self.start_task(zone.as_ref().map(|zone| zone.0.as_str()));
    }

    pub fn set_task(&mut self, peer: PeerId, task: Task) {
        let now = self.now;
        if let Some(entry) = self.peers.get_mut(&peer) {
            entry.task = task;
            entry.silent_since = now;
        }
        if self.leader == Some(peer) && !self.raft_works(peer) {
            self.leader = None;
            self.electing = Duration::from_secs(3);
        }
    }

    /// Simulates a quorum recovery (`--reinit`) that excludes these peers. They leave Raft, but Qdrant still lists
    /// their replicas.
    pub fn recover_quorum_without(&mut self, peers: &[PeerId]) {
        for peer in peers {
            self.peers.remove(peer);
            self.unlisted.insert(*peer, self.now);
        }
    }

    /// Creates a collection from a list of peers for each shard.
    pub fn collection(&mut self, name: &str, factor: u32, shards: &[Vec<PeerId>]) {
        let new = match self.initializes {
            true => SimCopy::new("Initializing", self.now),
            false => SimCopy::new("Active", self.now),
        };
        let copies = |holders: &Vec<PeerId>| holders.iter().map(|it| (*it, new.clone())).collect();
        let numbered = shards.iter().zip(0..).map(|(h, n)| (ShardId(n), copies(h)));
        self.collections.insert(
            name.into(),
            SimCollection {
                factor,
                highest_earlier_factor: 0,
                bytes: GIB,
                readable: true,
                resharding: false,
                shards: numbered.collect(),
                transfers: Vec::new(),
            },
        );
    }

    /// Adds the shards of a new shard key. Their ids continue after the highest remaining one, starting from 1.
    pub fn add_key(&mut self, name: &str, shards: &[Vec<PeerId>]) {
        let since = self.now;
        let collection = self.collections.get_mut(&name.into()).unwrap();
        let last = collection.shards.keys().last().map_or(0, |id| id.0);
        for (id, holders) in (last + 1..).zip(shards) {
            let copy = |peer: &PeerId| (*peer, SimCopy::new("Active", since));
            collection
                .shards
                .insert(ShardId(id), holders.iter().map(copy).collect());
        }
    }

    /// Deletes a shard key, along with its only shard and that shard's transfers.
    pub fn drop_key(&mut self, name: &str, shard: ShardId) {
        let collection = self.collections.get_mut(&name.into()).unwrap();
        collection.shards.remove(&shard).unwrap();
        collection
            .transfers
            .retain(|transfer| transfer.shard != shard);
    }

    /// Places a collection as Qdrant does: round-robin over all peers, ignoring zones and liveness (conformance.rs).
    /// `first` rotates the order of the peers.
    pub fn place(&mut self, name: &str, shards: usize, factor: u32, first: usize) {
        let mut peers: Vec<PeerId> = self.peers.keys().copied().collect();
        if peers.is_empty() {
            return;
        }
        let turn = first % peers.len();
        peers.rotate_left(turn);
        let copies = (factor as usize).min(peers.len());
        let holders: Vec<Vec<PeerId>> = (0..shards)
            .map(|shard| {
                let from = (0..copies).map(|copy| (shard * copies + copy) % peers.len());
                from.map(|index| peers[index]).collect()
            })
            .collect();
        self.collection(name, factor, &holders);
    }

    /// Advances the simulation by one iteration and returns the controller's plan.
    pub fn tick(&mut self) -> Option<RepairPlan> {
        self.now += self.round;
        self.step_qdrant();
        self.step_ecs();
        self.step_tasks();
        self.step_controller()
    }

    /// The leader's controller observes, decides and acts.
    fn step_controller(&mut self) -> Option<RepairPlan> {
        let seen = self.observations();
        self.tracker
            .observe(&self.settings, Some(self.round), &seen);
        let us = self.leader?;
        let mut view = self.view(us);
        // In this model every comparison finds the replicas identical.
        let same = |shard: &ShardRef| {
            let holders = view.shard(shard)?.replicas.keys();
            Some((shard.clone(), holders.map(|peer| (*peer, None)).collect()))
        };
        let found = self.extra.keys().filter_map(same).collect();
        extra_replicas::observe(&mut self.extra, &found, &view);
        view.service.extra_replicas.clone_from(&self.extra);
        self.memory.observe(&self.settings, self.round, &view);
        let plan = plan_repairs(&self.settings, &self.memory, &view);
        // Like the real controller, check each precondition again on a fresh view before executing.
        let mut view = self.view(us);
        let mut after = view.clone();
        if self.sabotage == Sabotage::OnlyMembersCounted {
            crate::repair::observing::hide_replicas_outside_raft(&mut view);
        }
        for planned in &plan.actions {
            let may = guard::may_act(&self.settings, &after, &planned.action);
            assert_eq!(
                may,
                Ok(()),
                "the plan contains a forbidden action: {planned}"
            );
            after.apply_planned(&planned.action);
            self.log(format!("{planned}"));
            match self.act(&planned.action) {
                Ok(()) => {
                    extra_replicas::record_action(&mut self.extra, &view, &planned.action);
                    self.memory
                        .record_requested(&self.settings, planned.action.clone());
                }
                Err(why) => {
                    self.log(format!("  refused: {why}"));
                    self.memory.record_failure(&self.settings, &planned.action);
                }
            }
        }
        self.last = Some(plan.clone());
        Some(plan)
    }

    fn act(&mut self, action: &RepairAction) -> Result<(), Obstacle> {
        if self.refuse > 0 {
            self.refuse -= 1;
            return Err("Waiting for consensus operation commit failed".into());
        }
        if action.transfer_to_start().is_some()
            && let Err(why) =
                promises::within_limits(self, action).and(promises::fits(self, action))
        {
            self.broken.get_or_insert(why.into());
        }
        for promise in [promises::carried, promises::paced, promises::truly_lost] {
            if let Err(why) = promise(self, action) {
                self.broken.get_or_insert(why.into());
            }
        }
        let before = promises::copies(self);
        if let Err(why) = self.request(action) {
            // Nothing has changed since the observation, so a 4xx response means that the planner missed a check.
            if why.to_string().starts_with('4') {
                let why = format!("Qdrant had to refuse: {action}: {why}");
                self.broken.get_or_insert(why);
            }
            return Err(why);
        }
        if let Err(why) = promises::nothing_lost(&before, &promises::copies(self), self) {
            self.broken.get_or_insert(why.into());
        }
        Ok(())
    }

    pub fn log(&mut self, what: impl Into<String>) {
        let at = self.now.as_secs();
        self.log.push(format!("{at:>5} s  {}", what.into()));
    }
}

pub fn task_of(peer: PeerId) -> TaskId {
    TaskId(format!("t{peer}"))
}

impl SimCopy {
    pub fn new(state: &'static str, since: Duration) -> Self {
        Self { state, since }
    }

    pub fn is_active(&self) -> bool {
        self.state == "Active"
    }
}

impl SimCollection {
    pub fn highest_factor(&self) -> u32 {
        self.factor.max(self.highest_earlier_factor)
    }

    pub fn is_small(&self) -> bool {
        self.bytes <= 64 * MIB
    }

    /// Whether a transfer is writing this shard to the peer.
    pub fn arrives(&self, shard: ShardId, peer: PeerId) -> bool {
        let mut transfers = self.transfers.iter();
        transfers.any(|it| it.shard == shard && it.to == peer)
    }

    /// The bytes on the peer's disk. A replica that is being transferred is half there.
    pub fn stored(&self, peer: PeerId) -> u64 {
        let held = self.shards.iter().filter(|(_, it)| it.contains_key(&peer));
        held.map(|(id, _)| self.bytes >> u8::from(self.arrives(*id, peer)))
            .sum()
    }
}
