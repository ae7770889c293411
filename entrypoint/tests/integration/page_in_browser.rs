//! Tests the status page in Chromium, if it is installed: rendering, escaping of names, the actions, and that nothing
//! is shown without a key. `SCREENSHOTS=FOLDER` saves screenshots.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{Html, IntoResponse};
use axum::routing::get;
use axum::{Json, Router};
use entrypoint::api::page::Page;
use serde_json::{Value, json};

use crate::assets::ASSETS;

const DRIVER: &str = include_str!("../../src/api/page/tests/driver.js");
const EVIL: &str = "<img src=x onerror=\"document.title='broken in'\">";

fn node(task: &str, zone: Option<&str>, state: &str) -> Value {
    json!({
        "task": task, "peer": "7000000000000000001", "uri": "http://10.0.0.1:6335", "zone": zone,
        "state": state, "says": "unreachable for 9 s", "ready": state == "alive", "leads": task == "first",
        "leaving": false, "revision": "qdrant:1", "qdrant": "1.19.0", "room": {"alarms": ["disk_high", "node_silent"]},
        "critical": false, "own_alarms": [{"name": "disk_high", "critical": false}]
    })
}

/// A cluster with a dead node and a missing replica.
fn overview() -> Value {
    json!({
        "format": 1, "now": "2026-12-22T22:00:00Z", "service": "vectors", "generation": 3,
        "told_by": { "task": "first", "version": "1.0.0", "controller": true, "phase": "member",
                     "reason": "in the cluster", "ready": true, "ready_reason": "ready" },
        "verdict": { "state": "repairing", "level": "warning", "title": "The cluster is repairing itself",
                     "detail": "1 node not responding, 1 of 1 shard under-replicated.", "action": EVIL },
        "alarms": [{ "name": "node_silent", "severity": "warning", "title": "A node is unreachable", "text": EVIL,
                     "meaning": "m", "action": "a", "in_verdict": false }],
        "lacks_capacity": true, "disks": [], "links": [], "ports": { "http": 6333, "control": 6336 },
        "nodes": [node("first", Some("a"), "alive"), node("second", Some("b"), "dead"), node("third", None, "alive")],
        "cluster": {
            "at": "2026-12-22T22:00:00Z", "wanted_tasks": 3, "paused": null,
            "scale_out_limit": "1 of 3 tasks stay idle. Raise `Disk`.",
            "copies": { "wanted": 2, "active": 1 },
            "shards": { "all": 1, "incomplete": 1, "one_copy": 1, "zone_short": 0, "unavailable": 0, "lost": 0 },
            "collections": [
                { "name": EVIL, "factor": 2, "resharding": false, "transfers": [],
                  "shards": [{ "id": 0, "key": EVIL, "lost": false, "copies": [[0], [1]] }] },
                { "name": "unread", "unknown": "timed out", "factor": 0, "shards": [], "transfers": [] }
            ]
        },
        "plan": { "actions": [], "withheld": null, "waiting_on": ["waits for the replacement task"] },
        "divergence": null, "repair": { "running_seconds": 9, "last_seconds": null },
        "backups": { "enabled": true, "kept": null, "making": null, "recoverable_until": null, "says": "",
                     "verification": "", "proofs": null },
        "restore": "", "canary": { "last": null, "rests": "not all nodes are reachable" },
        "events": [{ "at": "2026-12-22T21:59:00Z", "level": "WARN", "event": "peer.gone", "text": EVIL }]
    })
}

/// Serves the page as the control port does, and returns the overviews in order, repeating the last. If `overviews` is
/// empty, every request for an overview gets 401.
async fn serve(overviews: Vec<Value>) -> SocketAddr {
    let (html, policy) = page();
    serve_page(html, policy, overviews).await
}

fn page() -> (String, String) {
    let page = Page::new(ASSETS);
    let (html, policy) = page.html_and_policy();
    (String::from_utf8(html.into()).unwrap(), policy.to_owned())
}

async fn serve_page(html: String, policy: String, overviews: Vec<Value>) -> SocketAddr {
    let asked = Arc::new(AtomicUsize::new(0));
    let answer = move |headers: HeaderMap| {
        let overview = overviews.get(asked.fetch_add(1, Ordering::Relaxed));
        std::future::ready(match overview.or(overviews.last()) {
            Some(overview) if !headers.contains_key("api-key") => Json(overview).into_response(),
            _ => (StatusCode::UNAUTHORIZED, "no").into_response(),
        })
    };
    let html = ([(header::CONTENT_SECURITY_POLICY, policy)], Html(html));
    let html = move || std::future::ready(html.clone());
    let driver = ([(header::CONTENT_TYPE, "text/javascript")], DRIVER);
    let router = Router::new()
        .route("/", get(html))
        .route(
            "/driver.js",
            get(move || std::future::ready(driver.clone())),
        )
        .route("/v1/overview", get(answer));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, router).await });
    at
}

/// Returns the rendered DOM up to the first script, or `None` if Chromium is not installed.
async fn drawn(at: SocketAddr, name: &str, screen: &[&str]) -> Option<String> {
    let profile = tempfile::tempdir().unwrap();
    let mut browser = tokio::process::Command::new("chromium");
    browser
        .args([
            "--headless=new",
            "--no-sandbox",
            "--disable-gpu",
            "--hide-scrollbars",
        ])
        .args([
            "--window-size=1280,1600",
            "--virtual-time-budget=4000",
            "--dump-dom",
        ])
        .args(screen)
        .arg(format!("--user-data-dir={}", profile.path().display()));
    if let Some(folder) = std::env::var_os("SCREENSHOTS") {
        let file = PathBuf::from(folder).join(format!("{name}.png"));
        browser.arg(format!("--screenshot={}", file.display()));
    }
    let Ok(output) = browser.arg(format!("http://{at}/")).output().await else {
        eprintln!("skipped: chromium not found");
        return None;
    };
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    // Drop the runbook and the script, whose source contains the texts that the tests look for.
    Some(text.split("<script").next().unwrap().to_owned())
}

#[tokio::test]
async fn a_browser_draws_the_cluster_and_names_stay_text() {
    let Some(page) = drawn(serve(vec![overview()]).await, "repairing", &[]).await else {
        return;
    };
    for text in [
        "The cluster is repairing itself",
        "1 node not responding, 1 of 1 shard under-replicated",
        "Zone unknown",
        "1 of 3 tasks stay idle. Raise <code>Disk</code>.",
        "status unavailable: timed out",
        "waits for the replacement task",
        "Skipped: not all nodes are reachable.",
        "peer.gone",
        ">disk high<",
        "&lt;img src=x",
    ] {
        assert!(page.contains(text), "{text}: {page}");
    }
    assert!(
        !page.contains(">node silent<"),
        "that alarm is about another node"
    );
    assert!(!page.contains("<img") && !page.contains("<title>broken in"));
}

#[tokio::test]
async fn the_page_refreshes_automatically() {
    let mut later = overview();
    later["plan"]["waiting_on"] = json!(["waits for something else"]);
    let Some(page) = drawn(serve(vec![overview(), later]).await, "later", &[]).await else {
        return;
    };
    assert!(page.contains("waits for something else"), "{page}");
    assert!(!page.contains("waits for the replacement task"), "{page}");
}

#[tokio::test]
async fn without_a_key_no_data_is_shown() {
    let Some(page) = drawn(serve(vec![]).await, "locked", &[]).await else {
        return;
    };
    assert!(page.contains("<form id=\"ask\">"), "{page}");
    assert!(page.contains("<div id=\"all\" hidden"), "{page}");
    assert!(!page.contains("vectors"));
}

#[tokio::test]
async fn among_a_thousand_shards_the_under_replicated_one_comes_first_on_a_phone_in_dark_mode() {
    let collection = |number: usize| {
        let shard =
            |id| json!({"id": id, "copies": [[0], [if (number, id) == (99, 3) { 1 } else { 2 }]]});
        json!({"name": format!("tenant-{number}"), "factor": 2, "transfers": [], "shards": Vec::from_iter((0..10).map(shard))})
    };
    let mut many = overview();
    many["cluster"]["collections"] = (0..100).map(collection).collect();
    many["cluster"]["shards"]["all"] = 1000.into();
    let phone = [
        "--window-size=500,2400",
        "--blink-settings=preferredColorScheme=0",
    ];
    let Some(page) = drawn(serve(vec![many]).await, "thousand", &phone).await else {
        return;
    };
    let first = page.split_once(">tenant-").unwrap().1;
    assert!(first.starts_with("99<"), "{page}");
}

/// The scenarios and their assertions are in the script. It runs in virtual time, so its waits cost nothing.
async fn run_scenarios(name: &str, scenarios: &str) {
    const PAGE_SCRIPT: &str = "<script type=\"module\">";
    let both = format!("<script type=\"module\" nonce=\"test\">{scenarios}</script>{PAGE_SCRIPT}");
    let (html, policy) = page();
    let html = html.replacen(PAGE_SCRIPT, &both, 1);
    let policy = policy.replace("script-src", "script-src 'nonce-test'");
    let mut overview = overview();
    overview["test_verdicts"] =
        serde_json::from_str(include_str!("../../src/api/page/tests/verdicts.json")).unwrap();
    overview["backups"]["kept"] = json!({ "newest": "20261222T214500Z", "all": [{
        "id": "20261222T214500Z", "at": 1_797_975_900, "complete": true, "verified": null, "bad": false,
        "pinned": false, "going": false
    }] });
    let at = serve_page(html, policy, vec![overview]).await;
    let screen = ["--window-size=1280,900", "--virtual-time-budget=200000"];
    let Some(page) = drawn(at, name, &screen).await else {
        return;
    };
    let root = page.split("<head>").next().unwrap();
    assert!(root.contains("data-result=\"passed\""), "{root}");
}

#[tokio::test]
async fn an_operator_restores_and_decides_by_clicks() {
    run_scenarios(
        "actions",
        include_str!("../../src/api/page/tests/actions.js"),
    )
    .await;
}

#[tokio::test]
async fn accidents_are_shown_as_they_are_and_can_be_undone() {
    run_scenarios(
        "accidents",
        include_str!("../../src/api/page/tests/accidents.js"),
    )
    .await;
}

#[tokio::test]
async fn six_nodes_and_five_collections_fit_two_screens() {
    run_scenarios("layout", include_str!("../../src/api/page/tests/layout.js")).await;
}
