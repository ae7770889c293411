//! Kills any of the tasks, and waits until every shard is back.

use anyhow::ensure;

use crate::observe::sample::Sample;
use crate::scenarios::lose_everything::RESTORED;
use crate::scenarios::prelude::*;
use crate::verdict::at_rest;

/// Each number has a bit for each running task.
pub(super) async fn kill_some(world: &World, rounds: [u8; 2]) -> Result<(), Failure> {
    for bits in rounds.into_iter().filter(|bits| *bits != 0) {
        let numbered = (0..u8::BITS).zip(world.ecs.running());
        let chosen = numbered.filter(|(bit, _)| bits >> bit & 1 == 1);
        world
            .kill_all(&Vec::from_iter(chosen.map(|(_, task)| task)), "a loss")
            .await?;
        // The next round meets any step of the recovery.
        tokio::time::sleep(Duration::from_millis(1000 + world.draw(12_000) as u64)).await;
    }
    let mut calm_since = None;
    let is_back = |sample: &Sample| {
        let since = calm_since.take().unwrap_or(sample.at);
        at_rest(sample, world.size())?;
        for view in sample.running() {
            ensure!(
                view.raft.iter().all(|it| it.peers.len() == world.size()),
                "a lost task is a peer"
            );
            let mut alarms = view.status.iter().flat_map(|it| &it.alarms);
            ensure!(
                !alarms.any(|it| it.contains("replica")),
                "a shard is not back"
            );
        }
        calm_since = Some(since);
        ensure!(
            sample.at - since > timing::DEAD.as_secs_f64(),
            "an alarm may still come"
        );
        Ok(())
    };
    world
        .until("the recovery", RESTORED * 2, is_back)
        .await
        .map(drop)
}
