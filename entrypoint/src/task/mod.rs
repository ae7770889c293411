//! The reconcile loop of one task: observe, decide, report and act, until a signal stops it.

mod alarms;
mod decision_log;
mod dispatch;
mod drained;
mod log_end;
mod node_orders;
mod observe;
mod optimizers;
mod planner_settings;
mod publish;
mod rescue;
mod shutdown;
mod silent_peers;
mod start;

pub(crate) use self::node_orders::NodeAction;
pub(crate) use self::observe::Observer;
pub(crate) use self::planner_settings::freeze_threshold;
pub(crate) use self::rescue::{Order, QueuedOrder};

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use planner::alarms::{ActiveAlarm, AlarmName};
use planner::decision::{Action, Decision, NotReady};
use planner::ids::GenerationId;
use planner::membership::health::{Fault, QdrantHealthDetails, QdrantHealthTracker};
use planner::membership::memory::{ElapsedTime, MembershipState};
use planner::names::ShardRef;
use planner::observation::{Disk as DiskView, Observation};
use planner::observed::Observed;
use planner::records::verification::VerificationAssignment;
use planner::records::{FORMAT, HeartbeatRecord, NodeState, RescueStatus};
use planner::settings::Settings;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use self::observe::ObservationScope;
use crate::backup::current_assignment::CurrentAssignment;
use crate::backup::store::BackupStore;
use crate::backup::write_log::shipper::Shipper;
use crate::config::Config;
use crate::events;
use crate::membership::act::ActionRunner;
use crate::membership::freeze_detector::FreezeDetector;
use crate::platform::aws::keep_protected::ProtectionKeeper;
use crate::platform::aws::service_api::EcsApi;
use crate::platform::aws::service_poller::ServicePoller as WantedByEcs;
use crate::platform::discovery::waiting_tasks::WaitingTasks;
use crate::platform::disk::{Disk, DiskError};
use crate::platform::identity::Identity;
use crate::qdrant::Qdrant;
use crate::qdrant::process::StopBudget;
use crate::repair::PeerLivenessTracker;
use crate::runtime::leader::{JobDriver, LeaderContext};
use crate::runtime::status::SharedState;
use crate::store::records::StoreRecords;
use crate::verify::VerificationHandle;

/// In a stable cluster, the leader reads the member records from the store at this interval, counted in reconcile
/// iterations.
const MEMBERS_EVERY: u32 = 10;

/// The dependencies that [`Task::new`] takes.
pub(crate) struct TaskDependencies {
    pub config: Arc<Config>,
    pub identity: Identity,
    pub disk: Disk,
    /// This task's access to the cluster records in the store.
    pub store_records: StoreRecords,
    pub qdrant: Qdrant,
    pub observer: Observer,
    /// How the time between SIGTERM and SIGKILL is divided among the shutdown steps.
    pub stop_budget: StopBudget,
    /// Maintains ECS task protection; `None` if protection is unavailable.
    pub protection: Option<ProtectionKeeper>,
    /// Polls ECS for the service's desired state; `None` if the ECS API is unavailable.
    pub service_poller: Option<WantedByEcs>,
    /// The client for the ECS API; `None` if the API is unavailable.
    pub ecs: Option<EcsApi>,
    /// The tasks that have asked for admission on the control port.
    pub waiting_tasks: WaitingTasks,
    /// Detects that this process was frozen.
    pub freeze_detector: FreezeDetector,
    pub backup_store: BackupStore,
    pub shipper: Shipper,
    /// The stores that a restore can read.
    pub restore_sources: crate::restore::sources::RestoreSources,
    pub saved_points: crate::repair::saved_points::SavedPoints,
    pub queued_orders: mpsc::Receiver<QueuedOrder>,
}

enum Iteration {
    Done {
        acted: bool,
    },
    /// Holds the reason.
    Replace(&'static str),
}

/// The observation and the decision of one iteration.
pub(crate) struct ObservedIteration {
    pub(crate) observation: Observation,
    pub(crate) decision: Decision,
    pub(crate) since_last_observation: Duration,
}

/// The state that the reconcile loop keeps between iterations.
pub(crate) struct Task {
    pub(crate) config: Arc<Config>,
    pub(crate) identity: Identity,
    pub(crate) settings: Settings,
    pub(crate) membership: MembershipState,
    pub(crate) health: QdrantHealthTracker,
    /// Whether Qdrant's read lease has expired.
    refuses_reads: watch::Receiver<bool>,
    /// `None` until the disk has been searched for collections that are set aside.
    pub(crate) rescue: Option<RescueStatus>,
    pub(crate) set_aside_replicas: BTreeSet<ShardRef>,
    pub(crate) queued_orders: mpsc::Receiver<QueuedOrder>,
    pub(crate) disk: Disk,
    pub(crate) store_records: StoreRecords,
    pub(crate) qdrant: Qdrant,
    pub(crate) observer: Observer,
    pub(crate) shared_state: watch::Sender<SharedState>,
    /// The node state that this task's heartbeats report, as of the latest decision.
    pub(crate) state: NodeState,
    /// Whether they omit its quarantined data.
    hides_quarantine: bool,
    /// Shutdown has begun: the loop still observes and reports, but runs no actions.
    pub(crate) is_stopping: bool,
    pub(crate) ecs: Option<EcsApi>,
    /// This task has asked ECS to stop it.
    pub(crate) is_stop_requested: bool,
    /// While the task is drained: when it next considers asking for that.
    pub(crate) stop_due: Option<Instant>,
    pub(crate) generation: Option<GenerationId>,
    pub(crate) claim_lease_counter: u64,
    pub(crate) should_probe_commit: bool,
    pub(crate) log_end: log_end::LogEndReader,
    pub(crate) last_iteration: Option<Instant>,
    pub(crate) freeze_detector: FreezeDetector,
    /// When the task last acted or changed its decision. The loop slows down while it is idle.
    pub(crate) last_activity: Instant,
    pub(crate) stop_budget: StopBudget,
    pub(crate) decision_log: decision_log::DecisionLog,
    pub(crate) peer_liveness: PeerLivenessTracker,
    pub(crate) silent_peers: silent_peers::SilentPeers,
    pub(crate) leadership: watch::Sender<Option<LeaderContext>>,
    pub(crate) leader_job_driver: JobDriver,
    pub(crate) protection: Option<ProtectionKeeper>,
    pub(crate) service_poller: Option<WantedByEcs>,
    pub(crate) waiting_tasks: WaitingTasks,
    /// The number of iterations since the member records were last read from the store.
    pub(crate) iterations_since_members_read: u32,
    pub(crate) controller: AbortOnDropHandle<()>,
    /// The backup that this task currently takes part in.
    pub(crate) current_backup: CurrentAssignment,
    pub(crate) backups: Option<BackupHandles>,
    pub(crate) backup_store: BackupStore,
    pub(crate) shipper: Shipper,
    /// The backup verification that is currently assigned to this task.
    pub(crate) current_verification: CurrentAssignment<VerificationAssignment>,
    pub(crate) _verifications: Option<VerificationHandle>,
    pub(crate) restorer: AbortOnDropHandle<()>,
    /// The jobs that run until the task ends.
    pub(crate) _jobs: Vec<AbortOnDropHandle<()>>,
}

/// Keeps the backup scheduler and worker running; dropping it aborts both.
pub(crate) struct BackupHandles {
    _scheduler: AbortOnDropHandle<()>,
    _worker: AbortOnDropHandle<()>,
    _log_watch: AbortOnDropHandle<()>,
}

impl Task {
    /// Runs the reconcile loop until the controller confirms that this task can be replaced without losing data, and
    /// returns why it should be. The task must exit by itself, because ECS ignores failed health checks during the
    /// health check grace period, which may be unlimited.
    pub(crate) async fn run(&mut self) -> &'static str {
        let mut order = None;
        loop {
            let pause = match self.round(order.take()).await {
                Ok(Iteration::Replace(why)) => return why,
                Ok(Iteration::Done { acted }) => self.pause(acted),
                Err(error) => {
                    self.report_unreadable_disk(&error);
                    self.config.heartbeat
                }
            };
            // Wake up immediately if Qdrant exits.
            let child = self.qdrant.running_process();
            let round = self.config.reconcile_interval;
            let leads = self.leads();
            let admission_requested = async {
                // Admission requests wake the leader early, but at most once per `ENTRYPOINT_ROUND`.
                tokio::time::sleep(round).await;
                match leads {
                    true => self.waiting_tasks.wait_for_request().await,
                    false => std::future::pending().await,
                }
            };
            tokio::select! {
                _ = timeout(pause, Qdrant::wait_for_exit(child)) => {}
                () = admission_requested => {}
                Some(received) = self.queued_orders.recv() => order = Some(received),
            }
        }
    }

    /// Whether this task runs the controller.
    fn leads(&self) -> bool {
        self.leadership.borrow().is_some()
    }

    /// Raises an alarm and stops the leader jobs, because no decision is possible without the local disk. Qdrant and
    /// this process keep running: if the task exited, ECS would delete the disk.
    fn report_unreadable_disk(&mut self, error: &DiskError) {
        let why = crate::log::error_chain(error);
        let alarm = format!("cannot read this node's disk: {why}");
        if self.shared_state.borrow().status.alarm_texts.first() != Some(&alarm) {
            let name = AlarmName::DiskUnreadable;
            tracing::error!(event = events::ALARM, %name, "{alarm}");
        }
        self.leadership.send_replace(None);
        self.current_backup.cancel();
        self.current_verification.cancel();
        self.peer_liveness.record_observation_gap();
        self.shared_state.send_modify(|shared_state| {
            shared_state.last_loop_progress_at = Instant::now();
            shared_state.status.reachable_peers.clear();
            // Clear the Raft role: Qdrant is not observed while the disk is unreadable, so other tasks cannot trust it.
            (shared_state.status.is_voter, shared_state.status.raft_role) = (None, None);
            shared_state.set_fully_replicated(false);
            shared_state.status.phase_reason = "cannot read this node's disk".to_owned();
            shared_state.status.active_alarms =
                vec![ActiveAlarm::new(AlarmName::DiskUnreadable, &alarm)];
            shared_state.status.alarm_texts = vec![alarm];
            shared_state.status.observations.raft = None;
            shared_state.status.observations.peers = None;
        });
    }

    /// Returns the delay before the next iteration: short while the cluster forms, growing while the task is idle, and
    /// up to one heartbeat interval for a ready member of a working cluster.
    fn pause(&mut self, acted: bool) -> Duration {
        let (shortest, longest) = (self.config.reconcile_interval, self.config.heartbeat);
        if acted {
            // Run the next iteration soon, to observe the effect of the action.
            self.last_activity = Instant::now();
            return shortest / 4;
        }
        if self.membership.dns.is_almost_settled() {
            return shortest / 4;
        }
        if self.qdrant.suspension().is_suspended() {
            return shortest;
        }
        if self.settled() {
            // Wake up exactly when an unreachable peer's timeout expires, rather than up to a heartbeat later.
            let due = self
                .peer_liveness
                .time_until_next_timeout()
                .unwrap_or(longest);
            return due.clamp(shortest, longest);
        }
        (self.last_activity.elapsed() / 20).clamp(shortest, longest)
    }

    /// Whether this task is a ready member of a working cluster, which can reconcile less often.
    fn settled(&self) -> bool {
        self.membership.has_become_ready
            && self.membership.is_membership_verified
            && self.state == NodeState::Member
            && !self.should_probe_commit
            // No test writes are made while Qdrant cannot start, so `probe_commit` alone would miss a quorum loss.
            // Quorum recovery needs a full read of the store.
            && self.membership.without_commit_for.is_zero()
            && self.health.fault().is_none()
    }

    async fn round(&mut self, order: Option<QueuedOrder>) -> Result<Iteration, DiskError> {
        self.shared_state
            .send_modify(|shared_state| shared_state.last_loop_progress_at = Instant::now());
        if self.disk.finish_interrupted_cleanup()? {
            tracing::warn!(
                event = events::FREED_LATE,
                "Finished an interrupted cleanup of Qdrant's local files"
            );
        }
        let disk = self.disk.observe()?;
        let empty = DiskView {
            was_ready: disk.was_ready,
            ..DiskView::EMPTY
        };
        if self.last_iteration.is_none() && disk == empty {
            self.state = NodeState::Empty;
        }
        let observed = self.observe_and_decide(disk).await;
        let ObservedIteration {
            observation,
            decision,
            ..
        } = &observed;
        match (decision.ready.is_ok(), observation.disk.was_ready) {
            (true, false) => self.disk.mark_ready(&self.settings.task.0)?,
            (false, true) => self.disk.unmark_ready()?,
            _ => {}
        }
        self.update_rescue_status(observation, decision)?;
        // Publish the decision before acting on it, or other tasks could assume during the action that this task has no
        // data.
        let record = decision_log::decision_as_json(observation, decision);
        let alarms = self.alarms(observation, decision);
        self.publish_status(observation, decision, &record, alarms.clone());
        if self
            .decision_log
            .log_decision(observation, decision, &record, alarms)
        {
            self.last_activity = Instant::now();
        }
        if decision.ready == Err(NotReady::QdrantHung) && self.identity.ecs_service.is_some() {
            return Ok(Iteration::Replace(
                "Qdrant is hung and its replicas exist elsewhere; stopping so that ECS replaces this task",
            ));
        }
        if self.must_exit_for_replacement(observation).await {
            return Ok(Iteration::Replace(node_orders::REPLACED));
        }
        self.stop_if_left_running(observation).await;
        self.renew(observation, decision.renew_claim_lease).await;
        // The decision is outdated once an order has changed the disk or stopped Qdrant.
        let is_rescued = match order {
            Some(order) => self.apply_queued_order(order, observation).await,
            None => false,
        };
        let acted = is_rescued || self.act(&decision.action, observation).await;
        Ok(Iteration::Done { acted })
    }

    /// Writes the heartbeat, observes and decides. The caller runs the resulting action.
    pub(crate) async fn observe_and_decide(&mut self, disk: DiskView) -> ObservedIteration {
        self.heartbeat(&disk).await;
        self.decision_log.record_store_result(
            "ship the write log to the store",
            self.shipper.store_failure(Instant::now()),
        );
        let label = disk.label.clone();
        let desired_settled = self.settled();
        // The controller periodically reads all member records to find new tasks that DNS does not list.
        let reads_all_member_records =
            self.leads() && self.iterations_since_members_read >= MEMBERS_EVERY;
        self.iterations_since_members_read = match reads_all_member_records || !desired_settled {
            true => 0,
            false => self.iterations_since_members_read.saturating_add(1),
        };
        let knocked = self.waiting_tasks.addresses();
        let desired = ObservationScope {
            stage: label
                .as_ref()
                .map(|label| (label.membership_stage, &label.generation)),
            is_ready_verified_member: desired_settled,
            should_probe_commit: self.should_probe_commit,
            awaits_admission: !self.membership.has_become_ready,
            reads_all_member_records,
            admission_requesters: &knocked,
        };
        let mut observation = self
            .observer
            .observe(disk, &mut self.store_records, &mut self.qdrant, desired)
            .await;
        observation.stopped_tasks = self
            .silent_peers
            .observe(&observation, &self.settings.service);
        if let Observed::Known(store) = &mut observation.store {
            store.log_end = self.log_end.answer();
        }
        let now = Instant::now();
        let wakes = self.qdrant.suspension().freeze_count();
        let passed = ElapsedTime {
            total: self
                .last_iteration
                .map_or(Duration::ZERO, |last| now - last),
            longest_freeze: self.freeze_detector.take_longest_freeze(),
        };
        self.last_iteration = Some(now);
        let own = QdrantHealthDetails {
            refuses_reads: *self.refuses_reads.borrow(),
            ..self.qdrant.latest_health_inspection()
        };
        let decision = (self.health).decide(
            &self.settings,
            &mut self.membership,
            passed,
            &observation,
            &own,
        );
        if self.health.fault() == Some(Fault::LayoutDiffers) {
            self.qdrant.force_next_inspection();
        }
        let suspension = self.qdrant.suspension();
        suspension.suspend_or_resume(decision.suspend_qdrant, wakes);
        self.state = decision.reported_state;
        self.hides_quarantine = decision.hides_quarantine;
        self.generation.clone_from(&decision.generation);
        self.should_probe_commit = decision.make_probe_write;
        self.log_end.ask(decision.read_log_after.as_ref());
        self.update_liveness_and_leadership(&observation, &decision, passed, !desired_settled);
        ObservedIteration {
            observation,
            decision,
            since_last_observation: passed.total,
        }
    }

    async fn act(&mut self, action: &Action, observation: &Observation) -> bool {
        if *action == Action::Wait {
            return false;
        }
        let service = self.settings.service.clone();
        let mut runner = ActionRunner {
            disk: &self.disk,
            store_records: &mut self.store_records,
            qdrant: &mut self.qdrant,
            service: &service,
            stack: self.settings.stack.as_deref(),
        };
        match runner.act(action, observation).await {
            Ok(()) => {
                self.decision_log.record_action_success();
                true
            }
            Err(error) => {
                self.decision_log
                    .log_failure(action, &crate::log::error_chain(&error));
                false
            }
        }
    }

    async fn heartbeat(&mut self, disk: &DiskView) {
        let member = HeartbeatRecord {
            format: FORMAT,
            counter: 0,
            state: self.state,
            address: self.settings.address,
            generation: self.generation.clone(),
            has_quarantined_data: disk.has_quarantined_data && !self.hides_quarantine,
            peer_id: disk.peer_id,
            voters: disk.voters.clone(),
            applied_index: disk.applied_index,
            zone: self.identity.zone.clone(),
            revision: self.identity.revision.clone(),
        };
        let heartbeat = self
            .store_records
            .heartbeat(member, self.config.heartbeat)
            .await;
        self.decision_log.record_store_result(
            "write the heartbeat to the store",
            heartbeat.err().map(|e| crate::log::error_chain(&e)),
        );
    }

    async fn renew(&mut self, observation: &Observation, desired: bool) {
        let mut failure = None;
        if let (true, Some(label)) = (desired, &observation.disk.label) {
            self.claim_lease_counter += 1;
            let claim = label
                .claimed_generation()
                .map_or(&label.generation, |(claim, _)| claim);
            let renewed = self
                .store_records
                .renew_claim_lease(claim, self.claim_lease_counter)
                .await;
            failure = renewed.err().map(|error| crate::log::error_chain(&error));
        }
        self.decision_log
            .record_store_result("renew the claim's lease in the store", failure);
    }
}
