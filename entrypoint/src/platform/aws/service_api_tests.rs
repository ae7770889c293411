//! Tests the ECS API client against a loopback server that records its requests.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use tokio::net::TcpListener;

use super::*;
use crate::platform::identity::AddressSource;

const SERVICE: &str = r#"{"services":[{"serviceName":"vectors","status":"ACTIVE","desiredCount":6,
    "runningCount":5,"deployments":[
        {"status":"ACTIVE","taskDefinition":"arn:aws:ecs:eu-central-1:1:task-definition/qdrant:16"},
        {"status":"PRIMARY","taskDefinition":"arn:aws:ecs:eu-central-1:1:task-definition/qdrant:17"}
    ],"events":[]}],"failures":[]}"#;
const KEYS: &str = r#"{"RoleArn":"r","AccessKeyId":"AKIDEXAMPLE","SecretAccessKey":"s3cr3t",
    "Token":"t0ken","Expiration":"2026-11-26T12:00:00Z"}"#;

type Seen = Arc<Mutex<Vec<(HeaderMap, String)>>>;

fn identity() -> Identity {
    Identity {
        task: "t".to_owned(),
        address: "10.0.0.1".parse().unwrap(),
        zone: None,
        revision: None,
        created_at_unix_ms: None,
        service: "our-name-for-it".to_owned(),
        ecs_service: Some("vectors".to_owned()),
        task_arn: Some("arn:aws:ecs:eu-central-1:111122223333:task/search/t".to_owned()),
        ecs_cluster: Some("arn:aws:ecs:eu-central-1:111122223333:cluster/search".to_owned()),
        address_source: AddressSource::Metadata,
    }
}

fn config(entries: &[(&str, &str)]) -> Config {
    let map: BTreeMap<_, _> = entries.iter().copied().collect();
    Config::from_env(&map).unwrap()
}

/// Starts a server with these responses. Returns a client for it and the recorded requests.
async fn api(status: u16, body: &'static str, keys: (u16, &'static str)) -> (EcsApi, Seen) {
    let seen = Seen::default();
    let kept = seen.clone();
    let status = StatusCode::from_u16(status).unwrap();
    let keys = (StatusCode::from_u16(keys.0).unwrap(), keys.1);
    let routes = Router::new()
        .route(
            "/",
            post(move |headers: HeaderMap, body_sent: String| async move {
                kept.lock().unwrap().push((headers, body_sent));
                (status, body)
            }),
        )
        .route("/keys", get(move || async move { keys }));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, routes).await });
    let api = EcsApi::new(
        &config(&[
            ("AWS_ENDPOINT_URL_ECS", &base),
            (
                "AWS_CONTAINER_CREDENTIALS_FULL_URI",
                &format!("{base}/keys"),
            ),
        ]),
        &identity(),
    );
    (api.unwrap(), seen)
}

#[tokio::test]
async fn this_tasks_deployment_is_looked_up_only_once() {
    // The same body serves as the response to both `DescribeTasks` and `DescribeServices`.
    let body = r#"{"tasks":[{"startedBy":"ecs-svc/1"}],"services":[{"serviceName":"vectors","status":"ACTIVE",
        "desiredCount":6,"deployments":[{"id":"ecs-svc/2","status":"PRIMARY","taskDefinition":"a:task-definition/q:1"}]}]}"#;
    let (api, seen) = api(200, body, (200, KEYS)).await;
    for _ in 0..2 {
        let ids = api
            .fetch_desired_state()
            .await
            .unwrap()
            .deployments
            .unwrap();
        assert_eq!(
            (ids.own.as_str(), ids.primary.as_str()),
            ("ecs-svc/1", "ecs-svc/2")
        );
    }
    let seen = seen.lock().unwrap();
    let targets: Vec<_> = seen
        .iter()
        .map(|(headers, _)| &headers["x-amz-target"])
        .collect();
    assert_eq!(
        targets,
        [DESCRIBE_SERVICES, DESCRIBE_TASKS, DESCRIBE_SERVICES]
    );
}

#[tokio::test]
async fn stopping_an_unknown_task_is_not_an_error() {
    let forgotten =
        r#"{"__type":"InvalidParameterException","message":"The referenced task was not found."}"#;
    let denied = r#"{"__type":"AccessDeniedException","message":"not authorized"}"#;
    for (status, body, stopped) in [
        (200, "{}", true),
        (400, forgotten, true),
        (400, denied, false),
    ] {
        let (api, seen) = api(status, body, (200, KEYS)).await;
        let stop = api.stop_task(&"a1".into(), "why").await;
        assert_eq!(stop.is_ok(), stopped, "{body}");
        let (headers, request) = seen.lock().unwrap().pop().unwrap();
        assert_eq!(headers["x-amz-target"], STOP_TASK);
        assert!(request.contains(r#""task":"a1""#), "{request}");
    }
}

#[tokio::test]
async fn sends_a_signed_request_and_reads_the_primary_deployment() {
    let (api, seen) = api(200, SERVICE, (200, KEYS)).await;
    let desired = api.fetch_desired_state().await.unwrap();
    assert_eq!(
        (desired.revision.as_str(), desired.task_count),
        ("qdrant:17", 6)
    );
    let seen = seen.lock().unwrap();
    let [(headers, body), _own_task] = seen.as_slice() else {
        panic!("{seen:?}");
    };
    assert_eq!(
        *body,
        r#"{"cluster":"arn:aws:ecs:eu-central-1:111122223333:cluster/search","services":["vectors"]}"#
    );
    assert_eq!(headers["x-amz-target"], DESCRIBE_SERVICES);
    assert_eq!(headers["content-type"], CONTENT_TYPE);
    assert_eq!(headers["x-amz-security-token"], "t0ken");
    let signature = headers["authorization"].to_str().unwrap();
    assert!(
        signature.starts_with("AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/"),
        "{signature}"
    );
    assert!(
        signature.contains("/eu-central-1/ecs/aws4_request"),
        "{signature}"
    );
    assert!(
        signature.contains("SignedHeaders=content-type;host;x-amz-content-sha256;x-amz-date;"),
        "{signature}"
    );
    assert!(!signature.contains("s3cr3t"));
}

#[tokio::test]
async fn a_refusal_includes_its_reason() {
    let denied =
        r#"{"__type":"com.amazon.coral.service#AccessDeniedException","Message":"not authorized"}"#;
    let (api, _) = api(400, denied, (200, KEYS)).await;
    assert_eq!(
        api.fetch_desired_state().await.unwrap_err().to_string(),
        "the ECS API rejected the request: AccessDeniedException: not authorized"
    );
}

#[tokio::test]
async fn no_request_is_sent_without_credentials() {
    for keys in [
        (500, "no"),
        (200, "{"),
        (200, r#"{"AccessKeyId":"a","SecretAccessKey":7}"#),
    ] {
        let (api, seen) = api(200, SERVICE, keys).await;
        let error = api.fetch_desired_state().await.unwrap_err();
        assert_matches!(error, ApiError::Credentials(_));
        assert!(seen.lock().unwrap().is_empty());
    }
}

#[tokio::test]
async fn a_closed_port_is_unreachable() {
    let entries = [
        ("AWS_ENDPOINT_URL_ECS", "http://127.0.0.1:1"),
        ("AWS_ACCESS_KEY_ID", "a"),
        ("AWS_SECRET_ACCESS_KEY", "b"),
    ];
    let api = EcsApi::new(&config(&entries), &identity()).unwrap();
    assert_matches!(
        api.fetch_desired_state().await,
        Err(ApiError::Unreachable(_))
    );
}

#[test]
fn a_deleted_service_wants_no_task() {
    for status in ["DRAINING", "INACTIVE"] {
        let definition = "arn:aws:ecs:eu-central-1:1:task-definition/qdrant:17";
        let service = json!({"serviceName": "vectors", "status": status, "desiredCount": 6, "taskDefinition": definition});
        let answer = json!({"services": [service]}).to_string();
        let desired = read(200, &answer, "vectors", None).unwrap();
        assert_eq!(
            (desired.revision.as_str(), desired.task_count),
            ("qdrant:17", 0)
        );
    }
}

#[test]
fn anything_but_our_one_active_service_is_unexpected() {
    let assert_unexpected = |text: &str| {
        let answer = read(200, text, "vectors", None);
        assert!(
            matches!(answer, Err(ApiError::UnexpectedResponse(_))),
            "{text}: {answer:?}"
        );
    };
    for text in [
        "",
        "{",
        "[]",
        "{}",
        r#"{"services":[],"failures":[{"reason":"MISSING"}]}"#,
    ] {
        assert_unexpected(text);
    }
    assert_unexpected(&SERVICE.replace("vectors", "others"));
    assert_unexpected(&SERVICE.replace(
        "\"status\":\"ACTIVE\",\"desired",
        "\"status\":\"FROZEN\",\"desired",
    ));
    assert_unexpected(&SERVICE.replace("PRIMARY", "ACTIVE"));
    assert_unexpected(&SERVICE.replace(
        "\"status\":\"ACTIVE\",\"task",
        "\"status\":\"PRIMARY\",\"task",
    ));
    assert_unexpected(&SERVICE.replace("qdrant:17", "qdrant"));
    assert_unexpected(&SERVICE.replace("\"desiredCount\":6", "\"desiredCount\":-1"));
    for at in 0..SERVICE.len() {
        assert_unexpected(&SERVICE[..at]);
    }
    assert_matches!(
        read(503, "busy", "vectors", None),
        Err(ApiError::UnexpectedResponse(_))
    );
    let none = read(
        200,
        &SERVICE.replace("Count\":6", "Count\":0"),
        "vectors",
        None,
    );
    assert_eq!(none.unwrap().task_count, 0);
}

#[test]
fn a_failed_or_non_rolling_deployment_has_no_desired_revision() {
    let failed = SERVICE.replace(
        "\"status\":\"PRIMARY\"",
        "\"status\":\"PRIMARY\",\"rolloutState\":\"FAILED\"",
    );
    let by = |strategy: &str| {
        let with = format!(
            "\"deploymentConfiguration\":{{\"strategy\":\"{strategy}\"}},\"runningCount\":5"
        );
        SERVICE.replacen("\"runningCount\":5", &with, 1)
    };
    for text in [&failed, &by("BLUE_GREEN"), &by("CANARY")] {
        let answer = read(200, text, "vectors", None);
        assert_matches!(answer, Err(ApiError::AmbiguousRevision { tasks: 6, .. }));
        // A desired count of zero is still reported.
        let none = text.replace("Count\":6", "Count\":0");
        assert_eq!(read(200, &none, "vectors", None).unwrap().task_count, 0);
    }
    assert!(read(200, &by("ROLLING"), "vectors", None).is_ok());
}

#[test]
fn the_tasks_region_takes_precedence_over_aws_region() {
    let keys = [
        ("AWS_ACCESS_KEY_ID", "a"),
        ("AWS_SECRET_ACCESS_KEY", "b"),
        ("AWS_REGION", "us-east-1"),
    ];
    let api = EcsApi::new(&config(&keys), &identity()).unwrap();
    assert_eq!(api.endpoint, "https://ecs.eu-central-1.amazonaws.com");
    assert_eq!(api.region, "eu-central-1");
    let china = Identity {
        task_arn: Some("arn:aws-cn:ecs:cn-north-1:1:task/search/t".to_owned()),
        ..identity()
    };
    let api = EcsApi::new(&config(&keys), &china).unwrap();
    assert_eq!(api.endpoint, "https://ecs.cn-north-1.amazonaws.com.cn");
}

#[test]
fn the_client_is_disabled_if_a_setting_is_missing() {
    let keys = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
    assert!(EcsApi::new(&config(&keys), &identity()).is_ok());
    assert!(EcsApi::new(&config(&[]), &identity()).is_err());
    let off = [keys[0], keys[1], ("ENTRYPOINT_ECS_API", "off")];
    assert!(EcsApi::new(&config(&off), &identity()).is_err());
    type Change = fn(&mut Identity);
    let changes: [Change; 3] = [
        |identity| identity.ecs_service = None,
        |identity| identity.ecs_cluster = None,
        |identity| identity.task_arn = None,
    ];
    for change in changes {
        let mut identity = identity();
        change(&mut identity);
        assert!(EcsApi::new(&config(&keys), &identity).is_err());
    }
    let https = EcsApi::new(&config(&keys), &identity()).unwrap();
    assert_eq!(https.endpoint, "https://ecs.eu-central-1.amazonaws.com");
    let relative = [(
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        "/v2/credentials/x",
    )];
    let relative = EcsApi::new(&config(&relative), &identity()).unwrap();
    assert_matches!(&relative.source, Source::Url(url, None) if url == "http://169.254.170.2/v2/credentials/x");
}

/// Signing is deterministic, and changing the body or the time changes the signature.
#[tokio::test]
async fn the_signature_covers_the_body_and_the_time() {
    let entries = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
    let api = EcsApi::new(&config(&entries), &identity()).unwrap();
    let keys = api.keys().await.unwrap();
    let sign = |keys: &AwsKeys| api.signed_headers(keys, "https://ecs/", DESCRIBE_SERVICES, "{}");
    let headers = sign(&keys).unwrap();
    assert_eq!(
        headers["x-amz-content-sha256"],
        "44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a"
    );
    let signature = headers["authorization"].to_str().unwrap();
    assert!(
        signature.contains(";x-amz-content-sha256;x-amz-date;"),
        "{signature}"
    );
    let token = Some(Secret::new("two\nlines".to_owned()));
    assert_matches!(
        sign(&AwsKeys { token, ..keys }),
        Err(ApiError::SigningFailed(_))
    );
}

#[test]
fn the_service_is_full_if_a_task_must_stop_before_another_can_start() {
    let full = |maximum: u32, old: (u32, u32), new: (u32, u32)| {
        let deployment = |status: &str, revision: u32, (running, pending): (u32, u32)| {
            serde_json::json!({
                "status": status,
                "taskDefinition": format!("arn:aws:ecs:eu-central-1:1:task-definition/qdrant:{revision}"),
                "runningCount": running,
                "pendingCount": pending,
            })
        };
        let described = serde_json::json!({"services": [{
            "serviceName": "vectors",
            "status": "ACTIVE",
            "desiredCount": 6,
            "deploymentConfiguration": {"maximumPercent": maximum, "minimumHealthyPercent": 83},
            "deployments": [deployment("PRIMARY", 17, new), deployment("ACTIVE", 16, old)],
        }]});
        read(200, &described.to_string(), "vectors", None)
            .unwrap()
            .is_blocked_by_maximum_percent
    };
    assert!(full(100, (6, 0), (0, 0)));
    assert!(full(100, (4, 0), (2, 0)));
    // 116 % of 6 is 6.96 tasks, which is rounded down to 6.
    assert!(full(116, (6, 0), (0, 0)));
    // A new task is starting, or there is room for one.
    assert!(!full(100, (5, 0), (0, 1)));
    assert!(!full(100, (5, 0), (0, 0)));
    assert!(!full(117, (6, 0), (0, 0)));
    assert!(!full(117, (6, 0), (1, 0)));
    // The primary deployment has all its tasks.
    assert!(!full(100, (0, 0), (6, 0)));
    // The response has no running and pending task counts.
    assert!(
        !read(200, SERVICE, "vectors", None)
            .unwrap()
            .is_blocked_by_maximum_percent
    );
}

#[test]
fn ecs_keeps_unready_tasks_only_with_an_unlimited_grace_period_and_no_surplus() {
    let keeps = |grace: Option<i32>, pending: u32, statuses: &[&str]| {
        let deployment = |status| {
            json!({"status": status, "runningCount": 6, "pendingCount": pending,
            "taskDefinition": "arn:aws:ecs:eu-central-1:1:task-definition/qdrant:17"})
        };
        let text = json!({"services": [{"serviceName": "vectors", "status": "ACTIVE", "desiredCount": 6,
            "healthCheckGracePeriodSeconds": grace, "deployments": Vec::from_iter(statuses.iter().map(deployment))}]});
        read(200, &text.to_string(), "vectors", None)
            .unwrap()
            .keeps_unready_tasks
    };
    assert!(keeps(Some(i32::MAX), 0, &["PRIMARY"]));
    assert!(!keeps(Some(3600), 0, &["PRIMARY"]));
    assert!(!keeps(None, 0, &["PRIMARY"]));
    assert!(!keeps(Some(i32::MAX), 1, &["PRIMARY"]));
    assert!(!keeps(Some(i32::MAX), 0, &["PRIMARY", "ACTIVE"]));
}
