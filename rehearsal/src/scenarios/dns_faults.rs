//! Scenarios in which DNS is late, stale, empty or fails.

use super::prelude::*;
use super::repairing::{begin, end, followers, kill_and_repair, setup_of_several};
use crate::dns::Mode;
use crate::efs::Fault;

fn set_dns(world: &World, mode: Mode, text: &str) {
    world.dns.change(|behaviour| behaviour.mode = mode);
    world.fault(&[], text);
}

/// Proves that late DNS is only late: registrations appear and vanish seconds after the fact.
pub(super) const DNS_LAG: Scenario = Scenario {
    name: "dns-lag",
    about: "DNS shows everything two seconds late: start and replacement",
    cases: &[case!("", three_tasks, lag)],
};

async fn lag(world: &World) -> Result<(), Failure> {
    world
        .dns
        .change(|behaviour| behaviour.set_lag(Duration::from_secs(2)));
    world.step("DNS shows everything 2 s late");
    form(world).await?;
    replace(world, World::founder, "the founder, still listed for 2 s").await
}

/// Proves that DNS is never trusted: it lists the dead, it lists addresses nobody ever had, and it
/// does not list the living.
pub(super) const DNS_STALE: Scenario = Scenario {
    name: "dns-stale",
    about: "DNS lists the dead and misses the living",
    cases: &[
        case!("frozen", three_tasks, frozen),
        case!("leftover", |_| (), leftover),
    ],
};

async fn frozen(world: &World) -> Result<(), Failure> {
    form(world).await?;
    set_dns(world, Mode::Stale, "DNS answers are frozen");
    for _ in 0..2 {
        replace(world, ordinary, "DNS will list it for ever").await?;
    }
    Ok(())
}

async fn leftover(world: &World) -> Result<(), Failure> {
    let stranger = world.network.stranger();
    world
        .dns
        .change(|behaviour| behaviour.foreign = vec![stranger.into()]);
    world.fault(&[], format!("DNS lists {stranger}, where nobody is"));
    world.ecs.scale(world.size());
    // Whether anybody may found meanwhile is not this scenario's question; that only one does, is.
    world
        .never("one generation serves", timing::LOSS, |_| None)
        .await?;
    world.dns.change(|behaviour| behaviour.foreign.clear());
    world.fault(&[], "DNS forgets the leftover");
    settled(world).await
}

/// Proves that DNS is a help and no necessity: without one record tasks find each other through
/// the store, and nobody founds beside a living cluster because names are silent.
pub(super) const DNS_EMPTY: Scenario = Scenario {
    name: "dns-empty",
    about: "DNS knows nobody, or fails: at the start and under a living cluster",
    cases: &[
        case!("from-the-start", |_| (), empty_at_start),
        case!("living", failing_setup, fails_later, Mode::NxDomain),
        case!("servfail", failing_setup, fails_later, Mode::ServFail),
    ],
};

fn failing_setup(setup: &mut Setup) {
    setup.at_least = 3;
    setup.allowed.events = vec!["dns.*"];
}

async fn empty_at_start(world: &World) -> Result<(), Failure> {
    set_dns(world, Mode::Empty, "DNS answers without records, for ever");
    form(world).await
}

async fn fails_later(world: &World, mode: Mode) -> Result<(), Failure> {
    form(world).await?;
    set_dns(world, mode, &format!("DNS answers {mode:?}"));
    replace(world, ordinary, "its replacement finds no names").await
}

/// Proves that healing needs one witness and never goes on without any: without the store DNS says
/// who is gone; without both nobody is removed, however long that takes, and it goes on when one of
/// them is back.
pub(super) const DNS_AND_STORE_OUT: Scenario = Scenario {
    name: "dns-and-store-out",
    about: "healing without the store; without store and DNS nobody is removed, until one is back",
    cases: &[
        case!("dns-back", both_out_setup, both_out, Back::Dns),
        case!("store-back", both_out_setup, both_out, Back::Store),
    ],
};

/// What comes back first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Back {
    Dns,
    Store,
}

fn both_out_setup(setup: &mut Setup) {
    setup_of_several(setup);
    setup.breakable_store = true;
    setup.allowed.events.extend(["store.*", "dns.*", "alarm"]);
}

async fn both_out(world: &World, back: Back) -> Result<(), Failure> {
    let points = begin(world).await?;
    world.efs.set(Fault::Hang);
    world.fault(&[], "the store hangs");
    let first = ordinary(world)?;
    kill_and_repair(world, &points, &first, "a task died without a store").await?;

    set_dns(world, Mode::ServFail, "DNS fails as well");
    // One that the store knows: a task that began while it hung has no record there.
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
    let peer = peer.ok_or_else(|| Failure::new("a member answers", second.name()))?;
    let since = world.timeline.now();
    world.kill(&second, "nobody can witness it").await?;
    world
        .never("no removal without a witness", timing::DEAD * 3, |sample| {
            let listed = |view: &&crate::observe::sample::View| {
                let raft = view.raft.as_ref().filter(|raft| raft.is_voter);
                raft.is_some_and(|raft| !raft.peers.contains_key(&peer))
            };
            let without = sample.running().filter(|view| view.votes()).find(listed);
            without.map(|view| format!("t{} does not list {peer} any more", view.task))
        })
        .await?;
    points.more(world, 30).await?;
    match back {
        Back::Dns => world.dns.change(|behaviour| behaviour.mode = Mode::Normal),
        Back::Store => world.efs.set(Fault::None),
    }
    world.fault(&[], "one of the two is back");
    world
        .repaired("a task died unseen", since, world.size())
        .await?;
    world.dns.change(|behaviour| behaviour.mode = Mode::Normal);
    world.efs.set(Fault::None);
    end(world, points).await
}
