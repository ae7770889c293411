//! Requests for a manual backup, stored as one record in Qdrant's cluster metadata. Any task accepts a request, and the
//! leader's backup scheduler picks it up.
//!
//! A request that cannot succeed is rejected immediately. The cluster metadata has no compare-and-set, so the record is
//! read back after writing: of two concurrent requesters, the one whose request was overwritten gets an error.

use axum::http::StatusCode;
use planner::backup::request::{BLOCKS_OTHER_REQUESTS_FOR, BackupRequest, age};
use planner::ids::Token;
use planner::names::CollectionName;
use planner::records::FORMAT;
use planner::records::backup::{BackupScope, Requester};
use planner::time::Utc;
use qdrant_api::Client;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::now;
use crate::config::{BackupInterval, Config};
use crate::qdrant::metadata::{MetadataError, MetadataKey};
use crate::runtime::pause;

/// The cluster metadata key that holds the pending request.
const KEY: MetadataKey<Record> = MetadataKey::request("entrypoint.take");
/// The maximum length of the requester's name (`owner`), which is copied into the backup's records.
const LONGEST_NAME: usize = 200;

/// The body of `POST /v1/backups`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RequestedBackup {
    /// The collection to back up, or `None` for all collections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub collection: Option<CollectionName>,
    /// The name of the requester.
    pub owner: String,
}

/// A backup request as stored in the cluster metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = BackupRequestRecord)]
#[serde(deny_unknown_fields)]
pub(crate) struct Record {
    /// The record's format version.
    pub format: u32,
    /// Uniquely identifies the request.
    #[schema(value_type = String)]
    pub token: Token,
    /// The name of the requester.
    pub by: String,
    /// Which collections to back up.
    #[schema(value_type = serde_json::Value)]
    pub scope: BackupScope,
    /// When the request was made, by the clock of the task that accepted it.
    #[schema(value_type = String)]
    pub at: Utc,
}

/// What the cluster metadata holds under the key for backup requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StoredRequest {
    /// No request is pending.
    Nothing,
    /// A request is pending.
    Request(BackupRequest),
    /// The stored value is invalid. Holds the reason.
    Refused(String),
}

/// Why a backup request was rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// The request is invalid.
    #[error("{0}")]
    Invalid(&'static str),
    /// Backups are disabled.
    #[error("backups are disabled: ENTRYPOINT_BACKUP_INTERVAL is off")]
    Off,
    /// An operator has paused the controller.
    #[error("the controller was paused by {owner}: {reason}; run `entrypoint resume` to resume it")]
    Paused { owner: String, reason: String },
    #[error("there are no collections to back up")]
    Empty,
    #[error("collection {0} does not exist")]
    NoCollection(CollectionName),
    /// Another request is still pending.
    #[error("{by} already requested {} at {at}, and that backup has not started yet", describe_scope(.scope))]
    Pending {
        by: String,
        scope: BackupScope,
        at: Utc,
    },
    /// The request key holds an invalid value, which must not be overwritten.
    #[error("{0}")]
    Refused(String),
    #[error("system time is out of range")]
    InvalidSystemTime,
    #[error("cannot list the collections")]
    Qdrant(#[from] Box<qdrant_api::Error>),
    /// Reading the controller's pause record, or reading or writing the backup request, failed.
    #[error("cannot access the cluster metadata")]
    Metadata(#[from] MetadataError),
}

impl RequestError {
    /// The HTTP status that the control port returns for this error.
    pub(crate) fn code(&self) -> StatusCode {
        match self {
            Self::Invalid(_) => StatusCode::BAD_REQUEST,
            Self::NoCollection(_) => StatusCode::NOT_FOUND,
            Self::Off
            | Self::Paused { .. }
            | Self::Empty
            | Self::Pending { .. }
            | Self::Refused(_) => StatusCode::CONFLICT,
            Self::InvalidSystemTime | Self::Qdrant(_) | Self::Metadata(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        }
    }
}

/// Describes the scope of a backup request, for messages.
pub(crate) fn describe_scope(scope: &BackupScope) -> String {
    match scope {
        BackupScope::All => "a backup of all collections".to_owned(),
        BackupScope::One(name) => format!("a backup of collection {name}"),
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
    pub(crate) async fn submit(&self, request: RequestedBackup) -> Result<Record, RequestError> {
        let by = request.owner.trim();
        if by.is_empty() {
            return Err(RequestError::Invalid("a manual backup needs an owner"));
        }
        if by.len() > LONGEST_NAME {
            return Err(RequestError::Invalid(
                "the owner of a backup must be at most 200 bytes long",
            ));
        }
        if self.off {
            return Err(RequestError::Off);
        }
        let at = now().ok_or(RequestError::InvalidSystemTime)?;
        if let Some(pause) = pause::read(&self.qdrant).await? {
            return Err(RequestError::Paused {
                owner: pause.owner,
                reason: pause.reason,
            });
        }
        let collections = self.qdrant.collections().await.map_err(Box::new)?;
        let scope = match request.collection {
            None if collections.is_empty() => return Err(RequestError::Empty),
            None => BackupScope::All,
            Some(name) if collections.contains(&name.0) => BackupScope::One(name),
            Some(name) => return Err(RequestError::NoCollection(name)),
        };
        may_replace(read(&self.qdrant).await?, at)?;
        let record = Record {
            format: FORMAT,
            token: Token(uuid::Uuid::new_v4().simple().to_string()),
            by: by.to_owned(),
            scope,
            at,
        };
        KEY.write(&self.qdrant, &record).await?;
        match read(&self.qdrant).await? {
            StoredRequest::Request(other) if other.requester.token != record.token => {
                Err(pending(other))
            }
            // The backup scheduler may already have picked up and removed the request.
            _ => Ok(record),
        }
    }

    /// Reads the pending request, if any.
    pub(crate) async fn waiting(&self) -> Result<Option<Record>, RequestError> {
        match read(&self.qdrant).await? {
            StoredRequest::Nothing => Ok(None),
            StoredRequest::Request(request) => Ok(Some(request.into())),
            StoredRequest::Refused(why) => Err(RequestError::Refused(why)),
        }
    }
}

fn may_replace(stored: StoredRequest, now: Utc) -> Result<(), RequestError> {
    match stored {
        StoredRequest::Request(request) if age(request.at, now) < BLOCKS_OTHER_REQUESTS_FOR => {
            Err(pending(request))
        }
        StoredRequest::Refused(why) => Err(RequestError::Refused(why)),
        StoredRequest::Nothing | StoredRequest::Request(_) => Ok(()),
    }
}

fn pending(request: BackupRequest) -> RequestError {
    RequestError::Pending {
        by: request.requester.by,
        scope: request.scope,
        at: request.at,
    }
}

impl From<BackupRequest> for Record {
    fn from(request: BackupRequest) -> Self {
        Self {
            format: FORMAT,
            token: request.requester.token,
            by: request.requester.by,
            scope: request.scope,
            at: request.at,
        }
    }
}

/// Reads the request key from the local Qdrant.
pub(super) async fn read(client: &Client) -> Result<StoredRequest, MetadataError> {
    on_record(KEY.read(client).await)
}

/// Deletes the pending request from the cluster metadata, but only if it has this token.
pub(super) async fn remove(client: &Client, token: &Token) -> Result<(), MetadataError> {
    match read(client).await? {
        StoredRequest::Request(stored) if stored.requester.token == *token => {}
        _ => return Ok(()),
    }
    KEY.delete(client).await
}

fn on_record(read: Result<Option<Record>, MetadataError>) -> Result<StoredRequest, MetadataError> {
    match read {
        Ok(None) => Ok(StoredRequest::Nothing),
        Ok(Some(Record {
            token,
            by,
            scope,
            at,
            ..
        })) => Ok(StoredRequest::Request(BackupRequest {
            requester: Requester { token, by },
            scope,
            at,
        })),
        Err(invalid @ MetadataError::Invalid { .. }) => {
            Ok(StoredRequest::Refused(invalid.to_string()))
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
            StoredRequest::Request(request) => request,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn request_record_round_trips() {
        let request = request();
        assert_eq!(request.requester.by, "on call");
        assert_eq!(request.scope, BackupScope::One("notes".into()));
        let again = serde_json::to_value(Record::from(request)).unwrap();
        assert_eq!(again, record());
        assert_eq!(parsed(json!(null)), StoredRequest::Nothing);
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
            let StoredRequest::Refused(why) = parsed(value.clone()) else {
                panic!("{value} was accepted");
            };
            assert!(why.contains(expected) && why.contains(KEY.name), "{why}");
            let at = request().at;
            let refused = may_replace(parsed(value), at).unwrap_err();
            assert_eq!(refused.code(), StatusCode::CONFLICT);
        }
    }

    #[test]
    fn pending_request_blocks_others_for_15_minutes() {
        let at = request().at;
        let stored = || StoredRequest::Request(request());
        let later = |seconds| at.plus(Duration::from_secs(seconds));
        for now in [at, later(899), at.minus(Duration::from_secs(899))] {
            let refused = may_replace(stored(), now).unwrap_err();
            assert_eq!(refused.code(), StatusCode::CONFLICT);
            let message = refused.to_string();
            for part in ["on call", "collection notes", "2026-02-28T09:20:07Z"] {
                assert!(message.contains(part), "{message}");
            }
        }
        for now in [later(900), at.minus(Duration::from_secs(900))] {
            assert!(may_replace(stored(), now).is_ok());
        }
        assert!(may_replace(StoredRequest::Nothing, at).is_ok());
    }
}
