//! Restores the snapshots that clients give to Qdrant. Each becomes a backup, and then waits for its turn as an ordinary
//! restore that keeps the name.
//!
//! | module | runs on | responsibility |
//! |---|---|---|
//! | [`accept`] | the receiver | stores the file, and has it queued |
//! | [`outcome`](mod@outcome) | the receiver | answers a client that waits |
//! | [`leader`] | the receiver | calls the leader's queue |
//! | [`queue`] | the leader | keeps the records, and recognizes repeats |
//! | [`begin`] | the leader | begins the next restore |
//! | [`turn`] | the leader | plans that restore again once its name is closed |

mod accept;
mod begin;
mod leader;
mod outcome;
mod queue;
mod turn;

use std::collections::BTreeMap;
use std::time::Duration;

use planner::names::CollectionName;
use qdrant_api::Client;

pub(crate) use self::accept::{Receiver, Sender, UploadedFile};
pub(super) use self::begin::QueuedRestores;
pub(crate) use self::leader::{LeaderLink, QUEUE_ROUTE, QueueRequest};
pub(crate) use self::outcome::{Receipt, outcome};
pub(crate) use self::queue::UploadQueue;
pub(super) use self::turn::Turn;

/// How long the undo backup of an upload is kept. No person has asked for it, so none would delete it.
pub(super) const UNDO_BACKUP_KEEP: Duration = Duration::from_secs(30 * 86_400);

/// Each alias, with its collection.
async fn aliases(
    qdrant: &Client,
) -> Result<BTreeMap<CollectionName, CollectionName>, qdrant_api::Error> {
    let aliases = qdrant.aliases().await?.into_iter();
    let names = aliases.map(|alias| {
        (
            CollectionName(alias.alias_name),
            CollectionName(alias.collection_name),
        )
    });
    Ok(names.collect())
}

/// The collection behind `name` if that is an alias, and otherwise `name`.
async fn resolve_alias(
    qdrant: &Client,
    name: &CollectionName,
) -> Result<CollectionName, qdrant_api::Error> {
    let collection = aliases(qdrant).await?.remove(name);
    Ok(collection.unwrap_or_else(|| name.clone()))
}
