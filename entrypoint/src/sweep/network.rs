//! The network between the tasks of a simulated cluster, their Qdrants and their clients.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use axum::http::{Method, Request, Response, StatusCode};
use bytes::Bytes;
use futures::future::{BoxFuture, pending};
use planner::records::{OPERATION_KEY_PREFIX, RESTORE_JOB_METADATA_KEY, RestoreJob};
use qdrant_api::wire::{self, Content, Wire};
use standin::in_process::call;
use tokio::sync::watch;
use tokio::time::Instant;

use super::at_size::Hardware;
use super::script::{Effect, Script, Stage};
use crate::qdrant::standins::{REST, address};

pub(super) const CONTROL: u16 = 6336;
/// How long a call waits for an event, which may itself be waiting for that call.
const HOLD: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sender {
    Entrypoint(u8),
    Qdrant(u8),
    /// An operator or an application.
    Client,
}

#[derive(Debug, Default)]
pub(super) struct Network {
    pub script: Arc<Script>,
    /// The task whose Qdrant is frozen. It answers its requests when it thaws.
    pub hung: watch::Sender<Option<u8>>,
    /// The task that has been killed, and when.
    pub killed: OnceLock<(u8, Instant)>,
    /// The number of requests that a frozen Qdrant has received and not answered yet.
    pub late_requests: AtomicUsize,
    /// Every record of a manual restore that was written, and when.
    pub jobs: Mutex<Vec<(Instant, RestoreJob)>>,
    /// When Qdrants have downloaded files of backups.
    pub downloads: Mutex<Vec<Instant>>,
    /// The points and the stream of each shard of the snapshots that clients upload, by the snapshot's id.
    pub uploaded: Mutex<BTreeMap<(String, u32), (usize, Bytes)>>,
    /// Without it, data has no size.
    pub hardware: Option<Arc<Hardware>>,
    /// The directory of each task's Qdrant.
    pub storages: Mutex<BTreeMap<u8, PathBuf>>,
    servers: Mutex<BTreeMap<(u8, u16), Router>>,
}

impl Network {
    pub(super) fn new(script: Arc<Script>, hardware: Option<Arc<Hardware>>) -> Arc<Self> {
        Arc::new(Self {
            script,
            hardware,
            ..Self::default()
        })
    }

    pub(super) fn wire(self: &Arc<Self>, from: Sender) -> Wire {
        Wire::in_process(Arc::new(Link(Arc::clone(self), from)))
    }

    pub(super) fn serve(&self, task: u8, port: u16, server: Router) {
        self.servers.lock().unwrap().insert((task, port), server);
    }

    /// The servers hold wires, and with them the network.
    pub(super) fn close(&self) {
        let servers = std::mem::take(&mut *self.servers.lock().unwrap());
        drop(servers);
    }

    pub(super) fn is_hung(&self, task: u8) -> bool {
        *self.hung.borrow() == Some(task)
    }

    pub(super) fn dead_for(&self, task: u8) -> Option<Duration> {
        let (killed, at) = self.killed.get()?;
        (*killed == task).then(|| at.elapsed())
    }

    /// Whether the task's Qdrant neither hangs nor is dead.
    pub(super) fn runs(&self, task: u8) -> bool {
        !self.is_hung(task) && self.dead_for(task).is_none()
    }

    async fn send(
        self: Arc<Self>,
        from: Sender,
        request: Request<Bytes>,
    ) -> Option<Response<Content>> {
        let to: SocketAddr = request.uri().authority().unwrap().as_str().parse().unwrap();
        let IpAddr::V4(host) = to.ip() else {
            panic!("{to} is not a task");
        };
        let to = (host.octets()[3], to.port());
        let caller = match from {
            Sender::Entrypoint(task) if self.dead_for(task).is_some() => return pending().await,
            Sender::Entrypoint(task) => Some(task),
            Sender::Qdrant(task) if !self.runs(task) => return pending().await,
            Sender::Qdrant(task) => (to.1 == CONTROL).then_some(task),
            Sender::Client => None,
        };
        let effect = caller.and_then(|caller| {
            let (method, path) = (request.method(), request.uri().path());
            // The id of an operation is random.
            let path = match (
                path.split_once(OPERATION_KEY_PREFIX),
                path.split_once("/sets/"),
            ) {
                (Some((keys, _)), _) => &format!("{keys}{OPERATION_KEY_PREFIX}ID"),
                (_, Some((_, file))) => &format!("/sets/{file}"),
                _ => path,
            };
            let text = format!("{caller} to {}:{} {method} {path}", to.0, to.1);
            self.script.on_call(text, is_change(&request))
        });
        match effect {
            Some(Effect::Fail | Effect::FailRepeatedly) => return Some(unavailable()),
            Some(Effect::Hold | Effect::HoldAtItsPlace) => {
                let mut stage = self.script.stage.subscribe();
                let released = stage.wait_for(|stage| *stage == Stage::Released);
                drop(tokio::time::timeout(HOLD, released).await);
            }
            Some(Effect::LoseAnswer) | None => {}
        }
        if self.dead_for(to.0).is_some() {
            return pending().await;
        }
        // A server goes on when its client has given up.
        let response = tokio::spawn(self.deliver(to, request)).await.unwrap();
        (effect != Some(Effect::LoseAnswer)).then_some(response)
    }

    async fn deliver(self: Arc<Self>, to: (u8, u16), request: Request<Bytes>) -> Response<Content> {
        if to.1 == CONTROL || !self.is_hung(to.0) {
            return self.answer(to, request).await;
        }
        self.late_requests.fetch_add(1, Ordering::Relaxed);
        let mut hung = self.hung.subscribe();
        hung.wait_for(|it| *it != Some(to.0)).await.unwrap();
        // A write does most harm once its Qdrant knows the new leader, to which it then passes it on.
        if to.1 == REST {
            tokio::time::sleep(HOLD / 2).await;
        }
        let response = self.answer(to, request).await;
        self.late_requests.fetch_sub(1, Ordering::Relaxed);
        response
    }

    async fn answer(&self, to: (u8, u16), mut request: Request<Bytes>) -> Response<Content> {
        let Some(server) = self.servers.lock().unwrap().get(&to).cloned() else {
            return unavailable();
        };
        if request.uri().path().contains("/sets/") {
            self.downloads.lock().unwrap().push(Instant::now());
        }
        let is_job = request.uri().path().ends_with(RESTORE_JOB_METADATA_KEY);
        let job = (is_job && request.method() == Method::PUT).then(|| request.body().clone());
        let client = SocketAddr::new(address(9), 1);
        request.extensions_mut().insert(ConnectInfo(client));
        let response = match &self.hardware {
            Some(hardware) => {
                let storage = self.storages.lock().unwrap()[&to.0].clone();
                hardware.answer((to.0, &storage), server, request).await
            }
            None => call(server, request).await.map(Content::Whole),
        };
        if let Some(job) = job.filter(|_| response.status().is_success()) {
            self.note_job(serde_json::from_slice(&job).unwrap());
        }
        response
    }

    fn note_job(&self, job: RestoreJob) {
        self.script.note(format!("the job is {:?}", job.state));
        self.jobs.lock().unwrap().push((Instant::now(), job));
    }

    /// A Qdrant that hangs or dies in the middle of a write does not acknowledge it, although the others may commit it.
    pub(super) fn note_if_unacknowledged(&self, job: RestoreJob) {
        let is_known = self.jobs.lock().unwrap().iter().any(|(_, it)| *it == job);
        if !is_known {
            self.note_job(job);
        }
    }
}

/// A test write changes nothing that an operation depends on, and neither does a download, or asking a task for its loads.
fn is_change(request: &Request<Bytes>) -> bool {
    let path = request.uri().path();
    match *request.method() {
        Method::GET => false,
        Method::POST => ["/aliases", "/restores", "/backups"]
            .iter()
            .any(|it| path.ends_with(it)),
        _ => !path.ends_with("entrypoint.probe") && !path.ends_with("/downloaded-snapshots"),
    }
}

fn unavailable() -> Response<Content> {
    let response = Response::builder().status(StatusCode::SERVICE_UNAVAILABLE);
    response.body(Content::Whole("injected".into())).unwrap()
}

struct Link(Arc<Network>, Sender);

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.1.fmt(f)
    }
}

impl wire::Network for Link {
    fn answer(&self, request: Request<Bytes>) -> BoxFuture<'static, Option<Response<Content>>> {
        Box::pin(Arc::clone(&self.0).send(self.1, request))
    }
}
