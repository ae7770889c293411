//! The controller: runs on the Raft leader, observes the cluster, and executes the repair plan from `planner::repair`.
//!
//! It runs separately from the reconcile loop, so that transfers and slow consensus cannot delay fencing. Every change
//! goes through Raft, after a test write has committed. Peer information from the reconcile loop is used only while it
//! is fresh.

mod act;
mod compare_clocks;
pub(crate) mod content;
mod extra_replicas;
mod findings;
mod focus;
mod lineage;
pub(crate) mod local_sizes;
mod loss_record;
pub(crate) mod peer_liveness;
mod recheck;
mod remove_stopping_peer;
pub(crate) mod saved_points;
pub(crate) mod service_view;
mod shard_sizes;
pub(crate) mod shown_plan;
mod stale_records;
mod user_recoveries;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use planner::alarms::{ActiveAlarm, AlarmName};
use planner::capacity::update_time::update_too_slow;
use planner::cluster::liveness::Liveness;
use planner::cluster::view::{ClusterView, Collection, Peer};
use planner::ids::{PeerId, TaskId};
use planner::names::CollectionName;
use planner::observed::Observed;
use planner::repair::alarms::RepairAlarmTracker;
use planner::repair::memory::ControllerMemory;
use planner::repair::settings::ControllerSettings;
use planner::repair::{self, RepairPlan};
use qdrant_api::Client;

use crate::config::RepairMode;
use crate::events;
use crate::log::error_chain;
use crate::platform::discovery::Prober;
use crate::platform::vitals::CPUS;
use crate::qdrant::probe_commit;
use crate::runtime::cluster::ClusterAtPlanning;
use crate::runtime::cluster::{count_replicas, observe_cluster};
use crate::runtime::leader::{LeaderContext, LeaderJob, Leadership, NextStep};
use crate::runtime::signals::ControllerSignals;
use crate::runtime::status::{ControllerStatus, Planning};

pub(crate) use self::compare_clocks::ClockComparer;
use self::extra_replicas::ExtraReplicaRecord;
pub(crate) use self::findings::ComparisonFindings;
use self::focus::CollectionReadFilter;
use self::lineage::LineageRecord;
pub(crate) use self::peer_liveness::{PeerLivenessTracker, PeerObservations};
use self::shard_sizes::ReplicaSizeCache;
pub(crate) use self::stale_records::StaleRecordRemover;
use self::user_recoveries::UserSnapshotRecoveries;
use crate::runtime::cluster::incomplete_replicas::IncompleteReplicaRecord;
use crate::runtime::cluster::observe_cluster::ClusterReadError;
use crate::runtime::cluster::timers::Timers;

/// The delay between iterations while one of the controller's changes is in progress.
const BUSY: Duration = Duration::from_millis(200);
/// The same while reads are restricted to the changing collections, which makes an iteration cheap.
const FOCUSED: Duration = Duration::from_millis(100);
/// The delay after a change that takes effect immediately.
const NEXT: Duration = Duration::from_millis(20);

/// The controller's state for one term as leader.
pub(crate) struct Controller {
    client: Client,
    settings: ControllerSettings,
    mode: RepairMode,
    findings: ComparisonFindings,
    leadership: Leadership,
    memory: ControllerMemory,
    concerns: RepairAlarmTracker,
    timers: Timers,
    /// The replicas that are missing data, loaded from the cluster metadata at the start of each term.
    incomplete: Option<IncompleteReplicaRecord>,
    /// The counts of extra replicas, loaded from the cluster metadata at the start of each term.
    extra: Option<ExtraReplicaRecord>,
    /// Which replicas were copied from each other, loaded from the cluster metadata at the start of each term.
    lineage: Option<LineageRecord>,
    losses: loss_record::LossRecord,
    sizes: ReplicaSizeCache,
    recoveries: UserSnapshotRecoveries,
    focus: CollectionReadFilter,
    last: Option<Instant>,
    /// The time of the previous iteration, if it failed to observe the cluster.
    last_failed: Option<Instant>,
    dead_peers: Vec<PeerId>,
    last_logged: String,
}

impl Controller {
    /// `client` connects to the local Qdrant.
    pub(crate) fn new(
        client: Client,
        prober: Prober,
        settings: ControllerSettings,
        mode: RepairMode,
        findings: ComparisonFindings,
        leadership: Leadership,
    ) -> Self {
        Self {
            client,
            settings,
            mode,
            findings,
            leadership,
            memory: ControllerMemory::default(),
            concerns: RepairAlarmTracker::default(),
            timers: Timers::default(),
            incomplete: None,
            extra: None,
            lineage: None,
            losses: Default::default(),
            sizes: ReplicaSizeCache::new(prober),
            recoveries: UserSnapshotRecoveries::default(),
            focus: CollectionReadFilter::default(),
            last: None,
            last_failed: None,
            dead_peers: Vec::new(),
            last_logged: String::new(),
        }
    }

    /// Runs one iteration. Returns the delay before the next one, or `None` to wait for the reconcile loop.
    async fn round(
        &mut self,
        context: &LeaderContext,
        leadership: &Leadership,
    ) -> Option<Duration> {
        let now = Instant::now();
        let mut step = self.last.map_or(Duration::ZERO, |last| now - last);
        if step > context.fresh_for {
            // This process was frozen. Reset the timers, because it is unknown whether a condition persisted during the
            // freeze.
            step = Duration::ZERO;
            self.timers = Timers::default();
            if let Some(extra) = &mut self.extra {
                extra.forget_equal_replicas();
            }
        }
        if self
            .focus
            .end_if_expired_or_idle(now, self.memory.has_unfinished_action())
        {
            self.timers.cluster_cache = Default::default();
        }
        if let (Some(extra), Some(_)) = (&mut self.extra, self.focus.collections_to_read()) {
            extra.forget_equal_replicas();
        }
        let surveyed = self.read_cluster(context, step, false).await;
        let surveyed = match surveyed {
            Ok((view, timers)) => self
                .add_tracked_state(view)
                .await
                .map(|view| (view, timers)),
            Err(error) => Err(error),
        };
        let mut view = match surveyed {
            Ok((view, timers)) => {
                self.timers = timers;
                self.last = Some(now);
                self.last_failed = None;
                view
            }
            Err(error) => {
                self.last.get_or_insert(now);
                let before = self.last_failed.replace(now).unwrap_or(now);
                self.concerns.observe_unreadable_cluster(now - before);
                let why = error_chain(&error);
                self.show(
                    shown_plan::when_cluster_unreadable(&why),
                    Planning::ClusterUnreadable(why),
                    false,
                    false,
                    None,
                );
                return None;
            }
        };
        self.log_peer_changes(&view);
        view.service.defers_rebalancing = context.may_be_restoring && !self.moves_before_loads();
        self.memory.observe(&self.settings, step, &view);
        let plan = match self.plan_more_transfers(&mut view) {
            Some(plan) => plan,
            None => self.plan(&mut view).await,
        };
        let orders = match self.mode {
            RepairMode::DryRun => Some(self.orders(&mut view).await),
            RepairMode::Execute => None,
        };
        let unready = self.unready(&mut view).await;
        let plans: Vec<&RepairPlan> = [&plan].into_iter().chain(&orders).collect();
        self.concerns
            .observe(&self.settings, step, &view, &self.memory, &plans);
        let collections = view.readable_collections().count();
        self.publish_plan(&plan, view);
        self.findings.shared_state.send_modify(|shared_state| {
            shared_state.status.details.hung_task_allowed_unready = unready
        });
        let plan = orders.unwrap_or(plan);
        if plan.actions.is_empty() {
            // Poll faster only during the controller's own transfers, so that the next one starts promptly.
            // A restricted read may hide further work, so a full one follows it without waiting.
            let busy =
                self.memory.has_unfinished_action() || self.focus.collections_to_read().is_some();
            return busy.then(|| self.busy_delay());
        }
        self.focus.limit_to(&plan.actions, collections, now);
        self.recheck_and_execute(&plan.actions, leadership).await;
        let mut actions = plan.actions.iter().map(|planned| &planned.action);
        Some(
            match actions.any(|action| action.transfer_to_start().is_some()) {
                true => self.busy_delay(),
                false => NEXT,
            },
        )
    }

    fn busy_delay(&self) -> Duration {
        self.focus.collections_to_read().map_or(BUSY, |_| FOCUSED)
    }

    /// Plans the next actions. If there are any, makes a test write and looks for snapshot recoveries first.
    async fn plan(&mut self, view: &mut ClusterView) -> RepairPlan {
        let mut plan = repair::plan_repairs(&self.settings, &self.memory, view);
        if plan.blocked_action.is_some() && self.mode == RepairMode::Execute {
            // Only a test write proves that Raft can commit. Make one only when an action depends on the result.
            view.can_commit = self.probe().await;
            plan = repair::plan_repairs(&self.settings, &self.memory, view);
            if plan
                .actions
                .iter()
                .any(|planned| !planned.action.is_admission_or_drain())
            {
                self.recoveries.observe(&self.client, view).await;
                self.recoveries.annotate_view(view);
                plan = repair::plan_repairs(&self.settings, &self.memory, view);
            }
        }
        plan
    }

    /// Continues a series of transfers in many collections, based on a test write and a query for recoveries that are
    /// at most one heartbeat old. That query makes every node describe every collection, which costs more than a small
    /// transfer. Returns `None` if the plan needs new ones.
    fn plan_more_transfers(&self, view: &mut ClusterView) -> Option<RepairPlan> {
        let covered = |name| {
            self.recoveries
                .has_fresh_result_for(name, self.settings.max_peer_status_age)
        };
        if !self.focus.collections_to_read()?.iter().all(covered) {
            return None;
        }
        // The query for recoveries only ever follows a committed test write.
        let unchecked = std::mem::replace(&mut view.can_commit, Observed::Known(true));
        self.recoveries.annotate_view(view);
        let plan = repair::plan_repairs(&self.settings, &self.memory, view);
        let mut added = plan.actions.iter().map(focus::collection_gaining_replica);
        if added.all(|name| {
            name.is_some_and(|name| {
                self.recoveries
                    .has_fresh_result_for(name, self.settings.max_peer_status_age)
            })
        }) {
            return Some(plan);
        }
        view.can_commit = unchecked;
        None
    }

    /// Reads the cluster. A `recheck` directly follows this iteration's read, so under a focus it reads only the
    /// collections that are about to change.
    async fn read_cluster(
        &self,
        context: &LeaderContext,
        step: Duration,
        recheck: bool,
    ) -> Result<(ClusterView, Timers), ClusterReadError> {
        // The decision to replace a hung task is not rechecked later, so read all collections while a peer is hung.
        let hung = |peer: &Peer| matches!(peer.liveness, Liveness::Hung { .. });
        // Also read all collections while any replica is incomplete: Qdrant may start a transfer from that replica on
        // its own.
        let complete = self
            .incomplete
            .as_ref()
            .is_none_or(IncompleteReplicaRecord::is_empty);
        let focus = self.focus.collections_to_read();
        let focus = focus.filter(|_| complete && !context.other_peers.values().any(hung));
        let reuse = |name: &CollectionName, collection: &Collection| {
            focus.is_some_and(|names| !names.contains(name))
                && (recheck || focus::changes_only_by_controller(collection, &context.other_peers))
        };
        observe_cluster::read_cluster_reusing(&self.client, context, &self.timers, step, &reuse)
            .await
    }

    /// Returns the task that may report itself as not ready because its Qdrant is hung.
    async fn unready(&self, view: &mut ClusterView) -> Option<TaskId> {
        if self.mode == RepairMode::DryRun {
            return None;
        }
        repair::hung_task(&self.settings, view)?;
        if view.can_commit != Observed::Known(true) {
            view.can_commit = self.probe().await;
        }
        repair::task_allowed_to_be_unready(&self.settings, view)
    }

    /// Plans only admissions, which a dry run still grants so that new tasks can join.
    async fn orders(&self, view: &mut ClusterView) -> RepairPlan {
        let plan = repair::plan_admissions_only(&self.settings, &self.memory, view);
        if plan.blocked_action.is_none() {
            return plan;
        }
        view.can_commit = self.probe().await;
        repair::plan_admissions_only(&self.settings, &self.memory, view)
    }

    /// Adds the state that Qdrant does not report to `view`: the collection being restored, incomplete, copied and
    /// extra replicas, and shard sizes.
    async fn add_tracked_state(
        &mut self,
        mut view: ClusterView,
    ) -> Result<ClusterView, ClusterReadError> {
        self.add_signals(&mut view);
        self.mark_backup(&mut view);
        if let Err(error) = self.losses.update(&self.client, &view).await {
            let what = "Failed to record that lost shards are back";
            tracing::warn!(
                event = events::REPAIR_FAILED,
                "{what}: {}",
                error_chain(&error)
            );
        }
        let mut found = BTreeMap::new();
        self.findings.shared_state.send_if_modified(|shared_state| {
            found = shared_state.signals.comparisons.drain();
            false
        });
        let mut lineage = match self.lineage.take() {
            Some(known) => known,
            None => LineageRecord::read(&self.client).await?,
        };
        for shard in lineage.observe(&found, &view) {
            self.findings.request_urgent_comparison(&shard);
        }
        if let Err(error) = lineage.write(&self.client).await {
            let what = "Failed to record which replicas were copied";
            tracing::warn!(
                event = events::REPAIR_FAILED,
                "{what}: {}",
                error_chain(&error)
            );
        }
        lineage.annotate_view(&mut view);
        self.lineage = Some(lineage);
        let mut incomplete = match self.incomplete.take() {
            Some(known) => known,
            None => IncompleteReplicaRecord::read(&self.client).await?,
        };
        incomplete.observe(&found, &view);
        if let Err(error) = incomplete.write(&self.client).await {
            let what = "Failed to record the incomplete replicas";
            tracing::warn!(
                event = events::REPAIR_FAILED,
                "{what}: {}",
                error_chain(&error)
            );
        }
        incomplete.annotate_view(&mut view);
        self.incomplete = Some(incomplete);
        let mut extra = match self.extra.take() {
            Some(known) => known,
            None => ExtraReplicaRecord::read(&self.client).await?,
        };
        extra.observe(&found, &mut view);
        if let Err(error) = extra.write(&self.client).await {
            let what = "Failed to record the extra replicas";
            tracing::warn!(
                event = events::REPAIR_FAILED,
                "{what}: {}",
                error_chain(&error)
            );
        }
        self.extra = Some(extra);
        self.sizes.observe(&self.client, &mut view).await;
        Ok(view)
    }

    fn add_signals(&self, view: &mut ClusterView) {
        let shared_state = self.findings.shared_state.borrow();
        shared_state.signals.annotate_view(view);
    }

    fn moves_before_loads(&self) -> bool {
        let shared_state = self.findings.shared_state.borrow();
        shared_state.signals.restore.allows_rebalancing
    }

    /// Records in `view` whether a backup depends on the current replicas.
    fn mark_backup(&self, view: &mut ClusterView) {
        view.service.backing_up = self
            .findings
            .shared_state
            .borrow()
            .signals
            .backup
            .postpones_optional_moves;
    }

    async fn probe(&self) -> Observed<bool> {
        match probe_commit(&self.client).await {
            Ok(()) => Observed::Known(true),
            Err(error) => Observed::Unknown(error_chain(&error)),
        }
    }

    fn log_peer_changes(&mut self, view: &ClusterView) {
        let dead_peers = view
            .peers
            .iter()
            .filter(|(_, peer)| peer.liveness.is_dead());
        for (peer, state) in dead_peers {
            if !self.dead_peers.contains(peer) {
                tracing::warn!(
                    event = events::PEER_GONE,
                    peer = peer.0,
                    uri = state.uri,
                    "Peer {peer} is {}",
                    state.liveness
                );
                self.dead_peers.push(*peer);
            }
        }
        self.dead_peers.retain(|peer| {
            let back = matches!(view.liveness(*peer), Some(Liveness::Alive));
            if back {
                tracing::info!(
                    event = events::PEER_BACK,
                    peer = peer.0,
                    "Peer {peer} is reachable again"
                );
            }
            if !view.peers.contains_key(peer) {
                tracing::info!(
                    event = events::PEER_REMOVED,
                    peer = peer.0,
                    "Dead peer {peer} was removed from Raft"
                );
            }
            !back && view.peers.contains_key(peer)
        });
    }

    fn publish_plan(&mut self, plan: &RepairPlan, view: ClusterView) {
        let replica_counts = count_replicas::count(&view);
        let page = shown_plan::render(plan, &view.service, replica_counts, self.mode);
        let summary = shown_plan::log_summary(plan);
        if summary != self.last_logged {
            let with_plan =
                !shown_plan::has_no_wait_reasons(plan) || tracing::enabled!(tracing::Level::DEBUG);
            tracing::info!(
                event = events::REPAIR_PLAN,
                plan = with_plan.then(|| page.to_string()),
                "{summary}"
            );
            self.last_logged = summary;
        }
        let cluster = ClusterAtPlanning {
            replica_counts,
            shards_count_as_lost_in: shown_plan::shards_count_as_lost_in(plan),
            view,
            report: plan.report.clone(),
            read_at: Timestamp::now(),
        };
        // A removed node quarantines its data once it sees `complete` (no replica is missing), so set that flag only
        // after reading all collections.
        let complete =
            plan.report.is_fully_replicated() && self.focus.collections_to_read().is_none();
        self.show(
            page,
            Planning::Planned(self.mode),
            plan.actions.is_empty(),
            complete,
            Some(cluster),
        );
    }

    fn show(
        &self,
        page: serde_json::Value,
        planning: Planning,
        idle: bool,
        complete: bool,
        cluster: Option<ClusterAtPlanning>,
    ) {
        let concerns = self.concerns.alarms(&self.settings);
        let cluster = cluster.map(Arc::new);
        self.findings.shared_state.send_modify(|shared_state| {
            shared_state.signals.controller = ControllerSignals {
                planned_at: Some(tokio::time::Instant::now()),
                is_idle: idle,
                is_fully_replicated: complete,
                cluster: cluster.clone(),
            };
            shared_state.status.controller.plan = page;
            shared_state.status.controller.planning = planning;
            shared_state.status.controller.is_fully_replicated = complete;
            shared_state.status.details.hung_task_allowed_unready = None;
            let alarms = &mut shared_state.status.controller.alarms;
            let is_raised = alarms.iter().any(|it| it.name == AlarmName::UpdateTooSlow);
            let too_slow =
                |it: &Arc<ClusterAtPlanning>| update_too_slow(&it.view, *CPUS, is_raised);
            *alarms = concerns
                .iter()
                .map(|concern| ActiveAlarm::new(concern.name(), concern))
                .chain(cluster.as_ref().and_then(too_slow))
                .collect();
            shared_state.status.controller.record_view(cluster);
        });
    }
}

impl LeaderJob for Controller {
    async fn step(&mut self) -> NextStep {
        let leadership = self.leadership.clone();
        let Some(leader) = leadership.borrow().clone() else {
            return NextStep::AfterNextIteration;
        };
        self.round(&leader, &leadership)
            .await
            .map_or(NextStep::AfterNextIteration, NextStep::AfterDelay)
    }

    fn end(&mut self) {
        self.findings.shared_state.send_modify(|shared_state| {
            shared_state.status.controller = ControllerStatus {
                plan: shown_plan::after_leadership_lost(),
                ..ControllerStatus::default()
            };
            shared_state.status.details.hung_task_allowed_unready = None;
            shared_state.signals.controller = ControllerSignals::default();
            shared_state.signals.comparisons.drain();
        });
    }
}
