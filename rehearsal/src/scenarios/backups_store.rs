//! Proves that sets whose store misbehaves cost nothing but sets: serving goes on, what has a
//! manifest is whole, nothing stays behind for ever, and backups are made again as soon as the
//! store lets them.

use std::fs::{self, File};
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, anyhow, bail};
use planner::records::backup::layout;

use super::prelude::*;
use super::repairing::{begin, end, end_unnoticed};
use super::scheduled_backups::{PATIENCE, made, often_and_broken};
use crate::efs::Fault;
use crate::observe::sample::{Sample, View};
use crate::world::backups::{self, Backup};

/// See the head of this file.
pub(crate) const SCENARIO: Scenario = Scenario {
    name: "backups-store",
    about: "the store of the backups is full, hangs, is slow, read-only; a source dies in mid-stream",
    cases: &[
        Case {
            name: "full",
            setup,
            run: |world| Box::pin(misbehaves(world, Fault::Full, "the store is full")),
        },
        Case {
            name: "hangs",
            setup,
            run: |world| Box::pin(misbehaves(world, Fault::Hang, "the store hangs")),
        },
        Case {
            name: "slow",
            setup,
            run: |world| {
                let slow = Fault::Slow(Duration::from_millis(10));
                Box::pin(misbehaves(world, slow, "every store operation takes 10 ms"))
            },
        },
        Case {
            name: "read-only",
            setup,
            run: |world| Box::pin(misbehaves(world, Fault::ReadOnly, "the store is read-only")),
        },
        Case {
            name: "source-dies-mid-stream",
            setup: |files| {
                setup(files);
                files.archives();
            },
            run: |world| Box::pin(source_dies(world)),
        },
        Case {
            name: "left-over",
            setup: often_and_broken,
            run: |world| Box::pin(left_over(world)),
        },
    ],
};

/// For several slots, and longer than any call to the store may take.
const OUTAGE: Duration = Duration::from_secs(15);
/// After four slots nobody's halves of files go, with the next backup.
const TIDY: Duration = Duration::from_secs(90);

fn setup(setup: &mut Setup) {
    often_and_broken(setup);
    setup.breakable_store = true;
    let events = ["store.*", "action.failed", "set.kept", "set.incomplete"];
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
    // One that was too busy to answer once says nothing.
    let disturbed = |sample: &Sample| {
        let says_no = |view: &View| view.status.is_some() && !view.ready();
        sample.running().any(says_no).then(|| sample.describe())
    };
    world
        .never("a cluster serves without its store", OUTAGE, disturbed)
        .await?;
    points.more(world, 30).await?;
    world.efs.set(Fault::None);
    world.fault(&[], "the store is as ever");
    resumed(world).await?;
    end_unnoticed(world, points).await
}

async fn source_dies(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let first = made(world, None).await?;
    world.efs.set(Fault::Stall);
    world.fault(&[], "what is written of shards hangs");
    let streaming = || {
        let halves = backups::hidden(world).ok()?;
        halves.iter().find_map(|half| writer(world, half))
    };
    let source = world.aim("a shard on its way", PATIENCE, streaming).await?;
    let open = backups::all(world)?;
    let open = open
        .last()
        .map(|backup| backup.id)
        .filter(|id| *id > first.id);
    let open = open.ok_or_else(|| Failure::missed("a backup that is being made"))?;
    let since = world.timeline.now();
    world.kill(&source, "it streams a shard").await?;
    world.efs.set(Fault::None);
    world.fault(&[], "the store is as ever");
    let over = |_: &Sample| {
        let all = backups::all(world)?;
        let over = |backup: &Backup| backup.manifest.is_some() || backup.tombstone;
        match all.iter().find(|backup| backup.id == open) {
            Some(backup) if !over(backup) => bail!("backup {open} is open"),
            _ => Ok(()),
        }
    };
    world.until("the backup is over", PATIENCE, over).await?;
    world.repaired("a source died", since, world.size()).await?;
    resumed(world).await?;
    end(world, points).await
}

/// What processes that were killed leave is laid there by hand, as old as it takes.
async fn left_over(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let first = made(world, None).await?;
    let bare = world
        .efs
        .records()
        .join(layout::SETS)
        .join("20200101T000000Z");
    let half = |folder: &Path, name: &str| {
        let id = "0123456789abcdef0123456789abcdef";
        lay(&folder.join(format!(".{name}.{id}.partial")))
    };
    half(&bare, layout::PLAN).context("lay half a plan")?;
    half(&first.folder().join("c000"), "s0-7.shard").context("lay half a shard")?;
    world.fault(&[], "a folder without a plan, and half a shard in a backup");
    // Pinned, so that it goes without its backup.
    let pin = format!(
        r#"{{"format":1,"set":"{}","at":"2026-01-01T00:00:00Z","by":"rehearsal","why":"to stay"}}"#,
        first.id
    );
    fs::write(first.folder().join(layout::PIN), pin).context("pin a backup")?;
    resumed(world).await?;
    first
        .verify()
        .with_context(|| format!("backup {}", first.id))?;
    end_unnoticed(world, points).await
}

fn lay(path: &Path) -> std::io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    let file = File::create(path)?;
    let hours = Duration::from_secs(2 * 3600);
    file.set_modified(
        SystemTime::now()
            .checked_sub(hours)
            .unwrap_or(SystemTime::UNIX_EPOCH),
    )
}

/// Waits for a backup that is being made.
async fn begun(world: &World, after: &Backup) -> Result<(), Failure> {
    let begun = || {
        let all = backups::all(world).ok()?;
        let mut newer = all.into_iter().filter(|backup| backup.id > after.id);
        newer
            .any(|backup| backup.plan.is_some() && backup.manifest.is_none())
            .then_some(())
    };
    world.aim("a backup that has begun", PATIENCE, begun).await
}

/// The task that writes this half of a file, as its name says.
fn writer(world: &World, half: &Path) -> Option<Arc<Task>> {
    let name = half.file_name()?.to_str()?;
    let (_, rest) = name.strip_prefix(".s")?.split_once('-')?;
    let peer: u64 = rest.split_once(".shard.")?.0.parse().ok()?;
    let sample = world.observer.latest();
    let mut views = sample.running();
    let is_it = |view: &&View| view.raft.as_ref().is_some_and(|raft| raft.peer_id == peer);
    world.ecs.task(&views.find(is_it)?.id)
}

/// Two more backups are made, every one that has a manifest is whole, and nothing is left of what
/// was broken off.
async fn resumed(world: &World) -> Result<(), Failure> {
    let mut last = backups::all(world)?.pop();
    for _ in 0..2 {
        let next = made(world, last).await?;
        next.verify()
            .with_context(|| format!("backup {}", next.id))?;
        last = Some(next);
    }
    let tidy = |_: &Sample| {
        let left = backups::left_over(world)?;
        // A backup that is being made has halves of files, and is the newest.
        let newest = backups::all(world)?.pop();
        let newest = newest.map(|backup| backup.folder().to_owned());
        let mut left = left.iter().filter(|path| {
            newest
                .as_ref()
                .is_none_or(|newest| !path.starts_with(newest))
        });
        left.next()
            .map_or(Ok(()), |path| Err(anyhow!("{} is left", path.display())))
    };
    world.until("nothing is left behind", TIDY, tidy).await?;
    for backup in backups::all(world)? {
        if backup.manifest.is_some() && !backup.tombstone {
            verify(world, &backup)?;
        }
    }
    Ok(())
}

/// Every file that the manifest names is good, unless the backup has gone meanwhile.
fn verify(world: &World, backup: &Backup) -> Result<(), Failure> {
    let whole = |backup: &Backup| {
        let all = backup.manifest.iter().flat_map(|there| &there.collections);
        all.clone().all(|there| there.complete)
    };
    if !whole(backup) {
        return Ok(());
    }
    let Err(error) = backup.verify() else {
        return Ok(());
    };
    let still = backups::all(world)?;
    match still
        .iter()
        .any(|other| other.id == backup.id && !other.tombstone)
    {
        false => Ok(()),
        true => Err(error.context(format!("backup {}", backup.id)).into()),
    }
}
