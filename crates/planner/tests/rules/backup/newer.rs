//! Tests that a backup from a newer Qdrant version is restored only after a successful test restore with the running
//! version, or on an operator's request.

use std::collections::{BTreeMap, BTreeSet};

use planner::backup::catalog::{BackupContents, CatalogedBackup};
use planner::cluster::view::ClusterView;
use planner::ids::{PeerId, TaskId};
use planner::names::ShardId;
use planner::records::backup::ids::CollectionDirectoryIndex;
use planner::records::backup::{FileVerificationResult, VerificationLevel, VerificationRecord};
use planner::records::verification::Verification;
use planner::release::{UNKNOWN_VERSION, is_older_version, oldest_qdrant_version};
use planner::restore::choose::{
    ChosenBackup, DesiredCollections, SkipReason, check_qdrant_can_restore,
    choose_backup_to_restore,
};
use planner::verify::before_restore::next_required_test_restore;
use planner::verify::plan::{VerifiableBackup, choose_verifier};

use crate::backup::sample::{
    SLOT, at, backup_id, cluster, contents, manifest, names, seen, standing, task,
};

/// A version older than Qdrant 1.19.0, which created the sample manifest.
const OLDER: &str = "1.18.3";
const BEFORE: &str = "20260228T090000Z";

fn test(running: &str, index: u32, shard: u32, wrong: Option<&str>) -> VerificationRecord {
    VerificationRecord {
        format: 1,
        backup: backup_id(SLOT),
        level: VerificationLevel::L2,
        finished_at: at("2026-03-01T00:00:00Z"),
        task: "task-1".into(),
        qdrant_version: running.to_owned(),
        checked_files: vec![FileVerificationResult {
            collection_index: CollectionDirectoryIndex(index),
            shard: ShardId(shard),
            corruption: wrong.map(str::to_owned),
        }],
    }
}

/// Successful test restores of both shards of `articles` and the single shard of `notes`.
fn all_tests(running: &str) -> Vec<VerificationRecord> {
    let files = [(0, 0), (0, 1), (1, 0)].into_iter();
    files
        .map(|(index, shard)| test(running, index, shard, None))
        .collect()
}

fn of(verifications: &[VerificationRecord], running: &str) -> BackupContents {
    BackupContents::from_manifest(&manifest(), verifications, running)
}

fn opens(contents: &BackupContents) -> Result<(), SkipReason> {
    check_qdrant_can_restore(contents, &names(&["articles", "notes"]))
}

#[test]
fn backup_of_a_newer_qdrant_is_usable_once_every_file_passed_a_test_restore() {
    for running in ["1.19.0", "1.19.1", "1.20.0"] {
        assert_eq!(opens(&of(&[], running)), Ok(()), "{running}");
    }
    let untested = |names| Err(SkipReason::NewerQdrant("1.19.0".to_owned(), names));
    let both = || names(&["articles", "notes"]);
    assert_eq!(opens(&of(&[], OLDER)), untested(both()));
    assert_eq!(opens(&of(&all_tests(OLDER), OLDER)), Ok(()));
    // The backup still counts as untested if one file was skipped, another Qdrant version ran the test restores, or
    // only the files' structure was checked.
    let tests = all_tests(OLDER);
    assert_eq!(
        opens(&of(&tests[1..], OLDER)),
        untested(names(&["articles"]))
    );
    assert_eq!(opens(&of(&all_tests("1.18.2"), OLDER)), untested(both()));
    let mut read = all_tests(OLDER);
    read.iter_mut()
        .for_each(|verification| verification.level = VerificationLevel::L1);
    assert_eq!(opens(&of(&read, OLDER)), untested(both()));
}

#[test]
fn unknown_version_makes_no_backup_usable() {
    assert!(opens(&of(&[], UNKNOWN_VERSION)).is_err());
    assert!(opens(&of(&all_tests(OLDER), UNKNOWN_VERSION)).is_err());
    assert_eq!(is_older_version(Some(OLDER), Some("1.19.0")), Some(true));
    assert_eq!(
        is_older_version(Some("1.19.0"), Some("1.19.0")),
        Some(false)
    );
    for unknown in [None, Some(UNKNOWN_VERSION), Some(""), Some("1.19")] {
        assert_eq!(is_older_version(Some("1.19.0"), unknown), None);
        assert_eq!(is_older_version(unknown, Some("1.19.0")), None);
    }
}

#[test]
fn oldest_version_is_known_only_if_every_task_reports_its_own() {
    let tasks: Vec<TaskId> = (1..=3).map(task).collect();
    let of = |runs: [Option<&'static str>; 3]| oldest_qdrant_version(tasks.iter().zip(runs));
    assert_eq!(
        of([Some("1.19.0"), Some("1.9.3"), Some("1.10.0")]),
        Ok("1.9.3".to_owned())
    );
    for unknown in [None, Some("mine")] {
        for at in 0..3 {
            let mut runs = [Some("1.19.0"); 3];
            runs[at] = unknown;
            let why = of(runs).unwrap_err();
            assert!(why.to_string().contains(&tasks[at].0), "{why}");
        }
    }
    assert!(oldest_qdrant_version([]).is_err());
}

fn chosen(backups: &[CatalogedBackup]) -> ChosenBackup {
    choose_backup_to_restore(backups, &DesiredCollections::All, &BTreeSet::new())
}

/// An older backup from the running Qdrant version, and a later one from a newer version.
fn two() -> [CatalogedBackup; 2] {
    let mut newer = seen(SLOT, &["a"]);
    contents(&mut newer).newer_qdrant_version = Some("1.19.0".to_owned());
    [seen(BEFORE, &["a"]), newer]
}

#[test]
fn untested_newer_backup_is_skipped_but_not_ruled_out() {
    let backups = two();
    let choice = chosen(&backups);
    assert_eq!(choice.backup, Some(backup_id(BEFORE)));
    let [(skipped, why)] = &choice.skipped_newer_backups[..] else {
        panic!("{choice:?}");
    };
    assert_eq!(*skipped, backup_id(SLOT));
    // Disaster recovery waits, because restoring the older backup would lose recent writes.
    assert!(!why.allows_automatic_fallback());
    let message = why.to_string();
    assert!(
        message.contains("1.19.0") && message.contains("--newer-qdrant"),
        "{message}"
    );
}

#[test]
fn test_restore_result_decides_which_backup_is_used() {
    let mut backups = two();
    standing(&mut backups[1], "a").passed_test_restore = true;
    assert_eq!(chosen(&backups).backup, Some(backup_id(SLOT)));
    let mut backups = two();
    standing(&mut backups[1], "a").failed_verification = true;
    let choice = chosen(&backups);
    assert_eq!(choice.backup, Some(backup_id(BEFORE)));
    assert!(
        choice
            .skipped_newer_backups
            .iter()
            .all(|(_, why)| why.allows_automatic_fallback())
    );
}

fn due(
    verifications: Vec<VerificationRecord>,
    room: u64,
    tried: &[Verification],
) -> Option<(u32, u32)> {
    let backups = [VerifiableBackup::from_manifest(&manifest(), verifications)];
    let tried = tried.iter().cloned().collect();
    match next_required_test_restore(&backups, backup_id(SLOT), OLDER, room, &tried)? {
        Verification::TestRestore { index, shard, .. } => Some((index.0, shard.0)),
        Verification::ReadAllFiles { .. } => panic!("nothing has to be read"),
    }
}

#[test]
fn every_file_is_tested_once() {
    let all = all_tests(OLDER);
    assert_eq!(due(Vec::new(), u64::MAX, &[]), Some((0, 0)));
    assert_eq!(
        due(all_tests("1.19.0"), u64::MAX, &[]),
        Some((0, 0)),
        "by another Qdrant"
    );
    assert_eq!(due(all[..1].to_vec(), u64::MAX, &[]), Some((0, 1)));
    assert_eq!(due(all.clone(), u64::MAX, &[]), None);
    // A shard whose test restore failed is not tested again.
    let failed = test(OLDER, 0, 0, Some("unknown segment"));
    assert_eq!(due(vec![failed], u64::MAX, &[]), Some((0, 1)));
    assert_eq!(due(Vec::new(), 999, &[]), None, "it fits nowhere");
    let first = Verification::TestRestore {
        backup: backup_id(SLOT),
        index: CollectionDirectoryIndex(0),
        shard: ShardId(0),
    };
    assert_eq!(due(Vec::new(), u64::MAX, &[first]), Some((0, 1)));
}

#[test]
fn test_restore_is_assigned_to_a_task_with_the_required_version() {
    let with = |two: Option<&str>, three: Option<&str>| -> ClusterView {
        let mut view = cluster();
        for (peer, runs) in [(2, two), (3, three)] {
            let details = &mut view.peers.get_mut(&PeerId(peer)).unwrap().details;
            details.qdrant_version = runs.map(str::to_owned);
            details.verification.max_test_restore_bytes = u64::MAX;
        }
        view
    };
    let chosen = |view| choose_verifier(&view, Some(1000), OLDER, &BTreeMap::new(), None);
    assert_eq!(chosen(with(Some("1.19.0"), Some(OLDER))), Ok(PeerId(3)));
    assert_eq!(chosen(with(None, Some(OLDER))), Ok(PeerId(2)));
    assert!(chosen(with(Some("1.19.0"), Some("1.19.0"))).is_err());
}
