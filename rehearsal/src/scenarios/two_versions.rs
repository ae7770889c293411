//! Proves that a newer Qdrant can be rolled out and taken back under writes and deletions, each time with a task
//! lost in the middle; that no files go from the newer to the older one; and that a backup of each is restored by
//! the other, one of the newer only when the older has tried it or a person wants it.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, bail};
use entrypoint::backup::restore_request::Ask;
use planner::records::backup::VerificationLevel;

use super::corrupt_backup::made;
use super::lose_everything::{lose, restored_within};
use super::prelude::*;
use super::repairing::{COLLECTION, Points, begin, begin_under, end, setup_of_several};
use super::restore_beside::{asked, finished, restored, under};
use super::rolling::of_revision;
use crate::ecs::Change;
use crate::ecs::deployment::Percent;
use crate::older;
use crate::tools::Qdrant;
use crate::world::backups::{self, Backup};
use crate::world::carried::Carried;
use crate::world::deletions::Deletions;
use crate::world::points::TURNOVER;

/// See the head of this file.
pub(crate) const SCENARIO: Scenario = Scenario {
    name: "two-versions",
    about: "a newer Qdrant is rolled out and taken back, and each restores a backup of the other",
    cases: &[
        Case {
            name: "there-and-back",
            setup: |world| setup(world, "off"),
            run: |world| Box::pin(there_and_back(world)),
        },
        Case {
            name: "lost-after-a-rollback",
            setup: |lost| {
                setup(lost, "1s");
                lost.generations = 2;
                lost.allowed.events.push("alarm");
            },
            run: |world| Box::pin(lost_after_a_rollback(world)),
        },
    ],
};

/// What entrypoints start as Qdrant.
const BINARY: &str = "ENTRYPOINT_QDRANT_BIN";
/// Silence is counted, a cluster is formed, and every file is tried before anything is restored.
const TRIED_AND_RESTORED: Duration = Duration::from_secs(150);

/// What backups and restores say while tasks are replaced.
pub(super) const EVENTS: [&str; 8] = [
    "restore.*",
    "set.missed",
    "set.part_failed",
    "set.given_up",
    "set.incomplete",
    "set.not_taken",
    "set.not_lent",
    "store.lost",
];

fn setup(setup: &mut Setup, verifications: &str) {
    setup_of_several(setup);
    setup.at_least = 4;
    setup.older = true;
    setup.longest = Duration::from_secs(900);
    setup.policy.percent = Percent {
        minimum: 100,
        maximum: 117,
    };
    setup.env = vec![
        // By hand alone.
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", "24h".to_owned()),
        ("ENTRYPOINT_RESTORE", "auto".to_owned()),
        ("ENTRYPOINT_BACKUP_VERIFY", verifications.to_owned()),
    ];
    let events = ["handover.short", "protection.*"];
    setup.allowed.events.extend(events);
    setup.allowed.events.extend(EVENTS);
}

fn runs(program: &Path) -> Change {
    Change {
        env: [(BINARY.to_owned(), program.display().to_string())].into(),
        ..Change::default()
    }
}

async fn there_and_back(world: &World) -> Result<(), Failure> {
    let older = older::beside(&world.qdrant, world.folder())?;
    let old = world.ecs.deploy(runs(&older.program));
    let points = begin_under(world, TURNOVER).await?;
    let (of_older, then) = backup(world, &points, &older).await?;

    let new = world.ecs.deploy(runs(&world.qdrant.program));
    rolled(world, &points, new, "the newer Qdrant was rolled out").await?;
    restore(world, &points, &of_older, then, under("from-the-older")).await?;
    let (of_newer, then) = backup(world, &points, &world.qdrant).await?;

    let carried = Carried::watch(world, COLLECTION)?;
    world.ecs.roll_out(old);
    rolled(world, &points, old, "the older Qdrant was rolled out again").await?;
    let shards = carried.sent_to_older()?;
    world.step(format!(
        "{shards} shards went to the older Qdrant, point by point"
    ));
    let from_newer = under("from-the-newer");
    match asked(world, &of_newer, from_newer.clone()).await {
        Ok(job) => return Err(Failure::new("a person is asked first", format!("{job:?}"))),
        Err(why) if why.to_string().contains("--newer-qdrant") => {}
        Err(why) => return Err(why),
    }
    let wanted = Ask {
        newer_qdrant: true,
        ..from_newer
    };
    restore(world, &points, &of_newer, then, wanted).await?;
    end(world, points).await
}

/// Everything is lost while the newest backup is of a newer Qdrant than the one that runs from then on.
async fn lost_after_a_rollback(world: &World) -> Result<(), Failure> {
    let older = older::beside(&world.qdrant, world.folder())?;
    let points = begin(world).await?;
    let (backup, then) = backup(world, &points, &world.qdrant).await?;
    let program = older.program.display().to_string();
    world.ecs.change(BINARY, &program);
    let mut points = points;
    let since = lose(world, &mut points, then).await?;
    restored_within(
        world,
        points,
        since,
        backup.id,
        world.size(),
        TRIED_AND_RESTORED,
    )
    .await?;
    let release = older::release(&older)?;
    let all = backups::all(world)?;
    let again = all.iter().find(|there| there.id == backup.id);
    let verifications = again
        .context("the backup is still there")?
        .verifications()?;
    let tried = verifications.iter().filter(|verification| {
        verification.level == VerificationLevel::L2 && verification.qdrant == release
    });
    let files = backup.files()?.len();
    match tried.count() {
        tried if tried >= files => Ok(()),
        tried => {
            let detail = format!("{tried} of {files} files were, by {release}");
            Err(Failure::new(
                "the older Qdrant has tried the backup before",
                detail,
            ))
        }
    }
}

/// A whole backup that this Qdrant made, and what was acknowledged before it.
async fn backup(
    world: &World,
    points: &Points,
    by: &Qdrant,
) -> Result<(Backup, BTreeMap<u64, u64>), Failure> {
    let then = points.acknowledged();
    let backup = made(world).await?;
    backup
        .verify()
        .with_context(|| format!("backup {}", backup.id))?;
    let release = older::release(by)?;
    let made_by = backup
        .manifest
        .as_ref()
        .map(|made| made.source.qdrant.as_str());
    if made_by != Some(release.as_str()) {
        let detail = format!("backup {} says {made_by:?}, not {release}", backup.id);
        return Err(Failure::new("a backup says which Qdrant made it", detail));
    }
    world.step(format!("backup {} is of Qdrant {release}", backup.id));
    points.more(world, 10).await?;
    Ok((backup, then))
}

/// Waits until every task is of this revision, with one of them lost in the middle and points that come and go.
async fn rolled(world: &World, points: &Points, revision: u32, what: &str) -> Result<(), Failure> {
    let begun = world.rolls(what)?;
    // One is lost while another one goes.
    world.watcher()?.require(Some(1));
    // The stand-in knows no filters.
    let deletions = match world.standin {
        true => None,
        false => Some(Deletions::start(world, COLLECTION)?),
    };
    let before = over(world);
    let half = before + world.size() / 2;
    let bound = timing::ROLL * u32::try_from(world.size()).unwrap_or(u32::MAX);
    world
        .until("the end of half of the old tasks", bound, |_| {
            match over(world) {
                over if over >= half => Ok(()),
                over => bail!("{over} have ended"),
            }
        })
        .await?;
    world.kill(&ordinary(world)?, "in the middle of it").await?;
    world.rolled(begun, world.size()).await?;
    of_revision(world, revision)?;
    if let Some(deletions) = deletions {
        let deleted = deletions.end().await?;
        world.step(format!(
            "{deleted} points were written and deleted by a filter meanwhile"
        ));
    }
    points.more(world, 30).await
}

fn over(world: &World) -> usize {
    let tasks = world.ecs.tasks();
    tasks.iter().filter(|task| task.ended().is_some()).count()
}

/// The collection out of this backup, beside the one that is served.
pub(super) async fn restore(
    world: &World,
    points: &Points,
    backup: &Backup,
    then: BTreeMap<u64, u64>,
    wanted: Ask,
) -> Result<(), Failure> {
    let name = wanted.new_name.clone().context("it has a name")?;
    let job = asked(world, backup, wanted).await?;
    finished(world, &job).await?;
    restored(world, points, &name.0, then).await
}
