use std::sync::{Arc, Mutex};

use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use planner::cluster::view::{Peer, ReplicaState};
use serde_json::{Value, json};

use super::*;
use crate::platform::discovery::Ports;
use crate::qdrant::standins::{Standins, result};
use crate::runtime::cluster::observe_cluster::tests::{surveyed, view};

/// Peer 1 holds shards 0 and 1. Peer 2 is receiving shard 0.
const CLUSTER: &str = r#"{"peer_id":1,"shard_count":2,"shard_transfers":[],
    "local_shards":[{"shard_id":0,"points_count":1,"state":"Active"},{"shard_id":1,"points_count":1,"state":"Active"}],
    "remote_shards":[{"shard_id":0,"peer_id":2,"state":"Partial"}]}"#;

pub(crate) fn prober(control: u16) -> Prober {
    let (http, p2p) = (control, control);
    Prober::new(Ports { control, http, p2p }, None, WAIT, None).unwrap()
}

/// The mock tasks' responses by peer, and the number of requests that they have received.
type Tasks = Arc<Mutex<(BTreeMap<u64, (StatusCode, Value)>, usize)>>;

struct Fixture {
    sizes: ReplicaSizeCache,
    client: Client,
    tasks: Tasks,
    view: ClusterView,
}

impl Fixture {
    async fn new() -> Self {
        let first =
            json!({"replicas": {"c": {"0": 300, "1": 100}}, "disk_free": 600, "memory": 80});
        let second = json!({"replicas": {"c": {"0": 10}}, "disk_free": 990, "memory": 50});
        let responses = [(1, (StatusCode::OK, first)), (2, (StatusCode::OK, second))];
        let tasks = Tasks::new(Mutex::new((responses.into(), 0)));
        let mock = Arc::clone(&tasks);
        let measure = move |Json(request): Json<SizesRequest>| async move {
            let mut mock = mock.lock().unwrap();
            mock.1 += 1;
            let (status, body) = mock.0[&request.expected_peer.0].clone();
            (status, Json(body))
        };
        let telemetry = || async {
            let replicas = json!([{"vectors_size_bytes": 70, "payloads_size_bytes": 7}]);
            let shards = json!([{"id": 0, "replicas": replicas}, {"id": 1, "replicas": replicas}]);
            result(json!({"collections": {"c": {"shards": shards}}}))
        };
        let qdrant = Standins::start(1).await;
        qdrant.replace_routes(1, Router::new().route("/cluster/telemetry", get(telemetry)));
        let router = Router::new().route(local_sizes::ROUTE, post(measure));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move { axum::serve(listener, router).await });

        let collections = [("c".into(), Observed::Known(surveyed(CLUSTER)))];
        let mut view = view(Observed::Known(collections.into()));
        let mut peer: Peer = view.peers[&PeerId(1)].clone();
        peer.uri = format!("http://{address}/");
        peer.details.resources.disk_size = Some(1000);
        peer.details.resources.disk_free = Some(1000);
        view.peers = [(PeerId(1), peer.clone()), (PeerId(2), peer)].into();
        Self {
            sizes: ReplicaSizeCache::new(prober(address.port())),
            client: qdrant.client,
            tasks,
            view,
        }
    }

    async fn observe(&mut self) -> ClusterView {
        let mut view = self.view.clone();
        self.sizes.observe(&self.client, &mut view).await;
        view
    }

    /// Ends every pause, and completes the requests that are then due.
    async fn refresh(&mut self) -> ClusterView {
        for request in self.sizes.requests.values_mut() {
            request.next = Some(request.began);
        }
        self.observe().await;
        while let Some(ended) = self.sizes.running.join_next().await {
            self.sizes.record(ended);
        }
        self.observe().await
    }

    fn respond(&self, peer: u64, status: StatusCode, body: Value) {
        self.tasks.lock().unwrap().0.insert(peer, (status, body));
    }

    fn report_free(&mut self, peer: u64, bytes: u64) {
        let peer = self.view.peers.get_mut(&PeerId(peer)).unwrap();
        peer.details.resources.disk_free = Some(bytes);
    }

    fn finish_transfer(&mut self) {
        let mut collection = surveyed(CLUSTER);
        let shard = collection.shards.get_mut(&ShardId(0)).unwrap();
        shard.replicas.get_mut(&PeerId(2)).unwrap().state = ReplicaState::Active;
        self.view.collections = Observed::Known([("c".into(), Observed::Known(collection))].into());
    }
}

/// The size and memory of a peer's replica of shard 0, and the peer's free disk space.
fn seen(view: &ClusterView, peer: u64) -> [Option<u64>; 3] {
    let shard = &view.collection(&"c".into()).unwrap().shards[&ShardId(0)];
    let replica = &shard.replicas[&PeerId(peer)];
    let free = view.peers[&PeerId(peer)].details.resources.disk_free;
    [replica.disk_bytes, replica.estimated_memory_bytes, free]
}

#[tokio::test]
async fn the_first_iteration_has_sizes_and_an_idle_cluster_is_not_asked_again() {
    let mut fixture = Fixture::new().await;
    assert_eq!(seen(&fixture.observe().await, 1), [300, 60, 600].map(Some));
    fixture.report_free(1, 996);
    fixture.refresh().await;
    assert_eq!(fixture.tasks.lock().unwrap().1, 2);
    fixture.report_free(1, 990);
    fixture.refresh().await;
    assert_eq!(fixture.tasks.lock().unwrap().1, 3);
}

#[tokio::test]
async fn a_transferred_replica_has_no_size_until_the_free_space_accounts_for_it() {
    let mut fixture = Fixture::new().await;
    assert_eq!(
        seen(&fixture.observe().await, 2),
        [Some(10), None, Some(990)]
    );
    fixture.finish_transfer();
    let after = json!({"replicas": {"c": {"0": 290}}, "disk_free": 710, "memory": 50});
    fixture.respond(2, StatusCode::OK, after);
    assert_eq!(
        seen(&fixture.observe().await, 2),
        [None, Some(60), Some(990)]
    );
    while let Some(ended) = fixture.sizes.running.join_next().await {
        fixture.sizes.record(ended);
    }
    assert_eq!(seen(&fixture.refresh().await, 2), [290, 50, 710].map(Some));
}

#[tokio::test]
async fn a_failed_request_keeps_the_sizes_and_a_newer_report_lowers_the_free_space() {
    let mut fixture = Fixture::new().await;
    fixture.observe().await;
    fixture.respond(1, StatusCode::INTERNAL_SERVER_ERROR, Value::Null);
    fixture.report_free(1, 200);
    assert_eq!(seen(&fixture.refresh().await, 1), [300, 60, 200].map(Some));
}

#[tokio::test]
async fn a_shard_that_no_task_has_measured_has_its_size_from_telemetry() {
    let mut fixture = Fixture::new().await;
    fixture.respond(1, StatusCode::INTERNAL_SERVER_ERROR, Value::Null);
    assert_eq!(
        seen(&fixture.observe().await, 1),
        [Some(77), None, Some(1000)]
    );
}

#[tokio::test]
async fn a_replica_on_a_task_that_never_responded_has_the_size_of_another_until_it_does() {
    let mut fixture = Fixture::new().await;
    fixture.finish_transfer();
    fixture.respond(2, StatusCode::INTERNAL_SERVER_ERROR, Value::Null);
    assert_eq!(seen(&fixture.observe().await, 2), [300, 60, 1000].map(Some));
    let sizes = json!({"replicas": {"c": {"0": 290}}, "disk_free": 710, "memory": 50});
    fixture.respond(2, StatusCode::OK, sizes);
    assert_eq!(seen(&fixture.refresh().await, 2), [290, 50, 710].map(Some));
}
