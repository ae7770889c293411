//! Handles disaster recovery that cannot bring everything back: resolves the aliases of collections that come from
//! several backups, and reports the lost collections and writes to the operator.

use core::time::Duration;
use std::collections::BTreeMap;

use super::disaster_recovery::{restored_collections, source_backup};
use crate::backup::catalog::{CatalogedBackup, newest_full_backup};
use crate::backup::write_log::fold::reach;
use crate::ids::GenerationId;
use crate::names::CollectionName;
use crate::records::RestoreProgress;
use crate::records::backup::ids::BackupId;
use crate::records::backup::{BackupManifest, BackupScope, BackupTrigger};

/// A collection that ends more than this before another one is named in the alarm, up to [`MAX_NAMED`] of them.
const SAME_MOMENT: Duration = Duration::from_secs(5);
const MAX_NAMED: usize = 20;

/// The aliases of the restored cluster. `manifests` are those of the source backups.
///
/// The newest backup decides, unless an alias points to a collection restored from an older backup in which that alias
/// still pointed elsewhere: the collection may have been only partially loaded at that time.
pub fn aliases_to_restore(
    record: &RestoreProgress,
    manifests: &[BackupManifest],
) -> BTreeMap<String, CollectionName> {
    let restored: BTreeMap<_, _> = restored_collections(record).collect();
    let target_in = |backup: BackupId, alias: &str| {
        let manifest = manifests
            .iter()
            .find(|manifest| manifest.backup == backup)?;
        let target = &manifest.collection_by_name_or_alias(alias)?.name;
        restored.contains_key(target).then_some(target)
    };
    let mut oldest_first: Vec<_> = manifests.iter().collect();
    oldest_first.sort_by_key(|manifest| manifest.backup);
    let mut aliases = BTreeMap::new();
    for manifest in oldest_first {
        for entry in &manifest.collections {
            let Some(&from) = restored.get(&entry.name) else {
                continue;
            };
            if manifest.backup != from && Some(manifest.backup) != record.backup {
                continue;
            }
            for alias in entry.description.iter().flat_map(|it| &it.aliases) {
                let target = target_in(from, alias).unwrap_or(&entry.name);
                aliases.insert(alias.clone(), target.clone());
            }
        }
    }
    // Drop aliases whose name now belongs to a collection.
    aliases.retain(|alias, _| !restored.contains_key(&CollectionName(alias.clone())));
    aliases
}

/// One warning for each collection of the newest backup that was left out or restored from an older backup, grouped by
/// the backup to protect from deletion. `decided` means that an operator chose the backup, so newer ones are ignored.
pub fn fallback_warnings(
    backups: &[CatalogedBackup],
    record: &RestoreProgress,
    decided: bool,
) -> BTreeMap<BackupId, Vec<String>> {
    let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let expected = match decided {
        true => backups
            .iter()
            .find(|it| Some(it.id) == record.backup)
            .and_then(|it| Some((it.id, it.contents()?))),
        false => newest_full_backup(backups),
    };
    let Some((newest, contents)) = expected else {
        return found;
    };
    for name in contents.collections.keys() {
        let from = source_backup(record, name).filter(|_| record.collections.contains_key(name));
        let (kept, why) = match from {
            Some(from) if from >= newest => continue,
            Some(from) => {
                let older = span(newest.time().since(from.time()).as_secs());
                (
                    newest,
                    format!("{name} comes from backup {from}, which is {older} older"),
                )
            }
            None => {
                let good = backups.iter().filter(|it| {
                    let entry = it.contents().and_then(|it| it.collections.get(name));
                    entry.is_some_and(|entry| entry.is_restorable())
                        && !record.corrupt_collections.contains(&(it.id, name.clone()))
                });
                let holder = good.map(|it| it.id).filter(|id| *id <= newest).max();
                (holder.unwrap_or(newest), format!("{name} is left out"))
            }
        };
        found.entry(kept).or_default().push(why);
    }
    found
}

/// Says from when writes are missing after a restore of `chosen`. None are if it is the final backup of the `previous`
/// generation: a later generation may have served without making a backup.
pub fn lost_writes_warning(
    chosen: &BackupManifest,
    previous: Option<&GenerationId>,
) -> Option<String> {
    let is_final =
        chosen.trigger == BackupTrigger::Final && chosen.scope == BackupScope::AllCollections;
    if is_final && previous == Some(&chosen.provenance.generation) {
        return None;
    }
    let mut ends: Vec<_> = (chosen.collections.iter())
        .filter_map(|entry| Some((reach(entry)?, &entry.name)))
        .collect();
    ends.sort();
    let newest = ends.last().map_or(chosen.started, |(end, _)| *end);
    let short = ends.partition_point(|(end, _)| newest.since(*end) > SAME_MOMENT);
    let (short, others) = ends.split_at(short.min(MAX_NAMED));
    let mut parts: Vec<_> = (short.iter())
        .map(|(end, name)| format!("writes since {end} may be missing in {name}"))
        .collect();
    let since = others.first().map_or(newest, |(end, _)| *end);
    let scope = if short.is_empty() {
        ""
    } else {
        " in the other collections"
    };
    parts.push(format!("writes since {since} may be missing{scope}"));
    Some(parts.join("; "))
}

fn span(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}
