//! Tests every probe outcome against real sockets on loopback.

use std::assert_matches;
use std::net::Ipv4Addr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};

use super::*;
use planner::records::NodeState;

const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// The timeout for tests that expect a response. It is long enough never to elapse, even on a busy machine.
const LONG_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for tests that expect a probe to time out.
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);
const HELLO: &str = r#"{"format":1,"service":"vectors","store_id":null,"task":"t","aside":false,"peers":[],
    "uri":"http://127.0.0.1:6335/","state":"empty","generation":null}"#;

/// Starts a server that responds to each request with `answer` and closes the connection. Returns its port and the
/// requests that it receives.
async fn canned(answer: Vec<u8>) -> (u16, tokio::sync::mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let (requests, received) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let (answer, requests) = (answer.clone(), requests.clone());
            tokio::spawn(async move {
                let mut buffer = vec![0; 4096];
                let length = stream.read(&mut buffer).await.unwrap_or(0);
                let _ = requests.send(String::from_utf8_lossy(&buffer[..length]).into_owned());
                let _ = stream.write_all(&answer).await;
                let _ = stream.shutdown().await;
            });
        }
    });
    (port, received)
}

fn http(status: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\n\r\n{body}").into_bytes()
}

/// A port without a listener. It stays bound until the test ends, so that no other test gets it.
async fn closed() -> u16 {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::new(HOST, 0)).unwrap();
    let port = socket.local_addr().unwrap().port();
    tokio::spawn(async move {
        std::future::pending::<()>().await;
        drop(socket);
    });
    port
}

/// A listener that never accepts, so connections stay in its backlog forever.
async fn unresponsive() -> (TcpListener, u16) {
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

fn prober(control: u16, http: u16, p2p: u16, key: Option<&str>) -> Prober {
    Prober::new(Ports { control, http, p2p }, key, LONG_TIMEOUT, None).unwrap()
}

fn quick_prober(control: u16, http: u16, p2p: u16) -> Prober {
    Prober::new(Ports { control, http, p2p }, None, SHORT_TIMEOUT, None).unwrap()
}

async fn control(answer: Vec<u8>) -> Probe {
    let (port, _requests) = canned(answer).await;
    let dead = closed().await;
    prober(port, dead, dead, None)
        .probe(HOST, AddressTrust::Confirmed)
        .await
}

fn malformed(probe: Probe) -> String {
    assert!(probe.is_alive() && !probe.is_unreachable());
    match probe {
        Probe::Malformed(what) => what,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_node_report_is_requested_with_the_key_and_parsed() {
    let (port, mut requests) = canned(http("200 OK", HELLO)).await;
    let dead = closed().await;
    let probe = prober(port, dead, dead, Some("secret"))
        .probe(HOST, AddressTrust::Confirmed)
        .await;
    match &probe {
        Probe::Report(report) => assert_eq!(report.state, NodeState::Empty),
        other => panic!("{other:?}"),
    }
    assert!(probe.is_alive());
    let request = requests.recv().await.unwrap();
    assert!(
        request.starts_with("GET /v1/hello HTTP/1.1\r\n"),
        "{request}"
    );
    assert!(request.contains("api-key: secret\r\n"), "{request}");
}

#[tokio::test]
async fn an_auth_failure_counts_as_alive() {
    for (line, status) in [("401 Unauthorized", 401), ("403 Forbidden", 403)] {
        let probe = control(http(line, "no")).await;
        assert_eq!(probe, Probe::Unauthorized { status });
        assert!(probe.is_alive() && !probe.is_unreachable());
    }
}

#[tokio::test]
async fn an_unreadable_response_counts_as_alive() {
    let what = malformed(control(http("200 OK", "<html>")).await);
    assert!(what.contains("not JSON"), "{what}");
    let what = malformed(control(http("503 Busy", "")).await);
    assert!(what.contains("503"), "{what}");
    let what = malformed(control(http("302 Found\r\nlocation: http://127.0.0.1:1/", "")).await);
    assert!(what.contains("302"), "a redirect was followed: {what}");
    malformed(control(b"SSH-2.0-OpenSSH_9.6\r\n".to_vec()).await);
    malformed(control(Vec::new()).await);
    malformed(control(b"HTTP/1.1 200 OK\r\ncontent-length: 500\r\n\r\n{\"format\"".to_vec()).await);
    let what = malformed(control(http("200 OK", &" ".repeat(MAX_REPORT_BYTES + 1))).await);
    assert!(what.contains("longer than"), "{what}");
    let foreign = format!(r#"{{"format":1,"service":["{}"]}}"#, "\u{7}x".repeat(500));
    let what = malformed(control(http("200 OK", &foreign)).await);
    assert!(what.len() < 300 && !what.contains('\u{7}'), "{what}");
}

/// Probes an address that is known only from a record in the store, and checks that the API key is not sent.
async fn record_only(answer: Vec<u8>, qdrant_port: u16) -> Probe {
    let (port, mut requests) = canned(answer).await;
    let prober = prober(port, qdrant_port, closed().await, Some("secret"));
    let probe = prober.probe(HOST, AddressTrust::StoreRecordOnly).await;
    let request = requests.recv().await.unwrap();
    assert!(request.starts_with("GET /v1/hello "), "{request}");
    assert!(!request.contains("secret"), "{request}");
    probe
}

#[tokio::test]
async fn a_foreign_status_means_no_task_only_at_an_unconfirmed_address() {
    for status in ["404 Not Found", "405 Method Not Allowed", "302 Found"] {
        let probe = record_only(http(status, ""), closed().await).await;
        assert_eq!(probe, Probe::UnrelatedServer, "{status}");
        assert!(probe.is_unreachable() && !probe.is_alive());
        malformed(control(http(status, "")).await);
    }
}

#[tokio::test]
async fn a_possible_task_at_an_unconfirmed_address_is_alive() {
    let dead = closed().await;
    for status in ["401 Unauthorized", "403 Forbidden"] {
        let what = malformed(record_only(http(status, ""), dead).await);
        assert!(what.contains("the key was not sent"), "{what}");
    }
    for status in ["200 OK", "400 Bad Request", "429 Busy", "503 Busy"] {
        malformed(record_only(http(status, "<html>"), dead).await);
    }
    malformed(record_only(b"SSH-2.0-OpenSSH_9.6\r\n".to_vec(), dead).await);
    let probe = record_only(http("200 OK", HELLO), dead).await;
    assert_matches!(probe, Probe::Report(_));
    let (_listener, open) = unresponsive().await;
    let probe = record_only(http("404 Not Found", ""), open).await;
    assert_eq!(probe, Probe::OnlyQdrantPortOpen { port: open });
}

#[tokio::test]
async fn a_stopped_process_counts_as_alive() {
    let (_listener, port) = unresponsive().await;
    let dead = closed().await;
    let (_qdrant, stopped) = unresponsive().await;
    for qdrant in [dead, stopped] {
        let probe = quick_prober(port, qdrant, dead)
            .probe(HOST, AddressTrust::Confirmed)
            .await;
        assert!(
            matches!(probe, Probe::Frozen(_)) && probe.is_alive(),
            "{probe:?}"
        );
    }
}

#[tokio::test]
async fn a_stopped_entrypoint_beside_a_running_qdrant_is_not_frozen() {
    let (_listener, port) = unresponsive().await;
    let (qdrant, _requests) = canned(http("200 OK", "")).await;
    let prober = quick_prober(port, qdrant, closed().await);
    let what = malformed(prober.probe(HOST, AddressTrust::Confirmed).await);
    assert!(what.contains("accepts connections"), "{what}");
}

#[tokio::test]
async fn an_open_qdrant_port_counts_as_alive() {
    let (_listener, open) = unresponsive().await;
    let dead = closed().await;
    for ports in [(dead, open, dead), (dead, dead, open)] {
        let probe = prober(ports.0, ports.1, ports.2, None)
            .probe(HOST, AddressTrust::Confirmed)
            .await;
        assert_eq!(probe, Probe::OnlyQdrantPortOpen { port: open });
        assert!(probe.is_alive());
    }
}

#[tokio::test]
async fn closed_ports_mean_no_task() {
    let dead = closed().await;
    let probe = prober(dead, dead, dead, None)
        .probe(HOST, AddressTrust::Confirmed)
        .await;
    let why = ConnectFailure::Refused;
    assert_eq!(probe, Probe::NoResponse { why });
    assert!(probe.is_unreachable() && !probe.is_alive());
}

/// Simulates a vanished host by filling a listener's backlog until the kernel drops further connection attempts.
#[tokio::test]
async fn dropped_packets_are_a_timeout_and_outweigh_refusals() {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::new(HOST, 0)).unwrap();
    let listener = socket.listen(1).unwrap();
    let full = listener.local_addr().unwrap();
    let mut queue = Vec::new();
    while let Ok(stream) = timeout(SHORT_TIMEOUT, TcpStream::connect(full)).await {
        queue.push(stream.unwrap());
        assert!(queue.len() < 100, "the listen backlog never fills up");
    }
    let dead = closed().await;
    let why = ConnectFailure::Timeout;
    let probe = quick_prober(full.port(), dead, dead)
        .probe(HOST, AddressTrust::Confirmed)
        .await;
    assert_eq!(probe, Probe::NoResponse { why });
    let probe = quick_prober(dead, full.port(), dead)
        .probe(HOST, AddressTrust::Confirmed)
        .await;
    assert_eq!(probe, Probe::NoResponse { why });
    // The backlog of a frozen task's control port fills before that of its Qdrant.
    let (_qdrant, stopped) = unresponsive().await;
    let probe = quick_prober(full.port(), stopped, dead)
        .probe(HOST, AddressTrust::Confirmed)
        .await;
    assert_matches!(probe, Probe::Frozen(_));
}

/// Linux rejects TCP to the broadcast address locally with ENETUNREACH, so no packet is sent.
#[tokio::test]
async fn no_route_to_the_host_is_unreachable() {
    let probe = prober(6336, 6333, 6335, None)
        .probe(Ipv4Addr::BROADCAST.into(), AddressTrust::Confirmed)
        .await;
    let why = ConnectFailure::Unreachable;
    assert_eq!(probe, Probe::NoResponse { why });
}

#[test]
fn a_local_failure_is_neither_alive_nor_absent() {
    let prober = prober(1, 2, 3, None);
    let port_answers = || {
        [
            PortAnswer::Unreachable(ConnectFailure::Refused),
            PortAnswer::Failed("no file descriptors left".into()),
            PortAnswer::Unreachable(ConnectFailure::Refused),
        ]
    };
    let probe = prober.without_report("refused", port_answers());
    assert_matches!(probe, Probe::FailedLocally(_));
    assert!(!probe.is_alive() && !probe.is_unreachable());
    let mut port_answers = port_answers();
    port_answers[2] = PortAnswer::Open(3);
    assert_eq!(
        prober.without_report("refused", port_answers),
        Probe::OnlyQdrantPortOpen { port: 3 }
    );
}

#[test]
fn an_invalid_key_is_rejected_without_revealing_it() {
    let ports = Ports {
        control: 1,
        http: 2,
        p2p: 3,
    };
    let error = Prober::new(ports, Some("geheim\n"), LONG_TIMEOUT, None)
        .unwrap_err()
        .to_string();
    assert!(!error.contains("geheim"), "{error}");
    let prober = Prober::new(ports, Some("geheim"), LONG_TIMEOUT, None).unwrap();
    assert!(!format!("{prober:?}").contains("geheim"));
}

#[tokio::test]
async fn many_addresses_are_probed_concurrently() {
    let dead = closed().await;
    let (_listener, open) = unresponsive().await;
    let prober = prober(dead, dead, open, None);
    let addresses: Vec<IpAddr> = (1..=64)
        .map(|n| IpAddr::V4(Ipv4Addr::new(127, 0, 0, n)))
        .collect();
    let confirmed = addresses
        .iter()
        .map(|address| (*address, AddressTrust::Confirmed));
    let found = prober.probe_all(confirmed, None).await;
    assert_eq!(found.len(), addresses.len());
    for (address, probe) in found {
        assert_eq!(probe.is_alive(), address == HOST, "{address}: {probe:?}");
    }
}

#[tokio::test]
async fn ipv6_addresses_are_probed() {
    let Ok(listener) = TcpListener::bind("[::1]:0").await else {
        return eprintln!("skipped: this machine has no IPv6 loopback");
    };
    let open = listener.local_addr().unwrap().port();
    let dead = closed().await;
    let probe = prober(dead, open, dead, None)
        .probe("::1".parse().unwrap(), AddressTrust::Confirmed)
        .await;
    assert_eq!(probe, Probe::OnlyQdrantPortOpen { port: open });
}
