//! Monitors which transfer method is used while tasks run different Qdrant versions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use planner::release::is_older_version;
use serde_json::Value;
use tokio_util::task::AbortOnDropHandle;

use super::World;
use crate::ecs::Ecs;
use crate::ecs::task::Task;
use crate::observe::ask;
use crate::verdict::Failure;
use crate::{lock, timing};

/// How long a snapshot transfer to an older Qdrant version may run. A short one is tolerated because Qdrant may start
/// it automatically.
const MOMENT: Duration = Duration::from_secs(5);

/// Identifies a shard transfer by its shard id, source peer and target peer.
type Route = (u64, u64, u64);

#[derive(Debug, Default)]
struct Seen {
    /// The Qdrant version of each peer, as its task reports it.
    runs: BTreeMap<u64, String>,
    /// Tasks whose Qdrant version is already known.
    asked: BTreeSet<usize>,
    /// Running snapshot transfers to an older Qdrant, with their start times.
    files: BTreeMap<Route, Instant>,
    /// The duration of the longest snapshot transfer to an older Qdrant.
    longest: Duration,
    /// Transfers to an older Qdrant version that used the `stream_records` method.
    streamed: BTreeSet<Route>,
}

/// Monitors the shard transfers of one collection.
pub(crate) struct Carried {
    seen: Arc<Mutex<Seen>>,
    _looks: AbortOnDropHandle<()>,
}

impl Carried {
    /// Starts monitoring the collection's shard transfers.
    ///
    /// # Errors
    /// When the HTTP client cannot be built.
    pub(crate) fn watch(world: &World, collection: &str) -> Result<Self> {
        let client = ask::client().context("build the HTTP client")?;
        let (ecs, seen) = (world.ecs.clone(), Arc::new(Mutex::<Seen>::default()));
        let (shared, path) = (seen.clone(), format!("/collections/{collection}/cluster"));
        let looks = tokio::spawn(async move {
            loop {
                look(&client, &ecs, &path, &shared).await;
                tokio::time::sleep(timing::LOOK_AT_COPIES).await;
            }
        });
        Ok(Self {
            seen,
            _looks: AbortOnDropHandle::new(looks),
        })
    }

    /// The number of shards streamed to an older Qdrant.
    ///
    /// # Errors
    /// When a snapshot transfer to an older Qdrant lasted longer than [`MOMENT`], or no shard was streamed.
    pub(crate) fn sent_to_older(self) -> Result<usize, Failure> {
        let seen = lock(&self.seen);
        let invariant = "transfers to an older Qdrant stream records";
        if seen.longest > MOMENT {
            let detail = format!("a snapshot transfer ran for {:?}", seen.longest);
            return Err(Failure::new(invariant, detail));
        }
        match seen.streamed.len() {
            0 => Err(Failure::new(invariant, "no such transfer was observed")),
            some => Ok(some),
        }
    }
}

async fn look(client: &reqwest::Client, ecs: &Ecs, path: &str, seen: &Mutex<Seen>) {
    let tasks = ecs.running();
    for task in &tasks {
        let asked = lock(seen).asked.contains(&task.number);
        if !asked && let Some((peer, release)) = said(client, task).await {
            let mut seen = lock(seen);
            seen.asked.insert(task.number);
            seen.runs.insert(peer, release);
        }
    }
    // Transfers are part of the Raft state, so any task can report them.
    for task in &tasks {
        let host = task.address.to_string();
        let there = ask::qdrant(client, &host, path, &task.api_key).await;
        let transfers = there.and_then(|there| there.get("shard_transfers")?.as_array().cloned());
        if let Some(transfers) = transfers {
            lock(seen).take(&transfers);
            return;
        }
    }
}

/// The task's peer id and Qdrant version.
async fn said(client: &reqwest::Client, task: &Task) -> Option<(u64, String)> {
    let url = format!("http://{}:6336/v1/hello", task.address);
    let answer = client.get(url).header("api-key", &task.api_key).send();
    let report: Value = answer.await.ok()?.json().await.ok()?;
    let release = report.get("qdrant")?.as_str()?.to_owned();
    Some((report.get("peer_id")?.as_u64()?, release))
}

impl Seen {
    fn take(&mut self, transfers: &[Value]) {
        let mut files = BTreeMap::new();
        for transfer in transfers {
            let number = |name: &str| transfer.get(name).and_then(Value::as_u64);
            let (Some(shard), Some(from), Some(to)) =
                (number("shard_id"), number("from"), number("to"))
            else {
                continue;
            };
            let runs = |peer: u64| self.runs.get(&peer).map(String::as_str);
            if is_older_version(runs(to), runs(from)) != Some(true) {
                continue;
            }
            let route = (shard, from, to);
            match transfer.get("method").and_then(Value::as_str) {
                Some("snapshot") => {
                    let since = self.files.get(&route).copied();
                    let since = since.unwrap_or_else(Instant::now);
                    self.longest = self.longest.max(since.elapsed());
                    files.insert(route, since);
                }
                Some("stream_records") => drop(self.streamed.insert(route)),
                _ => {}
            }
        }
        self.files = files;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_transfers_to_an_older_version_count() {
        let runs = [(1, "1.19.0".to_owned()), (2, "1.18.3".to_owned())];
        let mut seen = Seen {
            runs: runs.into(),
            ..Seen::default()
        };
        let transfer = |from: u64, to: u64, method: &str| json!({"shard_id": 0, "from": from, "to": to, "sync": true, "method": method});
        seen.take(&[transfer(2, 1, "snapshot"), transfer(1, 3, "snapshot")]);
        assert!(seen.files.is_empty() && seen.streamed.is_empty());
        seen.take(&[transfer(1, 2, "snapshot")]);
        assert_eq!(seen.files.len(), 1);
        seen.take(&[transfer(1, 2, "stream_records")]);
        assert!(seen.files.is_empty());
        assert_eq!(seen.streamed, [(0, 1, 2)].into());
    }
}
