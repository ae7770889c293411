//! Decides which part of the log a fold reads, when the log needs a new backup, and which part may be deleted.
//!
//! The log has a directory for each quarter of an hour, and every task begins each with a checkpoint.

use core::time::Duration;
use std::collections::BTreeSet;

use crate::backup::catalog::{BackupContents, CatalogedBackup, newest_full_backup};
use crate::backup::schedule::Interval;
use crate::names::CollectionName;
use crate::records::BackupKind;
use crate::records::backup::ids::BackupId;
use crate::records::backup::{BackupManifest, ManifestSnapshotEntry};
use crate::records::write_log::second;
use crate::time::Utc;

pub const QUARTER: Duration = Duration::from_secs(900);
/// How far after its time a fold reads on, to tell an idle task from a lost one and a transfer from an upload.
pub const HINDSIGHT: Duration = Duration::from_secs(300);
const HOUR: Duration = Duration::from_secs(3600);
const MAX_BASES: usize = 6;

/// The start of the quarter of an hour in which `time` lies.
pub fn quarter(time: Utc) -> Utc {
    time.minus(Duration::from_secs(time.unix_seconds() % QUARTER.as_secs()))
}

/// The backups that had ended by `until`, newest first.
fn ended_by(
    backups: &[CatalogedBackup],
    until: Utc,
) -> impl Iterator<Item = &CatalogedBackup> + Clone {
    (backups.iter().rev()).filter(move |backup| backup.ended().is_some_and(|time| time < until))
}

/// The newest backup of all collections that has nothing from after `until`.
pub fn newest_full_backup_by(backups: &[CatalogedBackup], until: Utc) -> Option<BackupId> {
    let mut ended = ended_by(backups, until);
    (ended.find(|it| it.contents().is_some_and(|it| it.covers_all_collections))).map(|it| it.id)
}

/// The backups that were taken of the running cluster and have all of a collection, newest first.
pub fn backups_with<'a>(
    backups: &'a [CatalogedBackup],
    name: &'a CollectionName,
) -> impl Iterator<Item = BackupId> {
    let has_it = |contents: &BackupContents| {
        !contents.kind.is_made_by_a_restore()
            && contents
                .collections
                .get(name)
                .is_some_and(|it| it.is_restorable())
    };
    backups
        .iter()
        .rev()
        .filter(move |it| it.contents().is_some_and(has_it))
        .map(|it| it.id)
}

/// The backup since which a fold of one collection reads the log: the last that has all of it, or else the newest.
pub fn reference_for(backups: &[CatalogedBackup], name: &CollectionName) -> Option<BackupId> {
    let newest = || newest_full_backup(backups).map(|(id, _)| id);
    backups_with(backups, name).next().or_else(newest)
}

/// The first quarter that a fold reads, and the backups that may be its bases.
///
/// The backup before the reference counts too, unless it is much older: the reference may hold a write that the log
/// lacks. So does the last one before a collection became incomplete, however old, as when it has lost a shard. One more
/// quarter shows which differences between the replicas are old.
pub fn window(
    backups: &[CatalogedBackup],
    reference: Option<BackupId>,
    until: Utc,
) -> (Utc, BTreeSet<BackupId>) {
    let real =
        ended_by(backups, until).filter(|it| it.contents().is_some_and(|it| !it.kind.is_folded()));
    let is_full = |backup: &&CatalogedBackup| {
        (backup.contents()).is_some_and(|contents| contents.covers_all_collections)
    };
    let full = real.clone().filter(is_full);
    // The log of the live collections does not go on from the fold of a manual restore.
    let anchor = (backups.iter().rev()).find(|backup| {
        let is_of_a_restore =
            (backup.contents()).is_none_or(|own| own.kind == BackupKind::RestoreFold);
        !is_of_a_restore
            && (Some(backup.id) == reference || (Some(backup.id) < reference && is_full(backup)))
    });
    let newest = anchor.map(|backup| backup.id).or(reference);
    let newest = newest.map_or(until, BackupId::time);
    let earlier = full.clone().filter(|it| it.id.time() < newest);
    let before = earlier.clone().next().map(|it| it.id.time());
    let before = before.filter(|time| newest.since(*time) <= HOUR);
    let is_incomplete = |backup: &CatalogedBackup, name| {
        let entry = backup.contents().and_then(|it| it.collections.get(name));
        entry.is_some_and(|it| !it.is_restorable())
    };
    let mut last_whole = BTreeSet::new();
    if let Some(anchor) = anchor
        && let Some(contents) = anchor.contents()
    {
        let names = contents.collections.keys();
        for name in names.filter(|name| is_incomplete(anchor, name)) {
            let found = earlier.clone().find(|it| !is_incomplete(it, name));
            last_whole.insert(found.map(|backup| backup.id));
        }
    }
    let oldest = last_whole.iter().flatten().map(|id| id.time());
    let after_bases = quarter(oldest.chain(before).min().unwrap_or(newest)).minus(QUARTER);
    let start = if anchor.is_some() && !last_whole.contains(&None) {
        after_bases
    } else if until == Utc::MAX {
        // Nothing is deleted before the first complete backup, so the log goes back to the first collection.
        second(0)
    } else {
        after_bases.min(quarter(newest.minus(HOUR)))
    };
    let single = real.filter(|backup| {
        let is_upload = (backup.contents()).is_some_and(|own| own.kind == BackupKind::Upload);
        !is_full(backup) && !is_upload
    });
    let recent = full.take(MAX_BASES).chain(single).map(|backup| backup.id);
    let bases = recent.filter(|id| id.time() >= start).chain(reference);
    (
        start,
        bases.chain(last_whole.into_iter().flatten()).collect(),
    )
}

/// The one file of a backup whose test restore also tests the log, because that reads the log of all shards. Each has
/// its turn for as long as test restores take by default to go round.
pub fn file_that_tests_the_log(manifest: &BackupManifest) -> Option<&ManifestSnapshotEntry> {
    let complete = manifest.collections.iter().filter(|it| it.has_all_shards);
    let files: Vec<_> = complete.flat_map(|it| &it.files).collect();
    let turn = manifest.backup.time().unix_seconds() / (6 * HOUR.as_secs());
    let index = usize::try_from(turn).ok()?.checked_rem(files.len())?;
    files.get(index).copied()
}

/// The id for an extra backup, if the log has needed one `since` then and none has begun. The next scheduled backup
/// must not be displaced. The latest backup that `lost_a_source` does not count, so that it is repeated once.
pub fn extra_backup_id(
    interval: Interval,
    since: Utc,
    lost_a_source: Option<BackupId>,
    backups: &[CatalogedBackup],
    now: Utc,
) -> Option<BackupId> {
    let is_single =
        |it: &&CatalogedBackup| it.contents().is_some_and(|it| !it.covers_all_collections);
    let has_begun = (backups.iter().filter(|it| !is_single(it)))
        .any(|it| it.id.time() >= since && Some(it.id) != lost_a_source);
    let is_near = interval.next_scheduled_time(now).since(now) <= interval.max_start_delay() * 2;
    let id = interval.manual_backup_id(now);
    (!has_begun && !is_near && backups.iter().all(|it| it.id < id)).then_some(id)
}

/// Whether the quarter that begins at `start` may be deleted. `backups` must be freshly read.
///
/// As in retention, age counts from the newest good backup, so nothing is deleted while backups fail. The hour before
/// `keep` stays too, because older backups are retained hourly. So does the log after the last backup of a lost
/// cluster while that is pinned, because it may have writes that disaster recovery did not bring back.
pub fn may_delete_quarter(
    start: Utc,
    backups: &[CatalogedBackup],
    (keep, interval): (Duration, Interval),
    now: Utc,
) -> bool {
    let finished = || backups.iter().filter_map(|it| Some((it, it.contents()?)));
    let good = finished().filter(|(_, it)| it.is_complete() && !it.kind.is_folded());
    let Some(newest) = good.map(|(backup, _)| backup.id.time()).max() else {
        return false;
    };
    let margin = interval.length().max(HOUR) + QUARTER * 2;
    let is_pinned = finished().filter(|(it, _)| it.pinned).any(|(pinned, own)| {
        let mut later = finished().filter(|(it, of)| it.id > pinned.id && !of.kind.is_folded());
        later.next().is_some_and(|(next, of)| {
            of.generation != own.generation
                && (pinned.id.time().minus(margin)..=next.id.time()).contains(&start)
        })
    });
    start < newest.min(now).minus(keep + margin) && !is_pinned
}
