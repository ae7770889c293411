//! Scenarios in which empty tasks form their first cluster, also while the first node fails.

use std::sync::Mutex;

use anyhow::Context;
use axum::extract::Request;
use axum::http::StatusCode;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::prelude::*;
use crate::ecs::task::Pause;
use crate::lock;
use crate::world::API_KEY;

/// Proves the main job: identical empty tasks order their own bootstrap and survive the loss of
/// the first one.
pub(super) const FIRST_LIGHT: Scenario = Scenario {
    name: "first-light",
    about: "empty tasks form one cluster; its founder is killed; the replacement joins",
    cases: &[case!("", three_tasks, first_light)],
};

async fn first_light(world: &World) -> Result<(), Failure> {
    world.step(format!("{} empty tasks start at once", world.size()));
    form(world).await?;
    let founder = world.founder()?;
    world.step("the founder dies");
    world.kill(&founder, "the founder").await?;
    settled(world).await
}

/// Proves that tasks which start together, when DNS knows nobody yet and remembers that it knew
/// nobody, still found exactly once.
pub(super) const COLD_START: Scenario = Scenario {
    name: "cold-start",
    about: "all tasks at once, DNS empty at first: one cluster",
    cases: &[case!("", |_| (), cold_start)],
};

async fn cold_start(world: &World) -> Result<(), Failure> {
    world.dns.change(|behaviour| {
        behaviour.appear_after = Duration::from_millis(200);
        behaviour.negative_cache = Some(Duration::from_millis(300));
    });
    world.step("DNS shows a task 0.2 s late, and remembers for 0.3 s that there was nobody");
    form(world).await
}

/// Proves that tasks may arrive over time: the first ones found, later ones join, and nobody is
/// ready before the formation is complete.
pub(super) const STAGGER: Scenario = Scenario {
    name: "stagger",
    about: "tasks arrive one by one; nobody is ready before all are in",
    cases: &[case!("", |setup| setup.at_least = 2, stagger)],
};

async fn stagger(world: &World) -> Result<(), Failure> {
    for arrived in 1..world.size() {
        world.ecs.scale(arrived);
        let watch = Duration::from_millis(if arrived == 1 { 2500 } else { 700 });
        let early = |sample: &crate::observe::sample::Sample| {
            let ready = sample.running().find(|view| view.ready())?;
            Some(format!(
                "t{} is ready with {arrived} of {} tasks",
                ready.task,
                world.size()
            ))
        };
        world
            .never("readiness waits for the first formation", watch, early)
            .await?;
    }
    form(world).await
}

/// Proves that one node is a cluster by the same rules, and that it grows to three by two joins.
pub(super) const ONE: Scenario = Scenario {
    name: "one",
    about: "one task is a cluster of one; then two more join it",
    cases: &[case!("", |setup| setup.size = 1, one)],
};

async fn one(world: &World) -> Result<(), Failure> {
    form(world).await?;
    world.ecs.change("ENTRYPOINT_CLUSTER_SIZE", "3");
    world.ecs.scale(3);
    world.rest(3).await.map(|_| ())
}

/// Proves that the founder may die at any moment of its work: before its claim, after it, with a
/// Qdrant up but nothing formed, just formed, and while others are joining.
pub(super) const FOUNDER_DIES: Scenario = Scenario {
    name: "founder-dies",
    about: "kill -9 of the founder at each phase of founding",
    cases: &[
        case!("before-claim", three_tasks, before_claim),
        case!("after-claim", three_tasks, after_claim),
        case!("qdrant-up", three_tasks, qdrant_up),
        case!("just-formed", just_formed_setup, just_formed),
        case!("mid-join", mid_join_setup, mid_join),
        case!("address-taken", just_formed_setup, address_taken),
    ],
};

/// Everything of generation 1 died with its founder, and no backup was ever made: after
/// the loss time-out a second one may be founded.
fn just_formed_setup(setup: &mut Setup) {
    setup.at_least = 3;
    setup.generations = 2;
    // A cluster is given up, empty as it was: that is said aloud.
    setup.allowed.events = vec!["alarm"];
}

/// With two of three voters left there is a quorum; with one of two there is none.
/// Without one the rest waits for Qdrant's own time-outs and ours, and says so aloud.
/// The founder is a peer by then, and the controller says when it is gone.
fn mid_join_setup(setup: &mut Setup) {
    setup.at_least = 4;
    setup.allowed.events = vec!["alarm", "peer.gone"];
}

async fn before_claim(world: &World) -> Result<(), Failure> {
    world.ecs.scale(1);
    world
        .until("the first answer of a task", timing::REST, |sample| {
            let answers = sample.running().any(|view| view.status.is_some());
            answers.then_some(()).with_context(|| sample.describe())
        })
        .await?;
    let only = world.leader()?;
    // The claim may come at any moment now; what counts is that the task dies before *formed*.
    world.kill(&only, "the only candidate").await?;
    if world.efs.formed(1) {
        return Err(Failure::missed("the time before the claim"));
    }
    form(world).await
}

async fn after_claim(world: &World) -> Result<(), Failure> {
    let claimant = claimant(world).await?;
    world.kill(&claimant, "it has just claimed").await?;
    if world.efs.formed(1) {
        return Err(Failure::missed("the time between claim and formed"));
    }
    settled(world).await
}

async fn qdrant_up(world: &World) -> Result<(), Failure> {
    let claimant = claimant(world).await?;
    let up = || (!claimant.below().is_empty()).then_some(());
    world.aim("the founder's Qdrant", timing::REST, up).await?;
    // Its entrypoint stands still, so that nothing is recorded while Qdrant elects itself.
    claimant.pause(Pause::Entrypoint);
    if world.efs.formed(1) {
        return Err(Failure::missed("the time before formed"));
    }
    world.fault(
        &[&claimant],
        "its entrypoint is stopped; its Qdrant goes on",
    );
    let limit = std::time::Instant::now() + timing::REST;
    while !world.leads_itself(&claimant).await {
        if std::time::Instant::now() > limit {
            return Err(Failure::new(
                "a first peer leads itself",
                world.observer.latest().describe(),
            ));
        }
        tokio::time::sleep(timing::AIM).await;
    }
    world
        .kill(&claimant, "its Qdrant leads itself, nothing is formed")
        .await?;
    settled(world).await
}

async fn just_formed(world: &World) -> Result<(), Failure> {
    let claimant = claimant(world).await?;
    let formed = || world.efs.formed(1).then_some(());
    world.aim("the formed record", timing::REST, formed).await?;
    world.kill(&claimant, "it has just formed").await?;
    settled(world).await
}

async fn mid_join(world: &World) -> Result<(), Failure> {
    world.step("three tasks first, so that two of them are a quorum without the founder");
    world.ecs.scale(3);
    world
        .until("three voters", timing::REST, |sample| {
            let voters = sample.running().filter(|view| view.votes()).count();
            (voters == 3)
                .then_some(())
                .with_context(|| sample.describe())
        })
        .await?;
    let founder = world.founder()?;
    world.ecs.scale(world.size());
    let joining = || {
        let newcomers = world.ecs.running().into_iter().skip(3);
        newcomers.into_iter().find(|task| !task.below().is_empty())
    };
    world
        .aim("the Qdrant of a newcomer", timing::REST, joining)
        .await?;
    world.kill(&founder, "others are joining").await?;
    settled(world).await
}

/// All tasks die, and an unrelated HTTP server takes the first node's address, which both a claim and
/// a heartbeat record name. The server must neither block the recovery nor receive the API key.
async fn address_taken(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let (first_node, tasks) = (world.founder()?, world.ecs.running());
    let shut_zones = |shut| {
        for task in &tasks {
            world.ecs.shut_zone(&task.zone, shut);
        }
    };
    shut_zones(true);
    world.kill_all(&tasks, "all tasks are lost").await?;
    // From then on DNS lists no task, and the rehearsal no longer sends the key to these addresses.
    world
        .until("the end of all tasks", timing::REST, |sample| {
            let ended = tasks.iter().all(|task| task.ended().is_some());
            (ended && sample.running().next().is_none())
                .then_some(())
                .with_context(|| sample.describe())
        })
        .await?;

    let listener = TcpListener::bind((first_node.address, 6336))
        .await
        .context("listen on the first node's control port")?;
    let requests = Arc::new(Mutex::new(Vec::new()));
    let received = requests.clone();
    let router = axum::Router::new().fallback(move |request: Request| {
        lock(&received).push(format!("{} {:?}", request.uri(), request.headers()));
        async { StatusCode::NOT_FOUND }
    });
    let server = tokio::spawn(async move { axum::serve(listener, router).await });
    let _server = AbortOnDropHandle::new(server);
    world.fault(
        &[&first_node],
        "an unrelated server answers 404 at its address",
    );
    shut_zones(false);
    settled(world).await?;

    // The controller probes the address again before it removes the record, after four loss timeouts.
    let removed = || (!world.efs.members().contains(&first_node.id)).then_some(());
    world
        .aim(
            "the removal of the stale record",
            timing::LOSS * 10,
            removed,
        )
        .await?;
    let requests = lock(&requests);
    if !requests
        .iter()
        .any(|request| request.starts_with("/v1/hello"))
    {
        let detail = format!("{} received no probe", first_node.address);
        return Err(Failure::new("a recorded address is probed", detail));
    }
    match requests.iter().find(|request| request.contains(API_KEY)) {
        Some(request) => Err(Failure::new(
            "a stale address gets no API key",
            request.clone(),
        )),
        None => Ok(()),
    }
}

/// Starts all tasks and returns the one that claims the first generation, as soon as it does.
async fn claimant(world: &World) -> Result<Arc<Task>, Failure> {
    world.ecs.scale(world.size());
    world
        .aim("a claim", timing::REST, || world.claimant(1))
        .await
}

/// Proves that the claim of a claimant which stood still past the claim time-out is abandoned,
/// that nobody founds past a frozen task, and that on waking it gives its claim up: one cluster.
pub(super) const FOUNDER_SLEEPS: Scenario = Scenario {
    name: "founder-sleeps",
    about: "the claimant freezes past the claim time-out, then goes on",
    cases: &[case!("", founder_sleeps_setup, founder_sleeps)],
};

fn founder_sleeps_setup(setup: &mut Setup) {
    setup.at_least = 3;
    setup.allowed.events = vec!["alarm"];
}

async fn founder_sleeps(world: &World) -> Result<(), Failure> {
    let claimant = claimant(world).await?;
    claimant.pause(Pause::Whole);
    if world.efs.formed(1) {
        return Err(Failure::missed("the time between claim and formed"));
    }
    world.fault(&[&claimant], "the claimant freezes");
    world
        .aim("an abandoned claim", timing::REST, || {
            world.efs.abandoned(1).then_some(())
        })
        .await?;
    // A frozen task answers nothing and is listed in DNS: nobody founds past it.
    world
        .never(
            "nobody founds while somebody unreadable is there",
            timing::CLAIM,
            |_| {
                (2..9)
                    .find(|generation| world.efs.formed(*generation))
                    .map(|generation| format!("generation {generation} was formed"))
            },
        )
        .await?;
    world.fault(&[&claimant], "the claimant wakes");
    claimant.resume();
    settled(world).await
}
