//! Restricts the controller's reads to the changing collections while it only adds replicas. With many collections,
//! reading all of them twice per batch of transfers would take longer than the transfers.
//!
//! A replica is added after a fresh read of its collection's replicas. The replication factor, and transfers that
//! others started in other collections, may be up to ten seconds old. Every other change requires a fresh read of the
//! whole cluster.

use crate::runtime::cluster::settled_collections::FEW;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use planner::names::CollectionName;
use planner::repair::PlannedAction;
use planner::repair::action::{Purpose, RepairAction};

/// How long the controller may read only the changing collections before it must read all collections again.
const MAX_DURATION: Duration = Duration::from_secs(10);

/// The collections to which replicas were last added, and when the controller began to read only those.
#[derive(Debug, Default)]
pub(super) struct Focus(Option<(BTreeSet<CollectionName>, Instant)>);

impl Focus {
    /// Limits reads to the collections that `changes` add replicas to. `collections` is the cluster's collection count.
    pub(super) fn on(&mut self, changes: &[PlannedAction], collections: usize, now: Instant) {
        let added_to = |planned: &PlannedAction| match (&planned.action, &planned.purpose) {
            // A transfer that overwrites an existing replica does not count as adding one.
            (_, Purpose::Lacks(_)) => None,
            (RepairAction::Replicate { shard, .. }, _) => Some(shard.collection.clone()),
            _ => None,
        };
        let names: Option<_> = changes.iter().map(added_to).collect();
        let since = self.0.take().map_or(now, |(_, since)| since);
        self.0 = names.filter(|_| collections > FEW).zip(Some(since));
    }

    /// Ends the restriction on reads if it has expired or the controller is not `busy`. Returns whether it ended.
    pub(super) fn should_end(&mut self, now: Instant, busy: bool) -> bool {
        self.0
            .take_if(|(_, since)| !busy || now - *since > MAX_DURATION)
            .is_some()
    }

    /// Returns the collections to which reads are restricted, or `None` if all must be read.
    pub(super) fn names(&self) -> Option<&BTreeSet<CollectionName>> {
        self.0.as_ref().map(|(names, _)| names)
    }
}

#[cfg(test)]
mod tests {
    use planner::ids::PeerId;
    use planner::names::{ShardId, ShardRef};

    use super::*;

    fn copy_and_move() -> [PlannedAction; 2] {
        let shard = ShardRef {
            collection: "c".into(),
            shard: ShardId(0),
        };
        let (from, to) = (PeerId(1), PeerId(2));
        [
            RepairAction::Replicate {
                shard: shard.clone(),
                from,
                to,
            },
            RepairAction::MoveReplica { shard, from, to },
        ]
        .map(|action| PlannedAction {
            action,
            purpose: Purpose::OneLivingCopy,
        })
    }

    #[test]
    fn any_change_other_than_adding_a_replica_needs_a_full_read() {
        let (mut focus, changes) = (Focus::default(), copy_and_move());
        focus.on(&changes[..1], FEW, Instant::now());
        assert_eq!(focus.names(), None);
        focus.on(&changes[..1], FEW + 1, Instant::now());
        assert_eq!(focus.names(), Some(&["c".into()].into()));
        focus.on(&changes, FEW + 1, Instant::now());
        assert_eq!(focus.names(), None);
    }

    #[test]
    fn the_focus_ends_when_idle_and_further_replicas_do_not_extend_it() {
        let (mut focus, began) = (Focus::default(), Instant::now());
        for now in [began, began + MAX_DURATION] {
            focus.on(&copy_and_move()[..1], FEW + 1, now);
            assert!(!focus.should_end(now, true));
        }
        assert!(focus.should_end(began + MAX_DURATION + Duration::from_secs(1), true));
        focus.on(&copy_and_move()[..1], FEW + 1, began);
        assert!(focus.should_end(began, false));
        assert_eq!(focus.names(), None);
    }
}
