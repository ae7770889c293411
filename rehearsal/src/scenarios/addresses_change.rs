//! Proves that tasks which keep their disks and restart at other addresses, as containers do after a
//! reboot, recover their quorum with all data.

use std::net::Ipv4Addr;

use anyhow::Context;

use super::prelude::*;
use super::quorum_recovery::{harm_all, setup};
use super::repairing::{begin, end};

/// See the head of this file.
pub const SCENARIO: Scenario = Scenario {
    name: "addresses-change",
    about: "all tasks restart on their disks, most or all at other addresses: quorum recovery keeps the data",
    cases: &[
        Case {
            name: "most",
            setup,
            run: |world| Box::pin(run(world, 1)),
        },
        Case {
            name: "all",
            setup,
            run: |world| Box::pin(run(world, 0)),
        },
    ],
};

/// A simulated task cannot change its address, so the disks are made to remember another one.
async fn run(world: &World, unmoved: usize) -> Result<(), Failure> {
    let points = begin(world).await?;
    harm_all(world);
    let tasks = world.ecs.running();
    let since = world.timeline.now();
    world.fault(&tasks.iter().collect::<Vec<_>>(), "every process is killed");
    tasks.iter().for_each(|task| world.ecs.take_down(task));
    for task in &tasks {
        if let Some(process) = task.process() {
            process.wait().await;
        }
        let path = task.disk.join("storage/raft_state.json");
        let mut state = std::fs::read_to_string(&path).context("read a Raft state")?;
        for moved in tasks.iter().skip(unmoved) {
            let [a, b, c, d] = moved.address.octets();
            let former = Ipv4Addr::new(a, b, c, d ^ 0x80);
            state = state.replace(&format!("//{}:", moved.address), &format!("//{former}:"));
        }
        std::fs::write(&path, state).context("write a Raft state")?;
    }
    for task in &tasks {
        world.ecs.bring_up(task).await?;
    }
    world
        .repaired("the addresses changed", since, world.size())
        .await?;
    points.more(world, 30).await?;
    end(world, points).await
}
