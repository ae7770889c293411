//! Tests clean shutdowns: when a final backup is made, when the shutdown may be recorded, when a new task may rely on
//! the record, and what happens to the old disk.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use planner::cluster::view::{Collection, Replica, ReplicaState, Shard, Transfer};
use planner::decision::{Action, DiscardReason, Phase, QuarantineReason, Reason};
use planner::destruction::{IsolatedRaftStatus, may_record_clean_shutdown};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use planner::observation::{ObservedCleanShutdown, Probe, QdrantProcess, Store};
use planner::observed::Observed;
use planner::records::backup::ids::{BackupId, CollectionDirectoryIndex};
use planner::records::backup::{
    BackupManifest, BackupProvenance, BackupScope, BackupTrigger, ManifestCollection,
};
use planner::records::{
    ClaimMode, CleanShutdown, ClusterIdentity, DataLabel, FORMAT, NodeState, OwnRecoveryClaim,
    Stage,
};
use planner::shutdown::final_backup::{
    FinalBackupInput, FinalBackupMode, NoFinalBackup, decide_final_backup,
    ensure_all_replicas_local, is_likely_to_time_out,
};
use planner::shutdown::hand_over::{Collections, HandOverFailure};

use crate::membership::scene::{
    LOSS_TIMEOUT, SERVICE, Scene, abandoned, acts, alarmed, claims, confirmed, entry, formed, id,
    joins, probe, qdrant, record, report, running, task, unknown, waits,
};

/// The number of iterations until the DNS responses count as stable.
const SETTLED: u64 = 4;
/// The number of five-second iterations until the loss timeout expires. The first one only starts the timer.
const COMPLETE: u64 = LOSS_TIMEOUT.as_secs() / 5 + 1;

fn backup() -> BackupId {
    "20260228T190001Z".parse().unwrap()
}

fn end() -> CleanShutdown {
    CleanShutdown {
        format: FORMAT,
        generation: id(1, "one"),
        final_backup: backup(),
        sole_peer: PeerId(1),
        task: task(9),
    }
}

/// An empty task that finds the clean-shutdown record of generation 1.
fn final_backup() -> Scene {
    let mut scene = Scene::lost();
    scene.store().has_backups = Some(true);
    scene.store().clean_shutdown = Some(ObservedCleanShutdown {
        record: end(),
        is_final_backup_newest: true,
    });
    scene
}

/// A task that restarts on its old disk after generation 1 has shut down cleanly.
fn back() -> Scene {
    let mut scene = Scene::member();
    let label = scene.seen.disk.label.as_mut().unwrap();
    label.final_backup = Some(backup());
    scene.seen.disk.commit_index = Some(7);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    scene
}

#[test]
fn after_a_clean_shutdown_the_final_backup_is_restored_without_the_loss_timeout() {
    let mut scene = final_backup();
    let decision = scene.rounds(SETTLED);
    let claim = Action::ClaimBootstrap {
        number: 2,
        previous: Some(id(1, "one")),
        mode: ClaimMode::Restore,
    };
    acts(&decision, &claim);
    assert_eq!(
        decision.reason,
        Reason::MayRestoreFinalBackup(id(1, "one"), backup())
    );
    // No data is lost, so there is no alarm.
    assert_eq!(decision.alarms, []);
}

#[test]
fn without_a_valid_clean_shutdown_the_loss_timeout_applies() {
    let cases: [(&str, fn(&mut Scene)); 10] = [
        ("no final backup", |s| s.store().clean_shutdown = None),
        ("of another generation", |s| {
            s.store().clean_shutdown.as_mut().unwrap().record.generation = id(1, "other");
        }),
        ("its backup is gone, or not the newest", |s| {
            s.store()
                .clean_shutdown
                .as_mut()
                .unwrap()
                .is_final_backup_newest = false;
        }),
        ("its only member still heartbeats", |s| {
            let still = record(9, NodeState::Member, Some(id(1, "one")));
            s.store().heartbeat_records.insert(task(9), still);
        }),
        ("a task of the generation holds data", |s| {
            let kept = record(9, NodeState::HoldsData, Some(id(1, "one")));
            s.store().heartbeat_records.insert(task(9), kept);
        }),
        ("a task holds data of an unknown generation", |s| {
            let kept = record(9, NodeState::HoldsData, None);
            s.store().heartbeat_records.insert(task(9), kept);
        }),
        ("an address in DNS is unreachable", |s| s.listed([9])),
        ("a member is reachable", |s| {
            let ending = report(9, NodeState::Member, Some(id(1, "one")));
            s.at(9, probe(ending, None));
        }),
        ("a probe is inconclusive", |s| {
            s.at(9, Probe::Inconclusive("401".to_owned()));
        }),
        ("our own heartbeat is not seen", |s| {
            s.store().own_heartbeat_seen = false
        }),
    ];
    for (what, change) in cases {
        let mut scene = final_backup();
        change(&mut scene);
        let decision = scene.rounds(COMPLETE - 1);
        assert!(!claims(&decision), "{what}: {}", decision.reason);
    }
    let mut scene = final_backup();
    scene.dns_fails();
    assert!(!claims(&scene.rounds(COMPLETE)));
    scene.forget_store();
    waits(&scene.rounds(2), "store");
}

/// The task's Qdrant never joined, and the generation that it was joining has shut down.
#[test]
fn a_joiner_that_came_too_late_starts_over() {
    let mut scene = final_backup().disk(Stage::Joining, &formed(1, "one"));
    scene.seen.disk.has_joined_raft = false;
    let decision = scene.rounds(SETTLED);
    acts(
        &decision,
        &Action::DeleteLocalData(DiscardReason::NoCollections),
    );
    // Data that was already replicated to this disk is not discarded.
    let mut brought = final_backup().disk(Stage::Joining, &formed(1, "one"));
    brought.seen.disk.has_collections = true;
    let decision = brought.rounds(SETTLED);
    assert!(!matches!(decision.action, Action::DeleteLocalData(_)));
    let mut silent = final_backup().disk(Stage::Joining, &formed(1, "one"));
    silent.seen.disk.has_joined_raft = false;
    silent.store().clean_shutdown = None;
    waits(&silent.rounds(SETTLED), "is reachable (no activity");
}

/// Leftover tasks from an earlier generation hold no data from the current one.
#[test]
fn heartbeat_records_of_earlier_generations_do_not_block_the_restore() {
    let mut scene = final_backup();
    let before = ClusterIdentity {
        previous_generation: Some(id(1, "one")),
        ..formed(2, "two")
    };
    scene.record_formed(&before);
    scene
        .store()
        .clean_shutdown
        .as_mut()
        .unwrap()
        .record
        .generation = id(2, "two");
    let killed = record(8, NodeState::Member, Some(id(1, "one")));
    scene.store().heartbeat_records.insert(task(8), killed);
    assert!(claims(&scene.rounds(SETTLED)));
}

/// In a rolling update, the old task is still running when the new one starts.
#[test]
fn a_confirmed_member_is_joined_regardless_of_the_store() {
    let mut scene = final_backup();
    scene.at(9, confirmed(9, formed(1, "one")));
    scene.listed([9]);
    assert!(joins(&scene.rounds(COMPLETE)));
}

#[test]
fn a_clean_shutdown_never_speeds_up_an_empty_bootstrap_and_respects_manual_restore() {
    let mut scene = final_backup();
    scene.store().has_backups = Some(false);
    waits(&scene.rounds(COMPLETE - 1), "is reachable (no activity");
    let mut scene = final_backup();
    scene.settings.auto_restore = false;
    let decision = scene.rounds(SETTLED);
    assert_eq!(decision.phase, Phase::NeedsOperator);
    assert!(alarmed(&decision, |a| a.to_string().contains("=wait")));
    let mut scene = final_backup();
    scene.seen.disk.has_quarantined_data = true;
    assert!(!claims(&scene.rounds(COMPLETE)));
}

/// The preconditions for bootstrapping (rule R3) are checked again just before the claimed generation is formed.
#[test]
fn a_claim_after_a_clean_shutdown_is_blocked_by_any_new_sign_of_life() {
    let cluster_identity = ClusterIdentity {
        has_unfinished_restore: true,
        ..formed(2, "two")
    };
    let mut scene = final_backup().disk(Stage::Founding, &cluster_identity);
    let mut claim = entry("two", None);
    claim.claim.mode = ClaimMode::Restore;
    scene.store().generations.insert(2, claim);
    scene.seen.qdrant_process = running(qdrant(None));
    scene.qdrant().is_leader = true;
    let decision = scene.rounds(SETTLED);
    acts(&decision, &Action::RecordGenerationFormed);
    let back = report(9, NodeState::HoldsData, Some(id(1, "one")));
    scene.at(9, probe(back, None));
    let decision = scene.round();
    assert_ne!(
        decision.action,
        Action::RecordGenerationFormed,
        "{}",
        decision.reason
    );
    scene.at(9, confirmed(9, formed(1, "one")));
    assert_ne!(scene.round().action, Action::RecordGenerationFormed);
    // A member of a later generation overrides the claim.
    scene.at(9, confirmed(9, formed(3, "three")));
    assert_matches!(scene.round().action, Action::AbandonClaim { .. });
}

#[test]
fn a_cleanly_shut_down_disk_runs_only_as_the_next_generation() {
    let claim = Action::ClaimQuorumRecovery {
        number: 2,
        previous: id(1, "one"),
        survivors: [(PeerId(1), task(1))].into(),
        missing: BTreeSet::new(),
        commit: 7,
        behind: BTreeSet::new(),
    };
    let mut scene = back();
    let decision = scene.rounds(SETTLED);
    acts(&decision, &claim);
    assert_eq!(decision.reported_state, NodeState::HoldsData);
    scene.seen.qdrant_process = running(qdrant(Some(formed(1, "one"))));
    acts(&scene.round(), &Action::KillQdrant);

    // Qdrant never starts in the old generation, whatever the state of the store.
    let cases: [(&str, fn(&mut Scene)); 5] = [
        ("the store hangs", |s| s.seen.store = unknown()),
        ("the store is another cluster's", |s| {
            s.identity("theirs", SERVICE, None);
        }),
        ("its generation number is taken", |s| {
            s.store().generations.insert(1, entry("other", None));
        }),
        ("another task has a claim", |s| {
            s.store().generations.insert(2, entry("two", None));
        }),
        ("no peer is on the disk", |s| s.seen.disk.peer_id = None),
    ];
    for (what, change) in cases {
        let mut scene = back();
        change(&mut scene);
        let decision = scene.rounds(SETTLED);
        assert_eq!(decision.action, Action::Wait, "{what}: {}", decision.reason);
        assert_eq!(decision.reported_state, NodeState::HoldsData, "{what}");
    }
}

/// A task can claim the next generation only if the store has a record of the previous one.
#[test]
fn a_shut_down_disk_first_recreates_its_generation_in_a_wiped_store() {
    let mut scene = back();
    scene.seen.store = Observed::Known(Store {
        own_heartbeat_seen: true,
        has_backups: Some(false),
        ..Store::default()
    });
    let decision = scene.rounds(2);
    acts(&decision, &Action::RecreateStoreRecords(formed(1, "one")));
}

#[test]
fn a_shut_down_disk_claims_without_the_loss_timeout_and_yields_if_it_loses() {
    let mut scene = back();
    let label = scene.seen.disk.label.as_mut().unwrap();
    label.recovery_claim = Some(OwnRecoveryClaim {
        claimed_generation: id(2, "ours"),
        previous_generation: id(1, "one"),
        survivors: [(PeerId(1), task(1))].into(),
        unreachable_peers: BTreeSet::new(),
        commit_index_before_reset: 7,
        raft_was_reset: false,
        outdated_survivors: BTreeSet::new(),
    });
    let mut open = entry("ours", None);
    open.claim.mode = ClaimMode::QuorumRecovery;
    scene.store().generations.insert(2, open);
    let decision = scene.rounds(SETTLED);
    acts(&decision, &Action::ReinitAsSoleVoter);
    assert_eq!(decision.alarms, [], "nothing was lost");

    // Another task claimed generation 2 first, so this task quarantines its data once that generation is formed.
    let mut second = scene.clone();
    second.store().generations.insert(2, entry("theirs", None));
    acts(&second.round(), &Action::ClearFailedRecoveryClaim);
    let mut lost = back();
    lost.record_formed(&formed(2, "two"));
    let newer = id(2, "two");
    acts(
        &lost.rounds(2),
        &Action::Quarantine(QuarantineReason::GenerationSuperseded { newer }),
    );

    // Another task's failed claim has no effect.
    let mut third = back();
    let nothing = entry("theirs", Some(abandoned()));
    third.store().generations.insert(2, nothing);
    let decision = third.rounds(SETTLED);
    assert_matches!(
        decision.action,
        Action::ClaimQuorumRecovery { number: 3, .. }
    );
    // The claim of a dead claimant is abandoned first.
    let mut dead = back();
    dead.store().generations.insert(2, entry("theirs", None));
    let decision = dead.wait(crate::membership::scene::CLAIM_TIMEOUT);
    assert_matches!(decision.action, Action::AbandonClaim { number: 2, .. });
}

fn manifest() -> BackupManifest {
    let at = backup().time();
    BackupManifest {
        format: 1,
        backup: backup(),
        trigger: BackupTrigger::Final,
        requester: None,
        scope: BackupScope::AllCollections,
        provenance: BackupProvenance {
            store_id: "store".into(),
            generation: id(1, "one"),
            qdrant_version: "1.19.0".to_owned(),
            image_version: "0.1.0".to_owned(),
            controller: task(1),
        },
        started: at,
        ended: at,
        collections: vec![ManifestCollection {
            directory_index: CollectionDirectoryIndex(0),
            name: CollectionName("points".to_owned()),
            has_all_shards: true,
            missing_data: Vec::new(),
            description: None,
            files: Vec::new(),
        }],
        deleted_collections: BTreeMap::new(),
    }
}

struct Last {
    scene: Scene,
    runs: bool,
    alone: IsolatedRaftStatus,
    manifest: BackupManifest,
}

impl Last {
    fn label(&mut self) -> &mut DataLabel {
        self.scene.seen.disk.label.as_mut().unwrap()
    }

    fn word(&self) -> Result<CleanShutdown, planner::destruction::Refused> {
        may_record_clean_shutdown(
            &self.scene.seen.disk,
            self.runs,
            &self.scene.seen.store,
            &self.alone,
            &self.manifest,
            &task(1),
        )
    }
}

fn last() -> Last {
    Last {
        scene: Scene::member(),
        runs: false,
        alone: IsolatedRaftStatus {
            local_peer: PeerId(1),
            raft_peers: [PeerId(1)].into(),
            is_leader: true,
            can_commit: true,
        },
        manifest: manifest(),
    }
}

#[test]
fn the_clean_shutdown_is_recorded_by_the_only_voter_of_a_generation_whose_final_backup_is_complete()
{
    let said = CleanShutdown {
        task: task(1),
        ..end()
    };
    assert_eq!(last().word(), Ok(said));
    let cases: [(&str, fn(&mut Last)); 19] = [
        ("still running", |l| l.runs = true),
        ("no data label", |l| l.scene.seen.disk.label = None),
        ("not a full member", |l| {
            l.label().membership_stage = Stage::Joining
        }),
        ("not a full member", |l| {
            l.label().stopped_for_recovery_claim =
                Some(planner::records::StoppedForRecoveryClaim {
                    claimant: task(2),
                    claimed_generation: id(2, "two"),
                });
        }),
        ("restore", |l| l.label().has_unfinished_restore = true),
        ("different peer id", |l| l.alone.local_peer = PeerId(2)),
        ("lists other nodes", |l| {
            let _ = l.alone.raft_peers.insert(PeerId(2));
        }),
        ("only voter", |l| l.alone.is_leader = false),
        ("only voter", |l| l.alone.can_commit = false),
        ("not the final one", |l| {
            l.manifest.trigger = BackupTrigger::Scheduled
        }),
        ("not the final one", |l| {
            l.manifest.scope = BackupScope::OneCollection(CollectionName("points".to_owned()));
        }),
        ("not the final one", |l| {
            l.manifest.provenance.generation = id(1, "other");
        }),
        ("another cluster", |l| {
            l.manifest.provenance.store_id = "x".into()
        }),
        ("not every collection", |l| {
            l.manifest.collections[0].has_all_shards = false;
        }),
        ("store cannot be read", |l| l.scene.forget_store()),
        ("store does not belong", |l| l.scene.store().identity = None),
        ("highest formed", |l| {
            l.scene.record_formed(&formed(2, "two"))
        }),
        ("highest formed", |l| l.scene.store().generations.clear()),
        ("has claimed", |l| {
            l.scene.store().generations.insert(2, entry("two", None));
        }),
    ];
    for (why, change) in cases {
        let mut last = last();
        change(&mut last);
        let refused = last.word().unwrap_err().to_string();
        assert!(
            refused.contains(why),
            "{refused:?} does not contain {why:?}"
        );
    }
}

fn copies(at: &[u64]) -> Collections {
    let copy = |peer: &u64| {
        let copy = Replica {
            state: ReplicaState::Active,
            disk_bytes: None,
            estimated_memory_bytes: None,
            inactive_for: Duration::ZERO,
            missing_data: None,
        };
        (PeerId(*peer), copy)
    };
    let shard = Shard {
        key: None,
        replicas: at.iter().map(copy).collect(),
    };
    let collection = Collection {
        replication_factor: 1,
        shards: [(ShardId(0), shard)].into(),
        transfers: Vec::new(),
        running_operation: None,
    };
    let name = CollectionName("points".to_owned());
    Observed::Known([(name, Observed::Known(collection))].into())
}

struct Ending {
    backups: bool,
    paused: bool,
    futile: HandOverFailure,
    scene: Scene,
    collections: Collections,
    left: Duration,
}

fn ending() -> Ending {
    Ending {
        backups: true,
        paused: false,
        futile: HandOverFailure::NoOtherPeer,
        scene: Scene::member(),
        collections: copies(&[1]),
        left: Duration::from_secs(18),
    }
}

/// A cluster of one whose Qdrant is not running.
fn crashed_alone(ending: &mut Ending) {
    let seen = &mut ending.scene.seen;
    ending.futile = HandOverFailure::NotARunningMember;
    seen.qdrant_process = QdrantProcess::Stopped;
    seen.disk.has_collections = true;
    seen.disk.voters = BTreeSet::from([PeerId(1)]);
}

impl Ending {
    fn wanted(&self) -> Result<FinalBackupMode, NoFinalBackup> {
        decide_final_backup(FinalBackupInput {
            backups_enabled: self.backups,
            is_controller_paused: self.paused,
            hand_over_failure: &self.futile,
            observation: &self.scene.seen,
            collections: &self.collections,
            time_left: self.left,
        })
    }
}

#[test]
fn a_final_backup_is_made_if_all_replicas_are_local_and_nothing_prevents_it() {
    assert_eq!(ending().wanted(), Ok(FinalBackupMode::Alone));
    for futile in [
        HandOverFailure::NoPeerReachable,
        HandOverFailure::SoleReplicasNotMoving(BTreeSet::new()),
    ] {
        let mut ending = ending();
        ending.futile = futile;
        assert_eq!(ending.wanted(), Ok(FinalBackupMode::Alone));
    }
    // A failed read of the collections does not prevent the final backup: they are read again once Qdrant is isolated.
    let mut unread = ending();
    unread.collections = unknown();
    assert_eq!(unread.wanted(), Ok(FinalBackupMode::Alone));
    let cases: [(fn(&mut Ending), fn(&NoFinalBackup) -> bool); 19] = [
        (
            |e| e.futile = HandOverFailure::NotARunningMember,
            |w| *w == NoFinalBackup::ClusterContinues,
        ),
        (
            |e| {
                e.futile = HandOverFailure::ControllerPaused;
                e.scene.seen.disk.voters = [1, 2, 3].map(PeerId).into();
            },
            |w| *w == NoFinalBackup::ClusterContinues,
        ),
        (
            |e| {
                e.futile = HandOverFailure::NoConsensus;
                e.scene.seen.disk.voters = [1, 2, 3].map(PeerId).into();
            },
            |w| *w == NoFinalBackup::ClusterContinues,
        ),
        (
            |e| e.scene.seen.disk.label = None,
            |w| *w == NoFinalBackup::ClusterContinues,
        ),
        (
            |e| e.scene.seen.qdrant_process = QdrantProcess::Stopped,
            |w| *w == NoFinalBackup::ClusterContinues,
        ),
        // Qdrant is not running, and no other node has its data.
        (crashed_alone, |w| {
            *w == NoFinalBackup::QdrantNotRunning && w.may_lose_data()
        }),
        (
            |e| {
                crashed_alone(e);
                e.scene.seen.disk.voters.insert(PeerId(2));
            },
            |w| *w == NoFinalBackup::ClusterContinues,
        ),
        (
            |e| {
                crashed_alone(e);
                e.scene.seen.disk.has_collections = false;
            },
            |w| *w == NoFinalBackup::ClusterContinues,
        ),
        (
            |e| {
                crashed_alone(e);
                e.scene
                    .seen
                    .disk
                    .label
                    .as_mut()
                    .unwrap()
                    .has_unfinished_restore = true;
            },
            |w| *w == NoFinalBackup::ClusterContinues,
        ),
        // No backup is needed after a clean shutdown, because the final backup already has the data.
        (
            |e| {
                crashed_alone(e);
                e.scene.seen.disk.label.as_mut().unwrap().final_backup = Some(backup());
            },
            |w| *w == NoFinalBackup::ClusterContinues,
        ),
        (
            |e| {
                crashed_alone(e);
                e.backups = false;
            },
            |w| *w == NoFinalBackup::ClusterContinues,
        ),
        (
            |e| e.backups = false,
            |w| *w == NoFinalBackup::BackupsDisabled,
        ),
        (
            |e| e.paused = true,
            |w| *w == NoFinalBackup::ControllerPaused && w.may_lose_data(),
        ),
        (
            |e| {
                e.scene
                    .seen
                    .disk
                    .label
                    .as_mut()
                    .unwrap()
                    .has_unfinished_restore = true
            },
            |w| *w == NoFinalBackup::Restoring,
        ),
        (
            |e| {
                e.futile = HandOverFailure::NoPeerReachable;
                e.collections = unknown();
            },
            |w| matches!(w, NoFinalBackup::CollectionsUnreadable(_)) && w.may_lose_data(),
        ),
        (
            |e| e.collections = Observed::Known([].into()),
            |w| *w == NoFinalBackup::NoCollections && !w.may_lose_data(),
        ),
        (
            |e| e.collections = copies(&[1, 2]),
            |w| matches!(w, NoFinalBackup::ReplicasElsewhere(_, PeerId(2))),
        ),
        (
            |e| e.collections = copies(&[2]),
            |w| matches!(w, NoFinalBackup::ReplicasElsewhere(_, PeerId(2))),
        ),
        (
            |e| e.left = Duration::ZERO,
            |w| *w == NoFinalBackup::NoTime && w.may_lose_data(),
        ),
    ];
    for (n, (change, is)) in cases.into_iter().enumerate() {
        let mut ending = ending();
        change(&mut ending);
        let why = ending.wanted().unwrap_err();
        assert!(is(&why), "case {n}: {why:?}");
    }
}

#[test]
fn tasks_that_all_stop_back_up_together_wherever_the_replicas_are() {
    let together = |here: Collections| {
        let mut ending = ending();
        ending.futile = HandOverFailure::AllStopping;
        ending.collections = here;
        ending
    };
    // A peer without replicas still votes, and another peer's view may differ.
    for here in [
        copies(&[1, 2]),
        copies(&[2, 3]),
        copies(&[1]),
        copies(&[2]),
        unknown(),
    ] {
        assert_eq!(
            together(here).wanted(),
            Ok(FinalBackupMode::WithAllStoppingTasks)
        );
    }
    let none = together(Observed::Known([].into()));
    assert_eq!(none.wanted(), Err(NoFinalBackup::NoCollections));
    // The other peers keep running, or their state is unknown.
    for futile in [
        HandOverFailure::NoPeerReachable,
        HandOverFailure::SoleReplicasNotMoving(BTreeSet::new()),
        HandOverFailure::NoOtherPeer,
    ] {
        let mut ending = together(copies(&[1, 2]));
        ending.futile = futile;
        let elsewhere = ending.wanted();
        assert_matches!(
            elsewhere,
            Err(NoFinalBackup::ReplicasElsewhere(_, PeerId(2)))
        );
    }
    let refusals: [(fn(&mut Ending), NoFinalBackup); 4] = [
        (|e| e.backups = false, NoFinalBackup::BackupsDisabled),
        (|e| e.paused = true, NoFinalBackup::ControllerPaused),
        (
            |e| {
                e.scene
                    .seen
                    .disk
                    .label
                    .as_mut()
                    .unwrap()
                    .has_unfinished_restore = true
            },
            NoFinalBackup::Restoring,
        ),
        (|e| e.left = Duration::ZERO, NoFinalBackup::NoTime),
    ];
    for (change, why) in refusals {
        let mut ending = together(copies(&[1, 2]));
        change(&mut ending);
        assert_eq!(ending.wanted(), Err(why));
    }
}

#[test]
fn collections_not_moved_in_time_are_backed_up_although_other_nodes_continue() {
    for futile in [
        HandOverFailure::CollectionsNotMovedInTime,
        HandOverFailure::ControllerPaused,
        HandOverFailure::NoConsensus,
        HandOverFailure::NoPeerReachable,
    ] {
        let mut ending = ending();
        ending.futile = futile;
        let (Observed::Known(all), Observed::Known(moved)) =
            (&mut ending.collections, copies(&[2]))
        else {
            panic!("the collections are known")
        };
        all.extend(
            moved
                .into_values()
                .map(|collection| ("moved".into(), collection)),
        );
        assert_eq!(ending.wanted(), Ok(FinalBackupMode::AloneBesideRunningPeer));
        ending.collections = copies(&[1, 2]);
        assert!(
            ending.wanted().is_err(),
            "another peer has every replica too"
        );
    }
}

#[test]
fn a_shard_being_transferred_does_not_count_as_only_local() {
    let mut there = copies(&[1]);
    if let Observed::Known(all) = &mut there {
        for collection in all.values_mut() {
            let Observed::Known(collection) = collection else {
                panic!("the collection is known")
            };
            collection.transfers.push(Transfer {
                shard: ShardId(0),
                from: PeerId(1),
                to: PeerId(2),
                keeps_source: false,
                is_snapshot: false,
                stalled_for: Duration::ZERO,
            });
        }
    }
    let refused = ensure_all_replicas_local(&there, PeerId(1));
    assert_matches!(refused, Err(NoFinalBackup::ReplicasElsewhere(_, PeerId(2))));
}

#[test]
fn time_is_tight_when_the_latest_backup_took_most_of_it() {
    let s = Duration::from_secs;
    assert!(!is_likely_to_time_out(s(14), s(18)));
    assert!(is_likely_to_time_out(s(15), s(18)));
    assert!(is_likely_to_time_out(s(1), s(0)));
    assert!(is_likely_to_time_out(Duration::MAX, s(18)));
}

#[test]
fn the_clean_shutdown_record_round_trips() {
    let json = serde_json::json!({
        "format": 1,
        "generation": {"number": 1, "token": "one"},
        "set": "20260228T190001Z",
        "peer": 1,
        "task": "task-9",
    });
    assert_eq!(serde_json::to_value(end()).unwrap(), json);
    assert_eq!(
        serde_json::from_value::<CleanShutdown>(json).unwrap(),
        end()
    );
}
