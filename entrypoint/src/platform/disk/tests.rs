//! Tests reading, labeling and clearing the task's disk, including the cases where clearing is refused.

use std::assert_matches;

use super::*;
use planner::ids::{GenerationId, PeerId, StoreId};
use planner::records::Stage;

fn label() -> DataLabel {
    let generation = GenerationId {
        number: 3,
        claim_token: "t".into(),
    };
    DataLabel {
        bootstrapper: Some(PeerId(7)),
        membership_stage: Stage::Member,
        ..DataLabel::bootstrapping(StoreId::from("s"), generation, None, false)
    }
}

fn with_data() -> (tempfile::TempDir, Disk) {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::open(dir.path().join("storage")).unwrap();
    disk.write_label(&label()).unwrap();
    let storage = dir.path().join("storage");
    fs::create_dir_all(storage.join("collections/c/0")).unwrap();
    fs::write(
        storage.join("raft_state.json"),
        r#"{"state":{"hard_state":{"term":4,"vote":1,"commit":9},"conf_state":{"voters":[11,12],"learners":[]}},"this_peer_id":11}"#,
    )
    .unwrap();
    (dir, disk)
}

#[test]
fn a_new_disk_is_empty() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::open(dir.path().join("a/b")).unwrap();
    assert_eq!(disk.observe().unwrap(), View::EMPTY);
}

#[test]
fn written_state_is_observed() {
    let (_dir, disk) = with_data();
    let seen = disk.observe().unwrap();
    assert_eq!(seen.label, Some(label()));
    assert!(seen.has_joined_raft && seen.has_collections && !seen.has_quarantined_data);
    assert_eq!(seen.peer_id, Some(PeerId(11)));
    assert_eq!(seen.voters, [PeerId(11), PeerId(12)].into());
    assert_eq!(seen.commit_index, Some(9));
}

#[test]
fn a_members_damaged_raft_state_is_observed_with_its_peer_even_by_a_new_process() {
    let (_dir, disk) = with_data();
    assert_eq!(disk.observe().unwrap().raft_damage, None);
    let file = disk.storage.join("raft_state.json");
    fs::write(&file, "").unwrap();
    let restarted = Disk::open(disk.storage.clone()).unwrap();
    for seen in [disk.observe().unwrap(), restarted.observe().unwrap()] {
        assert!(seen.raft_damage.unwrap().contains("is corrupt"));
        assert_eq!(seen.peer_id, Some(PeerId(11)));
    }
    fs::remove_file(&file).unwrap();
    assert!(
        disk.observe()
            .unwrap()
            .raft_damage
            .unwrap()
            .contains("is missing")
    );
}

#[test]
fn a_label_of_an_earlier_version_is_read() {
    let (_dir, disk) = with_data();
    let old = r#"{"format":1,"store_id":"s","generation":{"number":3,"token":"t"},"previous":null,"founder":7,"stage":"member"}"#;
    fs::write(disk.state_dir().join(LABEL), old).unwrap();
    assert_eq!(disk.observe().unwrap().label, Some(label()));
}

#[test]
fn a_discard_keeps_only_previously_quarantined_data() {
    let (_dir, disk) = with_data();
    disk.quarantine("000003-t").unwrap();
    assert!(disk.observe().unwrap().has_quarantined_data);
    fs::write(
        disk.storage.join("raft_state.json"),
        r#"{"state":{"hard_state":{"term":0}},"this_peer_id":1}"#,
    )
    .unwrap();
    disk.discard_qdrant_data().unwrap();
    let seen = disk.observe().unwrap();
    assert_eq!(
        (seen.label, seen.has_joined_raft, seen.has_quarantined_data),
        (None, false, true)
    );
    assert!(
        disk.state_dir()
            .join("aside/000003-t/collections/c/0")
            .is_dir()
    );
}

#[test]
fn quarantine_twice_keeps_both() {
    let (_dir, disk) = with_data();
    disk.quarantine("x").unwrap();
    fs::create_dir_all(disk.storage.join("collections/d")).unwrap();
    disk.quarantine("x").unwrap();
    assert!(disk.state_dir().join("aside/x/collections/c").is_dir());
    assert!(disk.state_dir().join("aside/x.2/collections/d").is_dir());
}

/// Simulates a power loss after each step of a quarantine.
#[test]
fn an_interrupted_quarantine_is_finished() {
    for steps in 0..=5 {
        let (_dir, disk) = with_data();
        let quarantined = disk.state_dir().join("aside/y");
        let label = disk.state_dir().join(LABEL);
        let copy = quarantined.join(LABEL);
        let mut todo: Vec<Box<dyn Fn()>> = Vec::new();
        todo.push(Box::new(|| fs::create_dir_all(&quarantined).unwrap()));
        for name in ["collections", "raft_state.json"] {
            let (from, to) = (disk.storage.join(name), quarantined.join(name));
            todo.push(Box::new(move || fs::rename(&from, &to).unwrap()));
        }
        todo.push(Box::new(|| assert!(fs::copy(&label, &copy).is_ok())));
        todo.push(Box::new(|| fs::remove_file(&label).unwrap()));
        disk.write(FREEING, b"y").unwrap();
        todo.iter().take(steps).for_each(|step| step());
        assert!(
            disk.finish_interrupted_cleanup().unwrap(),
            "after {steps} steps"
        );
        let seen = disk.observe().unwrap();
        assert_eq!(
            (
                seen.label,
                seen.has_collections,
                seen.has_joined_raft,
                seen.has_quarantined_data
            ),
            (None, false, false, true),
            "after {steps} steps"
        );
        for kept in ["collections/c/0", "raft_state.json", LABEL] {
            assert!(
                quarantined.join(kept).exists(),
                "{kept} after {steps} steps"
            );
        }
        assert!(
            !disk.finish_interrupted_cleanup().unwrap(),
            "after {steps} steps"
        );
    }
}

/// Simulates a power loss after each step of discarding a disk without collections.
#[test]
fn an_interrupted_discard_is_finished() {
    for steps in 0..=2 {
        let (_dir, disk) = with_data();
        fs::remove_dir_all(disk.storage.join("collections")).unwrap();
        disk.write(FREEING, b"").unwrap();
        if steps > 0 {
            fs::remove_file(disk.storage.join("raft_state.json")).unwrap();
        }
        if steps > 1 {
            fs::remove_file(disk.state_dir().join(LABEL)).unwrap();
        }
        assert!(disk.finish_interrupted_cleanup().unwrap());
        assert_eq!(disk.observe().unwrap(), View::EMPTY, "after {steps} steps");
    }
}

#[test]
fn a_stale_marker_never_removes_collections() {
    let (_dir, disk) = with_data();
    disk.write(FREEING, b"").unwrap();
    for error in [
        disk.finish_interrupted_cleanup().map(drop),
        disk.discard_qdrant_data(),
    ] {
        let error = error.unwrap_err().to_string();
        assert!(error.contains("never removed"), "{error}");
    }
    assert!(disk.storage.join("collections/c/0").is_dir());
    assert_eq!(disk.observe().unwrap().label, Some(label()));
}

#[test]
fn a_failed_quarantine_is_not_turned_into_a_discard() {
    let (_dir, disk) = with_data();
    disk.write(FREEING, b"z").unwrap();
    let quarantined = disk.state_dir().join("aside/z");
    fs::create_dir_all(&quarantined).unwrap();
    fs::rename(
        disk.storage.join("collections"),
        quarantined.join("collections"),
    )
    .unwrap();
    disk.discard_qdrant_data().unwrap();
    assert!(quarantined.join("collections/c/0").is_dir());
    assert!(quarantined.join("raft_state.json").is_file());
}

#[test]
fn a_mount_among_qdrants_files_is_not_touched() {
    let (_dir, disk) = with_data();
    // Use `/` as the storage directory: it already contains another file system (/proc), so the test need not mount
    // one.
    let other = Disk {
        storage: PathBuf::from("/"),
        last_raft: Default::default(),
    };
    let error = other.check_safe_to_free("x").unwrap_err().to_string();
    assert!(error.contains("another file system"), "{error}");
    disk.check_safe_to_free("x").unwrap();
}

#[test]
fn an_oversized_label_is_reported() {
    let (_dir, disk) = with_data();
    let path = disk.state_dir().join(LABEL);
    fs::write(&path, vec![b' '; 65 << 10]).unwrap();
    let error = disk.observe().unwrap_err().to_string();
    assert!(error.contains("larger than 65536 bytes"), "{error}");
}

#[test]
fn a_corrupt_label_is_reported_and_nothing_is_touched() {
    let (_dir, disk) = with_data();
    fs::write(disk.state_dir().join(LABEL), "{\"format\":1").unwrap();
    let error = disk.observe().unwrap_err().to_string();
    assert!(
        error.contains("stamp.json") && error.contains("repaired"),
        "{error}"
    );
    fs::write(
        disk.state_dir().join(LABEL),
        serde_json::to_vec(&DataLabel {
            format: 99,
            ..label()
        })
        .unwrap(),
    )
    .unwrap();
    let error = disk.observe().unwrap_err().to_string();
    assert!(error.contains("newer"), "{error}");
    assert!(disk.storage.join("collections/c/0").is_dir());
}

#[tokio::test]
async fn two_tasks_never_run_on_one_disk() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::open(dir.path().to_owned()).unwrap();
    let first = disk.lock("one", Duration::ZERO).await.unwrap();
    let why = disk.lock("two", Duration::ZERO).await.unwrap_err();
    assert_matches!(&why, DiskError::LockedByOtherTask { by, .. } if by == "one");
    drop(first);
    // Use a long timeout: a child process that another test has just forked shares the lock until it calls exec.
    disk.lock("two", Duration::from_secs(30)).await.unwrap();
    assert_eq!(disk.observe().unwrap(), View::EMPTY);
}

#[test]
fn a_directory_of_another_user_suggests_chown() {
    let denied = io::Error::from(io::ErrorKind::PermissionDenied);
    let why = open_error(Path::new("/qdrant/storage"), Path::new("/x"), denied).to_string();
    assert!(
        why.starts_with("/qdrant/storage belongs to another user"),
        "{why}"
    );
    assert!(
        why.contains("chown -R ") && why.lines().count() == 1,
        "{why}"
    );
}
