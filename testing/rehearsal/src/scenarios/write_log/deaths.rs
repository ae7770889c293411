//! What a real Qdrant logs when a replica dies. The planner's model of the fold only assumes it.

use futures::future::try_join_all;

use super::contents::lose_nothing;
use super::{WEIGHT, WINDOW, begin, expect, has_logged, host, lose, made, pass};
use crate::direct::{Direct, Weight};
use crate::ecs::task::Pause;
use crate::scenarios::prelude::*;
use crate::world::absence::Away;

/// Qdrant crashes under writes, and gets what it has missed from another replica's log.
pub(super) async fn revived(world: &World) -> Result<(), Failure> {
    let ledger = begin(world, 3).await?;
    let crash = async {
        // A Qdrant that restarts within its peers' retries misses nothing, so its entrypoint waits.
        let task = ordinary(world)?;
        task.pause(Pause::Entrypoint);
        task.crash();
        let text = "Failed to update shard";
        let has_missed_a_write = || has_logged(world, text).then_some(());
        world
            .aim(text, timing::REPAIRED, has_missed_a_write)
            .await?;
        task.resume();

        let text = "using diff transfer";
        let is_revived = || has_logged(world, text).then_some(());
        world.aim(text, timing::REPAIRED, is_revived).await?;
        settled(world).await
    };
    ledger.during(world, crash).await?;
    let text = "Failed to do shard diff transfer";
    expect("the difference is enough", !has_logged(world, text), text)?;
    lose(world, &ledger).await
}

/// A first replica logs and ships writes that reach no other, and dies. Clients then overwrite those points.
pub(super) async fn unacknowledged(world: &World) -> Result<(), Failure> {
    const TORN: &str = "torn";
    const SHARDS: u64 = 6;
    let (ledger, direct) = (begin(world, 3).await?, Direct::new()?);
    world.repairing.unpromised(TORN);
    direct
        .create(&host(world)?, TORN, WEIGHT, SHARDS as usize, 3)
        .await?;
    pass(WINDOW / 2).await;
    made(world).await?;

    let task = ordinary(world)?;
    let own = task.address.to_string();
    // No replica logs the first attempt of a new clock.
    try_join_all((60..120).map(|id| direct.write(&own, TORN, id, WEIGHT))).await?;
    let mut others = world.ecs.running();
    others.retain(|it| it.number != task.number);
    // The clients are on the side of the partition that is not sent away.
    let absence = world.send_away(&others, Away::CutOff)?;
    // Qdrant admits only a few writes at a time, so give up soon on those whose first replica is elsewhere.
    for id in 0..20 {
        let answer = tokio::time::timeout(WINDOW / 50, direct.write(&own, TORN, id, WEIGHT)).await;
        expect(
            "no write is acknowledged",
            !matches!(answer, Ok(Ok(()))),
            id,
        )?;
    }
    let counts =
        try_join_all((0..SHARDS).map(|shard| direct.count_copy(&own, TORN, shard))).await?;
    expect(
        "a first replica has some",
        counts.iter().sum::<u64>() > 60,
        counts,
    )?;
    world.kill(&task, "with unacknowledged writes").await?;
    world.bring_back(absence);
    ledger.during(world, settled(world)).await?;

    let other = Weight {
        payload: WEIGHT.payload + 10,
        ..WEIGHT
    };
    direct
        .upsert(&host(world)?, TORN, 0..60, other, "wait=true")
        .await?;
    lose_nothing(world, &[TORN, super::NAME]).await
}
