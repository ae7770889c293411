//! Checks that disaster recovery finishes no matter which task dies at which step: the bootstrap task, a controller or
//! another member. Each new controller resumes it, and no client is served before it finishes.

use std::sync::Arc;

use anyhow::ensure;
use entrypoint::restore::request::RestoreRequest;

use super::corrupt_backup::made;
use super::lose_everything::{self, RESTORED, lose, newest, one_more, restored_within};
use super::prelude::*;
use super::repairing::{USUAL, begin, followers};
use super::restore_beside::{at_work, finished};
use crate::direct::{Direct, Weight};
use crate::efs::Fault;
use crate::observe::logs::Tails;
use crate::observe::sample::View;
use crate::world::restores;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "restore-interrupted",
    about: "disaster recovery finishes although the bootstrap task, controllers and members die at each step",
    cases: &[
        Case {
            name: "formed",
            setup: |alone| {
                lose_everything::setup(alone);
                // The bootstrap task dies before any other task joins, so a third generation must be bootstrapped.
                alone.generations = 3;
                alone.allowed.events.push("qdrant.killed");
            },
            run: |world| Box::pin(formed(world)),
        },
        Case {
            name: "made",
            setup,
            run: |world| Box::pin(interrupted(world, "Creating")),
        },
        Case {
            name: "placed",
            setup,
            run: |world| Box::pin(interrupted(world, "Placing")),
        },
        Case {
            name: "filled",
            setup,
            run: |world| Box::pin(interrupted(world, "Loading")),
        },
        Case {
            name: "compared",
            setup,
            run: |world| Box::pin(interrupted(world, "Comparing")),
        },
        Case {
            name: "resumed",
            setup: slow_store,
            run: |world| Box::pin(resumed(world, false)),
        },
        Case {
            name: "resumed-manual",
            setup: |replacing| {
                slow_store(replacing);
                replacing.allowed.events.push("restore.replaced");
            },
            run: |world| Box::pin(resumed(world, true)),
        },
    ],
};

/// Extra collections, so that each step lasts long enough to be observed.
const MORE: usize = 7;
/// Time limit for the restore. It allows for three tasks to be replaced, one after the other.
const LONGEST: Duration = Duration::from_secs(240);

/// The kill order: the bootstrap task while it is still the first controller, then another member, then the current
/// controller if the first two are replaced before the restore finishes.
const VICTIMS: [Victim; 3] = [Victim::Founder, Victim::Member, Victim::Controller];
/// How many of the victims can be dead at once without losing quorum.
const AT_ONCE: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Founder,
    Controller,
    Member,
}

fn setup(setup: &mut Setup) {
    lose_everything::setup(setup);
    setup.longest = LONGEST * 2;
    // With fewer tasks, three dead ones would be half of the voters.
    setup.at_least = 6;
    // Backups keep running while collections are created and replicas move between zones.
    setup.allowed.events.push("set.incomplete");
}

async fn formed(world: &World) -> Result<(), Failure> {
    let (mut points, then) = one_more(world, begin(world).await?).await?;
    let since = lose(world, &mut points, then).await?;
    let formed = || world.efs.formed(2).then(|| world.claimant(2)).flatten();
    let founder = world
        .aim("the new generation to form", RESTORED, formed)
        .await?;
    world
        .kill(&founder, "it has just bootstrapped the cluster")
        .await?;
    let from = newest(world)?.id;
    let size = world.size();
    restored_within(world, points, since, from, size, RESTORED).await
}

fn slow_store(setup: &mut Setup) {
    lose_everything::quiet_setup(setup);
    (setup.size, setup.real, setup.breakable_store) = (3, false, true);
    setup.longest = LONGEST;
    setup
        .env
        .push(("ENTRYPOINT_BACKUP_VERIFY", "off".to_owned()));
    setup
        .allowed
        .events
        .extend(["restore.done", "peer.gone", "heal.failed", "set.not_lent"]);
}

/// The controller dies while replicas are being restored. The surviving tasks must not restore any replica twice.
async fn resumed(world: &World, manual: bool) -> Result<(), Failure> {
    const SHARDS: usize = 12;
    const POINTS: u64 = 240;
    let weight = Weight {
        dimensions: 4,
        payload: 0,
    };
    form(world).await?;
    let (direct, host) = (Direct::new()?, world.leader()?.address.to_string());
    direct.create(&host, "docs", weight, SHARDS, 3).await?;
    direct
        .upsert(&host, "docs", 0..POINTS, weight, "wait=true")
        .await?;
    made(world).await?;
    let ask = RestoreRequest {
        requested_by: "rehearsal".to_owned(),
        collection: Some("docs".into()),
        replace_existing: true,
        ..RestoreRequest::default()
    };
    let job = match manual {
        true => Some(restores::ask(&*world.leader()?, &ask).await?),
        false => {
            world.kill_all(&world.ecs.running(), "total loss").await?;
            None
        }
    };
    at_work(world, &["Creating", "Placing", "Loading"]).await?;
    world.efs.set(Fault::Latency(Duration::from_millis(100)));
    let controller = at_work(world, &["Loading"]).await?;
    let survivors = followers(world, &[&controller])?;
    let count = |task: &Task, event: &str| {
        let lines = Tails::default().read(task.number, &task.log);
        lines.iter().filter(|line| line.event == event).count()
    };
    let begun = || {
        survivors
            .iter()
            .any(|task| count(task, "set.lent") > 0)
            .then_some(())
    };
    world
        .aim("the first replica is loaded", RESTORED, begun)
        .await?;
    world.kill(&controller, "replicas are being loaded").await?;
    world.efs.set(Fault::None);
    if count(&controller, "restore.collection") > 0 {
        return Err(Failure::new(
            "the controller dies during the restore",
            "it had finished",
        ));
    }
    match job {
        Some(job) => finished(world, &job).await?,
        None => {
            let ready = || {
                world
                    .observer
                    .latest()
                    .running()
                    .any(View::ready)
                    .then_some(())
            };
            world.aim("the restore", LONGEST, ready).await?;
        }
    }
    world.rest(3).await?;
    for task in &survivors {
        let found = (count(task, "set.lent"), count(task, "restore.cleared"));
        if found != (SHARDS, 0) {
            let found = format!(
                "task {} loaded {} of {SHARDS} replicas and deleted {} collections",
                task.number, found.0, found.1
            );
            return Err(Failure::new("each replica is loaded once", found));
        }
    }
    for task in world.ecs.running() {
        let found = direct.ids(&task.address.to_string(), "docs").await?;
        if found != (0..POINTS).collect() {
            return Err(Failure::new(
                "all points are restored",
                format!("{found:?}"),
            ));
        }
    }
    Ok(())
}

/// Kills tasks while the restore of any collection is at this step.
async fn interrupted(world: &World, step: &str) -> Result<(), Failure> {
    let points = begin(world).await?;
    let since = world.timeline.now();
    for number in 1..=MORE {
        let name = format!("more-{number}");
        world.create(&world.leader()?, &name, USUAL).await?;
    }
    let what = "more collections were created";
    world.repaired(what, since, world.size()).await?;
    let (mut points, then) = one_more(world, points).await?;
    let since = lose(world, &mut points, then).await?;
    let from = newest(world)?.id;
    for (number, victim) in VICTIMS.into_iter().enumerate() {
        if number >= AT_ONCE {
            replaced(world).await?;
        }
        // A new controller does not repeat a finished step, so the restore may finish without reaching this step again.
        let controller = match number {
            0 => Some(at_work(world, &[step]).await?),
            _ => at_work_or_over(world, step).await?,
        };
        let Some(controller) = controller else {
            world.step("the restore finished before another task could be killed");
            break;
        };
        let dies = match victim {
            Victim::Controller => controller,
            Victim::Founder => world.founder()?,
            Victim::Member => {
                let of = followers(world, &[&controller])?;
                world.any(&of)?
            }
        };
        world
            .kill(&dies, &format!("the restore is at step {step}"))
            .await?;
        gone(world, &dies).await?;
    }
    let size = world.size();
    restored_within(world, points, since, from, size, LONGEST).await
}

/// Waits until the killed task disappears from the observer's samples, so that later samples show the resumed restore.
async fn gone(world: &World, dead: &Arc<Task>) -> Result<(), Failure> {
    let seen = || {
        world
            .observer
            .latest()
            .running()
            .any(|view| view.id == dead.id)
    };
    let what = "the killed task to disappear";
    world.aim(what, RESTORED, || (!seen()).then_some(())).await
}

/// Waits until the restore is at this step and returns the controller's task. Returns `None` if the restore finishes
/// first and all tasks are ready.
async fn at_work_or_over(world: &World, step: &str) -> Result<Option<Arc<Task>>, Failure> {
    let size = world.size();
    let there = || {
        let sample = world.observer.latest();
        let views: Vec<_> = sample.running().collect();
        let at_work = views.iter().find(|view| {
            let status = view.status.as_ref();
            status.is_some_and(|status| status.restore.contains(step))
        });
        if let Some(view) = at_work {
            return Some(world.ecs.task(&view.id));
        }
        let ready = views.iter().filter(|view| view.ready()).count();
        (ready == size).then_some(None)
    };
    world
        .aim("a running or finished restore", RESTORED, there)
        .await
}

/// Waits until the dead voters have been replaced, because a third dead voter would cause quorum loss.
async fn replaced(world: &World) -> Result<(), Failure> {
    let size = world.size();
    world
        .until("replacements for the dead tasks", RESTORED, |sample| {
            let all: Vec<_> = sample.running().collect();
            let listed = |view: &&View| {
                view.raft
                    .as_ref()
                    .is_some_and(|raft| raft.peers.len() == size)
            };
            let in_it = all
                .iter()
                .filter(|view| view.votes() && listed(view))
                .count();
            ensure!(
                all.len() == size && in_it == size,
                "{in_it} of {} tasks have joined",
                all.len()
            );
            Ok(())
        })
        .await
        .map(drop)
}
