//! Tests serving backup files through the control port: a file arrives complete or the connection aborts, only valid
//! backups are served, and a disconnected client leaks no resources.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::Request;
use bytes::Bytes;
use planner::names::ShardId;
use planner::records::backup::ids::CollectionDirectoryIndex;
use qdrant_api::wire::{Answer, Connections, Wire};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::api::control_port;
use crate::api::control_port::tests::{config, shared_status, watching};
use crate::backup::BackupStore;
use crate::backup::inventory::Inventory;
use crate::backup::request::BackupRequests;
use crate::backup::tests::sample::{self, PEER, SET, backup};
use crate::backup::tests::{Bench, LONG, SHORT, bench};
use crate::config::Secret;
use crate::platform::discovery::waiting_tasks::WaitingTasks;
use crate::restore::loader::ReplicaLoader;
use crate::restore::request::RestoreRequests;
use crate::restore::serve_file::{self, FileServer};
use crate::restore::sources::RestoreSources;
use crate::runtime::status::SharedState;
use crate::store::testing::{Fault, Gate};
use crate::store::{DirectoryStore, Op};

const FILE: &str = "c000/s0-1.shard";
/// Larger than a connection's buffers.
const LARGE: usize = 32 << 20;

struct Port {
    at: SocketAddr,
    _board: watch::Sender<SharedState>,
}

impl Port {
    async fn open(file_server: FileServer, keys: &[&str]) -> Self {
        let (sender, reader) = watch::channel(shared_status());
        let listener = control_port::bind("127.0.0.1:0".parse().unwrap())
            .await
            .unwrap();
        let at = listener.local_addr().unwrap();
        let keys = keys.iter().map(|key| Secret::new(*key)).collect();
        // Nothing listens at this address.
        let nowhere = "127.0.0.1:1".parse::<SocketAddr>().unwrap();
        let nowhere = qdrant_api::BaseUrl::try_from(nowhere).unwrap();
        let qdrant = qdrant_api::Client::new(nowhere, None, SHORT).unwrap();
        let waiting_tasks = WaitingTasks::default();
        let asking = BackupRequests::new(&config(&[]), qdrant.clone());
        // These tests request no restore, so the restore handler gets a store that does not exist.
        let nothing = Arc::new(DirectoryStore::new("/nonexistent"));
        let backup_store = BackupStore::new(nothing, SHORT, crate::backup::OPEN);
        let inventory = Inventory::new(&config(&[]), backup_store.clone());
        let restore_sources = RestoreSources::new(&config(&[]), backup_store.clone());
        let restoring = RestoreRequests::new(&config(&[]), qdrant.clone(), restore_sources.clone());
        let backups = control_port::SubsystemHandles {
            file_server,
            replica_loader: ReplicaLoader::new(
                qdrant.clone(),
                0,
                None,
                Default::default(),
                backup_store,
            ),
            backup_requests: asking,
            inventory,
            restore_requests: restoring,
            restore_sources,
            monitoring: watching(&qdrant),
        };
        tokio::spawn(control_port::serve(
            listener,
            reader,
            keys,
            LONG,
            qdrant,
            waiting_tasks,
            backups,
        ));
        Self { at, _board: sender }
    }

    async fn of(backup_store: &BackupStore) -> Self {
        Self::open(FileServer::new(backup_store.clone()), &[]).await
    }

    /// Sends the target verbatim, which a client that normalizes URLs would not.
    async fn ask(&self, target: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.at).await.unwrap();
        let request = format!("GET {target} HTTP/1.1\r\nhost: it\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    }

    /// The status, headers and body of an error response.
    async fn answer(&self, target: &str) -> (u16, String, String) {
        let complete = rest(self.ask(target).await).await;
        let head = complete
            .windows(4)
            .position(|four| four == b"\r\n\r\n")
            .unwrap();
        let (head, text) = complete.split_at(head);
        let head = String::from_utf8(head.to_vec()).unwrap();
        let code = head.split(' ').nth(1).unwrap().parse().unwrap();
        assert_ne!(code, 200, "{target} is given");
        (code, head, String::from_utf8(text[4..].to_vec()).unwrap())
    }

    /// Requests a file as Qdrant does.
    async fn get(&self, path: &str, key: Option<&str>) -> Answer {
        let mut request = Request::get(format!("http://{}{path}", self.at));
        if let Some(key) = key {
            request = request.header("api-key", key);
        }
        let wire = Wire::new(Connections::single(), None).unwrap();
        let request = request.body(Bytes::new()).unwrap();
        wire.send(request, LONG).await.unwrap().without_end()
    }
}

/// Reads until the connection is closed or reset.
async fn rest(mut stream: TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    let end = stream.read_to_end(&mut bytes);
    let _ = timeout(LONG, end).await.expect("the connection ends");
    bytes
}

/// The announced length, the received bytes, and whether the body ended cleanly.
async fn taken(mut answer: Answer) -> (u64, Vec<u8>, bool) {
    assert_eq!(answer.code(), 200);
    let promised = answer.header("content-length").unwrap();
    let promised = str::from_utf8(promised).unwrap().parse().unwrap();
    let mut bytes = Vec::new();
    loop {
        match timeout(LONG, answer.piece()).await.expect("it ends") {
            Ok(Some(chunk)) => bytes.extend_from_slice(&chunk),
            Ok(None) => return (promised, bytes, true),
            Err(_) => return (promised, bytes, false),
        }
    }
}

fn target() -> String {
    format!("/v1/sets/{SET}/{FILE}")
}

/// Test data in which no two chunks are equal.
fn bytes(length: usize) -> Vec<u8> {
    let mixed = |n: usize| (n as u32).wrapping_mul(2_654_435_761) >> 24;
    (0..length).map(|n| mixed(n) as u8).collect()
}

/// Writes a backup of one file directly to disk, bypassing the store.
fn lay(bench: &Bench, bytes: &[u8]) {
    bench.lay(FILE, bytes);
    let mut manifest = sample::manifest();
    manifest.collections[0].files[0].bytes = bytes.len() as u64;
    bench.lay("manifest.json", &serde_json::to_vec(&manifest).unwrap());
}

/// How many files of backups are open in this process.
fn open(bench: &Bench) -> usize {
    let open = fs::read_dir("/proc/self/fd").unwrap();
    let open = open.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    let is_in_store = |to: &std::path::PathBuf| {
        to.starts_with(bench.dir.path()) && to.extension().is_some_and(|end| end == "shard")
    };
    open.filter(is_in_store).count()
}

async fn until_open(bench: &Bench, desired: usize) {
    let end = Instant::now() + LONG;
    while open(bench) != desired {
        assert!(Instant::now() < end, "open: {}", open(bench));
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_file_is_served_completely_and_then_closed() {
    let path = serve_file::url_path(backup(SET), CollectionDirectoryIndex(0), ShardId(0), PEER);
    assert_eq!(path, target());
    for length in [1, 256 * 1024, (5 << 20) + 77] {
        let bench = bench(LONG);
        let bytes = bytes(length);
        lay(&bench, &bytes);
        let port = Port::of(&bench.backup_store).await;
        let (promised, came, clean) = taken(port.get(&path, None).await).await;
        assert_eq!((promised, clean), (length as u64, true));
        assert!(came == bytes, "other bytes");
        until_open(&bench, 0).await;
        assert_eq!(bench.backup_store.hung_calls(), []);
    }
}

#[tokio::test]
async fn only_the_exact_path_of_a_shard_is_accepted() {
    let bench = bench(LONG);
    lay(&bench, &bytes(1000));
    bench.lay("plan.json", b"{}");
    bench.lay("parts/c000-s0-1.json", b"{}");
    fs::write(bench.dir.path().join("secret"), "a secret").unwrap();
    let port = Port::of(&bench.backup_store).await;
    for path in [
        format!("{SET}/manifest.json"),
        format!("{SET}/plan.json"),
        format!("{SET}/pin.json"),
        format!("{SET}/tombstone.json"),
        format!("{SET}/parts/c000-s0-1.json"),
        format!("{SET}/proofs/l0-20260301T000007Z.json"),
        format!("{SET}/c000/../manifest.json"),
        format!("{SET}/c000/../{FILE}"),
        format!("{SET}/../{SET}/{FILE}"),
        format!("../sets/{SET}/{FILE}"),
        "../secret".to_owned(),
        "../../secret".to_owned(),
        format!("%2e%2e/sets/{SET}/{FILE}"),
        format!("{SET}/%2e%2e/{SET}/{FILE}"),
        format!("{SET}/c000/%2e%2e/{FILE}"),
        "%2e%2e%2fsecret".to_owned(),
        format!("{SET}%2F{FILE}"),
        format!("{SET}/c000%2Fs0-1.shard"),
        format!("{SET}/c000/..%2Fc000%2Fs0-1.shard"),
        // Paths are not percent-decoded, even where that would be harmless.
        format!("{SET}/%63000/s0-1.shard"),
        format!("{SET}/{FILE}%00"),
        format!("{SET}/c000/%ff.shard"),
        format!("/{SET}/{FILE}"),
        format!("{SET}//{FILE}"),
        format!("{SET}/{FILE}/"),
        "/etc/passwd".to_owned(),
        format!("{SET}/c000"),
        format!("{SET}/c0/s0-1.shard"),
        format!("{SET}/c0000/s0-1.shard"),
        format!("{SET}/C000/s0-1.shard"),
        format!("{SET}/c000/s00-1.shard"),
        format!("{SET}/c000/s+0-1.shard"),
        format!("{SET}/c000/s0-01.shard"),
        format!("{SET}/c000/s4294967296-1.shard"),
        format!("{SET}/c000/s0-1.SHARD"),
        format!("{SET}/c000/s0-1.shard.tmp"),
        format!("{SET}/c000/.s0-1.shard"),
        format!("20260228t091500z/{FILE}"),
        format!("20260231T000000Z/{FILE}"),
        format!("backup/{FILE}"),
        FILE.to_owned(),
    ] {
        let (code, _, text) = port.answer(&format!("/v1/sets/{path}")).await;
        assert_eq!(code, 404, "{path}: {text}");
        assert!(text.contains("invalid backup file path"), "{path}: {text}");
        assert_eq!(text.lines().count(), 1, "{path}: {text}");
    }
    // The store was never accessed.
    assert_eq!(bench.store.most_inside(), 0);
    assert_eq!(port.get(&target(), None).await.code(), 200);
    assert!(bench.store.most_inside() > 0);
}

/// Requests a file, expects an error, and returns its status and message.
async fn refused(bench: &Bench, target: &str) -> (u16, String) {
    let port = Port::of(&bench.backup_store).await;
    let (code, _, text) = port.answer(target).await;
    assert_eq!(text.lines().count(), 1, "{text}");
    (code, text)
}

#[tokio::test]
async fn only_valid_backups_are_served() {
    type Change = fn(&Bench);
    let cases: [(Change, u16, &str); 6] = [
        (
            |it| fs::remove_dir_all(it.path("")).unwrap(),
            404,
            "no manifest",
        ),
        // An unfinished backup, which has a plan but no manifest.
        (
            |it| {
                fs::remove_file(it.path("manifest.json")).unwrap();
                it.lay("plan.json", &serde_json::to_vec(&sample::plan(1)).unwrap());
            },
            404,
            "no manifest",
        ),
        (
            |it| {
                let tombstone = serde_json::to_vec(&sample::tombstone()).unwrap();
                it.lay("tombstone.json", &tombstone);
            },
            410,
            "retention",
        ),
        (
            |it| it.lay("tombstone.json", b"no json"),
            410,
            "being deleted",
        ),
        (
            |it| it.lay("manifest.json", b"{\"format\":9}"),
            500,
            "the backup record has format 9",
        ),
        (
            |it| fs::remove_file(it.path(FILE)).unwrap(),
            500,
            "missing from the store",
        ),
    ];
    for (change, desired, says) in cases {
        let bench = bench(LONG);
        lay(&bench, &bytes(1000));
        change(&bench);
        let (code, text) = refused(&bench, &target()).await;
        assert_eq!(code, desired, "{text}");
        assert!(text.contains(says), "{text}");
        until_open(&bench, 0).await;
    }
}

#[tokio::test]
async fn only_files_in_the_manifest_are_served() {
    let bench = bench(LONG);
    lay(&bench, &bytes(1000));
    for file in ["c000/s1-1.shard", "c000/s0-2.shard", "c001/s0-1.shard"] {
        bench.lay(file, &bytes(1000));
        let (code, text) = refused(&bench, &format!("/v1/sets/{SET}/{file}")).await;
        assert_eq!(code, 404, "{text}");
        assert!(
            text.contains("does not list") && text.contains(file),
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_size_mismatch_is_rejected_before_any_byte_is_sent() {
    for length in [999, 1001] {
        let bench = bench(LONG);
        lay(&bench, &bytes(1000));
        bench.lay(FILE, &bytes(length));
        let (code, text) = refused(&bench, &target()).await;
        assert_eq!(code, 500, "{text}");
        let says = format!("has {length} bytes, but the manifest lists 1000");
        assert!(text.contains(&says), "{text}");
        until_open(&bench, 0).await;
    }
}

#[tokio::test]
async fn a_tombstone_written_during_the_request_is_honored() {
    let bench = bench(LONG);
    lay(&bench, &bytes(1000));
    let gate = Gate::default();
    // Let the reads of the tombstone and the manifest pass, then block the read of the shard file.
    bench.store.inject(Op::Read, Fault::Pass);
    bench.store.inject(Op::Read, Fault::Pass);
    bench.store.inject(Op::Read, Fault::Hang(gate.clone()));
    let port = Port::of(&bench.backup_store).await;
    let (answer, ()) = tokio::join!(async { port.get(&target(), None).await }, async {
        arrival(&gate).await;
        let tombstone = serde_json::to_vec(&sample::tombstone()).unwrap();
        bench.lay("tombstone.json", &tombstone);
        gate.open();
    });
    assert_eq!(answer.code(), 410);
    until_open(&bench, 0).await;
}

/// Downloads the shard file, and runs `change` to modify it after the first chunks have been read.
async fn taken_while(bench: &Bench, change: impl FnOnce()) -> (u64, Vec<u8>, bool) {
    let gate = Gate::default();
    bench.store.inject_piece(Fault::Pass);
    bench.store.inject_piece(Fault::Hang(gate.clone()));
    let port = Port::of(&bench.backup_store).await;
    let (taken, ()) = tokio::join!(
        async { taken(port.get(&target(), None).await).await },
        async {
            arrival(&gate).await;
            change();
            gate.open();
        }
    );
    taken
}

#[tokio::test]
async fn a_file_that_changes_while_it_is_read_breaks_the_connection() {
    let bytes = bytes(3 << 20);
    for longer in [false, true] {
        let bench = bench(LONG);
        lay(&bench, &bytes);
        let path = bench.path(FILE);
        let (promised, came, clean) = taken_while(&bench, || {
            let mut file = OpenOptions::new().append(true).open(&path).unwrap();
            match longer {
                true => file.write_all(b"x").unwrap(),
                false => file.set_len((3 << 20) - 1).unwrap(),
            }
        })
        .await;
        assert_eq!(promised, 3 << 20);
        assert!(!clean, "longer: {longer}");
        assert!(
            came.len() < bytes.len() && bytes.starts_with(&came),
            "longer: {longer}"
        );
        until_open(&bench, 0).await;
    }
    // As a control, the download succeeds with the same delay if the file is not modified.
    let bench = bench(LONG);
    lay(&bench, &bytes);
    let (_, came, clean) = taken_while(&bench, || ()).await;
    assert!(clean && came == bytes);
}

#[tokio::test]
async fn an_error_or_a_panic_of_the_store_breaks_the_connection() {
    let bytes = bytes(3 << 20);
    for fault in [Fault::ErrorBefore, Fault::Panic] {
        let bench = bench(LONG);
        lay(&bench, &bytes);
        bench.store.inject_piece(Fault::Pass);
        bench.store.inject_piece(fault);
        let port = Port::of(&bench.backup_store).await;
        let (_, came, clean) = taken(port.get(&target(), None).await).await;
        assert!(!clean && came.len() < bytes.len());
        until_open(&bench, 0).await;
        let (_, came, clean) = taken(port.get(&target(), None).await).await;
        assert!(clean && came == bytes);
    }
}

#[tokio::test]
async fn a_hanging_read_breaks_the_connection_and_blocks_no_other_request() {
    let bench = bench(SHORT);
    let bytes = bytes(3 << 20);
    lay(&bench, &bytes);
    let gate = Gate::default();
    bench.store.inject_piece(Fault::Pass);
    bench.store.inject_piece(Fault::Hang(gate.clone()));
    let port = Port::of(&bench.backup_store).await;
    let hung = async { taken(port.get(&target(), None).await).await };
    let others = async {
        arrival(&gate).await;
        // While one read hangs, the async runtime, record access and other downloads still work.
        assert_eq!(bench.backup_store.list_backup_ids().await.unwrap().len(), 1);
        let (_, came, clean) = taken(port.get(&target(), None).await).await;
        assert!(clean && came == bytes);
    };
    let began = Instant::now();
    let ((_, came, clean), ()) = tokio::join!(hung, others);
    assert!(!clean && came.len() < bytes.len());
    assert!(began.elapsed() >= SHORT);
    // The read is reported as stuck until the store returns.
    let stuck = bench.backup_store.hung_calls();
    assert_eq!(stuck.len(), 1, "{stuck:?}");
    assert!(stuck[0].path.ends_with(FILE) && stuck[0].op == Op::Read);
    until_open(&bench, 1).await;
    gate.open();
    until_open(&bench, 0).await;
    bench.until_free().await;
}

#[tokio::test]
async fn a_store_that_hangs_from_the_start_times_out() {
    // The store hangs first on reading the records, then on opening the shard file.
    for (passes, advice) in [
        (0, "is the volume reachable?"),
        (2, "check that the store is reachable"),
    ] {
        let bench = bench(SHORT);
        lay(&bench, &bytes(1000));
        let gate = Gate::default();
        (0..passes).for_each(|_| bench.store.inject(Op::Read, Fault::Pass));
        bench.store.inject(Op::Read, Fault::Hang(gate.clone()));
        let port = Port::of(&bench.backup_store).await;
        let (code, head, text) = port.answer(&target()).await;
        assert_eq!(code, 503, "{text}");
        assert!(head.contains("retry-after: 10"), "{head}");
        assert!(text.contains(advice), "{text}");
        gate.open();
        until_open(&bench, 0).await;
        bench.until_free().await;
        assert_eq!(port.get(&target(), None).await.code(), 200);
    }
}

#[tokio::test]
async fn a_disconnected_client_leaks_nothing() {
    let bench = bench(LONG);
    lay(&bench, &bytes(LARGE));
    let port = Port::of(&bench.backup_store).await;
    let mut stream = port.ask(&target()).await;
    stream.read_exact(&mut [0; 1024]).await.unwrap();
    assert_eq!(open(&bench), 1);
    drop(stream);
    until_open(&bench, 0).await;
    assert_eq!(bench.backup_store.hung_calls(), []);
}

#[tokio::test]
async fn an_idle_client_times_out() {
    let bench = bench(LONG);
    lay(&bench, &bytes(LARGE));
    let file_server = FileServer::with_timeouts(bench.backup_store.clone(), LONG, SHORT);
    let port = Port::open(file_server, &[]).await;
    let mut stream = port.ask(&target()).await;
    stream.read_exact(&mut [0; 1024]).await.unwrap();
    until_open(&bench, 0).await;
    let came = rest(stream).await;
    assert!(came.len() < LARGE, "{}", came.len());
}

#[tokio::test]
async fn four_files_are_served_at_a_time_and_the_next_waits() {
    let bench = bench(LONG);
    lay(&bench, &bytes(LARGE));
    let patient = Port::of(&bench.backup_store).await;
    let mut four = Vec::new();
    for n in 1..=4 {
        four.push(patient.ask(&target()).await);
        until_open(&bench, n).await;
    }
    let file_server =
        FileServer::with_timeouts(bench.backup_store.clone(), Duration::from_millis(50), LONG);
    let hasty = Port::open(file_server, &[]).await;
    let (code, head, text) = hasty.answer(&target()).await;
    assert_eq!(code, 503, "{text}");
    assert!(head.contains("retry-after: 10"), "{head}");
    assert!(text.contains("concurrency limit reached"), "{text}");
    // Record operations are not blocked by the downloads of shard files.
    assert_eq!(bench.backup_store.list_backup_ids().await.unwrap().len(), 1);
    let fifth = async { taken(patient.get(&target(), None).await).await };
    tokio::pin!(fifth);
    let early = timeout(Duration::from_millis(200), &mut fifth).await;
    assert!(early.is_err(), "a fifth was given");
    four.pop();
    let (_, came, clean) = fifth.await;
    assert!(clean && came.len() == LARGE);
    drop(four);
    until_open(&bench, 0).await;
}

#[tokio::test]
async fn the_key_is_qdrants() {
    let bench = bench(LONG);
    let bytes = bytes(1000);
    lay(&bench, &bytes);
    let port = Port::open(FileServer::new(bench.backup_store.clone()), &["new", "old"]).await;
    for key in [None, Some("wrong"), Some("")] {
        assert_eq!(port.get(&target(), key).await.code(), 401);
    }
    assert_eq!(bench.store.most_inside(), 0);
    for key in ["new", "old"] {
        let (_, came, clean) = taken(port.get(&target(), Some(key)).await).await;
        assert!(clean && came == bytes);
    }
}

/// Waits until a store call reaches `gate`, without blocking the async runtime.
async fn arrival(gate: &Gate) {
    let gate = gate.clone();
    let arrived = tokio::task::spawn_blocking(move || gate.wait_for_arrival());
    arrived.await.unwrap();
}
