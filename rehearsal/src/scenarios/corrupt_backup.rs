//! Proves that files of backups which are not what they should be are found by the verifications, each at the level
//! that can find it, that nothing of a verification is left behind, and that such backups are passed over when
//! everything is lost.

use anyhow::Context;
use planner::records::backup::VerificationLevel;

use super::lose_everything::{lose, restored};
use super::prelude::*;
use super::repairing::{begin, setup_of_several};
use crate::world::backups::{self, Backup};
use crate::world::damage::Damage;
use crate::world::points::Points;

/// See the head of this file.
pub(crate) const SCENARIO: Scenario = Scenario {
    name: "corrupt-backup",
    about: "backups are damaged in the store: verification finds it, and a restore takes the one that is good",
    cases: &[Case {
        name: "",
        setup,
        run: |world| Box::pin(corrupted(world)),
    }],
};

/// A backup by hand, and what is found of it.
const PATIENCE: Duration = Duration::from_secs(90);
/// A backup may be proven before it could be damaged: then another one is.
const TRIES: usize = 5;

fn setup(setup: &mut Setup) {
    setup_of_several(setup);
    setup.generations = 2;
    setup.longest = Duration::from_secs(600);
    setup.env = vec![
        // Backups by hand alone, so that each can be damaged before anybody reads it.
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", "24h".to_owned()),
        ("ENTRYPOINT_RESTORE", "auto".to_owned()),
        ("ENTRYPOINT_BACKUP_VERIFY", "1s".to_owned()),
    ];
    setup.archives();
    let events = [
        "set.missed",
        // Whole files are synced: a small record that comes just then may wait for its answer.
        "store.lost",
        "set.part_failed",
        "set.given_up",
        "set.incomplete",
        "set.not_taken",
        // Nor may a file be read in time while it is.
        "set.not_lent",
        "proof.failed",
        // That a backup is bad, and that the cluster is lost, a person must know.
        "alarm",
        "restore.*",
    ];
    setup.allowed.events.extend(events);
}

async fn corrupted(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let (points, then, good) = good(world, points).await?;
    let all = [
        (Damage::Flip, VerificationLevel::L0),
        (Damage::Truncate, VerificationLevel::L0),
        (Damage::Remove, VerificationLevel::L0),
        (Damage::Exchange, VerificationLevel::L2),
    ];
    for (damage, level) in all {
        points.more(world, 10).await?;
        let bad = damaged(world, damage).await?;
        let found = found(world, &bad, |wrong, at| wrong && at == level).await?;
        world.step(format!("backup {}, {damage:?}: {found}", bad.id));
        nothing_is_left(world)?;
    }
    let mut points = points;
    let since = lose(world, &mut points, then).await?;
    restored(world, points, since, good.id).await
}

/// A backup that is found to be good at every level; with what was acknowledged before it.
async fn good(
    world: &World,
    points: Points,
) -> Result<(Points, std::collections::BTreeMap<u64, u64>, Backup), Failure> {
    let then = points.acknowledged();
    let backup = made(world).await?;
    backup
        .verify()
        .with_context(|| format!("backup {}", backup.id))?;
    let since = world.timeline.now();
    found(world, &backup, |wrong, at| {
        !wrong && at == VerificationLevel::L2
    })
    .await?;
    let files = backup.manifest.iter().flat_map(|m| &m.collections);
    let files = files.flat_map(|there| &there.files).count();
    let all = || {
        let backup = again(world, &backup)?;
        let verifications = backup.verifications().ok()?;
        let wrong = verifications
            .iter()
            .flat_map(|verification| &verification.checked);
        let wrong = wrong.filter(|checked| checked.wrong.is_some()).count();
        let restored = verifications
            .iter()
            .filter(|verification| verification.level == VerificationLevel::L2);
        (restored.count() >= files && wrong == 0).then_some(())
    };
    world
        .aim("every shard of a backup restored", PATIENCE, all)
        .await?;
    let took = world.timeline.now() - since;
    world.step(format!(
        "backup {} is good at every level after {took:.1} s",
        backup.id
    ));
    Ok((points, then, backup))
}

/// A backup that was damaged before anybody had read it.
async fn damaged(world: &World, damage: Damage) -> Result<Backup, Failure> {
    for _ in 0..TRIES {
        let backup = made(world).await?;
        backup.damage(damage).context("damage a backup")?;
        if backup.verifications()?.is_empty() {
            world.fault(&[], format!("backup {}: {damage:?}", backup.id));
            return Ok(backup);
        }
    }
    let detail = format!("{TRIES} were verified at once");
    Err(Failure::new("a backup can be damaged", detail))
}

/// Waits for a finding of a backup; gives it in words.
async fn found(
    world: &World,
    backup: &Backup,
    is: impl Fn(bool, VerificationLevel) -> bool,
) -> Result<String, Failure> {
    let look = || {
        let verifications = again(world, backup)?.verifications().ok()?;
        verifications.iter().find_map(|verification| {
            let mut all = verification.checked.iter();
            let found = all.find(|checked| is(checked.wrong.is_some(), verification.level))?;
            let wrong = found.wrong.as_deref().unwrap_or("good");
            Some(format!(
                "{}, shard {}: {wrong}",
                verification.level, found.shard
            ))
        })
    };
    world.aim("what a verification found", PATIENCE, look).await
}

fn again(world: &World, backup: &Backup) -> Option<Backup> {
    let all = backups::all(world).ok()?;
    all.into_iter().find(|now| now.id == backup.id)
}

/// A whole backup, made now. One for which the disk was too slow is made again.
pub(super) async fn made(world: &World) -> Result<Backup, Failure> {
    for _ in 0..TRIES {
        let backup = asked(world).await?;
        let mut all = backup.manifest.iter().flat_map(|made| &made.collections);
        if backup.manifest.is_some() && all.all(|there| there.complete) {
            return Ok(backup);
        }
    }
    let detail = format!("of {TRIES} none was");
    Err(Failure::new("a backup by hand is complete", detail))
}

async fn asked(world: &World) -> Result<Backup, Failure> {
    let leader = world.leader()?;
    let token = backups::ask(&leader, None).await?;
    let finished = || {
        let all = backups::all(world).ok()?;
        all.into_iter().find(|backup| {
            backup.answers(&token) && (backup.manifest.is_some() || backup.tombstone)
        })
    };
    // `--times` is the number of collections where there are many.
    let patience = PATIENCE + Duration::from_secs(3) * world.times.unwrap_or(0) as u32;
    world.aim("a backup by hand", patience, finished).await
}

/// At most the task that restores just now has a folder for it.
fn nothing_is_left(world: &World) -> Result<(), Failure> {
    let left = world.ecs.running();
    let left = left
        .iter()
        .filter(|task| task.disk.join("storage.proof/scratch").exists());
    match left.count() {
        0 | 1 => Ok(()),
        more => {
            let detail = format!("{more} tasks have one");
            Err(Failure::new("one scratch Qdrant at a time", detail))
        }
    }
}
