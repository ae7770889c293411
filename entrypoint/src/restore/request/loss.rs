//! What a restore request would delete, and the check that a confirmed request loses no more than its dry run showed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use planner::backup::write_log::fold::covers;
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use planner::records::RestoreJob;
use planner::records::backup::ManifestCollection;
use planner::records::write_log::{IDLE, Millis, UNSHIPPED, millis, second};
use planner::restore::decision::OperatorRestoreDecision;
use planner::time::Utc;
use qdrant_api::ReplicaState;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};
use utoipa::ToSchema;

use super::wording::IdleShards;
use super::{AcceptedRequest, RequestError, RestoreRequest, RestoreRequests, conflict};
use crate::backup::write_log::deletions;
use crate::log::error_chain;
use crate::qdrant::metadata;

/// The time for counting the points of all collections. A broken collection must not delay its own restore.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_COUNTS: usize = 4;

/// The response of `POST /v1/restores`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RestoreResponse {
    #[serde(flatten)]
    pub accepted: AcceptedRequest,
    /// Only a dry run has this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "deletes")]
    pub would_delete: Vec<CollectionToDelete>,
    /// The points in the backup, by the name of the restored collection. Only a dry run has this field.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub points: BTreeMap<CollectionName, u64>,
    /// For a dry run of `put_back`: the points that the write log shows as deleted since then, if it can tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted_since: Option<u64>,
    /// For a restore from the write log: the second up to which each shard has all writes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reaches: BTreeMap<CollectionName, Vec<(ShardId, Utc)>>,
    /// The request's time, as it was read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Utc>,
    /// What happens and what is lost, in sentences.
    pub does: Vec<String>,
    pub costs: Vec<String>,
}

impl From<AcceptedRequest> for RestoreResponse {
    fn from(accepted: AcceptedRequest) -> Self {
        Self {
            accepted,
            would_delete: Vec::new(),
            points: BTreeMap::new(),
            deleted_since: None,
            reaches: BTreeMap::new(),
            until: None,
            does: Vec::new(),
            costs: Vec::new(),
        }
    }
}

/// A collection in the cluster that the request would delete.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = DeletedCollection)]
pub(crate) struct CollectionToDelete {
    #[schema(value_type = String)]
    pub name: CollectionName,
    /// Qdrant's estimate. Null if the collection cannot be counted.
    pub points: Option<u64>,
}

/// Whether a node has had nothing to log since `reach`. An idle one records a poll only once a minute.
fn is_idle(reach: Utc, log_due: Millis, until: Utc) -> bool {
    second(log_due) <= reach && millis(until) <= log_due.saturating_add(IDLE + UNSHIPPED)
}

/// Fails if `lost` has a collection that the operator does not expect to lose.
pub(super) fn ensure_losses_expected<'a>(
    lost: impl IntoIterator<Item = &'a CollectionName>,
    expected: Option<&BTreeSet<CollectionName>>,
) -> Result<(), RequestError> {
    let Some(expected) = expected else {
        return Ok(());
    };
    let more = lost.into_iter().filter(|name| !expected.contains(*name));
    let more: Vec<_> = more.map(ToString::to_string).collect();
    match more.is_empty() {
        true => Ok(()),
        false => conflict(format!(
            "the request would now also lose {}; nothing was changed: repeat the dry run",
            more.join(", ")
        )),
    }
}

impl RestoreRequests {
    /// The response to a request. For a dry run, it says what `accepted` would delete and restore.
    pub(super) async fn response(
        &self,
        accepted: AcceptedRequest,
        collections: &[ManifestCollection],
        request: &RestoreRequest,
        log_due: &BTreeMap<PeerId, Millis>,
    ) -> Result<RestoreResponse, RequestError> {
        let mut response = RestoreResponse::from(accepted);
        if request.dry_run {
            response.would_delete = self.collections_to_delete(&response.accepted).await?;
        }
        let AcceptedRequest::ManualRestore(job) = &response.accepted else {
            return Ok(response.worded(request, &IdleShards::new()));
        };
        if request.dry_run {
            response.deleted_since = self.deleted_since(job, request).await;
        }
        let (mut idle, deadline) = (IdleShards::new(), Instant::now() + COUNT_TIMEOUT);
        for (name, collection) in &job.collections {
            let entry = collections
                .iter()
                .find(|it| it.name == collection.name_in_backup);
            if let Some(points) = entry.and_then(|it| it.points()).filter(|_| request.dry_run) {
                response.points.insert(name.clone(), points);
            }
            if let Some(entry) = entry.filter(|_| request.until.is_some() || job.folds()) {
                let times = entry.files.iter().map(|file| (file.shard, file.started));
                response.reaches.insert(name.clone(), times.collect());
                if let Some(until) = request.until.or(job.until) {
                    let shards = self.idle_shards(entry, until, log_due, deadline).await;
                    idle.extend(shards.into_iter().map(|shard| (name.clone(), shard)));
                }
            }
        }
        Ok(response.worded(request, &idle))
    }

    /// Up to how many points a job would put back. The log also has deletions of points that did not exist then.
    async fn deleted_since(&self, job: &RestoreJob, request: &RestoreRequest) -> Option<u64> {
        let has_log = self.has_write_log && job.source_store.is_none();
        let into = job.put_back.as_ref().filter(|_| has_log)?.into.clone();
        let span = request.until.unwrap_or(job.backup.time())
            ..job.requested_at.plus(Duration::from_secs(1));
        let deadline = Instant::now() + COUNT_TIMEOUT;
        let counted = deletions::count(&self.backup_store, &[into], span, deadline).await;
        counted.unwrap_or_else(|why| {
            tracing::debug!("Cannot count the deletions: {why:#}");
            None
        })
    }

    /// The shards whose log ends before `until` only because an Active replica has had nothing to log.
    async fn idle_shards(
        &self,
        entry: &ManifestCollection,
        until: Utc,
        log_due: &BTreeMap<PeerId, Millis>,
        deadline: Instant,
    ) -> Vec<ShardId> {
        if entry.files.iter().all(|file| covers(file.started, until)) {
            return Vec::new();
        }
        let cluster =
            match timeout_at(deadline, self.qdrant.collection_cluster(&entry.name.0)).await {
                Ok(Ok(cluster)) => cluster,
                Ok(Err(error)) => {
                    tracing::debug!(
                        "Cannot list the replicas of {}: {}",
                        entry.name,
                        error_chain(&error)
                    );
                    return Vec::new();
                }
                Err(_elapsed) => return Vec::new(),
            };
        let idle = entry.files.iter().filter(|file| {
            cluster
                .replicas()
                .filter(|it| it.shard_id == file.shard.0 && *it.state == ReplicaState::Active)
                .filter_map(|it| log_due.get(&PeerId(it.peer_id)))
                .any(|due| is_idle(file.started, *due, until))
        });
        idle.map(|file| file.shard).collect()
    }

    /// The collections that `accepted` would delete, with their points.
    async fn collections_to_delete(
        &self,
        accepted: &AcceptedRequest,
    ) -> Result<Vec<CollectionToDelete>, RequestError> {
        let names: Vec<CollectionName> = match accepted {
            AcceptedRequest::ManualRestore(job) => job.replaced_collections().cloned().collect(),
            AcceptedRequest::OperatorDecision(decision) => self.cleared_by(decision).await?,
        };
        let deadline = Instant::now() + COUNT_TIMEOUT;
        let counted = stream::iter(names).map(|name| self.counted(name, deadline));
        Ok(counted.buffered(CONCURRENT_COUNTS).collect().await)
    }

    /// The lost collections that disaster recovery has already created. It deletes no others.
    async fn cleared_by(
        &self,
        decision: &OperatorRestoreDecision,
    ) -> Result<Vec<CollectionName>, RequestError> {
        let record = metadata::DISASTER_RECOVERY_PROGRESS
            .read(&self.qdrant)
            .await?;
        let Some(record) = record.filter(|record| !record.finished) else {
            return Ok(Vec::new());
        };
        let existing = self.qdrant.collections().await?;
        let created = record
            .collections
            .into_keys()
            .filter(|name| existing.contains(&name.0));
        Ok(created
            .filter(|name| decision.collections_accepted_as_lost.contains(name))
            .collect())
    }

    async fn counted(&self, name: CollectionName, deadline: Instant) -> CollectionToDelete {
        let points = match timeout_at(deadline, self.qdrant.count(&name.0, false, None)).await {
            Ok(Ok(points)) => Some(points),
            Ok(Err(error)) => {
                tracing::debug!("Cannot count the points of {name}: {}", error_chain(&error));
                None
            }
            Err(_elapsed) => None,
        };
        CollectionToDelete { name, points }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_idle_only_if_the_log_has_its_last_poll_and_that_is_recent() {
        let reach = second(100_900);
        assert!(is_idle(reach, 100_900, second(150_000)));
        assert!(!is_idle(reach, 101_900, second(150_000)));
        assert!(!is_idle(reach, 100_900, second(170_000)));
    }
}
