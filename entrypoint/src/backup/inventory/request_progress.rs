//! Follows a backup request, from the cluster metadata to the backup that it produces.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use planner::backup::folder::RecordRead;
use planner::backup::request::age;
use planner::ids::Token;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, BackupPlan};
use planner::records::{Operation, OperationPhase};
use planner::time::Utc;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Inventory;
use crate::backup::BackupStore;
use crate::backup::run::incomplete_collection_messages;
use crate::clock::now_utc;

/// How long the backup of a request without a record may stay invisible, due to NFS caching.
const VISIBILITY_DELAY: Duration = Duration::from_secs(60);
const REQUEST_UNKNOWN: &str =
    "the backup request has neither a record nor a backup: request another";

/// The response of `GET /v1/backup-requests/{token}`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RequestProgress {
    pub state: RequestState,
    /// The backup, once it has started.
    #[serde(rename = "set")]
    #[schema(value_type = Option<String>)]
    pub backup: Option<BackupId>,
    /// The state or the result, for the operator.
    #[serde(rename = "line")]
    pub status_message: String,
}

// The route's own type, so that a new phase in the stored record cannot change the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RequestState {
    Waiting,
    Running,
    Finished,
    Failed,
}

impl RequestProgress {
    /// Appends what the backup scheduler is waiting for, unless the request has ended.
    pub(crate) fn append_wait_reason(&mut self, waits: &str) {
        if !self.is_over() && !waits.is_empty() {
            self.status_message = format!("{}; {waits}", self.status_message);
        }
    }

    fn is_over(&self) -> bool {
        matches!(self.state, RequestState::Finished | RequestState::Failed)
    }
}

impl From<OperationPhase> for RequestState {
    fn from(phase: OperationPhase) -> Self {
        match phase {
            OperationPhase::Waiting => Self::Waiting,
            OperationPhase::Running => Self::Running,
            OperationPhase::Finished => Self::Finished,
            OperationPhase::Failed => Self::Failed,
        }
    }
}

impl From<Operation> for RequestProgress {
    fn from(record: Operation) -> Self {
        Self {
            state: record.phase.into(),
            backup: record.backup,
            status_message: record.outcome,
        }
    }
}

impl Inventory {
    /// The progress of a request whose record is unreadable or gone.
    /// `is_removed` says that the cluster metadata does not have it. Read that before the call.
    pub(crate) async fn request_progress(
        &self,
        token: &Token,
        at: Utc,
        is_removed: bool,
    ) -> RequestProgress {
        let is_overdue = now_utc().is_some_and(|now| age(at, now) > VISIBILITY_DELAY);
        let found = backup_for_request(&self.store, token, at).await;
        let (phase, status_message) = match &found {
            Ok(Some(backup)) => state_of_backup(&self.store, *backup).await,
            Ok(None) if is_removed && is_overdue => {
                (OperationPhase::Failed, REQUEST_UNKNOWN.to_owned())
            }
            Ok(None) => (
                OperationPhase::Waiting,
                "Waiting for the backup to start".to_owned(),
            ),
            Err(why) => (OperationPhase::Waiting, format!("{why:#}")),
        };
        RequestProgress {
            state: phase.into(),
            backup: found.unwrap_or_default(),
            status_message,
        }
    }
}

/// The phase of a backup that has a plan, and its result or progress.
pub(crate) async fn state_of_backup(
    backup_store: &BackupStore,
    backup: BackupId,
) -> (OperationPhase, String) {
    match outcome(backup_store, backup).await {
        Some(Ok(summary)) => (OperationPhase::Finished, summary),
        Some(Err(why)) => (OperationPhase::Failed, format!("{why:#}")),
        None => (
            OperationPhase::Running,
            format!("Backup {backup} is in progress"),
        ),
    }
}

/// Finds the backup that was planned for this request. The backup's timestamp is never earlier than the request's.
async fn backup_for_request(
    backup_store: &BackupStore,
    token: &Token,
    at: Utc,
) -> Result<Option<BackupId>> {
    let backups = backup_store.list_backup_ids().await?;
    let later = backups.into_iter().filter(|backup| backup.time() >= at);
    for backup in later.collect::<Vec<_>>() {
        match backup_store.read_plan(backup).await {
            RecordRead::Valid(plan) if is_for(&plan, token) => return Ok(Some(backup)),
            // The unreadable backup may be the requested one.
            RecordRead::Unreadable(why) => bail!("cannot read backup {backup}: {why}"),
            RecordRead::Valid(_) | RecordRead::Invalid(_) | RecordRead::Absent => {}
        }
    }
    Ok(None)
}

fn is_for(plan: &BackupPlan, token: &Token) -> bool {
    let requested = plan.requester.as_ref();
    requested.is_some_and(|requested| requested.request_token == *token)
}

/// Returns the backup's result, or `None` if it is still running or its state cannot be read.
async fn outcome(backup_store: &BackupStore, backup: BackupId) -> Option<Result<String>> {
    let failure = match backup_store.read_tombstone(backup).await {
        RecordRead::Valid(tombstone) => format!("backup {backup} was abandoned: {}", tombstone.why),
        RecordRead::Invalid(why) => why.to_string(),
        RecordRead::Unreadable(_) => return None,
        RecordRead::Absent => match backup_store.read_manifest(backup).await {
            RecordRead::Valid(manifest) => return Some(verdict(&manifest)),
            RecordRead::Invalid(why) => why.to_string(),
            RecordRead::Absent | RecordRead::Unreadable(_) => return None,
        },
    };
    Some(Err(anyhow::Error::msg(failure)))
}

/// Summarizes a finished backup. An incomplete one is an error.
fn verdict(manifest: &BackupManifest) -> Result<String> {
    let all = &manifest.collections;
    let files = all.iter().flat_map(|collection| &collection.files);
    let bytes: u64 = files.map(|file| file.bytes).sum();
    let line = format!(
        "{}  {} collections, {bytes} bytes",
        manifest.backup,
        all.len()
    );
    let missing = incomplete_collection_messages(manifest);
    ensure!(
        missing.is_empty(),
        "{line}; incomplete: {}",
        missing.join("; ")
    );
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::tests::sample;

    #[test]
    fn an_incomplete_backup_is_an_error() {
        let mut manifest = sample::manifest();
        let why = verdict(&manifest).unwrap_err().to_string();
        assert!(why.contains("incomplete: collection-0000: "), "{why}");
        for collection in &mut manifest.collections {
            collection.has_all_shards = true;
        }
        let line = verdict(&manifest).unwrap();
        assert!(line.ends_with("1 collections, 1000 bytes"), "{line}");
    }
}
