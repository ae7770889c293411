//! Runs HAProxy in front of the tasks, configured to behave like an AWS Application Load Balancer.
//!
//! It never retries requests. It checks each task every 5 s and marks it unhealthy after two failures. A new task
//! receives traffic after its first success, and a stopping task is deregistered before SIGTERM.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio_util::task::AbortOnDropHandle;

use super::World;
use crate::ecs::Ecs;
use crate::ecs::deployment::Health;
use crate::ecs::process::{Launch, Spawned};
use crate::timing;

/// The path of HAProxy in Debian's package.
const PROGRAM: &str = "/usr/sbin/haproxy";
/// The number of HAProxy server slots, which limits how many tasks a case may launch.
const SERVER_SLOTS: usize = 64;
/// How long HAProxy may take to start.
const START: Duration = Duration::from_secs(10);

/// A running HAProxy, stopped on drop.
pub(crate) struct Balancer {
    /// The address on which HAProxy accepts client requests.
    pub address: SocketAddr,
    process: Spawned,
    _targets: AbortOnDropHandle<()>,
}

impl Balancer {
    /// The reason why HAProxy is unavailable, if any.
    pub(crate) fn missing() -> Option<&'static str> {
        let missing = !Path::new(PROGRAM).exists();
        missing.then_some("requires haproxy: install the Debian package haproxy")
    }

    /// Starts HAProxy in front of all current and future tasks.
    ///
    /// # Errors
    /// When HAProxy does not start.
    pub(crate) async fn start(world: &World) -> Result<Self> {
        let (address, folder) = (world.network.balancer(), world.folder());
        let (config, socket) = (folder.join("haproxy.cfg"), folder.join("haproxy.sock"));
        let nobody = world.network.stranger();
        let text = format!(
            "global
    stats socket {} mode 600 level admin
defaults
    mode http
    retries 0
    timeout connect 10s
    timeout client 60s
    timeout server 60s
    balance random
    option httpchk GET /readyz
    http-check expect status 200
    default-server check port 6336 inter 5s rise 2 fall 2
listen tasks
    bind {address}
    use_backend status if {{ path /status }} || {{ path_beg /v1/ }}
    server-template t 1-{SERVER_SLOTS} {nobody}:6333 disabled
backend status
    server-template t 1-{SERVER_SLOTS} {nobody}:6336 disabled
",
            socket.display()
        );
        std::fs::write(&config, text).with_context(|| format!("write {}", config.display()))?;
        let log = folder.join("haproxy.log");
        let launch = Launch {
            program: PROGRAM.into(),
            args: vec!["-db".into(), "-f".into(), config.into()],
            env: Vec::new(),
            cwd: folder.to_owned(),
            log: log.clone(),
            group: None,
        };
        let process = world.ecs.spawner().spawn(launch).await?;
        let began = Instant::now();
        while send_command(&socket, "show info").await.is_err() {
            if process.exit().is_some() || began.elapsed() > START {
                let said = std::fs::read_to_string(&log).unwrap_or_default();
                bail!("haproxy failed to start: {said}");
            }
            tokio::time::sleep(timing::AIM).await;
        }
        // Register the tasks before any request is sent: without targets HAProxy returns 503.
        let (ecs, mut registered) = (world.ecs.clone(), BTreeMap::new());
        register(&ecs, &socket, &mut registered).await;
        let targets = tokio::spawn(async move {
            loop {
                tokio::time::sleep(timing::AIM).await;
                register(&ecs, &socket, &mut registered).await;
            }
        });
        Ok(Self {
            address,
            process,
            _targets: AbortOnDropHandle::new(targets),
        })
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        self.process.signal(Signal::SIGKILL);
    }
}

/// Registers and deregisters tasks as ECS does with a target group.
async fn register(ecs: &Ecs, socket: &Path, registered: &mut BTreeMap<usize, &'static str>) {
    for task in ecs.tasks() {
        let before = registered.get(&task.number).copied();
        let state = match before {
            _ if task.ended().is_some() => "maint",
            _ if task.stopping().is_some() => "drain",
            Some(state) => state,
            None if task.health(Duration::ZERO) == Health::Healthy => "ready",
            None => continue,
        };
        if before == Some(state) {
            continue;
        }
        let orders = [("tasks", 6333), ("status", 6336)].map(|(group, port)| {
            let server = format!("set server {group}/t{}", task.number);
            format!(
                "{server} addr {} port {port}; {server} state {state}",
                task.address
            )
        });
        let order = orders.join("; ");
        // A failed command is retried on the next pass.
        if send_command(socket, &order).await.is_ok() {
            registered.insert(task.number, state);
        }
    }
}

/// Sends a command to HAProxy's admin socket.
async fn send_command(socket: &Path, order: &str) -> Result<()> {
    let mut stream = UnixStream::connect(socket).await?;
    stream.write_all(format!("{order}\n").as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let refused = ["No such", "Unknown", "Invalid", "Permission"];
    ensure!(
        !refused.iter().any(|word| answer.contains(word)),
        "haproxy rejected {order}: {answer}"
    );
    Ok(())
}
