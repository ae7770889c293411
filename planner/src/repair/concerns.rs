//! The controller's alarms: unavailable shards and stuck repairs.
//!
//! The reason why a repair is waiting keeps changing (refused, attempted, backing off), so an alarm tracks the affected
//! shard, peer or other subject instead. The repair plan shows the reasons.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;

use crate::alarms::AlarmName;
use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef};
use crate::repair::action::RepairAction;
use crate::repair::cluster_view::ClusterView;
use crate::repair::liveness::{DeathWitness, Liveness};
use crate::repair::memory::ControllerMemory;
use crate::repair::plan::RepairPlan;
use crate::repair::refusal::Refusal;
use crate::repair::room::Resource;
use crate::repair::settings::ControllerSettings;
use crate::repair::shortage::{Blocked, Shortage};
use crate::repair::waiting::Waiting;

/// The number of consecutive failures of an action that raises an alarm. With backoff, they take about ten minutes.
const FAILURES_FOR_ALARM: u32 = 6;

/// The subject of a stuck or failing repair.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConcernSubject {
    /// The replicas of a shard.
    #[display("shard {_0}")]
    Shard(ShardRef),
    /// A peer that is not serving but cannot be removed.
    #[display("peer {_0}")]
    Peer(PeerId),
    /// A collection that cannot be read or changed.
    #[display("collection {_0}")]
    Collection(CollectionName),
    /// The list of collections.
    #[display("the collection list")]
    Collections,
    /// A task that must be drained for a deployment or a scale-in.
    #[display("task draining")]
    Deployment,
    /// New tasks that are waiting to become ready.
    #[display("the readiness of new tasks")]
    Readiness,
    /// The permissions that the controller grants to tasks.
    #[display("task admission")]
    Orders,
    /// A shard transfer.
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
pub enum Concern {
    /// The controller cannot read the cluster state, so it does nothing.
    #[display(
        "the controller cannot read the cluster state, so repairs and task admission have stopped: run `entrypoint plan` for the reason"
    )]
    ClusterUnreadable,
    /// The shard is recorded as lost; only a restore brings its data back.
    #[display("all replicas of shard {_0} are lost: restore or delete its collection")]
    Lost(ShardRef),
    /// No live peer has an Active replica of the shard.
    #[display(
        "shard {_0} has no Active replica on a reachable peer: check the tasks that held its replicas"
    )]
    Unavailable(ShardRef),
    /// A new task has the address of a dead peer that held a shard's last replica, and so cannot join.
    #[display(
        "dead peer {_0} held the only replica of a shard, and the new task with the same IP address cannot join until ENTRYPOINT_LOST_COPY_TIMEOUT expires: stop that task so that ECS starts one with another address"
    )]
    Occupied(PeerId),
    /// Replicas fit on none of the tasks that could take them.
    #[display("{_0}: deploy tasks with a larger disk or more memory, or delete data")]
    NoRoom(Shortage),
    /// The repair of this subject has been blocked for too long.
    #[display("the controller is making no progress on {_0}: run `entrypoint plan` for the reason")]
    Stuck(ConcernSubject),
    /// The controller's requests to Qdrant for this subject keep failing.
    #[display("controller actions for {_0} keep failing: search the leader's log for heal.failed")]
    Fails(ConcernSubject),
}

/// The current problems and how long each has lasted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Concerns {
    all: BTreeMap<Concern, ConcernTimer>,
    /// Shortages are kept apart, because their amounts change with every write.
    shortages: BTreeMap<(Blocked, Resource), (Shortage, ConcernTimer)>,
    ready: BTreeSet<PeerId>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ConcernTimer {
    age: Duration,
    unseen: Duration,
}

impl Concerns {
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
        let ready = view.peers.iter().filter(|(_, peer)| peer.details.ready);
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
                .failing(FAILURES_FOR_ALARM)
                .map(|action| Concern::Fails(purpose(action))),
        );
        now.extend(transfers(view));
        now.extend(plans.iter().flat_map(|plan| occupied(view, plan)));
        // The timers of stuck repairs stop while the controller is paused, or while the repairs are queued behind a
        // transfer that is not known to be stalled. A transfer's own timer only stops while the controller is paused.
        let paused = view.paused.is_some();
        let mut transfers = view.transfers();
        let busy = transfers.any(|(_, transfer)| transfer.stalled < settings.grace_period);
        let clock_stopped = |concern: &Concern| match concern {
            Concern::Stuck(ConcernSubject::Transfer { .. }) => paused,
            Concern::Stuck(_) => paused || busy,
            _ => false,
        };
        for (concern, timer) in &mut self.all {
            if !clock_stopped(concern) {
                timer.age = timer.age.saturating_add(step);
            }
            timer.unseen = timer.unseen.saturating_add(step);
        }
        for concern in now {
            if let Concern::Lost(shard) = &concern {
                self.all.remove(&Concern::Unavailable(shard.clone()));
            }
            self.all.entry(concern).or_default().unseen = Duration::ZERO;
        }
        // Keep tracking a problem that disappears briefly: the plan omits it while an action is attempted or a reply is
        // late.
        self.all
            .retain(|_, timer| timer.unseen < settings.sight_timeout);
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
        let waiting = plans.iter().flat_map(|plan| &plan.waiting_on);
        let mut seen = BTreeSet::new();
        for now in waiting.filter_map(shortage) {
            let key = (now.blocked, now.resource);
            if !seen.insert(key) {
                continue;
            }
            let new = || (now.clone(), ConcernTimer::default());
            let (reported, timer) = self.shortages.entry(key).or_insert_with(new);
            // Each new message is logged, so ignore small changes.
            if reported.missing.abs_diff(now.missing) > reported.missing / 4 {
                reported.clone_from(now);
            }
            timer.age = timer.age.saturating_add(timer.unseen);
            timer.unseen = Duration::ZERO;
        }
        self.shortages
            .retain(|_, (_, timer)| timer.unseen < settings.sight_timeout);
    }

    /// Records an iteration in which the cluster state could not be read, `step` after the previous one. Problems
    /// observed earlier remain.
    pub fn blind(&mut self, step: Duration) {
        let timer = self.all.entry(Concern::ClusterUnreadable).or_default();
        timer.age = timer.age.saturating_add(step);
        timer.unseen = Duration::ZERO;
    }

    /// The problems that have lasted long enough to raise an alarm.
    pub fn alarms(&self, settings: &ControllerSettings) -> Vec<Concern> {
        let is_due = |(concern, timer): &(&Concern, &ConcernTimer)| match concern {
            Concern::Lost(_) | Concern::Fails(_) => true,
            Concern::NoRoom(_) => timer.age >= settings.dead_timeout,
            Concern::Unavailable(_) | Concern::ClusterUnreadable | Concern::Occupied(_) => {
                timer.age >= settings.grace_period
            }
            // Qdrant reports progress for only one transfer method, so give transfers a much longer timeout.
            Concern::Stuck(ConcernSubject::Transfer { .. }) => {
                timer.age >= settings.lost_copy_timeout.saturating_mul(4)
            }
            // Use twice `lost_copy_timeout`, by which time any legitimate wait has ended.
            Concern::Stuck(_) => timer.age >= settings.lost_copy_timeout.saturating_mul(2),
        };
        let shortages = self.shortages.values();
        let shortages: Vec<_> = shortages
            .map(|(shortage, timer)| (Concern::NoRoom(shortage.clone()), timer))
            .collect();
        let shortages = shortages.iter().map(|(concern, timer)| (concern, *timer));
        let all = self.all.iter().chain(shortages).filter(is_due);
        all.map(|(concern, _)| concern.clone()).collect()
    }
}

fn concerns(plan: &RepairPlan) -> impl Iterator<Item = Concern> {
    let report = &plan.report;
    let lost = report.broken.iter().cloned().map(Concern::Lost);
    let unavailable = report
        .unavailable
        .iter()
        .filter(|s| !report.broken.contains(s));
    let unavailable = unavailable.cloned().map(Concern::Unavailable);
    let stuck = plan.waiting_on.iter().filter_map(subject);
    lost.chain(unavailable).chain(stuck.map(Concern::Stuck))
}

fn shortage(waiting: &Waiting) -> Option<&Shortage> {
    match waiting {
        Waiting::NoRoom(shortage)
        | Waiting::Refused {
            why: Refusal::DoesNotFit(_, shortage),
            ..
        } => Some(shortage),
        _ => None,
    }
}

/// Treats every transfer in progress as potentially stuck, whether or not a repair is waiting for it.
fn transfers(view: &ClusterView) -> impl Iterator<Item = Concern> {
    view.transfers().map(|(name, transfer)| {
        Concern::Stuck(ConcernSubject::Transfer {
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
fn occupied(view: &ClusterView, plan: &RepairPlan) -> impl Iterator<Item = Concern> {
    let taken = |peer: PeerId| match view.liveness(peer) {
        Some(Liveness::Dead { witnesses, .. }) => witnesses.contains(&DeathWitness::AddressTaken),
        _ => false,
    };
    plan.waiting_on
        .iter()
        .filter_map(move |waiting| match waiting {
            Waiting::LastCopies { peer, .. } if taken(*peer) => Some(Concern::Occupied(*peer)),
            _ => None,
        })
}

fn is_of_deployments(concern: &Concern) -> bool {
    let Concern::Stuck(subject) = concern else {
        return false;
    };
    matches!(
        subject,
        ConcernSubject::Deployment | ConcernSubject::Readiness
    )
}

/// The shard, peer or other subject whose repair is blocked; `None` if the wait is bounded, intentional or
/// reported as a shortage.
fn subject(waiting: &Waiting) -> Option<ConcernSubject> {
    match waiting {
        Waiting::Unseen { action, .. }
        | Waiting::Refused { action, .. }
        | Waiting::Resting { action, .. } => Some(purpose(action)),
        Waiting::Unread(Some(name), _) => Some(ConcernSubject::Collection(name.clone())),
        Waiting::Unread(None, _) => Some(ConcernSubject::Collections),
        Waiting::Peer { peer, .. } | Waiting::Unlisted { peer, .. } => {
            Some(ConcernSubject::Peer(*peer))
        }
        Waiting::NoSource(shard) | Waiting::NoPlace(shard) | Waiting::SizeUnknown(shard) => {
            Some(ConcernSubject::Shard(shard.clone()))
        }
        Waiting::Recovering { shard, .. } => Some(ConcernSubject::Shard(shard.clone())),
        Waiting::OrdersUnread(_) => Some(ConcernSubject::Orders),
        Waiting::ReadyWaits { .. } => Some(ConcernSubject::Readiness),
        Waiting::Successor | Waiting::Blocked { .. } | Waiting::Surplus { .. } => {
            Some(ConcernSubject::Deployment)
        }
        Waiting::Closed(_)
        | Waiting::NoRoom(_)
        | Waiting::Transfer { .. }
        | Waiting::CollectionBusy(_)
        | Waiting::ZoneUnknown(_)
        | Waiting::LastCopies { .. }
        | Waiting::Replacement { .. }
        | Waiting::BalanceLater { .. }
        | Waiting::Unsettled(_)
        | Waiting::Backup
        | Waiting::DisasterRecovery
        | Waiting::ExtraReplicas { .. }
        | Waiting::Granted(_)
        | Waiting::Goes(_) => None,
    }
}

fn purpose(action: &RepairAction) -> ConcernSubject {
    match action {
        RepairAction::AbortTransfer { shard, .. }
        | RepairAction::RestartTransfer { shard, .. }
        | RepairAction::DropReplica { shard, .. }
        | RepairAction::Replicate { shard, .. }
        | RepairAction::MoveReplica { shard, .. } => ConcernSubject::Shard(shard.clone()),
        RepairAction::RecordLoss { peer, .. }
        | RepairAction::RemovePeer { peer }
        | RepairAction::RemoveLostPeer { peer }
        | RepairAction::ForgetUnlisted { peer }
        | RepairAction::RemoveLearner { peer }
        | RepairAction::RemoveStoppingPeer { peer } => ConcernSubject::Peer(*peer),
        // The permission is refused in every iteration while the task waits for its turn.
        RepairAction::Grant(_) => ConcernSubject::Readiness,
        RepairAction::Withdraw(_) => ConcernSubject::Orders,
        RepairAction::Drain(_)
        | RepairAction::LetEcsStop(_)
        | RepairAction::CallBack(_)
        | RepairAction::EndDrain(_) => ConcernSubject::Deployment,
        RepairAction::RaiseFactor { collection, .. } => {
            ConcernSubject::Collection(collection.clone())
        }
    }
}

impl Concern {
    /// The alarm that this problem raises.
    pub fn name(&self) -> AlarmName {
        match self {
            Self::ClusterUnreadable => AlarmName::RepairBlind,
            Self::Lost(_) => AlarmName::ShardLost,
            Self::Unavailable(_) => AlarmName::ShardUnavailable,
            Self::Occupied(_) => AlarmName::AddressOccupied,
            Self::Stuck(_) | Self::NoRoom(_) => AlarmName::RepairStuck,
            Self::Fails(_) => AlarmName::RepairFails,
        }
    }
}
