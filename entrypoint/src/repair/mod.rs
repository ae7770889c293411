//! The controller: runs beside Raft's leader, observes the cluster, and carries out the repair plan
//! of `planner::repair`.
//!
//! It runs beside the rounds, so that no transfer and no slow consensus holds up a fence. Every
//! change goes through Qdrant's consensus, after a probe write; what the rounds hand over of the
//! peers is used only while it is fresh.

mod act;
mod compare_copies;
pub(crate) mod content;
mod extra_copies;
mod findings;
mod focus;
pub(crate) mod peer_liveness;
mod recheck;
mod remove_stopping_peer;
pub(crate) mod service_view;
mod shard_sizes;
mod shown_plan;
mod stale_records;
mod user_recoveries;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use planner::alarms::Raised;
use planner::ids::{PeerId, TaskId};
use planner::observed::Observed;
use planner::repair::cluster_view::{ClusterView, Peer};
use planner::repair::concerns::Concerns;
use planner::repair::liveness::Liveness;
use planner::repair::memory::ControllerMemory;
use planner::repair::settings::ControllerSettings;
use planner::repair::{self, RepairPlan};
use qdrant_api::Client;
use tokio::sync::watch as channel;

use crate::config::RepairMode;
use crate::events;
use crate::log::chain;
use crate::qdrant::probe_commit;
use crate::runtime::cluster::{count_copies, observe_cluster};
use crate::runtime::leader::{LeaderContext, LeaderJob, Leadership, Next};
use crate::runtime::status::{Board, Cluster, ControllerStatus};

pub(crate) use self::compare_copies::Comparer;
use self::extra_copies::Extra;
pub(crate) use self::findings::Findings;
use self::focus::Focus;
pub(crate) use self::peer_liveness::{PeerLook, PeerWatch};
use self::shard_sizes::Sizes;
pub(crate) use self::stale_records::StaleRecordRemover;
use self::user_recoveries::UserRecoveries;
use crate::runtime::cluster::clocks::Clocks;
use crate::runtime::cluster::incomplete_copies::Incomplete;
use crate::runtime::cluster::observe_cluster::SurveyError;

/// The pause before the next round while something of ours is under way.
const BUSY: Duration = Duration::from_millis(200);
/// The same after a change that shows at once.
const NEXT: Duration = Duration::from_millis(20);

/// The controller of one term.
pub(crate) struct Controller {
    client: Client,
    settings: ControllerSettings,
    mode: RepairMode,
    board: channel::Sender<Board>,
    leadership: Leadership,
    memory: ControllerMemory,
    concerns: Concerns,
    clocks: Clocks,
    /// Read anew by each new leader.
    incomplete: Option<Incomplete>,
    /// As well.
    extra: Option<Extra>,
    sizes: Sizes,
    recoveries: UserRecoveries,
    focus: Focus,
    last: Option<Instant>,
    /// The last round, when it could not look.
    blind: Option<Instant>,
    gone: Vec<PeerId>,
    said: String,
}

impl Controller {
    /// A controller that has seen nothing yet. `client` asks our own Qdrant.
    pub(crate) fn new(
        client: Client,
        settings: ControllerSettings,
        mode: RepairMode,
        board: channel::Sender<Board>,
        leadership: Leadership,
    ) -> Self {
        Self {
            client,
            settings,
            mode,
            board,
            leadership,
            memory: ControllerMemory::default(),
            concerns: Concerns::default(),
            clocks: Clocks::default(),
            incomplete: None,
            extra: None,
            sizes: Sizes::default(),
            recoveries: UserRecoveries::default(),
            focus: Focus::default(),
            last: None,
            blind: None,
            gone: Vec::new(),
            said: String::new(),
        }
    }

    /// One round; gives the pause before the next one, `None` when that waits for a new post.
    async fn round(&mut self, post: &LeaderContext, posts: &Leadership) -> Option<Duration> {
        let now = Instant::now();
        let mut step = self.last.map_or(Duration::ZERO, |last| now - last);
        if step > post.fresh_for {
            // We slept: what lasted meanwhile is not known, and a count of it would be our own.
            step = Duration::ZERO;
            self.clocks = Clocks::default();
            if let Some(extra) = &mut self.extra {
                extra.interrupted();
            }
        }
        if self.focus.ends(now, self.memory.is_busy()) {
            self.clocks.still = Default::default();
        }
        if let (Some(extra), Some(_)) = (&mut self.extra, self.focus.names()) {
            extra.interrupted();
        }
        let surveyed = self.survey(post, step).await;
        let surveyed = match surveyed {
            Ok((view, clocks)) => self.recall(view).await.map(|view| (view, clocks)),
            Err(error) => Err(error),
        };
        let mut view = match surveyed {
            Ok((view, clocks)) => {
                self.clocks = clocks;
                self.last = Some(now);
                self.blind = None;
                view
            }
            Err(error) => {
                self.last.get_or_insert(now);
                let before = self.blind.replace(now).unwrap_or(now);
                self.concerns.blind(now - before);
                self.show(shown_plan::blind(&chain(&error)), false, false, None);
                return None;
            }
        };
        self.tell_of_peers(&view);
        self.memory.observe(&self.settings, step, &view);
        let mut plan = repair::plan_repairs(&self.settings, &self.memory, &view);
        if plan.withheld.is_some() && self.mode == RepairMode::Act {
            // Only a write proves that consensus works, and only now is it worth one.
            view.commits = self.probe().await;
            plan = repair::plan_repairs(&self.settings, &self.memory, &view);
            if plan
                .actions
                .iter()
                .any(|planned| !planned.action.is_order())
            {
                self.recoveries.observe(&self.client, &view).await;
                self.recoveries.mark(&mut view);
                plan = repair::plan_repairs(&self.settings, &self.memory, &view);
            }
        }
        let orders = match self.mode {
            RepairMode::DryRun => Some(self.orders(&mut view).await),
            RepairMode::Act => None,
        };
        let unready = self.unready(&mut view).await;
        let plans: Vec<&RepairPlan> = [&plan].into_iter().chain(&orders).collect();
        self.concerns
            .observe(&self.settings, step, &view, &self.memory, &plans);
        let collections = view.known().count();
        self.say(&plan, view);
        self.board
            .send_modify(|board| board.status.details.unready = unready);
        let plan = orders.unwrap_or(plan);
        if plan.actions.is_empty() {
            // Qdrant's own transfers are looked at with each post. After one of ours the next may begin.
            return self.memory.is_busy().then_some(BUSY);
        }
        self.focus.on(&plan.actions, collections, now);
        self.act(&plan.actions, posts).await;
        let mut actions = plan.actions.iter().map(|planned| &planned.action);
        Some(match actions.any(|action| action.transfer().is_some()) {
            true => BUSY,
            false => NEXT,
        })
    }

    async fn survey(
        &self,
        post: &LeaderContext,
        step: Duration,
    ) -> Result<(ClusterView, Clocks), SurveyError> {
        // Whether a hung task may be given up is decided without a second look.
        let hung = |peer: &Peer| matches!(peer.liveness, Liveness::Hung { .. });
        // Qdrant may copy from an incomplete copy by itself, which must be seen.
        let complete = self.incomplete.as_ref().is_none_or(Incomplete::is_empty);
        let focus = self.focus.names();
        let focus = focus.filter(|_| complete && !post.peers.values().any(hung));
        observe_cluster::survey_of(&self.client, post, &self.clocks, step, focus).await
    }

    /// The task that may say that it is not ready, since its Qdrant hangs.
    async fn unready(&self, view: &mut ClusterView) -> Option<TaskId> {
        if self.mode == RepairMode::DryRun {
            return None;
        }
        repair::hung_task(&self.settings, view)?;
        if view.commits != Observed::Known(true) {
            view.commits = self.probe().await;
        }
        repair::may_be_unready(&self.settings, view)
    }

    /// Where nothing is to be changed, a task that waits is admitted all the same.
    async fn orders(&self, view: &mut ClusterView) -> RepairPlan {
        let plan = repair::plan_permissions(&self.settings, &self.memory, view);
        if plan.withheld.is_none() {
            return plan;
        }
        view.commits = self.probe().await;
        repair::plan_permissions(&self.settings, &self.memory, view)
    }

    /// Puts into the view what we know besides it: what a restore fills, which copies lack something, and how
    /// many we made too many.
    async fn recall(&mut self, mut view: ClusterView) -> Result<ClusterView, SurveyError> {
        self.leave_alone(&mut view);
        let mut found = BTreeMap::new();
        self.board.send_if_modified(|board| {
            found = std::mem::take(&mut board.status.comparison.lacks);
            false
        });
        let mut incomplete = match self.incomplete.take() {
            Some(known) => known,
            None => Incomplete::read(&self.client).await?,
        };
        incomplete.observe(&found, &view);
        if let Err(error) = incomplete.write(&self.client).await {
            let what = "leave it on record which copies are incomplete";
            tracing::warn!(event = events::REPAIR_FAILED, "{what}: {}", chain(&error));
        }
        incomplete.mark(&mut view);
        self.incomplete = Some(incomplete);
        let mut extra = match self.extra.take() {
            Some(known) => known,
            None => Extra::read(&self.client).await?,
        };
        extra.observe(&found, &mut view);
        if let Err(error) = extra.write(&self.client).await {
            let what = "leave it on record how many copies were made too many";
            tracing::warn!(event = events::REPAIR_FAILED, "{what}: {}", chain(&error));
        }
        self.extra = Some(extra);
        let transfers = self.memory.has_transfer();
        self.sizes.observe(&self.client, &mut view, transfers).await;
        Ok(view)
    }

    /// What is being restored is not healed: its copies are not Active while they are filled, and those
    /// that are may still be empty.
    fn leave_alone(&self, view: &mut ClusterView) {
        let filling = self.board.borrow().status.restore.filling.clone();
        for name in filling {
            if let Observed::Known(all) = &mut view.collections
                && let Some(Observed::Known(collection)) = all.get_mut(&name)
            {
                collection.resharding = true;
            }
        }
    }

    async fn probe(&self) -> Observed<bool> {
        match probe_commit(&self.client).await {
            Ok(()) => Observed::Known(true),
            Err(error) => Observed::Unknown(chain(&error)),
        }
    }

    fn tell_of_peers(&mut self, view: &ClusterView) {
        let gone = view
            .peers
            .iter()
            .filter(|(_, peer)| peer.liveness.is_dead());
        for (peer, there) in gone {
            if !self.gone.contains(peer) {
                tracing::warn!(
                    event = events::PEER_GONE,
                    peer = peer.0,
                    uri = there.uri,
                    "{}",
                    there.liveness
                );
                self.gone.push(*peer);
            }
        }
        self.gone.retain(|peer| {
            let back = matches!(view.liveness(*peer), Some(Liveness::Alive));
            if back {
                tracing::info!(event = events::PEER_BACK, peer = peer.0, "it answers again");
            }
            if !view.peers.contains_key(peer) {
                tracing::info!(
                    event = events::PEER_REMOVED,
                    peer = peer.0,
                    "it is out of Raft"
                );
            }
            !back && view.peers.contains_key(peer)
        });
    }

    fn say(&mut self, plan: &RepairPlan, view: ClusterView) {
        let page = shown_plan::of(plan, &view.service, self.mode);
        let said = shown_plan::gist(plan);
        if said != self.said {
            tracing::info!(
                event = events::REPAIR_PLAN,
                plan = page.to_string(),
                "{said}"
            );
            self.said = said;
        }
        let cluster = Cluster {
            copies: count_copies::count(&view),
            view,
            report: plan.report.clone(),
            at: Timestamp::now(),
        };
        // A removed node gives up its data upon this word.
        let complete = plan.report.is_complete() && self.focus.names().is_none();
        self.show(page, plan.actions.is_empty(), complete, Some(cluster));
    }

    fn show(&self, page: serde_json::Value, idle: bool, complete: bool, cluster: Option<Cluster>) {
        let concerns = self.concerns.alarms(&self.settings);
        self.board.send_modify(|board| {
            board.status.controller.plan = page;
            board.status.controller.planned = Some(Instant::now());
            board.status.controller.idle = idle;
            board.status.controller.complete = complete;
            board.status.details.unready = None;
            board.status.controller.concerns = concerns
                .iter()
                .map(|concern| Raised::new(concern.name(), concern))
                .collect();
            board.status.controller.look(cluster.map(Arc::new));
        });
    }
}

impl LeaderJob for Controller {
    async fn step(&mut self) -> Next {
        let leadership = self.leadership.clone();
        let Some(leader) = leadership.borrow().clone() else {
            return Next::OnUpdate;
        };
        self.round(&leader, &leadership)
            .await
            .map_or(Next::OnUpdate, Next::After)
    }

    fn end(&mut self) {
        self.board.send_modify(|board| {
            board.status.controller = ControllerStatus {
                plan: shown_plan::idle(),
                ..ControllerStatus::default()
            };
            board.status.details.unready = None;
            board.status.comparison.lacks.clear();
        });
    }
}
