//! Scenarios in which DNS is delayed, stale, empty or failing.

use super::prelude::*;
use super::repairing::{begin, end, followers, kill_and_repair, setup_of_several};
use crate::efs::Fault;
use cloud_map::Mode;

fn set_dns(world: &World, mode: Mode, text: &str) {
    world.dns.change(|behaviour| behaviour.mode = mode);
    world.fault(&[], text);
}

/// Checks that the cluster tolerates DNS records that appear and disappear seconds late.
pub(super) const DNS_LAG: Scenario = Scenario {
    name: "dns-lag",
    about: "bootstrap and task replacement while DNS lags by two seconds",
    cases: &[case!("", three_tasks, lag)],
};

async fn lag(world: &World) -> Result<(), Failure> {
    world
        .dns
        .change(|behaviour| behaviour.set_lag(Duration::from_secs(2)));
    world.step("DNS lags by 2 s");
    form(world).await?;
    replace(
        world,
        World::founder,
        "the bootstrap node; DNS lists it for 2 s more",
    )
    .await
}

/// Checks that the cluster tolerates DNS that lists dead tasks and unused addresses, and omits live tasks.
pub(super) const DNS_STALE: Scenario = Scenario {
    name: "dns-stale",
    about: "DNS lists dead tasks and omits live ones",
    cases: &[
        case!("frozen", two_kills, frozen),
        case!("leftover", |_| (), leftover),
    ],
};

async fn frozen(world: &World) -> Result<(), Failure> {
    form(world).await?;
    set_dns(world, Mode::Stale, "DNS answers are frozen");
    for _ in 0..2 {
        replace(world, ordinary, "DNS will keep listing it").await?;
    }
    Ok(())
}

async fn leftover(world: &World) -> Result<(), Failure> {
    let stranger = world.network.stranger();
    world
        .dns
        .change(|behaviour| behaviour.foreign = vec![stranger.into()]);
    world.fault(&[], format!("DNS lists {stranger}, an unused address"));
    world.ecs.scale(world.size());
    // The tasks may or may not bootstrap during this wait. The test only requires that at most one generation serves
    // clients.
    world
        .never("one generation serves", timing::LOSS, |_| None)
        .await?;
    world.dns.change(|behaviour| behaviour.foreign.clear());
    world.fault(&[], "DNS drops the stale record");
    settled(world).await
}

/// Checks that DNS is optional: without DNS records, tasks find each other through the store, and none bootstraps a
/// second cluster.
pub(super) const DNS_EMPTY: Scenario = Scenario {
    name: "dns-empty",
    about: "DNS is empty or failing, at bootstrap and in a running cluster",
    cases: &[
        case!("from-the-start", |_| (), empty_at_start),
        case!("living", three_tasks, fails_later, Mode::NxDomain),
        case!("servfail", three_tasks, fails_later, Mode::ServFail),
    ],
};

async fn empty_at_start(world: &World) -> Result<(), Failure> {
    set_dns(world, Mode::Empty, "DNS returns no records");
    form(world).await
}

async fn fails_later(world: &World, mode: Mode) -> Result<(), Failure> {
    form(world).await?;
    set_dns(world, mode, &format!("DNS answers {mode:?}"));
    replace(world, ordinary, "its replacement cannot use DNS").await
}

/// Checks that removing a dead peer needs evidence from either the store or DNS. While both are unavailable no peer is
/// removed, and repair resumes when one of them recovers.
pub(super) const DNS_AND_STORE_OUT: Scenario = Scenario {
    name: "dns-and-store-out",
    about: "repair works without the store; without both store and DNS, no peer is removed until one recovers",
    cases: &[
        case!("dns-back", both_out_setup, both_out, Back::Dns),
        case!("store-back", both_out_setup, both_out, Back::Store),
    ],
};

/// The dependency that recovers first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Back {
    Dns,
    Store,
}

fn both_out_setup(setup: &mut Setup) {
    setup_of_several(setup);
    setup.breakable_store = true;
    setup.allowed.events.push("store.lost");
}

async fn both_out(world: &World, back: Back) -> Result<(), Failure> {
    let points = begin(world).await?;
    world.efs.set(Fault::Hang);
    world.fault(&[], "the store hangs");
    let first = ordinary(world)?;
    kill_and_repair(world, &points, &first, "a task died during a store outage").await?;

    set_dns(world, Mode::ServFail, "DNS fails as well");
    // Pick a task with a heartbeat record. A task that started during the outage has none.
    let mut known = followers(world, &[])?;
    known.retain(|task| task.number <= world.size());
    let second = world.any(&known)?;
    let peer = world.observer.latest();
    let raft = |view: &&crate::observe::sample::View| view.task == second.number;
    let peer = peer
        .running()
        .find(raft)
        .and_then(|view| view.raft.as_ref());
    let peer = peer.map(|raft| raft.peer_id);
    let peer = peer.ok_or_else(|| Failure::new("a member responds", second.name()))?;
    let since = world.timeline.now();
    world
        .kill(&second, "neither the store nor DNS can confirm its death")
        .await?;
    world
        .never(
            "no peer is removed without evidence",
            timing::DEAD * 3,
            |sample| {
                let listed = |view: &&crate::observe::sample::View| {
                    let raft = view.raft.as_ref().filter(|raft| raft.is_voter);
                    raft.is_some_and(|raft| !raft.peers.contains_key(&peer))
                };
                let without = sample.running().filter(|view| view.votes()).find(listed);
                without.map(|view| format!("t{} no longer lists peer {peer}", view.task))
            },
        )
        .await?;
    points.more(world, 30).await?;
    match back {
        Back::Dns => world.dns.change(|behaviour| behaviour.mode = Mode::Normal),
        Back::Store => world.efs.set(Fault::None),
    }
    world.fault(&[], "the store or DNS recovers");
    world
        .repaired(
            "a task died while the store and DNS were down",
            since,
            world.size(),
        )
        .await?;
    world.dns.change(|behaviour| behaviour.mode = Mode::Normal);
    world.efs.set(Fault::None);
    end(world, points).await
}
