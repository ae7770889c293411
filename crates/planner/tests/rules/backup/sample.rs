//! Backups, manifests and clusters for the tests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use planner::backup::catalog::{BackedUpCollection, BackupContents, BackupState, CatalogedBackup};
use planner::backup::create::manifest::{ClusterAtBackupEnd, create_manifest};
use planner::backup::create::plan::{BackupPlanInput, CollectionDescriptions, plan_backup};
use planner::backup::deletions::Deletions;
use planner::cluster::liveness::Liveness;
use planner::cluster::view::{
    ClusterView, Collection, Peer, Replica, ReplicaState, ServiceView, Shard,
};
use planner::ids::{GenerationId, PeerId, TaskId};
use planner::names::{CollectionName, ShardId};
use planner::observed::Observed;
use planner::records::BackupKind;
use planner::records::NodeDetails;
use planner::records::backup::ids::{BackupId, Sha256};
use planner::records::backup::{
    BackupManifest, BackupPlan, BackupProvenance, BackupScope, BackupTrigger,
    CollectionDescription, PointCount, ShardUploadOutcome, Sharding, StoredShardSnapshot,
    UploadResultRecord,
};
use planner::time::Utc;
use serde_json::json;

pub fn backup_id(text: &str) -> BackupId {
    text.parse().unwrap()
}

/// Parses a time such as `2026-02-28T09:15:00Z`.
pub fn at(text: &str) -> Utc {
    let basic = text.replace(['-', ':'], "");
    backup_id(&basic).time()
}

pub fn name(text: &str) -> CollectionName {
    text.into()
}

pub fn names(all: &[&str]) -> BTreeSet<CollectionName> {
    all.iter().map(|text| name(text)).collect()
}

pub fn generation(number: u64) -> GenerationId {
    GenerationId {
        number,
        claim_token: "token".into(),
    }
}

pub fn source() -> BackupProvenance {
    BackupProvenance {
        store_id: "store".into(),
        generation: generation(1),
        qdrant_version: "1.19.0".to_owned(),
        image_version: "0.1.0".to_owned(),
        controller: "task-1".into(),
    }
}

pub fn task(peer: u64) -> TaskId {
    TaskId(format!("task-{peer}"))
}

pub fn copy(bytes: u64) -> Replica {
    Replica {
        state: ReplicaState::Active,
        disk_bytes: Some(bytes),
        estimated_memory_bytes: None,
        inactive_for: Duration::ZERO,
        missing_data: None,
    }
}

/// A cluster of peers 1 to 3, each of which holds shards 0 and 1 of `articles` and shard 0 of `notes`.
pub fn cluster() -> ClusterView {
    let peer = |id: u64| Peer {
        liveness: Liveness::Alive,
        zone: None,
        voter: true,
        uri: String::new(),
        draining: false,
        task: Some(task(id)),
        details: NodeDetails::default(),
    };
    let shard = |bytes| Shard {
        key: None,
        replicas: (1..=3).map(|id| (PeerId(id), copy(bytes))).collect(),
    };
    let collection = |shards: &[u64]| {
        let shards = (0..).map(ShardId).zip(shards.iter().map(|b| shard(*b)));
        Observed::Known(Collection {
            replication_factor: 3,
            running_operation: None,
            shards: shards.collect(),
            transfers: Vec::new(),
        })
    };
    ClusterView {
        local_peer: PeerId(1),
        can_commit: Observed::Known(true),
        paused: None,
        desired_tasks: None,
        peers: (1..=3).map(|id| (PeerId(id), peer(id))).collect(),
        peer_status_age: Duration::ZERO,
        collections: Observed::Known(BTreeMap::from([
            (name("articles"), collection(&[500, 400])),
            (name("notes"), collection(&[30])),
        ])),
        lost_shards: BTreeSet::new(),
        service: ServiceView::default(),
    }
}

pub fn collection<'a>(view: &'a mut ClusterView, of: &str) -> &'a mut Collection {
    let Observed::Known(all) = &mut view.collections else {
        panic!("known");
    };
    let Some(Observed::Known(found)) = all.get_mut(&name(of)) else {
        panic!("known");
    };
    found
}

pub fn description(shard_count: u32, aliases: &[&str]) -> CollectionDescription {
    CollectionDescription {
        config: json!({"params": {"vectors": {"size": 4, "distance": "Cosine"}, "shard_number": shard_count}}),
        payload_indexes: BTreeMap::from([("lang".to_owned(), json!({"data_type": "keyword"}))]),
        aliases: aliases.iter().map(|text| (*text).to_owned()).collect(),
        sharding: Sharding::Auto,
        shard_keys: BTreeMap::new(),
        shard_count,
        replication_factor: 3,
    }
}

pub fn described() -> CollectionDescriptions {
    BTreeMap::from([
        (name("articles"), Observed::Known(description(2, &["main"]))),
        (name("notes"), Observed::Known(description(1, &[]))),
    ])
}

pub const SLOT: &str = "20260228T091500Z";

pub fn uuids() -> BTreeMap<CollectionName, String> {
    let names = described().into_keys();
    names
        .map(|name| (name.clone(), format!("uuid of {name}")))
        .collect()
}

pub fn order() -> BackupPlanInput {
    BackupPlanInput {
        backup: backup_id(SLOT),
        trigger: BackupTrigger::Scheduled,
        requester: None,
        scope: BackupScope::AllCollections,
        provenance: source(),
        now: at("2026-02-28T09:15:02Z"),
        collections_being_restored: BTreeSet::new(),
        previously_failed_replicas: BTreeSet::new(),
        previous_uploaders: BTreeMap::new(),
        uuids: uuids(),
        deleted_collections: BTreeMap::new(),
    }
}

pub fn planned() -> BackupPlan {
    plan_backup(&order(), &cluster(), &described()).unwrap()
}

/// A successful part record for every shard of a plan.
pub fn parts(plan: &BackupPlan) -> Vec<UploadResultRecord> {
    let mut parts = Vec::new();
    for collection in &plan.collections {
        for (shard, holder) in &collection.shard_sources {
            parts.push(UploadResultRecord {
                format: plan.format,
                backup: plan.backup,
                generation: plan.provenance.generation.clone(),
                collection_index: collection.directory_index,
                collection: collection.name.clone(),
                shard: *shard,
                source_node: holder.clone(),
                outcome: ShardUploadOutcome::Stored(StoredShardSnapshot {
                    bytes: 1000,
                    sha256: (plan.format == 1).then_some(Sha256([7; 32])),
                    restic_tree_id: (plan.format == 2).then_some(Sha256([9; 32])),
                    replica_state_before: "Active".to_owned(),
                    replica_state_after: "Active".to_owned(),
                    started: at("2026-02-28T09:15:04Z"),
                    ended: at("2026-02-28T09:15:09Z"),
                    points_before_snapshot: PointCount {
                        points: 10,
                        exact: true,
                    },
                    points_after_snapshot: PointCount {
                        points: 12,
                        exact: true,
                    },
                    samples: None,
                }),
            });
        }
    }
    parts
}

/// The plan of a backup in archives, which is still read.
pub fn plan_of_archives() -> BackupPlan {
    BackupPlan {
        format: 1,
        ..planned()
    }
}

pub fn manifest() -> BackupManifest {
    let plan = plan_of_archives();
    made(&plan, &parts(&plan))
}

/// The manifest for a plan and its parts, with the cluster unchanged since planning.
pub fn made(plan: &BackupPlan, parts: &[UploadResultRecord]) -> BackupManifest {
    let (view, described, source) = (cluster(), described(), source());
    let end = ClusterAtBackupEnd {
        view: &view,
        descriptions: &described,
        uuids: &uuids(),
        provenance: &source,
        now: at("2026-02-28T09:15:20Z"),
    };
    create_manifest(plan, parts, end).unwrap()
}

/// A scheduled backup in which all the named collections are complete.
pub fn seen(id: &str, complete: &[&str]) -> CatalogedBackup {
    seen_at(backup_id(id), complete)
}

pub fn seen_at(id: BackupId, complete: &[&str]) -> CatalogedBackup {
    let good = BackedUpCollection {
        has_all_shards: true,
        ..BackedUpCollection::default()
    };
    CatalogedBackup {
        id,
        state: BackupState::Finished(BackupContents {
            trigger: BackupTrigger::Scheduled,
            kind: BackupKind::Ordinary,
            covers_all_collections: true,
            generation: generation(1),
            newer_qdrant_version: None,
            collections: complete.iter().map(|text| (name(text), good)).collect(),
            deleted_collections: Deletions::default(),
            is_in_restic_repository: false,
            bytes: 0,
            started: id.time(),
            ended: id.time(),
        }),
        pinned: false,
        tombstoned: false,
        is_being_restored: false,
    }
}

pub fn contents(seen: &mut CatalogedBackup) -> &mut BackupContents {
    match &mut seen.state {
        BackupState::Finished(contents) => contents,
        other => panic!("not made: {other:?}"),
    }
}

pub fn standing<'a>(seen: &'a mut CatalogedBackup, of: &str) -> &'a mut BackedUpCollection {
    contents(seen).collections.entry(name(of)).or_default()
}
