//! Tests how a manifest is created from a plan and its parts.

use std::assert_matches;
use std::collections::BTreeMap;

use planner::backup::create::manifest::{
    ClusterAtBackupEnd, NoManifestReason, create_manifest, shards_without_upload_result,
};
use planner::backup::create::plan::CollectionDescriptions;
use planner::cluster::view::CollectionOperation;
use planner::cluster::view::{ClusterView, ReplicaState};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use planner::observed::Observed;
use planner::records::backup::missing::{
    MissingReason, MissingShardOrCollection, ReplicaStateCheckTime,
};
use planner::records::backup::read::{Record, read};
use planner::records::backup::{
    BackupManifest, BackupPlan, ShardUploadOutcome, StoredShardSnapshot, UploadResultRecord,
};
use serde_json::json;

use crate::backup::sample::{
    SLOT, at, backup_id, cluster, collection, described, generation, manifest, name, parts,
    planned, source, uuids,
};

struct Scene {
    plan: BackupPlan,
    parts: Vec<UploadResultRecord>,
    view: ClusterView,
    described: CollectionDescriptions,
    uuids: BTreeMap<CollectionName, String>,
}

impl Scene {
    fn new() -> Self {
        let plan = planned();
        Self {
            parts: parts(&plan),
            plan,
            view: cluster(),
            described: described(),
            uuids: uuids(),
        }
    }

    fn assemble(&self) -> Result<BackupManifest, NoManifestReason> {
        let end = ClusterAtBackupEnd {
            view: &self.view,
            descriptions: &self.described,
            uuids: &self.uuids,
            provenance: &source(),
            now: at("2026-02-28T09:15:20Z"),
        };
        let manifest = create_manifest(&self.plan, &self.parts, end)?;
        // Every manifest that is created must pass validation when it is read back.
        let bytes = serde_json::to_vec(&manifest).unwrap();
        let again: BackupManifest = read(SLOT, "manifest.json", &bytes).unwrap();
        assert_eq!(again, manifest);
        Ok(manifest)
    }

    /// Returns the reasons why `articles` is incomplete in the manifest, and asserts that `notes` is complete.
    fn lack(&self) -> Vec<MissingShardOrCollection> {
        let manifest = self.assemble().unwrap();
        let [articles, notes] = &manifest.collections[..] else {
            panic!("two collections");
        };
        assert!(notes.has_all_shards && !articles.has_all_shards);
        articles.missing_data.clone()
    }

    fn taken(&mut self) -> &mut StoredShardSnapshot {
        match &mut self.parts[0].outcome {
            ShardUploadOutcome::Stored(taken) => taken,
            ShardUploadOutcome::Failed(why) => panic!("{why}"),
        }
    }
}

fn of_shard(why: MissingReason) -> Vec<MissingShardOrCollection> {
    let shard = Some(ShardId(0));
    vec![MissingShardOrCollection { shard, why }]
}

fn of_all(why: MissingReason) -> Vec<MissingShardOrCollection> {
    vec![MissingShardOrCollection { shard: None, why }]
}

const PEER: PeerId = PeerId(2);

#[test]
fn all_parts_make_every_collection_complete() {
    let manifest = manifest();
    assert!(
        manifest
            .collections
            .iter()
            .all(|entry| entry.has_all_shards)
    );
    assert_eq!(manifest.check(), Ok(()));
    let files: Vec<_> = manifest
        .collections
        .iter()
        .flat_map(|entry| &entry.files)
        .map(|file| file.path.as_str())
        .collect();
    assert_eq!(
        files,
        ["c000/s0-2.shard", "c000/s1-3.shard", "c001/s0-1.shard"]
    );
    assert_eq!(manifest.started, at("2026-02-28T09:15:02Z"));
}

#[test]
fn undelivered_shard_is_missing() {
    let mut scene = Scene::new();
    assert!(shards_without_upload_result(&scene.plan, &scene.parts).is_empty());
    scene.parts.remove(0);
    let open = shards_without_upload_result(&scene.plan, &scene.parts);
    assert_eq!(open.len(), 1);
    assert_eq!(open[0].2.peer, PEER);
    assert_eq!(
        scene.lack(),
        of_shard(MissingReason::NoUploadResult { peer: PEER })
    );
}

#[test]
fn failed_shard_affects_only_its_collection() {
    let mut scene = Scene::new();
    let why = "the archive ends in the middle".to_owned();
    scene.parts[0].outcome = ShardUploadOutcome::Failed(why.clone());
    assert_eq!(
        scene.lack(),
        of_shard(MissingReason::SnapshotFailed { peer: PEER, why })
    );
    let manifest = scene.assemble().unwrap();
    assert_eq!(
        manifest.collections[0].files.len(),
        1,
        "the other shard is there"
    );
}

#[test]
fn replica_must_be_active_throughout() {
    let not_active = |when, state: Option<&str>| {
        of_shard(MissingReason::SourceReplicaNotActive {
            peer: PEER,
            when,
            state: state.map(str::to_owned),
        })
    };
    let mut scene = Scene::new();
    scene.taken().replica_state_before = "Partial".to_owned();
    assert_eq!(
        scene.lack(),
        not_active(ReplicaStateCheckTime::BeforeSnapshot, Some("Partial"))
    );

    let mut scene = Scene::new();
    scene.taken().replica_state_after = "Dead".to_owned();
    assert_eq!(
        scene.lack(),
        not_active(ReplicaStateCheckTime::AfterSnapshot, Some("Dead"))
    );

    let mut scene = Scene::new();
    let shards = &mut collection(&mut scene.view, "articles").shards;
    let copies = &mut shards.get_mut(&ShardId(0)).unwrap().replicas;
    copies.get_mut(&PEER).unwrap().state = ReplicaState::Dead;
    assert_eq!(
        scene.lack(),
        not_active(ReplicaStateCheckTime::AtBackupEnd, Some("Dead"))
    );

    let mut scene = Scene::new();
    let shards = &mut collection(&mut scene.view, "articles").shards;
    shards.get_mut(&ShardId(0)).unwrap().replicas.remove(&PEER);
    assert_eq!(
        scene.lack(),
        not_active(ReplicaStateCheckTime::AtBackupEnd, None)
    );

    // The source task may stop once it has uploaded its shard.
    let mut scene = Scene::new();
    scene.view.peers.get_mut(&PEER).unwrap().details.is_stopping = true;
    assert!(scene.assemble().unwrap().collections[0].has_all_shards);
}

#[test]
fn parts_that_do_not_match_the_plan_are_rejected() {
    let stray = |change: &dyn Fn(&mut UploadResultRecord)| {
        let mut scene = Scene::new();
        change(&mut scene.parts[0]);
        let lack = scene.lack();
        assert!(
            matches!(lack[0].why, MissingReason::ResultContradictsPlan { .. }),
            "{lack:?}"
        );
    };
    stray(&|part| part.backup = backup_id("20260228T090000Z"));
    stray(&|part| part.generation = generation(2));
    stray(&|part| part.collection = name("notes"));
    // A part record is ignored if it has the planned peer id but comes from a different task.
    let mut scene = Scene::new();
    scene.parts[0].source_node.task = "task-9".into();
    assert_eq!(
        scene.lack(),
        of_shard(MissingReason::NoUploadResult { peer: PEER })
    );
}

#[test]
fn a_collection_that_changed_is_not_complete() {
    let change = |change: &dyn Fn(&mut planner::records::backup::CollectionDescription)| {
        let mut scene = Scene::new();
        let Some(Observed::Known(entry)) = scene.described.get_mut(&name("articles")) else {
            panic!("known");
        };
        change(entry);
        scene
    };
    let changed = change(&|entry| entry.config["params"]["vectors"]["size"] = json!(8));
    assert_eq!(
        changed.lack(),
        of_all(MissingReason::ConfigChangedDuringBackup)
    );
    assert!(changed.assemble().unwrap().collections[0].files.is_empty());
    assert_eq!(
        change(&|entry| entry.shard_count = 3).lack(),
        of_all(MissingReason::ConfigChangedDuringBackup)
    );
    let harmless = change(&|entry| {
        entry.aliases.clear();
        entry.config["optimizer_config"] = json!({"flush_interval_sec": 1});
    });
    assert_eq!(
        harmless.assemble().unwrap(),
        Scene::new().assemble().unwrap()
    );

    let mut scene = Scene::new();
    collection(&mut scene.view, "articles").running_operation =
        Some(CollectionOperation::Resharding);
    assert_eq!(scene.lack(), of_all(MissingReason::Resharding));
    let mut scene = Scene::new();
    scene.described.remove(&name("articles"));
    assert_matches!(scene.lack()[0].why, MissingReason::CollectionUnreadable(_));
}

#[test]
fn a_collection_that_is_created_again_with_the_same_settings_is_incomplete() {
    let replaced = of_all(MissingReason::ConfigChangedDuringBackup);
    let mut scene = Scene::new();
    scene.uuids.insert(name("articles"), "another".to_owned());
    assert_eq!(scene.lack(), replaced);
    assert_eq!(scene.assemble().unwrap().collections[0].files, []);
    scene.uuids.remove(&name("articles"));
    assert_eq!(scene.lack(), replaced, "its uuid is unknown at the end");
    scene.plan.collections[0].uuid = None;
    assert_eq!(
        scene.assemble().unwrap(),
        Scene::new().assemble().unwrap(),
        "the plan has no uuid"
    );
}

#[test]
fn collection_deleted_during_the_backup_is_recorded_as_deleted() {
    let mut scene = Scene::new();
    let Observed::Known(all) = &mut scene.view.collections else {
        panic!("known");
    };
    all.remove(&name("articles"));
    let manifest = scene.assemble().unwrap();
    assert_eq!(manifest.collections.len(), 1);
    assert_eq!(
        manifest.deleted_collections[&name("articles")],
        backup_id(SLOT)
    );

    scene.view.collections = Observed::Known(std::collections::BTreeMap::new());
    assert_eq!(
        scene.assemble(),
        Err(NoManifestReason::AllCollectionsDeleted)
    );
    scene.view.collections = Observed::Unknown("late".to_owned());
    assert_eq!(
        scene.assemble(),
        Err(NoManifestReason::CollectionsUnreadable("late".to_owned()))
    );
}

#[test]
fn backup_without_a_complete_collection_gets_no_manifest() {
    let mut scene = Scene::new();
    scene.parts.clear();
    let refused = scene.assemble().expect_err("nothing");
    assert_matches!(&refused, NoManifestReason::NoCompleteCollection(all) if all.len() == 2);
    let text = refused.to_string();
    assert!(
        text.contains("articles: shard 0: peer 2 did not deliver the snapshot"),
        "{text}"
    );
    let mut scene = Scene::new();
    scene.plan.provenance.generation = generation(2);
    assert_eq!(
        scene.assemble(),
        Err(NoManifestReason::PlannedInOtherGeneration)
    );
}

/// The manifest of a backup during which `alias` was switched to `target` and `articles` was then deleted.
fn switched_to(alias: &str, target: &str) -> BackupManifest {
    let mut scene = Scene::new();
    let Observed::Known(all) = &mut scene.view.collections else {
        panic!("known");
    };
    all.remove(&name("articles"));
    scene.described.remove(&name("articles"));
    let aliased = Observed::Known(crate::backup::sample::description(1, &[alias]));
    scene.described.insert(name(target), aliased);
    scene.assemble().unwrap()
}

#[test]
fn an_alias_that_is_switched_during_a_backup_follows_to_its_new_collection() {
    let manifest = switched_to("main", "notes");
    assert_eq!(
        manifest.collection_by_name_or_alias("main").unwrap().name,
        name("notes")
    );
    assert!(manifest.deleted_collections.contains_key(&name("articles")));
}

#[test]
fn a_deleted_collection_is_kept_while_the_backup_lacks_its_successor() {
    let manifest = switched_to("main", "created-after-the-plan");
    let kept = manifest.collection_by_name_or_alias("main").unwrap();
    assert_eq!(
        (&kept.name, kept.has_all_shards),
        (&name("articles"), false)
    );
    assert!(manifest.deleted_collections.is_empty());
}

#[test]
fn name_that_becomes_an_alias_during_a_backup_still_resolves() {
    let leads_to = |target| {
        switched_to("articles", target)
            .collection_by_name_or_alias("articles")
            .unwrap()
            .name
            .clone()
    };
    assert_eq!(leads_to("notes"), name("notes"));
    assert_eq!(leads_to("created-after-the-plan"), name("articles"));
}
