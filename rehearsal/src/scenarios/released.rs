//! Proves that a cluster of the released version becomes one of this version in a rollout, and goes back, under
//! writes; and that a backup made by either is restored by the other.

use std::collections::BTreeMap;

use anyhow::Context;

use super::corrupt_backup::made;
use super::prelude::*;
use super::restore_beside::{asked, finished, restored, under};
use super::rolling::{begin, end, of_revision};
use super::two_versions::EVENTS;
use crate::ecs::Change;
use crate::older;
use crate::world::backups::Backup;
use crate::world::points::Points;

/// See the head of this file.
pub const SCENARIO: Scenario = Scenario {
    name: "released",
    about: "from the released version of the entrypoint to this one and back, each with a backup of the other",
    cases: &[Case {
        name: "",
        setup,
        run: |world| Box::pin(run(world)),
    }],
};

fn setup(setup: &mut Setup) {
    super::rolling::setup(setup, 100, 117);
    setup.released = true;
    setup.longest = Duration::from_secs(900);
    // By hand alone.
    setup.env = vec![
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", "24h".to_owned()),
    ];
    setup.allowed.events.extend(EVENTS);
}

/// The first revision of every world runs this version.
const THIS: u32 = 1;

async fn run(world: &World) -> Result<(), Failure> {
    let released = world.ecs.deploy(Change {
        program: Some(older::entrypoint()?),
        ..Change::default()
    });
    let points = begin(world).await?;
    let backup = made_with(world, &points).await?;

    rolled(world, &points, THIS, "this version was rolled out").await?;
    listed_and_verified(world, &backup.0).await?;
    restore(world, &points, backup, "from-the-released").await?;
    let backup = made_with(world, &points).await?;

    rolled(world, &points, released, "the released version came back").await?;
    restore(world, &points, backup, "from-this").await?;
    end(world, points).await
}

/// A backup by hand, and what was acknowledged before it.
async fn made_with(
    world: &World,
    points: &Points,
) -> Result<(Backup, BTreeMap<u64, u64>), Failure> {
    let then = points.acknowledged();
    Ok((made(world).await?, then))
}

/// This version's commands read what the released one has written.
async fn listed_and_verified(world: &World, backup: &Backup) -> Result<(), Failure> {
    let (program, store) = (&world.leader()?.program, world.efs.records());
    for verb in ["list", "verify"] {
        let mut command = tokio::process::Command::new(program);
        command.args(["backup", verb]).env_clear();
        command.env("ENTRYPOINT_STORE", format!("file://{}", store.display()));
        command.env("ENTRYPOINT_BACKUP_INTERVAL", "24h");
        command.env("ENTRYPOINT_QDRANT_BIN", &world.qdrant.program);
        let said = command.output().await.context("run the entrypoint")?;
        let names = String::from_utf8_lossy(&said.stdout).contains(&backup.id.to_string());
        if !said.status.success() || !names {
            return Err(Failure::new(
                "an old backup is read",
                format!("{verb}: {said:?}"),
            ));
        }
    }
    Ok(())
}

/// Brings it back beside what is served.
async fn restore(
    world: &World,
    points: &Points,
    (backup, then): (Backup, BTreeMap<u64, u64>),
    name: &str,
) -> Result<(), Failure> {
    let job = asked(world, &backup, under(name)).await?;
    finished(world, &job).await?;
    restored(world, points, name, then).await
}

async fn rolled(world: &World, points: &Points, revision: u32, what: &str) -> Result<(), Failure> {
    let begun = world.rolls(what)?;
    world.ecs.roll_out(revision);
    world.rolled(begun, world.size()).await?;
    of_revision(world, revision)?;
    points.more(world, 30).await
}
