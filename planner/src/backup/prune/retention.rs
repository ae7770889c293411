//! Decides which backups are kept and which are deleted.
//!
//! Every collection keeps its own history, and a backup stays while any collection needs it. A
//! history is counted in backups and never in time: "24 hourly" is the newest backup of each of the
//! last 24 hours *that have one*. So nothing is lost because time passes, a service was off, or a
//! clock was wrong; a backup with a date a year ahead takes one place in each tier, as any other
//! backup does, and pushes out one hour, one day and one month at most. The number of backups has
//! the same bound as with clock time.
//!
//! What this module must never do: look at a clock, count what is not known as anything, want
//! anything deleted that people made or that is not ours.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::backup::catalog::{
    BackedUpCollection, BackupContents, BackupState, KnownBackup, newest_of_all,
};
use crate::backup::prune::reasons::{DeleteReason, KeepReason, Tier};
use crate::backup::schedule::Interval;
use crate::names::CollectionName;
use crate::records::backup::VerificationLevel;
use crate::records::backup::ids::BackupId;
use crate::time::{DAY, Utc};

/// How much history is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetentionSettings {
    /// From one scheduled backup to the next.
    pub interval: Interval,
    /// Of how long every backup is kept, counted in scheduled times that have one.
    pub all_for: Duration,
    /// Of how many hours the newest backup is kept.
    pub hourly: u64,
    /// Of how many days.
    pub daily: u64,
    /// Of how many months.
    pub monthly: u64,
    /// While backups fail, so many of the newest good ones of each collection are kept whatever the
    /// tiers say.
    pub floor: usize,
    /// So many backups are deleted in one round at most: a wrong setting can be noticed before it
    /// has cost everything, and a store is not kept busy.
    pub per_round: usize,
    /// A backup without a manifest is deleted when it has been so for this long.
    pub unfinished_after: Duration,
}

impl Default for RetentionSettings {
    /// All backups of four hours: each one is a whole copy of the data, so every further hour costs
    /// three copies more than the hourly tier does. A mistake is mostly noticed within hours, and
    /// there the quarter hour matters; what is older is found well enough by the hour.
    fn default() -> Self {
        Self {
            interval: Interval::default(),
            all_for: Duration::from_secs(4 * 60 * 60),
            hourly: 24,
            daily: 30,
            monthly: 12,
            floor: 8,
            per_round: 4,
            unfinished_after: Duration::from_secs(6 * 60 * 60),
        }
    }
}

/// What is done with one backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetentionDecision {
    /// It stays, for these reasons.
    Keep(BTreeSet<KeepReason>),
    /// It goes.
    Delete {
        /// Why.
        why: DeleteReason,
        /// In this round. Otherwise in a later one, for there are too many.
        now: bool,
    },
}

impl RetentionDecision {
    /// It stays.
    pub fn keeps(&self) -> bool {
        matches!(self, Self::Keep(_))
    }
}

/// What is done with every backup of the store. `failing`: the last scheduled time brought no
/// complete backup, or the last verification found something wrong.
///
/// `backups` is a whole listing: a caller that could not list everything does not ask.
pub fn decide_retention(
    settings: &RetentionSettings,
    backups: &[KnownBackup],
    failing: bool,
) -> BTreeMap<BackupId, RetentionDecision> {
    let mut kept: BTreeMap<BackupId, BTreeSet<KeepReason>> = BTreeMap::new();
    for backup in backups {
        kept.entry(backup.id)
            .or_default()
            .extend(by_itself(settings, backup));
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

    if let Some((newest, _)) = newest_of_all(backups).filter(|(_, there)| !there.deleted.is_empty())
    {
        keep(newest, KeepReason::Ends);
    }
    let ended = ended(backups);
    let names: BTreeSet<_> = history
        .iter()
        .flat_map(|(_, c)| c.collections.keys())
        .collect();
    for name in names {
        let ended = ended.get(name).copied();
        of_collection(settings, &history, name, ended, failing, &mut keep);
    }
    for level in VerificationLevel::ALL {
        let verified =
            |(_, contents): &&(BackupId, &BackupContents)| contents.verified() >= Some(level);
        if let Some((backup, _)) = history.iter().find(verified) {
            keep(*backup, KeepReason::Proven(level));
        }
    }
    within_budget(settings, backups, kept)
}

/// Postpones the deletion of restorable backups while a `doubted` pack is not `checked`: a backup that
/// needs it counts as good until it is read again, and displaces sound ones. Returns how many wait.
///
/// At most two days' worth of backups wait, the newest. So verification that is off or stuck delays
/// retention and never stops it, however often the leader changes.
pub fn postpone_for_suspects(
    settings: &RetentionSettings,
    decisions: &mut BTreeMap<BackupId, RetentionDecision>,
    doubted: &BTreeSet<String>,
    checked: &BTreeSet<String>,
) -> u64 {
    if doubted.is_subset(checked) {
        return 0;
    }
    let limit = (2 * DAY).div_ceil(settings.interval.length().as_secs().max(1));
    let mut postponed = 0;
    for decision in decisions.values_mut().rev() {
        if let RetentionDecision::Delete { why, now } = decision
            && *why == DeleteReason::Outlived
            && postponed < limit
        {
            *now = false;
            postponed += 1;
        }
    }
    postponed
}

/// Why a backup is kept whatever other backups there are.
fn by_itself(settings: &RetentionSettings, backup: &KnownBackup) -> Vec<KeepReason> {
    let mut reasons = Vec::new();
    if backup.pinned {
        reasons.push(KeepReason::Pinned);
    }
    if backup.restoring {
        reasons.push(KeepReason::Restoring);
    }
    match &backup.state {
        BackupState::Bare => reasons.push(KeepReason::Bare),
        BackupState::Foreign(why) => reasons.push(KeepReason::Foreign(why.clone())),
        BackupState::Unread(why) => reasons.push(KeepReason::Unread(why.clone())),
        // Whoever wrote the tombstone wants all of the rest gone.
        _ if backup.tombstoned => {}
        BackupState::Unfinished {
            under_way: true, ..
        } => reasons.push(KeepReason::UnderWay),
        BackupState::Unfinished { age, .. } => {
            let left = settings.unfinished_after.saturating_sub(*age);
            if !left.is_zero() {
                reasons.push(KeepReason::Unfinished { left });
            }
        }
        BackupState::Made(contents) if !contents.is_automatic() => reasons.push(KeepReason::ByHand),
        BackupState::Made(_) => {}
    }
    reasons
}

/// The collections whose end is on record, by the first backup after it.
fn ended(backups: &[KnownBackup]) -> BTreeMap<CollectionName, BackupId> {
    let newest = newest_of_all(backups).map(|(_, contents)| contents);
    let deleted = newest.into_iter().flat_map(|there| &there.deleted);
    deleted
        .map(|(name, backup)| (name.clone(), *backup))
        .collect()
}

/// What one collection needs. `history` is of all backups that count, the newest first.
fn of_collection(
    settings: &RetentionSettings,
    history: &[(BackupId, &BackupContents)],
    name: &CollectionName,
    ended: Option<BackupId>,
    failing: bool,
    keep: &mut impl FnMut(BackupId, KeepReason),
) {
    let standings: Vec<(BackupId, Option<BackedUpCollection>)> = history
        .iter()
        .filter_map(|(backup, contents)| {
            let there = contents
                .collections
                .get(name)
                .filter(|there| there.complete);
            // After its end the backups of the others go on counting, or what it left would stay
            // for ever.
            let passes = ended.is_some_and(|ended| *backup >= ended) && contents.has_complete();
            (there.is_some() || passes).then_some((*backup, there.copied()))
        })
        .collect();
    let good = |there: Option<BackedUpCollection>| there.is_some_and(|there| there.is_good());

    for tier in Tier::ALL {
        let count = tier.count(settings);
        // What was found to be bad takes no place from what is good, …
        let trusted = standings.iter().filter(|(_, s)| s.is_none() || good(*s));
        newest_of_each(
            settings,
            tier,
            count,
            trusted.copied(),
            |backup, begin, _| {
                keep(backup, KeepReason::Tier(name.clone(), tier, begin));
            },
        );
        // … and is kept for as long as if it were good: a verification that errs destroys nothing.
        let all = standings.iter().copied();
        newest_of_each(settings, tier, count, all, |backup, begin, standing| {
            if standing.failed {
                keep(backup, KeepReason::Suspect(name.clone(), tier, begin));
            }
        });
    }

    let mut newest = standings.iter().filter(|(_, s)| good(*s));
    let floor = if failing { settings.floor } else { 0 };
    for (backup, _) in newest.clone().take(floor) {
        keep(*backup, KeepReason::Failing(name.clone()));
    }
    if ended.is_some() {
        return;
    }
    if let Some((backup, _)) = newest.next() {
        keep(*backup, KeepReason::LastWhole(name.clone()));
    }
    for level in VerificationLevel::ALL {
        let verified = |s: Option<BackedUpCollection>| {
            s.is_some_and(|s| s.is_good() && s.verified >= Some(level))
        };
        if let Some((backup, _)) = standings.iter().find(|(_, s)| verified(*s)) {
            keep(*backup, KeepReason::ProvenCollection(name.clone(), level));
        }
    }
}

/// Calls back for the newest backup of each of the last `count` buckets that have a backup. A
/// backup without a standing opens its bucket and is not itself wanted.
fn newest_of_each(
    settings: &RetentionSettings,
    tier: Tier,
    count: u64,
    newest_first: impl Iterator<Item = (BackupId, Option<BackedUpCollection>)>,
    mut found: impl FnMut(BackupId, Utc, BackedUpCollection),
) {
    let (mut open, mut served, mut rank) = (None, None, 0);
    for (backup, standing) in newest_first {
        let begin = tier.begin(settings.interval, backup.time());
        if open != Some(begin) {
            open = Some(begin);
            rank += 1;
        }
        if rank > count {
            return;
        }
        if let Some(standing) = standing
            && served != Some(begin)
        {
            served = Some(begin);
            found(backup, begin, standing);
        }
    }
}

fn within_budget(
    settings: &RetentionSettings,
    backups: &[KnownBackup],
    kept: BTreeMap<BackupId, BTreeSet<KeepReason>>,
) -> BTreeMap<BackupId, RetentionDecision> {
    let why = |backup: &KnownBackup| match &backup.state {
        _ if backup.tombstoned => DeleteReason::Tombstoned,
        BackupState::Unfinished { age, .. } => DeleteReason::Unfinished { age: *age },
        BackupState::Made(contents) if !contents.has_complete() => DeleteReason::Hollow,
        _ => DeleteReason::Outlived,
    };
    let doomed = backups
        .iter()
        .filter(|backup| kept.get(&backup.id).is_some_and(BTreeSet::is_empty));
    // What was begun is ended, then what can serve nobody, then the oldest.
    let mut order: Vec<_> = doomed.map(|backup| (why(backup), backup.id)).collect();
    order.sort_by_key(|(why, id)| (why.rank(), *id));
    order.dedup_by_key(|(_, id)| *id);
    let keeps = kept.into_iter().filter(|(_, reasons)| !reasons.is_empty());
    let mut verdicts: BTreeMap<_, _> = keeps
        .map(|(id, r)| (id, RetentionDecision::Keep(r)))
        .collect();
    let mut begun = 0;
    for (why, id) in order {
        // What has its tombstone is half gone already, and takes no place from what has not.
        let now = why == DeleteReason::Tombstoned || begun < settings.per_round;
        begun += usize::from(why != DeleteReason::Tombstoned);
        verdicts.insert(id, RetentionDecision::Delete { why, now });
    }
    verdicts
}

impl Tier {
    /// All of them, the finest first.
    pub const ALL: [Self; 4] = [Self::Slot, Self::Hour, Self::Day, Self::Month];

    /// How many buckets of this tier are kept.
    pub fn count(self, settings: &RetentionSettings) -> u64 {
        match self {
            Self::Slot => {
                let scheduled_time = settings.interval.length().as_secs().max(1);
                settings.all_for.as_secs().div_ceil(scheduled_time)
            }
            Self::Hour => settings.hourly,
            Self::Day => settings.daily,
            Self::Month => settings.monthly,
        }
    }

    /// When the bucket began in which this moment is.
    pub fn begin(self, interval: Interval, at: Utc) -> Utc {
        let of = |seconds| at.minus(Duration::from_secs(at.unix() % seconds));
        match self {
            Self::Slot => interval.scheduled_time(at),
            Self::Hour => of(3600),
            Self::Day => of(DAY),
            Self::Month => {
                let into = at.civil().day.saturating_sub(1).saturating_mul(DAY);
                of(DAY).minus(Duration::from_secs(into))
            }
        }
    }
}
