//! Scenarios in which ECS rolls a revision out or back under load.

use anyhow::Context;

use super::prelude::*;
use super::repairing::{self, Wanted};
use super::rolling::{
    Points, begin, end, good, of_revision, replaced, roll_out, setup, setup_blind,
};
use crate::direct::{Direct, Weight};
use crate::ecs::Change;

/// Proves that a rollout loses nothing: under load every task is replaced by one of a new revision,
/// with task protection, and never is more than one copy of a shard missing.
pub(super) const ROLLOUT: Scenario = Scenario {
    name: "rollout",
    about: "a new revision under 500 writes a second, with task protection",
    cases: &[
        case!("100-117", |it| setup(it, 100, 117), rollout),
        case!("100-200", |it| setup(it, 100, 200), rollout),
        case!("83-100", |it| setup(it, 83, 100), rollout),
        case!(
            "many-collections",
            |it| setup(it, 100, 200),
            many_collections
        ),
    ],
};

/// Proves that readiness alone paces a rollout: without task protection, and without the ECS API,
/// nothing is lost, and never is more than one copy of a shard missing.
pub(super) const ROLLOUT_WITHOUT_PROTECTION: Scenario = Scenario {
    name: "rollout-without-protection",
    about: "the same paced by readiness alone: no agent endpoint, no ECS API",
    cases: &[
        case!("100-117", |it| setup_blind(it, 100, 117), rollout),
        case!("100-200", |it| setup_blind(it, 100, 200), rollout),
        case!("83-100", |it| setup_blind(it, 83, 100), rollout),
    ],
};

async fn rollout(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    roll_out(world, &points).await?;
    end(world, points).await
}

/// With more than twenty the controller reads them in one question, and drops and copies in waves.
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
        .repaired("more collections", since, world.size())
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
                "every copy has every point",
                format!("{name}: {counts:?}"),
            ));
        }
    }
    end(world, points).await
}

/// Proves that a bad revision costs nothing but its own tasks: they end at once, or never become
/// ready, and ECS takes them back; the old ones have lost nothing.
pub(super) const ROLLOUT_BAD_IMAGE: Scenario = Scenario {
    name: "rollout-bad-image",
    about: "a revision that cannot run: the old tasks lose nothing, and it is rolled back",
    cases: &[
        case!("ends-at-once", failing, ends_at_once),
        case!("never-ready", unready, never_ready),
    ],
};

/// For how long a new task may be unready. Longer than an ordinary start, far shorter than in the template.
const UNREADY: Duration = Duration::from_secs(20);

fn failing(world: &mut Setup) {
    setup(world, 100, 117);
    world.policy.rollback.failures = Some(5);
}

fn unready(world: &mut Setup) {
    setup(world, 100, 117);
    world.policy.rollback.unready = Some(UNREADY);
    // What is started in Qdrant's place does not say which Qdrant it is.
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

/// Rolls it out, and waits until ECS has gone back by itself.
async fn bad_revision(world: &World, bad: Change) -> Result<(), Failure> {
    let points = begin(world).await?;
    let begun = world.rolls("a bad revision was rolled out and taken back")?;
    world.fault(&[], "a revision that does not run");
    let revision = world.ecs.deploy(bad);
    // With the template's patience this is 15 minutes.
    let bound = Duration::from_secs(15 * 60) / crate::template::PATIENCE;
    let rolled_back = |_: &_| {
        let mut tasks = world.ecs.tasks().into_iter();
        let launched = tasks.any(|task| task.revision == revision);
        launched
            .then(|| world.ecs.steady())
            .context("no task of it was launched")?
    };
    world.until("the rollback", bound, rolled_back).await?;
    points.more(world, 100).await?;
    kept(world, &points).await?;
    world.rolled(begun, world.size()).await?;
    of_revision(world, 1)?;
    end(world, points).await
}

/// No old task had to go, except the one whose place a stop-first deployment gives away.
async fn kept(world: &World, points: &Points) -> Result<(), Failure> {
    let tasks = world.ecs.tasks();
    let old = tasks.iter().take(world.size());
    let gone: Vec<String> = old
        .filter(|task| task.ended().is_some() || task.stopping().is_some())
        .map(|task| task.name())
        .collect();
    let given = world.size() - world.setup.policy.percent.minimum * world.size() / 100;
    if gone.len() > given {
        let detail = format!("{} were stopped for nothing", gone.join(", "));
        return Err(Failure::new("a bad revision costs no good task", detail));
    }
    points.more(world, 1).await
}

/// Proves that the way back is just another rollout: in the middle of one the earlier revision is
/// wanted again, a smaller number than the newest.
pub(super) const ROLLBACK: Scenario = Scenario {
    name: "rollback",
    about: "in the middle of a rollout the earlier revision is wanted again",
    cases: &[
        case!("100-117", |it| setup(it, 100, 117), rollback),
        case!("83-100", |it| setup(it, 83, 100), rollback),
        case!(
            "without-protection",
            |it| setup_blind(it, 100, 117),
            rollback
        ),
    ],
};

async fn rollback(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let begun = world.rolls("half a rollout and its rollback")?;
    world.ecs.deploy(good());
    replaced(world, world.size() / 2).await?;
    world.ecs.roll_out(1);
    world.rolled(begun, world.size()).await?;
    of_revision(world, 1)?;
    points.more(world, 100).await?;
    end(world, points).await
}
