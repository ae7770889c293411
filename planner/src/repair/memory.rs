//! What the controller remembers between two rounds: what it asked for, what failed, and how long
//! peers have been missing.
//!
//! A new controller begins with an empty one: transfers under way it sees, and a pause too short
//! after a failure costs one more try.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::ids::{PeerId, TaskId};
use crate::names::ShardRef;
use crate::records::{DrainOrder, Grant};
use crate::repair::action::RepairAction;
use crate::repair::cluster_view::{ClusterView, Peer};
use crate::repair::facts::ClusterCounts;
use crate::repair::guard::blocks;
use crate::repair::liveness::Liveness;
use crate::repair::progress::{Progress, progress};
use crate::repair::settings::ControllerSettings;
use crate::repair::shard_health::short_shard;

/// Qdrant confirms a transfer when it has applied it: one that does not show after so long has failed
/// between two looks.
const TRANSFER_SHOWS: Duration = Duration::from_secs(5);

/// Everything remembered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ControllerMemory {
    asked: Vec<Asked>,
    failures: BTreeMap<RepairAction, Failures>,
    alive: usize,
    since_loss: Duration,
    steady: Duration,
    away: Duration,
    /// For how long each transfer has been seen, by its shard, source and target.
    transfers: BTreeMap<(ShardRef, PeerId, PeerId), Duration>,
    granted: Option<Granted>,
    leaving: Option<(DrainOrder, Duration, Duration)>,
    wedged: Duration,
    surplus: Option<Duration>,
    blocked: Option<Duration>,
    kept_by_ecs: Vec<TaskId>,
}

/// The permission that is out.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Granted {
    grant: Grant,
    age: Duration,
    unseen: Duration,
}

/// An action that was asked for and has not come to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Asked {
    action: RepairAction,
    /// Since it was asked for, or its transfer was last seen.
    age: Duration,
    /// Its transfer was seen.
    seen: bool,
}

/// How often an action has failed, and how long it pauses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Failures {
    /// Failures without a success between.
    pub count: u32,
    /// What is left of the pause.
    pub left: Duration,
    idle: Duration,
}

impl ControllerMemory {
    /// Takes in one round, `step` after the one before it.
    pub fn observe(&mut self, settings: &ControllerSettings, step: Duration, view: &ClusterView) {
        let alive = view.peers.values().filter(|peer| peer.stays()).count();
        let mut stay = view.peers.values().filter(|peer| peer.stays());
        let before = std::mem::take(&mut self.transfers);
        let transfers = view.transfers().map(|(name, transfer)| {
            let shard = ShardRef {
                collection: name.clone(),
                shard: transfer.shard,
            };
            let key = (shard, transfer.from, transfer.to);
            let age = lasted(before.get(&key).copied(), step);
            (key, age)
        });
        self.transfers = transfers.collect();
        self.steady = match alive == self.alive && self.transfers.is_empty() {
            true => self.steady.saturating_add(step),
            false => Duration::ZERO,
        };
        if view
            .peers
            .values()
            .any(|peer| peer.liveness != Liveness::Alive)
        {
            self.away = self.away.saturating_add(step);
        }
        let blocked = alive == self.alive && stay.any(|peer| blocks(view, peer));
        self.blocked = blocked.then(|| lasted(self.blocked, step));
        self.since_loss = match alive < self.alive {
            true => Duration::ZERO,
            false => self.since_loss.saturating_add(step),
        };
        self.alive = alive;
        let more = view.limit().is_some_and(|limit| alive > limit);
        self.surplus = more.then(|| lasted(self.surplus, step));
        if view.limit().is_some_and(|limit| view.peers.len() <= limit) {
            self.kept_by_ecs.clear();
        }
        self.observe_orders(step, view);
        let tried = self.tried();
        for (action, failures) in &mut self.failures {
            // What is being tried is not idle, however long it takes to fail.
            if failures.left.is_zero() && !tried.contains(action) {
                failures.idle = failures.idle.saturating_add(step);
            }
            failures.left = failures.left.saturating_sub(step);
        }
        // What was not tried for so long is not needed any more, or is tried as if for the first time.
        self.failures
            .retain(|_, failures| failures.idle < settings.backoff_longest);
        for asked in std::mem::take(&mut self.asked) {
            let left = self.follow(settings, step, view, asked);
            self.asked.extend(left);
        }
    }

    /// What is under way: a transfer, and a task that is being emptied or waits for its end.
    fn tried(&self) -> Vec<RepairAction> {
        let asked = self.asked.iter().map(|asked| asked.action.clone());
        let leaving = self.leaving.as_ref().map(|(leaving, ..)| {
            RepairAction::Drain(DrainOrder {
                released: false,
                ..leaving.clone()
            })
        });
        asked.chain(leaving).collect()
    }

    fn observe_orders(&mut self, step: Duration, view: &ClusterView) {
        let service = &view.service;
        self.granted = service.orders.grant.as_ref().map(|grant| {
            let before = self.granted.take().filter(|before| before.grant == *grant);
            let there =
                service.outside.contains_key(&grant.task) || view.peer_of(&grant.task).is_some();
            let lasted = |count: fn(&Granted) -> Duration| {
                let count = before.as_ref().map(count);
                count.map_or(Duration::ZERO, |count| count.saturating_add(step))
            };
            Granted {
                age: lasted(|before| before.age),
                unseen: if there {
                    Duration::ZERO
                } else {
                    lasted(|before| before.unseen)
                },
                grant: grant.clone(),
            }
        });
        self.leaving = service.orders.leaving.as_ref().map(|leaving| {
            let before = self.leaving.take().filter(|(before, ..)| before == leaving);
            let there = service.outside.contains_key(&leaving.task)
                || view.peers.contains_key(&leaving.peer);
            let (age, unseen) = before.map_or_else(Default::default, |(_, age, unseen)| {
                (age.saturating_add(step), unseen.saturating_add(step))
            });
            (
                leaving.clone(),
                age,
                if there { Duration::ZERO } else { unseen },
            )
        });
        let busy = !self.asked.is_empty() || !self.transfers.is_empty();
        let waits = |peer: &Peer| peer.stays() && !peer.details.ready;
        let asked = service.complete && view.peers.values().any(waits);
        self.wedged = match asked && !busy && short_shard(view, &ClusterCounts::of(view)).is_some()
        {
            true => self.wedged.saturating_add(step),
            false => Duration::ZERO,
        };
    }

    fn follow(
        &mut self,
        settings: &ControllerSettings,
        step: Duration,
        view: &ClusterView,
        mut asked: Asked,
    ) -> Option<Asked> {
        asked.age = asked.age.saturating_add(step);
        let late = asked.age >= settings.appear_timeout;
        let stalled = asked.age >= settings.stall_timeout;
        let missed = asked.action.transfer().is_some() && asked.age >= TRANSFER_SHOWS;
        match progress(view, &asked.action) {
            Progress::Done => {
                self.failures.remove(&asked.action);
                None
            }
            Progress::Running => {
                asked.seen = true;
                asked.age = Duration::ZERO;
                Some(asked)
            }
            // With an end of it gone it will never be seen, and nothing need wait for it.
            Progress::Unseen
                if asked.seen || late || missed || end_is_gone(view, &asked.action) =>
            {
                self.fail(settings, &asked.action);
                None
            }
            // Whether it failed cannot be told, so in the end it is neither counted nor waited for.
            Progress::Unknown if late && (!asked.seen || stalled) => None,
            Progress::Unseen | Progress::Unknown => Some(asked),
        }
    }

    /// This action was asked for, and Qdrant has not refused. It is followed to its end, beside others;
    /// aborting a transfer of ours is its failure.
    pub fn begin(&mut self, settings: &ControllerSettings, action: RepairAction) {
        if let (RepairAction::Withdraw(grant), Some(granted)) = (&action, &self.granted)
            && granted.age >= settings.grant_timeout
        {
            // It was not used: somebody else may have a turn first.
            self.fail(settings, &RepairAction::Grant(grant.clone()));
        }
        if let RepairAction::EndDrain(leaving) = &action {
            if leaving.released && self.leaving().0 >= settings.release_timeout {
                self.kept_by_ecs.retain(|task| *task != leaving.task);
                self.kept_by_ecs.push(leaving.task.clone());
            }
            let again = DrainOrder {
                released: false,
                ..leaving.clone()
            };
            self.fail(settings, &RepairAction::Drain(again));
        }
        let mut ended = self.asked.iter();
        if let Some(ended) = ended.position(|asked| aborts(&action, &asked.action)) {
            let ended = self.asked.swap_remove(ended);
            self.fail(settings, &ended.action);
        }
        self.asked.push(Asked {
            action,
            age: Duration::ZERO,
            seen: false,
        });
    }

    /// This action was refused, or its end is not known: it pauses, twice as long each time.
    pub fn fail(&mut self, settings: &ControllerSettings, action: &RepairAction) {
        let failures = self.failures.entry(action.clone()).or_default();
        let doublings = failures.count.min(16);
        failures.count = failures.count.saturating_add(1);
        failures.idle = Duration::ZERO;
        failures.left = settings
            .backoff_first
            .saturating_mul(1 << doublings)
            .min(settings.backoff_longest);
    }

    /// The actions that failed so often in a row, or more often.
    pub(crate) fn failing(&self, often: u32) -> impl Iterator<Item = &RepairAction> {
        let all = self.failures.iter();
        all.filter(move |(_, failures)| failures.count >= often)
            .map(|(action, _)| action)
    }

    /// What was asked for and cannot be seen in the view yet. Until then nothing else is begun.
    pub fn unseen(&self) -> Option<(&RepairAction, Duration)> {
        let unseen = self.asked.iter().find(|asked| !asked.seen)?;
        Some((&unseen.action, unseen.age))
    }

    /// Whether anything that was asked for has not come to its end.
    pub fn is_busy(&self) -> bool {
        !self.asked.is_empty()
    }

    /// Whether that is a transfer.
    pub fn has_transfer(&self) -> bool {
        let mut asked = self.asked.iter();
        asked.any(|asked| asked.action.transfer().is_some())
    }

    /// The transfers of ours that were under way when they were last seen, and cannot be seen in this round.
    pub fn hidden(&self) -> impl Iterator<Item = (&RepairAction, Duration)> {
        let asked = self.asked.iter();
        let hidden = asked.filter(|asked| asked.seen && !asked.age.is_zero());
        hidden.map(|asked| (&asked.action, asked.age))
    }

    /// Whether this peer takes part in a transfer that has been under way for so long that copies which
    /// wait for the peer go elsewhere: for as long as they would wait for a replacement task.
    pub(crate) fn is_slow(&self, settings: &ControllerSettings, peer: PeerId) -> bool {
        let mut transfers = self.transfers.iter();
        transfers.any(|((_, from, to), age)| {
            (*from == peer || *to == peer) && *age >= settings.replacement_wait
        })
    }

    /// Why this action pauses; `None` when it does not.
    pub fn resting(&self, action: &RepairAction) -> Option<Failures> {
        let failures = self.failures.get(action)?;
        (!failures.left.is_zero()).then_some(*failures)
    }

    /// How long the permission that is out has been, and how long its task has not been seen.
    pub(crate) fn grant(&self) -> (Duration, Duration) {
        let granted = self.granted.as_ref();
        granted.map_or_else(Default::default, |granted| (granted.age, granted.unseen))
    }

    /// How long the order to leave has stood as it is, and how long its task has not been seen.
    pub(crate) fn leaving(&self) -> (Duration, Duration) {
        let leaving = self.leaving.as_ref();
        leaving.map_or_else(Default::default, |(_, age, unseen)| (*age, *unseen))
    }

    /// The tasks that ECS did not stop after their drain, the latest last, since there are too many tasks.
    pub(crate) fn kept_by_ecs(&self) -> &[TaskId] {
        &self.kept_by_ecs
    }

    /// For how long copies have been missing and nothing was under way for them.
    pub(crate) fn wedged(&self) -> Duration {
        self.wedged
    }

    /// For how long more tasks have been here than wanted.
    pub fn surplus(&self) -> Duration {
        self.surplus.unwrap_or_default()
    }

    /// For how long tasks have said that they block a deployment, while no peer came or went.
    pub fn blocked(&self) -> Duration {
        self.blocked.unwrap_or_default()
    }

    /// For how long as many peers have stayed as now, with no copy on its way.
    pub fn steady(&self) -> Duration {
        self.steady
    }

    /// For how long in all somebody has not answered.
    pub(crate) fn away(&self) -> Duration {
        self.away
    }

    /// How long ago a peer was last lost.
    pub fn since_loss(&self) -> Duration {
        self.since_loss
    }
}

/// What is so now and was so before has lasted for the step between; what is new begins to last.
fn lasted(before: Option<Duration>, step: Duration) -> Duration {
    before.map_or(Duration::ZERO, |before| before.saturating_add(step))
}

/// Whether the source or the target of this transfer is dead.
fn end_is_gone(view: &ClusterView, action: &RepairAction) -> bool {
    let transfer = action.transfer();
    transfer.is_some_and(|(_, from, to)| view.dead(from) || view.dead(to))
}

/// Whether the first ends the transfer that the second began.
fn aborts(action: &RepairAction, transfer: &RepairAction) -> bool {
    match action {
        RepairAction::AbortTransfer { shard, from, to } => {
            transfer.transfer() == Some((shard, *from, *to))
        }
        _ => false,
    }
}
