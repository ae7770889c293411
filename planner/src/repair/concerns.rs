//! The alarms of the controller: shards that nobody can read, and repairs that are stuck.
//!
//! One reason for waiting follows another (refused, tried, resting), so what counts is what is
//! waited for, not why. The reasons stand in the plan.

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
use crate::repair::settings::ControllerSettings;
use crate::repair::waiting::Waiting;

/// An action that failed so often in a row fails for a reason: with the pauses between, ten minutes.
const FAILURES: u32 = 6;

/// What the controller does not come on with.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConcernSubject {
    /// The copies of a shard.
    #[display("the copies of {_0}")]
    Shard(ShardRef),
    /// A peer that neither serves nor can be removed.
    #[display("peer {_0}")]
    Peer(PeerId),
    /// A collection that cannot be read or changed.
    #[display("collection {_0}")]
    Collection(CollectionName),
    /// The list of collections.
    #[display("the list of collections")]
    Collections,
    /// A task that ECS, or its revision, wants gone.
    #[display("a task that is to go")]
    Deployment,
    /// Tasks that are to be ready for the first time.
    #[display("tasks that are to be ready")]
    Readiness,
    /// Permissions.
    #[display("permissions")]
    Orders,
    /// A transfer.
    #[display("the transfer of {shard} from peer {from} to {to}")]
    Transfer {
        /// The shard.
        shard: ShardRef,
        /// The source.
        from: PeerId,
        /// The target.
        to: PeerId,
    },
}

/// What a person must look at. Equal ones have equal texts, so that each is said once.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord)]
pub enum Concern {
    /// The controller cannot look at the cluster, so nothing at all is done.
    #[display(
        "the controller cannot look at the cluster, so nothing is repaired and nobody joins: `entrypoint plan` says why"
    )]
    Blind,
    /// The shard's loss is on record: its data comes back by a restore only.
    #[display("every copy of {_0} is lost: restore its collection, or delete it")]
    Lost(ShardRef),
    /// No living peer has an Active copy of the shard.
    #[display("no peer that answers has an Active copy of {_0}: look at the tasks that held one")]
    Dark(ShardRef),
    /// The address of a dead peer with last copies is another task's now, which cannot join for
    /// that.
    #[display(
        "peer {_0} is dead with the only copy of a shard, and the task that has its address now cannot join while that copy is waited for (ENTRYPOINT_LOST_COPY_TIMEOUT): end that task for one with another address"
    )]
    Occupied(PeerId),
    /// The controller has been waiting for this for long.
    #[display("repair of {_0} is stuck: `entrypoint plan` says why")]
    Stuck(ConcernSubject),
    /// What the controller asks of Qdrant for this fails again and again.
    #[display(
        "what the controller does about {_0} fails again and again: see its log for heal.failed"
    )]
    Fails(ConcernSubject),
}

/// What concerns the controller, and for how long.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Concerns {
    all: BTreeMap<Concern, Lasting>,
    ready: BTreeSet<PeerId>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Lasting {
    age: Duration,
    unseen: Duration,
}

impl Concerns {
    /// Takes in what one round saw and planned, `step` after the one before it. `plans` are the one
    /// that was made and, where only permissions are given, the one of these.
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
            // A deployment comes on as long as tasks become ready.
            self.all.retain(|concern, _| !is_of_deployments(concern));
        }
        self.ready = ready;
        let mut now = BTreeSet::new();
        for plan in plans {
            now.extend(concerns(plan));
        }
        now.extend(
            memory
                .failing(FAILURES)
                .map(|action| Concern::Fails(purpose(action))),
        );
        now.extend(transfers(view));
        now.extend(plans.iter().flat_map(|plan| occupied(view, plan)));
        // Somebody wants it so; or a transfer is under way that moves, or whose progress nobody says,
        // and what waits for it waits its turn. Its own age counts on.
        let held = view.paused.is_some();
        let mut transfers = view.transfers();
        let busy = transfers.any(|(_, transfer)| transfer.stalled < settings.patience);
        let stands = |concern: &Concern| match concern {
            Concern::Stuck(ConcernSubject::Transfer { .. }) => held,
            Concern::Stuck(_) => held || busy,
            _ => false,
        };
        for (concern, lasting) in &mut self.all {
            if !stands(concern) {
                lasting.age = lasting.age.saturating_add(step);
            }
            lasting.unseen = lasting.unseen.saturating_add(step);
        }
        for concern in now {
            if let Concern::Lost(shard) = &concern {
                self.all.remove(&Concern::Dark(shard.clone()));
            }
            self.all.entry(concern).or_default().unseen = Duration::ZERO;
        }
        // In the round that tries something it is not waited for, and an answer may be late once.
        self.all
            .retain(|_, lasting| lasting.unseen < settings.sight_timeout);
    }

    /// Takes in a round in which the controller could not look, `step` after the one before it.
    /// What it saw last holds.
    pub fn blind(&mut self, step: Duration) {
        let lasting = self.all.entry(Concern::Blind).or_default();
        lasting.age = lasting.age.saturating_add(step);
        lasting.unseen = Duration::ZERO;
    }

    /// Those that a person must hear of.
    pub fn alarms(&self, settings: &ControllerSettings) -> Vec<Concern> {
        let heard = |(concern, lasting): &(&Concern, &Lasting)| match concern {
            Concern::Lost(_) | Concern::Fails(_) => true,
            Concern::Dark(_) | Concern::Blind | Concern::Occupied(_) => {
                lasting.age >= settings.patience
            }
            // Nobody says how far a transfer is, but for one kind of it.
            Concern::Stuck(ConcernSubject::Transfer { .. }) => {
                lasting.age >= settings.lost_copy_timeout.saturating_mul(4)
            }
            // What is bounded by the time that a last copy is waited for has come to its end by then.
            Concern::Stuck(_) => lasting.age >= settings.lost_copy_timeout.saturating_mul(2),
        };
        let all = self.all.iter().filter(heard);
        all.map(|(concern, _)| concern.clone()).collect()
    }
}

fn concerns(plan: &RepairPlan) -> impl Iterator<Item = Concern> {
    let report = &plan.report;
    let lost = report.broken.iter().cloned().map(Concern::Lost);
    let dark = report.dark.iter().filter(|s| !report.broken.contains(s));
    let dark = dark.cloned().map(Concern::Dark);
    let stuck = plan.waiting_on.iter().filter_map(subject);
    lost.chain(dark).chain(stuck.map(Concern::Stuck))
}

/// Every transfer that is under way, whoever waits for it.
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

/// Qdrant lets nobody in at the address of a peer that has copies.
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

/// What this reason keeps the controller from; `None` when it is bounded, or somebody wants it so.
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
        Waiting::NoSource(shard) | Waiting::NoPlace(shard) => {
            Some(ConcernSubject::Shard(shard.clone()))
        }
        Waiting::Recovering { shard, .. } => Some(ConcernSubject::Shard(shard.clone())),
        Waiting::OrdersUnread(_) => Some(ConcernSubject::Orders),
        Waiting::ReadyWaits { .. } => Some(ConcernSubject::Readiness),
        Waiting::Successor | Waiting::Blocked { .. } | Waiting::Surplus { .. } => {
            Some(ConcernSubject::Deployment)
        }
        Waiting::Closed(_)
        | Waiting::Transfer { .. }
        | Waiting::Resharding(_)
        | Waiting::ZoneUnknown(_)
        | Waiting::LastCopies { .. }
        | Waiting::Replacement { .. }
        | Waiting::BalanceLater { .. }
        | Waiting::ExtraCopies { .. }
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
        // Whose turn it is not yet is refused the permission in every round.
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
    /// Its name in the list of alarms.
    pub fn name(&self) -> AlarmName {
        match self {
            Self::Blind => AlarmName::RepairBlind,
            Self::Lost(_) => AlarmName::ShardLost,
            Self::Dark(_) => AlarmName::ShardUnavailable,
            Self::Occupied(_) => AlarmName::AddressOccupied,
            Self::Stuck(_) => AlarmName::RepairStuck,
            Self::Fails(_) => AlarmName::RepairFails,
        }
    }
}
