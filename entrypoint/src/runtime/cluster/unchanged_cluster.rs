//! Caches the cluster's state, so that an unchanged cluster costs only one request.
//!
//! Apart from transfer progress, the cached state is only what Raft has applied. That state cannot change while the
//! commit index is the same and no operation is pending.

use std::sync::Arc;
use std::time::Duration;

use planner::cluster::view::{Collection, Replica};
use planner::names::CollectionName;
use planner::observed::Observed;
use qdrant_api::ClusterInfo;

use super::committed_state::{Collections, CommittedState};

/// Even an idle cluster is read in full this often, in case some state changes outside Raft.
const IDLE_TTL: Duration = Duration::from_secs(600);
/// The cache lifetime while the cluster is not idle, since transfer progress changes without a Raft entry.
const BUSY_TTL: Duration = Duration::from_secs(2);

/// The peer id, term and commit index from a `/cluster` response.
type Index = (u64, u64, u64);

/// Decides whether a collection's state from the last read may be used instead of reading it again.
pub(crate) type CollectionReusePredicate<'a> =
    dyn Fn(&CollectionName, &Collection) -> bool + Sync + 'a;

/// The cached state, valid until Raft applies another entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterStateCache {
    index: Option<Index>,
    committed: Option<Arc<CommittedState>>,
    age: Duration,
    idle: bool,
}

impl ClusterStateCache {
    /// Returns the cached state if it cannot have changed since the last read, which was `step` ago. A zero `step`,
    /// which is used just before changing the cluster, always bypasses the cache.
    pub(crate) fn cached_if_unchanged(
        &self,
        info: &ClusterInfo,
        step: Duration,
    ) -> Option<Arc<CommittedState>> {
        let limit = if self.idle { IDLE_TTL } else { BUSY_TTL };
        let fresh = !step.is_zero() && self.age.saturating_add(step) < limit;
        let same = self.index.is_some() && self.index == index(info);
        self.committed.clone().filter(|_| fresh && same)
    }

    /// Returns the collections of the last read for which `reuse` holds.
    pub(crate) fn reusable_collections(&self, reuse: &CollectionReusePredicate<'_>) -> Collections {
        let all = self
            .committed
            .iter()
            .filter_map(|committed| committed.collections.known());
        all.flatten()
            .filter(|(name, collection)| collection.known().is_some_and(|it| reuse(name, it)))
            .map(|(name, collection)| (name.clone(), collection.clone()))
            .collect()
    }

    /// Returns the cache after a read that found `committed`. Qdrant briefly reports a new commit index before it
    /// counts the operation as pending, so [`IDLE_TTL`] applies only once the same index was seen twice.
    pub(crate) fn after_read(
        &self,
        info: &ClusterInfo,
        step: Duration,
        committed: Arc<CommittedState>,
    ) -> Self {
        let before = self.committed.as_ref();
        if before.is_some_and(|before| Arc::ptr_eq(before, &committed)) {
            let age = self.age.saturating_add(step);
            return Self {
                age,
                ..self.clone()
            };
        }
        let index = index(info);
        let same = index.is_some() && self.index == index;
        Self {
            index,
            age: Duration::ZERO,
            idle: same && !step.is_zero() && is_idle(&committed),
            committed: Some(committed),
        }
    }
}

fn index(info: &ClusterInfo) -> Option<Index> {
    let raft = &info.raft;
    (raft.pending_operations == 0).then_some((info.peer_id, raft.term, raft.commit))
}

/// Whether the whole cluster state was readable, and none of it can change without a Raft entry.
fn is_idle(committed: &CommittedState) -> bool {
    let all = committed.collections.known();
    committed.paused.is_none()
        && committed.admission_and_drain.known().is_some()
        && committed.collections_with_cached_params.is_empty()
        && all.is_some_and(|all| all.values().all(is_quiet))
}

fn is_quiet(collection: &Observed<Collection>) -> bool {
    collection.known().is_some_and(|collection| {
        let mut replicas = collection
            .shards
            .values()
            .flat_map(|shard| shard.replicas.values());
        collection.transfers.is_empty() && replicas.all(Replica::is_active)
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::observe_cluster::tests::surveyed;
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn info(commit: u64, pending: u64) -> ClusterInfo {
        let text = format!(
            r#"{{"status":"enabled","peer_id":1,"peers":{{}},"message_send_failures":{{}},
            "consensus_thread_status":{{"consensus_thread_status":"working","last_update":""}},
            "raft_info":{{"term":1,"commit":{commit},"pending_operations":{pending},"leader":1,"role":"Leader","is_voter":true}}}}"#
        );
        match serde_json::from_str(&text).unwrap() {
            qdrant_api::Cluster::Enabled(info) => info,
            other => panic!("{other:?}"),
        }
    }

    fn committed(state: &str, transfers: &str) -> CommittedState {
        let collection = surveyed(&format!(
            r#"{{"peer_id":1,"shard_count":1,"shard_transfers":[{transfers}],"remote_shards":[],
            "local_shards":[{{"shard_id":0,"points_count":1,"state":"{state}"}}]}}"#
        ));
        CommittedState {
            collections: Observed::Known([("c".into(), Observed::Known(collection))].into()),
            ..CommittedState::default()
        }
    }

    /// Returns how many seconds `committed` stays cached after two reads, two seconds apart, have returned it.
    fn lasts(committed: &CommittedState) -> u64 {
        let mut cache = ClusterStateCache::default();
        for _ in 0..2 {
            cache = cache.after_read(&info(7, 0), SECOND * 2, Arc::new(committed.clone()));
            let seconds = (1..).find(|n| {
                cache
                    .cached_if_unchanged(&info(7, 0), SECOND * *n)
                    .is_none()
            });
            assert!(
                cache.idle || seconds == Some(2),
                "the index may be ahead of what is applied"
            );
        }
        let seconds = (1..).find(|n| {
            cache
                .cached_if_unchanged(&info(7, 0), SECOND * *n)
                .is_none()
        });
        u64::from(seconds.unwrap())
    }

    #[test]
    fn only_an_idle_cluster_is_cached_for_long() {
        assert_eq!(lasts(&committed("Active", "")), 600);
        assert_eq!(lasts(&committed("Dead", "")), 2);
        let transfer = r#"{"shard_id":0,"from":1,"to":2,"sync":true}"#;
        assert_eq!(lasts(&committed("Active", transfer)), 2);
        let unreadable = Observed::Unknown("timed out".to_owned());
        let collections = Observed::Known(BTreeMap::from([("c".into(), unreadable)]));
        let unreadable = CommittedState {
            collections,
            ..CommittedState::default()
        };
        assert_eq!(lasts(&unreadable), 2);
        let garbled = CommittedState {
            admission_and_drain: Observed::Unknown("garbled".to_owned()),
            ..CommittedState::default()
        };
        assert_eq!(lasts(&garbled), 2);
        let remembered = CommittedState {
            collections_with_cached_params: ["c".into()].into(),
            ..CommittedState::default()
        };
        assert_eq!(lasts(&remembered), 2);
    }

    #[test]
    fn an_unreadable_collection_is_never_reused() {
        let reused = |committed| {
            let cache =
                ClusterStateCache::default().after_read(&info(7, 0), SECOND, Arc::new(committed));
            [true, false].map(|reuse| cache.reusable_collections(&move |_, _| reuse).len())
        };
        assert_eq!(reused(committed("Active", "")), [1, 0]);
        let unreadable = BTreeMap::from([("c".into(), Observed::Unknown("timed out".to_owned()))]);
        let unreadable = CommittedState {
            collections: Observed::Known(unreadable),
            ..CommittedState::default()
        };
        assert_eq!(reused(unreadable), [0, 0]);
    }

    #[test]
    fn raft_activity_and_planned_changes_invalidate_the_cache() {
        let mut cache = ClusterStateCache::default();
        for _ in 0..2 {
            cache = cache.after_read(&info(7, 0), SECOND, Arc::new(committed("Active", "")));
        }
        let held = cache.cached_if_unchanged(&info(7, 0), SECOND).unwrap();
        assert!(cache.cached_if_unchanged(&info(8, 0), SECOND).is_none());
        assert!(cache.cached_if_unchanged(&info(7, 1), SECOND).is_none());
        assert!(
            cache
                .cached_if_unchanged(&info(7, 0), Duration::ZERO)
                .is_none()
        );
        // A cache hit does not reset the age.
        let old = cache.after_read(&info(7, 0), IDLE_TTL - SECOND, held);
        assert!(old.cached_if_unchanged(&info(7, 0), SECOND).is_none());
    }
}
