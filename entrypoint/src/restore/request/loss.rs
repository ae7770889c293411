//! What a restore request would delete, and the check that a confirmed request loses no more than its dry run showed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use planner::names::{CollectionName, ShardId};
use planner::records::backup::ManifestCollection;
use planner::restore::decision::OperatorRestoreDecision;
use planner::time::Utc;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};
use utoipa::ToSchema;

use super::{AcceptedRequest, RequestError, RestoreRequest, RestoreRequests, conflict};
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
    /// For a restore from the write log: the second up to which each shard has all writes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reaches: BTreeMap<CollectionName, Vec<(ShardId, Utc)>>,
}

impl From<AcceptedRequest> for RestoreResponse {
    fn from(accepted: AcceptedRequest) -> Self {
        Self {
            accepted,
            would_delete: Vec::new(),
            points: BTreeMap::new(),
            reaches: BTreeMap::new(),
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
    ) -> Result<RestoreResponse, RequestError> {
        let mut response = RestoreResponse::from(accepted);
        if request.dry_run {
            response.would_delete = self.collections_to_delete(&response.accepted).await?;
        }
        let AcceptedRequest::ManualRestore(job) = &response.accepted else {
            return Ok(response);
        };
        for (name, piece) in &job.collections {
            let entry = collections
                .iter()
                .find(|it| it.name == piece.name_in_backup);
            if let Some(points) = entry.and_then(|it| it.points()).filter(|_| request.dry_run) {
                response.points.insert(name.clone(), points);
            }
            if let Some(entry) = entry.filter(|_| request.until.is_some() || job.folds()) {
                let times = entry.files.iter().map(|file| (file.shard, file.started));
                response.reaches.insert(name.clone(), times.collect());
            }
        }
        Ok(response)
    }

    /// The collections that `taken` would delete, with their points.
    async fn collections_to_delete(
        &self,
        taken: &AcceptedRequest,
    ) -> Result<Vec<CollectionToDelete>, RequestError> {
        let names: Vec<CollectionName> = match taken {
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
