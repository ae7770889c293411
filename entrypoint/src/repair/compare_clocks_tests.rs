//! Tests the clock comparison against three mock Qdrant nodes.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::Path;
use axum::routing::{get, post};
use planner::cluster::liveness::Liveness;
use planner::cluster::missing_writes::{MissingData, ReplicaComparisonResult};
use planner::cluster::view::Peer;
use planner::records::NodeDetails;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::*;
use crate::runtime::leader::LeaderContext;
use crate::runtime::status::SharedState;
use tokio::sync::watch as channel;

/// What the three mock nodes report.
#[derive(Clone, Debug)]
struct MockState {
    /// The point count on each node.
    counts: [u64; 3],
    /// The state of the third node's replica, as all nodes report it.
    last_state: &'static str,
    /// The latest clock tick on each node. There is only one writer.
    ticks: [u8; 3],
}

struct Fixture {
    mock: Arc<Mutex<MockState>>,
    comparer: ClockComparer,
    shared_status: channel::Receiver<SharedState>,
    _leadership: channel::Sender<Option<LeaderContext>>,
}

fn address(net: u8, nth: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 79, net, u8::try_from(nth + 1).unwrap())
}

fn shards(mock: &MockState, nth: usize) -> Value {
    let state = |other: usize| {
        if other == 2 {
            mock.last_state
        } else {
            "Active"
        }
    };
    let others = (0..3)
        .filter(|other| *other != nth)
        .map(|other| json!({"shard_id": 0, "peer_id": other + 1, "state": state(other)}));
    json!({
        "peer_id": nth + 1, "shard_count": 1, "shard_transfers": [],
        "local_shards": [{"shard_id": 0, "points_count": mock.counts[nth], "state": state(nth)}],
        "remote_shards": others.collect::<Vec<_>>(),
    })
}

fn cluster(net: u8) -> Value {
    let peers = (0..3).map(|nth| {
        let uri = format!("http://{}:6335/", address(net, nth));
        ((nth + 1).to_string(), json!({ "uri": uri }))
    });
    json!({
        "status": "enabled", "peer_id": 1,
        "peers": peers.collect::<serde_json::Map<_, _>>(),
        "raft_info": {"term": 1, "commit": 9, "pending_operations": 0, "leader": 1,
            "role": "Leader", "is_voter": true},
        "consensus_thread_status": {"consensus_thread_status": "working", "last_update": ""},
        "message_send_failures": {},
    })
}

fn answer(result: Value) -> axum::Json<Value> {
    axum::Json(json!({ "result": result, "status": "ok", "time": 0.0 }))
}

async fn qdrant(net: u8, nth: usize, mock: Arc<Mutex<MockState>>) {
    let (cheap, exact, ticks) = (Arc::clone(&mock), Arc::clone(&mock), mock);
    let count = move |Path((_, shard)): Path<(String, u32)>| async move {
        assert_eq!(shard, 0);
        let mock = exact.lock().unwrap();
        answer(json!({ "count": mock.counts[nth] }))
    };
    let router = Router::new()
        .route("/cluster", get(move || async move { answer(cluster(net)) }))
        .route(
            "/collections",
            get(|| async { answer(json!({"collections": [{"name": "c"}]})) }),
        )
        .route(
            "/collections/{name}/cluster",
            get(move || async move { answer(shards(&cheap.lock().unwrap(), nth)) }),
        )
        .route(
            "/collections/{name}/shards/{shard}/points/count",
            post(count),
        );
    let listener = TcpListener::bind((address(net, nth), 6333)).await.unwrap();
    tokio::spawn(async move { axum::serve(listener, router).await });
    // A gRPC response with the tick of writer 1.
    let answer = move || async move {
        let tick = ticks.lock().unwrap().ticks[nth];
        vec![0, 0, 0, 0, 8, 10, 6, 10, 4, 8, 1, 24, tick]
    };
    let router = Router::new().fallback(answer);
    let listener = TcpListener::bind((address(net, nth), 6335)).await.unwrap();
    tokio::spawn(async move { axum::serve(listener, router).await });
}

pub(crate) fn leader_context() -> LeaderContext {
    let ourselves = Peer {
        liveness: Liveness::Alive,
        zone: None,
        voter: true,
        uri: String::new(),
        draining: false,
        task: None,
        details: NodeDetails::default(),
    };
    LeaderContext {
        local_peer: ourselves,
        other_peers: BTreeMap::new(),
        waiting_tasks: Default::default(),
        desired_revision: None,
        primary_deployment_id: None,
        is_desired_state_from_ecs: false,
        is_at_ecs_task_limit: false,
        may_be_restoring: false,
        desired_tasks: 3,
        observed_at: std::time::Instant::now(),
        fresh_for: Duration::from_secs(60),
    }
}

impl Fixture {
    async fn new(net: u8) -> Self {
        let mock = Arc::new(Mutex::new(MockState {
            counts: [5; 3],
            last_state: "Active",
            ticks: [5; 3],
        }));
        for nth in 0..3 {
            qdrant(net, nth, Arc::clone(&mock)).await;
        }
        let base = SocketAddr::new(address(net, 0).into(), 6333)
            .try_into()
            .unwrap();
        let client = Client::new(base, None, Duration::from_secs(5)).unwrap();
        let (shared_state, reader) =
            channel::channel(crate::api::control_port::tests::shared_status());
        shared_state
            .send_modify(|shared_state| shared_state.signals.controller.is_fully_replicated = true);
        let (sender, leadership) = channel::channel(Some(leader_context()));
        let mut comparer = ClockComparer::new(
            client,
            Duration::from_secs(1),
            false,
            ComparisonFindings::new(shared_state),
            leadership,
        );
        comparer.pause = Duration::ZERO;
        Self {
            mock,
            comparer,
            shared_status: reader,
            _leadership: sender,
        }
    }

    fn update(&self, change: impl FnOnce(&mut MockState)) {
        change(&mut self.mock.lock().unwrap());
    }

    async fn compare_times(&mut self, count: usize) -> Value {
        for _ in 0..count {
            self.comparer.compare().await;
        }
        self.shared_status
            .borrow()
            .status
            .comparison
            .differing_shards_json
            .clone()
    }

    fn marks(&self) -> Vec<ReplicaComparisonResult> {
        self.shared_status
            .borrow()
            .signals
            .comparisons
            .clone()
            .drain()
            .values()
            .cloned()
            .collect()
    }
}

#[tokio::test]
async fn a_lagging_replica_is_suspected_then_confirmed_then_cleared() {
    let mut fixture = Fixture::new(1).await;
    assert_eq!(fixture.compare_times(3).await, Value::Null);
    assert_eq!(fixture.marks(), [], "equal clocks verify no content");
    fixture.update(|mock| mock.ticks[2] = 4);
    assert_eq!(
        fixture.compare_times(1).await,
        Value::Null,
        "one comparison is not enough"
    );
    let suspect = fixture.compare_times(1).await;
    assert_eq!(suspect["suspect"][0], "c/0: writes are missing on peer 3");
    assert_eq!(
        fixture.marks(),
        [[(PeerId(3), Some(MissingData::MissedWrites))].into()]
    );
    let found = fixture.compare_times(2).await;
    assert_eq!(found["diverged"][0], suspect["suspect"][0]);
    assert_eq!(
        fixture
            .shared_status
            .borrow()
            .status
            .comparison
            .confirmed_diverged_shards
            .len(),
        1
    );
    fixture.update(|mock| mock.ticks[2] = 5);
    assert_eq!(fixture.compare_times(2).await, Value::Null);
    assert_eq!(
        fixture
            .shared_status
            .borrow()
            .status
            .comparison
            .confirmed_diverged_shards
            .len(),
        0
    );
}

fn shard() -> ShardRef {
    ShardRef {
        collection: CollectionName::from("c"),
        shard: ShardId(0),
    }
}

#[tokio::test]
async fn a_write_that_only_one_replica_has_marks_none_and_has_the_content_compared() {
    let mut fixture = Fixture::new(2).await;
    let suspicion = fixture.comparer.findings.watch_urgent_requests(&shard());
    fixture.update(|mock| mock.ticks[2] = 60);
    fixture.compare_times(6).await;
    assert_eq!(fixture.marks(), []);
    assert!(suspicion.has_changed().unwrap());
}

#[tokio::test]
async fn a_replica_with_fewer_points_has_the_content_compared_once() {
    let mut fixture = Fixture::new(6).await;
    let mut suspicion = fixture.comparer.findings.watch_urgent_requests(&shard());
    for (counts, is_suspect) in [
        ([5, 5, 5], false),
        ([5, 4, 5], true),
        ([6, 5, 6], false),
        ([5, 5, 6], true),
    ] {
        fixture.update(|mock| mock.counts = counts);
        assert_eq!(fixture.compare_times(1).await, Value::Null);
        let changed = suspicion.borrow_and_update().has_changed();
        assert_eq!(changed, is_suspect, "{counts:?}");
    }
    assert_eq!(fixture.marks(), [], "counts alone prove nothing");
}

#[tokio::test]
async fn a_suspicion_withdraws_a_result_that_the_controller_has_not_seen() {
    let fixture = Fixture::new(7).await;
    let (findings, marked) = (
        &fixture.comparer.findings,
        Some(MissingData::OutvotedOnSomePoints),
    );
    findings.report_to_controller(&shard(), [(PeerId(1), None), (PeerId(2), None)].into());
    findings.report_to_controller(&shard(), [(PeerId(2), marked)].into());
    findings.request_urgent_comparison(&shard());
    assert_eq!(fixture.marks(), [[(PeerId(2), marked)].into()]);
}

#[tokio::test]
async fn with_ordered_writes_one_tick_proves_nothing_and_two_do() {
    let mut fixture = Fixture::new(3).await;
    fixture.comparer.ordered_writes = true;
    fixture.update(|mock| mock.ticks[2] = 4);
    assert_eq!(fixture.compare_times(6).await, Value::Null);
    fixture.update(|mock| mock.ticks[2] = 3);
    let suspect = fixture.compare_times(2).await;
    assert_eq!(suspect["suspect"][0], "c/0: writes are missing on peer 3");
}

#[tokio::test]
async fn a_replica_that_is_not_active_proves_nothing() {
    let mut fixture = Fixture::new(4).await;
    fixture.update(|mock| (mock.ticks[2], mock.last_state) = (4, "FutureState"));
    assert_eq!(fixture.compare_times(6).await, Value::Null);
}

#[tokio::test]
async fn nothing_is_compared_while_a_repair_is_pending() {
    let mut fixture = Fixture::new(5).await;
    fixture.update(|mock| mock.ticks[2] = 4);
    let shared_state = fixture.comparer.findings.shared_state.clone();
    shared_state
        .send_modify(|shared_state| shared_state.signals.controller.is_fully_replicated = false);
    assert_eq!(fixture.compare_times(6).await, Value::Null);
    shared_state
        .send_modify(|shared_state| shared_state.signals.controller.is_fully_replicated = true);
    assert_ne!(fixture.compare_times(2).await, Value::Null);
}
