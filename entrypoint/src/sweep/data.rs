//! The collections that every case begins with, and how to tell which version a name serves.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use axum::http::Method;
use planner::records::backup::ids::BackupId;
use planner::time::Utc;
use serde_json::{Value, json};

use super::cluster::{Cluster, STORE_ID};
use super::network::CONTROL;
use super::task::task_id;
use crate::backup::write_log::shipper::{LocalQdrant, Worker};
use crate::clock;
use crate::qdrant::standins::REST;

pub(super) const NOTES: &str = "notes";
/// An alias of [`NOTES`].
pub(super) const ALIAS: &str = "current";
pub(super) const OTHER: &str = "other";

/// A state of a collection. Each has as many points as its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    /// In the first backup, which the restores use.
    Restored = 1,
    /// In the second and last backup.
    BackedUp = 2,
    /// In the write log. Only [`NOTES`] has had it.
    Logged = 3,
    /// Nowhere in the store.
    Live = 4,
}

const VERSIONS: [Version; 4] = [
    Version::Restored,
    Version::BackedUp,
    Version::Logged,
    Version::Live,
];

/// What the restores ask for.
#[derive(Clone, Copy)]
pub(super) struct Sources {
    pub backup: BackupId,
    /// When [`NOTES`] had [`Version::Logged`].
    pub time: Utc,
}

/// The folder of another cluster's store, which has the same backups.
pub(super) const OTHER_STORE: &str = "other-store";

fn points(version: Version) -> Vec<Value> {
    let point =
        |id| json!({"id": id, "vector": [1.0, 0.0], "payload": {"version": version as u64}});
    (0..version as u64).map(point).collect()
}

/// Writes the disks and the stores that the cases copy.
pub(super) fn prepare(root: &Path) -> Sources {
    clock::simulated::run("2026-03-01T10:00:00Z".parse().unwrap(), async {
        let cluster = Cluster::start(root, 1, Arc::default()).await;
        for name in [NOTES, OTHER] {
            let config = json!({"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 1, "replication_factor": 3});
            cluster
                .qdrant(1, Method::PUT, &format!("/collections/{name}"), config)
                .await
                .unwrap();
        }
        let alias =
            json!({"actions": [{"create_alias": {"alias_name": ALIAS, "collection_name": NOTES}}]});
        cluster
            .qdrant(1, Method::POST, "/collections/aliases", alias)
            .await
            .unwrap();
        for version in [Version::Restored, Version::BackedUp] {
            for name in [NOTES, OTHER] {
                cluster.write(name, version).await.unwrap();
            }
            let backup = cluster.request(
                (1, CONTROL),
                Method::POST,
                "/v1/backups",
                json!({"owner": "ann"}),
            );
            assert_eq!(backup.await.0, 202);
            cluster.settle().await.unwrap();
        }
        let other = root.join(OTHER_STORE);
        fs::create_dir(&other).unwrap();
        copy(&root.join("store"), &other);
        let identity = json!({"format": 1, "store_id": STORE_ID, "service": "production"});
        fs::write(other.join("identity.json"), identity.to_string()).unwrap();

        cluster.write(NOTES, Version::Logged).await.unwrap();
        ship_log(&cluster).await;
        let time = clock::now_utc().unwrap();
        for name in [NOTES, OTHER] {
            cluster.write(name, Version::Live).await.unwrap();
        }
        let backups = cluster.tasks[0].store.list_backup_ids().await.unwrap();
        assert_eq!(backups.len(), 2);
        let backup = *backups.first().unwrap();
        Sources { backup, time }
    })
}

/// Lets every task ship what it has logged. The shipper's own thread would not follow the simulated time.
async fn ship_log(cluster: &Cluster) {
    let mut workers = Vec::new();
    for task in &cluster.tasks {
        let local = LocalQdrant {
            task: task_id(task.number),
            storage: task.storage.clone(),
            client: task.client.clone(),
            qdrant_version: "1.19.0".to_owned(),
        };
        let mut worker = Worker::new(
            local,
            task.store.clone(),
            Box::new(|_, _| bail!("the log is whole")),
        );
        worker.generation = Some(cluster.generation.clone());
        workers.push(worker);
    }
    let now = || clock::now().as_millisecond().try_into().unwrap();
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        for worker in &mut workers {
            let mut problem = None;
            while worker.step(&now, false, &mut problem).unwrap() {}
            assert!(problem.is_none(), "{problem:?}");
        }
    }
}

pub(super) fn copy(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            fs::create_dir(&target).unwrap();
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

impl Cluster {
    async fn write(&self, name: &str, version: Version) -> Result<()> {
        let (path, body) = (
            format!("/collections/{name}/points?wait=true"),
            json!({"points": points(version)}),
        );
        self.qdrant(2, Method::PUT, &path, body).await.map(drop)
    }

    /// What `name` serves; `None` if it is free. Fails unless it is open, and whole on every replica.
    pub(super) async fn version_of(&self, name: &str) -> Result<Option<Version>> {
        let (path, leader) = (
            format!("/collections/{name}"),
            self.leader().context("there is no leader")?.number,
        );
        if self
            .request((leader, REST), Method::GET, &path, Value::Null)
            .await
            .0
            == 404
        {
            return Ok(None);
        }
        let mut found = Vec::new();
        for task in self.living() {
            let (path, all) = (
                format!("{path}/shards/0/points/scroll"),
                json!({"with_payload": true}),
            );
            let page = self.qdrant(task.number, Method::POST, &path, all).await?;
            let points = page["points"].as_array().context("a page has points")?;
            found.push(
                points
                    .iter()
                    .map(|it| it["payload"].clone())
                    .collect::<Vec<_>>(),
            );
        }
        ensure!(
            found.iter().all(|it| *it == found[0]),
            "the replicas of {name} differ: {found:?}"
        );
        for version in VERSIONS {
            if points(version)
                .iter()
                .map(|it| &it["payload"])
                .eq(&found[0])
            {
                self.write(name, version).await?;
                return Ok(Some(version));
            }
        }
        bail!("{name} serves {:?}", found[0])
    }
}
