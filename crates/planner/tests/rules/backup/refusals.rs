//! Tests that every invalid record is rejected with a reason, and never causes a panic.

use std::assert_matches;

use planner::names::ShardId;
use planner::records::backup::ids::CollectionDirectoryIndex;
use planner::records::backup::missing::{MissingReason, MissingShardOrCollection};
use planner::records::backup::read::{Record, read};
use planner::records::backup::refusal::{CollectionFault, RecordFault, RejectedRecord};
use planner::records::backup::{
    BackupManifest, BackupPlan, BackupScope, FileVerificationResult, Pin, ShardUploadOutcome,
    Sharding, Tombstone, UploadResultRecord, VerificationLevel, VerificationRecord,
};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::backup::sample::{SLOT, at, backup_id, manifest, name, parts, planned};

fn read_manifest(bytes: &[u8]) -> Result<BackupManifest, RejectedRecord> {
    read(SLOT, "manifest.json", bytes)
}

/// The validation error for the sample manifest after `change`.
fn changed(change: impl FnOnce(&mut BackupManifest)) -> RecordFault {
    let mut manifest = manifest();
    change(&mut manifest);
    let bytes = serde_json::to_vec(&manifest).unwrap();
    read_manifest(&bytes).expect_err("refused").fault
}

/// The validation error for the sample manifest after `change` is applied to its JSON.
fn rewritten(change: impl FnOnce(&mut Value)) -> RecordFault {
    let mut value = serde_json::to_value(manifest()).unwrap();
    change(&mut value);
    let bytes = serde_json::to_vec(&value).unwrap();
    read_manifest(&bytes).expect_err("refused").fault
}

fn of_articles(fault: CollectionFault) -> RecordFault {
    RecordFault::InvalidCollection(name("articles"), fault)
}

#[test]
fn good_records_are_read_back_as_they_were_written() {
    fn same<R: Record + serde::Serialize + PartialEq + std::fmt::Debug>(record: &R) {
        let bytes = serde_json::to_vec_pretty(record).unwrap();
        let path = record.place();
        assert_eq!(&read::<R>(SLOT, &path, &bytes).unwrap(), record);
    }
    same(&manifest());
    let plan: BackupPlan = planned();
    same(&plan);
    let part: UploadResultRecord = parts(&plan).remove(0);
    same(&part);
    same(&VerificationRecord {
        format: 1,
        backup: backup_id(SLOT),
        level: VerificationLevel::L1,
        finished_at: at("2026-03-01T00:00:07Z"),
        task: "task-2".into(),
        qdrant_version: "1.19.0".to_owned(),
        checked_files: vec![FileVerificationResult {
            collection_index: CollectionDirectoryIndex(0),
            shard: ShardId(1),
            corruption: Some("its hash is another one".to_owned()),
        }],
    });
    same(&Tombstone {
        format: 1,
        backup: backup_id(SLOT),
        store_id: "store".into(),
        at: at("2026-03-01T00:00:07Z"),
        task: "task-2".into(),
        why: "expired, superseded by newer backups".to_owned(),
    });
    same(&Pin {
        format: 1,
        backup: backup_id(SLOT),
        at: at("2026-03-01T00:00:07Z"),
        pinned_by: "ada".to_owned(),
        why: "before the migration".to_owned(),
        replaced: None,
    });
}

#[test]
fn truncated_manifest_is_reported_as_truncated() {
    let bytes = serde_json::to_vec(&manifest()).unwrap();
    for end in 0..bytes.len() {
        let refused = read_manifest(&bytes[..end]).expect_err("cut off");
        assert_eq!(refused.fault, RecordFault::Truncated, "at {end}");
    }
    assert!(read_manifest(&bytes).is_ok());
}

#[test]
fn newer_format_is_reported_whatever_the_other_fields_are() {
    let bytes = serde_json::to_vec(&json!({"format": 3, "novelty": [1, 2]})).unwrap();
    let refused = read_manifest(&bytes).expect_err("newer");
    assert_eq!(refused.fault, RecordFault::NewerFormat(3));
    assert_eq!(
        refused.to_string(),
        "sets/20260228T091500Z/manifest.json: the backup record has format 3, but this version reads only up to \
         format 2: use a newer image"
    );
    assert_eq!(
        rewritten(|all| all["format"] = json!(u64::MAX)),
        RecordFault::NewerFormat(u64::MAX)
    );
    for none in [json!("1"), json!(null), json!(-1), json!(1.5)] {
        assert_eq!(
            rewritten(|all| all["format"] = none),
            RecordFault::MissingFormatField
        );
    }
    assert_matches!(
        rewritten(|all| all["format"] = json!(0)),
        RecordFault::InvalidField(_)
    );
    for foreign in ["null", "[]", "{}", "7", "\"a\""] {
        let refused = read_manifest(foreign.as_bytes()).expect_err("foreign");
        assert_eq!(refused.fault, RecordFault::MissingFormatField, "{foreign}");
    }
    assert_matches!(
        read_manifest(b"\xff\xfe").expect_err("binary").fault,
        RecordFault::NotJson(_)
    );
    assert_matches!(
        read_manifest(b"{} {}").expect_err("two").fault,
        RecordFault::NotJson(_)
    );
    let deep = "[".repeat(100_000);
    assert_matches!(
        read_manifest(deep.as_bytes()).expect_err("deep").fault,
        RecordFault::NotJson(_)
    );
}

#[test]
fn an_unknown_field_is_ignored_unless_the_record_requires_it() {
    let mut value = serde_json::to_value(manifest()).unwrap();
    for place in ["", "/source", "/collections/0", "/collections/0/files/0"] {
        value.pointer_mut(place).unwrap()["novelty"] = json!(1);
    }
    let read = |value: &Value| read_manifest(&serde_json::to_vec(value).unwrap());
    assert_eq!(read(&value), Ok(manifest()));
    value["required"] = json!(["novelty"]);
    assert_eq!(
        read(&value).expect_err("required").to_string(),
        "sets/20260228T091500Z/manifest.json: the backup record requires the fields [\"novelty\"], which this \
         version does not know: use a newer image"
    );
}

#[test]
fn malformed_fields_are_refused() {
    let changes: [&dyn Fn(&mut Value); 8] = [
        &|all| all["collections"][0]["files"][0]["sha256"] = json!("00FF".repeat(16)),
        &|all| all["collections"][0]["files"][0]["sha256"] = json!("00"),
        &|all| all["collections"][0]["files"][0]["bytes"] = json!(-1),
        &|all| all["collections"][0]["files"][0]["ended"] = json!("2026-02-30T00:00:00Z"),
        &|all| all["collections"][0]["index"] = json!(1_u64 << 40),
        &|all| all["origin"] = json!("moon"),
        &|all| all["set"] = json!("20260229T091500Z"),
        &|all| drop(all.as_object_mut().unwrap().remove("source")),
    ];
    for (at, change) in changes.into_iter().enumerate() {
        assert!(
            matches!(rewritten(change), RecordFault::InvalidField(_)),
            "change {at}"
        );
    }
    // A manifest with a duplicate JSON key is ambiguous, so it is rejected.
    let text = serde_json::to_string(&manifest()).unwrap();
    let twice = text.replacen("\"origin\":", "\"origin\":\"hand\",\"origin\":", 1);
    assert_matches!(
        read_manifest(twice.as_bytes()).expect_err("twice").fault,
        RecordFault::InvalidField(_)
    );
}

#[test]
fn record_must_be_stored_at_its_own_path() {
    let bytes = serde_json::to_vec(&manifest()).unwrap();
    let other = read::<BackupManifest>("20260228T093000Z", "manifest.json", &bytes);
    assert_eq!(
        other.expect_err("other backup").fault,
        RecordFault::BackupIdMismatch(backup_id(SLOT))
    );
    for folder in ["", "..", "20260228T091500", "20260228T091500Z.partial"] {
        let refused = read::<BackupManifest>(folder, "manifest.json", &bytes).expect_err("folder");
        assert_eq!(refused.fault, RecordFault::FolderNameNotBackupId);
    }
    let place = read::<BackupManifest>(SLOT, "plan.json", &bytes).expect_err("place");
    assert_eq!(
        place.fault,
        RecordFault::WrongLocation("manifest.json".to_owned())
    );
    for path in ["../manifest.json", "c000/s0-1.shard", "notes.txt"] {
        let refused = read::<BackupManifest>(SLOT, path, &bytes).expect_err("path");
        assert_eq!(refused.fault, RecordFault::NotARecordPath, "{path}");
    }
    let part = parts(&planned()).remove(0);
    let bytes = serde_json::to_vec(&part).unwrap();
    let refused =
        read::<UploadResultRecord>(SLOT, "parts/c000-s9-9.json", &bytes).expect_err("part");
    assert_matches!(refused.fault, RecordFault::WrongLocation(_));
}

#[test]
fn file_paths_must_match_the_layout() {
    for found in [
        "../20260228T090000Z/c000/s0-2.shard",
        "/etc/passwd",
        "c000/../../secrets",
        "./c000/s0-2.shard",
        "c000//s0-2.shard",
        "c001/s0-2.shard",
        "c000/s1-2.shard",
        "c000/s0-9.shard",
        "C000/s0-2.shard",
        "",
    ] {
        let fault = changed(|all| all.collections[0].files[0].path = found.to_owned());
        assert!(
            matches!(fault, RecordFault::WrongShardFilePath { found: reported, .. } if reported == found),
            "{found}"
        );
    }
    let twice = changed(|all| {
        let files = &mut all.collections[0].files;
        files.push(files[0].clone());
    });
    assert_matches!(twice, RecordFault::DuplicateFile(_));
    let empty = changed(|all| all.collections[0].files[0].bytes = 0);
    assert_matches!(empty, RecordFault::EmptyShardFile(_));
    let shown = RejectedRecord {
        folder: SLOT.to_owned(),
        path: "manifest.json".to_owned(),
        fault: RecordFault::WrongShardFilePath {
            found: "a\nb\u{1b}[2J".to_owned(),
            desired: "c000/s0-2.shard".to_owned(),
        },
    };
    assert!(
        !shown.to_string().chars().any(char::is_control),
        "one line: {shown}"
    );
}

#[test]
fn every_shard_is_accounted_for() {
    let second = changed(|all| {
        let files = &mut all.collections[0].files;
        let mut other = files[0].clone();
        other.source_peer = planner::ids::PeerId(9);
        other.path = format!("c000/s{}-9.shard", other.shard);
        files.push(other);
    });
    assert_matches!(
        second,
        RecordFault::InvalidCollection(_, CollectionFault::MultipleFilesForShard(_))
    );
    let short = changed(|all| drop(all.collections[0].files.remove(1)));
    assert_matches!(
        short,
        RecordFault::InvalidCollection(_, CollectionFault::MarkedCompleteButShardMissing(_))
    );
    let more = changed(|all| {
        let description = all.collections[0].description.as_mut().unwrap();
        description.shard_count = 3;
    });
    assert_eq!(
        more,
        of_articles(CollectionFault::MarkedCompleteButShardMissing(ShardId(2)))
    );
    let fewer = changed(|all| {
        let description = all.collections[0].description.as_mut().unwrap();
        description.shard_count = 1;
    });
    assert_eq!(
        fewer,
        of_articles(CollectionFault::UnknownShard(ShardId(1)))
    );
    let untrue = changed(|all| all.collections[0].has_all_shards = false);
    assert_eq!(
        untrue,
        of_articles(CollectionFault::InconsistentCompleteFlag)
    );
    let lack = |shard| MissingShardOrCollection {
        shard,
        why: MissingReason::NoEligibleSourceReplica,
    };
    let untrue = changed(|all| all.collections[0].missing_data.push(lack(None)));
    assert_eq!(
        untrue,
        of_articles(CollectionFault::InconsistentCompleteFlag)
    );
    let both = changed(|all| {
        let shard = all.collections[0].files[0].shard;
        all.collections[0].has_all_shards = false;
        all.collections[0].missing_data.push(lack(Some(shard)));
    });
    assert_matches!(
        both,
        RecordFault::InvalidCollection(_, CollectionFault::ShardBothPresentAndMissing(_))
    );
    let neither = changed(|all| {
        let entry = &mut all.collections[0];
        entry.has_all_shards = false;
        entry.files.clear();
        entry.missing_data.push(lack(Some(ShardId(1))));
    });
    assert_eq!(
        neither,
        of_articles(CollectionFault::ShardNeitherPresentNorMissing(ShardId(0)))
    );
    let undescribed = changed(|all| all.collections[0].description = None);
    assert_eq!(
        undescribed,
        of_articles(CollectionFault::MissingDescription)
    );
}

#[test]
fn shard_counts_and_keys_must_be_consistent() {
    for shards in [0, u32::MAX] {
        let fault = changed(|all| {
            let description = all.collections[0].description.as_mut().unwrap();
            description.shard_count = shards;
        });
        assert_eq!(fault, of_articles(CollectionFault::ShardKeysMismatch));
    }
    let custom = changed(|all| {
        let description = all.collections[0].description.as_mut().unwrap();
        description.sharding = Sharding::Custom;
    });
    assert_eq!(custom, of_articles(CollectionFault::ShardKeysMismatch));
}

#[test]
fn collections_must_be_unique() {
    let index = changed(|all| {
        all.collections[1].directory_index = CollectionDirectoryIndex(0);
    });
    assert_eq!(
        index,
        RecordFault::DuplicateCollectionIndex(CollectionDirectoryIndex(0))
    );
    let twice = changed(|all| all.collections[1].name = name("articles"));
    assert_eq!(
        twice,
        RecordFault::DuplicateCollectionName(name("articles"))
    );
    let alias = changed(|all| {
        let description = all.collections[1].description.as_mut().unwrap();
        description.aliases.insert("main".to_owned());
    });
    assert_eq!(alias, RecordFault::DuplicateAlias("main".to_owned()));
    let ended = changed(|all| {
        all.deleted_collections
            .insert(name("notes"), backup_id(SLOT));
    });
    assert_eq!(
        ended,
        RecordFault::CollectionPresentAndDeleted(name("notes"))
    );
    assert_eq!(
        changed(|all| all.collections.clear()),
        RecordFault::NoCollections
    );
    let scope = changed(|all| all.scope = BackupScope::OneCollection(name("notes")));
    assert_eq!(scope, RecordFault::CollectionsOutsideScope);
}

#[test]
fn plans_and_parts_are_checked_as_well() {
    let fault = |change: &dyn Fn(&mut BackupPlan)| {
        let mut plan = planned();
        change(&mut plan);
        let bytes = serde_json::to_vec(&plan).unwrap();
        read::<BackupPlan>(SLOT, "plan.json", &bytes)
            .expect_err("refused")
            .fault
    };
    let lost = fault(&|plan| drop(plan.collections[0].shard_sources.remove(&ShardId(1))));
    assert_eq!(
        lost,
        of_articles(CollectionFault::ShardNeitherPresentNorMissing(ShardId(1)))
    );
    let strange = fault(&|plan| {
        let holder = plan.collections[0].shard_sources[&ShardId(0)].clone();
        plan.collections[0].shard_sources.insert(ShardId(7), holder);
    });
    assert_eq!(
        strange,
        of_articles(CollectionFault::UnknownShard(ShardId(7)))
    );
    let undescribed = fault(&|plan| plan.collections[0].description = None);
    assert_eq!(
        undescribed,
        of_articles(CollectionFault::MissingDescription)
    );
    assert_eq!(
        fault(&|plan| plan.collections.clear()),
        RecordFault::NoCollections
    );

    let mut part = parts(&planned()).remove(0);
    if let ShardUploadOutcome::Stored(taken) = &mut part.outcome {
        taken.bytes = 0;
    }
    let path = part.place();
    let bytes = serde_json::to_vec(&part).unwrap();
    let refused = read::<UploadResultRecord>(SLOT, &path, &bytes).expect_err("refused");
    assert_matches!(refused.fault, RecordFault::EmptyShardFile(_));
}

proptest! {
    /// After any change of one byte, the manifest is either rejected or still consistent. The reader never panics.
    #[test]
    fn flipped_bytes_never_break_the_reader(at in any::<prop::sample::Index>(), to in any::<u8>()) {
        let mut bytes = serde_json::to_vec(&manifest()).unwrap();
        let at = at.index(bytes.len());
        bytes[at] = to;
        match read_manifest(&bytes) {
            Ok(manifest) => prop_assert_eq!(manifest.check(), Ok(())),
            Err(refused) => prop_assert!(!refused.to_string().contains(char::is_control)),
        }
    }
}
