//! Proves that a cluster of the released version becomes one of this version in a rollout, and goes back, under
//! writes; that a backup made by either is restored by the other; and that the old backups go in their time.

use anyhow::Context;

use super::corrupt_backup::made;
use super::prelude::*;
// The light load: to the released version, which does not name its Qdrant, copies go point by point.
use super::repairing::begin;
use super::restore_beside::under;
use super::rolling::{end, of_revision};
use super::scheduled_backups::{self, PATIENCE};
use super::two_versions::{EVENTS, restore};
use crate::older;
use crate::world::backups::{self, Backup};
use crate::world::points::Points;

/// See the head of this file.
pub(crate) const SCENARIO: Scenario = Scenario {
    name: "released",
    about: "from the released version of the entrypoint to this one and back, each with a backup of the other",
    cases: &[
        Case {
            name: "",
            setup,
            run: |world| Box::pin(run(world)),
        },
        Case {
            name: "pruned",
            setup: |world| {
                scheduled_backups::often_and_broken(world);
                let often = std::mem::take(&mut world.env);
                setup(world);
                (world.env, world.size, world.at_least) = (often, 3, 3);
                world.policy.percent.maximum = 200;
                world.allowed.events.extend([
                    "set.given_up",
                    "set.incomplete",
                    "set.part_failed",
                    "set.not_taken",
                ]);
            },
            run: |world| Box::pin(pruned(world)),
        },
    ],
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
    let released = world
        .ecs
        .deploy(older::image(&world.qdrant, world.folder())?);
    let points = begin(world).await?;
    let (then, backup) = (points.acknowledged(), made(world).await?);

    rolled(world, &points, THIS, "this version was rolled out").await?;
    listed_and_verified(world, &backup).await?;
    restore(world, &points, &backup, then, under("from-the-released")).await?;
    let (then, backup) = (points.acknowledged(), made(world).await?);

    rolled(world, &points, released, "the released version came back").await?;
    restore(world, &points, &backup, then, under("from-this")).await?;
    end(world, points).await
}

/// This version deletes the backups of the released one when their time has come, all but the pinned one.
async fn pruned(world: &World) -> Result<(), Failure> {
    let mut released = older::image(&world.qdrant, world.folder())?;
    released
        .env
        .insert("ENTRYPOINT_KEEP_ALL".to_owned(), "600s".to_owned());
    world.ecs.deploy(released);
    let points = begin(world).await?;
    let pinned = scheduled_backups::next(world).await?;
    let id = pinned.id.to_string();
    command(
        world,
        OLD_NAMES,
        &["pin", &id, "--reason", "to stay", "--owner", "rehearsal"],
    )
    .await?;
    let last = scheduled_backups::next(world).await?.id;
    rolled(world, &points, THIS, "this version was rolled out").await?;
    let only_the_pinned = || {
        let all = backups::all(world).ok()?;
        let old = all.iter().map(|backup| backup.id).filter(|id| *id <= last);
        old.eq([pinned.id]).then_some(())
    };
    world
        .aim("the end of the old backups", PATIENCE, only_the_pinned)
        .await?;
    pinned.verify().context("the pinned backup")?;
    end(world, points).await
}

/// This version's commands read what the released one has written, by their new names and by the old ones.
async fn listed_and_verified(world: &World, backup: &Backup) -> Result<(), Failure> {
    for names in [NEW_NAMES, OLD_NAMES] {
        for verb in ["list", "verify"] {
            let said = command(world, names, &[verb]).await?;
            if !said.contains(&backup.id.to_string()) {
                return Err(Failure::new(
                    "an old backup is read",
                    format!("{} {verb}: {said}", names.command),
                ));
            }
        }
    }
    Ok(())
}

/// What a version calls the backup command and the variable of the backup interval.
#[derive(Clone, Copy)]
struct Names {
    command: &'static str,
    interval: &'static str,
}

const NEW_NAMES: Names = Names {
    command: "backup",
    interval: "ENTRYPOINT_BACKUP_INTERVAL",
};

/// Both versions know these.
const OLD_NAMES: Names = Names {
    command: "snapshots",
    interval: "ENTRYPOINT_SETS",
};

/// What the backup command of the leader's version prints.
async fn command(world: &World, names: Names, arguments: &[&str]) -> Result<String, Failure> {
    let (program, store) = (&world.leader()?.program, world.efs.records());
    let mut command = tokio::process::Command::new(program);
    command.arg(names.command).args(arguments).env_clear();
    command.env("ENTRYPOINT_STORE", format!("file://{}", store.display()));
    command.env(names.interval, "24h");
    command.env("ENTRYPOINT_QDRANT_BIN", &world.qdrant.program);
    let said = command.output().await.context("run the entrypoint")?;
    match said.status.success() {
        true => Ok(String::from_utf8_lossy(&said.stdout).into_owned()),
        false => Err(Failure::new(
            "a command ends well",
            format!("{arguments:?}: {said:?}"),
        )),
    }
}

async fn rolled(world: &World, points: &Points, revision: u32, what: &str) -> Result<(), Failure> {
    let begun = world.rolls(what)?;
    world.ecs.roll_out(revision);
    world.rolled(begun, world.size()).await?;
    of_revision(world, revision)?;
    points.more(world, 30).await
}
