//! Writes saved points back to their collection, as a client would.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use planner::repair::saved_points::may_restore_saved_point;
use qdrant_api::{Client, PointId, UpdateStatus, WholePoint};
use serde::{Deserialize, Serialize};

use super::{EntryId, Origin, SavedBatch, SavedPoint, SavedPoints};
use crate::repair::content::rules::TolerancesAndRateLimits;
use crate::repair::content::{digest, format_point_id, read_with_shrinking_limit};

/// After this time, a request returns and the client continues with another, so that no proxy times out.
const SLICE: Duration = Duration::from_secs(10);
const WRITE_TIMEOUT: Duration = Duration::from_secs(40);
/// How many of the written points, and of the skipped ones, a response names.
const NAMED: usize = 20;

/// A request to write saved points back.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = PutBackRequest)]
pub(crate) struct Request {
    /// The entry, from `GET /v1/saved-points`.
    #[schema(value_type = String, example = "20261230-1a2b3c4d")]
    pub id: EntryId,
    /// Also write the points that clients have changed or deleted since they were saved.
    #[serde(default)]
    #[serde(rename = "overwrite")]
    pub overwrite_client_changes: bool,
    /// Only count the points.
    #[serde(default)]
    pub dry_run: bool,
    /// The `next` of the previous response.
    #[serde(default)]
    pub offset: u64,
}

/// The result of writing saved points back.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = PutBackOutcome)]
pub(crate) struct Outcome {
    pub collection: String,
    /// The points that were written, or would be in a dry run.
    pub restored: u64,
    /// The ids of the first of those.
    #[serde(rename = "restored_ids")]
    pub first_restored_ids: Vec<String>,
    /// The points that were skipped because clients have changed or deleted them.
    #[serde(rename = "changed")]
    pub skipped_as_changed: u64,
    /// The ids of the first of those.
    #[serde(rename = "changed_ids")]
    pub first_skipped_ids: Vec<String>,
    /// The `offset` for the next request, unless all points are done.
    #[serde(rename = "next")]
    pub next_offset: Option<u64>,
}

impl Outcome {
    /// Adds the result of the next request.
    pub(crate) fn add(&mut self, mut more: Self) {
        for (earlier, ids) in [
            (&mut self.first_restored_ids, &mut more.first_restored_ids),
            (&mut self.first_skipped_ids, &mut more.first_skipped_ids),
        ] {
            ids.splice(..0, earlier.drain(..));
            ids.truncate(NAMED);
        }
        *self = Self {
            restored: self.restored + more.restored,
            skipped_as_changed: self.skipped_as_changed + more.skipped_as_changed,
            ..more
        };
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum PutBackError {
    #[error("no points are saved as {0}; run `saved-points list`")]
    NoEntry(EntryId),
    #[error("collection {0:?} does not exist; restore or create it first")]
    NoCollection(String),
    #[error("{0:#}")]
    Failed(#[from] anyhow::Error),
}

impl SavedPoints {
    /// Writes the next points of an entry through the local Qdrant, oldest first.
    pub(crate) async fn put_back(
        &self,
        client: &Client,
        request: &Request,
    ) -> Result<Outcome, PutBackError> {
        let (began, client) = (Instant::now(), client.with_timeout(WRITE_TIMEOUT));
        let entry = self.entry(&request.id).await?;
        let (origin, parts) = entry.ok_or_else(|| PutBackError::NoEntry(request.id.clone()))?;
        let collection = origin.shard.collection.0.clone();
        let rules = match client.describe_collection(&collection).await {
            Err(error) if error.is_not_found() => {
                return Err(PutBackError::NoCollection(collection));
            }
            described => TolerancesAndRateLimits::from_collection_config(
                &described.map_err(anyhow::Error::from)?.config,
            ),
        };
        let mut outcome = Outcome {
            collection,
            ..Outcome::default()
        };
        let mut done = 0;
        for (file, count) in parts {
            let skipped = request.offset.saturating_sub(done).min(count);
            done += skipped;
            if skipped == count {
                continue;
            }
            let part = self.part(&file).await?;
            let mut points = part.points.get(skipped as usize..).unwrap_or_default();
            while !points.is_empty() {
                if done > request.offset && began.elapsed() >= SLICE {
                    outcome.next_offset = Some(done);
                    return Ok(outcome);
                }
                let batch = points
                    .split_at(points.len().min(rules.max_points_per_write))
                    .0;
                let count =
                    put_batch(&client, request, (&origin, &part), batch, &mut outcome).await?;
                (points, done) = (points.split_at(count).1, done + count as u64);
                if !request.dry_run {
                    tokio::time::sleep(rules.write_pause(count)).await;
                }
            }
        }
        Ok(outcome)
    }
}

/// Handles some of the first `points`, and returns how many.
async fn put_batch(
    client: &Client,
    request: &Request,
    (origin, part): (&Origin, &SavedBatch),
    points: &[SavedPoint],
    outcome: &mut Outcome,
) -> anyhow::Result<usize> {
    let (collection, key) = (&origin.shard.collection.0, origin.shard_key.as_ref());
    let ids: Vec<PointId> = points.iter().map(|it| it.point.id.clone()).collect();
    let read = |count| client.whole_points(collection, key, ids.split_at(count).0);
    let (count, current) = read_with_shrinking_limit(ids.len(), read).await?;
    let digest = |point: &WholePoint| (point.id.clone(), digest::digest(point, &part.tolerances));
    let current: BTreeMap<_, _> = current.iter().map(digest).collect();
    let mut writes = Vec::new();
    for SavedPoint {
        point,
        replica_digests,
    } in points.iter().take(count)
    {
        let named = if request.overwrite_client_changes
            || may_restore_saved_point(replica_digests, current.get(&point.id))
        {
            writes.push(point);
            &mut outcome.first_restored_ids
        } else {
            outcome.skipped_as_changed += 1;
            &mut outcome.first_skipped_ids
        };
        named.extend((named.len() < NAMED).then(|| format_point_id(&point.id)));
    }
    if !request.dry_run && !writes.is_empty() {
        let result = client.upsert_whole_points(collection, key, &writes).await?;
        anyhow::ensure!(
            result.status == UpdateStatus::Completed,
            "Qdrant has not confirmed the write"
        );
    }
    outcome.restored += writes.len() as u64;
    Ok(count)
}
