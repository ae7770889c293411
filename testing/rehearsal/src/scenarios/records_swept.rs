//! Checks that a killed task's heartbeat record is removed from the store, and that the records of live tasks stay,
//! even if one freezes for a while.

use std::collections::BTreeSet;

use super::prelude::*;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "records-swept",
    about: "heartbeat records of killed tasks are removed from the store; those of live tasks stay",
    cases: &[Case {
        name: "",
        tier: Tier::Full,
        setup: |setup| {
            setup.at_least = 3;
            setup.repairs = true;
            setup.allowed.events = vec!["peer.gone", "heal.failed"];
        },
        run: |world| Box::pin(run(world)),
    }],
};

/// The controller checks for stale records twice per loss timeout, and removes those with no heartbeat for four loss
/// timeouts.
const CLEANUP_TIMEOUT: Duration = timing::LOSS.saturating_mul(7);

async fn run(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let dead = ordinary(world)?;
    world.kill(&dead, "its record remains in the store").await?;
    world.rest(world.size()).await?;
    let kept = || world.efs.members().contains(&dead.id);
    if !kept() {
        let detail = format!("{} has no record", dead.name());
        return Err(Failure::new(
            "a dead task's record is not removed early",
            detail,
        ));
    }
    let slow = ordinary(world)?;
    world.freeze(&slow, timing::CLAIM).await;
    let swept = || (!kept()).then_some(());
    world
        .aim("the removal of the record", CLEANUP_TIMEOUT, swept)
        .await?;
    let living: BTreeSet<String> = (world.ecs.running().iter())
        .map(|task| task.id.clone())
        .collect();
    let only_live_records = || (world.efs.members() == living).then_some(());
    world
        .aim(
            "a record for every live task",
            timing::REST,
            only_live_records,
        )
        .await?;
    world.rest(world.size()).await.map(drop)
}
