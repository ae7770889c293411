//! Tests `StoreRecords` on a real directory store.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use super::*;
use crate::store::DirectoryStore;
use planner::ids::{PeerId, Token};
use planner::records::{ClaimMode, NodeState};

fn records(dir: &Path, task: &str) -> StoreRecords {
    let store = DirectoryStore::open(dir).unwrap();
    let handle = StoreHandle::new(Arc::new(store), Duration::from_secs(10));
    StoreRecords::new(handle, task.into())
}

fn generation(number: u64, token: &str) -> GenerationId {
    GenerationId {
        number,
        claim_token: Token::from(token),
    }
}

fn formed(number: u64, token: &str) -> ClusterIdentity {
    ClusterIdentity {
        format: FORMAT,
        service: "vectors".to_owned(),
        store_id: "s".into(),
        generation: generation(number, token),
        previous_generation: None,
        bootstrapper: PeerId(7),
        reached_initial_size: true,
        quorum_loss_survivors: Default::default(),
        outdated_survivors: Default::default(),
        has_unfinished_restore: false,
    }
}

/// A claim by `task` that uses the task's name as its token.
fn claim_of(task: &str) -> Claim {
    Claim {
        format: FORMAT,
        token: Token::from(task),
        mode: ClaimMode::Bootstrap,
        task: task.into(),
        claimant_peer_uri: format!("http://{task}:1/"),
        previous_generation: None,
        deployment_stack: None,
        survivors: Default::default(),
        unreachable_peers: Default::default(),
        outdated_survivors: Default::default(),
    }
}

fn member(state: NodeState) -> HeartbeatRecord {
    HeartbeatRecord {
        format: FORMAT,
        counter: 0,
        state,
        address: "127.0.0.1".parse().unwrap(),
        generation: None,
        has_quarantined_data: false,
        peer_id: None,
        voters: Default::default(),
        applied_index: None,
        zone: None,
        revision: None,
    }
}

async fn look(records: &mut StoreRecords) -> Store {
    match records.observe(ReadScope::Full).await {
        Observed::Known(store) => store,
        Observed::Unknown(why) => panic!("{why}"),
    }
}

#[tokio::test]
async fn an_unused_store_is_known_to_be_empty() {
    let dir = tempfile::tempdir().unwrap();
    // `Some(false)` means that the absence of backups was checked, not assumed.
    let empty = Store {
        has_backups: Some(false),
        clean_shutdown: None,
        ..Store::default()
    };
    assert_eq!(look(&mut records(dir.path(), "a")).await, empty);
}

#[tokio::test]
async fn a_restore_choice_ends_with_a_later_backup_or_generation() {
    let dir = tempfile::tempdir().unwrap();
    let mut a = records(dir.path(), "a");
    let back_up = |id: &str| {
        let folder = dir.path().join("sets").join(id);
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join("manifest.json"), "{}").unwrap();
    };
    let decision = serde_json::json!({"format": 1, "generation": generation(1, "a"), "by": "ann",
        "at": "2026-02-28T10:00:00Z", "what": {"use": "20260228T091500Z"}});
    let decision = || serde_json::from_value(decision.clone()).unwrap();
    back_up("20260228T091500Z");
    a.record_restore_choice(decision()).await.unwrap();
    assert!(look(&mut a).await.has_restore_choice);
    a.claim(1, &claim_of("a")).await.unwrap();
    a.record_formed(&formed(1, "a")).await.unwrap();
    assert!(!look(&mut a).await.has_restore_choice);
    a.record_restore_choice(decision()).await.unwrap();
    assert!(look(&mut a).await.has_restore_choice);
    back_up("20260228T093000Z");
    assert!(!look(&mut a).await.has_restore_choice);
}

#[tokio::test]
async fn one_claim_and_one_outcome_win() {
    let dir = tempfile::tempdir().unwrap();
    let (mut a, mut b) = (records(dir.path(), "a"), records(dir.path(), "b"));
    let one = generation(1, "a");
    assert!(a.claim(1, &claim_of("a")).await.unwrap().is_none());
    // A retry after a lost response also succeeds.
    assert!(a.claim(1, &claim_of("a")).await.unwrap().is_none());
    let other = b.claim(1, &claim_of("b")).await.unwrap();
    assert_eq!(other.unwrap().task, TaskId::from("a"));
    a.renew_claim_lease(&one, 5).await.unwrap();
    assert_eq!(
        look(&mut b).await.open_claim().unwrap().1.lease_heartbeat,
        Some(5)
    );
    assert!(b.abandon_claim(1, "too slow").await.unwrap().is_none());
    let existing = a.record_formed(&formed(1, "a")).await.unwrap().unwrap();
    assert_matches!(existing, ClaimOutcome::Abandoned { .. });
    let seen = look(&mut a).await;
    assert!(seen.current_cluster_identity().is_none() && seen.open_claim().is_none());
    assert_eq!(seen.next_generation_number(), 2);
}

#[tokio::test]
async fn the_lease_of_another_token_does_not_count() {
    let dir = tempfile::tempdir().unwrap();
    let (mut a, mut b) = (records(dir.path(), "a"), records(dir.path(), "b"));
    a.claim(1, &claim_of("a")).await.unwrap();
    b.renew_claim_lease(&generation(1, "b"), 9).await.unwrap();
    assert_eq!(
        look(&mut a).await.open_claim().unwrap().1.lease_heartbeat,
        None
    );
}

#[tokio::test]
async fn a_formed_record_is_stored_without_the_complete_flag() {
    let dir = tempfile::tempdir().unwrap();
    let mut a = records(dir.path(), "a");
    a.claim(1, &claim_of("a")).await.unwrap();
    assert!(a.record_formed(&formed(1, "a")).await.unwrap().is_none());
    assert_eq!(
        look(&mut a).await.current_cluster_identity(),
        Some(&ClusterIdentity {
            reached_initial_size: false,
            ..formed(1, "a")
        })
    );
}

#[tokio::test]
async fn a_heartbeat_is_written_when_it_changes_or_is_due() {
    let dir = tempfile::tempdir().unwrap();
    let (mut a, mut b) = (records(dir.path(), "a"), records(dir.path(), "b"));
    let long = Duration::from_secs(3600);
    assert!(!look(&mut a).await.own_heartbeat_seen);
    a.heartbeat(member(NodeState::Empty), long).await.unwrap();
    a.heartbeat(member(NodeState::Empty), long).await.unwrap();
    assert!(look(&mut a).await.own_heartbeat_seen);
    let heartbeat = |store: &Store| {
        store
            .heartbeat_records
            .get(&TaskId::from("a"))
            .map(|m| (m.counter, m.state))
    };
    assert_eq!(heartbeat(&look(&mut b).await), Some((1, NodeState::Empty)));
    a.heartbeat(member(NodeState::Member), long).await.unwrap();
    a.heartbeat(member(NodeState::Member), Duration::ZERO)
        .await
        .unwrap();
    assert_eq!(heartbeat(&look(&mut b).await), Some((3, NodeState::Member)));
    a.remove_own_record().await.unwrap();
    assert_eq!(heartbeat(&look(&mut b).await), None);
    assert!(!look(&mut a).await.own_heartbeat_seen);
}

#[tokio::test]
async fn an_emptied_store_is_detected_despite_cached_records() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("store");
    let mut a = records(&root, "a");
    a.claim(1, &claim_of("a")).await.unwrap();
    a.record_formed(&formed(1, "a")).await.unwrap();
    assert!(look(&mut a).await.current_cluster_identity().is_some());
    std::fs::remove_dir_all(root.join("generations")).unwrap();
    assert!(look(&mut a).await.current_cluster_identity().is_none());
}

#[tokio::test]
async fn corrupt_and_newer_records_make_the_store_unknown_and_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let mut a = records(dir.path(), "a");
    a.claim(1, &claim_of("a")).await.unwrap();
    let claim = dir.path().join("generations/000001/claim.json");
    let whole = std::fs::read_to_string(&claim).unwrap();
    for (text, word) in [
        (whole[..whole.len() / 2].to_owned(), "truncated"),
        (
            whole.replace("\"format\": 1", "\"format\": 2"),
            "newer version",
        ),
        ("{}".to_owned(), "no format"),
        (
            r#"{"format":1}"#.to_owned(),
            "does not match the expected schema",
        ),
    ] {
        std::fs::write(&claim, text).unwrap();
        match records(dir.path(), "b").observe(ReadScope::Full).await {
            Observed::Unknown(why) => {
                assert!(why.contains("generations/000001/claim.json"), "{why}");
                assert!(
                    why.contains(word) && why.contains("repair or remove"),
                    "{why}"
                );
            }
            known => panic!("{known:?}"),
        }
        assert!(claim.exists());
    }
}

#[tokio::test]
async fn a_manifest_is_a_backup_and_a_plan_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let mut a = records(dir.path(), "a");
    let backup = dir.path().join("sets/20260101T000000Z");
    std::fs::create_dir_all(&backup).unwrap();
    std::fs::write(backup.join("plan.json"), "{}").unwrap();
    assert_eq!(look(&mut a).await.has_backups, Some(false));
    std::fs::write(backup.join("manifest.json"), "{}").unwrap();
    assert_eq!(look(&mut a).await.has_backups, Some(true));
    // A shallow read does not check for backups and reports `None`.
    let shallow = a.observe(ReadScope::IdentityAndGenerations).await;
    assert_eq!(shallow.known().unwrap().has_backups, None);
    // An unreadable manifest makes the store's state unknown, instead of counting as a missing backup.
    std::fs::remove_file(backup.join("manifest.json")).unwrap();
    std::fs::create_dir(backup.join("manifest.json")).unwrap();
    assert!(a.observe(ReadScope::Full).await.known().is_none());
}

#[tokio::test]
async fn a_census_returns_our_heartbeat_and_omits_removed_members() {
    let dir = tempfile::tempdir().unwrap();
    let (mut us, mut other) = (records(dir.path(), "us"), records(dir.path(), "other"));
    let mut beside = us.handle_for_other_loop();
    assert_eq!(beside.read_all().await.1, None, "nothing was written yet");
    for heartbeat in 1..=2 {
        us.heartbeat(member(NodeState::Member), Duration::ZERO)
            .await
            .unwrap();
        assert_eq!(beside.read_all().await.1, Some(heartbeat));
    }
    other
        .heartbeat(member(NodeState::Member), Duration::ZERO)
        .await
        .unwrap();
    let task = TaskId::from("other");
    assert!(
        look(&mut beside)
            .await
            .heartbeat_records
            .contains_key(&task)
    );
    beside.remove_member_record(&task).await.unwrap();
    assert!(
        !look(&mut beside)
            .await
            .heartbeat_records
            .contains_key(&task)
    );
    // A removed task that is still alive reappears with its next heartbeat.
    other
        .heartbeat(member(NodeState::Member), Duration::ZERO)
        .await
        .unwrap();
    assert!(
        look(&mut beside)
            .await
            .heartbeat_records
            .contains_key(&task)
    );
}

#[tokio::test]
async fn a_clean_shutdown_counts_while_its_backup_is_the_newest_complete_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut a = records(dir.path(), "a");
    a.claim(1, &claim_of("a")).await.unwrap();
    a.record_formed(&formed(1, "a")).await.unwrap();
    let end = CleanShutdown {
        format: FORMAT,
        generation: generation(1, "a"),
        final_backup: "20260228T190001Z".parse().unwrap(),
        sole_peer: PeerId(7),
        task: "a".into(),
    };
    assert_eq!(look(&mut a).await.clean_shutdown, None);
    assert_eq!(a.record_clean_shutdown(&end).await.unwrap(), None);
    // A retry after a lost response succeeds, but a different record is rejected.
    assert_eq!(a.record_clean_shutdown(&end).await.unwrap(), None);
    let other = CleanShutdown {
        sole_peer: PeerId(8),
        ..end.clone()
    };
    assert_eq!(
        a.record_clean_shutdown(&other).await.unwrap().as_ref(),
        Some(&end)
    );
    let is_newest = async |records: &mut StoreRecords| {
        let ended = look(records).await.clean_shutdown.unwrap();
        assert_eq!(ended.record, end);
        ended.is_final_backup_newest
    };
    assert!(!is_newest(&mut a).await, "its backup does not exist");
    let file = |backup: &str, name: &str| {
        let folder = dir.path().join("sets").join(backup);
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join(name), "{}").unwrap();
        folder
    };
    file("20260227T190001Z", "manifest.json");
    assert!(!is_newest(&mut a).await, "its backup does not exist");
    file("20260228T190001Z", "manifest.json");
    assert!(is_newest(&mut a).await);
    // An unfinished backup does not count.
    let later = file("20260228T191500Z", "plan.json");
    assert!(is_newest(&mut a).await);
    file("20260228T191500Z", "manifest.json");
    assert!(!is_newest(&mut a).await, "a later one is finished");
    std::fs::remove_dir_all(later).unwrap();
    file("20260228T190001Z", "tombstone.json");
    assert!(!is_newest(&mut a).await, "its backup is being deleted");
    // A clean-shutdown record no longer counts once a later generation has formed a cluster.
    a.claim(2, &claim_of("a")).await.unwrap();
    a.record_formed(&formed(2, "a")).await.unwrap();
    assert_eq!(look(&mut a).await.clean_shutdown, None);
}

/// Simulates a bucket just after versioning is enabled, where new objects are listed but briefly unreadable.
#[tokio::test]
async fn a_listed_but_unreadable_record_is_unknown_not_missing() {
    let dir = tempfile::tempdir().unwrap();
    let mut writes = records(dir.path(), "a");
    writes.claim(1, &claim_of("a")).await.unwrap();
    writes.record_formed(&formed(1, "a")).await.unwrap();
    writes
        .heartbeat(member(NodeState::Member), Duration::ZERO)
        .await
        .unwrap();
    let backup = dir.path().join("sets/20260228T091500Z");
    std::fs::create_dir_all(&backup).unwrap();
    std::fs::write(backup.join("manifest.json"), "{}").unwrap();
    // Add more files than one listing may return.
    std::fs::create_dir(backup.join("parts")).unwrap();
    for part in 0..=crate::store::MAX_LISTED_KEYS {
        std::fs::write(backup.join(format!("parts/{part}.json")), "").unwrap();
    }
    for late in [
        "claim.json",
        "outcome.json",
        "members/a.json",
        "manifest.json",
    ] {
        let store =
            crate::store::testing::FaultyStore::new(Arc::new(DirectoryStore::new(dir.path())));
        store.hide(late);
        let handle = StoreHandle::new(store, Duration::from_secs(10));
        match StoreRecords::new(handle, "b".into())
            .observe(ReadScope::Full)
            .await
        {
            Observed::Unknown(why) => {
                assert!(why.contains(late) && why.contains("listed"), "{why}")
            }
            Observed::Known(store) => panic!("{late}: {store:?}"),
        }
    }
    assert!(look(&mut writes).await.current_cluster_identity().is_some());
}

#[tokio::test]
async fn a_first_backup_that_ends_during_a_scan_is_found() {
    use crate::store::Op;
    use crate::store::testing::{Fault, FaultyStore, Gate};

    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("sets/20260228T091500Z");
    std::fs::create_dir_all(&backup).unwrap();
    let store = FaultyStore::new(Arc::new(DirectoryStore::new(dir.path())));
    // The second listing follows the read that found no manifest.
    let gate = Gate::default();
    store.inject(Op::List, Fault::Pass);
    store.inject(Op::List, Fault::Hang(gate.clone()));
    let ending = std::thread::spawn(move || {
        gate.wait_for_arrival();
        std::fs::write(backup.join("manifest.json"), "{}").unwrap();
        gate.open();
    });
    let records = StoreRecords::new(StoreHandle::new(store, Duration::from_secs(10)), "a".into());
    let newest = records.newest_backup().await.unwrap();
    assert!(matches!(newest, Some(Newest::Backup(name)) if name == "20260228T091500Z"));
    ending.join().unwrap();
}

#[tokio::test]
async fn a_repository_without_records_is_not_an_unused_store() {
    for folder in ["restic/snapshots", "snapshots"] {
        let dir = tempfile::tempdir().unwrap();
        let (mut a, snapshots) = (records(dir.path(), "a"), dir.path().join(folder));
        std::fs::create_dir_all(&snapshots).unwrap();
        std::fs::write(snapshots.join("notes.snapshot"), "").unwrap();
        assert!(!look(&mut a).await.has_bare_repository);
        std::fs::write(snapshots.join("ab".repeat(32)), "").unwrap();
        assert!(look(&mut a).await.has_bare_repository);
    }
}

#[tokio::test]
async fn the_write_log_counts_while_there_is_no_backup() {
    let dir = tempfile::tempdir().unwrap();
    let mut a = records(dir.path(), "a");
    assert!(!look(&mut a).await.has_only_write_log);
    for (folder, file, is_alone) in [("log", "0-0", true), ("sets", "manifest.json", false)] {
        let folder = dir.path().join(folder).join("20260228T091500Z");
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join(file), "{}").unwrap();
        assert_eq!(look(&mut a).await.has_only_write_log, is_alone);
    }
}
