//! Begins the restore of the next upload, as an operator would request it.

use anyhow::{Context as _, Result};
use planner::operations::Work;
use planner::records::QueuedUpload;
use planner::restore::upload::restore_request;

use super::queue::{OpenQueue, UploadQueue};
use crate::clock::now_utc;
use crate::config::{Config, RepairMode};
use crate::events;
use crate::qdrant::metadata;
use crate::restore::context::RestoreContext;
use crate::restore::fold::KEEP;
use crate::restore::request::{LocalView, RequestError, RestoreRequests};
use crate::runtime::operations::{self, NotAdmitted};
use crate::runtime::uploads::Uploads;

pub(in crate::restore) struct QueuedRestores {
    requests: RestoreRequests,
    mode: RepairMode,
    /// The Raft term in which the queue was last looked at, and whether it could be read.
    last_read: Option<(u64, bool)>,
}

impl RestoreContext {
    pub(in crate::restore) fn uploads(&self) -> Uploads {
        self.shared_state.borrow().signals.uploads.clone()
    }

    pub(in crate::restore) fn upload_queue(&self) -> UploadQueue<'_> {
        let store = self.source_stores.own_store();
        UploadQueue::new(&self.client, store, &self.shared_state.borrow())
    }
}

impl QueuedRestores {
    pub(in crate::restore) fn new(config: &Config, requests: RestoreRequests) -> Self {
        Self {
            requests,
            mode: config.repair_mode,
            last_read: None,
        }
    }

    /// Whether an upload may be waiting.
    pub(in crate::restore) fn is_due(&self, context: &RestoreContext) -> bool {
        !matches!(self.last_read, Some((_, true))) || !context.uploads().unfinished().is_empty()
    }

    /// Takes the queue over in a new term. No restore waits for that, so beside one it is tried only once.
    pub(in crate::restore) async fn take_over(
        &mut self,
        context: &RestoreContext,
        term: u64,
        is_restoring: bool,
    ) {
        if self
            .last_read
            .is_some_and(|(last, is_read)| last == term && (is_read || is_restoring))
        {
            return;
        }
        let result = renew_expiries(context).await;
        self.last_read = Some((term, result.is_ok()));
        // No upload is known to wait, and `store_fails` tells of the store.
        if let Err(why) = result {
            tracing::debug!("Cannot read the queue of uploads: {why:#}");
        }
    }

    /// Begins the next restore, or ends its upload if that is refused. Returns whether it did either.
    pub(in crate::restore) async fn begin(&self, context: &RestoreContext) -> Result<bool> {
        if context.uploads().unfinished().is_empty() {
            return Ok(false);
        }
        let queue = context.upload_queue();
        let mut queue = queue.open().await?;
        let Some(upload) = queue.next().await? else {
            return Ok(false);
        };
        // The next step records the end of a job that has one.
        let job = metadata::MANUAL_RESTORE_JOB.read(&context.client).await?;
        if job.is_some_and(|it| it.token == upload.token) || !self.may_begin(context).await? {
            return Ok(false);
        }
        let request = restore_request(&upload, context.backup_interval.is_some());
        let here = LocalView::of(&context.shared_state.borrow());
        let accepted = self
            .requests
            .accept(&request, upload.token.clone(), here, None);
        match accepted.await {
            Ok((accepted, _)) => {
                tracing::info!(event = events::RESTORE_ASKED, "{}", accepted.summary())
            }
            Err(
                RequestError::Invalid(why)
                | RequestError::NotFound(why)
                | RequestError::Conflict(why),
            ) => {
                // A pause or an operator's restore may have come first.
                if self.may_begin(context).await? {
                    refuse(context, &mut queue, &upload, why).await?;
                }
            }
            Err(error) => {
                let name = &upload.collection;
                return Err(error)
                    .context(format!("cannot begin to restore the snapshot for {name}"));
            }
        }
        Ok(true)
    }

    async fn may_begin(&self, context: &RestoreContext) -> Result<bool> {
        match operations::admit(&context.client, Work::BeginRestore, Some(self.mode)).await {
            Err(NotAdmitted::Refused(_)) => Ok(false),
            admitted => Ok(admitted.map(|()| true)?),
        }
    }
}

/// The cluster may have been stopped for longer than the backup of a waiting upload is kept.
async fn renew_expiries(context: &RestoreContext) -> Result<()> {
    context.upload_queue().open().await?.forget_old().await?;
    let expiry = now_utc().context("system time is out of range")?.plus(KEEP);
    for upload in context.uploads().unfinished() {
        let store = context.source_stores.own_store();
        store.write_expiry(upload.backup, Some(expiry)).await?;
    }
    Ok(())
}

async fn refuse(
    context: &RestoreContext,
    queue: &mut OpenQueue<'_>,
    upload: &QueuedUpload,
    why: String,
) -> Result<()> {
    let alarm = format!(
        "the snapshot for {} was not restored: {why}",
        upload.collection
    );
    tracing::warn!(
        event = events::RESTORE_FAILED,
        by = upload.requested_by,
        "{alarm}"
    );
    context.uploads().raise(alarm);
    queue.fail(upload, why).await.map(drop)
}
