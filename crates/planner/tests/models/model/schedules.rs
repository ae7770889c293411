//! Long random schedules with many faults, which reach states that exhaustive search cannot.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{anyhow, ensure};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use planner::records::Stage;

use crate::model::steps::{Fault, Step};
use crate::model::world::{Group, Restore, Sabotage, Task, World};

/// The number of random steps before the faults stop.
const LENGTH: usize = 120;

/// Runs the schedules with these seeds on all cores, and returns the violation with the lowest seed.
pub fn run(
    seeds: std::ops::Range<u64>,
    sabotage: Sabotage,
    schedule: fn(u64, Sabotage) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let next = AtomicU64::new(seeds.start);
    let failed = std::sync::Mutex::new(None::<(u64, anyhow::Error)>);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while failed.lock().is_ok_and(|f| f.is_none()) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        break;
                    }
                    if let Err(why) = schedule(seed, sabotage)
                        && let Ok(mut failed) = failed.lock()
                        && failed.as_ref().is_none_or(|(first, _)| seed < *first)
                    {
                        *failed = Some((seed, why));
                    }
                }
            });
        }
    });
    match failed.into_inner() {
        Ok(None) => Ok(()),
        Ok(Some((seed, why))) => Err(anyhow!("seed {seed}: {why}")),
        Err(_) => Err(anyhow!("a schedule panicked")),
    }
}

/// Runs a schedule that starts with empty tasks.
pub fn schedule(seed: u64, sabotage: Sabotage) -> anyhow::Result<()> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let tasks = rng.random_range(1..=4);
    let faults = rng.random_range(1..=6);
    let calm = rng.random_range(4..40);
    let world = World::new(tasks, faults, sabotage);
    run_random_steps(world, rng, calm)
}

/// Counts the schedules with a quorum recovery. `KEPT_DATA` counts the tasks that kept their data through one.
pub static RECOVERED: AtomicU64 = AtomicU64::new(0);
pub static KEPT_DATA: AtomicU64 = AtomicU64::new(0);

/// Runs a schedule that starts just after at least half of a cluster has died or been paused.
pub fn lost_schedule(seed: u64, sabotage: Sabotage) -> anyhow::Result<()> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let tasks: u8 = rng.random_range(2..=4);
    let survivors = rng.random_range(1..=tasks / 2);
    let asleep = rng.random_range(0..1 << tasks);
    let faults = rng.random_range(0..=4);
    let calm = rng.random_range(8..80);
    let world = World::half_lost(tasks, survivors, asleep, faults, sabotage);
    run_random_steps(world, rng, calm)
}

/// Runs a schedule that starts when a minority returns, which the others have outlived in the store only.
pub fn left_behind_schedule(seed: u64, sabotage: Sabotage) -> anyhow::Result<()> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let tasks: u8 = rng.random_range(3..=5);
    let away = rng.random_range(1..=(tasks - 1) / 2);
    let asleep = if rng.random() {
        rng.random_range(0..1 << tasks)
    } else {
        0
    };
    let mut world = World::left_behind(tasks, away, asleep, rng.random(), sabotage);
    // Each may have been left behind before.
    for task in world.tasks.iter_mut().filter(|it| it.disk.has_collections) {
        task.disk.has_quarantined_data = rng.random_ratio(1, 4);
    }
    if asleep == 0 {
        // Without a further fault, that needs no operator.
        world.clone().converged()?;
        world = world.run_without_faults(rng.random_range(0..16))?;
    }
    world.budget = rng.random_range(0..=4);
    let calm = rng.random_range(8..80);
    run_random_steps(world, rng, calm)
}

/// Replaces a task while the Qdrants of some others apply no Raft entries, as during the load of a large snapshot. Once
/// they have caught up, the cluster must be whole without an operator.
pub fn lagging_schedule(seed: u64, sabotage: Sabotage) -> anyhow::Result<()> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut world = World::new(rng.random_range(3..=5), 0, sabotage).converged()?;
    world.take(Step::Use);
    for task in world.tasks.iter_mut().filter(|_| rng.random_ratio(3, 4)) {
        let voters = task.group.map(|it| world.groups[it].voters.keys());
        task.outdated_voters = voters.map(|it| it.copied().collect());
    }
    let replaced = rng.random_range(0..world.tasks.len());
    world.hit(replaced, Fault::Crash { reuse: false });
    for _ in 0..rng.random_range(0..24) {
        world = world.run_without_faults(1)?;
        if world.steps().contains(&Step::Tick) {
            world.take(Step::Tick);
        }
    }
    for task in &mut world.tasks {
        task.outdated_voters = None;
    }
    world.converged().map(drop)
}

/// Loses members again while a survivor rejoins. That needs no operator if a member is left, or if the write log has
/// the new generation.
pub fn second_loss_schedule(seed: u64, sabotage: Sabotage) -> anyhow::Result<()> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let tasks: u8 = rng.random_range(4..=6);
    let mut world = World::half_lost(tasks, rng.random_range(2..=tasks / 2), 0, 0, sabotage);
    (world.holds_learners, world.has_log) = (true, rng.random());
    let mut ticks = 0..40;
    while !world.tasks.iter().any(Task::is_learner) {
        ensure!(ticks.next().is_some(), "no rejoin:{}", world.describe());
        world = world.run_without_faults(1)?;
    }
    world = world.run_without_faults(rng.random_range(2..6))?;
    world.holds_learners = false;
    // The learners may get their vote, and begin to finish their rejoin.
    world = world.run_without_faults(rng.random_range(0..4))?;
    let members = (0..world.tasks.len()).filter(|i| world.tasks[*i].is_member());
    let mut members: Vec<usize> = members.collect();
    members.shuffle(&mut rng);
    let kept = rng.random_range(usize::from(!world.has_log)..=members.len());
    for lost in members.split_off(kept) {
        world.hit(lost, Fault::Crash { reuse: false });
    }
    world.clone().converged()?;
    world = world.run_without_faults(rng.random_range(0..16))?;
    world.budget = rng.random_range(0..=3);
    let calm = rng.random_range(8..80);
    run_random_steps(world, rng, calm)
}

/// Counts the schedules that started a restore. `RESTORED` counts those that finished one.
pub static RESTORES: AtomicU64 = AtomicU64::new(0);
pub static RESTORED: AtomicU64 = AtomicU64::new(0);

/// Runs a schedule that starts just after a whole cluster has died, leaving backups. It omits the case in which all
/// members are only paused while the store is wiped, because no evidence of them remains. `docs/runbook.md` documents
/// that limit.
pub fn gone_schedule(seed: u64, sabotage: Sabotage) -> anyhow::Result<()> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let tasks: u8 = rng.random_range(1..=4);
    if rng.random_ratio(1, 4) && rng.random_range(0..1_u64 << tasks) > 0 {
        return Ok(());
    }
    let faults = rng.random_range(0..=5);
    let calm = rng.random_range(8..80);
    let warm = rng.random_range(0..12);
    let mut world = World::gone(tasks, 0, 0, sabotage).run_without_faults(warm)?;
    world.budget = faults;
    run_random_steps(world, rng, calm)
}

/// Counts the schedules with a clean shutdown. `FOLLOWED` counts those in which a restore followed it.
pub static ENDED: AtomicU64 = AtomicU64::new(0);
pub static FOLLOWED: AtomicU64 = AtomicU64::new(0);

/// Runs a schedule that starts with new tasks and a single-node cluster that may shut down cleanly.
pub fn sole_schedule(seed: u64, sabotage: Sabotage) -> anyhow::Result<()> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let newcomers = rng.random_range(0..=2);
    let faults = rng.random_range(1..=5);
    let calm = rng.random_range(4..40);
    run_random_steps(World::sole(newcomers, faults, sabotage), rng, calm)
}

/// How long a new task waits for the only member, which is paused and has left DNS.
pub fn ticks_until_claim(sabotage: Sabotage) -> Option<u8> {
    let iterate = |world: &mut World, task: usize| {
        world.take(Step::Tick);
        world.take(Step::Round(task));
        while world.tasks[task].intent.is_some() {
            world.take(Step::Act(task, crate::model::steps::How::Answered));
        }
    };
    let mut world = World::sole(1, 2, sabotage).with_ecs();
    (0..2).for_each(|_| iterate(&mut world, 0));
    world.take(Step::Hit(0, Fault::Unlisted));
    world.take(Step::Hit(0, Fault::Pause));
    (0..20).find(|_| {
        iterate(&mut world, 1);
        world.store.claims.len() > 1
    })
}

fn run_random_steps(mut world: World, mut rng: SmallRng, calm: u32) -> anyhow::Result<()> {
    if world.sabotage == Sabotage::None && rng.random() {
        world = world.with_ecs();
    }
    let mut path = Vec::new();
    for _ in 0..LENGTH {
        let step = pick(&world, &mut rng, calm);
        let Some(step) = step else {
            break;
        };
        path.push(step);
        let (was_without_trace, generations) = (world.is_without_trace(), world.history.len());
        world.take(step);
        world
            .is_sound()
            .map_err(|why| anyhow!("{why}\nafter {path:?}{}", world.describe()))?;
        if was_without_trace && world.history.len() > generations {
            return Ok(());
        }
    }
    let by_survivors = world
        .history
        .iter()
        .filter(|f| !f.quorum_loss_survivors.is_empty());
    RECOVERED.fetch_add(u64::from(by_survivors.count() > 0), Ordering::Relaxed);
    let over = world.tasks.iter().filter(|task| {
        let label = task.disk.label.as_ref();
        label.is_some_and(|s| {
            !s.quorum_loss_survivors.is_empty() && s.membership_stage == Stage::Member
        }) && task.disk.has_collections
    });
    KEPT_DATA.fetch_add(over.count() as u64, Ordering::Relaxed);
    let restores = world
        .history
        .iter()
        .any(|formed| formed.has_unfinished_restore);
    RESTORES.fetch_add(u64::from(restores), Ordering::Relaxed);
    ENDED.fetch_add(u64::from(!world.store.ends.is_empty()), Ordering::Relaxed);
    let followed = world.history.iter().any(|formed| {
        let previous = formed.previous_generation.as_ref();
        let end = previous.and_then(|previous| world.store.ends.get(&previous.number));
        formed.has_unfinished_restore && end.map(|end| &end.generation) == previous
    });
    FOLLOWED.fetch_add(u64::from(followed), Ordering::Relaxed);
    let finished = |group: &Group| matches!(group.restore, Restore::Finished(_));
    let restored = world.groups.iter().any(finished);
    RESTORED.fetch_add(u64::from(restored), Ordering::Relaxed);
    world
        .converges()
        .map_err(|why| anyhow!("{why}\nafter {path:?}{}", world.describe()))
}

/// Picks the next step at random. About one step in `calm` is a fault.
fn pick(world: &World, rng: &mut SmallRng, calm: u32) -> Option<Step> {
    let mut steps = world.steps();
    if world.budget > 0 {
        let removed = (0..world.tasks.len()).filter(|i| world.possible(*i, Fault::Removed));
        steps.extend(removed.map(|i| Step::Hit(i, Fault::Removed)));
        for (back, late) in [(false, false), (false, true), (true, false), (true, true)] {
            let fault = Fault::CleanShutdown { back, late };
            let last = (0..world.tasks.len()).filter(|i| world.possible(*i, fault));
            steps.extend(last.map(|i| Step::Hit(i, fault)));
        }
    }
    let (rare, usual): (Vec<Step>, Vec<Step>) = steps.into_iter().partition(is_rare);
    let wanted = match rng.random_ratio(1, calm) {
        true if !rare.is_empty() => &rare,
        _ if usual.is_empty() => &rare,
        _ => &usual,
    };
    wanted.choose(rng).copied()
}

fn is_rare(step: &Step) -> bool {
    !matches!(
        step,
        Step::Round(_)
            | Step::Act(_, crate::model::steps::How::Answered)
            | Step::Tick
            | Step::Restore(_)
    )
}
