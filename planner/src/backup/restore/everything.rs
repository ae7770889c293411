//! The restore of all collections into a new cluster: the next step, what it may delete, and when a
//! collection is complete.
//!
//! All that is remembered is in [`RestoreProgress`], which is committed by Raft: a controller that
//! takes over goes on with what is not *done*. A pending collection is resumed if
//! [`super::replicas`] allows it, and otherwise deleted and restored again. Files of one backup go to every copy of a shard, so copies
//! that do not count the same are not restored.
//!
//! No task is ready before the end, because clients would create the collections that are missing.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;

use crate::ids::{GenerationId, PeerId};
use crate::names::{CollectionName, ShardId};
use crate::observed::Observed;
use crate::obstacle::Obstacle;
use crate::records::backup::ids::BackupId;
use crate::records::backup::{BackupManifest, CollectionEntry, FileEntry};
use crate::records::{CollectionProgress, FORMAT, RestoreProgress};
use crate::repair::cluster_view::{ClusterView, Collection};

/// After so many times that its bytes were found to be wrong a backup yields to the next older one.
pub const TRIES: u32 = 2;

/// What a restore does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreStep {
    /// Nothing: the cluster may serve.
    Finished,
    /// A backup has to be chosen.
    Choose,
    /// These are not part of the backup, or given up: what there is of them is deleted.
    Clear(Vec<CollectionName>),
    /// This one is made, filled, and compared.
    Collection(BackupId, CollectionName),
    /// All are restored, or given up: the aliases, and with the word that all is finished the end.
    /// `None`: a person has accepted the loss before any backup was chosen.
    Finish(Option<BackupId>),
}

/// What comes next, by the record.
pub fn next_restore_step(record: &RestoreProgress) -> RestoreStep {
    if record.finished {
        return RestoreStep::Finished;
    }
    let all = record.collections.iter();
    let failed = all.filter(|(_, at)| matches!(at, CollectionProgress::Failed(_)));
    let failed: Vec<_> = failed.map(|(name, _)| name.clone()).collect();
    if !failed.is_empty() {
        return RestoreStep::Clear(failed);
    }
    match (record.backup, pending(record).into_iter().next()) {
        (_, Some((backup, name))) => RestoreStep::Collection(backup, name),
        (Some(backup), None) => RestoreStep::Finish(Some(backup)),
        (None, None) if record.accepted.is_some() => RestoreStep::Finish(None),
        (None, None) => RestoreStep::Choose,
    }
}

/// The collections that are still to be restored, in their order, each with the backup that it comes from. What
/// has failed before comes first: if it fails again, nothing else was restored in vain.
pub fn pending(record: &RestoreProgress) -> Vec<(BackupId, CollectionName)> {
    let Some(chosen) = record.backup else {
        return Vec::new();
    };
    let all = record.collections.iter();
    let mut pending: Vec<_> = all
        .filter(|(_, at)| **at == CollectionProgress::Pending)
        .map(|(name, _)| (*record.older.get(name).unwrap_or(&chosen), name.clone()))
        .collect();
    pending.sort_by_key(|(_, name)| !record.older.contains_key(name));
    pending
}

/// The record once Qdrant has refused all that are pending: they are left out, so that the others can be served.
/// `None` while none is restored: what refuses everything is no fault of a collection, and an empty cluster serves
/// nobody.
pub fn without_refused(record: &RestoreProgress) -> Option<RestoreProgress> {
    let mut record = record.clone();
    let mut restored = false;
    for at in record.collections.values_mut() {
        match at {
            CollectionProgress::Done { .. } => restored = true,
            _ => *at = CollectionProgress::Failed("Qdrant refuses it".to_owned()),
        }
    }
    restored.then_some(record)
}

/// The record of a restore for which no backup was chosen yet.
pub fn empty(generation: GenerationId) -> RestoreProgress {
    RestoreProgress {
        format: FORMAT,
        generation,
        backup: None,
        older: BTreeMap::new(),
        collections: BTreeMap::new(),
        tries: 0,
        given_up: BTreeSet::new(),
        bad: BTreeSet::new(),
        finished: false,
        accepted: None,
    }
}

/// The record to go on with in our generation: the one that is there, also of the generation before
/// a quorum recovery, which takes the key map along.
///
/// # Errors
/// It is of a generation that does not come before ours: for people.
pub fn ours(
    record: Option<RestoreProgress>,
    generation: &GenerationId,
) -> Result<RestoreProgress, Obstacle> {
    match record {
        None => Ok(empty(generation.clone())),
        Some(record) if record.generation == *generation => Ok(record),
        Some(record) if record.generation.number < generation.number => Ok(RestoreProgress {
            generation: generation.clone(),
            ..record
        }),
        Some(record) => Err(format!(
            "the record of the restore is of generation {}, ours is {generation}",
            record.generation
        )
        .into()),
    }
}

/// The record once this backup is chosen: everything in it is pending, and what a backup before it
/// had and this one lacks goes.
pub fn begun(record: &RestoreProgress, manifest: &BackupManifest) -> RestoreProgress {
    let good = |there: &&CollectionEntry| {
        there.complete && !record.bad.contains(&(manifest.backup, there.name.clone()))
    };
    let mut collections: BTreeMap<_, _> = manifest
        .collections
        .iter()
        .filter(good)
        .map(|there| (there.name.clone(), CollectionProgress::Pending))
        .collect();
    for name in record.collections.keys() {
        collections.entry(name.clone()).or_insert_with(|| {
            CollectionProgress::Failed(format!("backup {} lacks it", manifest.backup))
        });
    }
    RestoreProgress {
        backup: Some(manifest.backup),
        older: BTreeMap::new(),
        collections,
        tries: 0,
        ..record.clone()
    }
}

/// The record once this backup is chosen, with the collections in `older` from older backups. What is restored
/// already, from the backup that it is to come from, stays restored.
pub fn chosen(
    record: &RestoreProgress,
    manifest: &BackupManifest,
    older: BTreeMap<CollectionName, BackupId>,
) -> RestoreProgress {
    let mut after = begun(record, manifest);
    after.collections.extend(
        older
            .keys()
            .map(|name| (name.clone(), CollectionProgress::Pending)),
    );
    after.older = older;
    for (name, from) in restored(record) {
        if after.collections.get(name) == Some(&CollectionProgress::Pending)
            && source(&after, name) == Some(from)
            && let Some(done) = record.collections.get(name)
        {
            after.collections.insert(name.clone(), done.clone());
        }
    }
    after
}

/// The backup that a collection of the record comes from.
pub fn source(record: &RestoreProgress, name: &CollectionName) -> Option<BackupId> {
    record.older.get(name).copied().or(record.backup)
}

/// The collections that are restored, each with its backup.
pub fn restored(record: &RestoreProgress) -> impl Iterator<Item = (&CollectionName, BackupId)> {
    let done = record
        .collections
        .iter()
        .filter(|(_, at)| matches!(at, CollectionProgress::Done { .. }));
    done.filter_map(|(name, _)| Some((name, source(record, name)?)))
}

/// The record once this collection is restored as the one with this uuid.
pub fn done(record: &RestoreProgress, name: &CollectionName, uuid: &str) -> RestoreProgress {
    let mut record = record.clone();
    if let Some(at) = record.collections.get_mut(name) {
        *at = CollectionProgress::Done {
            uuid: uuid.to_owned(),
        };
    }
    record
}

/// The record once what was not part of the backup is deleted.
pub fn cleared(record: &RestoreProgress, names: &[CollectionName]) -> RestoreProgress {
    let mut record = record.clone();
    record.collections.retain(|name, _| !names.contains(name));
    record
}

/// The record once all is restored.
pub fn finished(record: &RestoreProgress) -> RestoreProgress {
    RestoreProgress {
        finished: true,
        ..record.clone()
    }
}

/// The record once bytes of this backup were read here and found to be wrong; says whether it is
/// given up: at once while it was only about to be chosen. What the backup has lost is its trust:
/// what was restored from it before goes as well.
pub fn failed(record: &RestoreProgress, backup: BackupId) -> (RestoreProgress, bool) {
    let mut record = record.clone();
    record.tries = record.tries.saturating_add(1);
    let chosen =
        record.backup == Some(backup) || record.older.values().any(|older| *older == backup);
    if chosen && record.tries < TRIES {
        return (record, false);
    }
    record.given_up.insert(backup);
    record.tries = 0;
    if chosen {
        record.backup = None;
        record.older.clear();
        for at in record.collections.values_mut() {
            *at = CollectionProgress::Pending;
        }
    }
    (record, true)
}

/// The same when the bytes are those of one collection of several: only that is given up in this backup. Backups in
/// the repository share their chunks, so one bad chunk would otherwise take every collection back to before it.
pub fn collection_failed(
    record: &RestoreProgress,
    backup: BackupId,
    name: &CollectionName,
) -> (RestoreProgress, bool) {
    match record.collections.len() > 1 {
        true => collections_failed(record, [(backup, name.clone())].into()),
        false => failed(record, backup),
    }
}

/// The record once these collections of these backups were found to be bad; says whether they are given up there. Then
/// the choice is made again, and `older` keeps where each restored collection has come from.
pub fn collections_failed(
    record: &RestoreProgress,
    bad: BTreeSet<(BackupId, CollectionName)>,
) -> (RestoreProgress, bool) {
    let mut after = record.clone();
    after.tries = after.tries.saturating_add(1);
    if after.tries < TRIES {
        return (after, false);
    }
    after.older = restored(record)
        .map(|(name, from)| (name.clone(), from))
        .collect();
    (after.backup, after.tries) = (None, 0);
    after.bad.extend(bad);
    (after, true)
}

/// The record once these were found not to be there any more, or not complete: they are made again.
pub fn undone(record: &RestoreProgress, names: &[CollectionName]) -> RestoreProgress {
    let mut record = record.clone();
    for name in names {
        if let Some(at) = record.collections.get_mut(name) {
            *at = CollectionProgress::Pending;
        }
    }
    record
}

/// Qdrant's own name of each collection that is there.
pub type Uuids = BTreeMap<CollectionName, String>;

/// The collections of the record that are not there, are others than those that were restored, or
/// have a shard without a living Active copy: the backup holds them still, and nobody has been
/// served.
///
/// # Errors
/// What could not be read; for people.
pub fn lost(
    view: &ClusterView,
    there: &Uuids,
    record: &RestoreProgress,
) -> Result<Vec<CollectionName>, Obstacle> {
    let made = record.collections.iter().map(|(name, at)| match at {
        CollectionProgress::Done { uuid } => (name, Some(uuid)),
        _ => (name, None),
    });
    lost_among(view, there, made)
}

/// The same of any collections, each with the uuid that it was restored as.
pub(super) fn lost_among<'a>(
    view: &ClusterView,
    there: &Uuids,
    made: impl Iterator<Item = (&'a CollectionName, Option<&'a String>)>,
) -> Result<Vec<CollectionName>, Obstacle> {
    let Observed::Known(all) = &view.collections else {
        return Err("the collections could not be read".into());
    };
    let mut lost = Vec::new();
    for (name, uuid) in made {
        let other = uuid.is_some() && there.get(name) != uuid;
        if other || !is_complete(view, all.get(name), name)? {
            lost.push(name.clone());
        }
    }
    Ok(lost)
}

/// Every shard of a collection has a living Active copy.
fn is_complete(
    view: &ClusterView,
    there: Option<&Observed<Collection>>,
    name: &CollectionName,
) -> Result<bool, Obstacle> {
    match there {
        None => Ok(false),
        Some(Observed::Unknown(why)) => Err(format!("{name}: {why}").into()),
        Some(Observed::Known(there)) => Ok(there.shards.values().all(|shard| {
            let mut copies = shard.copies.iter();
            copies.any(|(peer, copy)| copy.is_active() && view.alive(*peer))
        })),
    }
}

/// Why a restore may not delete a collection.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum MustKeep {
    /// The record is of another generation than the one that we are in.
    #[display("the restore is of another generation")]
    Generation,
    /// The restore is finished: the collections are somebody's.
    #[display("the restore is finished")]
    Finished,
    /// The restore did not make it.
    #[display("the restore did not make it")]
    NotOurs,
    /// It is restored.
    #[display("it is restored")]
    Done,
}

/// May the restore delete what there is of this collection? Only what it made itself and has not
/// finished, in a generation that has never served.
///
/// # Errors
/// [`MustKeep`].
pub fn may_delete(
    record: &RestoreProgress,
    ours: &GenerationId,
    name: &CollectionName,
) -> Result<(), MustKeep> {
    if record.generation != *ours {
        return Err(MustKeep::Generation);
    }
    if record.finished {
        return Err(MustKeep::Finished);
    }
    match record.collections.get(name) {
        None => Err(MustKeep::NotOurs),
        Some(CollectionProgress::Done { .. }) => Err(MustKeep::Done),
        Some(CollectionProgress::Pending | CollectionProgress::Failed(_)) => Ok(()),
    }
}

/// Whether everybody is here among whom the copies are spread; when it is `late`, whoever is.
///
/// # Errors
/// Who is waited for; for people.
pub fn enough_peers_are_here(view: &ClusterView, late: bool) -> Result<(), Obstacle> {
    if !view.service.complete {
        return Err("the first formation is not complete".into());
    }
    let here = here(view);
    match view.wanted_tasks {
        Some(wanted) if here < wanted && !late => {
            Err(format!("{here} of {wanted} tasks are here").into())
        }
        _ => Ok(()),
    }
}

/// Whether a formation that waits for more peers than ECS wants tasks is complete as it is: the service
/// was made smaller before everything was lost, and nobody else comes.
pub fn is_all_there_will_be(view: &ClusterView) -> bool {
    let enough = |wanted| wanted > 0 && here(view) >= wanted;
    let service = &view.service;
    !service.complete && service.told && view.wanted_tasks.is_some_and(enough)
}

fn here(view: &ClusterView) -> usize {
    view.peers.values().filter(|peer| peer.stays()).count()
}

/// Who holds each shard.
pub type Holders = BTreeMap<ShardId, BTreeSet<PeerId>>;

/// Who holds each shard of a collection that was just made, once every copy is where it stays: what
/// is filled now must not move.
///
/// # Errors
/// What is waited for; for people.
pub fn copies_are_placed(
    view: &ClusterView,
    name: &CollectionName,
    wanted: &CollectionEntry,
) -> Result<Holders, Obstacle> {
    let there = match &view.collections {
        Observed::Unknown(why) => return Err(why.clone().into()),
        Observed::Known(all) => all.get(name).ok_or("it is not there")?,
    };
    let there = match there {
        Observed::Unknown(why) => return Err(why.clone().into()),
        Observed::Known(there) => there,
    };
    if !there.transfers.is_empty() {
        return Err("copies of it are under way".into());
    }
    let listed: BTreeSet<ShardId> = there.shards.keys().copied().collect();
    let files: BTreeSet<ShardId> = wanted.files.iter().map(|file| file.shard).collect();
    if listed != files {
        return Err(format!(
            "it has the shards {}, the backup has {}",
            list(&listed),
            list(&files)
        )
        .into());
    }
    let stays = view.peers.values().filter(|peer| peer.stays()).count();
    let copies = usize::try_from(there.factor).unwrap_or(usize::MAX);
    holders(view, there, copies.min(stays).max(1))
}

fn holders(view: &ClusterView, there: &Collection, copies: usize) -> Result<Holders, Obstacle> {
    let mut holders = Holders::new();
    for (id, shard) in &there.shards {
        if let Some((peer, copy)) = shard.copies.iter().find(|(_, copy)| !copy.is_active()) {
            return Err(
                format!("the copy of shard {id} on peer {peer} is {:?}", copy.state).into(),
            );
        }
        if let Some((peer, _)) = shard.copies.iter().find(|(peer, _)| !view.alive(**peer)) {
            return Err(format!("peer {peer}, which holds shard {id}, is silent").into());
        }
        if shard.copies.len() < copies {
            let has = shard.copies.len();
            return Err(format!("shard {id} has {has} of {copies} copies").into());
        }
        holders.insert(*id, shard.copies.keys().copied().collect());
    }
    Ok(holders)
}

/// Why the copies of a shard are not restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopiesDiffer(BTreeMap<PeerId, u64>);

/// How what was restored stands to what was noted when the file was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Agreement {
    /// It has as many points as were counted before and after, or lies between them.
    Agrees,
    /// It does not. The file is the one whose hash is in the manifest, so this tells of writers
    /// that deleted meanwhile, or of an estimate; it is said, and no reason to prefer an older
    /// backup. So with none: the last point may have been deleted before the cut, and another one
    /// written after it.
    Differs {
        /// So many were restored.
        restored: u64,
    },
}

/// Whether all copies of a shard count the same, and what the file promised.
///
/// # Errors
/// [`CopiesDiffer`]: they do not count the same, or there is none.
pub fn agree(file: &FileEntry, counts: &BTreeMap<PeerId, u64>) -> Result<Agreement, CopiesDiffer> {
    let restored = match (counts.values().min(), counts.values().max()) {
        (Some(least), Some(most)) if least == most => *least,
        // Estimates differ while a copy is optimized. One that was not filled is empty.
        (Some(least), Some(most)) if file.is_estimated() && *least > most / 2 => *least,
        _ => return Err(CopiesDiffer(counts.clone())),
    };
    let (before, after) = (file.before.points, file.after.points);
    let between = (before.min(after)..=before.max(after)).contains(&restored);
    Ok(match between {
        true => Agreement::Agrees,
        false => Agreement::Differs { restored },
    })
}

fn list(shards: &BTreeSet<ShardId>) -> String {
    let shards: Vec<_> = shards.iter().map(ToString::to_string).collect();
    shards.join(", ")
}

impl fmt::Display for CopiesDiffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<_> = self
            .0
            .iter()
            .map(|(peer, points)| format!("peer {peer} has {points} points"))
            .collect();
        match counts.is_empty() {
            true => f.write_str("there is no copy"),
            false => f.write_str(&counts.join(", ")),
        }
    }
}
