//! Notices that nothing changed in the cluster, so that one question is enough.
//!
//! All that a survey asks for is what Qdrant's consensus has applied, but for the progress of transfers. So
//! while the commit index stands and nothing is pending, the answers would be the same.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use planner::names::CollectionName;
use planner::observed::Observed;
use planner::repair::cluster_view::{Collection, Copy};
use qdrant_api::ClusterInfo;

use super::agreed::{Agreed, Collections};

/// At rest everything is asked again after so long, for whatever is not in consensus and was not thought of.
const LONGEST: Duration = Duration::from_secs(600);
/// While something is on its way, its progress is.
const MOMENT: Duration = Duration::from_secs(2);

/// The peer, the term and the commit index of an answer.
type Index = (u64, u64, u64);

/// What holds until consensus has applied something more.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnchangedCluster {
    index: Option<Index>,
    agreed: Option<Arc<Agreed>>,
    age: Duration,
    rests: bool,
}

impl UnchangedCluster {
    /// What was agreed upon, when that cannot have changed in the `step` since the last look. Just before a
    /// change, when no time has passed, everything is asked again.
    pub(crate) fn holds(&self, info: &ClusterInfo, step: Duration) -> Option<Arc<Agreed>> {
        let limit = if self.rests { LONGEST } else { MOMENT };
        let young = !step.is_zero() && self.age.saturating_add(step) < limit;
        let same = self.index.is_some() && self.index == index(info);
        self.agreed.clone().filter(|_| young && same)
    }

    /// The collections in which nothing was under way at the last look, but for these.
    pub(crate) fn quiet_beside(&self, focus: &BTreeSet<CollectionName>) -> Collections {
        let all = self
            .agreed
            .iter()
            .filter_map(|agreed| agreed.collections.known())
            .flatten();
        all.filter(|(name, there)| is_quiet(there) && !focus.contains(*name))
            .map(|(name, there)| (name.clone(), there.clone()))
            .collect()
    }

    /// What holds after a look that found this. Qdrant tells an index for a moment before it counts the
    /// operation as pending, so only the second look at the same one is believed for long.
    pub(crate) fn next(&self, info: &ClusterInfo, step: Duration, agreed: Arc<Agreed>) -> Self {
        let before = self.agreed.as_ref();
        if before.is_some_and(|before| Arc::ptr_eq(before, &agreed)) {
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
            rests: same && !step.is_zero() && rests(&agreed),
            agreed: Some(agreed),
        }
    }
}

fn index(info: &ClusterInfo) -> Option<Index> {
    let raft = &info.raft;
    (raft.pending_operations == 0).then_some((info.peer_id, raft.term, raft.commit))
}

/// Everything could be read, and nothing in it changes by itself.
fn rests(agreed: &Agreed) -> bool {
    let all = agreed.collections.known();
    agreed.paused.is_none()
        && agreed.orders.known().is_some()
        && agreed.remembered.is_empty()
        && all.is_some_and(|all| all.values().all(is_quiet))
}

fn is_quiet(collection: &Observed<Collection>) -> bool {
    collection.known().is_some_and(|there| {
        let mut copies = there
            .shards
            .values()
            .flat_map(|shard| shard.copies.values());
        there.transfers.is_empty() && copies.all(Copy::is_active)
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

    fn agreed(state: &str, transfers: &str) -> Agreed {
        let there = surveyed(&format!(
            r#"{{"peer_id":1,"shard_count":1,"shard_transfers":[{transfers}],"remote_shards":[],
            "local_shards":[{{"shard_id":0,"points_count":1,"state":"{state}"}}]}}"#
        ));
        Agreed {
            collections: Observed::Known([("c".into(), Observed::Known(there))].into()),
            ..Agreed::default()
        }
    }

    /// For how long this holds after two looks that found it, two seconds apart; in seconds.
    fn lasts(agreed: &Agreed) -> u64 {
        let mut still = UnchangedCluster::default();
        for _ in 0..2 {
            still = still.next(&info(7, 0), SECOND * 2, Arc::new(agreed.clone()));
            let seconds = (1..).find(|n| still.holds(&info(7, 0), SECOND * *n).is_none());
            assert!(
                still.rests || seconds == Some(2),
                "the index may be ahead of what is applied"
            );
        }
        let seconds = (1..).find(|n| still.holds(&info(7, 0), SECOND * *n).is_none());
        u64::from(seconds.unwrap())
    }

    #[test]
    fn only_a_cluster_at_rest_holds_still() {
        assert_eq!(lasts(&agreed("Active", "")), 600);
        assert_eq!(lasts(&agreed("Dead", "")), 2);
        let transfer = r#"{"shard_id":0,"from":1,"to":2,"sync":true}"#;
        assert_eq!(lasts(&agreed("Active", transfer)), 2);
        let unread = Observed::Unknown("timed out".to_owned());
        let collections = Observed::Known(BTreeMap::from([("c".into(), unread)]));
        let unread = Agreed {
            collections,
            ..Agreed::default()
        };
        assert_eq!(lasts(&unread), 2);
        let garbled = Agreed {
            orders: Observed::Unknown("garbled".to_owned()),
            ..Agreed::default()
        };
        assert_eq!(lasts(&garbled), 2);
        let remembered = Agreed {
            remembered: ["c".into()].into(),
            ..Agreed::default()
        };
        assert_eq!(lasts(&remembered), 2);
    }

    #[test]
    fn only_what_is_quiet_and_out_of_focus_goes_unasked() {
        let transfer = r#"{"shard_id":0,"from":1,"to":2,"sync":true}"#;
        for (state, transfers, focus, unasked) in [
            ("Active", "", "other", 1),
            ("Active", "", "c", 0),
            ("Dead", "", "other", 0),
            ("Active", transfer, "other", 0),
        ] {
            let seen = Arc::new(agreed(state, transfers));
            let still = UnchangedCluster::default().next(&info(7, 0), SECOND, seen);
            assert_eq!(still.quiet_beside(&[focus.into()].into()).len(), unasked);
        }
    }

    #[test]
    fn whatever_consensus_does_ends_it_and_so_does_a_change_of_ours() {
        let mut still = UnchangedCluster::default();
        for _ in 0..2 {
            still = still.next(&info(7, 0), SECOND, Arc::new(agreed("Active", "")));
        }
        let held = still.holds(&info(7, 0), SECOND).unwrap();
        assert!(still.holds(&info(8, 0), SECOND).is_none());
        assert!(still.holds(&info(7, 1), SECOND).is_none());
        assert!(still.holds(&info(7, 0), Duration::ZERO).is_none());
        // What was not asked again grows old.
        let old = still.next(&info(7, 0), LONGEST - SECOND, held);
        assert!(old.holds(&info(7, 0), SECOND).is_none());
    }
}
