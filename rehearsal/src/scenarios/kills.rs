//! Scenarios in which tasks die and are replaced while the cluster keeps its quorum.

use super::prelude::*;
use super::repairing::{
    begin, end, follower, kill_all_and_repair, kill_and_repair, setup, setup_of_several,
};
use crate::observe::copies::Look;

/// Proves that replacement is not a single stroke of luck: two tasks die one after the other.
pub(super) const REPLACE_TWO: Scenario = Scenario {
    name: "replace-two",
    about: "two tasks die, one after the other; both are replaced",
    cases: &[case!("", three_tasks, replace_two)],
};

async fn replace_two(world: &World) -> Result<(), Failure> {
    form(world).await?;
    replace(world, World::leader, "the leader").await?;
    replace(world, ordinary, "an ordinary member").await
}

/// Proves that a replacement may get the very address of the dead task: the entry with our own
/// address is a dead peer, and no reason to wait or to believe in it.
pub(super) const ADDRESS_REUSE: Scenario = Scenario {
    name: "address-reuse",
    about: "the replacement gets the dead task's address",
    cases: &[case!("", three_tasks, address_reuse)],
};

async fn address_reuse(world: &World) -> Result<(), Failure> {
    world.ecs.reuse_addresses();
    form(world).await?;
    let dead = ordinary(world)?;
    world.kill(&dead, "its address will be used again").await?;
    let sample = world.rest(world.size()).await?;
    let heirs = sample
        .running()
        .filter(|view| view.address == dead.address.to_string())
        .count();
    match heirs {
        1 => Ok(()),
        _ => Err(Failure::new("the address is used again", sample.describe())),
    }
}

/// Proves that nothing hangs on the first task: the founder dies and is replaced, and all copies
/// come back.
pub(super) const KILL_FIRST: Scenario = Scenario {
    name: "kill-first",
    about: "the founder dies under load: its peer leaves, its copies come back",
    cases: &[case!(
        "",
        setup,
        kill_one,
        World::founder,
        "the first task died"
    )],
};

/// Proves that the controller is no single point either: the task beside the Raft leader dies, and
/// the next one finds the timers running.
pub(super) const KILL_LEADER: Scenario = Scenario {
    name: "kill-leader",
    about: "the Raft leader and its controller die under load: another controller repairs",
    cases: &[case!("", setup, kill_one, World::leader, "the leader died")],
};

async fn kill_one(world: &World, victim: Choose, why: &str) -> Result<(), Failure> {
    let points = begin(world).await?;
    kill_and_repair(world, &points, &victim(world)?, why).await?;
    end(world, points).await
}

/// Proves that repair can be repeated: tasks chosen by the seed die one after the other
/// (`--times`), and each time everything comes back.
pub(super) const KILL_ANY: Scenario = Scenario {
    name: "kill-any",
    about: "any task dies, one after the other (--times): repaired each time",
    cases: &[case!("", setup, kill_any)],
};

async fn kill_any(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let times = world.times.unwrap_or(3);
    for time in 1..=times {
        let victim = world.any(&world.ecs.running())?;
        let why = format!("death {time} of {times}");
        kill_and_repair(world, &points, &victim, &why).await?;
    }
    end(world, points).await
}

/// Proves that two tasks of different zones can die at once: four of six voters are a quorum, and
/// each shard has a copy left.
pub(super) const KILL_TWO: Scenario = Scenario {
    name: "kill-two",
    about: "two tasks in different zones die at once under load",
    cases: &[case!("", setup_of_several, kill_two)],
};

async fn kill_two(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let first = world.any(&world.ecs.running())?;
    let mut others = world.ecs.running();
    others.retain(|task| task.zone != first.zone);
    let second = world.any(&others)?;
    kill_all_and_repair(world, &[first, second], "two tasks died at once").await?;
    end(world, points).await
}

/// Proves that a whole zone can be lost: every task of one zone dies at once, no shard loses more
/// than one copy, and the replacements get them back.
pub(super) const ZONE_LOSS: Scenario = Scenario {
    name: "zone-loss",
    about: "every task of one zone dies at once under load",
    cases: &[case!("", setup_of_several, zone_loss)],
};

async fn zone_loss(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let zone = world.any(&world.ecs.running())?.zone.clone();
    let mut tasks = world.ecs.running();
    tasks.retain(|task| task.zone == zone);
    kill_all_and_repair(world, &tasks, "a zone was lost").await?;
    end(world, points).await
}

/// Proves that a plan survives its controller: a member dies, and as soon as its removal or a
/// transfer has begun, so does the leader. The next controller ends what was begun.
pub(super) const CONTROLLER_DIES_MID_PLAN: Scenario = Scenario {
    name: "controller-dies-mid-plan",
    about: "a member dies, and the controller in the middle of healing that",
    cases: &[
        case!("at-removal", setup_of_several, mid_plan, removing),
        case!("at-transfer", setup_of_several, mid_plan, transferring),
    ],
};

/// Whether repair has begun, given the dead peer.
type Begun = fn(&Look, u64) -> bool;

/// A copy of the dead peer was dropped, or it is out already.
fn removing(look: &Look, dead: u64) -> bool {
    let Some(view) = look.newest() else {
        return false;
    };
    let collections = view.collections.iter().flatten();
    let mut shards = collections.flat_map(|(_, there)| there.shards.values());
    let out = view
        .raft
        .as_ref()
        .is_some_and(|raft| !raft.peers.contains_key(&dead));
    out || !shards.any(|copies| copies.contains_key(&dead))
}

/// A copy is on its way.
fn transferring(look: &Look, _: u64) -> bool {
    !look.transfers().is_empty()
}

async fn mid_plan(world: &World, begun: Begun) -> Result<(), Failure> {
    let points = begin(world).await?;
    let member = follower(world)?;
    let dead = peer_of(world, &member)?;
    let since = world.timeline.now();
    world.kill(&member, "an ordinary member").await?;
    let watcher = world.watcher()?;
    let seen = || begun(&watcher.latest(), dead).then_some(());
    world
        .aim("the first step of healing", timing::REPAIRED, seen)
        .await?;
    world
        .kill(&world.leader()?, "its controller is healing")
        .await?;
    let fault = "a member and then the controller died";
    world.repaired(fault, since, world.size()).await?;
    end(world, points).await
}

fn peer_of(world: &World, task: &Task) -> Result<u64, Failure> {
    let look = world.watcher()?.latest();
    let holder = look
        .holders
        .iter()
        .find(|holder| holder.task == task.number);
    let peer = holder.and_then(|holder| holder.peer());
    peer.ok_or_else(|| Failure::new("a member answers", task.name()))
}

/// Proves that a transfer whose target dies does not stand in the way: it is aborted, and the copy
/// is made elsewhere.
pub(super) const DEAD_DURING_TRANSFER: Scenario = Scenario {
    name: "dead-during-transfer",
    about: "a member dies, and then the task that its copy is on the way to",
    cases: &[case!("", setup_of_several, dead_during_transfer)],
};

async fn dead_during_transfer(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let member = follower(world)?;
    let since = world.timeline.now();
    world.kill(&member, "an ordinary member").await?;
    let watcher = world.watcher()?;
    let target = || {
        let look = watcher.latest();
        let (_, transfer) = look.transfers().into_iter().next()?;
        world.ecs.task(&format!("t{}", look.task_of(transfer.to)?))
    };
    let target = world.aim("a transfer", timing::REPAIRED, target).await?;
    world.kill(&target, "a copy is on its way to it").await?;
    let fault = "a member and then the target of its copy died";
    world.repaired(fault, since, world.size()).await?;
    end(world, points).await
}
