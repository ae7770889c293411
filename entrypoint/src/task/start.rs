//! Builds a [`Task`] and starts its background jobs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use planner::membership::health::QdrantHealthTracker;
use planner::membership::memory::MembershipState;
use planner::membership::read_lease::heartbeat_lag;
use planner::records::{Image, NodeDetails};
use qdrant_api::Client;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::backup::current_assignment::CurrentAssignment;
use crate::backup::retention_settings;
use crate::backup::scheduler::{self, BackupScheduler};
use crate::backup::worker::BackupWorker;
use crate::backup::write_log::{self, watch::LogWatch};
use crate::canary::Canary;
use crate::membership::read_lease::ReadLeaseKeeper;
use crate::platform::vitals::{ClientLoadDetector, LoadRecorder, Sampler};
use crate::repair::content::ContentComparer;
use crate::repair::{
    ClockComparer, ComparisonFindings, Controller, PeerLivenessTracker, StaleRecordRemover,
};
use crate::restore::Restorer;
use crate::runtime::leader::JobDriver;
use crate::runtime::status::{SharedState, Status};
use crate::task::decision_log;
use crate::verify;

use super::log_end::LogEndReader;
use super::optimizers::watch_optimizers;
use super::planner_settings::{controller_settings, membership_settings};
use super::silent_peers::SilentPeers;
use super::{BackupHandles, Task, TaskDependencies};

/// Builds a closure that clones the named values on each call and then evaluates `$job`.
macro_rules! cloning {
    ($($name:ident),+ => $job:expr) => {{
        $(let $name = $name.clone();)+
        move || {
            $(let $name = $name.clone();)+
            $job
        }
    }};
}

/// The interval between samples of memory, disk and other resource usage.
const VITALS_PAUSE: Duration = Duration::from_secs(10);

/// Samples resource usage separately from the reconcile loop, so that a hung file system cannot block the loop.
async fn sample_vitals(
    mut sampler: Sampler,
    qdrant: Client,
    shared_state: watch::Sender<SharedState>,
) {
    let mut pressure = ClientLoadDetector::new();
    let mut load = LoadRecorder::new(shared_state.borrow().status.observations.load.clone());
    loop {
        crate::platform::heap::trim();
        let pid = shared_state.borrow().status.qdrant_pid();
        let (vitals, alarms) = sampler.sample(pid).await;
        load.observe(&vitals, &qdrant).await;
        let busy = pressure.observe(vitals.cpu, &qdrant).await;
        // Do not notify the status watchers: the next iteration of the reconcile loop publishes the sample.
        shared_state.send_if_modified(|shared_state| {
            (
                shared_state.status.vitals,
                shared_state.status.observations.resource_alarms,
            ) = (vitals, alarms);
            shared_state.status.observations.is_busy_with_clients = busy;
            false
        });
        tokio::time::sleep(VITALS_PAUSE).await;
    }
}

impl Task {
    /// Starts the background jobs. Returns the task, a receiver for its status, and the canary runner.
    pub(crate) fn new(parts: TaskDependencies) -> (Self, watch::Receiver<SharedState>, Canary) {
        let TaskDependencies {
            config,
            identity,
            disk,
            store_records,
            qdrant,
            observer,
            stop_budget,
            protection,
            service_poller,
            ecs,
            waiting_tasks,
            freeze_detector,
            backup_store,
            shipper,
            restore_sources,
            saved_points,
            queued_orders,
        } = parts;
        let settings = membership_settings(&config, &identity);
        let mut status = Status {
            zone: identity.zone.clone(),
            details: NodeDetails {
                revision: identity.revision.clone(),
                qdrant_version: qdrant.version().map(str::to_owned),
                task_created_unix_ms: identity.created_at_unix_ms,
                configured_cluster_size: Some(config.cluster_size),
                image: Image {
                    is_qdrant_patched: qdrant.is_patched(),
                    ..Image::default()
                },
                supports_mixed_tls_peers: qdrant.supports_mixed_tls(),
                ..NodeDetails::default()
            },
            qdrant_process: qdrant.process_status_json(),
            ..Status::starting(
                &settings.service,
                &settings.task,
                settings.address,
                qdrant.uri(),
            )
        };
        status.observations.makes_backups = config.backup_interval().is_some();
        let state = status.state;
        let (shared_state, reader) = watch::channel(SharedState {
            signals: Default::default(),
            status,
            last_loop_progress_at: Instant::now(),
        });
        let repair_settings = controller_settings(&config);
        let (leadership_sender, leadership) = watch::channel(None);
        let leader_job_driver = JobDriver::new(leadership.clone());
        let (client, mode) = (qdrant.client(), config.repair_mode);
        let prober = observer.prober();
        let findings = ComparisonFindings::new(shared_state.clone());
        let controller = leader_job_driver.spawn(
            "controller",
            cloning!(client, prober, repair_settings, findings, leadership => Controller::new(client, prober, repair_settings, mode, findings, leadership)),
        );
        let (records, loss_timeout) = (store_records.handle_for_other_loop(), config.loss_timeout);
        let sweeper = leader_job_driver.spawn(
            "member cleanup",
            cloning!(client, prober, ecs => StaleRecordRemover::new(client, records.handle_for_other_loop(), prober, ecs, mode, loss_timeout)),
        );
        let interval = config.divergence_interval;
        let comparer = leader_job_driver.spawn(
            "clock comparison",
            cloning!(client, findings, leadership => ClockComparer::new(client, interval, findings, leadership)),
        );
        let content = Arc::new(ContentComparer::new(
            client.clone(),
            prober.clone(),
            interval,
            mode,
            findings,
            saved_points,
            leadership.clone(),
        ));
        let content = leader_job_driver.spawn("comparison", move || content.leader_job());
        let (current_backup, called) = CurrentAssignment::new();
        // The restore job runs even if backups are disabled, because the store may hold earlier backups.
        let restorer = leader_job_driver.spawn(
            "restore",
            cloning!(config, client, prober, restore_sources, shared_state, leadership => Restorer::new(&config, client, prober, restore_sources, shared_state, leadership)),
        );
        let (current_verification, ordered) = CurrentAssignment::new();
        let verifications = verify::start(
            &config,
            verify::Dependencies {
                backup_store: backup_store.clone(),
                client: qdrant.client().clone(),
                task: settings.task.clone(),
                shared_state: shared_state.clone(),
                running_backup: called.clone(),
            },
            &leader_job_driver,
            leadership.clone(),
            ordered,
        );
        let backups = retention_settings(&config).map(|retention| {
            let scheduled = scheduler::Settings {
                    retention,
                    task: settings.task.clone(),
                    storage_dir: config.qdrant.storage_path.clone(),
                    final_backup_time_limit: stop_budget.hand_over_time_left(Duration::ZERO),
                };
let scheduler = cloning!(scheduled, client, backup_store, shared_state, leadership => BackupScheduler::new(scheduled, client, backup_store, shared_state, leadership));
            let worker = BackupWorker::new(
                backup_store.clone(),
                qdrant.client().clone(),
                settings.task.clone(),
                config.qdrant.storage_path.clone(),
            );
            let watched = write_log::watch::Settings {
                interval: scheduled.retention.backup_interval,
                keep: config.write_log_keep(),
                pause: config.heartbeat * 30,
            };
            let log_watch = cloning!(client, backup_store, shared_state, leadership => LogWatch::new(watched, client, backup_store, shared_state, leadership));
            BackupHandles {
                _log_watch: leader_job_driver.spawn("write log", log_watch),
                _scheduler: leader_job_driver.spawn("backup", scheduler),
                _worker: AbortOnDropHandle::new(tokio::spawn(worker.run(called))),
            }
        });
        let sampling = sample_vitals(
            Sampler::new(&config),
            qdrant.client().clone(),
            shared_state.clone(),
        );
        let reserve = crate::platform::disk::reserve::maintain_reserved_space(
            config.qdrant.storage_path.clone(),
        );
        let optimizers = watch_optimizers(qdrant.client().clone(), shared_state.clone());
        let vitals = AbortOnDropHandle::new(tokio::spawn(async {
            tokio::join!(sampling, reserve, optimizers);
        }));
        let canary = Canary::new(
            qdrant.client().clone(),
            config.canary,
            shared_state.clone(),
            leadership.clone(),
        );
        let has_write_log = config.write_log_keep().is_some();
        let log_end = LogEndReader::new(backup_store.clone(), has_write_log, settings.task.clone());
        let (refuses_reads_sender, refuses_reads) = watch::channel(false);
        let read_lease = qdrant.is_patched().then(|| ReadLeaseKeeper {
            qdrant: qdrant.client().clone(),
            store_records: store_records.handle_for_other_loop(),
            shared_state: reader.clone(),
            heartbeat_lag: heartbeat_lag(config.heartbeat, config.probe_timeout),
            refuses_reads: refuses_reads_sender,
        });
        let mut jobs = vec![
            sweeper,
            comparer,
            content,
            vitals,
            leader_job_driver.spawn("canary", cloning!(canary => canary)),
        ];
        jobs.extend(read_lease.map(|keeper| AbortOnDropHandle::new(tokio::spawn(keeper.run()))));
        let task = Self {
            refuses_reads,
            health: QdrantHealthTracker::new(config.dead_timeout),
            rescue: None,
            silent_peers: SilentPeers::new(&config, ecs.clone()),
            set_aside_replicas: Default::default(),
            queued_orders,
            config,
            identity,
            settings,
            membership: MembershipState::default(),
            disk,
            store_records,
            qdrant,
            observer,
            shared_state,
            state,
            is_stopping: false,
            ecs,
            is_stop_requested: false,
            stop_due: None,
            generation: None,
            claim_lease_counter: 0,
            should_probe_commit: false,
            hides_quarantine: false,
            log_end,
            last_iteration: None,
            freeze_detector,
            last_activity: Instant::now(),
            stop_budget,
            decision_log: decision_log::DecisionLog::default(),
            peer_liveness: PeerLivenessTracker::new(repair_settings),
            leadership: leadership_sender,
            protection,
            service_poller,
            waiting_tasks,
            iterations_since_members_read: 0,
            controller,
            current_backup,
            backups,
            backup_store,
            shipper,
            current_verification,
            _verifications: verifications,
            restorer,
            _jobs: jobs,
            leader_job_driver,
        };
        (task, reader, canary)
    }
}
