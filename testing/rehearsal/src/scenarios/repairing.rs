//! Shared steps of the repair scenarios: the default collection, the write load and the final audit.

use super::prelude::*;
pub(super) use crate::verdict::repaired::Wanted;
pub(super) use crate::world::points::Points;
use crate::world::points::{LIGHT, Load};

/// The default test collection.
pub(super) const COLLECTION: &str = "points";
/// Two shards with three replicas each, which gives one replica per task on six tasks.
pub(super) const USUAL: Wanted = Wanted {
    shards: 2,
    copies: 3,
};
/// Number of writes between two faults, so that each fault hits a busy cluster.
const BETWEEN: u64 = 30;

/// The default setup of a repair scenario.
pub(super) fn setup(setup: &mut Setup) {
    setup.at_least = 4;
    setup.repairs = true;
    // These scenarios kill tasks on purpose.
    setup.allowed.events = vec!["peer.gone"];
}

/// The setup for overlapping faults. A repair step may then fail and be retried, because it is already done or because
/// Qdrant silently drops a membership change while another is in progress (conformance.rs).
pub(super) fn setup_of_several(several: &mut Setup) {
    setup(several);
    // With fewer tasks, losing two could cause quorum loss.
    several.at_least = 5;
    several.allowed.events.push("heal.failed");
}

/// Forms a cluster, creates the default collection, starts the load and waits until the replicas are placed.
pub(super) async fn begin(world: &World) -> Result<Points, Failure> {
    begin_with(world, USUAL).await
}

/// Like [`begin`], with the given shard and replica counts.
pub(super) async fn begin_with(world: &World, wanted: Wanted) -> Result<Points, Failure> {
    form(world).await?;
    let since = world.timeline.now();
    world.create(&world.leader()?, COLLECTION, wanted).await?;
    writing(world, "the collection was created", since).await
}

/// Like [`begin`], with the given load.
pub(super) async fn begin_under(world: &World, load: Load) -> Result<Points, Failure> {
    form(world).await?;
    let since = world.timeline.now();
    world.create(&world.leader()?, COLLECTION, USUAL).await?;
    writing_under(world, "the collection was created", since, load).await
}

/// Starts the load on the newly created collection, and waits until its replicas are spread over the zones.
pub(super) async fn writing(world: &World, fault: &str, since: f64) -> Result<Points, Failure> {
    writing_under(world, fault, since, LIGHT).await
}

async fn writing_under(
    world: &World,
    fault: &str,
    since: f64,
    load: Load,
) -> Result<Points, Failure> {
    let points = Points::start(world, COLLECTION, load).await?;
    world.repaired(fault, since, world.size()).await?;
    points.more(world, BETWEEN).await?;
    Ok(points)
}

/// Kills one task and waits until the cluster is repaired.
pub(super) async fn kill_and_repair(
    world: &World,
    points: &Points,
    task: &Arc<Task>,
    why: &str,
) -> Result<(), Failure> {
    let since = world.timeline.now();
    world.kill(task, why).await?;
    world.repaired(why, since, world.size()).await?;
    points.more(world, BETWEEN).await
}

/// Kills several tasks at once and waits until the cluster is repaired.
pub(super) async fn kill_all_and_repair(
    world: &World,
    tasks: &[Arc<Task>],
    why: &str,
) -> Result<(), Failure> {
    let since = world.timeline.now();
    world.kill_all(tasks, why).await?;
    world.repaired(why, since, world.size()).await
}

/// Returns the running tasks except the leader and those in `but`.
pub(super) fn followers(world: &World, but: &[&Arc<Task>]) -> Result<Vec<Arc<Task>>, Failure> {
    let leader = world.leader()?.number;
    let mut tasks = world.ecs.running();
    tasks.retain(|task| {
        task.number != leader && but.iter().all(|other| other.number != task.number)
    });
    Ok(tasks)
}

/// Picks a random task other than the leader.
pub(super) fn follower(world: &World) -> Result<Arc<Task>, Failure> {
    world.any(&followers(world, &[])?)
}

/// Like [`end`], but also checks that no read has failed. For scenarios in which no task dies abruptly.
pub(super) async fn end_unnoticed(world: &World, points: Points) -> Result<(), Failure> {
    let tally = points.audit(world).await?;
    match tally.failed_reads {
        0 => Ok(()),
        failed => Err(Failure::new(
            "no read fails",
            format!("{failed} reads failed: {:?}", tally.complaints),
        )),
    }
}

/// Stops the load and checks that no acknowledged write is lost.
pub(super) async fn end(world: &World, points: Points) -> Result<(), Failure> {
    points.audit(world).await.map(drop)
}
