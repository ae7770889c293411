//! Reads the configuration of each collection from Qdrant, in the form that a backup records.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail};
use futures::StreamExt;
use planner::backup::create::plan::CollectionDescriptions;
use planner::cluster::view::ClusterView;
use planner::names::{CollectionName, ShardId};
use planner::observed::Observed;
use planner::records::backup::{CollectionDescription, ShardKey, Sharding};
use qdrant_api::{Alias, Client, PayloadIndex};
use serde::Deserialize;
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
        Observed::Known(aliases) => unknown_on_error(describe_one(client, &name, aliases).await),
        Observed::Unknown(why) => Observed::Unknown(why.clone()),
    };
    (name, seen)
}

pub(crate) async fn describe_one(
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
    let own = aliases
        .iter()
        .filter(|alias| alias.collection_name == name.0);
    let settings = Settings {
        config: described.config,
        indexes: described.indexes,
        shard_keys: placement.shard_keys(),
    };
    Ok(CollectionDescription {
        aliases: own.map(|alias| alias.alias_name.clone()).collect(),
        ..settings.try_into()?
    })
}

/// A collection as Qdrant describes it.
#[derive(Debug, Deserialize)]
pub(crate) struct Settings {
    config: Value,
    indexes: BTreeMap<String, PayloadIndex>,
    shard_keys: BTreeMap<u32, qdrant_api::ShardKey>,
}

impl TryFrom<Settings> for CollectionDescription {
    type Error = anyhow::Error;

    fn try_from(settings: Settings) -> Result<Self> {
        let param = |name| settings.config.pointer(&format!("/params/{name}"));
        let number = |name| {
            let number = param(name).and_then(Value::as_u64);
            number
                .and_then(|it| u32::try_from(it).ok())
                .with_context(|| format!("{name} is missing"))
        };
        let sharding = match param("sharding_method") {
            None | Some(Value::Null) => Sharding::Auto,
            Some(Value::String(method)) if method == "auto" => Sharding::Auto,
            Some(Value::String(method)) if method == "custom" => Sharding::Custom,
            Some(other) => bail!("unsupported sharding method: {other}"),
        };
        let mut shard_keys = BTreeMap::new();
        if sharding == Sharding::Custom {
            for (shard, key) in settings.shard_keys {
                let key = match key {
                    qdrant_api::ShardKey::Number(number) => ShardKey::Number(number),
                    qdrant_api::ShardKey::Keyword(word) => ShardKey::Text(word),
                };
                shard_keys.insert(ShardId(shard), key);
            }
        }
        let mut payload_indexes = BTreeMap::new();
        for (field, index) in settings.indexes {
            let index = serde_json::to_value(index).with_context(|| format!("index {field}"))?;
            payload_indexes.insert(field, index);
        }
        Ok(Self {
            shard_count: match sharding {
                // With custom sharding, `shard_number` is the number of shards for a new key, not the total.
                Sharding::Custom => u32::try_from(shard_keys.len()).unwrap_or(u32::MAX),
                Sharding::Auto => number("shard_number")?,
            },
            replication_factor: number("replication_factor")?,
            config: settings.config,
            payload_indexes,
            aliases: BTreeSet::new(),
            sharding,
            shard_keys,
        })
    }
}

/// Converts a shard key from a backup record to its Qdrant API form.
pub(crate) fn api_shard_key(key: &ShardKey) -> qdrant_api::ShardKey {
    match key {
        ShardKey::Number(number) => qdrant_api::ShardKey::Number(*number),
        ShardKey::Text(word) => qdrant_api::ShardKey::Keyword(word.clone()),
    }
}
