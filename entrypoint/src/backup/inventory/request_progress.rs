//! Follows a backup request, from the cluster metadata to the backup that it produces.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use planner::backup::folder::RecordRead;
use planner::ids::Token;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, BackupPlan};
use planner::time::Utc;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::ToSchema;

use super::Inventory;
use crate::backup::BackupStore;
use crate::backup::run::incomplete_collection_messages;

/// How long a new backup plan may stay invisible due to NFS caching, after its backup request has been removed.
const VISIBILITY_DELAY: Duration = Duration::from_secs(60);
const REQUEST_DROPPED: &str = "the backup request was dropped without producing a backup; see `set.request_dropped` \
                               or `set.given_up` in the leader's log for the reason";

/// The maximum number of missing requests that a task remembers.
const MAX_MISSING: usize = 64;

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

impl Inventory {
    /// The progress of the request with this token and time. `is_removed` says that the request is no longer in the
    /// cluster metadata. Read that before the call: a request is removed only after its backup's plan is stored.
    pub(crate) async fn request_progress(
        &self,
        token: &Token,
        at: Utc,
        is_removed: bool,
    ) -> RequestProgress {
        let mut missing = self.missing_requests.lock().await;
        let known = missing.iter().position(|(other, _)| other == token);
        let found = backup_for_request(&self.store, token, at).await;
        let since = known.and_then(|index| missing.remove(index));
        let (state, backup, status_message) = match found {
            Ok(Some(backup)) => match outcome(&self.store, backup).await {
                Some(Ok(status_message)) => (RequestState::Finished, Some(backup), status_message),
                Some(Err(why)) => (RequestState::Failed, Some(backup), format!("{why:#}")),
                None => (
                    RequestState::Running,
                    Some(backup),
                    format!("Backup {backup} is in progress"),
                ),
            },
            Ok(None) => {
                let since = since.map_or_else(Instant::now, |(_, since)| since);
                if is_removed {
                    missing.push_front((token.clone(), since));
                    missing.truncate(MAX_MISSING);
                }
                match is_removed && since.elapsed() > VISIBILITY_DELAY {
                    true => (RequestState::Failed, None, REQUEST_DROPPED.to_owned()),
                    false => (
                        RequestState::Waiting,
                        None,
                        "Waiting for the backup to start".to_owned(),
                    ),
                }
            }
            Err(why) => (RequestState::Waiting, None, format!("{why:#}")),
        };
        RequestProgress {
            state,
            backup,
            status_message,
        }
    }
}

/// Finds the backup that was planned for this request. The backup's timestamp is never earlier than the request's.
pub(crate) async fn backup_for_request(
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
