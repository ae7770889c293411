//! The client that takes, downloads and uploads Qdrant's own collection snapshots.
//!
//! During one fault, it uploads a snapshot as a new collection. During the next
//! fault, it takes a snapshot of that collection and deletes the collection. Each upload uses either such a snapshot or
//! one from a standalone Qdrant.

use std::ops::Range;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result};
use reqwest::Method;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::clients::{Clients, Op, POINTS, PointWrite, collection, pace};
use crate::bench::raw::Bench;
use crate::direct::{Direct, with_snapshot};
use crate::ecs::task::Task;
use crate::histories::application::Application;
use crate::histories::model::request::{Change, Index, NewCollection, Request};
use crate::histories::step::Via;
use crate::histories::wire::client::{self, Error, nodes};
use crate::histories::wire::rest;
use crate::lock;
use crate::verdict::Failure;
use crate::world::{World, restores};

pub(super) const PREFIX: &str = "upload_";
/// The ids of the points in every uploaded snapshot.
const IDS: Range<u64> = 0..200;
const TIMEOUT: Duration = Duration::from_secs(5);
/// An upload waits for the repair.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Snapshots<'c> {
    clients: &'c Clients<'c>,
    of_single_node: Vec<u8>,
    /// A snapshot taken on the cluster from a previously uploaded collection, kept for a later upload.
    of_cluster: Mutex<Option<Vec<u8>>>,
    /// The history of the newest upload, whose prefix is the name of its collection.
    newest: Mutex<Option<Rc<Application<'c>>>>,
}

impl<'c> Snapshots<'c> {
    pub(super) async fn new(clients: &'c Clients<'c>) -> Result<Self> {
        let snapshot = single_node_snapshot(clients.world).await;
        Ok(Self {
            clients,
            of_single_node: snapshot.context("take the snapshot of a single node")?,
            of_cluster: Mutex::default(),
            newest: Mutex::default(),
        })
    }

    pub(super) fn newest(&self) -> Option<Rc<Application<'c>>> {
        lock(&self.newest).clone()
    }

    /// Takes or uploads one snapshot, at a random moment early in a fault.
    pub(super) async fn run(
        &self,
        may_upload: bool,
        pause: &CancellationToken,
    ) -> Result<(), Failure> {
        let clients = self.clients;
        if !pace(pause, Duration::from_millis(rand::random_range(0..1500))).await {
            return Ok(());
        }
        let Some(node) = nodes(clients.world).pop() else {
            return Ok(());
        };
        if let Some(upload) = self
            .newest()
            .filter(|upload| exists(clients.world, &upload.prefix))
        {
            let name = &upload.prefix;
            if let Some(holder) = holder(clients.world, name) {
                match self.take(&holder, name).await {
                    Ok(snapshot) => *lock(&self.of_cluster) = Some(snapshot),
                    Err(error) => clients
                        .world
                        .step(format!("No snapshot of {name}: {error}")),
                }
            }
            let request = Request::DeleteCollection(name.clone());
            if let Err(error) = upload.record(&node, &request, TIMEOUT).await {
                clients
                    .world
                    .step(format!("{name} may not be deleted: {error}"));
            }
            return Ok(());
        }
        if may_upload && rand::random() {
            if let Err(error) = self.upload(&node).await {
                clients.world.step(format!("The upload failed: {error:#}"));
            }
            // Its restore outlives the task that received it.
            let has_ended = async || {
                let job = restores::job(&*clients.world.leader()?).await?;
                anyhow::ensure!(job.as_ref().is_none_or(|it| it.has_ended()), "{job:?}");
                Ok(())
            };
            return clients
                .world
                .eventually("the upload's restore ends", has_ended)
                .await;
        }
        // Snapshot the collection that clients are writing to. The snapshot must not disrupt their writes.
        if let Err(error) = self.take(&node, POINTS).await {
            clients
                .world
                .step(format!("No snapshot of {POINTS}: {error}"));
        }
        Ok(())
    }

    /// Once the upload is answered, its collection must exist with all of its points.
    async fn upload(&self, node: &Task) -> Result<()> {
        let (clients, world) = (self.clients, self.clients.world);
        let collection = clients.new_name(PREFIX);
        let of_cluster = lock(&self.of_cluster).take();
        let of_cluster = of_cluster.filter(|_| rand::random());
        let origin = if of_cluster.is_some() {
            "this cluster"
        } else {
            "a single node"
        };
        let route = format!("{} with a snapshot of {origin}", node.name());
        world.step(format!("Uploading {collection} via {route}"));
        world.repairing.unpromised(&collection);
        let upload = Rc::new(Application::new(world, &collection)?);
        let begin = |request| lock(&upload.history).begin(request, &route, world.timeline.now());
        let calls: Vec<_> = content(&collection).into_iter().map(begin).collect();
        *lock(&self.newest) = Some(Rc::clone(&upload));
        let path = format!("/collections/{collection}/snapshots/upload");
        let request = clients.shared.client.request(node, Method::POST, &path);
        let file = of_cluster.as_ref().unwrap_or(&self.of_single_node);
        let request = with_snapshot(request, &collection, file);
        client::result(request.timeout(UPLOAD_TIMEOUT)).await?;
        for call in calls {
            lock(&upload.history).end(call, world.timeline.now(), Ok(()));
        }
        Ok(())
    }

    /// Takes a snapshot, downloads it and deletes it on the node.
    async fn take(&self, node: &Task, collection: &str) -> Result<Vec<u8>, Error> {
        let request = |method, path: &str| {
            self.clients
                .shared
                .client
                .request(node, method, path)
                .timeout(TIMEOUT)
        };
        let path = format!("/collections/{collection}/snapshots");
        let taken = client::result(request(Method::POST, &path)).await?;
        let name = taken.get("name").and_then(Value::as_str);
        let name = name.ok_or_else(|| Error::Failed(node.name(), taken.to_string()))?;
        let path = format!("{path}/{name}");
        let snapshot = client::body(request(Method::GET, &path)).await?;
        client::result(request(Method::DELETE, &path)).await?;
        Ok(snapshot)
    }
}

/// Whether any node lists the collection.
fn exists(world: &World, collection: &str) -> bool {
    world.watcher().is_ok_and(|watcher| {
        let look = watcher.latest();
        let mut views = look.live().filter_map(|holder| holder.collections.as_ref());
        views.any(|collections| collections.contains_key(collection))
    })
}

/// Finds a node with a complete replica of an uploaded collection, whose recovery has therefore ended.
fn holder(world: &World, collection: &str) -> Option<Arc<Task>> {
    let look = world.watcher().ok()?.latest();
    let holder = look.live().find(|holder| {
        let replica = || {
            let shards = &holder.collections.as_ref()?.get(collection)?.shards;
            shards.values().next()?.get(&holder.peer()?)
        };
        replica().is_some_and(|replica| replica.active() && replica.points == Some(IDS.end))
    })?;
    world.ecs.task(&format!("t{}", holder.task))
}

/// The requests that make a collection like the one in every snapshot. Each of its payload indexes adds a Raft entry when
/// the snapshot is recovered.
fn content(name: &str) -> Vec<Request> {
    let settings = [
        ("wal_config".into(), json!({"wal_capacity_mb": 1})),
        (
            "optimizers_config".into(),
            json!({"default_segment_number": 1}),
        ),
    ];
    let new = NewCollection {
        settings: settings.into_iter().collect(),
        ..collection(1)
    };
    let index = |key: &str| {
        Request::Change(
            name.into(),
            Change::CreateIndex(key.into(), Index::of_kind("integer")),
        )
    };
    let points = PointWrite::new(&name.into(), IDS, Op::Upsert).request(0);
    let filled = [Request::CreateCollection(name.into(), new), points];
    filled
        .into_iter()
        .chain(["upsert", "second", "third"].map(index))
        .collect()
}

/// Takes a collection snapshot on a standalone Qdrant, so that the collection has one replica.
async fn single_node_snapshot(world: &World) -> Result<Vec<u8>> {
    let mut single = Bench::new(&world.qdrant, 1)?;
    let (host, direct) = (single.form(1).await?.to_string(), Direct::new()?);
    for request in content("old") {
        let call = rest::encode(&request, &Via::default())?;
        direct.put(&host, &call.path, &call.body).await?;
    }
    let snapshot = direct.snapshot(&host, "old").await?;
    single.end().await;
    Ok(snapshot)
}
