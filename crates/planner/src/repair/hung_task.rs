//! Decides which task with a hung Qdrant may report unready. ECS then replaces the task and deletes its disk, so
//! only one task may do so at a time, and only if no data would be lost.

use crate::cluster::liveness::Liveness;
use crate::cluster::view::{ClusterView, Peer};
use crate::ids::{PeerId, TaskId};
use crate::repair::guard::{changes_allowed, peers_with_replacement_replica, shards_on};
use crate::repair::settings::ControllerSettings;

/// The peer with the lowest id whose Qdrant has been hung long enough to consider replacing its task.
pub fn hung_task(settings: &ControllerSettings, view: &ClusterView) -> Option<(PeerId, TaskId)> {
    let mut peers = view.peers.iter();
    peers.find_map(|(peer, member)| match member.liveness {
        Liveness::Hung { lasted } if lasted >= settings.unresponsive_grace_period => {
            Some((*peer, member.task.clone()?))
        }
        _ => None,
    })
}

/// The one task that may report unready now. Raft must be committing, each of the task's shards must have enough
/// replicas on other eligible peers, and a majority of the voters must be alive without it.
pub fn task_allowed_to_be_unready(
    settings: &ControllerSettings,
    view: &ClusterView,
) -> Option<TaskId> {
    let (peer, task) = hung_task(settings, view)?;
    if changes_allowed(view).is_err() || view.first_read_error().is_some() {
        return None;
    }
    let is_eligible = |peer: PeerId| {
        view.peers
            .get(&peer)
            .is_some_and(Peer::is_eligible_for_replicas)
    };
    let safe = |collection: u32, others: usize| {
        // Require at least two other replicas: with only one, a single further failure would lose the shard.
        let desired = collection.saturating_sub(1).max(2);
        others >= usize::try_from(desired).unwrap_or(usize::MAX)
    };
    let replaced = shards_on(view, peer).all(|name| {
        let collection = view.collection(&name.collection);
        collection.is_some_and(|collection| {
            let shard = collection.shards.get(&name.shard);
            let others = shard.map_or(0, |shard| {
                peers_with_replacement_replica(shard, peer)
                    .filter(|other| is_eligible(*other))
                    .count()
            });
            collection.running_operation.is_none() && safe(collection.replication_factor, others)
        })
    });
    let voters = view.peers.values().filter(|member| member.voter).count();
    let alive = view
        .peers
        .values()
        .filter(|member| member.is_eligible_for_replicas())
        .count();
    (replaced && alive * 2 > voters).then_some(task)
}
