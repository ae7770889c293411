//! Checks a rolling update from the released version to this one and back, under writes. Each version must restore the
//! other's backup, and this version must prune the old version's backups when they expire. It must also recover
//! from a total loss on a store that only the old version has written.
//!
//! The case `too-old` needs the binary of [`older::REFUSED_RELEASE`] instead, so run the cases one by one.

use anyhow::{Context, ensure};
use planner::alarms::AlarmName;
use planner::records::backup::RESTIC_BACKUP_RECORD_FORMAT;

use super::lose_everything::{self, RESTORED, lose, restored};
use super::prelude::*;
use super::repairing::begin;
use super::restore_beside::under;
use super::rolling::{end, of_revision};
use super::scheduled_backups::{self, BACKUP_TIMEOUT};
use super::two_versions::{EVENTS, restore};
use crate::observe::logs::all_lines;
use crate::older;
use crate::world::backups::made;
use crate::world::backups::{self, Backup};
use crate::world::points::Points;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "released",
    about: "upgrade from the released entrypoint and roll back; each version restores the other's backup",
    cases: &[
        Case {
            name: "",
            tier: Tier::Gate,
            setup,
            run: |world| Box::pin(run(world)),
        },
        Case {
            name: "pruned",
            tier: Tier::Full,
            setup: |world| {
                scheduled_backups::frequent_backups_with_faults(world);
                let often = std::mem::take(&mut world.env);
                setup(world);
                (world.env, world.size, world.at_least) = (often, 3, 3);
                world.policy.percent.maximum = 200;
            },
            run: |world| Box::pin(pruned(world)),
        },
        Case {
            name: "total-loss",
            tier: Tier::Gate,
            setup: |world| {
                lose_everything::setup(world);
                let of_the_loss = std::mem::take(&mut world.allowed.events);
                setup(world);
                world.allowed.events.extend(of_the_loss);
                (world.size, world.at_least) = (3, 3);
            },
            run: |world| Box::pin(total_loss(world)),
        },
        // Not in the gate, which would have to build one more release with all its dependencies.
        case!("too-old", setup_too_old, too_old),
    ],
};

pub(super) fn setup(setup: &mut Setup) {
    super::rolling::setup(setup, 100, 117);
    setup.released = Some(older::NEWEST_RELEASE);
    setup.longest = Duration::from_secs(900);
    // On-demand backups only.
    setup.env = vec![
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", "24h".to_owned()),
    ];
    setup.allowed.events.extend(EVENTS);
    setup.allowed.events.extend(super::restore_beside::EVENTS);
}

/// Revision 1 of the task definition always runs the version under test.
pub(super) const THIS: u32 = 1;

async fn run(world: &World) -> Result<(), Failure> {
    let released = deploy_release(world)?;
    let points = begin(world).await?;
    let (then, backup) = (points.acknowledged(), made(world).await?);

    rolled(world, &points, THIS, "this version was rolled out").await?;
    listed_and_verified(world, &backup).await?;
    restore(world, &points, &backup, then, under("from-the-released")).await?;
    let (then, backup) = (points.acknowledged(), made(world).await?);

    rolled(
        world,
        &points,
        released,
        "the released version was rolled out again",
    )
    .await?;
    restore(world, &points, &backup, then, under("from-this")).await?;
    end(world, points).await
}

/// Deploys the release, and returns its revision.
pub(super) fn deploy_release(world: &World) -> Result<u32, Failure> {
    Ok(world
        .ecs
        .deploy(older::image(&world.qdrant, world.folder())?))
}

/// Checks that this version restores the released version's backup after all tasks and disks are lost.
async fn total_loss(world: &World) -> Result<(), Failure> {
    deploy_release(world)?;
    let mut points = begin(world).await?;
    let (then, backup) = (points.acknowledged(), made(world).await?);
    let format = backup.manifest.as_ref().map(|manifest| manifest.format);
    if format != Some(RESTIC_BACKUP_RECORD_FORMAT) {
        let detail = format!("backup {} has format {format:?}", backup.id);
        return Err(Failure::new(
            "the release writes its default format",
            detail,
        ));
    }
    // Block launches until the old tasks have exited, so that the two versions never run together.
    let old = world.ecs.running();
    world.ecs.shut_all_zones();
    let since = lose(world, &mut points, then).await?;
    let exited = || old.iter().all(|task| task.ended().is_some()).then_some(());
    world
        .aim("the exit of the old tasks", RESTORED, exited)
        .await?;
    world.ecs.roll_out(THIS);
    world.ecs.open_all_zones();
    restored(world, points, since, backup.id).await?;
    of_revision(world, THIS)
}

/// Checks that this version deletes the released version's expired backups, except the pinned one.
async fn pruned(world: &World) -> Result<(), Failure> {
    let mut released = older::image(&world.qdrant, world.folder())?;
    released
        .env
        .insert("ENTRYPOINT_BACKUP_KEEP_ALL".to_owned(), "600s".to_owned());
    world.ecs.deploy(released);
    let points = begin(world).await?;
    let pinned = scheduled_backups::next(world).await?;
    let id = pinned.id.to_string();
    command(
        world,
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
        .aim(
            "the deletion of the old backups",
            BACKUP_TIMEOUT,
            only_the_pinned,
        )
        .await
        .map_err(|late| late.violates("exactly the pinned backup is kept"))?;
    pinned.verify().context("the pinned backup")?;
    end(world, points).await
}

/// Checks that this version's commands read the released version's backup.
async fn listed_and_verified(world: &World, backup: &Backup) -> Result<(), Failure> {
    for verb in ["list", "verify"] {
        let output = command(world, &[verb]).await?;
        if !output.contains(&backup.id.to_string()) {
            return Err(Failure::new(
                "the released version's backup is readable",
                format!("backup {verb}: {output}"),
            ));
        }
    }
    Ok(())
}

/// Runs the backup command with the leader's entrypoint binary and returns its standard output.
async fn command(world: &World, arguments: &[&str]) -> Result<String, Failure> {
    let (program, store) = (&world.leader()?.program, world.efs.records());
    let mut command = tokio::process::Command::new(program);
    command.arg("backup").args(arguments).env_clear();
    command.env("ENTRYPOINT_STORE", format!("file://{}", store.display()));
    command.env("ENTRYPOINT_BACKUP_INTERVAL", "24h");
    command.env("ENTRYPOINT_QDRANT_BIN", &world.qdrant.program);
    let output = command.output().await.context("run the entrypoint")?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(Failure::new(
            "the backup command succeeds",
            format!("{arguments:?}: {output:?}"),
        )),
    }
}

pub(super) async fn rolled(
    world: &World,
    points: &Points,
    revision: u32,
    what: &str,
) -> Result<(), Failure> {
    let begun = world.rolls(what)?;
    world.ecs.roll_out(revision);
    world.rolled(begun, world.size()).await?;
    of_revision(world, revision)?;
    points.more(world, 30).await
}

/// How long ECS leaves a refused task running. An old leader would have drained a task several times over.
const REFUSED_FOR: Duration = Duration::from_secs(30);
const REFUSAL: &str = "deploy 0.5.0 first";

fn setup_too_old(world: &mut Setup) {
    setup(world);
    world.released = Some(older::REFUSED_RELEASE);
    (world.size, world.at_least) = (3, 3);
    // With room for only one more task, the deployment looks blocked to the old leader.
    world.policy.percent.maximum = 134;
    world.policy.rollback.unready = Some(REFUSED_FOR);
    world.allowed.alarms.push(AlarmName::NotAMember);
    world.allowed.blocked = vec![REFUSAL];
}

/// Checks that this version refuses to join a release that is too old, whose tasks all go on until ECS has rolled back.
async fn too_old(world: &World) -> Result<(), Failure> {
    let released = world
        .ecs
        .deploy(older::image(&world.qdrant, world.folder())?);
    let points = begin(world).await?;
    let old = world.ecs.running();
    let begun = world.rolls("this version was refused and rolled back")?;
    world.ecs.roll_out(THIS);
    let ours = || {
        Vec::from_iter(
            world
                .ecs
                .tasks()
                .into_iter()
                .filter(|it| it.revision == THIS),
        )
    };
    let refusal = || all_lines(ours()).find(|it| it.text.contains(REFUSAL));
    world.aim("the refusal", timing::REST, refusal).await?;
    points.more(world, 30).await?;
    made(world).await?;
    world.rolled(begun, world.size()).await?;
    of_revision(world, released)?;
    nothing_was_disturbed(&old, &ours())
        .map_err(|why| Failure::new("a refused task harms nothing", format!("{why:#}")))?;
    end(world, points).await
}

fn nothing_was_disturbed(old: &[Arc<Task>], refused: &[Arc<Task>]) -> anyhow::Result<()> {
    for task in old {
        let is_kept = task.running() && task.stopping().is_none();
        ensure!(is_kept, "{} was stopped", task.name());
    }
    for line in all_lines(refused.to_vec()) {
        ensure!(line.event != "qdrant.started", "{}", line.text);
    }
    for line in all_lines(old.to_vec()) {
        let is_drain = line.event == "evacuation.begun";
        let is_admission = line.event.starts_with("grant.")
            && refused.iter().any(|task| line.text.contains(&task.id));
        ensure!(!is_drain && !is_admission, "{}", line.text);
    }
    Ok(())
}
