//! Admits work by the table in `planner::operations`, and lets the leader's writers of operation records take turns.

use std::sync::Arc;

use planner::operations::{Condition, Work};
use qdrant_api::Client;
use serde_json::Value;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::pause;
use crate::config::RepairMode;
use crate::qdrant::metadata::{self, MetadataError, MetadataKey};

/// Held from reading an operation's record until its successor is written. The cluster metadata has no compare-and-set,
/// and only the leader writes these records, so this takes its place.
#[derive(Clone, Debug, Default)]
pub struct Turn(Arc<Mutex<LastWrite>>);

/// The record of a restore as this task has last written it, and the Raft term of that write.
#[derive(Debug, Default)]
pub(crate) struct LastWrite(Option<(&'static str, u64, Value)>);

impl Turn {
    pub(crate) async fn take(&self) -> OwnedMutexGuard<LastWrite> {
        Arc::clone(&self.0).lock_owned().await
    }
}

impl LastWrite {
    /// Writes the record, and remembers it unless the result is unknown.
    pub(crate) async fn write(
        &mut self,
        client: &Client,
        (key, term): (&'static str, u64),
        value: Value,
    ) -> Result<(), MetadataError> {
        self.0 = None;
        MetadataKey::unversioned(key).write(client, &value).await?;
        self.0 = Some((key, term, value));
        Ok(())
    }

    pub(crate) fn of(&self, key: &str, term: u64) -> Option<Value> {
        let (.., value) = self.0.as_ref().filter(|it| (it.0, it.1) == (key, term))?;
        Some(value.clone())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum NotAdmitted {
    /// Holds the reason, and what an operator can do.
    #[error("{0}")]
    Refused(String),
    #[error("cannot access the cluster metadata")]
    Unknown(#[source] MetadataError),
}

/// Checks that nothing refuses `work` now. A caller that does not know the `mode` cannot do what a dry run refuses.
pub(crate) async fn admit(
    client: &Client,
    work: Work,
    mode: Option<RepairMode>,
) -> Result<(), NotAdmitted> {
    for condition in work.refused_by() {
        match reason(client, *condition, mode).await {
            Ok(None) => {}
            Ok(Some(why)) => return Err(NotAdmitted::Refused(why)),
            Err(invalid @ MetadataError::Invalid { .. }) => {
                return Err(NotAdmitted::Refused(invalid.to_string()));
            }
            Err(error) => return Err(NotAdmitted::Unknown(error)),
        }
    }
    Ok(())
}

/// Like [`admit`], for a caller to which a refusal is no error.
pub(crate) async fn is_refused(client: &Client, work: Work) -> Result<bool, NotAdmitted> {
    match admit(client, work, None).await {
        Err(NotAdmitted::Refused(_)) => Ok(true),
        admitted => admitted.map(|()| false),
    }
}

/// Describes `condition` if it holds.
async fn reason(
    client: &Client,
    condition: Condition,
    mode: Option<RepairMode>,
) -> Result<Option<String>, MetadataError> {
    Ok(match condition {
        Condition::DryRun => (mode != Some(RepairMode::Execute))
            .then(|| "nothing is changed, because ENTRYPOINT_REPAIR is dry-run".to_owned()),
        Condition::Pause => pause::read(client).await?.map(|pause| {
            format!(
                "repairs and backups are paused by {}: {}; `entrypoint resume` ends that",
                pause.requested_by, pause.reason
            )
        }),
        Condition::DisasterRecovery => {
            let recovery = metadata::DISASTER_RECOVERY_PROGRESS.read(client).await?;
            (recovery.filter(|it| !it.finished))
                .map(|_| "disaster recovery is in progress".to_owned())
        }
        Condition::ManualRestore => {
            let job = metadata::MANUAL_RESTORE_JOB.read(client).await?;
            job.filter(|job| !job.has_ended()).map(|job| format!(
                "a restore from backup {}, requested by {} at {}, is still running: wait, or cancel it with `entrypoint restore --cancel`",
                job.backup, job.requested_by, job.requested_at
            ))
        }
    })
}
