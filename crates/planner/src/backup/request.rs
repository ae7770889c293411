//! Decides how to handle a request for a manual backup.
//!
//! A request results in exactly one backup, however many controllers see it. The request's token is stored in the plan,
//! and the backup ID is derived from the request and the existing backups, so two controllers that plan concurrently
//! plan the same backup. Requests queue, and are decided only while no backup runs or is due. A manual backup's ID is
//! later than all existing IDs, because IDs must sort in the order in which the backups were taken.

use core::time::Duration;
use std::collections::BTreeMap;

use derive_more::Display;

use crate::backup::schedule::{HoldReason, Interval};
use crate::ids::Token;
use crate::observed::Observed;
use crate::records::backup::ids::BackupId;
use crate::records::backup::{BackupScope, Requester};
use crate::records::{FORMAT, Operation, OperationKind, OperationPhase};
use crate::time::Utc;

/// A backup request is dropped after this time, because the requester is unlikely to be waiting anymore. Its wait
/// for other backups does not count.
const EXPIRES_AFTER: Duration = Duration::from_secs(60 * 60);
/// A backup that has ended further in the future was timed by a wrong clock, and is not waited for.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);
/// A full queue refuses an operator's request, but not that of a restore.
pub const MOST_QUEUED: usize = 20;

/// A request for a manual backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupRequest {
    /// The requester, and the token that identifies the request.
    pub requester: Requester,
    /// Which collections to back up.
    pub scope: BackupScope,
    /// When the request was made, by the clock of the task that accepted it.
    pub requested_at: Utc,
}

impl From<BackupRequest> for Operation {
    fn from(request: BackupRequest) -> Self {
        Self {
            format: FORMAT,
            id: request.requester.request_token,
            kind: OperationKind::Backup(request.scope),
            requested_by: request.requester.name,
            requested_at: request.requested_at,
            phase: OperationPhase::Waiting,
            ended_at: None,
            backup: None,
            outcome: "Waiting for the backup to start".to_owned(),
        }
    }
}

/// The requests whose backups have not ended, each with its phase. One that has begun comes first, and then an undo
/// backup, because its restore may have closed collections to clients.
pub fn queue(operations: Vec<Operation>) -> Vec<(BackupRequest, OperationPhase)> {
    let request = |operation: Operation| {
        let OperationKind::Backup(scope) = operation.kind else {
            return None;
        };
        let request = BackupRequest {
            requester: Requester {
                request_token: operation.id,
                name: operation.requested_by,
            },
            scope,
            requested_at: operation.requested_at,
        };
        Some((request, operation.phase))
    };
    let open = operations.into_iter().filter(|it| !it.has_ended());
    let mut queue: Vec<_> = open.filter_map(request).collect();
    queue.sort_by_key(|(request, phase)| {
        (
            *phase == OperationPhase::Waiting,
            !request.requester.is_restore(),
            request.requested_at,
            request.requester.request_token.clone(),
        )
    });
    queue
}

/// The state that the controller uses to decide how to handle a backup request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestDecisionInput {
    pub now: Utc,
    /// The interval between scheduled backups.
    pub interval: Interval,
    /// The backups in the store.
    pub backups: Observed<StoredBackups>,
    pub hold_reason: Option<HoldReason>,
}

/// A summary of all backups in the store, in any state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredBackups {
    /// The latest backup ID in use, including the IDs of invalid backups and those of other clusters.
    pub latest_used_id: Option<BackupId>,
    /// When the last finished backup ended.
    pub latest_end: Option<Utc>,
    /// When each finished backup ended, and how long it took.
    pub runs: Vec<(Utc, Duration)>,
    /// The backup created for each request, by request token.
    pub by_request_token: BTreeMap<Token, BackupId>,
}

/// What to do with a backup request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestDecision {
    /// Plan the backup with this ID now.
    StartBackup(BackupId),
    KeepPending(RequestWaitReason),
    /// The request ends as this backup does.
    AlreadyStarted(BackupId),
    /// The request fails without a backup.
    Dropped(RequestDropReason),
}

#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum RequestWaitReason {
    /// The backups in the store could not be read. Holds the error message.
    #[display("cannot read the backups in the store: {_0}")]
    BackupsUnreadable(String),
    #[display("{_0}")]
    BackupsOnHold(HoldReason),
    /// The backup ID would be in the future, because another task's clock is or was ahead.
    #[display("the backup ID {_0} is in the future according to this node's clock")]
    BackupIdInFuture(BackupId),
}

#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum RequestDropReason {
    #[display("the request expired after {} s", age.as_secs())]
    TooOld {
        /// The age of the request.
        age: Duration,
    },
    /// The request is dated so far in the future that one of the two clocks must be wrong.
    #[display("the request is dated {} s ahead of this node's clock: one of the two clocks is wrong", by.as_secs())]
    DatedInFuture {
        /// How far the request's time is ahead of this task's clock.
        by: Duration,
    },
}

/// The age of a request. If a wrong clock dated the request in the future, returns the absolute difference, so that no
/// wait for it lasts forever.
pub fn age(at: Utc, now: Utc) -> Duration {
    now.since(at).max(at.since(now))
}

/// Decides whether a backup request starts a backup now, stays pending or ends.
pub fn decide_request(request: &BackupRequest, input: &RequestDecisionInput) -> RequestDecision {
    let token = &request.requester.request_token;
    let backups = input.backups.known();
    if let Some(backup) = backups.and_then(|backups| backups.by_request_token.get(token)) {
        return RequestDecision::AlreadyStarted(*backup);
    }
    let age = input.now.since(request.requested_at);
    let runs = backups
        .into_iter()
        .flat_map(|it| &it.runs)
        .filter(|(end, _)| *end <= input.now);
    let queued_for = runs
        .map(|(end, took)| end.since(request.requested_at).min(*took))
        .sum();
    if age.saturating_sub(queued_for) > EXPIRES_AFTER {
        return RequestDecision::Dropped(RequestDropReason::TooOld { age });
    }
    let by = request.requested_at.since(input.now);
    if by > EXPIRES_AFTER {
        return RequestDecision::Dropped(RequestDropReason::DatedInFuture { by });
    }
    if let Some(hold) = input.hold_reason {
        return RequestDecision::KeepPending(RequestWaitReason::BackupsOnHold(hold));
    }
    let backups = match &input.backups {
        Observed::Known(backups) => backups,
        Observed::Unknown(why) => {
            return RequestDecision::KeepPending(RequestWaitReason::BackupsUnreadable(why.clone()));
        }
    };
    // An ID is read as the time of its data, so a request that has waited for a backup is dated after that.
    let latest_end = (backups.latest_end).filter(|end| end.since(input.now) <= MAX_CLOCK_SKEW);
    let at = latest_end.map_or(request.requested_at, |end| end.max(request.requested_at));
    let backup = requested_backup_id(at, backups.latest_used_id, input.interval);
    match backup.time() > input.now {
        true => RequestDecision::KeepPending(RequestWaitReason::BackupIdInFuture(backup)),
        false => RequestDecision::StartBackup(backup),
    }
}

/// The ID for an unscheduled backup: the second `at`, or the first second after all existing IDs
/// if that is later. Seconds that are reserved for scheduled backups are skipped.
pub fn requested_backup_id(at: Utc, latest: Option<BackupId>, interval: Interval) -> BackupId {
    let after = |latest: BackupId| latest.time().plus(Duration::from_secs(1));
    let free = latest.map_or(at, after);
    interval.manual_backup_id(at.max(free))
}
