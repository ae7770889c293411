//! Checks that a backup plan and each shard's result record are internally consistent.

use crate::records::backup::check_manifest::{check_names, check_requester, validated_shard_ids};
use crate::records::backup::layout;
use crate::records::backup::refusal::{CollectionFault, RecordFault};
use crate::records::backup::{
    BackupPlan, ShardUploadOutcome, UploadResultRecord, storage_matches_format,
};

pub(super) fn check(plan: &BackupPlan) -> Result<(), RecordFault> {
    let entries = &plan.collections;
    let named = entries.iter().map(|entry| {
        (
            entry.directory_index,
            &entry.name,
            entry.description.as_ref(),
        )
    });
    check_names(&plan.scope, named)?;
    check_requester(plan.trigger, plan.requester.as_ref())?;
    for entry in entries {
        let invalid = |fault| RecordFault::InvalidCollection(entry.name.clone(), fault);
        if plan.deleted_collections.contains_key(&entry.name) {
            return Err(RecordFault::CollectionPresentAndDeleted(entry.name.clone()));
        }
        let Some(description) = &entry.description else {
            if entry.shard_sources.is_empty() && !entry.missing_data.is_empty() {
                continue;
            }
            return Err(invalid(CollectionFault::MissingDescription));
        };
        let all = validated_shard_ids(description)
            .ok_or_else(|| invalid(CollectionFault::ShardKeysMismatch))?;
        let unknown = entry
            .shard_sources
            .keys()
            .find(|shard| !all.contains(shard));
        if let Some(unknown) = unknown {
            return Err(invalid(CollectionFault::UnknownShard(*unknown)));
        }
        let missing = |shard| {
            let mut all = entry.missing_data.iter();
            all.any(|m| m.shard.is_none() || m.shard == Some(shard))
        };
        for shard in all {
            match (entry.shard_sources.contains_key(&shard), missing(shard)) {
                (false, false) => {
                    return Err(invalid(CollectionFault::ShardNeitherPresentNorMissing(
                        shard,
                    )));
                }
                (true, true) => {
                    return Err(invalid(CollectionFault::ShardBothPresentAndMissing(shard)));
                }
                _ => {}
            }
        }
    }
    Ok(())
}

pub(super) fn check_upload_result(part: &UploadResultRecord) -> Result<(), RecordFault> {
    let path = || layout::shard_file_path(part.collection_index, part.shard, part.source_node.peer);
    match &part.outcome {
        ShardUploadOutcome::Stored(taken) if taken.bytes == 0 => {
            Err(RecordFault::EmptyShardFile(path()))
        }
        ShardUploadOutcome::Stored(taken)
            if !storage_matches_format(part.format, taken.sha256, taken.restic_tree_id) =>
        {
            Err(RecordFault::FileStorageContradictsFormat(path()))
        }
        ShardUploadOutcome::Stored(_) | ShardUploadOutcome::Failed(_) => Ok(()),
    }
}
