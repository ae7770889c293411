//! Tests whether an unfinished backup is finished or aborted.

use std::assert_matches;
use std::time::Duration;

use planner::backup::create::resume::{
    AbandonReason, BackupProgress, IncompleteCollectionCause, MAX_BACKUP_STALL, ResumeDecision,
    UnfinishedBackup, can_retry_from_other_replicas, finish_or_abandon,
};
use planner::cluster::view::ClusterView;
use planner::ids::{GenerationId, PeerId};
use planner::names::{ShardId, ShardRef};
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupPlan, BackupTrigger, ShardUploadOutcome, UploadResultRecord};

use crate::backup::sample::{
    SLOT, backup_id, cluster, collection, generation, name, parts, planned,
};

struct Scene {
    plan: BackupPlan,
    parts: Vec<UploadResultRecord>,
    view: ClusterView,
    age: Duration,
    newest: BackupId,
    generation: GenerationId,
}

impl Scene {
    /// A backup that was planned a minute ago and has no parts yet.
    fn new() -> Self {
        Self {
            plan: planned(),
            parts: Vec::new(),
            view: cluster(),
            age: Duration::from_secs(60),
            newest: backup_id(SLOT),
            generation: generation(1),
        }
    }

    fn resume(&self) -> ResumeDecision {
        finish_or_abandon(self.unfinished())
    }

    fn unfinished(&self) -> UnfinishedBackup<'_> {
        UnfinishedBackup {
            plan: &self.plan,
            upload_results: &self.parts,
            stalled_for: self.age,
            newest_automatic_backup: self.newest,
            current_generation: &self.generation,
            view: &self.view,
        }
    }

    fn gone(&mut self, peer: u64) {
        self.view.peers.remove(&PeerId(peer));
    }
}

fn shard(of: &str, shard: u32) -> ShardRef {
    ShardRef {
        collection: name(of),
        shard: ShardId(shard),
    }
}

#[test]
fn recent_plan_with_healthy_sources_is_finished() {
    let mut scene = Scene::new();
    assert_eq!(scene.resume(), ResumeDecision::Finish);
    scene.parts = parts(&scene.plan);
    assert_eq!(scene.resume(), ResumeDecision::Finish);
    scene.age = MAX_BACKUP_STALL;
    assert_eq!(scene.resume(), ResumeDecision::Finish);
}

#[test]
fn expired_superseded_or_other_generation_backup_is_aborted() {
    let mut scene = Scene::new();
    scene.age = MAX_BACKUP_STALL + Duration::from_secs(1);
    assert_eq!(
        scene.resume(),
        ResumeDecision::Abandon(AbandonReason::Stalled(scene.age))
    );
    let mut scene = Scene::new();
    scene.newest = backup_id("20260228T093000Z");
    assert_eq!(
        scene.resume(),
        ResumeDecision::Abandon(AbandonReason::NewerBackupPlanned { by: scene.newest })
    );
    let mut scene = Scene::new();
    scene.generation = generation(2);
    assert_eq!(
        scene.resume(),
        ResumeDecision::Abandon(AbandonReason::PlannedInOtherGeneration)
    );
}

#[test]
fn a_backup_stalls_from_its_last_progress() {
    let (scene, minutes) = (Scene::new(), |count: u64| Duration::from_secs(60 * count));
    let now = scene.plan.planned_at.plus(minutes(300));
    let stalled = |followed_for, since_running_upload, results: &[_]| {
        let progress = BackupProgress {
            followed_for,
            since_running_upload,
        };
        progress.stalled_for(&scene.plan, results, now)
    };
    assert_eq!(stalled(minutes(300), Some(minutes(2)), &[]), minutes(2));
    assert_eq!(stalled(minutes(300), None, &[]), minutes(300));
    // A new leader gives the tasks a minute, and then believes the wall clock.
    assert_eq!(stalled(minutes(0), None, &[]), minutes(0));
    assert_eq!(stalled(minutes(1), None, &[]), minutes(300));
    // A finished shard shows progress too.
    for (ended, expected) in [(now.minus(minutes(3)), 3), (now.plus(minutes(3)), 300)] {
        let mut results = parts(&scene.plan);
        results.truncate(1);
        let ShardUploadOutcome::Stored(stored) = &mut results[0].outcome else {
            panic!("{results:?}");
        };
        stored.ended = ended;
        assert_eq!(stalled(minutes(300), None, &results), minutes(expected));
    }
}

#[test]
fn a_cluster_that_serves_again_does_not_finish_its_final_backup() {
    let mut scene = Scene::new();
    scene.plan.trigger = BackupTrigger::Final;
    scene.parts = parts(&scene.plan);
    assert_eq!(
        scene.resume(),
        ResumeDecision::Abandon(AbandonReason::InterruptedFinalBackup)
    );
}

#[test]
fn backup_continues_while_one_collection_can_be_completed() {
    let mut scene = Scene::new();
    scene.gone(2);
    assert_eq!(
        scene.resume(),
        ResumeDecision::Finish,
        "the source of notes is peer 1"
    );
    scene.gone(1);
    let lost = vec![
        (
            name("articles"),
            IncompleteCollectionCause::SourceReplicaLost(shard("articles", 0)),
        ),
        (
            name("notes"),
            IncompleteCollectionCause::SourceReplicaLost(shard("notes", 0)),
        ),
    ];
    let given_up = scene.resume();
    assert_eq!(
        given_up,
        ResumeDecision::Abandon(AbandonReason::NoCompletableCollection(lost))
    );
    let ResumeDecision::Abandon(why) = given_up else {
        panic!("expected an abort");
    };
    assert!(
        why.to_string()
            .contains("notes: the source replica of shard 0 is no longer available"),
        "{why}"
    );
}

#[test]
fn uploaded_shard_needs_its_replica_but_not_its_task() {
    let mut scene = Scene::new();
    scene.parts = parts(&scene.plan);
    for peer in scene.view.peers.values_mut() {
        peer.details.is_stopping = true;
    }
    assert_eq!(scene.resume(), ResumeDecision::Finish);
    scene.parts.clear();
    assert_matches!(
        scene.resume(),
        ResumeDecision::Abandon(AbandonReason::NoCompletableCollection(_))
    );
}

#[test]
fn failed_part_makes_its_collection_incomplete() {
    let mut scene = Scene::new();
    scene.parts = parts(&scene.plan);
    for part in &mut scene.parts {
        part.outcome = ShardUploadOutcome::Failed("no space left".to_owned());
    }
    scene.parts.remove(1);
    let ResumeDecision::Abandon(AbandonReason::NoCompletableCollection(lost)) = scene.resume()
    else {
        panic!("expected an abort");
    };
    assert_eq!(
        lost[0].1,
        IncompleteCollectionCause::UploadFailed(shard("articles", 0))
    );
}

#[test]
fn unknown_cluster_state_does_not_abort_a_backup() {
    let mut scene = Scene::new();
    scene.gone(1);
    scene.view.collections = Observed::Unknown("late".to_owned());
    assert_eq!(scene.resume(), ResumeDecision::Finish);
    let mut scene = Scene::new();
    scene.gone(1);
    let Observed::Known(all) = &mut scene.view.collections else {
        panic!("known");
    };
    all.insert(name("articles"), Observed::Unknown("late".to_owned()));
    assert_eq!(scene.resume(), ResumeDecision::Finish);
    // A collection that is absent from the listing is known to be deleted.
    let Observed::Known(all) = &mut scene.view.collections else {
        panic!("known");
    };
    all.remove(&name("articles"));
    assert_matches!(
        scene.resume(),
        ResumeDecision::Abandon(AbandonReason::NoCompletableCollection(_))
    );
    let mut scene = Scene::new();
    collection(&mut scene.view, "notes").shards.clear();
    scene.gone(3);
    assert_matches!(
        scene.resume(),
        ResumeDecision::Abandon(AbandonReason::NoCompletableCollection(_))
    );
}

#[test]
fn a_backup_is_repeated_only_if_another_replica_can_replace_a_lost_source() {
    let stop = |scene: &mut Scene, peer: u64| {
        let peer = scene.view.peers.get_mut(&PeerId(peer)).unwrap();
        peer.details.is_stopping = true;
    };
    let mut scene = Scene::new();
    assert!(!can_retry_from_other_replicas(scene.unfinished()));
    stop(&mut scene, 2);
    assert!(can_retry_from_other_replicas(scene.unfinished()));
    // The source stopped after its upload.
    scene.parts = parts(&scene.plan);
    assert!(!can_retry_from_other_replicas(scene.unfinished()));

    let mut scene = Scene::new();
    scene.parts = parts(&scene.plan);
    for part in &mut scene.parts {
        part.outcome = ShardUploadOutcome::Failed("connection closed".to_owned());
    }
    assert!(!can_retry_from_other_replicas(scene.unfinished()));
    stop(&mut scene, 2);
    assert!(can_retry_from_other_replicas(scene.unfinished()));
    stop(&mut scene, 1);
    stop(&mut scene, 3);
    assert!(!can_retry_from_other_replicas(scene.unfinished()));
}
