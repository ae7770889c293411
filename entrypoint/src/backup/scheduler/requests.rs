//! Starts, keeps or drops an operator's pending backup request.

use anyhow::{Result, anyhow, bail};
use planner::backup::request::{
    BackupRequest, RequestDecision, RequestDecisionInput, decide_request,
};
use planner::records::backup::ids::BackupId;

use super::BackupScheduler;
use crate::backup::request::{self, StoredRequest};
use crate::events;

impl BackupScheduler {
    /// Handles a pending request, and returns the backup to plan for it. An error explains why the request must wait.
    pub(super) async fn handle_request(
        &self,
        stored_request: StoredRequest,
        input: &RequestDecisionInput,
    ) -> Result<Option<(BackupId, BackupRequest)>> {
        let request = match stored_request {
            StoredRequest::Absent => return Ok(None),
            StoredRequest::Invalid(why) => bail!(why),
            StoredRequest::Pending(request) => request,
        };
        match decide_request(&request, input) {
            RequestDecision::StartBackup(backup) => Ok(Some((backup, request))),
            RequestDecision::KeepPending(why) => {
                let by = &request.requester.name;
                Err(anyhow!("the backup requested by {by} is waiting: {why:#}"))
            }
            RequestDecision::AlreadyStarted(_) => {
                self.remove_request(&request).await.map(|()| None)
            }
            RequestDecision::Dropped(why) => {
                self.drop_request(&request, &why.to_string()).await?;
                Ok(None)
            }
        }
    }

    /// Removes a request from the cluster metadata. If that fails, the token in the plan prevents a second backup.
    async fn remove_request(&self, request: &BackupRequest) -> Result<()> {
        Ok(request::remove(&self.client, |it| *it == request.requester.request_token).await?)
    }

    pub(super) async fn drop_request(&self, request: &BackupRequest, why: &str) -> Result<()> {
        self.remove_request(request).await?;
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
