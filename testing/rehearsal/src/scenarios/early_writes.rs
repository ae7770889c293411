//! Checks that no acknowledged write is lost during disaster recovery, when a load balancer with no ready target sends
//! requests to all tasks. Fails on a Qdrant without `patches/0012-closed-for-restore`.

use std::collections::BTreeSet;

use super::lose_everything::{quiet_setup, replace_all};
use super::prelude::*;
use crate::direct::{Direct, Weight};
use crate::world::backups::made;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "early-writes",
    about: "a client writes during disaster recovery: no acknowledged write is lost",
    cases: &[Case {
        name: "",
        tier: Tier::Full,
        setup: quiet_setup,
        run: |world| Box::pin(run(world)),
    }],
};

const NAME: &str = "early";
const WEIGHT: Weight = Weight {
    dimensions: 4,
    payload: 0,
};

async fn run(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let (direct, first) = (Direct::new()?, world.leader()?);
    direct
        .create(&first.address.to_string(), NAME, WEIGHT, 1, 1)
        .await?;
    made(world).await?;
    let (mut acknowledged, mut refused) = (BTreeSet::new(), 0);
    let writes = async {
        for id in 0..u64::MAX {
            for task in world
                .ecs
                .running()
                .iter()
                .filter(|task| task.number != first.number)
            {
                match direct
                    .write(&task.address.to_string(), NAME, id, WEIGHT)
                    .await
                {
                    Ok(()) => _ = acknowledged.insert(id),
                    Err(why) => refused += usize::from(why.to_string().starts_with("503")),
                }
            }
            tokio::time::sleep(timing::AIM).await;
        }
    };
    tokio::select! {
        replaced = replace_all(world) => replaced?,
        () = writes => {}
    }
    let stored = direct
        .ids(&world.leader()?.address.to_string(), NAME)
        .await?;
    let lost = acknowledged.difference(&stored).count();
    let detail = format!(
        "{refused} writes were refused, {} acknowledged, {lost} of them lost",
        acknowledged.len()
    );
    world.step(&detail);
    match lost == 0 && refused > 0 && !acknowledged.is_empty() {
        true => Ok(()),
        false => Err(Failure::new("writes wait for the restore", detail)),
    }
}
