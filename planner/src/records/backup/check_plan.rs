//! Checks that a backup plan and each shard's result record are internally consistent.

use crate::records::backup::check_manifest::{asked, names, shards};
use crate::records::backup::layout;
use crate::records::backup::refusal::{CollectionFault, RecordFault};
use crate::records::backup::{BackupPlan, PartOutcome, PartRecord, storage_matches_format};

pub(super) fn check(plan: &BackupPlan) -> Result<(), RecordFault> {
    let entries = &plan.collections;
    let named = entries
        .iter()
        .map(|entry| (entry.index, &entry.name, entry.description.as_ref()));
    names(&plan.scope, named)?;
    asked(plan.origin, plan.asked.as_ref())?;
    for entry in entries {
        let invalid = |fault| RecordFault::Collection(entry.name.clone(), fault);
        if plan.deleted.contains_key(&entry.name) {
            return Err(RecordFault::Deleted(entry.name.clone()));
        }
        let Some(description) = &entry.description else {
            if entry.shards.is_empty() && !entry.missing.is_empty() {
                continue;
            }
            return Err(invalid(CollectionFault::Undescribed));
        };
        let all = shards(description).ok_or_else(|| invalid(CollectionFault::Keys))?;
        let unknown = entry.shards.keys().find(|shard| !all.contains(shard));
        if let Some(unknown) = unknown {
            return Err(invalid(CollectionFault::UnknownShard(*unknown)));
        }
        let missing = |shard| {
            let mut all = entry.missing.iter();
            all.any(|m| m.shard.is_none() || m.shard == Some(shard))
        };
        for shard in all {
            match (entry.shards.contains_key(&shard), missing(shard)) {
                (false, false) => return Err(invalid(CollectionFault::Unaccounted(shard))),
                (true, true) => return Err(invalid(CollectionFault::ThereAndMissing(shard))),
                _ => {}
            }
        }
    }
    Ok(())
}

pub(super) fn check_part(part: &PartRecord) -> Result<(), RecordFault> {
    let path = || layout::payload(part.index, part.shard, part.holder.peer);
    match &part.outcome {
        PartOutcome::Taken(taken) if taken.bytes == 0 => Err(RecordFault::NoBytes(path())),
        PartOutcome::Taken(taken)
            if !storage_matches_format(part.format, taken.sha256, taken.tree) =>
        {
            Err(RecordFault::WrongStorage(path()))
        }
        PartOutcome::Taken(_) | PartOutcome::Failed(_) => Ok(()),
    }
}
