//! Scenarios in which the cluster loses its quorum and the survivors recover it with their data.

use std::net::Ipv4Addr;

use anyhow::Context;

use super::prelude::*;
use super::repairing::{Points, begin, end, setup_of_several};
use crate::ecs::Names;
use crate::ecs::cut::Cut;
use crate::ecs::task::Pause;

/// Proves that tasks which keep their disks and restart at other addresses, as containers do after a
/// reboot, recover their quorum with all data.
pub(super) const ADDRESSES_CHANGE: Scenario = Scenario {
    name: "addresses-change",
    about: "all tasks restart on their disks, most or all at other addresses: quorum recovery keeps the data",
    cases: &[
        case!("most", setup, addresses_change, 1),
        case!("all", setup, addresses_change, 0),
    ],
};

/// A simulated task cannot change its address, so the disks are made to remember another one.
async fn addresses_change(world: &World, unmoved: usize) -> Result<(), Failure> {
    let points = begin(world).await?;
    harm_all(world);
    let tasks = world.ecs.running();
    let since = world.timeline.now();
    world.fault(&tasks.iter().collect::<Vec<_>>(), "every process is killed");
    tasks.iter().for_each(|task| world.ecs.take_down(task));
    for task in &tasks {
        if let Some(process) = task.process() {
            process.wait().await;
        }
        let path = task.disk.join("storage/raft_state.json");
        let mut state = std::fs::read_to_string(&path).context("read a Raft state")?;
        for moved in tasks.iter().skip(unmoved) {
            let [a, b, c, d] = moved.address.octets();
            let former = Ipv4Addr::new(a, b, c, d ^ 0x80);
            state = state.replace(&format!("//{}:", moved.address), &format!("//{former}:"));
        }
        std::fs::write(&path, state).context("write a Raft state")?;
    }
    for task in &tasks {
        world.ecs.bring_up(task).await?;
    }
    world
        .repaired("the addresses changed", since, world.size())
        .await?;
    points.more(world, 30).await?;
    end(world, points).await
}

/// Proves that half of the voters can die at once: the other half goes on as the next generation with
/// its data, whether replacements come at once or only later, and no empty one founds.
pub(super) const HALF_LOST: Scenario = Scenario {
    name: "half-lost",
    about: "three of six die at once: the survivors go on with their data, exactly one generation on",
    cases: &[
        case!("replaced", setup, half_lost, true),
        case!("unreplaced", setup, half_lost, false),
    ],
};

async fn half_lost(world: &World, replaced: bool) -> Result<(), Failure> {
    let points = begin(world).await?;
    harm_all(world);
    let lost = of_zones(world, 1, 1);
    let since = world.timeline.now();
    if !replaced {
        no_replacements(world, true);
    }
    world.kill_all(&lost, "half of the voters die").await?;
    if !replaced {
        let left = world.size() - lost.len();
        world
            .repaired("half died and nobody came", since, left)
            .await?;
        no_replacements(world, false);
    }
    world
        .repaired("half of the voters died", since, world.size())
        .await?;
    points.more(world, 30).await?;
    one_more(world, points).await
}

/// Proves that two of three zones can be lost at once: the third goes on as the next generation with
/// the one copy of every shard that it holds, and the replacements get theirs from there.
pub(super) const TWO_ZONE_LOSS: Scenario = Scenario {
    name: "two-zone-loss",
    about: "every task of two zones dies at once: the third goes on with its data",
    cases: &[case!("", setup, two_zone_loss)],
};

async fn two_zone_loss(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    harm_all(world);
    let since = world.timeline.now();
    world
        .kill_all(&of_zones(world, 2, 0), "two zones are lost")
        .await?;
    world
        .repaired("two zones were lost", since, world.size())
        .await?;
    points.more(world, 30).await?;
    one_more(world, points).await
}

/// Proves that a majority that was given up and comes back does no harm: it stood still, out of reach
/// and out of DNS, for so long that the minority went on without it. On waking it takes no writes for
/// longer than a bound, keeps its data aside and joins anew.
pub(super) const MAJORITY_RETURNS: Scenario = Scenario {
    name: "majority-returns",
    about: "four of six vanish until the others have gone on, and wake: fenced, and new peers",
    cases: &[case!("", returns_setup, majority_returns)],
};

/// Who wakes takes writes of the generation that has ended for no longer.
const FENCED: Duration = Duration::from_secs(2);

fn returns_setup(returns: &mut Setup) {
    setup(returns);
    returns.breakable_network = true;
    returns.allowed.overlap = FENCED.as_secs_f64();
    let woken = ["store.*", "peer.back", "disk.set_aside"];
    returns.allowed.events.extend(woken);
}

async fn majority_returns(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    harm_all(world);
    let away = of_zones(world, 2, 0);
    let since = world.timeline.now();
    let network = Cut::off(&away, &world.network)?;
    for task in &away {
        task.pause(Pause::Whole);
        Names::deregister(&world.dns, &task.id);
    }
    let all: Vec<&Arc<Task>> = away.iter().collect();
    world.fault(&all, "they stand still, out of reach and out of DNS");
    let left = world.size() - away.len();
    world.repaired("the majority vanished", since, left).await?;
    points.more(world, 30).await?;

    harm_all(world);
    let since = world.timeline.now();
    drop(network);
    for task in &away {
        Names::register(&world.dns, &task.id, task.address);
        task.resume();
    }
    world.fault(&all, "they are back and go on");
    points.until_deaf(world, &away, FENCED).await?;
    world
        .repaired("the majority came back", since, world.size())
        .await?;
    if let Some(task) = away.iter().find(|task| !task.running()) {
        let detail = format!("{} has ended", task.name());
        return Err(Failure::new("who comes back joins anew", detail));
    }
    one_more(world, points).await
}

/// The world of such a scenario: one generation more is formed, with alarms.
fn setup(setup: &mut Setup) {
    setup_of_several(setup);
    setup.at_least = 6;
    setup.generations = 2;
    let more = [
        "alarm",
        "requorum.*",
        "qdrant.*",
        "action.failed",
        "heal.refused",
    ];
    setup.allowed.events.extend(more);
}

/// The tasks of so many zones, and so many of the next one: as copies are spread over the zones, one
/// copy of every shard is left with the others.
fn of_zones(world: &World, zones: usize, more: usize) -> Vec<Arc<Task>> {
    let running = world.ecs.running();
    let mut letters: Vec<&str> = running.iter().map(|task| task.zone.as_str()).collect();
    letters.sort_unstable();
    letters.dedup();
    let within = |letters: &[&str]| {
        let there = running
            .iter()
            .filter(|task| letters.contains(&task.zone.as_str()));
        there.cloned().collect::<Vec<_>>()
    };
    let (whole, next) = letters.split_at(zones.min(letters.len()));
    let part = within(next.get(..1).unwrap_or_default());
    let mut chosen = within(whole);
    chosen.extend(part.into_iter().take(more));
    chosen
}

/// Whatever is done to the others, also the survivors' copies come and go until it is repaired.
fn harm_all(world: &World) {
    for task in world.ecs.running() {
        world.repairing.harm(&task);
    }
}

/// No task is launched from now on, or again.
fn no_replacements(world: &World, none: bool) {
    for task in world.ecs.tasks() {
        world.ecs.shut_zone(&task.zone, none);
    }
}

/// Nothing that was acknowledged is lost, and there is exactly one generation more than before.
async fn one_more(world: &World, points: Points) -> Result<(), Failure> {
    let formed = world.efs.all_formed();
    if formed.len() != 2 {
        let detail = format!("{formed:?} are formed");
        return Err(Failure::new("one generation more", detail));
    }
    end(world, points).await
}
