//! The controller's alarms: unavailable shards and stuck repairs.
//!
//! The reason why a repair is waiting keeps changing (refused, attempted, backing off), so an alarm tracks the affected
//! shard, peer or other subject instead. The repair plan shows the reasons.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;

use crate::alarms::AlarmName;
use crate::cluster::liveness::{DeathEvidence, Liveness};
use crate::cluster::view::ClusterView;
use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef};
use crate::repair::action::RepairAction;
use crate::repair::memory::ControllerMemory;
use crate::repair::peer_capacity::Resource;
use crate::repair::plan::RepairPlan;
use crate::repair::refusal::Refusal;
use crate::repair::settings::ControllerSettings;
use crate::repair::shortage::{CapacityShortage, WorkAwaitingCapacity};
use crate::repair::wait_reason::WaitReason;

/// The number of consecutive failures of an action that raises an alarm. With backoff, they take about ten minutes.
const FAILURES_FOR_ALARM: u32 = 6;

/// The subject of a stuck or failing repair.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlarmSubject {
    /// The replicas of a shard.
    #[display("shard {_0}")]
    Shard(ShardRef),
    /// A peer that is not serving but cannot be removed.
    #[display("peer {_0}")]
    Peer(PeerId),
    /// A collection that cannot be read or changed.
    #[display("collection {_0}")]
    Collection(CollectionName),
    #[display("the collection list")]
    CollectionList,
    /// A task that must be drained for a deployment or a scale-in.
    #[display("node draining")]
    TaskToDrain,
    #[display("the readiness of new nodes")]
    TasksAwaitingReadiness,
    /// The permissions that the controller grants to tasks.
    #[display("node admission")]
    AdmissionAndDrain,
    #[display("the transfer of {shard} from peer {from} to {to}")]
    Transfer {
        /// The shard being transferred.
        shard: ShardRef,
        /// The source peer.
        from: PeerId,
        /// The target peer.
        to: PeerId,
    },
}

/// A problem that needs an operator. Equal values produce equal messages, so each is reported once.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord)]
pub enum RepairAlarm {
    /// The controller cannot read the cluster state, so it does nothing.
    #[display(
        "the leader cannot read the cluster state, so repairs and node admission have stopped: run `entrypoint plan` for the reason"
    )]
    ClusterUnreadable,
    /// The shard is recorded as lost; only a restore brings its data back.
    #[display("all replicas of shard {_0} are lost")]
    ShardLost(ShardRef),
    /// No live peer has an Active replica of the shard.
    #[display(
        "shard {_0} has no Active replica on a reachable node: check the tasks that held its replicas"
    )]
    ShardUnavailable(ShardRef),
    /// A new task has the address of a dead peer that held a shard's last replica, and so cannot join.
    #[display(
        "dead peer {_0} held the only replica of a shard, and the new task with the same IP address cannot join until ENTRYPOINT_LOST_COPY_TIMEOUT expires: stop that task so that ECS starts one with another address"
    )]
    NewTaskHasDeadPeerAddress(PeerId),
    /// Replicas fit on none of the tasks that could take them.
    #[display("{_0}: deploy tasks with a larger disk or more memory, or delete data")]
    NoCapacity(CapacityShortage),
    /// The repair of this subject has been blocked for too long.
    #[display("the leader is making no progress on {_0}: run `entrypoint plan` for the reason")]
    BlockedTooLong(AlarmSubject),
    /// The controller's requests to Qdrant for this subject keep failing.
    #[display(
        "the leader's actions for {_0} keep failing: search the leader's log for heal.failed"
    )]
    RequestsKeepFailing(AlarmSubject),
}

/// The current problems and how long each has lasted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairAlarmTracker {
    all: BTreeMap<RepairAlarm, ConcernTimer>,
    /// Shortages are kept apart, because their amounts change with every write.
    shortages: BTreeMap<(WorkAwaitingCapacity, Resource), (CapacityShortage, ConcernTimer)>,
    ready: BTreeSet<PeerId>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ConcernTimer {
    age: Duration,
    unseen: Duration,
}

impl RepairAlarmTracker {
    /// Records one iteration, `step` after the previous one. `plans` holds the repair plan and, when the controller
    /// only grants permissions, the permission plan too.
    pub fn observe(
        &mut self,
        settings: &ControllerSettings,
        step: Duration,
        view: &ClusterView,
        memory: &ControllerMemory,
        plans: &[&RepairPlan],
    ) {
        let ready = view
            .peers
            .iter()
            .filter(|(_, peer)| peer.details.is_admitted_to_serve);
        let ready: BTreeSet<PeerId> = ready.map(|(peer, _)| *peer).collect();
        if !ready.is_subset(&self.ready) {
            // A deployment is making progress as long as new tasks become ready.
            self.all.retain(|concern, _| !is_of_deployments(concern));
        }
        self.ready = ready;
        let mut now = BTreeSet::new();
        for plan in plans {
            now.extend(concerns(plan));
        }
        now.extend(
            memory
                .failing_actions(FAILURES_FOR_ALARM)
                .map(|action| RepairAlarm::RequestsKeepFailing(purpose(action))),
        );
        now.extend(transfers(view));
        now.extend(plans.iter().flat_map(|plan| occupied(view, plan)));
        // The timers of stuck repairs stop while the controller is paused, or while the repairs are queued behind a
        // transfer that is not known to be stalled, or behind a backup. A transfer's own timer only stops while the
        // controller is paused.
        let paused = view.paused.is_some();
        let mut transfers = view.transfers();
        let busy = transfers
            .any(|(_, transfer)| transfer.stalled_for < settings.unresponsive_grace_period);
        let mut waits = plans.iter().flat_map(|plan| &plan.wait_reasons);
        let busy = busy || waits.any(|why| matches!(why, WaitReason::SourceBackingUp { .. }));
        let clock_stopped = |concern: &RepairAlarm| match concern {
            RepairAlarm::BlockedTooLong(AlarmSubject::Transfer { .. }) => paused,
            RepairAlarm::BlockedTooLong(_) => paused || busy,
            _ => false,
        };
        for (concern, timer) in &mut self.all {
            if !clock_stopped(concern) {
                timer.age = timer.age.saturating_add(step);
            }
            timer.unseen = timer.unseen.saturating_add(step);
        }
        for concern in now {
            if let RepairAlarm::ShardLost(shard) = &concern {
                self.all
                    .remove(&RepairAlarm::ShardUnavailable(shard.clone()));
            }
            self.all.entry(concern).or_default().unseen = Duration::ZERO;
        }
        // Keep tracking a problem that disappears briefly: the plan omits it while an action is attempted or a reply is
        // late.
        self.all
            .retain(|_, timer| timer.unseen < settings.unseen_task_timeout);
        self.observe_shortages(settings, step, plans);
    }

    fn observe_shortages(
        &mut self,
        settings: &ControllerSettings,
        step: Duration,
        plans: &[&RepairPlan],
    ) {
        for (_, timer) in self.shortages.values_mut() {
            timer.unseen = timer.unseen.saturating_add(step);
        }
        let waiting = plans.iter().flat_map(|plan| &plan.wait_reasons);
        let mut seen = BTreeSet::new();
        for now in waiting.filter_map(shortage) {
            let key = (now.blocked_work, now.resource);
            if !seen.insert(key) {
                continue;
            }
            let new = || (now.clone(), ConcernTimer::default());
            let (reported, timer) = self.shortages.entry(key).or_insert_with(new);
            // Each new message is logged, so ignore small changes.
            if reported.missing_bytes.abs_diff(now.missing_bytes) > reported.missing_bytes / 4 {
                reported.clone_from(now);
            }
            timer.age = timer.age.saturating_add(timer.unseen);
            timer.unseen = Duration::ZERO;
        }
        self.shortages
            .retain(|_, (_, timer)| timer.unseen < settings.unseen_task_timeout);
    }

    /// Records an iteration in which the cluster state could not be read, `step` after the previous one. Problems
    /// observed earlier remain.
    pub fn observe_unreadable_cluster(&mut self, step: Duration) {
        let timer = self.all.entry(RepairAlarm::ClusterUnreadable).or_default();
        timer.age = timer.age.saturating_add(step);
        timer.unseen = Duration::ZERO;
    }

    /// The problems that have lasted long enough to raise an alarm.
    pub fn alarms(&self, settings: &ControllerSettings) -> Vec<RepairAlarm> {
        let is_due = |(concern, timer): &(&RepairAlarm, &ConcernTimer)| match concern {
            RepairAlarm::ShardLost(_) | RepairAlarm::RequestsKeepFailing(_) => true,
            RepairAlarm::NoCapacity(_) => timer.age >= settings.dead_timeout,
            RepairAlarm::ShardUnavailable(_)
            | RepairAlarm::ClusterUnreadable
            | RepairAlarm::NewTaskHasDeadPeerAddress(_) => {
                timer.age >= settings.unresponsive_grace_period
            }
            // Qdrant reports progress for only one transfer method, so give transfers a much longer timeout.
            RepairAlarm::BlockedTooLong(AlarmSubject::Transfer { .. }) => {
                timer.age >= settings.lost_replica_timeout.saturating_mul(4)
            }
            // A hung peer is not replaced before its grace period, however short `lost_copy_timeout` is.
            RepairAlarm::BlockedTooLong(AlarmSubject::Peer(_)) => {
                let wait = (settings.lost_replica_timeout).max(settings.unresponsive_grace_period);
                timer.age >= wait.saturating_mul(2)
            }
            // Use twice `lost_copy_timeout`, by which time any legitimate wait has ended.
            RepairAlarm::BlockedTooLong(_) => {
                timer.age >= settings.lost_replica_timeout.saturating_mul(2)
            }
        };
        let shortages = self.shortages.values();
        let shortages: Vec<_> = shortages
            .map(|(shortage, timer)| (RepairAlarm::NoCapacity(shortage.clone()), timer))
            .collect();
        let shortages = shortages.iter().map(|(concern, timer)| (concern, *timer));
        let all = self.all.iter().chain(shortages).filter(is_due);
        all.map(|(concern, _)| concern.clone()).collect()
    }
}

fn concerns(plan: &RepairPlan) -> impl Iterator<Item = RepairAlarm> {
    let report = &plan.report;
    let lost = report
        .lost_shards
        .iter()
        .cloned()
        .map(RepairAlarm::ShardLost);
    let unavailable = report
        .unavailable_shards
        .iter()
        .filter(|s| !report.lost_shards.contains(s));
    let unavailable = unavailable.cloned().map(RepairAlarm::ShardUnavailable);
    let stuck = plan.wait_reasons.iter().filter_map(subject);
    lost.chain(unavailable)
        .chain(stuck.map(RepairAlarm::BlockedTooLong))
}

fn shortage(waiting: &WaitReason) -> Option<&CapacityShortage> {
    match waiting {
        WaitReason::NoCapacity(shortage)
        | WaitReason::PreconditionFailed {
            why: Refusal::RemainingPeersLackCapacity(_, shortage),
            ..
        } => Some(shortage),
        _ => None,
    }
}

/// Treats every transfer in progress as potentially stuck, whether or not a repair is waiting for it.
fn transfers(view: &ClusterView) -> impl Iterator<Item = RepairAlarm> {
    view.transfers().map(|(name, transfer)| {
        RepairAlarm::BlockedTooLong(AlarmSubject::Transfer {
            shard: ShardRef {
                collection: name.clone(),
                shard: transfer.shard,
            },
            from: transfer.from,
            to: transfer.to,
        })
    })
}

/// Finds dead peers that hold a shard's last replica and whose address a new task has taken. Qdrant rejects a new peer
/// at the address of an existing peer that still has replicas.
fn occupied(view: &ClusterView, plan: &RepairPlan) -> impl Iterator<Item = RepairAlarm> {
    let taken = |peer: PeerId| match view.liveness(peer) {
        Some(Liveness::Dead { witnesses, .. }) => {
            witnesses.contains(&DeathEvidence::AddressTakenByOtherTask)
        }
        _ => false,
    };
    plan.wait_reasons
        .iter()
        .filter_map(move |waiting| match waiting {
            WaitReason::DeadPeerHoldsLastReplicas { peer, .. } if taken(*peer) => {
                Some(RepairAlarm::NewTaskHasDeadPeerAddress(*peer))
            }
            _ => None,
        })
}

fn is_of_deployments(concern: &RepairAlarm) -> bool {
    let RepairAlarm::BlockedTooLong(subject) = concern else {
        return false;
    };
    matches!(
        subject,
        AlarmSubject::TaskToDrain | AlarmSubject::TasksAwaitingReadiness
    )
}

/// The shard, peer or other subject whose repair is blocked; `None` if the wait is bounded, intentional or
/// reported as a shortage.
fn subject(waiting: &WaitReason) -> Option<AlarmSubject> {
    match waiting {
        WaitReason::ActionNotVisibleYet { action, .. }
        | WaitReason::PreconditionFailed { action, .. }
        | WaitReason::BackingOff { action, .. } => Some(purpose(action)),
        WaitReason::CollectionUnreadable(Some(name), _) => {
            Some(AlarmSubject::Collection(name.clone()))
        }
        WaitReason::CollectionUnreadable(None, _) => Some(AlarmSubject::CollectionList),
        WaitReason::PeerUnresponsive { peer, .. }
        | WaitReason::ReplicasOutsideRaft { peer, .. } => Some(AlarmSubject::Peer(*peer)),
        WaitReason::NoSource(shard)
        | WaitReason::NoTarget(shard)
        | WaitReason::ShardSizeUnknown(shard) => Some(AlarmSubject::Shard(shard.clone())),
        WaitReason::ReplicaRecovering { shard, .. } => Some(AlarmSubject::Shard(shard.clone())),
        WaitReason::AdmissionAndDrainUnreadable(_) => Some(AlarmSubject::AdmissionAndDrain),
        WaitReason::ReadinessAwaitsReplication { .. } => Some(AlarmSubject::TasksAwaitingReadiness),
        WaitReason::ReplacementNotReady
        | WaitReason::BlockedDeploymentDrainDelay { .. }
        | WaitReason::SurplusTaskDrainDelay { .. } => Some(AlarmSubject::TaskToDrain),
        WaitReason::AllChangesBlocked(_)
        | WaitReason::NoCapacity(_)
        | WaitReason::TransferInProgress { .. }
        | WaitReason::CollectionBusy(_)
        | WaitReason::ZoneUnknown(_)
        | WaitReason::DeadPeerHoldsLastReplicas { .. }
        | WaitReason::RepairAwaitsReplacementTask { .. }
        | WaitReason::RebalanceAwaitsReplacementTask { .. }
        | WaitReason::MovesAwaitUnresponsivePeer(_)
        | WaitReason::BackupRunning
        | WaitReason::SourceBackingUp { .. }
        | WaitReason::DisasterRecovery
        | WaitReason::ExtraReplicasNotYetDroppable { .. }
        | WaitReason::AdmissionOutstanding(_)
        | WaitReason::SurplusTaskToStop(_) => None,
    }
}

fn purpose(action: &RepairAction) -> AlarmSubject {
    match action {
        RepairAction::AbortTransfer { shard, .. }
        | RepairAction::RestartTransferAsStream { shard, .. }
        | RepairAction::DropReplica { shard, .. }
        | RepairAction::Replicate { shard, .. }
        | RepairAction::MoveReplica { shard, .. } => AlarmSubject::Shard(shard.clone()),
        RepairAction::RecordLostShards { peer, .. }
        | RepairAction::RemoveDeadPeer { peer }
        | RepairAction::RemovePeerWithLostShards { peer }
        | RepairAction::RemoveReplicasOutsideRaft { peer }
        | RepairAction::RemoveDeadLearner { peer }
        | RepairAction::RemoveStoppingPeer { peer } => AlarmSubject::Peer(*peer),
        // The permission is refused in every iteration while the task waits for its turn.
        RepairAction::Admit(_) => AlarmSubject::TasksAwaitingReadiness,
        RepairAction::WithdrawAdmission(_) => AlarmSubject::AdmissionAndDrain,
        RepairAction::Drain(_)
        | RepairAction::LetEcsStop(_)
        | RepairAction::ReprotectDrainedTask(_)
        | RepairAction::EndDrain(_) => AlarmSubject::TaskToDrain,
        RepairAction::RaiseReplicationFactor { collection, .. } => {
            AlarmSubject::Collection(collection.clone())
        }
    }
}

impl RepairAlarm {
    /// The alarm that this problem raises.
    pub fn name(&self) -> AlarmName {
        match self {
            Self::ClusterUnreadable => AlarmName::RepairBlind,
            Self::ShardLost(_) => AlarmName::ShardLost,
            Self::ShardUnavailable(_) => AlarmName::ShardUnavailable,
            Self::NewTaskHasDeadPeerAddress(_) => AlarmName::AddressOccupied,
            Self::BlockedTooLong(_) | Self::NoCapacity(_) => AlarmName::RepairStuck,
            Self::RequestsKeepFailing(_) => AlarmName::RepairFails,
        }
    }
}
