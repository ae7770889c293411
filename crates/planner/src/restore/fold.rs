//! Decides whether disaster recovery folds the log, and which id a fold gets.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::backup::catalog::{BackupContents, CatalogedBackup, newest_full_backup};
use crate::backup::schedule::Interval;
use crate::backup::write_log::chain::POLL_SLACK;
use crate::backup::write_log::history::History;
use crate::ids::GenerationId;
use crate::names::CollectionName;
use crate::records::RestoreProgress;
use crate::records::backup::BackupTrigger;
use crate::records::backup::ids::BackupId;
use crate::records::write_log::{Millis, millis};
use crate::restore::choose::{SkipReason, choose_after_total_loss};
use crate::time::Utc;

/// After this many folds have failed, recovery uses backups alone.
const MAX_FOLDS: usize = 3;
/// How often disaster recovery begins to replay one collection of one fold.
pub const MAX_REPLAYS: usize = 2;
const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq, Eq)]
pub struct FoldOrder {
    /// `None` if no backup of all collections was ever made.
    pub reference: Option<BackupId>,
    /// How many folds of each collection have failed.
    pub failures: BTreeMap<CollectionName, usize>,
    /// The reference has all writes that this generation made by this time, after which it was to make none.
    complete: Option<(GenerationId, Millis)>,
}

impl FoldOrder {
    /// Whether the log has anything that the reference lacks. Tasks that keep their disks go on after a final backup.
    pub fn is_needed(&self, history: &History) -> bool {
        let logged = history.listing().map(|(listing, _)| &listing.generation);
        self.complete.as_ref().is_none_or(|(generation, time)| {
            logged != Some(generation) || history.has_changed_after(*time)
        })
    }

    /// Whether the reference passes for the end of the `previous` generation, although that has gone on after it.
    pub fn is_false_end(&self, history: &History, previous: Option<&GenerationId>) -> bool {
        self.complete.as_ref().is_some_and(|(generation, time)| {
            previous == Some(generation) && history.has_changed_after(*time)
        })
    }
}

/// Whether the recovery has given up on this collection of a backup.
pub fn has_failed(record: &RestoreProgress, backup: BackupId, name: &CollectionName) -> bool {
    record.abandoned_backups.contains(&backup)
        || record.corrupt_collections.contains(&(backup, name.clone()))
}

/// What to fold before a backup is chosen, if anything. `previous` is the generation that was lost.
pub fn fold_order(
    backups: &[CatalogedBackup],
    record: &RestoreProgress,
    previous: Option<&GenerationId>,
) -> Option<FoldOrder> {
    let (mut failures, mut failed) = (BTreeMap::new(), BTreeSet::new());
    for backup in backups {
        let fold = backup.contents().filter(|it| it.kind.is_folded());
        for name in fold.into_iter().flat_map(|it| it.collections.keys()) {
            if has_failed(record, backup.id, name) {
                *failures.entry(name.clone()).or_default() += 1;
                failed.insert(backup.id);
            }
        }
    }
    let is_retried = newest_full_backup(backups).is_some_and(|(newest, contents)| {
        contents.kind.is_folded() && failed.last().is_some_and(|last| *last < newest)
    });
    if is_retried || failed.len() >= MAX_FOLDS {
        return None;
    }
    let mut others = backups.to_vec();
    others.retain(|it| !failed.contains(&it.id));
    if newest_full_backup(&others).is_none() {
        return Some(FoldOrder {
            reference: None,
            failures,
            complete: None,
        });
    }
    let (chosen, _) = choose_after_total_loss(&others, record);
    // The log may have the collections that no backup has whole.
    let mut skipped = chosen.skipped_newer_backups.iter();
    let incomplete = skipped.find(|(_, why)| matches!(why, SkipReason::IncompleteCollections(_)));
    let reference = incomplete.map(|(id, _)| *id).or(chosen.backup)?;
    let contents = others.iter().find(|it| it.id == reference)?.contents()?;
    let is_end = |it: &&BackupContents| match it.kind.is_folded() {
        true => it.is_automatic(),
        false => it.trigger == BackupTrigger::Final && it.is_complete(),
    };
    let mut names = contents.collections.keys();
    let is_intact = !names.any(|name| has_failed(record, reference, name));
    let is_complete = is_intact && is_end(&contents);
    if !contents.is_in_restic_repository
        || (is_complete && contents.kind.is_folded() && previous == Some(&contents.generation))
    {
        return None;
    }
    let closed = match contents.kind.is_folded() {
        true => Millis::MAX,
        false => millis(reference.time()) + POLL_SLACK,
    };
    Some(FoldOrder {
        reference: Some(reference),
        failures,
        complete: is_complete.then(|| (contents.generation.clone(), closed)),
    })
}

fn is_scheduled(interval: Option<Interval>, time: Utc) -> bool {
    interval.is_some_and(|it| it.manual_backup_id(time).time() != time)
}

/// The id of a fold for disaster recovery, which must be newer than all backups.
pub fn recovery_id(backups: &[CatalogedBackup], interval: Option<Interval>, at: Utc) -> BackupId {
    let after_all = backups.iter().map(|it| it.id.time().plus(SECOND));
    let time = after_all.fold(at, Utc::max);
    BackupId::from_time(match is_scheduled(interval, time) {
        true => time.plus(SECOND),
        false => time,
    })
}

/// The id of a fold up to `until`. It is never later, so that the fold is not taken for newer than it is.
pub fn point_in_time_id(
    backups: &[CatalogedBackup],
    interval: Option<Interval>,
    until: Utc,
) -> Option<BackupId> {
    free_ids(backups, interval, until).next()
}

/// Such ids for several folds, the latest first.
pub fn free_ids(
    backups: &[CatalogedBackup],
    interval: Option<Interval>,
    until: Utc,
) -> impl Iterator<Item = BackupId> {
    let times = (0..3600).map(move |seconds| until.minus(Duration::from_secs(seconds)));
    let ids = (times.filter(move |time| !is_scheduled(interval, *time))).map(BackupId::from_time);
    ids.filter(|id| backups.iter().all(|it| it.id != *id))
}
