//! Creates the manifest of a backup from its plan and the files that have come.
//!
//! A shard counts only with a file whose read-back passed and whose copy was Active all the time:
//! as its own node knew just before and after, and as the controller sees at the end. A copy that
//! has moved away meanwhile does not count, although its file may be good: nobody can say any more
//! what it was. What is wrong with one shard concerns its own collection and no other.

use core::fmt;

use crate::backup::create::plan::{CollectionDescriptions, is_lost};
use crate::names::{CollectionName, ShardId, ShardRef};
use crate::observed::Observed;
use crate::records::backup::ids::CollectionIndex;
use crate::records::backup::layout;
use crate::records::backup::missing::{CheckedWhen, Missing, MissingReason};
use crate::records::backup::{
    BackupManifest, BackupPlan, BackupSource, CollectionDescription, CollectionEntry, FileEntry,
    Holder, PartOutcome, PartRecord, PlannedCollection, StoredFile,
};
use crate::repair::cluster_view::{ClusterView, CopyState};
use crate::time::Utc;

const ACTIVE: &str = "Active";

/// What the controller sees when it finishes a backup.
#[derive(Clone, Copy, Debug)]
pub struct ClusterAtEnd<'a> {
    /// The cluster.
    pub view: &'a ClusterView,
    /// What the collections are now.
    pub described: &'a CollectionDescriptions,
    /// Who finishes it, and in which generation.
    pub source: &'a BackupSource,
    /// The wall clock.
    pub now: Utc,
}

/// Why no manifest is made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoManifest {
    /// The plan is of another generation: copies of two lives are not one backup.
    OtherGeneration,
    /// Which collections there are could not be read; for people.
    Unread(String),
    /// Every collection of the plan has been deleted.
    Empty,
    /// No collection is complete: there is nothing that could be restored from it.
    NothingWhole(Vec<(CollectionName, Missing)>),
}

impl fmt::Display for NoManifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OtherGeneration => f.write_str("it was planned in another generation"),
            Self::Unread(why) => write!(f, "the collections cannot be read: {why}"),
            Self::Empty => f.write_str("all its collections have been deleted"),
            Self::NothingWhole(all) => {
                f.write_str("no collection is complete")?;
                all.iter()
                    .try_for_each(|(name, missing)| write!(f, "; {name}: {missing}"))
            }
        }
    }
}

/// What has not come yet: it is waited for while its source may still deliver it.
pub fn outstanding<'a>(
    plan: &'a BackupPlan,
    parts: &[PartRecord],
) -> Vec<(CollectionIndex, ShardId, &'a Holder)> {
    let planned = plan.collections.iter().flat_map(|collection| {
        let shards = collection.shards.iter();
        shards.map(|(shard, holder)| (collection.index, *shard, holder))
    });
    planned
        .filter(|(index, shard, holder)| part(parts, *index, *shard, holder).is_none())
        .collect()
}

/// What is outstanding and may still come: its source is not lost for certain. The rest is not waited for,
/// so that one source that is lost holds up nobody else's.
pub fn awaited<'a>(
    plan: &'a BackupPlan,
    parts: &[PartRecord],
    view: &ClusterView,
) -> Vec<(CollectionIndex, ShardId, &'a Holder)> {
    let name = |index| plan.collections.iter().find(|there| there.index == index);
    let may_come = |(index, shard, holder): &(CollectionIndex, ShardId, &Holder)| {
        name(*index).is_some_and(|there| {
            let of = ShardRef {
                collection: there.name.clone(),
                shard: *shard,
            };
            !is_lost(view, &of, holder)
        })
    };
    outstanding(plan, parts)
        .into_iter()
        .filter(may_come)
        .collect()
}

/// The manifest of a backup whose parts have come, or will not come any more.
///
/// # Errors
/// There is nothing that could be restored from it, or that is not known.
pub fn create_manifest(
    plan: &BackupPlan,
    parts: &[PartRecord],
    end: ClusterAtEnd<'_>,
) -> Result<BackupManifest, NoManifest> {
    if plan.source.generation != end.source.generation {
        return Err(NoManifest::OtherGeneration);
    }
    let now = match &end.view.collections {
        Observed::Known(now) => now,
        Observed::Unknown(why) => return Err(NoManifest::Unread(why.clone())),
    };
    let mut deleted = plan.deleted.clone();
    let (present, gone): (Vec<_>, Vec<_>) = plan
        .collections
        .iter()
        .partition(|planned| now.contains_key(&planned.name));
    let mut collections: Vec<_> = present
        .into_iter()
        .map(|planned| entry(plan, planned, parts, end))
        .collect();
    for planned in gone {
        if move_aliases(planned, &mut collections, end.described) {
            // Its end was seen in generation in which it was planned.
            deleted.insert(planned.name.clone(), plan.backup);
        } else {
            // Listed as incomplete, it is restored from an earlier backup, with its aliases.
            collections.push(CollectionEntry {
                index: planned.index,
                name: planned.name.clone(),
                complete: false,
                missing: vec![Missing {
                    shard: None,
                    why: MissingReason::Changed,
                }],
                description: planned.description.clone(),
                files: Vec::new(),
            });
        }
    }
    collections.sort_by_key(|entry| entry.index);
    if collections.is_empty() {
        return Err(NoManifest::Empty);
    }
    if collections.iter().all(|entry| !entry.complete) {
        let first = |entry: CollectionEntry| Some((entry.name, entry.missing.into_iter().next()?));
        return Err(NoManifest::NothingWhole(
            collections.into_iter().filter_map(first).collect(),
        ));
    }
    Ok(BackupManifest {
        format: plan.format,
        backup: plan.backup,
        origin: plan.origin,
        asked: plan.asked.clone(),
        scope: plan.scope.clone(),
        source: end.source.clone(),
        started: plan.planned,
        ended: end.now,
        collections,
        deleted,
    })
}

/// Gives the aliases of a collection that was deleted during the backup to the collections that they lead to now.
/// `false`, and nothing changes, if one of those is not complete in this backup: the alias would be lost.
fn move_aliases(
    gone: &PlannedCollection,
    entries: &mut [CollectionEntry],
    now: &CollectionDescriptions,
) -> bool {
    let mut moves = Vec::new();
    // Its own name can have become an alias, as after a restore that replaces it.
    let aliases = gone.description.iter().flat_map(|it| &it.aliases);
    for alias in aliases.chain([&gone.name.0]) {
        let target = now
            .iter()
            .filter(|(name, _)| **name != gone.name)
            .find(|(_, it)| it.known().is_some_and(|it| it.aliases.contains(alias)));
        match target {
            Some((name, _))
                if entries
                    .iter()
                    .any(|entry| entry.name == *name && entry.complete) =>
            {
                moves.push((alias, name))
            }
            // It has ended with its collection.
            None if now.values().all(|it| it.known().is_some()) => {}
            Some(_) | None => return false,
        }
    }
    for (alias, name) in moves {
        let target = entries.iter_mut().filter(|entry| entry.name == *name);
        for description in target.filter_map(|entry| entry.description.as_mut()) {
            description.aliases.insert(alias.clone());
        }
    }
    true
}

fn entry(
    plan: &BackupPlan,
    planned: &PlannedCollection,
    parts: &[PartRecord],
    end: ClusterAtEnd<'_>,
) -> CollectionEntry {
    let mut missing = planned.missing.clone();
    let mut files = Vec::new();
    if let Err(why) = unchanged(planned, end) {
        missing.push(Missing { shard: None, why });
    }
    // Files of a collection that as a whole is not what was planned are of no use.
    if missing.iter().all(|there| there.shard.is_some()) {
        for (shard, holder) in &planned.shards {
            match file(plan, planned, *shard, holder, parts, end.view) {
                Ok(file) => files.push(file),
                Err(why) => missing.push(Missing {
                    shard: Some(*shard),
                    why,
                }),
            }
        }
    }
    missing.sort();
    CollectionEntry {
        index: planned.index,
        name: planned.name.clone(),
        complete: missing.is_empty(),
        missing,
        description: planned.description.clone(),
        files,
    }
}

/// The collection is at the end what it was when the backup was planned, as far as its files depend
/// on it. Aliases, indexes and what optimizers do may have changed: the plan's stand.
fn unchanged(planned: &PlannedCollection, end: ClusterAtEnd<'_>) -> Result<(), MissingReason> {
    let Some(before) = &planned.description else {
        return Ok(()); // The plan says why.
    };
    let after = match end.described.get(&planned.name) {
        Some(Observed::Known(after)) => after,
        Some(Observed::Unknown(why)) => return Err(MissingReason::Unread(why.clone())),
        None => return Err(MissingReason::Unread("it was not asked".to_owned())),
    };
    if let Some(there) = end.view.collection(&planned.name)
        && there.resharding
    {
        return Err(MissingReason::Resharding);
    }
    let essence = |d: &CollectionDescription| (d.sharding, d.shards, d.keys.clone());
    let same = essence(before) == essence(after) && params(before) == params(after);
    same.then_some(()).ok_or(MissingReason::Changed)
}

/// The parameters that a collection is created with, its vectors among them.
fn params(description: &CollectionDescription) -> Option<&serde_json::Value> {
    description.config.get("params")
}

fn file(
    plan: &BackupPlan,
    planned: &PlannedCollection,
    shard: ShardId,
    holder: &Holder,
    parts: &[PartRecord],
    view: &ClusterView,
) -> Result<FileEntry, MissingReason> {
    let peer = holder.peer;
    let part =
        part(parts, planned.index, shard, holder).ok_or(MissingReason::NotDelivered { peer })?;
    let stray = |why: &str| MissingReason::Stray {
        peer,
        why: why.to_owned(),
    };
    if part.format != plan.format {
        return Err(stray("it lies where the others do not"));
    }
    if part.backup != plan.backup {
        return Err(stray("it is of another backup"));
    }
    if part.generation != plan.source.generation {
        return Err(stray("it was taken in another generation"));
    }
    if part.collection != planned.name {
        return Err(stray("it is of another collection"));
    }
    let taken = match &part.outcome {
        PartOutcome::Taken(taken) => taken,
        PartOutcome::Failed(why) => {
            let why = why.clone();
            return Err(MissingReason::Failed { peer, why });
        }
    };
    let of = ShardRef {
        collection: planned.name.clone(),
        shard,
    };
    active_throughout(taken, view, &of, holder)?;
    Ok(FileEntry {
        path: layout::payload(planned.index, shard, peer),
        bytes: taken.bytes,
        sha256: taken.sha256,
        tree: taken.tree,
        shard,
        peer,
        task: holder.task.clone(),
        started: taken.started,
        ended: taken.ended,
        before: taken.before,
        after: taken.after,
    })
}

fn active_throughout(
    taken: &StoredFile,
    view: &ClusterView,
    of: &ShardRef,
    holder: &Holder,
) -> Result<(), MissingReason> {
    let peer = holder.peer;
    let own = [
        (CheckedWhen::Before, &taken.state_before),
        (CheckedWhen::After, &taken.state_after),
    ];
    let not_active = |when, state| MissingReason::NotActive { peer, when, state };
    for (when, state) in own {
        if state != ACTIVE {
            return Err(not_active(when, Some(state.clone())));
        }
    }
    let copy = view.shard(of).and_then(|there| there.copies.get(&peer));
    match copy.map(|copy| &copy.state) {
        Some(CopyState::Active) => Ok(()),
        Some(CopyState::Other(state)) => {
            Err(not_active(CheckedWhen::AtTheEnd, Some(state.clone())))
        }
        None => Err(not_active(CheckedWhen::AtTheEnd, None)),
    }
}

/// The record of one file of the plan.
pub(super) fn part<'a>(
    parts: &'a [PartRecord],
    index: CollectionIndex,
    shard: ShardId,
    holder: &Holder,
) -> Option<&'a PartRecord> {
    let mut parts = parts.iter();
    parts.find(|part| part.index == index && part.shard == shard && part.holder == *holder)
}
