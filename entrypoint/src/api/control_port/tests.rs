//! Tests of the control port over HTTP. Also provides a status board for other modules' tests.

use std::collections::BTreeMap;
use std::time::Instant;

use axum::Router;
use axum::http::{Request, request};
use bytes::Bytes;
use serde_json::{Value, json};

use super::*;
use crate::api::change_log::ChangeLog;
use crate::api::grpc_health;
use crate::backup::BackupStore;
use crate::config::Config;
use crate::platform::discovery;
use crate::qdrant::standins::Standins;
use crate::runtime::status::Status;
use crate::store::DirectoryStore;
use planner::observed::Observed;
use planner::records::{NodeReport, NodeState as TaskState, OPERATION_KEY_PREFIX};

pub(crate) fn shared_status() -> SharedState {
    let address = [127, 0, 0, 1].into();
    let status = Status {
        state: TaskState::Empty,
        ready_reason: "not yet".to_owned(),
        oldest_qdrant_version: Observed::Known("1.19.0".to_owned()),
        ..Status::starting("vectors", &"t".into(), address, "http://127.0.0.1:6335")
    };
    SharedState {
        signals: Default::default(),
        status,
        last_loop_progress_at: Instant::now(),
    }
}

async fn start(
    shared_state: SharedState,
    keys: &[&str],
    timeout: Duration,
) -> (String, watch::Sender<SharedState>) {
    // Nothing listens on this port.
    let nowhere = "127.0.0.1:1".parse::<SocketAddr>().unwrap();
    let nowhere = qdrant_api::BaseUrl::try_from(nowhere).unwrap();
    let qdrant = Client::new(nowhere, None, Duration::from_secs(1)).unwrap();
    serve_with(
        shared_state,
        keys,
        timeout,
        qdrant,
        &[("ENTRYPOINT_BACKUP_INTERVAL", "15m")],
    )
    .await
}

/// State for the monitoring routes, with a control port on which no other task listens.
pub(crate) fn watching(qdrant: &Client) -> MonitoringState {
    MonitoringState {
        page: crate::api::page::Page::new(Default::default()),
        config: Arc::new(config(&[])),
        links: Vec::new(),
        read_only_key: Some(Secret::new("reader")),
        jwt_rbac: true,
        orders: tokio::sync::mpsc::channel(1).0,
        prober: discovery::Prober::new(
            discovery::Ports {
                control: 0,
                http: 0,
                p2p: 0,
            },
            None,
            TIMEOUT,
            None,
        )
        .unwrap(),
        // No directory can be created below a file, so this store always fails.
        change_log: ChangeLog::new(Arc::new(DirectoryStore::new("/dev/null/store")), TIMEOUT),
        saved_points: crate::repair::saved_points::tests::open(
            "/dev/null/store".as_ref(),
            "password",
        ),
        canary: crate::canary::Canary::new(
            qdrant.clone(),
            crate::config::JobInterval::Off,
            watch::channel(shared_status()).0,
            watch::channel(None).1,
        ),
        qdrant_metrics: crate::api::metrics::QdrantMetricsCache::new(qdrant.clone()),
        qdrant_ports: crate::api::overview::peers::QdrantPorts {
            http: 6333,
            grpc: 6334,
        },
        storage_dir: "/dev/null/storage".into(),
        control_port: 1,
        tls: None,
    }
}

/// Starts a control port in front of the given Qdrant, configured with `env`.
pub(super) async fn serve_with(
    shared_state: SharedState,
    keys: &[&str],
    timeout: Duration,
    qdrant: Client,
    env: &[(&str, &str)],
) -> (String, watch::Sender<SharedState>) {
    serve_adjusted(shared_state, keys, timeout, qdrant, env, |_| ()).await
}

/// Like [`serve_with`], but lets the test replace handles.
pub(super) async fn serve_adjusted(
    shared_state: SharedState,
    keys: &[&str],
    timeout: Duration,
    qdrant: Client,
    env: &[(&str, &str)],
    adjust: impl FnOnce(&mut SubsystemHandles),
) -> (String, watch::Sender<SharedState>) {
    let (sender, reader) = watch::channel(shared_state);
    let listener = bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    let keys = keys.iter().map(|key| Secret::new(*key)).collect();
    let asking = BackupRequests::new(&config(env), qdrant.clone());
    // These tests never request a backup file.
    let nothing = DirectoryStore::new("/nonexistent");
    let backup_store = BackupStore::new(Arc::new(nothing), timeout, crate::backup::OPEN);
    let restore_sources = RestoreSources::new(&config(env), backup_store.clone());
    let restoring = RestoreRequests::new(&config(env), qdrant.clone(), restore_sources.clone());
    let inventory = Inventory::new(&config(env), backup_store.clone());
    let file_server = FileServer::new(backup_store.clone());
    let replica_loader =
        ReplicaLoader::new(qdrant.clone(), 0, None, Default::default(), backup_store);
    let mut handles = SubsystemHandles {
        file_server,
        replica_loader,
        backup_requests: asking,
        inventory,
        restore_requests: restoring,
        restore_sources,
        monitoring: watching(&qdrant),
    };
    adjust(&mut handles);
    tokio::spawn(serve(
        listener,
        reader,
        keys,
        timeout,
        qdrant,
        WaitingTasks::default(),
        handles,
    ));
    (base, sender)
}

/// The control port's routes, without a key. Requests to the leader go through `wire`.
pub(crate) fn router(
    shared_state: watch::Receiver<SharedState>,
    qdrant: Client,
    wire: Wire,
    backups: SubsystemHandles,
) -> Router {
    routes::router(Arc::new(Handles {
        shared_state,
        keys: Vec::new(),
        liveness_timeout: TIMEOUT,
        qdrant,
        waiting_tasks: WaitingTasks::default(),
        backups,
        wire,
        rates: RateLimiters::default(),
        node_orders: tokio::sync::Mutex::default(),
    }))
}

pub(super) async fn get(url: String, header: Option<(&str, &str)>) -> (u16, String) {
    let mut request = Request::get(url);
    if let Some((name, value)) = header {
        request = request.header(name, value);
    }
    sent(request, "").await
}

pub(super) async fn sent(request: request::Builder, body: &str) -> (u16, String) {
    let wire = Wire::new(Connections::single(), None).unwrap();
    let request = request.body(Bytes::copy_from_slice(body.as_bytes()));
    let answer = wire.send(request.unwrap(), TIMEOUT).await.unwrap();
    let code = answer.code();
    let text = answer.whole(usize::MAX).await.unwrap().unwrap();
    (code, String::from_utf8(text).unwrap())
}

#[tokio::test]
async fn digests_need_the_full_key_and_the_right_peer() {
    let mut shared_status = shared_status();
    shared_status.status.peer_id = Some(planner::ids::PeerId(7));
    let (base, _board) = start(shared_status, &["key"], Duration::from_secs(60)).await;
    // The last request is passed on to Qdrant, which is not running.
    for (key, peer, expected) in [("reader", 7, 401), ("key", 8, 409), ("key", 7, 502)] {
        let body = json!({"peer": peer, "collection": "c", "shard": 0, "limit": 1, "tolerances": {}, "detailed": false});
        let request = Request::post(format!("{base}/v1/digests")).header("api-key", key);
        let request = request.header("content-type", "application/json");
        assert_eq!(sent(request, &body.to_string()).await.0, expected);
    }
}

#[tokio::test]
async fn v1_accepts_both_keys_and_rejects_others() {
    let (base, _board) = start(shared_status(), &["new", "old"], Duration::from_secs(60)).await;
    for path in ["/v1/status", "/v1/hello", "/v1/plan"] {
        let url = || format!("{base}{path}");
        assert_eq!(get(url(), None).await.0, 401);
        assert_eq!(get(url(), Some(("api-key", "wrong"))).await.0, 401);
        assert_eq!(get(url(), Some(("authorization", "old"))).await.0, 401);
        assert_eq!(get(url(), Some(("api-key", "new"))).await.0, 200);
        assert_eq!(
            get(url(), Some(("authorization", "Bearer old"))).await.0,
            200
        );
    }
    assert_eq!(
        get(format!("{base}/livez"), None).await,
        (200, "alive\n".to_owned())
    );
    assert_eq!(
        get(format!("{base}/readyz"), None).await,
        (503, "not yet\n".to_owned())
    );
}

#[tokio::test]
async fn without_a_key_v1_is_open_and_the_node_report_follows_the_status() {
    let (base, sender) = start(shared_status(), &[], Duration::from_secs(60)).await;
    let report = |text: &str| serde_json::from_str::<NodeReport>(text).unwrap();
    let (code, text) = get(format!("{base}/v1/hello"), None).await;
    assert_eq!((code, report(&text).state), (200, TaskState::Empty));
    sender.send_modify(|shared_status| {
        shared_status.status.state = TaskState::Member;
        shared_status.status.ready = true;
        shared_status.status.ready_reason = "ready".to_owned();
    });
    assert_eq!(
        report(&get(format!("{base}/v1/hello"), None).await.1).state,
        TaskState::Member
    );
    assert_eq!(
        get(format!("{base}/readyz"), None).await,
        (200, "ready\n".to_owned())
    );
}

#[tokio::test]
async fn the_read_only_key_allows_only_reads() {
    let (base, _board) = start(shared_status(), &["key"], TIMEOUT).await;
    let reader = Some(("api-key", "reader"));
    for path in [
        "/metrics",
        "/v1/status",
        "/v1/plan",
        "/v1/overview",
        "/v1/events",
    ] {
        let url = || format!("{base}{path}");
        assert_eq!(get(url(), reader).await.0, 200, "{path}");
        assert_eq!(get(url(), Some(("api-key", "key"))).await.0, 200, "{path}");
        assert_eq!(get(url(), None).await.0, 401, "{path}");
    }
    // A task that is not a member has no peer list.
    assert_eq!(get(format!("{base}/v1/peers"), reader).await.0, 503);
    assert_eq!(get(format!("{base}/v1/hello"), reader).await.0, 401);
    let pause = r#"{"owner":"o","reason":"r","seconds":60}"#;
    for path in ["/v1/pause", "/v1/canary", "/v1/backups", "/v1/restores"] {
        let (code, _) = post(format!("{base}{path}"), "reader", pause).await;
        assert_eq!(code, 401, "{path}");
    }
}

#[tokio::test]
async fn the_page_needs_no_key_and_contains_no_data() {
    let (base, board) = start(shared_status(), &["key"], TIMEOUT).await;
    board.send_modify(|board| board.status.service = "tenant-42".into());
    let (code, page) = get(format!("{base}/"), None).await;
    assert_eq!(
        (code, &page),
        (
            200,
            &String::from_utf8(
                crate::api::page::Page::new(Default::default())
                    .html_and_policy()
                    .0
                    .into()
            )
            .unwrap()
        )
    );
    assert!(!page.contains("tenant-42"), "the name of the service");
}

#[tokio::test]
async fn the_plan_of_a_follower_names_the_leader() {
    let leader = planner::ids::PeerId(7);
    let mut one = shared_status();
    one.status.peer_id = Some(planner::ids::PeerId(8));
    one.status.observations.raft = Some(crate::runtime::status::Raft {
        term: 1,
        commit_index: 9,
        commit_index_changed_at: Instant::now(),
        unapplied_entries: 0,
        leader: Some(leader),
        peers_with_send_failures: 0,
    });
    one.status.peers = vec![crate::runtime::status::Peer {
        id: leader,
        uri: "http://127.0.0.1:6335".to_owned(),
    }];
    let (base, sender) = start(one, &[], TIMEOUT).await;
    let (_, text) = get(format!("{base}/v1/plan"), None).await;
    let body: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(body["steward"], json!(false));
    assert!(text.contains("peer 7 at http://127.0.0.1:6335"), "{text}");
    let (code, text) = get(format!("{base}/v1/plan?leader=true"), None).await;
    assert_eq!(code, 502);
    assert!(text.contains("the leader is unreachable"), "{text}");
    // A leader that has not planned yet is not described as a follower.
    sender.send_modify(|shared_status| shared_status.status.peer_id = Some(leader));
    assert_eq!(get(format!("{base}/v1/plan"), None).await.1, "null");
}

#[tokio::test]
async fn the_overview_falls_back_to_local_data_if_the_leader_is_unreachable() {
    let mut one = shared_status();
    let raft = crate::runtime::status::Raft {
        term: 1,
        commit_index: 9,
        commit_index_changed_at: Instant::now(),
        unapplied_entries: 0,
        leader: Some(planner::ids::PeerId(7)),
        peers_with_send_failures: 0,
    };
    one.status.observations.raft = Some(raft);
    one.status.peers = vec![crate::runtime::status::Peer {
        id: planner::ids::PeerId(7),
        uri: "http://127.0.0.1:6335".to_owned(),
    }];
    let (base, _board) = start(one, &[], TIMEOUT).await;
    let (code, text) = get(format!("{base}/v1/overview"), None).await;
    let overview: Value = serde_json::from_str(&text).unwrap();
    assert_eq!((code, &overview["service"]), (200, &json!("vectors")));
    assert_eq!(overview["cluster"], Value::Null);
    let why = overview["unknown"].as_str().unwrap();
    assert!(why.contains("is unreachable"), "{why}");
}

#[tokio::test]
async fn a_pause_needs_the_key_an_owner_a_reason_an_end_and_a_qdrant() {
    let (base, _board) = start(shared_status(), &["key"], Duration::from_secs(60)).await;
    let ask = async |body: &str, key: &str| post(format!("{base}/v1/pause"), key, body).await;
    let good = r#"{"owner":"on call","reason":"a restore","seconds":60}"#;
    assert_eq!(ask(good, "wrong").await.0, 401);
    assert_eq!(ask(good, "key").await.0, 503, "Qdrant is unreachable");
    for (bad, code, expected) in [
        (r#"{"owner":" ","reason":"r","seconds":60}"#, 400, "owner"),
        (
            r#"{"owner":"o","reason":"r","seconds":0}"#,
            400,
            "seven days",
        ),
        (
            r#"{"owner":"o","reason":"r","seconds":999999}"#,
            400,
            "seven days",
        ),
        (r#"{"owner":"o","reason":"r"}"#, 422, "seconds"),
        ("no json", 400, ""),
    ] {
        let (found, text) = ask(bad, "key").await;
        assert_eq!(found, code, "{bad}: {text}");
        assert!(text.contains(expected), "{bad}: {text}");
    }
}

pub(crate) fn config(env: &[(&str, &str)]) -> Config {
    let env = env.iter().map(|(name, value)| {
        let (name, value) = (*name, *value);
        (name.to_owned(), value.to_owned())
    });
    Config::from_env(&env.collect::<BTreeMap<_, _>>()).unwrap()
}

pub(super) async fn post(url: String, key: &str, body: &str) -> (u16, String) {
    let request = Request::post(url).header("api-key", key);
    sent(request.header("content-type", "application/json"), body).await
}

fn operations(qdrant: &Standins) -> usize {
    qdrant.peers[0].metadata_under(OPERATION_KEY_PREFIX).len()
}

const ALL: &str = r#"{"owner":"on call"}"#;
const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn a_backup_request_is_recorded_and_a_second_one_queues() {
    let qdrant = Standins::with_notes().await;
    let client = qdrant.client.clone();
    let env = [("ENTRYPOINT_BACKUP_INTERVAL", "15m")];
    let (base, _board) = serve_with(shared_status(), &["key"], TIMEOUT, client, &env).await;
    let url = || format!("{base}/v1/backups");
    assert_eq!(post(url(), "wrong", ALL).await.0, 401);
    let header = Some(("api-key", "key"));
    assert_eq!(get(url(), header).await, (200, "null".to_owned()));
    for (bad, code, expected) in [
        (r#"{"owner":" "}"#, 400, "owner"),
        (r#"{}"#, 422, "owner"),
        (r#"{"owner":"o","when":"now"}"#, 422, "when"),
        (
            r#"{"owner":"o","collection":"news"}"#,
            404,
            "collection news does not exist",
        ),
    ] {
        let (found, text) = post(url(), "key", bad).await;
        assert_eq!(found, code, "{bad}: {text}");
        assert!(text.contains(expected), "{bad}: {text}");
    }
    assert_eq!(operations(&qdrant), 0);
    let one = r#"{"owner":"on call","collection":"notes"}"#;
    let (code, text) = post(url(), "key", one).await;
    assert_eq!(code, 202, "{text}");
    assert_eq!(get(url(), header).await, (200, text));
    assert_eq!(post(url(), "key", ALL).await.0, 202);
    assert_eq!(operations(&qdrant), 2);
}

#[tokio::test]
async fn a_backup_request_that_cannot_run_is_rejected_with_the_reason() {
    let dry_run = [
        ("ENTRYPOINT_BACKUP_INTERVAL", "15m"),
        ("ENTRYPOINT_REPAIR", "dry-run"),
    ];
    for (env, expected, says) in [
        (&[][..], 409, "ENTRYPOINT_BACKUP_INTERVAL is off"),
        (&dry_run, 202, "token"),
    ] {
        let qdrant = Standins::with_notes().await;
        let client = qdrant.client.clone();
        let (base, _board) = serve_with(shared_status(), &[], TIMEOUT, client, env).await;
        let (code, text) = post(format!("{base}/v1/backups"), "", ALL).await;
        assert_eq!(code, expected, "{text}");
        assert!(text.contains(says), "{text}");
        assert_eq!(operations(&qdrant), usize::from(code == 202));
    }
    let qdrant = Standins::with_notes().await;
    let client = qdrant.client.clone();
    let until = jiff::Timestamp::now() + Duration::from_secs(60);
    let paused = json!({"format": 1, "owner": "ops", "reason": "a move", "until": until});
    qdrant.set_key("entrypoint.pause", &paused).await;
    let env = [("ENTRYPOINT_BACKUP_INTERVAL", "15m")];
    let (base, _board) = serve_with(shared_status(), &[], TIMEOUT, client, &env).await;
    let (code, text) = post(format!("{base}/v1/backups"), "", ALL).await;
    assert_eq!(code, 409, "{text}");
    assert!(text.contains("ops") && text.contains("a move"), "{text}");
    // While Qdrant is unreachable, a backup request cannot be validated.
    let (base, _board) = start(shared_status(), &[], TIMEOUT).await;
    assert_eq!(post(format!("{base}/v1/backups"), "", ALL).await.0, 503);
}

#[tokio::test]
async fn a_stuck_loop_fails_the_liveness_check() {
    let (base, _board) = start(shared_status(), &[], Duration::ZERO).await;
    assert_eq!(get(format!("{base}/livez"), None).await.0, 503);
}

#[tokio::test]
async fn a_stuck_loop_fails_both_readiness_checks() {
    let (base, shared_status) = start(shared_status(), &[], Duration::ZERO).await;
    shared_status.send_modify(|shared_status| shared_status.status.ready = true);
    assert_eq!(get(format!("{base}/readyz"), None).await.0, 503);
    assert!(grpc_check(&base).await.is_empty());
}

#[tokio::test]
async fn the_grpc_health_check_reports_readiness_over_http_2() {
    let (base, shared_status) = start(shared_status(), &["key"], TIMEOUT).await;
    for (ready, message) in [(false, &[][..]), (true, &[0, 0, 0, 0, 2, 8, 1])] {
        shared_status.send_modify(|shared_status| shared_status.status.ready = ready);
        assert_eq!(grpc_check(&base).await, message);
    }
}

async fn grpc_check(base: &str) -> Vec<u8> {
    let http2 = Connections {
        http2: true,
        ..Connections::single()
    };
    let wire = Wire::new(http2, None).unwrap();
    let check = Request::post(format!("{base}{}", grpc_health::ROUTE)).body(Bytes::new());
    let answer = wire.send(check.unwrap(), TIMEOUT).await.unwrap();
    answer.whole(64).await.unwrap().unwrap()
}
