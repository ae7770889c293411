//! Three simulated tasks with one store, and what a client can do with them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use axum::http::{Method, Request};
use planner::ids::{GenerationId, PeerId};
use planner::records::{
    CLUSTER_IDENTITY_KEY, DataLabel, OPERATION_KEY_PREFIX, Operation, QueuedUpload,
    RESTORE_JOB_METADATA_KEY, RESTORE_PROGRESS_KEY, RestoreJob,
};
use planner::shutdown::final_backup::FinalBackupMode;
use planner::shutdown::final_backup::of_several::NodeClosedToClients;
use qdrant_api::{BaseUrl, Client};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::at_size::{self, Hardware};
use super::network::{Network, Sender};
use super::reconcile;
use super::script::Script;
use super::task::{TIMEOUT, Task, config, start_qdrant, task_id};
use crate::backup::final_backup::FinalBackup;
use crate::qdrant::probe_commit;
use crate::qdrant::standins::{REST, address, peer_uri};
use crate::store::{DirectoryStore, Prefix, Store as _};

pub(super) const STORE_ID: &str = "store";
const TASKS: [u8; 3] = [1, 2, 3];
/// When a load balancer gives up.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than any timeout that a single fault can run into.
const LONGEST_WAIT: Duration = Duration::from_secs(400);
const FINAL_BACKUP_TIME: Duration = Duration::from_secs(30);

pub(super) struct Cluster {
    pub network: Arc<Network>,
    pub tasks: Vec<Task>,
    pub generation: GenerationId,
    store: PathBuf,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.network.close();
    }
}

/// Lets simulated time pass until `condition` holds, looking at it every `step`.
pub(super) async fn until(what: &str, step: Duration, condition: impl Fn() -> bool) -> Result<()> {
    within(LONGEST_WAIT, what, step, condition).await
}

async fn within(
    longest: Duration,
    what: &str,
    step: Duration,
    condition: impl Fn() -> bool,
) -> Result<()> {
    let holds = async {
        while !condition() {
            sleep(step).await;
        }
    };
    let waited = timeout(longest, holds).await;
    waited
        .ok()
        .with_context(|| format!("{what} has not happened"))
}

impl Cluster {
    /// Starts the tasks of a generation from their disks in `root`, or forms it. Task 1 leads. Every generation but the
    /// first begins with a disaster recovery.
    pub(super) async fn start(root: &Path, number: u64, script: Arc<Script>) -> Arc<Self> {
        Self::start_on(None, root, number, script).await
    }

    pub(super) async fn start_on(
        hardware: Option<Arc<Hardware>>,
        root: &Path,
        number: u64,
        script: Arc<Script>,
    ) -> Arc<Self> {
        let (network, disks) = (
            Network::new(script, hardware),
            root.join(format!("generation{number}")),
        );
        let (is_new, step) = (!disks.exists(), Duration::from_millis(50));
        let mut tasks: Vec<Task> = Vec::new();
        for task in TASKS {
            let storage = disks.join(task.to_string());
            let qdrant = start_qdrant(&network, task, &storage, number > 1).await;
            tasks.push(Task::start(
                &network,
                task,
                qdrant,
                storage,
                &root.join("store"),
            ));
            let votes = || {
                tasks
                    .iter()
                    .all(|it| it.qdrant.consensus().voters >= tasks.len())
            };
            until("the join", step, votes).await.unwrap();
        }
        if !is_new {
            tasks[0].qdrant.campaign();
        }
        let generation = GenerationId {
            number,
            claim_token: "claim".into(),
        };
        let cluster = Arc::new(Self {
            network,
            tasks,
            generation,
            store: root.join("store"),
        });
        let mut identity = cluster.label();
        identity["complete"] = true.into();
        let path = format!("/cluster/metadata/keys/{CLUSTER_IDENTITY_KEY}?wait=true");
        cluster
            .qdrant(1, Method::PUT, &path, identity)
            .await
            .unwrap();
        cluster.reconcile();
        let reconciled = Arc::clone(&cluster);
        tokio::spawn(async move {
            loop {
                sleep(reconcile::INTERVAL).await;
                reconciled.reconcile();
            }
        });
        cluster
    }

    /// The fields of the data label, and of the cluster identity.
    fn label(&self) -> Value {
        json!({
            "format": 1, "service": "vectors", "store_id": STORE_ID, "generation": self.generation,
            "previous": null, "founder": 1, "stage": "member",
        })
    }

    pub(super) fn living(&self) -> impl Iterator<Item = &Task> {
        (self.tasks.iter()).filter(|it| self.network.dead_for(it.number).is_none())
    }

    pub(super) fn kill(&self, task: u8) {
        self.network.script.note(format!("task {task} is killed"));
        self.network.killed.set((task, Instant::now())).unwrap();
        self.tasks[usize::from(task - 1)].end_jobs();
    }

    pub(super) fn leads(&self, task: &Task) -> bool {
        task.qdrant.consensus().is_leader && self.network.runs(task.number)
    }

    pub(super) fn leader(&self) -> Option<&Task> {
        let leaders = self.tasks.iter().filter(|it| self.leads(it));
        leaders.max_by_key(|it| it.qdrant.consensus().term)
    }

    pub(super) fn is_recovering(&self, task: &Task) -> bool {
        let record = task.qdrant.metadata(RESTORE_PROGRESS_KEY);
        self.generation.number > 1 && record.is_none_or(|it| it["finished"] != true)
    }

    pub(super) fn job(task: &Task) -> Option<RestoreJob> {
        let job = task.qdrant.metadata(RESTORE_JOB_METADATA_KEY)?;
        Some(serde_json::from_value(job).unwrap())
    }

    pub(super) fn operations(task: &Task) -> Vec<Operation> {
        let all = task.qdrant.metadata_under(OPERATION_KEY_PREFIX);
        serde_json::from_value(all.into()).unwrap()
    }

    pub(super) fn is_backing_up(&self) -> bool {
        self.living().any(|task| {
            !Self::operations(task).iter().all(Operation::has_ended)
                || task.state.borrow().status.backups.running.is_some()
                || task.state.borrow().signals.backup.postpones_optional_moves
        })
    }

    /// The records in the store.
    pub(super) fn uploads(&self) -> Vec<QueuedUpload> {
        let store = DirectoryStore::new(&self.store);
        let keys = store.list(&Prefix::new("uploads").unwrap()).unwrap();
        let records = keys.iter().filter_map(|key| store.read(key).unwrap());
        records
            .map(|it| serde_json::from_slice(&it).unwrap())
            .collect()
    }

    fn is_idle(&self) -> bool {
        let is_restoring = |task| {
            let is_recorded =
                |job: &RestoreJob| Self::operations(task).iter().any(|it| it.id == job.token);
            self.is_recovering(task)
                || Self::job(task).is_some_and(|job| !job.has_ended() || !is_recorded(&job))
        };
        self.leader().is_some()
            && self.network.late_requests.load(Ordering::Relaxed) == 0
            && !self.is_backing_up()
            && !self.living().any(is_restoring)
            && self.uploads().iter().all(|it| it.end.is_some())
    }

    /// How long an operation may take.
    pub(super) fn longest_wait(&self) -> Duration {
        match self.network.hardware {
            Some(_) => at_size::LONGEST_WAIT,
            None => LONGEST_WAIT,
        }
    }

    /// Like [`until`], for what takes as long as an operation.
    pub(super) async fn until(&self, what: &str, condition: impl Fn() -> bool) -> Result<()> {
        within(
            self.longest_wait(),
            what,
            reconcile::INTERVAL / 2,
            condition,
        )
        .await
    }

    /// Waits until no operation runs or is queued.
    pub(super) async fn settle(&self) -> Result<()> {
        let idle = self
            .until("the end of all operations", || self.is_idle())
            .await;
        idle.with_context(|| {
            let status = self.leader().map(|it| it.state.borrow().status.clone());
            let waits = status.map(|it| (it.restore.activity, it.backups.wait_reason));
            format!("the leader waits for {waits:?}")
        })
    }

    /// A client of a task's Qdrant whose calls are not part of the operation.
    pub(super) fn client_of(&self, task: u8) -> Client {
        let base = BaseUrl::try_from(SocketAddr::new(address(task), REST)).unwrap();
        Client::over(self.network.wire(Sender::Client), base, TIMEOUT)
    }

    /// A client's request. Returns the status and the body; 504 if there is no answer in time.
    pub(super) async fn request(
        &self,
        (task, port): (u8, u16),
        method: Method,
        path: &str,
        body: Value,
    ) -> (u16, Value) {
        let url = format!("http://{}:{port}{path}", address(task));
        let request = Request::builder().method(method).uri(url);
        let request = request.header("content-type", "application/json");
        let request = request.body(body.to_string().into()).unwrap();
        let Ok(answer) = self
            .network
            .wire(Sender::Client)
            .send(request, CLIENT_TIMEOUT)
            .await
        else {
            return (504, Value::Null);
        };
        let code = answer.code();
        let body = answer.whole(usize::MAX).await.unwrap().unwrap();
        let text = |_| String::from_utf8_lossy(&body).trim().into();
        (code, serde_json::from_slice(&body).unwrap_or_else(text))
    }

    /// The result of a client's request to Qdrant.
    pub(super) async fn qdrant(
        &self,
        task: u8,
        method: Method,
        path: &str,
        body: Value,
    ) -> Result<Value> {
        let (code, mut answer) = self.request((task, REST), method.clone(), path, body).await;
        ensure!(code == 200, "{method} {path} gets {code} {answer}");
        Ok(answer["result"].take())
    }

    /// Ends the leader's jobs and makes the final backup, as tasks do that stop together. Returns whether it was made.
    pub(super) async fn stop(&self) -> bool {
        self.tasks.iter().for_each(Task::end_jobs);
        let attempts = async {
            let mut failed = BTreeSet::new();
            loop {
                sleep(reconcile::INTERVAL).await;
                let Some(leader) = self.leader() else {
                    continue;
                };
                let (backup, mut updates) =
                    (self.final_backup(leader), leader.leadership.subscribe());
                let attempt = async {
                    probe_commit(&leader.client).await?;
                    backup.make(&mut failed).await
                };
                let made = tokio::select! {
                    biased;
                    made = attempt => made,
                    _ = updates.wait_for(Option::is_none) => continue,
                };
                match made {
                    Ok(_) => return,
                    Err(why) => self
                        .network
                        .script
                        .note(format!("no final backup: {why:#}")),
                }
            }
        };
        timeout(FINAL_BACKUP_TIME, attempts).await.is_ok()
    }

    fn final_backup(&self, leader: &Task) -> FinalBackup {
        let participant = |task: &Task| {
            let node = NodeClosedToClients {
                task: task_id(task.number),
                uri: peer_uri(task.number),
            };
            (PeerId(task.number.into()), node)
        };
        let responsive = self.tasks.iter().filter(|it| self.network.runs(it.number));
        FinalBackup {
            client: leader.client.clone(),
            backup_store: leader.store.clone(),
            task: task_id(leader.number),
            peer: PeerId(leader.number.into()),
            participants: responsive.map(participant).collect(),
            shared_state: leader.state.clone(),
            mode: FinalBackupMode::WithAllStoppingTasks,
            data_label: serde_json::from_value::<DataLabel>(self.label()).unwrap(),
            storage_dir: leader.storage.clone(),
            scheduled_backup_interval: config(&self.network).backup_interval().unwrap(),
            time_left: FINAL_BACKUP_TIME,
        }
    }
}
