//! Limits the number of concurrent shard transfers.
//!
//! Qdrant starts every requested transfer immediately. Each one needs disk space for a snapshot on the source, and
//! for the snapshot and its unpacked files on the target. A peer therefore takes part in one transfer at a time, or
//! in several if all of them are known to be small. A shard never has two concurrent transfers.

use crate::ids::PeerId;
use crate::names::{CollectionName, ShardId, ShardRef};
use crate::repair::cluster_view::ClusterView;
use crate::repair::guard::{Refusal, transfer_refusal};

/// The maximum number of concurrent transfers of small shards per peer. A limit of 64 is no faster (`bench-many`): the
/// target lags so far behind in Raft that Qdrant's ten-second waits time out.
const SMALL_AT_ONCE: usize = 16;

/// Checks that this transfer may run alongside those in progress.
pub(crate) fn may_transfer(
    view: &ClusterView,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    let is_small = |name: &CollectionName, id: ShardId| {
        let small = &view.service.small;
        small.get(name).is_some_and(|shards| shards.contains(&id))
    };
    let small = is_small(&shard.collection, shard.shard);
    let (mut at_source, mut at_target) = (0, 0);
    for (name, other) in view.transfers() {
        let same = *name == shard.collection && other.shard == shard.shard;
        let ends = |peer: PeerId| other.from == peer || other.to == peer;
        at_source += usize::from(ends(from));
        at_target += usize::from(ends(to));
        let meets = ends(from) || ends(to);
        let full = at_source.max(at_target) >= SMALL_AT_ONCE;
        if same || (meets && (full || !small || !is_small(name, other.shard))) {
            return Err(transfer_refusal(name, other));
        }
    }
    Ok(())
}
