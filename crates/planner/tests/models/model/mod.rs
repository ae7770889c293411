//! A model checker for the membership rules: it runs the real planner in a small world with crashes, pauses, lost
//! responses, late writes, stale DNS and wiped stores.
//!
//! `MODEL_LONG=1` runs more schedules, and `MODEL_DEEP=1` also searches deeper; see [`depth`].

mod acts;
mod promises;
mod schedules;
mod search;
mod sight;
mod steps;
mod world;

use crate::depth;
use crate::depth::deep;
use search::{Bounds, Start, search};
use world::Sabotage;

#[track_caller]
fn holds(tasks: u8, start: Start, faults: u8, ticks: u8, rest_every: u64) {
    if tasks > 1 && !depth::long() {
        return println!("skipped: searches of several tasks take minutes; set MODEL_LONG=1");
    }
    let ticks = ticks - u8::from(!depth::long());
    let bounds = Bounds {
        tasks,
        faults,
        ticks,
        ordered: tasks > 2 || matches!(start, Start::Gone { .. } | Start::Stopped { .. }),
        start,
        rest_every,
    };
    let began = std::time::Instant::now();
    match search(bounds) {
        Ok(states) => println!(
            "{tasks} tasks, {start:?}, {faults} faults, {ticks} ticks: {states} states in {:.1?}",
            began.elapsed()
        ),
        Err(found) => panic!("{found}"),
    }
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn one_task_and_two_faults() {
    holds(1, Start::Empty, 2, 14, 16);
}

#[test]
fn two_tasks_and_one_fault() {
    holds(2, Start::Empty, if deep() { 2 } else { 1 }, 12, 16);
}

#[test]
fn two_members_and_one_fault() {
    holds(2, Start::Formed, if deep() { 2 } else { 1 }, 14, 16);
}

#[test]
fn three_tasks_and_one_fault() {
    holds(3, Start::Empty, 1, if deep() { 11 } else { 8 }, 64);
}

/// Runs long enough for a lost generation to be replaced.
#[test]
fn three_members_and_one_fault() {
    holds(3, Start::Formed, 1, if deep() { 16 } else { 13 }, 64);
}

/// One of two nodes survives. Explores from just before quorum recovery until all tasks are in the next generation.
#[test]
fn one_of_two_survives() {
    // The other node is either permanently gone, or paused and able to resume at any moment.
    for (asleep, ticks) in [(0, 9), (1, 6)] {
        let start = Start::Lost {
            survivors: 1,
            asleep,
            warm: 7,
        };
        holds(2, start, 1, ticks + 3 * u8::from(deep()), 16);
    }
}

/// Two of four nodes survive, one with a higher commit index. The others are gone or may resume.
#[test]
fn two_of_four_survive() {
    for (asleep, faults, ticks) in [(0, 1, 8), (1, 0, 9)] {
        let start = Start::Lost {
            survivors: 2,
            asleep,
            warm: 7,
        };
        holds(4, start, faults, ticks + u8::from(deep()), 64);
    }
}

/// All nodes are lost and backups exist. Explores from just before a claim is allowed until the restore finishes.
#[test]
fn a_lost_cluster_is_restored() {
    for (tasks, faults, ticks) in [(1, 1, 9), (2, 1, 5)] {
        let start = Start::Gone { asleep: 0, warm: 5 };
        holds(tasks, start, faults, ticks + 2 * u8::from(deep()), 64);
    }
}

/// The same losses with ECS as a witness, whose answers can be late or absent.
#[test]
fn ecs_reports_the_lost_tasks() {
    for (tasks, survivors, asleep) in [(1, 0, 0), (2, 0, 0), (2, 1, 0), (2, 1, 1), (3, 1, 1)] {
        holds(
            tasks,
            Start::Stopped { survivors, asleep },
            1,
            7 + 2 * u8::from(deep()),
            64,
        );
    }
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn seeded_schedules() {
    let count = depth::schedules(100_000);
    if let Err(found) = schedules::run(0..count, Sabotage::None, schedules::schedule) {
        panic!("{found}");
    }
}

#[test]
fn schedules_that_begin_with_a_lost_majority() {
    use std::sync::atomic::Ordering::Relaxed;
    let count = depth::schedules(30_000);
    if let Err(found) = schedules::run(0..count, Sabotage::None, schedules::lost_schedule) {
        panic!("{found}");
    }
    let regrouped = schedules::RECOVERED.load(Relaxed);
    let over = schedules::KEPT_DATA.load(Relaxed);
    println!("{regrouped} of {count} schedules recovered the quorum; {over} tasks kept their data");
    assert!(
        regrouped * 4 > count,
        "too few schedules exercised the rule"
    );
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn schedules_that_begin_with_survivors_that_were_left_behind() {
    let count = depth::schedules(30_000);
    if let Err(found) = schedules::run(0..count, Sabotage::None, schedules::left_behind_schedule) {
        panic!("{found}");
    }
}

#[test]
fn schedules_in_which_members_learn_late_of_a_new_one() {
    let count = depth::schedules(3_000);
    if let Err(found) = schedules::run(0..count, Sabotage::None, schedules::lagging_schedule) {
        panic!("{found}");
    }
}

#[test]
fn schedules_that_lose_the_quorum_again_during_a_rejoin() {
    let count = depth::schedules(3_000);
    if let Err(found) = schedules::run(0..count, Sabotage::None, schedules::second_loss_schedule) {
        panic!("{found}");
    }
}

#[test]
fn schedules_that_begin_with_a_total_loss() {
    use std::sync::atomic::Ordering::Relaxed;
    let count = if deep() { 200_000 } else { 2_000 };
    if let Err(found) = schedules::run(0..count, Sabotage::None, schedules::gone_schedule) {
        panic!("{found}");
    }
    let restores = schedules::RESTORES.load(Relaxed);
    let restored = schedules::RESTORED.load(Relaxed);
    println!("{restores} of {count} schedules began a restore; {restored} finished one in time");
    assert!(restored > 0, "no schedule exercised the rule");
}

#[test]
fn schedules_that_begin_with_a_cluster_of_one() {
    use std::sync::atomic::Ordering::Relaxed;
    let count = if deep() { 100_000 } else { 2_000 };
    if let Err(found) = schedules::run(0..count, Sabotage::None, schedules::sole_schedule) {
        panic!("{found}");
    }
    let ended = schedules::ENDED.load(Relaxed);
    let followed = schedules::FOLLOWED.load(Relaxed);
    println!("{ended} of {count} schedules shut down cleanly; {followed} then restored the backup");
    assert!(followed > 0, "no schedule exercised the rule");
}

#[test]
fn a_paused_member_is_given_up_early_only_if_ecs_is_wrong() {
    let ticks = |sabotage| schedules::ticks_until_claim(sabotage).unwrap();
    assert!(ticks(Sabotage::None) >= world::LOSS_TIMEOUT);
    assert!(ticks(Sabotage::WrongWitness) < world::LOSS_TIMEOUT);
}

/// Validates the model itself: it must detect each deliberately broken rule.
#[test]
#[ignore = "a long search, which the gate runs"]
fn deliberately_broken_rules_are_detected() {
    for (sabotage, schedule) in [
        (Sabotage::Overwrite, schedules::schedule as fn(_, _) -> _),
        (Sabotage::NeverStuck, schedules::schedule),
        (Sabotage::NoFence, schedules::schedule),
        (Sabotage::NoBeats, schedules::schedule),
        (Sabotage::Impatient, schedules::schedule),
        (Sabotage::NoRank, schedules::lost_schedule),
        (Sabotage::StartsAgain, schedules::lost_schedule),
        (Sabotage::Unmarked, schedules::lost_schedule),
        (Sabotage::LogUnread, schedules::left_behind_schedule),
        (Sabotage::Blind, schedules::gone_schedule),
        (Sabotage::Hasty, schedules::gone_schedule),
    ] {
        let found = schedules::run(0..200_000, sabotage, schedule);
        let found = found.expect_err(&format!("{sabotage:?} was not detected"));
        let found = found.to_string();
        let first = found.lines().next().unwrap_or_default();
        println!("{sabotage:?}: {first}");
    }
}
