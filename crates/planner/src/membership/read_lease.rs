//! Decides whether a member that Raft cannot confirm may go on serving reads.
//!
//! A write is acknowledged without one of its replicas only by a node that has applied the Raft entry that deactivates
//! that replica (`patches/0005-write-fence`). So a member is up to date for as long as no other node has applied more
//! entries, or has formed a later generation. The store shows both, unless the others cannot reach it either.

use core::time::Duration;
use std::collections::BTreeSet;

use crate::ids::{GenerationId, PeerId};
use crate::observation::Store;
use crate::obstacle::Obstacle;

/// How far a member's Qdrant has come.
#[derive(Clone, Debug)]
pub struct Position {
    pub generation: GenerationId,
    /// The index of the last Raft entry that it has applied.
    pub applied_index: u64,
    /// The other peers in its Raft configuration.
    pub other_peers: BTreeSet<PeerId>,
}

/// How long after a node has gone on its heartbeat record may still deny that. An iteration of its reconcile loop waits
/// for the peers that it cannot reach, and then pauses.
pub fn heartbeat_lag(heartbeat_interval: Duration, probe_timeout: Duration) -> Duration {
    heartbeat_interval + probe_timeout * 3
}

/// Checks that, as of [`heartbeat_lag`] before `store` was read, no node had gone on without this member.
///
/// # Errors
/// One has, or the store does not tell.
pub fn check_no_node_has_gone_on(own: &Position, store: &Store) -> Result<(), Obstacle> {
    let formed = store.current_cluster_identity();
    if formed.is_none_or(|formed| formed.generation != own.generation) {
        let generation = &own.generation;
        return Err(format!("generation {generation} is not the current one in the store").into());
    }
    let mut unaccounted = own.other_peers.clone();
    for (task, record) in &store.heartbeat_records {
        let applied_index = record
            .applied_index
            .filter(|_| record.generation.as_ref() == Some(&own.generation));
        let Some((peer, applied_index)) = record.peer_id.zip(applied_index) else {
            continue;
        };
        if applied_index > own.applied_index {
            return Err(format!("node {task} has applied later Raft entries").into());
        }
        unaccounted.remove(&peer);
    }
    match unaccounted.first() {
        Some(peer) => Err(format!("the store does not show how far peer {peer} has come").into()),
        None => Ok(()),
    }
}
