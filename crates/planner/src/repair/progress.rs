//! Derives the progress of a requested action from the observed cluster state.

use crate::cluster::view::{ClusterView, Replica, Transfer};
use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::repair::action::RepairAction;
use crate::repair::guard::shards_on;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ActionProgress {
    /// The action's result is visible.
    Done,
    /// The action's transfer is in progress.
    Running,
    /// The action has no visible effect.
    NotVisibleYet,
    /// The affected collection could not be read.
    Unknown,
}

pub(crate) fn action_progress(view: &ClusterView, action: &RepairAction) -> ActionProgress {
    let done = match action {
        RepairAction::AbortTransfer { shard, from, to } => {
            read(view, shard, || transfer(view, shard, *from, *to).is_none())
        }
        RepairAction::RestartTransferAsStream { shard, from, to } => read(view, shard, || {
            transfer(view, shard, *from, *to).is_none_or(|running| !running.is_snapshot)
        }),
        RepairAction::DropReplica { shard, peer } => {
            read(view, shard, || copy(view, shard, *peer).is_none())
        }
        RepairAction::RecordLostShards { shards, .. } => Some(shards.is_subset(&view.lost_shards)),
        RepairAction::RemoveDeadPeer { peer }
        | RepairAction::RemovePeerWithLostShards { peer }
        | RepairAction::RemoveDeadLearner { peer }
        | RepairAction::RemoveStoppingPeer { peer } => Some(!view.peers.contains_key(peer)),
        RepairAction::RemoveReplicasOutsideRaft { peer } => view
            .first_read_error()
            .is_none()
            .then(|| shards_on(view, *peer).next().is_none()),
        RepairAction::Replicate { shard, from, to }
        | RepairAction::MoveReplica { shard, from, to } => {
            if transfer(view, shard, *from, *to).is_some() {
                return ActionProgress::Running;
            }
            read(view, shard, || {
                let arrived = copy(view, shard, *to).is_some_and(Replica::is_active);
                let keeps_source = matches!(action, RepairAction::Replicate { .. });
                arrived && (keeps_source || copy(view, shard, *from).is_none())
            })
        }
        RepairAction::Admit(grant) => {
            Some(view.service.admission_and_drain.admission.as_ref() == Some(grant))
        }
        RepairAction::WithdrawAdmission(grant) => {
            Some(view.service.admission_and_drain.admission.as_ref() != Some(grant))
        }
        RepairAction::Drain(leaving)
        | RepairAction::LetEcsStop(leaving)
        | RepairAction::ReprotectDrainedTask(leaving) => {
            Some(view.service.admission_and_drain.drain.as_ref() == Some(leaving))
        }
        RepairAction::EndDrain(_) => Some(view.service.admission_and_drain.drain.is_none()),
        RepairAction::RaiseReplicationFactor { collection, factor } => view
            .collection(collection)
            .map(|collection_state| collection_state.replication_factor >= *factor),
    };
    match done {
        Some(true) => ActionProgress::Done,
        Some(false) => ActionProgress::NotVisibleYet,
        None => ActionProgress::Unknown,
    }
}

fn read(view: &ClusterView, shard: &ShardRef, what: impl FnOnce() -> bool) -> Option<bool> {
    let all = view.collections.known()?;
    match all.get(&shard.collection) {
        Some(collection_state) => collection_state.known().map(|_| what()),
        // The collection was deleted, so there is nothing left to do.
        None => Some(true),
    }
}

fn transfer<'a>(
    view: &'a ClusterView,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Option<&'a Transfer> {
    let collection = view.collection(&shard.collection)?;
    let mut transfers = collection.transfers.iter();
    transfers.find(|t| t.shard == shard.shard && t.from == from && t.to == to)
}

fn copy<'a>(view: &'a ClusterView, shard: &ShardRef, peer: PeerId) -> Option<&'a Replica> {
    view.shard(shard)?.replicas.get(&peer)
}
