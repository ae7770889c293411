//! Scenarios in which ECS rolls a revision out or back under load.

use anyhow::Context;

use super::prelude::*;
use super::repairing::{self, Wanted};
use super::rolling::{
    Points, begin, end, good, of_revision, replaced, roll_out, setup, setup_without_ecs_apis,
};
use crate::direct::{Direct, Weight};
use crate::ecs::Change;
use crate::observe::logs::all_lines;

/// Checks that a rolling update with task protection loses no data under load, and that no shard is ever missing more
/// than one replica.
pub(super) const ROLLOUT: Scenario = Scenario {
    name: "rollout",
    about: "a rolling update under 500 writes per second, with task protection",
    cases: &[
        case!("100-117", |it| setup(it, 100, 117), rollout).in_the_gate(),
        case!("100-200", |it| setup(it, 100, 200), rollout),
        case!("83-100", |it| setup(it, 83, 100), rollout),
        case!("slow-scheduler", with_slow_scheduler, stopped_by_themselves),
        case!(
            "many-collections",
            |it| setup(it, 100, 200),
            many_collections
        ),
    ],
};

/// Checks that readiness alone paces a rolling update: without task protection and the ECS API, no data is lost and no
/// shard is ever missing more than one replica.
pub(super) const ROLLOUT_WITHOUT_PROTECTION: Scenario = Scenario {
    name: "rollout-without-protection",
    about: "a rolling update paced by readiness alone, without the ECS agent endpoint or the ECS API",
    cases: &[
        case!(
            "100-117",
            |it| setup_without_ecs_apis(it, 100, 117),
            rollout
        ),
        case!(
            "100-200",
            |it| setup_without_ecs_apis(it, 100, 200),
            rollout
        ),
        case!("83-100", |it| setup_without_ecs_apis(it, 83, 100), rollout),
    ],
};

fn with_slow_scheduler(slow: &mut Setup) {
    setup(slow, 100, 125);
    slow.size = 4;
    slow.policy.leaves_tasks_running = true;
    slow.env
        .push(("ENTRYPOINT_RELEASE_TIMEOUT", "32s".to_owned()));
}

/// Each drained task calls `StopTask`, so no task is drained or started in vain.
async fn stopped_by_themselves(world: &World) -> Result<(), Failure> {
    world.ecs.permit_stop_task();
    rollout(world).await?;
    let started = world.ecs.tasks().len();
    if started != 2 * world.size() {
        return Err(Failure::new(
            "each task is replaced once",
            format!("{started} tasks have run"),
        ));
    }
    Ok(())
}

async fn rollout(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    roll_out(world, &points).await?;
    all_were_admitted(world)?;
    end(world, points).await
}

/// Checks that a leader has allowed each running task to serve. A task that skips this makes ECS stop a second old
/// task, which the other checks notice only if both hold the same shard.
fn all_were_admitted(world: &World) -> Result<(), Failure> {
    let lines = all_lines(world.ecs.tasks());
    // Giving and clearing a permission both name it, and a leader that stops may not log one of them.
    let grants: Vec<_> = lines.filter(|it| it.event.starts_with("grant.")).collect();
    for task in world.ecs.running() {
        let permission = format!("{} to serve", task.id);
        if !grants.iter().any(|line| line.text.contains(&permission)) {
            let detail = format!("{} is ready without permission", task.name());
            return Err(Failure::new("the leader admits each new task", detail));
        }
    }
    Ok(())
}

/// With more than twenty collections, the controller reads them in one request and drops and transfers replicas in
/// batches.
async fn many_collections(world: &World) -> Result<(), Failure> {
    const POINTS: u64 = 20;
    let points = repairing::begin(world).await?;
    let (direct, leader, since) = (Direct::new()?, world.leader()?, world.timeline.now());
    let names: Vec<_> = (0..22).map(|number| format!("c{number}")).collect();
    for name in &names {
        world
            .create(
                &leader,
                name,
                Wanted {
                    shards: 1,
                    copies: 3,
                },
            )
            .await?;
        let weight = Weight {
            dimensions: 4,
            payload: 0,
        };
        direct
            .fill(&[leader.address.to_string()], name, 0..POINTS, weight)
            .await?;
    }
    world
        .repaired("more collections were created", since, world.size())
        .await?;
    roll_out(world, &points).await?;
    for name in &names {
        let mut counts = Vec::new();
        for task in world.ecs.running() {
            let host = task.address.to_string();
            for shard in direct.local_shards(&host, name).await? {
                counts.push(direct.count_copy(&host, name, shard).await?);
            }
        }
        if counts != [POINTS; 3] {
            return Err(Failure::new(
                "every replica has every point",
                format!("{name}: {counts:?}"),
            ));
        }
    }
    end(world, points).await
}

/// Checks that a broken revision affects only its own tasks: they exit at once or never become ready, ECS rolls back,
/// and the old tasks lose no data.
pub(super) const ROLLOUT_BAD_IMAGE: Scenario = Scenario {
    name: "rollout-bad-image",
    about: "a broken revision is rolled back, and the old tasks lose no data",
    cases: &[
        case!("ends-at-once", failing, ends_at_once),
        case!("never-ready", unready, never_ready),
    ],
};

/// How long a new task may stay unready: longer than a normal start, but much shorter than in the template.
const UNREADY: Duration = Duration::from_secs(20);

fn failing(world: &mut Setup) {
    setup(world, 100, 117);
    world.policy.rollback.failures = Some(5);
}

fn unready(world: &mut Setup) {
    setup(world, 100, 117);
    world.policy.rollback.unready = Some(UNREADY);
    // The broken revision runs `/bin/false` instead of Qdrant, so it reports no version.
    world.allowed.events.push("qdrant.build");
}

async fn ends_at_once(world: &World) -> Result<(), Failure> {
    let bad = Change {
        program: Some("/bin/false".into()),
        ..Change::default()
    };
    bad_revision(world, bad).await
}

async fn never_ready(world: &World) -> Result<(), Failure> {
    let no_qdrant = [("ENTRYPOINT_QDRANT_BIN".into(), "/bin/false".into())];
    let bad = Change {
        env: no_qdrant.into(),
        ..Change::default()
    };
    bad_revision(world, bad).await
}

/// Deploys a broken revision and waits until ECS has rolled it back automatically.
async fn bad_revision(world: &World, bad: Change) -> Result<(), Failure> {
    let points = begin(world).await?;
    let begun = world.rolls("a broken revision was deployed and rolled back")?;
    world.fault(&[], "a broken revision is deployed");
    let revision = world.ecs.deploy(bad);
    // With a deployment template's production timeouts, this limit is scaled up to 15 minutes.
    let bound = Duration::from_secs(15 * 60) / crate::template::TIMEOUT_FACTOR;
    let rolled_back = |_: &_| {
        let mut tasks = world.ecs.tasks().into_iter();
        let launched = tasks.any(|task| task.revision == revision);
        launched
            .then(|| world.ecs.steady())
            .context("no task of the broken revision was launched")?
    };
    world.until("the rollback", bound, rolled_back).await?;
    points.more(world, 100).await?;
    kept(world, &points).await?;
    world.rolled(begun, world.size()).await?;
    of_revision(world, 1)?;
    end(world, points).await
}

/// Checks that ECS stopped no more old tasks than the minimum healthy percent allows.
async fn kept(world: &World, points: &Points) -> Result<(), Failure> {
    let tasks = world.ecs.tasks();
    let old = tasks.iter().take(world.size());
    let gone: Vec<String> = old
        .filter(|task| task.ended().is_some() || task.stopping().is_some())
        .map(|task| task.name())
        .collect();
    let given = world.size() - world.setup.policy.percent.minimum * world.size() / 100;
    if gone.len() > given {
        let detail = format!("{} were stopped needlessly", gone.join(", "));
        return Err(Failure::new(
            "a broken revision stops no healthy task",
            detail,
        ));
    }
    points.more(world, 1).await
}

/// Checks that a rollback halfway through a rolling update works like any other update, even though the target revision
/// has the lower number.
pub(super) const ROLLBACK: Scenario = Scenario {
    name: "rollback",
    about: "a rolling update is rolled back halfway through",
    cases: &[
        case!("100-117", |it| setup(it, 100, 117), rollback),
        case!("83-100", |it| setup(it, 83, 100), rollback),
        case!(
            "without-protection",
            |it| setup_without_ecs_apis(it, 100, 117),
            rollback
        ),
    ],
};

async fn rollback(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let begun = world.rolls("a partial rolling update and its rollback")?;
    world.ecs.deploy(good());
    replaced(world, world.size() / 2).await?;
    world.ecs.roll_out(1);
    world.rolled(begun, world.size()).await?;
    of_revision(world, 1)?;
    points.more(world, 100).await?;
    end(world, points).await
}
