//! Finds Active replicas that were deactivated on nodes that had no fault injected.

use std::collections::{BTreeMap, BTreeSet};

use crate::observe::copies::Look;

pub(super) const HEALTHY: &str = "no healthy replica is marked Dead";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReplicaId {
    pub(super) collection: String,
    pub(super) shard: u32,
    /// The shard key. It is part of the id because Qdrant reuses the shard numbers of a deleted shard key.
    key: Option<String>,
    pub(super) peer: u64,
}

/// Detects replicas that leave the Active state. Each node's view is tracked separately, because one node's view never
/// goes back in time, but it may lag far behind another node's.
#[derive(Debug, Default)]
pub(super) struct Deactivations {
    tasks: BTreeMap<u64, usize>,
    /// The Active replicas in the last view of each voter.
    active: BTreeMap<usize, BTreeSet<ReplicaId>>,
}

impl Deactivations {
    /// Returns the replicas that left the Active state since the last call, each with a description. A replica that is
    /// already recovering must have been Dead in between.
    pub(super) fn observe(
        &mut self,
        look: &Look,
        touched: &BTreeSet<usize>,
    ) -> BTreeMap<ReplicaId, String> {
        let peers = look
            .holders
            .iter()
            .filter_map(|holder| Some((holder.peer()?, holder.task)));
        self.tasks.extend(peers);
        self.active
            .retain(|task, _| look.live().any(|holder| holder.task == *task));
        let mut found = BTreeMap::new();
        for viewer in look.live() {
            // Skip learners, because they replay old states. If a faulted node is unresponsive, also discard its last
            // view: its next view may show the effects of an earlier fault.
            let before = self.active.remove(&viewer.task).unwrap_or_default();
            let Some(collections) = viewer.collections.as_ref().filter(|_| viewer.votes()) else {
                if !touched.contains(&viewer.task) && !before.is_empty() {
                    self.active.insert(viewer.task, before);
                }
                continue;
            };
            let mut active = BTreeSet::new();
            for (name, collection) in collections {
                for (shard, replicas) in &collection.shards {
                    for (peer, replica) in replicas {
                        let id = ReplicaId {
                            collection: name.clone(),
                            shard: *shard,
                            key: collection.keys.get(shard).cloned(),
                            peer: *peer,
                        };
                        let host = self.tasks.get(peer).filter(|task| !touched.contains(task));
                        let mut moves = collection.transfers.iter().filter(|it| !it.keeps);
                        if replica.active() {
                            active.insert(id);
                        } else if replica.state == "Initializing" {
                            // Only new replicas are Initializing, so a timed-out request must have recreated the shard
                            // key. This is not a deactivation.
                        } else if moves.any(|it| (it.shard, it.to) == (*shard, *peer)) {
                            // So is the target of a move: the replica has moved away and back between two looks. Qdrant
                            // recovers a Dead replica by a transfer that keeps its source.
                        } else if let Some(host) = host.filter(|_| before.contains(&id)) {
                            let detail = format!(
                                "{name}/{shard} on t{host} (peer {peer}) went from Active to {} at {:.2}, \
                                 as t{} reports",
                                replica.state, look.at, viewer.task
                            );
                            found.insert(id, detail);
                        }
                    }
                }
            }
            self.active.insert(viewer.task, active);
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histories::check::layout::tests::collection;
    use crate::observe::copies::{Holder, Transfer};
    use crate::observe::sample::Raft;

    /// Returns the reports produced when the replica on t2 goes through these states.
    fn reports(states: &[&str], touched: &[usize], is_voter: bool) -> Vec<String> {
        reports_beside(&[], states, touched, is_voter)
    }

    fn reports_beside(
        transfers: &[Transfer],
        states: &[&str],
        touched: &[usize],
        is_voter: bool,
    ) -> Vec<String> {
        let (mut deactivations, mut found) = (Deactivations::default(), Vec::new());
        for state in states {
            let mut seen = collection(&["Active", state]);
            seen.transfers.extend(transfers.iter().cloned());
            let holder = |task: usize| Holder {
                task,
                raft: Some(Raft {
                    peer_id: task as u64,
                    is_voter,
                    ..Raft::default()
                }),
                collections: Some([("c".into(), seen.clone())].into()),
                ..Holder::default()
            };
            let look = Look {
                at: 0.0,
                holders: (1..=2).map(holder).collect(),
            };
            let touched = touched.iter().copied().collect();
            found.extend(deactivations.observe(&look, &touched).into_values());
        }
        found
    }

    #[test]
    fn a_deactivation_on_an_untouched_node_is_reported_once() {
        for state in ["Dead", "Recovery"] {
            let found = reports(&["Active", state, state, "Active"], &[1], true);
            assert_eq!(found.len(), 1);
            assert!(
                found[0].starts_with("c/0 on t2 (peer 2) went from Active to"),
                "{found:?}"
            );
        }
    }

    #[test]
    fn the_target_of_a_move_is_not_reported_but_that_of_a_recovery_is() {
        let count = |to, keeps| {
            let transfer = Transfer {
                shard: 0,
                from: 1,
                to,
                keeps,
                revives: false,
            };
            reports_beside(&[transfer], &["Active", "Recovery"], &[], true).len()
        };
        assert_eq!(
            (count(2, false), count(2, true), count(3, false)),
            (0, 1, 1)
        );
    }

    #[test]
    fn touched_nodes_aborted_transfers_new_replicas_and_replayed_states_are_not_reported() {
        assert_eq!(reports(&["Active", "Dead"], &[2], true), [""; 0]);
        assert_eq!(reports(&["Active", "Initializing"], &[], true), [""; 0]);
        assert_eq!(reports(&["Recovery", "Dead"], &[], true), [""; 0]);
        assert_eq!(reports(&["Active", "Dead"], &[], false), [""; 0]);
    }
}
