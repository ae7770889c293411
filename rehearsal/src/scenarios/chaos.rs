//! Proves nothing in particular, and by that what nobody thought of: faults chosen by the seed (`--seed`),
//! one or two at a time, as many as `--faults` says or for as long as `--for` says. After each everything
//! is repaired and every copy compared with what was acknowledged, point by point.
//!
//! What would lose data by its nature is not drawn: no more than two tasks are hit before that is repaired.

use std::time::Instant;

use super::prelude::*;
use super::repairing::{Points, begin_under, end};
use super::rolling::{good, setup};
use super::victims::Who;
use crate::dns::Mode;
use crate::ecs::cut::Cut;
use crate::efs::{Efs, Fault};
use crate::world::absence::Away;
use crate::world::points::TURNOVER;

/// See the head of this file.
pub const SCENARIO: Scenario = Scenario {
    name: "chaos",
    about: "random faults by --seed, for as long as --for says: every copy compared after each",
    cases: &[Case {
        name: "",
        setup: |world| {
            setup(world, 100, 117);
            world.at_least = 6;
            world.longest = Duration::from_secs(3600);
            world.policy.rebalancing = true;
            world.breakable_store = Efs::cannot_break().is_none();
            world.breakable_network = Cut::cannot().is_none();
            // As Qdrant has it unless it is told otherwise.
            world.least = 1;
            // Who was away is told by everybody that it was removed.
            world.allowed.events.extend(super::returns::EVENTS);
        },
        run: |world| Box::pin(run(world)),
    }],
};

/// What may happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bad {
    /// The tasks end at once, with their disks.
    Kill(Who),
    /// ECS stops them.
    Stop(Who),
    /// Qdrant alone ends at once; its entrypoint and its disk stay.
    Crash(Who),
    /// They are away for a time.
    Away(Who, Away),
    Deploy,
    RollBack,
    ScaleOut,
    StoreHangs,
    StoreSlow,
    DnsEmpty,
    DnsStale,
}

const ALL: [Bad; 22] = [
    Bad::Kill(Who::Follower),
    Bad::Kill(Who::Leader),
    Bad::Kill(Who::Zone),
    Bad::Stop(Who::Follower),
    Bad::Stop(Who::Leader),
    Bad::Crash(Who::Follower),
    Bad::Crash(Who::Leader),
    Bad::Away(Who::Follower, Away::Frozen),
    Bad::Away(Who::Leader, Away::Frozen),
    Bad::Away(Who::Zone, Away::Frozen),
    Bad::Away(Who::Follower, Away::CutOff),
    Bad::Away(Who::Leader, Away::CutOff),
    Bad::Away(Who::Zone, Away::CutOff),
    Bad::Away(Who::Follower, Away::CutOffFromStore),
    Bad::Away(Who::Zone, Away::CutOffFromStore),
    Bad::Deploy,
    Bad::RollBack,
    Bad::ScaleOut,
    Bad::StoreHangs,
    Bad::StoreSlow,
    Bad::DnsEmpty,
    Bad::DnsStale,
];

impl Bad {
    /// Whether this machine can do it.
    fn possible(self, world: &World) -> bool {
        let Setup {
            breakable_network: network,
            breakable_store: store,
            ..
        } = world.setup;
        match self {
            Self::Away(_, Away::CutOff) => network,
            Self::Away(_, Away::CutOffFromStore) => network && store,
            Self::StoreHangs | Self::StoreSlow => store,
            _ => true,
        }
    }

    /// Whether it goes on until it is ended.
    fn lasts(self) -> bool {
        !matches!(
            self,
            Self::Kill(_) | Self::Stop(_) | Self::Crash(_) | Self::Deploy | Self::RollBack
        )
    }

    /// How many tasks it hits.
    fn hits(self) -> usize {
        match self {
            Self::Kill(who) | Self::Stop(who) | Self::Crash(who) | Self::Away(who, _) => {
                match who {
                    Who::Zone => 2,
                    Who::Follower | Who::Leader => 1,
                }
            }
            _ => 0,
        }
    }
}

/// For so long tasks that were away are written to on their return, whatever they answer.
const RETURNED: Duration = Duration::from_secs(4);
/// The longest that a fault lasts, in seconds: several times what it takes to make a copy anew.
const LONGEST: usize = 20;

async fn run(world: &World) -> Result<(), Failure> {
    let mut points = begin_under(world, TURNOVER).await?;
    let begun = Instant::now();
    let able: Vec<Bad> = ALL.into_iter().filter(|bad| bad.possible(world)).collect();
    let draw = || able.get(world.draw(able.len())).copied();
    for number in 1.. {
        let enough = match world.lasting {
            Some(time) => begun.elapsed() >= time,
            None => number > world.faults,
        };
        if enough {
            break;
        }
        let mut faults: Vec<Bad> = draw().into_iter().collect();
        let hit: usize = faults.iter().map(|bad| bad.hits()).sum();
        let second = draw().filter(|bad| hit + bad.hits() <= 2 && !faults.contains(bad));
        faults.extend(second.filter(|_| world.draw(2) == 0));
        let names: Vec<String> = faults.iter().map(|bad| format!("{bad:?}")).collect();
        let name = names.join(" and ");
        world.step(format!("fault {number}: {name}"));
        if let Err(failure) = one(world, &mut points, &faults, &name).await {
            tell(world);
            return Err(failure);
        }
    }
    match tell(world) {
        0 => end(world, points).await,
        wrong => {
            let detail =
                format!("{wrong} points were wrong on a copy after everything was repaired");
            Err(Failure::new("no acknowledged point is lost", detail))
        }
    }
}

/// Says what came of each kind of fault; gives how many points were wrong.
fn tell(world: &World) -> usize {
    let tried = world.repairing.tried();
    for (name, tried) in &tried {
        world.step(format!("{name}: {tried}"));
    }
    tried.values().map(|tried| tried.wrong()).sum()
}

/// Makes faults at once, ends them, waits until all is repaired and compares.
async fn one(
    world: &World,
    points: &mut Points,
    faults: &[Bad],
    name: &str,
) -> Result<(), Failure> {
    points.gap();
    let before = points.written();
    let (mut hit, mut away) = (Vec::new(), Vec::new());
    for bad in faults {
        let tasks = happen(world, *bad, &hit).await?;
        if let Bad::Away(_, how) = bad {
            away.push((tasks.clone(), world.send_away(&tasks, *how)?));
        }
        hit.extend(tasks);
    }
    if faults.iter().any(|bad| bad.lasts()) {
        let time = Duration::from_secs(1 + world.draw(LONGEST) as u64);
        world.never("nothing breaks", time, |_| None).await?;
    }
    if faults.iter().any(|bad| bad.lasts() && bad.hits() == 0) {
        store(world, Fault::None);
        names(world, Mode::Normal);
        world.ecs.scale(world.size());
    }
    let since = world.timeline.now();
    let begun = world.rolls(name)?;
    let mut back = Vec::new();
    for (tasks, absence) in away {
        world.bring_back(absence);
        back.extend(tasks);
    }
    let direct = points.directly(&back, RETURNED).await?.len();
    world.rolled(begun, world.size()).await?;
    let repaired = world.timeline.now() - since;
    let (gap, written) = (points.gap(), points.written() - before + direct as u64);
    let wrong = points.compare(world).await?;
    if !wrong.is_none() {
        world.step(format!("after {name}: {wrong}"));
    }
    world
        .repairing
        .try_one(name, |tried| tried.add(written, repaired, gap, &wrong));
    Ok(())
}

/// Begins a fault among the tasks that are not hit yet; gives those that it is about.
async fn happen(world: &World, bad: Bad, hit: &[Arc<Task>]) -> Result<Vec<Arc<Task>>, Failure> {
    let mut tasks = Vec::new();
    match bad {
        Bad::Kill(who) => {
            tasks = who.choose(world, hit)?;
            world.kill_all(&tasks, "a fault").await?;
        }
        Bad::Stop(who) => {
            tasks = who.choose(world, hit)?;
            tasks.iter().for_each(|task| world.stop(task, "a fault"));
        }
        Bad::Crash(who) => {
            tasks = who.choose(world, hit)?;
            for task in &tasks {
                world.repairing.harm(task);
                world.fault(&[task], "kill -9 of its Qdrant alone");
                task.crash();
            }
        }
        Bad::Away(who, _) => tasks = who.choose(world, hit)?,
        Bad::Deploy => {
            world.ecs.deploy(good());
        }
        Bad::RollBack => world.ecs.roll_out(1),
        Bad::ScaleOut => world.ecs.scale(world.size() + 2),
        Bad::StoreHangs => store(world, Fault::Hang),
        Bad::StoreSlow => store(world, Fault::Slow(timing::CHECK)),
        Bad::DnsEmpty => names(world, Mode::Empty),
        Bad::DnsStale => names(world, Mode::Stale),
    }
    Ok(tasks)
}

fn store(world: &World, fault: Fault) {
    if world.setup.breakable_store {
        world.efs.set(fault);
        world.fault(&[], format!("store: {fault:?}"));
    }
}

fn names(world: &World, mode: Mode) {
    world.dns.change(|behaviour| behaviour.mode = mode);
    world.fault(&[], format!("DNS: {mode:?}"));
}
