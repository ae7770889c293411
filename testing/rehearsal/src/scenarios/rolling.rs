//! Shared setup and steps of the rolling update scenarios.

use anyhow::ensure;

use super::prelude::*;
use super::repairing::begin_under;
pub(super) use super::repairing::{Points, end_unnoticed as end};
use crate::ecs::Change;
use crate::ecs::deployment::Percent;
use crate::ecs::{agent, api};
use crate::world::points::HEAVY;

/// A dummy environment variable that makes a new revision differ from the previous one. Qdrant ignores it.
const MARK: &str = "REVISION_OF_THE_REHEARSAL";

/// If backups are on, the write log asks for one soon after the first collection, and a stop can interrupt it.
pub(super) const INTERRUPTED_BACKUP: [&str; 3] =
    ["set.given_up", "set.part_failed", "set.incomplete"];

/// The default setup of a rolling update, with task protection and the ECS API.
pub(super) fn setup(setup: &mut Setup, minimum: usize, maximum: usize) {
    super::repairing::setup(setup);
    setup.heavy = true;
    setup.longest = Duration::from_secs(420);
    setup.policy.percent = Percent { minimum, maximum };
    // Allow these warnings. Tasks start and stop constantly, so a repair step may already be done. ECS refuses to
    // protect a new task while it has old ones to stop. A stopping task may have to exit before its replicas have
    // moved; a separate invariant limits how many replicas may be missing.
    setup.allowed.events.extend([
        "heal.failed",
        "handover.short",
        "protection.refused",
        "protection.lost",
    ]);
}

/// Like [`setup`], but without the ECS agent endpoint and the ECS API.
pub(super) fn setup_without_ecs_apis(blind: &mut Setup, minimum: usize, maximum: usize) {
    setup(blind, minimum, maximum);
    blind.policy.agent = agent::Mode::Absent;
    blind.policy.api = api::Mode::Absent;
}

/// Forms a cluster and starts a load of 500 writes per second.
pub(super) async fn begin(world: &World) -> Result<Points, Failure> {
    begin_under(world, HEAVY).await
}

/// Returns a harmless change that creates a new revision.
pub(super) fn good() -> Change {
    Change {
        env: [(MARK.to_owned(), "next".to_owned())].into(),
        ..Change::default()
    }
}

/// Deploys a working revision and waits until the rolling update has finished.
pub(super) async fn roll_out(world: &World, points: &Points) -> Result<(), Failure> {
    let begun = world.rolls("a new revision was rolled out")?;
    let revision = world.ecs.deploy(good());
    world.rolled(begun, world.size()).await?;
    of_revision(world, revision)?;
    points.more(world, 100).await
}

/// Checks that every running task has this revision.
pub(super) fn of_revision(world: &World, revision: u32) -> Result<(), Failure> {
    match world
        .ecs
        .running()
        .iter()
        .find(|task| task.revision != revision)
    {
        Some(task) => {
            let detail = format!("{} runs revision {}", task.name(), task.revision);
            Err(Failure::new("every task runs the target revision", detail))
        }
        None => Ok(()),
    }
}

/// Waits until `count` of the initial tasks have exited.
pub(super) async fn replaced(world: &World, count: usize) -> Result<(), Failure> {
    let bound = timing::ROLL * u32::try_from(count + 1).unwrap_or(u32::MAX);
    let what = format!("{count} old tasks have exited");
    world
        .until(&what, bound, |_| {
            let tasks = world.ecs.tasks();
            let old = tasks.iter().take(world.size());
            let ended = old.filter(|task| task.ended().is_some()).count();
            ensure!(ended >= count, "{ended} have exited");
            Ok(())
        })
        .await
        .map(drop)
}
