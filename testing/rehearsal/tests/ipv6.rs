//! Runs tasks in an IPv6-only network namespace that the test creates.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "tests may fail loudly"
)]

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use cloud_map::{Registry, Server};
use rehearsal::timing;
use serde_json::Value;

const TEST: &str = "three_tasks_are_one_cluster_where_there_is_only_ipv6";
/// Set when this process is already running inside the namespace.
const INSIDE: &str = "IPV6_TEST_INSIDE";
/// Shell commands that set up the IPv6-only network. Without `nodad`, duplicate address detection briefly prevents
/// binding a new address.
const NETWORK: &str = "ip link set lo up; ip address delete 127.0.0.1/8 dev lo; \
    for n in 1 2 3 53; do ip address add fd00:77::$n/64 dev lo nodad; done";
const NAME: &str = "qdrant.test";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a shell command in a new network namespace.
fn within(then: &str) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--net", "sh", "-ec", &format!("{NETWORK}; {then}")]);
    command
}

#[test]
fn three_tasks_are_one_cluster_where_there_is_only_ipv6() {
    if std::env::var_os(INSIDE).is_some() {
        return form();
    }
    match within("true").output() {
        Ok(output) if output.status.success() => {}
        no => return eprintln!("skipped: no network of its own can be made here: {no:?}"),
    }
    let mut again = within("exec \"$0\" \"$@\"");
    let again = again.arg(std::env::current_exe().unwrap());
    let again = again.args([TEST, "--exact", "--nocapture"]);
    assert!(again.env(INSIDE, "yes").status().unwrap().success());
}

struct Task {
    process: Child,
    address: IpAddr,
}

impl Drop for Task {
    fn drop(&mut self) {
        // The entrypoint may already have exited. Its Qdrant dies with it.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Task {
    fn start(n: u8, folder: &Path) -> Self {
        let standin = Path::new(env!("CARGO_BIN_EXE_standin"));
        let real = std::env::var_os("QDRANT_BIN").map(PathBuf::from);
        let qdrant = real.unwrap_or_else(|| standin.to_owned());
        let host = format!("fd00:77::{n}");
        let disk = folder.join(&host);
        std::fs::create_dir(&disk).unwrap();
        let process = Command::new(standin.with_file_name("entrypoint"))
            .env_clear()
            .envs(timing::ENTRYPOINT.iter().copied())
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("ENTRYPOINT_CLUSTER_SIZE", "3")
            .env("ENTRYPOINT_DNS_NAME", NAME)
            .env("ENTRYPOINT_DNS_SERVER", "[fd00:77::53]:53")
            .env(
                "ENTRYPOINT_STORE",
                format!("file://{}/store", folder.display()),
            )
            .env("ENTRYPOINT_QDRANT_BIN", qdrant)
            .env("ENTRYPOINT_TASK_ID", format!("task-{n}"))
            // The three tasks share one host, so each needs an explicit address.
            .env("ENTRYPOINT_ADDRESS", &host)
            .env("ENTRYPOINT_BIND", &host)
            .env("QDRANT__SERVICE__HOST", &host)
            .current_dir(&disk)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .expect("the entrypoint is built with the workspace");
        Self {
            process,
            address: host.parse().unwrap(),
        }
    }

    fn status(&self) -> std::io::Result<Value> {
        let at = SocketAddr::new(self.address, 6336);
        let limit = Duration::from_secs(2);
        let mut stream = TcpStream::connect_timeout(&at, limit)?;
        stream.set_read_timeout(Some(limit))?;
        write!(stream, "GET /v1/status HTTP/1.0\r\nHost: task\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        Ok(serde_json::from_str(body)?)
    }
}

fn form() {
    let folder = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let registry = Registry::new(NAME, 6335, 1).unwrap();
    let server = Server::bind("[fd00:77::53]:53".parse().unwrap(), registry.clone(), "vpc");
    let _server = runtime.block_on(server).unwrap();
    let tasks = [1, 2, 3].map(|n| Task::start(n, folder.path()));
    for (n, task) in tasks.iter().enumerate() {
        registry
            .register(&format!("task-{n}"), task.address)
            .unwrap();
    }
    let began = Instant::now();
    for task in &tasks {
        loop {
            let seen = task.status();
            let settled = |status: &Value| {
                let peers = status["peers"].as_array().map_or(0, Vec::len);
                let uri = format!("http://[{}]:6335", task.address);
                peers == 3 && status["ready"] == true && status["uri"] == uri
            };
            if seen.as_ref().is_ok_and(settled) {
                break;
            }
            assert!(began.elapsed() < TIMEOUT, "{}: {seen:?}", task.address);
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}
