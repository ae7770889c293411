//! Proves that a task whose Qdrant hangs for good says that it is not ready, ends by itself, and takes nothing with it.

use nix::sys::signal::Signal;

use super::prelude::*;
use super::repairing::{begin, end, setup_of_several};

/// See the head of this file.
pub const SCENARIO: Scenario = Scenario {
    name: "qdrant-hangs",
    about: "one Qdrant hangs for good: its task ends by the controller's permission",
    cases: &[Case {
        name: "",
        setup: |setup| {
            setup_of_several(setup);
            setup
                .allowed
                .events
                .extend(["alarm", "qdrant.*", "handover.short"]);
        },
        run: |world| Box::pin(run(world)),
    }],
};

/// The controller's patience is two minutes.
const UNREADY: Duration = Duration::from_secs(180);

async fn run(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let hung = ordinary(world)?;
    world.signal_qdrants(
        std::slice::from_ref(&hung),
        Signal::SIGSTOP,
        "its Qdrant hangs",
    );
    let unready = || {
        let sample = world.observer.latest();
        let status = sample
            .running()
            .find(|view| view.task == hung.number)?
            .status
            .clone()?;
        (!status.ready).then_some(status.ready_reason)
    };
    world.step(world.aim("it is not ready", UNREADY, unready).await?);
    world
        .aim("its end", timing::STOP * 2, || hung.ended())
        .await?;
    let since = world.timeline.now();
    world.repaired("a Qdrant hung", since, world.size()).await?;
    end(world, points).await
}
