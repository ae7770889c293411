//! Checks that deleting a collection under load never blocks Raft. The deletion waits for the collection's writes, and
//! a write may be waiting for Raft, because a replica that has already applied the deletion has rejected it.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context;
use futures::future::{join, join_all, try_join_all};

use super::prelude::*;
use super::repairing::{self, USUAL};
use crate::direct::{Direct, Weight};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "delete-under-writers",
    about: "collections are deleted while clients write to them through every task",
    cases: &[Case {
        name: "",
        tier: Tier::Full,
        setup,
        run: |world| Box::pin(run(world)),
    }],
};

/// The number of collections. Each deletion is one chance to hit the race.
const ROUNDS: usize = 12;
const WRITERS_PER_TASK: usize = 4;
/// Time limit for a deletion and for the writes that it interrupts. A write waits for Raft for at least 10 s.
const DELETION: Duration = Duration::from_secs(8);
const POINT: Weight = Weight {
    dimensions: 4,
    payload: 0,
};

fn setup(setup: &mut Setup) {
    repairing::setup(setup);
    (setup.size, setup.at_least) = (4, 4);
    // A repair step would fail when its collection is deleted.
    setup.env.push(("ENTRYPOINT_REPAIR", "dry-run".to_owned()));
}

async fn run(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let direct = Direct::new()?;
    let tasks = world.ecs.running();
    let hosts: Vec<_> = tasks.iter().map(|task| task.address.to_string()).collect();
    for (round, host) in hosts.iter().cycle().take(ROUNDS).enumerate() {
        let name = format!("doomed-{round}");
        let (shards, replicas) = (USUAL.shards, USUAL.copies);
        direct.create(host, &name, POINT, shards, replicas).await?;
        delete_under_load(&direct, &hosts, host, &name).await?;
    }
    world.rest(world.size()).await.map(drop)
}

/// Deletes the collection through `host` while clients write through all `hosts`.
async fn delete_under_load(
    direct: &Direct,
    hosts: &[String],
    host: &str,
    name: &str,
) -> Result<(), Failure> {
    let next_id = AtomicU64::new(0);
    let write = async |host: &str| {
        let id = next_id.fetch_add(1, Ordering::Relaxed);
        direct.write(host, name, id, POINT).await
    };
    let clients = || hosts.iter().cycle().take(hosts.len() * WRITERS_PER_TASK);
    let first_writes = try_join_all(clients().map(|host| write(host))).await;
    first_writes.context("write before the deletion")?;
    // Every writer must end with an error, because the collection is gone.
    let writers = join_all(clients().map(async |host| while write(host).await.is_ok() {}));
    let path = format!("/collections/{name}");
    let both = join(writers, direct.delete(host, &path));
    let Ok((_, deleted)) = tokio::time::timeout(DELETION, both).await else {
        return Err(Failure::new(
            "a deletion does not wait for writes that wait for Raft",
            format!("{name} or its writes still ran after {DELETION:?}"),
        ));
    };
    deleted.with_context(|| format!("delete {name}"))?;
    Ok(())
}
