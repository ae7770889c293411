//! Tests which verification is due, which task runs it, and when none can.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use planner::cluster::liveness::Liveness;
use planner::cluster::view::{ClusterView, ReplicaState, Transfer};
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::observed::Observed;
use planner::records::backup::ids::{BackupId, CollectionDirectoryIndex};
use planner::records::backup::{FileVerificationResult, VerificationLevel, VerificationRecord};
use planner::records::verification::{
    AssignmentProgress, Verification, VerificationAssignment, VerificationProgress,
};
use planner::records::{DrainOrder, DrainReason};
use planner::time::Utc;
use planner::verify::capacity::{
    largest_restorable_file, test_restore_disk_limit, test_restore_part_bytes,
};
use planner::verify::plan::{
    ReadFailures, VerifiableBackup, VerifiableFile, VerificationIntervals, choose_verifier,
    due_verification, last_run_per_task, verification_ages,
};
use planner::verify::suspects::SuspectBackups;
use planner::verify::test_restores::TestRestoreHistory;
use proptest::prelude::*;

use crate::backup::sample::{at, backup_id, cluster, collection, name, task};

const RUNNING: &str = "1.19.0";
const NOW: &str = "2026-02-28T12:00:00Z";

fn pace() -> VerificationIntervals {
    VerificationIntervals::from_pause(Duration::from_secs(60))
}

fn file(shard: u32) -> VerifiableFile {
    VerifiableFile {
        collection_index: CollectionDirectoryIndex(0),
        collection_name: name("articles"),
        shard: ShardId(shard),
        bytes: 1000,
    }
}

/// A backup of two shards.
fn of(id: &str) -> VerifiableBackup {
    VerifiableBackup {
        backup: backup_id(id),
        is_in_restic_repository: false,
        files: vec![file(0), file(1)],
        verifications: Vec::new(),
    }
}

fn verification(level: VerificationLevel, time: &str, found: &[(u32, bool)]) -> VerificationRecord {
    let checked = found.iter().map(|(shard, good)| FileVerificationResult {
        collection_index: CollectionDirectoryIndex(0),
        shard: ShardId(*shard),
        corruption: (!good).then(|| "bad".to_owned()),
    });
    VerificationRecord {
        format: 1,
        backup: backup_id("20260228T091500Z"),
        level,
        finished_at: at(time),
        task: task(2),
        qdrant_version: RUNNING.to_owned(),
        checked_files: checked.collect(),
    }
}

fn read(backup: &mut VerifiableBackup, time: &str) {
    backup.verifications.push(verification(
        VerificationLevel::L1,
        time,
        &[(0, true), (1, true)],
    ));
}

fn next(backups: &[VerifiableBackup]) -> Option<Verification> {
    due_verification(
        &pace(),
        backups,
        &BTreeSet::new(),
        RUNNING,
        at(NOW),
        u64::MAX,
        &BTreeSet::new(),
    )
}

fn reading(id: &str) -> Option<Verification> {
    Some(Verification::ReadAllFiles {
        backup: backup_id(id),
    })
}

fn restoring(id: &str, shard: u32) -> Option<Verification> {
    Some(Verification::TestRestore {
        backup: backup_id(id),
        index: CollectionDirectoryIndex(0),
        shard: ShardId(shard),
    })
}

const OLD: &str = "20260228T091500Z";
const NEW: &str = "20260228T093000Z";

#[test]
fn unread_backups_are_read_newest_first_before_test_restores() {
    let (mut old, mut new) = (of(OLD), of(NEW));
    assert_eq!(next(&[]), None);
    assert_eq!(next(&[old.clone(), new.clone()]), reading(NEW));
    read(&mut new, "2026-02-28T09:31:00Z");
    assert_eq!(next(&[old.clone(), new.clone()]), reading(OLD));
    read(&mut old, "2026-02-28T09:31:30Z");
    assert_eq!(next(&[old.clone(), new.clone()]), restoring(NEW, 0));
    new.verifications.push(verification(
        VerificationLevel::L2,
        "2026-02-28T09:32:00Z",
        &[(0, true)],
    ));
    assert_eq!(next(&[old.clone(), new.clone()]), restoring(NEW, 1));
    new.verifications.push(verification(
        VerificationLevel::L2,
        "2026-02-28T09:33:00Z",
        &[(1, true)],
    ));
    assert_eq!(next(&[old, new]), None);
}

#[test]
fn with_a_write_log_the_backup_before_the_newest_is_restored_unless_a_file_has_failed() {
    let pace = VerificationIntervals {
        tests_write_log: true,
        ..pace()
    };
    let next = |backups: &[VerifiableBackup]| {
        let (none, untried) = (&BTreeSet::new(), &BTreeSet::new());
        due_verification(&pace, backups, none, RUNNING, at(NOW), u64::MAX, untried)
    };
    let (mut old, mut new) = (of(OLD), of(NEW));
    read(&mut old, "2026-02-28T09:16:00Z");
    read(&mut new, "2026-02-28T09:31:00Z");
    assert_eq!(next(&[new.clone()]), restoring(NEW, 0));
    assert_eq!(next(&[old.clone(), new.clone()]), restoring(OLD, 0));
    let failure = verification(VerificationLevel::L2, "2026-02-28T09:32:00Z", &[(0, false)]);
    old.verifications.push(failure);
    let both = [(1, true)];
    let passed = verification(VerificationLevel::L2, "2026-02-28T09:33:00Z", &both);
    old.verifications.push(passed);
    assert_eq!(next(&[old, new]), restoring(NEW, 0));
}

#[test]
fn least_recently_restored_shard_is_tested_first() {
    let (mut old, mut new) = (of(OLD), of(NEW));
    read(&mut old, "2026-02-28T05:00:00Z");
    read(&mut new, "2026-02-28T09:31:00Z");
    old.verifications.push(verification(
        VerificationLevel::L2,
        "2026-02-28T05:02:00Z",
        &[(0, true)],
    ));
    old.verifications.push(verification(
        VerificationLevel::L2,
        "2026-02-28T05:01:00Z",
        &[(1, true)],
    ));
    // Both test restores are more than six hours old, so the shards are restored from the newest backup.
    assert_eq!(next(&[old.clone(), new.clone()]), restoring(NEW, 1));
    // A shard is test-restored at most once in six hours, regardless of the backup.
    for verification in &mut old.verifications {
        verification.finished_at = at("2026-02-28T11:00:00Z");
    }
    assert_eq!(next(&[old.clone(), new.clone()]), None);
    // A test restore by another Qdrant version does not count for the running version.
    for verification in &mut old.verifications {
        verification.qdrant_version = "1.18.3".to_owned();
    }
    assert_eq!(next(&[old, new]), restoring(NEW, 0));
}

#[test]
fn after_a_failure_the_previous_backup_is_test_restored() {
    let (mut old, mut new) = (of(OLD), of(NEW));
    new.verifications.push(verification(
        VerificationLevel::L0,
        "2026-02-28T11:00:00Z",
        &[(0, false), (1, true)],
    ));
    // The corrupt shard is not test-restored, and an older backup is test-restored only after it passes an integrity
    // check.
    assert_eq!(next(&[new.clone()]), restoring(NEW, 1));
    new.verifications.push(verification(
        VerificationLevel::L2,
        "2026-02-28T11:01:00Z",
        &[(1, true)],
    ));
    assert_eq!(next(&[old.clone(), new.clone()]), reading(OLD));
    read(&mut old, "2026-02-28T11:02:00Z");
    assert_eq!(next(&[old.clone(), new.clone()]), restoring(OLD, 0));
    // The previous backup is test-restored even if the same shard was just test-restored from a third backup.
    let mut oldest = of("20260228T090000Z");
    read(&mut oldest, "2026-02-28T11:30:00Z");
    oldest.verifications.push(verification(
        VerificationLevel::L2,
        "2026-02-28T11:31:00Z",
        &[(0, true)],
    ));
    assert_eq!(
        next(&[oldest.clone(), old.clone(), new.clone()]),
        restoring(OLD, 0)
    );
    old.verifications.push(verification(
        VerificationLevel::L2,
        "2026-02-28T11:40:00Z",
        &[(0, true)],
    ));
    assert_eq!(next(&[oldest, old, new]), None);
}

#[test]
fn after_a_failure_the_next_backup_is_test_restored() {
    let (mut oldest, mut old, mut new) = (of("20260228T090000Z"), of(OLD), of(NEW));
    read(&mut oldest, "2026-02-28T11:30:00Z");
    for shard in [0, 1] {
        oldest.verifications.push(verification(
            VerificationLevel::L2,
            "2026-02-28T11:31:00Z",
            &[(shard, true)],
        ));
    }
    old.verifications.push(verification(
        VerificationLevel::L0,
        "2026-02-28T11:32:00Z",
        &[(0, false), (1, true)],
    ));
    read(&mut new, "2026-02-28T11:33:00Z");
    let all = |new: &VerifiableBackup| next(&[oldest.clone(), old.clone(), new.clone()]);
    assert_eq!(
        all(&new),
        restoring(NEW, 0),
        "despite a recent test restore"
    );
    new.verifications.push(verification(
        VerificationLevel::L2,
        "2026-02-28T11:34:00Z",
        &[(0, true)],
    ));
    assert_eq!(all(&new), None);
}

#[test]
fn oversized_or_recently_tried_files_are_skipped() {
    let mut new = of(NEW);
    read(&mut new, "2026-02-28T09:31:00Z");
    new.files[0].bytes = 5000;
    let of = |room, tried: &[Verification]| {
        let tried = tried.iter().cloned().collect();
        due_verification(
            &pace(),
            std::slice::from_ref(&new),
            &BTreeSet::new(),
            RUNNING,
            at(NOW),
            room,
            &tried,
        )
    };
    assert_eq!(of(5000, &[]), restoring(NEW, 0));
    assert_eq!(of(4999, &[]), restoring(NEW, 1));
    assert_eq!(of(999, &[]), None);
    let tried = restoring(NEW, 1).unwrap();
    assert_eq!(of(4999, &[tried]), None);
}

#[test]
fn old_backups_are_read_again() {
    let (mut old, mut new) = (of(OLD), of(NEW));
    read(&mut old, "2026-01-20T00:00:00Z");
    read(&mut new, "2026-02-28T11:31:00Z");
    for shard in [0, 1] {
        new.verifications.push(verification(
            VerificationLevel::L2,
            "2026-02-28T11:32:00Z",
            &[(shard, true)],
        ));
    }
    assert_eq!(next(&[old.clone(), new.clone()]), reading(OLD));
    read(&mut old, "2026-02-20T00:00:00Z");
    assert_eq!(next(&[old, new]), None);
}

/// A cluster led by peer 1, in which every peer can test-restore a file of any size.
fn view() -> ClusterView {
    let mut view = cluster();
    for peer in view.peers.values_mut() {
        peer.details.is_admitted_to_serve = true;
        peer.details.verification.max_test_restore_bytes = u64::MAX;
    }
    view
}

const HUNG: Liveness = Liveness::Hung {
    lasted: Duration::ZERO,
};

fn chosen(view: &ClusterView) -> Option<u64> {
    choose_verifier(view, Some(1000), "1.19.0", &BTreeMap::new(), None)
        .ok()
        .map(|peer| peer.0)
}

#[test]
fn test_restores_rotate_between_idle_tasks() {
    assert_eq!(chosen(&view()), Some(2));
    let last = |two: &str, three: &str| BTreeMap::from([(task(2), at(two)), (task(3), at(three))]);
    let turn = |last| choose_verifier(&view(), Some(1000), "1.19.0", &last, None).unwrap();
    assert_eq!(turn(last(NOW, "2026-02-28T11:00:00Z")), PeerId(3));
    assert_eq!(turn(last("2026-02-28T11:00:00Z", NOW)), PeerId(2));
    assert_eq!(turn(BTreeMap::from([(task(2), at(NOW))])), PeerId(3));
}

#[test]
fn reads_stay_with_the_task_that_read_last() {
    let mut new = of(NEW);
    for (level, time, by) in [
        (VerificationLevel::L1, "2026-02-28T10:00:00Z", 2),
        (VerificationLevel::L1, "2026-02-28T11:00:00Z", 3),
        (VerificationLevel::L2, NOW, 2),
    ] {
        new.verifications.push(VerificationRecord {
            task: task(by),
            ..verification(level, time, &[(0, true)])
        });
    }
    let last = last_run_per_task(&[new], &reading(NEW).unwrap());
    let choose = |view: &ClusterView, bytes, failed: Option<u64>| {
        let chosen = choose_verifier(view, bytes, RUNNING, &last, failed.map(PeerId));
        chosen.unwrap().0
    };
    let mut view = view();
    view.peers
        .get_mut(&PeerId(3))
        .unwrap()
        .details
        .verification
        .max_test_restore_bytes = 0;
    assert_eq!(choose(&view, None, None), 3);
    assert_eq!(choose(&view, Some(1000), None), 2, "a restore needs room");
    assert_eq!(choose(&view, None, Some(3)), 2);
    view.peers.get_mut(&PeerId(2)).unwrap().details.is_stopping = true;
    assert_eq!(choose(&view, None, Some(3)), 3, "no other task can");
}

#[test]
fn busy_task_is_not_chosen() {
    let busy: &[fn(&mut ClusterView)] = &[
        |view| view.peers.get_mut(&PeerId(2)).unwrap().details.is_stopping = true,
        |view| view.peers.get_mut(&PeerId(2)).unwrap().draining = true,
        |view| {
            view.service.admission_and_drain.drain = Some(DrainOrder {
                task: task(2),
                peer: PeerId(2),
                why: DrainReason::SurplusTask,
                is_drained: false,
                is_requested: false,
            });
        },
        |view| view.peers.get_mut(&PeerId(2)).unwrap().voter = false,
        |view| view.peers.get_mut(&PeerId(2)).unwrap().task = None,
        |view| view.peers.get_mut(&PeerId(2)).unwrap().liveness = HUNG,
        |view| {
            view.peers
                .get_mut(&PeerId(2))
                .unwrap()
                .details
                .verification
                .max_test_restore_bytes = 999
        },
        |view| {
            let shard = collection(view, "notes")
                .shards
                .get_mut(&ShardId(0))
                .unwrap();
            shard.replicas.get_mut(&PeerId(2)).unwrap().state = ReplicaState::Dead;
        },
        |view| {
            collection(view, "articles").transfers.push(Transfer {
                shard: ShardId(0),
                from: PeerId(1),
                to: PeerId(2),
                keeps_source: true,
                is_snapshot: false,
                stalled_for: Duration::ZERO,
            });
        },
    ];
    for (at, make) in busy.iter().enumerate() {
        let mut view = view();
        make(&mut view);
        assert_eq!(chosen(&view), Some(3), "{at}");
    }
    let mut all = view();
    for peer in [2, 3] {
        all.peers
            .get_mut(&PeerId(peer))
            .unwrap()
            .details
            .is_stopping = true;
    }
    assert_eq!(
        chosen(&all),
        None,
        "the leader verifies only in a single-node cluster"
    );
    let mut unread = view();
    unread.collections = Observed::Unknown("late".to_owned());
    assert_eq!(chosen(&unread), None);
}

#[test]
fn only_one_verification_runs_at_a_time() {
    let mut view = view();
    view.peers
        .get_mut(&PeerId(3))
        .unwrap()
        .details
        .verification
        .own_assignment_progress = Some(AssignmentProgress {
        assignment: VerificationAssignment {
            verification: reading(OLD).unwrap(),
            peer: PeerId(3),
            assigned_at: at(NOW),
        },
        progress: VerificationProgress::Working,
    });
    assert_eq!(chosen(&view), None);
    view.peers.get_mut(&PeerId(3)).unwrap().liveness = HUNG;
    assert_eq!(
        chosen(&view),
        Some(2),
        "a hung peer does not block verification"
    );
}

#[test]
fn leader_verifies_in_a_single_node_cluster() {
    let mut view = view();
    view.peers.retain(|peer, _| *peer == view.local_peer);
    for of in ["articles", "notes"] {
        for shard in collection(&mut view, of).shards.values_mut() {
            shard.replicas.retain(|peer, _| *peer == PeerId(1));
        }
    }
    assert_eq!(chosen(&view), Some(1));
}

const GIB: u64 = 1 << 30;

#[test]
fn the_disk_alone_bounds_the_size_of_a_test_restore() {
    assert_eq!(test_restore_disk_limit(0, u64::MAX), 0);
    assert_eq!(
        test_restore_disk_limit(u64::MAX, GIB / 4),
        0,
        "no Qdrant fits"
    );
    assert_eq!(
        test_restore_disk_limit(GIB / 4, 100 * GIB),
        0,
        "nothing but a Qdrant fits"
    );
    let room = test_restore_disk_limit(20 * GIB, GIB);
    assert_eq!(room, 10 * GIB);
    assert_eq!(test_restore_part_bytes(10 * GIB, room), None);
    assert_eq!(test_restore_part_bytes(11 * GIB, room), Some(10 * GIB / 8));
    // A shard that fills a disk up to the 80 % of its alarm.
    assert!(largest_restorable_file(room) > 80 * GIB);
}

fn minutes(count: u64) -> Utc {
    at(NOW).plus(Duration::from_secs(60 * count))
}

/// A backup that passed an integrity check at `NOW`, and whose listed `shards` were test-restored at the same time.
fn restored(id: &str, shards: &[u32]) -> VerifiableBackup {
    let mut backup = of(id);
    read(&mut backup, NOW);
    let found: Vec<_> = shards.iter().map(|shard| (*shard, true)).collect();
    let record = verification(VerificationLevel::L2, NOW, &found);
    backup.verifications.push(record);
    backup
}

/// The verification that is due this many minutes after `NOW`.
fn due_at(
    tests: &mut TestRestoreHistory,
    backups: &[VerifiableBackup],
    minute: u64,
) -> Option<Verification> {
    let now = minutes(minute);
    tests.update_from_records(backups, RUNNING, u64::MAX, now);
    let waiting = BTreeSet::from_iter(tests.not_yet_due(&pace(), backups, RUNNING, now));
    due_verification(
        &pace(),
        backups,
        &BTreeSet::new(),
        RUNNING,
        now,
        u64::MAX,
        &waiting,
    )
}

fn alarm_at(
    tests: &mut TestRestoreHistory,
    backups: &[VerifiableBackup],
    room: u64,
    minute: u64,
) -> Option<String> {
    tests.update_from_records(backups, RUNNING, room, minutes(minute));
    tests.overdue_alarm(&pace(), backups, minutes(minute))
}

#[test]
fn a_test_restore_without_a_result_backs_off_its_shard_in_every_backup() {
    let mut backups = [restored(OLD, &[]), restored(NEW, &[])];
    backups[1].files.pop();
    let (tests, mut minute) = (&mut TestRestoreHistory::default(), 0);
    assert_eq!(due_at(tests, &backups, 0), restoring(NEW, 0));
    for backoff in [10, 20, 40, 80, 160, 320, 360, 360] {
        tests.record_inconclusive(&backups, &restoring(OLD, 0).unwrap(), minutes(minute));
        minute += backoff;
        assert_eq!(due_at(tests, &backups, minute - 1), None);
        assert_eq!(due_at(tests, &backups, minute), restoring(NEW, 0));
    }
    tests.record_inconclusive(&backups, &restoring(NEW, 0).unwrap(), minutes(minute));
    backups[1].files.push(file(1));
    assert_eq!(due_at(tests, &backups, minute), restoring(NEW, 1));
}

#[test]
fn the_interval_grows_with_the_data_and_outlasts_the_record() {
    let hours = |bytes| {
        let files = [VerifiableFile { bytes, ..file(0) }];
        pace().test_restore_interval(&files).as_secs() / 3600
    };
    assert_eq!(
        [0, 25 * GIB, 200 * GIB, u64::MAX].map(hours),
        [6, 6, 48, 720]
    );
    let mut backups = [restored(OLD, &[0, 1]), restored(NEW, &[])];
    backups[1].files[0].bytes = 199 * GIB;
    let tests = &mut TestRestoreHistory::default();
    assert_eq!(due_at(tests, &backups, 47 * 60), None);
    assert_eq!(due_at(tests, &backups[1..], 47 * 60), None);
    assert_eq!(due_at(tests, &backups[1..], 48 * 60), restoring(NEW, 0));
    // A failed integrity check makes the next test restore due immediately.
    backups[0] = restored("20260228T094500Z", &[]);
    backups[0].files[0].bytes = 199 * GIB;
    fail_read(&mut backups[0], "2026-02-28T13:00:00Z");
    assert_eq!(due_at(tests, &backups, 47 * 60), restoring(NEW, 0));
}

#[test]
fn an_alarm_names_a_shard_that_fits_nowhere_after_a_day() {
    let mut backups = [restored(NEW, &[0])];
    backups[0].files[1].bytes = 10 * GIB;
    let tests = &mut TestRestoreHistory::default();
    assert_eq!(alarm_at(tests, &backups, GIB, 0), None);
    assert_eq!(alarm_at(tests, &backups, GIB, 20 * 60), None);
    let text = alarm_at(tests, &backups, GIB, 22 * 60).unwrap();
    assert!(text.contains("for shard 1 of articles; "), "{text}");
    assert!(text.contains("20 GiB of free disk"), "{text}");
    assert_eq!(alarm_at(tests, &backups, 10 * GIB, 22 * 60 + 1), None);
    // A new leader raises the alarm only after observing for an hour that no task has room for the shard.
    let tests = &mut TestRestoreHistory::default();
    assert_eq!(alarm_at(tests, &backups, GIB, 2000), None);
    assert!(alarm_at(tests, &backups, GIB, 2060).is_some());
}

#[test]
fn after_a_shutdown_the_alarm_needs_failures_or_missed_intervals() {
    let (mut backups, week) = ([restored(NEW, &[0, 1])], 7 * 24 * 60);
    let tests = &mut TestRestoreHistory::default();
    assert_eq!(alarm_at(tests, &backups, 0, week), None, "not measured yet");
    for _ in 0..3 {
        assert_eq!(alarm_at(tests, &backups, GIB, week + 600), None);
        tests.record_inconclusive(&backups, &restoring(NEW, 0).unwrap(), minutes(week + 600));
    }
    let text = alarm_at(tests, &backups, GIB, week + 600).unwrap();
    assert!(text.contains("for shard 0 of articles; "), "{text}");
    backups[0].verifications.push(VerificationRecord {
        finished_at: minutes(week + 601),
        ..verification(VerificationLevel::L2, NOW, &[(0, true)])
    });
    assert_eq!(alarm_at(tests, &backups, GIB, week + 601), None);
    let text = alarm_at(tests, &backups, GIB, week + 24 * 60).unwrap();
    assert!(text.contains("for shard 1 of articles; "), "{text}");
}

#[test]
fn a_test_restore_by_the_previous_qdrant_delays_the_alarm() {
    let mut backups = [restored("20260101T000000Z", &[0, 1])];
    backups[0].verifications[1].qdrant_version = "1.18.3".to_owned();
    let tests = &mut TestRestoreHistory::default();
    assert_eq!(alarm_at(tests, &backups, 0, 0), None);
    assert_eq!(alarm_at(tests, &backups, 0, 23 * 60), None);
    assert!(alarm_at(tests, &backups, 0, 24 * 60).is_some());
}

#[test]
fn reads_move_when_the_task_is_unreachable_or_fails_twice_in_a_row() {
    let mut failures = ReadFailures::default();
    for (peer, unreachable, avoided) in [
        (2, false, None),
        (2, false, Some(2)),
        (3, false, None),
        (2, true, Some(2)),
    ] {
        failures.record_failure(PeerId(peer), unreachable);
        assert_eq!(failures.peers_to_avoid(), avoided.map(PeerId));
    }
}

#[test]
fn a_corrupt_backup_is_read_before_a_test_restore_and_a_sound_one_after() {
    let mut backups = [of(OLD), restored(NEW, &[])];
    backups[0].is_in_restic_repository = true;
    read(&mut backups[0], "2026-01-01T00:00:00Z");
    assert_eq!(next(&backups), restoring(NEW, 0));
    fail_read(&mut backups[0], "2026-02-28T11:00:00Z");
    assert_eq!(next(&backups), reading(OLD));
}

#[test]
fn a_new_leader_checks_old_doubted_packs_without_an_alarm() {
    let mut backups = verified_in_repository();
    let suspects = &mut SuspectBackups::default();
    assert_eq!(next_with(suspects, &["a"], &backups), reading(NEW));
    assert_eq!(suspects.alarm(&backups), None);
    for index in 0..2 {
        assert!(suspects.bad_packs_once_reverified(&backups).is_empty());
        read(&mut backups[index], NOW);
    }
    assert!(suspects.bad_packs_once_reverified(&backups).contains("a"));
    next_with(suspects, &["a", "b"], &backups);
    assert!(suspects.alarm(&backups).is_some());
    assert!(suspects.bad_packs_once_reverified(&backups).is_empty());
}

/// Two backups in the repository for which no verification is due.
fn verified_in_repository() -> [VerifiableBackup; 2] {
    [OLD, NEW].map(|id| {
        let mut backup = of(id);
        backup.is_in_restic_repository = true;
        read(&mut backup, "2026-02-28T10:00:00Z");
        let both = [(0, true), (1, true)];
        let restored = verification(VerificationLevel::L2, "2026-02-28T10:01:00Z", &both);
        backup.verifications.push(restored);
        backup
    })
}

fn fail_read(backup: &mut VerifiableBackup, time: &str) {
    backup.verifications.extend([
        verification(VerificationLevel::L0, time, &[(0, false)]),
        verification(VerificationLevel::L1, time, &[(1, true)]),
    ]);
}

/// The verification that is due after the leader has found the restic packs in `doubted` to be missing or corrupt.
fn next_with(
    suspects: &mut SuspectBackups,
    doubted: &[&str],
    backups: &[VerifiableBackup],
) -> Option<Verification> {
    let doubted = doubted.iter().map(|pack| (*pack).to_owned()).collect();
    let listed = BTreeSet::from([backup_id(OLD), backup_id(NEW)]);
    suspects.update_from_bad_packs(doubted, &listed, backups);
    let (unread, none) = (suspects.backups_to_reverify(backups), BTreeSet::new());
    due_verification(&pace(), backups, &unread, RUNNING, at(NOW), u64::MAX, &none)
}

#[test]
fn a_lost_pack_makes_backups_suspect_and_a_repair_makes_them_good() {
    let mut backups = verified_in_repository();
    let suspects = &mut SuspectBackups::default();
    assert_eq!(next_with(suspects, &[], &backups), None);
    assert_eq!(suspects.alarm(&backups), None);

    assert_eq!(next_with(suspects, &["a"], &backups), reading(NEW));
    assert!(suspects.alarm(&backups).unwrap().contains("read again"));
    // The newer backup is verified again by a task whose clock is behind; that verification still counts.
    read(&mut backups[1], "2026-02-28T09:59:00Z");
    assert_eq!(next_with(suspects, &["a"], &backups), reading(OLD));
    fail_read(&mut backups[0], "2026-02-28T11:58:00Z");
    assert_eq!(next_with(suspects, &["a"], &backups), None);
    assert!(
        suspects
            .alarm(&backups)
            .unwrap()
            .contains("cannot be restored")
    );
    assert!(backups[0].is_corrupt(RUNNING) && !backups[1].is_corrupt(RUNNING));

    assert_eq!(next_with(suspects, &[], &backups), reading(OLD));
    read(&mut backups[0], "2026-02-28T11:59:00Z");
    assert_eq!(next_with(suspects, &[], &backups), None);
    assert_eq!(suspects.alarm(&backups), None);
    assert!(
        verification_ages(&backups, RUNNING)
            .corrupt_backups
            .is_empty()
    );
}

#[test]
fn suspects_come_first_and_are_only_in_the_repository() {
    let [old, _] = verified_in_repository();
    let due = |old| next_with(&mut SuspectBackups::default(), &["a"], &[old, of(NEW)]);
    assert_eq!(due(old.clone()), reading(OLD));
    let archive = VerifiableBackup {
        is_in_restic_repository: false,
        ..old
    };
    assert_eq!(due(archive), reading(NEW));
}

#[test]
fn a_backup_that_was_unreadable_when_the_pack_was_lost_is_suspect_too() {
    let backups = verified_in_repository();
    let suspects = &mut SuspectBackups::default();
    next_with(suspects, &["a"], &backups[1..]);
    next_with(suspects, &["a"], &backups);
    assert!(
        suspects
            .backups_to_reverify(&backups)
            .contains(&backup_id(OLD))
    );
}

#[test]
fn a_corrupt_backup_in_the_repository_is_read_again_with_backoff() {
    let due = |repository, failures: &[&str]| {
        let mut backups = verified_in_repository();
        backups[0].is_in_restic_repository = repository;
        for time in failures {
            fail_read(&mut backups[0], &format!("2026-02-28T{time}:00Z"));
        }
        next(&backups)
    };
    assert_eq!(due(true, &["11:51"]), None);
    assert_eq!(due(true, &["11:50"]), reading(OLD));
    assert_eq!(due(true, &["10:10", "11:30"]), None);
    assert_eq!(due(true, &["10:10", "11:20"]), reading(OLD));
    assert_eq!(due(false, &["10:10"]), None);
}

#[test]
fn a_read_overrules_the_record_of_a_clock_that_is_ahead() {
    let [mut backup, _] = verified_in_repository();
    read(&mut backup, "2027-01-01T00:00:00Z");
    for good in [false, false, true, true, false] {
        let level = match good {
            true => VerificationLevel::L1,
            false => VerificationLevel::L0,
        };
        let agrees = backup.is_corrupt(RUNNING) != good;
        let mut record = verification(level, NOW, &[(0, good)]);
        record.finished_at = backup.next_record_time(&record, at(NOW));
        assert_eq!(record.finished_at == at(NOW), agrees);
        backup.verifications.push(record);
        assert_eq!(backup.is_corrupt(RUNNING), !good);
    }
}

#[test]
fn ages_report_the_newest_good_backup_and_time_per_level() {
    let (mut old, mut new) = (of(OLD), of(NEW));
    read(&mut old, "2026-02-28T09:20:00Z");
    for shard in [0, 1] {
        old.verifications.push(verification(
            VerificationLevel::L2,
            "2026-02-28T09:21:00Z",
            &[(shard, true)],
        ));
    }
    new.verifications.push(verification(
        VerificationLevel::L1,
        "2026-02-28T09:35:00Z",
        &[(0, true), (1, true)],
    ));
    new.verifications.push(verification(
        VerificationLevel::L2,
        "2026-02-28T09:36:00Z",
        &[(0, true)],
    ));
    let ages = verification_ages(&[old.clone(), new.clone()], RUNNING);
    assert_eq!(
        ages.newest_passed_by_level[&VerificationLevel::L1],
        backup_id(NEW)
    );
    assert_eq!(
        ages.newest_passed_by_level[&VerificationLevel::L2],
        backup_id(OLD)
    );
    assert_eq!(
        ages.last_pass_time_by_level[&VerificationLevel::L2],
        at("2026-02-28T09:36:00Z")
    );
    assert!(ages.corrupt_backups.is_empty());
    new.verifications.push(verification(
        VerificationLevel::L2,
        "2026-02-28T09:37:00Z",
        &[(1, false)],
    ));
    let ages = verification_ages(&[old.clone(), new.clone()], RUNNING);
    assert_eq!(
        ages.newest_passed_by_level[&VerificationLevel::L1],
        backup_id(OLD)
    );
    assert_eq!(ages.corrupt_backups, BTreeSet::from([backup_id(NEW)]));
    // A failed test restore does not apply to another Qdrant version.
    let ages = verification_ages(&[old, new], "1.20.0");
    assert!(ages.corrupt_backups.is_empty());
    assert_eq!(
        ages.newest_passed_by_level.get(&VerificationLevel::L2),
        None
    );
}

#[derive(Clone, Debug)]
struct Draft(u8, Vec<(VerificationLevel, u64, u8, bool, bool)>);

fn stores() -> impl Strategy<Value = Vec<VerifiableBackup>> {
    let level = prop_oneof![
        Just(VerificationLevel::L0),
        Just(VerificationLevel::L1),
        Just(VerificationLevel::L2)
    ];
    let found = (
        level,
        0_u64..3_000_000,
        0_u8..4,
        prop::bool::weighted(0.9),
        any::<bool>(),
    );
    let draft = (1_u8..4, prop::collection::vec(found, 0..8));
    let draft = draft.prop_map(|(files, verifications)| Draft(files, verifications));
    prop::collection::vec(draft, 0..8).prop_map(|drafts| {
        let begin = at("2026-01-25T00:00:00Z");
        let backups = drafts
            .into_iter()
            .enumerate()
            .map(|(n, Draft(files, verifications))| {
                let id = BackupId::from_time(begin.plus(Duration::from_secs(900 * n as u64)));
                let verifications =
                    verifications
                        .into_iter()
                        .map(|(level, after, shard, good, ours)| VerificationRecord {
                            backup: id,
                            finished_at: id.time().plus(Duration::from_secs(after)),
                            qdrant_version: if ours { RUNNING } else { "1.18.3" }.to_owned(),
                            ..verification(level, NOW, &[(u32::from(shard), good)])
                        });
                VerifiableBackup {
                    backup: id,
                    is_in_restic_repository: false,
                    files: (0..u32::from(files)).map(file).collect(),
                    verifications: verifications.collect(),
                }
            });
        backups.collect()
    })
}

/// The backups after `work` has run and found no defect.
fn after(backups: &[VerifiableBackup], work: &Verification, now: Utc) -> Vec<VerifiableBackup> {
    let mut backups = backups.to_vec();
    let verified = backups
        .iter_mut()
        .find(|backup| backup.backup == work.backup())
        .unwrap();
    let (level, shards): (_, Vec<u32>) = match work {
        Verification::ReadAllFiles { .. } => (
            VerificationLevel::L1,
            verified.files.iter().map(|f| f.shard.0).collect(),
        ),
        Verification::TestRestore { shard, .. } => (VerificationLevel::L2, vec![shard.0]),
    };
    let found: Vec<_> = shards.into_iter().map(|shard| (shard, true)).collect();
    verified.verifications.push(VerificationRecord {
        backup: work.backup(),
        finished_at: now,
        ..verification(level, NOW, &found)
    });
    backups
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    /// A file is test-restored only if it passed an integrity check, fits on a disk and has not failed. A
    /// verification that was tried recently is never due.
    #[test]
    fn due_verifications_meet_their_preconditions(backups in stores(), room in 0_u64..2000, skip in any::<bool>()) {
        let mut tried = BTreeSet::new();
        for _ in 0..40 {
            let Some(work) = due_verification(&pace(), &backups, &BTreeSet::new(), RUNNING, at(NOW), room, &tried) else { break };
            prop_assert!(!tried.contains(&work));
            let backup = backups.iter().find(|backup| backup.backup == work.backup()).unwrap();
            if let Verification::TestRestore { shard, .. } = &work {
                prop_assert!(room >= 1000);
                let found: Vec<_> = backup.verifications.iter()
                    .flat_map(|p| p.checked_files.iter().map(move |c| (p, c)))
                    .filter(|(_, c)| c.shard == *shard)
                    .collect();
                prop_assert!(found.iter().any(|(_, c)| c.corruption.is_none()), "it was read");
                let binding = |p: &VerificationRecord| p.level < VerificationLevel::L2 || p.qdrant_version == RUNNING;
                prop_assert!(!found.iter().any(|(p, c)| c.corruption.is_some() && binding(p)));
            }
            if !skip { break }
            tried.insert(work);
        }
    }

    /// If every verification passes, eventually none is due.
    #[test]
    fn verification_converges(backups in stores()) {
        let mut backups = backups;
        let mut now = at(NOW);
        for round in 0.. {
            let none = BTreeSet::new();
            let Some(work) = due_verification(&pace(), &backups, &BTreeSet::new(), RUNNING, now, u64::MAX, &none) else { break };
            prop_assert!(round < 60, "{work}");
            now = now.plus(Duration::from_secs(60));
            backups = after(&backups, &work, now);
        }
    }

    /// The order in which the store lists its backups does not affect the result.
    #[test]
    fn listing_order_does_not_matter(backups in stores(), turn in 0_usize..8) {
        let mut other = backups.clone();
        other.reverse();
        if !other.is_empty() {
            let turn = turn % other.len();
            other.rotate_left(turn);
        }
        prop_assert_eq!(next(&backups), next(&other));
        prop_assert_eq!(verification_ages(&backups, RUNNING), verification_ages(&other, RUNNING));
    }
}
