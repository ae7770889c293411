//! Proves that a bad revision costs nothing but its own tasks: they end at once, or never become
//! ready, and ECS takes them back; the old ones have lost nothing.

use super::prelude::*;
use super::rolling::{Points, begin, end, of_revision, setup};
use crate::ecs::Change;

/// See the head of this file.
pub const SCENARIO: Scenario = Scenario {
    name: "rollout-bad-image",
    about: "a revision that cannot run: the old tasks lose nothing, and it is rolled back",
    cases: &[
        Case {
            name: "ends-at-once",
            setup: |world| {
                setup(world, 100, 117);
                world.policy.rollback.failures = Some(5);
            },
            run: |world| Box::pin(ends_at_once(world)),
        },
        Case {
            name: "never-ready",
            setup: |world| unready(world, 100, 117),
            run: |world| Box::pin(never_ready(world)),
        },
    ],
};

/// For how long a new task may be unready. Longer than an ordinary start, far shorter than in the template.
const UNREADY: Duration = Duration::from_secs(20);

fn unready(world: &mut Setup, minimum: usize, maximum: usize) {
    setup(world, minimum, maximum);
    world.policy.rollback.unready = Some(UNREADY);
    // What is started in Qdrant's place does not say which Qdrant it is.
    world.allowed.events.push("qdrant.build");
}

async fn ends_at_once(world: &World) -> Result<(), Failure> {
    let bad = Change {
        program: Some("/bin/false".into()),
        ..Change::default()
    };
    run(world, bad).await
}

async fn never_ready(world: &World) -> Result<(), Failure> {
    let no_qdrant = [("ENTRYPOINT_QDRANT_BIN".into(), "/bin/false".into())];
    let bad = Change {
        env: no_qdrant.into(),
        ..Change::default()
    };
    run(world, bad).await
}

/// Rolls it out, and waits until ECS has gone back by itself.
async fn run(world: &World, bad: Change) -> Result<(), Failure> {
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
            .ok_or("no task of it was launched")?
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
