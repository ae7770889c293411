//! Limits how many copies are transferred at the same time.
//!
//! Qdrant begins whatever it is asked for, all at once. Each copy on its way costs its source an archive of
//! the shard, and its target that archive and the room to unpack it. So a peer takes part in one transfer at
//! a time, and in several where all of them are known to be small. No shard is on its way twice.

use crate::ids::PeerId;
use crate::names::{CollectionName, ShardId, ShardRef};
use crate::repair::cluster_view::ClusterView;
use crate::repair::guard::{Refusal, under_way};

/// In so many transfers of small shards a peer takes part at a time. 64 are no faster (`bench-many`): the
/// target falls so far behind in Raft that Qdrant's waits of ten seconds run out.
const SMALL_AT_ONCE: usize = 16;

/// May this shard go from here to there beside everything that is under way?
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
            return Err(under_way(name, other));
        }
    }
    Ok(())
}
