//! Tests the keeper against a directory store and a Qdrant that has lost its quorum.

use std::future::IntoFuture as _;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use axum::routing::get;
use axum::{Json, Router};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::runtime::status::Status;
use crate::store::{DirectoryStore, StoreHandle};

const APPLIED: u64 = 40;
const HEARTBEAT_LAG: Duration = Duration::from_secs(5);
const DEADLINE: Duration = Duration::from_secs(60);

fn generation() -> Value {
    json!({"number": 1, "token": "one"})
}

fn write(store: &Path, key: &str, record: &Value) {
    let (path, staged) = (store.join(key), store.join("staged"));
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&staged, record.to_string()).unwrap();
    std::fs::rename(staged, path).unwrap();
}

fn write_generation(store: &Path) {
    let claim = json!({"format": 1, "token": "one", "mode": "found", "task": "own", "uri": "http://127.0.0.1:1"});
    write(store, "generations/000001/claim.json", &claim);
    let formed = json!({"formed": {
        "format": 1, "service": "vectors", "store_id": "store", "generation": generation(), "founder": 1,
    }});
    write(store, "generations/000001/outcome.json", &formed);
}

fn write_heartbeat_of_peer(store: &Path, applied_index: u64) {
    let heartbeat = json!({
        "format": 1, "beat": 1, "state": "member", "address": "127.0.0.2", "generation": generation(),
        "aside": false, "peer_id": 2, "applied_index": applied_index,
    });
    write(store, "members/other.json", &heartbeat);
}

/// Peer 1 of two. Its lease has `remaining_ms` left, and it reports the time of each renewal.
fn qdrant(remaining_ms: watch::Receiver<u64>, renewals: watch::Sender<Vec<i64>>) -> Router {
    let cluster = Json(json!({"result": {
        "status": "enabled",
        "peer_id": 1,
        "peers": {"1": {"uri": "http://127.0.0.1:1/"}, "2": {"uri": "http://127.0.0.2:1/"}},
        "raft_info": {
            "term": 1, "commit": APPLIED, "pending_operations": 0, "leader": 0, "role": "Follower", "is_voter": true,
        },
        "consensus_thread_status": {"consensus_thread_status": "working"},
        "message_send_failures": {},
    }}));
    let show = async move || {
        Json(json!({"result": {"remaining_ms": *remaining_ms.borrow(), "applied": APPLIED}}))
    };
    let renew = async move |Json(renewal): Json<Value>| {
        renewals.send_modify(|all| all.push(renewal["confirmed_at_ms"].as_i64().unwrap()));
        Json(json!({"result": true}))
    };
    Router::new()
        .route("/cluster", get(cluster))
        .route("/cluster/read-lease", get(show).put(renew))
}

fn member() -> SharedState {
    let address = Ipv4Addr::LOCALHOST.into();
    let mut status = Status::starting("vectors", &"own".into(), address, "http://127.0.0.1:1");
    status.state = NodeState::Member;
    status.generation = Some(serde_json::from_value(generation()).unwrap());
    SharedState {
        signals: Default::default(),
        status,
        last_loop_progress_at: Instant::now(),
    }
}

async fn until<T>(value: &mut watch::Receiver<T>, holds: impl FnMut(&T) -> bool) {
    let held = tokio::time::timeout(DEADLINE, value.wait_for(holds)).await;
    held.unwrap().unwrap();
}

#[tokio::test]
async fn the_lease_is_renewed_from_the_store_until_a_peer_is_ahead() {
    let store = tempfile::tempdir().unwrap();
    write_generation(store.path());
    write_heartbeat_of_peer(store.path(), APPLIED);
    let remaining_ms = watch::Sender::new(OVERDUE_BELOW_MS - 1);
    let (renewal_sender, mut renewals) = watch::channel(Vec::new());
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let base = listener.local_addr().unwrap().try_into().unwrap();
    let server = axum::serve(listener, qdrant(remaining_ms.subscribe(), renewal_sender));
    let _server = AbortOnDropHandle::new(tokio::spawn(server.into_future()));
    let directory = Arc::new(DirectoryStore::open(store.path()).unwrap());
    let (refusal_sender, mut refuses_reads) = watch::channel(false);
    let keeper = ReadLeaseKeeper {
        qdrant: Client::new(base, None, DEADLINE).unwrap(),
        store_records: StoreRecords::new(StoreHandle::new(directory, DEADLINE), "own".into()),
        shared_state: watch::channel(member()).1,
        heartbeat_lag: HEARTBEAT_LAG,
        refuses_reads: refusal_sender,
    };
    let _keeper = AbortOnDropHandle::new(tokio::spawn(keeper.run()));

    until(&mut renewals, |all| !all.is_empty()).await;
    let latest_possible = clock::now() - HEARTBEAT_LAG;
    assert!(renewals.borrow()[0] <= latest_possible.as_millisecond());
    assert!(!*refuses_reads.borrow());

    write_heartbeat_of_peer(store.path(), APPLIED + 1);
    let ahead_since = clock::now();
    remaining_ms.send_replace(0);
    until(&mut refuses_reads, |refuses| *refuses).await;
    let latest_possible = (ahead_since - HEARTBEAT_LAG).as_millisecond();
    assert!(renewals.borrow().iter().all(|at| *at <= latest_possible));

    remaining_ms.send_replace(OVERDUE_BELOW_MS);
    until(&mut refuses_reads, |refuses| !refuses).await;
}
