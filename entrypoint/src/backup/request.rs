//! Requests for a manual backup, stored as one record in Qdrant's cluster metadata. The leader accepts a request, and its
//! backup scheduler picks it up. A request that cannot succeed is rejected immediately.

use axum::http::StatusCode;
use planner::backup::request::{BLOCKS_OTHER_REQUESTS_FOR, BackupRequest, age};
use planner::ids::Token;
use planner::names::CollectionName;
use planner::operations::Work;
use planner::records::FORMAT;
use planner::records::backup::{BackupScope, Requester};
use planner::time::Utc;
use qdrant_api::Client;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::now;
use crate::config::{BackupInterval, Config};
use crate::qdrant::metadata::{MetadataError, MetadataKey};
use crate::qdrant::probe_commit;
use crate::runtime::operations::{self, NotAdmitted, Turn};

/// The cluster metadata key that holds the pending request.
const KEY: MetadataKey<BackupRequestRecord> = MetadataKey::for_operator_request("entrypoint.take");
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

/// A backup request as stored in the cluster metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = BackupRequestRecord)]
#[serde(deny_unknown_fields)]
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

/// What the cluster metadata holds under the key for backup requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StoredRequest {
    Absent,
    Pending(BackupRequest),
    /// The stored value is invalid. Holds the reason.
    Invalid(String),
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
    #[error("{by} already requested {} at {at}, and that backup has not started yet", describe_scope(.scope))]
    AnotherRequestPending {
        by: String,
        scope: BackupScope,
        at: Utc,
    },
    /// The request key holds an invalid value, which must not be overwritten.
    #[error("{0}")]
    StoredRequestInvalid(String),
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
            | Self::AnotherRequestPending { .. }
            | Self::StoredRequestInvalid(_) => StatusCode::CONFLICT,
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
    /// Fails if no backup could result, another request is pending, or the write cannot be confirmed.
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
        let requested_at = now().ok_or(RequestError::InvalidSystemTime)?;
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
        store(&self.qdrant, &record, turn).await?;
        Ok(record)
    }

    pub(crate) async fn read_pending(&self) -> Result<Option<BackupRequestRecord>, RequestError> {
        match read(&self.qdrant).await? {
            StoredRequest::Absent => Ok(None),
            StoredRequest::Pending(request) => Ok(Some(request.into())),
            StoredRequest::Invalid(why) => Err(RequestError::StoredRequestInvalid(why)),
        }
    }
}

/// Stores the entrypoint's own request, unless it is pending already or must wait for another one.
pub(crate) async fn submit_when_free(
    client: &Client,
    request: BackupRequest,
    turn: &Turn,
) -> Result<(), RequestError> {
    match store(client, &request.into(), turn).await {
        Err(RequestError::AnotherRequestPending { .. }) => Ok(()),
        stored => stored,
    }
}

async fn store(
    client: &Client,
    record: &BackupRequestRecord,
    turn: &Turn,
) -> Result<(), RequestError> {
    let _turn = turn.take().await;
    // An earlier request whose write timed out may still be on its way.
    let probed = probe_commit(client).await;
    probed.map_err(|error| MetadataError::from(Box::new(error)))?;
    may_replace(read(client).await?, record.requested_at)?;
    Ok(KEY.write(client, record).await?)
}

fn may_replace(stored: StoredRequest, now: Utc) -> Result<(), RequestError> {
    match stored {
        StoredRequest::Pending(request)
            if age(request.requested_at, now) < BLOCKS_OTHER_REQUESTS_FOR =>
        {
            Err(pending(request))
        }
        StoredRequest::Invalid(why) => Err(RequestError::StoredRequestInvalid(why)),
        StoredRequest::Absent | StoredRequest::Pending(_) => Ok(()),
    }
}

fn pending(request: BackupRequest) -> RequestError {
    RequestError::AnotherRequestPending {
        by: request.requester.name,
        scope: request.scope,
        at: request.requested_at,
    }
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

/// Reads the request key from the local Qdrant.
pub(super) async fn read(client: &Client) -> Result<StoredRequest, MetadataError> {
    on_record(KEY.read(client).await)
}

/// Deletes the pending request from the cluster metadata, but only if its token is the one that is meant.
pub(crate) async fn remove(
    client: &Client,
    is_meant: impl FnOnce(&Token) -> bool,
) -> Result<(), MetadataError> {
    match read(client).await? {
        StoredRequest::Pending(stored) if is_meant(&stored.requester.request_token) => {}
        _ => return Ok(()),
    }
    KEY.delete(client).await
}

fn on_record(
    read: Result<Option<BackupRequestRecord>, MetadataError>,
) -> Result<StoredRequest, MetadataError> {
    match read {
        Ok(None) => Ok(StoredRequest::Absent),
        Ok(Some(BackupRequestRecord {
            token,
            requester,
            scope,
            requested_at,
            ..
        })) => Ok(StoredRequest::Pending(BackupRequest {
            requester: Requester {
                request_token: token,
                name: requester,
            },
            scope,
            requested_at,
        })),
        Err(invalid @ MetadataError::Invalid { .. }) => {
            Ok(StoredRequest::Invalid(invalid.to_string()))
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::*;

    fn parsed(value: Value) -> StoredRequest {
        on_record(KEY.parse(Some(value))).unwrap()
    }

    fn record() -> Value {
        json!({"format": 1, "token": "word", "by": "on call", "scope": {"one": "notes"},
            "at": "2026-02-28T09:20:07Z"})
    }

    fn request() -> BackupRequest {
        match parsed(record()) {
            StoredRequest::Pending(request) => request,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn request_record_round_trips() {
        let request = request();
        assert_eq!(request.requester.name, "on call");
        assert_eq!(request.scope, BackupScope::OneCollection("notes".into()));
        let again = serde_json::to_value(BackupRequestRecord::from(request)).unwrap();
        assert_eq!(again, record());
        assert_eq!(parsed(json!(null)), StoredRequest::Absent);
    }

    #[test]
    fn newer_or_invalid_record_is_rejected_and_not_replaced() {
        let newer = json!({"format": 2, "who": "knows"});
        let mut more = record();
        more["urgent"] = json!(true);
        let mut zero = record();
        zero["format"] = json!(0);
        for (value, expected) in [
            (newer, "format 2"),
            (more, "urgent"),
            (zero, "format 0"),
            (json!("yes"), "no format"),
            (json!({}), "no format"),
        ] {
            let StoredRequest::Invalid(why) = parsed(value.clone()) else {
                panic!("{value} was accepted");
            };
            assert!(why.contains(expected) && why.contains(KEY.name), "{why}");
            let at = request().requested_at;
            let refused = may_replace(parsed(value), at).unwrap_err();
            assert_eq!(refused.http_status(), StatusCode::CONFLICT);
        }
    }

    #[test]
    fn pending_request_blocks_others_for_15_minutes() {
        let at = request().requested_at;
        let stored = || StoredRequest::Pending(request());
        let later = |seconds| at.plus(Duration::from_secs(seconds));
        for now in [at, later(899), at.minus(Duration::from_secs(899))] {
            let refused = may_replace(stored(), now).unwrap_err();
            assert_eq!(refused.http_status(), StatusCode::CONFLICT);
            let message = refused.to_string();
            for part in ["on call", "collection notes", "2026-02-28T09:20:07Z"] {
                assert!(message.contains(part), "{message}");
            }
        }
        for now in [later(900), at.minus(Duration::from_secs(900))] {
            assert!(may_replace(stored(), now).is_ok());
        }
        assert!(may_replace(StoredRequest::Absent, at).is_ok());
    }
}
