//! Runs the program under test: each process has its own loopback address and is killed on drop.

use std::assert_matches;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;
use planner::release::Build;
use serde_json::Value;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The header that makes a request an entrypoint's.
pub const AS_ENTRYPOINT: (&str, &str) = ("user-agent", qdrant_api::ENTRYPOINT_AGENT);

/// Limits the number of concurrent clusters in this test process.
static ROOM: Semaphore = Semaphore::const_new(2);
const UNSHARE: [&str; 2] = ["--map-root-user", "--mount"];
static NEXT: AtomicU8 = AtomicU8::new(0);

/// The environment of one test: an address block, a directory and a program.
pub struct Lab {
    program: PathBuf,
    block: u8,
    dir: tempfile::TempDir,
    // Holding this socket reserves the address block against other tests on this machine.
    _block: UdpSocket,
    _room: SemaphorePermit<'static>,
}

impl Lab {
    /// A test environment that runs the stand-in.
    pub async fn standin(test: &str) -> Self {
        Self::with(env!("CARGO_BIN_EXE_standin").into(), test).await
    }

    /// A test environment that runs the real Qdrant, if `QDRANT_BIN` names one.
    pub async fn real(test: &str) -> Option<Self> {
        match std::env::var_os("QDRANT_BIN") {
            Some(program) => Some(Self::with(program.into(), test).await),
            None => {
                // This message is visible only with `cargo test -- --nocapture`, because the test passes.
                eprintln!("skipped: {test} on the real binary: QDRANT_BIN is not set");
                None
            }
        }
    }

    async fn with(program: PathBuf, test: &str) -> Self {
        let room = ROOM.acquire().await.unwrap();
        let (block, socket) = (0..=u8::MAX)
            .find_map(|_| {
                let block = NEXT.fetch_add(1, Ordering::Relaxed);
                let socket = UdpSocket::bind((Ipv4Addr::new(127, 77, block, 254), 6399)).ok()?;
                Some((block, socket))
            })
            .expect("no free block of addresses in 127.77.0.0/16");
        let dir = tempfile::Builder::new().prefix(test).tempdir().unwrap();
        Self {
            program,
            block,
            dir,
            _block: socket,
            _room: room,
        }
    }

    /// Whether the program's `--version` output lists this patch, or `ASSUME_PATCHES` is set.
    pub fn has_patch(&self, name: &str) -> bool {
        std::env::var_os("ASSUME_PATCHES").is_some() || self.lists_patch(name)
    }

    /// Whether the program's `--version` output lists this patch.
    pub fn lists_patch(&self, name: &str) -> bool {
        let answer = Command::new(&self.program).arg("--version").output();
        let said = String::from_utf8(answer.unwrap().stdout).unwrap();
        Build::parse(&said).unwrap().patches.contains(name)
    }

    /// Whether the program under test has the `write-fence` patch, which the stand-in always simulates.
    pub fn fences_writes(&self) -> bool {
        self.program.as_os_str() == env!("CARGO_BIN_EXE_standin") || self.has_patch("write-fence")
    }

    /// The start configuration of node `n` (1..=200), with its own loopback address and disk.
    pub fn node(&self, n: u8) -> Spec {
        let ip = Ipv4Addr::new(127, 77, self.block, n);
        let host = ip.to_string();
        let env = [
            ("QDRANT__CLUSTER__ENABLED", "true"),
            ("QDRANT__CLUSTER__P2P__PORT", "6335"),
            ("QDRANT__SERVICE__HOST", &host),
            ("QDRANT__SERVICE__HTTP_PORT", "6333"),
            ("QDRANT__SERVICE__GRPC_PORT", "6334"),
            ("QDRANT__STORAGE__STORAGE_PATH", "./storage"),
            ("QDRANT__TELEMETRY_DISABLED", "true"),
            ("QDRANT__LOG_LEVEL", "INFO"),
            ("QDRANT__STORAGE__WAL__WAL_CAPACITY_MB", "1"),
            // Only a patched Qdrant requires this variable.
            ("QDRANT_FOUNDER", "true"),
        ];
        Spec {
            program: self.program.clone(),
            ip,
            dir: self.dir.path().join(format!("disk-{n}")),
            env: env.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
            args: vec!["--uri".into(), self.uri(n)],
            key: None,
            mounts: None,
        }
    }

    /// The p2p address of node `n`.
    pub fn uri(&self, n: u8) -> String {
        format!("http://127.77.{}.{n}:6335", self.block)
    }

    /// Start node 1 as the first peer and wait until it is the leader.
    pub async fn founder(&self) -> Node {
        let node = self.node(1).start();
        node.leads_itself().await;
        node
    }

    /// Start nodes 1..=n as one cluster of voters. A join that fails is retried.
    pub async fn cluster(&self, n: u8) -> Vec<Node> {
        let mut nodes = vec![self.founder().await];
        for at in 2..=n {
            let node = self.node(at).join(&self.uri(1)).start_joined().await;
            // Wait until the node is promoted to voter, because Raft drops any join that arrives during a promotion.
            node.is_voter_among(at as usize).await;
            nodes.push(node);
        }
        for node in &nodes {
            node.catch_up().await;
            node.is_voter_among(n as usize).await;
        }
        nodes
    }
}

/// The flags, environment and disk with which a Qdrant node is started.
#[derive(Clone)]
pub struct Spec {
    program: PathBuf,
    pub ip: Ipv4Addr,
    pub dir: PathBuf,
    env: BTreeMap<String, String>,
    args: Vec<String>,
    key: Option<String>,
    /// The shell commands that prepare a mount namespace of its own.
    mounts: Option<String>,
}

impl Spec {
    /// Make the node join through the peer at this address.
    pub fn join(mut self, bootstrap: &str) -> Self {
        self.args.extend(["--bootstrap".into(), bootstrap.into()]);
        self
    }

    /// Start the node without `--uri`.
    pub fn without_uri(mut self) -> Self {
        self.args.drain(..2);
        self
    }

    /// Make other nodes reach the node's internal API through this port of its address.
    pub fn at_port(mut self, port: u16) -> Self {
        self.args[1] = format!("http://{}:{port}", self.ip);
        self
    }

    /// Add a command-line argument.
    pub fn arg(mut self, arg: &str) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Set an environment variable.
    pub fn env(mut self, key: &str, value: &str) -> Self {
        self.env.insert(key.into(), value.into());
        self
    }

    /// Keep the node from requesting transfers to recover its Dead replicas, so that they stay Dead.
    pub fn without_recovery(self) -> Self {
        let limit = "QDRANT__STORAGE__PERFORMANCE__INCOMING_SHARD_TRANSFERS_LIMIT";
        self.env(limit, "0")
    }

    /// Unset an environment variable.
    pub fn without_env(mut self, key: &str) -> Self {
        self.env.remove(key);
        self
    }

    /// Set the node's API key, which the test's requests also send.
    pub fn key(mut self, key: &str) -> Self {
        self.key = Some(key.into());
        self.env("QDRANT__SERVICE__API_KEY", key)
    }

    /// Give the node a new, empty disk.
    pub fn empty_disk(mut self, name: &str) -> Self {
        self.dir.set_file_name(name);
        self
    }

    /// Keep the node's files in a tmpfs of this size, which only the node sees and which ends with it. Returns `None`
    /// if this machine cannot mount one.
    pub fn small_disk(self, mib: u64) -> Option<Self> {
        self.with_mounts(format!(
            r#"mount -t tmpfs -o size={mib}m tmpfs "$PWD" && cd "$PWD""#
        ))
    }

    /// Tell the node that its machine has this much memory, without limiting it.
    pub fn reported_memory(self, mib: u64) -> Option<Self> {
        let total = format!("s/^MemTotal:.*/MemTotal: {} kB/", mib << 10);
        self.with_mounts(format!(
            "sed '{total}' /proc/meminfo >meminfo && mount --bind meminfo /proc/meminfo"
        ))
    }

    fn with_mounts(mut self, commands: String) -> Option<Self> {
        let mut probe = Command::new("unshare");
        let probe = probe.args(UNSHARE).args(["true"]).status();
        if !probe.is_ok_and(|status| status.success()) {
            eprintln!("skipped: this machine cannot create a mount namespace");
            return None;
        }
        self.mounts = Some(commands);
        Some(self)
    }

    fn command(&self) -> Command {
        let Some(mounts) = &self.mounts else {
            return Command::new(&self.program);
        };
        let script = format!(r#"{mounts} && exec "$@""#);
        let mut command = Command::new("unshare");
        command
            .args(UNSHARE)
            .args(["sh", "-c", &script, "sh"])
            .arg(&self.program);
        command
    }

    /// The current contents of the node's `raft_state.json`.
    pub fn raft_state(&self) -> Value {
        let text = fs::read(self.dir.join("storage/raft_state.json")).unwrap();
        serde_json::from_slice(&text).unwrap()
    }

    /// Raise the Raft term on disk by `by`.
    pub fn raise_term(&self, by: u64) {
        let mut state = self.raft_state();
        let term = &mut state["state"]["hard_state"]["term"];
        *term = (term.as_u64().unwrap() + by).into();
        fs::write(
            self.dir.join("storage/raft_state.json"),
            serde_json::to_vec(&state).unwrap(),
        )
        .unwrap();
    }

    /// Start the process. Its output goes to the file `log` next to its storage directory.
    pub fn start(&self) -> Node {
        fs::create_dir_all(&self.dir).unwrap();
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.dir.join("log"))
            .unwrap();
        let child = self
            .command()
            .args(&self.args)
            .current_dir(&self.dir)
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .envs(&self.env)
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let client = reqwest::Client::builder()
            .no_proxy()
            .pool_max_idle_per_host(0)
            .timeout(Duration::from_secs(60))
            .build()
            .unwrap();
        Node {
            child,
            spec: self.clone(),
            client,
            started: Instant::now(),
        }
    }

    /// Start the node, and restart it whenever its join fails, until its REST API responds.
    pub async fn start_joined(&self) -> Node {
        let until = Instant::now() + Duration::from_secs(60);
        loop {
            let mut node = self.start();
            let joined = loop {
                if node.cluster().await.is_ok() {
                    break true;
                }
                if node.child.try_wait().unwrap().is_some() {
                    break false;
                }
                assert!(
                    Instant::now() < until,
                    "no join in a minute; {}",
                    node.tail()
                );
                tokio::time::sleep(Duration::from_millis(20)).await;
            };
            if joined {
                return node;
            }
        }
    }
}

/// A response: status and body (JSON, or a string).
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub body: Value,
}

impl Answer {
    /// The response's `result` field. Panics unless the status is 200.
    pub fn result(self) -> Value {
        assert_eq!(self.status, 200, "{self:?}");
        self.body["result"].clone()
    }

    /// The response's error message. Panics if there is none.
    pub fn error(&self) -> &str {
        self.body["status"]["error"]
            .as_str()
            .unwrap_or_else(|| panic!("no error: {self:?}"))
    }
}

/// A running Qdrant process, real or stand-in, which is killed on drop.
pub struct Node {
    child: Child,
    pub spec: Spec,
    client: reqwest::Client,
    pub started: Instant,
}

impl Drop for Node {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ended = self.child.kill();
        let _status = self.child.wait();
    }
}

impl Node {
    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id() as i32)
    }

    fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).unwrap();
    }

    /// Send SIGSTOP and wait until every thread has stopped, because until then the process still responds.
    pub fn pause(&self) {
        self.signal(Signal::SIGSTOP);
        let flags = WaitPidFlag::WSTOPPED | WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
        let status = waitid(Id::Pid(self.pid()), flags).unwrap();
        assert_matches!(status, WaitStatus::Stopped(..));
    }

    /// Send SIGCONT.
    pub fn resume(&self) {
        self.signal(Signal::SIGCONT);
    }

    /// Send SIGTERM.
    pub fn term(&self) {
        self.signal(Signal::SIGTERM);
    }

    /// Send SIGINT.
    pub fn interrupt(&self) {
        self.signal(Signal::SIGINT);
    }

    /// Send SIGKILL and wait for the process to exit.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Whether the node's disk has a directory for collection `c`.
    pub fn has_folder(&self) -> bool {
        self.spec.dir.join("storage/collections/c").is_dir()
    }

    /// The node's log output from all runs on this disk.
    pub fn log(&self) -> String {
        fs::read_to_string(self.spec.dir.join("log")).unwrap_or_default()
    }

    /// The last lines of the node's log, for assertion messages.
    pub fn tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        format!(
            "last lines of {}:\n{}",
            self.spec.ip,
            lines[lines.len().saturating_sub(15)..].join("\n")
        )
    }

    /// Wait for the process to exit, and panic after `limit`.
    pub async fn exit(&mut self, limit: Duration) -> ExitStatus {
        let until = Instant::now() + limit;
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status;
            }
            assert!(
                Instant::now() < until,
                "still running after {limit:?}; {}",
                self.tail()
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub fn alive(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Whether something listens on this port of the node.
    pub fn listens(&self, port: u16) -> bool {
        let address = SocketAddr::from((self.spec.ip, port));
        TcpStream::connect_timeout(&address, Duration::from_millis(200)).is_ok()
    }

    /// Send a REST request with the node's own API key.
    pub async fn call(&self, method: &str, path: &str, body: Option<Value>) -> Result<Answer> {
        self.call_with(self.spec.key.as_deref(), method, path, body)
            .await
    }

    /// Send a REST request with the given API key, or none.
    pub async fn call_with(
        &self,
        key: Option<&str>,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<Answer> {
        let key = key.map(|key| ("api-key", key));
        self.call_with_headers(key.as_slice(), method, path, body)
            .await
    }

    /// Send a REST request with only these headers.
    pub async fn call_with_headers(
        &self,
        headers: &[(&str, &str)],
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<Answer> {
        let url = format!("http://{}:6333{path}", self.spec.ip);
        let mut request = self.client.request(method.parse().unwrap(), url);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if let Some(body) = body {
            request = request.json(&body);
        }
        let response = request
            .send()
            .await
            .with_context(|| format!("{method} {path}"))?;
        let status = response.status().as_u16();
        let text = response.text().await?;
        let body = serde_json::from_str(&text).unwrap_or(Value::String(text));
        Ok(Answer { status, body })
    }

    /// GET a non-JSON response: status and body.
    pub async fn bytes(&self, path: &str) -> (u16, Vec<u8>) {
        let url = format!("http://{}:6333{path}", self.spec.ip);
        let answer = self.client.get(url).send().await.unwrap();
        let status = answer.status().as_u16();
        (status, answer.bytes().await.unwrap().to_vec())
    }

    pub async fn get(&self, path: &str) -> Answer {
        self.call("GET", path, None)
            .await
            .unwrap_or_else(|why| panic!("{why:#}; {}", self.tail()))
    }

    pub async fn put(&self, path: &str, body: Value) -> Answer {
        self.call("PUT", path, Some(body))
            .await
            .unwrap_or_else(|why| panic!("{why:#}; {}", self.tail()))
    }

    pub async fn post(&self, path: &str, body: Value) -> Answer {
        self.call("POST", path, Some(body))
            .await
            .unwrap_or_else(|why| panic!("{why:#}; {}", self.tail()))
    }

    pub async fn delete(&self, path: &str) -> Answer {
        self.call("DELETE", path, None)
            .await
            .unwrap_or_else(|why| panic!("{why:#}; {}", self.tail()))
    }
}

/// Retry `attempt` until it succeeds. On timeout, panic with the last error.
pub async fn until<T>(
    what: &str,
    limit: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T>,
) -> T {
    let end = Instant::now() + limit;
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(last) => assert!(
                Instant::now() < end,
                "{what}: not within {limit:?}; last: {last:#}"
            ),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Assert that `check` keeps succeeding for the duration `time`.
pub async fn holds(what: &str, time: Duration, mut check: impl AsyncFnMut() -> Result<()>) {
    let end = Instant::now() + time;
    while Instant::now() < end {
        if let Err(now) = check().await {
            panic!("{what}: no longer: {now:#}");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The extra delay that timing assertions tolerate on a busy machine. It is shorter than Qdrant's 10 s timeouts, so a
/// test still fails if it hits such a timeout unexpectedly.
pub const SLACK: Duration = s(6);

/// Asserts that the time since `start` matches a Qdrant timeout of `seconds`; 0 means that no timeout was hit.
#[track_caller]
pub fn assert_took(start: Instant, seconds: u64) {
    let (took, least) = (start.elapsed(), s(seconds.saturating_sub(1)));
    let expected = least..s(seconds) + SLACK;
    assert!(expected.contains(&took), "took {took:?}, not {expected:?}");
}

/// Shorthand for [`Duration::from_secs`].
pub const fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}
