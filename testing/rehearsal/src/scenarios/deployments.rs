//! Checks that each way in which ECS replaces tasks completes without data loss.

use anyhow::Context;
use nix::sys::signal::Signal;
use planner::alarms::AlarmName;
use planner::records::backup::BackupTrigger;

use super::prelude::*;
use super::repairing::{self, Wanted, begin_with};
use super::rolling::{self, end};
use crate::ecs::Change;
use crate::observe::ask;
use crate::template::resolve::secret_arn;
use crate::world::absence::Away;
use crate::world::{API_KEY, backups};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "deployments",
    about: "forced deployment, retirement, slow scale-in, key rotation and a frozen task: no data is lost",
    cases: &[
        Case {
            name: "forced",
            tier: Tier::Full,
            setup,
            run: |world| Box::pin(forced(world)),
        },
        Case {
            name: "retirement",
            tier: Tier::Full,
            setup,
            run: |world| Box::pin(retirement(world)),
        },
        Case {
            name: "slow-scale-in",
            tier: Tier::Full,
            setup: |scaled| {
                setup(scaled);
                scaled.allowed.events.push("steward.paused");
                // Use the same task protection period as the deployment templates.
                scaled
                    .env
                    .push(("ENTRYPOINT_PROTECTION_MINUTES", "2880".to_owned()));
            },
            run: |world| Box::pin(slow_scale_in(world)),
        },
        Case {
            name: "key-rotation",
            tier: Tier::Full,
            setup: |rotated| {
                setup(rotated);
                rotated.longest *= 2;
            },
            run: |world| Box::pin(key_rotation(world)),
        },
        Case {
            name: "frozen-for-good",
            tier: Tier::Full,
            setup,
            run: |world| Box::pin(frozen_for_good(world)),
        },
        Case {
            name: "single-too-slow",
            tier: Tier::Full,
            setup: |slow| {
                setup_single(slow);
                slow.standin = true;
                slow.env
                    .push(("STANDIN_ENDLESS_TRANSFERS", "true".to_owned()));
            },
            run: |world| Box::pin(single_too_slow(world)),
        },
        Case {
            name: "single-replacement-hangs",
            tier: Tier::Full,
            setup: |hangs| {
                setup_single(hangs);

                // A replication factor of 1 prevents the replacement task from receiving a replica.
                hangs
                    .env
                    .push(("ENTRYPOINT_REPLICATION_FACTOR", "1".to_owned()));
            },
            run: |world| Box::pin(single_replacement_hangs(world)),
        },
    ],
};

fn setup(setup: &mut Setup) {
    rolling::setup(setup, 100, 117);
}

async fn forced(world: &World) -> Result<(), Failure> {
    let points = repairing::begin(world).await?;
    let begun = world.rolls("a deployment was forced")?;
    world.ecs.force_deployment();
    world.rolled(begun, world.size()).await?;
    each_was_replaced_once(world)?;
    end(world, points).await
}

async fn retirement(world: &World) -> Result<(), Failure> {
    let points = repairing::begin(world).await?;
    let begun = world.rolls("all tasks were retired")?;
    world.ecs.retire_all();
    world.rolled(begun, world.size()).await?;
    each_was_replaced_once(world)?;
    end(world, points).await
}

fn each_was_replaced_once(world: &World) -> Result<(), Failure> {
    let running: Vec<usize> = world.ecs.running().iter().map(|task| task.number).collect();
    match running
        .iter()
        .copied()
        .eq(world.size() + 1..=world.size() * 2)
    {
        true => Ok(()),
        false => Err(Failure::new(
            "each task is replaced once",
            format!("tasks {running:?} are running"),
        )),
    }
}

/// Scales in from nine tasks to three. ECS refuses to renew task protection during the scale-in, and the first drain
/// takes a simulated day.
async fn slow_scale_in(world: &World) -> Result<(), Failure> {
    let points = begin_with(
        world,
        Wanted {
            shards: 3,
            copies: 3,
        },
    )
    .await?;
    let begun = world.rolls("the service was scaled to nine tasks")?;
    world.ecs.scale(9);
    world.rolled(begun, 9).await?;
    let all_protected = || {
        world
            .ecs
            .running()
            .iter()
            .all(|task| world.ecs.protects(task))
            .then_some(())
    };
    world
        .aim("all tasks are protected", timing::REST, all_protected)
        .await?;

    let (begun, leader) = (
        world.rolls("the service was scaled to three tasks")?,
        world.leader()?,
    );
    ask::pause(&leader, true).await?;
    world.ecs.scale(3);
    world.ecs.agent().skip(Duration::from_secs(24 * 3600));
    let stopped = |_: &_| {
        world
            .ecs
            .tasks()
            .iter()
            .find(|task| task.stopping().is_some())
            .map(|task| task.name())
    };
    world
        .never(
            "no task is stopped before its drain",
            timing::WATCH,
            stopped,
        )
        .await?;
    ask::pause(&leader, false).await?;
    world
        .until("three tasks", timing::ROLL * 6, |_| world.ecs.steady())
        .await?;
    world.rolled(begun, 3).await?;
    end(world, points).await
}

/// Changes the value of the API key secret, which must have no effect, then rotates the key with the three stack
/// updates described in docs/security.md.
async fn key_rotation(world: &World) -> Result<(), Failure> {
    const NEW: &str = "rotated-key";
    const VARIABLES: [&str; 2] = ["QDRANT__SERVICE__API_KEY", "QDRANT__SERVICE__ALT_API_KEY"];
    let points = repairing::begin(world).await?;
    let mut stack = world.stack()?;
    let generated = stack
        .secret(VARIABLES[0])?
        .context("the tasks have no API key")?;
    world.fault(&[], "the secret's value changes");
    if !generated.copied {
        world.ecs.change(VARIABLES[0], "changed-in-place");
    }
    let (since, replaced) = (world.timeline.now(), repairing::follower(world)?);
    world.stop(&replaced, "its replacement reads the secret");
    world
        .aim("the task to exit", timing::REST, || replaced.ended())
        .await?;
    world
        .repaired("the secret was changed", since, world.size())
        .await?;

    let (old, new) = (generated.origin.as_str(), &secret_arn("new"));
    let updates: [&[(&str, &str)]; 3] = [
        &[("AltApiKeySecretArn", new)],
        &[("ApiKeySecretArn", new), ("AltApiKeySecretArn", old)],
        &[("AltApiKeySecretArn", "")],
    ];
    for parameters in updates {
        let updated = stack.updated(parameters)?;
        let (mut change, mut revised) = (Change::default(), false);
        for variable in VARIABLES {
            let (before, after) = (stack.secret(variable)?, updated.secret(variable)?);
            let key = match &after {
                Some(secret) if secret.origin == old => API_KEY,
                Some(_) => NEW,
                None => "",
            };
            change.env.insert(variable.to_owned(), key.to_owned());
            revised |= before.map(|secret| secret.name) != after.map(|secret| secret.name);
        }
        if !revised {
            return Err(Failure::new(
                "each update replaces the tasks",
                format!("{parameters:?}"),
            ));
        }
        let begun = world.rolls("the keys were changed")?;
        world.ecs.deploy(change);
        world.rolled(begun, world.size()).await?;
        stack = updated;
    }
    let (client, host) = (
        ask::client().map_err(anyhow::Error::from)?,
        world.leader()?.address.to_string(),
    );
    for (key, accepted) in [(NEW, true), (API_KEY, false)] {
        if ask::raft(&client, &host, key).await.is_some() != accepted {
            return Err(Failure::new("only the new key is accepted", key));
        }
    }
    end(world, points).await
}

/// ECS ignores failed health checks during its grace period, so the controller must stop the task.
async fn frozen_for_good(world: &World) -> Result<(), Failure> {
    let points = repairing::begin(world).await?;
    world.ecs.permit_stop_task();
    let frozen = repairing::follower(world)?;
    let _never_back = world.send_away(std::slice::from_ref(&frozen), Away::Frozen)?;
    world
        .aim("the frozen task to exit", timing::REST * 2, || {
            frozen.ended()
        })
        .await?;
    world
        .repaired("a task froze", world.timeline.now(), world.size())
        .await?;
    end(world, points).await
}

fn setup_single(single: &mut Setup) {
    rolling::setup(single, 100, 200);
    (single.size, single.at_least, single.least) = (1, 1, 1);
    single.policy.stop = Duration::from_secs(30);
    single.env.extend([
        ("ENTRYPOINT_STOP_TIMEOUT", "30s".to_owned()),
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()),
    ]);
    single
        .allowed
        .events
        .extend(["set.missed", "store.lost", "generation.ended_unsaid"]);
    single.allowed.events.extend(rolling::INTERRUPTED_BACKUP);
    // Neither of the two voters can commit without the other.
    single.allowed.alarms.push(AlarmName::QuorumLost);
}

/// Starts a single-task service. Returns the task and the number of points it has acknowledged.
async fn single(world: &World) -> Result<(Arc<Task>, u64), Failure> {
    let mut points = begin_with(
        world,
        Wanted {
            shards: 1,
            copies: 1,
        },
    )
    .await?;
    points.halt().await?;
    let task = world.leader()?;
    world.repairing.harm(&task);
    world.watcher()?.lost();
    Ok((task, points.acknowledged().len() as u64))
}

/// Stops the only task while its shard is being transferred to the replacement.
async fn single_too_slow(world: &World) -> Result<(), Failure> {
    let (old, written) = single(world).await?;
    world.ecs.force_deployment();
    let watcher = world.watcher()?;
    let moves = || watcher.latest().transfers().first().map(|_| ());
    world.aim("a transfer", timing::REPAIRED, moves).await?;
    stops_with_a_final_backup(world, &old, written).await
}

/// Stops the original task while its replacement's Qdrant hangs, so that Raft has no quorum.
async fn single_replacement_hangs(world: &World) -> Result<(), Failure> {
    let (old, written) = single(world).await?;
    world.ecs.scale(2);
    world.rest(2).await?;
    let newcomer = repairing::followers(world, &[&old])?;
    world.signal_qdrants(&newcomer, Signal::SIGSTOP, "its Qdrant hangs");
    stops_with_a_final_backup(world, &old, written).await
}

async fn stops_with_a_final_backup(
    world: &World,
    old: &Arc<Task>,
    written: u64,
) -> Result<(), Failure> {
    world.ecs.stop(old);
    world
        .aim("the old task to exit", timing::REST, || old.ended())
        .await?;
    let backup = backups::all(world)?.pop().filter(|backup| {
        let origin = backup.manifest.as_ref().map(|manifest| manifest.trigger);
        origin == Some(BackupTrigger::Final)
    });
    match backup.map(|backup| backup.verify()).transpose()? {
        Some(saved) if saved >= written => Ok(()),
        saved => Err(Failure::new(
            "a final backup holds every acknowledged write",
            format!("{saved:?} of {written} points"),
        )),
    }
}
