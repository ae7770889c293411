//! The precondition for overwriting individual points of an Active replica.

use super::checks::{known_shard, readable, transfer_refusal};
use super::{Refusal, changes_allowed};
use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::repair::cluster_view::{ClusterView, Peer, Replica};
use crate::repair::missing_writes::MissingData;

/// Checks that outvoted points on `to` may be overwritten with their values from `from`.
///
/// The overwrite can undo a client's concurrent write on `to` until the next read detects that. So `to` must already
/// be marked as incomplete in the cluster metadata, which stops it from being a source or outvoting another replica.
/// All replicas, at least three, must also be Active, so that two others receive that write.
///
/// # Errors
/// The first precondition that does not hold.
pub fn may_rewrite(
    view: &ClusterView,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    changes_allowed(view)?;
    let collection = readable(view, &shard.collection)?;
    let replicas = &known_shard(collection, shard)?.replicas;
    if let Some(transfer) = collection.transfers.iter().find(|t| t.shard == shard.shard) {
        return Err(transfer_refusal(&shard.collection, transfer));
    }
    let intact = |(peer, replica): (&PeerId, &Replica)| {
        replica.is_active()
            && replica.missing_data != Some(MissingData::Writes)
            // Allow draining peers. A drain waits until no replica is marked incomplete, so waiting for the drain here
            // would deadlock.
            && view.alive(*peer)
            && !view.peers.get(peer).is_some_and(Peer::is_stopping)
    };
    if replicas.len() < 3 || !replicas.iter().all(intact) {
        return Err(Refusal::NotWhole(shard.clone()));
    }
    if replicas
        .get(&from)
        .ok_or(Refusal::Source(from))?
        .missing_data
        .is_some()
    {
        return Err(Refusal::Outdone(from));
    }
    let marked = replicas.get(&to).and_then(|replica| replica.missing_data);
    marked.map(drop).ok_or(Refusal::Target(to))
}
