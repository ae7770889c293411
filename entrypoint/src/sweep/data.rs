//! The collections that every case begins with, and how to tell which version a name serves.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use axum::http::Method;
use planner::records::backup::ids::BackupId;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::network::{CONTROL, REST};
use crate::clock;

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
    /// In no backup.
    Live = 3,
}

fn points(version: Version) -> Vec<Value> {
    let point =
        |id| json!({"id": id, "vector": [1.0, 0.0], "payload": {"version": version as u64}});
    (0..version as u64).map(point).collect()
}

/// Writes the disks and the store that the cases copy. Returns the first backup.
pub(super) fn prepare(root: &Path) -> BackupId {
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
        for version in [Version::Restored, Version::BackedUp, Version::Live] {
            for name in [NOTES, OTHER] {
                cluster.write(name, version).await.unwrap();
            }
            if version != Version::Live {
                let backup = cluster.request(
                    (1, CONTROL),
                    Method::POST,
                    "/v1/backups",
                    json!({"owner": "ann"}),
                );
                assert_eq!(backup.await.0, 202);
                cluster.settle().await.unwrap();
            }
        }
        let backups = cluster.tasks[0].store.list_backup_ids().await.unwrap();
        assert_eq!(backups.len(), 2);
        *backups.first().unwrap()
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
    async fn write(&self, name: &str, version: Version) -> Result<()> {
        let (path, body) = (
            format!("/collections/{name}/points?wait=true"),
            json!({"points": points(version)}),
        );
        self.qdrant(1, Method::PUT, &path, body).await.map(drop)
    }

    /// What `name` serves; `None` if it is free. Fails unless it is open, and whole on every replica.
    pub(super) async fn version_of(&self, name: &str) -> Result<Option<Version>> {
        let path = format!("/collections/{name}");
        if self
            .request((1, REST), Method::GET, &path, Value::Null)
            .await
            .0
            == 404
        {
            return Ok(None);
        }
        let mut found = Vec::new();
        for task in &self.tasks {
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
        for version in [Version::Restored, Version::BackedUp, Version::Live] {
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
