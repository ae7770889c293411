//! Checks that store faults affect only backups: the cluster keeps serving, complete backups are intact, partial files
//! are cleaned up, and backups resume when the store recovers.

use std::fs::{self, File};
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, anyhow};
use planner::records::backup::layout;

use super::prelude::*;
use super::repairing::{begin, end_unnoticed};
use super::scheduled_backups::{BACKUP_TIMEOUT, frequent_backups_with_faults, made};
use crate::efs::Fault;
use crate::observe::sample::{Sample, View};
use crate::world::backups::{self, Backup};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "backups-store",
    about: "the backup store is full, hung, slow or read-only, or has the partial files of a dead task",
    cases: &[
        Case {
            name: "full",
            tier: Tier::Full,
            setup,
            run: |world| Box::pin(misbehaves(world, Fault::Full, "the store is full")),
        },
        Case {
            name: "hangs",
            tier: Tier::Full,
            setup,
            run: |world| Box::pin(misbehaves(world, Fault::Hang, "the store hangs")),
        },
        Case {
            name: "slow",
            tier: Tier::Full,
            setup,
            run: |world| {
                let slow = Fault::Slow(Duration::from_millis(10));
                Box::pin(misbehaves(world, slow, "every store operation takes 10 ms"))
            },
        },
        Case {
            name: "read-only",
            tier: Tier::Full,
            setup,
            run: |world| Box::pin(misbehaves(world, Fault::ReadOnly, "the store is read-only")),
        },
        Case {
            name: "left-over",
            tier: Tier::Full,
            setup: |setup| {
                frequent_backups_with_faults(setup);
                setup.usual_stop_timeout();
            },
            run: |world| Box::pin(left_over(world)),
        },
    ],
};

/// The duration of a store outage. It spans several backup intervals and exceeds the store timeout.
const OUTAGE: Duration = Duration::from_secs(15);
/// Time limit for deleting orphaned partial files. A backup deletes them once they are four backup intervals old.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(90);

fn setup(setup: &mut Setup) {
    frequent_backups_with_faults(setup);
    setup.breakable_store = true;
    setup.usual_stop_timeout();
    let events = [
        "store.unchecked",
        "action.failed",
        "set.kept",
        "set.incomplete",
    ];
    setup.allowed.events.extend(events);
}

async fn misbehaves(world: &World, fault: Fault, what: &str) -> Result<(), Failure> {
    let points = begin(world).await?;
    let first = made(world, None).await?;
    first
        .verify()
        .with_context(|| format!("backup {}", first.id))?;
    begun(world, &first).await?;
    world.efs.set(fault);
    world.fault(&[], what);
    // Ignore a task that returned no status: it may have been too busy to respond.
    let disturbed = |sample: &Sample| {
        let not_ready = |view: &View| view.status.is_some() && !view.ready();
        sample.running().any(not_ready).then(|| sample.describe())
    };
    world
        .never(
            "the cluster serves during a store outage",
            OUTAGE,
            disturbed,
        )
        .await?;
    points.more(world, 30).await?;
    world.efs.set(Fault::None);
    world.fault(&[], "the store recovers");
    resumed(world).await?;
    end_unnoticed(world, points).await
}

/// Plants the partial files that a killed process would leave, backdated so that they are due for cleanup.
async fn left_over(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let first = made(world, None).await?;
    let bare = world
        .efs
        .records()
        .join(layout::BACKUPS_FOLDER)
        .join("20200101T000000Z");
    let plant_partial = |folder: &Path, name: &str| {
        let id = "0123456789abcdef0123456789abcdef";
        create_backdated(&folder.join(format!(".{name}.{id}.partial")))
    };
    plant_partial(&bare, layout::PLAN_FILE).context("create a partial plan")?;
    plant_partial(&first.folder().join("c000"), "s0-7.shard")
        .context("create a partial shard file")?;
    world.fault(
        &[],
        "a backup folder has no plan, and another has a partial shard file",
    );
    // Pin the backup, so that retention cannot remove the partial file by deleting the whole backup.
    let pin = format!(
        r#"{{"format":1,"set":"{}","at":"2026-01-01T00:00:00Z","by":"rehearsal","why":"to stay"}}"#,
        first.id
    );
    fs::write(first.folder().join(layout::PIN_FILE), pin).context("pin a backup")?;
    resumed(world).await?;
    first
        .verify()
        .with_context(|| format!("backup {}", first.id))?;
    end_unnoticed(world, points).await
}

fn create_backdated(path: &Path) -> std::io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    let file = File::create(path)?;
    let hours = Duration::from_secs(2 * 3600);
    file.set_modified(
        SystemTime::now()
            .checked_sub(hours)
            .unwrap_or(SystemTime::UNIX_EPOCH),
    )
}

/// Waits until a backup newer than `after` is in progress.
async fn begun(world: &World, after: &Backup) -> Result<(), Failure> {
    let begun = || {
        let all = backups::all(world).ok()?;
        let mut newer = all.into_iter().filter(|backup| backup.id > after.id);
        newer
            .any(|backup| backup.plan.is_some() && backup.manifest.is_none())
            .then_some(())
    };
    world
        .aim("a backup in progress", BACKUP_TIMEOUT, begun)
        .await
}

/// Checks that two more backups finish, that complete backups are intact, and that interrupted ones leave no files.
async fn resumed(world: &World) -> Result<(), Failure> {
    let mut last = backups::all(world)?.pop();
    for _ in 0..2 {
        let next = made(world, last).await?;
        next.verify()
            .with_context(|| format!("backup {}", next.id))?;
        last = Some(next);
    }
    let cleaned_up = |_: &Sample| {
        let left = backups::left_over(world)?;
        // Skip the newest backup: it may be in progress and have partial files.
        let newest = backups::all(world)?.pop();
        let newest = newest.map(|backup| backup.folder().to_owned());
        let mut left = left.iter().filter(|path| {
            newest
                .as_ref()
                .is_none_or(|newest| !path.starts_with(newest))
        });
        left.next().map_or(Ok(()), |path| {
            Err(anyhow!("{} was not cleaned up", path.display()))
        })
    };
    world
        .until("partial files are cleaned up", CLEANUP_TIMEOUT, cleaned_up)
        .await?;
    for backup in backups::all(world)? {
        if backup.manifest.is_some() && !backup.tombstone {
            verify(world, &backup)?;
        }
    }
    Ok(())
}

/// Verifies the files of a complete backup. A failure is ignored if the backup has since been deleted.
fn verify(world: &World, backup: &Backup) -> Result<(), Failure> {
    let is_complete = |backup: &Backup| {
        let all = backup.manifest.iter().flat_map(|entry| &entry.collections);
        all.clone().all(|entry| entry.has_all_shards)
    };
    if !is_complete(backup) {
        return Ok(());
    }
    let Err(error) = backup.verify() else {
        return Ok(());
    };
    let current = backups::all(world)?;
    match current
        .iter()
        .any(|other| other.id == backup.id && !other.tombstone)
    {
        false => Ok(()),
        true => Err(error.context(format!("backup {}", backup.id)).into()),
    }
}
