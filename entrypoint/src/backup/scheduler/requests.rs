//! Starts, keeps or drops the first backup request, and records how its backup goes.

use anyhow::{Result, anyhow};
use planner::backup::request::{
    BackupRequest, RequestDecision, RequestDecisionInput, decide_request,
};
use planner::ids::Token;
use planner::records::Operation;
use planner::records::backup::ids::BackupId;

use super::BackupScheduler;
use crate::backup::inventory::state_of_backup;
use crate::backup::request::{self, StoredRequest};
use crate::events;
use crate::runtime::operation_records;

/// Logs each record that is not in `reported` yet.
pub(super) fn report_unreadable(whys: &[String], reported: &mut Vec<String>) {
    for why in whys.iter().filter(|why| !reported.contains(why)) {
        tracing::warn!(
            event = events::BACKUP_REQUEST_DROPPED,
            "Ignoring a request, because {why}"
        );
    }
    *reported = whys.to_vec();
}

impl BackupScheduler {
    /// Handles a pending request, and returns the backup to plan for it. An error explains why the request must wait.
    pub(super) async fn handle_request(
        &self,
        stored_request: StoredRequest,
        input: &RequestDecisionInput,
    ) -> Result<Option<(BackupId, BackupRequest)>> {
        let request = match stored_request {
            StoredRequest::Absent | StoredRequest::OnlyUnreadable(_) => return Ok(None),
            StoredRequest::Pending(request) => request,
        };
        match decide_request(&request, input) {
            RequestDecision::StartBackup(backup) => Ok(Some((backup, request))),
            RequestDecision::KeepPending(why) => {
                let by = &request.requester.name;
                Err(anyhow!("the backup requested by {by} is waiting: {why:#}"))
            }
            RequestDecision::AlreadyStarted(backup) => {
                let token = &request.requester.request_token;
                self.record_backup(token, backup).await.map(|()| None)
            }
            RequestDecision::Dropped(why) => {
                self.drop_request(&request, &why.to_string()).await?;
                Ok(None)
            }
        }
    }

    /// Copies the state of `backup` into the record of its request. Until that has ended, the request stays in the queue,
    /// and the token in the plan prevents a second backup.
    pub(super) async fn record_backup(&self, token: &Token, backup: BackupId) -> Result<()> {
        let Some(before) = operation_records::read(&self.client, token).await? else {
            return Ok(());
        };
        let (phase, outcome) = state_of_backup(&self.backup_store, backup).await;
        let after = Operation {
            phase,
            outcome,
            backup: Some(backup),
            ..before.clone()
        };
        if after != before && !before.has_ended() {
            operation_records::write(&self.client, after).await?;
        }
        Ok(())
    }

    pub(super) async fn drop_request(&self, request: &BackupRequest, why: &str) -> Result<()> {
        request::fail(&self.client, request, why).await?;
        let (by, what) = (
            &request.requester.name,
            request::describe_scope(&request.scope),
        );
        tracing::warn!(
            event = events::BACKUP_REQUEST_DROPPED,
            "Dropped the request from {by} for {what}: {why}"
        );
        Ok(())
    }
}
