//! The precondition for overwriting individual points of an Active replica.

use super::changes_allowed;
use super::checks::{collection_if_not_busy, known_shard};
use crate::cluster::lineage::ReplicaCopyLineage;
use crate::cluster::view::{ClusterView, Peer, Replica};
use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::release::NeedsPatches;
use crate::repair::content::{PointDigestsByReplica, vote};
use crate::repair::refusal::Refusal;
use crate::repair::refusal::transfer_in_progress_refusal;

/// Checks that every peer has the write fence. Without it, a write that only a minority has may have been acknowledged.
///
/// # Errors
/// A peer's Qdrant lacks the patches.
pub fn may_outvote(view: &ClusterView) -> Result<(), Refusal> {
    let peers = view.peers.values();
    let mut unpatched = peers.filter(|peer| !peer.details.image.is_qdrant_patched);
    match unpatched.find_map(|peer| peer.task.clone()) {
        Some(task) => Err(Refusal::OutvotingNeedsPatches(NeedsPatches(task))),
        None => Ok(()),
    }
}

/// Checks that points on `to` may be overwritten with the majority's values. Each of `points` comes with whether the
/// store holds the value that it has on `to`.
///
/// The overwrite can undo a client's concurrent write on `to` until the next read detects that. So `to` must already
/// be marked as incomplete in the cluster metadata, which stops it from being a source. All replicas must also be
/// Active, so that the majority receives that write.
///
/// # Errors
/// The first precondition that does not hold.
pub fn may_overwrite_points<'a>(
    view: &ClusterView,
    (shard, to): (&ShardRef, PeerId),
    witnesses: &ReplicaCopyLineage,
    points: impl IntoIterator<Item = (&'a PointDigestsByReplica, bool)>,
) -> Result<(), Refusal> {
    changes_allowed(view)?;
    may_outvote(view)?;
    let collection = collection_if_not_busy(view, &shard.collection)?;
    let replicas = &known_shard(collection, shard)?.replicas;
    if let Some(transfer) = collection.transfers.iter().find(|t| t.shard == shard.shard) {
        return Err(transfer_in_progress_refusal(&shard.collection, transfer));
    }
    // Allow draining peers. A drain may wait for the comparison, so waiting for the drain here would deadlock.
    let intact = |(peer, replica): (&PeerId, &Replica)| {
        replica.is_active()
            && view.is_alive(*peer)
            && !view.peers.get(peer).is_some_and(Peer::is_stopping)
    };
    if !replicas.iter().all(intact) {
        return Err(Refusal::ShardNeedsRepairFirst(shard.clone()));
    }
    let marked = replicas.get(&to).and_then(|replica| replica.missing_data);
    marked.ok_or(Refusal::TargetIneligible(to))?;
    for (values, is_saved) in points {
        let outvoted = vote(values, witnesses).is_some_and(|it| it.outvoted.contains(&to));
        if !outvoted || !values.keys().eq(replicas.keys()) {
            return Err(Refusal::NotOutvoted(to));
        }
        if !is_saved && values.get(&to).is_some_and(Option::is_some) {
            return Err(Refusal::PointNotSavedInStore(to));
        }
    }
    Ok(())
}
