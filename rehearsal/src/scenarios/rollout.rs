//! Proves that a rollout loses nothing: under load every task is replaced by one of a new revision,
//! with task protection, and never is more than one copy of a shard missing.

use super::prelude::*;
use super::repairing::{self, Wanted};
use super::rolling::{begin, end, roll_out, setup};
use crate::direct::{Direct, Weight};

/// See the head of this file.
pub const SCENARIO: Scenario = Scenario {
    name: "rollout",
    about: "a new revision under 500 writes a second, with task protection",
    cases: &[
        Case {
            name: "100-117",
            setup: |world| setup(world, 100, 117),
            run: |world| Box::pin(run(world)),
        },
        Case {
            name: "100-200",
            setup: |world| setup(world, 100, 200),
            run: |world| Box::pin(run(world)),
        },
        Case {
            name: "83-100",
            setup: |world| setup(world, 83, 100),
            run: |world| Box::pin(run(world)),
        },
        Case {
            name: "many-collections",
            setup: |world| setup(world, 100, 200),
            run: |world| Box::pin(many_collections(world)),
        },
    ],
};

async fn run(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    roll_out(world, &points).await?;
    end(world, points).await
}

/// With more than twenty the controller reads them in one question, and drops and copies in waves.
async fn many_collections(world: &World) -> Result<(), Failure> {
    const POINTS: u64 = 20;
    let points = repairing::begin(world).await?;
    let (direct, leader, since) = (Direct::new()?, world.leader()?, world.timeline.now());
    let names: Vec<_> = (0..22).map(|number| format!("c{number}")).collect();
    for name in &names {
        world
            .create(
                &leader,
                name,
                Wanted {
                    shards: 1,
                    copies: 3,
                },
            )
            .await?;
        let weight = Weight {
            dimensions: 4,
            payload: 0,
        };
        direct
            .fill(&[leader.address.to_string()], name, 0..POINTS, weight)
            .await?;
    }
    world
        .repaired("more collections", since, world.size())
        .await?;
    roll_out(world, &points).await?;
    for name in &names {
        let mut counts = Vec::new();
        for task in world.ecs.running() {
            let host = task.address.to_string();
            for shard in direct.local_shards(&host, name).await? {
                counts.push(direct.count_copy(&host, name, shard).await?);
            }
        }
        if counts != [POINTS; 3] {
            return Err(Failure::new(
                "every copy has every point",
                format!("{name}: {counts:?}"),
            ));
        }
    }
    end(world, points).await
}
