//! Takes one step of a restore, of either kind: after a total loss, or on request. They differ in their stored record
//! and in the planner that reads it. Writing the record, deleting and restoring a collection, and counting a bad
//! backup are the same.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use planner::ids::Token;
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use serde::Serialize;

use super::context::{Basis, Place, RestoreContext};
use super::lapse::in_time;
use super::outcome::{Done, Failed, named};
use crate::events;
use crate::qdrant::metadata::COMMIT_TIMEOUT;

/// The progress of a restore in Qdrant's cluster metadata: the next leader goes on from it.
pub(super) trait RestoreRecord: Serialize + Sized + Send + Sync {
    /// Does what the planner says comes next.
    fn next(restore: &Restore<'_, Self>) -> impl Future<Output = Done<()>> + Send;

    /// Each collection by its name in the backup, and whether it is restored.
    fn restored(&self) -> BTreeMap<&CollectionName, bool>;

    /// The token that its collections carry until it ends.
    fn mark(&self) -> Option<&Token>;

    /// The record after `name` was restored as the collection with this uuid.
    fn after_restoring(&self, name: &CollectionName, uuid: String) -> Self;

    /// The record after `backup` was found corrupt, and whether that backup is given up.
    fn after_bad_backup(&self, backup: BackupId, why: &str) -> (Self, bool);

    /// Tells people which restore waits for this reason.
    fn explain(&self, why: String) -> String;
}

/// A restore as its record was just read.
pub(super) struct Restore<'a, R> {
    pub(super) site: &'a RestoreContext,
    pub(super) place: Place,
    pub(super) basis: Basis,
    pub(super) record: R,
    /// For so long no step has succeeded.
    pub(super) stalled: Duration,
}

impl<'a, R: RestoreRecord> Restore<'a, R> {
    /// An error explains to the operator why the restore waits.
    pub(super) async fn step(
        site: &'a RestoreContext,
        place: Place,
        basis: Basis,
        record: R,
        stalled: Duration,
    ) -> Result<()> {
        site.show_progress(&record.restored().into_values().collect::<Vec<_>>());
        let restore = Self {
            site,
            place,
            basis,
            record,
            stalled,
        };
        match R::next(&restore).await {
            Ok(()) => Ok(()),
            Err(Failed::Set(backup, why)) => {
                let after = restore.record.after_bad_backup(backup, &why);
                Ok(restore.count_failure(after, backup, why).await?)
            }
            Err(failed) => bail!(restore.record.explain(failed.words())),
        }
    }

    pub(super) async fn write(&self, after: &R) -> Done<()> {
        self.site.write(&self.basis, after).await
    }

    /// We still lead, and the record has not changed.
    pub(super) async fn still(&self) -> Done<()> {
        self.site.still(&self.basis).await
    }

    /// Has on record that bytes of a backup are wrong; the step has failed all the same.
    pub(super) async fn count_failure(
        &self,
        (after, given_up): (R, bool),
        backup: BackupId,
        why: String,
    ) -> Done<()> {
        self.write(&after).await?;
        tracing::warn!(
            event = events::RESTORE_FAILED,
            given_up,
            "backup {backup}: {why}"
        );
        Err(Failed::Wait(why))
    }

    /// Deletes a collection that the planner has just allowed to be deleted. Gives whether it was there.
    pub(super) async fn drop_collection(&self, name: &CollectionName) -> Done<bool> {
        self.still().await?;
        let client = self.site.client.with_timeout(COMMIT_TIMEOUT);
        let deleted = client.delete_collection(&name.0).await;
        deleted.map_err(|error| named(name, &error))
    }

    /// Writes the record after a batch. Losing this write would repeat the batch's comparisons.
    pub(super) async fn write_with_retries(&self, after: &R) -> Done<()> {
        in_time(|| self.write(after)).await
    }
}
