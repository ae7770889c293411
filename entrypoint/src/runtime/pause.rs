//! An operator's pause of the controller. It is kept in the cluster metadata, so that it survives a change of leader.
//!
//! A pause has an owner and a reason, and it expires, because a forgotten pause would leave lost replicas unrepaired.
//! The expiry is a wall-clock time, so clock skew shifts it.

use std::time::Duration;

use jiff::Timestamp;
use planner::cluster::view::Pause;
use planner::records::FORMAT;
use qdrant_api::Client;
use serde::{Deserialize, Serialize};

use crate::clock;
use crate::log::printable::truncated_line;
use crate::qdrant::metadata::{MetadataError, MetadataKey};

const KEY: MetadataKey<Record> = MetadataKey::unversioned("entrypoint.pause");
/// The maximum duration of an operator's pause. To pause the controller for longer, renew the pause.
pub(crate) const MAX_DURATION: Duration = Duration::from_secs(7 * 24 * 3600);
/// How many characters of the owner and of the reason appear in messages.
pub(crate) const MAX_SHOWN_CHARS: usize = 1000;
/// The end of the reason of a pause whose record is invalid.
const UNTIL_RESUMED: &str = "run `entrypoint resume` to clear it";

/// The body of `POST /v1/pause`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = PauseRequest)]
pub(crate) struct Request {
    /// The person or system that requests the pause.
    pub owner: String,
    pub reason: String,
    /// How long the pause lasts, up to seven days.
    #[schema(minimum = 1, maximum = 604_800)]
    pub seconds: u64,
}

/// The stored form of a pause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    format: u32,
    owner: String,
    reason: String,
    until: Timestamp,
}

/// Why a pause could not be set or ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PauseError {
    #[error("{0}")]
    Invalid(&'static str),
    #[error("cannot write key {} to the cluster metadata", KEY.name)]
    Metadata(#[from] MetadataError),
}

/// Pauses the controller, replacing any existing pause.
pub(crate) async fn set(client: &Client, request: Request) -> Result<Timestamp, PauseError> {
    if request.owner.trim().is_empty() || request.reason.trim().is_empty() {
        return Err(PauseError::Invalid("a pause needs an owner and a reason"));
    }
    if request.seconds == 0 || request.seconds > MAX_DURATION.as_secs() {
        return Err(PauseError::Invalid(
            "a pause must last between one second and seven days",
        ));
    }
    let until = clock::now()
        .checked_add(Duration::from_secs(request.seconds))
        .map_err(|_| PauseError::Invalid("the end of the pause is out of range"))?;
    let record = Record {
        format: FORMAT,
        owner: request.owner,
        reason: request.reason,
        until,
    };
    KEY.write(client, &record).await?;
    Ok(until)
}

/// Resumes the controller if it is paused.
pub(crate) async fn resume(client: &Client) -> Result<(), PauseError> {
    Ok(KEY.delete(client).await?)
}

/// Returns the pause in effect. An invalid record counts as a pause, because an operator probably intended one.
pub(crate) async fn read(client: &Client) -> Result<Option<Pause>, MetadataError> {
    in_force(KEY.read(client).await, clock::now())
}

/// Whether the pause ends by itself. One with an invalid record does not.
pub(crate) fn has_expiry(pause: &Pause) -> bool {
    !pause.reason.ends_with(UNTIL_RESUMED)
}

fn in_force(
    read: Result<Option<Record>, MetadataError>,
    now: Timestamp,
) -> Result<Option<Pause>, MetadataError> {
    match read {
        Ok(record) => Ok(record
            .filter(|record| record.until > now)
            .map(|record| Pause {
                requested_by: truncated_line(&record.owner, MAX_SHOWN_CHARS),
                reason: format!(
                    "{} (until {:.0})",
                    truncated_line(&record.reason, MAX_SHOWN_CHARS),
                    record.until
                ),
            })),
        Err(MetadataError::Invalid { key, why }) => Ok(Some(Pause {
            requested_by: "unknown".to_owned(),
            reason: format!("cluster metadata key {key} is invalid ({why}); {UNTIL_RESUMED}"),
        })),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn in_force(value: serde_json::Value, now: Timestamp) -> Option<Pause> {
        super::in_force(KEY.parse(Some(value)), now).unwrap()
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn a_pause_is_in_effect_until_it_expires() {
        let record = Record {
            format: FORMAT,
            owner: "on call".to_owned(),
            reason: "a restore".to_owned(),
            until: at(100),
        };
        let value = serde_json::to_value(record).unwrap();
        let pause = in_force(value.clone(), at(99)).unwrap();
        assert_eq!(pause.requested_by, "on call");
        assert!(pause.reason.starts_with("a restore (until 1970"));
        assert!(has_expiry(&pause));
        assert_eq!(in_force(value, at(100)), None);
    }

    #[test]
    fn an_invalid_record_counts_as_a_pause_and_explains_how_to_resume() {
        for value in [json!("yes"), json!({"owner": "x"}), json!([])] {
            let pause = in_force(value, at(0)).unwrap();
            assert!(pause.reason.contains("entrypoint resume"), "{pause:?}");
            assert!(!has_expiry(&pause));
        }
        assert_eq!(in_force(json!(null), at(0)), None);
    }
}
