//! What goes on while the requests of a history are sent: backups, uploads, snapshot streams, transfers and crashes.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use jiff::Timestamp;
use rand::distr::{Alphanumeric, SampleString};
use reqwest::Method;
use serde_json::json;
use tokio::task::JoinSet;

use super::player::Tally;
use crate::direct::Direct;
use crate::histories::application::Application;
use crate::histories::check::layout::Layout;
use crate::histories::check::unserved;
use crate::histories::model::Model;
use crate::histories::model::point::{Payload, Point};
use crate::histories::model::request::{Change, Edit, Keys, Request, Selector, Write, Writes};
use crate::histories::step::{Replica, Step};
use crate::histories::wire::client::{self, Error};
use crate::lock;
use crate::scenarios::prelude::*;
use crate::world::{backups, uploads};

/// How long a step waits for the first bytes of a stream.
const OPENING: Duration = Duration::from_secs(2);
/// Ids that the generator does not use.
const BALLAST_IDS: Range<u64> = 900..904;
/// The replication factor of a cluster with enough nodes.
const REPLICAS: usize = 3;
const BALLAST_BLOCK: usize = 128 << 10;
const BALLAST_BLOCKS: usize = 16;

#[derive(Default)]
pub(super) struct Disturbances {
    streams: JoinSet<()>,
    /// The crashes since the cluster was last seen healthy. Each returns its time.
    crashes: JoinSet<Timestamp>,
    /// The names of their tasks.
    crashed: BTreeSet<String>,
    /// From each earlier crash until all nodes were back.
    pub(super) past_crashes: Vec<RangeInclusive<Timestamp>>,
    pub(super) replacements: Vec<Replacement>,
}

/// An upload, even of one shard, has deleted a collection and created it again. In between, neither it nor its aliases
/// existed.
pub(super) struct Replacement {
    pub collection: String,
    pub times: RangeInclusive<Timestamp>,
}

/// A replica that exists, and the layout that its node reports.
struct Located {
    task: Arc<Task>,
    layout: Layout,
    shard: u32,
}

impl Disturbances {
    /// Whether a crash can explain a request without an answer.
    pub(super) fn is_crashing(&self) -> bool {
        !self.crashes.is_empty()
    }

    pub(super) fn has_crashed(&self, task: &Task) -> bool {
        self.crashed.contains(&task.name())
    }

    /// Waits until the pending crashes have happened and all nodes are back.
    pub(super) async fn recover(&mut self, application: &Application<'_>) -> Result<(), Failure> {
        if self.is_crashing() {
            let times = std::mem::take(&mut self.crashes).join_all().await;
            settled(application.world).await?;
            self.crashed.clear();
            let until_now = times.into_iter().map(|it| it..=Timestamp::now());
            self.past_crashes.extend(until_now);
        }
        Ok(())
    }

    pub(super) async fn end(&mut self, application: &Application<'_>) -> Result<(), Failure> {
        self.streams.shutdown().await;
        self.recover(application).await
    }

    /// Starts a disturbance. It is skipped if the cluster cannot take it at the moment, and then not counted.
    pub(super) async fn begin(
        &mut self,
        application: &Application<'_>,
        step: &Step,
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        let (count, begun) = match step {
            Step::Send(..)
            | Step::Read(..)
            | Step::Check
            | Step::DeleteBackup(_)
            | Step::Idle(_)
            | Step::Snapshot(_)
            | Step::PutBack(_)
            | Step::Restore { .. }
            | Step::StoreOutage { .. }
            | Step::Partition(_)
            | Step::End(_) => return Ok(()),
            Step::Crash { node, millis } => {
                self.crash(application, *node, Duration::from_millis(*millis))
                    .await?;
                (&mut tally.crashes, Ok(true))
            }
            Step::Backup => (&mut tally.backups, back_up(application).await),
            Step::Upload { replica, is_whole } => (
                &mut tally.uploads,
                upload(application, replica, *is_whole, &mut self.replacements).await,
            ),
            Step::Stream { replica, millis } => {
                let time = Duration::from_millis(*millis);
                (
                    &mut tally.streams,
                    self.stream(application, replica, time).await,
                )
            }
            Step::Transfer { replica, method } => (
                &mut tally.transfers,
                change_replica(application, replica, Some(method)).await,
            ),
            Step::DropReplica(replica) => (
                &mut tally.transfers,
                change_replica(application, replica, None).await,
            ),
        };
        match begun {
            Ok(begun) => *count += usize::from(begun),
            Err(Error::Refused(..)) => {}
            Err(_) if self.is_crashing() => {}
            Err(error) => return Err(unserved(error)),
        }
        Ok(())
    }

    /// Lets the previous crash end first, because the entrypoint gives up on a Qdrant that keeps exiting.
    async fn crash(
        &mut self,
        application: &Application<'_>,
        node: Option<usize>,
        delay: Duration,
    ) -> Result<(), Failure> {
        self.recover(application).await?;
        let mut tasks = application.world.ecs.running();
        if let Some(node) = node {
            tasks = tasks.into_iter().cycle().skip(node).take(1).collect();
        }
        let victims: Vec<_> = tasks.iter().collect();
        (application.world).fault(&victims, format!("kill -9 of Qdrant in {delay:?}"));
        self.crashed.extend(tasks.iter().map(|task| task.name()));
        self.crashes.spawn(async move {
            tokio::time::sleep(delay).await;
            let time = Timestamp::now();
            tasks.iter().for_each(|task| task.crash());
            time
        });
        Ok(())
    }

    /// Opens a snapshot stream, and holds it for a while without reading more.
    async fn stream(
        &mut self,
        application: &Application<'_>,
        replica: &Replica,
        time: Duration,
    ) -> Result<bool, Error> {
        let Some(Located { task, shard, .. }) = locate(application, replica).await? else {
            return Ok(false);
        };
        let name = &replica.collection;
        let path = format!("/collections/{name}/shards/{shard}/snapshot");
        let open = async {
            let request = application.client.request(&task, Method::GET, &path);
            let mut response = request.send().await?.error_for_status()?;
            response.chunk().await.map(|_| response)
        };
        // A shard may be busy with an earlier stream, or be replaced by a transfer.
        let Ok(Ok(response)) = tokio::time::timeout(OPENING, open).await else {
            return Ok(false);
        };
        self.streams.spawn(async move {
            tokio::time::sleep(time).await;
            drop(response);
        });
        Ok(true)
    }
}

/// Writes and deletes large points. Their bytes stay in the segments, so that a snapshot exceeds the buffers of its
/// stream, and a client that stops reading keeps the segments frozen.
pub(super) fn ballast(model: &Model, collection: &str) -> Option<Request> {
    let mut targets = model.schema.targets();
    let target = targets.find(|target| target.collection == collection)?;
    // The block is longer than what Qdrant's compression looks back.
    let block = Alphanumeric.sample_string(&mut rand::rng(), BALLAST_BLOCK);
    let point = Point {
        payload: Payload::from_iter([("x".into(), block.repeat(BALLAST_BLOCKS).into())]),
        ..Point::default()
    };
    let upsert = Write::upsert(BALLAST_IDS.map(|id| (id, point.clone())).collect());
    let delete = Write::Edit(Selector::Ids(BALLAST_IDS.collect()), Edit::Delete);
    let writes = Writes {
        keys: target.key.map(Keys::One),
        wait: true,
        writes: vec![upsert, delete],
    };
    Some(Request::Change(target.collection, Change::Points(writes)))
}

async fn upload(
    application: &Application<'_>,
    replica: &Replica,
    is_whole: bool,
    replacements: &mut Vec<Replacement>,
) -> Result<bool, Error> {
    let Some(Located { task, shard, .. }) = locate(application, replica).await? else {
        return Ok(false);
    };
    let (host, name) = (task.address.to_string(), &replica.collection);
    let round_trip = async {
        let direct = Direct::new()?;
        let mut path = format!("/collections/{name}");
        let file = if is_whole {
            direct.snapshot(&host, name).await?
        } else {
            path = format!("{path}/shards/{shard}");
            direct.download(&host, &format!("{path}/snapshot")).await?
        };
        // Meanwhile another task gets a repeat, and the snapshot of another collection.
        let second = application
            .world
            .ecs
            .running()
            .pop()
            .context("no task runs")?
            .address
            .to_string();
        let targets = Vec::from_iter(lock(&application.history).model().points.keys().cloned());
        let (mut others, mut replaced) = (Vec::new(), vec![name]);
        if let Some(other) = targets.iter().find(|it| is_whole && it.collection != *name) {
            let other_file = direct.snapshot(&second, &other.collection).await?;
            others.push((format!("/collections/{}", other.collection), other_file));
            replaced.push(&other.collection);
        }
        let (before, began) = (uploads::all(application.world)?, Timestamp::now());
        let own = [(&host, &path, &file), (&second, &path, &file)].into_iter();
        let all = own.chain(others.iter().map(|(path, file)| (&second, path, file)));
        try_join_all(all.map(|(host, path, file)| direct.upload(host, path, "", file))).await?;
        replacements.extend(replaced.into_iter().map(|name| Replacement {
            collection: name.clone(),
            times: began..=Timestamp::now(),
        }));
        let mut new = uploads::all(application.world)?;
        new.retain(|it| before.iter().all(|earlier| earlier.token != it.token));
        ensure!(
            new.len() == 1 + others.len(),
            "the requests have become the restores {new:?}"
        );
        Ok(())
    };
    let failed = |why: anyhow::Error| {
        Error::Failed(format!("upload a snapshot of {name}"), format!("{why:#}"))
    };
    round_trip.await.map(|()| true).map_err(failed)
}

/// Requests a backup, unless an earlier request is still waiting.
async fn back_up(application: &Application<'_>) -> Result<bool, Error> {
    let Some(task) = client::serving(application.world).pop() else {
        return Ok(false);
    };
    match backups::ask(&task, None)
        .await
        .map_err(|error| format!("{error:#}"))
    {
        Ok(_) => Ok(true),
        Err(why) if why.contains("returned 409") => Ok(false),
        Err(why) => Err(Error::Failed("request a backup".into(), why)),
    }
}

async fn locate(
    application: &Application<'_>,
    replica: &Replica,
) -> Result<Option<Located>, Error> {
    let nodes = client::serving(application.world);
    let Some(task) = nodes.into_iter().cycle().nth(replica.node) else {
        return Ok(None);
    };
    let name = &replica.collection;
    let layout = Layout::read(&application.client, &task, &|other| other == name).await?;
    let shards = layout
        .collections
        .values()
        .flat_map(|collection| &collection.shards);
    let local =
        shards.filter(|(_, replicas)| replicas.get(&layout.peer).is_some_and(|it| it.active()));
    let shard = local.map(|(shard, _)| *shard).cycle().nth(replica.shard);
    Ok(shard.map(|shard| Located {
        task,
        layout,
        shard,
    }))
}

/// Overwrites a replica by a transfer with this method, or drops it. All replicas of the shard must be Active.
async fn change_replica(
    application: &Application<'_>,
    replica: &Replica,
    method: Option<&str>,
) -> Result<bool, Error> {
    let Some(Located {
        task,
        layout,
        shard,
    }) = locate(application, replica).await?
    else {
        return Ok(false);
    };
    let replicas = layout
        .collections
        .values()
        .filter_map(|it| it.shards.get(&shard))
        .flatten();
    let active: Vec<u64> = replicas
        .filter(|(_, it)| it.active())
        .map(|(peer, _)| *peer)
        .collect();
    let source = active.iter().find(|peer| **peer != layout.peer);
    let Some(source) = source.filter(|_| active.len() == application.world.size().min(REPLICAS))
    else {
        return Ok(false);
    };
    let body = match method {
        Some(method) => json!({"replicate_shard": {
            "shard_id": shard, "from_peer_id": source, "to_peer_id": layout.peer, "method": method,
        }}),
        None => json!({"drop_replica": {"shard_id": shard, "peer_id": layout.peer}}),
    };
    let path = format!("/collections/{}/cluster", replica.collection);
    application.client.post(&task, &path, &body).await?;
    Ok(true)
}
