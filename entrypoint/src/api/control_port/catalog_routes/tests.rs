//! Tests the backup routes over HTTP, on a copy of the released store in `tests/integration/cli/golden`. No task here is ready or
//! a cluster member.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{Method, Request};
use bytes::Bytes;
use qdrant_api::Client;
use qdrant_api::wire::{Connections, Wire};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::watch;

use super::*;
use crate::api::change_log::ChangeLog;
use crate::api::control_port::tests::{config, sent, serve_adjusted, shared_status};
use crate::backup::inventory::{Inventory, RequestState};
use crate::backup::{BackupStore, OPEN};
use crate::qdrant::standins::Standins;
use crate::restore::request::RestoreRequests;
use crate::restore::sources::RestoreSources;
use crate::runtime::status::SharedState;
use crate::store::testing::{Fault, FaultyStore, Gate};
use crate::store::{DirectoryStore, Op};

/// A manual backup of the collection `notes`, which has one point.
pub(in crate::api::control_port) const BACKUP: &str = "20261227T051949Z";
const STORE_ID: &str = "f60dec7b4ba0434ba4409df3abf3cfad";
const TOKEN: &str = "9c38067c17134faba5c600ddd344a0cf";
const TIMEOUT: Duration = Duration::from_secs(20);

pub(in crate::api::control_port) struct Task {
    pub base: String,
    pub status: watch::Sender<SharedState>,
    directory: TempDir,
    store: Arc<FaultyStore>,
    inventory: Inventory,
}

impl Task {
    /// `leader_port` is the port to which the task forwards requests.
    pub(in crate::api::control_port) async fn start(qdrant: Client, leader_port: u16) -> Self {
        let directory = TempDir::new().unwrap();
        let golden = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/integration/cli/golden/store/."
        );
        let copy = std::process::Command::new("cp")
            .args(["-R", golden])
            .arg(directory.path())
            .status();
        assert!(copy.unwrap().success());
        let files = Arc::new(DirectoryStore::new(directory.path()));
        let store = FaultyStore::new(files.clone());
        let backup_store = BackupStore::new(store.clone(), TIMEOUT, OPEN);
        let config = config(&[("ENTRYPOINT_BACKUP_INTERVAL", "15m")]);
        let inventory = Inventory::new(&config, backup_store.clone());
        let sources = RestoreSources::new(&config, backup_store);
        let restore_requests = RestoreRequests::new(&config, qdrant.clone(), sources);
        let mut status = shared_status();
        status.status.store_id = Some(STORE_ID.into());
        status.status.oldest_qdrant_version =
            planner::observed::Observed::Known("1.19.0-standin".to_owned());
        let (base, status) = serve_adjusted(status, &["key"], TIMEOUT, qdrant, &[], |handles| {
            handles.inventory = inventory.clone();
            handles.restore_requests = restore_requests;
            handles.monitoring.change_log = ChangeLog::new(files, TIMEOUT);
            handles.monitoring.control_port = leader_port;
        })
        .await;
        Self {
            base,
            status,
            directory,
            store,
            inventory,
        }
    }

    /// A task whose Qdrant is not running.
    pub(in crate::api::control_port) async fn without_qdrant(leader_port: u16) -> Self {
        let nowhere = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
        let qdrant = Client::new(nowhere.try_into().unwrap(), None, TIMEOUT).unwrap();
        Self::start(qdrant, leader_port).await
    }

    /// Sends `route`, such as `GET /v1/catalog`. A body that is not JSON is returned as a string.
    pub(in crate::api::control_port) async fn send(
        &self,
        route: &str,
        body: Value,
    ) -> (u16, Value) {
        let (method, path) = route.split_once(' ').unwrap();
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let (code, text) = sent(self.request(method, path), &body).await;
        (
            code,
            serde_json::from_str(&text).unwrap_or(Value::String(text)),
        )
    }

    fn request(&self, method: &str, path: &str) -> axum::http::request::Builder {
        Request::builder()
            .method(method.parse::<Method>().unwrap())
            .uri(format!("{}{path}", self.base))
            .header("api-key", "key")
            .header("content-type", "application/json")
    }

    pub(in crate::api::control_port) async fn get(&self, path: &str) -> Value {
        let (code, body) = self.send(&format!("GET {path}"), Value::Null).await;
        assert_eq!(code, 200, "{body}");
        body
    }

    /// The change log, newest first.
    pub(in crate::api::control_port) async fn changes(&self) -> Vec<String> {
        let changes = self.get("/v1/changes").await;
        let line = |it: &Value| {
            format!(
                "{} {}",
                it["owner"].as_str().unwrap(),
                it["what"].as_str().unwrap()
            )
        };
        changes.as_array().unwrap().iter().map(line).collect()
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join("sets").join(BACKUP).join(name)
    }

    async fn verify(&self) -> Vec<Value> {
        let (code, text) = sent(self.request("POST", "/v1/verifications"), "{}").await;
        assert_eq!(code, 200, "{text}");
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }
}

#[tokio::test]
async fn the_catalog_needs_only_the_store() {
    let task = Task::without_qdrant(1).await;
    let catalog = task.get("/v1/catalog").await;
    let [older, newer] = catalog["backups"].as_array().unwrap().as_slice() else {
        panic!("{catalog}");
    };
    assert_eq!(older["pinned"], true);
    assert_eq!(
        (&newer["set"], &newer["restorable"]),
        (&json!(BACKUP), &json!(true))
    );
    let details = task.get(&format!("/v1/catalog/{BACKUP}")).await;
    let notes = json!({"name": "notes", "points": 1, "bytes": 9728, "complete": true, "corrupt": false,
        "aliases": [], "exists": null});
    assert_eq!(details["collections"], json!([notes]));
    std::fs::remove_file(task.file("manifest.json")).unwrap();
    for (id, code) in [("yesterday", 400), ("20200101T000000Z", 404), (BACKUP, 409)] {
        assert_eq!(
            task.send(&format!("GET /v1/catalog/{id}"), Value::Null)
                .await
                .0,
            code,
            "{id}"
        );
    }
    task.store.inject(Op::List, Fault::ErrorBefore);
    assert_eq!(task.send("GET /v1/catalog", Value::Null).await.0, 503);
}

#[tokio::test]
async fn a_member_reports_whether_a_collection_exists() {
    let task = Task::start(Standins::with_notes().await.client, 1).await;
    let details = task.get(&format!("/v1/catalog/{BACKUP}")).await;
    assert_eq!(details["collections"][0]["exists"], true);
}

#[tokio::test]
async fn pins_are_recorded_as_changes_and_a_dry_run_keeps_the_pin() {
    let task = Task::without_qdrant(1).await;
    let (pin, body) = (
        format!("POST /v1/catalog/{BACKUP}/pin"),
        json!({"owner": "ann", "reason": "upgrade"}),
    );
    assert_eq!(
        task.send(&pin, json!({"owner": "ann", "reason": " "}))
            .await
            .0,
        400
    );
    assert_eq!(task.send(&pin, body).await.0, 200);
    assert_eq!(
        task.send(&pin, json!({"owner": "bob", "reason": "again"}))
            .await
            .0,
        409
    );
    assert_eq!(
        task.get(&format!("/v1/catalog/{BACKUP}")).await["pin"]["by"],
        "ann"
    );

    let unpin = |query: &str| format!("DELETE /v1/catalog/{BACKUP}/pin?{query}");
    let (code, dry_run) = task.send(&unpin("dry_run=true"), Value::Null).await;
    assert_eq!((code, &dry_run["would_delete"]), (200, &json!(false)));
    assert_eq!(task.send(&unpin("dryrun=true"), Value::Null).await.0, 400);
    assert!(task.file("pin.json").exists());
    assert_eq!(task.send(&unpin("owner=bob"), Value::Null).await.0, 200);
    assert_eq!(task.send(&unpin("owner=bob"), Value::Null).await.0, 409);
    assert_eq!(
        task.changes().await,
        [
            format!("bob unpinned backup {BACKUP}"),
            format!("ann pinned backup {BACKUP}: upgrade")
        ]
    );
}

#[tokio::test]
async fn a_manual_backup_is_deleted_only_if_no_restore_or_recovery_can_need_it() {
    const EARLIER: &str = "20261227T051939Z";
    let route = format!("DELETE /v1/catalog/{BACKUP}?owner=ann");
    let alone = Task::without_qdrant(1).await;
    assert_eq!(alone.send(&route, Value::Null).await.0, 503);

    let task = Task::start(Standins::with_notes().await.client, 1).await;
    let (dry_run, details) = (
        format!("{route}&dry_run=true"),
        format!("/v1/catalog/{BACKUP}"),
    );
    let (code, planned) = task.send(&dry_run, Value::Null).await;
    assert_eq!((code, &planned["would_delete"]), (200, &json!(false)));
    assert_eq!(task.get(&details).await["expires"], Value::Null);
    // It is the newest backup, and the store has no write log.
    assert_eq!(task.send(&route, Value::Null).await.0, 200);
    assert!(task.get(&details).await["expires"].is_string());

    let details = format!("/v1/catalog/{EARLIER}");
    for route in [format!("DELETE {details}/pin"), format!("DELETE {details}")] {
        let route = format!("{route}?owner=ann");
        assert_eq!(task.send(&route, Value::Null).await.0, 200);
    }
    let (code, why) = task.send(&format!("GET {details}"), Value::Null).await;
    assert!(
        code == 409 && why.to_string().contains("being deleted"),
        "{why}"
    );
    let changes = task.changes().await;
    for backup in [BACKUP, EARLIER] {
        let deletion = format!("ann deleted backup {backup}");
        assert!(changes.contains(&deletion), "{changes:?}");
    }
}

#[tokio::test]
async fn a_dry_run_warns_if_only_the_pin_keeps_a_backup() {
    let task = Task::without_qdrant(1).await;
    let pin = json!({"owner": "ann", "reason": "upgrade"});
    assert_eq!(
        task.send(&format!("POST /v1/catalog/{BACKUP}/pin"), pin)
            .await
            .0,
        200
    );
    let tombstone = json!({"format": 1, "set": BACKUP, "cluster": STORE_ID, "at": "2026-12-27T06:00:00Z",
        "task": "t", "why": "expired"});
    std::fs::write(task.file("tombstone.json"), tombstone.to_string()).unwrap();
    let unpin = format!("DELETE /v1/catalog/{BACKUP}/pin?dry_run=true");
    let (_, dry_run) = task.send(&unpin, Value::Null).await;
    assert_eq!(dry_run["would_delete"], true, "{dry_run}");
}

#[tokio::test]
async fn the_last_line_of_a_verification_has_its_result() {
    let task = Task::without_qdrant(1).await;
    let reports = task.verify().await;
    assert_eq!(
        reports
            .iter()
            .filter(|it| it["verified"]["files"]["good"] == 1)
            .count(),
        2
    );
    assert_eq!(reports.last().unwrap()["end"]["result"], "intact");
    std::fs::write(task.file("c000/s0-1389404836702369.shard"), "short").unwrap();
    assert_eq!(
        task.verify().await.last().unwrap()["end"]["result"],
        "corrupt"
    );
    let unknown = json!({"backup": "20200101T000000Z"});
    assert_eq!(task.send("POST /v1/verifications", unknown).await.0, 404);
}

#[tokio::test]
async fn one_verification_runs_at_a_time_and_ends_when_its_client_leaves() {
    let task = Task::without_qdrant(1).await;
    let gate = Gate::default();
    task.store.inject_piece(Fault::Hang(gate.clone()));
    let request = task
        .request("POST", "/v1/verifications")
        .body(Bytes::from("{}"));
    let wire = Wire::new(Connections::single(), None).unwrap();
    let mut stream = wire.send(request.unwrap(), TIMEOUT).await.unwrap();
    assert!(
        stream
            .piece()
            .await
            .unwrap()
            .unwrap()
            .starts_with(b"{\"progress\"")
    );
    let (code, why) = task.send("POST /v1/verifications", json!({})).await;
    assert_eq!(code, 409, "{why}");
    drop(stream);
    let released = async {
        while task.inventory.prepare_verification(None).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT / 2, released).await.unwrap();
    gate.open();
}

#[tokio::test]
async fn a_request_is_followed_to_its_backup() {
    let task = Task::without_qdrant(1).await;
    let path = |token: &str| format!("/v1/backup-requests/{token}?at=2026-12-27T05:19:49Z");
    let progress = task.get(&path(TOKEN)).await;
    assert_eq!(
        (&progress["state"], &progress["set"]),
        (&json!("finished"), &json!(BACKUP))
    );
    assert_eq!(
        progress["line"],
        format!("{BACKUP}  1 collections, 9728 bytes")
    );
    std::fs::remove_file(task.file("manifest.json")).unwrap();
    assert_eq!(task.get(&path(TOKEN)).await["state"], "running");
    assert_eq!(task.get(&path("other")).await["state"], "waiting");
    let escape = format!("GET {}", path("..%2Fhello"));
    assert_eq!(task.send(&escape, Value::Null).await.0, 400);
}

#[tokio::test]
async fn a_request_without_a_record_counts_as_dropped_only_after_a_minute() {
    let task = Task::without_qdrant(1).await;
    let (token, now) = (Token("other".to_owned()), crate::clock::now_utc().unwrap());
    let state = async |seconds, is_removed| {
        let at = now.minus(Duration::from_secs(seconds));
        let progress = task.inventory.request_progress(&token, at, is_removed);
        progress.await.state
    };
    assert_eq!(state(0, true).await, RequestState::Waiting);
    assert_eq!(state(61, false).await, RequestState::Waiting);
    assert_eq!(state(61, true).await, RequestState::Failed);
}

#[tokio::test]
async fn a_download_has_the_shards_and_ends_with_the_settings() {
    let task = Task::without_qdrant(1).await;
    let download = async |name: &str| {
        let path = format!("/v1/catalog/{BACKUP}/snapshot?collection={name}&owner=ann");
        let request = task.request("GET", &path).body(Bytes::new()).unwrap();
        let wire = Wire::new(Connections::single(), None).unwrap();
        let answer = wire.send(request, TIMEOUT).await?;
        anyhow::Ok((answer.code(), answer.whole(1 << 24).await?.unwrap()))
    };
    let (code, file) = download("notes").await.unwrap();
    let mut archive = tar::Archive::new(&file[..]);
    let entries = archive.entries().unwrap();
    let names = entries.map(|entry| entry.unwrap().path().unwrap().display().to_string());
    let names: Vec<_> = names.collect();
    assert!(
        names.contains(&"0/replica_state.json".to_owned()),
        "{names:?}"
    );
    assert_eq!((code, names.last().unwrap().as_str()), (200, "config.json"));
    let change = format!("ann downloaded collection \"notes\" of backup {BACKUP}");
    assert_eq!(task.changes().await, [change]);
    assert_eq!(download("other").await.unwrap().0, 404);

    // A client can tell a failed download from a complete one.
    std::fs::remove_dir_all(task.file("c000")).unwrap();
    assert!(download("notes").await.is_err());
}

#[tokio::test]
async fn an_expiry_is_shown_until_it_is_removed() {
    let task = Task::without_qdrant(1).await;
    let route = format!("POST /v1/catalog/{BACKUP}/expiry");
    for (seconds, code, expires) in [
        (json!(0), 400, false),
        (json!(u64::MAX), 400, false),
        (json!(60), 200, true),
        (Value::Null, 200, false),
    ] {
        let answer = task
            .send(&route, json!({"owner": "ann", "seconds": seconds}))
            .await;
        assert_eq!(answer.0, code, "{answer:?}");
        let details = task.get(&format!("/v1/catalog/{BACKUP}")).await;
        let list = task.get("/v1/catalog").await.to_string();
        assert_eq!(
            (details["expires"].is_string(), list.contains(", expires 2")),
            (expires, expires)
        );
    }
}
