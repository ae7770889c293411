//! The stand-in as a part of a test's process. It opens no socket, so it can run on paused time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, anyhow, bail};
use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::{Request, Response, StatusCode};
use qdrant_api::wire::Wire;
use serde_json::Value;
use tower_service::Service as _;

use super::health::Health;
use super::node::Node;
use super::raft::Role;
use super::serve::{self, Opened};
use super::settings::{self, Command};
use super::{p2p, rest};

static IS_IN_USE: AtomicBool = AtomicBool::new(false);

/// Peers in a test's process log nothing, because the test runner could not capture it.
pub(crate) fn is_in_use() -> bool {
    IS_IN_USE.load(Ordering::Relaxed)
}

/// One peer. It runs until its runtime is dropped.
pub struct Peer {
    /// Serves the REST port.
    pub rest: Router,
    /// Serves the peer-to-peer port.
    pub p2p: Router,
    node: Arc<Node>,
}

/// What a peer knows about consensus.
#[derive(Clone, Copy, Debug)]
pub struct Consensus {
    /// The Raft term.
    pub term: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The leader's peer id.
    pub leader: Option<u64>,
    /// Whether this peer considers itself the leader.
    pub is_leader: bool,
    /// The number of voters.
    pub voters: usize,
}

impl Peer {
    /// Starts a peer with Qdrant's variables. It calls others through `wire`, and ticks while `is_running`.
    ///
    /// # Errors
    /// A variable is invalid, the storage is unreadable, or the peer cannot join.
    pub async fn start(
        env: &BTreeMap<String, String>,
        wire: Wire,
        is_running: impl Fn() -> bool + Send + 'static,
    ) -> Result<Self> {
        IS_IN_USE.store(true, Ordering::Relaxed);
        let Command::Run(settings) = settings::parse([], env)? else {
            bail!("the variables do not describe a peer");
        };
        let opened = serve::open(*settings, &|_| Ok(wire.clone())).await;
        let Opened { node, joined } = opened.map_err(|fatal| anyhow!(fatal.message))?;
        serve::lead_if_alone(&node);
        tokio::spawn(serve::tick(Arc::clone(&node), is_running));
        Ok(Self {
            rest: rest::router(Arc::clone(&node), Health::spawn(&node, joined)),
            p2p: p2p::router(Arc::clone(&node)),
            node,
        })
    }

    /// Begins an election, as if the leader had been silent.
    pub fn campaign(&self) {
        self.node.change(|inner| inner.raft.campaign());
    }

    /// The state of Raft, without a request.
    pub fn consensus(&self) -> Consensus {
        self.node.read(|inner| Consensus {
            term: inner.raft.term,
            applied: inner.raft.applied,
            leader: Some(inner.raft.leader).filter(|id| *id != 0),
            is_leader: inner.raft.role == Role::Leader,
            voters: inner.raft.conf.voters.len(),
        })
    }

    /// A key of the cluster metadata, without a request.
    pub fn metadata(&self, key: &str) -> Option<Value> {
        self.node
            .read(|inner| inner.model.metadata.get(key).cloned())
    }

    /// The values of the keys that begin with `prefix`, without a request.
    pub fn metadata_under(&self, prefix: &str) -> Vec<Value> {
        self.node.read(|inner| {
            let all = inner.model.metadata.iter();
            let under = all.filter(|(key, _)| key.starts_with(prefix));
            under.map(|(_, value)| value.clone()).collect()
        })
    }
}

/// Lets `server` answer a request, and returns before the body is read.
pub async fn begin(mut server: Router, request: Request<Bytes>) -> Response<Body> {
    let Ok(response) = server.call(request.map(Body::from)).await;
    response
}

/// Lets `server` answer a request. A response whose body breaks off becomes a 502.
pub async fn call(server: Router, request: Request<Bytes>) -> Response<Bytes> {
    let (mut head, body) = begin(server, request).await.into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await;
    let body = body.unwrap_or_else(|why| {
        head.status = StatusCode::BAD_GATEWAY;
        why.to_string().into()
    });
    Response::from_parts(head, body)
}
