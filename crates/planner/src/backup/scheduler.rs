//! Chooses among the backups that could start, and words the scheduler's alarm.

use core::time::Duration;

use super::catalog::CatalogedBackup;
use super::catalog::unexpectedly_missing_collections;
use super::schedule::{ClockError, HoldReason, Interval, ScheduleVerdict};
use crate::records::BackupKind;
use crate::records::backup::ids::BackupId;
use crate::time::Utc;

/// The retry delay for a manual backup that could not be planned. Unlike a scheduled backup, a manual one is not
/// skipped after a short time.
pub const REQUEST_RETRY_DELAY: Duration = Duration::from_secs(15);

/// The backups that could start while none is running, most urgent first.
#[derive(Clone, Copy, Debug)]
pub struct BackupCandidates<'a> {
    pub scheduled: &'a ScheduleVerdict,
    /// A manual backup that is due.
    pub requested: Option<RequestedBackup<'a>>,
    /// The result of [`due_retry_backup_id`].
    pub due_retry: Option<BackupId>,
    pub hold_reason: Option<HoldReason>,
    /// The error, if any backup in the store cannot be read.
    pub backup_read_error: Option<&'a str>,
}

/// A manual backup that is due.
#[derive(Clone, Copy, Debug)]
pub struct RequestedBackup<'a> {
    /// Its ID, which depends on the existing backups.
    pub backup: BackupId,
    /// The catalog has been reloaded since the request was seen, or last failed.
    pub is_catalog_current: bool,
    /// How long ago planning it failed, and why.
    pub last_planning_failure: Option<(Duration, &'a str)>,
}

/// What the backup scheduler does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SchedulerStep<'a> {
    /// Plan a scheduled backup, or its repetition.
    BeginScheduled(BackupId),
    /// Plan the manual backup.
    BeginRequested(BackupId),
    /// Reload the catalog for the manual backup.
    ReloadCatalog,
    /// Report this obstacle.
    Wait(&'a str),
    /// No backup is due.
    Idle,
}

impl<'a> BackupCandidates<'a> {
    pub fn next_step(&self) -> SchedulerStep<'a> {
        if let ScheduleVerdict::Due(backup) = self.scheduled {
            return SchedulerStep::BeginScheduled(*backup);
        }
        if let Some(requested) = self.requested {
            return match requested.last_planning_failure {
                _ if !requested.is_catalog_current => SchedulerStep::ReloadCatalog,
                Some((age, why)) if age < REQUEST_RETRY_DELAY => SchedulerStep::Wait(why),
                _ => SchedulerStep::BeginRequested(requested.backup),
            };
        }
        match (self.backup_read_error, self.hold_reason, self.due_retry) {
            (Some(why), ..) => SchedulerStep::Wait(why),
            (None, None, Some(backup)) => SchedulerStep::BeginScheduled(backup),
            _ => SchedulerStep::Idle,
        }
    }
}

/// The ID for repeating the scheduled backup that lost a source replica `age` ago, if that is due. `newest` is the
/// newest scheduled or final backup.
pub fn due_retry_backup_id(
    interval: Interval,
    (failed, age): (BackupId, Duration),
    newest: Option<BackupId>,
    backups: &[CatalogedBackup],
    now: Utc,
) -> Option<BackupId> {
    // Wait briefly, because other tasks may be about to stop too.
    if age < interval.max_start_delay() / 4 || newest > Some(failed) {
        return None;
    }
    interval.retry_backup_id(failed, backups.iter().map(|backup| backup.id).max(), now)
}

/// The newest backup in which every collection is complete. The fold of a manual restore can end before its time.
pub fn newest_complete(backups: &[CatalogedBackup]) -> Option<BackupId> {
    let is_complete = |backup: &&CatalogedBackup| {
        (backup.contents())
            .is_some_and(|own| own.is_complete() && own.kind != BackupKind::RestoreFold)
    };
    backups.iter().filter(is_complete).map(|it| it.id).max()
}

/// What may need an operator's attention, besides failed backups.
#[derive(Clone, Debug, Default)]
pub struct BackupProblems<'a> {
    /// The clock contradicts the newest backup.
    pub clock_error: Option<ClockError>,
    /// For how long a backup has been unreadable, and why.
    pub unreadable_backup: Option<(Duration, &'a str)>,
    pub disaster_recovery_losses: Option<String>,
    /// Why the repository is not being pruned.
    pub pruning_obstacle: Option<String>,
}

impl BackupProblems<'_> {
    /// The alarm message of every problem, so that none hides another.
    pub fn alarm_messages(self, interval: Interval, backups: &[CatalogedBackup]) -> Vec<String> {
        let unreadable = self
            .unreadable_backup
            .filter(|(age, _)| *age > interval.length());
        let all = [
            self.clock_error.map(|error| error.to_string()),
            unreadable.map(|(_, why)| {
                format!("new backups are blocked while an existing backup is unreadable: {why}")
            }),
            // A collection that disaster recovery left out would be named twice.
            self.disaster_recovery_losses
                .or_else(|| vanished_collections(backups)),
            self.pruning_obstacle,
        ];
        all.into_iter().flatten().collect()
    }
}

/// The alarm text for collections that disappeared from the backups without a recorded deletion.
fn vanished_collections(backups: &[CatalogedBackup]) -> Option<String> {
    let names = unexpectedly_missing_collections(backups);
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    (!names.is_empty()).then(|| {
        format!(
            "a collection has vanished from the backups: \
             earlier backups contain {}, but the newest does not, and no deletion was recorded; disaster recovery \
             will not restore a newer backup automatically until you restore the data with \
             `entrypoint restore --collection NAME` or accept its loss with `entrypoint restore --accept-loss`",
            names.join(", ")
        )
    })
}

/// What a recovery has lost, until an operator acknowledges that by unpinning the backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PinnedLoss {
    pub backup: BackupId,
    /// The pin's reason.
    pub what: String,
    /// Only some shards were lost, and not the whole cluster.
    pub is_of_shards: bool,
}

impl PinnedLoss {
    /// How the alarm's message begins. The verdict recognizes the loss by it.
    pub const ALARM_HEADLINE: &'static str = "Disaster recovery lost data";

    pub fn alarm_message(&self) -> String {
        let Self { backup, what, .. } = self;
        format!(
            "disaster recovery lost data (backup {backup}): {what}. Write or restore what you need, then acknowledge the loss with `entrypoint backup unpin {backup}`"
        )
    }
}
