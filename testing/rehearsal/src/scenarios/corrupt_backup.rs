//! Checks that verification detects each kind of backup corruption at the expected level and cleans up after itself,
//! and that disaster recovery skips corrupt backups.

use anyhow::Context;
use planner::alarms::AlarmName;
use planner::records::backup::VerificationLevel;

use super::lose_everything::{lose, restored};
use super::prelude::*;
use super::repairing::{begin, setup_of_several};
use crate::world::backups::{self, Backup, made};
use crate::world::damage::Damage;
use crate::world::points::Points;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "corrupt-backup",
    about: "backups are corrupted in the store: verification detects it, and the restore uses the intact one",
    cases: &[Case {
        name: "",
        tier: Tier::Full,
        setup,
        run: |world| Box::pin(corrupted(world)),
    }],
};

/// Timeout for an on-demand backup, and for each verification result.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Number of attempts to take a complete backup, or to corrupt one before it is verified.
const TRIES: usize = 5;

fn setup(setup: &mut Setup) {
    setup_of_several(setup);
    setup.generations = 2;
    setup.longest = Duration::from_secs(600);
    setup.env = vec![
        // Only on-demand backups, so that each can be corrupted before it is verified.
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", "24h".to_owned()),
        ("ENTRYPOINT_RESTORE", "auto".to_owned()),
        ("ENTRYPOINT_BACKUP_VERIFY", "1s".to_owned()),
    ];
    let events = [
        "set.missed",
        // Syncing a large file can delay a small record write past the store timeout.
        "store.lost",
        "set.part_failed",
        "set.given_up",
        "set.incomplete",
        "set.not_taken",
        // Syncing a large file can also make a file read time out.
        "set.not_lent",
        "proof.failed",
        // The next backup finds the damaged packs, and pruning cannot read them.
        "set.mended",
        "set.kept",
        // The restore passes over the corrupt backups.
        "restore.skipped",
        "restore.counts",
    ];
    setup.allowed.events.extend(events);
    setup.allowed.alarms.push(AlarmName::VerificationFails);
    super::lose_everything::allow_total_loss(setup);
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
        scratch_is_cleaned_up(world)?;
    }
    let mut points = points;
    let since = lose(world, &mut points, then).await?;
    restored(world, points, since, good.id).await
}

/// Takes a backup and waits until it passes every verification level. Also returns the writes acknowledged before it.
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
    let files = files.flat_map(|entry| &entry.files).count();
    let all = || {
        let backup = reload(world, &backup)?;
        let verifications = backup.verifications().ok()?;
        let wrong = verifications
            .iter()
            .flat_map(|verification| &verification.checked_files);
        let wrong = wrong.filter(|checked| checked.corruption.is_some()).count();
        let restored = verifications
            .iter()
            .filter(|verification| verification.level == VerificationLevel::L2);
        (restored.count() >= files && wrong == 0).then_some(())
    };
    world
        .aim("a test restore of every shard", TIMEOUT, all)
        .await
        .map_err(|late| misjudged(world, &backup, late))?;
    let took = world.timeline.now() - since;
    world.step(format!(
        "backup {} passed every verification level after {took:.1} s",
        backup.id
    ));
    Ok((points, then, backup))
}

/// Takes a backup and corrupts it before it is verified.
async fn damaged(world: &World, damage: Damage) -> Result<Backup, Failure> {
    for _ in 0..TRIES {
        let backup = made(world).await?;
        backup.damage(damage).context("damage a backup")?;
        if backup.verifications()?.is_empty() {
            world.fault(&[], format!("backup {}: {damage:?}", backup.id));
            return Ok(backup);
        }
    }
    let detail = format!("all {TRIES} backups were verified before they could be corrupted");
    Err(Failure::new("a backup can be corrupted", detail))
}

/// Waits for a verification result that matches the predicate `is`, and returns a description of it.
async fn found(
    world: &World,
    backup: &Backup,
    is: impl Fn(bool, VerificationLevel) -> bool,
) -> Result<String, Failure> {
    let find_result = || {
        let verifications = reload(world, backup)?.verifications().ok()?;
        verifications.iter().find_map(|verification| {
            let mut all = verification.checked_files.iter();
            let found = all.find(|checked| is(checked.corruption.is_some(), verification.level))?;
            let wrong = found.corruption.as_deref().unwrap_or("good");
            Some(format!(
                "{}, shard {}: {wrong}",
                verification.level, found.shard
            ))
        })
    };
    world
        .aim("a verification result", TIMEOUT, find_result)
        .await
        .map_err(|late| misjudged(world, backup, late))
}

/// A wait for a verification result has only missed its deadline if the backup's verification is unfinished.
fn misjudged(world: &World, backup: &Backup, late: Failure) -> Failure {
    let is_unfinished = || {
        let verifications = reload(world, backup)?.verifications().ok()?;
        let mut checked = verifications.iter().flat_map(|it| &it.checked_files);
        let restored = verifications
            .iter()
            .filter(|it| it.level == VerificationLevel::L2);
        Some(
            checked.all(|it| it.corruption.is_none())
                && restored.count() < backup.files().ok()?.len(),
        )
    };
    match is_unfinished() {
        Some(true) => late,
        _ => late.violates("verification tells corrupt backups from intact ones"),
    }
}

fn reload(world: &World, backup: &Backup) -> Option<Backup> {
    let all = backups::all(world).ok()?;
    all.into_iter().find(|now| now.id == backup.id)
}

/// Checks that test restores delete their temporary directories. Only the task that is running one may have such a
/// directory.
fn scratch_is_cleaned_up(world: &World) -> Result<(), Failure> {
    let left = world.ecs.running();
    let left = left
        .iter()
        .filter(|task| task.disk.join("storage.proof/scratch").exists());
    match left.count() {
        0 | 1 => Ok(()),
        more => {
            let detail = format!("{more} tasks have a scratch directory");
            Err(Failure::new("one scratch Qdrant at a time", detail))
        }
    }
}
