//! Checks that no write is lost when a task returns after its replicas were rebuilt elsewhere, and immediately accepts
//! writes with a stale view of the shard placement.

use futures::future::LocalBoxFuture;
use planner::alarms::AlarmName;

use super::prelude::*;
use super::repairing::{begin_under, end, setup_of_several};
use super::victims::Victims;
use crate::observe::copies::Look;
use crate::verdict::repaired::{voters, whole_with};
use crate::world::absence::Away;
use crate::world::points::TURNOVER;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "returns",
    about: "tasks are frozen or partitioned until their replicas are rebuilt, then return and accept writes",
    cases: &[
        case("frozen", setup, |world| {
            Box::pin(run(world, Victims::Follower, Away::Frozen, false))
        }),
        case("frozen-and-kill", setup, |world| {
            Box::pin(run(world, Victims::Follower, Away::Frozen, true))
        }),
        case("cut-off", setup, |world| {
            Box::pin(run(world, Victims::Follower, Away::CutOff, false))
        }),
        case("cut-off-and-kill", setup, |world| {
            Box::pin(run(world, Victims::Follower, Away::CutOff, true))
        }),
        case("cut-off-from-store", setup_store, |world| {
            Box::pin(run(world, Victims::Follower, Away::CutOffFromStore, false))
        }),
        case("cut-off-from-store-and-kill", setup_store, |world| {
            Box::pin(run(world, Victims::Follower, Away::CutOffFromStore, true))
        }),
        case("zone", setup, |world| {
            Box::pin(run(world, Victims::Zone, Away::CutOff, false))
        }),
        case("zone-and-kill", setup, |world| {
            Box::pin(run(world, Victims::Zone, Away::CutOff, true))
        }),
        case("leader", setup, |world| {
            Box::pin(run(world, Victims::Leader, Away::CutOff, false))
        }),
        case("leader-and-kill", setup, |world| {
            Box::pin(run(world, Victims::Leader, Away::CutOff, true))
        }),
    ],
};

/// Events that are logged when a task is partitioned or frozen, and when it learns that it was removed.
pub(super) const EVENTS: [&str; 3] = ["store.lost", "qdrant.killed", "disk.set_aside"];

/// The alarms of a task that cannot reach its peers, and of one that was removed with its data.
pub(super) const ALARMS: [AlarmName; 2] = [AlarmName::QuorumLost, AlarmName::DataFenced];

type Run = for<'w> fn(&'w World) -> LocalBoxFuture<'w, Result<(), Failure>>;

const fn case(name: &'static str, setup: fn(&mut Setup), run: Run) -> Case {
    Case {
        name,
        tier: Tier::Full,
        setup,
        run,
    }
}

fn setup(setup: &mut Setup) {
    setup_of_several(setup);
    setup.breakable_network = true;
    setup.longest = Duration::from_secs(600);
    // Qdrant's default write consistency factor.
    setup.least = 1;
    let compared = ("ENTRYPOINT_DIVERGENCE_INTERVAL", "12s".to_owned());
    setup.env.push(compared);
    setup.allowed.events.extend(EVENTS);
    setup.allowed.alarms.extend(ALARMS);
    // A write that a returning task does not acknowledge may reach only some replicas.
    setup.allowed.events.extend(super::diverged::EVENTS);
}

fn setup_store(store: &mut Setup) {
    setup(store);
    store.breakable_store = true;
}

/// Time limit for rebuilding the absent tasks' replicas. This was measured at 41 to 45 s, both for a frozen task and
/// for a partitioned one that could still reach the store.
const REPLACED: Duration = Duration::from_secs(120);
/// How long clients keep writing to a task that has come back, regardless of its responses. This is longer than the
/// task needs to learn that it was removed and to rejoin.
const RETURNED: Duration = Duration::from_secs(8);

async fn run(world: &World, who: Victims, how: Away, kill: bool) -> Result<(), Failure> {
    let mut points = begin_under(world, TURNOVER).await?;
    let away = who.choose(world, &[])?;

    points.gap();
    let absence = world.send_away(&away, how)?;
    let since = world.timeline.now();
    world
        .copied_elsewhere("the tasks became unreachable", since, REPLACED)
        .await?;
    if kill {
        let victims = Victims::Follower.choose(world, &[])?;
        world
            .kill_all(&victims, "while other tasks are unreachable")
            .await?;
    }
    // A partitioned task that can still reach the store remains a voter. If a whole zone is unreachable and another
    // task is killed, there is no quorum, so no repair is expected until the zone returns.
    if (away.len() + usize::from(kill)) * 2 < world.size() {
        let since = world.timeline.now();
        world
            .copied_elsewhere("all faults", since, REPLACED)
            .await?;
        points.more(world, 30).await?;
    }
    let gap = points.gap();

    let since = world.timeline.now();
    world.bring_back(absence);
    let direct = points.directly(&away, RETURNED).await?;
    // A task that was not removed from the cluster comes back with a surplus replica. Include that replica in the
    // comparison before it is dropped or repaired.
    let wanted = world.repairing.wanted();
    let back = |look: &Look| voters(look).and_then(|()| whole_with(look, &wanted, away.len()));
    world
        .until_copies("all replicas are Active", timing::REPAIRED, back)
        .await?;
    let wrong = points.compare(world).await?;
    // Stop the writes: the controller drops the surplus replica only after it has compared the replicas while they are
    // idle, and after the task has been back for as long as it was unreachable.
    points.halt().await?;
    world
        .repaired_within("the tasks returned", since, world.size(), REPLACED)
        .await?;
    let last = direct.values().max().copied().unwrap_or_default();
    world.step(format!(
        "longest write outage: {:.1} s; returned tasks acknowledged {} writes, the last after {:.1} s; {wrong}",
        gap.as_secs_f64(),
        direct.len(),
        last.as_secs_f64(),
    ));
    if wrong.is_none() {
        return end(world, points).await;
    }
    Err(Failure::new(
        "no acknowledged point is lost",
        wrong.to_string(),
    ))
}
