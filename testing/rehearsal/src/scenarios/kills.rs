//! Scenarios in which tasks die and are replaced while the cluster keeps its quorum.

use super::prelude::*;
use super::repairing::{
    begin, end, follower, kill_all_and_repair, kill_and_repair, setup, setup_of_several,
};
use crate::observe::copies::Look;

/// Checks that replacement is repeatable: two tasks die, one after the other.
pub(super) const REPLACE_TWO: Scenario = Scenario {
    name: "replace-two",
    about: "two tasks die, one after the other; both are replaced",
    cases: &[case!("", two_kills, replace_two)],
};

async fn replace_two(world: &World) -> Result<(), Failure> {
    form(world).await?;
    replace(world, World::leader, "the leader").await?;
    replace(world, ordinary, "an ordinary member").await
}

/// Checks that a replacement may reuse the dead task's address. It must treat the Raft peer with its own address as
/// dead.
pub(super) const ADDRESS_REUSE: Scenario = Scenario {
    name: "address-reuse",
    about: "the replacement gets the dead task's address",
    cases: &[case!("", three_tasks, address_reuse)],
};

async fn address_reuse(world: &World) -> Result<(), Failure> {
    world.ecs.reuse_addresses();
    form(world).await?;
    let dead = ordinary(world)?;
    world.kill(&dead, "its address will be reused").await?;
    let sample = world.rest(world.size()).await?;
    let reusing = sample
        .running()
        .filter(|view| view.address == dead.address.to_string())
        .count();
    match reusing {
        1 => Ok(()),
        _ => Err(Failure::new("the address is reused", sample.describe())),
    }
}

/// Checks that nothing depends on the bootstrap node: it dies and is replaced, and all replicas are rebuilt.
pub(super) const KILL_FIRST: Scenario = Scenario {
    name: "kill-first",
    about: "the bootstrap node dies under load: its peer is removed and its replicas are rebuilt",
    cases: &[case!(
        "",
        setup,
        kill_one,
        World::founder,
        "the first task died"
    )],
};

/// Checks that the controller is not a single point of failure: the Raft leader's task dies, and the next controller
/// takes over with its failure timers already running.
pub(super) const KILL_LEADER: Scenario = Scenario {
    name: "kill-leader",
    about: "the Raft leader and its controller die under load: another controller repairs",
    cases: &[case!("", setup, kill_one, World::leader, "the leader died").in_the_gate()],
};

async fn kill_one(world: &World, victim: Choose, why: &str) -> Result<(), Failure> {
    let points = begin(world).await?;
    kill_and_repair(world, &points, &victim(world)?, why).await?;
    end(world, points).await
}

/// Checks that repair is repeatable: `--times` random tasks die one after the other, and the cluster recovers each
/// time.
pub(super) const KILL_ANY: Scenario = Scenario {
    name: "kill-any",
    about: "random tasks die one after the other (--times): the cluster is repaired each time",
    cases: &[case!("", setup, kill_any)],
};

async fn kill_any(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let times = world.times.unwrap_or(3);
    for time in 1..=times {
        let victim = world.any(&world.ecs.running())?;
        let why = format!("kill {time} of {times}");
        kill_and_repair(world, &points, &victim, &why).await?;
    }
    end(world, points).await
}

/// Checks that two tasks in different zones can die at once: four of six voters are a quorum, and each shard keeps a
/// replica.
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

/// Checks that the cluster survives the loss of a zone: no shard loses more than one replica, and the lost replicas are
/// rebuilt on the replacement tasks.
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

/// Checks that a repair survives a controller failover: a member dies, and the leader dies as soon as the peer removal
/// or a transfer has started. The next controller finishes the repair.
pub(super) const CONTROLLER_DIES_MID_PLAN: Scenario = Scenario {
    name: "controller-dies-mid-plan",
    about: "a member dies, and then the controller dies during the repair",
    cases: &[
        case!("at-removal", setup_of_several, mid_plan, removing),
        case!("at-transfer", setup_of_several, mid_plan, transferring),
    ],
};

/// A predicate for whether the repair has begun. The second argument is the dead peer's id.
type Begun = fn(&Look, u64) -> bool;

/// Whether the dead peer's replica has been dropped, or the peer has been removed.
fn removing(look: &Look, dead: u64) -> bool {
    let Some(view) = look.newest() else {
        return false;
    };
    let collections = view.collections.iter().flatten();
    let mut shards = collections.flat_map(|(_, collection)| collection.shards.values());
    let out = view
        .raft
        .as_ref()
        .is_some_and(|raft| !raft.peers.contains_key(&dead));
    out || !shards.any(|copies| copies.contains_key(&dead))
}

/// Whether a shard transfer is running.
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
        .aim("the first repair step", timing::REPAIRED, seen)
        .await?;
    world
        .kill(&world.leader()?, "its controller is repairing the cluster")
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
    peer.ok_or_else(|| Failure::new("a member responds", task.name()))
}

/// Checks that a transfer whose target dies is aborted, and that the replica is built elsewhere.
pub(super) const DEAD_DURING_TRANSFER: Scenario = Scenario {
    name: "dead-during-transfer",
    about: "a member dies, and then the target of the transfer that replaces its replica",
    cases: &[case!("", setup_of_several, dead_during_transfer)],
};

async fn dead_during_transfer(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let member = follower(world)?;
    let since = world.timeline.now();
    world.kill(&member, "an ordinary member").await?;
    let target = world.transfer_target().await?;
    world
        .kill(&target, "it is the target of a transfer")
        .await?;
    let fault = "a member and then a transfer target died";
    world.repaired(fault, since, world.size()).await?;
    end(world, points).await
}
