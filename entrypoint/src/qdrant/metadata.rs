//! Typed access to the cluster metadata, Qdrant's replicated key-value map.
//!
//! A read has four possible outcomes: a record, an absent key (`Ok(None)`), an invalid value, or a failure to reach
//! Qdrant. The last write wins; there is no compare-and-set.

use std::marker::PhantomData;
use std::time::Duration;

use planner::names::ShardRef;
use planner::records::{
    ADMISSION_AND_DRAIN_KEY, AdmissionAndDrain, CLUSTER_IDENTITY_KEY, ClusterIdentity, FORMAT,
    RESTORE_JOB_METADATA_KEY, RESTORE_PROGRESS_KEY, RestoreJob, RestoreProgress,
    check_required_fields,
};
use planner::restore::decision::{DECISION_METADATA_KEY, OperatorRestoreDecision};
use qdrant_api::Client;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The timeout for a write to the cluster metadata. It is longer than Qdrant's own commit timeout.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(12);

/// The key of the cluster identity, which proves that a peer is a member of a generation.
pub(crate) const CLUSTER_IDENTITY: MetadataKey<ClusterIdentity> =
    MetadataKey::unversioned(CLUSTER_IDENTITY_KEY);
/// The controller's current instructions to tasks: which task may join or become ready, and which is being drained.
/// They share one record, so that only one of each can be active.
pub(crate) const ADMISSION_AND_DRAIN: MetadataKey<AdmissionAndDrain> =
    MetadataKey::versioned(ADMISSION_AND_DRAIN_KEY);
/// The shards that have lost their last replica.
pub(crate) const LOST_SHARDS: MetadataKey<Vec<ShardRef>> =
    MetadataKey::unversioned("entrypoint.losses");
/// The progress of a disaster recovery.
pub(crate) const DISASTER_RECOVERY_PROGRESS: MetadataKey<RestoreProgress> =
    MetadataKey::versioned(RESTORE_PROGRESS_KEY);
/// An operator's decision about a disaster recovery.
pub(crate) const OPERATOR_RESTORE_DECISION: MetadataKey<OperatorRestoreDecision> =
    MetadataKey::for_operator_request(DECISION_METADATA_KEY);
/// The latest manual restore.
pub(crate) const MANUAL_RESTORE_JOB: MetadataKey<RestoreJob> =
    MetadataKey::for_operator_request(RESTORE_JOB_METADATA_KEY);

/// Why a key could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    /// The request failed. A write may still take effect.
    #[error(transparent)]
    Qdrant(#[from] Box<qdrant_api::Error>),
    /// The value is corrupt, or was written by a newer version.
    #[error("the cluster metadata key {key} is invalid: {why}")]
    Invalid { key: String, why: String },
    #[error("cannot encode the record as JSON")]
    Encode(#[from] serde_json::Error),
}

/// A key with a fixed name.
pub(crate) type MetadataKey<T> = TypedKey<'static, T>;

/// A key whose value is a `T`.
#[derive(Debug)]
pub(crate) struct TypedKey<'a, T> {
    pub name: &'a str,
    /// Whether only records of version [`FORMAT`] are accepted. Acting on a partly understood newer record is unsafe.
    versioned: bool,
    /// Appended to the error message for an invalid value.
    advice: &'static str,
    record: PhantomData<fn() -> T>,
}

impl<'a, T> TypedKey<'a, T> {
    /// An unversioned key: any value that deserializes as `T` is valid.
    pub(crate) const fn unversioned(name: &'a str) -> Self {
        Self {
            name,
            versioned: false,
            advice: "",
            record: PhantomData,
        }
    }

    const fn versioned(name: &'a str) -> Self {
        Self {
            versioned: true,
            ..Self::unversioned(name)
        }
    }

    /// A key for an operator's request. Unlike other records, an invalid one is safe to delete.
    pub(crate) const fn for_operator_request(name: &'a str) -> Self {
        Self {
            advice: "; delete it, or use an image version that can read it",
            ..Self::versioned(name)
        }
    }

    /// Deletes the key, and returns once Raft has committed the deletion.
    pub(crate) async fn delete(&self, client: &Client) -> Result<(), MetadataError> {
        let client = client.with_timeout(COMMIT_TIMEOUT);
        Ok(client
            .delete_metadata_key(self.name, true)
            .await
            .map_err(Box::new)?)
    }
}

impl<T: DeserializeOwned> TypedKey<'_, T> {
    /// Reads the record as applied on the node that `client` is connected to.
    pub(crate) async fn read(&self, client: &Client) -> Result<Option<T>, MetadataError> {
        self.parse(client.metadata_key(self.name).await.map_err(Box::new)?)
    }

    /// Parses a value that was read from this key.
    pub(crate) fn parse(&self, value: Option<Value>) -> Result<Option<T>, MetadataError> {
        let Some(value) = value.filter(|value| !value.is_null()) else {
            return Ok(None);
        };
        // Check the format first, because a newer record may have a different shape.
        let format = value.get("format").and_then(Value::as_u64);
        let why = match (format, check_required_fields(&value)) {
            (None, _) if self.versioned => "it has no format".to_owned(),
            (Some(format), _) if self.versioned && format != u64::from(FORMAT) => {
                format!("it has format {format}")
            }
            (_, Err(unknown)) if self.versioned => format!("it {unknown}"),
            _ => match serde_json::from_value(value) {
                Ok(record) => return Ok(Some(record)),
                Err(error) => error.to_string(),
            },
        };
        Err(MetadataError::Invalid {
            key: self.name.to_owned(),
            why: why + self.advice,
        })
    }
}

impl<T: DeserializeOwned + Default> TypedKey<'_, T> {
    /// Like [`Self::read`], but returns the default value if the key is absent.
    pub(crate) async fn read_or_default(&self, client: &Client) -> Result<T, MetadataError> {
        Ok(self.read(client).await?.unwrap_or_default())
    }
}

impl<T: Serialize> TypedKey<'_, T> {
    /// Writes the record, and returns once Raft has committed it or [`COMMIT_TIMEOUT`] has passed.
    pub(crate) async fn write(&self, client: &Client, record: &T) -> Result<(), MetadataError> {
        self.write_with_client_timeout(&client.with_timeout(COMMIT_TIMEOUT), record)
            .await
    }

    /// Like [`Self::write`], but uses the timeout of `client`.
    pub(crate) async fn write_with_client_timeout(
        &self,
        client: &Client,
        record: &T,
    ) -> Result<(), MetadataError> {
        let value = serde_json::to_value(record)?;
        Ok(client
            .put_metadata_key(self.name, &value, true)
            .await
            .map_err(Box::new)?)
    }
}

impl<T: Serialize + PartialEq> TypedKey<'_, T> {
    /// Writes `current` if it differs from `recorded`, and then updates `recorded`.
    pub(crate) async fn write_if_changed(
        &self,
        client: &Client,
        recorded: &mut T,
        current: T,
    ) -> Result<(), MetadataError> {
        if current != *recorded {
            self.write(client, &current).await?;
            *recorded = current;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn assert_invalid<T: DeserializeOwned>(key: &MetadataKey<T>, cases: &[(Value, &str)]) {
        assert!(matches!(key.parse(None), Ok(None)));
        assert!(matches!(key.parse(Some(json!(null))), Ok(None)));
        for (value, reason) in cases {
            let Err(error @ MetadataError::Invalid { .. }) = key.parse(Some(value.clone())) else {
                panic!("{value} is not invalid");
            };
            let text = error.to_string();
            assert!(
                text.contains(reason) && text.contains(key.name),
                "{value}: {text}"
            );
        }
    }

    #[test]
    fn corrupt_or_newer_orders_are_invalid() {
        assert!(matches!(
            ADMISSION_AND_DRAIN.parse(Some(json!({"format": 1}))),
            Ok(Some(_))
        ));
        assert_invalid(
            &ADMISSION_AND_DRAIN,
            &[
                (json!("yes"), "no format"),
                (json!([]), "no format"),
                (json!({"grant": null}), "no format"),
                (
                    json!({"format": 1, "grant": {"kind": "fly", "task": "t"}}),
                    "fly",
                ),
                (json!({"format": 2, "grant": null}), "has format 2"),
            ],
        );
    }

    #[test]
    fn a_corrupt_or_newer_restore_is_invalid() {
        let generation = json!({"number": 2, "token": "two"});
        let record = |format: u32, finished: Value| json!({"format": format, "generation": generation, "finished": finished});
        assert!(
            DISASTER_RECOVERY_PROGRESS
                .parse(Some(record(1, json!(true))))
                .unwrap()
                .unwrap()
                .finished
        );
        assert_invalid(
            &DISASTER_RECOVERY_PROGRESS,
            &[
                (json!(true), "no format"),
                (json!([]), "no format"),
                (json!({"finished": true}), "no format"),
                (json!({"format": 1, "finished": true}), "missing field"),
                (record(1, json!("yes")), "invalid type"),
                (record(2, json!(true)), "has format 2"),
                (
                    json!({"format": 2, "finished": {"when": 1}}),
                    "has format 2",
                ),
            ],
        );
    }

    #[test]
    fn a_corrupt_or_newer_manual_restore_is_invalid() {
        assert_invalid(
            &MANUAL_RESTORE_JOB,
            &[
                (json!({"format": 2, "who": "knows"}), "format 2"),
                (json!({"token": "word"}), "no format"),
                (json!("yes"), "no format"),
                (json!({"format": 1, "token": "word"}), "missing field"),
            ],
        );
    }

    #[test]
    fn only_a_request_advises_its_deletion() {
        let newer = || Some(json!({"format": 2}));
        assert!(
            MANUAL_RESTORE_JOB
                .parse(newer())
                .unwrap_err()
                .to_string()
                .contains("delete it")
        );
        assert!(
            !DISASTER_RECOVERY_PROGRESS
                .parse(newer())
                .unwrap_err()
                .to_string()
                .contains("delete")
        );
    }
}
