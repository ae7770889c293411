//! Checks an S3 bucket as the store: bootstrap, loss of the bootstrap node, backups under writes, serving during a
//! bucket outage, and disaster recovery.

use anyhow::Context;
use planner::alarms::AlarmName;

use super::lose_everything::{lose, newest, one_more, restored};
use super::prelude::*;
use super::repairing::{begin, end_unnoticed, kill_and_repair, setup_of_several};
use super::scheduled_backups::{made, made_within};
use crate::efs::Fault;
use crate::observe::sample::{Sample, View};
use crate::world::points::Points;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "s3",
    about: "the store is an S3 bucket: bootstrap, backups, an outage and disaster recovery",
    cases: &[
        Case {
            name: "founder-dies",
            tier: Tier::Full,
            setup,
            run: |world| Box::pin(founder_dies(world)),
        },
        Case {
            name: "unreachable",
            tier: Tier::Full,
            setup: |out| {
                setup(out);
                // Backups fail during the outage, which raises an alarm.
                out.allowed.alarms.push(AlarmName::BackupsNeedAttention);
            },
            run: |world| Box::pin(unreachable(world)),
        },
        Case {
            name: "lose-everything",
            tier: Tier::Full,
            setup: |lost| {
                setup(lost);
                lost.generations = 2;
                super::lose_everything::allow_total_loss(lost);
                // The loss may interrupt a backup, and a client may delete a point while its shard is backed up.
                lost.allowed
                    .events
                    .extend(["restore.skipped", "restore.counts"]);
            },
            run: |world| Box::pin(lose_everything(world)),
        },
    ],
};

/// The duration of a bucket outage: longer than the store timeout and the claim timeout.
const OUTAGE: Duration = Duration::from_secs(15);

/// Time limit for the first backup after an outage. Before it can start, the interrupted store calls must time out one
/// by one, and the interrupted backup must finish or be cancelled.
const AFTERWARDS: Duration = Duration::from_secs(120);

/// Uses a bucket. One single-threaded S3 server handles all tasks on a busy machine, so intervals and timeouts are longer.
pub(super) fn use_bucket(setup: &mut Setup) {
    setup.bucket = true;
    setup.env = [
        ("ENTRYPOINT_ROUND", "1s"),
        ("ENTRYPOINT_HEARTBEAT", "1s"),
        ("ENTRYPOINT_CLAIM_TIMEOUT", "12s"),
        ("ENTRYPOINT_LOSS_TIMEOUT", "20s"),
        ("ENTRYPOINT_DEAD_TIMEOUT", "4s"),
        ("ENTRYPOINT_STORE_TIMEOUT", "10s"),
    ]
    .map(|(name, value)| (name, value.to_owned()))
    .into();
}

fn setup(setup: &mut Setup) {
    setup_of_several(setup);
    use_bucket(setup);
    setup.usual_stop_timeout();
    let backups = [
        ("ENTRYPOINT_BACKUP_INTERVAL", "10s"),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", "60s"),
        ("ENTRYPOINT_BACKUP_KEEP_HOURLY", "1"),
        ("ENTRYPOINT_BACKUP_KEEP_DAILY", "1"),
        ("ENTRYPOINT_BACKUP_KEEP_MONTHLY", "1"),
    ];
    (setup.env).extend(backups.map(|(name, value)| (name, value.to_owned())));
    let events = [
        "store.lost",
        "store.unchecked",
        "action.failed",
        "set.missed",
        "set.given_up",
        "set.incomplete",
        "set.part_failed",
        "set.not_taken",
        "set.kept",
    ];
    setup.allowed.events.extend(events);
}

async fn founder_dies(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let first = made(world, None).await?;
    first
        .verify()
        .with_context(|| format!("backup {}", first.id))?;
    kill_and_repair(world, &points, &world.founder()?, "the bootstrap node").await?;
    let next = made(world, Some(first)).await?;
    next.verify()
        .with_context(|| format!("backup {}", next.id))?;
    points.audit(world).await.map(drop)
}

async fn unreachable(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let mut last = made(world, None).await?;
    for (fault, what) in [
        (Fault::Hang, "the bucket does not respond"),
        (Fault::ReadOnly, "the bucket returns 503 for every request"),
    ] {
        last.verify()
            .with_context(|| format!("backup {}", last.id))?;
        out(world, &points, fault, what).await?;
        last = made_within(world, Some(last), AFTERWARDS).await?;
    }
    last.verify()
        .with_context(|| format!("backup {}", last.id))?;
    end_unnoticed(world, points).await
}

/// Causes a bucket outage, and checks that all tasks stay ready and writes continue.
async fn out(world: &World, points: &Points, fault: Fault, what: &str) -> Result<(), Failure> {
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
    world.fault(&[], "the bucket recovers");
    Ok(())
}

async fn lose_everything(world: &World) -> Result<(), Failure> {
    let (mut points, then) = one_more(world, begin(world).await?).await?;
    let since = lose(world, &mut points, then).await?;
    let from = newest(world)?.id;
    restored(world, points, since, from).await
}
