//! Checks that the controller repairs a collection as soon as a user's own snapshot recovery lets it.

use anyhow::Context;
use serde_json::json;
use tokio::net::TcpListener;

use super::prelude::*;
use super::repairing::{self, COLLECTION, USUAL, Wanted};
use crate::direct::Direct;
use crate::observe::ask;
use crate::world::repair::NewCollection;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "user-operations",
    about: "a user recovers a snapshot of a collection that lacks replicas",
    cases: &[case!("recovery", setup, recovery)],
};

fn setup(setup: &mut Setup) {
    repairing::setup(setup);
    (setup.size, setup.at_least) = (3, 3);
    setup
        .allowed
        .events
        .extend(["steward.paused", "heal.failed"]);
}

/// The controller raises the replication factor only after a snapshot recovery has ended. In this case the recovery
/// ends with a failed download.
async fn recovery(world: &World) -> Result<(), Failure> {
    form(world).await?;
    world.repairing.unpromised(COLLECTION);
    let (leader, since) = (world.leader()?, world.timeline.now());
    ask::pause(&leader, true).await?;
    let single = NewCollection {
        asked: Some(Wanted { copies: 1, ..USUAL }),
        wanted: USUAL,
    };
    world.create(&leader, COLLECTION, single).await?;
    let server = TcpListener::bind("127.0.0.1:0").await.context("listen")?;
    let address = server.local_addr().context("listen")?;
    let snapshot = json!({"location": format!("http://{address}/points.snapshot")});
    let (direct, host) = (Direct::new()?, ordinary(world)?.address.to_string());
    let path = format!("/collections/{COLLECTION}/snapshots/recover");
    let recovered = direct.put(&host, &path, &snapshot);
    let hanging_download = async move {
        let _download = server.accept().await.context("accept the download")?;
        user_is_left_alone(world).await
    };
    let (recovered, left_alone) = tokio::join!(recovered, hanging_download);
    left_alone?;
    if let Ok(answer) = recovered {
        return Err(Failure::new("a download can fail", answer.to_string()));
    }
    world
        .repaired("the download has failed", since, world.size())
        .await
}

async fn user_is_left_alone(world: &World) -> Result<(), Failure> {
    let leader = world.leader()?;
    ask::pause(&leader, false).await?;
    if world.qdrant.has_patch("cluster-snapshots") {
        // The download touches no collection, so nothing waits for it.
        let since = world.timeline.now();
        return world
            .repaired("a download hangs", since, world.size())
            .await
            .map(drop);
    }
    let waits = || {
        let log = std::fs::read_to_string(&leader.log).ok()?;
        log.contains("is left alone").then_some(())
    };
    world
        .aim("the controller waits", timing::REST, waits)
        .await?;
    let path = format!("/collections/{COLLECTION}");
    let host = leader.address.to_string();
    let info = Direct::new()?.get(&host, &path).await?;
    match info.pointer("/config/params/replication_factor") {
        Some(factor) if factor == 1 => Ok(()),
        factor => Err(Failure::new(
            "the controller does not change a collection during a snapshot recovery",
            format!("its replication factor is {factor:?}"),
        )),
    }
}
