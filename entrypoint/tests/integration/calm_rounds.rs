//! Counts the requests of one reconcile iteration in an idle cluster, using the real binary and a mock Qdrant. The
//! number of requests to the local Qdrant must not grow with the cluster. Every other task is asked for one node
//! report, and their Qdrants receive no requests.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Request, State};
use axum::response::IntoResponse;
use planner::records::CLUSTER_IDENTITY_KEY;
use serde_json::{Value, json};
use tokio::net::TcpListener;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The number of iterations that are measured.
const ROUNDS: usize = 20;
const COLLECTIONS: usize = 3;

/// The state of the mock cluster, and counters of the requests that it has received.
struct World {
    net: u8,
    nodes: usize,
    /// The leader's peer ID. The task under test is peer 1.
    leader: usize,
    commit: u64,
    keys: BTreeMap<String, Value>,
    own: BTreeMap<String, usize>,
    reports: BTreeMap<usize, usize>,
    foreign: usize,
}

type Shared = Arc<Mutex<World>>;

impl World {
    fn address(&self, node: usize) -> Ipv4Addr {
        Ipv4Addr::new(127, 78, self.net, u8::try_from(node).unwrap())
    }

    fn cluster(&self) -> Value {
        let peers: BTreeMap<String, Value> = (1..=self.nodes)
            .map(|node| {
                let uri = format!("http://{}:6335/", self.address(node));
                (node.to_string(), json!({ "uri": uri }))
            })
            .collect();
        let role = if self.leader == 1 {
            "Leader"
        } else {
            "Follower"
        };
        json!({
            "status": "enabled", "peer_id": 1, "peers": peers,
            "raft_info": {"term": 1, "commit": self.commit, "pending_operations": 0,
                "leader": self.leader, "role": role, "is_voter": true},
            "consensus_thread_status": {"consensus_thread_status": "working", "last_update": ""},
            "message_send_failures": {},
        })
    }

    /// One shard with three replicas. Each collection uses the next three nodes, so that the controller has nothing to
    /// rebalance.
    fn shards(&self, collection: usize) -> Value {
        let holders = (0..self.nodes.min(3)).map(|nth| (collection * 3 + nth) % self.nodes + 1);
        let (local, remote): (Vec<_>, Vec<_>) = holders
            .map(|node| json!({"shard_id": 0, "peer_id": node, "points_count": 10, "state": "Active"}))
            .partition(|replica| replica["peer_id"] == 1);
        json!({
            "peer_id": 1, "shard_count": 1, "shard_transfers": [],
            "local_shards": local, "remote_shards": remote,
        })
    }

    fn answer(&mut self, method: &str, path: &str, body: &Bytes) -> Value {
        if let Some(key) = path.strip_prefix("/cluster/metadata/keys/") {
            return match method {
                "PUT" => {
                    let value = serde_json::from_slice(body).unwrap();
                    self.keys.insert(key.to_owned(), value);
                    self.commit += 1;
                    json!(true)
                }
                _ => self.keys.get(key).cloned().unwrap_or_default(),
            };
        }
        match path {
            "/cluster" => self.cluster(),
            "/cluster/metadata/keys" => self.keys.keys().cloned().collect(),
            "/collections" => {
                let names = (0..COLLECTIONS).map(|n| json!({ "name": format!("c{n}") }));
                json!({ "collections": names.collect::<Vec<_>>() })
            }
            path if path.ends_with("/cluster") => {
                let number = path.trim_matches(|c: char| !c.is_ascii_digit());
                self.shards(number.parse().unwrap())
            }
            "/telemetry" => {
                let params = json!({"shard_number": 1, "write_consistency_factor": 1,
                    "replication_factor": self.nodes.min(3)});
                let all = (0..COLLECTIONS)
                    .map(|n| json!({"id": format!("c{n}"), "config": {"params": params}}));
                json!({"collections": {"number_of_collections": COLLECTIONS,
                    "collections": all.collect::<Vec<_>>()}})
            }
            _ => json!(true),
        }
    }

    fn report(&self, node: usize) -> Value {
        let generation = self
            .keys
            .get(CLUSTER_IDENTITY_KEY)
            .map(|formed| &formed["generation"]);
        json!({
            "format": 1, "service": "calm", "store_id": null, "task": format!("task-{node}"),
            "state": "member", "generation": generation, "aside": false,
            "uri": format!("http://{}:6335", self.address(node)), "leads": self.leader == node,
            "verified": true, "peers": (1..=self.nodes).collect::<Vec<_>>(), "peer_id": node,
            "serves": true, "zone": format!("zone-{}", node % 3), "ready": true,
        })
    }
}

async fn qdrant(State(world): State<Shared>, request: Request) -> impl IntoResponse {
    let (parts, body) = request.into_parts();
    let body = axum::body::to_bytes(body, 1 << 20).await.unwrap();
    let mut world = world.lock().unwrap();
    let asked = format!("{} {}", parts.method, parts.uri.path());
    *world.own.entry(asked).or_default() += 1;
    let result = world.answer(parts.method.as_str(), parts.uri.path(), &body);
    axum::Json(json!({ "result": result, "status": "ok", "time": 0.0 }))
}

async fn serve(at: SocketAddr, router: Router) {
    let listener = TcpListener::bind(at).await.unwrap();
    tokio::spawn(async move { axum::serve(listener, router).await });
}

/// Starts mocks of the other tasks, which serve node reports and count any requests to their Qdrants.
async fn neighbours(world: &Shared, nodes: usize) {
    for node in 2..=nodes {
        let address = world.lock().unwrap().address(node);
        let shared = Arc::clone(world);
        let report = move || async move {
            let mut world = shared.lock().unwrap();
            *world.reports.entry(node).or_default() += 1;
            axum::Json(world.report(node))
        };
        let router = Router::new().route("/v1/hello", axum::routing::get(report));
        serve(SocketAddr::new(address.into(), 6336), router).await;
        let counts = Arc::clone(world);
        let foreign = move || async move { counts.lock().unwrap().foreign += 1 };
        let router = Router::new().fallback(foreign);
        serve(SocketAddr::new(address.into(), 6333), router).await;
    }
}

struct Program(Child);

impl Drop for Program {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start(dir: &Path, host: Ipv4Addr) -> Program {
    let sleeper = dir.join("qdrant");
    // A member without a Raft state file is considered corrupt, so the fake Qdrant needs one.
    let raft = json!({"this_peer_id": 1,
        "state": {"hard_state": {"term": 1, "commit": 9}, "conf_state": {"voters": [1]}}});
    fs::write(dir.join("raft_state.json"), raft.to_string()).unwrap();
    let script = "#!/bin/sh
        [ \"$1\" = --version ] && exec echo qdrant 1.19.0
        mv raft_state.json storage/
        while :; do sleep 0.05; done";
    fs::write(&sleeper, script).unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(&sleeper, mode).unwrap();
    let process = Command::new(env!("CARGO_BIN_EXE_entrypoint"))
        .env_clear()
        .env("PATH", "/usr/bin:/bin")
        .env("ENTRYPOINT_CLUSTER_SIZE", "1")
        .env("ENTRYPOINT_ADDRESS", host.to_string())
        .env("ENTRYPOINT_BIND", host.to_string())
        .env(
            "ENTRYPOINT_STORE",
            format!("file://{}", dir.join("store").display()),
        )
        .env("ENTRYPOINT_SERVICE", "calm")
        .env("ENTRYPOINT_QDRANT_BIN", &sleeper)
        .env("ENTRYPOINT_HEARTBEAT", "100ms")
        .env("ENTRYPOINT_ROUND", "20ms")
        .env("ENTRYPOINT_BACKUP_INTERVAL", "off")
        .env("QDRANT__SERVICE__HOST", host.to_string())
        .env("QDRANT__STORAGE__STORAGE_PATH", dir.join("storage"))
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    Program(process.expect("the program under test starts"))
}

async fn until(world: &Shared, what: &str, done: impl Fn(&World) -> bool) {
    let began = Instant::now();
    loop {
        {
            let world = world.lock().unwrap();
            if done(&world) {
                return;
            }
            let late = began.elapsed() > TIMEOUT;
            assert!(!late, "{what}: {:?} {:?}", world.own, world.reports);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// The average number of requests per idle iteration.
#[derive(Debug, PartialEq)]
struct RequestCounts {
    own_qdrant: BTreeMap<String, usize>,
    reports: usize,
    foreign_qdrants: usize,
}

/// Lets a task bootstrap a single-node cluster, grows the mock cluster to `nodes`, and counts the task's requests once
/// the cluster is idle.
async fn measure(net: u8, nodes: usize, leads: bool) -> RequestCounts {
    let world: Shared = Arc::new(Mutex::new(World {
        net,
        nodes: 1,
        leader: 1,
        commit: 9,
        keys: BTreeMap::new(),
        own: BTreeMap::new(),
        reports: BTreeMap::new(),
        foreign: 0,
    }));
    let host = world.lock().unwrap().address(1);
    let router = Router::new()
        .fallback(qdrant)
        .with_state(Arc::clone(&world));
    serve(SocketAddr::new(host.into(), 6333), router).await;
    neighbours(&world, nodes).await;
    let dir = tempfile::tempdir().unwrap();
    let _program = start(dir.path(), host);
    until(&world, "the formation", |world| {
        world
            .keys
            .get(CLUSTER_IDENTITY_KEY)
            .is_some_and(|formed| formed["complete"] == json!(true))
    })
    .await;
    // A task that has never been ready polls all other tasks for admission, so wait until this one is ready.
    let served = dir.path().join("storage/.entrypoint/served");
    until(&world, "readiness", |_| served.exists()).await;
    {
        let mut world = world.lock().unwrap();
        world.nodes = nodes;
        // After a task has joined, the controller leaves this empty record in the cluster metadata.
        let orders = "entrypoint.orders".to_owned();
        world.keys.insert(orders, json!({"format": 1}));
        world.commit += 1;
        world.leader = if leads { 1 } else { 2 };
    }
    // Skip the first iterations with the new peers, which make extra requests.
    let rounds = |world: &World| world.reports.get(&2).copied().unwrap_or_default();
    until(&world, "an idle cluster", |world| rounds(world) >= 20).await;
    {
        let mut world = world.lock().unwrap();
        (world.own, world.reports, world.foreign) = Default::default();
    }
    until(&world, "the rounds to measure", |world| {
        rounds(world) >= ROUNDS
    })
    .await;
    let world = world.lock().unwrap();
    let reads_only = world.own.keys().all(|asked| asked.starts_with("GET"));
    assert!(reads_only, "{:?}", world.own);
    let rounded = |count: usize| (count + ROUNDS / 2) / ROUNDS;
    RequestCounts {
        own_qdrant: (world.own.iter())
            .map(|(asked, count)| (asked.clone(), rounded(*count)))
            .filter(|(_, each)| *each > 0)
            .collect(),
        reports: (world.reports.values().copied().map(rounded)).sum(),
        foreign_qdrants: world.foreign,
    }
}

async fn of_three_and_of_thirty(net: u8, leads: bool) -> RequestCounts {
    let few = measure(net, 3, leads).await;
    let many = measure(net + 1, 30, leads).await;
    println!("leads: {leads}, {few:#?}");
    assert_eq!(few.own_qdrant, many.own_qdrant);
    assert_eq!((few.foreign_qdrants, many.foreign_qdrants), (0, 0));
    assert_eq!(
        (few.reports, many.reports),
        (2, 29),
        "one for each neighbour"
    );
    few
}

#[tokio::test]
async fn an_idle_member_queries_qdrant_equally_often_with_three_and_thirty_nodes() {
    let asked = of_three_and_of_thirty(1, false).await;
    let all: usize = asked.own_qdrant.values().sum();
    assert!(all <= 1, "{asked:?}");
}

#[tokio::test]
async fn an_idle_controller_queries_qdrant_equally_often_with_three_and_thirty_nodes() {
    let asked = of_three_and_of_thirty(3, true).await;
    let all: usize = asked.own_qdrant.values().sum();
    assert!(
        all <= 2,
        "at most one request more than a member: {asked:?}"
    );
}
