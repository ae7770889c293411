//! Scenarios in which the store is slow, hangs, refuses writes, is emptied or belongs to another service.

use super::prelude::*;
use crate::efs::Fault;

fn breakable(setup: &mut Setup) {
    setup.at_least = 3;
    setup.breakable_store = true;
    setup.allowed.events = vec!["store.*"];
}

fn set_store(world: &World, fault: Fault, text: &str) {
    world.efs.set(fault);
    world.fault(&[], text);
}

/// Proves that a slow store only costs time: every file system operation takes 3 ms longer, and a
/// round makes some hundred of them, for nothing is cached here.
pub(super) const STORE_SLOW: Scenario = Scenario {
    name: "store-slow",
    about: "every store operation takes 3 ms: start and replacement",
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
    replace(world, World::founder, "the founder").await
}

/// Proves that a store that does not answer is Unknown: nobody founds without it, and a living
/// cluster serves and takes in a replacement without it.
pub(super) const STORE_HANGS: Scenario = Scenario {
    name: "store-hangs",
    about: "the store hangs like an unreachable EFS: at the start and under a living cluster",
    cases: &[
        case!("from-the-start", breakable, hangs_at_start),
        case!("living", breakable, hangs_later),
    ],
};

async fn hangs_at_start(world: &World) -> Result<(), Failure> {
    set_store(world, Fault::Hang, "the store hangs");
    world.ecs.scale(world.size());
    nobody_founds(world, 0).await?;
    set_store(world, Fault::None, "the store answers again");
    settled(world).await
}

async fn hangs_later(world: &World) -> Result<(), Failure> {
    form(world).await?;
    set_store(world, Fault::Hang, "the store hangs");
    replace(world, ordinary, "its replacement has no store").await?;
    set_store(world, Fault::None, "the store answers again");
    settled(world).await
}

/// Proves that a store that refuses writes is named, that nobody founds with it, and that a living
/// cluster goes on.
pub(super) const STORE_READ_ONLY: Scenario = Scenario {
    name: "store-read-only",
    about: "the store refuses writes: at the start and under a living cluster",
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
    nobody_founds(world, 0).await?;
    let sample = world.observer.latest();
    let says_so = |reason: &str| reason.to_lowercase().contains("read-only");
    let named = sample
        .running()
        .filter_map(|view| view.status.as_ref())
        .any(|status| says_so(&status.reason) || status.alarms.iter().any(|alarm| says_so(alarm)));
    if !named {
        return Err(Failure::new("a wait names its cause", sample.describe()));
    }
    set_store(world, Fault::None, "the store takes writes again");
    settled(world).await
}

async fn read_only_later(world: &World) -> Result<(), Failure> {
    form(world).await?;
    set_store(world, Fault::ReadOnly, "the store is read-only");
    replace(world, ordinary, "its replacement cannot write records").await?;
    world.efs.set(Fault::None);
    settled(world).await
}

/// Proves that a live peer outranks an empty store: nobody founds when the records vanish under a
/// living cluster, and its members write them again.
pub(super) const STORE_EMPTIED: Scenario = Scenario {
    name: "store-emptied",
    about: "all records vanish under a living cluster: nobody founds, they are written again",
    cases: &[case!("", emptied_setup, emptied)],
};

fn emptied_setup(setup: &mut Setup) {
    setup.at_least = 3;
    setup.allowed.events = vec!["store.*", "generation.recreated"];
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
        .aim("the formed record again", timing::REST, again)
        .await?;
    nobody_founds(world, 1).await
}

/// Proves that another service's store is refused: nobody founds on it, a living cluster goes on,
/// and the tasks say what they found.
pub(super) const STORE_OF_ANOTHER_SERVICE: Scenario = Scenario {
    name: "store-of-another-service",
    about: "another service's store is mounted: nobody founds, the living cluster goes on",
    cases: &[case!("", foreign_setup, foreign)],
};

fn foreign_setup(setup: &mut Setup) {
    setup.at_least = 3;
    setup.allowed.events = vec!["store.*", "alarm"];
    setup.allowed.blocked = vec!["another service", "other service", "somebody-else"];
}

async fn foreign(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let identity = world.efs.give_to("somebody-else")?;
    world.fault(&[], "the store belongs to somebody else");
    let dead = ordinary(world)?;
    world
        .kill(&dead, "its replacement finds another service's store")
        .await?;
    nobody_founds(world, 1).await?;
    let members = world
        .observer
        .latest()
        .running()
        .filter(|view| view.votes())
        .count();
    if members + 1 < world.size() {
        let seen = world.observer.latest().describe();
        return Err(Failure::new("a living cluster goes on", seen));
    }
    world.efs.give_back(&identity)?;
    world.fault(&[], "the own store is back");
    settled(world).await
}
