//! Deletes two points of [`NOTES`], and checks what putting them back has done.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use axum::http::Method;
use serde_json::{Value, json};

use super::case::SECOND_COPY;
use super::cluster::Cluster;
use super::data::Version::{Live, Logged};
use super::data::{NOTES, OTHER};
use crate::qdrant::standins::REST;

/// The points that are deleted. A client may write the second again.
const DELETED: [u64; 2] = [0, 1];
/// The version that it writes.
const REWRITTEN: u64 = 9;

impl Cluster {
    pub(super) async fn delete_points(&self) -> Result<()> {
        let path = format!("/collections/{NOTES}/points/delete?wait=true");
        let deletion = self.qdrant(2, Method::POST, &path, json!({"points": DELETED}));
        deletion.await.map(drop)
    }

    pub(super) async fn write_a_deleted_point(&self) {
        let point =
            json!({"id": DELETED[1], "vector": [1.0, 0.0], "payload": {"version": REWRITTEN}});
        let path = format!("/collections/{NOTES}/points?wait=true");
        let write = self.request((3, REST), Method::PUT, &path, json!({"points": [point]}));
        assert_eq!(write.await.0, 200, "a client's write is refused");
    }

    pub(super) async fn ensure_no_temporary_collection(&self) -> Result<()> {
        let leader = self.leader().context("there is no leader")?.number;
        let mut names = self.client_of(leader).collections().await?;
        names.retain(|it| ![NOTES, OTHER, SECOND_COPY].contains(&it.as_str()));
        ensure!(names.is_empty(), "{names:?} is left over");
        Ok(())
    }

    /// No point is overwritten, and a finished restore has brought back all others.
    pub(super) async fn check_put_back(
        &self,
        has_finished: bool,
        is_rewritten: bool,
    ) -> Result<()> {
        self.ensure_no_temporary_collection().await?;
        let (logged, live) = (Logged as u64, Live as u64);
        let second = if is_rewritten { REWRITTEN } else { logged };
        let all_back = BTreeMap::from([(0, logged), (1, second), (2, live), (3, live)]);
        for task in self.living() {
            let version = |it: &Value| it["id"].as_u64().zip(it["payload"]["version"].as_u64());
            let points = self.points_of(task.number, NOTES, 0).await?;
            let found = BTreeMap::from_iter(points.iter().filter_map(version));
            let mut expected = all_back.clone();
            expected
                .retain(|id, version| has_finished || *version != logged || found.contains_key(id));
            ensure!(
                found == expected,
                "{NOTES} has {found:?} instead of {expected:?}"
            );
        }
        Ok(())
    }
}
