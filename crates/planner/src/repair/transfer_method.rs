//! Chooses the shard transfer method: snapshot or `stream_records`.
//!
//! By default Qdrant transfers a snapshot, whose files an older version may be unable to open. Every version accepts
//! streamed points, so they are used unless the target is known to be at least as new as the source.

use crate::cluster::view::{ClusterView, Transfer};
use crate::ids::PeerId;
use crate::release::is_older_version;

/// How a shard is transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferMethod {
    /// The method configured in Qdrant, which is a snapshot transfer by default.
    ConfiguredInQdrant,
    /// Streams the points; the target builds its own indexes.
    StreamRecords,
}

/// The method to use for a transfer between these peers.
pub fn transfer_method(view: &ClusterView, from: PeerId, to: PeerId) -> TransferMethod {
    match is_older_version(runs(view, to), runs(view, from)) {
        Some(false) => TransferMethod::ConfiguredInQdrant,
        Some(true) | None => TransferMethod::StreamRecords,
    }
}

/// Whether a transfer, started by Qdrant or by a user, sends a snapshot to a version known to be older than the source.
pub(crate) fn is_snapshot_to_older_version(view: &ClusterView, transfer: &Transfer) -> bool {
    let (from, to) = (runs(view, transfer.from), runs(view, transfer.to));
    transfer.is_snapshot && is_older_version(to, from) == Some(true)
}

/// The Qdrant version that the peer's task reports.
fn runs(view: &ClusterView, peer: PeerId) -> Option<&str> {
    view.peers.get(&peer)?.details.qdrant_version.as_deref()
}
