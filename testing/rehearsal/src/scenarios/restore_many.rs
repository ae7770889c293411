//! Checks that disaster recovery of small collections moves no replica until it has finished, and that the replicas
//! are spread over the zones afterward.

use super::lose_everything::{self, lose, restored_within};
use super::prelude::*;
use super::repairing::{USUAL, begin};
use crate::observe::logs::Tails;
use crate::world::backups::made;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "restore-many",
    about: "disaster recovery restores small collections first, and spreads them over the zones afterward",
    cases: &[case!("", setup, moves_come_last)],
};

/// Qdrant spreads a new collection over three zones by chance in two of five cases.
const COLLECTIONS: usize = 12;
/// Long enough for moves that yield to clients and run one at a time.
const BOUND: Duration = Duration::from_secs(180);

fn setup(setup: &mut Setup) {
    lose_everything::setup(setup);
    // Moves wait for a backup, so frequent backups would starve them on a busy machine.
    setup
        .env
        .retain(|(name, _)| *name != "ENTRYPOINT_BACKUP_INTERVAL");
    setup.env.push(("ENTRYPOINT_BACKUP_INTERVAL", "24h".into()));
    // With fewer tasks, every placement spans all zones.
    setup.at_least = 6;
}

async fn moves_come_last(world: &World) -> Result<(), Failure> {
    let mut points = begin(world).await?;
    // On a slow machine, the writers would make their collection large enough to be moved before it is loaded.
    points.halt().await?;
    let (since, leader) = (world.timeline.now(), world.leader()?);
    for number in 0..COLLECTIONS {
        world.create(&leader, &format!("c{number}"), USUAL).await?;
    }
    let what = "the collections were created";
    world
        .repaired_within(what, since, world.size(), BOUND)
        .await?;
    let then = points.acknowledged();
    let backup = made(world).await?;
    let since = lose(world, &mut points, then).await?;
    restored_within(world, points, since, backup.id, world.size(), BOUND).await?;

    let mut tails = Tails::default();
    let tasks = world.ecs.running();
    let lines = tasks.iter().flat_map(|it| tails.read(it.number, &it.log));
    let mut lines: Vec<_> = lines.collect();
    lines.sort_by(|one, other| one.timestamp.cmp(&other.timestamp));
    let early = lines.iter().take_while(|it| it.event != "restore.finished");
    let mut early = early.filter(|it| it.event == "heal.action");
    match early.find(|it| it.text.contains("move ")) {
        Some(line) => Err(Failure::new(
            "no replica moves during the restore",
            line.text.clone(),
        )),
        None => Ok(()),
    }
}
