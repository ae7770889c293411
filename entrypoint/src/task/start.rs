//! Builds a [`Task`] and starts its background jobs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use planner::membership::health::HealthMemory;
use planner::membership::memory::TaskMemory;
use planner::records::NodeDetails;
use qdrant_api::Client;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::backup::current_work::CurrentWork;
use crate::backup::retention_settings;
use crate::backup::scheduler::{self, BackupScheduler};
use crate::backup::worker::BackupWorker;
use crate::canary::Canary;
use crate::platform::vitals::{ClientPressure, Sampler};
use crate::repair::content::ContentVerifier;
use crate::repair::{Comparer, Controller, Findings, PeerWatch, StaleRecordRemover};
use crate::restore::Restorer;
use crate::runtime::leader::JobDriver;
use crate::runtime::status::{SharedStatus, Status};
use crate::task::decision_log;
use crate::verify;

use super::planner_settings::{controller_settings, settings};
use super::{BackupHandles, Task, TaskParts};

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
    shared_status: watch::Sender<SharedStatus>,
) {
    let mut pressure = ClientPressure::new();
    loop {
        crate::platform::heap::trim();
        let pid = shared_status.borrow().status.qdrant_pid();
        let (vitals, alarms) = sampler.sample(pid).await;
        let busy = pressure.observe(vitals.cpu, &qdrant).await;
        // Do not notify the status watchers: the next iteration of the reconcile loop publishes the sample.
        shared_status.send_if_modified(|shared_status| {
            (
                shared_status.status.vitals,
                shared_status.status.seen.resource_alarms,
            ) = (vitals, alarms);
            shared_status.status.seen.busy = busy;
            false
        });
        tokio::time::sleep(VITALS_PAUSE).await;
    }
}

impl Task {
    /// Starts the background jobs. Returns the task, a receiver for its status, and the canary runner.
    pub(crate) fn new(parts: TaskParts) -> (Self, watch::Receiver<SharedStatus>, Canary) {
        let TaskParts {
            config,
            identity,
            disk,
            store_records,
            qdrant,
            observer,
            stop_budget,
            protection,
            wanted,
            ecs,
            waiting_tasks,
            wakefulness,
            backup_store,
            restore_sources,
            saved_points,
            rescue_orders,
        } = parts;
        let settings = settings(&config, &identity);
        let status = Status {
            zone: identity.zone.clone(),
            details: NodeDetails {
                revision: identity.revision.clone(),
                qdrant: qdrant.release().map(str::to_owned),
                created: identity.created,
                size: Some(config.cluster_size),
                repository: true,
                other_stores: true,
                compares: true,
                mixes_tls: qdrant.mixes_tls(),
                write_fence: qdrant.has_write_fence(),
                ..NodeDetails::default()
            },
            child: qdrant.describe(),
            ..Status::starting(
                &settings.service,
                &settings.task,
                settings.address,
                qdrant.uri(),
            )
        };
        let state = status.state;
        let (shared_status, reader) = watch::channel(SharedStatus {
            signals: Default::default(),
            status,
            last_progress: Instant::now(),
        });
        let repair_settings = controller_settings(&config);
        let (leadership_sender, leadership) = watch::channel(None);
        let driver = JobDriver::new(leadership.clone());
        let (client, mode) = (qdrant.client(), config.repair_mode);
        let prober = observer.prober();
        let findings = Findings::new(shared_status.clone());
        let controller = driver.spawn(
            "controller",
            cloning!(client, prober, repair_settings, findings, leadership => Controller::new(client, prober, repair_settings, mode, findings, leadership)),
        );
        let (records, loss_timeout) = (store_records.second_handle(), config.loss_timeout);
        let sweeper = driver.spawn(
            "member cleanup",
            cloning!(client, prober, ecs => StaleRecordRemover::new(client, records.second_handle(), prober, ecs, mode, loss_timeout)),
        );
        let (interval, ordered_writes) = (
            config.divergence_interval,
            qdrant.has_patch("ordered-writes"),
        );
        let comparer = driver.spawn(
            "clock comparison",
            cloning!(client, findings, leadership => Comparer::new(client, interval, ordered_writes, findings, leadership)),
        );
        let content = Arc::new(ContentVerifier::new(
            client.clone(),
            prober.clone(),
            interval,
            mode,
            findings,
            saved_points,
            leadership.clone(),
        ));
        let content = driver.spawn("comparison", move || content.job());
        let (calls, called) = CurrentWork::new();
        // The restore job runs even if backups are disabled, because the store may hold earlier backups.
        let restorer = driver.spawn(
            "restore",
            cloning!(config, client, prober, restore_sources, shared_status, leadership => Restorer::new(&config, client, prober, restore_sources, shared_status, leadership)),
        );
        let (orders, ordered) = CurrentWork::new();
        let verifications = verify::start(
            &config,
            verify::Parts {
                backup_store: backup_store.clone(),
                client: qdrant.client().clone(),
                task: settings.task.clone(),
                shared_status: shared_status.clone(),
                calls: called.clone(),
            },
            &driver,
            leadership.clone(),
            ordered,
        );
        let backups = retention_settings(&config).map(|kept| {
            let scheduled = scheduler::Settings {
                    kept,
                    task: settings.task.clone(),
                    repository: config.uses_repository(),
                    storage: config.qdrant.storage_path.clone(),
                    stop_leaves: stop_budget.hand_over_left(Duration::ZERO),
                };
let scheduler = cloning!(scheduled, client, backup_store, shared_status, leadership => BackupScheduler::new(scheduled, client, backup_store, shared_status, leadership));
            let worker = BackupWorker::new(
                backup_store.clone(),
                qdrant.client().clone(),
                settings.task.clone(),
                config.qdrant.storage_path.clone(),
            );
            BackupHandles {
                _scheduler: driver.spawn("backup", scheduler),
                _worker: AbortOnDropHandle::new(tokio::spawn(worker.run(called))),
            }
        });
        let sampling = sample_vitals(
            Sampler::new(&config),
            qdrant.client().clone(),
            shared_status.clone(),
        );
        let reserve = crate::platform::disk::reserve::keep(config.qdrant.storage_path.clone());
        let vitals = AbortOnDropHandle::new(tokio::spawn(async {
            tokio::join!(sampling, reserve);
        }));
        let canary = Canary::new(
            qdrant.client().clone(),
            config.canary,
            shared_status.clone(),
            leadership.clone(),
        );
        let task = Self {
            health: HealthMemory::new(config.dead_timeout),
            rescue: None,
            set_aside: Default::default(),
            rescue_orders,
            config,
            identity,
            settings,
            memory: TaskMemory::default(),
            disk,
            store_records,
            qdrant,
            observer,
            shared_status,
            state,
            ending: false,
            generation: None,
            lease: 0,
            probe_commit: false,
            last_round: None,
            wakefulness,
            last_activity: Instant::now(),
            stop_budget,
            journal: decision_log::Journal::default(),
            watch: PeerWatch::new(repair_settings),
            leadership: leadership_sender,
            protection,
            wanted,
            waiting_tasks,
            members_read: 0,
            controller,
            calls,
            backups,
            backup_store,
            orders,
            _verifications: verifications,
            restorer,
            _jobs: vec![
                sweeper,
                comparer,
                content,
                vitals,
                driver.spawn("canary", cloning!(canary => canary)),
            ],
            driver,
        };
        (task, reader, canary)
    }
}
