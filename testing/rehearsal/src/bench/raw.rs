//! The cluster of the baselines: plain Qdrant processes, started in the known good order without the entrypoint.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tempfile::TempDir;

use crate::ecs::network::Network;
use crate::ecs::process::{self, Launch, Spawned, Spawner};
use crate::observe::ask;
use crate::timing;
use crate::tools::Qdrant;
use crate::world::API_KEY;

/// A Qdrant process that runs without the entrypoint.
pub(super) struct Node {
    pub(super) address: Ipv4Addr,
    pub(super) process: Spawned,
}

/// A cluster of Qdrant processes that run without the entrypoint.
pub(crate) struct Bench<'a> {
    qdrant: &'a Qdrant,
    folder: TempDir,
    network: Network,
    spawner: Spawner,
    client: reqwest::Client,
    zones: usize,
    /// Number of nodes started so far, used to assign zones round-robin.
    started: usize,
    pub(super) nodes: Vec<Node>,
}

impl Drop for Bench<'_> {
    fn drop(&mut self) {
        for node in &self.nodes {
            node.process.signal(nix::sys::signal::Signal::SIGKILL);
        }
    }
}

impl<'a> Bench<'a> {
    /// Prepares the cluster without starting any node.
    pub(crate) fn new(qdrant: &'a Qdrant, zones: usize) -> Result<Self> {
        Ok(Self {
            qdrant,
            folder: tempfile::Builder::new()
                .prefix("rehearsal-raw-")
                .tempdir()
                .context("create a temporary directory")?,
            network: Network::claim(None)?,
            spawner: Spawner::start(
                std::env::current_exe().context("locate the current executable")?,
            )?,
            client: ask::client().context("build the HTTP client")?,
            zones,
            started: 0,
            nodes: Vec::new(),
        })
    }

    /// Forms a cluster of `size` voters and returns the first node's address.
    pub(crate) async fn form(&mut self, size: usize) -> Result<Ipv4Addr> {
        self.start(None).await?;
        self.until("the first node to become leader", async |bench| {
            bench.leads(0).await
        })
        .await?;
        let first = self.nodes.first().context("no node")?.address;
        for _ in 1..size {
            self.start(Some(first)).await?;
        }
        self.until("all nodes to become voters", async |bench| {
            bench.voters(size).await
        })
        .await?;
        Ok(first)
    }

    /// Kills all nodes.
    pub(crate) async fn end(&self) {
        for node in &self.nodes {
            process::send(node.process.pid, nix::sys::signal::Signal::SIGKILL);
            node.process.wait().await;
        }
    }

    /// Starts another node, which joins through `bootstrap`.
    pub(super) async fn start(&mut self, bootstrap: Option<Ipv4Addr>) -> Result<()> {
        let number = self.started;
        let address = self
            .network
            .fresh(number % self.zones)
            .context("no address left")?;
        let disk: PathBuf = self.folder.path().join(address.to_string());
        std::fs::create_dir_all(disk.join("config")).context("create the node's directory")?;
        let storage = disk.join("storage").display().to_string();
        let snapshots = disk.join("snapshots").display().to_string();
        let env = [
            ("QDRANT__CLUSTER__ENABLED", "true".to_owned()),
            ("QDRANT__CLUSTER__P2P__PORT", "6335".into()),
            ("QDRANT__SERVICE__HOST", address.to_string()),
            ("QDRANT__SERVICE__API_KEY", API_KEY.into()),
            ("QDRANT__SERVICE__ENFORCE_INTERNAL_AUTH", "true".into()),
            ("QDRANT__STORAGE__STORAGE_PATH", storage),
            ("QDRANT__STORAGE__SNAPSHOTS_PATH", snapshots),
            ("QDRANT__LOG_LEVEL", "INFO".into()),
            ("QDRANT__TELEMETRY_DISABLED", "true".into()),
        ];
        let mut args = vec!["--uri".into(), format!("http://{address}:6335").into()];
        if let Some(peer) = bootstrap {
            args.extend(["--bootstrap".into(), format!("http://{peer}:6335").into()]);
        }
        // Only our patched Qdrant requires `QDRANT_FOUNDER` to bootstrap a cluster.
        let founder = bootstrap
            .is_none()
            .then(|| ("QDRANT_FOUNDER", "true".to_owned()));
        let launch = Launch {
            program: self.qdrant.program.clone(),
            args,
            env: env
                .into_iter()
                .chain(founder)
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
            log: self.folder.path().join(format!("{address}.log")),
            group: None,
            cwd: disk,
        };
        let process = self.spawner.spawn(launch).await?;
        self.started += 1;
        self.nodes.push(Node { address, process });
        Ok(())
    }

    /// The data directory of the node at this address.
    pub(super) fn folder_of(&self, host: &str) -> PathBuf {
        self.folder.path().join(host)
    }

    /// The addresses of all nodes.
    pub(super) fn hosts(&self) -> Vec<String> {
        self.nodes
            .iter()
            .map(|node| node.address.to_string())
            .collect()
    }

    /// The Raft state of the node at index `at`.
    pub(super) async fn raft(&self, at: usize) -> Option<crate::observe::sample::Raft> {
        let node = self.nodes.get(at)?;
        ask::raft(&self.client, &node.address.to_string(), API_KEY).await
    }

    async fn leads(&self, at: usize) -> bool {
        let raft = self.raft(at).await;
        raft.is_some_and(|raft| raft.leader == Some(raft.peer_id) && raft.commit >= 2)
    }

    /// Whether the node at index `at` reports itself as a voter.
    pub(super) async fn votes(&self, at: usize) -> bool {
        self.raft(at).await.is_some_and(|raft| raft.is_voter)
    }

    async fn voters(&self, size: usize) -> bool {
        let answers = (0..size).map(|at| self.raft(at));
        let answers = futures::future::join_all(answers).await;
        let good = answers
            .iter()
            .flatten()
            .filter(|raft| raft.is_voter && raft.peers.len() == size);
        good.count() == size
    }

    /// Polls until the condition `good` is true, for at most five minutes: a new node creates every collection.
    pub(super) async fn until(&self, what: &str, good: impl AsyncFn(&Self) -> bool) -> Result<()> {
        let limit = Instant::now() + Duration::from_secs(300);
        while !good(self).await {
            for node in &self.nodes {
                if let Some(exit) = node.process.exit() {
                    bail!("raw Qdrant at {} exited unexpectedly: {exit}", node.address);
                }
            }
            if Instant::now() > limit {
                bail!("raw Qdrant: timed out after five minutes waiting for {what}");
            }
            // Poll at the observer's rate, so that the baseline and the entrypoint are under the same load.
            tokio::time::sleep(timing::LOOK).await;
        }
        Ok(())
    }
}
