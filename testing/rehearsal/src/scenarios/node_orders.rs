//! Checks `entrypoint node` and `entrypoint status --check` under load, each through a task that is not the leader.

use super::prelude::*;
use super::repairing::{begin, end, end_unnoticed, follower, setup};
use super::rescue::command;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "node-orders",
    about: "an operator restarts and replaces nodes, and is refused where that would endanger a shard",
    cases: &[
        case!("restart", restarting, restart),
        case!("replace", replacing, replace_nodes, true),
        case!(
            "replace-by-exit",
            three_without_permission,
            replace_nodes,
            false
        ),
    ],
};

fn restarting(restarting: &mut Setup) {
    setup(restarting);
    restarting.size = 4;
    let minimum = ("ENTRYPOINT_REPLICATION_FACTOR", "off".into());
    restarting.env.push(minimum);
    // A write that the restart interrupts advances the clocks of only some replicas.
    restarting.allowed.events.push("divergence.suspect");
}

fn replacing(replacing: &mut Setup) {
    setup(replacing);
    replacing.size = 4;
    replacing.allowed.events.push("steward.paused");
}

fn three_without_permission(three: &mut Setup) {
    replacing(three);
    (three.size, three.at_least) = (3, 3);
}

fn expect_refusal(answer: anyhow::Result<String>, reason: &str) -> Result<(), Failure> {
    match answer {
        Err(why) if why.to_string().contains(reason) => Ok(()),
        other => Err(Failure::new(
            "the order is refused with its reason",
            format!("expected {reason:?}: {other:?}"),
        )),
    }
}

/// Waits until every task exits with 0 from `status --check`, or warns only of the disk, which is that of the host.
async fn until_all_agree(world: &World, since: f64) -> Result<(), Failure> {
    world.repaired("the order", since, world.size()).await?;
    let deadline = tokio::time::Instant::now() + world.patience(timing::REST);
    for task in world.ecs.running() {
        while let Err(why) = command(&task, &["status", "--check"]).await {
            let shown = command(&task, &["status"]).await?;
            if shown.contains("ATTENTION A node is low on disk space\n") {
                break;
            }
            if tokio::time::Instant::now() > deadline {
                return Err(Failure::late("the verdict is ok", format!("{why}{shown}")));
            }
            tokio::time::sleep(timing::LOOK).await;
        }
    }
    Ok(())
}

fn qdrant_starts(task: &Task) -> usize {
    let log = std::fs::read_to_string(&task.log).unwrap_or_default();
    log.matches(r#""qdrant.started""#).count()
}

/// A follower restarts, and then the leader.
async fn restart(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    for target in [follower(world)?, world.leader()?] {
        let (through, since, starts) = (
            follower(world)?,
            world.timeline.now(),
            qdrant_starts(&target),
        );
        command(&through, &["node", "restart", &target.id, "--dry-run"]).await?;
        command(&through, &["node", "restart", &target.id]).await?;
        let has_restarted = || (qdrant_starts(&target) == starts + 1).then_some(());
        world
            .aim("one restart", timing::REST, has_restarted)
            .await?;
        settled(world).await?;
        until_all_agree(world, since).await?;
    }
    let direct = crate::direct::Direct::new()?;
    let (leader, weight) = (world.leader()?, super::restore_in_use::WEIGHT);
    world.repairing.unpromised("alone");
    let host = leader.address.to_string();
    direct
        .create(&host, "alone", weight, world.size(), 1)
        .await?;
    let answer = command(&leader, &["node", "restart", &follower(world)?.id]).await;
    expect_refusal(answer, "has no other Active replica")?;
    end(world, points).await
}

/// A follower is replaced, and then the leader.
async fn replace_nodes(world: &World, may_call_ecs: bool) -> Result<(), Failure> {
    if may_call_ecs {
        world.ecs.permit_stop_task();
    }
    let points = begin(world).await?;
    let (target, through) = (follower(world)?, world.leader()?);
    command(&through, &["pause", "--reason", "a drill", "--for", "1h"]).await?;
    let answer = command(&through, &["node", "replace", &target.id]).await;
    expect_refusal(answer, "a drill")?;
    command(&through, &["resume"]).await?;
    for target in [target, world.leader()?] {
        until_all_agree(world, world.timeline.now()).await?;
        let (through, since) = (follower(world)?, world.timeline.now());
        let other = super::repairing::followers(world, &[&target])?;
        // With three tasks, no other task can take the replicas before this one has gone.
        if world.size() == 3 {
            world.repairing.harm(&target);
        }
        command(&through, &["node", "replace", &target.id]).await?;
        let second = command(&through, &["node", "replace", &world.any(&other)?.id]).await;
        expect_refusal(second, "cannot replace the node")?;
        world
            .aim("the task's exit", timing::ROLL, || target.ended())
            .await?;
        until_all_agree(world, since).await?;
    }
    match may_call_ecs {
        true => end_unnoticed(world, points).await,
        false => end(world, points).await,
    }
}
