//! Wires the program together. Without a command it sets up the task, runs the reconcile loop, and exits with Qdrant's
//! exit code.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use qdrant_api::wire::{Connections, Wire};
use tokio::signal::unix::{SignalKind, signal};

use crate::api::change_log::ChangeLog;
use crate::api::control_port;
use crate::api::metrics::{QdrantMetricsCache, cloudwatch};
use crate::api::overview::console_links;
use crate::api::overview::peers::{PeersFileUpdater, QdrantPorts};
use crate::api::page;
use crate::backup::BackupStore;
use crate::backup::inventory::Inventory;
use crate::backup::request::BackupRequests;
use crate::backup::write_log::shipper::{self, Shipper};
use crate::cli::{self, AfterCommand, EX_UNAVAILABLE};
use crate::config::{Auto, Config, RepairMode};
use crate::membership::freeze_detector::FreezeDetector;
use crate::platform::aws::keep_protected::ProtectionKeeper;
use crate::platform::aws::protection::AgentEndpoint;
use crate::platform::aws::service_api::EcsApi;
use crate::platform::aws::service_poller::ServicePoller;
use crate::platform::discovery::waiting_tasks::WaitingTasks;
use crate::platform::disk::{Disk, DiskLock};
use crate::platform::identity;
use crate::platform::identity::Identity;
use crate::platform::tls::Tls;
use crate::qdrant::process::invocation::Invocation;
use crate::qdrant::process::{Reaper, StopBudget, passthrough};
use crate::qdrant::{self, Qdrant};
use crate::repair::saved_points::SavedPoints;
use crate::restore::loader::ReplicaLoader;
use crate::restore::request::RestoreRequests;
use crate::restore::serve_file::FileServer;
use crate::restore::sources::RestoreSources;
use crate::store::records::StoreRecords;
use crate::store::{self, StoreHandle};
use crate::task::Observer;
use crate::task::{Task, TaskDependencies, freeze_threshold};
use crate::{events, log};

/// The path of the Qdrant binary in the image.
const QDRANT_BIN: &str = "/qdrant/qdrant";
/// How long to wait for complete task metadata. The first responses after startup can be incomplete.
const METADATA_LIMIT: Duration = Duration::from_secs(30);
/// How long to wait for another task's lock on the disk. A file server keeps a dead client's locks for 90 s.
const DISK_LOCK_TIMEOUT: Duration = Duration::from_secs(100);
/// The minimum liveness timeout. An iteration can run into several timeouts and then sleep for a heartbeat, and only
/// a permanently stuck loop should fail the health check.
const LIVENESS_FLOOR: Duration = Duration::from_secs(60);
const WAITING_ORDERS: usize = 4;

/// Runs the program and returns its exit code. `args` excludes the program name.
pub fn main(args: Vec<OsString>, assets: page::Assets) -> u8 {
    crate::platform::heap::use_single_arena();
    if let Err(error) = crate::platform::descriptors::raise_limit() {
        eprintln!("entrypoint: cannot raise the open file limit: {error}");
    }
    let runtime = match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("entrypoint: cannot start the async runtime: {error}");
            return EX_UNAVAILABLE;
        }
    };
    let variable = |name: &str| std::env::var_os(name);
    let after_command = match Invocation::of(&args, variable) {
        Invocation::Command => runtime.block_on(cli::execute(args)),
        Invocation::Node(flags) => cli::run_node(flags),
        Invocation::Passthrough(through) => {
            if matches!(args.as_slice(), [flag] if flag == "--version" || flag == "-V") {
                // Programs expect only Qdrant's version on stdout.
                eprintln!("entrypoint {}", env!("CARGO_PKG_VERSION"));
            }
            log::start_for_passthrough();
            let program = variable("ENTRYPOINT_QDRANT_BIN")
                .map_or_else(|| PathBuf::from(QDRANT_BIN), PathBuf::from);
            let code = runtime.block_on(passthrough::run(through, program, variable));
            AfterCommand::Exit(exit_code(code))
        }
    };
    let code = match after_command {
        AfterCommand::Exit(code) => code,
        AfterCommand::RunTask(config) => runtime.block_on(run(*config, assets)),
    };
    // Do not wait for blocking threads: a hung store call would keep the process from exiting.
    runtime.shutdown_background();
    code
}

fn exit_code(code: i32) -> u8 {
    u8::try_from(code.rem_euclid(256)).unwrap_or(u8::MAX)
}

/// Runs the task until it is stopped, and returns the exit code.
async fn run(config: Config, assets: page::Assets) -> u8 {
    let _flushed_at_the_end = log::start(config.log, config.log_level);
    match run_task(Arc::new(config), assets).await {
        Ok(code) => {
            tracing::info!(event = events::STOPPED, code, "Exiting with code {code}");
            exit_code(code)
        }
        Err(error) => {
            tracing::error!(event = events::FAILED, "{error:#}");
            EX_UNAVAILABLE
        }
    }
}

async fn run_task(config: Arc<Config>, assets: page::Assets) -> anyhow::Result<i32> {
    // Install the handlers first, so that a signal during setup causes a clean exit.
    let mut term = signal(SignalKind::terminate()).context("cannot install the SIGTERM handler")?;
    let mut int = signal(SignalKind::interrupt()).context("cannot install the SIGINT handler")?;
    let reaper = Reaper::if_pid_one().context("cannot install the SIGCHLD handler")?;
    for warning in &config.warnings {
        tracing::warn!(event = events::WARNING, "{warning}");
    }
    let set_up = set_up(Arc::clone(&config), assets);
    let (mut task, _held) = tokio::select! {
        task = set_up => task?,
        _ = term.recv() => return Ok(0),
        _ = int.recv() => return Ok(0),
    };
    let reap = async {
        match reaper {
            Some(reaper) => reaper.run().await,
            None => std::future::pending().await,
        }
    };
    tokio::pin!(reap);
    let signalled = "received a termination signal; stopping the task";
    let why = tokio::select! {
        why = task.run() => why,
        never = &mut reap => match never {},
        _ = term.recv() => signalled,
        _ = int.recv() => signalled,
    };
    let began = Instant::now();
    tracing::info!(event = events::STOPPING, "{why}");
    tokio::select! {
        code = task.stop(began, why) => Ok(code),
        never = &mut reap => match never {},
    }
}

async fn set_up(config: Arc<Config>, assets: page::Assets) -> anyhow::Result<(Task, DiskLock)> {
    let http = Wire::new(Connections::single(), None).context("cannot create the HTTP client")?;
    let identity = identity::discover(&config, &http, METADATA_LIMIT)
        .await
        .context("cannot determine the task's identity")?;
    let config = Arc::new(Config::clone(&config).adapt_listeners_to(identity.address));
    qdrant::check_ports(&config).context("Qdrant cannot listen on its ports")?;
    let disk = Disk::open(config.qdrant.storage_path.clone())
        .context("cannot open the storage directory")?;
    config.check_temp_path()?;
    let held = disk.lock(&identity.task, DISK_LOCK_TIMEOUT).await;
    let held = held.context("cannot lock the storage directory")?;
    disk.clear_foreign_ready_marker(&identity.task)
        .context("cannot check which task owns the storage directory")?;
    // This does no I/O yet, because an unreachable EFS would block startup.
    let place = store::open(&config.store, &config.aws).context("cannot set up the store")?;
    let backup_store = BackupStore::from_config(&config, Arc::clone(&place));
    let change_log = ChangeLog::new(Arc::clone(&place), config.store_timeout);
    let saved_points = SavedPoints::new(Arc::clone(&place), backup_store.cipher());
    let store = StoreHandle::new(place, config.store_timeout);
    let records = store.clone();
    let mut store_records = StoreRecords::new(store, identity.task.as_str().into());
    let tls = Tls::prepare(&config, identity.address, &mut store_records).await;
    let tls = tls.context("cannot set up TLS")?;
    let ours = Qdrant::new(&config, identity.address, tls.clone());
    let mut ours = ours.context("cannot set up Qdrant")?;
    ours.detect_build().await;
    let between = tls.as_ref().and_then(Tls::control_port_client_config);
    let observer = Observer::new(&config, identity.address, ours.client(), between);
    let observer = observer.context("cannot set up node discovery")?;
    announce(&config, &identity, &store_records);
    let at = SocketAddr::new(config.bind, config.control_port);
    let listener = control_port::bind(at)
        .await
        .with_context(|| format!("cannot listen on {at}"))?;
    let budget = StopBudget::new(config.stop_timeout, config.stop_margin, config.stop_linger)
        .context("invalid stop timeout settings")?;
    let protection = protection(&config, http);
    let ecs = EcsApi::new(&config, &identity)
        .inspect_err(|why| {
            tracing::info!(event = events::WANTED_UNKNOWN, "ECS API disabled: {why}")
        })
        .ok();
    let service_poller = ecs
        .clone()
        .map(|api| ServicePoller::start(api, config.ecs_poll));
    let qdrant_client = ours.client().clone();
    let waiting_tasks = WaitingTasks::default();
    let file_server = FileServer::new(backup_store.clone());
    let backup_requests = BackupRequests::new(&config, ours.client().clone());
    let inventory = Inventory::new(&config, backup_store.clone());
    let restore_sources = RestoreSources::new(&config, backup_store.clone());
    let restore_requests =
        RestoreRequests::new(&config, ours.client().clone(), restore_sources.clone());
    let suspension = ours.suspension().clone();
    let freeze_detector = FreezeDetector::watch(freeze_threshold(&config), move || {
        suspension.suspend_after_freeze()
    })
    .context("cannot start the thread that detects process freezes")?;
    let prober = observer.prober().clone();
    let (orders, received_orders) = tokio::sync::mpsc::channel(WAITING_ORDERS);
    let shipper = Shipper::default();
    if config.write_log_keep().is_some() {
        let local = shipper::LocalQdrant {
            task: planner::ids::TaskId(identity.task.to_string()),
            storage: config.qdrant.storage_path.clone(),
            client: qdrant_client.clone(),
            qdrant_version: ours.version().unwrap_or_default().to_owned(),
        };
        let started = shipper.start(local, backup_store.clone());
        started.context("cannot start the thread that ships the write log")?;
    }
    let links = console_links(&config, &identity);
    let (task, shared_state, canary) = Task::new(TaskDependencies {
        config: Arc::clone(&config),
        identity,
        disk,
        store_records,
        qdrant: ours,
        observer,
        stop_budget: budget,
        protection,
        service_poller,
        ecs,
        waiting_tasks: waiting_tasks.clone(),
        freeze_detector,
        backup_store: backup_store.clone(),
        shipper: shipper.clone(),
        restore_sources: restore_sources.clone(),
        saved_points: saved_points.clone(),
        queued_orders: received_orders,
    });
    let keys = [&config.qdrant.api_key, &config.qdrant.alt_api_key];
    let keys = keys.into_iter().flatten().cloned().collect();
    let qdrant_ports = QdrantPorts {
        http: config.qdrant.http_port,
        grpc: config.qdrant.grpc_port,
    };
    let handles = control_port::SubsystemHandles {
        file_server,
        replica_loader: ReplicaLoader::new(
            qdrant_client.clone(),
            config.control_port,
            config.qdrant.api_key.clone(),
            shipper,
            backup_store,
        ),
        backup_requests,
        inventory,
        restore_requests,
        restore_sources,
        monitoring: control_port::MonitoringState {
            page: page::Page::new(assets),
            config: Arc::clone(&config),
            links,
            read_only_key: config.qdrant.read_only_api_key.clone(),
            jwt_rbac: config.qdrant.jwt_rbac,
            change_log,
            saved_points,
            orders,
            prober,
            canary,
            qdrant_metrics: QdrantMetricsCache::new(qdrant_client.clone()),
            qdrant_ports,
            storage_dir: config.qdrant.storage_path.clone(),
            control_port: config.control_port,
            tls,
        },
    };
    let namespace = config.cloudwatch_namespace.clone();
    tokio::spawn(cloudwatch::run(
        shared_state.clone(),
        config.cloudwatch,
        namespace,
    ));
    let peers_file = PeersFileUpdater::new(records, shared_state.clone(), qdrant_ports);
    task.leader_job_driver
        .spawn("peers.json", move || peers_file.clone())
        .detach();
    let liveness_timeout = LIVENESS_FLOOR.max(config.store_timeout * 8 + config.heartbeat * 3);
    tokio::spawn(async move {
        let served = control_port::serve(
            listener,
            shared_state,
            keys,
            liveness_timeout,
            qdrant_client,
            waiting_tasks,
            handles,
        );
        if let Err(error) = served.await {
            tracing::error!(
                event = events::FAILED,
                "The control port server failed: {error}"
            );
        }
    });
    Ok((task, held))
}

/// Starts task protection if it is enabled. With `dry-run` it stays off: the controller would never drain a protected
/// task, so every deployment would block until an operator intervenes.
fn protection(config: &Config, http: Wire) -> Option<ProtectionKeeper> {
    let (Auto::Auto, RepairMode::Execute, Some(agent)) =
        (config.protection, config.repair_mode, &config.agent_uri)
    else {
        return None;
    };
    let endpoint = AgentEndpoint::new(agent, http);
    Some(ProtectionKeeper::start(endpoint, config.protection_minutes))
}

fn announce(config: &Config, identity: &Identity, store_records: &StoreRecords) {
    tracing::info!(
        event = events::STARTED,
        version = env!("CARGO_PKG_VERSION"),
        service = identity.service,
        task = identity.task,
        address = %identity.address,
        zone = identity.zone,
        revision = identity.revision,
        cluster_size = config.cluster_size,
        store = store_records.url(),
        qdrant = %config.qdrant_bin.display(),
        "Starting task {} at {}{}",
        identity.task,
        identity.address,
        identity.zone.as_ref().map(|zone| format!(" in {zone}")).unwrap_or_default()
    );
    for line in config.startup_summary(identity.address) {
        tracing::info!(event = events::SUMMARY, "{line}");
    }
}
