//! Tests the clock comparison on three peers whose reports a test falsifies.

use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::to_bytes;
use axum::middleware::map_response;
use axum::response::Response;
use axum::routing::post;
use planner::cluster::liveness::Liveness;
use planner::cluster::missing_writes::{MissingData, ReplicaComparisonResult};
use planner::cluster::view::Peer;
use planner::records::NodeDetails;
use serde_json::{Value, json};

use super::*;
use crate::qdrant::standins::{P2P, REST, Standins, result};
use crate::runtime::leader::LeaderContext;
use crate::runtime::status::SharedState;
use tokio::sync::watch as channel;

/// What the three nodes report.
#[derive(Clone, Debug)]
struct Reports {
    /// The point count on each node.
    counts: [u64; 3],
    /// The state of the third node's replica, as all nodes report it.
    last_state: &'static str,
    /// The latest clock tick on each node. There is only one writer.
    ticks: [u8; 3],
}

struct Fixture {
    reports: Arc<Mutex<Reports>>,
    comparer: ClockComparer,
    shared_status: channel::Receiver<SharedState>,
    _leadership: channel::Sender<Option<LeaderContext>>,
}

/// Makes a peer report what `reports` says.
fn falsify(qdrant: &Standins, peer: u8, reports: &Arc<Mutex<Reports>>) {
    let (nth, reports) = (usize::from(peer - 1), Arc::clone(reports));
    let now = move || reports.lock().unwrap().clone();
    let (counted, listed) = (now.clone(), now.clone());
    let count = post(move || async move { result(json!({"count": counted().counts[nth]})) });
    let list = move |response: Response| {
        let reports = listed();
        async move {
            let (head, body) = response.into_parts();
            let mut body: Value =
                serde_json::from_slice(&to_bytes(body, usize::MAX).await.unwrap()).unwrap();
            if let Some(local) = body.pointer_mut("/result/local_shards/0") {
                local["points_count"] = reports.counts[nth].into();
                let third = match peer {
                    3 => local,
                    _ => &mut body["result"]["remote_shards"][1],
                };
                third["state"] = reports.last_state.into();
            }
            (head.status, axum::Json(body))
        }
    };
    qdrant.intercept((peer, REST), |routes| routes.layer(map_response(list)));
    qdrant.replace_routes(
        peer,
        Router::new().route("/collections/c/shards/0/points/count", count),
    );
    // A gRPC response with the tick of writer 1.
    let tick = move || async move { vec![0, 0, 0, 0, 8, 10, 6, 10, 4, 8, 1, 24, now().ticks[nth]] };
    qdrant.intercept((peer, P2P), |_| Router::new().fallback(tick));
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
        silent_peers: Default::default(),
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
    async fn new() -> Self {
        let reports = Arc::new(Mutex::new(Reports {
            counts: [5; 3],
            last_state: "Active",
            ticks: [5; 3],
        }));
        let qdrant = Standins::start(3).await;
        qdrant.create("c", 5).await;
        for peer in 1..=3 {
            falsify(&qdrant, peer, &reports);
        }
        let (shared_state, reader) =
            channel::channel(crate::api::control_port::tests::shared_status());
        shared_state
            .send_modify(|shared_state| shared_state.signals.controller.is_fully_replicated = true);
        let (sender, leadership) = channel::channel(Some(leader_context()));
        let mut comparer = ClockComparer::new(
            qdrant.client,
            Duration::from_secs(1),
            ComparisonFindings::new(shared_state),
            leadership,
        );
        comparer.pause = Duration::ZERO;
        Self {
            reports,
            comparer,
            shared_status: reader,
            _leadership: sender,
        }
    }

    fn update(&self, change: impl FnOnce(&mut Reports)) {
        change(&mut self.reports.lock().unwrap());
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
    let mut fixture = Fixture::new().await;
    assert_eq!(fixture.compare_times(3).await, Value::Null);
    assert_eq!(fixture.marks(), [], "equal clocks verify no content");
    fixture.update(|reports| reports.ticks[2] = 3);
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
    fixture.update(|reports| reports.ticks[2] = 5);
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
    let mut fixture = Fixture::new().await;
    let suspicion = fixture.comparer.findings.watch_urgent_requests(&shard());
    fixture.update(|reports| reports.ticks[2] = 60);
    fixture.compare_times(6).await;
    assert_eq!(fixture.marks(), []);
    assert!(suspicion.has_changed().unwrap());
}

#[tokio::test]
async fn a_replica_with_fewer_points_has_the_content_compared_once() {
    let mut fixture = Fixture::new().await;
    let mut suspicion = fixture.comparer.findings.watch_urgent_requests(&shard());
    for (counts, is_suspect) in [
        ([5, 5, 5], false),
        ([5, 4, 5], true),
        ([6, 5, 6], false),
        ([5, 5, 6], true),
    ] {
        fixture.update(|reports| reports.counts = counts);
        assert_eq!(fixture.compare_times(1).await, Value::Null);
        let changed = suspicion.borrow_and_update().has_changed();
        assert_eq!(changed, is_suspect, "{counts:?}");
    }
    assert_eq!(fixture.marks(), [], "counts alone prove nothing");
}

#[tokio::test]
async fn a_suspicion_withdraws_a_result_that_the_controller_has_not_seen() {
    let fixture = Fixture::new().await;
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
async fn one_tick_proves_nothing_and_two_do() {
    let mut fixture = Fixture::new().await;
    fixture.update(|reports| reports.ticks[2] = 4);
    assert_eq!(fixture.compare_times(6).await, Value::Null);
    fixture.update(|reports| reports.ticks[2] = 3);
    let suspect = fixture.compare_times(2).await;
    assert_eq!(suspect["suspect"][0], "c/0: writes are missing on peer 3");
}

#[tokio::test]
async fn a_replica_that_is_not_active_proves_nothing() {
    let mut fixture = Fixture::new().await;
    fixture.update(|reports| (reports.ticks[2], reports.last_state) = (3, "FutureState"));
    assert_eq!(fixture.compare_times(6).await, Value::Null);
}

#[tokio::test]
async fn nothing_is_compared_while_a_repair_is_pending() {
    let mut fixture = Fixture::new().await;
    fixture.update(|reports| reports.ticks[2] = 3);
    let shared_state = fixture.comparer.findings.shared_state.clone();
    shared_state
        .send_modify(|shared_state| shared_state.signals.controller.is_fully_replicated = false);
    assert_eq!(fixture.compare_times(6).await, Value::Null);
    shared_state
        .send_modify(|shared_state| shared_state.signals.controller.is_fully_replicated = true);
    assert_ne!(fixture.compare_times(2).await, Value::Null);
}
