//! The model of the planner's environment: tasks with disks, a store, Raft clusters and DNS. It is small enough for
//! exhaustive search, and accurate in every detail that the rules depend on.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use planner::decision::{Action, Alarm};
use planner::ids::{GenerationId, PeerId, StoreId, TaskId};
use planner::membership::memory::MembershipState;
use planner::observation::{Disk, LogPosition};
use planner::records::{
    Claim, ClaimOutcome, CleanShutdown, ClusterIdentity, FORMAT, HeartbeatRecord, NodeState,
    RecoveryStatus, StoreIdentity,
};
use planner::settings::Settings;

use crate::model::steps::{Fault, Step};

pub const SERVICE: &str = "vectors";
/// One unit of model time. Every running task has one iteration per tick.
pub const TICK: Duration = Duration::from_secs(1);
/// The claim timeout in ticks. `LOSS_TIMEOUT` is in ticks too.
pub const CLAIM_TIMEOUT: u8 = 3;
pub const LOSS_TIMEOUT: u8 = 5;
const DEAD_TIMEOUT: u32 = 1;
/// The number of fault-free iterations after which other tasks must have noticed a task.
pub const STEADY: u8 = 2;

/// A deliberately broken rule, which the model must detect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Sabotage {
    /// The unmodified planner.
    #[default]
    None,
    /// The store overwrites existing records instead of creating them exclusively.
    Overwrite,
    /// A member that cannot commit still reports itself as a healthy member.
    NeverStuck,
    /// A superseded member does not stop.
    NoFence,
    /// The heartbeats of other tasks are ignored.
    NoBeats,
    /// The loss timeout is a single tick.
    Impatient,
    /// Commit indexes are not reported, so each survivor considers itself the most advanced.
    NoRank,
    /// A superseded member restarts its Qdrant unchanged.
    StartsAgain,
    /// A peer that reset Raft for a failed claim restarts in its old generation.
    Unmarked,
    /// Existing backups are overlooked.
    Blind,
    /// A started restore is treated as finished.
    Hasty,
    /// A clean shutdown is not recorded on the task's disk.
    Undead,
    /// ECS reports a paused task as stopped.
    WrongWitness,
    /// A survivor finds nothing in the write log beyond its own position.
    LogUnread,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub tasks: Vec<Task>,
    pub store: Shared,
    pub groups: Vec<Group>,
    /// Every generation ever formed, even if its record was later deleted.
    pub history: Vec<ClusterIdentity>,
    /// The addresses of dead tasks that DNS still lists.
    pub ghosts: BTreeSet<u8>,
    /// The number of faults that may still be injected.
    pub budget: u8,
    pub ticks: u8,
    pub names: u8,
    pub tokens: u8,
    /// Whether a client has created a collection.
    pub used: bool,
    /// The invariant that an action violated, if any.
    pub broken: Option<&'static str>,
    pub sabotage: Sabotage,
    /// Whether tasks decide in index order within a tick.
    pub ordered: bool,
    /// Whether the only peer may shut down cleanly.
    pub ends: bool,
    /// Whether ECS answers a new task.
    pub has_ecs: bool,
    /// Whether clients keep writing, and members ship the write log. The version of their data is their commit index.
    pub has_log: bool,
    /// Whether a survivor that rejoins stays a learner. Otherwise it is a voter at once.
    pub holds_learners: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Task {
    pub name: u8,
    pub address: u8,
    /// The number of ticks for which the task has been paused; `None` if it is running.
    pub paused: Option<u8>,
    pub listed: bool,
    /// Whether the task can reach the store.
    pub store: bool,
    /// Whether the task is partitioned from all other tasks. It can still reach the store and DNS.
    pub cut: bool,
    /// Whether DNS omits the task until that fault is healed.
    pub unlisted: bool,
    pub dns: DnsMode,
    /// Whether ECS tells this task which tasks are gone; `None` in a world without ECS.
    pub hears_ecs: Option<bool>,
    pub disk: Disk,
    /// The Raft cluster that the peer on this disk belongs to.
    pub group: Option<usize>,
    /// The Raft cluster that it has rejoined without a vote. Qdrant does not respond until a leader has recorded its
    /// collections (v1.19.0, `handle_existing_collections`).
    pub learner_in: Option<usize>,
    /// The voters that its Qdrant lists while it applies no Raft entries. A leader ignores them: one that lags has
    /// given a new peer no data yet, which the model cannot tell from data that is needed.
    pub outdated_voters: Option<BTreeSet<PeerId>>,
    pub up: bool,
    pub leads: bool,
    pub memory: MembershipState,
    pub state: NodeState,
    pub generation: Option<GenerationId>,
    pub probe_commit: bool,
    pub read_log_after: Option<LogPosition>,
    pub hides_quarantine: bool,
    pub quorum_lost: bool,
    pub recovery: RecoveryStatus,
    /// Qdrant's commit index. `reported_commit` is its value in the task's node report.
    pub commit: u64,
    pub reported_commit: Option<u64>,
    pub heartbeat: u64,
    pub lease: u64,
    /// Ticks since the task's last iteration.
    pub since: u8,
    pub has_decided: bool,
    pub intent: Option<Intent>,
    /// Iterations since the task was last disrupted, capped at [`STEADY`].
    pub steady: u8,
    pub alarms: LastAlarms,
    /// Whether the load balancer sends traffic to the task.
    pub ready: bool,
}

/// The alarms of the last iteration. They are derived from the rest of the state, so equality and hashing ignore them.
#[derive(Clone, Debug, Default)]
pub struct LastAlarms(pub Vec<Alarm>);

impl PartialEq for LastAlarms {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for LastAlarms {}

impl Hash for LastAlarms {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DnsMode {
    Fresh,
    Frozen(BTreeSet<u8>),
    Fails,
}

/// An action that has been decided but not yet executed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Intent {
    pub action: Action,
    /// The highest generation in any peer's cluster identity at the time of the decision.
    pub proven: Option<GenerationId>,
    /// Whether the first write of a two-write action is done.
    pub half: bool,
}

/// One Raft cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Group {
    pub voters: BTreeMap<PeerId, u8>,
    pub cluster_identity: Option<ClusterIdentity>,
    pub data: bool,
    pub leader: Option<PeerId>,
    /// The group's commit index.
    pub commit: u64,
    /// The restore state in the group's cluster metadata.
    pub restore: Restore,
}

/// The progress of a restore into a Raft cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Restore {
    /// The cluster was bootstrapped empty and needs no restore.
    Nothing,
    /// A restore is required for this generation but has not started.
    Due(GenerationId),
    /// Some collections have been restored.
    Begun(GenerationId),
    /// The restore is recorded as finished.
    Finished(GenerationId),
}

/// The store's files and its pending writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Shared {
    pub identity: Option<StoreIdentity>,
    pub claims: BTreeMap<u64, Claim>,
    pub leases: BTreeMap<u64, u64>,
    pub outcomes: BTreeMap<u64, ClaimOutcome>,
    pub members: BTreeMap<TaskId, HeartbeatRecord>,
    /// Whether any backups exist.
    pub backups: bool,
    /// The newest version of the data in the write log of each generation.
    pub log: BTreeMap<GenerationId, u64>,
    /// The clean-shutdown records, by generation number.
    pub ends: BTreeMap<u64, CleanShutdown>,
    /// Unacknowledged writes that will be applied later, each with the name of its writer.
    pub late: Vec<(u8, Write)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Write {
    Claim(u64, Claim),
    Outcome(u64, ClaimOutcome),
    End(CleanShutdown),
}

impl World {
    pub fn new(tasks: u8, budget: u8, sabotage: Sabotage) -> Self {
        let mut world = Self {
            tasks: Vec::new(),
            store: Shared::default(),
            groups: Vec::new(),
            history: Vec::new(),
            ghosts: BTreeSet::new(),
            budget,
            ticks: 0,
            names: 0,
            tokens: 0,
            used: false,
            broken: None,
            sabotage,
            ordered: false,
            ends: false,
            has_ecs: false,
            has_log: false,
            holds_learners: false,
        };
        for _ in 0..tasks {
            let task = world.launch(None);
            world.tasks.push(task);
        }
        world
    }

    /// Creates an empty task, at a new address or at a dead task's.
    pub fn launch(&mut self, address: Option<u8>) -> Task {
        self.names += 1;
        Task {
            name: self.names,
            address: address.unwrap_or(self.names),
            paused: None,
            listed: false,
            store: true,
            cut: false,
            unlisted: false,
            dns: DnsMode::Fresh,
            hears_ecs: self.has_ecs.then_some(true),
            disk: Disk::EMPTY,
            group: None,
            learner_in: None,
            up: false,
            leads: false,
            memory: MembershipState::default(),
            state: NodeState::Empty,
            generation: None,
            probe_commit: false,
            read_log_after: None,
            hides_quarantine: false,
            outdated_voters: None,
            quorum_lost: false,
            recovery: RecoveryStatus::default(),
            commit: 0,
            reported_commit: None,
            heartbeat: 0,
            lease: 0,
            since: 0,
            has_decided: false,
            intent: None,
            steady: 0,
            alarms: LastAlarms::default(),
            ready: false,
        }
    }

    pub fn settings(&self, task: &Task) -> Settings {
        let loss = match self.sabotage {
            Sabotage::Impatient => 1,
            _ => LOSS_TIMEOUT,
        };
        Settings {
            task: task.id(),
            address: ip(task.address),
            service: SERVICE.to_owned(),
            stack: None,
            take_over_foreign_store: false,
            initial_cluster_size: self.tasks.len(),
            heartbeat_interval: TICK,
            max_iteration_gap: TICK * 3 / 2,
            // Suspending Qdrant is not modeled, so no pause is long enough to trigger it.
            suspect_removal_after_freeze: Duration::MAX,
            claim_timeout: TICK * u32::from(CLAIM_TIMEOUT),
            generation_loss_timeout: TICK * u32::from(loss),
            dead_timeout: TICK * DEAD_TIMEOUT,
            dns_settle_time: TICK * 2,
            auto_quorum_recovery: true,
            auto_restore: true,
        }
    }

    /// A cluster that has just lost all but its last `survivors` tasks; the last survivor is one Raft entry ahead. A
    /// lost task is paused if its bit in `asleep` is set; otherwise the task and its disk are gone.
    pub fn half_lost(
        tasks: u8,
        survivors: u8,
        asleep: u64,
        budget: u8,
        sabotage: Sabotage,
    ) -> Self {
        let mut world = Self::new(tasks, 0, Sabotage::None);
        world = world.converged().expect("empty tasks become a cluster");
        world.take(Step::Use);
        world.ticks = 0;
        let lost = usize::from(tasks - survivors);
        let last = world.tasks.len() - 1;
        if survivors > 1
            && let Some(group) = world.served()
        {
            world.groups[group].commit += 1;
            let commit = world.groups[group].commit;
            for i in (0..lost).chain([last]) {
                world.tasks[i].commit = commit;
            }
        }
        for i in 0..lost {
            match asleep >> i & 1 == 1 {
                // The task has been paused for so long that ECS has removed it from DNS.
                true => {
                    world.tasks[i].paused = Some(0);
                    world.tasks[i].unlisted = true;
                    world.tasks[i].listed = false;
                }
                false => world.tasks[i] = world.launch(None),
            }
        }
        world.elect();
        world.sabotage = sabotage;
        world.budget = budget;
        world
    }

    /// A cluster that has just lost all its tasks, leaving backups. Empty tasks have replaced them, except that a task
    /// whose bit in `asleep` is set is only paused.
    pub fn gone(tasks: u8, asleep: u64, budget: u8, sabotage: Sabotage) -> Self {
        let mut world = Self::half_lost(tasks, 0, asleep, budget, sabotage);
        world.store.backups = true;
        world
    }

    /// A single-node cluster with data, plus `newcomers` empty tasks that have just started.
    pub fn sole(newcomers: u8, budget: u8, sabotage: Sabotage) -> Self {
        let mut world = Self::new(1, 0, Sabotage::None);
        world = world.converged().expect("an empty task becomes a cluster");
        world.take(Step::Use);
        world.elect();
        for _ in 0..newcomers {
            let task = world.launch(None);
            world.tasks.push(task);
        }
        world.sabotage = sabotage;
        world.budget = budget;
        world.ends = true;
        world
    }

    /// A cluster whose last `away` tasks were cut off while the others went on. Those are gone, except that one whose bit
    /// in `asleep` is set is only paused, and the cut has healed.
    pub fn left_behind(
        tasks: u8,
        away: u8,
        asleep: u64,
        is_removed: bool,
        sabotage: Sabotage,
    ) -> Self {
        let mut world = Self::new(tasks, 0, Sabotage::None)
            .converged()
            .expect("empty tasks become a cluster");
        world.take(Step::Use);
        (world.has_log, world.sabotage) = (true, sabotage);
        let stay = usize::from(tasks - away);
        for i in stay..world.tasks.len() {
            if is_removed {
                world.hit(i, Fault::Removed);
            }
            world.hit(i, Fault::Cut);
        }
        world.elect();
        world.write_points();
        world.elect();
        for i in 0..stay {
            world.ship(i);
            match asleep >> i & 1 == 1 {
                true => [Fault::Unlisted, Fault::Pause]
                    .into_iter()
                    .for_each(|it| world.hit(i, it)),
                false => world.hit(i, Fault::Crash { reuse: false }),
            }
        }
        world.tasks.iter_mut().for_each(|task| task.cut = false);
        world
    }

    /// Whether the write log has a newer version of the data than this task.
    pub fn is_behind_store(&self, task: &Task) -> bool {
        let Some(label) = &task.disk.label else {
            return false;
        };
        let claim = label.recovery_claim.as_ref();
        let version = claim.map_or(task.commit, |it| it.commit_index_before_reset);
        self.store.log.iter().any(
            |(generation, logged)| match *generation == label.generation {
                true => *logged > version,
                false => {
                    generation.number > label.generation.number
                        && self.store.claims.contains_key(&generation.number)
                }
            },
        )
    }

    /// Lets ECS answer from now on.
    pub fn with_ecs(mut self) -> Self {
        self.has_ecs = true;
        self.tasks
            .iter_mut()
            .for_each(|task| task.hears_ecs = Some(true));
        for record in self.store.members.values_mut() {
            let has_it = |group: &&Group| {
                record
                    .peer_id
                    .is_some_and(|it| group.voters.contains_key(&it))
            };
            record.voters = self
                .groups
                .iter()
                .filter(has_it)
                .flat_map(|it| it.voters.keys().copied())
                .collect();
        }
        self
    }

    /// The addresses that a fresh DNS lookup returns.
    pub fn registry(&self) -> BTreeSet<u8> {
        self.tasks
            .iter()
            .filter(|task| task.listed)
            .map(|task| task.address)
            .chain(self.ghosts.iter().copied())
            .collect()
    }

    pub fn token(&mut self, kind: char) -> String {
        self.tokens += 1;
        format!("{kind}{}", self.tokens)
    }

    pub fn identity(store_id: StoreId) -> StoreIdentity {
        StoreIdentity {
            format: FORMAT,
            store_id,
            service: SERVICE.to_owned(),
            deployment_stack: None,
        }
    }

    /// The running voters of a group that can reach each other.
    pub fn connected(&self, group: usize) -> Vec<usize> {
        (0..self.tasks.len())
            .filter(|i| self.is_voter(*i, group) && !self.tasks[*i].cut)
            .collect()
    }

    fn is_voter(&self, i: usize, group: usize) -> bool {
        let task = &self.tasks[i];
        task.runs()
            && task.group == Some(group)
            && task
                .disk
                .peer_id
                .is_some_and(|id| self.groups[group].voters.contains_key(&id))
    }

    /// Whether the peer on this task's disk is a voter of the group, running or not.
    pub fn is_voter_of(&self, i: usize, group: usize) -> bool {
        let peer = self.tasks[i].disk.peer_id;
        self.tasks[i].group == Some(group)
            && peer.is_some_and(|id| self.groups[group].voters.contains_key(&id))
    }

    /// The voters and the learners of a group.
    pub fn peers(&self, group: usize) -> BTreeSet<PeerId> {
        let learners = self.tasks.iter().filter(|it| it.is_learner());
        let learners = learners.filter(|it| it.group == Some(group));
        let voters = self.groups[group].voters.keys().copied();
        voters
            .chain(learners.filter_map(|it| it.disk.peer_id))
            .collect()
    }

    /// Makes a learner a voter, if its group can commit that.
    pub fn promote(&mut self, i: usize) {
        let task = &self.tasks[i];
        let may_vote = task.is_learner() && task.runs() && !task.cut && !self.holds_learners;
        if let (true, Some(group), Some(peer)) = (may_vote, task.group, task.disk.peer_id)
            && self.quorum(group)
        {
            self.groups[group].voters.insert(peer, task.address);
            self.tasks[i].learner_in = None;
        }
    }

    /// Whether a write through this task's Qdrant would commit.
    pub fn commits(&self, i: usize) -> bool {
        let Some(group) = self.tasks[i].group else {
            return false;
        };
        if !self.is_voter(i, group) {
            return false;
        }
        let together = match self.tasks[i].cut {
            true => 1,
            false => self.connected(group).len(),
        };
        together * 2 > self.groups[group].voters.len()
    }

    /// Whether any task can commit a write in this group.
    pub fn quorum(&self, group: usize) -> bool {
        (0..self.tasks.len()).any(|i| self.tasks[i].group == Some(group) && self.commits(i))
    }

    /// Elects a leader in every group with a quorum. An isolated leader still considers itself the leader
    /// (conformance.rs).
    pub fn elect(&mut self) {
        for group in 0..self.groups.len() {
            let electors: Vec<usize> = (0..self.tasks.len())
                .filter(|i| self.tasks[*i].group == Some(group) && self.commits(*i))
                .collect();
            let Some(first) = electors.first() else {
                continue;
            };
            let leader = electors
                .iter()
                .copied()
                .find(|i| self.tasks[*i].disk.peer_id == self.groups[group].leader)
                .unwrap_or(*first);
            self.groups[group].leader = self.tasks[leader].disk.peer_id;
            let (data, cluster_identity) = (
                self.groups[group].data,
                self.groups[group].cluster_identity.is_some(),
            );
            let commit = self.groups[group].commit;
            for i in electors {
                // An outdated survivor gives way with its Qdrant running, and catches up if a task that counts as lost
                // resumes. The others need time to notice that, as they do for the task that has resumed.
                if self.tasks[i].commit < commit && self.is_behind_store(&self.tasks[i]) {
                    self.tasks[i].reset_steady();
                }
                self.tasks[i].commit = commit;
                self.tasks[i].leads = i == leader;
                self.tasks[i].disk.has_collections |= data && cluster_identity;
            }
        }
        for task in &mut self.tasks {
            task.leads &= task.up;
        }
    }
}

impl Task {
    pub fn id(&self) -> TaskId {
        TaskId(format!("task-{}", self.name))
    }

    pub fn awake(&self) -> bool {
        self.paused.is_none()
    }

    pub fn is_learner(&self) -> bool {
        self.learner_in.is_some() && self.learner_in == self.group
    }

    /// Whether the task's Qdrant is running and not paused.
    pub fn runs(&self) -> bool {
        self.up && self.awake()
    }

    /// Whether this task can discover `other` through DNS and connect to it.
    pub fn reaches(&self, other: &Task) -> bool {
        !self.cut && !other.cut && other.listed && self.dns == DnsMode::Fresh
    }

    pub fn uri(&self) -> String {
        format!("http://{}:6335", ip(self.address))
    }

    pub fn reset_steady(&mut self) {
        self.steady = 0;
    }
}

pub fn ip(address: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, address))
}

pub fn host(address: IpAddr) -> u8 {
    match address {
        IpAddr::V4(v4) => v4.octets()[3],
        IpAddr::V6(_) => panic!("the model has no such address"),
    }
}
