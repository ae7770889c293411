//! Decides whether a responsive Qdrant is actually serving, and what to do if it is not (R10).
//!
//! A node with a fault reports that it is not serving, so the controller neither uses its replicas as a transfer source
//! nor counts them when dropping others. No remedy destroys data: a rebuild only asks the controller for permission
//! to quarantine it.

use core::time::Duration;

use crate::decision::{Action, Alarm, Decision, NotReady, Phase, Reason};
use crate::membership::evidence::other_members;
use crate::membership::layout::{self, LayoutAgreement};
use crate::membership::memory::{ElapsedTime, MembershipState, QdrantMustNotRun};
use crate::observation::{Observation, Qdrant, QdrantProcess};
use crate::observed::Observed;
use crate::records::{DesiredServiceState, Layout, NodeReport, NodeState, Stage};
use crate::settings::Settings;

pub use crate::decision::Fault;

/// The minimum stall timeout, regardless of the dead timeout. A busy Qdrant can take this long to apply one Raft entry.
const SHORTEST_STALL: Duration = Duration::from_secs(10);
/// The node is rebuilt (its data quarantined) after this many Raft snapshots failed to correct its replica states.
const SNAPSHOT_REQUESTS: u8 = 3;
/// The node is rebuilt if it still does not apply Raft entries after this many restarts, while other nodes do.
const STALLED_RESTARTS: u32 = 2;
/// If no other peer is healthy, the restart after a stall is delayed by this factor, because one Raft entry may just be
/// slow on all nodes.
const STALL_FACTOR_WITHOUT_PEERS: u32 = 3;
/// The restart delay doubles at most this many times.
const MOST_DOUBLINGS: u32 = 5;

/// Health details of the running Qdrant, in addition to [`Qdrant`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QdrantHealthDetails {
    /// The number of committed Raft entries that Qdrant has not applied yet.
    pub unapplied_raft_entries: u64,
    /// Whether Qdrant runs in recovery mode, in which no shard is loaded.
    pub recovery_mode: bool,
    /// Qdrant's view of the replica states, once it has been read.
    pub layout: Option<Layout>,
    /// Whether Qdrant refuses reads, because it cannot confirm that it is up to date.
    pub refuses_reads: bool,
}

/// What this task remembers about the health of its Qdrant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QdrantHealthTracker {
    /// How long Qdrant may fail to apply pending Raft entries before that is a fault. Other delays are derived from it.
    timeout: Duration,
    process: ProcessHealth,
    /// The number of restarts since Qdrant last stayed healthy for a full loss timeout.
    restarts: u32,
    /// How many of `restarts` happened because Qdrant had stopped applying Raft entries.
    stalled_restarts: u32,
    snapshot_requests: u8,
    /// How long Qdrant has been stopped, unresponsive or faulty; `None` while it is serving.
    down: Option<Duration>,
    refuses_reads: bool,
}

/// The health state that is reset whenever Qdrant restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ProcessHealth {
    fault: Option<Fault>,
    /// How long `fault` has been unchanged.
    lasted: Duration,
    applied: u64,
    stalled: Duration,
    /// The time until a detected mismatch with the majority's replica states expires, unless it is seen again.
    outvoted: Duration,
    /// The time until the next Raft snapshot may be requested.
    next_request: Duration,
    /// How long the node's replica states have differed from the leader's.
    unconfirmed: Duration,
}

/// The action that a task takes to fix a fault of its Qdrant.
enum Remedy {
    Wait,
    Restart,
    RequestRaftSnapshot,
    Rebuild,
}

impl QdrantHealthTracker {
    /// Creates the initial health state, with timeouts derived from `dead_timeout`.
    pub fn new(dead_timeout: Duration) -> Self {
        Self {
            timeout: dead_timeout.max(SHORTEST_STALL),
            ..Self::default()
        }
    }

    /// The fault that the last iteration found.
    pub fn fault(&self) -> Option<Fault> {
        self.process.fault
    }

    /// Whether Qdrant responded in the last iteration, with a running consensus thread and without a fault.
    pub fn is_serving(&self) -> bool {
        self.down.is_none()
    }

    /// Whether Qdrant is out of service for more than a short restart.
    pub fn cannot_serve(&self, observation: &Observation) -> bool {
        (self.down)
            .is_some_and(|down| down >= self.timeout || observation.crash_loop_last_exit.is_some())
    }

    /// Whether a task that has been admitted fails its readiness check because its Qdrant cannot serve. On ECS it must
    /// know that it is not stopped for that, because its disk may hold the last replica.
    pub fn fails_readiness_check(
        &self,
        observation: &Observation,
        on_ecs: bool,
        service: Option<&DesiredServiceState>,
    ) -> bool {
        let keeps_its_disk = !on_ecs || service.is_some_and(|it| it.keeps_unready_tasks);
        keeps_its_disk && (self.refuses_reads || self.cannot_serve(observation))
    }

    /// Wraps [`crate::decide`], and also takes the health of Qdrant into account.
    pub fn decide(
        &mut self,
        settings: &Settings,
        memory: &mut MembershipState,
        passed: ElapsedTime,
        observation: &Observation,
        own: &QdrantHealthDetails,
    ) -> Decision {
        let decision = self.decide_with_faults(settings, memory, passed, observation, own);
        self.refuses_reads = own.refuses_reads;
        let responds = matches!(&observation.qdrant_process, QdrantProcess::Running(Observed::Known(it)) if !it.consensus_stopped);
        self.down = match responds && self.fault().is_none() {
            true => None,
            false => Some(
                self.down
                    .map_or(Duration::ZERO, |down| down + memory.timer_step),
            ),
        };
        decision
    }

    fn decide_with_faults(
        &mut self,
        settings: &Settings,
        memory: &mut MembershipState,
        passed: ElapsedTime,
        observation: &Observation,
        own: &QdrantHealthDetails,
    ) -> Decision {
        let was_ready = (memory.has_become_ready, memory.needs_readmission);
        let mut decision = super::decide::decide(settings, memory, passed, observation);
        let member = (observation.disk.label.as_ref())
            .is_some_and(|label| label.membership_stage == Stage::Member)
            && decision.phase == Phase::Member
            && decision.reported_state == NodeState::Member;
        let QdrantProcess::Running(Observed::Known(qdrant)) = &observation.qdrant_process else {
            self.observe_no_answer(observation);
            return decision;
        };
        // A member lists Raft peers only while its Qdrant responds.
        let others: Vec<_> = other_members(settings, observation)
            .filter(|it| !it.raft_peers.is_empty())
            .collect();
        let serving = others.iter().filter(|report| report.is_serving).count();
        let peers_serve = serving * 2 >= qdrant.peers.len();
        // Qdrant reports a consensus thread that has panicked as working, so a learner would wait forever. One with
        // collections may be applying a Raft snapshot, which can take minutes.
        let is_empty_learner = decision.phase == Phase::Joining
            && decision.action == Action::Wait
            && !observation.disk.has_collections;
        if !(member || is_empty_learner && peers_serve) {
            self.observe_no_answer(observation);
            return decision;
        }
        let layout = own.layout.as_ref().filter(|_| member);
        let agreement = layout.map_or(LayoutAgreement::Unknown, |own| {
            layout::compare_with_majority(own, qdrant.is_leader, &others, qdrant.peers.len())
        });
        self.observe(settings, memory.timer_step, qdrant, own, &others, agreement);

        let first_ready = !was_ready.0 && !observation.disk.was_ready && decision.ready.is_ok();
        if first_ready && !self.may_become_ready(memory.joined_before_initial_size, own, &others) {
            (memory.has_become_ready, memory.needs_readmission) = was_ready;
            decision.ready = Err(NotReady::HealthUnconfirmed);
        }
        let Some(fault) = self.process.fault else {
            return decision;
        };
        decision.reason = Reason::QdrantNotServing(fault);
        decision.alarms.push(match peers_serve {
            true => Alarm::QdrantNotServing(fault),
            false => Alarm::QdrantCannotRunWithData(fault.to_string()),
        });
        match self.remedy(fault, qdrant.is_leader, peers_serve, agreement) {
            Remedy::Wait => {}
            Remedy::RequestRaftSnapshot => decision.action = Action::RequestRaftSnapshot,
            Remedy::Restart => {
                self.restarts += 1;
                self.stalled_restarts += u32::from(matches!(fault, Fault::RaftApplyStalled(_)));
                decision.action = Action::KillQdrant;
            }
            Remedy::Rebuild => {
                memory.must_not_run_reason =
                    Some(QdrantMustNotRun::ConsensusBroken(fault.to_string()));
                decision.action = Action::KillQdrant;
            }
        }
        decision
    }

    /// Resets the timers when Qdrant has exited, but keeps them while it is only slow to respond.
    fn observe_no_answer(&mut self, observation: &Observation) {
        if !matches!(
            observation.qdrant_process,
            QdrantProcess::Running(Observed::Unknown(_))
        ) {
            self.process = ProcessHealth::default();
        }
        if observation.disk.label.is_none() {
            (self.restarts, self.stalled_restarts, self.snapshot_requests) = (0, 0, 0);
        }
    }

    fn observe(
        &mut self,
        settings: &Settings,
        step: Duration,
        qdrant: &Qdrant,
        own: &QdrantHealthDetails,
        others: &[&NodeReport],
        agreement: LayoutAgreement,
    ) {
        let process = &mut self.process;
        let applied = qdrant
            .commit_index
            .saturating_sub(own.unapplied_raft_entries);
        let ahead = |report: &&NodeReport| report.details.commit_index > Some(qdrant.commit_index);
        // Only a leader tells a node of a commit, and a minority cannot elect one.
        let majority_runs = (others.len() + 1) * 2 > qdrant.peers.len();
        let behind = own.unapplied_raft_entries > 0 || (majority_runs && others.iter().any(ahead));
        process.stalled = match behind && applied == process.applied {
            true => process.stalled + step,
            false => Duration::ZERO,
        };
        process.applied = applied;
        process.outvoted = match agreement {
            LayoutAgreement::Agrees => Duration::ZERO,
            LayoutAgreement::Outvoted { .. } => self.timeout,
            LayoutAgreement::Unknown => process.outvoted.saturating_sub(step),
        };
        process.next_request = process.next_request.saturating_sub(step);
        process.unconfirmed = match layout::differs_from_leader(own.layout.as_ref(), others) {
            true => process.unconfirmed + step,
            false => Duration::ZERO,
        };
        let fault = if own.recovery_mode {
            Some(Fault::RecoveryMode)
        } else if process.stalled >= self.timeout {
            Some(Fault::RaftApplyStalled(applied))
        } else {
            (!process.outvoted.is_zero()).then_some(Fault::LayoutDiffers)
        };
        process.lasted = match fault == process.fault {
            true => process.lasted + step,
            false => Duration::ZERO,
        };
        process.fault = fault;
        if agreement == LayoutAgreement::Agrees {
            self.snapshot_requests = 0;
        }
        if fault.is_none() && process.lasted >= settings.generation_loss_timeout {
            (self.restarts, self.stalled_restarts) = (0, 0);
        }
    }

    /// A new node becomes ready once its replica states match the leader's. If the states change constantly, the
    /// samples may never match, so after the timeout only a fault keeps the node from becoming ready.
    fn may_become_ready(
        &self,
        early: bool,
        own: &QdrantHealthDetails,
        others: &[&NodeReport],
    ) -> bool {
        let confirmed = early || !layout::differs_from_leader(own.layout.as_ref(), others);
        self.process.fault.is_none() && (confirmed || self.process.unconfirmed >= self.timeout)
    }

    fn remedy(
        &mut self,
        fault: Fault,
        leads: bool,
        peers_serve: bool,
        agreement: LayoutAgreement,
    ) -> Remedy {
        // The delay grows with each restart, so that a slow Raft entry or a slow startup eventually has time to finish.
        let doubled = |wait: Duration| wait * (1 << self.restarts.min(MOST_DOUBLINGS));
        let restart_after = |wait| match self.process.lasted >= doubled(wait) {
            true => Remedy::Restart,
            false => Remedy::Wait,
        };
        match (fault, agreement) {
            // Recovery mode exists so that an operator can delete collections. While other nodes are serving, the
            // operator can do that through them, so this node may restart.
            (Fault::RecoveryMode, _) if peers_serve => restart_after(self.timeout / 2),
            (Fault::RecoveryMode, _) => Remedy::Wait,
            (Fault::RaftApplyStalled(_), _) if peers_serve => match restart_after(self.timeout) {
                Remedy::Restart if self.stalled_restarts >= STALLED_RESTARTS => Remedy::Rebuild,
                remedy => remedy,
            },
            (Fault::RaftApplyStalled(_), _) => {
                restart_after(self.timeout * STALL_FACTOR_WITHOUT_PEERS)
            }
            // A leader cannot load a Raft snapshot; a restart makes it a follower.
            (Fault::LayoutDiffers, LayoutAgreement::Outvoted { .. }) if leads => Remedy::Restart,
            (Fault::LayoutDiffers, LayoutAgreement::Outvoted { by_leader: true })
                if self.process.next_request.is_zero() =>
            {
                if self.snapshot_requests >= SNAPSHOT_REQUESTS {
                    return Remedy::Rebuild;
                }
                self.snapshot_requests += 1;
                self.process.next_request = self.timeout / 2;
                Remedy::RequestRaftSnapshot
            }
            (Fault::LayoutDiffers, _) => Remedy::Wait,
        }
    }
}
