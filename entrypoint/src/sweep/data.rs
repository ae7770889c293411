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
        let shipping = cluster.ship_log(root);
        tokio::time::sleep(Duration::from_secs(3)).await;
        shipping.catch_up();
        drop(shipping);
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
    pub(super) async fn write(&self, name: &str, version: Version) -> Result<()> {
        let (path, body) = (
            format!("/collections/{name}/points?wait=true"),
            json!({"points": points(version)}),
        );
        self.qdrant(2, Method::PUT, &path, body).await.map(drop)
    }

    pub(super) async fn points_of(&self, task: u8, name: &str, shard: u32) -> Result<Vec<Value>> {
        let path = format!("/collections/{name}/shards/{shard}/points/scroll");
        let all = json!({"with_payload": true, "with_vector": true});
        let mut page = self.qdrant(task, Method::POST, &path, all).await?;
        Ok(serde_json::from_value(page["points"].take())?)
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
            let points = self.points_of(task.number, name, 0).await?;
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
