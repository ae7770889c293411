//! Checks that a fault shows in the metrics within seconds and clears when it ends, and that a canary probes every
//! node, whichever task receives the request.

use std::time::Instant;

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use planner::alarms::AlarmName;
use serde_json::json;

use super::prelude::*;
use super::repairing::{COLLECTION, USUAL, followers};
use crate::direct::{Direct, Weight};
use crate::efs::Fault;
use crate::observe::ask;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "watched",
    about: "faults show in metrics and alarms within seconds; a canary probes every node",
    cases: &[
        Case {
            name: "",
            tier: Tier::Full,
            setup: |setup| {
                super::repairing::setup(setup);
                setup.env.push(("ENTRYPOINT_CANARY", "10s".to_owned()));
                // A canary can get a replica on the killed peer just before its removal, which Qdrant then refuses.
                setup.allowed.events.push("heal.failed");
            },
            run: |world| Box::pin(run(world)),
        },
        Case {
            name: "store",
            tier: Tier::Full,
            setup: |setup| {
                setup.breakable_store = true;
                setup.allowed.events = vec!["store.lost"];
            },
            run: |world| Box::pin(store(world)),
        },
        case!("optimizer", failing_optimizer, optimizer),
    ],
};

/// Time limit for a fault to show in the metrics.
const METRIC_TIMEOUT: Duration = Duration::from_secs(15);
/// A user collection whose name resembles that of a canary collection. It must be repaired like any other.
const LIKE_A_CANARY: &str = "entrypoint-canary-00000000000000aa";
/// The name of a collection left behind by an interrupted canary run.
const LEFT_OVER: &str = "entrypoint-canary-00000000000000bb";

async fn run(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let since = world.timeline.now();
    for name in [COLLECTION, LIKE_A_CANARY] {
        world.create(&world.leader()?, name, USUAL).await?;
    }
    world
        .repaired("the collection was created", since, world.size())
        .await?;
    canary(world).await?;
    let (direct, host) = (Direct::new()?, world.leader()?.address.to_string());
    let names = async || {
        direct
            .get(&host, "/cluster/metadata/keys/entrypoint.canary")
            .await
    };
    let before = names().await?;
    canary(world).await?;
    let after = names().await?;
    if after != before {
        let detail = format!("{before} became {after}");
        return Err(Failure::new(
            "a canary adds no name to Qdrant's metrics",
            detail,
        ));
    }

    let record = json!({"format": 1, "collections": [LEFT_OVER]});
    direct
        .put(
            &host,
            "/cluster/metadata/keys/entrypoint.canary?wait=true",
            &record,
        )
        .await?;
    direct
        .create(
            &host,
            LEFT_OVER,
            Weight {
                dimensions: 2,
                payload: 0,
            },
            1,
            1,
        )
        .await?;
    canary(world).await?;
    // A patched Qdrant omits canary collections from its list, so query this one by name.
    let exists = direct
        .get(&host, &format!("/collections/{LEFT_OVER}/exists"))
        .await?;
    if exists != json!({"exists": false}) {
        return Err(Failure::new(
            "an interrupted canary is cleaned up",
            LEFT_OVER,
        ));
    }

    let dead = world.any(&followers(world, &[])?)?;
    let others: Vec<_> = world
        .ecs
        .running()
        .into_iter()
        .filter(|task| task.number != dead.number)
        .collect();
    let since = world.timeline.now();
    world
        .kill(&dead, "the other tasks' metrics must show it")
        .await?;
    wait_for_metric(world, &others, "entrypoint_nodes_silent", |count| {
        count >= 1.0
    })
    .await?;
    world
        .repaired("a task was killed", since, world.size())
        .await?;
    let running = world.ecs.running();
    wait_for_metric(world, &running, "entrypoint_nodes_silent", |count| {
        count == 0.0
    })
    .await?;
    wait_for_metric(
        world,
        &[world.leader()?],
        "entrypoint_shards_incomplete",
        |count| count == 0.0,
    )
    .await?;

    let hung = world.any(&followers(world, &[])?)?;
    let leader = [world.leader()?];
    world.signal_qdrants(
        std::slice::from_ref(&hung),
        Signal::SIGSTOP,
        "its Qdrant hangs",
    );
    wait_for_metric(
        world,
        &leader,
        "entrypoint_nodes{state=\"hung\"}",
        |count| count == 1.0,
    )
    .await?;
    alarm(world, &leader, "entrypoint_alarm{name=\"node_silent\"}").await?;
    let since = world.timeline.now();
    world.signal_qdrants(&[hung], Signal::SIGCONT, "its Qdrant resumes");
    world.repaired("a Qdrant hung", since, world.size()).await?;
    canary(world).await
}

async fn store(world: &World) -> Result<(), Failure> {
    form(world).await?;
    world.efs.set(Fault::Hang);
    world.fault(&[], "the store hangs");
    let all = world.ecs.running();
    let raised = alarm(world, &all, "entrypoint_alarm{name=\"store_fails\"}").await;
    world.efs.set(Fault::None);
    world.fault(&[], "the store recovers");
    raised?;
    world.rest(world.size()).await.map(drop)
}

/// The stand-in has no optimizers.
fn failing_optimizer(setup: &mut Setup) {
    setup.real = true;
    setup.size = 3;
    setup.at_least = 3;
    setup.allowed.alarms.push(AlarmName::OptimizerFails);
}

/// An infinite vector makes a quantized collection red. The alarm follows it on each node that has a replica.
async fn optimizer(world: &World) -> Result<(), Failure> {
    const NAME: &str = "quantized";
    form(world).await?;
    world.repairing.unpromised(NAME);
    let direct = Direct::new()?;
    let host = world.leader()?.address.to_string();
    let path = format!("/collections/{NAME}");
    let settings = json!({
        "vectors": {"size": 32, "distance": "Dot"}, "shard_number": 1, "replication_factor": 3,
        "quantization_config": {"binary": {"encoding": "two_bits"}},
        "optimizers_config": {"indexing_threshold": 20, "default_segment_number": 1},
    });
    direct.put(&host, &path, &settings).await?;
    let points = json!({"points": [{"id": 0, "vector": vec![1e39; 32]}]});
    direct
        .put(&host, &format!("{path}/points?wait=true"), &points)
        .await?;
    let weight = Weight {
        dimensions: 32,
        payload: 0,
    };
    direct
        .upsert(&host, NAME, 1..400, weight, "wait=true")
        .await?;
    direct.until_status(&host, NAME, "red").await?;
    until_alarm(world, AlarmName::OptimizerFails, true).await?;

    let deletion = json!({"points": [0]});
    direct
        .post(&host, &format!("{path}/points/delete?wait=true"), &deletion)
        .await?;
    direct
        .change(&host, NAME, &json!({"optimizers_config": {}}))
        .await?;
    direct.until_status(&host, NAME, "green").await?;
    until_alarm(world, AlarmName::OptimizerFails, false).await
}

/// Waits until every task has raised this alarm, or has cleared it.
pub(super) async fn until_alarm(
    world: &World,
    name: AlarmName,
    is_raised: bool,
) -> Result<(), Failure> {
    let client = ask::client().map_err(anyhow::Error::from)?;
    let line = format!("entrypoint_alarm{{name=\"{name}\"}} 1");
    let shown = async || {
        for task in world.ecs.running() {
            let metrics = ask::metrics(&client, &task).await.context("no metrics")?;
            let is_shown = metrics.contains(&line);
            ensure!(
                is_shown == is_raised,
                "{name} on {}: {is_shown}",
                task.name()
            );
        }
        Ok(())
    };
    Ok(world.attempts(Duration::from_secs(30), shown).await??)
}

/// Waits until each of these tasks has raised this alarm.
async fn alarm(world: &World, tasks: &[Arc<Task>], alarm: &str) -> Result<(), Failure> {
    wait_for_metric(world, tasks, alarm, |on| on == 1.0).await
}

/// Waits until the metric satisfies `is_right` on each of these tasks.
async fn wait_for_metric(
    world: &World,
    tasks: &[Arc<Task>],
    metric: &str,
    is_right: fn(f64) -> bool,
) -> Result<(), Failure> {
    let began = Instant::now();
    let client = ask::client().map_err(anyhow::Error::from)?;
    let mut left = tasks.to_vec();
    let mut last = String::new();
    while !left.is_empty() {
        if began.elapsed() > METRIC_TIMEOUT {
            let detail = format!(
                "{metric} does not have the expected value after {METRIC_TIMEOUT:?}: {last}"
            );
            return Err(Failure::late("the metrics show the fault", detail));
        }
        let mut wrong = Vec::new();
        for task in left {
            let value = ask::figure(&client, &task, metric).await;
            if !value.is_some_and(is_right) {
                last = format!("{} reports {value:?}", task.name());
                wrong.push(task);
            }
        }
        left = wrong;
        world.check()?;
        tokio::time::sleep(timing::LOOK).await;
    }
    let after = began.elapsed().as_secs_f64();
    world.step(format!(
        "{metric} has the expected value after {after:.1} s"
    ));
    Ok(())
}

/// Requests a canary through a follower and checks the result.
async fn canary(world: &World) -> Result<(), Failure> {
    let asked = world.any(&followers(world, &[])?)?;
    let wrong = |detail: String| Failure::new("a canary probes every node", detail);
    let began = Instant::now();
    // Retry, because some tasks may not see a newly joined task as alive yet.
    let outcome = loop {
        let answer = ask::canary(&asked)
            .await
            .map_err(|error| wrong(error.to_string()))?;
        match serde_json::from_str::<ask::Canary>(&answer) {
            Ok(outcome) => break outcome,
            Err(_) if began.elapsed() < METRIC_TIMEOUT => tokio::time::sleep(timing::LOOK).await,
            Err(_) => return Err(wrong(answer)),
        }
    };
    let all = outcome.steps.len() == 5 && outcome.nodes == world.size();
    if !all || !outcome.succeeded() {
        return Err(wrong(format!("{outcome:?}")));
    }
    world.step(format!("a canary took {:.2} s", outcome.seconds));
    Ok(())
}
