//! Scenarios in which the cluster loses quorum and the surviving tasks restore it, keeping their data.

use std::net::Ipv4Addr;

use anyhow::Context;
use planner::alarms::AlarmName;

use super::prelude::*;
use super::repairing::{Points, begin, end, setup_of_several};
use crate::ecs::Names;
use crate::ecs::cut::Cut;
use crate::ecs::task::Pause;

/// Checks that tasks which keep their disks and restart at other addresses, as containers do after a
/// reboot, recover their quorum with all data.
pub(super) const ADDRESSES_CHANGE: Scenario = Scenario {
    name: "addresses-change",
    about: "all tasks restart on their disks, most or all with new addresses: quorum recovery keeps the data",
    cases: &[
        case!("most", setup, addresses_change, 1),
        case!("all", all_moved, addresses_change, 0),
    ],
};

/// Qdrant exits if it can tell no peer of its new address for six seconds, and a quorum recovery begins no sooner.
fn all_moved(moved: &mut Setup) {
    setup(moved);
    moved.allowed.events.push("qdrant.exited");
    let crashes = [
        "exited with code 101",
        "Failed to recover Consensus from existing Raft state",
    ];
    moved.allowed.crashes.extend(crashes);
}

/// A simulated task cannot change its address, so this rewrites the addresses in each Raft state file instead.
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

/// Checks that when half of the voters die at once, the survivors continue as the next generation with their data.
/// Replacements may start at once or later, and none of them bootstraps an empty cluster.
pub(super) const HALF_LOST: Scenario = Scenario {
    name: "half-lost",
    about: "three of six tasks die at once: the survivors continue with their data as the next generation",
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
        world.ecs.shut_all_zones();
    }
    world.kill_all(&lost, "half of the voters die").await?;
    if !replaced {
        let left = world.size() - lost.len();
        world
            .repaired("half of the voters died without replacements", since, left)
            .await?;
        world.ecs.open_all_zones();
    }
    world
        .repaired("half of the voters died", since, world.size())
        .await?;
    points.more(world, 30).await?;
    end_with_one_new_generation(world, points).await
}

/// Checks that when two of three zones are lost at once, the third zone continues as the next generation. Its single
/// replica of each shard is then replicated to the replacement tasks.
pub(super) const TWO_ZONE_LOSS: Scenario = Scenario {
    name: "two-zone-loss",
    about: "every task in two zones dies at once: the third zone continues with its data",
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
    end_with_one_new_generation(world, points).await
}

/// Checks that a returning majority does not cause split brain. The majority's tasks are frozen, partitioned and
/// removed from DNS until the minority has recovered quorum. When they resume, they stop accepting writes within a time
/// limit, quarantine their data and rejoin.
pub(super) const MAJORITY_RETURNS: Scenario = Scenario {
    name: "majority-returns",
    about: "four of six tasks vanish until quorum is recovered, then return: they are fenced and rejoin",
    cases: &[case!("", returns_setup, majority_returns)],
};

/// How long a resumed task may still accept writes for the old generation.
const FENCING_TIMEOUT: Duration = Duration::from_secs(2);

fn returns_setup(returns: &mut Setup) {
    setup(returns);
    allow_return(returns);
}

pub(super) fn allow_return(returns: &mut Setup) {
    returns.breakable_network = true;
    returns.allowed.overlap = FENCING_TIMEOUT.as_secs_f64();
    returns.allowed.events.extend(super::returns::EVENTS);
    returns.allowed.alarms.extend(super::returns::ALARMS);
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
    world.fault(&all, "frozen, partitioned and removed from DNS");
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
    world.fault(&all, "reconnected and resumed");
    points.until_deaf(world, &away, FENCING_TIMEOUT).await?;
    world
        .repaired("the majority came back", since, world.size())
        .await?;
    if let Some(task) = away.iter().find(|task| !task.running()) {
        let detail = format!("{} has exited", task.name());
        return Err(Failure::new("a returning task rejoins", detail));
    }
    end_with_one_new_generation(world, points).await
}

/// Allows the second generation and the alarms that a quorum recovery causes.
fn setup(setup: &mut Setup) {
    setup_of_several(setup);
    setup.at_least = 6;
    setup.generations = 2;
    // A survivor's replica can be rebuilt before it rejoins. The extra one is dropped after two comparisons.
    let compared = ("ENTRYPOINT_DIVERGENCE_INTERVAL", "1s".to_owned());
    setup.env.push(compared);
    allow_quorum_recovery(setup);
}

pub(super) fn allow_quorum_recovery(setup: &mut Setup) {
    let more = [
        "requorum.claimed",
        "requorum.rests",
        "requorum.formed",
        "qdrant.killed",
        "action.failed",
    ];
    setup.allowed.events.extend(more);
    setup
        .allowed
        .alarms
        .extend([AlarmName::QuorumLost, AlarmName::QuorumRecovery]);
    // The survivors rejoin one at a time, which can take longer than the short loss timeout.
    setup.allowed.alarms.push(AlarmName::QuorumRecoveryStuck);
}

/// Returns all tasks in the given number of `zones`, plus `more` tasks from the next zone. Replicas are spread over the
/// zones, so the remaining tasks hold a replica of every shard.
fn of_zones(world: &World, zones: usize, more: usize) -> Vec<Arc<Task>> {
    let running = world.ecs.running();
    let mut letters: Vec<&str> = running.iter().map(|task| task.zone.as_str()).collect();
    letters.sort_unstable();
    letters.dedup();
    let within = |letters: &[&str]| {
        let in_zones = running
            .iter()
            .filter(|task| letters.contains(&task.zone.as_str()));
        in_zones.cloned().collect::<Vec<_>>()
    };
    let (whole, next) = letters.split_at(zones.min(letters.len()));
    let part = within(next.get(..1).unwrap_or_default());
    let mut chosen = within(whole);
    chosen.extend(part.into_iter().take(more));
    chosen
}

/// Marks every task as faulted, because quorum recovery also changes the survivors' replicas.
fn harm_all(world: &World) {
    for task in world.ecs.running() {
        world.repairing.harm(&task);
    }
}

/// Checks that exactly one new generation has formed and that no acknowledged write is lost.
async fn end_with_one_new_generation(world: &World, points: Points) -> Result<(), Failure> {
    let formed = world.efs.all_formed();
    if formed.len() != 2 {
        let detail = format!("generations {formed:?} have formed");
        return Err(Failure::new("exactly one new generation forms", detail));
    }
    end(world, points).await
}
