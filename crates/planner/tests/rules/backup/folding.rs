//! Folds the logs of random runs with deaths, partitions, retries, lost objects and a wrong clock, and replays the
//! result. Also the rules for when recovery folds, and for what may be deleted.

mod cluster;
mod log;
mod lost_shards;
mod model;
mod moments;
mod restore_point;

use core::time::Duration;

use planner::backup::catalog::BackupContents;
use planner::backup::schedule::Interval;
use planner::backup::scheduler::newest_complete;
use planner::backup::write_log::fold::{Folded, Sources};
use planner::backup::write_log::history::History;
use planner::backup::write_log::upkeep::{
    extra_backup_id, file_that_tests_the_log, may_delete_quarter, newest_full_backup_by, window,
};
use planner::names::ShardId;
use planner::records::BackupKind;
use planner::records::backup::RESTIC_BACKUP_RECORD_FORMAT;
use planner::records::backup::ids::BackupId;
use planner::records::write_log::Millis;
use planner::restore::disaster_recovery::initial_progress;
use planner::restore::fold::{fold_order, point_in_time_id, recovery_id};
use planner::time::Utc;

use self::model::{Faults, Points, Run, START};
use crate::backup::sample::{self, at, backup_id, generation, name};

const RUNS: u64 = 600;
const SKEW: i64 = 600_000;

struct Outcome {
    points: Points,
    base: Points,
    reached: Millis,
    needs_base: bool,
}

fn fold(run: &Run, mut history: History) -> Option<Outcome> {
    for ((session, number), header) in &run.objects {
        history.add(session, *number, 0, header.clone());
    }
    let manifest = |(file, _): &(_, _)| {
        let mut manifest = sample::manifest();
        manifest.format = RESTIC_BACKUP_RECORD_FORMAT;
        manifest.collections.truncate(1);
        let entry = &mut manifest.collections[0];
        (entry.name, entry.files) = (name("notes"), vec![Clone::clone(file)]);
        manifest
    };
    let sources = Sources {
        backups: run.backups.iter().rev().take(6).map(manifest).collect(),
        ..Sources::default()
    };
    let fold = sources.plan(&history)?;
    let Folded::FromLog(_, chains) = fold.collections.get(&name("notes"))? else {
        return None;
    };
    let chain = &chains[&ShardId(0)];
    let base = chain.base.file().map(|it| run.backups[it.bytes as usize].1);
    let mut points = base.unwrap_or_default();
    for section in &chain.sections {
        for write in &run.blocks[section.location.block.offset as usize] {
            points[write.point] = write.number;
        }
    }
    Some(Outcome {
        points,
        base: base.unwrap_or_default(),
        reached: chain.reached,
        needs_base: fold.needs_base,
    })
}

impl Outcome {
    /// Whether it has every write that was acknowledged before `time`.
    fn has_writes_before(&self, run: &Run, time: Millis) -> bool {
        let mut due = (run.writes.iter()).filter(|it| it.acknowledged.is_some_and(|at| at < time));
        due.all(|write| self.points[write.point] >= write.number)
    }

    /// Whether no point is older than in the base, except by a write that was never acknowledged.
    fn keeps_its_base(&self, run: &Run) -> bool {
        self.points
            .iter()
            .zip(self.base)
            .all(|(now, base)| *now >= base || run.writes[base as usize - 1].acknowledged.is_none())
    }
}

/// Each run with its seed. Every other one loses objects.
fn runs_that_lose_objects(count: u64) -> impl Iterator<Item = (u64, Run)> {
    let all = (0..count).zip([false, true].into_iter().cycle());
    all.map(|(seed, loses_objects)| {
        (
            seed,
            Run::new(
                seed,
                Faults {
                    loses_objects,
                    skew: 0,
                },
            ),
        )
    })
}

/// Each run with its seed, and how far the first task's clock is ahead.
fn runs_with_wrong_clocks() -> impl Iterator<Item = (u64, i64, Run)> {
    let all = (0..RUNS).zip([0, SKEW, -SKEW].into_iter().cycle());
    all.map(|(seed, skew)| {
        (
            seed,
            skew,
            Run::new(
                seed,
                Faults {
                    loses_objects: false,
                    skew,
                },
            ),
        )
    })
}

#[test]
fn a_fold_has_all_writes_up_to_the_time_that_it_reports() {
    for (seed, run) in runs_that_lose_objects(RUNS) {
        if let Some(result) = fold(&run, History::new(None)) {
            assert!(
                result.has_writes_before(&run, result.reached),
                "seed {seed}"
            );
            assert!(result.keeps_its_base(&run), "seed {seed}");
        }
    }
}

/// Two replicas can each hold an unacknowledged write that the other lacks. If the log then needs both, it has a gap.
#[test]
fn a_fold_loses_five_seconds_at_most_or_asks_for_a_new_base() {
    let mut gaps = Vec::new();
    for (seed, _, run) in runs_with_wrong_clocks() {
        let result = fold(&run, History::new(None)).unwrap();
        assert!(result.keeps_its_base(&run), "seed {seed}");
        if !result.has_writes_before(&run, run.now - 5000) {
            assert!(result.needs_base, "seed {seed}");
            gaps.push(seed);
        }
    }
    assert!(gaps.len() as u64 <= RUNS / 100, "{gaps:?}");
}

#[test]
fn a_fold_to_a_time_has_nothing_later_even_if_one_of_three_clocks_is_wrong() {
    for (seed, skew, run) in runs_with_wrong_clocks() {
        let until = (START + run.now) / 2000 * 1000;
        let Some(result) = fold(&run, History::new(Some(until))) else {
            continue;
        };
        if skew == 0 {
            assert!(
                result.has_writes_before(&run, result.reached),
                "seed {seed}"
            );
        } else if !run.had_three_replicas_around(until) {
            continue;
        }
        let mut later = run.writes.iter().filter(|it| it.sent > until);
        assert!(
            later.all(|it| result.points[it.point] != it.number),
            "seed {seed}"
        );
        assert!(result.reached <= until, "seed {seed}");
    }
}

#[test]
fn the_coarse_history_never_promises_more_than_a_fold_gives() {
    for (seed, run) in runs_that_lose_objects(RUNS / 2) {
        if let Some(promised) = fold(&run, History::coarse(60_000)) {
            let result = fold(&run, History::new(None)).unwrap();
            assert!(
                result.has_writes_before(&run, promised.reached),
                "seed {seed}"
            );
        }
    }
}

fn restic(id: &str) -> planner::backup::catalog::CatalogedBackup {
    let mut backup = sample::seen(id, &["notes", "tenants"]);
    sample::contents(&mut backup).is_in_restic_repository = true;
    backup
}

#[test]
fn recovery_folds_again_after_a_failure_and_gives_up_after_three() {
    let (mut backups, mut record) = (
        vec![restic("20260228T091500Z")],
        initial_progress(generation(2)),
    );
    let lost = Some(generation(1));
    for failures in 0..3 {
        let order = fold_order(&backups, &record, lost.as_ref()).unwrap();
        assert_eq!(order.reference, Some(backups[0].id));
        assert_eq!(order.failures.get(&name("notes")).unwrap_or(&0), &failures);
        assert_eq!(order.failures.get(&name("tenants")), None);
        let id = recovery_id(&backups, None, at("2026-02-28T09:20:00Z"));
        backups.push(restic(&id.to_string()));
        sample::contents(&mut backups[failures + 1]).kind = BackupKind::RecoveryFold;
        assert_eq!(fold_order(&backups, &record, lost.as_ref()), None);
        record.corrupt_collections.insert((id, name("notes")));
    }
    assert_eq!(fold_order(&backups, &record, lost.as_ref()), None);
}

#[test]
fn the_window_reaches_back_to_the_last_backup_in_which_a_collection_is_whole() {
    let mut backups =
        ["0800", "0815", "0830", "0845", "0900"].map(|it| restic(&format!("20260228T{it}00Z")));
    let (reference, now) = (Some(backups[4].id), at("2026-02-28T09:10:00Z"));
    assert_eq!(
        window(&backups, reference, now).0,
        at("2026-02-28T08:30:00Z")
    );
    for backup in &mut backups[2..] {
        sample::standing(backup, "notes").has_all_shards = false;
    }
    let (start, bases) = window(&backups, reference, now);
    assert_eq!(start, at("2026-02-28T08:00:00Z"));
    assert!(bases.contains(&backups[1].id));
}

#[test]
fn the_fold_of_a_manual_restore_neither_hides_a_base_nor_is_a_restore_point() {
    let mut backups = ["20260228T000000Z", "20260228T050000Z"].map(restic);
    sample::contents(&mut backups[1]).kind = BackupKind::RestoreFold;
    let (start, bases) = window(&backups, Some(backups[1].id), Utc::MAX);
    assert!(start < backups[0].id.time() && bases.contains(&backups[0].id));
    assert_eq!(newest_complete(&backups), Some(backups[0].id));
}

#[test]
fn a_backup_that_has_waited_is_no_reference_for_a_time_before_its_end() {
    let mut manifest = sample::manifest();
    (manifest.started, manifest.ended) = (at("2026-02-28T09:18:00Z"), at("2026-02-28T09:18:10Z"));
    let mut backups = [restic(&manifest.backup.to_string())];
    *sample::contents(&mut backups[0]) = BackupContents::from_manifest(&manifest, &[], "");
    assert_eq!(newest_full_backup_by(&backups, manifest.ended), None);
    let later = at("2026-02-28T09:18:11Z");
    assert_eq!(
        newest_full_backup_by(&backups, later),
        Some(manifest.backup)
    );
}

#[test]
fn every_shard_has_its_turn_to_test_the_log() {
    let mut manifest = sample::manifest();
    let files = manifest.collections.iter().flat_map(|it| &it.files);
    let mut untested: Vec<_> = files.cloned().collect();
    for _ in 0..untested.len() {
        manifest.backup =
            BackupId::from_time(manifest.backup.time().plus(Duration::from_secs(6 * 3600)));
        untested.retain(|file| Some(file) != file_that_tests_the_log(&manifest));
    }
    assert_eq!(untested, []);
}

#[test]
fn a_fold_takes_neither_a_used_nor_a_scheduled_id() {
    let (backups, every) = ([restic("20260228T091459Z")], Some(Interval::default()));
    let time = at("2026-02-28T09:15:00Z");
    assert_eq!(
        recovery_id(&backups, every, time),
        backup_id("20260228T091501Z")
    );
    assert_eq!(
        point_in_time_id(&backups, every, time),
        Some(backup_id("20260228T091458Z"))
    );
}

#[test]
fn an_extra_backup_is_made_once_and_displaces_no_scheduled_one() {
    let extra = |newest, now| {
        let since = at("2026-02-28T09:20:00Z");
        extra_backup_id(Interval::default(), since, None, &[restic(newest)], at(now))
            .map(BackupId::time)
    };
    let now = "2026-02-28T09:20:02Z";
    assert_eq!(extra("20260228T091500Z", now), Some(at(now)));
    assert_eq!(extra("20260228T092001Z", now), None);
    assert_eq!(extra("20260228T091500Z", "2026-02-28T09:29:00Z"), None);
}

#[test]
fn an_extra_backup_that_has_lost_a_source_is_repeated_once() {
    let backups = [restic("20260228T092001Z"), restic("20260228T092005Z")];
    let (since, now) = (at("2026-02-28T09:20:00Z"), at("2026-02-28T09:20:09Z"));
    let after = |nth: usize| {
        extra_backup_id(
            Interval::default(),
            since,
            Some(backups[nth].id),
            &backups[..=nth],
            now,
        )
    };
    assert_eq!(after(0), Some(BackupId::from_time(now)));
    assert_eq!(after(1), None);
}

#[test]
fn the_log_is_deleted_only_a_day_before_a_good_backup() {
    let rule = (Duration::from_secs(86_400), Interval::default());
    let may = |quarter, backups: &[_]| {
        may_delete_quarter(at(quarter), backups, rule, at("2026-03-09T00:00:00Z"))
    };
    let (old, mut backups) = (
        "2026-02-27T07:30:00Z",
        vec![restic("20260227T073000Z"), restic("20260228T091500Z")],
    );
    assert!(may(old, &backups));
    assert!(!may("2026-02-27T07:45:00Z", &backups));
    assert!(!may(old, &[]));
    for spoil in [
        |it: &mut [_]| sample::standing(&mut it[1], "notes").failed_verification = true,
        |it: &mut [_]| sample::contents(&mut it[1]).kind = BackupKind::RecoveryFold,
        |it: &mut [_]| sample::contents(&mut it[1]).covers_all_collections = false,
    ] {
        let mut backups = backups.clone();
        spoil(&mut backups);
        assert!(!may(old, &backups));
    }
    backups[0].pinned = true;
    assert!(may(old, &backups));
    sample::contents(&mut backups[1]).generation = generation(2);
    assert!(
        !may(old, &backups),
        "the lost cluster's last writes may be in it"
    );
}
