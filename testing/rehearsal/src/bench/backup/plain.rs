//! The baseline of the restore benchmarks: the steps that an operator would take on a running Qdrant cluster without
//! the entrypoint.
//!
//! It creates each collection and recovers all its replicas at once. The files are served over HTTP, as with the
//! entrypoint, or hard-linked into each Qdrant's snapshots directory to simulate a shared directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use axum::body::{Body, Bytes};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use planner::records::backup::ManifestCollection;
use tokio::io::AsyncReadExt;
use tokio_util::task::AbortOnDropHandle;

use super::{COPIES, LIMIT, SHARDS};
use crate::bench::raw::Bench;
use crate::direct::{Copies, Direct, Weight};
use crate::timing;
use crate::world::backups::Backup;
use crate::world::{Plan, World};

/// The size of the chunks in which the HTTP server reads a file.
const PIECE: usize = 256 * 1024;
const SNAPSHOT: &str = "baseline.snapshot";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Http,
    Directory,
}

/// The shards of a backup as plain snapshot files.
pub(super) struct Files {
    folder: PathBuf,
    collections: Vec<ManifestCollection>,
    weight: Weight,
    direct: Direct,
}

/// A Qdrant cluster without the entrypoint that is being restored.
struct Target<'a> {
    bench: Bench<'a>,
    hosts: BTreeMap<u64, String>,
    server: Server,
    source: Source,
}

impl Files {
    pub(super) fn export(world: &World, backup: &Backup, weight: Weight) -> Result<Self> {
        let folder = world.folder().join("exported");
        let collections = backup
            .manifest
            .clone()
            .context("the backup has no manifest")?
            .collections;
        for file in collections.iter().flat_map(|entry| &entry.files) {
            let path = folder.join(&file.path);
            fs::create_dir_all(path.parent().context("the file has no folder")?)?;
            fs::write(&path, backup.read(file)?)?;
            fs::File::open(path)?.sync_all()?;
        }
        Ok(Self {
            folder,
            collections,
            weight,
            direct: Direct::new()?,
        })
    }

    /// Restores `at_once` collections at a time, each with at least `points` points. Returns the time in seconds from
    /// creating the first collection until all replicas are Active and have equal point counts.
    pub(super) async fn restore(
        &self,
        plan: &Plan,
        source: Source,
        at_once: usize,
        points: u64,
    ) -> Result<f64> {
        let mut bench = Bench::new(&plan.qdrant, plan.zones)?;
        bench.form(SHARDS * COPIES).await?;
        let mut hosts = BTreeMap::new();
        for host in bench.hosts() {
            let cluster = self.direct.get(&host, "/cluster").await?;
            let peer = cluster.get("peer_id").and_then(serde_json::Value::as_u64);
            hosts.insert(peer.context("Qdrant reports no peer id")?, host);
        }
        let server = Server::start(self.folder.clone()).await?;
        let target = Target {
            bench,
            hosts,
            server,
            source,
        };
        let begun = Instant::now();
        let restores: Vec<_> = self
            .collections
            .iter()
            .map(|entry| self.collection(&target, entry, points))
            .collect();
        futures::stream::iter(restores)
            .buffer_unordered(at_once)
            .try_collect::<()>()
            .await?;
        let seconds = begun.elapsed().as_secs_f64();
        target.bench.end().await;
        Ok(seconds)
    }

    async fn collection(
        &self,
        target: &Target<'_>,
        entry: &ManifestCollection,
        points: u64,
    ) -> Result<()> {
        let (direct, name) = (&self.direct, entry.name.0.as_str());
        let first = target
            .hosts
            .values()
            .next()
            .context("the cluster is empty")?;
        direct
            .create(first, name, self.weight, SHARDS, COPIES)
            .await?;
        let replicas = self.active(first, name).await?.all;
        let counts = replicas.iter().map(|(shard, peer, _)| async move {
            let host = target
                .hosts
                .get(peer)
                .context("a replica has an unknown peer")?;
            let file = entry
                .files
                .iter()
                .find(|file| u64::from(file.shard.0) == *shard);
            let file = file.context("a shard has no file")?;
            let location = match target.source {
                Source::Http => target.server.location(&file.path),
                Source::Directory => {
                    let folder = target
                        .bench
                        .folder_of(host)
                        .join(format!("snapshots/{name}/shards/{shard}"));
                    fs::create_dir_all(&folder)?;
                    fs::hard_link(self.folder.join(&file.path), folder.join(SNAPSHOT))?;
                    SNAPSHOT.to_owned()
                }
            };
            let sha256 = file.sha256.map(|hash| hash.to_string());
            self.active(host, name).await?;
            direct
                .recover(host, name, *shard, &location, sha256.as_deref())
                .await?;
            anyhow::Ok((*shard, direct.count_copy(host, name, *shard).await?))
        });
        let counts: BTreeSet<_> = try_join_all(counts).await?.into_iter().collect();
        self.active(first, name).await?;
        ensure!(
            counts.len() == SHARDS,
            "the replicas of {name} differ: {counts:?}"
        );
        let found: u64 = counts.iter().map(|(_, count)| count).sum();
        ensure!(found >= points, "{name} has only {found} points");
        Ok(())
    }

    /// Waits until `host` lists all replicas of the collection as Active.
    async fn active(&self, host: &str, name: &str) -> Result<Copies> {
        let begun = Instant::now();
        loop {
            match self.direct.copies(host, name).await {
                Ok(replicas) if replicas.settled(SHARDS * COPIES) => return Ok(replicas),
                _ => ensure!(
                    begun.elapsed() < LIMIT,
                    "the replicas of {name} are not Active on {host}"
                ),
            }
            tokio::time::sleep(timing::LOOK_AT_COPIES).await;
        }
    }
}

/// Serves a directory over HTTP until it is dropped.
struct Server {
    address: std::net::SocketAddr,
    _task: AbortOnDropHandle<()>,
}

impl Server {
    async fn start(folder: PathBuf) -> Result<Self> {
        let listener = tokio::net::TcpListener::bind((std::net::Ipv4Addr::LOCALHOST, 0)).await;
        let listener = listener.context("bind a port")?;
        let address = listener.local_addr().context("a port")?;
        let folder = Arc::new(folder);
        let app = axum::Router::new()
            .route("/{*file}", axum::routing::get(give))
            .with_state(folder);
        let served = tokio::spawn(async move {
            // The server runs until the measurement ends, so its result is ignored.
            let _ = axum::serve(listener, app).await;
        });
        Ok(Self {
            address,
            _task: AbortOnDropHandle::new(served),
        })
    }

    fn location(&self, path: &str) -> String {
        format!("http://{}/{path}", self.address)
    }
}

async fn give(State(folder): State<Arc<PathBuf>>, Path(path): Path<String>) -> Response {
    let file = tokio::fs::File::open(folder.join(path)).await;
    let Ok(file) = file else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let pieces = futures::stream::unfold(file, |mut file| async move {
        let mut bytes = vec![0; PIECE];
        match file.read(&mut bytes).await {
            Ok(0) => None,
            Ok(read) => {
                bytes.truncate(read);
                Some((Ok::<_, std::io::Error>(Bytes::from(bytes)), file))
            }
            Err(why) => Some((Err(why), file)),
        }
    });
    Body::from_stream(pieces).into_response()
}
