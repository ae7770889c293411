//! The process lifecycle: bootstrap, join or restart, open the ports, tick, and exit on a signal.

use std::future::IntoFuture;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use super::client::Dial;
use super::disk::Disk;
use super::health::Health;
use super::node::{Node, Stopped};
use super::raft::message::{ConfChange, Payload};
use super::settings::Settings;
use super::{client, data, join, log, p2p, rest};

/// The timeout for connecting to a peer: Qdrant's `cluster.connection_timeout_ms`.
const CONNECT: Duration = Duration::from_secs(2);
/// Graceful shutdown timeout; actix's default.
const SHUTDOWN: Duration = Duration::from_secs(30);

/// An error that terminates the process.
#[derive(Debug)]
pub(crate) struct Fatal {
    /// Exit code.
    pub code: u8,
    /// The message to print to stderr.
    pub message: String,
}

impl Fatal {
    fn settings(why: impl ToString) -> Self {
        Self {
            code: 1,
            message: why.to_string(),
        }
    }

    /// Imitates a panic on Qdrant's main thread.
    pub(crate) fn panic(why: impl std::fmt::Display) -> Self {
        Self::of_consensus("Failed to initialize Consensus for new Raft state", why)
    }

    /// The same for a member that can tell no peer of its new address.
    pub(crate) fn unrecovered(why: impl std::fmt::Display) -> Self {
        Self::of_consensus("Failed to recover Consensus from existing Raft state", why)
    }

    fn of_consensus(what: &str, why: impl std::fmt::Display) -> Self {
        let message =
            format!("Panic occurred: Can't initialize consensus: {what}\n\nCaused by:\n    {why}");
        Self { code: 101, message }
    }
}

/// A peer that has loaded its disk, and has joined if it is new.
pub(crate) struct Opened {
    pub node: Arc<Node>,
    pub joined: bool,
}

pub(crate) async fn open(settings: Settings, dial: Dial<'_>) -> Result<Opened, Fatal> {
    for directory in settings.temporary.iter().filter(|it| it.exists()) {
        let why = |why| {
            format!(
                "Failed to remove temp directory at {}: {why}",
                directory.display()
            )
        };
        std::fs::remove_dir_all(directory).map_err(|error| Fatal::panic(why(error)))?;
    }
    let (mut disk, mut state) =
        Disk::open(&settings.storage, settings.peer_id).map_err(Fatal::settings)?;
    let client = dial(CONNECT).map_err(Fatal::settings)?;
    let new = state.state.hard_state.term == 0 || settings.reinit;
    let joined = new && settings.bootstrap.is_some();
    join::prepare(&settings, (&client, dial), &mut disk, &mut state).await?;
    let node = Node::new(settings, disk, state, client).map_err(Fatal::panic)?;
    if let Some(Stopped::Failed(why)) = node.read(|inner| inner.stopped.clone()) {
        return Err(Fatal::panic(why));
    }
    Ok(Opened { node, joined })
}

/// Runs the stand-in peer until SIGTERM or SIGINT.
pub(crate) async fn run(settings: Settings) -> Result<(), Fatal> {
    let Opened { node, joined } = open(settings, &client::over_sockets).await?;
    let p2p = bind(&node, node.settings.p2p_port)
        .await
        .map_err(Fatal::panic)?;
    lead_if_alone(&node);
    let (stop, stopping) = watch::channel(false);
    let internal = tokio::spawn(
        axum::serve(p2p, p2p::router(Arc::clone(&node)))
            .with_graceful_shutdown(wait(stopping.clone()))
            .into_future(),
    );
    let rest = bind(&node, node.settings.http_port)
        .await
        .map_err(Fatal::settings)?;
    let grpc = bind(&node, node.settings.grpc_port)
        .await
        .map_err(Fatal::settings)?;
    let health = Health::spawn(&node, joined);
    let router = rest::router(Arc::clone(&node), health);
    let web = tokio::spawn(
        axum::serve(rest, router)
            .with_graceful_shutdown(wait(stopping))
            .into_future(),
    );
    log(
        "INFO",
        &format!("Qdrant HTTP listening on {}", node.settings.http_port),
    );
    // The stand-in has no public gRPC API, so accepted connections are closed immediately.
    tokio::spawn(async move { while grpc.accept().await.is_ok() {} });
    tokio::spawn(tick(Arc::clone(&node), || true));

    let mut term = signal(SignalKind::terminate()).map_err(Fatal::settings)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Fatal::settings)?;
    let patience = tokio::select! {
        _ = term.recv() => {
            log("INFO", "SIGTERM received; starting graceful shutdown");
            SHUTDOWN
        }
        // SIGINT drops connections even with requests in flight (see the `process` conformance tests).
        _ = interrupt.recv() => {
            log("INFO", "SIGINT received; starting forced shutdown");
            Duration::ZERO
        }
    };
    stop.send_replace(true);
    let ends = futures::future::join(internal, web);
    if tokio::time::timeout(patience, ends).await.is_err() {
        log("WARN", "connections were still open");
    }
    log("INFO", "shutting down workers: done");
    Ok(())
}

async fn bind(node: &Node, port: u16) -> std::io::Result<TcpListener> {
    TcpListener::bind(SocketAddr::new(node.settings.host, port)).await
}

async fn wait(mut stopping: watch::Receiver<bool>) {
    // An error means that the sender was dropped, which also means shutdown.
    let _ended = stopping.wait_for(|stop| *stop).await;
}

/// A sole voter elects itself immediately. The first peer then adds itself as a voter to the Raft log (upstream
/// consensus.rs:590-597, 875-931).
pub(crate) fn lead_if_alone(node: &Arc<Node>) {
    if !node.read(|inner| inner.model.peers.len() <= 1 && inner.raft.is_voter()) {
        return;
    }
    node.change(|inner| inner.raft.campaign());
    node.change(|inner| {
        let uri = inner.model.peers.get(&node.id).cloned();
        if !inner.raft.has_origin() && inner.raft.commit <= 1 {
            inner
                .raft
                .propose(Payload::Conf(ConfChange::AddVoter { id: node.id, uri }));
        }
    });
}

pub(crate) async fn tick(node: Arc<Node>, is_running: impl Fn() -> bool) {
    data::abort_own_transfers(&node);
    let mut interval = tokio::time::interval(node.settings.tick);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        interval.tick().await;
        if !is_running() {
            continue;
        }
        node.change(|inner| {
            if inner.stopped.is_none() {
                inner.raft.tick();
            }
        });
        data::sync_own_replicas(&node);
    }
}
