//! Checks upgrading and downgrading Qdrant under writes and deletions, with a task killed midway each time. No snapshot
//! may be transferred from the newer version to the older one. Each version restores the other's backup; the older one
//! does so only after a test restore or with the operator's consent.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, bail};
use planner::records::backup::VerificationLevel;
use planner::restore::request::RestoreRequest;

use super::lose_everything::{lose, restored_within};
use super::prelude::*;
use super::repairing::{COLLECTION, Points, begin, begin_under, end, setup_of_several};
use super::restore_beside::{asked, finished, restored, under};
use super::rolling::of_revision;
use crate::ecs::Change;
use crate::ecs::deployment::Percent;
use crate::older;
use crate::tools::Qdrant;
use crate::world::backups::made;
use crate::world::backups::{self, Backup};
use crate::world::carried::Carried;
use crate::world::points::TURNOVER;
use crate::world::points::deletions::Deletions;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "two-versions",
    about: "Qdrant is upgraded and rolled back, and each version restores the other's backup",
    cases: &[
        Case {
            name: "there-and-back",
            tier: Tier::Full,
            setup: |world| setup(world, "off"),
            run: |world| Box::pin(there_and_back(world)),
        },
        Case {
            name: "lost-after-a-rollback",
            tier: Tier::Full,
            setup: |lost| {
                setup(lost, "1s");
                lost.generations = 2;
                super::lose_everything::allow_total_loss(lost);
            },
            run: |world| Box::pin(lost_after_a_rollback(world)),
        },
    ],
};

/// The variable that selects the Qdrant binary.
const BINARY: &str = "ENTRYPOINT_QDRANT_BIN";
/// Time limit for disaster recovery: the loss timeout, the bootstrap, a test restore of every file, and the restore.
const TRIED_AND_RESTORED: Duration = Duration::from_secs(150);

/// Warnings that backups and restores may log while tasks are replaced.
pub(super) const EVENTS: [&str; 7] = [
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
        // On-demand backups only.
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", "24h".to_owned()),
        ("ENTRYPOINT_RESTORE", "auto".to_owned()),
        ("ENTRYPOINT_BACKUP_VERIFY", verifications.to_owned()),
    ];
    let events = ["handover.short", "protection.refused", "protection.lost"];
    setup.allowed.events.extend(events);
    setup.allowed.events.extend(EVENTS);
    setup.allowed.events.extend(super::restore_beside::EVENTS);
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
        "{shards} shards were transferred to the older Qdrant by streaming records"
    ));
    let from_newer = under("from-the-newer");
    match asked(world, &of_newer, from_newer.clone()).await {
        Ok(job) => {
            return Err(Failure::new(
                "restoring a newer Qdrant's backup needs the operator's consent",
                format!("{job:?}"),
            ));
        }
        Err(why) if why.to_string().contains("--newer-qdrant") => {}
        Err(why) => return Err(why),
    }
    let wanted = RestoreRequest {
        allow_newer_qdrant_backup: true,
        ..from_newer
    };
    restore(world, &points, &of_newer, then, wanted).await?;
    end(world, points).await
}

/// Checks a total loss after a rollback, when the new tasks run an older Qdrant than the one that made the newest
/// backup.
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
    let again = all.iter().find(|stored| stored.id == backup.id);
    let verifications = again
        .context("the backup no longer exists")?
        .verifications()?;
    let tried = verifications.iter().filter(|verification| {
        verification.level == VerificationLevel::L2 && verification.qdrant_version == release
    });
    let files = backup.files()?.len();
    match tried.count() {
        tried if tried >= files => Ok(()),
        tried => {
            let detail = format!("{tried} of {files} files were test-restored by {release}");
            Err(Failure::new(
                "the older Qdrant test-restores the backup first",
                detail,
            ))
        }
    }
}

/// Takes a complete backup and checks that it records the version of the Qdrant build `by`. Also returns the writes
/// acknowledged before the backup.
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
        .map(|made| made.provenance.qdrant_version.as_str());
    if made_by != Some(release.as_str()) {
        let detail = format!("backup {} records {made_by:?}, not {release}", backup.id);
        return Err(Failure::new("a backup records its Qdrant version", detail));
    }
    world.step(format!("backup {} was made by Qdrant {release}", backup.id));
    points.more(world, 10).await?;
    Ok((backup, then))
}

/// Waits until every task runs this revision. In the meantime, writes and deletes points, and kills one task halfway
/// through.
async fn rolled(world: &World, points: &Points, revision: u32, what: &str) -> Result<(), Failure> {
    let begun = world.rolls(what)?;
    // One task is killed while another is stopping, so a shard may be down to one replica.
    world.watcher()?.require(Some(1));
    // The stand-in Qdrant does not support filters, which the deletions need.
    let deletions = match world.standin {
        true => None,
        false => Some(Deletions::start(world, COLLECTION)?),
    };
    let before = world.exited();
    let half = before + world.size() / 2;
    let bound = timing::ROLL * u32::try_from(world.size()).unwrap_or(u32::MAX);
    world
        .until(
            "half of the old tasks have exited",
            bound,
            |_| match world.exited() {
                exited if exited >= half => Ok(()),
                exited => bail!("{exited} have exited"),
            },
        )
        .await?;
    world
        .kill(&ordinary(world)?, "halfway through the rolling update")
        .await?;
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

/// Restores the collection from `backup` under a new name, and checks its points.
pub(super) async fn restore(
    world: &World,
    points: &Points,
    backup: &Backup,
    then: BTreeMap<u64, u64>,
    wanted: RestoreRequest,
) -> Result<(), Failure> {
    let name = wanted
        .new_name
        .clone()
        .context("the restore request has no new name")?;
    let job = asked(world, backup, wanted).await?;
    finished(world, &job).await?;
    restored(world, points, &name.0, then).await
}
