//! The controller's state between iterations: pending actions, failures with their backoff, and timers.
//!
//! A new controller starts with empty state. That is safe: it observes transfers in progress, and a forgotten
//! backoff only costs one early retry.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::cluster::liveness::Liveness;
use crate::cluster::view::{ClusterView, Peer};
use crate::ids::{PeerId, TaskId};
use crate::names::ShardRef;
use crate::records::{Admission, DrainOrder};
use crate::repair::action::RepairAction;
use crate::repair::cluster_counts::ReplicaDistribution;
use crate::repair::guard::blocks_deployment;
use crate::repair::progress::{ActionProgress, action_progress};
use crate::repair::settings::ControllerSettings;
use crate::repair::under_replication::first_under_replicated;

/// If a requested transfer is still not visible after this long, it must have failed between two observations, because
/// Qdrant acknowledges a transfer only after applying it.
const TRANSFER_VISIBLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The time within which the entrypoint measures a replica that has arrived, unless its requests fail.
const MEASURED_WITHIN: Duration = Duration::from_secs(40);
/// How long after a collection is created or deleted more such requests are expected.
const COLLECTION_CHANGES_EXPECTED: Duration = Duration::from_secs(5);

/// The controller's state between iterations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ControllerMemory {
    requested: Vec<PendingAction>,
    failures: BTreeMap<RepairAction, ActionFailures>,
    alive: usize,
    since_loss: Duration,
    steady: Duration,
    away: Duration,
    /// How long each transfer has been observed, by shard, source and target.
    transfers: BTreeMap<(ShardRef, PeerId, PeerId), Duration>,
    /// The time since the last transfer to each replica that its peer still reports as not loaded.
    reloaded: BTreeMap<(ShardRef, PeerId), Duration>,
    /// The time since the controller's last transfer to each peer, up to [`MEASURED_WITHIN`].
    received: BTreeMap<PeerId, Duration>,
    granted: Option<Granted>,
    leaving: Option<(DrainOrder, Duration, Duration)>,
    repair_stalled: Duration,
    surplus: Option<Duration>,
    blocked: Option<Duration>,
    not_stopped_by_ecs: Vec<TaskId>,
    /// The number of collections, and how much longer it is expected to change.
    collections: Option<(usize, Duration)>,
}

/// The controller's outstanding permission for a task, its age, and the time since that task was last seen.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Granted {
    grant: Admission,
    age: Duration,
    unseen: Duration,
}

/// An action that was requested and has not finished.
#[derive(Clone, Debug, PartialEq, Eq)]
struct PendingAction {
    action: RepairAction,
    /// The time since the request, or since its transfer was last observed.
    age: Duration,
    /// The action's transfer has been observed.
    seen: bool,
}

/// The failure count and backoff of an action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ActionFailures {
    /// Consecutive failures.
    pub count: u32,
    pub backoff_left: Duration,
    idle: Duration,
}

impl ControllerMemory {
    /// Records one iteration, `step` after the previous one.
    pub fn observe(&mut self, settings: &ControllerSettings, step: Duration, view: &ClusterView) {
        let alive = view
            .peers
            .values()
            .filter(|peer| peer.is_eligible_for_replicas())
            .count();
        let mut stay = view
            .peers
            .values()
            .filter(|peer| peer.is_eligible_for_replicas());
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
        let blocked = alive == self.alive && stay.any(|peer| blocks_deployment(view, peer));
        self.blocked = blocked.then(|| lasted(self.blocked, step));
        self.since_loss = match alive < self.alive {
            true => Duration::ZERO,
            false => self.since_loss.saturating_add(step),
        };
        self.alive = alive;
        let more = view
            .reliable_desired_task_count()
            .is_some_and(|limit| alive > limit);
        self.surplus = more.then(|| lasted(self.surplus, step));
        if view
            .reliable_desired_task_count()
            .is_some_and(|limit| view.peers.len() <= limit)
        {
            self.not_stopped_by_ecs.clear();
        }
        self.observe_orders(step, view);
        self.observe_reloads(step, view);
        self.observe_targets(step);
        self.observe_collections(step, view);
        let tried = self.tried();
        for (action, failures) in &mut self.failures {
            // Do not advance the idle timer while the action is being retried, however long the attempt takes.
            if failures.backoff_left.is_zero() && !tried.contains(action) {
                failures.idle = failures.idle.saturating_add(step);
            }
            failures.backoff_left = failures.backoff_left.saturating_sub(step);
        }
        // Forget the failures of an action that has not been retried for the maximum backoff.
        self.failures
            .retain(|_, failures| failures.idle < settings.max_backoff);
        for requested in std::mem::take(&mut self.requested) {
            let left = self.follow(settings, step, view, requested);
            self.requested.extend(left);
        }
    }

    /// The actions in progress: pending requests, and the current drain until its task has stopped.
    fn tried(&self) -> Vec<RepairAction> {
        let requested = self
            .requested
            .iter()
            .map(|requested| requested.action.clone());
        let leaving = self.leaving.as_ref().map(|(leaving, ..)| {
            RepairAction::Drain(DrainOrder {
                is_drained: false,
                ..leaving.clone()
            })
        });
        requested.chain(leaving).collect()
    }

    fn observe_targets(&mut self, step: Duration) {
        self.received.retain(|_, since| {
            *since = since.saturating_add(step);
            *since < MEASURED_WITHIN
        });
        let requested = self
            .requested
            .iter()
            .filter_map(|it| it.action.transfer_to_start());
        (self.received).extend(requested.map(|(.., to)| (to, Duration::ZERO)));
    }

    /// Whether a replica that the controller sent to this peer may not be measured yet.
    pub(crate) fn has_just_received_replica(&self, peer: PeerId) -> bool {
        self.received.contains_key(&peer)
    }

    fn observe_collections(&mut self, step: Duration, view: &ClusterView) {
        let Some(count) = view.collections.known().map(BTreeMap::len) else {
            return;
        };
        let left = match self.collections {
            Some((before, _)) if before != count => COLLECTION_CHANGES_EXPECTED,
            Some((_, left)) => left.saturating_sub(step),
            None => Duration::ZERO,
        };
        self.collections = Some((count, left));
    }

    /// Whether a collection was created or deleted in the last few seconds.
    pub(crate) fn collection_list_just_changed(&self) -> bool {
        self.collections.is_some_and(|(_, left)| !left.is_zero())
    }

    fn observe_reloads(&mut self, step: Duration, view: &ClusterView) {
        for since in self.reloaded.values_mut() {
            *since = since.saturating_add(step);
        }
        // A short transfer can start and finish between two iterations, so requested transfers count too.
        let requested = self
            .requested
            .iter()
            .filter_map(|it| it.action.transfer_to_start());
        let requested = requested.map(|(shard, _, to)| (shard, to));
        let running = self.transfers.keys().map(|(shard, _, to)| (shard, *to));
        for (shard, to) in requested.chain(running) {
            self.reloaded.insert((shard.clone(), to), Duration::ZERO);
        }
        self.reloaded.retain(|(shard, peer), _| {
            let peer = view.peers.get(peer);
            peer.is_some_and(|peer| peer.details.health.replicas_failed_to_load.contains(shard))
        });
    }

    fn observe_orders(&mut self, step: Duration, view: &ClusterView) {
        let service = &view.service;
        self.granted = service.admission_and_drain.admission.as_ref().map(|grant| {
            let before = self.granted.take().filter(|before| before.grant == *grant);
            let present = service.non_member_tasks.contains_key(&grant.task)
                || view.live_peer_of_task(&grant.task).is_some();
            let lasted = |count: fn(&Granted) -> Duration| {
                let count = before.as_ref().map(count);
                count.map_or(Duration::ZERO, |count| count.saturating_add(step))
            };
            Granted {
                age: lasted(|before| before.age),
                unseen: if present {
                    Duration::ZERO
                } else {
                    lasted(|before| before.unseen)
                },
                grant: grant.clone(),
            }
        });
        self.leaving = service.admission_and_drain.drain.as_ref().map(|leaving| {
            let before = self.leaving.take().filter(|(before, ..)| before == leaving);
            let present = service.non_member_tasks.contains_key(&leaving.task)
                || view.peers.contains_key(&leaving.peer);
            let (age, unseen) = before.map_or_else(Default::default, |(_, age, unseen)| {
                (age.saturating_add(step), unseen.saturating_add(step))
            });
            (
                leaving.clone(),
                age,
                if present { Duration::ZERO } else { unseen },
            )
        });
        let busy = !self.requested.is_empty() || !self.transfers.is_empty();
        let waits =
            |peer: &Peer| peer.is_eligible_for_replicas() && !peer.details.is_admitted_to_serve;
        let requested = service.reached_initial_size && view.peers.values().any(waits);
        self.repair_stalled = match requested
            && !busy
            && first_under_replicated(view, &ReplicaDistribution::of(view)).is_some()
        {
            // The repair may be waiting for a backup to finish reading its source.
            true if view.has_running_upload() => self.repair_stalled,
            true => self.repair_stalled.saturating_add(step),
            false => Duration::ZERO,
        };
    }

    fn follow(
        &mut self,
        settings: &ControllerSettings,
        step: Duration,
        view: &ClusterView,
        mut requested: PendingAction,
    ) -> Option<PendingAction> {
        requested.age = requested.age.saturating_add(step);
        let late = requested.age >= settings.action_visible_timeout;
        let stalled = requested.age >= settings.transfer_stall_timeout;
        let missed = requested.action.transfer_to_start().is_some()
            && requested.age >= TRANSFER_VISIBLE_TIMEOUT;
        match action_progress(view, &requested.action) {
            ActionProgress::Done => {
                self.failures.remove(&requested.action);
                None
            }
            ActionProgress::Running => {
                requested.seen = true;
                requested.age = Duration::ZERO;
                Some(requested)
            }
            // A transfer whose source or target is dead will never appear, so fail it without waiting.
            ActionProgress::NotVisibleYet
                if requested.seen
                    || late
                    || missed
                    || source_or_target_is_dead(view, &requested.action) =>
            {
                self.record_failure(settings, &requested.action);
                None
            }
            // The outcome cannot be determined, so eventually stop tracking the action without counting a failure.
            ActionProgress::Unknown if late && (!requested.seen || stalled) => None,
            ActionProgress::NotVisibleYet | ActionProgress::Unknown => Some(requested),
        }
    }

    /// Starts tracking an action that Qdrant has accepted, alongside any others. Aborting one of the controller's own
    /// transfers counts as a failure of the action that started it.
    pub fn record_requested(&mut self, settings: &ControllerSettings, action: RepairAction) {
        if let (RepairAction::WithdrawAdmission(grant), Some(granted)) = (&action, &self.granted)
            && granted.age >= settings.admission_timeout
        {
            // The permission expired unused: back off so that another task gets a turn first.
            self.record_failure(settings, &RepairAction::Admit(grant.clone()));
        }
        if let RepairAction::EndDrain(leaving) = &action {
            if leaving.is_drained && self.drain_timers().0 >= settings.drained_task_stop_timeout {
                self.not_stopped_by_ecs.retain(|task| *task != leaving.task);
                self.not_stopped_by_ecs.push(leaving.task.clone());
            }
            let again = DrainOrder {
                is_drained: false,
                ..leaving.clone()
            };
            self.record_failure(settings, &RepairAction::Drain(again));
        }
        let mut ended = self.requested.iter();
        if let Some(ended) = ended.position(|requested| aborts(&action, &requested.action)) {
            let ended = self.requested.swap_remove(ended);
            self.record_failure(settings, &ended.action);
        }
        self.requested.push(PendingAction {
            action,
            age: Duration::ZERO,
            seen: false,
        });
    }

    /// Records that an action was rejected or its outcome is unknown, and applies exponential backoff.
    pub fn record_failure(&mut self, settings: &ControllerSettings, action: &RepairAction) {
        let failures = self.failures.entry(action.clone()).or_default();
        let doublings = failures.count.min(16);
        failures.count = failures.count.saturating_add(1);
        failures.idle = Duration::ZERO;
        failures.backoff_left = settings
            .initial_backoff
            .saturating_mul(1 << doublings)
            .min(settings.max_backoff);
    }

    /// The actions that have failed at least this many times in a row.
    pub(crate) fn failing_actions(&self, times: u32) -> impl Iterator<Item = &RepairAction> {
        let all = self.failures.iter();
        all.filter(move |(_, failures)| failures.count >= times)
            .map(|(action, _)| action)
    }

    /// A requested action whose effect is not visible yet. No new action starts until the effect is visible.
    pub fn action_not_visible_yet(&self) -> Option<(&RepairAction, Duration)> {
        let unseen = self.requested.iter().find(|requested| !requested.seen)?;
        Some((&unseen.action, unseen.age))
    }

    pub fn has_unfinished_action(&self) -> bool {
        !self.requested.is_empty()
    }

    /// The controller's transfers that were running when last observed but could not be observed in this iteration.
    pub fn unobserved_transfers(&self) -> impl Iterator<Item = (&RepairAction, Duration)> {
        let requested = self.requested.iter();
        let hidden = requested.filter(|requested| requested.seen && !requested.age.is_zero());
        hidden.map(|requested| (&requested.action, requested.age))
    }

    /// Whether one of this peer's transfers has run for at least `replacement_wait`. Replicas that are queued for the
    /// peer are then placed elsewhere.
    pub(crate) fn has_slow_transfer(&self, settings: &ControllerSettings, peer: PeerId) -> bool {
        let mut transfers = self.transfers.iter();
        transfers.any(|((_, from, to), age)| {
            (*from == peer || *to == peer) && *age >= settings.replacement_task_wait
        })
    }

    /// The time since the last transfer to this replica, if its peer has reported it as not loaded ever since.
    pub(crate) fn unloaded_after_transfer_for(
        &self,
        shard: &ShardRef,
        peer: PeerId,
    ) -> Option<Duration> {
        self.reloaded.get(&(shard.clone(), peer)).copied()
    }

    /// The failure record of this action while it is backing off; otherwise `None`.
    pub fn backoff_of(&self, action: &RepairAction) -> Option<ActionFailures> {
        let failures = self.failures.get(action)?;
        (!failures.backoff_left.is_zero()).then_some(*failures)
    }

    /// The age of the outstanding permission, and the time since its task was last seen.
    pub(crate) fn admission_timers(&self) -> (Duration, Duration) {
        let granted = self.granted.as_ref();
        granted.map_or_else(Default::default, |granted| (granted.age, granted.unseen))
    }

    /// The time since the drain order last changed, and the time since its task was last seen.
    pub(crate) fn drain_timers(&self) -> (Duration, Duration) {
        let leaving = self.leaving.as_ref();
        leaving.map_or_else(Default::default, |(_, age, unseen)| (*age, *unseen))
    }

    /// The drained tasks that ECS did not stop, most recent last. Cleared once the service has no surplus tasks.
    pub(crate) fn drained_tasks_not_stopped(&self) -> &[TaskId] {
        &self.not_stopped_by_ecs
    }

    /// How long a task has been waiting to become ready while replicas are missing and no repair is in progress.
    pub(crate) fn repair_stalled_for(&self) -> Duration {
        self.repair_stalled
    }

    /// How long the cluster has had more tasks than desired.
    pub fn time_with_surplus_tasks(&self) -> Duration {
        self.surplus.unwrap_or_default()
    }

    /// How long tasks have reported that they block a deployment, with no change in the number of eligible peers.
    pub fn deployment_blocked_for(&self) -> Duration {
        self.blocked.unwrap_or_default()
    }

    /// How long the number of eligible peers has been stable with no transfer in progress.
    pub fn cluster_stable_for(&self) -> Duration {
        self.steady
    }

    /// The total time during which at least one peer was not alive.
    pub(crate) fn time_with_peer_down(&self) -> Duration {
        self.away
    }

    /// The time since the number of eligible peers last decreased.
    pub fn time_since_peer_loss(&self) -> Duration {
        self.since_loss
    }
}

/// Advances a timer by `step`, or starts it at zero if it was not running.
fn lasted(before: Option<Duration>, step: Duration) -> Duration {
    before.map_or(Duration::ZERO, |before| before.saturating_add(step))
}

/// Whether the source or the target of this transfer is dead.
fn source_or_target_is_dead(view: &ClusterView, action: &RepairAction) -> bool {
    let transfer = action.transfer_to_start();
    transfer.is_some_and(|(_, from, to)| view.is_dead(from) || view.is_dead(to))
}

/// Whether `action` aborts the transfer that `transfer` started.
fn aborts(action: &RepairAction, transfer: &RepairAction) -> bool {
    match action {
        RepairAction::AbortTransfer { shard, from, to } => {
            transfer.transfer_to_start() == Some((shard, *from, *to))
        }
        _ => false,
    }
}
