//! Limits the number of concurrent shard transfers.
//!
//! Qdrant starts every requested transfer immediately. A large one saturates the disks or the network of both peers,
//! while a small one mostly waits for Raft. A peer therefore takes part in one transfer at a time, or in several if all
//! of them are known to be small. A shard never has two concurrent transfers.
//!
//! An urgent transfer ignores one yielding move per peer, because after a scale-out every peer may be in a long one.

use std::collections::BTreeMap;

use crate::cluster::view::{ClusterView, Peer, Shard, Transfer};
use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef};
use crate::repair::peer_capacity::ReplicaFootprint;
use crate::repair::refusal::{Refusal, transfer_in_progress_refusal};
use crate::repair::settings::ControllerSettings;

/// The maximum number of concurrent transfers of small shards per peer. A limit of 64 is no faster (`bench-many`): the
/// target lags so far behind in Raft that Qdrant's ten-second waits time out.
const SMALL_AT_ONCE: usize = 16;
/// The maximum size of a small shard on disk.
const SMALL: u64 = 64 << 20;

/// Whether a transfer gives way to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    /// Data is at risk until the transfer ends.
    Urgent,
    /// A busy peer takes part in only one such transfer at a time.
    YieldsToClients,
}

impl Priority {
    /// A move loses nothing by waiting, unless its source is shutting down. One failed probe of the source does not
    /// change that.
    pub(crate) fn of_move(view: &ClusterView, from: PeerId) -> Self {
        let is_stopping = |peer: &Peer| peer.details.is_stopping && !peer.liveness.is_dead();
        match view.peers.get(&from).is_some_and(is_stopping) {
            true => Self::Urgent,
            false => Self::YieldsToClients,
        }
    }
}

/// The transfers in progress at each peer.
#[derive(Debug, Default)]
pub(crate) struct RunningTransfers(BTreeMap<PeerId, Vec<Running>>);

#[derive(Clone, Debug)]
struct Running {
    shard: ShardRef,
    from: PeerId,
    to: PeerId,
    small: bool,
    priority: Priority,
}

impl RunningTransfers {
    pub(crate) fn of(view: &ClusterView) -> Self {
        let mut traffic = Self::default();
        for (name, transfer) in view.transfers() {
            let shard = ShardRef {
                collection: name.clone(),
                shard: transfer.shard,
            };
            traffic.add(
                view,
                (&shard, transfer.from, transfer.to),
                !transfer.keeps_source,
            );
        }
        traffic
    }

    pub(crate) fn add(
        &mut self,
        view: &ClusterView,
        (shard, from, to): (&ShardRef, PeerId, PeerId),
        is_move: bool,
    ) {
        let running = Running {
            shard: shard.clone(),
            from,
            to,
            small: view.shard(shard).is_some_and(is_small),
            priority: match is_move {
                true => Priority::of_move(view, from),
                false => Priority::Urgent,
            },
        };
        for peer in [from, to] {
            self.0.entry(peer).or_default().push(running.clone());
        }
    }

    /// Whether an urgent transfer would have the peer to itself.
    pub(crate) fn is_peer_idle(&self, peer: PeerId) -> bool {
        self.competing(peer, Priority::Urgent).is_empty()
    }

    /// The peer's transfers that count against one of this priority, large ones first.
    fn competing(&self, peer: PeerId, priority: Priority) -> Vec<&Running> {
        let mut running = Vec::from_iter(self.0.get(&peer).into_iter().flatten());
        running.sort_by_key(|it| it.small);
        if priority == Priority::Urgent
            && let Some(index) = running
                .iter()
                .position(|it| it.priority == Priority::YieldsToClients)
        {
            running.remove(index);
        }
        running
    }

    /// Checks that this transfer may run alongside those in progress.
    pub(crate) fn may_start_transfer(
        &self,
        settings: &ControllerSettings,
        view: &ClusterView,
        (shard, from, to): (&ShardRef, PeerId, PeerId),
        priority: Priority,
    ) -> Result<(), Refusal> {
        let collection = view.collection(&shard.collection);
        let transfers = collection.map_or(&[][..], |it| it.transfers.as_slice());
        if let Some(same) = transfers.iter().find(|it| it.shard == shard.shard) {
            return Err(transfer_in_progress_refusal(&shard.collection, same));
        }
        for peer in [from, to] {
            let running = self.competing(peer, priority);
            let Some(&first) = running.first() else {
                continue;
            };
            let busy = |peer: &Peer| peer.details.resources.is_overloaded;
            if running.len() >= SMALL_AT_ONCE
                || !first.small
                || !view.shard(shard).is_some_and(is_small)
                || (priority == Priority::YieldsToClients
                    && view.peers.get(&peer).is_some_and(busy))
            {
                let Running {
                    shard, from, to, ..
                } = first.clone();
                return Err(Refusal::TransferInProgress { shard, from, to });
            }
        }
        let incoming = transfers.iter().filter(|it| it.to == to);
        within(settings.max_incoming_transfers, &shard.collection, incoming)?;
        let outgoing = transfers.iter().filter(|it| it.from == from);
        within(settings.max_outgoing_transfers, &shard.collection, outgoing)
    }
}

/// Checks one of Qdrant's limits, which apply per collection and peer. A limit of zero allows one transfer, because it
/// would otherwise stop all repairs.
fn within<'a>(
    limit: Option<usize>,
    name: &CollectionName,
    mut running: impl Iterator<Item = &'a Transfer>,
) -> Result<(), Refusal> {
    let last = limit.and_then(|limit| running.nth(limit.saturating_sub(1)));
    last.map_or(Ok(()), |last| Err(transfer_in_progress_refusal(name, last)))
}

fn is_small(shard: &Shard) -> bool {
    ReplicaFootprint::of(shard).is_some_and(|size| size.disk <= SMALL)
}
