//! Tests `--url` against a loopback server that answers from a script, as different tasks behind a load balancer would.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

const BACKUP: &str = "20261227T051949Z";

#[derive(Default)]
struct Script {
    responses: VecDeque<Response>,
    requests: Vec<String>,
}

pub(super) struct Outcome {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
    pub requests: Vec<String>,
}

async fn respond(
    State(script): State<Arc<Mutex<Script>>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: String,
) -> Response {
    // As AWS WAF's core rule set does.
    if !headers.contains_key("user-agent") {
        return StatusCode::FORBIDDEN.into_response();
    }
    if headers.get("api-key").is_none_or(|key| key != "sesame") {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    let mut script = script.lock().expect("no handler panics");
    script
        .requests
        .push(format!("{method} {uri} {body}").trim_end().to_owned());
    // A 401 ends a command that would otherwise keep polling.
    let exhausted = || (StatusCode::UNAUTHORIZED, "the script has ended").into_response();
    script.responses.pop_front().unwrap_or_else(exhausted)
}

async fn entrypoint(args: &str, env: &[(&str, &str)]) -> Outcome {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_entrypoint"));
    // A task's configuration is not read, so an invalid one does no harm.
    command
        .args(args.split(' '))
        .env_clear()
        .env("ENTRYPOINT_HEARTBEAT", "soon");
    let output = command
        .envs(env.iter().copied())
        .output()
        .await
        .expect("the program starts");
    Outcome {
        code: output.status.code().expect("the program exits"),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        requests: Vec::new(),
    }
}

/// Runs the command against a server that sends these responses in order, and checks that it used them all.
pub(super) async fn run(args: &str, responses: impl IntoIterator<Item = Response>) -> Outcome {
    let responses = responses.into_iter().collect();
    let script = Arc::new(Mutex::new(Script {
        responses,
        ..Script::default()
    }));
    let listener = TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port is free");
    let at = listener.local_addr().expect("it has an address");
    let router = axum::Router::new()
        .fallback(respond)
        .with_state(script.clone());
    tokio::spawn(async { axum::serve(listener, router).await });
    let env = [("QDRANT_API_KEY", "sesame\n"), ("USER", "a&b")];
    let outcome = entrypoint(&format!("--url http://{at} {args}"), &env).await;
    let script = std::mem::take(&mut *script.lock().expect("no handler panics"));
    assert_eq!(
        script.responses.len(),
        0,
        "{args}: {}{}",
        outcome.stdout,
        outcome.stderr
    );
    Outcome {
        requests: script.requests,
        ..outcome
    }
}

pub(super) fn ok(body: Value) -> Response {
    axum::Json(body).into_response()
}

pub(super) fn released(route: &str) -> Value {
    let all: Value =
        serde_json::from_str(include_str!("golden/responses.json")).expect("it is JSON");
    all.get(route).expect("the route is recorded").clone()
}

#[tokio::test]
async fn a_command_or_url_that_cannot_work_is_refused_in_one_line() {
    for args in [
        "--url http://127.0.0.1:1",
        "--url=http://127.0.0.1:1 run",
        "health --url http://127.0.0.1:1",
        "--url http://127.0.0.1:1 check-config",
        "--url http://127.0.0.1:1 backup verify /tmp",
        "--url localhost:1 status",
        "--url http://127.0.0.1:1/dashboard status",
        "--url http://ann:sesame@127.0.0.1:1 status",
    ] {
        let Outcome { code, stderr, .. } = entrypoint(args, &[]).await;
        assert_eq!((code, stderr.lines().count()), (64, 1), "{args}: {stderr}");
        assert!(
            stderr.contains("--url") && !stderr.contains("sesame"),
            "{stderr}"
        );
    }
}

#[tokio::test]
async fn a_request_is_repeated_only_if_it_had_no_effect() {
    let pin = format!("backup pin {BACKUP} --reason upgrade");
    let not_joined = (
        StatusCode::SERVICE_UNAVAILABLE,
        [("retry-after", "1")],
        "later",
    );
    let pinned = run(
        &pin,
        [not_joined.into_response(), ok(json!({"done": "pinned"}))],
    )
    .await;
    assert_eq!((pinned.code, &*pinned.stdout), (0, "pinned\n"));

    let unclear = (StatusCode::GATEWAY_TIMEOUT, "<html>\n</html>");
    let failed = run(&format!("backup unpin {BACKUP}"), [unclear.into_response()]).await;
    assert!(
        failed.code == 1
            && failed
                .stderr
                .contains("returned HTTP 504; the request may still take effect"),
        "{}",
        failed.stderr
    );
    assert_eq!(
        failed.requests,
        [format!("DELETE /v1/catalog/{BACKUP}/pin?owner=a%26b")]
    );

    let redirect = (StatusCode::TEMPORARY_REDIRECT, [("location", "/elsewhere")]);
    let redirected = run("backup list", [redirect.into_response()]).await;
    assert_eq!((redirected.code, redirected.requests.len()), (69, 1));
}

#[tokio::test]
async fn a_rate_limit_is_awaited_for_at_most_a_minute() {
    let limited = |seconds| {
        (
            StatusCode::TOO_MANY_REQUESTS,
            [("retry-after", seconds)],
            "too many",
        )
            .into_response()
    };
    let began = std::time::Instant::now();
    let (resumed, refused) = tokio::join!(
        run("resume", [limited("1"), "resumed".into_response()]),
        run("resume", [limited("1"), limited("60")])
    );
    assert!(began.elapsed().as_secs() >= 1);
    assert_eq!((resumed.code, &*resumed.stdout), (0, "resumed\n"));
    assert_eq!(
        (refused.code, &*refused.stderr),
        (1, "entrypoint: too many\n")
    );
}

#[tokio::test]
async fn a_verification_succeeds_only_if_its_stream_says_so() {
    let verified = json!({"verified": {"set": BACKUP, "skipped": null, "incomplete": [],
        "files": {"good": 1, "bytes": 9, "wrong": [], "unread": []}}});
    let end = |result: &str| format!("{}\n", json!({"end": {"result": result, "line": "why"}}));
    for (rest, code) in [
        (end("intact"), 0),
        (end("corrupt"), 1),
        (end("unreadable"), 69),
        (end("nothing_checked"), 69),
        (String::new(), 69),
        (r#"{"end":{"result":"intact""#.to_owned(), 69),
    ] {
        let outcome = run(
            "backup verify",
            [format!("{verified}\n{rest}").into_response()],
        )
        .await;
        assert_eq!(outcome.code, code, "{rest}: {}", outcome.stderr);
        assert_eq!(
            outcome.stdout,
            format!("{BACKUP}  1 files verified, 9 bytes\n")
        );
    }
}

#[tokio::test]
async fn waiting_for_a_restore_ignores_a_task_that_lags() {
    let (started, finished) = (released("POST /v1/restores"), released("GET /v1/restores"));
    let mut earlier = finished.clone();
    earlier["job"]["token"] = json!("earlier");
    earlier["job"]["state"] = json!({"failed": "an earlier restore failed"});
    let outcome = run("restore --wait", [started, earlier, finished].map(ok)).await;
    assert_eq!(outcome.code, 0, "{}", outcome.stderr);
    assert!(
        outcome
            .stdout
            .ends_with("1 of 1 collections are restored\n")
    );
}

#[tokio::test]
async fn an_earlier_recovery_is_no_success_and_a_401_ends_the_wait() {
    let decided = json!({"wish": {"format": 1, "generation": {"number": 3, "token": "new"}, "by": "ann",
        "at": "2026-12-27T05:19:57Z", "what": "accept_loss"}, "does": [], "costs": []});
    let earlier = json!({"job": null, "from_leader": true,
        "everything": {"format": 1, "generation": {"number": 2, "token": "old"}, "finished": true}});
    let outcome = run("restore --accept-loss --wait", [decided, earlier].map(ok)).await;
    assert_eq!(outcome.code, 1);
    assert!(
        outcome.stderr.contains("the restore continues"),
        "{}",
        outcome.stderr
    );
}

#[tokio::test]
async fn waiting_for_a_backup_needs_a_second_answer_before_it_fails() {
    let dropped = json!({"state": "failed", "set": null, "line": "dropped"});
    let finished = json!({"state": "finished", "set": BACKUP, "line": "made"});
    let script = |last| {
        [
            ok(released("POST /v1/backups")),
            ok(dropped.clone()),
            ok(last),
        ]
    };
    let (made, failed) = tokio::join!(
        run("backup create --wait", script(finished)),
        run("backup create --wait", script(dropped.clone()))
    );
    assert!(
        made.code == 0 && made.stdout.ends_with("made\n"),
        "{}",
        made.stderr
    );
    assert!(
        failed.code == 1 && failed.stderr.ends_with("backup: dropped\n"),
        "{}",
        failed.stderr
    );
}

#[tokio::test]
async fn events_include_changes_and_no_text_controls_the_terminal() {
    let hostile = "ann\u{1b}[2J\u{9b}0m\nforged";
    let changes = json!([{"at": "2026-12-27T05:20:00.25Z", "owner": hostile, "credential": "API key",
        "from": "203.0.113.7", "what": "paused"}]);
    let events = || [released("GET /v1/events"), changes.clone()].map(ok);
    let table = run("events", events()).await.stdout;
    assert!(
        table.contains("(API key, from 203.0.113.7) paused"),
        "{table}"
    );
    let json = run("events --json", events()).await.stdout;
    let lines: Value = serde_json::from_str(&json).unwrap();
    assert!(
        lines[1]["text"].as_str().unwrap().starts_with(hostile),
        "{lines}"
    );
    let error = run("resume", [(StatusCode::CONFLICT, hostile).into_response()])
        .await
        .stderr;
    assert_eq!(error.lines().count(), 1, "{error}");
    for text in [table, json, error] {
        assert!(!text.contains(['\u{1b}', '\u{9b}']), "{text:?}");
    }
}

/// Serves `resumed` over TLS. The certificate is self-signed and marked as a CA, as `openssl req -x509` makes it.
async fn tls_server(name: &str, last_year: i32) -> (u16, String) {
    let key = rcgen::KeyPair::generate().expect("a key");
    let mut params = rcgen::CertificateParams::new([name.to_owned()]).expect("a valid name");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
    let certificate = params.self_signed(&key).expect("a certificate");
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(key.serialize_der());
    #[expect(deprecated, reason = "Qdrant uses ring too")]
    let provider = rustls::crypto::ring::default_provider();
    let config = rustls::ServerConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .expect("a protocol version")
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key.into());
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.expect("a matching key")));
    let listener = TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port is free");
    let port = listener.local_addr().expect("it has an address").port();
    tokio::spawn(async move {
        let mut stream = acceptor.accept(listener.accept().await?.0).await?;
        let _length = stream.read(&mut [0; 4096]).await?;
        stream
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 7\r\n\r\nresumed")
            .await?;
        stream.shutdown().await
    });
    (port, certificate.pem())
}

#[tokio::test]
async fn a_certificate_must_be_listed_current_and_for_this_host() {
    let (_, other) = tls_server("127.0.0.1", 4000).await;
    for (name, last_year, listed, code) in [
        ("127.0.0.1", 4000, "own", 0),
        ("127.0.0.1", 4000, "none", 1),
        ("127.0.0.1", 4000, "other", 1),
        ("127.0.0.1", 2000, "own", 1),
        ("example.com", 4000, "own", 1),
    ] {
        let (port, own) = tls_server(name, last_year).await;
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, if listed == "own" { &own } else { &other }).unwrap();
        let path = if listed == "none" {
            ""
        } else {
            file.path().to_str().unwrap()
        };
        let args = format!("--url https://127.0.0.1:{port} resume");
        let outcome = entrypoint(&args, &[("SSL_CERT_FILE", path)]).await;
        assert_eq!(
            outcome.code, code,
            "{name} {last_year} {listed}: {}",
            outcome.stderr
        );
        assert_eq!(
            outcome.stderr.contains("certificate"),
            code == 1,
            "{}",
            outcome.stderr
        );
    }
}
