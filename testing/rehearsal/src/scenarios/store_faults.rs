//! Scenarios in which the store is slow, hangs, refuses writes, is emptied or belongs to another service.

use planner::alarms::AlarmName;

use super::prelude::*;
use crate::efs::Fault;

fn breakable(setup: &mut Setup) {
    setup.at_least = 3;
    setup.breakable_store = true;
    setup.allowed.events = vec!["store.lost"];
}

fn set_store(world: &World, fault: Fault, text: &str) {
    world.efs.set(fault);
    world.fault(&[], text);
}

/// Checks that a slow store only causes delays. Each file system operation takes 3 ms longer, and a reconcile iteration
/// makes a few hundred of them because the test file system caches nothing.
pub(super) const STORE_SLOW: Scenario = Scenario {
    name: "store-slow",
    about: "bootstrap and task replacement while every store operation takes 3 ms",
    cases: &[case!("", slow_setup, slow)],
};

fn slow_setup(setup: &mut Setup) {
    breakable(setup);
    setup.allowed.events.push("action.failed");
}

async fn slow(world: &World) -> Result<(), Failure> {
    let slow = Fault::Slow(Duration::from_millis(3));
    set_store(world, slow, "every store operation takes 3 ms");
    form(world).await?;
    replace(world, World::founder, "the bootstrap node").await
}

/// Checks that an unresponsive store is not mistaken for an empty one: no task bootstraps, and a running cluster keeps
/// serving and admits a replacement task.
pub(super) const STORE_HANGS: Scenario = Scenario {
    name: "store-hangs",
    about: "the store hangs like an unreachable EFS, at bootstrap and in a running cluster",
    cases: &[
        case!("from-the-start", breakable, hangs_at_start),
        case!("living", breakable, hangs_later),
    ],
};

async fn hangs_at_start(world: &World) -> Result<(), Failure> {
    set_store(world, Fault::Hang, "the store hangs");
    world.ecs.scale(world.size());
    no_task_bootstraps(world, 0).await?;
    set_store(world, Fault::None, "the store recovers");
    settled(world).await
}

async fn hangs_later(world: &World) -> Result<(), Failure> {
    form(world).await?;
    set_store(world, Fault::Hang, "the store hangs");
    replace(world, ordinary, "its replacement cannot reach the store").await?;
    set_store(world, Fault::None, "the store recovers");
    settled(world).await
}

/// Checks that tasks report a read-only store and do not bootstrap on it, and that a running cluster keeps working.
pub(super) const STORE_READ_ONLY: Scenario = Scenario {
    name: "store-read-only",
    about: "the store is read-only, at bootstrap and in a running cluster",
    cases: &[
        case!("from-the-start", read_only_setup, read_only_at_start),
        case!("living", read_only_setup, read_only_later),
    ],
};

fn read_only_setup(setup: &mut Setup) {
    breakable(setup);
    setup.allowed.blocked = vec!["store", "read-only", "Read-only"];
}

async fn read_only_at_start(world: &World) -> Result<(), Failure> {
    set_store(world, Fault::ReadOnly, "the store is read-only");
    world.ecs.scale(world.size());
    no_task_bootstraps(world, 0).await?;
    let sample = world.observer.latest();
    let mentions_cause = |reason: &str| reason.to_lowercase().contains("read-only");
    let named = sample
        .running()
        .filter_map(|view| view.status.as_ref())
        .any(|status| {
            mentions_cause(&status.reason)
                || status.alarms.iter().any(|alarm| mentions_cause(alarm))
        });
    if !named {
        return Err(Failure::new(
            "a waiting task reports the cause",
            sample.describe(),
        ));
    }
    set_store(world, Fault::None, "the store is writable again");
    settled(world).await
}

async fn read_only_later(world: &World) -> Result<(), Failure> {
    form(world).await?;
    set_store(world, Fault::ReadOnly, "the store is read-only");
    replace(world, ordinary, "its replacement cannot write records").await?;
    world.efs.set(Fault::None);
    settled(world).await
}

/// Checks that a live peer takes precedence over an empty store: when the records of a running cluster vanish, no task
/// bootstraps, and the members rewrite the records.
pub(super) const STORE_EMPTIED: Scenario = Scenario {
    name: "store-emptied",
    about: "the store of a running cluster is emptied: no task bootstraps, and the records are rewritten",
    cases: &[case!("", emptied_setup, emptied)],
};

fn emptied_setup(setup: &mut Setup) {
    setup.at_least = 3;
    setup.allowed.events = vec!["store.lost", "generation.recreated"];
}

async fn emptied(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let dead = ordinary(world)?;
    world.efs.wipe()?;
    world.fault(&[], "the store is emptied");
    world
        .kill(&dead, "its replacement finds an empty store")
        .await?;
    world.rest(world.size()).await?;
    let again = || world.efs.formed(1).then_some(());
    world
        .aim(
            "the generation's record to be rewritten",
            timing::REST,
            again,
        )
        .await?;
    no_task_bootstraps(world, 1).await
}

/// Checks that tasks reject another service's store: none bootstraps on it, and a running cluster keeps working.
pub(super) const STORE_OF_ANOTHER_SERVICE: Scenario = Scenario {
    name: "store-of-another-service",
    about: "another service's store is mounted: no task bootstraps, and the cluster keeps running",
    cases: &[case!("", foreign_setup, foreign)],
};

fn foreign_setup(setup: &mut Setup) {
    setup.at_least = 3;
    setup.allowed.events = vec!["store.lost"];
    setup.allowed.alarms = vec![AlarmName::StoreForeign];
    setup.allowed.blocked = vec!["another service", "other service", "somebody-else"];
}

async fn foreign(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let identity = world.efs.give_to("somebody-else")?;
    world.fault(&[], "the store now belongs to another service");
    let dead = ordinary(world)?;
    world
        .kill(&dead, "its replacement finds another service's store")
        .await?;
    no_task_bootstraps(world, 1).await?;
    let members = world
        .observer
        .latest()
        .running()
        .filter(|view| view.votes())
        .count();
    if members + 1 < world.size() {
        let seen = world.observer.latest().describe();
        return Err(Failure::new("the cluster keeps running", seen));
    }
    world.efs.give_back(&identity)?;
    world.fault(&[], "the original store is back");
    settled(world).await
}
