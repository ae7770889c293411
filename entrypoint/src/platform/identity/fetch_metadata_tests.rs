//! Tests against a real metadata endpoint on loopback that is slow, broken or returns wrong data.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use axum::{Router, http::StatusCode, routing::get};
use qdrant_api::wire::Connections;
use serde_json::json;

use super::*;
use crate::config::Config;
use crate::platform::identity::discover;
use crate::platform::identity::metadata::tests::sample;

const AMPLE: Duration = Duration::from_secs(30);

/// The deadline for tests that never get a usable response. It allows two attempts on a busy machine.
const SHORT: Duration = Duration::from_secs(2);

/// Serves `answers` in order at `/task`, repeating the last one, and `bare` at the base URI. Returns the URI and a
/// counter of requests to `/task`.
async fn endpoint(
    answers: Vec<(StatusCode, String)>,
    bare: serde_json::Value,
) -> (String, Arc<AtomicUsize>) {
    let requested = Arc::new(AtomicUsize::new(0));
    let count = requested.clone();
    let app = Router::new()
        .route("/v4/id", get(async move || bare.to_string()))
        .route(
            "/v4/id/task",
            get(async move || {
                let turn = count.fetch_add(1, Ordering::SeqCst).min(answers.len() - 1);
                answers[turn].clone()
            }),
        );
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, app).await });
    (format!("http://{address}/v4/id"), requested)
}

fn http() -> Wire {
    Wire::new(Connections::single(), None).unwrap()
}

async fn ask_at(uri: &str, limit: Duration) -> Result<Identity, IdentityError> {
    let map = BTreeMap::from([("ECS_CONTAINER_METADATA_URI_V4", uri)]);
    let config = Config::from_env(&map).unwrap();
    discover(&config, &http(), limit).await
}

fn good(address: &str) -> (StatusCode, String) {
    (StatusCode::OK, sample(address).to_string())
}

#[tokio::test]
async fn incomplete_responses_are_retried() {
    let (_, mut cut) = good("127.0.1.9");
    cut.truncate(700);
    let mut early = sample("127.0.1.9");
    early["KnownStatus"] = json!("NONE");
    early["Containers"][1]["Networks"] = json!(null);
    let answers = vec![
        (StatusCode::SERVICE_UNAVAILABLE, String::new()),
        (StatusCode::OK, early.to_string()),
        (StatusCode::OK, cut),
        good("127.0.1.9"),
    ];
    let (uri, requested) = endpoint(answers, json!({})).await;
    let identity = ask_at(&uri, AMPLE).await.unwrap();
    assert_eq!(identity.address.to_string(), "127.0.1.9");
    assert_eq!(requested.load(Ordering::SeqCst), 4);
}

#[tokio::test]
async fn a_trailing_slash_in_the_uri_is_accepted() {
    let (uri, _) = endpoint(vec![good("127.0.1.9")], json!({})).await;
    assert!(ask_at(&format!("{uri}/"), AMPLE).await.is_ok());
}

#[tokio::test]
async fn a_timeout_reports_the_last_error() {
    let mut early = sample("127.0.1.9");
    early["Containers"][1]["Networks"] = json!([]);
    let (uri, requested) = endpoint(vec![(StatusCode::OK, early.to_string())], json!({})).await;
    let error = ask_at(&uri, SHORT).await.unwrap_err();
    let tries = requested.load(Ordering::SeqCst);
    assert!(tries > 1);
    let line = error.to_string();
    let start = format!(
        "no usable task metadata from {uri}/task after {tries} attempts: the response has no"
    );
    assert!(line.starts_with(&start), "{line}");
}

#[tokio::test]
async fn a_non_local_address_is_rejected() {
    // 192.0.2.1 is reserved for documentation (TEST-NET-1), so it is never a local address.
    let (uri, _) = endpoint(vec![good("192.0.2.1")], json!({})).await;
    let line = ask_at(&uri, SHORT).await.unwrap_err().to_string();
    assert!(
        line.contains("no local network interface has the address"),
        "{line}"
    );
    assert_eq!(line.lines().count(), 1);
}

#[tokio::test]
async fn an_invalid_structure_is_rejected_without_retry() {
    let (uri, requested) = endpoint(vec![(StatusCode::OK, "[]".to_owned())], json!({})).await;
    let error = ask_at(&uri, AMPLE).await.unwrap_err();
    assert_eq!(requested.load(Ordering::SeqCst), 1, "{error}");
}

#[tokio::test]
async fn an_oversized_response_is_rejected() {
    let huge = (StatusCode::OK, " ".repeat(MAX_RESPONSE_BYTES + 1));
    let (uri, requested) = endpoint(vec![huge], json!({})).await;
    let line = ask_at(&uri, AMPLE).await.unwrap_err().to_string();
    assert!(line.contains("longer than 524288 bytes"), "{line}");
    assert_eq!(requested.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn different_addresses_are_resolved_through_the_container_endpoint() {
    let mut task = sample("127.0.1.9");
    let mut other = task["Containers"][1].clone();
    let own = other.clone();
    other["DockerId"] = json!("sidecar");
    other["Networks"][0]["IPv4Addresses"] = json!(["127.0.1.8"]);
    task["Containers"].as_array_mut().unwrap().insert(0, other);
    let (uri, _) = endpoint(vec![(StatusCode::OK, task.to_string())], own).await;
    let identity = ask_at(&uri, AMPLE).await.unwrap();
    assert_eq!(identity.address.to_string(), "127.0.1.9");
}

#[tokio::test]
async fn an_unresponsive_endpoint_fails_at_the_deadline() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    // The kernel accepts the connection, but nothing reads from it.
    let line = ask_at(&format!("http://{address}/v4/id"), SHORT).await;
    let line = line.unwrap_err().to_string();
    assert!(line.contains("the request failed (timed out)"), "{line}");
    // Keep the port bound without listening, because another test could take a released port.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = closed.local_addr().unwrap();
    let line = ask_at(&format!("http://{address}/v4/id"), SHORT).await;
    let line = line.unwrap_err().to_string();
    assert!(line.contains("refused"), "{line}");
}

#[tokio::test]
async fn outside_ecs_the_environment_is_enough() {
    let map = BTreeMap::from([
        ("ENTRYPOINT_ADDRESS", "127.0.1.1"),
        ("ENTRYPOINT_TASK_ID", "one"),
    ]);
    let config = Config::from_env(&map).unwrap();
    let identity = discover(&config, &http(), AMPLE).await.unwrap();
    assert_eq!(
        (identity.task.as_str(), identity.service.as_str()),
        ("one", "qdrant")
    );
    assert_eq!(identity.address.to_string(), "127.0.1.1");
    assert_eq!((identity.zone, identity.task_arn), (None, None));
}
