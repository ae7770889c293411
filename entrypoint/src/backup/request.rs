//! The queue of requests for a manual backup. The leader accepts a request as the record of an operation, and its backup
//! scheduler picks it up. A request that cannot succeed is rejected immediately.

use axum::http::StatusCode;
use planner::backup::request::{BackupRequest, MOST_QUEUED, queue};
use planner::ids::Token;
use planner::names::CollectionName;
use planner::operations::Work;
use planner::records::backup::{BackupScope, Requester};
use planner::records::{FORMAT, Operation, OperationPhase};
use planner::time::Utc;
use qdrant_api::Client;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::clock::now_utc;
use crate::config::{BackupInterval, Config};
use crate::qdrant::metadata::MetadataError;
use crate::runtime::operation_records::{self, AllRecords};
use crate::runtime::operations::{self, NotAdmitted, Turn};

/// The maximum length of the requester's name (`owner`), which is copied into the backup's records.
const LONGEST_NAME: usize = 200;

/// The body of `POST /v1/backups`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RequestedBackup)]
pub(crate) struct BackupRequestBody {
    /// The collection to back up, or `None` for all collections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub collection: Option<CollectionName>,
    /// The name of the requester.
    #[serde(rename = "owner")]
    pub requester: String,
}

/// A backup request that has not started yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = BackupRequestRecord)]
pub(crate) struct BackupRequestRecord {
    /// The record's format version.
    pub format: u32,
    /// Uniquely identifies the request.
    #[schema(value_type = String)]
    pub token: Token,
    /// The name of the requester.
    #[serde(rename = "by")]
    pub requester: String,
    /// Which collections to back up.
    #[schema(value_type = serde_json::Value)]
    pub scope: BackupScope,
    /// When the request was made, by the clock of the task that accepted it.
    #[schema(value_type = String)]
    #[serde(rename = "at")]
    pub requested_at: Utc,
}

/// The request whose turn it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StoredRequest {
    Absent,
    Pending(BackupRequest),
    /// Nothing is queued, apart from records that this version cannot read. Holds the reason for each.
    OnlyUnreadable(Vec<String>),
}

/// Why a backup request was rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("{0}")]
    Invalid(&'static str),
    #[error("backups are disabled: ENTRYPOINT_BACKUP_INTERVAL is off")]
    BackupsDisabled,
    #[error(transparent)]
    NotAdmitted(#[from] NotAdmitted),
    #[error("there are no collections to back up")]
    NothingToBackUp,
    #[error("collection {0} does not exist")]
    CollectionNotFound(CollectionName),
    #[error("{MOST_QUEUED} requested backups have not ended yet; try again later")]
    QueueIsFull,
    #[error("system time is out of range")]
    InvalidSystemTime,
    #[error("cannot list the collections")]
    Qdrant(#[from] Box<qdrant_api::Error>),
    /// Reading or writing the backup request failed.
    #[error("cannot access the cluster metadata")]
    MetadataAccessFailed(#[from] MetadataError),
}

impl RequestError {
    pub(crate) fn http_status(&self) -> StatusCode {
        match self {
            Self::Invalid(_) => StatusCode::BAD_REQUEST,
            Self::CollectionNotFound(_) => StatusCode::NOT_FOUND,
            Self::BackupsDisabled
            | Self::NotAdmitted(NotAdmitted::Refused(_))
            | Self::NothingToBackUp
            | Self::QueueIsFull => StatusCode::CONFLICT,
            Self::InvalidSystemTime
            | Self::NotAdmitted(NotAdmitted::Unknown(_))
            | Self::Qdrant(_)
            | Self::MetadataAccessFailed(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// Describes the scope of a backup request, for messages.
pub(crate) fn describe_scope(scope: &BackupScope) -> String {
    match scope {
        BackupScope::AllCollections => "a backup of all collections".to_owned(),
        BackupScope::OneCollection(name) => format!("a backup of collection {name}"),
    }
}

/// Accepts backup requests on behalf of the control port.
#[derive(Clone)]
pub(crate) struct BackupRequests {
    qdrant: Client,
    off: bool,
}

impl BackupRequests {
    /// `qdrant` connects to the local Qdrant.
    pub(crate) fn new(config: &Config, qdrant: Client) -> Self {
        let off = config.backups == BackupInterval::Off;
        Self { qdrant, off }
    }

    /// Validates a request and stores it in the cluster metadata.
    ///
    /// # Errors
    /// Fails if no backup could result, the queue is full, or the write cannot be confirmed.
    pub(crate) async fn submit(
        &self,
        request: BackupRequestBody,
        turn: &Turn,
    ) -> Result<BackupRequestRecord, RequestError> {
        let by = request.requester.trim();
        if by.is_empty() {
            return Err(RequestError::Invalid("a manual backup needs an owner"));
        }
        if by.len() > LONGEST_NAME {
            return Err(RequestError::Invalid(
                "the owner of a backup must be at most 200 bytes long",
            ));
        }
        if self.off {
            return Err(RequestError::BackupsDisabled);
        }
        let requested_at = now_utc().ok_or(RequestError::InvalidSystemTime)?;
        operations::admit(&self.qdrant, Work::Backup, None).await?;
        let collections = self.qdrant.collections().await.map_err(Box::new)?;
        let scope = match request.collection {
            None if collections.is_empty() => return Err(RequestError::NothingToBackUp),
            None => BackupScope::AllCollections,
            Some(name) if collections.contains(&name.0) => BackupScope::OneCollection(name),
            Some(name) => return Err(RequestError::CollectionNotFound(name)),
        };
        let record = BackupRequestRecord {
            format: FORMAT,
            token: Token(uuid::Uuid::new_v4().simple().to_string()),
            requester: by.to_owned(),
            scope,
            requested_at,
        };
        let _turn = turn.take().await;
        if Queue::read(&self.qdrant).await?.requests.len() >= MOST_QUEUED {
            return Err(RequestError::QueueIsFull);
        }
        operation_records::write(&self.qdrant, record.clone().into()).await?;
        Ok(record)
    }

    /// The first request that has not started yet.
    pub(crate) async fn read_pending(&self) -> Result<Option<BackupRequestRecord>, RequestError> {
        Ok(Queue::read(&self.qdrant).await?.first_waiting())
    }
}

struct Queue {
    requests: Vec<(BackupRequest, OperationPhase)>,
    unreadable: Vec<String>,
}

impl Queue {
    async fn read(client: &Client) -> Result<Self, MetadataError> {
        let AllRecords {
            readable,
            unreadable,
        } = operation_records::read_all(client).await?;
        Ok(Self {
            requests: queue(readable),
            unreadable,
        })
    }

    fn first_waiting(&self) -> Option<BackupRequestRecord> {
        let mut all = self.requests.iter();
        let (request, _) = all.find(|(_, phase)| *phase == OperationPhase::Waiting)?;
        Some(request.clone().into())
    }
}

/// Reads the queue on the leader.
pub(super) async fn next(client: &Client) -> Result<StoredRequest, MetadataError> {
    let queue = Queue::read(client).await?;
    Ok(match queue.requests.into_iter().next() {
        Some((request, _)) => StoredRequest::Pending(request),
        None if queue.unreadable.is_empty() => StoredRequest::Absent,
        None => StoredRequest::OnlyUnreadable(queue.unreadable),
    })
}

/// Ends a request without a backup.
pub(super) async fn fail(
    client: &Client,
    request: &BackupRequest,
    why: &str,
) -> Result<(), MetadataError> {
    let failed = Operation {
        phase: OperationPhase::Failed,
        outcome: format!("the backup request was dropped: {why}"),
        ..request.clone().into()
    };
    operation_records::write(client, failed).await
}

/// Ends the requests that are meant, unless their backups have begun.
pub(crate) async fn withdraw(
    client: &Client,
    is_meant: impl Fn(&Token) -> bool,
    why: &str,
) -> Result<(), MetadataError> {
    for (request, phase) in queue(operation_records::read_all(client).await?.readable) {
        if phase == OperationPhase::Waiting && is_meant(&request.requester.request_token) {
            fail(client, &request, why).await?;
        }
    }
    Ok(())
}

impl From<BackupRequest> for BackupRequestRecord {
    fn from(request: BackupRequest) -> Self {
        Self {
            format: FORMAT,
            token: request.requester.request_token,
            requester: request.requester.name,
            scope: request.scope,
            requested_at: request.requested_at,
        }
    }
}

impl From<BackupRequestRecord> for Operation {
    fn from(record: BackupRequestRecord) -> Self {
        Self::from(BackupRequest {
            requester: Requester {
                request_token: record.token,
                name: record.requester,
            },
            scope: record.scope,
            requested_at: record.requested_at,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use planner::operations::MOST_KEPT;
    use serde_json::json;

    use super::*;
    use crate::api::control_port::tests::config;
    use crate::qdrant::standins::Standins;

    async fn first(client: &Client) -> BackupRequest {
        match next(client).await.unwrap() {
            StoredRequest::Pending(request) => request,
            other => panic!("{other:?}"),
        }
    }

    async fn submit(client: &Client) -> Result<BackupRequestRecord, RequestError> {
        let config = config(&[("ENTRYPOINT_BACKUP_INTERVAL", "15m")]);
        let body = BackupRequestBody {
            collection: None,
            requester: "ann".to_owned(),
        };
        let requests = BackupRequests::new(&config, client.clone());
        requests.submit(body, &Turn::default()).await
    }

    #[tokio::test]
    async fn a_request_stays_in_the_queue_until_it_ends() {
        let qdrant = Standins::with_notes().await;
        let client = qdrant.client.clone();
        let queued = submit(&client).await.unwrap();
        let request = first(&client).await;
        assert_eq!(BackupRequestRecord::from(request.clone()), queued);
        assert_eq!(first(&client).await, request);
        fail(&client, &request, "a test").await.unwrap();
        assert_eq!(next(&client).await.unwrap(), StoredRequest::Absent);
    }

    #[tokio::test]
    async fn the_queue_and_the_ended_records_are_bounded() {
        let qdrant = Standins::with_notes().await;
        let client = qdrant.client.clone();
        for _ in 0..2 {
            for _ in 0..MOST_QUEUED {
                submit(&client).await.unwrap();
            }
            let refused = submit(&client).await.unwrap_err();
            assert_matches!(refused, RequestError::QueueIsFull);
            withdraw(&client, |_| true, "a test").await.unwrap();
        }
        let kept = operation_records::read_all(&client).await.unwrap();
        assert_eq!(kept.readable.len(), MOST_KEPT);
    }

    #[tokio::test]
    async fn an_unreadable_record_is_named_and_holds_up_no_other_request() {
        let qdrant = Standins::with_notes().await;
        let (client, key) = (qdrant.client.clone(), "entrypoint.operation.newer");
        qdrant.set_key(key, &json!({"format": 2})).await;
        submit(&client).await.unwrap();
        fail(&client, &first(&client).await, "a test")
            .await
            .unwrap();
        let StoredRequest::OnlyUnreadable(whys) = next(&client).await.unwrap() else {
            panic!("the record is not reported");
        };
        let is_named = |why: &String| why.contains(key) && why.contains("format 2");
        assert!(
            matches!(whys.as_slice(), [why] if is_named(why)),
            "{whys:?}"
        );
        assert_eq!(qdrant.key(key), Some(json!({"format": 2})));
    }
}
