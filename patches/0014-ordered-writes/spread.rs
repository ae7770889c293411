//! Chooses the first replica of a shard, so that the nodes share the work of ordering and replicating writes.
//!
//! A plain Qdrant chooses the highest peer id, and would forward a write back to a node that chose otherwise. So all nodes
//! use upstream's rule while Raft lists such a peer. A patched node marks the version that it records in Raft, so the
//! choice depends only on Raft's state. All nodes of a rolling update must agree: a change of the rule needs a new marker.

use std::hash::Hasher as _;

use semver::{BuildMetadata, Version};

use crate::shards::channel_service::ChannelService;
use crate::shards::shard::{PeerId, ShardId};

/// The build metadata in the version of a peer that spreads first replicas.
const MARKER: &str = "spread";

/// Returns the version that this node records in Raft.
pub fn marked(mut version: Version) -> Version {
    version.build = BuildMetadata::new(MARKER).expect("letters are valid build metadata");
    version
}

/// Returns the first replica among the `active` ones.
pub fn first_replica(
    collection: &str,
    shard: ShardId,
    mut active: Vec<PeerId>,
    channels: &ChannelService,
) -> Option<PeerId> {
    active.sort_unstable_by(|a, b| b.cmp(a));
    let spreads = {
        let (peers, versions) = (channels.id_to_address.read(), channels.id_to_metadata.read());
        let is_marked = |peer: &PeerId| versions.get(peer).map(|known| known.version.build.as_str() == MARKER);
        // A peer that has just joined has no version yet. Without a replica it orders nothing, so it is ignored: every
        // join would otherwise move all first replicas twice.
        active.iter().all(|peer| is_marked(peer) == Some(true)) && peers.keys().all(|peer| is_marked(peer) != Some(false))
    };
    let position = if spreads { position(collection, shard, active.len())? } else { 0 };
    active.get(position).copied()
}

/// Consecutive shards take turns, which is even for a few shards too. The name decides where the turns start.
fn position(collection: &str, shard: ShardId, replicas: usize) -> Option<usize> {
    let mut name = fnv::FnvHasher::default();
    name.write(collection.as_bytes());
    let turn = u128::from(name.finish()) + u128::from(shard);
    Some(turn.checked_rem(replicas as u128)? as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_the_same_in_every_release() {
        assert_eq!([0, 1, 2, 3].map(|shard| position("c", shard, 3)), [0, 1, 2, 0].map(Some));
        assert_eq!(["a", "b", "c"].map(|name| position(name, 0, 3)), [1, 1, 0].map(Some));
        assert_eq!(position("c", 0, 0), None);
    }
}
