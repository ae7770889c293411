//! Scenarios in which empty tasks bootstrap a cluster, including failures of the bootstrap node.

use std::sync::Mutex;

use anyhow::Context;
use axum::extract::Request;
use axum::http::StatusCode;
use planner::alarms::AlarmName;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::prelude::*;
use crate::ecs::task::Pause;
use crate::lock;
use crate::world::API_KEY;

/// Checks that identical empty tasks bootstrap one cluster, and that it survives the loss of the bootstrap node.
pub(super) const FIRST_LIGHT: Scenario = Scenario {
    name: "first-light",
    about: "empty tasks form one cluster; the bootstrap node is killed and its replacement joins",
    cases: &[case!("", three_tasks, first_light)],
};

async fn first_light(world: &World) -> Result<(), Failure> {
    world.step(format!("{} empty tasks start at once", world.size()));
    form(world).await?;
    let founder = world.founder()?;
    world.step("killing the task that bootstrapped the cluster");
    world.kill(&founder, "the bootstrap node").await?;
    settled(world).await
}

/// Checks that tasks which start together bootstrap exactly once, even though DNS is empty at first and caches the
/// negative answer.
pub(super) const COLD_START: Scenario = Scenario {
    name: "cold-start",
    about: "all tasks start at once while DNS is still empty: exactly one cluster forms",
    cases: &[case!("", |_| (), cold_start)],
};

async fn cold_start(world: &World) -> Result<(), Failure> {
    world.dns.change(|behaviour| {
        behaviour.appear_after = Duration::from_millis(200);
        behaviour.negative_cache = Some(Duration::from_millis(300));
    });
    world.step("DNS lists tasks 0.2 s late and caches negative answers for 0.3 s");
    form(world).await
}

/// Checks that tasks may start one at a time: the first ones bootstrap, later ones join, and none is ready until all
/// have joined.
pub(super) const STAGGER: Scenario = Scenario {
    name: "stagger",
    about: "tasks start one by one; none is ready until all have joined",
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
            .never("no task is ready before all have joined", watch, early)
            .await?;
    }
    form(world).await
}

/// Checks that a single task bootstraps like any other cluster, and can scale out to three.
pub(super) const ONE: Scenario = Scenario {
    name: "one",
    about: "one task forms a single-node cluster; then two more join",
    cases: &[case!("", |setup| setup.size = 1, one)],
};

async fn one(world: &World) -> Result<(), Failure> {
    form(world).await?;
    world.ecs.change("ENTRYPOINT_CLUSTER_SIZE", "3");
    world.ecs.scale(3);
    world.rest(3).await.map(|_| ())
}

/// Checks that the bootstrap node may die at any step: before or after its claim, after starting Qdrant, right after
/// the cluster has formed, and while other tasks are joining.
pub(super) const FOUNDER_DIES: Scenario = Scenario {
    name: "founder-dies",
    about: "the bootstrap node is killed at each step of the bootstrap",
    cases: &[
        case!("before-claim", three_tasks, before_claim),
        case!("after-claim", three_tasks, after_claim),
        case!("qdrant-up", three_tasks, qdrant_up),
        case!("just-formed", just_formed_setup, just_formed),
        case!("mid-join", mid_join_setup, mid_join),
        case!("address-taken", just_formed_setup, address_taken),
    ],
};

/// Generation 1 is lost with the bootstrap node and has no backup, so allow a second generation to bootstrap after the
/// loss timeout.
fn just_formed_setup(setup: &mut Setup) {
    setup.at_least = 3;
    setup.generations = 2;
    // Abandoning a cluster raises an alarm, even if the cluster was empty.
    setup.allowed.alarms = vec![AlarmName::ClusterLost];
}

/// At least three tasks must have joined, so that the quorum survives the death of the bootstrap node. The controller
/// logs the lost peer.
fn mid_join_setup(setup: &mut Setup) {
    setup.at_least = 4;
    setup.allowed.events = vec!["peer.gone"];
}

async fn before_claim(world: &World) -> Result<(), Failure> {
    world.ecs.scale(1);
    world
        .until("the first status response", timing::REST, |sample| {
            let answers = sample.running().any(|view| view.status.is_some());
            answers.then_some(()).with_context(|| sample.describe())
        })
        .await?;
    let only = world.leader()?;
    // The task may be about to claim generation 1. The test only requires that it dies before the cluster forms.
    world.kill(&only, "the only candidate").await?;
    if world.efs.formed(1) {
        return Err(Failure::missed("the time before the claim"));
    }
    form(world).await
}

async fn after_claim(world: &World) -> Result<(), Failure> {
    let claimant = claimant(world).await?;
    world
        .kill(&claimant, "it has just claimed the generation")
        .await?;
    if world.efs.formed(1) {
        return Err(Failure::missed(
            "the time between the claim and cluster formation",
        ));
    }
    settled(world).await
}

async fn qdrant_up(world: &World) -> Result<(), Failure> {
    let claimant = claimant(world).await?;
    let up = || (!claimant.below().is_empty()).then_some(());
    world
        .aim("the bootstrap node's Qdrant", timing::REST, up)
        .await?;
    // Suspend the entrypoint, so that it records nothing while Qdrant elects itself leader.
    claimant.pause(Pause::Entrypoint);
    if world.efs.formed(1) {
        return Err(Failure::missed("the time before cluster formation"));
    }
    world.fault(
        &[&claimant],
        "its entrypoint is suspended; its Qdrant keeps running",
    );
    let limit = std::time::Instant::now() + timing::REST;
    while !world.leads_itself(&claimant).await {
        if std::time::Instant::now() > limit {
            return Err(Failure::late(
                "the first peer elects itself leader",
                world.observer.latest().describe(),
            ));
        }
        tokio::time::sleep(timing::AIM).await;
    }
    world
        .kill(
            &claimant,
            "its Qdrant is leader, but the cluster has not formed",
        )
        .await?;
    settled(world).await
}

async fn just_formed(world: &World) -> Result<(), Failure> {
    let claimant = claimant(world).await?;
    let formed = || world.efs.formed(1).then_some(());
    world
        .aim(
            "the store to record the generation as formed",
            timing::REST,
            formed,
        )
        .await?;
    world
        .kill(&claimant, "it has just formed the cluster")
        .await?;
    settled(world).await
}

async fn mid_join(world: &World) -> Result<(), Failure> {
    world.step("starting three tasks first, so that a quorum survives the bootstrap node");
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
        .aim("the Qdrant of a joining task", timing::REST, joining)
        .await?;
    world.kill(&founder, "other tasks are joining").await?;
    settled(world).await
}

/// All tasks die, and an unrelated HTTP server takes over the first node's address, which is still recorded in the
/// store. The server must neither block the recovery nor receive the API key.
async fn address_taken(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let (first_node, tasks) = (world.founder()?, world.ecs.running());
    world.ecs.shut_all_zones();
    world.kill_all(&tasks, "all tasks are lost").await?;
    // Once all tasks have exited, DNS lists none, and the test harness stops sending the API key to their addresses.
    world
        .until("all tasks have exited", timing::REST, |sample| {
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
    world.ecs.open_all_zones();
    settled(world).await?;

    // After four loss timeouts, the controller probes the dead task's address again and then removes its record.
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

/// Starts all tasks and returns the one that claims generation 1, as soon as its claim appears.
async fn claimant(world: &World) -> Result<Arc<Task>, Failure> {
    world.ecs.scale(world.size());
    world
        .aim("a claim", timing::REST, || world.claimant(1))
        .await
}

/// Checks that a task loses its bootstrap claim when it freezes for longer than the claim timeout, that no other task
/// bootstraps in the meantime, and that only one cluster forms after the task resumes.
pub(super) const FOUNDER_SLEEPS: Scenario = Scenario {
    name: "founder-sleeps",
    about: "the bootstrap node freezes for longer than the claim timeout, then resumes",
    cases: &[case!("", founder_sleeps_setup, founder_sleeps)],
};

fn founder_sleeps_setup(setup: &mut Setup) {
    setup.at_least = 3;
    // The freeze can interrupt the write of the claim.
    setup.allowed.events = vec!["action.failed", "store.lost"];
    // The frozen task does not answer probes, and finds on resuming that it has held its claim for too long.
    setup.allowed.alarms = vec![AlarmName::NodeUnreadable, AlarmName::FoundingFails];
}

async fn founder_sleeps(world: &World) -> Result<(), Failure> {
    let claimant = claimant(world).await?;
    claimant.pause(Pause::Whole);
    if world.efs.formed(1) {
        return Err(Failure::missed(
            "the time between the claim and cluster formation",
        ));
    }
    world.fault(&[&claimant], "the claimant freezes");
    world
        .aim("an abandoned claim", timing::REST, || {
            world.efs.abandoned(1).then_some(())
        })
        .await?;
    // The frozen task is unresponsive but still listed in DNS, so no other task may bootstrap.
    world
        .never(
            "no task bootstraps while another is unresponsive",
            timing::CLAIM,
            |_| {
                (2..9)
                    .find(|generation| world.efs.formed(*generation))
                    .map(|generation| format!("generation {generation} was formed"))
            },
        )
        .await?;
    world.fault(&[&claimant], "the claimant resumes");
    claimant.resume();
    settled(world).await
}
