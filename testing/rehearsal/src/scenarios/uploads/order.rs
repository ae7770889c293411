//! Uploads end as they would one after the other. The sweep generates such sequences; this one needs real shards.

use anyhow::{Context as _, Result};
use serde_json::json;

use super::{NAME, PATH, expect_ids};
use crate::direct::Direct;
use crate::scenarios::prelude::*;
use crate::scenarios::write_log::expect;
use crate::world::uploads;

async fn create(direct: &Direct, host: &str, path: &str) -> Result<()> {
    let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "sharding_method": "custom", "shard_number": 1});
    direct.put(host, path, &config).await.map(drop)
}

/// The id of the tenant's point is its key.
async fn add_tenant(direct: &Direct, host: &str, path: &str, key: u64) -> Result<()> {
    let route = format!("{path}/shards");
    direct.put(host, &route, &json!({"shard_key": key})).await?;
    let points = json!({"shard_key": key, "points": [{"id": key, "vector": [1.0]}]});
    let route = format!("{path}/points?wait=true");
    direct.put(host, &route, &points).await.map(drop)
}

/// Two files and a new tenant all claim the same shard id.
pub(super) async fn in_order(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let direct = Direct::new()?;
    let host = world.leader()?.address.to_string();
    let mut files = Vec::new();
    for key in [10, 20] {
        let name = format!("tenant{key}");
        let path = format!("/collections/{name}");
        world.repairing.unpromised(&name);
        create(&direct, &host, &path).await?;
        add_tenant(&direct, &host, &path, key).await?;
        files.push(direct.snapshot(&host, &name).await?);
    }
    world.repairing.unpromised(NAME);
    create(&direct, &host, PATH).await?;
    // An upload for another collection holds the queue.
    let ahead = files.first().context("there is no file")?;
    direct
        .upload(&host, "/collections/tenant10", "wait=false", ahead)
        .await?;
    for (file, priority) in files.iter().zip(["snapshot", "replica"]) {
        let query = format!("wait=false&priority={priority}");
        direct.upload(&host, PATH, &query, file).await?;
    }
    add_tenant(&direct, &host, PATH, 30).await?;
    let setting = json!({"metadata": {"owner": "ann"}});
    direct.change(&host, NAME, &setting).await?;
    uploads::until_all_have_ended(world).await?;
    expect_ids(world, NAME, [10, 20, 30]).await?;
    let described = direct.get(&host, PATH).await?;
    let owner = described.pointer("/config/metadata/owner");
    expect("the setting stays", owner == Some(&json!("ann")), owner)
}
