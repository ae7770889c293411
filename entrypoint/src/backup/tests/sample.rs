//! Sample backup records for tests.

use std::collections::{BTreeMap, BTreeSet};

use planner::ids::{GenerationId, PeerId, TaskId};
use planner::names::ShardId;
use planner::records::backup::ids::{BackupId, CollectionIndex, Sha256};
use planner::records::backup::missing::{Missing, MissingReason};
use planner::records::backup::{
    BackupManifest, BackupOrigin, BackupPlan, BackupScope, BackupSource, CheckedFile,
    CollectionDescription, CollectionEntry, FORMAT, FileEntry, PartOutcome, PartRecord, Pin,
    PlannedCollection, PointCount, Sharding, SourceNode, StoredFile, Tombstone, VerificationLevel,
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

fn source() -> BackupSource {
    BackupSource {
        cluster: "store".into(),
        generation: generation(),
        qdrant: "1.19.0".to_owned(),
        image: "0.1.0".to_owned(),
        controller: "task-1".into(),
    }
}

fn generation() -> GenerationId {
    GenerationId {
        number: 1,
        token: "token".into(),
    }
}

fn holder() -> SourceNode {
    SourceNode {
        peer: PEER,
        task: TaskId("task-1".to_owned()),
    }
}

fn description(shards: u32) -> CollectionDescription {
    CollectionDescription {
        config: json!({"params": {"vectors": {"size": 4, "distance": "Cosine"}}}),
        indexes: BTreeMap::new(),
        aliases: BTreeSet::new(),
        sharding: Sharding::Auto,
        shard_keys: BTreeMap::new(),
        shards,
        replicas: 1,
    }
}

/// Returns a backup plan with the given number of collections, each with three shards.
pub(crate) fn plan(collections: u32) -> BackupPlan {
    let collections = (0..collections).map(|n| PlannedCollection {
        index: CollectionIndex(n),
        name: format!("collection-{n:04}").as_str().into(),
        description: Some(description(3)),
        shards: (0..3).map(|shard| (ShardId(shard), holder())).collect(),
        missing: Vec::new(),
    });
    BackupPlan {
        format: FORMAT,
        backup: backup(SET),
        origin: BackupOrigin::Scheduled,
        requester: None,
        scope: BackupScope::All,
        source: source(),
        planned: now(),
        collections: collections.collect(),
        deleted_collections: BTreeMap::new(),
    }
}

/// Returns the sample plan with a later timestamp, as if another task had created it.
pub(crate) fn other_plan(second: u64) -> BackupPlan {
    let later = std::time::Duration::from_secs(second);
    BackupPlan {
        planned: now().plus(later),
        ..plan(1)
    }
}

const COUNT: PointCount = PointCount {
    points: 10,
    exact: true,
};

pub(crate) fn part(shard: u32, bytes: u64) -> PartRecord {
    PartRecord {
        format: FORMAT,
        backup: backup(SET),
        generation: generation(),
        index: CollectionIndex(0),
        collection: "collection-0000".into(),
        shard: ShardId(shard),
        holder: holder(),
        outcome: PartOutcome::Stored(StoredFile {
            bytes,
            sha256: Some(Sha256([7; 32])),
            tree: None,
            state_before: "Active".to_owned(),
            state_after: "Active".to_owned(),
            started: now(),
            ended: now(),
            points_before: COUNT,
            points_after: COUNT,
            samples: None,
        }),
    }
}

pub(crate) fn manifest() -> BackupManifest {
    let file = FileEntry {
        path: "c000/s0-1.shard".to_owned(),
        bytes: 1000,
        sha256: Some(Sha256([7; 32])),
        tree: None,
        shard: ShardId(0),
        peer: PEER,
        task: holder().task,
        started: now(),
        ended: now(),
        points_before: COUNT,
        points_after: COUNT,
    };
    BackupManifest {
        format: FORMAT,
        backup: backup(SET),
        origin: BackupOrigin::Scheduled,
        requester: None,
        scope: BackupScope::All,
        source: source(),
        started: now(),
        ended: now(),
        collections: vec![CollectionEntry {
            index: CollectionIndex(0),
            name: "collection-0000".into(),
            complete: false,
            missing: vec![Missing {
                shard: Some(ShardId(1)),
                why: MissingReason::NoSource,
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
        at: time,
        task: holder().task,
        qdrant: "1.19.0".to_owned(),
        checked: vec![CheckedFile {
            index: CollectionIndex(0),
            shard: ShardId(0),
            corruption: None,
        }],
    }
}

pub(crate) fn tombstone() -> Tombstone {
    Tombstone {
        format: FORMAT,
        backup: backup(SET),
        cluster: "store".into(),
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
        by: by.to_owned(),
        why: "a test".to_owned(),
    }
}
