//! Proves that the controller is no single point either: the task beside the Raft leader dies, and
//! the next one finds the timers running.

use super::prelude::*;
use super::repairing::{begin, end, kill_and_repair, setup};

/// See the head of this file.
pub const SCENARIO: Scenario = Scenario {
    name: "kill-leader",
    about: "the Raft leader and its controller die under load: another controller repairs",
    cases: &[Case {
        name: "",
        setup,
        run: |world| Box::pin(run(world)),
    }],
};

async fn run(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let leader = world.leader()?;
    kill_and_repair(world, &points, &leader, "the leader died").await?;
    end(world, points).await
}
