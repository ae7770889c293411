//! Reads the replica states and the loaded shards of the local Qdrant in the background.
//!
//! Both change only with a Raft entry or a restart, so an idle cluster needs no requests.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use planner::canary::CanaryName;
use planner::membership::health::QdrantHealthDetails;
use planner::names::{CollectionName, ShardId, ShardRef};
use planner::records::Layout;
use qdrant_api::{Client, Cluster, ClusterInfo, NodeInspection};
use store::StreamDigest;
use tokio_util::task::AbortOnDropHandle;

use crate::log::error_chain;

/// How long a reconcile iteration waits for an inspection of Qdrant. A later iteration picks up a slower result.
const WAIT: Duration = Duration::from_millis(100);
/// The longer wait for the first inspection of a new Qdrant process, which shows whether it can serve at all.
const FIRST_WAIT: Duration = Duration::from_secs(2);
/// The delay after an inspection is this multiple of the time that it took, to limit the load on Qdrant.
const PAUSE_FACTOR: u32 = 20;
/// The same while Raft keeps committing, when the result is outdated at once and Qdrant is busy with transfers.
const BUSY_PAUSE_FACTOR: u32 = 100;
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct Reading {
    recovery_mode: bool,
    layout: Layout,
    unloaded: BTreeSet<ShardRef>,
    replicas: usize,
}

/// The inspection state for one Qdrant process.
#[derive(Debug, Default)]
pub(super) struct Inspector {
    running: Option<AbortOnDropHandle<(Result<Reading, qdrant_api::Error>, Duration)>>,
    latest: Option<Reading>,
    /// Why the last inspection failed.
    failure: Option<String>,
    /// When the last inspection ended, and how long it took.
    last: Option<(Instant, Duration)>,
    /// Forces another inspection even if the commit index has not changed.
    stale: bool,
    /// The number of pending Raft operations in the previous iteration's `/cluster` response.
    pending: u64,
    applied: Option<u64>,
}

impl Inspector {
    /// Records this iteration's `/cluster` response, and starts an inspection if replica states may have changed.
    pub(super) async fn observe(&mut self, client: &Client, info: &ClusterInfo) {
        // Qdrant reports a new commit index just before it counts the entry as pending, so an index is known to be
        // applied only when two consecutive iterations see it.
        let applied = applied(info);
        let stable = applied.filter(|_| self.applied == applied);
        (self.pending, self.applied) = (info.raft.pending_operations, applied);
        let current = self.latest.as_ref().is_some_and(|latest| {
            latest.layout.commit_index == Some(info.raft.commit) && latest.unloaded.is_empty()
        });
        let healthy = !self.stale
            && self
                .latest
                .as_ref()
                .is_some_and(|it| it.unloaded.is_empty());
        let factor = match healthy && stable.is_none() {
            true => BUSY_PAUSE_FACTOR,
            false => PAUSE_FACTOR,
        };
        let due = self
            .last
            .is_none_or(|(ended, took)| ended.elapsed() >= (took * factor).min(LONGEST_PAUSE));
        if self.running.is_none() && (self.stale || !current) && due {
            self.stale = false;
            let (client, peer) = (client.clone(), info.peer_id);
            self.running = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                let began = Instant::now();
                (read(&client, peer, stable).await, began.elapsed())
            })));
        }
        let Some(running) = &mut self.running else {
            return;
        };
        let wait = self.last.map_or(FIRST_WAIT, |_| WAIT);
        self.last.get_or_insert((Instant::now(), Duration::ZERO));
        let Ok(ended) = tokio::time::timeout(wait, running).await else {
            return;
        };
        self.running = None;
        let (reading, took) = match ended {
            Ok((reading, took)) => (reading.map_err(|error| error_chain(&error)), took),
            Err(panic) => (Err(error_chain(&panic)), LONGEST_PAUSE),
        };
        self.last = Some((Instant::now(), took));
        self.failure = reading.as_ref().err().cloned();
        self.latest = reading.ok().or(self.latest.take());
    }

    /// Forces a new inspection, because a Raft snapshot can change replica states without changing the commit index.
    pub(super) fn invalidate(&mut self) {
        self.stale = true;
    }

    pub(super) fn latest_inspection(&self) -> QdrantHealthDetails {
        let latest = self.latest.as_ref();
        QdrantHealthDetails {
            unapplied_raft_entries: self.pending,
            recovery_mode: latest.is_some_and(|latest| latest.recovery_mode),
            layout: latest.map(|latest| latest.layout.clone()),
            ..QdrantHealthDetails::default()
        }
    }

    /// The Active replicas of this node that Qdrant has not loaded.
    pub(super) fn unloaded_active_replicas(&self) -> BTreeSet<ShardRef> {
        let latest = self.latest.as_ref();
        latest
            .map(|latest| latest.unloaded.clone())
            .unwrap_or_default()
    }

    /// The number of replicas on this node, not counting the canary's.
    pub(super) fn local_replica_count(&self) -> Option<usize> {
        self.latest.as_ref().map(|latest| latest.replicas)
    }

    pub(super) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }
}

fn applied(info: &ClusterInfo) -> Option<u64> {
    (info.raft.pending_operations == 0).then_some(info.raft.commit)
}

/// Inspects the local Qdrant. `before` is the Raft index that was known to be applied before the inspection began.
async fn read(
    client: &Client,
    peer: u64,
    before: Option<u64>,
) -> Result<Reading, qdrant_api::Error> {
    let node = client.inspect().await?;
    let unchanged = match before {
        Some(_) => {
            matches!(client.cluster().await?, Cluster::Enabled(info) if applied(&info) == before)
        }
        None => false,
    };
    Ok(Reading::new(&node, peer, before.filter(|_| unchanged)))
}

impl Reading {
    fn new(node: &NodeInspection, peer: u64, commit_index: Option<u64>) -> Self {
        let is_active = |(name, shard): &&(String, u32)| {
            let state = || node.replicas.get(name)?.get(shard)?.get(&peer);
            state().is_some_and(|state| state == "Active")
        };
        // Recovery mode is reported for the whole node, not for each replica.
        let unloaded = node.unloaded.iter().filter(|_| !node.recovery_mode);
        let unloaded = unloaded.filter(is_active).map(|(name, shard)| ShardRef {
            collection: CollectionName(name.clone()),
            shard: ShardId(*shard),
        });
        let collections = node.replicas.iter();
        let shards = collections
            .filter(|(name, _)| CanaryName::parse(name).is_none())
            .flat_map(|(_, shards)| shards.values());
        Self {
            replicas: shards.filter(|states| states.contains_key(&peer)).count(),
            recovery_mode: node.recovery_mode,
            layout: Layout {
                commit_index,
                digest: digest(node),
            },
            unloaded: unloaded.collect(),
        }
    }
}

/// Hashes the replica states. Tasks of different versions compare the digest, so its input format must never change.
fn digest(node: &NodeInspection) -> String {
    let mut hash = StreamDigest::default();
    for (name, shards) in &node.replicas {
        hash.add(format!("{name}\0").as_bytes());
        for (shard, states) in shards {
            for (peer, state) in states {
                hash.add(format!("{shard}/{peer}/{state}\0").as_bytes());
            }
        }
    }
    let hash = hash.finish().sha256.0;
    hash.iter()
        .take(8)
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(own: &str) -> NodeInspection {
        let states = [(1, own.to_owned()), (2, "Active".to_owned())];
        NodeInspection {
            recovery_mode: false,
            replicas: [("c".to_owned(), [(0, states.into())].into())].into(),
            unloaded: [("c".to_owned(), 0)].into(),
        }
    }

    #[test]
    fn the_digest_follows_the_replica_states_and_is_the_same_in_every_version() {
        assert_eq!(digest(&node("Active")), "f012677847f0f974");
        assert_ne!(digest(&node("Dead")), digest(&node("Active")));
    }

    #[test]
    fn only_local_replicas_of_ordinary_collections_are_counted() {
        let mut node = node("Active");
        let canary = CanaryName::new(7).as_str().to_owned();
        node.replicas.insert(canary, node.replicas["c"].clone());
        let replicas = |peer| Reading::new(&node, peer, None).replicas;
        assert_eq!((replicas(1), replicas(3)), (1, 0));
    }

    #[test]
    fn only_an_active_replica_counts_as_unloaded() {
        let unloaded = |state| Reading::new(&node(state), 1, None).unloaded.len();
        assert_eq!((unloaded("Active"), unloaded("Recovery")), (1, 0));
    }
}
