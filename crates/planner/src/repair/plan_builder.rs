//! The repair plan under construction: its inputs, the actions chosen so far, and the reasons for waiting.

use core::time::Duration;
use std::collections::BTreeSet;

use crate::cluster::liveness::Liveness;
use crate::cluster::view::{ClusterView, Shard, Transfer};
use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::repair::action::{PlannedAction, RepairAction, RepairReason};
use crate::repair::cluster_counts::ReplicaDistribution;
use crate::repair::guard;
use crate::repair::memory::ControllerMemory;
use crate::repair::peer_capacity::{Headroom, ReplicaFootprint, Shortfall};
use crate::repair::placement::{ReplicaTarget, candidate_targets, smallest_capacity_shortfall};
use crate::repair::refusal::Refusal;
use crate::repair::settings::ControllerSettings;
use crate::repair::shortage::{CapacityShortages, WorkAwaitingCapacity};
use crate::repair::transfer_limits::Priority;
use crate::repair::wait_reason::WaitReason;
use crate::repair::workload::TransferLoad;

pub(crate) struct PlanBuilder<'a> {
    pub(crate) settings: &'a ControllerSettings,
    pub(crate) memory: &'a ControllerMemory,
    pub(crate) view: &'a ClusterView,
    pub(crate) replica_distribution: ReplicaDistribution<'a>,
    pub(crate) transfer_load: TransferLoad,
    /// Repairs are disabled, so readiness does not wait for missing replicas.
    pub(crate) repairs_disabled: bool,
    pub(crate) wait_reasons: Vec<WaitReason>,
    pub(crate) actions: Vec<PlannedAction>,
    max_actions: usize,
    /// The expected cluster view once all chosen actions have started.
    after: Option<ClusterView>,
    /// The peers that the replication of a shard's only replica waits for. They are reserved, so that less urgent
    /// transfers cannot delay it.
    pub(crate) reserved_for_urgent_transfers: BTreeSet<PeerId>,
    /// An action waits for a transfer to end.
    pub(crate) awaits_transfer: bool,
    pub(crate) capacity_shortages: CapacityShortages,
    /// The controller's transfers in unreadable collections, and the time since each was last observed.
    hidden: Vec<(&'a RepairAction, Duration)>,
    /// The transfers and the full peers that `waiting` already names.
    awaited: BTreeSet<(ShardRef, PeerId, PeerId)>,
    full: BTreeSet<PeerId>,
}

/// The maximum number of actions per plan, so that the cluster view does not go stale while they are submitted.
const MAX_ACTIONS: usize = 64;
/// The maximum number of optional moves while clients create or delete collections. Every node opens and deletes
/// replicas on the thread that applies Raft entries, so those requests queue behind the moves.
const MOVES_BESIDE_CLIENTS: usize = 4;

impl<'a> PlanBuilder<'a> {
    pub(crate) fn new(
        settings: &'a ControllerSettings,
        memory: &'a ControllerMemory,
        view: &'a ClusterView,
        repairs_disabled: bool,
    ) -> Self {
        Self {
            settings,
            memory,
            view,
            replica_distribution: ReplicaDistribution::of(view),
            transfer_load: TransferLoad::of(view),
            repairs_disabled,
            wait_reasons: Vec::new(),
            actions: Vec::new(),
            max_actions: MAX_ACTIONS,
            after: None,
            reserved_for_urgent_transfers: BTreeSet::new(),
            awaits_transfer: false,
            capacity_shortages: CapacityShortages::default(),
            hidden: memory.unobserved_transfers().collect(),
            awaited: BTreeSet::new(),
            full: BTreeSet::new(),
        }
    }

    /// Adds the action to the plan and returns true if it can run now; otherwise records why it must wait.
    pub(crate) fn add_if_allowed(&mut self, action: RepairAction, reason: RepairReason) -> bool {
        if let Some(failures) = self.memory.backoff_of(&action) {
            self.add_wait_reason(WaitReason::BackingOff {
                action,
                failures: failures.count,
                left: failures.backoff_left,
            });
            return false;
        }
        let after = self.after.as_ref().unwrap_or(self.view);
        match guard::check_action_precondition(self.settings, after, &self.transfer_load, &action) {
            Ok(()) => {
                let after = self.after.get_or_insert_with(|| self.view.clone());
                after.apply_planned(&action);
                self.replica_distribution.apply_planned(self.view, &action);
                self.transfer_load.add_planned_transfer(self.view, &action);
                self.actions.push(PlannedAction { action, reason });
                true
            }
            Err(Refusal::TargetLacksCapacity(peer)) if !self.full.insert(peer) => false,
            Err(why) => {
                self.awaits_transfer |= matches!(why, Refusal::TransferInProgress { .. });
                self.add_wait_reason(WaitReason::PreconditionFailed { action, why });
                false
            }
        }
    }

    /// Plans to drop as many of a peer's replicas as can be dropped together. Returns whether any drop was planned.
    pub(crate) fn drop_replicas(
        &mut self,
        shards: &[ShardRef],
        peer: PeerId,
        why: &RepairReason,
    ) -> bool {
        let mut chosen = false;
        for shard in shards.iter().cloned() {
            let action = RepairAction::DropReplica { shard, peer };
            chosen |= self.can_add_action() && self.add_if_allowed(action, why.clone());
        }
        chosen
    }

    pub(crate) fn can_add_action(&self) -> bool {
        self.actions.len() < self.max_actions
    }

    /// The peers that may have room for a replica of this shard, best first. `without` is a peer whose replica will be
    /// removed.
    pub(crate) fn candidate_targets(
        &self,
        name: &ShardRef,
        shard: &Shard,
        without: Option<PeerId>,
        reserve: Headroom,
    ) -> Vec<ReplicaTarget> {
        let (capacities, shard) = (&self.transfer_load.capacities, (&name.collection, shard));
        candidate_targets(
            self.view,
            &self.replica_distribution,
            capacities,
            shard,
            without,
            reserve,
        )
    }

    /// Whether to wait for one of the [`Self::candidate_targets`] that lacks room. A replica that the controller has just sent
    /// there counts twice until it is measured, and one that went elsewhere meanwhile would have to move again.
    pub(crate) fn awaits_target_capacity(
        &mut self,
        shard: &Shard,
        to: PeerId,
        reserve: Headroom,
    ) -> bool {
        let mut planned = self
            .actions
            .iter()
            .filter_map(|it| it.action.transfer_to_start());
        let waits = self
            .transfer_load
            .capacities
            .shortfall_for_transfer(shard, to, reserve)
            .is_some()
            && (self.memory.has_just_received_replica(to) || planned.any(|(.., peer)| peer == to))
            && !self.memory.has_slow_transfer(self.settings, to);
        self.awaits_transfer |= waits;
        waits
    }

    /// Whether this move is allowed, but would leave no room for another replica of the draining peer. The second check
    /// visits every shard.
    pub(crate) fn crowds_out_other_replicas(&self, action: &RepairAction) -> bool {
        let after = self.after.as_ref().unwrap_or(self.view);
        let strands =
            |route| guard::crowds_out_other_replicas(after, &self.transfer_load.capacities, route);
        self.memory.backoff_of(action).is_none()
            && guard::check_action_precondition(self.settings, after, &self.transfer_load, action)
                .is_ok()
            && action.transfer_to_start().is_some_and(strands)
    }

    /// Records why no peer can take a replica of this shard.
    pub(crate) fn report_no_target(
        &mut self,
        blocked: WorkAwaitingCapacity,
        name: &ShardRef,
        shard: &Shard,
        reserve: Headroom,
    ) {
        match smallest_capacity_shortfall(&self.transfer_load.capacities, shard, reserve, |_| true)
        {
            Some(shortfall) => self.report_no_capacity(blocked, name, shard, shortfall),
            None => self.add_wait_reason(WaitReason::NoTarget(name.clone())),
        }
    }

    /// Records what the best target lacks for a replica of this shard.
    pub(crate) fn report_no_capacity(
        &mut self,
        blocked: WorkAwaitingCapacity,
        name: &ShardRef,
        shard: &Shard,
        shortfall: Shortfall,
    ) {
        let size = ReplicaFootprint::of(shard).unwrap_or_default();
        self.capacity_shortages.add(blocked, name, size, shortfall);
    }

    /// Whether the shard has a transfer that is in progress or planned.
    pub(crate) fn is_transferring(&self, shard: &ShardRef) -> bool {
        let after = self.after.as_ref().unwrap_or(self.view);
        let collection = after.collection(&shard.collection);
        collection.is_some_and(|it| it.transfers.iter().any(|it| it.shard == shard.shard))
    }

    /// Whether this transfer can run alongside those in progress. If not, records the one that blocks it.
    pub(crate) fn can_transfer(
        &mut self,
        shard: &ShardRef,
        from: PeerId,
        to: PeerId,
        priority: Priority,
    ) -> bool {
        let meets = |peer: PeerId| peer == from || peer == to;
        if self.reserved_for_urgent_transfers.contains(&from)
            || self.reserved_for_urgent_transfers.contains(&to)
        {
            return false;
        }
        if self.is_read_by_backup(shard, from) {
            let why = WaitReason::SourceBackingUp {
                shard: shard.clone(),
                peer: from,
            };
            if !self.wait_reasons.contains(&why) {
                self.add_wait_reason(why);
            }
            self.awaits_transfer = true;
            return false;
        }
        let hidden = self.hidden.iter().copied().find(|(action, _)| {
            let transfer = action.transfer_to_start();
            transfer.is_some_and(|(_, from, to)| meets(from) || meets(to))
        });
        if let Some((action, age)) = hidden {
            self.await_hidden(action, age);
            return false;
        }
        let after = self.after.as_ref().unwrap_or(self.view);
        let traffic = &self.transfer_load.running_transfers;
        match traffic.may_start_transfer(self.settings, after, (shard, from, to), priority) {
            Err(Refusal::TransferInProgress { shard, from, to }) => {
                self.await_transfer(shard, from, to);
                false
            }
            _ => true,
        }
    }

    /// Qdrant streams a replica to one reader at a time, and a transfer fails once it has waited for a minute (upstream
    /// snapshots/download_tar.rs). A stopping task ends its upload by itself.
    fn is_read_by_backup(&self, shard: &ShardRef, peer: PeerId) -> bool {
        let details = self.view.peers.get(&peer).map(|it| &it.details);
        let upload = details
            .filter(|it| !it.is_stopping)
            .and_then(|it| it.running_upload.as_ref());
        upload.is_some_and(|it| it.shard == *shard)
    }

    pub(crate) fn add_wait_reason(&mut self, why: WaitReason) {
        self.wait_reasons.push(why);
    }

    fn await_transfer(&mut self, shard: ShardRef, from: PeerId, to: PeerId) {
        self.awaits_transfer = true;
        if self.awaited.insert((shard.clone(), from, to)) {
            self.add_wait_reason(WaitReason::TransferInProgress { shard, from, to });
        }
    }

    fn await_hidden(&mut self, action: &RepairAction, age: Duration) {
        self.awaits_transfer = true;
        if let Some((shard, from, to)) = action.transfer_to_start()
            && self.awaited.insert((shard.clone(), from, to))
        {
            let action = action.clone();
            self.add_wait_reason(WaitReason::ActionNotVisibleYet { action, age });
        }
    }

    /// Whether no transfer is in progress. Otherwise records one of them as the reason for waiting.
    pub(crate) fn no_transfer_running(&mut self) -> bool {
        self.none_running(|_| true)
    }

    fn none_running(&mut self, counts: impl Fn(&Transfer) -> bool) -> bool {
        let running = self.view.transfers().find(|(_, it)| counts(it));
        match (running, self.hidden.first().copied()) {
            (Some((name, transfer)), _) => {
                let shard = ShardRef {
                    collection: name.clone(),
                    shard: transfer.shard,
                };
                self.await_transfer(shard, transfer.from, transfer.to);
            }
            (None, Some((action, age))) => self.await_hidden(action, age),
            (None, None) => return true,
        }
        false
    }

    /// Whether optional moves may start: no replica is being repaired, no backup or disaster recovery comes first, no
    /// peer has just failed, and the sizes are known. Otherwise records the reason for waiting.
    pub(crate) fn may_rebalance(&mut self) -> bool {
        if !self.none_running(|transfer| transfer.keeps_source) || !self.no_backup_running() {
            return false;
        }
        // Each transfer would wait ten seconds for the failed peer (conformance.rs), in a slot that its repair needs.
        let failed = self
            .view
            .peers
            .iter()
            .find(|(_, peer)| match peer.liveness {
                Liveness::Alive => false,
                Liveness::Hung { lasted }
                | Liveness::SuspectedDead { lasted, .. }
                | Liveness::Dead { lasted, .. } => lasted < self.settings.unresponsive_grace_period,
            });
        let why = match (failed, self.replica_distribution.shard_of_unknown_size) {
            _ if self.view.service.defers_rebalancing => WaitReason::DisasterRecovery,
            (Some((peer, _)), _) => WaitReason::MovesAwaitUnresponsivePeer(*peer),
            (None, Some((name, shard))) => WaitReason::ShardSizeUnknown(ShardRef {
                collection: name.clone(),
                shard,
            }),
            (None, None) => return self.limit_optional_moves(),
        };
        if !self.wait_reasons.contains(&why) {
            self.add_wait_reason(why);
        }
        false
    }

    /// Applies [`MOVES_BESIDE_CLIENTS`] to this plan, and returns whether another move may start.
    fn limit_optional_moves(&mut self) -> bool {
        if self.memory.collection_list_just_changed() {
            match MOVES_BESIDE_CLIENTS.saturating_sub(self.view.transfers().count()) {
                0 => return self.no_transfer_running(),
                left => self.max_actions = left,
            }
        }
        true
    }

    /// Whether no backup depends on the current replicas. Otherwise records the backup as the reason for waiting.
    pub(crate) fn no_backup_running(&mut self) -> bool {
        let running = self.view.service.backing_up;
        if running && !self.wait_reasons.contains(&WaitReason::BackupRunning) {
            self.add_wait_reason(WaitReason::BackupRunning);
        }
        !running
    }

    /// Whether a task is draining, is drained but not stopped yet, or is about to be drained for a scale-in.
    /// Rebalancing waits meanwhile: each departing task changes the load, and a transfer that is running when a peer
    /// stops waits ten seconds or more for that peer (conformance.rs).
    pub(crate) fn drain_pending(&mut self) -> bool {
        let leaving = self.view.service.admission_and_drain.drain.as_ref();
        let leaving = leaving.map(|leaving| leaving.task.clone());
        let limit = self
            .view
            .reliable_desired_task_count()
            .filter(|_| self.may_drain_tasks());
        let too_many =
            limit.is_some_and(|limit| self.replica_distribution.eligible_peer_loads.len() > limit);
        if leaving.is_none() && !too_many {
            return false;
        }
        let why = WaitReason::SurplusTaskToStop(leaving);
        if !self.wait_reasons.contains(&why) {
            self.add_wait_reason(why);
        }
        true
    }

    /// Whether the controller may drain tasks: the cluster has formed and the target revision is known.
    pub(crate) fn may_drain_tasks(&self) -> bool {
        let service = &self.view.service;
        service.reached_initial_size && service.desired_revision.is_some()
    }

    /// The remaining time to wait for a replacement task; `None` if none is expected.
    pub(crate) fn replacement_task_wait_left(&self) -> Option<Duration> {
        let eligible_peers = self.replica_distribution.eligible_peer_loads.len();
        if self
            .view
            .desired_tasks
            .is_some_and(|desired| eligible_peers >= desired)
        {
            return None;
        }
        // The replacement may join only once an empty peer has got data, so the two would wait for each other.
        let are_all_eligible = eligible_peers == self.view.peers.len();
        if are_all_eligible && guard::ensure_join_keeps_quorum(self.view).is_err() {
            return None;
        }
        let wait = self.settings.replacement_task_wait;
        let left = wait.saturating_sub(self.memory.time_since_peer_loss());
        (!left.is_zero()).then_some(left)
    }
}
