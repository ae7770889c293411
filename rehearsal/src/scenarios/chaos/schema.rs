//! The client that creates, uses and deletes collections, aliases, payload indexes, named vectors and
//! shard keys. At most one of each kind exists at a time, and no name is used twice.

use std::time::Duration;

use rand::seq::IndexedRandom;
use reqwest::Method;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::client::nodes;
use super::clients::{Clients, POINTS, PointWrite, TENANTS, pace};
use super::history::Op;
use super::writers::Writers;
use crate::world::points::rest::Target;

const INTERVAL: Duration = Duration::from_millis(700);
/// The ids of the points that are written to each new collection or shard key.
const FILL: std::ops::Range<u64> = 0..20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Collection,
    Alias,
    Index,
    Vector,
    ShardKey,
}

const KINDS: [Kind; 5] = [
    Kind::Collection,
    Kind::Alias,
    Kind::Index,
    Kind::Vector,
    Kind::ShardKey,
];

impl Kind {
    fn prefix(self) -> &'static str {
        match self {
            Self::Collection => "collection_",
            Self::Alias => "alias_",
            Self::Index => "index_",
            Self::Vector => "vector_",
            Self::ShardKey => "key_",
        }
    }

    fn creation(self, name: &str) -> (Method, String, Value) {
        let vector = json!({"size": 4, "distance": "Dot"});
        match self {
            Self::Collection => {
                let body = json!({"vectors": vector, "shard_number": 1});
                (Method::PUT, format!("/collections/{name}"), body)
            }
            Self::Alias => {
                alias(json!({"create_alias": {"collection_name": POINTS, "alias_name": name}}))
            }
            Self::Index => {
                let body = json!({"field_name": name, "field_schema": "integer"});
                (Method::PUT, format!("/collections/{POINTS}/index"), body)
            }
            Self::Vector => {
                let path = format!("/collections/{POINTS}/vectors/{name}");
                (Method::PUT, path, json!({"dense": vector}))
            }
            Self::ShardKey => {
                let body = json!({"shard_key": name, "shards_number": 1});
                (Method::PUT, format!("/collections/{TENANTS}/shards"), body)
            }
        }
    }

    pub(super) fn deletion(self, name: &str) -> (Method, String, Value) {
        let delete = |path| (Method::DELETE, path, Value::Null);
        match self {
            Self::Collection => delete(format!("/collections/{name}")),
            Self::Alias => alias(json!({"delete_alias": {"alias_name": name}})),
            Self::Index => delete(format!("/collections/{POINTS}/index/{name}")),
            Self::Vector => delete(format!("/collections/{POINTS}/vectors/{name}")),
            Self::ShardKey => {
                let path = format!("/collections/{TENANTS}/shards/delete");
                (Method::POST, path, json!({"shard_key": name}))
            }
        }
    }
}

fn alias(action: Value) -> (Method, String, Value) {
    let body = json!({"actions": [action]});
    (Method::POST, "/collections/aliases".into(), body)
}

/// Creates or deletes one object at a time until `pause` is cancelled.
pub(super) async fn run(clients: &Clients<'_>, writers: &Writers<'_>, pause: &CancellationToken) {
    while pace(pause, INTERVAL).await {
        let kind = KINDS
            .choose(&mut rand::rng())
            .copied()
            .unwrap_or(Kind::Alias);
        match clients.existing(kind.prefix()) {
            Some(name) => drop(
                clients
                    .change(&name, Op::Delete, kind.deletion(&name))
                    .await,
            ),
            None => create(clients, writers, kind).await,
        }
    }
}

async fn create(clients: &Clients<'_>, writers: &Writers<'_>, kind: Kind) {
    let name = clients.new_name(kind.prefix());
    if matches!(kind, Kind::Collection) {
        clients.world.repairing.unpromised(&name);
    }
    if !clients
        .change(&name, Op::Upsert, kind.creation(&name))
        .await
    {
        return;
    }
    let write = match kind {
        Kind::Alias | Kind::Index => return,
        Kind::Collection => PointWrite::new(&name.as_str().into(), FILL, Op::Upsert),
        Kind::ShardKey => {
            let target = Target {
                collection: TENANTS.into(),
                key: Some(name),
            };
            PointWrite::new(&target, FILL, Op::Upsert)
        }
        Kind::Vector => PointWrite {
            named_vector: Some(name),
            ..PointWrite::new(&POINTS.into(), writers.new_id(), Op::Upsert)
        },
    };
    clients.write(&nodes(clients.world), &write).await;
}
