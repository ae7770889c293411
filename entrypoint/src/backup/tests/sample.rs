//! Sample backup records for tests.

use std::collections::{BTreeMap, BTreeSet};

use planner::ids::{GenerationId, PeerId, TaskId};
use planner::names::ShardId;
use planner::records::backup::ids::{BackupId, CollectionDirectoryIndex, Sha256};
use planner::records::backup::missing::{MissingReason, MissingShardOrCollection};
use planner::records::backup::{
    BackupManifest, BackupPlan, BackupProvenance, BackupScope, BackupTrigger,
    CollectionDescription, FORMAT, FileVerificationResult, ManifestCollection,
    ManifestSnapshotEntry, Pin, PlannedCollection, PointCount, ShardUploadOutcome, Sharding,
    SourceNode, StoredShardSnapshot, Tombstone, UploadResultRecord, VerificationLevel,
    VerificationRecord,
};
use planner::time::Utc;
use serde_json::json;

pub(crate) const SET: &str = "20260228T091500Z";
pub(crate) const PEER: PeerId = PeerId(1);

pub(crate) fn backup(text: &str) -> BackupId {
    text.parse().unwrap()
}

pub(crate) fn at(text: &str) -> Utc {
    backup(text).time()
}

pub(crate) fn now() -> Utc {
    at("20260228T091502Z")
}

fn source() -> BackupProvenance {
    BackupProvenance {
        store_id: "store".into(),
        generation: generation(),
        qdrant_version: "1.19.0".to_owned(),
        image_version: "0.1.0".to_owned(),
        controller: "task-1".into(),
    }
}

fn generation() -> GenerationId {
    GenerationId {
        number: 1,
        claim_token: "token".into(),
    }
}

fn holder() -> SourceNode {
    SourceNode {
        peer: PEER,
        task: TaskId("task-1".to_owned()),
    }
}

fn description(shard_count: u32) -> CollectionDescription {
    CollectionDescription {
        config: json!({"params": {"vectors": {"size": 4, "distance": "Cosine"}}}),
        payload_indexes: BTreeMap::new(),
        aliases: BTreeSet::new(),
        sharding: Sharding::Auto,
        shard_keys: BTreeMap::new(),
        shard_count,
        replication_factor: 1,
    }
}

/// Returns a backup plan with the given number of collections, each with three shards.
pub(crate) fn plan(collections: u32) -> BackupPlan {
    let collections = (0..collections).map(|n| PlannedCollection {
        directory_index: CollectionDirectoryIndex(n),
        name: format!("collection-{n:04}").as_str().into(),
        uuid: None,
        description: Some(description(3)),
        shard_sources: (0..3).map(|shard| (ShardId(shard), holder())).collect(),
        missing_data: Vec::new(),
    });
    BackupPlan {
        format: FORMAT,
        backup: backup(SET),
        trigger: BackupTrigger::Scheduled,
        requester: None,
        scope: BackupScope::AllCollections,
        provenance: source(),
        planned_at: now(),
        collections: collections.collect(),
        deleted_collections: BTreeMap::new(),
    }
}

/// Returns the sample plan with a later timestamp, as if another task had created it.
pub(crate) fn other_plan(second: u64) -> BackupPlan {
    let later = std::time::Duration::from_secs(second);
    BackupPlan {
        planned_at: now().plus(later),
        ..plan(1)
    }
}

const COUNT: PointCount = PointCount {
    points: 10,
    exact: true,
};

pub(crate) fn part(shard: u32, bytes: u64) -> UploadResultRecord {
    UploadResultRecord {
        format: FORMAT,
        backup: backup(SET),
        generation: generation(),
        collection_index: CollectionDirectoryIndex(0),
        collection: "collection-0000".into(),
        shard: ShardId(shard),
        source_node: holder(),
        outcome: ShardUploadOutcome::Stored(StoredShardSnapshot {
            bytes,
            sha256: Some(Sha256([7; 32])),
            restic_tree_id: None,
            replica_state_before: "Active".to_owned(),
            replica_state_after: "Active".to_owned(),
            started: now(),
            ended: now(),
            points_before_snapshot: COUNT,
            points_after_snapshot: COUNT,
            samples: None,
        }),
    }
}

pub(crate) fn manifest() -> BackupManifest {
    let file = ManifestSnapshotEntry {
        path: "c000/s0-1.shard".to_owned(),
        bytes: 1000,
        sha256: Some(Sha256([7; 32])),
        restic_tree_id: None,
        shard: ShardId(0),
        source_peer: PEER,
        source_task: holder().task,
        started: now(),
        ended: now(),
        points_before_snapshot: COUNT,
        points_after_snapshot: COUNT,
    };
    BackupManifest {
        format: FORMAT,
        backup: backup(SET),
        trigger: BackupTrigger::Scheduled,
        requester: None,
        scope: BackupScope::AllCollections,
        provenance: source(),
        started: now(),
        ended: now(),
        collections: vec![ManifestCollection {
            directory_index: CollectionDirectoryIndex(0),
            name: "collection-0000".into(),
            has_all_shards: false,
            missing_data: vec![MissingShardOrCollection {
                shard: Some(ShardId(1)),
                why: MissingReason::NoEligibleSourceReplica,
            }],
            description: Some(description(2)),
            files: vec![file],
        }],
        deleted_collections: BTreeMap::new(),
    }
}

pub(crate) fn verification(level: VerificationLevel, time: Utc) -> VerificationRecord {
    VerificationRecord {
        format: FORMAT,
        backup: backup(SET),
        level,
        finished_at: time,
        task: holder().task,
        qdrant_version: "1.19.0".to_owned(),
        checked_files: vec![FileVerificationResult {
            collection_index: CollectionDirectoryIndex(0),
            shard: ShardId(0),
            corruption: None,
        }],
    }
}

pub(crate) fn tombstone() -> Tombstone {
    Tombstone {
        format: FORMAT,
        backup: backup(SET),
        store_id: "store".into(),
        at: now(),
        task: holder().task,
        why: "retention".to_owned(),
    }
}

pub(crate) fn pin(by: &str) -> Pin {
    Pin {
        format: FORMAT,
        backup: backup(SET),
        at: now(),
        pinned_by: by.to_owned(),
        why: "a test".to_owned(),
        replaced: None,
    }
}
