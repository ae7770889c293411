//! The loop of one task: observe, decide, report, act, until a signal ends it.

mod alarms;
mod decision_log;
mod dispatch;
mod observe;
mod planner_settings;
mod publish;
mod shutdown;
mod start;

pub(crate) use self::observe::Observer;
pub(crate) use self::planner_settings::long_sleep;

use std::sync::Arc;
use std::time::{Duration, Instant};

use planner::alarms::{AlarmName, Raised};
use planner::backup::verify::plan::VerificationOrder;
use planner::decision::{Action, Decision, NotReady};
use planner::ids::GenerationId;
use planner::membership::health::{Fault, HealthMemory};
use planner::membership::memory::{ElapsedTime, TaskMemory};
use planner::observation::{Disk as DiskView, Observation};
use planner::records::{FORMAT, MemberRecord, NodeState};
use planner::settings::Settings;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use self::observe::Wanted;
use crate::backup::current_work::CurrentWork;
use crate::backup::store::BackupStore;
use crate::backup::verify::Verification;
use crate::config::Config;
use crate::events;
use crate::membership::act::ActionRunner;
use crate::membership::wakefulness::Wakefulness;
use crate::platform::aws::keep_protected::ProtectionKeeper;
use crate::platform::aws::wanted_service::Wanted as WantedByEcs;
use crate::platform::discovery::waiting_tasks::WaitingTasks;
use crate::platform::disk::{Disk, DiskError};
use crate::platform::identity::Identity;
use crate::qdrant::Qdrant;
use crate::qdrant::process::StopBudget;
use crate::repair::PeerWatch;
use crate::runtime::leader::LeaderContext;
use crate::runtime::status::Board;
use crate::store::records::StoreRecords;

/// The controller's task reads the store's members once in so many settled rounds.
const MEMBERS_EVERY: u32 = 10;

/// What a task is made of.
pub(crate) struct TaskParts {
    /// What it was told.
    pub config: Arc<Config>,
    /// Who it is.
    pub identity: Identity,
    /// Its disk.
    pub disk: Disk,
    /// Its side of the store.
    pub ledger: StoreRecords,
    /// Its Qdrant.
    pub qdrant: Qdrant,
    /// Its eyes.
    pub observer: Observer,
    /// How the time from SIGTERM to SIGKILL is divided.
    pub stop_budget: StopBudget,
    /// Who keeps its protection; `None` where there is none.
    pub protection: Option<ProtectionKeeper>,
    /// Who asks what ECS wants; `None` where nobody may.
    pub wanted: Option<WantedByEcs>,
    /// The ECS API, where it can be called.
    pub ecs: Option<crate::platform::aws::service_api::Api>,
    /// Who waits at its control port.
    pub waiting_tasks: WaitingTasks,
    /// Who notices that this process slept.
    pub wakefulness: Wakefulness,
    /// The backups in the store.
    pub backup_store: BackupStore,
    /// The stores that a restore can read.
    pub restore_sources: crate::backup::RestoreSources,
}

enum Round {
    Done { acted: bool },
    Replace,
}

/// What one look came to.
pub(crate) struct ObservedRound {
    pub(crate) seen: Observation,
    pub(crate) decision: Decision,
    /// Since the look before.
    pub(crate) passed: Duration,
}

/// A task between its rounds.
pub(crate) struct Task {
    pub(crate) config: Arc<Config>,
    pub(crate) identity: Identity,
    pub(crate) settings: Settings,
    pub(crate) memory: TaskMemory,
    pub(crate) health: HealthMemory,
    pub(crate) disk: Disk,
    pub(crate) ledger: StoreRecords,
    pub(crate) qdrant: Qdrant,
    pub(crate) observer: Observer,
    pub(crate) board: watch::Sender<Board>,
    /// What we say in our member record until the next decision.
    pub(crate) state: NodeState,
    /// A signal has asked us to stop: rounds go on, and nothing is done any more.
    pub(crate) ending: bool,
    pub(crate) generation: Option<GenerationId>,
    pub(crate) lease: u64,
    pub(crate) probe_commit: bool,
    pub(crate) last_round: Option<Instant>,
    pub(crate) wakefulness: Wakefulness,
    /// When something last happened here: rounds slow down while nothing does.
    pub(crate) stirred: Instant,
    pub(crate) stop_budget: StopBudget,
    pub(crate) journal: decision_log::Journal,
    pub(crate) watch: PeerWatch,
    pub(crate) posts: watch::Sender<Option<LeaderContext>>,
    pub(crate) protection: Option<ProtectionKeeper>,
    pub(crate) wanted: Option<WantedByEcs>,
    pub(crate) waiting_tasks: WaitingTasks,
    /// Rounds since the store's members were last read.
    pub(crate) members_read: u32,
    pub(crate) controller: AbortOnDropHandle<()>,
    /// Which backup this task has a part in.
    pub(crate) calls: CurrentWork,
    pub(crate) backups: Option<BackupHandles>,
    pub(crate) backup_store: BackupStore,
    /// Which verification of a backup this task is to do.
    pub(crate) orders: CurrentWork<VerificationOrder>,
    pub(crate) _verifications: Option<Verification>,
    pub(crate) restorer: AbortOnDropHandle<()>,
    /// The jobs that run until the task ends.
    pub(crate) _jobs: Vec<AbortOnDropHandle<()>>,
}

/// What makes backups.
pub(crate) struct BackupHandles {
    _scheduler: AbortOnDropHandle<()>,
    _worker: AbortOnDropHandle<()>,
}

impl Task {
    /// Reconciles until this task should be replaced: its Qdrant hangs, and the controller says that nothing is lost
    /// with it. ECS ignores failed health checks during its grace period, which may have no end.
    pub(crate) async fn run(&mut self) {
        loop {
            let pause = match self.round().await {
                Ok(Round::Replace) => return,
                Ok(Round::Done { acted }) => self.pause(acted),
                Err(error) => {
                    self.blind(&error);
                    self.config.heartbeat
                }
            };
            // The end of Qdrant is never waited out.
            let child = self.qdrant.running();
            let round = self.config.round;
            let knocked = async {
                // Whoever waits is not waited for faster than by any round that forms.
                tokio::time::sleep(round).await;
                match self.leads() {
                    true => self.waiting_tasks.next().await,
                    false => std::future::pending().await,
                }
            };
            tokio::select! {
                _ = timeout(pause, Qdrant::ended(child)) => {}
                () = knocked => {}
            }
        }
    }

    /// The controller is here.
    fn leads(&self) -> bool {
        self.posts.borrow().is_some()
    }

    /// Our own disk cannot be read: nothing can be decided, so nothing is changed. Qdrant goes on as
    /// it is, and so do we: ending would make ECS delete the disk.
    fn blind(&mut self, error: &DiskError) {
        let why = crate::log::chain(error);
        let alarm = format!("this task's own disk: {why}");
        if self.board.borrow().status.alarms.first() != Some(&alarm) {
            let name = AlarmName::DiskUnreadable;
            tracing::error!(event = events::ALARM, %name, "{alarm}");
        }
        self.posts.send_replace(None);
        self.calls.end();
        self.orders.end();
        self.watch.blind();
        self.board.send_modify(|board| {
            board.turned = Instant::now();
            board.status.hears.clear();
            // Qdrant is not observed meanwhile, so the others must not count on it.
            (board.status.is_voter, board.status.role) = (None, None);
            board.status.controller.complete = false;
            board.status.reason = "this task's own disk cannot be read".to_owned();
            board.status.raised = vec![Raised::new(AlarmName::DiskUnreadable, &alarm)];
            board.status.alarms = vec![alarm];
            board.status.seen.raft = None;
            board.status.seen.peers = None;
        });
    }

    /// Forming is quick, waiting gets calmer the longer nothing happens, membership is calm.
    fn pause(&mut self, acted: bool) -> Duration {
        let (quick, calm) = (self.config.round, self.config.heartbeat);
        if acted {
            // What was done shows in the next look, after a moment.
            self.stirred = Instant::now();
            return quick / 4;
        }
        if self.memory.dns.arriving() {
            return quick / 4;
        }
        if self.qdrant.suspension().is_still() {
            return quick;
        }
        if self.settled() {
            // A round at the very moment when a silence is long enough, not up to a heartbeat
            // later.
            let due = self.watch.due().unwrap_or(calm);
            return due.clamp(quick, calm);
        }
        (self.stirred.elapsed() / 20).clamp(quick, calm)
    }

    /// A ready member in a cluster that works looks less often.
    fn settled(&self) -> bool {
        self.memory.ready
            && self.memory.verified
            && self.state == NodeState::Member
            && !self.probe_commit
            // A Qdrant that cannot start probes nothing, and quorum recovery needs the whole store.
            && self.memory.no_commit.is_zero()
            && self.health.fault().is_none()
    }

    async fn round(&mut self) -> Result<Round, DiskError> {
        self.board
            .send_modify(|board| board.turned = Instant::now());
        if self.disk.finish()? {
            tracing::warn!(
                event = events::FREED_LATE,
                "an interrupted freeing of the disk was finished"
            );
        }
        let disk = self.disk.look()?;
        let empty = DiskView {
            served: disk.served,
            ..DiskView::EMPTY
        };
        if self.last_round.is_none() && disk == empty {
            self.state = NodeState::Empty;
        }
        let looked = self.look(disk).await;
        let ObservedRound { seen, decision, .. } = &looked;
        match (decision.ready.is_ok(), seen.disk.served) {
            (true, false) => self.disk.mark_served(&self.settings.task.0)?,
            (false, true) => self.disk.unmark_served()?,
            _ => {}
        }
        // Said before it is done, so that nobody takes us for empty while we act.
        let record = decision_log::decision(seen, decision);
        let alarms = self.alarms(seen, decision);
        self.publish(seen, decision, &record, alarms.clone());
        if self.journal.decided(seen, decision, &record, alarms) {
            self.stirred = Instant::now();
        }
        if decision.ready == Err(NotReady::Hangs) && self.identity.ecs_service.is_some() {
            return Ok(Round::Replace);
        }
        self.renew(seen, decision.renew_lease).await;
        let acted = self.act(&decision.action, seen).await;
        Ok(Round::Done { acted })
    }

    /// Sees everything once and decides upon it; what is to be done is not done here.
    pub(crate) async fn look(&mut self, disk: DiskView) -> ObservedRound {
        self.heartbeat(&disk).await;
        let label = disk.label.clone();
        let wanted_settled = self.settled();
        // Now and then the controller's task looks for newcomers whom DNS does not list.
        let all_members = self.leads() && self.members_read >= MEMBERS_EVERY;
        self.members_read = match all_members || !wanted_settled {
            true => 0,
            false => self.members_read.saturating_add(1),
        };
        let knocked = self.waiting_tasks.waiting();
        let wanted = Wanted {
            stage: label.as_ref().map(|label| (label.stage, &label.generation)),
            settled: wanted_settled,
            probe_commit: self.probe_commit,
            waits: !self.memory.ready,
            all_members,
            knocked: &knocked,
        };
        let seen = self
            .observer
            .look(disk, &mut self.ledger, &mut self.qdrant, wanted)
            .await;
        let now = Instant::now();
        let wakes = self.qdrant.suspension().wakes();
        let passed = ElapsedTime {
            time: self.last_round.map_or(Duration::ZERO, |last| now - last),
            asleep: self.wakefulness.longest_sleep(),
        };
        self.last_round = Some(now);
        let own = self.qdrant.inspection();
        let decision = (self.health).decide(&self.settings, &mut self.memory, passed, &seen, &own);
        if self.health.fault() == Some(Fault::LayoutDiffers) {
            self.qdrant.inspect_again();
        }
        let still = self.qdrant.suspension();
        still.decided(decision.suspend, wakes);
        self.state = decision.state;
        self.generation.clone_from(&decision.generation);
        self.probe_commit = decision.probe_commit;
        self.look_after_peers(&seen, &decision, passed, !wanted_settled);
        ObservedRound {
            seen,
            decision,
            passed: passed.time,
        }
    }

    async fn act(&mut self, action: &Action, seen: &Observation) -> bool {
        if *action == Action::Wait {
            return false;
        }
        let service = self.settings.service.clone();
        let mut runner = ActionRunner {
            disk: &self.disk,
            ledger: &mut self.ledger,
            qdrant: &mut self.qdrant,
            service: &service,
            stack: self.settings.stack.as_deref(),
        };
        match runner.act(action, seen).await {
            Ok(()) => {
                self.journal.acted();
                true
            }
            Err(error) => {
                self.journal.failed(action, &crate::log::chain(&error));
                false
            }
        }
    }

    async fn heartbeat(&mut self, disk: &DiskView) {
        let member = MemberRecord {
            format: FORMAT,
            heartbeat: 0,
            state: self.state,
            address: self.settings.address,
            generation: self.generation.clone(),
            quarantined: disk.quarantined,
            peer_id: disk.peer_id,
            zone: self.identity.zone.clone(),
            revision: self.identity.revision.clone(),
        };
        let heartbeat = self.ledger.heartbeat(member, self.config.heartbeat).await;
        self.journal.store(
            "write our heartbeat",
            heartbeat.err().map(|e| crate::log::chain(&e)),
        );
    }

    async fn renew(&mut self, seen: &Observation, wanted: bool) {
        let mut trouble = None;
        if let (true, Some(label)) = (wanted, &seen.disk.label) {
            self.lease += 1;
            let claim = label.claims().map_or(&label.generation, |(claim, _)| claim);
            let renewed = self.ledger.renew(claim, self.lease).await;
            trouble = renewed.err().map(|error| crate::log::chain(&error));
        }
        self.journal.store("renew our lease", trouble);
    }
}
