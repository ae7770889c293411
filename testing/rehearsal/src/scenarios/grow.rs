//! Checks that the replicas of many small collections move in parallel, end up even and keep all their points.
//!
//! Only the case `busy` has a client: on a saturated machine, moves yield to it and run one at a time.

use std::collections::BTreeMap;

use anyhow::Context;
use serde_json::json;

use super::prelude::*;
use super::repairing::USUAL;
use super::rolling::{good, of_revision};
use crate::direct::{Direct, Weight};
use crate::ecs::{cgroup, disks};
use crate::observe::ask;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "grow",
    about: "30 small collections move in parallel in a scale-out and in a drain, unless clients need the CPU",
    cases: &[
        case!("three-to-six", setup, three_to_six),
        case!("drain", setup, drain),
        case!("busy", with_cgroups, busy),
    ],
};

const COLLECTIONS: usize = 30;
const POINTS: u64 = 20;
/// The number of concurrent moves that one sample must show. A sample is not atomic, so it can show a few moves that ran
/// in sequence.
const AT_ONCE: usize = 6;
/// Long enough for moves that run one at a time, so that the verdict does not depend on the machine's speed.
const BOUND: Duration = Duration::from_secs(300);

fn setup(setup: &mut Setup) {
    super::rolling::setup(setup, 100, 134);
    (setup.size, setup.at_least) = (3, 3);
}

fn with_cgroups(setup: &mut Setup) {
    self::setup(setup);
    // The stand-in does not count requests.
    setup.real = true;
    for variable in [disks::SIZE, cgroup::MEMORY] {
        setup.env.push((variable, (16_u64 << 30).to_string()));
    }
}

async fn scale_out(world: &World) -> Result<(), Failure> {
    let since = world.timeline.now();
    world.ecs.scale(6);
    let what = "the service was scaled out";
    world.repaired_within(what, since, 6, BOUND).await
}

async fn three_to_six(world: &World) -> Result<(), Failure> {
    begin(world).await?;
    parallel(world, scale_out(world)).await?;
    end(world).await
}

/// Every move involves one of the three busy tasks, so three run at once.
async fn busy(world: &World) -> Result<(), Failure> {
    begin(world).await?;
    let tasks = world.ecs.running();
    let moved = async {
        until_busy(world, tasks.len()).await?;
        most_moves(world, scale_out(world)).await
    };
    let most = tokio::select! {
        most = moved => most?,
        failed = saturate(&tasks) => return Ok(failed?),
    };
    if most >= AT_ONCE {
        let detail = format!("{most} moves ran at once");
        return Err(Failure::new("moves yield to clients", detail));
    }
    end(world).await
}

/// Searches through the tasks, and reports that they use all of their CPUs. Returns only on an error.
async fn saturate(tasks: &[Arc<Task>]) -> anyhow::Result<()> {
    let (direct, query) = (Direct::new()?, json!({"query": [1, 0, 0, 0]}));
    let cpus = u32::try_from(std::thread::available_parallelism()?.get())?;
    loop {
        for task in tasks {
            task.report_cpu_time(task.launched.elapsed() * cpus)?;
            let host = task.address.to_string();
            let search = direct.post(&host, "/collections/c0/points/query", &query);
            search.await?;
        }
        tokio::time::sleep(timing::LOOK_AT_COPIES).await;
    }
}

/// Waits until the controller knows of this many busy tasks.
async fn until_busy(world: &World, tasks: usize) -> Result<(), Failure> {
    let client = ask::client().context("build the HTTP client")?;
    let reported = async {
        loop {
            let overview = ask::overview(&client, &*world.leader()?).await;
            let nodes = overview.iter().filter_map(|it| it.get("nodes")?.as_array());
            let busy = |node: &&serde_json::Value| node.pointer("/room/busy") == Some(&json!(true));
            if nodes.flatten().filter(busy).count() == tasks {
                return Ok(());
            }
            tokio::time::sleep(timing::CHECK).await;
        }
    };
    let reported = tokio::time::timeout(world.patience(timing::REST), reported).await;
    reported.context("the tasks do not report that they are busy")?
}

async fn drain(world: &World) -> Result<(), Failure> {
    begin(world).await?;
    let begun = world.rolls("a new revision was rolled out")?;
    let revision = world.ecs.deploy(good());
    let steady = world.until("all tasks are replaced", BOUND, |_| world.ecs.steady());
    parallel(world, async { steady.await.map(drop) }).await?;
    world.rolled(begun, world.size()).await?;
    of_revision(world, revision)?;
    end(world).await
}

fn names() -> impl Iterator<Item = String> {
    (0..COLLECTIONS).map(|number| format!("c{number}"))
}

/// Forms the cluster and creates the collections.
async fn begin(world: &World) -> Result<(), Failure> {
    form(world).await?;
    // At the usual rate, sampling this many collections would take most of two cores.
    world.watcher()?.sample_every(Duration::from_secs(2));
    world.observer.sample_every(timing::CHECK);
    let (direct, leader, since) = (Direct::new()?, world.leader()?, world.timeline.now());
    let weight = Weight {
        dimensions: 4,
        payload: 0,
    };
    for name in names() {
        world.create(&leader, &name, USUAL).await?;
        direct
            .fill(&[leader.address.to_string()], &name, 0..POINTS, weight)
            .await?;
    }
    world
        .repaired("the collections were created", since, world.size())
        .await?;
    Ok(())
}

/// Waits for `change`, and checks that several moves ran at once meanwhile.
async fn parallel(
    world: &World,
    change: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    match most_moves(world, change).await? {
        AT_ONCE.. => Ok(()),
        most => Err(Failure::new(
            "replicas move in parallel",
            format!("at most {most} moves ran at once"),
        )),
    }
}

/// Waits for `change`, and returns the largest number of moves that ran at once meanwhile.
async fn most_moves(
    world: &World,
    change: impl Future<Output = Result<(), Failure>>,
) -> Result<usize, Failure> {
    let mut most = 0;
    let count = async {
        let client = ask::client().context("build the HTTP client")?;
        loop {
            most = most.max(moves(&client, &*world.leader()?).await.unwrap_or(0));
            tokio::time::sleep(timing::LOOK_AT_COPIES).await;
        }
    };
    tokio::select! {
        done = change => done,
        failed = count => failed,
    }?;
    world.step(format!("up to {most} moves ran at once"));
    Ok(most)
}

/// The number of running moves, or `None` if the task does not respond.
async fn moves(client: &reqwest::Client, task: &Task) -> Option<usize> {
    let (host, path) = (task.address.to_string(), "/telemetry?details_level=3");
    let telemetry = ask::qdrant(client, &host, path, &task.api_key).await?;
    let collections = telemetry.pointer("/collections/collections")?.as_array()?;
    let transfers = collections
        .iter()
        .filter_map(|it| it.get("transfers")?.as_array());
    let moves = transfers
        .flatten()
        .filter(|it| it.get("sync").is_some_and(|sync| sync == false));
    Some(moves.count())
}

/// Checks that every replica has every point, and that all tasks hold the same number of replicas.
async fn end(world: &World) -> Result<(), Failure> {
    let (direct, mut held) = (Direct::new()?, BTreeMap::new());
    for name in names() {
        let mut counts = BTreeMap::<_, Vec<_>>::new();
        for task in world.ecs.running() {
            let host = task.address.to_string();
            let shards = direct.local_shards(&host, &name).await?;
            *held.entry(task.name()).or_insert(0) += shards.len();
            for shard in shards {
                counts
                    .entry(shard)
                    .or_default()
                    .push(direct.count_copy(&host, &name, shard).await?);
            }
        }
        let agreed = |counts: &Vec<u64>| {
            counts
                .first()
                .copied()
                .filter(|first| *counts == [*first; USUAL.copies])
        };
        if counts.values().map(agreed).sum::<Option<u64>>() != Some(POINTS) {
            return Err(Failure::new(
                "every replica has every point",
                format!("{name}: {counts:?}"),
            ));
        }
    }
    if held.values().min() != held.values().max() {
        return Err(Failure::new(
            "the replicas are spread evenly",
            format!("{held:?}"),
        ));
    }
    Ok(())
}
