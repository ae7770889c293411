//! Queries each task's Qdrant for its view of the replica placement.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use serde::Serialize;
use serde_json::Value;

use super::ask;
use super::sample::Raft;
use crate::ecs::task::Task;

/// One replica of a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Copy {
    /// The replica state, exactly as Qdrant reports it.
    pub state: String,
    /// Point count; only the node that holds the replica reports it.
    pub points: Option<u64>,
}

impl Copy {
    /// Whether the replica is Active: complete and readable.
    pub(crate) fn active(&self) -> bool {
        self.state == "Active"
    }
}

/// A shard transfer in progress.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Transfer {
    /// Shard number.
    pub shard: u32,
    /// Source peer.
    pub from: u64,
    /// Target peer.
    pub to: u64,
    /// Whether the source keeps its replica.
    pub keeps: bool,
    /// Whether this is a WAL delta transfer, which only Qdrant's own recovery of a Dead replica uses.
    pub revives: bool,
}

/// One collection as one node sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Collection {
    /// Replicas by shard and peer.
    pub shards: BTreeMap<u32, BTreeMap<u64, Copy>>,
    /// The shard key of each shard, with custom sharding.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub keys: BTreeMap<u32, String>,
    pub transfers: BTreeSet<Transfer>,
}

/// One task's view of the cluster at one moment.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Holder {
    /// Task number.
    pub task: usize,
    pub address: String,
    /// Zone letter.
    pub zone: String,
    /// Whether the scenario has paused or partitioned the task.
    pub paused: bool,
    /// The task's Raft state; `None` if its Qdrant did not respond.
    pub raft: Option<Raft>,
    /// The peer id on the task's disk, if its Qdrant did not respond. One that serves only TLS never does.
    pub stored_peer: Option<u64>,
    /// The task's view of each collection; `None` if any collection could not be read.
    pub collections: Option<BTreeMap<String, Collection>>,
}

impl Holder {
    /// The task's peer id, if its Qdrant responded.
    pub(crate) fn peer(&self) -> Option<u64> {
        self.raft.as_ref().map(|raft| raft.peer_id)
    }

    /// Whether the task's Qdrant reports itself as a voter, which implies that it has applied the Raft log up to the
    /// entry that added it.
    pub(crate) fn votes(&self) -> bool {
        self.raft.as_ref().is_some_and(|raft| raft.is_voter)
    }
}

/// One sample of the replica placement, as each running task sees it.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Look {
    /// Seconds since the start of the run when the requests were sent.
    pub at: f64,
    /// Running tasks, oldest first.
    pub holders: Vec<Holder>,
}

impl Look {
    /// Returns this sample with the named collections removed.
    #[must_use]
    pub(crate) fn without(&self, names: &BTreeSet<String>) -> Self {
        let mut look = self.clone();
        for collections in look
            .holders
            .iter_mut()
            .filter_map(|h| h.collections.as_mut())
        {
            collections.retain(|name, _| !names.contains(name));
        }
        look
    }

    /// Tasks that are not paused.
    pub(crate) fn live(&self) -> impl Iterator<Item = &Holder> {
        self.holders.iter().filter(|holder| !holder.paused)
    }

    /// The most up-to-date view: that of the voter with the highest commit index.
    pub(crate) fn newest(&self) -> Option<&Holder> {
        let readable = |holder: &&Holder| holder.votes() && holder.collections.is_some();
        let readable = self.live().filter(readable);
        readable.max_by_key(|holder| holder.raft.as_ref().map(|raft| raft.commit))
    }

    /// All transfers in the most up-to-date view, with their collection names.
    pub(crate) fn transfers(&self) -> Vec<(&str, &Transfer)> {
        let collections = self.newest().and_then(|view| view.collections.as_ref());
        collections
            .into_iter()
            .flatten()
            .flat_map(|(name, placement)| placement.transfers.iter().map(|t| (name.as_str(), t)))
            .collect()
    }

    /// The task that runs this peer, among those that responded.
    pub(crate) fn task_of(&self, peer: u64) -> Option<usize> {
        let found = self
            .holders
            .iter()
            .find(|holder| holder.peer() == Some(peer));
        found.map(|holder| holder.task)
    }
}

/// Queries every running task for all of its collections.
pub(crate) async fn look(
    client: &reqwest::Client,
    at: f64,
    tasks: &[std::sync::Arc<Task>],
) -> Look {
    let running = tasks.iter().filter(|task| task.running());
    let holders = join_all(running.map(|task| holder(client, task))).await;
    Look { at, holders }
}

async fn holder(client: &reqwest::Client, task: &Task) -> Holder {
    let host = task.address.to_string();
    let (raft, collections) = tokio::join!(
        ask::raft(client, &host, &task.api_key),
        collections(client, &host, &task.api_key)
    );
    Holder {
        task: task.number,
        zone: task.zone.clone(),
        address: host,
        paused: task.paused(),
        stored_peer: raft.is_none().then(|| stored_peer(task)).flatten(),
        raft,
        collections,
    }
}

fn stored_peer(task: &Task) -> Option<u64> {
    task.stored_raft_state()?.get("this_peer_id")?.as_u64()
}

async fn collections(
    client: &reqwest::Client,
    host: &str,
    key: &str,
) -> Option<BTreeMap<String, Collection>> {
    let list = ask::qdrant(client, host, "/collections", key).await?;
    let names = list.get("collections")?.as_array()?.iter();
    let names: Vec<&str> = names
        .filter_map(|each| each.get("name")?.as_str())
        .collect();
    let paths = names
        .iter()
        .map(|name| format!("/collections/{name}/cluster"));
    let answers = join_all(paths.map(async |path| ask::qdrant(client, host, &path, key).await));
    let mut found = BTreeMap::new();
    for (name, answer) in names.iter().zip(answers.await) {
        found.insert((*name).to_owned(), collection(&answer?)?);
    }
    Some(found)
}

/// Parses the `result` of `/collections/{name}/cluster`. Returns `None` if a field is missing, because an absent list
/// must not be mistaken for a shard without replicas.
pub(crate) fn collection(result: &Value) -> Option<Collection> {
    let mut collection = Collection::default();
    let me = result.get("peer_id")?.as_u64()?;
    for (list, own) in [("local_shards", true), ("remote_shards", false)] {
        for row in result.get(list)?.as_array()? {
            let peer = if own {
                me
            } else {
                row.get("peer_id")?.as_u64()?
            };
            let copy = Copy {
                state: row.get("state")?.as_str()?.to_owned(),
                points: row.get("points_count").and_then(Value::as_u64),
            };
            let shard = number(row.get("shard_id")?)?;
            let copies = collection.shards.entry(shard).or_default();
            copies.insert(peer, copy);
            if let Some(key) = row.get("shard_key").and_then(Value::as_str) {
                collection.keys.insert(shard, key.to_owned());
            }
        }
    }
    for row in result.get("shard_transfers")?.as_array()? {
        collection.transfers.insert(Transfer {
            shard: number(row.get("shard_id")?)?,
            from: row.get("from")?.as_u64()?,
            to: row.get("to")?.as_u64()?,
            keeps: row.get("sync")?.as_bool()?,
            revives: row
                .get("method")
                .is_some_and(|method| method == "wal_delta"),
        });
    }
    Some(collection)
}

fn number(value: &Value) -> Option<u32> {
    value.as_u64()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn local_and_remote_replicas_are_merged() {
        let answer = json!({
            "peer_id": 7, "shard_count": 1,
            "local_shards": [{"shard_id": 0, "points_count": 5, "state": "Active"}],
            "remote_shards": [{"shard_id": 0, "peer_id": 8, "state": "Dead"}],
            "shard_transfers": [{"shard_id": 0, "from": 7, "to": 8, "sync": true}],
        });
        let read = collection(&answer).unwrap();
        let copies = &read.shards[&0];
        assert_eq!((copies[&7].active(), copies[&7].points), (true, Some(5)));
        assert_eq!((copies[&8].active(), copies[&8].points), (false, None));
        let transfer = read.transfers.first().unwrap();
        assert_eq!((transfer.from, transfer.to, transfer.keeps), (7, 8, true));
    }

    #[test]
    fn a_response_with_a_missing_field_is_rejected() {
        for part in [
            "peer_id",
            "local_shards",
            "remote_shards",
            "shard_transfers",
        ] {
            let mut answer = json!({
                "peer_id": 7, "local_shards": [], "remote_shards": [], "shard_transfers": [],
            });
            assert!(collection(&answer).is_some());
            answer.as_object_mut().unwrap().remove(part);
            assert_eq!(collection(&answer), None, "{part}");
        }
    }
}
