//! Checks that a member which freezes for less than the dead timeout stays in Raft and recovers by itself.

use super::prelude::*;
use super::repairing::{begin, end, followers, setup};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "slow-peer",
    about: "a member freezes for less than the dead timeout: it is not removed",
    cases: &[Case {
        name: "",
        tier: Tier::Full,
        setup: |slow| {
            setup(slow);
            // No task dies here, so `peer.gone` is not allowed. A store write in flight may time out while the task is
            // frozen.
            slow.allowed.events = vec!["store.lost"];
        },
        run: |world| Box::pin(run(world)),
    }],
};

async fn run(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let voters = |world: &World| {
        let look = world.watcher()?.latest();
        let raft = look.newest().and_then(|view| view.raft.as_ref());
        let peers = raft.map(|raft| raft.peers.clone());
        peers.ok_or_else(|| Failure::new("a member responds", "no member responded"))
    };
    let before = voters(world)?;
    let slow = world.any(&followers(world, &[])?)?;
    let since = world.timeline.now();
    world.freeze(&slow, timing::DEAD * 2 / 3).await;
    let fault = "a member froze";
    world.repaired(fault, since, world.size()).await?;
    let after = voters(world)?;
    if before != after || !slow.running() {
        let detail = format!("before {before:?}, after {after:?}");
        return Err(Failure::new("a slow peer is not removed", detail));
    }
    end(world, points).await
}
