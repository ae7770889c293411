//! Checks that the first write after a restore reaches a new replica, no matter when during the shard transfer it
//! arrives. Fails on a Qdrant without `patches/0011-first-write`.

use anyhow::Context;
use serde_json::json;

use super::prelude::*;
use crate::direct::{Direct, Weight};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "first-write",
    about: "a restored shard gets its first write during a transfer: both replicas have the point",
    cases: &[Case {
        name: "",
        tier: Tier::Full,
        setup: |setup| {
            (setup.size, setup.real) = (2, true);
            // Disable automatic repair, because the scenario starts the shard transfers itself.
            setup.env = vec![("ENTRYPOINT_REPAIR", "dry-run".to_owned())];
        },
        run: |world| Box::pin(run(world)),
    }],
};

const WEIGHT: Weight = Weight {
    dimensions: 4,
    payload: 0,
};

async fn run(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let (direct, mut peers, mut lost) = (Direct::new()?, Vec::new(), Vec::new());
    for task in world.ecs.running() {
        let host = task.address.to_string();
        let id = direct
            .get(&host, "/cluster")
            .await?
            .get("peer_id")
            .and_then(|id| id.as_u64());
        peers.push((id.context("a peer id")?, host));
    }
    let host = world.leader()?.address.to_string();
    direct.create(&host, "seed", WEIGHT, 1, 2).await?;
    let seed = format!("http://{host}:6333/collections/seed/shards/0/snapshot");
    for millis in (0..12).map(|step| step * 60) {
        let name = format!("after-{millis}-ms");
        direct.create(&host, &name, WEIGHT, 1, 1).await?;
        let from = direct
            .copies(&host, &name)
            .await?
            .all
            .first()
            .context("a replica")?
            .1;
        let (to, target) = peers
            .iter()
            .find(|(id, _)| *id != from)
            .context("another peer")?;
        // Recover the source replica from a snapshot to get an empty write-ahead log. A new shard's log already has an
        // entry.
        let (_, source) = peers
            .iter()
            .find(|(id, _)| *id == from)
            .context("the peer that holds the replica")?;
        direct.recover(source, &name, 0, &seed, None).await?;
        let copy = json!({"replicate_shard": {"shard_id": 0, "from_peer_id": from, "to_peer_id": to, "method": "snapshot"}});
        direct
            .post(&host, &format!("/collections/{name}/cluster"), &copy)
            .await?;
        tokio::time::sleep(Duration::from_millis(millis)).await;
        direct.write(&host, &name, 1, WEIGHT).await?;
        while !direct.copies(target, &name).await?.settled(2) {
            tokio::time::sleep(timing::LOOK).await;
        }
        if direct.count_copy(target, &name, 0).await? != 1 {
            lost.push(name);
        }
    }
    match lost.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(
            "a new replica has every acknowledged write",
            lost.join(", "),
        )),
    }
}
