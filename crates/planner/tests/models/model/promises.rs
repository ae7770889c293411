//! The model's safety invariants, and its liveness property: every state converges once the faults stop.

use anyhow::{anyhow, bail};
use planner::decision::Alarm;
use planner::records::ClaimOutcome;

use crate::model::steps::{How, LASTING_FAULTS, Step};
use crate::model::world::{STEADY, Task, World};

/// The number of fault-free ticks within which the world must converge.
const CONVERGENCE_TICKS: u8 = 60;

/// What a quorum recovery may wait for forever: a store that was emptied, or a Raft state that is gone. Any other
/// obstacle is a task that must eventually give way, or raise an alarm of its own.
const NEEDS_OPERATOR: [&str; 3] = [
    "the store does not belong to this cluster",
    "the store has no record of this generation",
    "the Raft state on this disk was reset in order to rejoin",
];

/// Whether the alarm tells an operator what is blocking the cluster, rather than just reporting progress.
fn names(alarm: &Alarm) -> bool {
    match alarm {
        Alarm::QuorumRecovery { .. } | Alarm::ClusterLost { .. } | Alarm::NotAMember { .. } => {
            false
        }
        Alarm::QuorumLost { next: why, .. } | Alarm::RejoinAwaitsLeader { why, .. } => {
            NEEDS_OPERATOR.iter().any(|it| why.ends_with(it))
        }
        _ => true,
    }
}

impl World {
    /// Checks all safety invariants in this state.
    pub fn is_sound(&self) -> anyhow::Result<()> {
        if let Some(what) = self.broken {
            bail!(what);
        }
        if self.two_serve() {
            bail!("two generations serve");
        }
        for (i, task) in self.tasks.iter().enumerate() {
            let label = task
                .disk
                .label
                .as_ref()
                .filter(|s| s.recovery_claim.is_none());
            let ended = label.is_some_and(|label| {
                let end = self.store.ends.get(&label.generation.number);
                end.is_some_and(|end| {
                    end.generation == label.generation && Some(end.sole_peer) == task.disk.peer_id
                })
            });
            if ended && task.runs() && task.is_member() && self.commits(i) {
                bail!("a peer keeps running in a generation after its final backup");
            }
        }
        for task in &self.tasks {
            let Some(group) = task.group.filter(|group| !self.is_complete(*group)) else {
                continue;
            };
            if task.ready && task.runs() {
                bail!("a task serves before the restore has finished");
            }
            let told = self.groups[group].cluster_identity.as_ref();
            let label = task.disk.label.as_ref();
            let (Some(told), Some(label)) = (told, label) else {
                continue;
            };
            if label.generation == told.generation && !label.has_unfinished_restore {
                bail!("a member does not know of the restore");
            }
        }
        Ok(())
    }

    /// Whether the store was emptied, DNS lists no member, and no member can write its records again. A new task may
    /// then bootstrap a second cluster: `docs/runbook.md` documents that limit.
    pub fn is_without_trace(&self) -> bool {
        let is_hidden = |task: &Task| {
            let can_write = task.awake() && task.store;
            !task.listed && !can_write && !self.store.members.contains_key(&task.id())
        };
        let members = || self.tasks.iter().filter(|task| task.is_member());
        self.store.outcomes.is_empty() && members().next().is_some() && members().all(is_hidden)
    }

    /// Detects a split brain: two groups with published identities accept writes, and a task in the older one keeps
    /// running although the store or a probe could have shown it the newer one for several iterations.
    fn two_serve(&self) -> bool {
        let serving: Vec<(u64, usize)> = (0..self.groups.len())
            .filter(|g| self.quorum(*g))
            .filter_map(|g| {
                Some((
                    self.groups[g].cluster_identity.as_ref()?.generation.number,
                    g,
                ))
            })
            .collect();
        let undisturbed = |group: usize| {
            self.tasks.iter().enumerate().filter_map(move |(i, task)| {
                let goes_on = task.group == Some(group)
                    && self.commits(i)
                    && task.steady >= STEADY
                    && task.intent.is_none();
                goes_on.then_some(task)
            })
        };
        serving.iter().any(|(n, old)| {
            serving.iter().any(|(m, new)| {
                old != new
                    && n <= m
                    && undisturbed(*old)
                        .any(|a| undisturbed(*new).any(|b| (a.store && b.store) || a.reaches(b)))
            })
        })
    }

    /// Checks that, without further faults, all tasks end up in one serving cluster or an alarm is raised.
    pub fn converges(&self) -> anyhow::Result<()> {
        let mut world = self.clone();
        world.budget = 0;
        while !world.store.late.is_empty() {
            world.take(Step::Land(0));
        }
        for (i, task) in self.tasks.iter().enumerate() {
            for lasting_fault in LASTING_FAULTS.into_iter().filter(|a| task.has_fault(*a)) {
                world.take(Step::Heal(i, lasting_fault));
            }
        }
        let world = world.run_on()?;
        if world.has_converged() {
            return Ok(());
        }
        world
            .is_excused()
            .map_err(|why| anyhow!("{why}: {}", world.describe()))
    }

    /// Runs without faults until all tasks are members of one cluster.
    pub fn converged(self) -> anyhow::Result<World> {
        let world = self.run_on()?;
        match world.has_converged() {
            true => Ok(world),
            false => Err(anyhow!("did not converge: {}", world.describe())),
        }
    }

    /// Runs without faults until the world converges or the tick limit is reached.
    fn run_on(self) -> anyhow::Result<World> {
        self.run_without_faults(CONVERGENCE_TICKS)
    }

    /// Runs up to `ticks` ticks without faults, stopping early on convergence.
    pub fn run_without_faults(mut self, ticks: u8) -> anyhow::Result<World> {
        for _ in 0..ticks {
            for i in 0..self.tasks.len() {
                for _ in 0..2 {
                    while self.tasks[i].intent.is_some() {
                        self.take(Step::Act(i, How::Answered));
                    }
                    if !self.tasks[i].has_decided {
                        self.take(Step::Round(i));
                    }
                }
                if self.may_restore(i) {
                    self.take(Step::Restore(i));
                }
            }
            self.is_sound().map_err(|why| {
                anyhow!("{why}, without faults:{}\n  before that:", self.describe())
            })?;
            if self.has_converged() {
                break;
            }
            self.take(Step::Tick);
        }
        Ok(self)
    }

    /// Checks that a failure to converge is reported: each task outside the serving cluster raises an alarm, or at
    /// least one task does if no cluster is serving. No task may report a quorum loss while a quorum is still possible.
    fn is_excused(&self) -> anyhow::Result<()> {
        let served = self.served();
        let calls = |task: &Task| task.alarms.0.iter().any(names);
        let in_place = |task: &Task| task.group == served && task.runs() && task.is_member();
        let excused = match served {
            Some(_) => self.tasks.iter().all(|task| in_place(task) || calls(task)),
            None => self.tasks.iter().any(calls),
        };
        if !excused {
            bail!("no cluster and no alarm");
        }
        let may_claim = |alarm: &Alarm| matches!(alarm, Alarm::QuorumLost { next, .. } if next.starts_with("starting"));
        if self
            .tasks
            .iter()
            .any(|it| it.alarms.0.iter().any(may_claim))
        {
            bail!("a survivor may recover the quorum, but never does");
        }
        for (g, group) in self.groups.iter().enumerate() {
            let holders = self.tasks.iter().filter(|task| {
                task.group == Some(g)
                    && !self.waits_for_a_wiped_claim(task)
                    && task
                        .disk
                        .peer_id
                        .is_some_and(|id| group.voters.contains_key(&id))
            });
            let could = holders.count() * 2 > group.voters.len();
            let said = self.tasks.iter().any(|task| {
                task.group == Some(g)
                    && task
                        .alarms
                        .0
                        .iter()
                        .any(|a| matches!(a, Alarm::QuorumLost { .. }))
            });
            if said && could {
                bail!("a quorum was reported lost although it was attainable");
            }
        }
        Ok(())
    }

    /// Whether the task has stopped its Qdrant for a claim that an emptied store no longer has. Only an operator can
    /// release it: `docs/runbook.md` documents that.
    fn waits_for_a_wiped_claim(&self, task: &Task) -> bool {
        let label = task.disk.label.as_ref();
        let held = label.and_then(|it| it.stopped_for_recovery_claim.as_ref());
        held.is_some_and(|it| {
            !self
                .store
                .claims
                .contains_key(&it.claimed_generation.number)
        })
    }

    /// Whether all tasks are members of one serving group with no unfinished restore.
    fn has_converged(&self) -> bool {
        let Some(group) = self.served() else {
            return false;
        };
        self.tasks
            .iter()
            .all(|task| task.group == Some(group) && task.runs() && task.is_member())
            && self.is_complete(group)
    }

    /// Describes the tasks, claims and groups for a failure message.
    pub fn describe(&self) -> String {
        let mut text = String::new();
        for task in &self.tasks {
            let label = task.disk.label.as_ref();
            text += &format!(
                "\n  task {} at {}: reports {:?}, disk {}, group {:?}, up {}, collections {}, quarantined {}, steady {}, silence {:?} ({:?}), no commit {:?}, alarms {:?}",
                task.name,
                task.address,
                task.state,
                label.map_or_else(
                    || "empty".to_owned(),
                    |s| format!("{:?} of {}", s.membership_stage, s.generation)
                ),
                task.group,
                task.up,
                task.disk.has_collections,
                task.disk.has_quarantined_data,
                task.steady,
                task.memory.total_loss_timer.unreachable_for(),
                task.memory.total_loss_timer.reset_reason(),
                task.memory.without_commit_for,
                task.alarms.0,
            );
        }
        for (number, claim) in &self.store.claims {
            let outcome = match self.store.outcomes.get(number) {
                None => "open".to_owned(),
                Some(ClaimOutcome::GenerationFormed(formed)) => {
                    format!("formed {}", formed.generation)
                }
                Some(ClaimOutcome::Abandoned { .. }) => "abandoned".to_owned(),
            };
            text += &format!("\n  claim {number} ({}): {outcome}", claim.token);
        }
        for (g, group) in self.groups.iter().enumerate() {
            text += &format!(
                "\n  group {g}: voters {:?}, published {}, serves {}",
                group.voters.values().collect::<Vec<_>>(),
                group
                    .cluster_identity
                    .as_ref()
                    .map_or_else(|| "nothing".to_owned(), |p| p.generation.to_string()),
                self.quorum(g),
            );
        }
        text
    }
}
