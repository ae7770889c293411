//! Tests certificate validation and real TLS connections between tasks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::routing::get;
use qdrant_api::{BaseUrl, Client, Readiness};
use tokio::net::TcpListener;

use super::*;
use crate::store::{DirectoryStore, StoreHandle};

const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
const LONG: Duration = Duration::from_secs(10);

/// Tasks that share a store, each with its own disk.
struct Service(tempfile::TempDir);

impl Service {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn records(&self) -> StoreRecords {
        let store = Arc::new(DirectoryStore::new(self.0.path().join("store")));
        StoreRecords::new(StoreHandle::new(store, LONG), "us".into())
    }

    fn config(&self, task: &str, more: &[(&str, &str)]) -> Config {
        let storage = self.0.path().join(task).display().to_string();
        let mut env = BTreeMap::from([
            ("QDRANT__SERVICE__ENABLE_TLS", "true"),
            ("QDRANT__CLUSTER__P2P__ENABLE_TLS", "true"),
            ("QDRANT__STORAGE__STORAGE_PATH", &storage),
        ]);
        env.extend(more.iter().copied());
        Config::from_env(&env).unwrap()
    }

    async fn try_task(
        &self,
        task: &str,
        address: IpAddr,
        more: &[(&str, &str)],
    ) -> Result<Option<Tls>, TlsError> {
        Tls::prepare(&self.config(task, more), address, &mut self.records()).await
    }

    async fn task(&self, task: &str, address: &str) -> Tls {
        let tls = self.try_task(task, address.parse().unwrap(), &[]).await;
        tls.unwrap().unwrap()
    }
}

/// Serves `/readyz` on loopback with this task's certificate.
async fn serve(tls: &Tls) -> SocketAddr {
    let listener = TcpListener::bind((HERE, 0)).await.unwrap();
    let at = listener.local_addr().unwrap();
    let port =
        TlsDetectingListener::new(listener, tls.control_port_server_config().unwrap()).unwrap();
    let router = Router::new().route("/readyz", get(|| async { "yes" }));
    tokio::spawn(async move { axum::serve(port, router).await });
    at
}

/// Requests `/readyz` and returns "ready" or the error text.
async fn ask(scheme: &str, at: SocketAddr, tls: Option<&wire::Tls>) -> String {
    let base: BaseUrl = format!("{scheme}://{at}").parse().unwrap();
    let client = Client::with_tls(base, None, LONG, tls).unwrap();
    match client.readyz().await {
        Ok(Readiness::Ready) => "ready".to_owned(),
        Ok(Readiness::NotReady(why)) => why,
        Err(error) => error_chain(&error),
    }
}

#[tokio::test]
async fn only_tasks_that_share_a_store_trust_each_other() {
    let service = Service::new();
    let one = service.task("one", "127.0.0.1").await;
    let two = service.task("two", "10.0.0.2").await;
    let at = serve(&one).await;
    assert_eq!(
        ask("https", at, Some(two.qdrant_client_config())).await,
        "ready"
    );
    // Plain HTTP also works, because load balancer health checks need it.
    assert_eq!(ask("http", at, None).await, "ready");
    let stranger = Service::new().task("x", "127.0.0.1").await;
    for tls in [None, Some(stranger.qdrant_client_config())] {
        let why = ask("https", at, tls).await;
        assert!(why.contains("certificate"), "{why}");
    }
    let secret = service.0.path().join("store/authority.secret");
    let mode = std::os::unix::fs::MetadataExt::mode(&std::fs::metadata(secret).unwrap());
    assert_eq!(mode & 0o777, 0o600);
}

/// Snapshot transfers use HTTPS if the REST port does, and since v1.20.3 Qdrant needs the CA for them.
#[tokio::test]
async fn qdrant_gets_the_ca_if_only_its_rest_port_uses_tls() {
    let service = Service::new();
    let plain_peers = [("QDRANT__CLUSTER__P2P__ENABLE_TLS", "false")];
    let tls = service.try_task("one", HERE, &plain_peers).await;
    let env: BTreeMap<_, _> = tls.unwrap().unwrap().qdrant_env().collect();
    let ca = &env[std::ffi::OsStr::new("QDRANT__TLS__CA_CERT")];
    let pem = std::fs::read_to_string(ca).unwrap();
    assert!(pem.contains("BEGIN CERTIFICATE"), "{pem}");
}

#[tokio::test]
async fn a_certificate_is_kept_until_the_address_changes() {
    let service = Service::new();
    let read = |tls: &Tls| std::fs::read_to_string(&tls.files.cert).unwrap();
    let first = service.task("one", "10.0.0.1").await;
    let (cert, roots) = (read(&first), first.files.clone());
    assert!(roots.accepted_at("10.0.0.1".parse().unwrap()).is_ok());
    let elsewhere = roots.accepted_at("10.0.0.2".parse().unwrap());
    assert!(matches!(
        elsewhere,
        Err(TlsError::UnacceptableOwnCertificate { .. })
    ));
    let again = service.task("one", "10.0.0.1").await;
    assert_eq!(read(&again), cert);
    // The certificate is also kept while the store is unavailable.
    std::fs::remove_dir_all(service.0.path().join("store")).unwrap();
    std::fs::write(service.0.path().join("store"), "no directory").unwrap();
    let again = service.task("one", "10.0.0.1").await;
    assert_eq!(read(&again), cert);
    std::fs::remove_file(service.0.path().join("store")).unwrap();
    let moved = service.task("one", "10.0.0.9").await;
    assert_ne!(read(&moved), cert);
    // The task wrote its CA back to the emptied store, so a new task uses the same CA.
    let ca = std::fs::read_to_string(&moved.files.ca).unwrap();
    let other = service.task("two", "10.0.0.2").await;
    assert_eq!(std::fs::read_to_string(&other.files.ca).unwrap(), ca);
}

#[tokio::test]
async fn certificates_that_peers_would_reject_fail_at_startup() {
    let service = Service::new();
    let made = service.task("one", "10.0.0.1").await.files;
    let path = |path: &Path| path.display().to_string();
    let files = [path(&made.cert), path(&made.key), path(&made.ca)];
    let given = |ca: &str| {
        [
            ("QDRANT__TLS__CERT", files[0].clone()),
            ("QDRANT__TLS__KEY", files[1].clone()),
            ("QDRANT__TLS__CA_CERT", ca.to_owned()),
        ]
    };
    let foreign = Service::new();
    let foreign = foreign.task("x", "10.0.0.1").await.files;
    for (address, ca, expected) in [
        ("10.0.0.1", &files[2], ""),
        (
            "10.0.0.2",
            &files[2],
            "must be valid for the address 10.0.0.2",
        ),
        (
            "10.0.0.1",
            &path(&foreign.ca),
            "be signed by QDRANT__TLS__CA_CERT",
        ),
        ("10.0.0.1", &files[1], "no items found"),
        (
            "fd00::1",
            &files[2],
            "cannot verify a peer certificate for an IPv6 address",
        ),
    ] {
        let given = given(ca);
        let given: Vec<_> = given
            .iter()
            .map(|(name, path)| (*name, path.as_str()))
            .collect();
        match service
            .try_task("two", address.parse().unwrap(), &given)
            .await
        {
            Ok(tls) => assert_eq!((expected, tls.unwrap().files), ("", made.clone())),
            Err(why) => {
                let why = error_chain(&why);
                assert!(!expected.is_empty() && why.contains(expected), "{why}");
                assert_eq!(why.lines().count(), 1, "{why}");
            }
        }
    }
}

#[tokio::test]
async fn plain_http_fallback_is_allowed_only_with_mixed_tls() {
    let service = Service::new();
    let only_clients = [("QDRANT__CLUSTER__P2P__ENABLE_TLS", "false")];
    let strict = service.try_task("one", HERE, &only_clients).await;
    let strict = strict.unwrap().unwrap();
    let lenient = service
        .try_task("two", HERE, &[("ENTRYPOINT_MIXED_TLS", "true")])
        .await;
    let lenient = lenient.unwrap().unwrap();
    let listener = TcpListener::bind((HERE, 0)).await.unwrap();
    let at = listener.local_addr().unwrap();
    let router = Router::new().route("/readyz", get(|| async { "yes" }));
    tokio::spawn(async move { axum::serve(listener, router).await });
    assert_eq!(
        ask("https", at, Some(lenient.qdrant_client_config())).await,
        "ready"
    );
    let why = ask("https", at, Some(strict.qdrant_client_config())).await;
    assert!(why.contains("the server does not speak TLS"), "{why}");
}
