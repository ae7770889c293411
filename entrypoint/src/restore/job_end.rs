//! Records the end of a manual restore, so that it outlasts the next job, and undoes the late write of a deposed leader.

use anyhow::{Result, anyhow};
use planner::records::RestoreJob;
use planner::restore::job::{is_late_write, with_recorded_end};
use qdrant_api::Client;

use super::context::{RecordAtStepStart, RestoreContext};
use crate::qdrant::metadata::{MANUAL_RESTORE_JOB, MetadataError};
use crate::runtime::operation_records;

/// Writes the record of a job that has ended, unless it has one.
pub(super) async fn record(client: &Client, job: &RestoreJob) -> Result<(), MetadataError> {
    if job.has_ended() && operation_records::read(client, &job.token).await?.is_none() {
        operation_records::write(client, job.into()).await?;
    }
    Ok(())
}

/// Puts back what a late write has replaced: this leader's own record, or else the job's recorded end. No pause holds that
/// up, because the wrong names are closed meanwhile. Returns whether it did.
pub(super) async fn undo_late_write(
    context: &RestoreContext,
    before: &RecordAtStepStart,
    job: &RestoreJob,
) -> Result<bool> {
    let written = context.turn().take().await.of(before.key, before.term);
    let mut right = MANUAL_RESTORE_JOB
        .parse(written)?
        .filter(|written| is_late_write(written, job));
    if right.is_none() && !job.has_ended() {
        let record = operation_records::read(&context.client, &job.token).await?;
        right = record.and_then(|record| with_recorded_end(job, &record));
    }
    let Some(right) = right else {
        return Ok(false);
    };
    context
        .write_record(before, &right)
        .await
        .map_err(|why| anyhow!(why.into_message()))?;
    Ok(true)
}
