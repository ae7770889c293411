//! Proves that nothing is lost of what a task acknowledges that was away until its copies had been made
//! anew elsewhere, and takes writes as soon as it is back: its list of who holds what is old.
//!
//! A Qdrant without the patch `write-fence` loses some of that. There it is proved that it
//! loses nothing else, and said how much it was.

use futures::future::LocalBoxFuture;

use super::prelude::*;
use super::repairing::{begin_under, end, setup_of_several};
use super::victims::Who;
use crate::observe::copies::Look;
use crate::verdict::repaired::{voters, whole_with};
use crate::world::absence::Away;
use crate::world::points::TURNOVER;

/// See the head of this file.
pub(crate) const SCENARIO: Scenario = Scenario {
    name: "returns",
    about: "frozen or cut off until their copies are elsewhere, tasks come back and take writes at once",
    cases: &[
        case("frozen", setup, |world| {
            Box::pin(run(world, Who::Follower, Away::Frozen, false))
        }),
        case("frozen-and-kill", setup, |world| {
            Box::pin(run(world, Who::Follower, Away::Frozen, true))
        }),
        case("cut-off", setup, |world| {
            Box::pin(run(world, Who::Follower, Away::CutOff, false))
        }),
        case("cut-off-and-kill", setup, |world| {
            Box::pin(run(world, Who::Follower, Away::CutOff, true))
        }),
        case("cut-off-from-store", setup_store, |world| {
            Box::pin(run(world, Who::Follower, Away::CutOffFromStore, false))
        }),
        case("cut-off-from-store-and-kill", setup_store, |world| {
            Box::pin(run(world, Who::Follower, Away::CutOffFromStore, true))
        }),
        case("zone", setup, |world| {
            Box::pin(run(world, Who::Zone, Away::CutOff, false))
        }),
        case("zone-and-kill", setup, |world| {
            Box::pin(run(world, Who::Zone, Away::CutOff, true))
        }),
        case("leader", setup, |world| {
            Box::pin(run(world, Who::Leader, Away::CutOff, false))
        }),
        case("leader-and-kill", setup, |world| {
            Box::pin(run(world, Who::Leader, Away::CutOff, true))
        }),
    ],
};

/// Who is cut off notices that, who comes back is told that it was removed, and where writes were lost the
/// copies differ.
pub(super) const EVENTS: [&str; 7] = [
    "alarm",
    "disk.*",
    "divergence.*",
    "dns.*",
    "peer.*",
    "qdrant.*",
    "store.*",
];

type Run = for<'w> fn(&'w World) -> LocalBoxFuture<'w, Result<(), Failure>>;

const fn case(name: &'static str, setup: fn(&mut Setup), run: Run) -> Case {
    Case { name, setup, run }
}

fn setup(setup: &mut Setup) {
    setup_of_several(setup);
    setup.breakable_network = true;
    setup.longest = Duration::from_secs(600);
    // As Qdrant has it unless it is told otherwise.
    setup.least = 1;
    let compared = ("ENTRYPOINT_DIVERGENCE_INTERVAL", "12s".to_owned());
    setup.env.push(compared);
    setup.allowed.events.extend(EVENTS);
}

fn setup_store(store: &mut Setup) {
    setup(store);
    store.breakable_store = true;
}

/// How long it may take until their copies are elsewhere: 41 to 45 s were measured, for one task that was
/// frozen and for one that was cut off and reached the store.
const REPLACED: Duration = Duration::from_secs(120);
/// For so long after its return a task is written to, whatever it answers: longer than it takes to find
/// out that it was removed, and to join anew.
const RETURNED: Duration = Duration::from_secs(8);

async fn run(world: &World, who: Who, how: Away, kill: bool) -> Result<(), Failure> {
    let mut points = begin_under(world, TURNOVER).await?;
    let away = who.choose(world, &[])?;

    points.gap();
    let absence = world.send_away(&away, how)?;
    let since = world.timeline.now();
    world
        .copied_elsewhere("they went away", since, REPLACED)
        .await?;
    if kill {
        let victims = Who::Follower.choose(world, &[])?;
        world.kill_all(&victims, "meanwhile").await?;
    }
    // Who reaches the store stays a voter: a zone and one more leave no majority until they are back.
    if (away.len() + usize::from(kill)) * 2 < world.size() {
        let since = world.timeline.now();
        world.copied_elsewhere("all that", since, REPLACED).await?;
        points.more(world, 30).await?;
    }
    let gap = points.gap();

    let since = world.timeline.now();
    world.bring_back(absence);
    let direct = points.directly(&away, RETURNED).await?;
    // Who was not removed brings a copy too many: that is read as well, before anything is dropped or mended.
    let wanted = world.repairing.wanted();
    let back = |look: &Look| voters(look).and_then(|()| whole_with(look, &wanted, away.len()));
    world
        .until_copies("all copies are Active", timing::REPAIRED, back)
        .await?;
    let wrong = points.compare(world).await?;
    // It goes when all were compared at rest, and its holder has stayed for as long as it was away.
    points.halt().await?;
    world
        .repaired_within("they came back", since, world.size(), REPLACED)
        .await?;
    let last = direct.values().max().copied().unwrap_or_default();
    world.step(format!(
        "{:.1} s the longest gap without a write; {} acknowledged by who came back, the last after {:.1} s; {wrong}",
        gap.as_secs_f64(),
        direct.len(),
        last.as_secs_f64(),
    ));
    if wrong.is_none() {
        return end(world, points).await;
    }
    let others = wrong.wrong.keys().any(|id| !direct.contains_key(id));
    if others || world.qdrant.fences_writes() {
        return Err(Failure::new(
            "no acknowledged point is lost",
            wrong.to_string(),
        ));
    }
    world.step("this Qdrant has no `write-fence`: what came back lost writes, and nobody else did");
    Ok(())
}
