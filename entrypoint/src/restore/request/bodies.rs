//! The request and response bodies of `/v1/restores`.

use planner::names::CollectionName;
use planner::records::{Operation, RestoreJob, RestoreProgress};
use planner::restore::decision::{OperatorRestoreDecision, RestoreChoice};
use planner::time::Utc;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::describe_source;

/// The body of `DELETE /v1/restores`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = CancelRestore)]
#[serde(deny_unknown_fields)]
pub struct CancelRestore {
    /// The operator who cancels the restore.
    #[serde(rename = "owner")]
    pub requester: String,
    /// Cancel only a restore of this collection, and also the uploads that wait for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub collection: Option<CollectionName>,
}

/// The response of `DELETE /v1/restores`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Cancelled {
    /// The uploads that were waiting, and the restore of their collection if that was running.
    Waiting {
        uploads: Vec<Operation>,
        job: Option<Box<RestoreJob>>,
    },
    Running(Box<RestoreJob>),
}

/// The record that an accepted request wrote, or would write in a dry run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(
    clippy::large_enum_variant,
    reason = "there is one value for each request"
)]
pub enum AcceptedRequest {
    /// A manual restore into a serving cluster.
    #[serde(rename = "job")]
    ManualRestore(RestoreJob),
    /// A decision to use a specific backup or to accept data loss.
    #[serde(rename = "wish")]
    OperatorDecision(OperatorRestoreDecision),
}

impl AcceptedRequest {
    /// A one-line description of the accepted restore request, for the log.
    pub(crate) fn summary(&self) -> String {
        match self {
            Self::ManualRestore(
                job @ RestoreJob {
                    put_back: Some(put_back),
                    ..
                },
            ) => format!(
                "{} requested the missing points of {} from {}",
                job.requested_by,
                put_back.into,
                describe_source(job)
            ),
            Self::ManualRestore(job) => {
                let names: Vec<_> = job.collections.keys().map(ToString::to_string).collect();
                format!(
                    "{} requested a restore of {} from {}",
                    job.requested_by,
                    names.join(", "),
                    describe_source(job)
                )
            }
            Self::OperatorDecision(OperatorRestoreDecision {
                decided_by,
                choice,
                collections_accepted_as_lost,
                ..
            }) => {
                let collections_accepted_as_lost: Vec<_> = collections_accepted_as_lost
                    .iter()
                    .map(ToString::to_string)
                    .collect();
                let collections_accepted_as_lost = collections_accepted_as_lost.join(", ");
                match choice {
                    RestoreChoice::UseBackup(backup) => format!(
                        "{decided_by} chose backup {backup} for disaster recovery; lost collections: [{collections_accepted_as_lost}]"
                    ),
                    RestoreChoice::AcceptLoss => {
                        format!(
                            "{decided_by} accepted data loss; lost collections: [{collections_accepted_as_lost}]"
                        )
                    }
                }
            }
        }
    }
}

/// The restore records in the cluster metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = RestoreRecords)]
pub struct RestoreRecords {
    /// The disaster recovery that started this generation.
    #[schema(value_type = Option<Object>)]
    #[serde(rename = "everything")]
    pub disaster_recovery: Option<RestoreProgress>,
    /// The most recent manual restore.
    #[schema(value_type = Option<Object>)]
    #[serde(rename = "job")]
    pub latest_manual_restore: Option<RestoreJob>,
}

/// The response of `GET /v1/restores`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RestoreReport {
    #[serde(flatten)]
    pub records: RestoreRecords,
    /// The time that `job` was requested for, if it restores from the write log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub until: Option<Utc>,
    /// Why disaster recovery is waiting for an operator's decision, if it is.
    #[serde(default)]
    #[serde(rename = "needs_decision")]
    pub needs_decision_reason: Option<String>,
    /// What the restore is doing or waiting for.
    #[serde(default)]
    pub activity: String,
    #[serde(default)]
    pub bytes: Option<RestoredBytes>,
    /// Whether the leader answered. If not, the records may be stale and the other fields are empty.
    #[serde(default)]
    pub from_leader: bool,
    /// The requested backups and restores that have not ended, with the uploads that wait, and the last twenty that have, newest first.
    #[serde(default)]
    #[schema(value_type = Vec<Object>)]
    pub operations: Vec<Operation>,
}

/// The progress of the running restore, over all replicas. The total is an estimate.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RestoredBytes {
    pub done: u64,
    pub total: u64,
}
