//! One simulated task: the stand-in for Qdrant, the control port, and the jobs that back up and restore.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use planner::ids::{PeerId, TaskId};
use planner::records::verification::VerificationAssignment;
use qdrant_api::{BaseUrl, Client};
use standin::in_process::Peer;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::network::{CONTROL, Network, Sender};
use super::script::{Effect, Script};
use super::upload;
use crate::api::change_log::ChangeLog;
use crate::api::control_port::{self, MonitoringState, SubsystemHandles};
use crate::backup::current_assignment::CurrentAssignment;
use crate::backup::inventory::Inventory;
use crate::backup::request::BackupRequests;
use crate::backup::scheduler::{self, BackupScheduler};
use crate::backup::worker::{BackupAssignment, BackupWorker};
use crate::backup::write_log::shipper::Shipper;
use crate::backup::{BackupStore, retention_settings};
use crate::config::Config;
use crate::config::patch_variables::READ_LEASE;
use crate::platform::discovery::{Ports, Prober};
use crate::qdrant::standins::{P2P, REST, address, variables};
use crate::restore::Restorer;
use crate::restore::loader::ReplicaLoader;
use crate::restore::request::RestoreRequests;
use crate::restore::serve_file::FileServer;
use crate::restore::sources::RestoreSources;
use crate::runtime::leader::{JobDriver, LeaderContext};
use crate::runtime::status::SharedState;
use crate::store::testing::{Fault, FaultyStore};
use crate::store::{DirectoryStore, Op, Store};
use crate::verify::{self, VerificationHandle};

pub(super) static CONFIG: LazyLock<Arc<Config>> =
    LazyLock::new(|| control_port::tests::config(&[("ENTRYPOINT_BACKUP_INTERVAL", "24h")]).into());
static SCHEDULED: LazyLock<Arc<Config>> =
    LazyLock::new(|| control_port::tests::config(&[("ENTRYPOINT_BACKUP_INTERVAL", "15m")]).into());
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Task {
    pub number: u8,
    pub qdrant: Peer,
    pub client: Client,
    pub store: BackupStore,
    pub storage: PathBuf,
    pub shipper: Shipper,
    pub state: watch::Sender<SharedState>,
    pub leadership: watch::Sender<Option<LeaderContext>>,
    pub assignment: Mutex<CurrentAssignment>,
    pub running_backup: watch::Receiver<Option<BackupAssignment>>,
    pub verification: watch::Sender<Option<VerificationAssignment>>,
    /// The restore job and the backup scheduler.
    pub leader_jobs: Mutex<Vec<AbortOnDropHandle<()>>>,
}

pub(super) fn config(network: &Network) -> &'static Arc<Config> {
    match network.hardware {
        Some(_) => &SCHEDULED,
        None => &CONFIG,
    }
}

pub(super) fn task_id(task: u8) -> TaskId {
    TaskId(format!("task{task}"))
}

/// Starts a Qdrant with what `storage` holds. An empty one joins task 1.
pub(super) async fn start_qdrant(
    network: &Arc<Network>,
    number: u8,
    storage: &Path,
    expects_recovery: bool,
) -> Peer {
    let mut env = variables(number, storage);
    network
        .storages
        .lock()
        .unwrap()
        .insert(number, storage.to_owned());
    // Qdrant's 100 ms would make heartbeats most of the work.
    let tick_ms = if network.hardware.is_some() {
        1500
    } else {
        300
    };
    env.insert(
        "QDRANT__CLUSTER__CONSENSUS__TICK_PERIOD_MS".into(),
        tick_ms.to_string(),
    );
    env.insert(READ_LEASE.into(), true.to_string());
    env.extend(expects_recovery.then(|| ("QDRANT_EXPECTS_RECOVERY".into(), true.to_string())));
    let own = Arc::clone(network);
    let is_running = move || own.runs(number);
    let peer = Peer::start(&env, network.wire(Sender::Qdrant(number)), is_running);
    let peer = peer.await.unwrap();
    network.serve(
        number,
        REST,
        peer.rest.clone().merge(upload::routes(network)),
    );
    network.serve(number, P2P, peer.p2p.clone());
    peer
}

/// The store in `root`, whose calls go through `script`.
fn scripted_store(root: &Path, task: u8, script: Arc<Script>) -> Arc<dyn Store> {
    let choose = move |op, path: &str| {
        let is_write = matches!(op, Op::Create | Op::WriteBlob | Op::PublishBlob);
        if is_write && path.starts_with("restic/") && script.is_store_full() {
            return Some(Fault::Full);
        }
        // The files of the repository and the log have random names, and threads use them in any order.
        let folders = path
            .rsplit_once('/')
            .filter(|_| path.starts_with("restic/") || path.starts_with("log/"));
        let shown = folders.map_or(path, |(folder, _)| folder.get(..11).unwrap_or(folder));
        // The token of an upload is random too.
        let is_upload = path.starts_with("uploads/");
        let shown = if is_upload { "uploads/ID" } else { shown };
        let is_change = folders.is_none()
            && matches!(op, Op::Create | Op::PublishBlob | Op::Remove)
            || (is_upload && op == Op::Put);
        match script.on_call(format!("{task} to the store {op:?} {shown}"), is_change)? {
            Effect::Fail | Effect::FailRepeatedly => Some(Fault::ErrorBefore),
            Effect::LoseAnswer => Some(Fault::ErrorAfter),
            Effect::Hold | Effect::HoldAtItsPlace => None,
        }
    };
    FaultyStore::choosing(Arc::new(DirectoryStore::new(root)), Box::new(choose))
}

impl Task {
    /// Verifies backups until the result is dropped.
    pub(super) fn verify(&self) -> VerificationHandle {
        let storage = self.storage.display().to_string();
        let config = control_port::tests::config(&[("QDRANT__STORAGE__STORAGE_PATH", &storage)]);
        let parts = verify::Dependencies {
            backup_store: self.store.clone(),
            client: self.client.clone(),
            task: task_id(self.number),
            shared_state: self.state.clone(),
            running_backup: self.running_backup.clone(),
        };
        let leader = self.leadership.subscribe();
        let driver = JobDriver::new(leader.clone());
        verify::start(
            &config,
            parts,
            &driver,
            leader,
            self.verification.subscribe(),
        )
        .unwrap()
    }

    pub(super) fn end_jobs(&self) {
        self.leader_jobs.lock().unwrap().clear();
        self.state
            .send_modify(|state| state.set_running_backup(None));
        self.assignment.lock().unwrap().cancel();
    }

    pub(super) fn start(
        network: &Arc<Network>,
        number: u8,
        qdrant: Peer,
        storage: PathBuf,
        store_root: &Path,
    ) -> Self {
        let (config, wire) = (&**config(network), network.wire(Sender::Entrypoint(number)));
        let base = BaseUrl::try_from(SocketAddr::new(address(number), REST)).unwrap();
        let client = Client::over(wire.clone(), base, TIMEOUT).for_entrypoint();
        let ports = Ports {
            control: CONTROL,
            http: REST,
            p2p: P2P,
        };
        let prober = Prober::over(wire.clone(), ports, TIMEOUT);
        let place = scripted_store(store_root, number, Arc::clone(&network.script));
        let store = BackupStore::from_config(config, place);
        let sources = RestoreSources::new(config, store.clone());

        let mut state = control_port::tests::shared_status();
        (state.status.task, state.status.address) = (task_id(number), address(number));
        state.status.peer_id = Some(PeerId(number.into()));
        let (state, reader) = watch::channel(state);
        let requests = RestoreRequests::new(config, client.clone(), sources.clone());
        let shipper = Shipper::default();
        let handles = SubsystemHandles {
            file_server: FileServer::new(store.clone()),
            replica_loader: ReplicaLoader::new(
                client.clone(),
                CONTROL,
                None,
                shipper.clone(),
                store.clone(),
            ),
            backup_requests: BackupRequests::new(config, client.clone()),
            inventory: Inventory::new(config, store.clone()),
            restore_requests: requests,
            restore_sources: sources.clone(),
            monitoring: MonitoringState {
                prober: prober.clone(),
                control_port: CONTROL,
                config: Arc::clone(self::config(network)),
                storage_dir: storage.clone(),
                change_log: ChangeLog::new(Arc::new(DirectoryStore::new(store_root)), TIMEOUT),
                ..control_port::tests::watching(&client)
            },
        };
        network.serve(
            number,
            CONTROL,
            control_port::tests::router(reader, client.clone(), wire, handles),
        );

        let (leadership, leader) = watch::channel(None);
        let driver = JobDriver::new(leader.clone());
        let parts = (client.clone(), state.clone(), leader.clone());
        let restorer = driver.spawn("restore", move || {
            let (client, state, leader) = parts.clone();
            Restorer::new(
                config,
                client,
                prober.clone(),
                sources.clone(),
                state,
                leader,
            )
        });
        let settings = scheduler::Settings {
            retention: retention_settings(config).unwrap(),
            task: task_id(number),
            storage_dir: storage.clone(),
            final_backup_time_limit: config.stop_timeout,
        };
        let parts = (
            settings,
            client.clone(),
            store.clone(),
            state.clone(),
            leader,
        );
        let scheduler = driver.spawn("backup", move || {
            let (settings, client, store, state, leader) = parts.clone();
            BackupScheduler::new(settings, client, store, state, leader)
        });
        let (assignment, assigned) = CurrentAssignment::new();
        let worker = BackupWorker::new(
            store.clone(),
            client.clone(),
            task_id(number),
            storage.clone(),
        );
        tokio::spawn(worker.run(assigned.clone()));
        Self {
            number,
            qdrant,
            client,
            store,
            storage,
            shipper,
            state,
            leadership,
            assignment: Mutex::new(assignment),
            running_backup: assigned,
            verification: watch::Sender::default(),
            leader_jobs: Mutex::new(vec![restorer, scheduler]),
        }
    }
}
