//! The model's transitions: which steps are possible, and their effects.

use planner::decision::{Action, Alarm};
use planner::membership::memory::ElapsedTime;
use planner::observation::{Disk, Probe};
use planner::records::{CleanShutdown, FORMAT, HeartbeatRecord, NodeState, Stage};

use crate::model::world::{
    DnsMode, Intent, LOSS_TIMEOUT, LastAlarms, Restore, STEADY, Sabotage, TICK, Task, World, Write,
    ip,
};

/// The outcome of a write to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum How {
    /// The write is applied and acknowledged.
    Answered,
    /// The write is applied, but the acknowledgment is lost.
    Unanswered,
    /// The write is not acknowledged, and is applied at some later time.
    Late,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fault {
    /// The task and its disk are lost. An empty task replaces it, at the same address if `reuse` is set.
    Crash {
        reuse: bool,
    },
    /// The entrypoint restarts on the same disk.
    Restart,
    /// The task's Qdrant exits.
    ChildDies,
    /// The task is paused, including its Qdrant.
    Pause,
    StoreOut,
    Cut,
    DnsFrozen,
    DnsFails,
    /// ECS gives the task no answers, or outdated ones.
    EcsSilent,
    /// DNS stops listing the task.
    Unlisted,
    /// The task's peer is removed from Raft while it is alive.
    Removed,
    /// The only peer shuts down cleanly with a final backup. With `back` it restarts on its disk; otherwise an empty
    /// task replaces it. With `late` the clean-shutdown record is applied at some later time.
    CleanShutdown {
        back: bool,
        late: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// A task observes and decides.
    Round(usize),
    /// A task executes its decision.
    Act(usize, How),
    /// A delayed write is applied.
    Land(usize),
    /// Time advances, after every running task has had one iteration.
    Tick,
    /// A client creates a collection. Happens at most once and does not use the fault budget.
    Use,
    /// A client writes, which uses the fault budget.
    Write,
    /// The leader advances the restore: the first step starts it, and the second finishes it.
    Restore(usize),
    Hit(usize, Fault),
    /// All files in the store are deleted.
    EmptyStore,
    /// One of a task's persistent faults ends.
    Heal(usize, LastingFault),
}

/// A fault that lasts until a `Step::Heal` ends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LastingFault {
    Asleep,
    NoStore,
    CutOff,
    BadDns,
    NotListed,
    NoEcs,
}

pub const LASTING_FAULTS: [LastingFault; 6] = [
    LastingFault::Asleep,
    LastingFault::NoStore,
    LastingFault::CutOff,
    LastingFault::BadDns,
    LastingFault::NotListed,
    LastingFault::NoEcs,
];

const FAULTS: [Fault; 11] = [
    Fault::Crash { reuse: false },
    Fault::Crash { reuse: true },
    Fault::Restart,
    Fault::ChildDies,
    Fault::Pause,
    Fault::StoreOut,
    Fault::Cut,
    Fault::DnsFrozen,
    Fault::DnsFails,
    Fault::Unlisted,
    Fault::EcsSilent,
];

impl World {
    pub fn steps(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        let faults = self.budget > 0;
        for (i, task) in self.tasks.iter().enumerate() {
            if task.awake() {
                match &task.intent {
                    Some(intent) => {
                        steps.push(Step::Act(i, How::Answered));
                        if faults && writes(&intent.action) && task.store {
                            steps.push(Step::Act(i, How::Unanswered));
                            steps.push(Step::Act(i, How::Late));
                        }
                    }
                    None if !task.has_decided && self.its_turn(i) => steps.push(Step::Round(i)),
                    None => {}
                }
            }
            let active_faults = LASTING_FAULTS
                .iter()
                .filter(|lasting_fault| task.has_fault(**lasting_fault));
            steps.extend(active_faults.map(|lasting_fault| Step::Heal(i, *lasting_fault)));
            if faults {
                let hits = FAULTS.iter().filter(|fault| self.possible(i, **fault));
                steps.extend(hits.map(|fault| Step::Hit(i, *fault)));
            }
        }
        steps.extend((0..self.store.late.len()).map(Step::Land));
        if faults && self.store.identity.is_some() {
            steps.push(Step::EmptyStore);
        }
        if faults && self.has_log && self.is_used() {
            steps.push(Step::Write);
        }
        if !self.used && self.is_used() {
            steps.push(Step::Use);
        }
        steps.extend(
            (0..self.tasks.len())
                .filter(|i| self.may_restore(*i))
                .map(Step::Restore),
        );
        let all_decided = self
            .tasks
            .iter()
            .all(|task| !task.awake() || (task.has_decided && task.intent.is_none()));
        if all_decided {
            steps.push(Step::Tick);
        }
        steps
    }

    /// In an ordered world, tasks decide in index order within a tick. Their actions still interleave freely.
    fn its_turn(&self, i: usize) -> bool {
        !self.ordered
            || self
                .tasks
                .iter()
                .take(i)
                .all(|t| t.has_decided || !t.awake())
    }

    pub fn possible(&self, i: usize, fault: Fault) -> bool {
        let task = &self.tasks[i];
        match fault {
            Fault::Crash { reuse } => !reuse || task.listed,
            Fault::Restart => task.awake(),
            Fault::ChildDies => task.runs(),
            Fault::Pause => task.awake(),
            Fault::StoreOut => task.store,
            Fault::Cut => !task.cut,
            Fault::EcsSilent => task.hears_ecs == Some(true),
            Fault::Unlisted => !task.unlisted,
            Fault::DnsFrozen | Fault::DnsFails => task.dns == DnsMode::Fresh,
            // A paused new task could join before the restarted peer has formed the next generation, and would then be
            // fenced. The model omits that case.
            Fault::CleanShutdown { back: true, .. } if self.tasks.len() > 1 => false,
            Fault::CleanShutdown { .. } => self.ends && self.may_shut_down_cleanly(i),
            Fault::Removed => {
                let voters = task.group.map_or(0, |g| self.groups[g].voters.len());
                task.disk.label.is_some() && voters > 1 && self.commits(i)
            }
        }
    }

    pub fn take(&mut self, step: Step) {
        match step {
            Step::Round(i) => self.round(i),
            Step::Act(i, how) => {
                if how != How::Answered {
                    self.budget -= 1;
                }
                self.act(i, how);
            }
            Step::Land(k) => {
                let (_, write) = self.store.late.remove(k);
                self.land(write, true);
            }
            Step::Tick => self.tick(),
            Step::Use => {
                self.used = true;
                self.write_points();
            }
            Step::Write => {
                self.budget -= 1;
                self.write_points();
            }
            Step::Restore(i) => self.restore(i),
            Step::Hit(i, fault) => {
                self.budget -= 1;
                self.hit(i, fault);
            }
            Step::EmptyStore => {
                self.budget -= 1;
                let late = std::mem::take(&mut self.store.late);
                self.store = crate::model::world::Shared {
                    late,
                    ..Default::default()
                };
            }
            Step::Heal(i, lasting_fault) => self.heal(i, lasting_fault),
        }
        self.elect();
    }

    pub fn write_points(&mut self) {
        if let Some(group) = self.served() {
            self.groups[group].data = true;
            self.groups[group].commit += 1;
        }
    }

    pub fn ship(&mut self, i: usize) {
        let task = &self.tasks[i];
        let is_member = task.state == NodeState::Member && task.runs() && task.disk.has_collections;
        let is_restored = task.group.is_some_and(|it| self.is_complete(it));
        if let Some(label) = &task.disk.label
            && self.has_log
            && is_member
            && is_restored
            && task.store
            && label.recovery_claim.is_none()
            && label.pending_rejoin.is_none()
        {
            let logged = self.store.log.entry(label.generation.clone()).or_default();
            *logged = task.commit.max(*logged);
        }
    }

    /// Observes and decides, using the real planner.
    fn round(&mut self, i: usize) {
        self.heartbeat(i);
        self.ship(i);
        let is_behind_store = self.is_behind_store(&self.tasks[i]);
        let seen = self.observe(i);
        let settings = self.settings(&self.tasks[i]);
        let sabotage = self.sabotage;
        let task = &mut self.tasks[i];
        let total = TICK * u32::from(task.since);
        // A task that had no iteration in a tick counts as paused for that tick.
        let passed = ElapsedTime {
            total,
            longest_freeze: total,
        };
        task.since = 0;
        let mut decision = planner::decide(&settings, &mut task.memory, passed, &seen);
        if sabotage == Sabotage::NoFence
            && matches!(
                decision.reason,
                planner::decision::Reason::GenerationSuperseded(_)
            )
        {
            decision.action = Action::Wait;
        }
        if sabotage == Sabotage::StartsAgain
            && matches!(
                decision.reason,
                planner::decision::Reason::GenerationSuperseded(_)
            )
            && !task.up
        {
            decision.action = Action::StartBootstrap;
        }
        if is_behind_store && matches!(decision.action, Action::ClaimQuorumRecovery { .. }) {
            self.broken = Some("a survivor claimed although the store has newer data");
        }
        // Without a log the answer is always the same, and the question would only multiply the states.
        task.read_log_after = decision.read_log_after.clone().filter(|_| self.has_log);
        task.hides_quarantine = decision.hides_quarantine;
        task.has_decided = true;
        task.steady = (task.steady + 1).min(STEADY);
        task.state = match decision.reported_state {
            NodeState::Stuck if sabotage == Sabotage::NeverStuck => NodeState::Member,
            state => state,
        };
        task.generation.clone_from(&decision.generation);
        task.probe_commit = decision.make_probe_write;
        task.quorum_lost = decision.quorum_lost;
        task.recovery = decision.recovery_status.clone();
        task.reported_commit = decision.commit_index;
        task.ready = decision.ready.is_ok();
        // The catch-all alarm would hide the lack of progress that the search is meant to find.
        decision
            .alarms
            .retain(|alarm| !matches!(alarm, Alarm::NotAMember { .. }));
        task.alarms = LastAlarms(decision.alarms);
        let proven = seen
            .probes
            .values()
            .filter_map(|probe| match probe {
                Probe::Reported {
                    cluster_identity: Some(formed),
                    ..
                } => Some(&formed.generation),
                _ => None,
            })
            .max_by_key(|id| id.number)
            .cloned();
        task.intent = (decision.action != Action::Wait).then_some(Intent {
            action: decision.action,
            proven,
            half: false,
        });
        if decision.renew_claim_lease && self.may_write(i) {
            let task = &mut self.tasks[i];
            task.lease = (task.lease + 1) % 4;
            if let Some((claim, _)) = task
                .disk
                .label
                .as_ref()
                .and_then(|s| s.claimed_generation())
            {
                self.store.leases.insert(claim.number, task.lease);
            }
        }
    }

    /// Whether the store is reachable and the task has no unacknowledged write.
    pub fn may_write(&self, i: usize) -> bool {
        let task = &self.tasks[i];
        task.store && self.store.late.iter().all(|(name, _)| *name != task.name)
    }

    fn heartbeat(&mut self, i: usize) {
        // Without ECS nothing reads them, and they would only multiply the states.
        let group = self.tasks[i].group.filter(|_| self.has_ecs);
        let voters = group
            .into_iter()
            .flat_map(|it| self.groups[it].voters.keys().copied())
            .collect();
        let task = &mut self.tasks[i];
        // A heartbeat is only compared with its previous value, so a counter modulo 4 is enough.
        task.heartbeat = (task.heartbeat + 1) % 4;
        let member = HeartbeatRecord {
            format: FORMAT,
            counter: task.heartbeat,
            state: task.state,
            address: ip(task.address),
            generation: task.generation.clone(),
            has_quarantined_data: task.disk.has_quarantined_data && !task.hides_quarantine,
            peer_id: task.disk.peer_id,
            voters,
            applied_index: None,
            zone: None,
            revision: None,
        };
        let id = task.id();
        if self.may_write(i) {
            self.store.members.insert(id, member);
        }
    }

    fn tick(&mut self) {
        self.ticks += 1;
        self.ghosts.clear();
        (0..self.tasks.len()).for_each(|i| self.promote(i));
        for task in &mut self.tasks {
            task.has_decided = false;
            task.listed = !task.unlisted;
            task.since = (task.since + 1).min(LOSS_TIMEOUT * 2);
            if let Some(ticks) = &mut task.paused {
                *ticks = (*ticks + 1).min(LOSS_TIMEOUT * 2);
            }
        }
    }

    pub fn hit(&mut self, i: usize, fault: Fault) {
        let registry = self.registry();
        // A paused task was observed before the pause, so it stays detectable.
        if fault != Fault::Pause {
            self.tasks[i].reset_steady();
        }
        match fault {
            Fault::Crash { reuse } => {
                let address = reuse.then_some(self.tasks[i].address);
                if self.tasks[i].listed {
                    self.ghosts.insert(self.tasks[i].address);
                }
                self.tasks[i] = self.launch(address);
            }
            Fault::Restart => {
                let new = self.launch(None);
                let task = &mut self.tasks[i];
                *task = Task {
                    name: task.name,
                    address: task.address,
                    listed: task.listed,
                    store: task.store,
                    cut: task.cut,
                    unlisted: task.unlisted,
                    dns: task.dns.clone(),
                    group: task.group,
                    learner_in: task.learner_in,
                    heartbeat: task.heartbeat,
                    commit: task.commit,
                    state: initial_state(&task.disk),
                    generation: task.disk.label.as_ref().map(|s| s.generation.clone()),
                    disk: task.disk.clone(),
                    has_decided: task.has_decided,
                    ..new
                };
            }
            Fault::ChildDies => self.tasks[i].stop(),
            Fault::Pause => self.tasks[i].paused = Some(0),
            Fault::StoreOut => self.tasks[i].store = false,
            Fault::Cut => self.tasks[i].cut = true,
            Fault::EcsSilent => self.tasks[i].hears_ecs = Some(false),
            Fault::Unlisted => {
                self.tasks[i].unlisted = true;
                self.tasks[i].listed = false;
            }
            Fault::DnsFrozen => self.tasks[i].dns = DnsMode::Frozen(registry),
            Fault::DnsFails => self.tasks[i].dns = DnsMode::Fails,
            Fault::CleanShutdown { back, late } => self.final_backup(i, back, late),
            Fault::Removed => {
                let task = &self.tasks[i];
                if let (Some(group), Some(id)) = (task.group, task.disk.peer_id) {
                    self.groups[group].voters.remove(&id);
                }
            }
        }
    }

    /// Whether the task is the only voter of a serving, uncontested generation, as `may_record_clean_shutdown` requires.
    fn may_shut_down_cleanly(&self, i: usize) -> bool {
        let task = &self.tasks[i];
        let (Some(group), Some(label)) = (task.group, &task.disk.label) else {
            return false;
        };
        let undisputed = label.recovery_claim.is_none()
            && label.pending_rejoin.is_none()
            && label.stopped_for_recovery_claim.is_none();
        let store = self.store_view(task);
        let first = store.known().is_some_and(|store| {
            store.open_claim().is_none()
                && store
                    .current_cluster_identity()
                    .map(|formed| &formed.generation)
                    == Some(&label.generation)
        });
        let alone = self.groups[group].voters.len() == 1 && self.commits(i);
        let serves = task.runs()
            && task.is_member()
            && self.is_complete(group)
            && !label.has_unfinished_restore;
        undisputed && first && alone && serves && task.disk.has_collections && self.may_write(i)
    }

    fn final_backup(&mut self, i: usize, back: bool, late: bool) {
        let sabotage = self.sabotage;
        let task = &mut self.tasks[i];
        let id = task.id();
        let (Some(label), Some(sole_peer)) = (&mut task.disk.label, task.disk.peer_id) else {
            return;
        };
        let end = CleanShutdown {
            format: FORMAT,
            generation: label.generation.clone(),
            final_backup: "20260228T190001Z".parse().expect("it is a name"),
            sole_peer,
            task: id.clone(),
        };
        label.final_backup = (sabotage != Sabotage::Undead).then_some(end.final_backup);
        task.stop();
        task.intent = None;
        self.store.backups = true;
        match late {
            // The writer has exited, so the pending write belongs to no task.
            true => self.store.late.push((0, Write::End(end))),
            false => self.land(Write::End(end), false),
        }
        self.store.members.remove(&id);
        self.hit(
            i,
            match back {
                true => Fault::Restart,
                false => Fault::Crash { reuse: false },
            },
        );
    }

    fn heal(&mut self, i: usize, lasting_fault: LastingFault) {
        let task = &mut self.tasks[i];
        match lasting_fault {
            LastingFault::Asleep => {
                task.paused = None;
                task.has_decided = false;
            }
            LastingFault::NoStore => task.store = true,
            LastingFault::CutOff => task.cut = false,
            LastingFault::NoEcs => task.hears_ecs = Some(true),
            LastingFault::BadDns => task.dns = DnsMode::Fresh,
            LastingFault::NotListed => task.unlisted = false,
        }
        task.reset_steady();
    }

    /// Whether clients can use the cluster.
    fn is_used(&self) -> bool {
        self.served().is_some_and(|group| self.is_complete(group))
    }

    /// Whether the group has no unfinished restore.
    pub fn is_complete(&self, group: usize) -> bool {
        matches!(
            self.groups[group].restore,
            Restore::Nothing | Restore::Finished(_)
        )
    }

    /// Whether the task can advance a restore: it is the leader, it can commit, and its disk records a pending restore.
    pub fn may_restore(&self, i: usize) -> bool {
        let task = &self.tasks[i];
        let marked = task
            .disk
            .label
            .as_ref()
            .is_some_and(|label| label.has_unfinished_restore);
        task.group.is_some_and(|group| {
            marked
                && task.is_member()
                && task.leads
                && self.commits(i)
                && self.groups[group].cluster_identity.is_some()
                && !self.is_complete(group)
        })
    }

    fn restore(&mut self, i: usize) {
        let task = &self.tasks[i];
        let (Some(group), Some(label)) = (task.group, &task.disk.label) else {
            return;
        };
        let generation = label.generation.clone();
        let group = &mut self.groups[group];
        group.restore = match group.restore {
            Restore::Due(_) => Restore::Begun(generation),
            _ => Restore::Finished(generation),
        };
        group.data = true;
        group.commit += 1;
    }

    /// A group that accepts writes and has published its cluster identity.
    pub fn served(&self) -> Option<usize> {
        (0..self.groups.len())
            .find(|g| self.groups[*g].cluster_identity.is_some() && self.quorum(*g))
    }
}

/// The state that a task reports before its first decision.
fn initial_state(disk: &Disk) -> NodeState {
    if *disk == Disk::EMPTY {
        NodeState::Empty
    } else {
        NodeState::HoldsData
    }
}

fn writes(action: &Action) -> bool {
    matches!(
        action,
        Action::ClaimBootstrap { .. }
            | Action::ClaimQuorumRecovery { .. }
            | Action::RetryClaimWrite
            | Action::AbandonClaim { .. }
            | Action::RecordGenerationFormed
            | Action::RecreateStoreRecords(_)
    )
}

impl Task {
    pub fn has_fault(&self, lasting_fault: LastingFault) -> bool {
        match lasting_fault {
            LastingFault::Asleep => !self.awake(),
            LastingFault::NoStore => !self.store,
            LastingFault::CutOff => self.cut,
            LastingFault::NoEcs => self.hears_ecs == Some(false),
            LastingFault::BadDns => self.dns != DnsMode::Fresh,
            LastingFault::NotListed => self.unlisted,
        }
    }

    pub fn stop(&mut self) {
        self.up = false;
        self.leads = false;
    }

    /// Whether the task belongs to a formed generation.
    pub fn is_member(&self) -> bool {
        self.disk
            .label
            .as_ref()
            .is_some_and(|label| label.membership_stage == Stage::Member)
    }
}
