//! Reads the configuration of each collection from Qdrant, in the form that a backup records.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, anyhow, bail};
use futures::StreamExt;
use planner::backup::create::plan::CollectionDescriptions;
use planner::cluster::view::ClusterView;
use planner::names::{CollectionName, ShardId};
use planner::observed::Observed;
use planner::records::backup::{CollectionDescription, ShardKey, Sharding};
use qdrant_api::{Alias, Client};
use serde_json::Value;

use crate::log::unknown_on_error;

/// The number of collections queried concurrently.
const CONCURRENCY: usize = 8;

/// Describes every collection in `view`. `client` connects to the local Qdrant.
pub(crate) async fn describe(client: &Client, view: &ClusterView) -> CollectionDescriptions {
    let Observed::Known(all) = &view.collections else {
        return CollectionDescriptions::new();
    };
    let aliases = unknown_on_error(client.aliases().await);
    let names: Vec<CollectionName> = all.keys().cloned().collect();
    let requests = futures::stream::iter(names).map(|name| named(client, name, &aliases));
    requests.buffer_unordered(CONCURRENCY).collect().await
}

async fn named(
    client: &Client,
    name: CollectionName,
    aliases: &Observed<Vec<Alias>>,
) -> (CollectionName, Observed<CollectionDescription>) {
    let seen = match aliases {
        Observed::Known(aliases) => unknown_on_error(one(client, &name, aliases).await),
        Observed::Unknown(why) => Observed::Unknown(why.clone()),
    };
    (name, seen)
}

async fn one(
    client: &Client,
    name: &CollectionName,
    aliases: &[Alias],
) -> Result<CollectionDescription> {
    let (described, placement) = tokio::join!(
        client.describe_collection(&name.0),
        client.collection_cluster(&name.0)
    );
    let described = described?;
    let mut placement = placement?;
    placement.take_promoted();
    let sharding = match described.config.pointer("/params/sharding_method") {
        None | Some(Value::Null) => Sharding::Auto,
        Some(Value::String(method)) if method == "auto" => Sharding::Auto,
        Some(Value::String(method)) if method == "custom" => Sharding::Custom,
        Some(other) => bail!("unsupported sharding method: {other}"),
    };
    let mut shard_keys = BTreeMap::new();
    if sharding == Sharding::Custom {
        for (shard, key) in placement.shard_keys() {
            let key = match key {
                qdrant_api::ShardKey::Number(number) => ShardKey::Number(number),
                qdrant_api::ShardKey::Keyword(word) => ShardKey::Text(word),
            };
            shard_keys.insert(ShardId(shard), key);
        }
    }
    let mut payload_indexes = BTreeMap::new();
    for (field, index) in described.indexes {
        let index = serde_json::to_value(index).map_err(|why| anyhow!("index {field}: {why:#}"))?;
        payload_indexes.insert(field, index);
    }
    let own = aliases
        .iter()
        .filter(|alias| alias.collection_name == name.0);
    let shard_count = match sharding {
        // With custom sharding, `shard_number` is the number of shards for a new key, not the total.
        Sharding::Custom => u32::try_from(shard_keys.len()).unwrap_or(u32::MAX),
        Sharding::Auto => described.params.shard_number,
    };
    Ok(CollectionDescription {
        config: described.config,
        payload_indexes,
        aliases: own
            .map(|alias| alias.alias_name.clone())
            .collect::<BTreeSet<_>>(),
        sharding,
        shard_keys,
        shard_count,
        replication_factor: described.params.replication_factor,
    })
}

/// Converts a shard key from a backup record to its Qdrant API form.
pub(crate) fn api_shard_key(key: &ShardKey) -> qdrant_api::ShardKey {
    match key {
        ShardKey::Number(number) => qdrant_api::ShardKey::Number(*number),
        ShardKey::Text(word) => qdrant_api::ShardKey::Keyword(word.clone()),
    }
}
