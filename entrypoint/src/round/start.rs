//! Puts a task together, and starts what works beside its rounds.

use std::time::{Duration, Instant};

use planner::membership::health::HealthMemory;
use planner::membership::memory::TaskMemory;
use planner::records::NodeDetails;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::backup::current_work::CurrentWork;
use crate::backup::restore::Restorer;
use crate::backup::retention_settings;
use crate::backup::scheduler::{self, BackupScheduler};
use crate::backup::verify::{self};
use crate::backup::worker::BackupWorker;
use crate::canary::{self, Canary};
use crate::decision_log;
use crate::http::status::{Board, Status};
use crate::repair::content::ContentVerifier;
use crate::repair::{Comparer, Controller, Findings, PeerWatch, StaleRecordRemover};
use crate::vitals::Sampler;

use super::planner_settings::{controller_settings, settings};
use super::{BackupHandles, Task, TaskParts};

impl Task {
    /// A task that has not looked at anything yet, and the board that it writes.
    pub fn new(parts: TaskParts) -> (Self, watch::Receiver<Board>, canary::Asking) {
        let TaskParts {
            config,
            identity,
            disk,
            ledger,
            qdrant,
            observer,
            stop_budget,
            protection,
            wanted,
            ecs,
            waiting_tasks,
            wakefulness,
            backup_store,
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
                mixes_tls: qdrant.mixes_tls(),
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
        let (board, reader) = watch::channel(Board {
            status,
            turned: Instant::now(),
        });
        let healing = controller_settings(&config);
        let controller = Controller::new(
            qdrant.client().clone(),
            healing.clone(),
            config.heal,
            board.clone(),
        );
        let sweeper = StaleRecordRemover::new(
            qdrant.client().clone(),
            ledger.beside(),
            observer.prober().clone(),
            ecs,
            config.heal,
            config.loss_timeout,
        );
        let (posts, posted) = watch::channel(None);
        let findings = Findings::new(board.clone());
        let comparer = Comparer::new(
            qdrant.client().clone(),
            config.divergence_interval,
            qdrant.has_patch("ordered-writes"),
            findings.clone(),
        );
        let content = ContentVerifier::new(
            qdrant.client().clone(),
            observer.prober().clone(),
            config.divergence_interval,
            config.heal,
            findings,
            posted.clone(),
        );
        let (swept, compared) = (posted.clone(), posted.clone());
        let (calls, called) = CurrentWork::new();
        // Also where no backups are made: there may be some of before.
        let restorer = Restorer::new(
            qdrant.client().clone(),
            backup_store.clone(),
            board.clone(),
            posted.clone(),
            config.control_port,
            config.qdrant.api_key.clone(),
            config.heal,
        );
        let (orders, ordered) = CurrentWork::new();
        let verifications = verify::start(
            &config,
            verify::Parts {
                backup_store: backup_store.clone(),
                client: qdrant.client().clone(),
                task: settings.task.clone(),
                board: board.clone(),
                calls: called.clone(),
            },
            posted.clone(),
            ordered,
        );
        let backups = retention_settings(&config).map(|kept| {
            let scheduler = BackupScheduler::new(
                scheduler::Settings {
                    kept,
                    mode: config.heal,
                    task: settings.task.clone(),
                    repository: config.uses_repository(),
                    storage: config.qdrant.storage_path.clone(),
                    stop_leaves: stop_budget.hand_over_left(Duration::ZERO),
                },
                qdrant.client().clone(),
                backup_store.clone(),
                board.clone(),
            );
            let worker = BackupWorker::new(
                backup_store.clone(),
                qdrant.client().clone(),
                settings.task.clone(),
                config.qdrant.storage_path.clone(),
            );
            BackupHandles {
                _scheduler: AbortOnDropHandle::new(tokio::spawn(scheduler.run(posted.clone()))),
                _worker: AbortOnDropHandle::new(tokio::spawn(worker.run(called))),
            }
        });
        let vitals = Sampler::new(&config, board.clone());
        let (canary, flying) = Canary::new(
            qdrant.client().clone(),
            config.canary,
            board.clone(),
            posted.clone(),
        );
        let task = Self {
            health: HealthMemory::new(config.dead_timeout),
            config,
            identity,
            settings,
            memory: TaskMemory::default(),
            disk,
            ledger,
            qdrant,
            observer,
            board,
            state,
            ending: false,
            generation: None,
            lease: 0,
            probe_commit: false,
            last_round: None,
            wakefulness,
            stirred: Instant::now(),
            stop_budget,
            journal: decision_log::Journal::default(),
            watch: PeerWatch::new(healing),
            posts,
            protection,
            wanted,
            waiting_tasks,
            members_read: 0,
            controller: AbortOnDropHandle::new(tokio::spawn(controller.run(posted))),
            _sweeper: AbortOnDropHandle::new(tokio::spawn(sweeper.run(swept))),
            _comparer: AbortOnDropHandle::new(tokio::spawn(async {
                tokio::join!(comparer.run(compared), content.run());
            })),
            calls,
            backups,
            backup_store,
            orders,
            _verifications: verifications,
            restorer: AbortOnDropHandle::new(tokio::spawn(restorer.run())),
            _vitals: AbortOnDropHandle::new(tokio::spawn(vitals.run())),
            _canary: AbortOnDropHandle::new(tokio::spawn(canary.run())),
        };
        (task, reader, flying)
    }
}
