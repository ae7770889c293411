//! Records the end of a manual restore, so that it outlasts the next job and the late write of a deposed leader.

use planner::records::RestoreJob;
use planner::restore::job::with_recorded_end;
use qdrant_api::Client;

use super::driver::Restore;
use super::outcome::{StepResult, transient};
use crate::qdrant::metadata::MetadataError;
use crate::runtime::operation_records;

/// Writes the record of a job that has ended, unless it has one.
pub(super) async fn record(client: &Client, job: &RestoreJob) -> Result<(), MetadataError> {
    if job.has_ended() && operation_records::read(client, &job.token).await?.is_none() {
        operation_records::write(client, job.into()).await?;
    }
    Ok(())
}

impl Restore<'_, RestoreJob> {
    /// The job as it has ended, if it has only been taken back to an earlier step.
    pub(super) async fn recorded_end(&self) -> StepResult<Option<RestoreJob>> {
        let record = operation_records::read(&self.context.client, &self.record.token).await;
        let record = record.map_err(|error| transient(&error))?;
        Ok(record.and_then(|record| with_recorded_end(&self.record, &record)))
    }
}
