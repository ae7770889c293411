//! Checks that a backup plan and each shard's result record are internally consistent.

use crate::records::backup::check_manifest::{check_names, check_requester, check_shards};
use crate::records::backup::layout;
use crate::records::backup::refusal::{CollectionFault, RecordFault};
use crate::records::backup::{BackupPlan, PartOutcome, PartRecord, storage_matches_format};

pub(super) fn check(plan: &BackupPlan) -> Result<(), RecordFault> {
    let entries = &plan.collections;
    let named = entries
        .iter()
        .map(|entry| (entry.index, &entry.name, entry.description.as_ref()));
    check_names(&plan.scope, named)?;
    check_requester(plan.origin, plan.requester.as_ref())?;
    for entry in entries {
        let invalid = |fault| RecordFault::Collection(entry.name.clone(), fault);
        if plan.deleted_collections.contains_key(&entry.name) {
            return Err(RecordFault::Deleted(entry.name.clone()));
        }
        let Some(description) = &entry.description else {
            if entry.shards.is_empty() && !entry.missing.is_empty() {
                continue;
            }
            return Err(invalid(CollectionFault::Undescribed));
        };
        let all =
            check_shards(description).ok_or_else(|| invalid(CollectionFault::ShardKeysMismatch))?;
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
                (true, true) => return Err(invalid(CollectionFault::PresentAndMissing(shard))),
                _ => {}
            }
        }
    }
    Ok(())
}

pub(super) fn check_part(part: &PartRecord) -> Result<(), RecordFault> {
    let path = || layout::shard_file_path(part.index, part.shard, part.holder.peer);
    match &part.outcome {
        PartOutcome::Stored(taken) if taken.bytes == 0 => Err(RecordFault::NoBytes(path())),
        PartOutcome::Stored(taken)
            if !storage_matches_format(part.format, taken.sha256, taken.tree) =>
        {
            Err(RecordFault::WrongStorage(path()))
        }
        PartOutcome::Stored(_) | PartOutcome::Failed(_) => Ok(()),
    }
}
