//! Decides what becomes of a person's request for a backup.
//!
//! A request becomes one backup, however many controllers see it: the token stands in the plan, and
//! the name follows from the request and the backups that there are, so that two who plan at the
//! same moment plan the same backup. The clock goes first: a requested backup waits for the
//! scheduled time that is due, and its name is later than every other's, since the order of the
//! names is the order in which backups were made.

use core::time::Duration;
use std::collections::BTreeMap;

use derive_more::Display;

use crate::backup::schedule::{self, HoldReason, Interval};
use crate::ids::Token;
use crate::observed::Observed;
use crate::records::backup::ids::BackupId;
use crate::records::backup::{BackupScope, Requester};
use crate::time::Utc;

/// A request that is older is dropped: whoever asked has gone, or has done something else instead.
const EXPIRES_AFTER: Duration = Duration::from_secs(60 * 60);
/// While a request is younger, no other one takes its place: there is one at a time.
pub const HOLDS_PLACE_FOR: Duration = Duration::from_secs(15 * 60);

/// Somebody has asked for a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupRequest {
    /// Who, and the word that makes it unlike any other request.
    pub asked: Requester,
    /// Of what.
    pub scope: BackupScope,
    /// When, by the clock of the task that took it.
    pub at: Utc,
}

/// What a controller knows when it looks at a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestInput {
    /// The wall clock.
    pub now: Utc,
    /// From one scheduled time to the next.
    pub interval: Interval,
    /// The backups in the store.
    pub backups: Observed<StoredBackups>,
    /// The backup that is being made, and for which request.
    pub under_way: Option<(BackupId, Option<Token>)>,
    /// What the clock says; `None`: it was not asked.
    pub clock: Option<schedule::DueBackup>,
    /// Why no backup is wanted at all.
    pub hold: Option<HoldReason>,
}

/// The backups in the store, whatever became of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredBackups {
    /// The latest name that is taken, by whomever.
    pub latest: Option<BackupId>,
    /// The requests that have their backup.
    pub asked: BTreeMap<Token, BackupId>,
}

/// What is done with a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestDecision {
    /// This backup is planned now.
    Due(BackupId),
    /// It stays.
    Waits(RequestWaits),
    /// It has its backup, finished or not: it goes.
    Taken(BackupId),
    /// It goes, and nothing comes of it.
    Dropped(RequestDropped),
}

/// Why a request waits.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum RequestWaits {
    /// A backup is being made.
    #[display("backup {_0} is being made")]
    UnderWay(BackupId),
    /// The clock's backup is due, or it is not known.
    #[display("the clock's backup comes first")]
    Clock,
    /// Which backups there are could not be read; for people.
    #[display("the backups in the store cannot be read: {_0}")]
    Unread(String),
    /// No backup is wanted now.
    #[display("{_0}")]
    Hold(HoldReason),
    /// Its name would be in the future: the clock of another task is ahead, or was.
    #[display("its name, {_0}, is later than this task's clock")]
    Early(BackupId),
}

/// Why nothing comes of a request.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum RequestDropped {
    /// It has waited for too long.
    #[display("it has waited for {} s", age.as_secs())]
    TooOld {
        /// For so long.
        age: Duration,
    },
    /// It is from so far in the future that one of the two clocks is wrong.
    #[display("it is {} s ahead of this task's clock: one of the two clocks is wrong", by.as_secs())]
    Ahead {
        /// By so much.
        by: Duration,
    },
}

/// For how long a request has waited; also of one from the future, for which a clock is wrong, so that
/// it does not stand in the way for ever.
pub fn age(at: Utc, now: Utc) -> Duration {
    now.since(at).max(at.since(now))
}

/// What is done with a request.
pub fn decide_request(request: &BackupRequest, sight: &RequestInput) -> RequestDecision {
    let token = &request.asked.token;
    if let Some((backup, Some(made_for))) = &sight.under_way
        && made_for == token
    {
        return RequestDecision::Taken(*backup);
    }
    let backups = sight.backups.known();
    if let Some(backup) = backups.and_then(|backups| backups.asked.get(token)) {
        return RequestDecision::Taken(*backup);
    }
    let age = sight.now.since(request.at);
    if age > EXPIRES_AFTER {
        return RequestDecision::Dropped(RequestDropped::TooOld { age });
    }
    let by = request.at.since(sight.now);
    if by > EXPIRES_AFTER {
        return RequestDecision::Dropped(RequestDropped::Ahead { by });
    }
    if let Some((backup, _)) = sight.under_way {
        return RequestDecision::Waits(RequestWaits::UnderWay(backup));
    }
    if let Some(hold) = sight.hold {
        return RequestDecision::Waits(RequestWaits::Hold(hold));
    }
    let backups = match &sight.backups {
        Observed::Known(backups) => backups,
        Observed::Unknown(why) => return RequestDecision::Waits(RequestWaits::Unread(why.clone())),
    };
    // Its scheduled time's name is earlier than any that a requested backup could have now.
    if matches!(sight.clock, None | Some(schedule::DueBackup::Due(_))) {
        return RequestDecision::Waits(RequestWaits::Clock);
    }
    let backup = requested_backup_id(request.at, backups.latest, sight.interval);
    match backup.time() > sight.now {
        true => RequestDecision::Waits(RequestWaits::Early(backup)),
        false => RequestDecision::Due(backup),
    }
}

/// The second in which a backup that is not the clock's was wanted, or the first one after all
/// names that are taken; never a scheduled time's.
pub fn requested_backup_id(at: Utc, latest: Option<BackupId>, interval: Interval) -> BackupId {
    let after = |latest: BackupId| latest.time().plus(Duration::from_secs(1));
    let free = latest.map_or(at, after);
    interval.by_hand(at.max(free))
}
