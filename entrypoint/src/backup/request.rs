//! A person's request for a backup, one record in Qdrant's key map. Any task takes it; the leader's
//! backup scheduler finds it.
//!
//! What speaks against a backup is said to who asks, at once. The key map has no compare-and-set:
//! of two who ask at the same moment one finds the other's request in the place of its own, and is
//! told so.

use axum::http::StatusCode;
use planner::backup::request::{BackupRequest, HOLDS_PLACE_FOR, age};
use planner::ids::Token;
use planner::names::CollectionName;
use planner::records::FORMAT;
use planner::records::backup::{BackupScope, Requester};
use planner::time::Utc;
use qdrant_api::Client;
use serde::{Deserialize, Serialize};

use super::now;
use crate::config::{BackupInterval, Config, RepairMode};
use crate::qdrant::metadata::{MetadataError, MetadataKey};
use crate::runtime::pause;

/// Where it is kept.
const KEY: MetadataKey<Record> = MetadataKey::request("entrypoint.take");
/// What is longer is no name; it would stand in every record of the backup.
const LONGEST_NAME: usize = 200;

/// The body of `POST /v1/sets`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RequestedBackup {
    /// The one collection that is wanted; otherwise all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collection: Option<CollectionName>,
    /// Who asks.
    pub owner: String,
}

/// A request as it is on record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Record {
    /// Format of this record.
    pub format: u32,
    /// Unlike that of any other request.
    pub token: Token,
    /// Who asks.
    pub by: String,
    /// For what.
    pub scope: BackupScope,
    /// Since when, by the clock of the task that took it.
    pub at: Utc,
}

/// What the key map says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OnRecord {
    /// Nobody asks for anything.
    Nothing,
    /// Somebody does.
    Request(BackupRequest),
    /// What is there is not believed; for people.
    Refused(String),
}

/// Why a request was not taken.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotTaken {
    /// What is asked for makes no sense.
    #[error("{0}")]
    Bad(&'static str),
    /// No backup would be made.
    #[error("{0}")]
    Off(&'static str),
    /// An operator wants no changes.
    #[error("paused by {owner}: {reason}; `entrypoint resume` ends it")]
    Paused {
        /// Who.
        owner: String,
        /// What for.
        reason: String,
    },
    /// There is nothing to take.
    #[error("there is no collection, and there are no collections to back up")]
    Empty,
    /// The one that is wanted is not there.
    #[error("there is no collection {0}")]
    NoCollection(CollectionName),
    /// Somebody else has asked, and it is not done yet.
    #[error("{by} has asked for {} already, at {at}, and that backup is not begun yet", what(.scope))]
    Pending {
        /// Who.
        by: String,
        /// For what.
        scope: BackupScope,
        /// When.
        at: Utc,
    },
    /// What stands in the key map is not ours to replace.
    #[error("{0}")]
    Refused(String),
    /// The wall clock is of no use.
    #[error("the wall clock says no time that a backup could be named after")]
    Clock,
    /// The collections could not be listed.
    #[error("list the collections")]
    Qdrant(#[from] Box<qdrant_api::Error>),
    /// The request or the pause was not read or written.
    #[error("access the cluster metadata")]
    Metadata(#[from] MetadataError),
}

impl NotTaken {
    /// As the control port says it.
    pub(crate) fn code(&self) -> StatusCode {
        match self {
            Self::Bad(_) => StatusCode::BAD_REQUEST,
            Self::NoCollection(_) => StatusCode::NOT_FOUND,
            Self::Off(_)
            | Self::Paused { .. }
            | Self::Empty
            | Self::Pending { .. }
            | Self::Refused(_) => StatusCode::CONFLICT,
            Self::Clock | Self::Qdrant(_) | Self::Metadata(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// What a request is for, in words.
pub(crate) fn what(scope: &BackupScope) -> String {
    match scope {
        BackupScope::All => "a backup of all collections".to_owned(),
        BackupScope::One(name) => format!("a backup of collection {name}"),
    }
}

/// Takes requests for the control port.
#[derive(Clone)]
pub(crate) struct BackupRequests {
    qdrant: Client,
    off: Option<&'static str>,
}

impl BackupRequests {
    /// One that asks our own Qdrant.
    pub(crate) fn new(config: &Config, qdrant: Client) -> Self {
        let off = match (config.backups, config.heal) {
            (BackupInterval::Off, _) => {
                Some("no backups are made: ENTRYPOINT_BACKUP_INTERVAL is off")
            }
            (_, RepairMode::DryRun) => Some("no backups are made: nothing is changed with dry-run"),
            (BackupInterval::Every(_), _) => None,
        };
        Self { qdrant, off }
    }

    /// Puts a request on record.
    ///
    /// # Errors
    /// Nothing would come of it, or another one stands there, or it is not known whether it was written.
    pub(crate) async fn take(&self, wish: RequestedBackup) -> Result<Record, NotTaken> {
        let by = wish.owner.trim();
        if by.is_empty() {
            return Err(NotTaken::Bad("a backup by hand needs an owner"));
        }
        if by.len() > LONGEST_NAME {
            return Err(NotTaken::Bad(
                "the owner of a backup has 200 letters at most",
            ));
        }
        if let Some(why) = self.off {
            return Err(NotTaken::Off(why));
        }
        let at = now().ok_or(NotTaken::Clock)?;
        if let Some(pause) = pause::read(&self.qdrant).await? {
            return Err(NotTaken::Paused {
                owner: pause.owner,
                reason: pause.reason,
            });
        }
        let there = self.qdrant.collections().await.map_err(Box::new)?;
        let scope = match wish.collection {
            None if there.is_empty() => return Err(NotTaken::Empty),
            None => BackupScope::All,
            Some(name) if there.contains(&name.0) => BackupScope::One(name),
            Some(name) => return Err(NotTaken::NoCollection(name)),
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
            OnRecord::Request(other) if other.asked.token != record.token => Err(pending(other)),
            // The backup scheduler may have answered it already.
            _ => Ok(record),
        }
    }

    /// The request that waits.
    ///
    /// # Errors
    /// It could not be read.
    pub(crate) async fn waiting(&self) -> Result<Option<Record>, NotTaken> {
        match read(&self.qdrant).await? {
            OnRecord::Nothing => Ok(None),
            OnRecord::Request(request) => Ok(Some(request.into())),
            OnRecord::Refused(why) => Err(NotTaken::Refused(why)),
        }
    }
}

fn may_replace(there: OnRecord, now: Utc) -> Result<(), NotTaken> {
    match there {
        OnRecord::Request(request) if age(request.at, now) < HOLDS_PLACE_FOR => {
            Err(pending(request))
        }
        OnRecord::Refused(why) => Err(NotTaken::Refused(why)),
        OnRecord::Nothing | OnRecord::Request(_) => Ok(()),
    }
}

fn pending(request: BackupRequest) -> NotTaken {
    NotTaken::Pending {
        by: request.asked.by,
        scope: request.scope,
        at: request.at,
    }
}

impl From<BackupRequest> for Record {
    fn from(request: BackupRequest) -> Self {
        Self {
            format: FORMAT,
            token: request.asked.token,
            by: request.asked.by,
            scope: request.scope,
            at: request.at,
        }
    }
}

/// What is on record, as our own Qdrant knows it.
pub(super) async fn read(client: &Client) -> Result<OnRecord, MetadataError> {
    on_record(KEY.read(client).await)
}

/// Takes this request, and no other, out of the key map.
pub(super) async fn end(client: &Client, token: &Token) -> Result<(), MetadataError> {
    match read(client).await? {
        OnRecord::Request(there) if there.asked.token == *token => {}
        _ => return Ok(()),
    }
    KEY.delete(client).await
}

fn on_record(read: Result<Option<Record>, MetadataError>) -> Result<OnRecord, MetadataError> {
    match read {
        Ok(None) => Ok(OnRecord::Nothing),
        Ok(Some(Record {
            token,
            by,
            scope,
            at,
            ..
        })) => Ok(OnRecord::Request(BackupRequest {
            asked: Requester { token, by },
            scope,
            at,
        })),
        Err(invalid @ MetadataError::Invalid { .. }) => Ok(OnRecord::Refused(invalid.to_string())),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::*;

    fn believed(value: Value) -> OnRecord {
        on_record(KEY.parse(Some(value))).unwrap()
    }

    fn record() -> Value {
        json!({"format": 1, "token": "word", "by": "on call", "scope": {"one": "notes"},
            "at": "2026-02-28T09:20:07Z"})
    }

    fn request() -> BackupRequest {
        match believed(record()) {
            OnRecord::Request(request) => request,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn what_is_written_is_read() {
        let request = request();
        assert_eq!(request.asked.by, "on call");
        assert_eq!(request.scope, BackupScope::One("notes".into()));
        let again = serde_json::to_value(Record::from(request)).unwrap();
        assert_eq!(again, record());
        assert_eq!(believed(json!(null)), OnRecord::Nothing);
    }

    #[test]
    fn what_is_newer_or_not_ours_is_refused_and_stays() {
        let newer = json!({"format": 2, "who": "knows"});
        let mut more = record();
        more["urgent"] = json!(true);
        let mut zero = record();
        zero["format"] = json!(0);
        for (value, says) in [
            (newer, "format 2"),
            (more, "urgent"),
            (zero, "format 0"),
            (json!("yes"), "no format"),
            (json!({}), "no format"),
        ] {
            let OnRecord::Refused(why) = believed(value.clone()) else {
                panic!("{value} is believed");
            };
            assert!(why.contains(says) && why.contains(KEY.name), "{why}");
            let at = request().at;
            let refused = may_replace(believed(value), at).unwrap_err();
            assert_eq!(refused.code(), StatusCode::CONFLICT);
        }
    }

    #[test]
    fn one_at_a_time_for_a_quarter_of_an_hour() {
        let at = request().at;
        let there = || OnRecord::Request(request());
        let later = |seconds| at.plus(Duration::from_secs(seconds));
        for now in [at, later(899), at.minus(Duration::from_secs(899))] {
            let refused = may_replace(there(), now).unwrap_err();
            assert_eq!(refused.code(), StatusCode::CONFLICT);
            let said = refused.to_string();
            for part in ["on call", "collection notes", "2026-02-28T09:20:07Z"] {
                assert!(said.contains(part), "{said}");
            }
        }
        for now in [later(900), at.minus(Duration::from_secs(900))] {
            assert!(may_replace(there(), now).is_ok());
        }
        assert!(may_replace(OnRecord::Nothing, at).is_ok());
    }
}
