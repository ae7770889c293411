//! Tests actions against a real disk and a real directory store, without Qdrant.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use planner::ids::{PeerId, TaskId};
use planner::observation::{Disk as DiskView, Dns};
use planner::records::{ClaimOutcome, StoppedForRecoveryClaim, StoreIdentity};

use super::*;
use crate::config::Config;
use crate::store::{DirectoryStore, StoreHandle};

struct Fixture {
    dir: tempfile::TempDir,
    disk: Disk,
    store_records: StoreRecords,
    qdrant: Qdrant,
}

impl Fixture {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let env: BTreeMap<String, String> = [
            (
                "ENTRYPOINT_STORE",
                format!("file://{}/store", dir.path().display()),
            ),
            ("ENTRYPOINT_QDRANT_BIN", "/nowhere/qdrant".to_owned()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .into();
        let config = Config::from_env(&env).unwrap();
        let disk = Disk::open(dir.path().join("disk")).unwrap();
        let store_records = store_records(&dir.path().join("store"), "us");
        let qdrant = Qdrant::new(&config, "127.0.0.1".parse().unwrap(), None).unwrap();
        Self {
            dir,
            disk,
            store_records,
            qdrant,
        }
    }

    async fn act(&mut self, action: Action) -> Result<(), ActError> {
        let seen = Observation {
            disk: self.disk.observe().unwrap(),
            store: self.store_records.observe(ReadScope::Full).await,
            dns: Dns::Resolved(BTreeSet::new()),
            probes: BTreeMap::new(),
            qdrant_process: QdrantProcess::Stopped,
            stopped_tasks: Default::default(),
            crash_loop_last_exit: None,
        };
        let mut runner = ActionRunner {
            disk: &self.disk,
            store_records: &mut self.store_records,
            qdrant: &mut self.qdrant,
            service: "vectors",
            stack: None,
        };
        runner.act(&action, &seen).await
    }

    fn label(&self) -> Option<DataLabel> {
        self.disk.observe().unwrap().label
    }

    fn other(&self) -> StoreRecords {
        store_records(&self.dir.path().join("store"), "other")
    }

    fn collection(&self) -> std::path::PathBuf {
        let path = self.dir.path().join("disk/collections/c");
        std::fs::create_dir_all(&path).unwrap();
        path
    }
}

fn store_records(dir: &Path, task: &str) -> StoreRecords {
    let store = DirectoryStore::open(dir).unwrap();
    let handle = StoreHandle::new(Arc::new(store), Duration::from_secs(10));
    StoreRecords::new(handle, task.into())
}

fn claim() -> Action {
    Action::ClaimBootstrap {
        number: 1,
        previous: None,
        mode: ClaimMode::Bootstrap,
    }
}

fn formed(number: u64, token: &str) -> ClusterIdentity {
    ClusterIdentity {
        format: FORMAT,
        service: "vectors".to_owned(),
        store_id: "s".into(),
        generation: GenerationId {
            number,
            claim_token: token.into(),
        },
        previous_generation: None,
        bootstrapper: PeerId(7),
        reached_initial_size: false,
        quorum_loss_survivors: Default::default(),
        outdated_survivors: Default::default(),
        has_unfinished_restore: false,
    }
}

fn claim_of(generation: &GenerationId) -> Claim {
    Claim {
        format: FORMAT,
        token: generation.claim_token.clone(),
        mode: ClaimMode::Bootstrap,
        task: "other".into(),
        claimant_peer_uri: "http://o:1".to_owned(),
        previous_generation: None,
        deployment_stack: None,
        survivors: BTreeMap::new(),
        unreachable_peers: BTreeSet::new(),
        outdated_survivors: Default::default(),
    }
}

#[tokio::test]
async fn a_claim_is_labelled_and_can_be_repeated() {
    let mut fixture = Fixture::new().await;
    fixture.act(claim()).await.unwrap();
    let label = fixture.label().unwrap();
    assert_eq!(
        (label.membership_stage, label.generation.number),
        (Stage::Founding, 1)
    );
    fixture.act(Action::RetryClaimWrite).await.unwrap();
    assert_eq!(fixture.label(), Some(label.clone()));
    let store = fixture.other().observe(ReadScope::Full).await;
    let store = store.known().unwrap();
    assert_eq!(store.identity.as_ref().unwrap().store_id, label.store_id);
    assert_eq!(
        store.open_claim().unwrap().1.claim.token,
        label.generation.claim_token
    );
}

#[tokio::test]
async fn a_restore_claim_keeps_its_mode_until_the_restore_has_finished() {
    let mut fixture = Fixture::new().await;
    let claim = Action::ClaimBootstrap {
        number: 1,
        previous: None,
        mode: ClaimMode::Restore,
    };
    fixture.act(claim).await.unwrap();
    let label = fixture.label().unwrap();
    assert!(label.has_unfinished_restore);
    let mode = |store: Observed<Store>| store.known().unwrap().generations[&1].claim.mode;
    assert_eq!(
        mode(fixture.other().observe(ReadScope::Full).await),
        ClaimMode::Restore
    );
    let formed = label
        .claimed_cluster_identity("vectors", PeerId(1))
        .unwrap();
    let member = DataLabel::for_generation(&formed, Stage::Member);
    fixture.disk.write_label(&member).unwrap();
    fixture.act(Action::ClearRestoreFlag).await.unwrap();
    let finished = DataLabel {
        has_unfinished_restore: false,
        ..member
    };
    assert_eq!(fixture.label(), Some(finished));

    let mut fixture = Fixture::new().await;
    fixture
        .act(Action::RecreateStoreRecords(formed))
        .await
        .unwrap();
    let store = fixture.other().observe(ReadScope::Full).await;
    assert!(
        store
            .known()
            .unwrap()
            .current_cluster_identity()
            .unwrap()
            .has_unfinished_restore
    );
    assert_eq!(mode(store), ClaimMode::Restore);
}

#[tokio::test]
async fn the_disk_is_freed_only_if_the_claim_was_lost() {
    let mut fixture = Fixture::new().await;
    let winner = GenerationId {
        number: 1,
        claim_token: "winner".into(),
    };
    fixture.other().claim(1, &claim_of(&winner)).await.unwrap();
    fixture.act(claim()).await.unwrap();
    let ours = fixture.label().unwrap().generation;
    let wrong = Action::DeleteLocalData(DiscardReason::ClaimAbandoned {
        generation: ours.clone(),
    });
    assert_matches!(
        fixture.act(wrong).await,
        Err(ActError::SafetyCheckFailed(_))
    );
    assert!(fixture.label().is_some());
    fixture
        .act(Action::DeleteLocalData(DiscardReason::LostClaimRace {
            generation: ours,
        }))
        .await
        .unwrap();
    assert_eq!(fixture.disk.observe().unwrap(), DiskView::EMPTY);
}

#[tokio::test]
async fn a_decision_based_on_a_stale_observation_is_refused() {
    let mut fixture = Fixture::new().await;
    fixture.act(claim()).await.unwrap();
    let ours = fixture.label().unwrap().generation;
    // The action assumes that the claim was abandoned, but the generation has in fact been formed.
    let formed = ClusterIdentity {
        generation: ours.clone(),
        ..formed(1, "")
    };
    fixture.store_records.record_formed(&formed).await.unwrap();
    let data = fixture.collection();
    for ground in [
        DiscardReason::ClaimAbandoned {
            generation: ours.clone(),
        },
        DiscardReason::LostClaimRace {
            generation: ours.clone(),
        },
        DiscardReason::NoCollections,
    ] {
        let refused = fixture.act(Action::DeleteLocalData(ground)).await;
        assert_matches!(refused, Err(ActError::SafetyCheckFailed(_)));
        assert!(data.is_dir() && fixture.label().is_some());
    }
}

#[tokio::test]
async fn data_is_quarantined_only_for_a_newer_generation_that_is_proven_now() {
    let mut fixture = Fixture::new().await;
    fixture
        .act(Action::RecordMembership(formed(1, "one")))
        .await
        .unwrap();
    let data = fixture.collection();
    let newer = GenerationId {
        number: 2,
        claim_token: "two".into(),
    };
    let action = || {
        Action::Quarantine(QuarantineReason::GenerationSuperseded {
            newer: newer.clone(),
        })
    };
    let refused = fixture.act(action()).await;
    assert_matches!(refused, Err(ActError::SafetyCheckFailed(_)));
    assert!(data.is_dir());
    let mut other = fixture.other();
    other.claim(2, &claim_of(&newer)).await.unwrap();
    other.record_formed(&formed(2, "two")).await.unwrap();
    fixture.act(action()).await.unwrap();
    let seen = fixture.disk.observe().unwrap();
    assert!(seen.has_quarantined_data && !seen.has_collections && seen.label.is_none());
    assert!(
        fixture
            .dir
            .path()
            .join("disk/.entrypoint/aside/000001-one/collections/c")
            .is_dir()
    );
}

#[tokio::test]
async fn lost_records_are_recreated_and_those_of_another_service_are_kept() {
    let mut fixture = Fixture::new().await;
    fixture
        .act(Action::RecreateStoreRecords(formed(3, "three")))
        .await
        .unwrap();
    let store = fixture.other().observe(ReadScope::Full).await;
    assert_eq!(
        store
            .known()
            .unwrap()
            .current_cluster_identity()
            .unwrap()
            .generation
            .number,
        3
    );
    let mut fixture = Fixture::new().await;
    fixture
        .other()
        .ensure_identity("others", None, "theirs".into())
        .await
        .unwrap();
    assert_matches!(
        fixture
            .act(Action::RecreateStoreRecords(formed(3, "three")))
            .await,
        Err(ActError::StoreOwnedByOtherCluster(_))
    );
    assert_matches!(
        fixture.act(claim()).await,
        Err(ActError::StoreOwnedByOtherCluster(_))
    );
    assert!(fixture.label().is_none());
    let store = fixture.other().observe(ReadScope::Full).await;
    let store = store.known().unwrap();
    assert!(store.generations.is_empty());
    let Some(StoreIdentity { service, .. }) = &store.identity else {
        panic!("no identity")
    };
    assert_eq!(service, "others");
}

#[tokio::test]
async fn an_abandoned_claim_cannot_be_formed() {
    let mut fixture = Fixture::new().await;
    fixture.act(claim()).await.unwrap();
    fixture.other().abandon_claim(1, "too slow").await.unwrap();
    // Forming the generation fails both because the claim is abandoned and because Qdrant is not running.
    assert!(fixture.act(Action::RecordGenerationFormed).await.is_err());
    let ours = fixture.label().unwrap().generation;
    let other = ClusterIdentity {
        generation: ours,
        ..formed(1, "")
    };
    assert_matches!(fixture.store_records.record_formed(&other).await.unwrap(),
        Some(ClaimOutcome::Abandoned { by, .. }) if by == TaskId::from("other"));
}

/// Returns a member of generation 1 with Raft state and a collection. Its generation is recorded in the store.
async fn survivor() -> Fixture {
    let mut fixture = Fixture::new().await;
    fixture
        .act(Action::RecreateStoreRecords(formed(1, "one")))
        .await
        .unwrap();
    fixture
        .act(Action::RecordMembership(formed(1, "one")))
        .await
        .unwrap();
    fixture.collection();
    let raft = r#"{"state":{"hard_state":{"term":4,"vote":7,"commit":9},"conf_state":{"voters":[7,8]}},"this_peer_id":7}"#;
    std::fs::write(fixture.dir.path().join("disk/raft_state.json"), raft).unwrap();
    fixture
}

fn claim_recovery() -> Action {
    Action::ClaimQuorumRecovery {
        number: 2,
        previous: formed(1, "one").generation,
        survivors: [(PeerId(7), "us".into())].into(),
        missing: [PeerId(8)].into(),
        behind: Default::default(),
        commit: 9,
    }
}

fn term(fixture: &Fixture) -> u64 {
    let bytes = std::fs::read(fixture.dir.path().join("disk/raft_state.json")).unwrap();
    let state: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
    state["state"]["hard_state"]["term"].as_u64().unwrap()
}

#[tokio::test]
async fn raft_is_reinitialized_only_for_an_own_open_claim_and_the_disk_is_marked_first() {
    let mut fixture = survivor().await;
    let refused = fixture.act(Action::ReinitAsSoleVoter).await;
    assert_matches!(refused, Err(ActError::SafetyCheckFailed(_)));
    fixture.act(claim_recovery()).await.unwrap();
    let label = fixture.label().unwrap();
    assert_eq!(
        (label.membership_stage, label.generation.number),
        (Stage::Member, 1)
    );
    let store = fixture.other().observe(ReadScope::Full).await;
    let claim = &store.known().unwrap().open_claim().unwrap().1.claim;
    assert_eq!(claim.mode, ClaimMode::QuorumRecovery);
    assert_eq!(claim.survivors, [(PeerId(7), TaskId::from("us"))].into());
    // Starting Qdrant fails in this test, but the disk is updated before that.
    let failed = fixture.act(Action::ReinitAsSoleVoter).await;
    assert_matches!(failed, Err(ActError::Qdrant(_)));
    assert!(
        fixture
            .label()
            .unwrap()
            .recovery_claim
            .unwrap()
            .raft_was_reset
    );
    assert_eq!(term(&fixture), 2 << 32);
    let refused = fixture.act(Action::ClearFailedRecoveryClaim).await;
    assert_matches!(refused, Err(ActError::SafetyCheckFailed(_)));
    fixture.other().abandon_claim(2, "too slow").await.unwrap();
    let refused = fixture.act(Action::ReinitAsSoleVoter).await;
    assert_matches!(refused, Err(ActError::SafetyCheckFailed(_)));
    let refused = fixture.act(Action::ClearFailedRecoveryClaim).await;
    assert_matches!(refused, Err(ActError::SafetyCheckFailed(_)));
}

#[tokio::test]
async fn a_member_resumes_after_its_recovery_claim_is_abandoned() {
    let mut fixture = survivor().await;
    let before = fixture.label();
    fixture.act(claim_recovery()).await.unwrap();
    let refused = fixture.act(Action::ClearFailedRecoveryClaim).await;
    assert_matches!(refused, Err(ActError::SafetyCheckFailed(_)));
    fixture.other().abandon_claim(2, "too slow").await.unwrap();
    fixture.act(Action::ClearFailedRecoveryClaim).await.unwrap();
    assert_eq!(fixture.label(), before);
    assert_eq!(term(&fixture), 4);
}

#[tokio::test]
async fn qdrant_stopped_for_a_claim_restarts_only_after_the_claim_is_abandoned() {
    let mut fixture = survivor().await;
    let claimed_generation = GenerationId {
        number: 2,
        claim_token: "two".into(),
    };
    let mut other = fixture.other();
    other
        .claim(2, &claim_of(&claimed_generation))
        .await
        .unwrap();
    let held = StoppedForRecoveryClaim {
        claimant: "other".into(),
        claimed_generation,
    };
    fixture
        .act(Action::StopForQuorumRecovery(held.clone()))
        .await
        .unwrap();
    assert_eq!(
        fixture.label().unwrap().stopped_for_recovery_claim,
        Some(held.clone())
    );
    let refused = fixture.act(Action::StartMember).await;
    assert_matches!(refused, Err(ActError::SafetyCheckFailed(_)));
    assert_eq!(
        fixture.label().unwrap().stopped_for_recovery_claim,
        Some(held)
    );
    other.abandon_claim(2, "too slow").await.unwrap();
    // Starting Qdrant fails in this test, but the on-disk marker that keeps it stopped is removed before that.
    let failed = fixture.act(Action::StartMember).await;
    assert_matches!(failed, Err(ActError::Qdrant(_)));
    assert_eq!(fixture.label().unwrap().stopped_for_recovery_claim, None);
}

#[tokio::test]
async fn data_is_not_quarantined_without_a_current_permission() {
    let mut fixture = survivor().await;
    let leader = "127.0.0.2".parse().unwrap();
    let ground = QuarantineReason::PermittedByController { leader };
    let refused = fixture.act(Action::Quarantine(ground)).await;
    assert_matches!(refused, Err(ActError::SafetyCheckFailed(_)));
    assert!(fixture.label().is_some() && fixture.collection().exists());
}

#[tokio::test]
async fn a_survivor_rejoins_only_a_generation_that_lists_it() {
    let mut fixture = survivor().await;
    let second = ClusterIdentity {
        previous_generation: Some(formed(1, "one").generation),
        bootstrapper: PeerId(9),
        quorum_loss_survivors: [PeerId(7), PeerId(9)].into(),
        ..formed(2, "two")
    };
    let go = |formed: &ClusterIdentity| Action::StartRejoin {
        formed: formed.clone(),
        via: "127.0.0.2".parse().unwrap(),
        uri: "http://127.0.0.2:6335".to_owned(),
    };
    let refused = fixture.act(go(&second)).await;
    assert!(
        matches!(refused, Err(ActError::SafetyCheckFailed(_))),
        "not formed: {refused:?}"
    );
    let mut other = fixture.other();
    other.claim(2, &claim_of(&second.generation)).await.unwrap();
    other.record_formed(&second).await.unwrap();
    let without_us = ClusterIdentity {
        quorum_loss_survivors: [PeerId(9)].into(),
        ..second.clone()
    };
    let refused = fixture.act(go(&without_us)).await;
    assert_matches!(refused, Err(ActError::SafetyCheckFailed(_)));
    let failed = fixture.act(go(&second)).await;
    assert_matches!(failed, Err(ActError::Qdrant(_)));
    let label = fixture.label().unwrap();
    assert_eq!(
        (label.membership_stage, label.generation.number),
        (Stage::Joining, 2)
    );
    let mark = label.pending_rejoin.unwrap();
    assert_eq!(
        (mark.departed_voters, mark.old_generation_commit_index),
        ([PeerId(8)].into(), Some(9))
    );
    assert_eq!(term(&fixture), 4);
}

#[tokio::test]
async fn a_missing_qdrant_binary_is_named_in_the_error() {
    let mut fixture = Fixture::new().await;
    let error = fixture.act(Action::StartMember).await.unwrap_err();
    let text = crate::log::error_chain(&error);
    assert!(text.contains("/nowhere/qdrant"), "{text}");
}
