//! Checks that scheduled backups run under writes and are intact, that old ones are pruned, and that an on-demand
//! request produces exactly one backup, also across a controller failover.

use anyhow::Context;

use super::prelude::*;
use super::repairing::{USUAL, begin, end, follower, setup_of_several};
use crate::world::backups::{self, Backup};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "backups",
    about: "scheduled and on-demand backups under writes, and retention",
    cases: &[
        Case {
            name: "by-the-clock",
            tier: Tier::Gate,
            setup: |setup| {
                frequent_backups(setup);
                setup.usual_stop_timeout();
            },
            run: |world| Box::pin(on_schedule(world)),
        },
        Case {
            name: "by-hand",
            tier: Tier::Full,
            setup: hourly_backups_with_faults,
            run: |world| Box::pin(on_demand(world)),
        },
    ],
};

/// The backup interval.
const INTERVAL: Duration = Duration::from_secs(6);
/// Number of backup intervals during which every backup is retained. The hourly, daily and monthly tiers keep one
/// backup each.
const KEPT: usize = 3;
/// Timeout for the next backup. It spans several intervals, because one may be missed after a controller failover.
pub(super) const BACKUP_TIMEOUT: Duration = Duration::from_secs(60);

fn frequent_backups(setup: &mut Setup) {
    setup_of_several(setup);
    let kept = INTERVAL * KEPT as u32;
    setup.env = vec![
        (
            "ENTRYPOINT_BACKUP_INTERVAL",
            format!("{}s", INTERVAL.as_secs()),
        ),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", format!("{}s", kept.as_secs())),
        ("ENTRYPOINT_BACKUP_KEEP_HOURLY", "1".to_owned()),
        ("ENTRYPOINT_BACKUP_KEEP_DAILY", "1".to_owned()),
        ("ENTRYPOINT_BACKUP_KEEP_MONTHLY", "1".to_owned()),
    ];
    let events = [
        // A busy machine can miss a scheduled backup.
        "set.missed",
        // Syncing a large file can delay a small record write past the store timeout.
        "store.lost",
        // A backup may start while the new collection's replicas are still moving between zones, and lose the replica
        // that it is reading. The cases check separately that backups succeed.
        "set.given_up",
        "set.part_failed",
        // A task also fails to back up its shard if a store operation times out.
        "set.not_taken",
    ];
    setup.allowed.events.extend(events);
}

/// Sets up frequent backups, for cases that may kill a task while it is backing up a shard.
pub(super) fn frequent_backups_with_faults(setup: &mut Setup) {
    frequent_backups(setup);
    setup.allowed.events.push("set.not_taken");
}

/// Sets up hourly backups, for cases that may kill a task while it is backing up a shard.
fn hourly_backups_with_faults(setup: &mut Setup) {
    frequent_backups_with_faults(setup);
    for (name, value) in &mut setup.env {
        if let "ENTRYPOINT_BACKUP_INTERVAL" | "ENTRYPOINT_BACKUP_KEEP_ALL" = *name {
            *value = "1h".to_owned();
        }
    }
}

/// A second collection, in addition to the default one.
const SECOND: &str = "second";

async fn on_schedule(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let mut last = None;
    let mut before = 0;
    for _ in 0..2 * KEPT {
        let backup = made(world, last).await?;
        let held = backup
            .verify()
            .with_context(|| format!("backup {}", backup.id))?;
        if held < before {
            let detail = format!(
                "{} points, down from {before}, in backup {}",
                held, backup.id
            );
            return Err(Failure::new(
                "a later backup holds at least as many points",
                detail,
            ));
        }
        let summary = format!(
            "backup {} is complete and holds at least {held} points",
            backup.id
        );
        world.step(summary);
        (last, before) = (Some(backup), held);
        points.more(world, 10).await?;
    }
    if before == 0 {
        return Err(Failure::new("backups hold points", "every backup is empty"));
    }
    // Expect the retained backups, plus at most one in progress and two that are waiting to be pruned.
    let mut retained = backups::all(world)?;
    retained.retain(|backup| backup.plan.is_some() && !backup.tombstone);
    if retained.len() > KEPT + 3 {
        let detail = format!("{} backups exist; retention keeps {KEPT}", retained.len());
        return Err(Failure::new("old backups are pruned", detail));
    }
    retained.retain(|backup| backup.manifest.is_some());
    if retained.len() < KEPT {
        let detail = format!("{} backups exist; retention keeps {KEPT}", retained.len());
        return Err(Failure::new("recent backups are kept", detail));
    }
    for backup in &retained {
        backup
            .verify()
            .with_context(|| format!("backup {}", backup.id))?;
    }
    end(world, points).await
}

async fn on_demand(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let since = world.timeline.now();
    world.create(&world.leader()?, SECOND, USUAL).await?;
    let made = "the second collection was created";
    world.repaired(made, since, world.size()).await?;
    // Request a backup of one collection through a follower.
    let through = follower(world)?;
    let token = backups::ask(&through, Some(SECOND)).await?;
    let one = requested_backup(world, &token).await?;
    let names: Vec<_> = one.manifest.iter().flat_map(|m| &m.collections).collect();
    if names.len() != 1 || names.iter().any(|entry| entry.name.0 != SECOND) {
        let names = names.iter().map(|entry| entry.name.0.as_str());
        let detail = format!("{} holds {:?}", one.id, names.collect::<Vec<_>>());
        return Err(Failure::new(
            "a backup of one collection holds only that collection",
            detail,
        ));
    }
    one.verify().with_context(|| format!("backup {}", one.id))?;
    points.more(world, 10).await?;
    // Request a backup of all collections, and kill the controller before it can finish.
    let leader = world.leader()?;
    let through = follower(world)?;
    let token = backups::ask(&through, None).await?;
    let since = world.timeline.now();
    world
        .kill(&leader, "its controller has a pending backup request")
        .await?;
    let all = requested_backup(world, &token).await?;
    let held = all.verify().with_context(|| format!("backup {}", all.id))?;
    let collections = all.manifest.iter().flat_map(|m| &m.collections).count();
    if held == 0 || collections != 2 || all.id <= one.id {
        let detail = format!(
            "backup {} holds {collections} collections and {held} points; the previous backup is {}",
            all.id, one.id
        );
        return Err(Failure::new(
            "an on-demand backup holds all collections",
            detail,
        ));
    }
    world
        .repaired("the controller died", since, world.size())
        .await?;
    // Check that no later leader has started a second backup for the same request.
    let _ = requested_backup(world, &token).await?;
    end(world, points).await
}

/// Waits until the backup with this request token has finished, and checks that it is the only one.
pub(super) async fn requested_backup(world: &World, token: &str) -> Result<Backup, Failure> {
    let of = |backup: &Backup| backup.answers(token);
    let finished = || {
        let all = backups::all(world).ok()?;
        let matching: Vec<_> = all.into_iter().filter(of).collect();
        let over = |backup: &Backup| backup.manifest.is_some() || backup.tombstone;
        (!matching.is_empty() && matching.iter().all(over)).then_some(matching)
    };
    let mut matching = world
        .aim("an on-demand backup", 2 * BACKUP_TIMEOUT, finished)
        .await?;
    match (matching.pop(), matching.len()) {
        (Some(backup), 0) if !backup.tombstone => Ok(backup),
        (last, more) => {
            let detail = format!("{last:?} and {more} more for request {token}");
            Err(Failure::new(
                "a request produces exactly one backup",
                detail,
            ))
        }
    }
}

/// Waits for a finished backup that is newer than `last`.
pub(super) async fn made(world: &World, last: Option<Backup>) -> Result<Backup, Failure> {
    made_within(world, last, BACKUP_TIMEOUT).await
}

/// Waits for a backup that starts after this call, and verifies it.
pub(super) async fn next(world: &World) -> Result<Backup, Failure> {
    let backup = made(world, backups::all(world)?.pop()).await?;
    backup
        .verify()
        .with_context(|| format!("backup {}", backup.id))?;
    Ok(backup)
}

/// Like [`made`], with the given timeout.
pub(super) async fn made_within(
    world: &World,
    last: Option<Backup>,
    timeout: Duration,
) -> Result<Backup, Failure> {
    let last = last.map(|backup| backup.id);
    let newer = || {
        let all = backups::all(world).ok()?;
        all.into_iter().rfind(|backup| {
            backup.manifest.is_some() && !backup.tombstone && Some(backup.id) > last
        })
    };
    world.aim("a finished backup", timeout, newer).await
}
