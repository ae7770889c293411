//! Tests of access levels, origins, limits, the change log and the OpenAPI description, over HTTP.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, Request};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use qdrant_api::wire::{Connections, Wire};
use ring::hmac;
use serde_json::{Value, json};

use super::tests::{config, serve_adjusted, shared_status};
use super::{SubsystemHandles, limits, openapi, routes};
use crate::api::change_log::ChangeLog;
use crate::qdrant::standins::Standins;
use crate::store::DirectoryStore;

const TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: &str = r#"{"owner":"on call","reason":"a move","seconds":60}"#;
const KEY: (&str, &str) = ("api-key", "key");
const READER: (&str, &str) = ("api-key", "reader");

/// Which credentials pass, in the order: none, limited JWT, read-only key, read JWT, manage JWT, alternate key, key.
type Passes = [u8; 7];
const OPEN: Passes = [1, 1, 1, 1, 1, 1, 1];
const READ: Passes = [0, 0, 1, 1, 1, 1, 1];
const MANAGE: Passes = [0, 0, 0, 0, 1, 1, 1];
const INTERNAL: Passes = [0, 0, 0, 0, 0, 1, 1];

const TABLE: &[(&str, &str, Passes)] = &[
    ("GET", "/", OPEN),
    ("GET", "/status", OPEN),
    ("GET", "/livez", OPEN),
    ("GET", "/readyz", OPEN),
    ("POST", crate::api::grpc_health::ROUTE, OPEN),
    ("GET", "/v1/openapi.json", OPEN),
    ("GET", "/v1/access", OPEN),
    ("GET", "/metrics", READ),
    ("GET", "/v1/changes", READ),
    ("GET", "/v1/status", READ),
    ("GET", "/v1/plan", READ),
    ("GET", "/v1/overview", READ),
    ("GET", "/v1/overview/collections", READ),
    ("GET", "/v1/overview/deletions", READ),
    ("GET", "/v1/overview/load", READ),
    ("GET", "/v1/overview/support", MANAGE),
    ("POST", "/v1/peers", MANAGE),
    ("POST", "/v1/node-requests", INTERNAL),
    ("POST", "/v1/node-orders", INTERNAL),
    ("POST", "/v1/task-load", INTERNAL),
    ("POST", "/v1/task-files", INTERNAL),
    ("GET", "/v1/events", READ),
    ("GET", "/v1/peers", READ),
    ("GET", "/v1/catalog", READ),
    ("GET", "/v1/catalog/{backup}", READ),
    ("GET", "/v1/backups", READ),
    ("GET", "/v1/backup-requests/{token}", READ),
    ("GET", "/v1/restores", READ),
    ("GET", "/v1/saved-points", READ),
    ("POST", "/v1/saved-points", MANAGE),
    ("POST", "/v1/canary", MANAGE),
    ("POST", "/v1/pause", MANAGE),
    ("DELETE", "/v1/pause", MANAGE),
    ("DELETE", "/v1/catalog/{backup}", MANAGE),
    ("POST", "/v1/catalog/{backup}/expiry", MANAGE),
    ("GET", "/v1/catalog/{backup}/snapshot", MANAGE),
    ("POST", "/v1/catalog/{backup}/pin", MANAGE),
    ("DELETE", "/v1/catalog/{backup}/pin", MANAGE),
    ("POST", "/v1/verifications", MANAGE),
    ("POST", "/v1/backups", MANAGE),
    ("POST", "/v1/restores", MANAGE),
    ("DELETE", "/v1/restores", MANAGE),
    ("POST", "/v1/rescue", MANAGE),
    ("GET", "/v1/rescue/{task}", MANAGE),
    ("POST", "/v1/remedies", INTERNAL),
    ("POST", "/v1/quarantined-data", INTERNAL),
    ("GET", "/v1/hello", INTERNAL),
    ("POST", "/v1/digests", INTERNAL),
    ("POST", "/v1/replica-sizes", INTERNAL),
    ("POST", "/v1/replica-loads", INTERNAL),
    ("POST", "/v1/replica-downloads", INTERNAL),
    ("POST", "/v1/uploads", INTERNAL),
    ("POST", "/v1/upload-queue", INTERNAL),
    ("GET", "/v1/backups/{*file}", INTERNAL),
    ("GET", "/v1/sets/{*file}", INTERNAL),
    ("GET", "/v1/restores/{*file}", INTERNAL),
];

pub(super) fn jwt(key: &str, claims: &Value) -> String {
    signed(key, "HS256", claims)
}

/// Signs with HS256, whatever algorithm the header names.
pub(super) fn signed(key: &str, algorithm: &str, claims: &Value) -> String {
    let part = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let text = format!("{}.{}", part(&json!({"alg": algorithm})), part(claims));
    let key = hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes());
    let signature = URL_SAFE_NO_PAD.encode(hmac::sign(&key, text.as_bytes()));
    format!("{text}.{signature}")
}

struct Task {
    base: String,
    wire: Wire,
    qdrant: Standins,
}

struct Reply {
    code: u16,
    headers: HeaderMap,
    text: String,
}

impl Reply {
    fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap()
    }
}

impl Task {
    async fn start(keys: &[&str], adjust: impl FnOnce(&mut SubsystemHandles)) -> Self {
        let qdrant = Standins::with_notes().await;
        let client = qdrant.client.clone();
        let env = [("ENTRYPOINT_BACKUP_INTERVAL", "15m")];
        let (base, _) = serve_adjusted(shared_status(), keys, TIMEOUT, client, &env, adjust).await;
        let wire = Wire::new(Connections::single(), None).unwrap();
        Self { base, wire, qdrant }
    }

    async fn with_store(root: &Path) -> Self {
        let changes = ChangeLog::new(Arc::new(DirectoryStore::new(root)), TIMEOUT);
        Self::start(&["key"], |handles| handles.monitoring.change_log = changes).await
    }

    async fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Reply {
        let path = path.replace("{backup}", "20261227T051949Z");
        let path = path.replace(['{', '*', '}'], "");
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.base))
            .header("content-type", "application/json");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Bytes::from(body.to_owned())).unwrap();
        let answer = self.wire.send(request, TIMEOUT).await.unwrap();
        let (code, headers) = (answer.code(), answer.head().headers);
        let text = String::from_utf8(answer.whole(usize::MAX).await.unwrap().unwrap()).unwrap();
        Reply {
            code,
            headers,
            text,
        }
    }

    async fn get(&self, path: &str, headers: &[(&str, &str)]) -> Reply {
        self.send("GET", path, headers, "").await
    }

    fn is_paused(&self) -> bool {
        self.qdrant.key("entrypoint.pause").is_some()
    }

    /// Waits for `count` changes, because a response does not wait for a slow disk.
    async fn changes(&self, count: usize) -> Vec<Value> {
        let mut polls = tokio::time::interval(Duration::from_millis(500));
        for _ in 0..60 {
            polls.tick().await;
            let changes = self.get("/v1/changes", &[READER]).await.json();
            let changes = changes.as_array().unwrap();
            if changes.len() >= count {
                return changes.clone();
            }
        }
        panic!("the change log has fewer than {count} entries");
    }
}

#[test]
fn every_route_has_a_row_in_the_table() {
    let served = routes::all().into_iter();
    let served: BTreeSet<_> = served.map(|r| (r.method.to_string(), r.path)).collect();
    let rows = TABLE.iter().map(|row| (row.0.to_owned(), row.1));
    assert_eq!(served, rows.collect());
}

#[test]
fn the_description_has_exactly_the_public_routes() {
    let document = openapi::document();
    let mut described = BTreeSet::new();
    for (path, operations) in document["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            assert!(operation["summary"].is_string(), "{method} {path}");
            assert!(operation["security"].is_array(), "{method} {path}");
            described.insert((method.to_uppercase(), path.as_str()));
        }
    }
    let public = TABLE
        .iter()
        .filter(|(_, path, passes)| path.starts_with("/v1/") && *passes != INTERNAL);
    let public = public.map(|row| (row.0.to_owned(), row.1));
    assert_eq!(described, public.collect());
    for (route, field) in [
        ("Status", "ready_reason"),
        ("Overview", "verdict"),
        ("PeerEndpoints", "peers"),
        ("Plan", "waiting_on"),
    ] {
        let schema = document["components"]["schemas"][route].to_string();
        assert!(schema.contains(&format!("\"{field}\":")), "{route}");
    }
    for rest in document.to_string().split(r##""$ref":"#"##).skip(1) {
        let pointer = rest.split('"').next().unwrap();
        assert!(document.pointer(pointer).is_some(), "{pointer}");
    }
}

#[tokio::test]
async fn every_route_admits_only_the_credentials_in_its_row() {
    let limited = json!({"access": [{"collection": "notes", "access": "rw"}]});
    let credentials = [
        None,
        Some(jwt("key", &limited)),
        Some("reader".to_owned()),
        Some(jwt("key", &json!({"access": "r"}))),
        Some(jwt("key", &json!({"access": "m"}))),
        Some("old".to_owned()),
        Some("key".to_owned()),
    ];
    let document = openapi::document();
    let task = Task::start(&["key", "old"], |_| ()).await;
    for (method, path, passes) in TABLE {
        for (credential, passes) in credentials.iter().zip(passes) {
            let headers = Vec::from_iter(credential.as_deref().map(|key| ("api-key", key)));
            let reply = task.send(method, path, &headers, "").await;
            let case = format!(
                "{method} {path} {credential:?}: {} {}",
                reply.code, reply.text
            );
            assert_eq!(reply.code != 401, *passes == 1, "{case}");
            assert!(![403, 405, 429, 500].contains(&reply.code), "{case}");
            assert_eq!(reply.headers["x-content-type-options"], "nosniff", "{case}");
            if path.starts_with("/v1/") {
                assert_eq!(reply.headers["cache-control"], "no-store", "{case}");
            }
            if let Some(operations) = document["paths"].get(path) {
                let responses = &operations[method.to_lowercase()]["responses"];
                assert!(responses[reply.code.to_string()].is_object(), "{case}");
            }
        }
    }
}

#[tokio::test]
async fn access_names_the_level_and_jwts_need_jwt_rbac() {
    let task = Task::start(&["key"], |_| ()).await;
    let token = jwt("key", &json!({"access": "r", "subject": "grafana"}));
    let expired = jwt("key", &json!({"exp": 1}));
    for (key, access, credential, reason) in [
        ("key", "manage", "API key", None),
        ("reader", "read", "read-only key", None),
        (token.as_str(), "read", "JWT for grafana", None),
        (
            expired.as_str(),
            "none",
            "none",
            Some("the JWT has expired"),
        ),
        ("wrong", "none", "none", Some("missing or invalid API key")),
    ] {
        let found = task.get("/v1/access", &[("api-key", key)]).await.json();
        assert_eq!(found["access"], access);
        assert_eq!(found["credential"], credential);
        assert_eq!(found["reason"].as_str(), reason);
    }
    let task = Task::start(&["key"], |handles| handles.monitoring.jwt_rbac = false).await;
    let reply = task.get("/v1/status", &[("api-key", &token)]).await;
    assert_eq!(reply.code, 401);
}

#[tokio::test]
async fn another_origin_changes_nothing_even_without_a_key() {
    let task = Task::start(&[], |_| ()).await;
    let own = ("origin", task.base.as_str());
    let foreign: [&[(&str, &str)]; 5] = [
        &[("sec-fetch-site", "cross-site")],
        &[("sec-fetch-site", "same-site"), own],
        &[("origin", "https://example.com")],
        &[("origin", "http://127.0.0.1:1")],
        &[("origin", "null")],
    ];
    for headers in foreign {
        for (method, path, _) in TABLE.iter().filter(|row| ![OPEN, READ].contains(&row.2)) {
            let reply = task.send(method, path, headers, "").await;
            assert_eq!(reply.code, 403, "{method} {path} {headers:?}");
        }
        assert_eq!(
            task.send("POST", "/v1/pause", headers, PAUSE).await.code,
            403
        );
        for method in ["OPTIONS", "GET"] {
            let reply = task.send(method, "/v1/restores", headers, "").await;
            assert!(!reply.headers.contains_key("access-control-allow-origin"));
        }
    }
    assert!(!task.is_paused());
    for header in [own, ("sec-fetch-site", "same-origin")] {
        assert_eq!(
            task.send("POST", "/v1/pause", &[header], PAUSE).await.code,
            200
        );
    }
    assert!(task.is_paused());
}

#[tokio::test]
async fn only_internal_routes_are_refused_through_a_load_balancer() {
    let task = Task::start(&["key"], |_| ()).await;
    let downloads = ["/v1/backups/{*file}", "/v1/sets/{*file}"];
    let refusal = super::refusal::Refusal::InternalRouteViaProxy.to_string();
    for name in ["x-forwarded-for", "x-forwarded-proto", "forwarded"] {
        for (method, path, passes) in TABLE {
            let reply = task.send(method, path, &[KEY, (name, "x")], "").await;
            let is_refused = reply.code == 403 && reply.text.trim() == refusal;
            let is_internal = *passes == INTERNAL && !downloads.contains(path);
            let expected = is_internal && name == "x-forwarded-for";
            assert_eq!(is_refused, expected, "{method} {path} {name}");
        }
    }
}

#[tokio::test]
async fn any_owner_and_reason_are_accepted_and_shown_on_one_short_line() {
    let root = tempfile::tempdir().unwrap();
    let task = Task::with_store(root.path()).await;
    let reason = format!("a\tmove\n\u{1b}[2J{}\n", "ü".repeat(5000));
    let body = json!({"owner": "on\ncall\n", "reason": reason, "seconds": 60}).to_string();
    let reply = task.send("POST", "/v1/pause", &[KEY], &body).await;
    assert_eq!(reply.code, 200, "{}", reply.text);
    assert_eq!(
        task.qdrant.key("entrypoint.pause").unwrap()["reason"],
        reason
    );
    let change = task.changes(1).await.remove(0);
    assert_eq!(change["owner"], "on call ");
    let refused = task
        .send("POST", "/v1/restores", &[KEY], r#"{"owner":"a\nb"}"#)
        .await;
    assert_eq!(refused.code, 409, "{}", refused.text);
    for shown in [change["what"].as_str().unwrap(), refused.text.trim_end()] {
        assert!(
            shown.contains("move \\u001b[2Jü") && shown.contains("ü…"),
            "{shown}"
        );
        assert!(!shown.contains('\n') && shown.len() < 2500, "{shown}");
    }
}

#[tokio::test]
async fn a_support_bundle_has_each_file_of_a_task_and_no_secret() {
    const SECRETS: [(&str, &str); 2] = [
        ("QDRANT__SERVICE__API_KEY", "the-api-key-of-the-cluster"),
        ("ENTRYPOINT_BACKUP_PASSWORD", "the-password-of-the-backups"),
    ];
    let (mut state, env) = (shared_status(), [("ENTRYPOINT_BACKUP_INTERVAL", "15m")]);
    state.status.phase_reason = format!("pasted {} and {}", SECRETS[0].1, SECRETS[1].1);
    let qdrant = Standins::with_notes().await;
    let client = qdrant.client.clone();
    let adjust = |it: &mut SubsystemHandles| it.monitoring.config = Arc::new(config(&SECRETS));
    let (base, _) = serve_adjusted(state, &["key"], TIMEOUT, client, &env, adjust).await;
    let wire = Wire::new(Connections::single(), None).unwrap();
    let task = Task { base, wire, qdrant };
    let text = task.get("/v1/overview/support", &[KEY]).await.text;
    let mut archive = tar::Archive::new(text.as_bytes());
    let names = archive.entries().unwrap();
    let names = names.map(|it| it.unwrap().path().unwrap().display().to_string());
    assert_eq!(
        Vec::from_iter(names).join(" ").replace("support/", ""),
        "overview.json t/configuration.txt t/entrypoint.log t/events.json t/load.json t/plan.json t/status.json"
    );
    assert!(text.contains("pasted (hidden) and (hidden)") && text.contains(SECRETS[0].0));
    assert!(SECRETS.iter().all(|(_, secret)| !text.contains(secret)));
}

#[tokio::test]
async fn an_oversized_body_is_refused() {
    let task = Task::start(&["key"], |_| ()).await;
    assert_eq!(
        task.send("POST", "/v1/pause", &[KEY], PAUSE).await.code,
        200
    );
    let reply = task
        .send("DELETE", "/v1/pause", &[KEY], &" ".repeat(5 << 20))
        .await;
    assert_eq!((reply.code, reply.text.contains("64 KiB")), (413, true));
    // The announced length is refused before any of the body is sent.
    let reply = task
        .send(
            "DELETE",
            "/v1/pause",
            &[KEY, ("content-length", "65537"), ("expect", "100-continue")],
            "",
        )
        .await;
    assert_eq!((reply.code, reply.text.contains("64 KiB")), (413, true));
    assert!(task.is_paused());
}

#[tokio::test]
async fn only_authorized_requests_count_towards_a_rate_limit() {
    let root = tempfile::tempdir().unwrap();
    let task = Task::with_store(root.path()).await;
    let exhaust = async |method, path, key, limit: u32| {
        for accepted in 0..limit * 3 {
            let reply = task.send(method, path, &[key], "").await;
            if reply.code == 429 {
                assert!(accepted >= limit, "{accepted}");
                assert_eq!(reply.headers["retry-after"], "1");
                return;
            }
        }
        panic!("{path} has no rate limit");
    };
    for _ in 0..limits::CHANGES_PER_MINUTE * 2 {
        assert_eq!(
            task.send("POST", "/v1/pause", &[READER], "").await.code,
            401
        );
    }
    exhaust("POST", "/v1/pause", KEY, limits::CHANGES_PER_MINUTE).await;
    for key in [READER, KEY] {
        exhaust("GET", "/v1/changes", key, limits::STORE_READS_PER_MINUTE).await;
    }
    for _ in 0..10 {
        for path in ["/livez", "/v1/hello", "/v1/restores", "/v1/backups"] {
            assert_ne!(task.get(path, &[KEY]).await.code, 429, "{path}");
        }
        let forwarded = task.send("POST", "/v1/canary?own=true", &[KEY], "").await;
        assert_ne!(forwarded.code, 429);
    }
}

#[tokio::test]
async fn a_change_is_visible_from_another_task_with_who_what_and_from_where() {
    let root = tempfile::tempdir().unwrap();
    let one = Task::with_store(root.path()).await;
    let other = Task::with_store(root.path()).await;
    assert_eq!(
        one.send("POST", "/v1/pause", &[READER], PAUSE).await.code,
        401
    );
    assert_eq!(one.send("POST", "/v1/pause", &[KEY], "{}").await.code, 422);
    assert_eq!(one.send("POST", "/v1/pause", &[KEY], PAUSE).await.code, 200);
    let token = jwt("key", &json!({"subject": "ci\n\u{1b}"}));
    let chain = ("x-forwarded-for", "192.0.2.1, 203.0.113.7:4711");
    let headers = [("api-key", token.as_str()), chain];
    assert_eq!(
        other
            .send("DELETE", "/v1/pause?owner=ann", &headers, "")
            .await
            .code,
        200
    );
    let changes = one.changes(2).await;
    assert_eq!(other.changes(2).await, changes);
    let [resumed, paused] = changes.as_slice() else {
        panic!("{changes:?}")
    };
    let expected = json!({"at": resumed["at"], "owner": "ann", "credential": r"JWT for ci \u001b",
        "from": "203.0.113.7", "via": "127.0.0.1", "what": "resumed the leader"});
    assert_eq!(*resumed, expected);
    let expected = json!({"at": paused["at"], "owner": "on call", "credential": "API key",
        "from": "127.0.0.1", "what": paused["what"]});
    assert_eq!(*paused, expected);
    assert!(paused["what"].as_str().unwrap().ends_with(": a move"));
}

#[tokio::test]
async fn a_store_outage_does_not_prevent_a_change() {
    let task = Task::start(&["key"], |_| ()).await;
    assert_eq!(task.get("/v1/changes", &[KEY]).await.code, 503);
    assert_eq!(
        task.send("POST", "/v1/pause", &[KEY], PAUSE).await.code,
        200
    );
    assert!(task.is_paused());
}
