//! Decides which backups are kept and which are deleted.
//!
//! Each collection has its own history, and a backup is kept while any collection needs it. Retention counts backups,
//! not elapsed time: "24 hourly" means the newest backup of each of the last 24 hours *that have one*. So no backup
//! expires just because time passes, the service was stopped, or a clock was wrong. A backup dated a year ahead takes
//! one place in each tier like any other, and displaces at most one hour, one day and one month. The number of backups
//! has the same upper bound as with time-based retention.
//!
//! This module must never read a clock, make assumptions about an unreadable backup, or delete a manual backup or one
//! that belongs to another cluster.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::backup::catalog::{
    BackedUpCollection, BackupContents, BackupState, CatalogedBackup, newest_full_backup,
};
use crate::backup::prune::reasons::{DeleteReason, KeepReason, RetentionTier};
use crate::backup::schedule::Interval;
use crate::names::CollectionName;
use crate::records::backup::VerificationLevel;
use crate::records::backup::ids::BackupId;
use crate::time::{SECONDS_PER_DAY, Utc};

/// The retention policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetentionSettings {
    /// The interval between scheduled backups.
    pub backup_interval: Interval,
    /// The period for which every backup is kept, counting only the intervals that have a backup.
    pub keep_all_for: Duration,
    /// The number of hourly backups to keep.
    pub hourly: u64,
    /// The number of daily backups to keep.
    pub daily: u64,
    /// The number of monthly backups to keep.
    pub monthly: u64,
    /// While backups are failing, this many of each collection's newest good backups are kept regardless of the tiers.
    pub min_kept_while_failing: usize,
    /// The maximum number of backups deleted in one pass. This limits the load on the store, and gives an operator time
    /// to notice a wrong setting before all backups are gone.
    pub max_deletions_per_pass: usize,
    /// A backup that still has no manifest after this time is deleted.
    pub delete_unfinished_after: Duration,
}

impl Default for RetentionSettings {
    /// Keeps every backup for four hours. Most mistakes are noticed within hours, when 15-minute granularity matters.
    /// After that, one backup per hour is enough, at a quarter of the count.
    fn default() -> Self {
        Self {
            backup_interval: Interval::default(),
            keep_all_for: Duration::from_secs(4 * 60 * 60),
            hourly: 24,
            daily: 30,
            monthly: 12,
            min_kept_while_failing: 8,
            max_deletions_per_pass: 4,
            delete_unfinished_after: Duration::from_secs(6 * 60 * 60),
        }
    }
}

/// Whether a backup is kept or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetentionDecision {
    /// The backup is kept for these reasons.
    Keep(BTreeSet<KeepReason>),
    Delete {
        /// Why the backup is no longer needed.
        why: DeleteReason,
        /// Whether to delete it in this pass. `false` defers the deletion to a later pass.
        now: bool,
    },
}

impl RetentionDecision {
    pub fn keeps(&self) -> bool {
        matches!(self, Self::Keep(_))
    }
}

/// Decides for every backup in the store whether to keep or delete it. `failing` means that the latest scheduled backup
/// is incomplete or failed verification.
///
/// `backups` must be a complete listing. Do not call this function with a partial one.
pub fn decide_retention(
    settings: &RetentionSettings,
    backups: &[CatalogedBackup],
    failing: bool,
) -> BTreeMap<BackupId, RetentionDecision> {
    let mut kept: BTreeMap<BackupId, BTreeSet<KeepReason>> = BTreeMap::new();
    for backup in backups {
        kept.entry(backup.id)
            .or_default()
            .extend(own_keep_reasons(settings, backup));
    }
    let mut keep = |backup: BackupId, why: KeepReason| {
        kept.entry(backup).or_default().insert(why);
    };
    let mut history: Vec<(BackupId, &BackupContents)> = backups
        .iter()
        .filter_map(|backup| Some((backup.id, backup.contents()?)))
        .filter(|(_, contents)| contents.is_automatic())
        .collect();
    history.sort_unstable_by_key(|(id, _)| core::cmp::Reverse(*id));

    if let Some((newest, _)) =
        newest_full_backup(backups).filter(|(_, latest)| !latest.deleted_collections.is_empty())
    {
        keep(newest, KeepReason::NewestFullBackup);
    }
    let ended = ended(backups);
    let names: BTreeSet<_> = history
        .iter()
        .flat_map(|(_, c)| c.collections.keys())
        .collect();
    for name in names {
        let ended = ended.get(name).copied();
        keep_for_collection(settings, &history, name, ended, failing, &mut keep);
    }
    for level in VerificationLevel::ALL {
        let verified =
            |(_, contents): &&(BackupId, &BackupContents)| contents.verified_level() >= Some(level);
        if let Some((backup, _)) = history.iter().find(verified) {
            keep(*backup, KeepReason::NewestVerified(level));
        }
    }
    within_budget(settings, backups, kept)
}

/// Postpones the deletion of restorable backups until every missing or corrupt restic pack in `suspect` is also in
/// `checked`. A backup that needs such a pack counts as good until it is verified again, and would displace intact
/// backups. Returns the number of postponed deletions.
///
/// Only the newest two days' worth of expired backups are held back. If verification is disabled or stuck, retention is
/// therefore delayed but never stopped, no matter how often the leader changes.
pub fn keep_until_bad_packs_checked(
    settings: &RetentionSettings,
    decisions: &mut BTreeMap<BackupId, RetentionDecision>,
    suspect: &BTreeSet<String>,
    checked: &BTreeSet<String>,
) -> u64 {
    if suspect.is_subset(checked) {
        return 0;
    }
    let limit = (2 * SECONDS_PER_DAY).div_ceil(settings.backup_interval.length().as_secs().max(1));
    let mut postponed = 0;
    for decision in decisions.values_mut().rev() {
        if let RetentionDecision::Delete { why, now } = decision
            && *why == DeleteReason::Expired
            && postponed < limit
        {
            *now = false;
            postponed += 1;
        }
    }
    postponed
}

/// The reasons to keep a backup that do not depend on other backups.
fn own_keep_reasons(settings: &RetentionSettings, backup: &CatalogedBackup) -> Vec<KeepReason> {
    let mut reasons = Vec::new();
    if backup.pinned {
        reasons.push(KeepReason::Pinned);
    }
    if backup.is_being_restored {
        reasons.push(KeepReason::BeingRestored);
    }
    match &backup.state {
        BackupState::EmptyDirectory => reasons.push(KeepReason::EmptyDirectory),
        BackupState::ForeignOrInvalid(why) => {
            reasons.push(KeepReason::ForeignOrInvalid(why.clone()))
        }
        BackupState::Unreadable(why) => reasons.push(KeepReason::Unreadable(why.clone())),
        // A tombstone means that the rest of the backup must be deleted.
        _ if backup.tombstoned => {}
        BackupState::Unfinished { age } => {
            let left = settings.delete_unfinished_after.saturating_sub(*age);
            if !left.is_zero() {
                reasons.push(KeepReason::Unfinished { left });
            }
        }
        BackupState::Finished(contents) if !contents.is_automatic() => {
            reasons.push(KeepReason::ManualBackup)
        }
        BackupState::Finished(_) => {}
    }
    reasons
}

/// The collections recorded as deleted, each with the first backup taken after its deletion.
fn ended(backups: &[CatalogedBackup]) -> BTreeMap<CollectionName, BackupId> {
    let newest = newest_full_backup(backups).map(|(_, contents)| contents);
    let deleted = newest
        .into_iter()
        .flat_map(|backup| &backup.deleted_collections);
    deleted
        .map(|(name, backup)| (name.clone(), *backup))
        .collect()
}

/// Marks the backups to keep for one collection. `history` holds all finished automatic backups, newest first.
fn keep_for_collection(
    settings: &RetentionSettings,
    history: &[(BackupId, &BackupContents)],
    name: &CollectionName,
    ended: Option<BackupId>,
    failing: bool,
    keep: &mut impl FnMut(BackupId, KeepReason),
) {
    let statuses: Vec<(BackupId, Option<BackedUpCollection>)> = history
        .iter()
        .filter_map(|(backup, contents)| {
            let collection = contents
                .collections
                .get(name)
                .filter(|collection| collection.has_all_shards);
            // Backups taken after a collection was deleted still count toward its retention periods. Otherwise its
            // last backups would be kept forever.
            let passes =
                ended.is_some_and(|ended| *backup >= ended) && contents.has_complete_collection();
            (collection.is_some() || passes).then_some((*backup, collection.copied()))
        })
        .collect();
    let good = |collection: Option<BackedUpCollection>| {
        collection.is_some_and(|collection| collection.is_restorable())
    };

    for tier in RetentionTier::ALL {
        let count = tier.periods_to_keep(settings);
        // Skip backups that failed verification, so that they do not displace good ones from a retention tier.
        let trusted = statuses.iter().filter(|(_, s)| s.is_none() || good(*s));
        newest_of_each(
            settings,
            tier,
            count,
            trusted.copied(),
            |backup, begin, _| {
                keep(
                    backup,
                    KeepReason::NewestInTierPeriod(name.clone(), tier, begin),
                );
            },
        );
        // Retain failed backups for as long as good ones, so that a spurious verification failure destroys nothing.
        let all = statuses.iter().copied();
        newest_of_each(settings, tier, count, all, |backup, begin, status| {
            if status.failed_verification {
                keep(
                    backup,
                    KeepReason::FailedVerification(name.clone(), tier, begin),
                );
            }
        });
    }

    let mut newest = statuses.iter().filter(|(_, s)| good(*s));
    let floor = if failing {
        settings.min_kept_while_failing
    } else {
        0
    };
    for (backup, _) in newest.clone().take(floor) {
        keep(*backup, KeepReason::BackupsAreFailing(name.clone()));
    }
    if ended.is_some() {
        return;
    }
    if let Some((backup, _)) = newest.next() {
        keep(
            *backup,
            KeepReason::NewestRestorableOfCollection(name.clone()),
        );
    }
    for level in VerificationLevel::ALL {
        let verified = |s: Option<BackedUpCollection>| {
            s.is_some_and(|s| s.is_restorable() && s.verified_level >= Some(level))
        };
        if let Some((backup, _)) = statuses.iter().find(|(_, s)| verified(*s)) {
            keep(
                *backup,
                KeepReason::NewestVerifiedOfCollection(name.clone(), level),
            );
        }
    }
}

/// Calls `found` for the newest backup in each of the tier's last `count` periods that have a backup. A backup that
/// does not contain the collection counts toward `count`, but is not passed to `found`.
fn newest_of_each(
    settings: &RetentionSettings,
    tier: RetentionTier,
    count: u64,
    newest_first: impl Iterator<Item = (BackupId, Option<BackedUpCollection>)>,
    mut found: impl FnMut(BackupId, Utc, BackedUpCollection),
) {
    let (mut open, mut served, mut rank) = (None, None, 0);
    for (backup, status) in newest_first {
        let begin = tier.period_start(settings.backup_interval, backup.time());
        if open != Some(begin) {
            open = Some(begin);
            rank += 1;
        }
        if rank > count {
            return;
        }
        if let Some(status) = status
            && served != Some(begin)
        {
            served = Some(begin);
            found(backup, begin, status);
        }
    }
}

fn within_budget(
    settings: &RetentionSettings,
    backups: &[CatalogedBackup],
    kept: BTreeMap<BackupId, BTreeSet<KeepReason>>,
) -> BTreeMap<BackupId, RetentionDecision> {
    let why = |backup: &CatalogedBackup| match &backup.state {
        _ if backup.tombstoned => DeleteReason::Tombstoned,
        BackupState::Unfinished { age } => DeleteReason::UnfinishedTooLong { age: *age },
        BackupState::Finished(contents) if !contents.has_complete_collection() => {
            DeleteReason::NoCompleteCollection
        }
        _ => DeleteReason::Expired,
    };
    let expired = backups
        .iter()
        .filter(|backup| kept.get(&backup.id).is_some_and(BTreeSet::is_empty));
    // Finish interrupted deletions first, then delete unusable backups, then the oldest.
    let mut order: Vec<_> = expired.map(|backup| (why(backup), backup.id)).collect();
    order.sort_by_key(|(why, id)| (why.deletion_order(), *id));
    order.dedup_by_key(|(_, id)| *id);
    let keeps = kept.into_iter().filter(|(_, reasons)| !reasons.is_empty());
    let mut decisions: BTreeMap<_, _> = keeps
        .map(|(id, r)| (id, RetentionDecision::Keep(r)))
        .collect();
    let mut begun = 0;
    for (why, id) in order {
        // A backup with a tombstone is already partly deleted, and does not count toward the limit per pass.
        let now = why == DeleteReason::Tombstoned || begun < settings.max_deletions_per_pass;
        begun += usize::from(why != DeleteReason::Tombstoned);
        decisions.insert(id, RetentionDecision::Delete { why, now });
    }
    decisions
}

impl RetentionTier {
    /// All tiers, from the shortest period to the longest.
    pub const ALL: [Self; 4] = [Self::BackupInterval, Self::Hour, Self::Day, Self::Month];

    /// The number of this tier's periods (intervals, hours, days or months) for which a backup is kept.
    pub fn periods_to_keep(self, settings: &RetentionSettings) -> u64 {
        match self {
            Self::BackupInterval => {
                let scheduled_time = settings.backup_interval.length().as_secs().max(1);
                settings.keep_all_for.as_secs().div_ceil(scheduled_time)
            }
            Self::Hour => settings.hourly,
            Self::Day => settings.daily,
            Self::Month => settings.monthly,
        }
    }

    /// The start of the interval, hour, day or month that contains `at`, depending on the tier.
    pub fn period_start(self, interval: Interval, at: Utc) -> Utc {
        let of = |seconds| at.minus(Duration::from_secs(at.unix_seconds() % seconds));
        match self {
            Self::BackupInterval => interval.latest_scheduled_time(at),
            Self::Hour => of(3600),
            Self::Day => of(SECONDS_PER_DAY),
            Self::Month => {
                let earlier_days = u64::from(at.to_calendar().day().unsigned_abs()) - 1;
                of(SECONDS_PER_DAY).minus(Duration::from_secs(earlier_days * SECONDS_PER_DAY))
            }
        }
    }
}
