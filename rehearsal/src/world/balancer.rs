//! A real load balancer before the tasks: HAProxy, by the rules of an application load balancer of AWS.
//! Owns: its process, and which tasks it knows. Must not: ask for anything, or judge.
//!
//! It repeats no request. It checks a task every 5 s, and two failures close it. A new task comes in with its
//! first success, and one that is asked to stop is taken out before it gets SIGTERM.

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

/// Where Debian's package has it.
const PROGRAM: &str = "/usr/sbin/haproxy";
/// So many tasks a case may launch.
const PLACES: usize = 64;
/// So long it may take to begin.
const START: Duration = Duration::from_secs(10);

/// It runs until this is dropped.
pub(crate) struct Balancer {
    /// Where clients reach it.
    pub address: SocketAddr,
    process: Spawned,
    _targets: AbortOnDropHandle<()>,
}

impl Balancer {
    /// Why there can be none here.
    pub(crate) fn missing() -> Option<&'static str> {
        let missing = !Path::new(PROGRAM).exists();
        missing.then_some("there is no haproxy: install Debian's package of that name")
    }

    /// Starts one before the tasks of this world, those to come included.
    ///
    /// # Errors
    /// When it does not start.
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
    server-template t 1-{PLACES} {nobody}:6333 disabled
backend status
    server-template t 1-{PLACES} {nobody}:6336 disabled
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
        while tell(&socket, "show info").await.is_err() {
            if process.exit().is_some() || began.elapsed() > START {
                let said = std::fs::read_to_string(&log).unwrap_or_default();
                bail!("haproxy does not start: {said}");
            }
            tokio::time::sleep(timing::AIM).await;
        }
        // Before anybody sends a request: without a task it answers 503.
        let (ecs, mut told) = (world.ecs.clone(), BTreeMap::new());
        register(&ecs, &socket, &mut told).await;
        let targets = tokio::spawn(async move {
            loop {
                tokio::time::sleep(timing::AIM).await;
                register(&ecs, &socket, &mut told).await;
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

/// Tells it of each task what ECS tells a load balancer.
async fn register(ecs: &Ecs, socket: &Path, told: &mut BTreeMap<usize, &'static str>) {
    for task in ecs.tasks() {
        let before = told.get(&task.number).copied();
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
        // What it did not take it is told again.
        if tell(socket, &order).await.is_ok() {
            told.insert(task.number, state);
        }
    }
}

/// Gives an order on its socket.
async fn tell(socket: &Path, order: &str) -> Result<()> {
    let mut stream = UnixStream::connect(socket).await?;
    stream.write_all(format!("{order}\n").as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let refused = ["No such", "Unknown", "Invalid", "Permission"];
    ensure!(
        !refused.iter().any(|word| answer.contains(word)),
        "haproxy refuses {order}: {answer}"
    );
    Ok(())
}
