//! Stand-ins for Qdrant in a test's process. A test that needs a fault puts it in front of their routes.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::{Request, Response};
use axum::{Json, Router};
use bytes::Bytes;
use futures::future::BoxFuture;
use qdrant_api::wire::{Content, Network, Wire};
use qdrant_api::{BaseUrl, Client};
use serde::Serialize;
use serde_json::{Value, json};
use standin::in_process::{Peer, call};
use tempfile::TempDir;

pub(crate) const REST: u16 = 6333;
pub(crate) const P2P: u16 = 6335;
const TIMEOUT: Duration = Duration::from_secs(60);

/// The address of the peer with this id.
pub(crate) fn address(peer: u8) -> IpAddr {
    Ipv4Addr::new(127, 0, 0, peer).into()
}

pub(crate) fn peer_uri(peer: u8) -> String {
    format!("http://{}:{P2P}/", address(peer))
}

/// Every write is synced, which only memory makes cheap.
pub(crate) fn directory() -> TempDir {
    tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap()
}

/// The variables of a peer that starts with what `storage` holds. An empty one joins peer 1.
pub(crate) fn variables(peer: u8, storage: &Path) -> BTreeMap<String, String> {
    let path = |path: &Path| path.display().to_string();
    let all = [
        ("QDRANT_URI", peer_uri(peer)),
        ("QDRANT_BOOTSTRAP", peer_uri(1)),
        ("QDRANT__CLUSTER__ENABLED", true.to_string()),
        ("QDRANT__CLUSTER__PEER_ID", peer.to_string()),
        ("QDRANT__STORAGE__STORAGE_PATH", path(storage)),
        (
            "QDRANT__STORAGE__SNAPSHOTS_PATH",
            path(&storage.join("snapshots")),
        ),
    ];
    all.map(|(name, value)| (name.to_owned(), value)).into()
}

/// The body of a successful answer.
pub(crate) fn result(value: Value) -> Json<Value> {
    Json(json!({"result": value, "status": "ok", "time": 0.0}))
}

#[derive(Debug, Default)]
struct Servers(Mutex<BTreeMap<SocketAddr, Router>>);

impl Network for Servers {
    fn answer(&self, request: Request<Bytes>) -> BoxFuture<'static, Option<Response<Content>>> {
        let to: SocketAddr = request.uri().authority().unwrap().as_str().parse().unwrap();
        let server = self.0.lock().unwrap().get(&to).cloned();
        Box::pin(async move { Some(call(server?, request).await.map(Content::Whole)) })
    }
}

/// A cluster that peer 1 leads.
pub(crate) struct Standins {
    /// Calls peer 1.
    pub client: Client,
    pub peers: Vec<Peer>,
    /// What `client` reaches. The peers reach each other without the faults.
    front: Arc<Servers>,
}

impl Standins {
    pub(crate) async fn start(count: u8) -> Self {
        let (front, between) = (Arc::<Servers>::default(), Arc::<Servers>::default());
        let disks = directory();
        let root = disks.path().to_owned();
        // The peers write to their disks until the test's runtime ends.
        tokio::spawn(async move {
            let _disks = disks;
            std::future::pending::<()>().await;
        });
        let mut peers: Vec<Peer> = Vec::new();
        for id in 1..=count {
            let variables = variables(id, &root.join(id.to_string()));
            let peer = Peer::start(&variables, Wire::in_process(between.clone()), || true);
            let peer = peer.await.unwrap();
            for servers in [&front, &between] {
                let ports = [(REST, peer.rest.clone()), (P2P, peer.p2p.clone())];
                let at = |(port, routes)| (SocketAddr::new(address(id), port), routes);
                servers.0.lock().unwrap().extend(ports.map(at));
            }
            peers.push(peer);
            let joined = async {
                while peers.iter().any(|it| it.consensus().voters < peers.len()) {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            tokio::time::timeout(TIMEOUT, joined).await.unwrap();
        }
        let base = BaseUrl::try_from(SocketAddr::new(address(1), REST)).unwrap();
        Self {
            client: Client::over(Wire::in_process(front.clone()), base, TIMEOUT).for_entrypoint(),
            peers,
            front,
        }
    }

    /// One peer with the collection `notes`, which has 120 points.
    pub(crate) async fn with_notes() -> Self {
        let qdrant = Self::start(1).await;
        qdrant.create("notes", 120).await;
        qdrant
    }

    async fn put(&self, path: &str, body: Value) {
        let request = Request::put(path).header("content-type", "application/json");
        let request = request.body(body.to_string().into()).unwrap();
        let response = call(self.peers[0].rest.clone(), request).await;
        assert_eq!(response.status(), 200, "{response:?}");
    }

    /// Creates a collection with one shard, which every peer holds.
    pub(crate) async fn create(&self, name: &str, points: u64) {
        let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "shard_number": 1,
            "replication_factor": self.peers.len(), "write_consistency_factor": self.peers.len()});
        self.put(&format!("/collections/{name}"), config).await;
        if points > 0 {
            let all = (0..points).map(|id| json!({"id": id, "vector": [1.0]}));
            let body = json!({"points": all.collect::<Vec<_>>()});
            self.put(&format!("/collections/{name}/points?wait=true"), body)
                .await;
        }
    }

    pub(crate) fn key(&self, key: &str) -> Option<Value> {
        self.peers[0].metadata(key)
    }

    pub(crate) async fn set_key(&self, key: &str, value: &impl Serialize) {
        let path = format!("/cluster/metadata/keys/{key}?wait=true");
        self.put(&path, json!(value)).await;
    }

    /// Lets `client` reach what `change` makes of a port's routes.
    pub(crate) fn intercept(&self, (peer, port): (u8, u16), change: impl FnOnce(Router) -> Router) {
        let at = SocketAddr::new(address(peer), port);
        let mut routes = self.front.0.lock().unwrap();
        let changed = change(routes.remove(&at).unwrap());
        routes.insert(at, changed);
    }

    /// Lets `routes` answer instead of the peer's own.
    pub(crate) fn replace_routes(&self, peer: u8, routes: Router) {
        self.intercept((peer, REST), |own| routes.fallback_service(own));
    }
}
