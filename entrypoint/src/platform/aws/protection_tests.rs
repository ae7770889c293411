//! Tests the client against every kind of response from a real server on loopback.

use std::assert_matches;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::put;
use proptest::prelude::*;
use qdrant_api::wire::Connections;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

const HELD: &str = r#"{"protection":{"ExpirationDate":"2022-10-06T02:29:16Z",
    "ProtectionEnabled":true,"TaskArn":"arn:aws:ecs:eu-central-1:111122223333:task/x/y"}}"#;
const OFF: &str =
    r#"{"protection":{"ExpirationDate":null,"ProtectionEnabled":false,"TaskArn":"arn"}}"#;

type Bodies = Arc<Mutex<Vec<String>>>;

/// Starts a server that returns this response to every request and records the request bodies.
async fn agent(status: StatusCode, body: &'static str) -> (AgentEndpoint, Bodies) {
    let bodies = Bodies::default();
    let kept = bodies.clone();
    let answer = put(move |headers: HeaderMap, sent: String| async move {
        assert_eq!(headers["content-type"], "application/json");
        kept.lock().unwrap().push(sent);
        (status, body)
    });
    let routes = Router::new().route("/api/id/task-protection/v1/state", answer);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, routes).await });
    (endpoint(&format!("http://{at}/api/id")), bodies)
}

fn endpoint(agent: &str) -> AgentEndpoint {
    let http = Wire::new(Connections::single(), None).unwrap();
    AgentEndpoint::new(&agent.parse().unwrap(), http)
}

/// Accepts one connection, reads the request and writes `bytes`. Then closes the connection, unless `hang` is set.
async fn raw(bytes: &'static [u8], hang: bool) -> AgentEndpoint {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = [0; 4096];
        let _ = stream.read(&mut request).await;
        stream.write_all(bytes).await.unwrap();
        if hang {
            std::future::pending::<()>().await;
        }
    });
    endpoint(&format!("http://{at}/"))
}

async fn protect(status: u16, body: &'static str) -> Result<(), ProtectionError> {
    let (agent, _) = agent(StatusCode::from_u16(status).unwrap(), body).await;
    agent.protect(10).await
}

#[tokio::test]
async fn requests_contain_only_the_documented_keys() {
    let (agent, bodies) = agent(StatusCode::OK, HELD).await;
    agent.protect(10).await.unwrap();
    // The server still reports protection as enabled, which contradicts the release.
    assert_matches!(
        agent.release().await,
        Err(ProtectionError::UnexpectedResponse { .. })
    );
    assert_eq!(
        *bodies.lock().unwrap(),
        [
            r#"{"ProtectionEnabled":true,"ExpiresInMinutes":10}"#,
            r#"{"ProtectionEnabled":false}"#
        ]
    );
}

#[tokio::test]
async fn a_release_needs_no_expiration_date() {
    let (agent, _) = agent(StatusCode::OK, OFF).await;
    agent.release().await.unwrap();
}

#[tokio::test]
async fn a_refusal_includes_the_code_and_detail() {
    let blocked = protect(
        200,
        r#"{"failure":{"Arn":"arn","Detail":null,"Reason":"DEPLOYMENT_BLOCKED"}}"#,
    );
    let blocked = blocked.await.unwrap_err();
    assert!(blocked.is_deployment_blocked());
    assert_eq!(
        blocked.to_string(),
        "ECS rejected the request: DEPLOYMENT_BLOCKED"
    );
    for (status, body, expected) in [
        (
            200,
            r#"{"failure":{"Arn":"arn","Detail":"it stops","Reason":"TASK_NOT_VALID"}}"#,
            "ECS rejected the request: TASK_NOT_VALID: it stops",
        ),
        (
            400,
            r#"{"requestID":"r","error":{"Arn":"a","Code":"AccessDeniedException","Message":"no\nway"}}"#,
            "ECS rejected the request: AccessDeniedException: no\\nway",
        ),
        (
            403,
            r#"{"error":{"Code":"AccessDeniedException","Message":""}}"#,
            "ECS rejected the request: AccessDeniedException",
        ),
        (
            500,
            r#"{"requestID":"r","error":{"Arn":"a","Code":"ServerException","Message":"later"}}"#,
            "ECS rejected the request: ServerException: later",
        ),
    ] {
        let error = protect(status, body).await.unwrap_err();
        assert_eq!(error.to_string(), expected);
        assert!(!error.is_deployment_blocked());
    }
}

#[tokio::test]
async fn other_responses_are_not_confirmations() {
    for (status, body) in [
        (200, ""),
        (200, "{}"),
        (200, "protected"),
        (200, "[]"),
        (200, r#"{"protection":{"ProtectionEnabled":true}}"#),
        (
            200,
            r#"{"protection":{"ProtectionEnabled":true,"ExpirationDate":"soon"}}"#,
        ),
        (
            200,
            r#"{"protection":{"ProtectionEnabled":"yes","ExpirationDate":"2022-10-06T02:29:16Z"}}"#,
        ),
        (200, OFF),
        (
            200,
            r#"{"protection":{"ProtectionEnabled":true,"ExpirationDate":"2022-10-06T02:29:16Z"},
                "failure":{"Reason":"DEPLOYMENT_BLOCKED"}}"#,
        ),
        (500, HELD),
        (404, "404 page not found"),
    ] {
        let answer = protect(status, body).await;
        assert!(
            matches!(answer, Err(ProtectionError::UnexpectedResponse { .. })),
            "{body}: {answer:?}"
        );
    }
}

/// The agent timed out, but ECS may have protected the task anyway.
#[tokio::test]
async fn a_gateway_timeout_is_not_a_refusal() {
    let answer = protect(
        504,
        r#"{"requestID":"r","error":{"Arn":"a","Code":"RequestCanceled","Message":"Timed out calling ECS Task Protection API"}}"#,
    );
    let answer = answer.await;
    assert_matches!(answer, Err(ProtectionError::Unreachable(_)));
}

#[tokio::test]
async fn a_truncated_or_missing_response_is_unreachable() {
    let cut = b"HTTP/1.1 200 OK\r\ncontent-length: 200\r\n\r\n{\"protection\":";
    for agent in [
        raw(cut, false).await,
        raw(b"", false).await,
        endpoint("http://127.0.0.1:1"),
    ] {
        let answer = agent.protect(10).await;
        assert_matches!(answer, Err(ProtectionError::Unreachable(_)));
    }
}

#[tokio::test]
async fn a_hung_endpoint_times_out() {
    let answer = raw(b"HTTP/1.1 200 OK\r\ncontent-length: 200\r\n\r\n{", true).await;
    let answer = answer.protect(10).await;
    assert_matches!(answer, Err(ProtectionError::Unreachable(_)));
}

proptest! {
    #[test]
    fn random_bytes_are_never_a_confirmation(bytes: Vec<u8>, on: bool) {
        prop_assert!(read(200, &bytes, on).is_err());
    }

    #[test]
    fn a_truncated_confirmation_is_rejected(at in 0..HELD.len()) {
        prop_assert!(read(200, &HELD.as_bytes()[..at], true).is_err());
    }
}
