//! Restricts the controller's reads to the collections that it is changing. With many collections, reading all of them
//! twice per batch would take longer than the changes, and the total would grow with the square of their number.
//!
//! This applies to changes whose safety depends only on their own collection and on the peers, both of which are read
//! again: adding a replica, moving one, and dropping one from a dead or stopping peer. The replication factor, and
//! transfers that others started in other collections, may be up to ten seconds old. Every other change requires a
//! fresh read of the whole cluster.

use crate::runtime::cluster::settled_collections::MAX_READ_INDIVIDUALLY;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use planner::cluster::view::{Collection, Peer};
use planner::ids::PeerId;
use planner::names::CollectionName;
use planner::repair::PlannedAction;
use planner::repair::action::{RepairAction, RepairReason};

/// How long the controller may read only the changing collections before it must read all collections again.
const MAX_DURATION: Duration = Duration::from_secs(10);

/// The collections that were last changed, and when the controller began to read only those.
#[derive(Debug, Default)]
pub(super) struct CollectionReadFilter(Option<(BTreeSet<CollectionName>, Instant)>);

impl CollectionReadFilter {
    /// Limits reads to the collections that `changes` affect. `collections` is the cluster's collection count.
    pub(super) fn limit_to(&mut self, changes: &[PlannedAction], collections: usize, now: Instant) {
        let affected = |planned: &PlannedAction| match (&planned.action, &planned.reason) {
            (
                RepairAction::DropReplica { shard, .. },
                RepairReason::ReplicaOnDeadPeer | RepairReason::Stopping,
            ) => Some(shard.collection.clone()),
            _ => collection_gaining_replica(planned).cloned(),
        };
        let names: Option<_> = changes.iter().map(affected).collect();
        let since = self.0.take().map_or(now, |(_, since)| since);
        self.0 = names
            .filter(|_| collections > MAX_READ_INDIVIDUALLY)
            .zip(Some(since));
    }

    /// Ends the restriction on reads if it has expired or the controller is not `busy`. Returns whether it ended.
    pub(super) fn end_if_expired_or_idle(&mut self, now: Instant, busy: bool) -> bool {
        self.0
            .take_if(|(_, since)| !busy || now - *since > MAX_DURATION)
            .is_some()
    }

    /// Returns the collections to which reads are restricted, or `None` if all must be read.
    pub(super) fn collections_to_read(&self) -> Option<&BTreeSet<CollectionName>> {
        self.0.as_ref().map(|(names, _)| names)
    }
}

/// Returns the collection to which `planned` adds a replica. A move counts, because Qdrant removes the source only once
/// the target is Active.
pub(super) fn collection_gaining_replica(planned: &PlannedAction) -> Option<&CollectionName> {
    let (shard, ..) = planned.action.transfer_to_start()?;
    Some(&shard.collection)
}

/// Whether only the controller changes the collection's replicas: no transfer is running, and Qdrant has no replica
/// that it could recover.
pub(super) fn changes_only_by_controller(
    collection: &Collection,
    peers: &BTreeMap<PeerId, Peer>,
) -> bool {
    let is_dead = |peer| peers.get(peer).is_some_and(|peer| peer.liveness.is_dead());
    let mut replicas = collection.shards.values().flat_map(|shard| &shard.replicas);
    collection.transfers.is_empty()
        && replicas.all(|(peer, replica)| replica.is_active() || is_dead(peer))
}

#[cfg(test)]
mod tests {
    use planner::cluster::liveness::{DeathEvidence, Liveness};
    use planner::names::{ShardId, ShardRef};

    use super::*;
    use crate::repair::compare_clocks::tests::leader_context;
    use crate::runtime::cluster::observe_cluster::tests::surveyed;

    fn shard() -> ShardRef {
        ShardRef {
            collection: "c".into(),
            shard: ShardId(0),
        }
    }

    fn replicate(reason: RepairReason) -> PlannedAction {
        let action = RepairAction::Replicate {
            shard: shard(),
            from: PeerId(1),
            to: PeerId(2),
        };
        PlannedAction { action, reason }
    }

    #[test]
    fn a_change_that_depends_on_more_than_its_collection_needs_a_full_read() {
        let (from, to) = (PeerId(1), PeerId(2));
        let planned = |action, reason| PlannedAction { action, reason };
        let drop = || RepairAction::DropReplica {
            shard: shard(),
            peer: from,
        };
        let relocate = RepairAction::MoveReplica {
            shard: shard(),
            from,
            to,
        };
        for (change, focused) in [
            (planned(relocate, RepairReason::Draining), true),
            (planned(drop(), RepairReason::ReplicaOnDeadPeer), true),
            (planned(drop(), RepairReason::Stopping), true),
            (planned(drop(), RepairReason::Draining), false),
            (planned(drop(), RepairReason::ExtraReplica), false),
            (
                planned(
                    RepairAction::RemoveDeadPeer { peer: from },
                    RepairReason::PeerDead,
                ),
                false,
            ),
        ] {
            let (mut focus, changes) = (
                CollectionReadFilter::default(),
                [replicate(RepairReason::OneLivingReplica), change],
            );
            focus.limit_to(&changes[..1], MAX_READ_INDIVIDUALLY, Instant::now());
            assert_eq!(focus.collections_to_read(), None);
            focus.limit_to(&changes[..1], MAX_READ_INDIVIDUALLY + 1, Instant::now());
            assert_eq!(focus.collections_to_read(), Some(&["c".into()].into()));
            focus.limit_to(&changes, MAX_READ_INDIVIDUALLY + 1, Instant::now());
            assert_eq!(
                focus.collections_to_read().is_some(),
                focused,
                "{}",
                changes[1]
            );
        }
    }

    #[test]
    fn a_collection_that_qdrant_may_change_is_not_stable() {
        let alive = leader_context().local_peer;
        let liveness = Liveness::Dead {
            witnesses: [DeathEvidence::NotInDns].into(),
            lasted: Duration::ZERO,
        };
        let dead = Peer {
            liveness,
            ..alive.clone()
        };
        let transfer = r#"{"shard_id":0,"from":1,"to":2,"sync":true}"#;
        for (state, transfers, peer, stable) in [
            ("Active", "", &alive, true),
            ("Dead", "", &alive, false),
            ("Dead", "", &dead, true),
            ("Active", transfer, &alive, false),
        ] {
            let collection = surveyed(&format!(
                r#"{{"peer_id":1,"shard_count":1,"shard_transfers":[{transfers}],"local_shards":[],
                "remote_shards":[{{"shard_id":0,"peer_id":2,"state":"{state}"}}]}}"#
            ));
            let peers = [(PeerId(2), peer.clone())].into();
            assert_eq!(
                changes_only_by_controller(&collection, &peers),
                stable,
                "{state} {transfers}"
            );
        }
    }

    #[test]
    fn the_focus_ends_when_idle_and_further_replicas_do_not_extend_it() {
        let (mut focus, began) = (CollectionReadFilter::default(), Instant::now());
        for now in [began, began + MAX_DURATION] {
            focus.limit_to(
                &[replicate(RepairReason::OneLivingReplica)],
                MAX_READ_INDIVIDUALLY + 1,
                now,
            );
            assert!(!focus.end_if_expired_or_idle(now, true));
        }
        assert!(focus.end_if_expired_or_idle(began + MAX_DURATION + Duration::from_secs(1), true));
        focus.limit_to(
            &[replicate(RepairReason::OneLivingReplica)],
            MAX_READ_INDIVIDUALLY + 1,
            began,
        );
        assert!(focus.end_if_expired_or_idle(began, false));
        assert_eq!(focus.collections_to_read(), None);
    }
}
