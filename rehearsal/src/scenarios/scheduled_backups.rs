//! Proves that backups are made by the clock under writes, that each is whole, that old ones go,
//! that a backup survives the controller that began it, and that who asks for one gets one, and not
//! two.

use anyhow::{Context, bail};

use super::prelude::*;
use super::repairing::{USUAL, begin, end, follower, setup_of_several};
use crate::world::backups::{self, Backup};

/// See the head of this file.
pub(crate) const SCENARIO: Scenario = Scenario {
    name: "backups",
    about: "backups are made by the clock under writes, are complete, and go again; the controller dies in one",
    cases: &[
        Case {
            name: "by-the-clock",
            setup: often,
            run: |world| Box::pin(by_the_clock(world)),
        },
        Case {
            name: "controller-dies",
            setup: often_and_broken,
            run: |world| Box::pin(controller_dies(world)),
        },
        Case {
            name: "by-hand",
            setup: seldom_and_broken,
            run: |world| Box::pin(by_hand(world)),
        },
    ],
};

/// From one backup to the next.
const EVERY: Duration = Duration::from_secs(6);
/// So many slots are kept; the tiers need the newest alone.
const KEPT: usize = 3;
/// A backup comes within so many slots: one may be missed when its controller has just changed.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

fn often(setup: &mut Setup) {
    setup_of_several(setup);
    let kept = EVERY * KEPT as u32;
    setup.env = vec![
        (
            "ENTRYPOINT_BACKUP_INTERVAL",
            format!("{}s", EVERY.as_secs()),
        ),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", format!("{}s", kept.as_secs())),
        ("ENTRYPOINT_BACKUP_KEEP_HOURLY", "1".to_owned()),
        ("ENTRYPOINT_BACKUP_KEEP_DAILY", "1".to_owned()),
        ("ENTRYPOINT_BACKUP_KEEP_MONTHLY", "1".to_owned()),
    ];
    let events = [
        // A machine that is busy sees slots begin too late, and says so.
        "set.missed",
        // Whole files are synced: a small record that comes just then may wait for its answer.
        "store.lost",
        // A slot may begin while the copies of the new collection are still brought into their
        // zones: a source that is moved away then is lost to the backup. That backups are made is
        // asked for below.
        "set.given_up",
        "set.part_failed",
        // So is one whose store does not answer in time.
        "set.not_taken",
    ];
    setup.allowed.events.extend(events);
}

/// The same where a task dies that may be a source.
pub(super) fn often_and_broken(setup: &mut Setup) {
    often(setup);
    setup.allowed.events.push("set.not_taken");
}

/// Hardly a slot begins, and a task dies that may be a source.
fn seldom_and_broken(setup: &mut Setup) {
    often_and_broken(setup);
    for (name, value) in &mut setup.env {
        if let "ENTRYPOINT_BACKUP_INTERVAL" | "ENTRYPOINT_BACKUP_KEEP_ALL" = *name {
            *value = "1h".to_owned();
        }
    }
}

/// Beside the usual collection.
const SECOND: &str = "second";

async fn by_the_clock(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let mut last = None;
    let mut before = 0;
    for _ in 0..2 * KEPT {
        let backup = made(world, last).await?;
        let held = backup
            .verify()
            .with_context(|| format!("backup {}", backup.id))?;
        if held < before {
            let detail = format!("{} points after {before} in backup {}", held, backup.id);
            return Err(Failure::new("a later backup holds no less", detail));
        }
        let summary = format!(
            "backup {} is complete and holds {held} points or more",
            backup.id
        );
        world.step(summary);
        (last, before) = (Some(backup), held);
        points.more(world, 10).await?;
    }
    if before == 0 {
        return Err(Failure::new("backups hold points", "none does"));
    }
    // The newest are there and whole, and beside them one that is being made and a few that wait.
    let mut there = backups::all(world)?;
    there.retain(|backup| backup.plan.is_some() && !backup.tombstone);
    if there.len() > KEPT + 3 {
        let detail = format!("{} are there, {KEPT} are kept", there.len());
        return Err(Failure::new("old backups go", detail));
    }
    there.retain(|backup| backup.manifest.is_some());
    if there.len() < KEPT {
        let detail = format!("{} are there, {KEPT} are kept", there.len());
        return Err(Failure::new("new backups stay", detail));
    }
    for backup in &there {
        backup
            .verify()
            .with_context(|| format!("backup {}", backup.id))?;
    }
    end(world, points).await
}

async fn controller_dies(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let first = made(world, None).await?;
    let since = first.id;
    let begun = || {
        let all = backups::all(world).ok()?;
        // A folder alone is nothing yet: a controller that dies before its plan is there leaves no
        // set.
        let newer = all
            .into_iter()
            .find(|backup| backup.id > since && backup.plan.is_some())?;
        newer.manifest.is_none().then_some(newer)
    };
    let open = world
        .aim("a backup that has begun", PATIENCE, begun)
        .await?;
    let since = world.timeline.now();
    let leader = world.leader()?;
    world
        .kill(&leader, "its controller is making a backup")
        .await?;
    // Neither half of a backup nor a second plan: it is finished or given up, and the next one is whole.
    let next = made(world, Some(first)).await?;
    next.verify()
        .with_context(|| format!("backup {}", next.id))?;
    world
        .repaired("the controller died", since, world.size())
        .await?;
    let last = made(world, Some(next)).await?;
    last.verify()
        .with_context(|| format!("backup {}", last.id))?;
    let open = open.id;
    world
        .until(
            "the backup of the dead controller is over",
            PATIENCE,
            |_| {
                let all = backups::all(world)?;
                match all.iter().find(|backup| backup.id == open) {
                    Some(backup) if backup.manifest.is_none() && !backup.tombstone => {
                        bail!("backup {open} is open")
                    }
                    _ => Ok(()),
                }
            },
        )
        .await?;
    end(world, points).await
}

async fn by_hand(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let since = world.timeline.now();
    world.create(&world.leader()?, SECOND, USUAL).await?;
    let made = "the second collection was created";
    world.repaired(made, since, world.size()).await?;
    // One collection, through a task that does not lead.
    let through = follower(world)?;
    let token = backups::ask(&through, Some(SECOND)).await?;
    let one = asked(world, &token).await?;
    let names: Vec<_> = one.manifest.iter().flat_map(|m| &m.collections).collect();
    if names.len() != 1 || names.iter().any(|there| there.name.0 != SECOND) {
        let names = names.iter().map(|there| there.name.0.as_str());
        let detail = format!("{} holds {:?}", one.id, names.collect::<Vec<_>>());
        return Err(Failure::new(
            "a backup of one collection holds that one",
            detail,
        ));
    }
    one.verify().with_context(|| format!("backup {}", one.id))?;
    points.more(world, 10).await?;
    // All of them, and who should make the backup dies before it can have.
    let leader = world.leader()?;
    let through = follower(world)?;
    let token = backups::ask(&through, None).await?;
    let since = world.timeline.now();
    world
        .kill(&leader, "its controller is asked for a backup")
        .await?;
    let all = asked(world, &token).await?;
    let held = all.verify().with_context(|| format!("backup {}", all.id))?;
    let there = all.manifest.iter().flat_map(|m| &m.collections).count();
    if held == 0 || there != 2 || all.id <= one.id {
        let detail = format!(
            "{} of {there} collections and {held} points after {}",
            all.id, one.id
        );
        return Err(Failure::new("a backup by hand is of everything", detail));
    }
    world
        .repaired("the controller died", since, world.size())
        .await?;
    // Whoever has led meanwhile saw that the request has its backup.
    let _ = asked(world, &token).await?;
    end(world, points).await
}

/// Waits for the finished backup of this request, which is the only one.
async fn asked(world: &World, token: &str) -> Result<Backup, Failure> {
    let of = |backup: &Backup| backup.answers(token);
    let finished = || {
        let all = backups::all(world).ok()?;
        let there: Vec<_> = all.into_iter().filter(of).collect();
        let over = |backup: &Backup| backup.manifest.is_some() || backup.tombstone;
        (!there.is_empty() && there.iter().all(over)).then_some(there)
    };
    let mut there = world
        .aim("a backup by hand", 2 * PATIENCE, finished)
        .await?;
    match (there.pop(), there.len()) {
        (Some(backup), 0) if !backup.tombstone => Ok(backup),
        (last, more) => {
            let detail = format!("{last:?} and {more} more for request {token}");
            Err(Failure::new("a request becomes one backup", detail))
        }
    }
}

/// Waits for a finished backup that is newer than this one.
pub(super) async fn made(world: &World, last: Option<Backup>) -> Result<Backup, Failure> {
    made_within(world, last, PATIENCE).await
}

/// A backup that was planned after now, verified.
pub(super) async fn next(world: &World) -> Result<Backup, Failure> {
    let backup = made(world, backups::all(world)?.pop()).await?;
    backup
        .verify()
        .with_context(|| format!("backup {}", backup.id))?;
    Ok(backup)
}

/// As [`made`], with another patience.
pub(super) async fn made_within(
    world: &World,
    last: Option<Backup>,
    patience: Duration,
) -> Result<Backup, Failure> {
    let last = last.map(|backup| backup.id);
    let newer = || {
        let all = backups::all(world).ok()?;
        all.into_iter().rfind(|backup| {
            backup.manifest.is_some() && !backup.tombstone && Some(backup.id) > last
        })
    };
    world.aim("a finished backup", patience, newer).await
}
