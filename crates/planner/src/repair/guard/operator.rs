//! Preconditions for what an operator asks of one node.

use crate::cluster::liveness::Liveness;
use crate::cluster::view::{ClusterView, Peer};
use crate::ids::{PeerId, TaskId};
use crate::records::{DrainOrder, DrainReason};
use crate::repair::guard::checks::{collection_if_not_busy, known_shard};
use crate::repair::guard::drain::may_drain;
use crate::repair::guard::fit::count_replicas_to_move;
use crate::repair::guard::{changes_allowed, replicas_left_after_drain, shards_on};
use crate::repair::refusal::{Refusal, transfer_in_progress_refusal};
use crate::repair::shard_health::desired_replicas;
use crate::repair::workload::TransferLoad;

fn peer_of<'a>(view: &'a ClusterView, task: &TaskId) -> Result<(PeerId, &'a Peer), Refusal> {
    let mut peers = view.peers.iter();
    let found = peers.find(|(_, it)| it.task.as_ref() == Some(task) && !it.liveness.is_dead());
    let (id, peer) = found.ok_or_else(|| Refusal::NotAMember(task.clone()))?;
    Ok((*id, peer))
}

/// A Qdrant that serves may be restarted if Raft keeps its majority, and each of its shards has all its other replicas
/// and at least one. A hung one serves nothing that a restart could interrupt. Returns the number of its replicas.
///
/// # Errors
/// The first precondition that does not hold.
pub fn may_restart(view: &ClusterView, task: &TaskId) -> Result<usize, Refusal> {
    changes_allowed(view)?;
    let (id, peer) = peer_of(view, task)?;
    if matches!(peer.liveness, Liveness::Hung { .. }) && !peer.details.is_stopping {
        return Ok(shards_on(view, id).count());
    }
    if !peer.is_eligible_for_replicas() {
        return Err(Refusal::PeerUnavailableOrLeaving(id));
    }
    if let Some((name, why)) = view.first_read_error() {
        return Err(Refusal::CollectionUnreadable(name.cloned(), why.to_owned()));
    }
    for name in shards_on(view, id) {
        let collection = collection_if_not_busy(view, &name.collection)?;
        if let Some(transfer) = collection
            .transfers
            .iter()
            .find(|it| it.shard == name.shard)
        {
            return Err(transfer_in_progress_refusal(&name.collection, transfer));
        }
        let desired = desired_replicas(collection.replication_factor, view.peers.len());
        match replicas_left_after_drain(view, known_shard(collection, &name)?, id) {
            0 => return Err(Refusal::LastReplica(name)),
            others if others + 1 < desired => return Err(Refusal::ShardNeedsRepairFirst(name)),
            _ => {}
        }
    }
    let voters = view.peers.iter().filter(|(_, it)| it.voter);
    let others = voters.clone().filter(|(other, _)| **other != id);
    match others
        .filter(|(_, it)| it.is_eligible_for_replicas())
        .count()
        * 2
        > voters.count()
    {
        true => Ok(shards_on(view, id).count()),
        false => Err(Refusal::TooFewVoters),
    }
}

/// What happens to the replicas of a task that is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replacement {
    pub moved: usize,
    /// Every other task has these shards already, so they are a replica short until the new task has joined.
    pub dropped: usize,
}

/// Whether the controller would drain the task now, if that asked to be replaced.
///
/// # Errors
/// The first precondition that does not hold.
pub fn may_replace(view: &ClusterView, task: &TaskId) -> Result<Replacement, Refusal> {
    changes_allowed(view)?;
    let (id, peer) = peer_of(view, task)?;
    let asking = view
        .peers
        .values()
        .filter(|it| it.details.wants_replacement);
    if let Some(other) = asking.filter_map(|it| it.task.as_ref()).next() {
        return Err(Refusal::OtherTaskDraining(other.clone()));
    }
    if !peer.is_eligible_for_replicas() {
        return Err(Refusal::PeerUnavailableOrLeaving(id));
    }
    let (mut view, mut peer) = (view.clone(), peer.clone());
    peer.details.wants_replacement = true;
    view.peers.insert(id, peer);
    let capacities = TransferLoad::of(&view).capacities;
    may_drain(&view, &capacities, &drain_on_request(id, task))?;
    let moved = count_replicas_to_move(&view, id);
    let dropped = shards_on(&view, id).count().saturating_sub(moved);
    Ok(Replacement { moved, dropped })
}

/// The task stops before its replacement starts, as in a blocked deployment.
pub(crate) fn drain_on_request(peer: PeerId, task: &TaskId) -> DrainOrder {
    DrainOrder {
        task: task.clone(),
        peer,
        why: DrainReason::StopsBeforeReplacement,
        is_drained: false,
        is_requested: true,
    }
}
